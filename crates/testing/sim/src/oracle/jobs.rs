//! What must hold of the jobs.
//!
//! The log's commands, applied to a plain reference that looks at everything each time, say what every answer must be: which
//! process an executor gets, who may close it, when its time is over, when a workflow goes on and when a cron starts one. So no
//! process is ever with two executors, and no cron runs twice for one time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_models::Stamps;
use quorate_models::jobs::import::{Batch, Thing};
use quorate_models::jobs::{
    Action, Attempt, Command, Denied, Ended, Identity, Job, Limits, Name, NewCron, Number, Outcome, Policy,
    Refusal, Reply, State, What, Which,
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// What one command of the leader ends.
const EXPIRED_MAX: usize = 256;
const FIRST_SWEEP_NANOS: u64 = NANOS_PER_SECOND / 50;
const SWEEP_SECS: i32 = 60;

#[derive(Clone, Debug)]
struct Executor {
    number: Number,
    id: Identity,
    kind: Name,
    approved: bool,
    /// Cluster time at which its lease ends.
    lease: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Process {
    pub state: State,
    /// Who runs it, or did.
    pub executor: Option<Number>,
    pub retries: u32,
    /// The attempt by which it was last assigned.
    attempt: Option<Attempt>,
    graph: Option<Number>,
    parents: Vec<Number>,
    priority_time: i64,
    kind: Name,
    only_for: Vec<Name>,
    /// Wall time.
    started: u64,
    limits: Limits,
    /// Cluster time; 0: none.
    deadline: u64,
}

#[derive(Clone, Debug)]
struct Cron {
    new: NewCron,
    next: u64,
    previous: Option<Number>,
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
    processes: BTreeMap<Number, Process>,
    crons: BTreeMap<Number, Cron>,
    policy: Policy,
    /// All that ever was for the history, and how much of it waits no more.
    history: Vec<Ended>,
    written: usize,
    /// Records of the import that are done with.
    imported: u64,
    /// Clients leave room for all of the history (0), or for none (1).
    space_max: u64,
    /// Cluster times.
    sweeps: BTreeSet<u64>,
    /// By their times.
    nonces: BTreeMap<u64, Attempt>,
    /// Wall time of the command at hand; and when each process and workflow ended.
    now: u64,
    ended: BTreeMap<Number, u64>,
    pub counts: JobsCounts,
}

impl JobsOracle {
    /// The processes that there are.
    #[must_use]
    pub fn processes(&self) -> &BTreeMap<Number, Process> {
        &self.processes
    }

    /// What waits to be written to the history, and the position before it.
    #[must_use]
    pub fn backlog(&self) -> (u64, &[Ended]) {
        (self.written as u64, &self.history[self.written..])
    }

    fn next(&mut self) -> Number {
        self.last = self.last.max(quorate_models::jobs::number_at(quorate_ids::WallTime(self.now)).0);
        self.last += 1;
        Number(self.last)
    }

    pub fn apply(&mut self, command: &Command, stamps: &Stamps) -> Reply {
        self.now = stamps.wall_time.0;
        self.carry_out(command, stamps).unwrap_or_else(Reply::Refused)
    }

    fn carry_out(&mut self, Command { by, action }: &Command, stamps: &Stamps) -> Result<Reply, Refusal> {
        if let Action::Found { .. } = action {
            self.has_owner = true;
            return Ok(Reply::Done);
        }
        if !self.has_owner {
            return Err(Refusal::NoOwner);
        }
        match action {
            Action::AddColony { id, .. } => {
                if self.colony.is_some() {
                    return Err(Refusal::Exists(What::Colony));
                }
                self.colony = Some(*id);
                Ok(Reply::Made(self.next()))
            }
            Action::AddExecutor { executor, .. } => {
                self.owned(*by)?;
                if self.executors.contains_key(&executor.name) {
                    return Err(Refusal::Exists(What::Executor));
                }
                let number = self.next();
                let (id, kind) = (executor.id, executor.kind.clone());
                let executor =
                    (executor.name.clone(), Executor { number, id, kind, approved: false, lease: None });
                self.executors.extend([executor]);
                Ok(Reply::Made(number))
            }
            Action::JudgeExecutor { name, approved, .. } => {
                self.owned(*by)?;
                let executor = self.executors.get_mut(name).ok_or(Refusal::Missing(What::Executor))?;
                executor.approved = *approved;
                Ok(Reply::Done)
            }
            Action::Submit { job, .. } => {
                self.member(*by)?;
                Ok(Reply::Made(self.add(job, None, Vec::new(), stamps)))
            }
            Action::SubmitGraph { jobs, .. } => {
                self.member(*by)?;
                Ok(Reply::Made(self.start(jobs, stamps)))
            }
            Action::Assign { attempt, .. } => {
                let executor = self.member(*by)?;
                Ok(self.assign(&executor, *attempt, stamps))
            }
            Action::Close { process, outcome } => self.close(*by, *process, outcome, stamps),
            Action::Cancel { process: number } => {
                self.member_if_there(*number, *by)?;
                let process = &self.processes[number];
                if process.graph.is_some() {
                    return Err(Refusal::InGraph);
                }
                if process.state.is_closed() {
                    return Err(Refusal::Closed(process.state));
                }
                self.end(*number, State::Cancelled);
                Ok(Reply::Done)
            }
            Action::RemoveProcesses(Which::One(number)) => {
                self.member_if_there(*number, *by)?;
                let process = &self.processes[number];
                if process.graph.is_some() {
                    return Err(Refusal::InGraph);
                }
                if process.state == State::Running {
                    return Err(Refusal::Running);
                }
                self.processes.remove(number);
                Ok(Reply::Done)
            }
            Action::AddCron(new) => {
                self.member(*by)?;
                let number = self.next();
                self.crons.insert(number, Cron { new: new.clone(), next: new.next, previous: None });
                Ok(Reply::Made(number))
            }
            Action::Fire { cron, planned, next } => {
                self.fire(*cron, *planned, *next, stamps);
                Ok(Reply::Done)
            }
            Action::Expire { .. } => {
                self.expire(stamps);
                Ok(Reply::Done)
            }
            other => self.keep_up(*by, other, stamps),
        }
    }

    fn keep_up(&mut self, by: Identity, action: &Action, stamps: &Stamps) -> Result<Reply, Refusal> {
        match action {
            Action::SetPolicy(policy) => {
                self.policy = *policy;
                if policy.backlog_max == 0 {
                    self.written = self.history.len();
                }
            }
            Action::Written { through } => {
                self.written = (*through as usize).clamp(self.written, self.history.len())
            }
            Action::Renew => {
                let is_busy =
                    |executor: &Executor| executor.id == by && !self.run_by(executor.number).is_empty();
                if let Some((name, _)) = self.executors.iter().find(|(_, executor)| is_busy(executor)) {
                    self.renew(&name.clone(), stamps);
                }
            }
            Action::Import(batch) => self.import(batch, stamps)?,
            Action::SetSpace { bytes_max } => {
                if std::mem::replace(&mut self.space_max, *bytes_max) < *bytes_max {
                    self.sweeps.insert(stamps.cluster_time.0 + FIRST_SWEEP_NANOS);
                }
            }
            Action::UseNonce(nonce) => {
                if self.nonces.get(&nonce.issued).is_some_and(|attempt| *attempt != nonce.attempt) {
                    return Err(Refusal::Replayed);
                }
                self.nonces.retain(|issued, _| *issued >= nonce.forget_before);
                self.nonces.insert(nonce.issued, nonce.attempt);
            }
            Action::GiveBack { process, attempt } => {
                let name = self.member_if_there(*process, by)?;
                if self.assigned_by(&self.executors[&name], *attempt) == Some(*process) {
                    let process = self.processes.get_mut(process).expect("it runs");
                    (process.state, process.executor) = (State::Waiting, None);
                    process.deadline = after(stamps, process.limits.wait_secs);
                }
            }
            other => unreachable!("no client of the simulator asks for {other:?}"),
        }
        Ok(Reply::Done)
    }

    fn import(&mut self, batch: &Batch, stamps: &Stamps) -> Result<(), Refusal> {
        if batch.after != 0 && batch.after != self.imported {
            return Err(Refusal::OutOfTurn);
        }
        self.imported = batch.after + batch.items.len() as u64;
        let has_colony = self.colony.is_some();
        for item in batch.items.iter().flatten().filter(|_| has_colony) {
            let Thing::Process(run) = &item.thing else { unreachable!("clients bring processes alone") };
            let number = self.add(&run.job, None, Vec::new(), stamps);
            let executor = self.executors.get(&run.executor).map(|executor| executor.number);
            let process = self.processes.get_mut(&number).expect("it was added");
            process.priority_time += run.times.submitted as i64 - stamps.wall_time.0 as i64;
            process.deadline = match (run.state, executor) {
                (State::Waiting, _) | (State::Running, None) => continue,
                (State::Running, _) => after(stamps, process.limits.run_secs),
                _ => 0,
            };
            (process.state, process.executor, process.started) = (run.state, executor, run.times.started);
        }
        Ok(())
    }

    fn renew(&mut self, name: &Name, stamps: &Stamps) {
        let nanos = u64::from(self.policy.lease_secs) * NANOS_PER_SECOND * 5 / 4;
        self.executors.get_mut(name).expect("it is there").lease =
            (nanos > 0).then_some(stamps.cluster_time.0 + nanos);
    }

    /// In the order in which they were started.
    fn run_by(&self, executor: Number) -> Vec<Number> {
        let mut numbers =
            self.such(|process| process.state == State::Running && process.executor == Some(executor));
        numbers.sort_by_key(|number| self.processes[number].started);
        numbers
    }

    fn such(&self, is: impl Fn(&Process) -> bool) -> Vec<Number> {
        self.processes.iter().filter(|(_, process)| is(process)).map(|(number, _)| *number).collect()
    }

    fn note(&mut self, what: Ended) {
        if let Ended::Process(number) | Ended::Graph(number) = what {
            self.ended.insert(number, self.now);
        }
        if self.policy.backlog_max > 0 {
            self.written +=
                usize::from(self.history.len() - self.written >= self.policy.backlog_max as usize);
            self.history.push(what);
        }
    }

    fn end(&mut self, number: Number, state: State) {
        let process = self.processes.get_mut(&number).expect("it is there");
        (process.state, process.deadline) = (state, 0);
        self.note(Ended::Process(number));
    }

    fn owned(&self, by: Identity) -> Result<(), Refusal> {
        match self.colony {
            None => Err(Denied::NoColony(Name::try_from("colony").expect("short")).into()),
            Some(owner) if owner == by => Ok(()),
            Some(_) => Err(Denied::NotColonyOwner.into()),
        }
    }

    fn member(&self, by: Identity) -> Result<Name, Refusal> {
        let colony = Name::try_from("colony").expect("short");
        if self.colony.is_none() {
            return Err(Denied::NoColony(colony).into());
        }
        match self.executors.iter().find(|(_, executor)| executor.id == by) {
            None => Err(Denied::NotMember(colony).into()),
            Some((_, executor)) if !executor.approved => Err(Denied::NotApproved(by).into()),
            Some((name, _)) => Ok(name.clone()),
        }
    }

    fn member_if_there(&self, process: Number, by: Identity) -> Result<Name, Refusal> {
        if self.processes.contains_key(&process) { self.member(by) } else { Err(Refusal::NoProcess) }
    }

    fn add(&mut self, job: &Job, graph: Option<Number>, parents: Vec<Number>, stamps: &Stamps) -> Number {
        let number = self.next();
        let day = 86_400 * NANOS_PER_SECOND as i64;
        let process = Process {
            state: State::Waiting,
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

    fn start(&mut self, jobs: &[Job], stamps: &Stamps) -> Number {
        let graph = self.next();
        let first = self.last + 1;
        for job in jobs {
            let parents = job.parents.iter().map(|parent| Number(first + u64::from(*parent))).collect();
            self.add(job, Some(graph), parents, stamps);
        }
        graph
    }

    fn is_ready(&self, process: &Process) -> bool {
        let succeeded = |parent: &Number| {
            self.processes.get(parent).is_some_and(|parent| parent.state == State::Successful)
        };
        process.state == State::Waiting && process.parents.iter().all(succeeded)
    }

    fn assigned_by(&self, executor: &Executor, attempt: Attempt) -> Option<Number> {
        let is_it = |number: &Number| self.processes[number].attempt == Some(attempt);
        self.run_by(executor.number).into_iter().find(is_it)
    }

    fn assign(&mut self, name: &Name, attempt: Attempt, stamps: &Stamps) -> Reply {
        let executor = self.executors[name].clone();
        if let Some(process) = self.assigned_by(&executor, attempt) {
            return Reply::Assigned(process);
        }
        self.renew(name, stamps);
        let fits = |process: &Process| {
            self.is_ready(process)
                && process.kind == executor.kind
                && (process.only_for.is_empty() || process.only_for.contains(name))
        };
        let waiting = self.processes.iter().filter(|(_, process)| fits(process));
        let first = waiting.min_by_key(|(number, process)| (process.priority_time, **number));
        let Some(number) = first.map(|(number, _)| *number) else { return Reply::NothingWaits };
        let process = self.processes.get_mut(&number).expect("it was found");
        process.state = State::Running;
        process.attempt = Some(attempt);
        process.started = stamps.wall_time.0;
        process.executor = Some(executor.number);
        process.deadline = after(stamps, process.limits.run_secs);
        self.counts.assigned += 1;
        Reply::Assigned(number)
    }

    fn close(
        &mut self,
        by: Identity,
        number: Number,
        outcome: &Outcome,
        stamps: &Stamps,
    ) -> Result<Reply, Refusal> {
        let name = self.member_if_there(number, by)?;
        let process = &self.processes[&number];
        let executor = process.executor.ok_or(Refusal::NotAssigned)?;
        if executor != self.executors[&name].number {
            return Err(Refusal::NotYours);
        }
        let succeeds = matches!(outcome, Outcome::Success { .. });
        match process.state {
            State::Running => {}
            State::Successful if succeeds => return Ok(Reply::Done),
            state => return Err(Refusal::Closed(state)),
        }
        self.counts.closed += 1;
        self.finish(number, if succeeds { State::Successful } else { State::Failed }, stamps);
        Ok(Reply::Done)
    }

    fn finish(&mut self, number: Number, state: State, stamps: &Stamps) {
        self.end(number, state);
        let graph = self.processes[&number].graph;
        let has_children = self.processes.values().any(|process| process.parents.contains(&number));
        if state == State::Failed && has_children {
            for member in self.such(|process| process.graph == graph && process.state == State::Waiting) {
                self.end(member, State::Failed);
            }
        }
        if let Some(graph) = graph.filter(|graph| self.is_over(*graph)) {
            self.note(Ended::Graph(graph));
            // A cron that waited for it is due at once.
            let waiting = |cron: &&mut Cron| cron.previous == Some(graph) && cron.next == 0;
            self.crons.values_mut().filter(waiting).for_each(|cron| cron.next = stamps.wall_time.0);
        }
    }

    fn is_over(&self, graph: Number) -> bool {
        let mut members = self.processes.values().filter(|process| process.graph == Some(graph));
        members.all(|process| process.state.is_closed())
    }

    fn fire(&mut self, number: Number, planned: u64, next: u64, stamps: &Stamps) {
        let Some(cron) = self.crons.get(&number).filter(|cron| cron.next == planned).cloned() else { return };
        let waits = cron.new.waits_for_previous && cron.previous.is_some_and(|graph| !self.is_over(graph));
        let (next, previous) = if waits {
            (0, cron.previous)
        } else {
            self.counts.started_by_crons += 1;
            (next, Some(self.start(&cron.new.starts.jobs, stamps)))
        };
        self.crons.insert(number, Cron { next, previous, ..cron });
    }

    fn expire(&mut self, stamps: &Stamps) {
        for _ in 0..EXPIRED_MAX {
            let timed = self.processes.iter().filter(|(_, process)| process.deadline != 0);
            let processes = timed.map(|(number, process)| (process.deadline, Due::Process, *number));
            let leases = self
                .executors
                .values()
                .filter_map(|executor| Some((executor.lease?, Due::Lease, executor.number)));
            let sweeps = self.sweeps.iter().map(|time| (*time, Due::Sweep, Number(0)));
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
    fn sweep(&mut self, planned: u64, stamps: &Stamps) {
        self.sweeps.remove(&planned);
        if self.space_max == 0 {
            return;
        }
        self.sweeps.insert(after(stamps, SWEEP_SECS));
        let unwritten = match self.history.get(self.written) {
            Some(Ended::Process(number) | Ended::Graph(number)) => self.ended[number],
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

    fn run_out(&mut self, number: Number, stamps: &Stamps) {
        self.counts.ran_out += 1;
        let process = self.processes.get_mut(&number).expect("it was found");
        let may_retry = process.limits.retries < 0 || process.retries < process.limits.retries as u32;
        if process.state == State::Running && may_retry {
            process.state = State::Waiting;
            process.executor = None;
            process.retries += 1;
            process.deadline = after(stamps, process.limits.wait_secs);
        } else {
            self.finish(number, State::Failed, stamps);
        }
    }
}

fn after(stamps: &Stamps, secs: i32) -> u64 {
    if secs > 0 { stamps.cluster_time.0 + secs as u64 * NANOS_PER_SECOND } else { 0 }
}
