//! Blueprints: what somebody wants to be there, and what is.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, read_json};
use quorate_colonies_wire::{PrivateKey, objects};
use serde_json::{Value, json};
use tracing::info;

use super::executor::APPROVED;

/// What somebody wants to be there, looked after by executors.
#[derive(Debug, Args)]
pub struct Blueprint {
    #[command(flatten)]
    at: At,
    /// Whose key signs; a member's, or the colony's for definitions.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Named {
    /// Its name.
    #[arg(long)]
    name: String,
}

#[derive(Debug, Args)]
struct Spec {
    /// A file with JSON.
    #[arg(long)]
    spec: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Kinds of blueprints, and who looks after them.
    #[command(subcommand)]
    Definition(Definition),
    /// Add a blueprint.
    Add(Spec),
    /// All blueprints, or those of a kind.
    Ls {
        /// Only those of this kind.
        #[arg(long, default_value = "")]
        kind: String,
    },
    /// One blueprint.
    Get(Named),
    /// Replace a blueprint.
    Update(Spec),
    /// Set one field of a blueprint's specification.
    Set {
        #[command(flatten)]
        one: Named,
        /// Names of fields within each other, with dots between them.
        #[arg(long)]
        key: String,
        /// JSON, or a text.
        #[arg(long)]
        value: String,
    },
    /// Remove a blueprint.
    Remove(Named),
    /// Have it looked after now.
    Reconcile {
        #[command(flatten)]
        one: Named,
        /// As a new generation, so that everything is made anew.
        #[arg(short, long)]
        force: bool,
    },
    /// What it was before.
    History {
        #[command(flatten)]
        one: Named,
        /// So many changes at most.
        #[arg(short, long, default_value_t = 20)]
        limit: i64,
        /// All of this generation.
        #[arg(short, long)]
        generation: Option<i64>,
    },
    /// What the executors wrote down that look after it.
    Log {
        #[command(flatten)]
        one: Named,
        /// So many at most.
        #[arg(short, long, default_value_t = 100)]
        count: usize,
        /// Go on until stopped.
        #[arg(short, long)]
        follow: bool,
    },
    /// Say what keeps blueprints from being looked after.
    Doctor {
        /// This one alone.
        #[arg(long)]
        name: Option<String>,
        /// Plan the regular look where it is missing.
        #[arg(long)]
        fix: bool,
    },
}

#[derive(Debug, Subcommand)]
enum Definition {
    /// Add a definition.
    Add(Spec),
    /// All definitions.
    Ls,
    /// One definition.
    Get(Named),
    /// Remove a definition that no blueprint needs.
    Remove(Named),
}

impl Blueprint {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let (session, colony) = (Session::new(&self.at, ways)?, colony(None)?);
        let given = self.prvkey.as_deref();
        if let Command::Definition(definition) = self.command {
            return definition.run(&session, given, &colony).await;
        }
        let key = session.key(given, Signer::Member)?;
        let named = |name: &str| json!({ "namespace": colony, "name": name });
        match self.command {
            Command::Definition(_) => unreachable!("taken before"),
            Command::Add(Spec { spec }) => {
                let message = json!({ "blueprint": in_colony(read_json(&spec)?, &colony) });
                let added: Value = session.make("addblueprintmsg", &key, message).await?;
                info!(Name = added["metadata"]["name"].as_str().unwrap_or_default(), "Blueprint added");
                Ok(())
            }
            Command::Ls { kind } => {
                let message = json!({ "namespace": colony, "kind": kind });
                let all: Vec<Value> = session.ask("getblueprintsmsg", &key, message).await?;
                session.rows(&all, &["NAME", "KIND", "LOCATION", "GENERATION"], |one| {
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    let metadata = &one["metadata"];
                    vec![
                        text(&metadata["name"]),
                        text(&one["kind"]),
                        text(&metadata["locationname"]),
                        metadata["generation"].to_string(),
                    ]
                })
            }
            Command::Get(one) => session.one(&get(&session, &key, named(&one.name)).await?),
            Command::Update(Spec { spec }) => {
                let blueprint = in_colony(read_json(&spec)?, &colony);
                session.tell("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                info!("Blueprint updated");
                Ok(())
            }
            Command::Set { one, key: field, value } => {
                let mut blueprint = get(&session, &key, named(&one.name)).await?;
                let path = format!("/spec/{}", field.replace('.', "/"));
                let value = in_place_of(blueprint.pointer(&path), value);
                match blueprint.pointer_mut(&path) {
                    Some(place) => *place = value,
                    None => {
                        let (above, last) = path.rsplit_once('/').expect("it has slashes");
                        let above = blueprint.pointer_mut(above).and_then(Value::as_object_mut);
                        above
                            .with_context(|| format!("there is nothing to put {field} into"))?
                            .insert(last.to_owned(), value);
                    }
                }
                session.tell("updateblueprintmsg", &key, json!({ "blueprint": blueprint })).await?;
                info!(Name = one.name, "Blueprint updated");
                Ok(())
            }
            Command::Remove(one) => {
                session.tell("removeblueprintmsg", &key, named(&one.name)).await?;
                info!(Name = one.name, "Blueprint removed");
                Ok(())
            }
            Command::Reconcile { one, force } => {
                let mut message = named(&one.name);
                message["force"] = force.into();
                let process: objects::Process = session.make("reconcileblueprintmsg", &key, message).await?;
                info!(ProcessId = process.processid, "Reconciliation submitted");
                Ok(())
            }
            Command::History { one, limit, generation } => {
                let blueprint = get(&session, &key, named(&one.name)).await?;
                let message = json!({ "blueprintid": blueprint["blueprintid"], "limit": limit });
                let all: Vec<objects::BlueprintHistory> =
                    session.ask("getblueprinthistorymsg", &key, message).await?;
                if let Some(generation) = generation {
                    let found = all.iter().find(|change| change.generation == generation);
                    return session
                        .one(found.ok_or_else(|| anyhow::anyhow!("no such generation within --limit"))?);
                }
                session.rows(&all, &["GENERATION", "CHANGE", "TIME", "BY"], |one| {
                    vec![
                        one.generation.to_string(),
                        one.changetype.clone(),
                        one.timestamp.clone(),
                        one.changedby.clone(),
                    ]
                })
            }
            Command::Log { one, count, follow } => {
                let blueprint = get(&session, &key, named(&one.name)).await?;
                let look = Look::new(&session, &key, &colony).await?;
                look.logs(&blueprint, count, follow).await
            }
            Command::Doctor { name, fix } => {
                let look = Look::new(&session, &key, &colony).await?;
                let message = json!({ "namespace": colony, "kind": "" });
                let mut all: Vec<Value> = session.ask("getblueprintsmsg", &key, message).await?;
                all.retain(|one| name.as_ref().is_none_or(|name| one["metadata"]["name"] == name.as_str()));
                anyhow::ensure!(!all.is_empty(), "there is no such blueprint");
                look.doctor(&all, fix).await
            }
        }
    }
}

/// What is there for blueprints: their kinds, executors and crons.
struct Look<'a> {
    session: &'a Session,
    key: &'a PrivateKey,
    colony: &'a str,
    definitions: Vec<Value>,
    executors: Vec<objects::Executor>,
    crons: Vec<objects::Cron>,
}

/// Between two looks at logs.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// What a server gives in one answer at most.
const CRONS_MAX: i64 = 100;

impl<'a> Look<'a> {
    async fn new(session: &'a Session, key: &'a PrivateKey, colony: &'a str) -> anyhow::Result<Self> {
        let in_colony = || json!({ "colonyname": colony });
        let crons = json!({ "colonyname": colony, "count": CRONS_MAX });
        Ok(Self {
            session,
            key,
            colony,
            definitions: session.ask("getblueprintdefinitionsmsg", key, in_colony()).await?,
            executors: session.ask("getexecutorsmsg", key, in_colony()).await?,
            crons: session.ask("getcronsmsg", key, crons).await?,
        })
    }

    /// The type of executors that look after a blueprint.
    fn executor_type(&self, blueprint: &Value) -> Option<&str> {
        let is_its = |one: &&Value| one["spec"]["names"]["kind"] == blueprint["kind"];
        self.definitions.iter().find(is_its)?["spec"]["handler"]["executorType"].as_str()
    }

    fn executors_of<'b>(&'b self, kind: &'b str) -> impl Iterator<Item = &'b objects::Executor> {
        self.executors.iter().filter(move |one| one.executortype == kind && one.state == APPROVED)
    }

    async fn logs(&self, blueprint: &Value, count: usize, follow: bool) -> anyhow::Result<()> {
        let kind = self.executor_type(blueprint).context("no definition has this kind of blueprints")?;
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
                logs.extend(self.session.ask::<Vec<objects::Log>>("getlogsmsg", self.key, message).await?);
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
            self.session.logs(&logs[surplus..], line)?;
            if !follow {
                return Ok(());
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn doctor(&self, blueprints: &[Value], fix: bool) -> anyhow::Result<()> {
        let (mut found, mut wrong) = (Vec::new(), 0);
        for blueprint in blueprints {
            let name = blueprint["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            for (check, result) in self.checks(blueprint) {
                let told = match result {
                    Ok(()) => "fine".to_owned(),
                    Err(Ill::Unplanned) if fix => {
                        // An update plans what is missing.
                        let message = json!({ "blueprint": blueprint });
                        self.session.tell("updateblueprintmsg", self.key, message).await?;
                        "was missing, and is planned now".to_owned()
                    }
                    Err(ill) => {
                        wrong += 1;
                        ill.to_string()
                    }
                };
                found.push(Finding { blueprint: name.clone(), check, result: told });
            }
        }
        self.session.rows(&found, &["BLUEPRINT", "CHECK", "RESULT"], |one| {
            vec![one.blueprint.clone(), one.check.to_owned(), one.result.clone()]
        })?;
        anyhow::ensure!(wrong == 0, "{wrong} things keep blueprints from being looked after");
        Ok(())
    }

    fn checks(&self, blueprint: &Value) -> Vec<(&'static str, Result<(), Ill>)> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, location) = (text(&blueprint["kind"]), text(&blueprint["metadata"]["locationname"]));
        let Some(executor_type) = self.executor_type(blueprint) else {
            return vec![("definition", Err(Ill::Undefined(kind)))];
        };
        let is_near = |one: &objects::Executor| {
            location.is_empty() || one.locationname.to_lowercase() == location.to_lowercase()
        };
        let has_executor = self.executors_of(executor_type).any(is_near);
        let cron = if location.is_empty() {
            format!("reconcile-{kind}")
        } else {
            format!("reconcile-{kind}-{location}")
        };
        let has_cron = self.crons.iter().any(|one| one.name == cron);
        vec![
            ("definition", Ok(())),
            ("executor", if has_executor { Ok(()) } else { Err(Ill::Unattended(executor_type.to_owned())) }),
            ("regular look", if has_cron { Ok(()) } else { Err(Ill::Unplanned) }),
        ]
    }
}

#[derive(serde::Serialize)]
struct Finding {
    blueprint: String,
    check: &'static str,
    result: String,
}

/// What keeps a blueprint from being looked after.
#[derive(Debug, thiserror::Error)]
enum Ill {
    #[error("no definition has the kind {0}: add one with 'colonies blueprint definition add'")]
    Undefined(String),
    #[error("no approved executor of the type {0} is there for it")]
    Unattended(String),
    #[error("no cron has it looked after: --fix plans one")]
    Unplanned,
}

async fn get(session: &Session, key: &PrivateKey, message: Value) -> anyhow::Result<Value> {
    session.ask("getblueprintmsg", key, message).await
}

/// JSON where `given` is some, or else a text. A text stays one: 1.20 is no number where the version 1.10 stood.
fn in_place_of(old: Option<&Value>, given: String) -> Value {
    let fits = |new: &Value| new.is_string() || !old.is_some_and(Value::is_string);
    serde_json::from_str(&given).ok().filter(fits).unwrap_or(Value::String(given))
}

/// Files need not say in which colony they are used.
fn in_colony(mut thing: Value, colony: &str) -> Value {
    if thing["metadata"]["colonyname"].as_str().unwrap_or_default().is_empty() {
        thing["metadata"]["colonyname"] = colony.into();
    }
    thing
}

impl Definition {
    async fn run(self, session: &Session, given: Option<&str>, colony: &str) -> anyhow::Result<()> {
        let key = session.key(given, Signer::Colony)?;
        match self {
            Self::Add(Spec { spec }) => {
                let message = json!({ "blueprintdefinition": in_colony(read_json(&spec)?, colony) });
                session.make::<Value>("addblueprintdefinitionmsg", &key, message).await?;
                info!("Blueprint definition added");
                Ok(())
            }
            Self::Ls => {
                let message = json!({ "colonyname": colony });
                let all: Vec<Value> = session.ask("getblueprintdefinitionsmsg", &key, message).await?;
                session.rows(&all, &["NAME", "KIND", "EXECUTOR TYPE", "FUNCTION"], |one| {
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    let handler = &one["spec"]["handler"];
                    vec![
                        text(&one["metadata"]["name"]),
                        text(&one["spec"]["names"]["kind"]),
                        text(&handler["executorType"]),
                        text(&handler["functionName"]),
                    ]
                })
            }
            Self::Get(one) => {
                let message = json!({ "colonyname": colony, "name": one.name });
                session.one(&session.ask::<Value>("getblueprintdefinitionmsg", &key, message).await?)
            }
            Self::Remove(one) => {
                let message = json!({ "namespace": colony, "name": one.name });
                session.tell("removeblueprintdefinitionmsg", &key, message).await?;
                info!(Name = one.name, "Blueprint definition removed");
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_that_is_a_text_stays_one() {
        let set = |old: Option<Value>, given: &str| in_place_of(old.as_ref(), given.to_owned());
        assert_eq!(set(Some(json!("1.10")), "1.20"), json!("1.20"));
        assert_eq!(set(Some(json!("1.10")), "\"1.20\""), json!("1.20"));
        assert_eq!(set(Some(json!(1)), "2"), json!(2));
        assert_eq!(set(None, "true"), json!(true));
        assert_eq!(set(None, "word"), json!("word"));
    }
}
