//! `colonies blueprint`: manages blueprints, which describe a desired state that executors reconcile.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, read_json,
};
use quorate_colonies_wire::{PrivateKey, objects};
use serde_json::{Value, json};
use tracing::info;

use super::executor::APPROVED;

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
        /// Dot-separated path of the field.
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
        #[command(flatten)]
        item: NameArg,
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
                info!(Name = added["metadata"]["name"].as_str().unwrap_or_default(), "Blueprint added");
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
                session.send("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                info!("Blueprint updated");
                Ok(())
            }
            Command::Set { item, key: field, value } => {
                let mut blueprint = get_blueprint(&session, &key, named(&item.name)).await?;
                let path = format!("/spec/{}", field.replace('.', "/"));
                let value = parse_replacement(blueprint.pointer(&path), value);
                match blueprint.pointer_mut(&path) {
                    Some(slot) => *slot = value,
                    None => {
                        let (parent, last) = path.rsplit_once('/').expect("the path starts with /spec/");
                        let parent = blueprint.pointer_mut(parent).and_then(Value::as_object_mut);
                        parent
                            .with_context(|| format!("cannot set {field}: its parent object does not exist"))?
                            .insert(last.to_owned(), value);
                    }
                }
                session.send("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                info!(Name = item.name, "Blueprint updated");
                Ok(())
            }
            Command::Remove(item) => {
                session.send("removeblueprintmsg", &key, named(&item.name)).await?;
                info!(Name = item.name, "Blueprint removed");
                Ok(())
            }
            Command::Reconcile { item, force } => {
                let mut message = named(&item.name);
                message["force"] = force.into();
                let process: objects::Process =
                    session.create("reconcileblueprintmsg", &key, message).await?;
                info!(ProcessId = process.processid, "Reconciliation submitted");
                Ok(())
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
            Command::Log { item, count, follow } => {
                let blueprint = get_blueprint(&session, &key, named(&item.name)).await?;
                let inspector = ReconcilerInspector::new(&session, &key, &colony).await?;
                inspector.print_logs(&blueprint, count, follow).await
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
/// The maximum number of crons that a server returns in one response.
const CRONS_MAX: i64 = 100;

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

    async fn print_logs(&self, blueprint: &Value, count: usize, follow: bool) -> anyhow::Result<()> {
        let kind = self.executor_type(blueprint).context("no definition exists for this blueprint's kind")?;
        let (mut since, mut latest) = (0, true);
        loop {
            let mut logs: Vec<objects::Log> = Vec::new();
            for executor in self.executors_of(kind) {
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
                    "{} {}: {}",
                    quorate_colonies_wire::format_time(log.timestamp),
                    log.executorname,
                    log.message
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
        let (mut findings, mut problem_count) = (Vec::new(), 0);
        for blueprint in blueprints {
            let name = blueprint["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            for (check, result) in self.run_checks(blueprint) {
                let description = match result {
                    Ok(()) => "ok".to_owned(),
                    Err(ReconcileProblem::CronMissing) if fix => {
                        // Updating a blueprint makes the server create its missing cron.
                        let message = json!({ "blueprint": blueprint });
                        self.session.send("updateblueprintmsg", self.key, message).await?;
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
        let cron = if location.is_empty() {
            format!("reconcile-{kind}")
        } else {
            format!("reconcile-{kind}-{location}")
        };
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
        let key = session.key(key_arg, Signer::Colony)?;
        match self {
            Self::Add(SpecFileArg { spec }) => {
                let message = json!({ "blueprintdefinition": in_colony(read_json(&spec)?, colony) });
                session.create::<Value>("addblueprintdefinitionmsg", &key, message).await?;
                info!("Blueprint definition added");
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
                info!(Name = item.name, "Blueprint definition removed");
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
