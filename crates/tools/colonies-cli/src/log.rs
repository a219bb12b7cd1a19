//! `colonies log`: what executors write down.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony};
use quorate_colonies_wire::objects;
use serde_json::{Value, json};

use super::process::{LOGS_MAX, LOOK_AGAIN, One, follow};

/// What executors write down.
#[derive(Debug, Args)]
pub struct Log {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Write a line to the logs of a process that this key's executor runs.
    Add {
        #[command(flatten)]
        one: One,
        /// What is said.
        #[arg(short, long)]
        msg: String,
    },
    /// The logs of a process, or of an executor.
    Get {
        /// Id of the process.
        #[arg(short, long, default_value = "")]
        processid: String,
        /// Name of the executor.
        #[arg(short, long, default_value = "")]
        executorname: String,
        /// Only what came after, in nanoseconds since 1970.
        #[arg(long, default_value_t = 0)]
        since: u64,
        /// So many at most.
        #[arg(long, default_value_t = 100)]
        count: usize,
        /// All of them, until the process ends; of an executor, until stopped.
        #[arg(long)]
        follow: bool,
        /// The newest ones: as it is without --first or --since.
        #[arg(short, long, conflicts_with = "first")]
        latest: bool,
        /// The oldest ones.
        #[arg(short, long)]
        first: bool,
    },
    /// Logs of the whole colony that hold a text.
    Search {
        /// What is looked for.
        #[arg(short, long)]
        text: String,
        /// So many days back.
        #[arg(short, long, default_value_t = 1)]
        days: u32,
        /// So many at most.
        #[arg(long, default_value_t = 20)]
        count: usize,
        /// Show the logs around each.
        #[arg(long)]
        print: bool,
        /// From so long before it.
        #[arg(long, default_value_t = 1, requires = "print")]
        seconds: u32,
    },
}

impl Log {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            LogCommand::Add { one, msg } => {
                one.tell(&session, "addlogmsg", json!({ "message": msg }), "has another log").await
            }
            LogCommand::Get { processid, executorname, .. }
                if processid.is_empty() && executorname.is_empty() =>
            {
                anyhow::bail!("whose logs? Say --processid or --executorname")
            }
            LogCommand::Get { processid, since, follow: true, .. } if !processid.is_empty() => {
                follow(&session, &session.key(None, Signer::Member)?, &processid, since).await
            }
            LogCommand::Get { executorname, mut since, follow: true, .. } => loop {
                let message = json!({ "executorname": executorname, "since": since, "count": LOGS_MAX });
                let logs = ask(&session, "getlogsmsg", message).await?;
                session.logs(&logs, |log| log.message.clone())?;
                since = logs.last().map_or(since, |log| log.timestamp);
                tokio::time::sleep(LOOK_AGAIN).await;
            },
            LogCommand::Get { processid, executorname, since, count, latest, first, .. } => {
                let mut message = json!({ "processid": processid, "executorname": executorname, "since": since, "count": count });
                message["latest"] = json!(latest || (!first && since == 0));
                show(&session, &ask(&session, "getlogsmsg", message).await?)
            }
            LogCommand::Search { text, days, count, print, seconds } => {
                let found =
                    ask(&session, "searchlogsmsg", json!({ "text": text, "days": days, "count": count }))
                        .await?;
                if !print {
                    return show(&session, &found);
                }
                let mut around = Vec::new();
                for log in found {
                    let since = log.timestamp.saturating_sub(u64::from(seconds) * 1_000_000_000 + 1);
                    let (of, which) = if log.processid.is_empty() {
                        ("executorname", log.executorname)
                    } else {
                        ("processid", log.processid)
                    };
                    let message = json!({ of: which, "since": since, "count": count });
                    around.push(ask(&session, "getlogsmsg", message).await?);
                }
                if session.json {
                    return session.one(&around);
                }
                around.iter().try_for_each(|logs| show(&session, logs))
            }
        }
    }
}

async fn ask(session: &Session, kind: &str, mut message: Value) -> anyhow::Result<Vec<objects::Log>> {
    message["colonyname"] = colony(None)?.into();
    session.ask(kind, &session.key(None, Signer::Member)?, message).await
}

fn show(session: &Session, logs: &[objects::Log]) -> anyhow::Result<()> {
    session.rows(logs, &["TIME", "EXECUTOR", "MESSAGE"], |log| {
        vec![quorate_colonies_wire::format_time(log.timestamp), log.executorname.clone(), log.message.clone()]
    })
}
