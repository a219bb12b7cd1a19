//! Processes and their attributes.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, state_text};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::{self, state};
use serde_json::{Value, json};
use tracing::info;

use super::security::id_of;

/// Between two looks at a process that is waited for.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// So far back one's own processes are looked for: a hundred years.
const EVER_SECS: u64 = 100 * 365 * 24 * 60 * 60;
/// Logs in one answer.
pub(super) const LOGS_MAX: usize = 500;

/// What runs, waits, and has ended.
#[derive(Debug, Args)]
pub struct Process {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Which {
    /// So many at most.
    #[arg(long, default_value_t = 20)]
    count: i64,
    /// Print ids alone.
    #[arg(short, long)]
    ids: bool,
    /// Only those for this type of executors.
    #[arg(long, default_value = "")]
    executortype: String,
    /// Only those with this label.
    #[arg(long, default_value = "")]
    label: String,
    /// Only those that the user or executor of this name submitted.
    #[arg(long, default_value = "")]
    initiator: String,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

/// A process that the caller runs.
#[derive(Debug, Args)]
struct Own {
    /// Not needed where this key's executor runs one alone.
    #[arg(short, long)]
    processid: Option<String>,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct One {
    /// Id of the process.
    #[arg(short, long)]
    processid: String,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Those that wait, the next first.
    Psw(Which),
    /// Those that run.
    Ps(Which),
    /// Those that succeeded, the newest first.
    Pss(Which),
    /// Those that failed.
    Psf(Which),
    /// Those that were cancelled.
    Psc(Which),
    /// One process.
    Get {
        #[command(flatten)]
        one: One,
        /// Print its output alone.
        #[arg(long)]
        out: bool,
    },
    /// End a process before its time.
    Cancel(One),
    /// Remove a process.
    Remove(One),
    /// Remove all processes, or those in a state.
    Removeall {
        /// Only those that wait.
        #[arg(long)]
        waiting: bool,
        /// Only those that succeeded.
        #[arg(long)]
        successful: bool,
        /// Only those that failed.
        #[arg(long)]
        failed: bool,
        /// Only those that were cancelled.
        #[arg(long)]
        cancelled: bool,
    },
    /// Take a process, as an executor does.
    Assign {
        /// Seconds to wait for one.
        #[arg(long, default_value_t = 10, allow_negative_numbers = true)]
        timeout: i64,
        /// The key that signs, in place of that of the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Say that a process has succeeded.
    Close {
        #[command(flatten)]
        own: Own,
        /// Its output, separated by commas.
        #[arg(long, value_delimiter = ',')]
        out: Vec<String>,
    },
    /// Say that a process has failed.
    Fail {
        #[command(flatten)]
        own: Own,
        /// What went wrong, separated by commas.
        #[arg(long, value_delimiter = ',')]
        errors: Vec<String>,
    },
    /// Give out no work for now.
    Pause(Owner),
    /// Give out work again.
    Resume(Owner),
    /// Whether work is given out.
    Status(Owner),
}

#[derive(Debug, Args)]
struct Owner {
    /// The colony, in place of COLONIES_COLONY_NAME.
    #[arg(long)]
    colonyname: Option<String>,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

impl Process {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            Command::Psw(which) => list(&session, which, state::WAITING).await,
            Command::Ps(which) => list(&session, which, state::RUNNING).await,
            Command::Pss(which) => list(&session, which, state::SUCCESS).await,
            Command::Psf(which) => list(&session, which, state::FAILED).await,
            Command::Psc(which) => list(&session, which, state::CANCELLED).await,
            Command::Get { one, out } => {
                let process = get(&session, &one.key(&session)?, &one.processid).await?;
                if out {
                    print_output(&session, &process)
                } else {
                    session.one_in_state(&process, state_text(process.state))
                }
            }
            Command::Cancel(one) => one.tell(&session, "cancelprocessmsg", json!({}), "cancelled").await,
            Command::Remove(one) => one.tell(&session, "removeprocessmsg", json!({}), "removed").await,
            Command::Removeall { waiting, successful, failed, cancelled } => {
                let state = chosen(waiting, successful, failed, cancelled)?;
                let key = session.key(None, Signer::Colony)?;
                let message = json!({ "colonyname": colony(None)?, "state": state });
                session.tell("removeallprocessesmsg", &key, message).await?;
                info!("Processes removed");
                Ok(())
            }
            Command::Assign { timeout, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "colonyname": colony(None)?, "timeout": timeout });
                let process: objects::Process = session.make("assignprocessmsg", &key, message).await?;
                info!(ProcessId = process.processid, "Assigned process");
                Ok(())
            }
            Command::Close { own, out } => {
                let one = own.found(&session).await?;
                one.tell(&session, "closesuccessfulmsg", json!({ "out": out }), "closed as successful").await
            }
            Command::Fail { own, errors } => {
                let one = own.found(&session).await?;
                one.tell(&session, "closefailedmsg", json!({ "errors": errors }), "closed as failed").await
            }
            Command::Pause(owner) => owner.pause(&session, true).await,
            Command::Resume(owner) => owner.pause(&session, false).await,
            Command::Status(owner) => {
                let key = session.key(owner.prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "colonyname": colony(owner.colonyname.as_deref())? });
                session.one(&session.ask::<Value>("getpausestatusmsg", &key, message).await?)
            }
        }
    }
}

/// The state that flags name; at most one of them.
pub fn chosen(waiting: bool, successful: bool, failed: bool, cancelled: bool) -> anyhow::Result<i64> {
    let flags = [
        (waiting, state::WAITING),
        (successful, state::SUCCESS),
        (failed, state::FAILED),
        (cancelled, state::CANCELLED),
    ];
    let mut given = flags.iter().filter(|(given, _)| *given).map(|(_, state)| *state);
    match (given.next(), given.next()) {
        (None, _) => Ok(state::ANY),
        (Some(state), None) => Ok(state),
        (Some(_), Some(_)) => bail!("name one state, or none for all"),
    }
}

impl Owner {
    async fn pause(self, session: &Session, paused: bool) -> anyhow::Result<()> {
        let key = session.key(self.prvkey.as_deref(), Signer::Colony)?;
        let kind = if paused { "pauseassignmentsmsg" } else { "resumeassignmentsmsg" };
        session.tell(kind, &key, json!({ "colonyname": colony(self.colonyname.as_deref())? })).await?;
        info!("{}", if paused { "Assignments paused" } else { "Assignments resumed" });
        Ok(())
    }
}

impl Own {
    async fn found(self, session: &Session) -> anyhow::Result<One> {
        let Self { processid, prvkey } = self;
        if let Some(processid) = processid {
            return Ok(One { processid, prvkey });
        }
        let key = session.key(prvkey.as_deref(), Signer::Member)?;
        let message = json!({
            "colonyname": colony(None)?,
            "executorid": id_of(&key),
            "seconds": EVER_SECS,
            "state": state::RUNNING,
        });
        let mut running: Vec<objects::Process> = session.ask("getprocesshistmsg", &key, message).await?;
        match running.pop() {
            Some(process) if running.is_empty() => Ok(One { processid: process.processid, prvkey }),
            Some(_) => bail!("which one? This key's executor runs several; say --processid"),
            None => bail!("this key's executor runs no process"),
        }
    }
}

impl One {
    fn key(&self, session: &Session) -> anyhow::Result<PrivateKey> {
        session.key(self.prvkey.as_deref(), Signer::Member)
    }

    pub(super) async fn tell(
        self,
        session: &Session,
        kind: &str,
        mut message: Value,
        done: &str,
    ) -> anyhow::Result<()> {
        let key = self.key(session)?;
        message["processid"] = self.processid.clone().into();
        session.tell(kind, &key, message).await?;
        info!(ProcessId = self.processid, "Process {done}");
        Ok(())
    }
}

async fn list(session: &Session, which: Which, state: i64) -> anyhow::Result<()> {
    let key = session.key(which.prvkey.as_deref(), Signer::Member)?;
    let message = json!({
        "colonyname": colony(None)?,
        "count": which.count,
        "state": state,
        "executortype": which.executortype,
        "label": which.label,
        "initiator": which.initiator,
    });
    let processes: Vec<objects::Process> = session.ask("getprocessesmsg", &key, message).await?;
    if which.ids {
        let ids: Vec<&str> = processes.iter().map(|process| process.processid.as_str()).collect();
        return session.either(&ids, ids.iter().map(|id| format!("{id}\n")).collect::<String>());
    }
    let heads = ["FUNCTION", "ARGS", "EXECUTOR TYPE", "INITIATOR", "LABEL", "TIME", "PROCESSID"];
    session.rows(&processes, &heads, |one| {
        let args: Vec<String> = one.spec.args.iter().map(plain).collect();
        let time = match state {
            state::WAITING => &one.submissiontime,
            state::RUNNING => &one.starttime,
            _ => &one.endtime,
        };
        vec![
            one.spec.funcname.clone(),
            args.join(" ").chars().take(40).collect(),
            one.spec.conditions.executortype.clone(),
            one.initiatorname.clone(),
            one.spec.label.clone(),
            time.clone(),
            one.processid.clone(),
        ]
    })
}

/// Texts without their quotes.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

async fn get(session: &Session, key: &PrivateKey, id: &str) -> anyhow::Result<objects::Process> {
    session.ask("getprocessmsg", key, json!({ "processid": id })).await
}

fn print_output(session: &Session, process: &objects::Process) -> anyhow::Result<()> {
    let out: Vec<String> = process.out.iter().map(plain).collect();
    session.either(&process.out, out.join(" ") + "\n")
}

/// Waits for the end of a process. A failure is the command's, too.
pub async fn finished(session: &Session, key: &PrivateKey, id: &str, output: bool) -> anyhow::Result<()> {
    loop {
        let process = get(session, key, id).await?;
        match process.state {
            state::WAITING | state::RUNNING => tokio::time::sleep(LOOK_AGAIN).await,
            state::SUCCESS => {
                info!(ProcessId = id, "Process finished successfully");
                return if output { print_output(session, &process) } else { session.either(&process, "") };
            }
            other => {
                bail!("the process {id} {}: {}", state_text(other).to_lowercase(), process.errors.join("; "))
            }
        }
    }
}

/// Prints the logs of a process until it ends.
pub async fn follow(session: &Session, key: &PrivateKey, id: &str, mut since: u64) -> anyhow::Result<()> {
    loop {
        let is_over = get(session, key, id).await?.state >= state::SUCCESS;
        let message = json!({ "processid": id, "count": LOGS_MAX, "since": since });
        let logs: Vec<objects::Log> = session.ask("getlogsmsg", key, message).await?;
        since = logs.last().map_or(since, |log| log.timestamp);
        session.logs(&logs, |log| log.message.clone())?;
        if is_over && logs.len() < LOGS_MAX {
            return Ok(());
        }
        if logs.is_empty() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}

/// What executors note on a process.
#[derive(Debug, Args)]
pub struct Attribute {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: AttributeCommand,
}

#[derive(Debug, Subcommand)]
enum AttributeCommand {
    /// Set an attribute of a process that this key's executor runs.
    Add {
        #[command(flatten)]
        one: One,
        /// Name of the attribute.
        #[arg(long)]
        key: String,
        /// Its value.
        #[arg(long)]
        value: String,
    },
    /// One attribute.
    Get {
        /// Id of the attribute.
        #[arg(long)]
        attributeid: String,
    },
}

impl Attribute {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            AttributeCommand::Add { one, key, value } => {
                let attribute = json!({
                    "targetid": one.processid,
                    "attributetype": objects::attribute_type::OUT,
                    "key": key,
                    "value": value,
                });
                let message = json!({ "attribute": attribute });
                session.one(
                    &session
                        .ask::<objects::Attribute>("addattributemsg", &one.key(&session)?, message)
                        .await?,
                )
            }
            AttributeCommand::Get { attributeid } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "attributeid": attributeid });
                session.one(&session.ask::<objects::Attribute>("getattributemsg", &key, message).await?)
            }
        }
    }
}
