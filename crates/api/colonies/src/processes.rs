//! Calls about processes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_colonies_wire::objects::{Attribute, FunctionSpec, state};
use quorate_colonies_wire::{cpu_millis, memory_bytes};
use quorate_models::jobs::{
    self, JobsAction, AssignAttempt, Executor, StoredObject, Identity, ListFilter, ColonyMember, Name, Resources, ObjectNumber, ProcessOutcome, Process,
    JobsRejection, JobsResult as Done, ProcessState, ProcessTags, Selection,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::refused::{Failure, Refused};
use super::{Shared, specs};

/// Processes in one answer.
pub(super) const COUNT_MAX: i64 = 100;
/// An executor that waits is written down as alive this often, in nanoseconds.
const HEARD_EVERY_NANOS: u64 = 30_000_000_000;
/// For so long a command that may be said twice is said again, while leaders change; and the pause in between.
const INSIST_FOR: Duration = Duration::from_secs(15);
const INSIST_PAUSE: Duration = Duration::from_millis(100);
/// The longest that an executor may ask to wait.
const WAIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn count(call: &Call) -> Result<usize, Refused> {
    let count = call.message.number("count")?;
    if count > COUNT_MAX {
        return Err(Refused::bad_request(format!("Count is larger than MaxCount limit <{COUNT_MAX}>")));
    }
    Ok(usize::try_from(count).unwrap_or(0))
}

pub(super) fn state_of(number: i64) -> Option<ProcessState> {
    ProcessState::ALL.into_iter().find(|state| *state as i64 == number)
}

impl Shared {
    pub(super) async fn shown_process(&self, number: ObjectNumber, missing: Refused) -> Answer {
        self.show_process(number).await?.map(|process| Reply::json(&process)).ok_or(missing)
    }

    /// The process that a call names, where the caller is a member of its colony.
    pub(super) async fn members_process(
        &self,
        call: &Call,
        missing: Refused,
    ) -> Result<(ObjectNumber, Process), Refused> {
        self.fresh().await?;
        let number = self.numbered(call.message.text("processid"));
        let process = jobs::get_process(&self.handle.store().read(), number).ok_or(missing)?;
        self.member(call.by, &self.name_of(process.colony), true)?;
        Ok((number, process))
    }

    pub(super) fn name_of(&self, colony: ObjectNumber) -> Name {
        let colony = jobs::get::<jobs::Colony>(&self.handle.store().read(), colony);
        colony.map(|colony| colony.value.name).unwrap_or_default()
    }

    pub(super) async fn submit(&self, call: &Call) -> Answer {
        let spec: FunctionSpec = call
            .message
            .object("spec")?
            .ok_or_else(|| Refused::bad_request("Failed to submit process spec, msg.FunctionSpec is nil"))?;
        let colony = super::message::name("colonyname", &spec.conditions.colonyname)?;
        let job = specs::job(spec)?;
        let number = self.make(call.by, JobsAction::Submit { colony, job }).await?;
        self.shown_process(number, Refused::new(500, "Failed to submit process spec, addedProcess is nil"))
            .await
    }

    /// Gives an executor something to do, as soon as there is something.
    pub(super) async fn assign(self: &Arc<Self>, call: &Call) -> Answer {
        let (colony, timeout) = (call.message.name("colonyname")?, call.message.number("timeout")?);
        if timeout == 0 {
            return Err(Refused::bad_request("Invalid timeout value, timeout cannot be zero"));
        }
        let wrong = |error: quorate_colonies_wire::QuantityError| Refused::bad_request(error.to_string());
        let offer = Resources {
            cpu_millis: cpu_millis(call.message.text("availablecpu")).map_err(wrong)?,
            memory_bytes: memory_bytes(call.message.text("availablemem")).map_err(wrong)?,
            storage_bytes: 0,
        };
        let patience = u64::try_from(timeout).map(Duration::from_secs).unwrap_or_default().min(WAIT_MAX);
        let deadline = Instant::now() + patience;
        let executor = self.executor_of(call.by, &colony).await?;
        // From here on nothing is missed.
        let mut place = self.lobby.sit(self, &executor.value, offer);
        loop {
            let is_last = Instant::now() >= deadline;
            if is_last {
                // That there is nothing holds for all servers.
                self.fresh().await?;
            }
            let heard_every = self.heard_every_nanos();
            let paused = match self.try_to_assign(call.by, &colony, offer, heard_every).await? {
                Some(Done::Assigned(process)) => {
                    let missing = Refused::not_found("No process available for assignment");
                    return self.shown_process(process, missing).await;
                }
                Some(Done::Paused) => true,
                _ => false,
            };
            if is_last {
                return Err(match (paused, patience.is_zero()) {
                    (false, _) => Refused::not_found("No process available for assignment"),
                    (true, false) => Refused::new(408, "Assignment timeout: colony assignments are paused"),
                    (true, true) => {
                        Refused::new(503, "No processes available: colony assignments are paused")
                    }
                });
            }
            let until = deadline.min(Instant::now() + Duration::from_nanos(heard_every));
            drop(tokio::time::timeout_at(until, place.woken()).await);
        }
    }

    /// Often enough that an executor which waits neither loses its lease nor becomes stale.
    fn heard_every_nanos(&self) -> u64 {
        let tables = self.handle.store().read();
        let stale_after =
            u64::from(jobs::meta(&tables).unwrap_or_default().settings.stale_after_secs) * 1_000_000_000;
        [stale_after / 4, jobs::policy(&tables).renewal_nanos()]
            .into_iter()
            .filter(|nanos| *nanos > 0)
            .fold(HEARD_EVERY_NANOS, u64::min)
    }

    /// Any call of an executor renews its lease.
    pub(super) async fn heard_of(&self, call: &Call) {
        let is_due = {
            let tables = self.handle.store().read();
            let every = jobs::policy(&tables).renewal_nanos();
            let is_due =
                |executor: &StoredObject<Executor>| super::recurring::now().abs_diff(executor.value.last_seen) >= every;
            every > 0 && jobs::busy_executors(&tables, call.by).iter().any(is_due)
        };
        if is_due {
            // What keeps it from the log, the call itself meets and tells.
            drop(self.act(call.by, JobsAction::RenewLease).await);
        }
    }

    /// The executor that somebody is. Where this server is behind, it may not know yet.
    async fn executor_of(&self, by: Identity, colony: &Name) -> Result<StoredObject<Executor>, Refused> {
        let known = || match self.member(by, colony, true) {
            Ok((_, ColonyMember::Executor(executor))) => Ok(executor),
            Ok(_) => Err(Refused::new(500, "Failed to assign process, executor not found")),
            Err(refused) => Err(refused),
        };
        match known() {
            Ok(executor) => Ok(executor),
            Err(_) => {
                self.fresh().await?;
                known()
            }
        }
    }

    /// Asks the log, where there is anything to ask for. `None`: there is not.
    async fn try_to_assign(
        self: &Arc<Self>,
        by: Identity,
        colony: &Name,
        offer: Resources,
        heard_every_nanos: u64,
    ) -> Result<Option<Done>, Refused> {
        {
            let tables = self.handle.store().read();
            let (found, member) = jobs::member(&tables, colony, by, true)?;
            let ColonyMember::Executor(executor) = member else { return Ok(None) };
            let now = super::recurring::now();
            let is_known = now.abs_diff(executor.value.last_seen) < heard_every_nanos;
            if is_known && found.value.paused {
                return Ok(Some(Done::Paused));
            }
            if is_known && !jobs::has_work(&tables, &executor.value, offer) {
                return Ok(None);
            }
        }
        let mut attempt = AssignAttempt::default();
        getrandom::fill(&mut attempt.0).map_err(|error| Refused::new(500, error.to_string()))?;
        let action = JobsAction::Assign { colony: colony.clone(), attempt, offer };
        let (answer, outcome) = oneshot::channel();
        let shared = Arc::clone(self);
        // On its own: where the client goes away meanwhile, its process has to go back.
        tokio::spawn(async move {
            let outcome = shared.insist(by, action).await;
            if let Err(Ok(Done::Assigned(process))) = answer.send(outcome) {
                // At worst it runs out of time there.
                let _ = shared.insist(by, JobsAction::Unassign { process, attempt }).await;
            }
        });
        let outcome = outcome.await.map_err(|_| Refused::new(503, "the server is stopping"))?;
        Ok(Some(outcome?))
    }

    /// For actions that do no more when they are carried out twice: a change of leader is sat out.
    pub(super) async fn insist(&self, by: Identity, action: JobsAction) -> Result<Done, Failure> {
        let deadline = Instant::now() + INSIST_FOR;
        loop {
            match self.act(by, action.clone()).await {
                Err(Failure::Other(Refused { status: 503 | 504, .. }))
                    if Instant::now() < deadline && self.handle.status().failed.is_none() =>
                {
                    tokio::time::sleep(INSIST_PAUSE).await
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn close(&self, call: &Call) -> Answer {
        let process = self.numbered(call.message.text("processid"));
        let succeeds = call.kind == "closesuccessfulmsg";
        let outcome = if succeeds {
            ProcessOutcome::Success { output: list(call, "out")? }
        } else {
            ProcessOutcome::Failure { errors: texts(call, "errors")? }
        };
        let close = JobsAction::Close { process, outcome };
        // A failure that is said again is refused.
        let closed =
            if succeeds { self.insist(call.by, close).await } else { self.act(call.by, close).await };
        closed.map_err(|failure| failure.say(|refusal| not_closed(refusal, succeeds)))?;
        Ok(Reply::done())
    }

    pub(super) async fn set_output(&self, call: &Call) -> Answer {
        let process = self.numbered(call.message.text("processid"));
        let action = JobsAction::SetOutput { process, output: list(call, "out")? };
        self.act(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| {
                let why = match refusal {
                    JobsRejection::NoProcess => "Failed to set output, process is nil",
                    JobsRejection::NotRunning | JobsRejection::NotAssigned => {
                        "Failed to set output, process is not running"
                    }
                    JobsRejection::NotOwner => {
                        "Failed to close process as successful, not allowed to close process as successful"
                    }
                    _ => return None,
                };
                Some(Refused::new(500, why))
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn cancel(&self, call: &Call) -> Answer {
        let process = self.numbered(call.message.text("processid"));
        let cancelled = self.act(call.by, JobsAction::Cancel { process }).await;
        cancelled.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NoProcess => Some(Refused::new(500, "Failed to cancel process, process is nil")),
                JobsRejection::Closed(ProcessState::Cancelled) => {
                    Some(Refused::new(500, "Tried to cancel already cancelled process"))
                }
                JobsRejection::Closed(state) => Some(Refused::new(500, format!("Tried to cancel {state} process"))),
                JobsRejection::InGraph => Some(Refused::bad_request(
                    "Failed to cancel process, it is part of a workflow: cancel the entire workflow instead",
                )),
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn process(&self, call: &Call) -> Answer {
        let missing = || Refused::not_found("Failed to get process, process not found");
        let (number, _) = self.members_process(call, missing()).await?;
        self.shown_process(number, missing()).await
    }

    pub(super) async fn processes(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = self.member(call.by, &colony, true)?;
        let count = count(call)?;
        // One client asks for those of a workflow so.
        let graph = call.message.text("processgraphid");
        if !graph.is_empty() {
            return self.processes_of_graph(colony, self.numbered(graph), count).await;
        }
        let state = state_of(call.message.number("state")?);
        let state =
            state.ok_or_else(|| Refused::bad_request("Failed to get processes, invalid msg.State"))?;
        let initiator = call.message.name("initiator")?;
        if !initiator.is_empty() && self.found::<jobs::User>(colony, &initiator).is_none() {
            return Err(Refused::bad_request(format!("User <{initiator}> does not exist")));
        }
        let (executor_type, label) = (call.message.text("executortype"), call.message.text("label"));
        let all = ListFilter::all(colony, state);
        let tagged =
            |tag: fn(&ProcessTags) -> u32, wanted| ListFilter { tag_of: Some(tag), tag: ProcessTags::hash(wanted), ..all };
        let which = if !executor_type.is_empty() {
            tagged(|tags| tags.executor_type, executor_type)
        } else if !initiator.is_empty() {
            tagged(|tags| tags.initiator, initiator.as_str())
        } else if !label.is_empty() {
            tagged(|tags| tags.label, label)
        } else {
            all
        };
        let mut numbers = Vec::new();
        if count > 0 {
            jobs::visit_processes(&self.handle.store().read(), &which, |number| {
                numbers.push(number);
                if numbers.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        Ok(Reply::json(&self.show_processes(&numbers).await?))
    }

    async fn processes_of_graph(&self, colony: ObjectNumber, graph: ObjectNumber, count: usize) -> Answer {
        let numbers = {
            let tables = self.handle.store().read();
            let is_there = jobs::get_graph(&tables, graph).is_some_and(|graph| graph.colony == colony);
            if is_there { jobs::members_of_graph(&tables, graph) } else { Vec::new() }
        };
        Ok(Reply::json(&self.show_processes(&numbers[..numbers.len().min(count)]).await?))
    }

    /// What is in a state since so many seconds at most.
    pub(super) async fn process_history(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = self.member(call.by, &colony, true)?;
        let state = state_of(call.message.number("state")?);
        let state =
            state.ok_or_else(|| Refused::bad_request("Failed to get processes, invalid msg.State"))?;
        let secs = u64::try_from(call.message.number("seconds")?).unwrap_or(0);
        let since = super::recurring::now().saturating_sub(secs.saturating_mul(1_000_000_000));
        let executor = call.message.text("executorid");
        let mut numbers = Vec::new();
        {
            let tables = self.handle.store().read();
            let is_of = |process: &Process| {
                let of = process.executor.and_then(|number| jobs::get::<Executor>(&tables, number));
                executor.is_empty() || of.is_some_and(|of| of.value.id.to_string() == executor)
            };
            // Who waits is listed by priority, and not by time.
            let listed_since = if state == ProcessState::Waiting { 0 } else { since };
            let which = ListFilter { since: listed_since, ..ListFilter::all(colony, state) };
            jobs::visit_processes(&tables, &which, |number| {
                let process = jobs::get_process(&tables, number);
                if process
                    .is_some_and(|process| process.submitted.max(process.ended) >= since && is_of(&process))
                {
                    numbers.push(number);
                }
                if numbers.len() as i64 == COUNT_MAX {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
        }
        Ok(Reply::json(&self.show_processes(&numbers).await?))
    }

    pub(super) async fn remove_process(&self, call: &Call) -> Answer {
        let process = self.numbered(call.message.text("processid"));
        let removed = self.act(call.by, JobsAction::RemoveProcesses(Selection::One(process))).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NoProcess => Some(Refused::new(500, "Failed to remove process, process is nil")),
                JobsRejection::InGraph => Some(Refused::bad_request(
                    "Failed to remove, cannot remove a process part of a workflow, delete the entire workflow instead",
                )),
                JobsRejection::Running => {
                    Some(Refused::bad_request("Failed to remove process, cannot remove a running process"))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_processes(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        let state = match call.message.number("state")? {
            state::ANY => None,
            state::RUNNING => return Err(Refused::bad_request("Not possible to remove running processes")),
            number => {
                let state = state_of(number);
                Some(state.ok_or_else(|| Refused::bad_request("invalid state when deleting all processes"))?)
            }
        };
        self.act(call.by, JobsAction::RemoveProcesses(Selection::All { colony, state })).await?;
        Ok(Reply::done())
    }

    // ---- attributes ----

    pub(super) async fn add_attribute(&self, call: &Call) -> Answer {
        let attribute: Attribute = call
            .message
            .object("attribute")?
            .ok_or_else(|| Refused::bad_request("Failed to add attribute, attribute is nil"))?;
        let process = self.numbered(&attribute.targetid);
        let key = super::message::name("key", &attribute.key)?;
        let kind = u8::try_from(attribute.attributetype).map_err(|_| {
            Refused::bad_request("Failed to add attribute, there is no such type of attributes")
        })?;
        let action = JobsAction::AddAttribute { process, kind, key, value: attribute.value.clone() };
        self.act(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NoProcess => Some(Refused::not_found("Failed to add attribute, process not found")),
                JobsRejection::NotRunning | JobsRejection::NotAssigned => {
                    Some(Refused::new(403, "Failed to add attribute, process is not running"))
                }
                JobsRejection::NotOwner => Some(Refused::new(
                    403,
                    "Failed to add attribute, only the executor that runs the process is allowed to set attributes",
                )),
                _ => None,
            })
        })?;
        let all = self.attributes_of(process).await?;
        let added =
            all.iter().find(|one| one.key == attribute.key && one.attributetype == attribute.attributetype);
        Ok(Reply::json(&added.unwrap_or(&attribute)))
    }

    pub(super) async fn attribute(&self, call: &Call) -> Answer {
        let missing = || Refused::not_found("Failed to get attribute, attribute not found");
        self.fresh().await?;
        let id = call.message.text("attributeid");
        let (parsed, salt) = (id.parse::<jobs::ObjectId>().map_err(|_| missing())?, self.salt());
        let number =
            jobs::process_of_attribute(&self.handle.store().read(), parsed).unwrap_or_else(|| parsed.unverified_number(salt));
        let process = jobs::get_process(&self.handle.store().read(), number).ok_or_else(missing)?;
        self.member(call.by, &self.name_of(process.colony), true)?;
        let all = self.attributes_of(number).await?;
        all.iter().find(|attribute| attribute.attributeid == id).map(Reply::json).ok_or_else(missing)
    }
}

/// A list as JSON; what is empty takes no space.
fn list(call: &Call, field: &str) -> Result<String, Refused> {
    match call.message.value(field) {
        None => Ok(String::new()),
        Some(serde_json::Value::Array(values)) if values.is_empty() => Ok(String::new()),
        Some(serde_json::Value::Array(_)) => Ok(call.message.json(field)),
        Some(_) => Err(Refused::bad_request(format!("{field} is no list"))),
    }
}

fn texts(call: &Call, field: &str) -> Result<String, Refused> {
    let texts: Vec<String> = call.message.object(field)?.unwrap_or_default();
    Ok(if texts.is_empty() {
        String::new()
    } else {
        serde_json::to_string(&texts).expect("texts can be written")
    })
}

fn not_closed(refusal: &JobsRejection, succeeds: bool) -> Option<Refused> {
    let how = if succeeds { "successful" } else { "failed" };
    let why = match refusal {
        JobsRejection::NoProcess => format!("Failed to close process as {how}, process is nil"),
        JobsRejection::NotAssigned => format!("Failed to close process as {how}, process is not assigned"),
        JobsRejection::NotOwner => {
            format!("Failed to close process as {how}, not allowed to close process as {how}")
        }
        JobsRejection::Closed(state) => format!("Tried to set {state} process as {how}"),
        _ => return None,
    };
    Some(Refused::new(500, why))
}
