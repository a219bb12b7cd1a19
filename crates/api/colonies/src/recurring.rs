//! Handlers for crons and generators.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_colonies_wire::{format_time, objects};
use quorate_ids::WallTime;
use quorate_models::jobs::{
    self, JobsAction, JobsRejection, Name, NamedObject, NewCron, NewGenerator, ObjectNumber, Schedule,
    StoredObject, WorkflowTemplate,
};

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::listing::ObjectQuery;
use super::message::name;
use super::{ColoniesState, specs};

/// The maximum number of arguments that a generator may collect.
const TRIGGER_MAX: i64 = jobs::GENERATOR_ARGUMENTS_MAX as i64;
/// The polling period of the Colonies server in milliseconds. It is still reported to clients, although
/// Quorate does not poll.
const CHECKER_PERIOD: i64 = 1000;

/// Returns the local wall clock time in nanoseconds since the Unix epoch.
pub(super) fn now_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

impl ColoniesState {
    /// Returns a cron's schedule and the time of its first run.
    pub(super) fn schedule(&self, cron: &objects::Cron) -> Result<(Schedule, u64), ColoniesError> {
        if cron.interval == 0 || cron.interval < -1 {
            return Err(ColoniesError::bad_request("Cron interval must be -1 (disabled) or larger than 0"));
        }
        if cron.interval == -1 && cron.random {
            return Err(ColoniesError::bad_request(
                "Random cron is only supported when specifying intervals",
            ));
        }
        let schedule = Schedule {
            interval_secs: u32::try_from(cron.interval.max(0)).unwrap_or(u32::MAX),
            random: cron.random,
            expression: name("cronexpression", &cron.cronexpression)?,
            // The time zone does not affect intervals.
            timezone: if cron.interval > 0 {
                Name::default()
            } else {
                name("the time zone", &self.config.timezone)?
            },
        };
        let next = schedule
            .next_after(WallTime(now_nanos()))
            .map_err(|error| ColoniesError::bad_request(error.to_string()))?;
        Ok((schedule, next.0))
    }

    /// Checks membership early. The model checks it too, but this avoids parsing the workflows and cron
    /// expressions of unauthorized clients.
    async fn check_membership(&self, call: &SignedCall, colony: &Name) -> Result<(), ColoniesError> {
        self.read_index().await?;
        self.check_member(call.signer, colony, true).map(drop)
    }

    pub(super) async fn add_cron(&self, call: &SignedCall) -> HandlerResult {
        let cron: objects::Cron = call
            .message
            .object("cron")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add cron, msg.Cron is nil"))?;
        let colony = name("colonyname", &cron.colonyname)?;
        self.check_membership(call, &colony).await?;
        let workflow = specs::workflow_template(&cron.workflowspec, &colony)?;
        let (schedule, next) = self.schedule(&cron)?;
        let new = NewCron {
            colony: colony.clone(),
            name: name("name", &cron.name)?,
            schedule,
            next_run_ns: next,
            waits_for_previous: cron.waitforprevprocessgraph,
            workflow,
        };
        let added = self.propose_object_write(call.signer, JobsAction::AddCron(new)).await;
        let number = added.map_err(|failure| {
            failure.into_error_with(|rejection| exists_error(rejection, "Cron", &cron.name, &colony))
        })?;
        self.cron_response(&colony, number).await
    }

    async fn render_cron(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Cron>,
    ) -> Result<objects::Cron, ColoniesError> {
        let cron = &stored.value;
        let interval = i64::from(cron.schedule.interval_secs);
        Ok(objects::Cron {
            cronid: self.object_id(stored.number),
            initiatorid: cron.creator.to_string(),
            initiatorname: cron.creator_name.to_string(),
            colonyname: colony.to_string(),
            name: cron.name.to_string(),
            cronexpression: cron.schedule.expression.to_string(),
            interval: if interval == 0 { -1 } else { interval },
            random: cron.schedule.random,
            nextrun: format_time(cron.next_run),
            lastrun: format_time(cron.last_run),
            workflowspec: self.workflow_spec_of(stored).await?,
            prevprocessgraphid: cron.previous.map(|graph| self.object_id(graph)).unwrap_or_default(),
            waitforprevprocessgraph: cron.waits_for_previous,
            checkerperiod: CHECKER_PERIOD,
        })
    }

    async fn workflow_spec_of<O>(&self, stored: &StoredObject<O>) -> Result<String, ColoniesError> {
        match stored.body {
            Some(body) => Ok(WorkflowTemplate::decode(&self.load(body).await?).spec),
            None => Ok(String::new()),
        }
    }

    async fn cron_response(&self, colony: &Name, number: ObjectNumber) -> HandlerResult {
        let cron = jobs::get(&self.handle.store().read(), number);
        let cron = cron.ok_or_else(|| ColoniesError::new(500, "Failed to get cron, cron is nil"))?;
        Ok(ResponsePayload::json(&self.render_cron(colony, &cron).await?))
    }

    /// Returns the object that a request identifies by ID, if the caller is a member of its colony.
    async fn authorized_object<O: NamedObject>(
        &self,
        call: &SignedCall,
        id: &str,
        missing: ColoniesError,
    ) -> Result<(Name, StoredObject<O>), ColoniesError> {
        self.read_index().await?;
        let stored = self.object_by_id::<O>(call.message.text(id));
        let stored = stored.ok_or(missing)?;
        let colony = self.colony_name(stored.value.colony());
        self.check_member(call.signer, &colony, true)?;
        Ok((colony, stored))
    }

    pub(super) async fn cron(&self, call: &SignedCall) -> HandlerResult {
        let (colony, cron) = self
            .authorized_object(call, "cronid", ColoniesError::new(500, "Failed to get cron, cron is nil"))
            .await?;
        Ok(ResponsePayload::json(&self.render_cron(&colony, &cron).await?))
    }

    pub(super) async fn crons(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let mut rendered = Vec::new();
        for number in self.oldest_objects::<jobs::Cron>(number, call.message.count()?).await? {
            let Some(cron) = jobs::get(&self.handle.store().read(), number) else { continue };
            rendered.push(self.render_cron(&colony, &cron).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    /// Runs a cron now, unless it is waiting for its previous workflow to finish.
    pub(super) async fn run_cron(&self, call: &SignedCall) -> HandlerResult {
        let missing = || ColoniesError::bad_request("cron not found");
        let (colony, cron) = self.authorized_object::<jobs::Cron>(call, "cronid", missing()).await?;
        self.reserve_ahead(
            cron.body.map_or(0, |body| body.len as usize) * super::response_budget::COPIES_PER_BODY,
        )?;
        let awaited = cron.value.previous.filter(|_| cron.value.waits_for_previous);
        let awaited = awaited.and_then(|graph| jobs::get_graph(&self.handle.store().read(), graph));
        if awaited.is_none_or(|graph| graph.is_finished()) {
            let run = self.propose(call.signer, JobsAction::RunCron { cron: cron.number }).await;
            run.map_err(|failure| {
                failure.into_error_with(|rejection| {
                    matches!(rejection, JobsRejection::NotFound(_)).then(missing)
                })
            })?;
        }
        self.cron_response(&colony, cron.number).await
    }

    pub(super) async fn remove_cron(&self, call: &SignedCall) -> HandlerResult {
        let cron = self.resolve_id(call.message.text("cronid"));
        let removed = self.propose(call.signer, JobsAction::RemoveCron { cron }).await;
        removed.map_err(|failure| {
            failure
                .into_error_with(|rejection| not_found_error(rejection, "Failed to remove cron, cron is nil"))
        })?;
        Ok(ResponsePayload::done())
    }

    // ---- Generators ----

    pub(super) async fn add_generator(&self, call: &SignedCall) -> HandlerResult {
        let generator: objects::Generator = call
            .message
            .object("generator")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add generator, msg.Generator is nil"))?;
        self.check_membership(call, &name("colonyname", &generator.colonyname)?).await?;
        let new = new_generator(&generator)?;
        let colony = new.colony.clone();
        let added = self.propose_object_write(call.signer, JobsAction::AddGenerator(new)).await;
        let number = added.map_err(|failure| {
            failure
                .into_error_with(|rejection| exists_error(rejection, "Generator", &generator.name, &colony))
        })?;
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored
            .ok_or_else(|| ColoniesError::new(500, "Failed to add generator, addedGenerator is nil"))?;
        Ok(ResponsePayload::json(&self.render_generator(&colony, &stored).await?))
    }

    async fn render_generator(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Generator>,
    ) -> Result<objects::Generator, ColoniesError> {
        let generator = &stored.value;
        Ok(objects::Generator {
            generatorid: self.object_id(stored.number),
            initiatorid: generator.creator.to_string(),
            initiatorname: generator.creator_name.to_string(),
            colonyname: colony.to_string(),
            name: generator.name.to_string(),
            workflowspec: self.workflow_spec_of(stored).await?,
            trigger: i64::from(generator.trigger),
            timeout: if generator.timeout_secs == 0 { -1 } else { generator.timeout_secs.into() },
            firstpack: format_time(generator.first_pack),
            lastrun: format_time(generator.last_run),
            queuesize: i64::from(generator.packed),
            checkerperiod: CHECKER_PERIOD,
        })
    }

    pub(super) async fn generator(&self, call: &SignedCall) -> HandlerResult {
        let missing = ColoniesError::new(500, "Failed to get generator, generator is nil");
        let (colony, generator) = self.authorized_object(call, "generatorid", missing).await?;
        Ok(ResponsePayload::json(&self.render_generator(&colony, &generator).await?))
    }

    pub(super) async fn resolve_generator(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("generatorname")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let generators = self
            .select_objects(ObjectQuery { max: 1, ..ObjectQuery::all(number, &name.key()) }, |_| true)
            .await?;
        let generator = generators.first();
        let generator = generator
            .ok_or_else(|| ColoniesError::new(500, "Failed to resolve generator, generator is nil"))?;
        Ok(ResponsePayload::json(&self.render_generator(&colony, generator).await?))
    }

    pub(super) async fn generators(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let mut rendered = Vec::new();
        for number in self.oldest_objects::<jobs::Generator>(number, call.message.count()?).await? {
            let Some(generator) = jobs::get(&self.handle.store().read(), number) else { continue };
            rendered.push(self.render_generator(&colony, &generator).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    async fn check_argument(&self, call: &SignedCall, bytes: usize) -> Result<(), ColoniesError> {
        let missing = ColoniesError::new(500, "Failed to increment generator, generator is nil");
        let (_, stored) = self.authorized_object::<jobs::Generator>(call, "generatorid", missing).await?;
        let trigger = stored.value.trigger.max(1);
        let bytes_max = argument_bytes_max(trigger);
        if bytes > bytes_max {
            return Err(ColoniesError::bad_request(format!(
                "the argument is {bytes} bytes long; a generator that passes {trigger} arguments to \
                 its workflow accepts at most {bytes_max} bytes each"
            )));
        }
        Ok(())
    }

    pub(super) async fn pack(&self, call: &SignedCall) -> HandlerResult {
        let generator = self.resolve_id(call.message.text("generatorid"));
        let argument = serde_json::to_string(call.message.text("arg")).expect("a string is serializable");
        let existing = jobs::get::<jobs::Generator>(&self.handle.store().read(), generator);
        let trigger = existing.map_or(TRIGGER_MAX as u32, |stored| stored.value.trigger);
        if argument.len() > argument_bytes_max(trigger) {
            self.check_argument(call, argument.len()).await?;
        }
        let packed = self.propose(call.signer, JobsAction::Pack { generator, argument }).await;
        packed.map_err(|failure| {
            failure.into_error_with(|rejection| {
                not_found_error(rejection, "Failed to increment generator, generator is nil")
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_generator(&self, call: &SignedCall) -> HandlerResult {
        let generator = self.resolve_id(call.message.text("generatorid"));
        let removed = self.propose(call.signer, JobsAction::RemoveGenerator { generator }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| {
                not_found_error(rejection, "Failed to remove generator, generator is nil")
            })
        })?;
        Ok(ResponsePayload::done())
    }
}

/// Returns the size up to which `trigger` arguments, each with a separator, fit in the input of one workflow.
fn argument_bytes_max(trigger: u32) -> usize {
    (jobs::START_INPUT_BYTES_MAX / trigger.max(1) as usize).saturating_sub(1)
}

fn exists_error(rejection: &JobsRejection, kind: &str, name: &str, colony: &Name) -> Option<ColoniesError> {
    matches!(rejection, JobsRejection::Exists(_)).then(|| {
        ColoniesError::bad_request(format!("{kind} with name <{name}> in Colony <{colony}> already exists"))
    })
}

fn not_found_error(rejection: &JobsRejection, message: &str) -> Option<ColoniesError> {
    matches!(rejection, JobsRejection::NotFound(_)).then(|| ColoniesError::new(500, message))
}

pub(super) fn new_generator(generator: &objects::Generator) -> Result<NewGenerator, ColoniesError> {
    let colony = name("colonyname", &generator.colonyname)?;
    if !(1..=TRIGGER_MAX).contains(&generator.trigger) {
        return Err(ColoniesError::bad_request(format!(
            "Failed to add generator, trigger must be from 1 to {TRIGGER_MAX}"
        )));
    }
    Ok(NewGenerator {
        colony: colony.clone(),
        name: name("name", &generator.name)?,
        trigger: generator.trigger as u32,
        timeout_secs: u32::try_from(generator.timeout.max(0)).unwrap_or(u32::MAX),
        workflow: specs::workflow_template(&generator.workflowspec, &colony)?,
    })
}
