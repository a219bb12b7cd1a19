//! What executors and users ask of the jobs: few processes for few executors, so that they get in each other's way.

use quorate_models::jobs::import::{ImportBatch, ImportItem, ImportedProcess, ImportedObject};
use quorate_models::jobs::{
    JobsAction, AssignAttempt, Command, Executor, ObjectId, Identity, JobSpec, ProcessLimits, Name, Resources, NewCron, Nonce, ObjectNumber,
    ProcessOutcome, Placement, JobsPolicy, WorkflowTemplate, JobsResult, Salt, Schedule, ProcessState, Selection,
};

use crate::rng::Rng;

pub const SERVER: Identity = Identity([1; 32]);
const OWNER: Identity = Identity([2; 32]);
/// Types of executors: several clients have the same.
const TYPES: u64 = 2;
/// Numbers that a client remembers.
const KNOWN_MAX: usize = 12;

/// How much of what clients ask is for the jobs. A seed has none, some or much of it.
#[derive(Clone, Copy, Debug)]
pub struct JobsMix {
    /// Of a thousand requests; 0: the seed has no jobs.
    pub per_mille: u64,
    /// Of a thousand submissions: those that run only so long.
    hurried_per_mille: u64,
    crons: bool,
    /// History, leases and imports.
    upkeep: bool,
    /// Beside those: space, nonces, and older attempts that come again.
    guards: bool,
}

impl JobsMix {
    /// For a client that asks nothing of the jobs.
    #[must_use]
    pub fn none() -> Self {
        Self { per_mille: 0, hurried_per_mille: 0, crons: false, upkeep: false, guards: false }
    }

    /// Drawn from the seed itself, apart from all else: a seed without jobs is what it was before there were any.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x6a6f_6273);
        Self {
            per_mille: *rng.pick(&[0, 0, 300, 700]),
            hurried_per_mille: *rng.pick(&[0, 200, 700]),
            crons: rng.one_in(3),
            upkeep: rng.one_in(3),
            guards: rng.one_in(2),
        }
    }
}

/// Draws what one client asks, which is an executor and submits, too.
pub struct JobsWishes {
    rng: Rng,
    mix: JobsMix,
    own: Identity,
    name: Name,
    kind: Name,
    /// How far it has come in making itself known.
    known: u8,
    attempts: u64,
    /// Asked again until it was answered.
    unanswered: Option<AssignAttempt>,
    runs: Vec<ObjectNumber>,
    seen: Vec<ObjectNumber>,
}

fn name(text: &str) -> Name {
    text.try_into().expect("a short name")
}

fn colony() -> Name {
    name("colony")
}

impl JobsWishes {
    #[must_use]
    pub fn new(seed: u64, client: usize, mix: JobsMix) -> Self {
        let number = u8::try_from(client).unwrap_or(u8::MAX);
        Self {
            rng: Rng::new(seed ^ 0x776f_726b).fork(client as u64),
            mix,
            own: Identity([100_u8.saturating_add(number); 32]),
            name: name(&format!("e{client}")),
            kind: name(&format!("t{}", client as u64 % TYPES)),
            known: 0,
            attempts: u64::from(number) << 32,
            unanswered: None,
            runs: Vec::new(),
            seen: Vec::new(),
        }
    }

    /// What this client asks next, where that is to be about jobs.
    pub fn draw(&mut self) -> Option<Command> {
        if self.mix.per_mille == 0 || self.rng.below(1000) >= self.mix.per_mille {
            return None;
        }
        let by = |by, action| Some(Command { sender: command_by, action });
        match self.known {
            0 => by(SERVER, JobsAction::Bootstrap { salt: Salt([7; 16]) }),
            1 => by(SERVER, JobsAction::AddColony { name: colony(), id: OWNER }),
            2 => {
                let executor = Executor {
                    name: self.name.clone(),
                    id: self.own,
                    kind: self.kind.clone(),
                    ..Executor::default()
                };
                by(OWNER, JobsAction::AddExecutor { colony: colony(), executor, document: Default::default() })
            }
            3 => {
                by(OWNER, JobsAction::SetExecutorApproval { colony: colony(), name: self.name.clone(), approved: true })
            }
            _ if self.mix.upkeep && self.mix.guards && self.rng.one_in(5) => by(self.own, self.guard()),
            _ if self.mix.upkeep && self.rng.one_in(5) => Some(self.upkeep()),
            _ => {
                let action = self.action();
                by(self.own, action)
            }
        }
    }

    fn guard(&mut self) -> JobsAction {
        let attempt = AssignAttempt(u128::from(self.attempts.saturating_sub(self.rng.below(4))).to_be_bytes());
        match self.rng.below(5) {
            0 => JobsAction::SetSpace { bytes_max: *self.rng.pick(&[0, 1, 1]) },
            1 => {
                let (issued, forget_before) = (self.rng.below(8), self.rng.below(4));
                JobsAction::UseNonce(Nonce { issued, digest: [0; 16], attempt, forget_before })
            }
            2 => JobsAction::Unassign { process: self.runs.first().copied().unwrap_or_default(), attempt },
            _ => JobsAction::Assign { colony: colony(), attempt, offer: Resources::default() },
        }
    }

    fn upkeep(&mut self) -> Command {
        let action = match self.rng.below(5) {
            0 => JobsAction::SetPolicy(JobsPolicy {
                backlog_max: *self.rng.pick(&[0, 5, 1000, 1000, 1000]),
                lease_secs: self.rng.below(4) as u32,
                logs_max: 0,
            }),
            1 => JobsAction::MarkWritten { through: self.rng.below(40) },
            2 => return Command { sender: self.own, action: JobsAction::RenewLease },
            // As a server does that has not heard what became of it.
            3 => {
                let attempt = AssignAttempt(u128::from(self.attempts).to_be_bytes());
                return Command {
                    sender: self.own,
                    action: JobsAction::Assign { colony: colony(), attempt, offer: Resources::default() },
                };
            }
            _ => {
                let run = ImportedProcess {
                    job: self.job(),
                    state: *self.rng.pick(&ProcessState::ALL),
                    executor: self.name.clone(),
                    ..ImportedProcess::default()
                };
                let id = Some(ObjectId([self.rng.below(256) as u8; 32]));
                let item = ImportItem { colony: colony(), id, object: ImportedObject::Process(Box::new(run)) };
                JobsAction::Import(ImportBatch {
                    source: Name::default(),
                    after: self.rng.below(3),
                    items: vec![Some(item)],
                })
            }
        };
        Command { sender: SERVER, action }
    }

    fn job(&mut self) -> JobSpec {
        let executor_type = name(&format!("t{}", self.rng.below(TYPES)));
        let hurried = self.rng.below(1000) < self.mix.hurried_per_mille;
        let mut seconds = |most| if hurried { self.rng.between(1, most) as i32 } else { -1 };
        let limits = ProcessLimits { run_secs: seconds(3), wait_secs: seconds(20), retries: seconds(3) };
        let executors = if self.rng.one_in(6) { vec![self.name.clone()] } else { Vec::new() };
        JobSpec {
            spec: "{}".to_owned(),
            placement: Placement { executor_type, ..Placement::default() },
            executors,
            priority: self.rng.below(3) as i32,
            limits,
            ..JobSpec::default()
        }
    }

    /// Each process but the first may wait for one before it.
    fn workflow(&mut self) -> Vec<JobSpec> {
        let count = self.rng.between(1, 5) as usize;
        let parents = |rng: &mut Rng, place: usize| match place {
            0 => Vec::new(),
            _ if rng.one_in(4) => Vec::new(),
            _ => vec![rng.below(place as u64) as u32],
        };
        (0..count).map(|place| JobSpec { parents: parents(&mut self.rng, place), ..self.job() }).collect()
    }

    fn some(&mut self) -> ObjectNumber {
        if self.seen.is_empty() { ObjectNumber(1) } else { *self.rng.pick(&self.seen) }
    }

    fn action(&mut self) -> JobsAction {
        match self.rng.below(100) {
            0..25 => JobsAction::Submit { colony: colony(), job: self.job() },
            25..32 => JobsAction::SubmitGraph { colony: colony(), jobs: self.workflow() },
            32..65 => {
                let attempt = self.unanswered.unwrap_or_else(|| {
                    self.attempts += 1;
                    AssignAttempt(u128::from(self.attempts).to_be_bytes())
                });
                self.unanswered = Some(attempt);
                JobsAction::Assign { colony: colony(), attempt, offer: Resources::default() }
            }
            65..92 => {
                // Now and then one that it does not run, or not any more.
                let own = !self.runs.is_empty() && !self.rng.one_in(10);
                let process = if own {
                    let at = self.rng.below(self.runs.len() as u64) as usize;
                    self.runs.swap_remove(at)
                } else {
                    self.some()
                };
                let outcome = match self.rng.one_in(4) {
                    true => ProcessOutcome::Failure { errors: "[\"broken\"]".to_owned() },
                    false => ProcessOutcome::Success { output: "[1]".to_owned() },
                };
                JobsAction::Close { process, outcome }
            }
            92..95 => JobsAction::Cancel { process: self.some() },
            95..98 => JobsAction::RemoveProcesses(Selection::One(self.some())),
            _ if self.mix.crons => self.cron(),
            _ => JobsAction::Submit { colony: colony(), job: self.job() },
        }
    }

    fn cron(&mut self) -> JobsAction {
        let interval_secs = self.rng.between(5, 30) as u32;
        JobsAction::AddCron(NewCron {
            colony: colony(),
            name: name("cron"),
            schedule: Schedule { interval_secs, ..Schedule::default() },
            next_run_ns: self.rng.between(1, 30) * 1_000_000_000,
            waits_for_previous: self.rng.one_in(2),
            workflow: WorkflowTemplate { spec: String::new(), jobs: self.workflow() },
        })
    }

    /// What was asked last was answered.
    pub fn heard(&mut self, reply: &JobsResult) {
        self.unanswered = None;
        if self.known < 4 {
            self.known += 1;
        }
        match reply {
            JobsResult::Assigned(process) => {
                self.runs.push(*process);
                self.seen.push(*process);
            }
            JobsResult::Stored(number) => self.seen.push(*number),
            _ => {}
        }
        let surplus = self.seen.len().saturating_sub(KNOWN_MAX);
        self.seen.drain(..surplus);
    }
}
