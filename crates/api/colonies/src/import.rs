//! Handlers with which the server owner imports data from another system. The records are validated like any
//! client's input.

use std::collections::HashMap;

use quorate_colonies_wire::import::{self as wire, ImportRecord, RECORDS_MAX};
use quorate_colonies_wire::objects::{self, attribute_type};
use quorate_colonies_wire::{normalize_json, parse_time_nanos};
use quorate_models::jobs::import::{
    ImportBatch, ImportItem, ImportedObject, ImportedProcess, ProcessTimes, progress,
};
use quorate_models::jobs::{
    self, DurationStats, ExecutorState, GraphBody, JobsAction, JobsRejection, ProcessOutcome,
};
use serde_json::Value;

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::message::{identity, name};
use super::processes::state_of;
use super::recurring::new_generator;
use super::registrations::{executor_row, to_document};
use super::{ColoniesState, specs};

impl ColoniesState {
    pub(super) async fn import_progress(&self, call: &SignedCall) -> HandlerResult {
        self.require_server_owner(call).await?;
        let progress = progress(&self.handle.store().read());
        Ok(ResponsePayload::json(&wire::ImportStatus {
            source: progress.source.into(),
            done: progress.processed,
            leftout: progress.skipped,
            bytesmax: self.config.request_bytes_max,
        }))
    }

    pub(super) async fn import(&self, call: &SignedCall) -> HandlerResult {
        self.require_server_owner(call).await?;
        let records: Vec<Value> = call.message.object("records")?.unwrap_or_default();
        if records.len() > RECORDS_MAX {
            return Err(ColoniesError::bad_request(format!(
                "a request may contain at most {RECORDS_MAX} records"
            )));
        }
        let batch = ImportBatch {
            source: call.message.name("source")?,
            after: call.message.object("after")?.unwrap_or_default(),
            items: records
                .into_iter()
                .map(|json| self.import_item(&record(json)?))
                .collect::<Result<_, _>>()?,
        };
        self.propose(call.signer, JobsAction::Import(batch)).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => {
                    Some(ColoniesError::new(412, "the cluster already has a colony with that name"))
                }
                other => Some(ColoniesError::new(409, other.to_string())),
            })
        })?;
        Ok(ResponsePayload::done())
    }

    fn import_item(&self, record: &ImportRecord) -> Result<Option<ImportItem>, ColoniesError> {
        let (colony, id, object): (&str, &str, _) = match record {
            ImportRecord::LeftOut => return Ok(None),
            ImportRecord::Colony(source) => (
                &source.name,
                "",
                ImportedObject::Colony { owner: identity(&source.colonyid, "invalid colony Id")? },
            ),
            ImportRecord::User(source) => (&source.colonyname, "", user(source)?),
            ImportRecord::Executor(source) => (&source.colonyname, "", executor(source)?),
            ImportRecord::Location(source) => {
                let row = jobs::Location { name: name("name", &source.name)?, ..Default::default() };
                (&source.colonyname, &source.locationid, ImportedObject::Location(row, to_document(source)))
            }
            ImportRecord::Function(source) => (&source.colonyname, &source.functionid, function(source)?),
            ImportRecord::File(source) => {
                let (label, name) = (name("label", &source.label)?, name("name", &source.name)?);
                let row =
                    jobs::File { label, name, added: parse_time_nanos(&source.added), ..Default::default() };
                (&source.colonyname, &source.fileid, ImportedObject::File(row, to_document(source)))
            }
            ImportRecord::Snapshot(source) => {
                let (label, name) = (name("label", &source.label)?, name("name", &source.name)?);
                let row = jobs::Snapshot {
                    label,
                    name,
                    added: parse_time_nanos(&source.added),
                    ..Default::default()
                };
                let files = source.fileids.iter().filter_map(|id| imported_id(id)).collect();
                (&source.colonyname, &source.snapshotid, ImportedObject::Snapshot { row, files })
            }
            ImportRecord::Definition(source) => {
                let (kind, name) =
                    (name("kind", &source.spec.names.kind)?, name("name", &source.metadata.name)?);
                let row = jobs::BlueprintDefinition { name, kind, ..Default::default() };
                (
                    &source.metadata.colonyname,
                    &source.blueprintdefinitionid,
                    ImportedObject::Definition(row, to_document(source)),
                )
            }
            ImportRecord::Blueprint(source) => {
                let row = Self::blueprint_row(source, source.metadata.generation.max(0).unsigned_abs())?;
                let (created, updated) = (
                    parse_time_nanos(&source.metadata.created_at),
                    parse_time_nanos(&source.metadata.updated_at),
                );
                let row = jobs::Blueprint { created, updated, ..row };
                (
                    &source.metadata.colonyname,
                    &source.blueprintid,
                    ImportedObject::Blueprint(row, to_document(source)),
                )
            }
            ImportRecord::Change(source) => (&source.namespace, &source.historyid, change(source)),
            ImportRecord::Process(source) => {
                let process = &source.process;
                (
                    &process.spec.conditions.colonyname,
                    &process.processid,
                    ImportedObject::Process(Box::new(imported_process(source)?)),
                )
            }
            ImportRecord::Workflow { graph, members } => {
                (&graph.colonyname, &graph.processgraphid, workflow(graph, members)?)
            }
            ImportRecord::Log(source) => {
                let (process, executor) =
                    (imported_id(&source.processid), name("executorname", &source.executorname)?);
                let message = source.message.clone();
                (
                    &source.colonyname,
                    "",
                    ImportedObject::Log { process, executor, time_ns: source.timestamp, message },
                )
            }
            ImportRecord::Generator(source) => (&source.colonyname, &source.generatorid, generator(source)?),
            ImportRecord::Argument { colonyname, generatorid, arg } => {
                let generator = imported_id(generatorid).unwrap_or_default();
                (colonyname, "", ImportedObject::Argument { generator, argument: to_document(arg).0 })
            }
            ImportRecord::Cron(source) => (&source.colonyname, &source.cronid, self.imported_cron(source)?),
        };
        Ok(Some(ImportItem { colony: name("colonyname", colony)?, id: imported_id(id), object }))
    }

    /// Converts a cron. A run that became due during the migration is still performed.
    fn imported_cron(&self, cron: &objects::Cron) -> Result<ImportedObject, ColoniesError> {
        let (schedule, first) = self.schedule(cron)?;
        let row = jobs::Cron {
            colony: jobs::ObjectNumber(0),
            name: name("name", &cron.name)?,
            creator: cron.initiatorid.parse().unwrap_or_default(),
            creator_name: name("initiatorname", &cron.initiatorname)?,
            schedule,
            next_run: Some(parse_time_nanos(&cron.nextrun)).filter(|next| *next > 0).unwrap_or(first),
            last_run: parse_time_nanos(&cron.lastrun),
            previous: None,
            waits_for_previous: cron.waitforprevprocessgraph,
        };
        let template = specs::workflow_template(&cron.workflowspec, &name("colonyname", &cron.colonyname)?)?;
        Ok(ImportedObject::Cron { row, previous: imported_id(&cron.prevprocessgraphid), workflow: template })
    }
}

/// Parses an ID. An ID in a client's own format is replaced by its hash, so that references to it still
/// match.
fn imported_id(id: &str) -> Option<jobs::ObjectId> {
    (!id.is_empty())
        .then(|| id.parse().unwrap_or_else(|_| jobs::ObjectId(quorate_colonies_wire::hash(id.as_bytes()))))
}

fn record(json: Value) -> Result<ImportRecord, ColoniesError> {
    let has_user_defined_spec = json.get("blueprint").or(json.get("change")).is_some();
    serde_json::from_value(normalize_json(json, if has_user_defined_spec { &["spec"] } else { &[] }))
        .map_err(|error| ColoniesError::bad_request(format!("cannot parse a record: {error}")))
}

fn user(user: &objects::User) -> Result<ImportedObject, ColoniesError> {
    let (name, id) = (name("name", &user.name)?, identity(&user.userid, "invalid user Id")?);
    Ok(ImportedObject::User(jobs::User { name, id, ..Default::default() }, to_document(user)))
}

fn executor(executor: &objects::Executor) -> Result<ImportedObject, ColoniesError> {
    use ExecutorState::{Approved, Pending, Rejected, Unregistered};
    let state =
        [Pending, Approved, Rejected, Unregistered].into_iter().find(|state| *state as i64 == executor.state);
    let row = jobs::Executor {
        state: state.ok_or_else(|| ColoniesError::bad_request("invalid executor state"))?,
        commissioned: parse_time_nanos(&executor.commissiontime),
        last_seen: parse_time_nanos(&executor.lastheardfromtime),
        ..executor_row(executor)?
    };
    Ok(ImportedObject::Executor(row, to_document(executor)))
}

fn function(function: &objects::Function) -> Result<ImportedObject, ColoniesError> {
    let calls = function.counter.min(u32::MAX.into());
    let stats = |min: f64, max: f64, mean: f64| {
        let [min, max, sum] = [min, max, mean * calls as f64].map(|secs| (secs * 1e9) as u64);
        DurationStats { min, max, sum }
    };
    let row = jobs::Function {
        executor: name("executorname", &function.executorname)?,
        name: name("funcname", &function.funcname)?,
        calls,
        wait_time: stats(function.minwaittime, function.maxwaittime, function.avgwaittime),
        run_time: stats(function.minexectime, function.maxexectime, function.avgexectime),
        ..Default::default()
    };
    Ok(ImportedObject::Function(row, to_document(function)))
}

fn change(change: &objects::BlueprintHistory) -> ImportedObject {
    let row = jobs::BlueprintChange {
        generation: change.generation.max(0).unsigned_abs(),
        time_ns: parse_time_nanos(&change.timestamp),
        author: change.changedby.parse().unwrap_or_default(),
        ..Default::default()
    };
    ImportedObject::Change {
        row,
        blueprint: imported_id(&change.blueprintid).unwrap_or_default(),
        document: to_document(change),
    }
}

fn generator(generator: &objects::Generator) -> Result<ImportedObject, ColoniesError> {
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
        last_run: parse_time_nanos(&generator.lastrun),
        deadline: 0,
    };
    Ok(ImportedObject::Generator(row, new.workflow))
}

fn times(texts: [&str; 3]) -> ProcessTimes {
    let [submitted, started, ended] = texts.map(parse_time_nanos);
    ProcessTimes { submitted, started, ended }
}

fn imported_process(
    wire::ProcessRecord { process, executorname }: &wire::ProcessRecord,
) -> Result<ImportedProcess, ColoniesError> {
    let state = state_of(process.state).ok_or_else(|| ColoniesError::bad_request("invalid process state"))?;
    let outcome = if state == jobs::ProcessState::Failed && !process.errors.is_empty() {
        Some(ProcessOutcome::Failure { errors: to_document(&process.errors).0 })
    } else {
        (!process.out.is_empty()).then(|| ProcessOutcome::Success { output: to_document(&process.out).0 })
    };
    let attribute = |source: &objects::Attribute| {
        let kind = u8::try_from(source.attributetype)
            .map_err(|_| ColoniesError::bad_request("invalid attribute type"))?;
        Ok((kind, name("key", &source.key)?, source.value.clone()))
    };
    // Environment attributes are derived from the specification, and inputs from the parents' outputs, so
    // neither is stored.
    let attributes = process.attributes.iter().filter(|source| source.attributetype != attribute_type::ENV);
    let has_own_input = process.parents.is_empty() && !process.input.is_empty();
    Ok(ImportedProcess {
        job: specs::job(process.spec.clone())?,
        initiator: process.initiatorid.parse().unwrap_or_default(),
        initiator_name: name("initiatorname", &process.initiatorname)?,
        state,
        times: times([&process.submissiontime, &process.starttime, &process.endtime]),
        executor: name("executorname", executorname)?,
        retries: u32::try_from(process.retries).unwrap_or_default(),
        input: if has_own_input { to_document(&process.input).0 } else { String::new() },
        outcome,
        attributes: attributes.map(attribute).collect::<Result<_, ColoniesError>>()?,
    })
}

fn workflow(
    graph: &objects::ProcessGraph,
    members: &[wire::ProcessRecord],
) -> Result<ImportedObject, ColoniesError> {
    let indexes: HashMap<&String, u32> =
        members.iter().map(|member| &member.process.processid).zip(0..).collect();
    let member = |member: &wire::ProcessRecord| {
        let mut process = imported_process(member)?;
        // A parent that no longer exists must have succeeded, because retention removes only successful
        // processes.
        process.job.parents = specs::dedup_parents(
            member.process.parents.iter().filter_map(|id| indexes.get(id).copied()).collect(),
        );
        Ok((imported_id(&member.process.processid), process))
    };
    Ok(ImportedObject::Graph {
        initiator: GraphBody {
            initiator: graph.initiatorid.parse().unwrap_or_default(),
            initiator_name: name("initiatorname", &graph.initiatorname)?,
        },
        times: times([&graph.submissiontime, &graph.starttime, &graph.endtime]),
        members: members.iter().map(member).collect::<Result<_, ColoniesError>>()?,
    })
}
