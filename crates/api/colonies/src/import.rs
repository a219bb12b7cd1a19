//! Calls by which the server's owner brings things from another system. They are checked as those of any client.

use std::collections::HashMap;

use quorate_colonies_wire::import::{self as wire, RECORDS_MAX, Record};
use quorate_colonies_wire::objects::{self, attribute_type};
use quorate_colonies_wire::{folded, nanos};
use quorate_models::jobs::import::{ImportBatch, ImportItem, ImportedProcess, ImportedObject, ProcessTimes, progress};
use quorate_models::jobs::{self, JobsAction, ExecutorState, GraphBody, ProcessOutcome, JobsRejection, DurationStats};
use serde_json::Value;

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::{identity, name};
use super::parties::{executor_row, kept};
use super::processes::state_of;
use super::recurring::new_generator;
use super::refused::Refused;
use super::{Shared, specs};

impl Shared {
    pub(super) async fn import_progress(&self, call: &Call) -> Answer {
        self.for_server_owner(call).await?;
        let progress = progress(&self.handle.store().read());
        Ok(Reply::json(&wire::Progress {
            source: progress.source.into(),
            done: progress.processed,
            leftout: progress.skipped,
            bytesmax: self.config.request_bytes_max,
        }))
    }

    pub(super) async fn import(&self, call: &Call) -> Answer {
        self.for_server_owner(call).await?;
        let records: Vec<Value> = call.message.object("records")?.unwrap_or_default();
        if records.len() > RECORDS_MAX {
            return Err(Refused::bad_request(format!(
                "at most {RECORDS_MAX} records are possible in one call"
            )));
        }
        let batch = ImportBatch {
            source: call.message.name("source")?,
            after: call.message.object("after")?.unwrap_or_default(),
            items: records.into_iter().map(|json| self.item(&record(json)?)).collect::<Result<_, _>>()?,
        };
        self.act(call.by, JobsAction::Import(batch)).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => {
                    Some(Refused::new(412, "the cluster has a colony of that name already"))
                }
                other => Some(Refused::new(409, other.to_string())),
            })
        })?;
        Ok(Reply::done())
    }

    fn item(&self, record: &Record) -> Result<Option<ImportItem>, Refused> {
        let (colony, id, thing): (&str, &str, _) = match record {
            Record::LeftOut => return Ok(None),
            Record::Colony(one) => {
                (&one.name, "", ImportedObject::Colony { owner: identity(&one.colonyid, "invalid colony Id")? })
            }
            Record::User(one) => (&one.colonyname, "", user(one)?),
            Record::Executor(one) => (&one.colonyname, "", executor(one)?),
            Record::Location(one) => {
                let row = jobs::Location { name: name("name", &one.name)?, ..Default::default() };
                (&one.colonyname, &one.locationid, ImportedObject::Location(row, kept(one)))
            }
            Record::Function(one) => (&one.colonyname, &one.functionid, function(one)?),
            Record::File(one) => {
                let (label, name) = (name("label", &one.label)?, name("name", &one.name)?);
                let row = jobs::File { label, name, added: nanos(&one.added), ..Default::default() };
                (&one.colonyname, &one.fileid, ImportedObject::File(row, kept(one)))
            }
            Record::Snapshot(one) => {
                let (label, name) = (name("label", &one.label)?, name("name", &one.name)?);
                let row = jobs::Snapshot { label, name, added: nanos(&one.added), ..Default::default() };
                let files = one.fileids.iter().filter_map(|id| known_by(id)).collect();
                (&one.colonyname, &one.snapshotid, ImportedObject::Snapshot { row, files })
            }
            Record::Definition(one) => {
                let (kind, name) = (name("kind", &one.spec.names.kind)?, name("name", &one.metadata.name)?);
                let row = jobs::BlueprintDefinition { name, kind, ..Default::default() };
                (&one.metadata.colonyname, &one.blueprintdefinitionid, ImportedObject::Definition(row, kept(one)))
            }
            Record::Blueprint(one) => {
                let row = Self::row(one, one.metadata.generation.max(0).unsigned_abs())?;
                let (created, updated) = (nanos(&one.metadata.created_at), nanos(&one.metadata.updated_at));
                let row = jobs::Blueprint { created, updated, ..row };
                (&one.metadata.colonyname, &one.blueprintid, ImportedObject::Blueprint(row, kept(one)))
            }
            Record::Change(one) => (&one.namespace, &one.historyid, change(one)),
            Record::Process(one) => {
                let process = &one.process;
                (&process.spec.conditions.colonyname, &process.processid, ImportedObject::Process(Box::new(run(one)?)))
            }
            Record::Workflow { graph, members } => {
                (&graph.colonyname, &graph.processgraphid, workflow(graph, members)?)
            }
            Record::Log(one) => {
                let (process, executor) =
                    (known_by(&one.processid), name("executorname", &one.executorname)?);
                let message = one.message.clone();
                (&one.colonyname, "", ImportedObject::Log { process, executor, time_ns: one.timestamp, message })
            }
            Record::Generator(one) => (&one.colonyname, &one.generatorid, generator(one)?),
            Record::Argument { colonyname, generatorid, arg } => {
                let generator = known_by(generatorid).unwrap_or_default();
                (colonyname, "", ImportedObject::Argument { generator, argument: kept(arg).0 })
            }
            Record::Cron(one) => (&one.colonyname, &one.cronid, self.imported_cron(one)?),
        };
        Ok(Some(ImportItem { colony: name("colonyname", colony)?, id: known_by(id), object }))
    }

    /// A run that was due while nobody served is made up for.
    fn imported_cron(&self, cron: &objects::Cron) -> Result<ImportedObject, Refused> {
        let (schedule, first) = self.schedule(cron)?;
        let row = jobs::Cron {
            colony: jobs::ObjectNumber(0),
            name: name("name", &cron.name)?,
            creator: cron.initiatorid.parse().unwrap_or_default(),
            creator_name: name("initiatorname", &cron.initiatorname)?,
            schedule,
            next_run: Some(nanos(&cron.nextrun)).filter(|next| *next > 0).unwrap_or(first),
            last_run: nanos(&cron.lastrun),
            previous: None,
            waits_for_previous: cron.waitforprevprocessgraph,
        };
        let starts = specs::recurring(&cron.workflowspec, &name("colonyname", &cron.colonyname)?)?;
        Ok(ImportedObject::Cron { row, previous: known_by(&cron.prevprocessgraphid), workflow: template })
    }
}

/// An id that a client chose freely becomes its hash, so that what refers to it still does.
fn known_by(id: &str) -> Option<jobs::ObjectId> {
    (!id.is_empty())
        .then(|| id.parse().unwrap_or_else(|_| jobs::ObjectId(quorate_colonies_wire::hash(id.as_bytes()))))
}

fn record(json: Value) -> Result<Record, Refused> {
    let has_own_spec = json.get("blueprint").or(json.get("change")).is_some();
    serde_json::from_value(folded(json, if has_own_spec { &["spec"] } else { &[] }))
        .map_err(|error| Refused::bad_request(format!("a record can't be read: {error}")))
}

fn user(user: &objects::User) -> Result<ImportedObject, Refused> {
    let (name, id) = (name("name", &user.name)?, identity(&user.userid, "invalid user Id")?);
    Ok(ImportedObject::User(jobs::User { name, id, ..Default::default() }, kept(user)))
}

fn executor(executor: &objects::Executor) -> Result<ImportedObject, Refused> {
    use ExecutorState::{Approved, Pending, Rejected, Unregistered};
    let state =
        [Pending, Approved, Rejected, Unregistered].into_iter().find(|state| *state as i64 == executor.state);
    let row = jobs::Executor {
        state: state.ok_or_else(|| Refused::bad_request("there is no such state of executors"))?,
        commissioned: nanos(&executor.commissiontime),
        last_seen: nanos(&executor.lastheardfromtime),
        ..executor_row(executor)?
    };
    Ok(ImportedObject::Executor(row, kept(executor)))
}

fn function(function: &objects::Function) -> Result<ImportedObject, Refused> {
    let calls = function.counter.min(u32::MAX.into());
    let spread = |least: f64, greatest: f64, mean: f64| {
        let [least, greatest, sum] = [least, greatest, mean * calls as f64].map(|secs| (secs * 1e9) as u64);
        DurationStats { min, max, sum }
    };
    let row = jobs::Function {
        executor: name("executorname", &function.executorname)?,
        name: name("funcname", &function.funcname)?,
        calls,
        wait_time: spread(function.minwaittime, function.maxwaittime, function.avgwaittime),
        run_time: spread(function.minexectime, function.maxexectime, function.avgexectime),
        ..Default::default()
    };
    Ok(ImportedObject::Function(row, kept(function)))
}

fn change(change: &objects::BlueprintHistory) -> ImportedObject {
    let row = jobs::BlueprintChange {
        generation: change.generation.max(0).unsigned_abs(),
        time_ns: nanos(&change.timestamp),
        author: change.changedby.parse().unwrap_or_default(),
        ..Default::default()
    };
    ImportedObject::Change {
        row,
        blueprint: known_by(&change.blueprintid).unwrap_or_default(),
        document: kept(change),
    }
}

fn generator(generator: &objects::Generator) -> Result<ImportedObject, Refused> {
    let new = new_generator(generator)?;
    let row = jobs::Generator {
        colony: jobs::ObjectNumber(0),
        name: new.name,
        creator: generator.initiatorid.parse().unwrap_or_default(),
        creator_name: name("initiatorname", &generator.initiatorname)?,
        trigger: new.trigger,
        timeout_secs: new.timeout_secs,
        packed: 0,
        first_pack: 0,
        last_run: nanos(&generator.lastrun),
        deadline: 0,
    };
    Ok(ImportedObject::Generator(row, new.workflow))
}

fn times(texts: [&str; 3]) -> ProcessTimes {
    let [submitted, started, ended] = texts.map(nanos);
    ProcessTimes { submitted, started, ended }
}

fn run(wire::Run { process, executorname }: &wire::Run) -> Result<ImportedProcess, Refused> {
    let state =
        state_of(process.state).ok_or_else(|| Refused::bad_request("there is no such state of processes"))?;
    let outcome = if state == jobs::ProcessState::Failed && !process.errors.is_empty() {
        Some(ProcessOutcome::Failure { errors: kept(&process.errors).0 })
    } else {
        (!process.out.is_empty()).then(|| ProcessOutcome::Success { output: kept(&process.out).0 })
    };
    let attribute = |one: &objects::Attribute| {
        let kind = u8::try_from(one.attributetype)
            .map_err(|_| Refused::bad_request("there is no such type of attributes"))?;
        Ok((kind, name("key", &one.key)?, one.value.clone()))
    };
    // Variables are shown from the specification, and what parents hand on from these.
    let attributes = process.attributes.iter().filter(|one| one.attributetype != attribute_type::ENV);
    let has_own_input = process.parents.is_empty() && !process.input.is_empty();
    Ok(ImportedProcess {
        job: specs::job(process.spec.clone())?,
        initiator: process.initiatorid.parse().unwrap_or_default(),
        initiator_name: name("initiatorname", &process.initiatorname)?,
        state,
        times: times([&process.submissiontime, &process.starttime, &process.endtime]),
        executor: name("executorname", executorname)?,
        retries: u32::try_from(process.retries).unwrap_or_default(),
        input: if has_own_input { kept(&process.input).0 } else { String::new() },
        outcome,
        attributes: attributes.map(attribute).collect::<Result<_, Refused>>()?,
    })
}

fn workflow(graph: &objects::ProcessGraph, members: &[wire::Run]) -> Result<ImportedObject, Refused> {
    let places: HashMap<&String, u32> =
        members.iter().map(|member| &member.process.processid).zip(0..).collect();
    let member = |member: &wire::Run| {
        let mut run = run(member)?;
        // A parent that is gone had succeeded: no others go for their age.
        run.job.parents = specs::each_once(
            member.process.parents.iter().filter_map(|id| places.get(id).copied()).collect(),
        );
        Ok((known_by(&member.process.processid), run))
    };
    Ok(ImportedObject::Graph {
        initiator: GraphBody {
            initiator: graph.initiatorid.parse().unwrap_or_default(),
            initiator_name: name("initiatorname", &graph.initiatorname)?,
        },
        times: times([&graph.submissiontime, &graph.starttime, &graph.endtime]),
        members: members.iter().map(member).collect::<Result<_, Refused>>()?,
    })
}
