//! Handlers for processes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_colonies_wire::objects::{FunctionSpec, state};
use quorate_colonies_wire::{QuantityError, cpu_millis, memory_bytes};
use quorate_models::jobs::{
    self, AssignAttempt, ColonyMember, Executor, Identity, JobsAction, JobsRejection, JobsResult, ListFilter,
    Name, ObjectNumber, Process, ProcessOutcome, ProcessState, ProcessTags, Resources, Selection,
    StoredObject,
};
use quorate_net::fairness;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::{ColoniesError, ProposalError};
use super::listing::push_up_to;
use super::{ColoniesState, response_budget, specs};

/// The maximum number of processes in one response.
const COUNT_MAX: usize = 100;
/// The interval at which a waiting executor is recorded as alive.
const LIVENESS_INTERVAL_NANOS: u64 = 30_000_000_000;
/// How long an idempotent command is retried during a leader change, and the pause between attempts.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The maximum wait time that an executor may request.
const WAIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn count(call: &SignedCall) -> Result<usize, ColoniesError> {
    let count = call.message.count()?;
    if count > COUNT_MAX {
        return Err(ColoniesError::bad_request(format!("Count is larger than MaxCount limit <{COUNT_MAX}>")));
    }
    Ok(count)
}

pub(super) fn state_of(number: i64) -> Option<ProcessState> {
    ProcessState::ALL.into_iter().find(|state| *state as i64 == number)
}

/// A process that was assigned to an executor that does not know of it yet. If it is dropped before it is
/// delivered, for example because the client disconnected, the process is given back.
struct Assignment {
    shared: Arc<ColoniesState>,
    executor: Identity,
    process: ObjectNumber,
    attempt: AssignAttempt,
    is_delivered: bool,
}

impl Drop for Assignment {
    fn drop(&mut self) {
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !self.is_delivered) else {
            return;
        };
        let (shared, executor) = (Arc::clone(&self.shared), self.executor);
        let action = JobsAction::Unassign { process: self.process, attempt: self.attempt };
        // If this fails, the process eventually times out on that executor.
        runtime.spawn(async move { drop(shared.propose_with_retries(executor, action).await) });
    }
}

enum AssignOutcome {
    Assigned(Assignment),
    Paused,
    NoWork,
}

impl ColoniesState {
    pub(super) async fn process_response(
        &self,
        number: ObjectNumber,
        missing: ColoniesError,
    ) -> HandlerResult {
        self.render_process(number).await?.map(|process| ResponsePayload::json(&process)).ok_or(missing)
    }

    /// Returns the process that a request names, if the caller is a member of its colony.
    pub(super) async fn authorized_process(
        &self,
        call: &SignedCall,
        missing: ColoniesError,
    ) -> Result<(ObjectNumber, Process), ColoniesError> {
        self.read_index().await?;
        let number = self.resolve_id(call.message.text("processid"));
        let process = jobs::visible_process(&self.handle.store().read(), number).ok_or(missing)?;
        self.check_member(call.signer, &self.colony_name(process.colony), true)?;
        Ok((number, process))
    }

    pub(super) fn colony_name(&self, colony: ObjectNumber) -> Name {
        let colony = jobs::get::<jobs::Colony>(&self.handle.store().read(), colony);
        colony.map(|colony| colony.value.name).unwrap_or_default()
    }

    pub(super) async fn submit(&self, call: &SignedCall) -> HandlerResult {
        let spec: FunctionSpec = call.message.object("spec")?.ok_or_else(|| {
            ColoniesError::bad_request("Failed to submit process spec, msg.FunctionSpec is nil")
        })?;
        let colony = super::message::name("colonyname", &spec.conditions.colonyname)?;
        let variables = spec.env.len();
        let job = specs::job(spec)?;
        self.reserve_ahead(
            (variables + 1) * response_budget::PART_BYTES + job.spec.len() * response_budget::COPIES_PER_BODY,
        )?;
        let number = self.propose_object_write(call.signer, JobsAction::Submit { colony, job }).await?;
        self.process_response(
            number,
            ColoniesError::new(500, "Failed to submit process spec, addedProcess is nil"),
        )
        .await
    }

    /// Assigns a process to an executor, waiting until one is available or the timeout expires.
    pub(super) async fn assign(self: &Arc<Self>, call: &SignedCall) -> HandlerResult {
        let (colony, timeout) = (call.message.name("colonyname")?, call.message.number("timeout")?);
        if timeout == 0 {
            return Err(ColoniesError::bad_request("Invalid timeout value, timeout cannot be zero"));
        }
        let offer = offered_resources(call)?;
        let max_wait = u64::try_from(timeout).map(Duration::from_secs).unwrap_or_default().min(WAIT_MAX);
        let deadline = Instant::now() + max_wait;
        let executor = self.executor_of(call.signer, &colony).await?;
        // Register before reading the tables, so that no event is missed.
        let mut registration = self.waiters.register(self, &executor.value, offer)?;
        loop {
            let is_last = Instant::now() >= deadline;
            if is_last {
                // The final "no work" response must be linearizable.
                self.read_index().await?;
            }
            let liveness_interval = self.liveness_interval_nanos();
            let paused = match self.try_to_assign(call.signer, &colony, offer, liveness_interval).await? {
                AssignOutcome::Assigned(assignment) => match self.deliver(assignment).await? {
                    Some(response) => return Ok(response),
                    None => continue,
                },
                AssignOutcome::Paused => true,
                AssignOutcome::NoWork => false,
            };
            if is_last {
                return Err(match (paused, max_wait.is_zero()) {
                    (false, _) => ColoniesError::not_found("No process available for assignment"),
                    (true, false) => {
                        ColoniesError::new(408, "Assignment timeout: colony assignments are paused")
                    }
                    (true, true) => {
                        ColoniesError::new(503, "No processes available: colony assignments are paused")
                    }
                });
            }
            // No event announces the work behind removed processes that are still queued.
            let is_obstructed =
                !paused && jobs::has_work(&self.handle.store().read(), &executor.value, offer);
            let pause = if is_obstructed { RETRY_PAUSE } else { Duration::from_nanos(liveness_interval) };
            let wake_at = deadline.min(Instant::now() + pause);
            drop(tokio::time::timeout_at(wake_at, registration.wait()).await);
        }
    }

    /// Returns the response that hands a process to its executor, or `None` if another process should be tried.
    /// A process that is too large for any response fails, because it would otherwise block its queue.
    async fn deliver(&self, mut assignment: Assignment) -> Result<Option<ResponsePayload>, ColoniesError> {
        let process = assignment.process;
        match self.render_process(process).await {
            Ok(rendered) => {
                assignment.is_delivered = true;
                Ok(rendered.map(|process| ResponsePayload::json(&process)))
            }
            Err(error) if response_budget::reset_account() <= self.config.response_bytes_max => Err(error),
            Err(_) => {
                let reason = format!(
                    "The process cannot be assigned, because with its inputs it exceeds the {} MiB that a \
                     response may hold; pass large data as files",
                    (self.config.response_bytes_max / response_budget::COPIES_PER_BODY) >> 20
                );
                let outcome = ProcessOutcome::Failure { errors: serde_json::json!([reason]).to_string() };
                self.propose(assignment.executor, JobsAction::Close { process, outcome }).await?;
                assignment.is_delivered = true;
                response_budget::reset_account();
                Ok(None)
            }
        }
    }

    /// Returns an interval that is short enough to keep a waiting executor from losing its lease or becoming
    /// stale.
    fn liveness_interval_nanos(&self) -> u64 {
        let tables = self.handle.store().read();
        let stale_after =
            u64::from(jobs::meta(&tables).unwrap_or_default().settings.stale_after_secs) * 1_000_000_000;
        [stale_after / 4, jobs::policy(&tables).renewal_nanos()]
            .into_iter()
            .filter(|nanos| *nanos > 0)
            .fold(LIVENESS_INTERVAL_NANOS, u64::min)
    }

    /// Renews the caller's leases if they are due. Any request from an executor does this.
    pub(super) async fn renew_leases_if_due(&self, call: &SignedCall) {
        let is_due = {
            let tables = self.handle.store().read();
            let renewal_nanos = jobs::policy(&tables).renewal_nanos();
            let is_due = |executor: &StoredObject<Executor>| {
                super::recurring::now_nanos().abs_diff(executor.value.last_seen) >= renewal_nanos
            };
            renewal_nanos > 0 && jobs::busy_executors(&tables, call.signer).iter().any(is_due)
        };
        if is_due {
            // If the proposal fails, the request itself will hit the same error and report it.
            drop(self.propose(call.signer, JobsAction::RenewLease).await);
        }
    }

    /// Returns the executor with this identity. A lagging server may not know it yet, so a failed lookup is
    /// retried after a read index.
    async fn executor_of(
        &self,
        signer: Identity,
        colony: &Name,
    ) -> Result<StoredObject<Executor>, ColoniesError> {
        let look_up = || match self.check_member(signer, colony, true) {
            Ok((_, ColonyMember::Executor(executor))) => Ok(executor),
            Ok(_) => Err(ColoniesError::new(500, "Failed to assign process, executor not found")),
            Err(error) => Err(error),
        };
        match look_up() {
            Ok(executor) => Ok(executor),
            Err(_) => {
                self.read_index().await?;
                look_up()
            }
        }
    }

    /// Proposes an assignment if there is work or the executor must be recorded as alive.
    async fn try_to_assign(
        self: &Arc<Self>,
        signer: Identity,
        colony: &Name,
        offer: Resources,
        liveness_interval_nanos: u64,
    ) -> Result<AssignOutcome, ColoniesError> {
        {
            let tables = self.handle.store().read();
            let (stored, member) = jobs::check_member(&tables, colony, signer, true)?;
            let ColonyMember::Executor(executor) = member else { return Ok(AssignOutcome::NoWork) };
            let now = super::recurring::now_nanos();
            let seen_recently = now.abs_diff(executor.value.last_seen) < liveness_interval_nanos;
            if seen_recently && stored.value.paused {
                return Ok(AssignOutcome::Paused);
            }
            if seen_recently && !jobs::has_work(&tables, &executor.value, offer) {
                return Ok(AssignOutcome::NoWork);
            }
        }
        let mut attempt = AssignAttempt::default();
        getrandom::fill(&mut attempt.0).map_err(|error| ColoniesError::new(500, error.to_string()))?;
        let action = JobsAction::Assign { colony: colony.clone(), attempt, offer };
        let (sender, outcome) = oneshot::channel();
        let shared = Arc::clone(self);
        // Run in a separate task, so that the process is given back if the client disconnects in the
        // meantime.
        fairness::spawn(async move {
            let result = shared.propose_with_retries(signer, action).await;
            drop(sender.send(result.map(|result| match result {
                JobsResult::Assigned(process) => AssignOutcome::Assigned(Assignment {
                    shared,
                    executor: signer,
                    process,
                    attempt,
                    is_delivered: false,
                }),
                JobsResult::Paused => AssignOutcome::Paused,
                _ => AssignOutcome::NoWork,
            })));
        });
        let outcome = outcome.await.map_err(|_| ColoniesError::new(503, "the server is stopping"))?;
        Ok(outcome?)
    }

    /// Proposes an idempotent action, retrying through a leader change.
    pub(super) async fn propose_with_retries(
        &self,
        signer: Identity,
        action: JobsAction,
    ) -> Result<JobsResult, ProposalError> {
        let deadline = Instant::now() + RETRY_FOR;
        loop {
            match self.propose(signer, action.clone()).await {
                Err(ProposalError::Other(ColoniesError { status: 503 | 504, .. }))
                    if Instant::now() < deadline && self.handle.status().failed.is_none() =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn close(&self, call: &SignedCall) -> HandlerResult {
        let process = self.resolve_id(call.message.text("processid"));
        let succeeds = call.kind == "closesuccessfulmsg";
        let outcome = if succeeds {
            ProcessOutcome::Success { output: list(call, "out")? }
        } else {
            ProcessOutcome::Failure { errors: texts(call, "errors")? }
        };
        let is_repeated = jobs::get_process(&self.handle.store().read(), process)
            .is_some_and(|process| process.state == ProcessState::Successful);
        let repeated = is_repeated.then(|| outcome.clone());
        let close = JobsAction::Close { process, outcome };
        // Only a successful close is idempotent. A repeated failure is rejected.
        let closed = if succeeds {
            self.propose_with_retries(call.signer, close).await
        } else {
            self.propose(call.signer, close).await
        };
        closed.map_err(|failure| failure.into_error_with(|rejection| close_error(rejection, succeeds)))?;
        if let Some(outcome) = repeated {
            self.check_same_outcome(process, &outcome).await?;
        }
        Ok(ResponsePayload::done())
    }

    /// Fails if a repeated close has a different output, which the model does not store.
    async fn check_same_outcome(
        &self,
        process: ObjectNumber,
        repeated: &ProcessOutcome,
    ) -> Result<(), ColoniesError> {
        let _pin = self.handle.store().pin();
        let location = jobs::outcome(&self.handle.store().read(), process);
        let none = ProcessOutcome::Success { output: String::new() };
        let stored = match location {
            Some(location) => ProcessOutcome::decode(&self.load_temporarily(location).await?),
            None => none.clone(),
        };
        if *repeated == none || *repeated == stored {
            return Ok(());
        }
        Err(ColoniesError::bad_request("Tried to change the output of a successful process"))
    }

    pub(super) async fn set_output(&self, call: &SignedCall) -> HandlerResult {
        let process = self.resolve_id(call.message.text("processid"));
        let action = JobsAction::SetOutput { process, output: list(call, "out")? };
        self.propose(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| {
                let (status, reason) = match rejection {
                    JobsRejection::NoProcess => (500, "Failed to set output, process is nil"),
                    JobsRejection::NotRunning => (403, "Failed to set output, process is not running"),
                    JobsRejection::NotOwner | JobsRejection::NotAssigned => (
                        403,
                        "Failed to close process as successful, not allowed to close process as successful",
                    ),
                    _ => return None,
                };
                Some(ColoniesError::new(status, reason))
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn cancel(&self, call: &SignedCall) -> HandlerResult {
        let process = self.resolve_id(call.message.text("processid"));
        let cancelled = self.propose(call.signer, JobsAction::Cancel { process }).await;
        cancelled.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NoProcess => {
                    Some(ColoniesError::new(500, "Failed to cancel process, process is nil"))
                }
                JobsRejection::Closed(ProcessState::Cancelled) => {
                    Some(ColoniesError::bad_request("Tried to cancel already cancelled process"))
                }
                JobsRejection::Closed(state) => {
                    Some(ColoniesError::bad_request(format!("Tried to cancel {state} process")))
                }
                JobsRejection::InGraph => Some(ColoniesError::bad_request(
                    "Failed to cancel, cannot cancel a process part of a workflow, cancel the entire workflow instead",
                )),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn process(&self, call: &SignedCall) -> HandlerResult {
        let missing = || ColoniesError::not_found("Failed to get process, process not found");
        let (number, _) = self.authorized_process(call, missing()).await?;
        self.process_response(number, missing()).await
    }

    pub(super) async fn processes(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &colony, true)?;
        let count = count(call)?;
        // One client lists the processes of a workflow in this way.
        let graph = call.message.text("processgraphid");
        if !graph.is_empty() {
            return self.processes_of_graph(colony, self.resolve_id(graph), count).await;
        }
        let state = state_of(call.message.number("state")?);
        let state =
            state.ok_or_else(|| ColoniesError::bad_request("Failed to get processes, invalid msg.State"))?;
        let initiator = call.message.name("initiator")?;
        if !initiator.is_empty() && self.find_object::<jobs::User>(colony, &initiator).is_none() {
            return Err(ColoniesError::bad_request(format!("User <{initiator}> does not exist")));
        }
        let (executor_type, label) = (call.message.text("executortype"), call.message.text("label"));
        let all = ListFilter::all(colony, state);
        let tagged = |tag: fn(&ProcessTags) -> u32, value| ListFilter {
            tag_of: Some(tag),
            tag: ProcessTags::hash(value),
            ..all
        };
        let filter = if !executor_type.is_empty() {
            tagged(|tags| tags.executor_type, executor_type)
        } else if !initiator.is_empty() {
            tagged(|tags| tags.initiator, initiator.as_str())
        } else if !label.is_empty() {
            tagged(|tags| tags.label, label)
        } else {
            all
        };
        let mut numbers = Vec::new();
        self.scan(|tables, cursor| {
            jobs::visit_processes(tables, &filter, cursor, |number| push_up_to(&mut numbers, number, count));
        })
        .await;
        Ok(ResponsePayload::json(&self.render_processes(&numbers).await?))
    }

    async fn processes_of_graph(
        &self,
        colony: ObjectNumber,
        graph: ObjectNumber,
        count: usize,
    ) -> HandlerResult {
        let numbers = {
            let tables = self.handle.store().read();
            let exists = jobs::visible_graph(&tables, graph).is_some_and(|graph| graph.colony == colony);
            if exists { jobs::members_of_graph(&tables, graph) } else { Vec::new() }
        };
        Ok(ResponsePayload::json(&self.render_processes(&numbers[..numbers.len().min(count)]).await?))
    }

    /// Returns all processes in a state that were submitted within the last `seconds`, oldest first.
    pub(super) async fn process_history(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &colony, true)?;
        let state = state_of(call.message.number("state")?);
        let state =
            state.ok_or_else(|| ColoniesError::bad_request("Failed to get processes, invalid msg.State"))?;
        let secs = u64::try_from(call.message.number("seconds")?).unwrap_or(0);
        let since = super::recurring::now_nanos().saturating_sub(secs.saturating_mul(1_000_000_000));
        let executor = call.message.text("executorid");
        let is_match = |process: &Process| {
            let assignee = process.executor.and(process.last_assignee);
            process.submitted >= since
                && (executor.is_empty() || assignee.is_some_and(|id| id.to_string() == executor))
        };
        // Waiting processes are listed by priority. The others are listed by a time after their submission.
        let listed_since = if state == ProcessState::Waiting { 0 } else { since };
        let filter = ListFilter { since: listed_since, ..ListFilter::all(colony, state) };
        let (mut matches, mut reserved) = (Vec::new(), Ok(()));
        self.scan(|tables, cursor| {
            jobs::visit_processes(tables, &filter, cursor, |number| {
                if let Some(process) = jobs::get_process(tables, number).filter(is_match) {
                    matches.push((process.submitted, number));
                    reserved = self.reserve_bytes(response_budget::PART_BYTES);
                }
                if reserved.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        })
        .await;
        reserved?;
        matches.sort_unstable();
        let numbers: Vec<ObjectNumber> = matches.into_iter().map(|(_, number)| number).collect();
        Ok(ResponsePayload::json(&self.render_processes(&numbers).await?))
    }

    pub(super) async fn remove_process(&self, call: &SignedCall) -> HandlerResult {
        let process = self.resolve_id(call.message.text("processid"));
        let removed = self.propose(call.signer, JobsAction::RemoveProcesses(Selection::One(process))).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NoProcess => Some(ColoniesError::new(500, "Failed to remove process, process is nil")),
                JobsRejection::InGraph => Some(ColoniesError::bad_request(
                    "Failed to remove, cannot remove a process part of a workflow, delete the entire workflow instead",
                )),
                JobsRejection::Running => {
                    Some(ColoniesError::bad_request("Failed to remove process, cannot remove a running process"))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_processes(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        let state =
            match call.message.number("state")? {
                state::ANY => None,
                state::RUNNING => {
                    return Err(ColoniesError::bad_request("Not possible to remove running processes"));
                }
                number => {
                    let state = state_of(number);
                    Some(state.ok_or_else(|| {
                        ColoniesError::bad_request("Invalid state when deleting all processes")
                    })?)
                }
            };
        self.propose(call.signer, JobsAction::RemoveProcesses(Selection::All { colony, state })).await?;
        Ok(ResponsePayload::done())
    }
}

/// Returns the resources that an executor offers. A missing amount is unlimited, but an amount of 0 is not.
fn offered_resources(call: &SignedCall) -> Result<Resources, ColoniesError> {
    let amount = |field, parse: fn(&str) -> Result<u64, QuantityError>| match call.message.text(field) {
        "" => Ok(0),
        // For the model 0 means unlimited, so the smallest amount stands for none.
        text => parse(text)
            .map(|amount| amount.max(1))
            .map_err(|error| ColoniesError::bad_request(error.to_string())),
    };
    Ok(Resources {
        cpu_millis: amount("availablecpu", cpu_millis)?,
        memory_bytes: amount("availablemem", memory_bytes)?,
        storage_bytes: 0,
    })
}

/// Returns a list field as JSON. An empty list becomes an empty string, which takes no space.
fn list(call: &SignedCall, field: &str) -> Result<String, ColoniesError> {
    match call.message.value(field) {
        None => Ok(String::new()),
        Some(serde_json::Value::Array(values)) if values.is_empty() => Ok(String::new()),
        Some(serde_json::Value::Array(_)) => Ok(call.message.json(field)),
        Some(_) => Err(ColoniesError::bad_request(format!("{field} must be a list"))),
    }
}

fn texts(call: &SignedCall, field: &str) -> Result<String, ColoniesError> {
    let texts: Vec<String> = call.message.object(field)?.unwrap_or_default();
    Ok(if texts.is_empty() {
        String::new()
    } else {
        serde_json::to_string(&texts).expect("strings are serializable")
    })
}

fn close_error(rejection: &JobsRejection, succeeds: bool) -> Option<ColoniesError> {
    let target_state = if succeeds { "successful" } else { "failed" };
    let reason = match rejection {
        JobsRejection::NoProcess => format!("Failed to close process as {target_state}, process is nil"),
        JobsRejection::NotAssigned => {
            format!("Failed to close process as {target_state}, process is not assigned")
        }
        JobsRejection::NotOwner => {
            format!(
                "Failed to close process as {target_state}, not allowed to close process as {target_state}"
            )
        }
        JobsRejection::Closed(state) => format!("Tried to set {state} process as {target_state}"),
        _ => return None,
    };
    let status = match rejection {
        JobsRejection::NoProcess => 500,
        JobsRejection::Closed(_) => 400,
        _ => 403,
    };
    Some(ColoniesError::new(status, reason))
}
