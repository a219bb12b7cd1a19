//! `colonies log`: reads and writes executor logs.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name,
};
use quorate_colonies_wire::objects;
use serde_json::{Value, json};

use super::process::{LOGS_MAX, POLL_INTERVAL, ProcessIdArgs, follow};
use crate::console::report;

/// Read, write and search executor logs.
#[derive(Debug, Args)]
pub struct LogArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Append a message to the log of a process that is assigned to this key's executor.
    Add {
        #[command(flatten)]
        target: ProcessIdArgs,
        /// Log message.
        #[arg(short, long)]
        msg: String,
    },
    /// Show the logs of a process or an executor.
    Get {
        /// Process ID.
        #[arg(short, long, default_value = "")]
        processid: String,
        /// Executor name.
        #[arg(short, long, default_value = "")]
        executorname: String,
        /// Show only entries after this time, in nanoseconds since the Unix epoch.
        #[arg(long, default_value_t = 0)]
        since: u64,
        /// Maximum number of entries.
        #[arg(long, default_value_t = 100)]
        count: usize,
        /// Follow the log until the process finishes, or for an executor until interrupted.
        #[arg(long)]
        follow: bool,
        /// Show the newest entries; this is the default without --first or --since.
        #[arg(short, long, default_value_t = true, default_missing_value = "true", num_args = 0..=1)]
        #[arg(require_equals = true, action = clap::ArgAction::Set)]
        latest: bool,
        /// Show the oldest entries.
        #[arg(short, long)]
        first: bool,
    },
    /// Search all logs of the colony for a text.
    Search {
        /// Text to search for.
        #[arg(short, long)]
        text: String,
        /// Number of days to search back.
        #[arg(short, long, default_value_t = 1)]
        days: u32,
        /// Maximum number of matches.
        #[arg(long, default_value_t = 10)]
        count: usize,
        /// Show the entries around each match.
        #[arg(long)]
        print: bool,
        /// Number of seconds of context before each match.
        #[arg(long, default_value_t = 1, requires = "print")]
        seconds: u32,
    },
}

impl LogArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        match self.command {
            LogCommand::Add { target, msg } => {
                target.send(&session, "addlogmsg", json!({ "message": msg }), "Adding log").await
            }
            LogCommand::Get { processid, executorname, .. }
                if processid.is_empty() && executorname.is_empty() =>
            {
                anyhow::bail!("specify --processid or --executorname")
            }
            LogCommand::Get { processid, since, follow: true, .. } if !processid.is_empty() => {
                follow(&session, &session.key(None, Signer::Member)?, &processid, since).await
            }
            LogCommand::Get { executorname, mut since, follow: true, .. } => loop {
                let message = json!({ "executorname": executorname, "since": since, "count": LOGS_MAX });
                let logs = fetch_logs(&session, "getlogsmsg", message).await?;
                session.print_logs(&logs, |log| log.message.clone())?;
                since = logs.last().map_or(since, |log| log.timestamp);
                tokio::time::sleep(POLL_INTERVAL).await;
            },
            LogCommand::Get { processid, executorname, since, count, latest, first, .. } => {
                let mut message = json!({ "processid": processid, "executorname": executorname, "since": since, "count": count });
                message["latest"] = json!(latest && !first && since == 0);
                print_logs(&session, &fetch_logs(&session, "getlogsmsg", message).await?)
            }
            LogCommand::Search { text, days, count, print, seconds } => {
                let matches = fetch_logs(
                    &session,
                    "searchlogsmsg",
                    json!({ "text": text, "days": days, "count": count }),
                )
                .await?;
                if !print {
                    return print_matches(&session, &matches);
                }
                let mut around = Vec::new();
                for log in &matches {
                    let since = log.timestamp.saturating_sub(u64::from(seconds) * 1_000_000_000 + 1);
                    let (field, id) = if log.processid.is_empty() {
                        ("executorname", &log.executorname)
                    } else {
                        ("processid", &log.processid)
                    };
                    let message = json!({ field: id, "since": since, "count": count });
                    around.push(fetch_logs(&session, "getlogsmsg", message).await?);
                }
                if session.json {
                    return session.print_object(&around);
                }
                matches.iter().zip(&around).try_for_each(|(log, logs)| {
                    print_matches(&session, std::slice::from_ref(log))?;
                    print_logs(&session, logs)
                })
            }
        }
    }
}

async fn fetch_logs(
    session: &ClientSession,
    kind: &str,
    mut message: Value,
) -> anyhow::Result<Vec<objects::Log>> {
    message["colonyname"] = colony_name(None)?.into();
    session.request(kind, &session.key(None, Signer::Member)?, message).await
}

/// Prints the messages with nothing between them, because they are chunks of a job's output rather than lines.
fn print_logs(session: &ClientSession, logs: &[objects::Log]) -> anyhow::Result<()> {
    session.print_json_or_text(&logs, logs.iter().map(|log| log.message.as_str()).collect::<String>())
}

fn print_matches(session: &ClientSession, logs: &[objects::Log]) -> anyhow::Result<()> {
    if logs.is_empty() && !session.json {
        report!("No logs found");
        return Ok(());
    }
    session.print_rows(logs, &["TIME", "EXECUTOR", "PROCESSID", "MESSAGE"], |log| {
        let time = quorate_colonies_wire::format_time(log.timestamp);
        vec![time, log.executorname.clone(), log.processid.clone(), log.message.trim().to_owned()]
    })
}
