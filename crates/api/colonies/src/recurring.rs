//! Calls about crons and generators.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_colonies_wire::{objects, time};
use quorate_ids::WallTime;
use quorate_models::jobs::{
    self, JobsAction, StoredObject, Name, NewCron, NewGenerator, ObjectNumber, NamedObject, WorkflowTemplate, JobsRejection, Schedule,
};

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::name;
use super::processes::count;
use super::refused::Refused;
use super::{Shared, specs};

/// Arguments that a generator may collect.
const TRIGGER_MAX: i64 = 10_000;
/// Each first process of its workflow gets a copy of them all: so long may these copies be together, in bytes.
const ARGUMENTS_BYTES_MAX: usize = 64 << 20;
/// How often servers looked for what is due, in milliseconds, which is still shown. Here nothing waits for a look.
const CHECKER_PERIOD: i64 = 1000;

/// This machine's wall clock, in nanoseconds since 1970.
pub(super) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

impl Shared {
    /// When a cron runs, and the first time.
    pub(super) fn schedule(&self, cron: &objects::Cron) -> Result<(Schedule, u64), Refused> {
        if cron.interval == 0 || cron.interval < -1 {
            return Err(Refused::bad_request("Cron interval must be -1 (disabled) or larger than 0"));
        }
        if cron.interval == -1 && cron.random {
            return Err(Refused::bad_request("Random cron is only supported when specifying intervals"));
        }
        let schedule = Schedule {
            interval_secs: u32::try_from(cron.interval.max(0)).unwrap_or(u32::MAX),
            random: cron.random,
            expression: name("cronexpression", &cron.cronexpression)?,
            // It means nothing to intervals.
            timezone: if cron.interval > 0 {
                Name::default()
            } else {
                name("the time zone", &self.config.timezone)?
            },
        };
        let next =
            schedule.next_after(WallTime(now())).map_err(|error| Refused::bad_request(error.to_string()))?;
        Ok((schedule, next.0))
    }

    /// The log judges this too; but a stranger's workflows and cron lines are not worth reading.
    async fn may_plan(&self, call: &Call, colony: &Name) -> Result<(), Refused> {
        self.fresh().await?;
        self.member(call.by, colony, true).map(drop)
    }

    pub(super) async fn add_cron(&self, call: &Call) -> Answer {
        let cron: objects::Cron = call
            .message
            .object("cron")?
            .ok_or_else(|| Refused::bad_request("Failed to add cron, msg.Cron is nil"))?;
        let colony = name("colonyname", &cron.colonyname)?;
        self.may_plan(call, &colony).await?;
        let starts = specs::recurring(&cron.workflowspec, &colony)?;
        let (schedule, next) = self.schedule(&cron)?;
        let new = NewCron {
            colony: colony.clone(),
            name: name("name", &cron.name)?,
            schedule,
            next_run_ns: next,
            waits_for_previous: cron.waitforprevprocessgraph,
            workflow,
        };
        let number = self.make(call.by, JobsAction::AddCron(new)).await?;
        self.shown_cron(&colony, number).await
    }

    async fn show_cron(&self, colony: &Name, found: &StoredObject<jobs::Cron>) -> Result<objects::Cron, Refused> {
        let cron = &found.value;
        let interval = i64::from(cron.schedule.interval_secs);
        Ok(objects::Cron {
            cronid: self.id(found.number),
            initiatorid: cron.creator.to_string(),
            initiatorname: cron.creator_name.to_string(),
            colonyname: colony.to_string(),
            name: cron.name.to_string(),
            cronexpression: cron.schedule.expression.to_string(),
            interval: if interval == 0 { -1 } else { interval },
            random: cron.schedule.random,
            nextrun: time(cron.next_run),
            lastrun: time(cron.last_run),
            workflowspec: self.started_by(found).await?,
            prevprocessgraphid: cron.previous.map(|graph| self.id(graph)).unwrap_or_default(),
            waitforprevprocessgraph: cron.waits_for_previous,
            checkerperiod: CHECKER_PERIOD,
        })
    }

    async fn started_by<O>(&self, found: &StoredObject<O>) -> Result<String, Refused> {
        match found.body {
            Some(body) => Ok(WorkflowTemplate::decode(&self.load(body).await?).spec),
            None => Ok(String::new()),
        }
    }

    async fn shown_cron(&self, colony: &Name, number: ObjectNumber) -> Answer {
        let cron = jobs::get(&self.handle.store().read(), number);
        let cron = cron.ok_or_else(|| Refused::new(500, "Failed to get cron, cron is nil"))?;
        Ok(Reply::json(&self.show_cron(colony, &cron).await?))
    }

    /// A thing that a call names by its id, for a member of its colony.
    async fn members_own<O: NamedObject>(
        &self,
        call: &Call,
        id: &str,
        missing: &str,
    ) -> Result<(Name, StoredObject<O>), Refused> {
        self.fresh().await?;
        let found = self.object_by_id::<O>(call.message.text(id));
        let found = found.ok_or_else(|| Refused::new(500, missing))?;
        let colony = self.name_of(found.value.colony());
        self.member(call.by, &colony, true)?;
        Ok((colony, found))
    }

    pub(super) async fn cron(&self, call: &Call) -> Answer {
        let (colony, cron) = self.members_own(call, "cronid", "Failed to get cron, cron is nil").await?;
        Ok(Reply::json(&self.show_cron(&colony, &cron).await?))
    }

    pub(super) async fn crons(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let mut shown = Vec::new();
        for cron in self.all::<jobs::Cron>(number, b"").iter().take(count(call)?) {
            shown.push(self.show_cron(&colony, cron).await?);
        }
        Ok(Reply::json(&shown))
    }

    /// Starts nothing where the cron waits for a workflow that is not over.
    pub(super) async fn run_cron(&self, call: &Call) -> Answer {
        let missing = "Failed to run cron, cron is nil";
        let (colony, cron) = self.members_own::<jobs::Cron>(call, "cronid", missing).await?;
        let awaited = cron.value.previous.filter(|_| cron.value.waits_for_previous);
        let awaited = awaited.and_then(|graph| jobs::get_graph(&self.handle.store().read(), graph));
        if awaited.is_none_or(|graph| graph.is_finished()) {
            let run = self.act(call.by, JobsAction::RunCron { cron: cron.number }).await;
            run.map_err(|failure| failure.say(|refusal| gone(refusal, missing)))?;
        }
        self.shown_cron(&colony, cron.number).await
    }

    pub(super) async fn remove_cron(&self, call: &Call) -> Answer {
        let cron = self.numbered(call.message.text("cronid"));
        let removed = self.act(call.by, JobsAction::RemoveCron { cron }).await;
        removed
            .map_err(|failure| failure.say(|refusal| gone(refusal, "Failed to remove cron, cron is nil")))?;
        Ok(Reply::done())
    }

    // ---- generators ----

    pub(super) async fn add_generator(&self, call: &Call) -> Answer {
        let generator: objects::Generator = call
            .message
            .object("generator")?
            .ok_or_else(|| Refused::bad_request("Failed to add generator, msg.Generator is nil"))?;
        self.may_plan(call, &name("colonyname", &generator.colonyname)?).await?;
        let new = new_generator(&generator)?;
        let colony = new.colony.clone();
        let number = self.make(call.by, JobsAction::AddGenerator(new)).await?;
        let found = jobs::get(&self.handle.store().read(), number);
        let found =
            found.ok_or_else(|| Refused::new(500, "Failed to add generator, addedGenerator is nil"))?;
        Ok(Reply::json(&self.show_generator(&colony, &found).await?))
    }

    async fn show_generator(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Generator>,
    ) -> Result<objects::Generator, Refused> {
        let generator = &found.value;
        Ok(objects::Generator {
            generatorid: self.id(found.number),
            initiatorid: generator.creator.to_string(),
            initiatorname: generator.creator_name.to_string(),
            colonyname: colony.to_string(),
            name: generator.name.to_string(),
            workflowspec: self.started_by(found).await?,
            trigger: i64::from(generator.trigger),
            timeout: if generator.timeout_secs == 0 { -1 } else { generator.timeout_secs.into() },
            firstpack: time(generator.first_pack),
            lastrun: time(generator.last_run),
            queuesize: i64::from(generator.packed),
            checkerperiod: CHECKER_PERIOD,
        })
    }

    pub(super) async fn generator(&self, call: &Call) -> Answer {
        let missing = "Failed to get generator, generator is nil";
        let (colony, generator) = self.members_own(call, "generatorid", missing).await?;
        Ok(Reply::json(&self.show_generator(&colony, &generator).await?))
    }

    pub(super) async fn resolve_generator(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("generatorname")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let generators = self.all::<jobs::Generator>(number, &name.key());
        let generator = generators.first();
        let generator =
            generator.ok_or_else(|| Refused::new(500, "Failed to resolve generator, generator is nil"))?;
        Ok(Reply::json(&self.show_generator(&colony, generator).await?))
    }

    pub(super) async fn generators(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let mut shown = Vec::new();
        for generator in self.all::<jobs::Generator>(number, b"").iter().take(count(call)?) {
            shown.push(self.show_generator(&colony, generator).await?);
        }
        Ok(Reply::json(&shown))
    }

    async fn check_argument(&self, call: &Call, bytes: usize) -> Result<(), Refused> {
        let missing = "Failed to increment generator, generator is nil";
        let (_, found) = self.members_own::<jobs::Generator>(call, "generatorid", missing).await?;
        let roots = match found.body {
            Some(body) => WorkflowTemplate::decode(&self.look_at(body).await?).root_count(),
            None => 1,
        };
        let collects = found.value.trigger.max(1);
        let bytes_max = ARGUMENTS_BYTES_MAX / collects as usize / roots;
        if bytes > bytes_max {
            return Err(Refused::bad_request(format!(
                "the argument has {bytes} bytes; a generator that hands {collects} of them to {roots} processes takes at \
                 most {bytes_max} each"
            )));
        }
        Ok(())
    }

    pub(super) async fn pack(&self, call: &Call) -> Answer {
        let generator = self.numbered(call.message.text("generatorid"));
        let argument = serde_json::to_string(call.message.text("arg")).expect("a text can be written");
        let known = jobs::get::<jobs::Generator>(&self.handle.store().read(), generator);
        let collects = known.map_or(TRIGGER_MAX as usize, |found| found.value.trigger.max(1) as usize);
        if argument.len() > ARGUMENTS_BYTES_MAX / collects / jobs::GRAPH_PROCESSES_MAX {
            self.check_argument(call, argument.len()).await?;
        }
        let packed = self.act(call.by, JobsAction::Pack { generator, argument }).await;
        packed.map_err(|failure| {
            failure.say(|refusal| gone(refusal, "Failed to increment generator, generator is nil"))
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_generator(&self, call: &Call) -> Answer {
        let generator = self.numbered(call.message.text("generatorid"));
        let removed = self.act(call.by, JobsAction::RemoveGenerator { generator }).await;
        removed.map_err(|failure| {
            failure.say(|refusal| gone(refusal, "Failed to remove generator, generator is nil"))
        })?;
        Ok(Reply::done())
    }
}

fn gone(refusal: &JobsRejection, why: &str) -> Option<Refused> {
    matches!(refusal, JobsRejection::NotFound(_)).then(|| Refused::new(500, why))
}

pub(super) fn new_generator(generator: &objects::Generator) -> Result<NewGenerator, Refused> {
    let colony = name("colonyname", &generator.colonyname)?;
    if !(1..=TRIGGER_MAX).contains(&generator.trigger) {
        return Err(Refused::bad_request(format!(
            "Failed to add generator, trigger must be from 1 to {TRIGGER_MAX}"
        )));
    }
    Ok(NewGenerator {
        colony: colony.clone(),
        name: name("name", &generator.name)?,
        trigger: generator.trigger as u32,
        timeout_secs: u32::try_from(generator.timeout.max(0)).unwrap_or(u32::MAX),
        workflow: specs::recurring(&generator.workflowspec, &colony)?,
    })
}
