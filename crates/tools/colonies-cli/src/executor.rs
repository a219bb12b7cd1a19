//! The `executor` and `function` commands.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, read_json, variable,
};
use quorate_colonies_wire::objects::{self, FunctionSpec};
use quorate_colonies_wire::{PrivateKey, normalize_json};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::process::{follow, wait_until_finished};
use super::security::key_id;
use crate::console::{report, split_list};

/// Executor states: an approved executor may be assigned processes, and an unregistered one has been removed.
pub(super) const APPROVED: i64 = 1;
const UNREGISTERED: i64 = 3;

/// Manage executors, the programs that run processes.
#[derive(Debug, Args)]
pub struct ExecutorArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Ignored, as in Colonies: a colony is selected by its name.
    #[arg(long = "colonyid", global = true, hide = true)]
    _colony_id: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct NewExecutorArgs {
    /// Executor name.
    #[arg(long)]
    name: Option<String>,
    /// Executor type, which determines the processes it is assigned.
    #[arg(long = "type")]
    kind: Option<String>,
    /// Path to a JSON file that describes the executor.
    #[arg(long)]
    spec: Option<PathBuf>,
    /// Approve the executor immediately.
    #[arg(long)]
    approve: bool,
    /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
    #[arg(long)]
    colonyprvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add an executor; its ID is the ID of its key.
    Add {
        #[command(flatten)]
        new: NewExecutorArgs,
        /// ID of the executor's key.
        #[arg(long)]
        executorid: Option<String>,
    },
    /// Generate a key, and add an executor with that key.
    Create {
        #[command(flatten)]
        new: NewExecutorArgs,
        /// File to write the private key to.
        #[arg(long)]
        keypath: PathBuf,
        /// File to write the ID to.
        #[arg(long)]
        idpath: PathBuf,
    },
    /// List executors.
    Ls {
        /// Include unregistered executors.
        #[arg(long)]
        all: bool,
        /// Show all fields of each executor.
        #[arg(long)]
        full: bool,
        /// List only executors of this type.
        #[arg(long = "type")]
        kind: Option<String>,
        /// List only executors at this location.
        #[arg(long)]
        location: Option<String>,
        /// List only executors whose name or type contains this text, in any case.
        #[arg(short, long)]
        filter: Option<String>,
    },
    /// Show an executor.
    Get {
        /// Executor name.
        #[arg(long)]
        name: String,
    },
    /// Approve an executor, so that it can be assigned processes.
    Approve {
        /// Executor name.
        #[arg(long)]
        name: String,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Reject an executor, so that it is not assigned processes.
    Reject {
        /// Executor name.
        #[arg(long)]
        name: String,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Remove an executor; its running processes return to the queue.
    Remove {
        /// Executor name.
        #[arg(long)]
        name: String,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// Change the key that the executor signs with.
    Chid {
        /// ID of the executor's new key.
        #[arg(long)]
        executorid: String,
    },
}

impl NewExecutorArgs {
    /// Adds the executor. `on_added` is called as soon as the executor exists, before it is approved.
    async fn add(
        self,
        session: &ClientSession,
        id: String,
        on_added: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let key = session.key(self.colonyprvkey.as_deref(), Signer::Colony)?;
        let mut executor: objects::Executor = match &self.spec {
            Some(spec) => serde_json::from_value(normalize_json(read_json(spec)?, &[]))?,
            None => objects::Executor::default(),
        };
        let resolve = |flag: Option<String>, from_file: String, name: &str| {
            let value = flag.or(Some(from_file)).filter(|text| !text.is_empty()).or_else(|| variable(name));
            value.context("an executor needs --name and --type, or a --spec that has both")
        };
        executor.executorname = resolve(self.name, executor.executorname, "COLONIES_EXECUTOR_NAME")?;
        executor.executortype = resolve(self.kind, executor.executortype, "COLONIES_EXECUTOR_TYPE")?;
        executor.executorid = id;
        executor.colonyname = colony_name(None)?;
        let mut added: objects::Executor =
            session.request("addexecutormsg", &key, json!({ "executor": executor })).await?;
        on_added()?;
        if self.approve {
            send_executor_request(session, &key, "approveexecutormsg", &added.executorname).await?;
            added.state = APPROVED;
        }
        report!(
            "Executor added",
            ColonyName = added.colonyname,
            ExecutorID = added.executorid,
            ExecutorName = added.executorname,
            ExecutorType = added.executortype,
        );
        session.print_json_or_text(&added, "")
    }
}

fn state_name(executor: &objects::Executor) -> String {
    let names = ["Pending", "Approved", "Rejected", "Unregistered"];
    let name = usize::try_from(executor.state).ok().and_then(|index| names.get(index));
    name.map_or_else(|| executor.state.to_string(), |&name| name.to_owned())
}

async fn send_executor_request(
    session: &ClientSession,
    key: &PrivateKey,
    kind: &str,
    name: &str,
) -> anyhow::Result<()> {
    session.send(kind, key, json!({ "colonyname": colony_name(None)?, "executorname": name })).await
}

impl ExecutorArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        let colony = colony_name(None)?;
        let log_done = |kind: &str, name: &str| {
            report!(format!("Executor {kind}"), ColonyName = colony, ExecutorName = name)
        };
        match self.command {
            Command::Add { new, executorid } => {
                let id = match executorid.or_else(|| variable("COLONIES_EXECUTOR_ID")) {
                    Some(id) => id,
                    None => key_id(&session.key(None, Signer::Member)?),
                };
                new.add(&session, id, || Ok(())).await
            }
            Command::Create { new, keypath, idpath } => {
                let key = PrivateKey::generate()?;
                // The files may hold the key of an existing executor with this name, so they are replaced
                // only after the new executor has been added.
                let temp_file = write_temp_file(&keypath, &key.reveal())?;
                let save_key = || {
                    temp_file
                        .persist(&keypath)
                        .with_context(|| format!("cannot write {}", keypath.display()))?;
                    std::fs::write(&idpath, key_id(&key))
                        .with_context(|| format!("cannot write {}", idpath.display()))
                };
                new.add(&session, key_id(&key), save_key).await
            }
            Command::Ls { all, full, kind, location, filter } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony_name(None)? });
                let mut executors: Vec<objects::Executor> =
                    session.request("getexecutorsmsg", &key, message).await?;
                executors.retain(|item| {
                    (all || item.state != UNREGISTERED)
                        && kind.as_ref().is_none_or(|kind| *kind == item.executortype)
                        && location.as_ref().is_none_or(|location| *location == item.locationname)
                        && filter.as_ref().is_none_or(|filter| {
                            [&item.executorname, &item.executortype]
                                .iter()
                                .any(|text| text.to_lowercase().contains(&filter.to_lowercase()))
                        })
                });
                if full && !session.json {
                    return executors
                        .iter()
                        .try_for_each(|item| session.print_object_with_state(item, state_name(item)));
                }
                session.print_rows(
                    &executors,
                    &["NAME", "TYPE", "LOCATION", "STATE", "LAST HEARD FROM"],
                    |item| {
                        vec![
                            item.executorname.clone(),
                            item.executortype.clone(),
                            item.locationname.clone(),
                            state_name(item),
                            item.lastheardfromtime.clone(),
                        ]
                    },
                )
            }
            Command::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony_name(None)?, "executorname": name });
                let executor = session.request("getexecutormsg", &key, message).await?;
                session.print_object_with_state(&executor, state_name(&executor))
            }
            Command::Approve { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                send_executor_request(&session, &key, "approveexecutormsg", &name).await?;
                log_done("approved", &name);
                Ok(())
            }
            Command::Reject { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                send_executor_request(&session, &key, "rejectexecutormsg", &name).await?;
                log_done("rejected", &name);
                Ok(())
            }
            Command::Remove { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                send_executor_request(&session, &key, "removeexecutormsg", &name).await?;
                log_done("removed", &name);
                Ok(())
            }
            Command::Chid { executorid } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony_name(None)?, "executorid": executorid });
                session.send("changeexecutoridmsg", &key, message).await?;
                report!("Changed executor Id", ColonyName = colony, ExecutorId = executorid);
                Ok(())
            }
        }
    }
}

/// Writes `text` to a temporary file next to `path`, readable only by its owner. Persisting the file replaces
/// `path`.
fn write_temp_file(path: &Path, text: &str) -> anyhow::Result<NamedTempFile> {
    let temp_file = || {
        let mut file = NamedTempFile::new_in(std::path::absolute(path)?.parent().unwrap_or(path))?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all().map(|()| file)
    };
    temp_file().with_context(|| format!("cannot write {}", path.display()))
}

/// Run functions, and manage the functions that executors provide.
#[derive(Debug, Args)]
pub struct FunctionArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: FunctionCommand,
}

/// Options for submitting a process and waiting for it.
#[derive(Debug, Args)]
struct SubmitOptions {
    /// Wait for the process to finish.
    #[arg(long)]
    wait: bool,
    /// Wait for the process to finish, and print its output.
    #[arg(long)]
    out: bool,
    /// Print the logs of the process until it finishes.
    #[arg(long)]
    follow: bool,
    /// Create the snapshots that the specification mounts from the current contents of their labels.
    #[arg(long)]
    snapshot: bool,
    /// Label by which process lists can be filtered.
    #[arg(long)]
    label: Option<String>,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum FunctionCommand {
    /// Run a function.
    Exec {
        /// Function name.
        #[arg(long)]
        func: String,
        /// Comma-separated arguments.
        #[arg(long)]
        args: Vec<String>,
        /// Comma-separated keyword arguments, as NAME:VALUE.
        #[arg(long)]
        kwargs: Vec<String>,
        /// Comma-separated environment variables, as NAME=VALUE.
        #[arg(long)]
        env: Vec<String>,
        /// Type of the executors that may run the function.
        #[arg(long)]
        targettype: Option<String>,
        /// Name of the only executor that may run the function.
        #[arg(long)]
        targetname: Option<String>,
        /// ID of the only executor that may run the function.
        #[arg(long, conflicts_with = "targetname")]
        targetid: Option<String>,
        /// Maximum time to wait for an executor, in seconds; -1 means unlimited.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxwaittime: i64,
        /// Maximum run time in seconds; -1 means unlimited.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxexectime: i64,
        /// Maximum number of reassignments after the run time is exceeded; -1 means unlimited.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        maxretries: i64,
        #[command(flatten)]
        submit_options: SubmitOptions,
    },
    /// Submit a function specification from a file.
    Submit {
        /// Path to a JSON file with the specification.
        #[arg(long)]
        spec: PathBuf,
        #[command(flatten)]
        submit_options: SubmitOptions,
    },
    /// Register a function for an executor.
    Register {
        /// Executor name.
        #[arg(long)]
        name: Option<String>,
        /// Function name.
        #[arg(long)]
        func: String,
        /// Private key to sign with; overrides the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Remove a registered function.
    Remove {
        /// Function ID, as shown by 'function ls'.
        #[arg(long)]
        functionid: String,
    },
    /// List the functions of all executors.
    Ls,
}

/// Splits each item into a name and a value at `separator`.
fn parse_pairs(items: &[String], separator: char, flag: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let pair = |text: &String| match text.split_once(separator) {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("--{flag}: {text:?} does not have the form NAME{separator}VALUE"),
    };
    split_list(items).iter().map(pair).collect()
}

/// Resolves an executor ID to its name, because specifications refer to executors by name. Scripts also pass
/// names to `--targetid`, so anything that is not an ID is returned unchanged.
async fn resolve_executor_name(
    session: &ClientSession,
    submit_options: &SubmitOptions,
    id: String,
) -> anyhow::Result<String> {
    if hex::decode_to_slice(&id, &mut [0; 32]).is_err() {
        return Ok(id);
    }
    let key = session.key(submit_options.prvkey.as_deref(), Signer::Member)?;
    let message = json!({ "colonyname": colony_name(None)?, "executorid": id });
    let executor: objects::Executor =
        session.request("getexecutorbyidmsg", &key, message).await.context("--targetid")?;
    Ok(executor.executorname)
}

impl FunctionArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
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
                submit_options,
            } => {
                let targettype = targettype.or_else(|| variable("COLONIES_EXECUTOR_TYPE"));
                let mut spec = FunctionSpec {
                    funcname: func,
                    args: split_list(&args).into_iter().map(Value::String).collect(),
                    env: parse_pairs(&env, '=', "env")?,
                    maxwaittime,
                    maxexectime,
                    maxretries,
                    ..FunctionSpec::default()
                };
                for (name, value) in parse_pairs(&kwargs, ':', "kwargs")? {
                    // Container executors take this one as a list.
                    let value = if name == "args" { value.split(',').collect() } else { Value::from(value) };
                    spec.kwargs.insert(name, value);
                }
                spec.conditions.executortype =
                    targettype.context("no executor type specified; set --targettype")?;
                spec.conditions.executornames = match targetid {
                    Some(id) => vec![resolve_executor_name(&session, &submit_options, id).await?],
                    None => targetname.into_iter().collect(),
                };
                submit(&session, spec, submit_options).await
            }
            FunctionCommand::Submit { spec, submit_options } => {
                let spec: FunctionSpec = serde_json::from_value(normalize_json(read_json(&spec)?, &[]))
                    .with_context(|| format!("{} is not a valid function specification", spec.display()))?;
                submit(&session, spec, submit_options).await
            }
            FunctionCommand::Register { name, func, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let name = name.or_else(|| variable("COLONIES_EXECUTOR_NAME"));
                let name = name.context("no executor specified; set --name")?;
                let function =
                    json!({ "executorname": name, "colonyname": colony_name(None)?, "funcname": func });
                let added: objects::Function =
                    session.create("addfunctionmsg", &key, json!({ "fun": function })).await?;
                report!(
                    "Function added",
                    ColonyName = added.colonyname,
                    ExecutorName = name,
                    FuncName = func,
                    FunctionID = added.functionid
                );
                Ok(())
            }
            FunctionCommand::Remove { functionid } => {
                let key = session.key(None, Signer::Member)?;
                session.send("removefunctionmsg", &key, json!({ "functionid": functionid })).await?;
                report!(
                    "Function removed",
                    ColonyName = colony_name(None).unwrap_or_default(),
                    FunctionId = functionid
                );
                Ok(())
            }
            FunctionCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony_name(None)? });
                let functions: Vec<objects::Function> =
                    session.request("getfunctionsmsg", &key, message).await?;
                let headers = ["FUNCTION", "EXECUTOR", "TYPE", "CALLS", "AVG WAIT", "AVG RUN", "FUNCTIONID"];
                session.print_rows(&functions, &headers, |item| {
                    vec![
                        item.funcname.clone(),
                        item.executorname.clone(),
                        item.executortype.clone(),
                        item.counter.to_string(),
                        format!("{:.3} s", item.avgwaittime),
                        format!("{:.3} s", item.avgexectime),
                        item.functionid.clone(),
                    ]
                })
            }
        }
    }
}

async fn submit(
    session: &ClientSession,
    mut spec: FunctionSpec,
    submit_options: SubmitOptions,
) -> anyhow::Result<()> {
    let key = session.key(submit_options.prvkey.as_deref(), Signer::Member)?;
    if spec.conditions.colonyname.is_empty() {
        spec.conditions.colonyname = colony_name(None)?;
    }
    if let Some(label) = submit_options.label {
        spec.label = label;
    }
    for mount in spec.fs.snapshots.iter_mut().filter(|_| submit_options.snapshot) {
        let name = key_id(&PrivateKey::generate()?);
        let message = json!({ "colonyname": spec.conditions.colonyname, "label": mount.label, "name": name });
        mount.snapshotid =
            session.request::<objects::Snapshot>("createsnapshotmsg", &key, message).await?.snapshotid;
    }
    let process: objects::Process =
        session.request("submitfuncspecmsg", &key, json!({ "spec": spec })).await?;
    report!("Process submitted", ProcessId = process.processid);
    if submit_options.follow {
        follow(session, &key, &process.processid, 0).await?;
    }
    if submit_options.wait || submit_options.out || submit_options.follow {
        return wait_until_finished(session, &key, &process.processid, submit_options.out).await;
    }
    session.print_json_or_text(&process, "")
}
