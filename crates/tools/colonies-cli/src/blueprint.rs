//! `colonies blueprint`: manages blueprints, which describe a desired state that executors reconcile.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, read_json,
};
use quorate_colonies_wire::{PrivateKey, objects};
use serde_json::{Value, json};

use super::executor::APPROVED;
use crate::console::report;

/// Manage blueprints: desired state that executors reconcile.
#[derive(Debug, Args)]
pub struct BlueprintArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Private key to sign with: a colony member's key, or the colony's key for definitions.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct NameArg {
    /// Name of the blueprint or definition.
    #[arg(long)]
    name: String,
}

#[derive(Debug, Args)]
struct SpecFileArg {
    /// Path to a JSON file.
    #[arg(long)]
    spec: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Manage blueprint definitions, which declare the kinds of blueprints and their reconcilers.
    #[command(subcommand)]
    Definition(DefinitionCommand),
    /// Add a blueprint.
    Add(SpecFileArg),
    /// List blueprints.
    Ls {
        /// List only blueprints of this kind.
        #[arg(long, default_value = "")]
        kind: String,
    },
    /// Show a blueprint.
    Get(NameArg),
    /// Replace a blueprint.
    Update(SpecFileArg),
    /// Set one field of a blueprint's specification.
    Set {
        #[command(flatten)]
        item: NameArg,
        /// Dot-separated path of an existing field, such as spec.replicas or replicas.
        #[arg(long)]
        key: String,
        /// New value, as JSON or as a plain string.
        #[arg(long)]
        value: String,
    },
    /// Remove a blueprint.
    Remove(NameArg),
    /// Trigger a reconciliation.
    Reconcile {
        #[command(flatten)]
        item: NameArg,
        /// Start a new generation, so that everything is recreated.
        #[arg(short, long)]
        force: bool,
    },
    /// Show the change history of a blueprint.
    History {
        #[command(flatten)]
        item: NameArg,
        /// Maximum number of changes.
        #[arg(short, long, default_value_t = 20)]
        limit: i64,
        /// Show the full record of this generation.
        #[arg(short, long)]
        generation: Option<i64>,
    },
    /// Show the logs of the executors that reconcile a blueprint.
    Log {
        /// Blueprint name; without it, the logs of all reconcilers are shown.
        #[arg(long)]
        name: Option<String>,
        /// Maximum number of log lines.
        #[arg(short, long, default_value_t = 100)]
        count: usize,
        /// Follow the log until interrupted.
        #[arg(short, long)]
        follow: bool,
    },
    /// Diagnose problems that prevent reconciliation.
    Doctor {
        /// Check only this blueprint.
        #[arg(long)]
        name: Option<String>,
        /// Create the periodic reconciliation cron if it is missing.
        #[arg(long)]
        fix: bool,
    },
}

#[derive(Debug, Subcommand)]
enum DefinitionCommand {
    /// Add a definition.
    Add(SpecFileArg),
    /// List definitions.
    Ls,
    /// Show a definition.
    Get(NameArg),
    /// Remove a definition that no blueprint uses.
    Remove(NameArg),
}

impl BlueprintArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let (session, colony) = (ClientSession::new(&self.server_args, options)?, colony_name(None)?);
        let key_arg = self.prvkey.as_deref();
        if let Command::Definition(definition) = self.command {
            return definition.run(&session, key_arg, &colony).await;
        }
        let key = session.key(key_arg, Signer::Member)?;
        let named = |name: &str| json!({ "namespace": colony, "name": name });
        match self.command {
            Command::Definition(_) => unreachable!("definition commands are handled above"),
            Command::Add(SpecFileArg { spec }) => {
                let message = json!({ "blueprint": in_colony(read_json(&spec)?, &colony) });
                let added: Value = session.create("addblueprintmsg", &key, message).await?;
                report_blueprint("Blueprint added", &added);
                Ok(())
            }
            Command::Ls { kind } => {
                let message = json!({ "namespace": colony, "kind": kind });
                let all: Vec<Value> = session.request("getblueprintsmsg", &key, message).await?;
                session.print_rows(&all, &["NAME", "KIND", "LOCATION", "GENERATION"], |item| {
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    let metadata = &item["metadata"];
                    vec![
                        text(&metadata["name"]),
                        text(&item["kind"]),
                        text(&metadata["locationname"]),
                        metadata["generation"].to_string(),
                    ]
                })
            }
            Command::Get(item) => {
                session.print_object(&get_blueprint(&session, &key, named(&item.name)).await?)
            }
            Command::Update(SpecFileArg { spec }) => {
                let blueprint = in_colony(read_json(&spec)?, &colony);
                let updated =
                    session.create("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                report_blueprint("Blueprint updated", &updated);
                Ok(())
            }
            Command::Set { item, key: field, value } => {
                let mut blueprint = get_blueprint(&session, &key, named(&item.name)).await?;
                set_field(&mut blueprint, &field, value)?;
                let updated =
                    session.create("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                report_blueprint("Blueprint field updated", &updated);
                // The update starts a reconciliation only if the value differs, but users expect one anyway.
                match session
                    .request::<objects::Process>("reconcileblueprintmsg", &key, named(&item.name))
                    .await
                {
                    Ok(process) => report!("Reconciliation triggered", ProcessID = process.processid),
                    Err(error) => tracing::warn!(%error, "Failed to trigger reconciliation"),
                }
                Ok(())
            }
            Command::Remove(item) => {
                session.send("removeblueprintmsg", &key, named(&item.name)).await?;
                report!("Blueprint removed", ColonyName = colony, Name = item.name);
                Ok(())
            }
            Command::Reconcile { item, force } => {
                let mut message = named(&item.name);
                message["force"] = force.into();
                let process: objects::Process =
                    session.create("reconcileblueprintmsg", &key, message).await?;
                report!(
                    "Submitted reconciliation process",
                    BlueprintName = item.name,
                    Force = force,
                    ProcessID = process.processid
                );
                if session.json {
                    return Ok(());
                }
                quorate_command::print::write(
                    format!("Reconciliation process submitted: {}\n", process.processid).as_bytes(),
                )
            }
            Command::History { item, limit, generation } => {
                let blueprint = get_blueprint(&session, &key, named(&item.name)).await?;
                let message = json!({ "blueprintid": blueprint["blueprintid"], "limit": limit });
                let all: Vec<objects::BlueprintHistory> =
                    session.request("getblueprinthistorymsg", &key, message).await?;
                if let Some(generation) = generation {
                    let matching = all.iter().find(|change| change.generation == generation);
                    return session.print_object(
                        matching.ok_or_else(|| anyhow::anyhow!("no such generation within --limit"))?,
                    );
                }
                session.print_rows(&all, &["GENERATION", "CHANGE", "TIME", "BY"], |item| {
                    vec![
                        item.generation.to_string(),
                        item.changetype.clone(),
                        item.timestamp.clone(),
                        item.changedby.clone(),
                    ]
                })
            }
            Command::Log { name, count, follow } => {
                let blueprint = match name {
                    Some(name) => Some(get_blueprint(&session, &key, named(&name)).await?),
                    None => None,
                };
                let inspector = ReconcilerInspector::new(&session, &key, &colony).await?;
                inspector.print_logs(blueprint.as_ref(), count, follow).await
            }
            Command::Doctor { name, fix } => {
                let inspector = ReconcilerInspector::new(&session, &key, &colony).await?;
                let message = json!({ "namespace": colony, "kind": "" });
                let mut all: Vec<Value> = session.request("getblueprintsmsg", &key, message).await?;
                all.retain(|item| name.as_ref().is_none_or(|name| item["metadata"]["name"] == name.as_str()));
                anyhow::ensure!(!all.is_empty(), "no matching blueprint exists");
                inspector.doctor(&all, fix).await
            }
        }
    }
}

/// The definitions, executors and crons of a colony, which determine how its blueprints are reconciled.
struct ReconcilerInspector<'a> {
    session: &'a ClientSession,
    key: &'a PrivateKey,
    colony: &'a str,
    definitions: Vec<Value>,
    executors: Vec<objects::Executor>,
    crons: Vec<objects::Cron>,
}

/// The interval at which logs are polled.
const LOG_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A count that selects all crons.
const CRONS_MAX: i32 = i32::MAX;
/// The interval of the cron that the server creates for each kind and location.
const RECONCILE_INTERVAL_SECS: i64 = 60;

impl<'a> ReconcilerInspector<'a> {
    async fn new(session: &'a ClientSession, key: &'a PrivateKey, colony: &'a str) -> anyhow::Result<Self> {
        let in_colony = || json!({ "colonyname": colony });
        let crons = json!({ "colonyname": colony, "count": CRONS_MAX });
        Ok(Self {
            session,
            key,
            colony,
            definitions: session.request("getblueprintdefinitionsmsg", key, in_colony()).await?,
            executors: session.request("getexecutorsmsg", key, in_colony()).await?,
            crons: session.request("getcronsmsg", key, crons).await?,
        })
    }

    /// Returns the type of the executors that reconcile `blueprint`.
    fn executor_type(&self, blueprint: &Value) -> Option<&str> {
        let matches_kind = |item: &&Value| item["spec"]["names"]["kind"] == blueprint["kind"];
        self.definitions.iter().find(matches_kind)?["spec"]["handler"]["executorType"].as_str()
    }

    fn executors_of<'b>(&'b self, kind: &'b str) -> impl Iterator<Item = &'b objects::Executor> {
        self.executors.iter().filter(move |item| item.executortype == kind && item.state == APPROVED)
    }

    async fn print_logs(&self, blueprint: Option<&Value>, count: usize, follow: bool) -> anyhow::Result<()> {
        let kind = blueprint
            .map(|blueprint| {
                self.executor_type(blueprint).context("no definition exists for this blueprint's kind")
            })
            .transpose()?;
        let is_reconciler = |executor: &&objects::Executor| match kind {
            Some(kind) => executor.executortype == kind,
            None => executor.executortype.contains("reconciler"),
        };
        let (mut since, mut latest) = (0, true);
        loop {
            let mut logs: Vec<objects::Log> = Vec::new();
            for executor in self.executors.iter().filter(is_reconciler) {
                let message = json!({
                    "colonyname": self.colony,
                    "executorname": executor.executorname,
                    "count": count,
                    "since": since,
                    "latest": latest,
                });
                logs.extend(
                    self.session.request::<Vec<objects::Log>>("getlogsmsg", self.key, message).await?,
                );
            }
            logs.sort_by_key(|log| log.timestamp);
            let surplus = if latest { logs.len().saturating_sub(count) } else { 0 };
            since = logs.last().map_or(since, |log| log.timestamp);
            latest = false;
            let line = |log: &objects::Log| {
                format!(
                    "{} {}: {}\n",
                    quorate_colonies_wire::format_time(log.timestamp),
                    log.executorname,
                    log.message.trim_end()
                )
            };
            self.session.print_logs(&logs[surplus..], line)?;
            if !follow {
                return Ok(());
            }
            tokio::time::sleep(LOG_POLL_INTERVAL).await;
        }
    }

    async fn doctor(&self, blueprints: &[Value], fix: bool) -> anyhow::Result<()> {
        let (mut findings, mut problem_count, mut created) = (Vec::new(), 0, BTreeSet::new());
        for blueprint in blueprints {
            let name = blueprint["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            for (check, result) in self.run_checks(blueprint) {
                let description = match result {
                    Ok(()) => "ok".to_owned(),
                    Err(ReconcileProblem::CronMissing) if fix => {
                        if created.insert(cron_name(blueprint)) {
                            self.add_cron(blueprint).await?;
                        }
                        "was missing, and has been created".to_owned()
                    }
                    Err(problem) => {
                        problem_count += 1;
                        problem.to_string()
                    }
                };
                findings.push(BlueprintCheck { blueprint: name.clone(), check, result: description });
            }
        }
        self.session.print_rows(&findings, &["BLUEPRINT", "CHECK", "RESULT"], |item| {
            vec![item.blueprint.clone(), item.check.to_owned(), item.result.clone()]
        })?;
        anyhow::ensure!(
            problem_count == 0,
            "{problem_count} problems prevent blueprints from being reconciled"
        );
        Ok(())
    }

    /// Adds the cron that reconciles the blueprints of this one's kind and location.
    async fn add_cron(&self, blueprint: &Value) -> anyhow::Result<()> {
        let definition =
            self.definitions.iter().find(|item| item["spec"]["names"]["kind"] == blueprint["kind"]);
        let handler =
            &definition.context("no definition exists for this blueprint's kind")?["spec"]["handler"];
        let conditions = json!({
            "executortype": handler["executorType"],
            "locationname": blueprint["metadata"]["locationname"],
        });
        let function = json!({
            "nodename": "reconcile",
            "funcname": handler["functionName"],
            "kwargs": { "kind": blueprint["kind"] },
            "maxretries": -1,
            "conditions": conditions,
        });
        let cron = objects::Cron {
            colonyname: self.colony.to_owned(),
            name: cron_name(blueprint),
            interval: RECONCILE_INTERVAL_SECS,
            waitforprevprocessgraph: true,
            workflowspec: json!({ "colonyname": self.colony, "functionspecs": [function] }).to_string(),
            ..objects::Cron::default()
        };
        self.session.send("addcronmsg", self.key, json!({ "cron": cron })).await
    }

    fn run_checks(&self, blueprint: &Value) -> Vec<(&'static str, Result<(), ReconcileProblem>)> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, location) = (text(&blueprint["kind"]), text(&blueprint["metadata"]["locationname"]));
        let Some(executor_type) = self.executor_type(blueprint) else {
            return vec![("definition", Err(ReconcileProblem::UnknownKind(kind)))];
        };
        let matches_location = |item: &objects::Executor| {
            location.is_empty() || item.locationname.to_lowercase() == location.to_lowercase()
        };
        let has_executor = self.executors_of(executor_type).any(matches_location);
        let cron = cron_name(blueprint);
        let has_cron = self.crons.iter().any(|item| item.name == cron);
        vec![
            ("definition", Ok(())),
            (
                "executor",
                if has_executor {
                    Ok(())
                } else {
                    Err(ReconcileProblem::ExecutorMissing(executor_type.to_owned()))
                },
            ),
            ("reconciliation cron", if has_cron { Ok(()) } else { Err(ReconcileProblem::CronMissing) }),
        ]
    }
}

/// The result of one `doctor` check on one blueprint.
#[derive(serde::Serialize)]
struct BlueprintCheck {
    blueprint: String,
    check: &'static str,
    result: String,
}

/// A problem that prevents a blueprint from being reconciled.
#[derive(Debug, thiserror::Error)]
enum ReconcileProblem {
    #[error("no definition exists for the kind {0}: add one with 'colonies blueprint definition add'")]
    UnknownKind(String),
    #[error("no approved executor of type {0} is available for this blueprint")]
    ExecutorMissing(String),
    #[error("no cron reconciles this blueprint: use --fix to create one")]
    CronMissing,
}

async fn get_blueprint(session: &ClientSession, key: &PrivateKey, message: Value) -> anyhow::Result<Value> {
    session.request("getblueprintmsg", key, message).await
}

fn report_blueprint(message: &str, blueprint: &Value) {
    let text = |pointer| blueprint.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    report!(
        message,
        BlueprintID = text("/blueprintid"),
        Generation = blueprint["metadata"]["generation"].as_i64().unwrap_or(0),
        Kind = text("/kind"),
        Name = text("/metadata/name"),
    );
}

/// Returns the name of the cron that reconciles a blueprint.
fn cron_name(blueprint: &Value) -> String {
    let kind = blueprint["kind"].as_str().unwrap_or_default();
    match blueprint["metadata"]["locationname"].as_str().unwrap_or_default() {
        "" => format!("reconcile-{kind}"),
        location => format!("reconcile-{kind}-{location}"),
    }
}

/// Replaces an existing field of the specification, so that a mistyped name is an error.
fn set_field(blueprint: &mut Value, path: &str, input: String) -> anyhow::Result<()> {
    let mut field = &mut blueprint["spec"];
    for name in path.strip_prefix("spec.").unwrap_or(path).split('.') {
        field = field.get_mut(name).with_context(|| {
            format!("cannot set {path}: the field '{name}' does not exist in the blueprint's specification")
        })?;
    }
    *field = parse_replacement(Some(field), input);
    Ok(())
}

/// Parses `input` as JSON, falling back to a string. A string field remains a string, so that replacing the
/// version "1.10" with 1.20 does not produce a number.
fn parse_replacement(old: Option<&Value>, input: String) -> Value {
    let fits = |new: &Value| new.is_string() || !old.is_some_and(Value::is_string);
    serde_json::from_str(&input).ok().filter(fits).unwrap_or(Value::String(input))
}

/// Fills in the colony name if `object` has none, so that spec files can omit it.
fn in_colony(mut object: Value, colony: &str) -> Value {
    if object["metadata"]["colonyname"].as_str().unwrap_or_default().is_empty() {
        object["metadata"]["colonyname"] = colony.into();
    }
    object
}

impl DefinitionCommand {
    async fn run(self, session: &ClientSession, key_arg: Option<&str>, colony: &str) -> anyhow::Result<()> {
        let key = match self {
            Self::Add(_) | Self::Remove(_) => session.key(key_arg, Signer::Colony)?,
            Self::Ls | Self::Get(_) => {
                session.key(key_arg, Signer::Member).or_else(|_| session.key(key_arg, Signer::Colony))?
            }
        };
        match self {
            Self::Add(SpecFileArg { spec }) => {
                let message = json!({ "blueprintdefinition": in_colony(read_json(&spec)?, colony) });
                let added: Value = session.create("addblueprintdefinitionmsg", &key, message).await?;
                let text = |pointer| added.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
                report!(
                    "BlueprintDefinition added",
                    BlueprintDefinitionID = text("/blueprintdefinitionid"),
                    ColonyName = text("/metadata/colonyname"),
                    Kind = text("/spec/names/kind"),
                    Name = text("/metadata/name"),
                );
                Ok(())
            }
            Self::Ls => {
                let message = json!({ "colonyname": colony });
                let all: Vec<Value> = session.request("getblueprintdefinitionsmsg", &key, message).await?;
                session.print_rows(&all, &["NAME", "KIND", "EXECUTOR TYPE", "FUNCTION"], |item| {
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    let handler = &item["spec"]["handler"];
                    vec![
                        text(&item["metadata"]["name"]),
                        text(&item["spec"]["names"]["kind"]),
                        text(&handler["executorType"]),
                        text(&handler["functionName"]),
                    ]
                })
            }
            Self::Get(item) => {
                let message = json!({ "colonyname": colony, "name": item.name });
                session.print_object(
                    &session.request::<Value>("getblueprintdefinitionmsg", &key, message).await?,
                )
            }
            Self::Remove(item) => {
                let message = json!({ "namespace": colony, "name": item.name });
                session.send("removeblueprintdefinitionmsg", &key, message).await?;
                report!("BlueprintDefinition removed", ColonyName = colony, Name = item.name);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_field_remains_a_string() {
        let set = |old: Option<Value>, input: &str| parse_replacement(old.as_ref(), input.to_owned());
        assert_eq!(set(Some(json!("1.10")), "1.20"), json!("1.20"));
        assert_eq!(set(Some(json!("1.10")), "\"1.20\""), json!("1.20"));
        assert_eq!(set(Some(json!(1)), "2"), json!(2));
        assert_eq!(set(None, "true"), json!(true));
        assert_eq!(set(None, "word"), json!("word"));
    }
}
