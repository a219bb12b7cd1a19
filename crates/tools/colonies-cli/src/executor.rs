//! Executors, and the functions that they run.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, read_json, variable};
use quorate_colonies_wire::objects::{self, FunctionSpec};
use quorate_colonies_wire::{PrivateKey, normalize_json};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tracing::info;

use super::process::{finished, follow};
use super::security::id_of;

/// States of executors: one that takes work, and one that is gone.
pub(super) const APPROVED: i64 = 1;
const UNREGISTERED: i64 = 3;

/// Programs that take processes and run them.
#[derive(Debug, Args)]
pub struct Executor {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct New {
    /// Name of the executor.
    #[arg(long)]
    name: Option<String>,
    /// Which processes it takes.
    #[arg(long = "type")]
    kind: Option<String>,
    /// A file with the whole executor as JSON.
    #[arg(long)]
    spec: Option<PathBuf>,
    /// Let it take work at once.
    #[arg(long)]
    approve: bool,
    /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
    #[arg(long)]
    colonyprvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add an executor; the id is that of its key.
    Add {
        #[command(flatten)]
        new: New,
        /// Id of the executor's key.
        #[arg(long)]
        executorid: Option<String>,
    },
    /// Make a key, and add an executor that has it.
    Create {
        #[command(flatten)]
        new: New,
        /// File for the key.
        #[arg(long)]
        keypath: PathBuf,
        /// File for the id.
        #[arg(long)]
        idpath: PathBuf,
    },
    /// All executors.
    Ls {
        /// Those that are gone, too.
        #[arg(long)]
        all: bool,
        /// All fields of each.
        #[arg(long)]
        full: bool,
        /// Only those of this type.
        #[arg(long = "type")]
        kind: Option<String>,
        /// Only those at this location.
        #[arg(long)]
        location: Option<String>,
        /// Part of the name.
        #[arg(short, long)]
        filter: Option<String>,
    },
    /// One executor.
    Get {
        /// Name of the executor.
        #[arg(long)]
        name: String,
    },
    /// Let an executor take work.
    Approve {
        /// Name of the executor.
        #[arg(long)]
        name: String,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Let an executor take no work.
    Reject {
        /// Name of the executor.
        #[arg(long)]
        name: String,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Remove an executor; what it runs waits again.
    Remove {
        /// Name of the executor.
        #[arg(long)]
        name: String,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Sign with another key from now on.
    Chid {
        /// Id of the executor's key.
        #[arg(long)]
        executorid: String,
    },
}

impl New {
    /// `is_added` is called as soon as the executor is there.
    async fn add(
        self,
        session: &Session,
        id: String,
        is_added: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let key = session.key(self.colonyprvkey.as_deref(), Signer::Colony)?;
        let mut executor: objects::Executor = match &self.spec {
            Some(spec) => serde_json::from_value(normalize_json(read_json(spec)?, &[]))?,
            None => objects::Executor::default(),
        };
        let chosen = |flag: Option<String>, of_file: String, name: &str| {
            let given = flag.or(Some(of_file)).filter(|text| !text.is_empty()).or_else(|| variable(name));
            given.context("an executor needs --name and --type, or a --spec that has both")
        };
        executor.executorname = chosen(self.name, executor.executorname, "COLONIES_EXECUTOR_NAME")?;
        executor.executortype = chosen(self.kind, executor.executortype, "COLONIES_EXECUTOR_TYPE")?;
        executor.executorid = id;
        executor.colonyname = colony(None)?;
        let mut added: objects::Executor =
            session.ask("addexecutormsg", &key, json!({ "executor": executor })).await?;
        is_added()?;
        if self.approve {
            judge(session, &key, "approveexecutormsg", &added.executorname).await?;
            added.state = APPROVED;
        }
        info!(ExecutorName = added.executorname, ExecutorID = added.executorid, "Executor added");
        session.either(&added, "")
    }
}

fn state_of(executor: &objects::Executor) -> String {
    let names = ["Pending", "Approved", "Rejected", "Unregistered"];
    let name = usize::try_from(executor.state).ok().and_then(|place| names.get(place));
    name.map_or_else(|| executor.state.to_string(), |&name| name.to_owned())
}

async fn judge(session: &Session, key: &PrivateKey, kind: &str, name: &str) -> anyhow::Result<()> {
    session.tell(kind, key, json!({ "colonyname": colony(None)?, "executorname": name })).await
}

impl Executor {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        let told = |kind: &str, name: &str| info!(ExecutorName = name, "Executor {kind}");
        match self.command {
            Command::Add { new, executorid } => {
                let id = match executorid.or_else(|| variable("COLONIES_EXECUTOR_ID")) {
                    Some(id) => id,
                    None => id_of(&session.key(None, Signer::Member)?),
                };
                new.add(&session, id, || Ok(())).await
            }
            Command::Create { new, keypath, idpath } => {
                let key = PrivateKey::generate()?;
                // What is in those files may be the key of an executor of this name: it goes only once the new one is added.
                let draft = drafted(&keypath, &key.reveal())?;
                let keep = || {
                    draft.persist(&keypath).with_context(|| format!("cannot write {}", keypath.display()))?;
                    std::fs::write(&idpath, id_of(&key))
                        .with_context(|| format!("cannot write {}", idpath.display()))
                };
                new.add(&session, id_of(&key), keep).await
            }
            Command::Ls { all, full, kind, location, filter } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony(None)? });
                let mut executors: Vec<objects::Executor> =
                    session.ask("getexecutorsmsg", &key, message).await?;
                executors.retain(|one| {
                    (all || one.state != UNREGISTERED)
                        && kind.as_ref().is_none_or(|kind| *kind == one.executortype)
                        && location.as_ref().is_none_or(|location| *location == one.locationname)
                        && filter.as_ref().is_none_or(|filter| one.executorname.contains(filter))
                });
                if full && !session.json {
                    return executors.iter().try_for_each(|one| session.one_in_state(one, state_of(one)));
                }
                session.rows(&executors, &["NAME", "TYPE", "LOCATION", "STATE", "LAST HEARD FROM"], |one| {
                    vec![
                        one.executorname.clone(),
                        one.executortype.clone(),
                        one.locationname.clone(),
                        state_of(one),
                        one.lastheardfromtime.clone(),
                    ]
                })
            }
            Command::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony(None)?, "executorname": name });
                let executor = session.ask("getexecutormsg", &key, message).await?;
                session.one_in_state(&executor, state_of(&executor))
            }
            Command::Approve { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                judge(&session, &key, "approveexecutormsg", &name).await?;
                told("approved", &name);
                Ok(())
            }
            Command::Reject { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                judge(&session, &key, "rejectexecutormsg", &name).await?;
                told("rejected", &name);
                Ok(())
            }
            Command::Remove { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                judge(&session, &key, "removeexecutormsg", &name).await?;
                told("removed", &name);
                Ok(())
            }
            Command::Chid { executorid } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony(None)?, "executorid": executorid });
                session.tell("changeexecutoridmsg", &key, message).await?;
                info!(ExecutorID = executorid, "Changed executor Id");
                Ok(())
            }
        }
    }
}

/// A file beside `path`, for its owner alone, that takes its place once it is kept.
fn drafted(path: &Path, text: &str) -> anyhow::Result<NamedTempFile> {
    let draft = || {
        let mut file = NamedTempFile::new_in(std::path::absolute(path)?.parent().unwrap_or(path))?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all().map(|()| file)
    };
    draft().with_context(|| format!("cannot write {}", path.display()))
}

/// Functions: run them, and say which an executor has.
#[derive(Debug, Args)]
pub struct Function {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: FunctionCommand,
}

/// What to do once a process is submitted.
#[derive(Debug, Args)]
struct Then {
    /// Wait for its end.
    #[arg(long)]
    wait: bool,
    /// Print its output; waits for it.
    #[arg(long)]
    out: bool,
    /// Print its logs until it ends.
    #[arg(long)]
    follow: bool,
    /// Make the snapshots that the specification mounts, of their labels as they are now.
    #[arg(long)]
    snapshot: bool,
    /// A label, by which lists of processes find it.
    #[arg(long)]
    label: Option<String>,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum FunctionCommand {
    /// Run a function.
    Exec {
        /// Name of the function.
        #[arg(long)]
        func: String,
        /// Its arguments, separated by commas.
        #[arg(long, value_delimiter = ',')]
        args: Vec<String>,
        /// NAME:VALUE, separated by commas.
        #[arg(long, value_delimiter = ',')]
        kwargs: Vec<String>,
        /// NAME=VALUE, separated by commas.
        #[arg(long, value_delimiter = ',')]
        env: Vec<String>,
        /// Type of the executors that may run it.
        #[arg(long)]
        targettype: Option<String>,
        /// Name of the one executor that may.
        #[arg(long)]
        targetname: Option<String>,
        /// Or its id.
        #[arg(long, conflicts_with = "targetname")]
        targetid: Option<String>,
        /// Seconds that it may wait for an executor; -1: any.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxwaittime: i64,
        /// Seconds that it may run; -1: any.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxexectime: i64,
        /// How often it is given out again once that time is over; -1: any number of times.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxretries: i64,
        #[command(flatten)]
        then: Then,
    },
    /// Run what a file with a specification says.
    Submit {
        /// A file with the specification as JSON.
        #[arg(long)]
        spec: PathBuf,
        #[command(flatten)]
        then: Then,
    },
    /// Say that an executor has a function.
    Register {
        /// The executor.
        #[arg(long)]
        name: Option<String>,
        /// Name of the function.
        #[arg(long)]
        func: String,
        /// The key that signs, in place of that of the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Say that an executor has it no more.
    Remove {
        /// Id of the function, as 'function ls' shows it.
        #[arg(long)]
        functionid: String,
    },
    /// All functions of all executors.
    Ls,
}

/// `name` and value of each.
fn pairs(all: &[String], between: char, flag: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let pair = |text: &String| match text.split_once(between) {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("--{flag}: {text:?} is no NAME{between}VALUE"),
    };
    all.iter().map(pair).collect()
}

/// Processes name their executors. Scripts give `--targetid` such a name, too: what is no id is taken for one.
async fn name_of(session: &Session, then: &Then, id: String) -> anyhow::Result<String> {
    if hex::decode_to_slice(&id, &mut [0; 32]).is_err() {
        return Ok(id);
    }
    let key = session.key(then.prvkey.as_deref(), Signer::Member)?;
    let message = json!({ "colonyname": colony(None)?, "executorid": id });
    let executor: objects::Executor =
        session.ask("getexecutorbyidmsg", &key, message).await.context("--targetid")?;
    Ok(executor.executorname)
}

impl Function {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            FunctionCommand::Exec {
                func,
                args,
                kwargs,
                env,
                targettype,
                targetname,
                targetid,
                maxwaittime,
                maxexectime,
                maxretries,
                then,
            } => {
                let targettype = targettype.or_else(|| variable("COLONIES_EXECUTOR_TYPE"));
                let mut spec = FunctionSpec {
                    funcname: func,
                    args: args.into_iter().map(Value::String).collect(),
                    env: pairs(&env, '=', "env")?,
                    maxwaittime,
                    maxexectime,
                    maxretries,
                    ..FunctionSpec::default()
                };
                for (name, value) in pairs(&kwargs, ':', "kwargs")? {
                    spec.kwargs.insert(name, value.into());
                }
                spec.conditions.executortype = targettype.context("which executors? Give --targettype")?;
                spec.conditions.executornames = match targetid {
                    Some(id) => vec![name_of(&session, &then, id).await?],
                    None => targetname.into_iter().collect(),
                };
                submit(&session, spec, then).await
            }
            FunctionCommand::Submit { spec, then } => {
                let spec: FunctionSpec = serde_json::from_value(normalize_json(read_json(&spec)?, &[]))
                    .with_context(|| format!("{} is no specification of a function", spec.display()))?;
                submit(&session, spec, then).await
            }
            FunctionCommand::Register { name, func, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let name = name.or_else(|| variable("COLONIES_EXECUTOR_NAME"));
                let name = name.context("which executor? Give --name")?;
                let function = json!({ "executorname": name, "colonyname": colony(None)?, "funcname": func });
                let added: objects::Function =
                    session.make("addfunctionmsg", &key, json!({ "fun": function })).await?;
                info!(FunctionID = added.functionid, "Function registered");
                Ok(())
            }
            FunctionCommand::Remove { functionid } => {
                let key = session.key(None, Signer::Member)?;
                session.tell("removefunctionmsg", &key, json!({ "functionid": functionid })).await?;
                info!(FunctionID = functionid, "Function removed");
                Ok(())
            }
            FunctionCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony(None)? });
                let functions: Vec<objects::Function> = session.ask("getfunctionsmsg", &key, message).await?;
                let heads = ["FUNCTION", "EXECUTOR", "TYPE", "CALLS", "AVG WAIT", "AVG RUN", "FUNCTIONID"];
                session.rows(&functions, &heads, |one| {
                    vec![
                        one.funcname.clone(),
                        one.executorname.clone(),
                        one.executortype.clone(),
                        one.counter.to_string(),
                        format!("{:.3} s", one.avgwaittime),
                        format!("{:.3} s", one.avgexectime),
                        one.functionid.clone(),
                    ]
                })
            }
        }
    }
}

async fn submit(session: &Session, mut spec: FunctionSpec, then: Then) -> anyhow::Result<()> {
    let key = session.key(then.prvkey.as_deref(), Signer::Member)?;
    if spec.conditions.colonyname.is_empty() {
        spec.conditions.colonyname = colony(None)?;
    }
    if let Some(label) = then.label {
        spec.label = label;
    }
    for mount in spec.fs.snapshots.iter_mut().filter(|_| then.snapshot) {
        let name = id_of(&PrivateKey::generate()?);
        let message = json!({ "colonyname": spec.conditions.colonyname, "label": mount.label, "name": name });
        mount.snapshotid =
            session.ask::<objects::Snapshot>("createsnapshotmsg", &key, message).await?.snapshotid;
    }
    let process: objects::Process = session.ask("submitfuncspecmsg", &key, json!({ "spec": spec })).await?;
    info!(ProcessId = process.processid, "Process submitted");
    if then.follow {
        follow(session, &key, &process.processid, 0).await?;
    }
    if then.wait || then.out || then.follow {
        return finished(session, &key, &process.processid, then.out).await;
    }
    session.either(&process, "")
}
