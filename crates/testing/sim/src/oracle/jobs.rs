//! The oracle for the jobs model.
//!
//! It applies the committed commands to a simple reference implementation that scans all state for every
//! command. The reference determines every result: which process an executor is assigned, who may close it,
//! when it times out, when a workflow continues and when a cron starts one. Agreement with it shows that no
//! process is assigned to two executors, and that no cron fires twice for the same time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_models::EntryTimestamps;
use quorate_models::jobs::import::{ImportBatch, ImportedObject};
use quorate_models::jobs::{
    AccessDenied, AssignAttempt, Command, HistoryItem, Identity, JobSpec, JobsAction, JobsPolicy,
    JobsRejection, JobsResult, Name, NewCron, ObjectKind, ObjectNumber, ProcessLimits, ProcessOutcome,
    ProcessState, Selection,
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The maximum number of items that one expiry command handles.
const EXPIRED_MAX: usize = 256;
const FIRST_SWEEP_NANOS: u64 = NANOS_PER_SECOND / 50;
const SWEEP_SECS: i32 = 60;

#[derive(Clone, Debug)]
struct ReferenceExecutor {
    number: ObjectNumber,
    id: Identity,
    kind: Name,
    approved: bool,
    /// The cluster time at which the executor's lease expires.
    lease_expiry: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ReferenceProcess {
    pub state: ProcessState,
    /// The executor that runs or last ran the process.
    pub executor: Option<ObjectNumber>,
    pub retries: u32,
    /// The attempt by which it was last assigned.
    attempt: Option<AssignAttempt>,
    graph: Option<ObjectNumber>,
    parents: Vec<ObjectNumber>,
    priority_time: i64,
    kind: Name,
    allowed_executors: Vec<Name>,
    /// The wall time at which the process was last assigned.
    started: u64,
    limits: ProcessLimits,
    /// The cluster time at which the process times out, or 0 for no deadline.
    deadline: u64,
}

#[derive(Clone, Debug)]
struct ReferenceCron {
    spec: NewCron,
    next: u64,
    previous: Option<ObjectNumber>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum DeadlineKind {
    ProcessTimeout,
    Sweep,
    Lease,
}

/// Counts of the job events that the oracle has checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobsCounts {
    pub assigned: u64,
    pub closed: u64,
    pub timed_out: u64,
    pub swept: u64,
    pub started_by_crons: u64,
}

/// The reference implementation of the jobs model.
#[derive(Clone, Debug, Default)]
pub struct JobsOracle {
    last_number: u64,
    has_owner: bool,
    colony: Option<Identity>,
    executors: BTreeMap<Name, ReferenceExecutor>,
    processes: BTreeMap<ObjectNumber, ReferenceProcess>,
    crons: BTreeMap<ObjectNumber, ReferenceCron>,
    policy: JobsPolicy,
    /// Every record that was ever queued for the history database. The first `written` records have left the
    /// backlog.
    history: Vec<HistoryItem>,
    written: usize,
    /// The number of import records that have been processed.
    imported: u64,
    /// The space limit. Simulated clients set it either to 0, which keeps all ended processes, or to 1, which
    /// keeps none.
    space_max: u64,
    /// The cluster times of the scheduled sweeps.
    sweeps: BTreeSet<u64>,
    /// The used nonces, by issue time.
    nonces: BTreeMap<u64, AssignAttempt>,
    /// The wall time of the current command. `ended` holds the wall time at which each process and workflow
    /// ended.
    now: u64,
    ended: BTreeMap<ObjectNumber, u64>,
    pub counts: JobsCounts,
}

impl JobsOracle {
    /// Returns all existing processes.
    #[must_use]
    pub fn processes(&self) -> &BTreeMap<ObjectNumber, ReferenceProcess> {
        &self.processes
    }

    /// Returns the position up to which the history has been written, and the records that are still waiting.
    #[must_use]
    pub fn backlog(&self) -> (u64, &[HistoryItem]) {
        (self.written as u64, &self.history[self.written..])
    }

    fn next_number(&mut self) -> ObjectNumber {
        self.last_number =
            self.last_number.max(quorate_models::jobs::number_at(quorate_ids::WallTime(self.now)).0);
        self.last_number += 1;
        ObjectNumber(self.last_number)
    }

    pub fn apply(&mut self, command: &Command, timestamps: &EntryTimestamps) -> JobsResult {
        self.now = timestamps.wall_time.0;
        self.execute(command, timestamps).unwrap_or_else(JobsResult::Rejected)
    }

    fn execute(
        &mut self,
        Command { sender: caller, action }: &Command,
        timestamps: &EntryTimestamps,
    ) -> Result<JobsResult, JobsRejection> {
        if let JobsAction::Bootstrap { .. } = action {
            self.has_owner = true;
            return Ok(JobsResult::Done);
        }
        if !self.has_owner {
            return Err(JobsRejection::NoOwner);
        }
        match action {
            JobsAction::AddColony { id, .. } => {
                if self.colony.is_some() {
                    return Err(JobsRejection::Exists(ObjectKind::Colony));
                }
                self.colony = Some(*id);
                Ok(JobsResult::Stored(self.next_number()))
            }
            JobsAction::RemoveColony { .. } => {
                self.colony.take().ok_or(JobsRejection::NotFound(ObjectKind::Colony))?;
                (self.executors, self.processes, self.crons) = Default::default();
                Ok(JobsResult::Done)
            }
            JobsAction::AddExecutor { executor, .. } => {
                self.require_owner(*caller)?;
                if self.executors.contains_key(&executor.name) {
                    return Err(JobsRejection::Exists(ObjectKind::Executor));
                }
                let number = self.next_number();
                let (id, kind) = (executor.id, executor.kind.clone());
                let executor = (
                    executor.name.clone(),
                    ReferenceExecutor { number, id, kind, approved: false, lease_expiry: None },
                );
                self.executors.extend([executor]);
                Ok(JobsResult::Stored(number))
            }
            JobsAction::SetExecutorApproval { name, approved, .. } => {
                self.require_owner(*caller)?;
                let executor =
                    self.executors.get_mut(name).ok_or(JobsRejection::NotFound(ObjectKind::Executor))?;
                executor.approved = *approved;
                Ok(JobsResult::Done)
            }
            JobsAction::Submit { job, .. } => {
                self.require_member(*caller)?;
                Ok(JobsResult::Stored(self.add_process(job, None, Vec::new(), timestamps)))
            }
            JobsAction::SubmitGraph { jobs, .. } => {
                self.require_member(*caller)?;
                Ok(JobsResult::Stored(self.start_graph(jobs, timestamps)))
            }
            JobsAction::Assign { attempt, .. } => {
                let executor = self.require_member(*caller)?;
                Ok(self.assign(&executor, *attempt, timestamps))
            }
            JobsAction::Close { process, outcome } => self.close(*caller, *process, outcome, timestamps),
            JobsAction::Cancel { process: number } => {
                self.require_process_and_member(*number, *caller)?;
                let process = &self.processes[number];
                if process.graph.is_some() {
                    return Err(JobsRejection::InGraph);
                }
                if process.state.is_closed() {
                    return Err(JobsRejection::Closed(process.state));
                }
                self.end_process(*number, ProcessState::Cancelled);
                Ok(JobsResult::Done)
            }
            JobsAction::RemoveProcesses(Selection::One(number)) => {
                self.require_process_and_member(*number, *caller)?;
                let process = &self.processes[number];
                if process.graph.is_some() {
                    return Err(JobsRejection::InGraph);
                }
                if process.state == ProcessState::Running {
                    return Err(JobsRejection::Running);
                }
                self.processes.remove(number);
                Ok(JobsResult::Done)
            }
            JobsAction::AddCron(new) => {
                self.require_member(*caller)?;
                if self.crons.values().any(|cron| cron.spec.name == new.name) {
                    return Err(JobsRejection::Exists(ObjectKind::Cron));
                }
                let number = self.next_number();
                self.crons.insert(
                    number,
                    ReferenceCron { spec: new.clone(), next: new.next_run_ns, previous: None },
                );
                Ok(JobsResult::Stored(number))
            }
            JobsAction::FireCron { cron, planned, next: next_number } => {
                self.fire_cron(*cron, *planned, *next_number, timestamps);
                Ok(JobsResult::Done)
            }
            JobsAction::Expire { .. } => {
                self.expire(timestamps);
                Ok(JobsResult::Done)
            }
            other => self.execute_maintenance(*caller, other, timestamps),
        }
    }

    fn execute_maintenance(
        &mut self,
        caller: Identity,
        action: &JobsAction,
        timestamps: &EntryTimestamps,
    ) -> Result<JobsResult, JobsRejection> {
        match action {
            JobsAction::SetPolicy(policy) => {
                self.policy = *policy;
                if policy.backlog_max == 0 {
                    self.written = self.history.len();
                }
            }
            JobsAction::MarkWritten { through } => {
                self.written = (*through as usize).clamp(self.written, self.history.len())
            }
            JobsAction::RenewLease => {
                let is_busy = |executor: &ReferenceExecutor| {
                    executor.id == caller && !self.processes_running_on(executor.number).is_empty()
                };
                if let Some((name, _)) = self.executors.iter().find(|(_, executor)| is_busy(executor)) {
                    self.renew_lease(&name.clone(), timestamps);
                }
            }
            JobsAction::Import(batch) => self.import(batch, timestamps)?,
            JobsAction::SetSpace { bytes_max } => {
                if std::mem::replace(&mut self.space_max, *bytes_max) < *bytes_max {
                    self.sweeps.insert(timestamps.cluster_time.0 + FIRST_SWEEP_NANOS);
                }
            }
            JobsAction::UseNonce(nonce) => {
                if self.nonces.get(&nonce.issued).is_some_and(|attempt| *attempt != nonce.attempt) {
                    return Err(JobsRejection::Replayed);
                }
                self.nonces.retain(|issued, _| *issued >= nonce.forget_before);
                self.nonces.insert(nonce.issued, nonce.attempt);
            }
            JobsAction::Unassign { process, attempt } => {
                let name = self.require_process_and_member(*process, caller)?;
                if self.assigned_by(&self.executors[&name], *attempt) == Some(*process) {
                    let process = self.processes.get_mut(process).expect("the process is running");
                    (process.state, process.executor) = (ProcessState::Waiting, None);
                    process.deadline = deadline_after(timestamps, process.limits.wait_secs);
                }
            }
            other => unreachable!("no simulated client sends {other:?}"),
        }
        Ok(JobsResult::Done)
    }

    fn import(&mut self, batch: &ImportBatch, timestamps: &EntryTimestamps) -> Result<(), JobsRejection> {
        if batch.after != 0 && batch.after != self.imported {
            return Err(JobsRejection::OutOfSequence);
        }
        self.imported = batch.after + batch.items.len() as u64;
        let has_colony = self.colony.is_some();
        for item in batch.items.iter().flatten().filter(|_| has_colony) {
            let ImportedObject::Process(run) = &item.object else {
                unreachable!("simulated clients import only processes")
            };
            let number = self.add_process(&run.job, None, Vec::new(), timestamps);
            let executor = self.executors.get(&run.executor).map(|executor| executor.number);
            let process = self.processes.get_mut(&number).expect("the process was just added");
            process.priority_time += run.times.submitted as i64 - timestamps.wall_time.0 as i64;
            process.deadline = match (run.state, executor) {
                (ProcessState::Waiting, _) | (ProcessState::Running, None) => continue,
                (ProcessState::Running, _) => deadline_after(timestamps, process.limits.run_secs),
                _ => 0,
            };
            (process.state, process.executor, process.started) = (run.state, executor, run.times.started);
        }
        Ok(())
    }

    fn renew_lease(&mut self, name: &Name, timestamps: &EntryTimestamps) {
        let nanos = u64::from(self.policy.lease_secs) * NANOS_PER_SECOND * 5 / 4;
        self.executors.get_mut(name).expect("the executor exists").lease_expiry =
            (nanos > 0).then_some(timestamps.cluster_time.0 + nanos);
    }

    /// Returns the processes that `executor` is running, in the order in which they started.
    fn processes_running_on(&self, executor: ObjectNumber) -> Vec<ObjectNumber> {
        let mut numbers = self.find_processes(|process| {
            process.state == ProcessState::Running && process.executor == Some(executor)
        });
        numbers.sort_by_key(|number| self.processes[number].started);
        numbers
    }

    fn find_processes(&self, predicate: impl Fn(&ReferenceProcess) -> bool) -> Vec<ObjectNumber> {
        self.processes.iter().filter(|(_, process)| predicate(process)).map(|(number, _)| *number).collect()
    }

    fn record_ended(&mut self, record: HistoryItem) {
        if let HistoryItem::Process(number) | HistoryItem::Graph(number) = record {
            self.ended.insert(number, self.now);
        }
        if self.policy.backlog_max > 0 {
            self.written +=
                usize::from(self.history.len() - self.written >= self.policy.backlog_max as usize);
            self.history.push(record);
        }
    }

    fn end_process(&mut self, number: ObjectNumber, state: ProcessState) {
        let process = self.processes.get_mut(&number).expect("the process exists");
        (process.state, process.deadline) = (state, 0);
        self.record_ended(HistoryItem::Process(number));
    }

    fn require_owner(&self, caller: Identity) -> Result<(), JobsRejection> {
        match self.colony {
            None => {
                Err(AccessDenied::NoColony(Name::try_from("colony").expect("the name is short enough"))
                    .into())
            }
            Some(owner) if owner == caller => Ok(()),
            Some(_) => Err(AccessDenied::NotColonyOwner.into()),
        }
    }

    fn require_member(&self, caller: Identity) -> Result<Name, JobsRejection> {
        let colony = Name::try_from("colony").expect("the name is short enough");
        if self.colony.is_none() {
            return Err(AccessDenied::NoColony(colony).into());
        }
        match self.executors.iter().find(|(_, executor)| executor.id == caller) {
            None => Err(AccessDenied::NotMember(colony).into()),
            Some((_, executor)) if !executor.approved => Err(AccessDenied::NotApproved(caller).into()),
            Some((name, _)) => Ok(name.clone()),
        }
    }

    fn require_process_and_member(
        &self,
        process: ObjectNumber,
        caller: Identity,
    ) -> Result<Name, JobsRejection> {
        if self.processes.contains_key(&process) {
            self.require_member(caller)
        } else {
            Err(JobsRejection::NoProcess)
        }
    }

    fn add_process(
        &mut self,
        job: &JobSpec,
        graph: Option<ObjectNumber>,
        parents: Vec<ObjectNumber>,
        timestamps: &EntryTimestamps,
    ) -> ObjectNumber {
        let number = self.next_number();
        let day = 86_400 * NANOS_PER_SECOND as i64;
        let process = ReferenceProcess {
            state: ProcessState::Waiting,
            executor: None,
            retries: 0,
            attempt: None,
            graph,
            parents,
            priority_time: timestamps.wall_time.0 as i64 - i64::from(job.priority) * day,
            kind: job.placement.executor_type.clone(),
            allowed_executors: job.executors.clone(),
            started: 0,
            limits: job.limits,
            deadline: deadline_after(timestamps, job.limits.wait_secs),
        };
        self.processes.insert(number, process);
        number
    }

    fn start_graph(&mut self, jobs: &[JobSpec], timestamps: &EntryTimestamps) -> ObjectNumber {
        let graph = self.next_number();
        let first = self.last_number + 1;
        for job in jobs {
            let parents = job.parents.iter().map(|parent| ObjectNumber(first + u64::from(*parent))).collect();
            self.add_process(job, Some(graph), parents, timestamps);
        }
        graph
    }

    fn is_ready(&self, process: &ReferenceProcess) -> bool {
        let succeeded = |parent: &ObjectNumber| {
            self.processes.get(parent).is_some_and(|parent| parent.state == ProcessState::Successful)
        };
        process.state == ProcessState::Waiting && process.parents.iter().all(succeeded)
    }

    fn assigned_by(&self, executor: &ReferenceExecutor, attempt: AssignAttempt) -> Option<ObjectNumber> {
        let matches_attempt = |number: &ObjectNumber| self.processes[number].attempt == Some(attempt);
        self.processes_running_on(executor.number).into_iter().find(matches_attempt)
    }

    fn assign(&mut self, name: &Name, attempt: AssignAttempt, timestamps: &EntryTimestamps) -> JobsResult {
        let executor = self.executors[name].clone();
        if let Some(process) = self.assigned_by(&executor, attempt) {
            return JobsResult::Assigned(process);
        }
        self.renew_lease(name, timestamps);
        let is_eligible = |process: &ReferenceProcess| {
            self.is_ready(process)
                && process.kind == executor.kind
                && (process.allowed_executors.is_empty() || process.allowed_executors.contains(name))
        };
        let waiting = self.processes.iter().filter(|(_, process)| is_eligible(process));
        let first = waiting.min_by_key(|(number, process)| (process.priority_time, **number));
        let Some(number) = first.map(|(number, _)| *number) else { return JobsResult::NoWork };
        let process = self.processes.get_mut(&number).expect("the process exists");
        process.state = ProcessState::Running;
        process.attempt = Some(attempt);
        process.started = timestamps.wall_time.0;
        process.executor = Some(executor.number);
        process.deadline = deadline_after(timestamps, process.limits.run_secs);
        self.counts.assigned += 1;
        JobsResult::Assigned(number)
    }

    fn close(
        &mut self,
        caller: Identity,
        number: ObjectNumber,
        outcome: &ProcessOutcome,
        timestamps: &EntryTimestamps,
    ) -> Result<JobsResult, JobsRejection> {
        let name = self.require_process_and_member(number, caller)?;
        let process = &self.processes[&number];
        let executor = process.executor.ok_or(JobsRejection::NotAssigned)?;
        if executor != self.executors[&name].number {
            return Err(JobsRejection::NotOwner);
        }
        let succeeds = matches!(outcome, ProcessOutcome::Success { .. });
        match process.state {
            ProcessState::Running => {}
            ProcessState::Successful if succeeds => return Ok(JobsResult::Done),
            state => return Err(JobsRejection::Closed(state)),
        }
        self.counts.closed += 1;
        self.finish(
            number,
            if succeeds { ProcessState::Successful } else { ProcessState::Failed },
            timestamps,
        );
        Ok(JobsResult::Done)
    }

    fn finish(&mut self, number: ObjectNumber, state: ProcessState, timestamps: &EntryTimestamps) {
        self.end_process(number, state);
        let graph = self.processes[&number].graph;
        let has_children = self.processes.values().any(|process| process.parents.contains(&number));
        if state == ProcessState::Failed && has_children {
            for open in self.find_processes(|process| process.graph == graph && !process.state.is_closed()) {
                self.end_process(open, ProcessState::Failed);
            }
        }
        if let Some(graph) = graph.filter(|graph| self.is_graph_finished(*graph)) {
            self.record_ended(HistoryItem::Graph(graph));
            // A cron that was waiting for this workflow becomes due immediately.
            let waiting = |cron: &&mut ReferenceCron| cron.previous == Some(graph) && cron.next == 0;
            self.crons.values_mut().filter(waiting).for_each(|cron| cron.next = timestamps.wall_time.0);
        }
    }

    fn is_graph_finished(&self, graph: ObjectNumber) -> bool {
        let mut members = self.processes.values().filter(|process| process.graph == Some(graph));
        members.all(|process| process.state.is_closed())
    }

    fn fire_cron(
        &mut self,
        number: ObjectNumber,
        planned: u64,
        next_run_ns: u64,
        timestamps: &EntryTimestamps,
    ) {
        let Some(cron) = self.crons.get(&number).filter(|cron| cron.next == planned).cloned() else { return };
        let waits =
            cron.spec.waits_for_previous && cron.previous.is_some_and(|graph| !self.is_graph_finished(graph));
        let (next_run_ns, previous) = if waits {
            (0, cron.previous)
        } else {
            self.counts.started_by_crons += 1;
            (next_run_ns, Some(self.start_graph(&cron.spec.workflow.jobs, timestamps)))
        };
        self.crons.insert(number, ReferenceCron { next: next_run_ns, previous, ..cron });
    }

    fn expire(&mut self, timestamps: &EntryTimestamps) {
        for _ in 0..EXPIRED_MAX {
            let timed = self.processes.iter().filter(|(_, process)| process.deadline != 0);
            let processes =
                timed.map(|(number, process)| (process.deadline, DeadlineKind::ProcessTimeout, *number));
            let leases = self
                .executors
                .values()
                .filter_map(|executor| Some((executor.lease_expiry?, DeadlineKind::Lease, executor.number)));
            let sweeps = self.sweeps.iter().map(|time| (*time, DeadlineKind::Sweep, ObjectNumber(0)));
            match processes
                .chain(leases)
                .chain(sweeps)
                .min()
                .filter(|(time, ..)| *time <= timestamps.cluster_time.0)
            {
                None => return,
                Some((_, DeadlineKind::ProcessTimeout, process)) => self.time_out(process, timestamps),
                Some((time, DeadlineKind::Sweep, _)) => self.sweep(time, timestamps),
                Some((_, DeadlineKind::Lease, number)) => {
                    self.executors
                        .values_mut()
                        .filter(|executor| executor.number == number)
                        .for_each(|executor| executor.lease_expiry = None);
                    if self.policy.lease_secs > 0 {
                        self.processes_running_on(number)
                            .into_iter()
                            .for_each(|process| self.time_out(process, timestamps));
                    }
                }
            }
        }
    }

    /// With no space for ended processes, removes each one whose entire workflow has ended and that is not
    /// waiting to be written to the history database.
    fn sweep(&mut self, planned: u64, timestamps: &EntryTimestamps) {
        self.sweeps.remove(&planned);
        if self.space_max == 0 {
            return;
        }
        self.sweeps.insert(deadline_after(timestamps, SWEEP_SECS));
        let unwritten = match self.history.get(self.written) {
            Some(HistoryItem::Process(number) | HistoryItem::Graph(number)) => self.ended[number],
            _ => u64::MAX,
        };
        for number in self.find_processes(|process| process.state.is_closed()) {
            let graph = self.processes[&number].graph;
            let ended = self.ended.get(&graph.unwrap_or(number)).copied().unwrap_or(0);
            if ended < unwritten && graph.is_none_or(|graph| self.is_graph_finished(graph)) {
                self.processes.remove(&number);
                self.counts.swept += 1;
            }
        }
    }

    fn time_out(&mut self, number: ObjectNumber, timestamps: &EntryTimestamps) {
        let process = self.processes.get_mut(&number).expect("the process exists");
        // An earlier timeout of the same lease may have failed its workflow.
        if process.state.is_closed() {
            return;
        }
        self.counts.timed_out += 1;
        let may_retry = process.limits.retries < 0 || process.retries < process.limits.retries as u32;
        if process.state == ProcessState::Running && may_retry {
            process.state = ProcessState::Waiting;
            process.executor = None;
            process.retries += 1;
            process.deadline = deadline_after(timestamps, process.limits.wait_secs);
        } else {
            self.finish(number, ProcessState::Failed, timestamps);
        }
    }
}

fn deadline_after(timestamps: &EntryTimestamps, secs: i32) -> u64 {
    if secs > 0 { timestamps.cluster_time.0 + secs as u64 * NANOS_PER_SECOND } else { 0 }
}
