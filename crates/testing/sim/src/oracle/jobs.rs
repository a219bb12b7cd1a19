//! What must hold of the jobs.
//!
//! The log's commands, applied to a plain reference that looks at everything each time, say what every answer must be: which
//! process an executor gets, who may close it, when its time is over, when a workflow goes on and when a cron starts one. So no
//! process is ever with two executors, and no cron runs twice for one time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_models::EntryTimestamps;
use quorate_models::jobs::import::{ImportBatch, ImportedObject};
use quorate_models::jobs::{
    JobsAction, AssignAttempt, Command, AccessDenied, HistoryItem, Identity, JobSpec, ProcessLimits, Name, NewCron, ObjectNumber, ProcessOutcome, JobsPolicy,
    JobsRejection, JobsResult, ProcessState, ObjectKind, Selection,
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// What one command of the leader ends.
const EXPIRED_MAX: usize = 256;
const FIRST_SWEEP_NANOS: u64 = NANOS_PER_SECOND / 50;
const SWEEP_SECS: i32 = 60;

#[derive(Clone, Debug)]
struct Executor {
    number: ObjectNumber,
    id: Identity,
    kind: Name,
    approved: bool,
    /// Cluster time at which its lease ends.
    lease: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Process {
    pub state: ProcessState,
    /// Who runs it, or did.
    pub executor: Option<ObjectNumber>,
    pub retries: u32,
    /// The attempt by which it was last assigned.
    attempt: Option<AssignAttempt>,
    graph: Option<ObjectNumber>,
    parents: Vec<ObjectNumber>,
    priority_time: i64,
    kind: Name,
    only_for: Vec<Name>,
    /// Wall time.
    started: u64,
    limits: ProcessLimits,
    /// Cluster time; 0: none.
    deadline: u64,
}

#[derive(Clone, Debug)]
struct Cron {
    new: NewCron,
    next: u64,
    previous: Option<ObjectNumber>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Process,
    Sweep,
    Lease,
}

/// What was looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobsCounts {
    pub assigned: u64,
    pub closed: u64,
    pub ran_out: u64,
    pub made_room: u64,
    pub started_by_crons: u64,
}

/// The reference implementation of the jobs model.
#[derive(Clone, Debug, Default)]
pub struct JobsOracle {
    last: u64,
    has_owner: bool,
    colony: Option<Identity>,
    executors: BTreeMap<Name, Executor>,
    processes: BTreeMap<ObjectNumber, Process>,
    crons: BTreeMap<ObjectNumber, Cron>,
    policy: JobsPolicy,
    /// All that ever was for the history, and how much of it waits no more.
    history: Vec<HistoryItem>,
    written: usize,
    /// Records of the import that are done with.
    imported: u64,
    /// Clients leave room for all of the history (0), or for none (1).
    space_max: u64,
    /// Cluster times.
    sweeps: BTreeSet<u64>,
    /// By their times.
    nonces: BTreeMap<u64, AssignAttempt>,
    /// Wall time of the command at hand; and when each process and workflow ended.
    now: u64,
    ended: BTreeMap<ObjectNumber, u64>,
    pub counts: JobsCounts,
}

impl JobsOracle {
    /// The processes that there are.
    #[must_use]
    pub fn processes(&self) -> &BTreeMap<ObjectNumber, Process> {
        &self.processes
    }

    /// What waits to be written to the history, and the position before it.
    #[must_use]
    pub fn backlog(&self) -> (u64, &[HistoryItem]) {
        (self.written as u64, &self.history[self.written..])
    }

    fn next(&mut self) -> ObjectNumber {
        self.last = self.last.max(quorate_models::jobs::number_at(quorate_ids::WallTime(self.now)).0);
        self.last += 1;
        ObjectNumber(self.last)
    }

    pub fn apply(&mut self, command: &Command, stamps: &EntryTimestamps) -> JobsResult {
        self.now = stamps.wall_time.0;
        self.carry_out(command, stamps).unwrap_or_else(JobsResult::Rejected)
    }

    fn carry_out(&mut self, Command { sender: caller, action }: &Command, stamps: &EntryTimestamps) -> Result<JobsResult, JobsRejection> {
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
                Ok(JobsResult::Stored(self.next()))
            }
            JobsAction::AddExecutor { executor, .. } => {
                self.owned(*by)?;
                if self.executors.contains_key(&executor.name) {
                    return Err(JobsRejection::Exists(ObjectKind::Executor));
                }
                let number = self.next();
                let (id, kind) = (executor.id, executor.kind.clone());
                let executor =
                    (executor.name.clone(), Executor { number, id, kind, approved: false, lease: None });
                self.executors.extend([executor]);
                Ok(JobsResult::Stored(number))
            }
            JobsAction::SetExecutorApproval { name, approved, .. } => {
                self.owned(*by)?;
                let executor = self.executors.get_mut(name).ok_or(JobsRejection::NotFound(ObjectKind::Executor))?;
                executor.approved = *approved;
                Ok(JobsResult::Done)
            }
            JobsAction::Submit { job, .. } => {
                self.member(*by)?;
                Ok(JobsResult::Stored(self.add(job, None, Vec::new(), stamps)))
            }
            JobsAction::SubmitGraph { jobs, .. } => {
                self.member(*by)?;
                Ok(JobsResult::Stored(self.start(jobs, stamps)))
            }
            JobsAction::Assign { attempt, .. } => {
                let executor = self.member(*by)?;
                Ok(self.assign(&executor, *attempt, stamps))
            }
            JobsAction::Close { process, outcome } => self.close(*by, *process, outcome, stamps),
            JobsAction::Cancel { process: number } => {
                self.member_if_there(*number, *by)?;
                let process = &self.processes[number];
                if process.graph.is_some() {
                    return Err(JobsRejection::InGraph);
                }
                if process.state.is_closed() {
                    return Err(JobsRejection::Closed(process.state));
                }
                self.end(*number, ProcessState::Cancelled);
                Ok(JobsResult::Done)
            }
            JobsAction::RemoveProcesses(Selection::One(number)) => {
                self.member_if_there(*number, *by)?;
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
                self.member(*by)?;
                let number = self.next();
                self.crons.insert(number, Cron { new: new.clone(), next: new.next_run_ns, previous: None });
                Ok(JobsResult::Stored(number))
            }
            JobsAction::FireCron { cron, planned, next } => {
                self.fire(*cron, *planned, *next, stamps);
                Ok(JobsResult::Done)
            }
            JobsAction::Expire { .. } => {
                self.expire(stamps);
                Ok(JobsResult::Done)
            }
            other => self.keep_up(*by, other, stamps),
        }
    }

    fn keep_up(&mut self, by: Identity, action: &JobsAction, stamps: &EntryTimestamps) -> Result<JobsResult, JobsRejection> {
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
                let is_busy =
                    |executor: &Executor| executor.id == by && !self.run_by(executor.number).is_empty();
                if let Some((name, _)) = self.executors.iter().find(|(_, executor)| is_busy(executor)) {
                    self.renew(&name.clone(), stamps);
                }
            }
            JobsAction::Import(batch) => self.import(batch, stamps)?,
            JobsAction::SetSpace { bytes_max } => {
                if std::mem::replace(&mut self.space_max, *bytes_max) < *bytes_max {
                    self.sweeps.insert(stamps.cluster_time.0 + FIRST_SWEEP_NANOS);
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
                let name = self.member_if_there(*process, by)?;
                if self.assigned_by(&self.executors[&name], *attempt) == Some(*process) {
                    let process = self.processes.get_mut(process).expect("it runs");
                    (process.state, process.executor) = (ProcessState::Waiting, None);
                    process.deadline = after(stamps, process.limits.wait_secs);
                }
            }
            other => unreachable!("no client of the simulator asks for {other:?}"),
        }
        Ok(JobsResult::Done)
    }

    fn import(&mut self, batch: &ImportBatch, stamps: &EntryTimestamps) -> Result<(), JobsRejection> {
        if batch.after != 0 && batch.after != self.imported {
            return Err(JobsRejection::OutOfSequence);
        }
        self.imported = batch.after + batch.items.len() as u64;
        let has_colony = self.colony.is_some();
        for item in batch.items.iter().flatten().filter(|_| has_colony) {
            let ImportedObject::Process(run) = &item.object else { unreachable!("clients bring processes alone") };
            let number = self.add(&run.job, None, Vec::new(), stamps);
            let executor = self.executors.get(&run.executor).map(|executor| executor.number);
            let process = self.processes.get_mut(&number).expect("it was added");
            process.priority_time += run.times.submitted as i64 - stamps.wall_time.0 as i64;
            process.deadline = match (run.state, executor) {
                (ProcessState::Waiting, _) | (ProcessState::Running, None) => continue,
                (ProcessState::Running, _) => after(stamps, process.limits.run_secs),
                _ => 0,
            };
            (process.state, process.executor, process.started) = (run.state, executor, run.times.started);
        }
        Ok(())
    }

    fn renew(&mut self, name: &Name, stamps: &EntryTimestamps) {
        let nanos = u64::from(self.policy.lease_secs) * NANOS_PER_SECOND * 5 / 4;
        self.executors.get_mut(name).expect("it is there").lease =
            (nanos > 0).then_some(stamps.cluster_time.0 + nanos);
    }

    /// In the order in which they were started.
    fn run_by(&self, executor: ObjectNumber) -> Vec<ObjectNumber> {
        let mut numbers =
            self.such(|process| process.state == ProcessState::Running && process.executor == Some(executor));
        numbers.sort_by_key(|number| self.processes[number].started);
        numbers
    }

    fn such(&self, is: impl Fn(&Process) -> bool) -> Vec<ObjectNumber> {
        self.processes.iter().filter(|(_, process)| is(process)).map(|(number, _)| *number).collect()
    }

    fn note(&mut self, what: HistoryItem) {
        if let HistoryItem::Process(number) | HistoryItem::Graph(number) = what {
            self.ended.insert(number, self.now);
        }
        if self.policy.backlog_max > 0 {
            self.written +=
                usize::from(self.history.len() - self.written >= self.policy.backlog_max as usize);
            self.history.push(what);
        }
    }

    fn end(&mut self, number: ObjectNumber, state: ProcessState) {
        let process = self.processes.get_mut(&number).expect("it is there");
        (process.state, process.deadline) = (state, 0);
        self.note(HistoryItem::Process(number));
    }

    fn owned(&self, by: Identity) -> Result<(), JobsRejection> {
        match self.colony {
            None => Err(AccessDenied::NoColony(Name::try_from("colony").expect("short")).into()),
            Some(owner) if owner == by => Ok(()),
            Some(_) => Err(AccessDenied::NotColonyOwner.into()),
        }
    }

    fn member(&self, by: Identity) -> Result<Name, JobsRejection> {
        let colony = Name::try_from("colony").expect("short");
        if self.colony.is_none() {
            return Err(AccessDenied::NoColony(colony).into());
        }
        match self.executors.iter().find(|(_, executor)| executor.id == by) {
            None => Err(AccessDenied::NotMember(colony).into()),
            Some((_, executor)) if !executor.approved => Err(AccessDenied::NotApproved(by).into()),
            Some((name, _)) => Ok(name.clone()),
        }
    }

    fn member_if_there(&self, process: ObjectNumber, by: Identity) -> Result<Name, JobsRejection> {
        if self.processes.contains_key(&process) { self.member(by) } else { Err(JobsRejection::NoProcess) }
    }

    fn add(&mut self, job: &JobSpec, graph: Option<ObjectNumber>, parents: Vec<ObjectNumber>, stamps: &EntryTimestamps) -> ObjectNumber {
        let number = self.next();
        let day = 86_400 * NANOS_PER_SECOND as i64;
        let process = Process {
            state: ProcessState::Waiting,
            executor: None,
            retries: 0,
            attempt: None,
            graph,
            parents,
            priority_time: stamps.wall_time.0 as i64 - i64::from(job.priority) * day,
            kind: job.placement.executor_type.clone(),
            only_for: job.executors.clone(),
            started: 0,
            limits: job.limits,
            deadline: after(stamps, job.limits.wait_secs),
        };
        self.processes.insert(number, process);
        number
    }

    fn start(&mut self, jobs: &[JobSpec], stamps: &EntryTimestamps) -> ObjectNumber {
        let graph = self.next();
        let first = self.last + 1;
        for job in jobs {
            let parents = job.parents.iter().map(|parent| ObjectNumber(first + u64::from(*parent))).collect();
            self.add(job, Some(graph), parents, stamps);
        }
        graph
    }

    fn is_ready(&self, process: &Process) -> bool {
        let succeeded = |parent: &ObjectNumber| {
            self.processes.get(parent).is_some_and(|parent| parent.state == ProcessState::Successful)
        };
        process.state == ProcessState::Waiting && process.parents.iter().all(succeeded)
    }

    fn assigned_by(&self, executor: &Executor, attempt: AssignAttempt) -> Option<ObjectNumber> {
        let is_it = |number: &ObjectNumber| self.processes[number].attempt == Some(attempt);
        self.run_by(executor.number).into_iter().find(is_it)
    }

    fn assign(&mut self, name: &Name, attempt: AssignAttempt, stamps: &EntryTimestamps) -> JobsResult {
        let executor = self.executors[name].clone();
        if let Some(process) = self.assigned_by(&executor, attempt) {
            return JobsResult::Assigned(process);
        }
        self.renew(name, stamps);
        let fits = |process: &Process| {
            self.is_ready(process)
                && process.kind == executor.kind
                && (process.only_for.is_empty() || process.only_for.contains(name))
        };
        let waiting = self.processes.iter().filter(|(_, process)| fits(process));
        let first = waiting.min_by_key(|(number, process)| (process.priority_time, **number));
        let Some(number) = first.map(|(number, _)| *number) else { return JobsResult::NoWork };
        let process = self.processes.get_mut(&number).expect("it was found");
        process.state = ProcessState::Running;
        process.attempt = Some(attempt);
        process.started = stamps.wall_time.0;
        process.executor = Some(executor.number);
        process.deadline = after(stamps, process.limits.run_secs);
        self.counts.assigned += 1;
        JobsResult::Assigned(number)
    }

    fn close(
        &mut self,
        by: Identity,
        number: ObjectNumber,
        outcome: &ProcessOutcome,
        stamps: &EntryTimestamps,
    ) -> Result<JobsResult, JobsRejection> {
        let name = self.member_if_there(number, by)?;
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
        self.finish(number, if succeeds { ProcessState::Successful } else { ProcessState::Failed }, stamps);
        Ok(JobsResult::Done)
    }

    fn finish(&mut self, number: ObjectNumber, state: ProcessState, stamps: &EntryTimestamps) {
        self.end(number, state);
        let graph = self.processes[&number].graph;
        let has_children = self.processes.values().any(|process| process.parents.contains(&number));
        if state == ProcessState::Failed && has_children {
            for member in self.such(|process| process.graph == graph && process.state == ProcessState::Waiting) {
                self.end(member, ProcessState::Failed);
            }
        }
        if let Some(graph) = graph.filter(|graph| self.is_over(*graph)) {
            self.note(HistoryItem::Graph(graph));
            // A cron that waited for it is due at once.
            let waiting = |cron: &&mut Cron| cron.previous == Some(graph) && cron.next == 0;
            self.crons.values_mut().filter(waiting).for_each(|cron| cron.next = stamps.wall_time.0);
        }
    }

    fn is_over(&self, graph: ObjectNumber) -> bool {
        let mut members = self.processes.values().filter(|process| process.graph == Some(graph));
        members.all(|process| process.state.is_closed())
    }

    fn fire(&mut self, number: ObjectNumber, planned: u64, next: u64, stamps: &EntryTimestamps) {
        let Some(cron) = self.crons.get(&number).filter(|cron| cron.next == planned).cloned() else { return };
        let waits = cron.new.waits_for_previous && cron.previous.is_some_and(|graph| !self.is_over(graph));
        let (next, previous) = if waits {
            (0, cron.previous)
        } else {
            self.counts.started_by_crons += 1;
            (next, Some(self.start(&cron.new.workflow.jobs, stamps)))
        };
        self.crons.insert(number, Cron { next, previous, ..cron });
    }

    fn expire(&mut self, stamps: &EntryTimestamps) {
        for _ in 0..EXPIRED_MAX {
            let timed = self.processes.iter().filter(|(_, process)| process.deadline != 0);
            let processes = timed.map(|(number, process)| (process.deadline, Due::Process, *number));
            let leases = self
                .executors
                .values()
                .filter_map(|executor| Some((executor.lease?, Due::Lease, executor.number)));
            let sweeps = self.sweeps.iter().map(|time| (*time, Due::Sweep, ObjectNumber(0)));
            match processes
                .chain(leases)
                .chain(sweeps)
                .min()
                .filter(|(time, ..)| *time <= stamps.cluster_time.0)
            {
                None => return,
                Some((_, Due::Process, process)) => self.run_out(process, stamps),
                Some((time, Due::Sweep, _)) => self.sweep(time, stamps),
                Some((_, Due::Lease, number)) => {
                    self.executors
                        .values_mut()
                        .filter(|executor| executor.number == number)
                        .for_each(|executor| executor.lease = None);
                    if self.policy.lease_secs > 0 {
                        self.run_by(number).into_iter().for_each(|process| self.run_out(process, stamps));
                    }
                }
            }
        }
    }

    /// Without room for a history all goes that has ended, with its whole workflow, and waits for no database.
    fn sweep(&mut self, planned: u64, stamps: &EntryTimestamps) {
        self.sweeps.remove(&planned);
        if self.space_max == 0 {
            return;
        }
        self.sweeps.insert(after(stamps, SWEEP_SECS));
        let unwritten = match self.history.get(self.written) {
            Some(HistoryItem::Process(number) | HistoryItem::Graph(number)) => self.ended[number],
            _ => u64::MAX,
        };
        for number in self.such(|process| process.state.is_closed()) {
            let graph = self.processes[&number].graph;
            let ended = self.ended.get(&graph.unwrap_or(number)).copied().unwrap_or(0);
            if ended < unwritten && graph.is_none_or(|graph| self.is_over(graph)) {
                self.processes.remove(&number);
                self.counts.made_room += 1;
            }
        }
    }

    fn run_out(&mut self, number: ObjectNumber, stamps: &EntryTimestamps) {
        self.counts.ran_out += 1;
        let process = self.processes.get_mut(&number).expect("it was found");
        let may_retry = process.limits.retries < 0 || process.retries < process.limits.retries as u32;
        if process.state == ProcessState::Running && may_retry {
            process.state = ProcessState::Waiting;
            process.executor = None;
            process.retries += 1;
            process.deadline = after(stamps, process.limits.wait_secs);
        } else {
            self.finish(number, ProcessState::Failed, stamps);
        }
    }
}

fn after(stamps: &EntryTimestamps, secs: i32) -> u64 {
    if secs > 0 { stamps.cluster_time.0 + secs as u64 * NANOS_PER_SECOND } else { 0 }
}
