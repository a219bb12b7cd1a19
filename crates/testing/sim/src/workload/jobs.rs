//! The workload for the jobs model. It uses few processes and few executors, so that their requests conflict.

use quorate_models::jobs::import::{ImportBatch, ImportItem, ImportedObject, ImportedProcess};
use quorate_models::jobs::{
    AssignAttempt, Command, Executor, Identity, JobSpec, JobsAction, JobsPolicy, JobsResult, Name, NewCron,
    Nonce, ObjectId, ObjectNumber, Placement, ProcessLimits, ProcessOutcome, ProcessState, Resources, Salt,
    Schedule, Selection, WorkflowTemplate,
};

use crate::rng::Rng;

pub const SERVER: Identity = Identity([1; 32]);
const OWNER: Identity = Identity([2; 32]);
/// The number of executor types. Several clients share each type.
const TYPES: u64 = 2;
/// The number of process numbers that a client remembers.
const KNOWN_PROCESSES_MAX: usize = 12;

/// The share and composition of jobs requests in a seed's workload.
#[derive(Clone, Copy, Debug)]
pub struct JobsMix {
    /// The number of jobs requests per thousand requests. 0 means that the seed does not use jobs.
    pub per_mille: u64,
    /// The number of submissions per thousand that have time limits.
    time_limited_per_mille: u64,
    crons: bool,
    /// Whether the workload includes history, lease and import commands.
    maintenance: bool,
    /// Whether it also includes space limits, nonces and replays of older attempts.
    guards: bool,
}

impl JobsMix {
    /// Returns a mix without jobs requests.
    #[must_use]
    pub fn none() -> Self {
        Self { per_mille: 0, time_limited_per_mille: 0, crons: false, maintenance: false, guards: false }
    }

    /// Derives the mix from the seed with a separate random stream, so that seeds without jobs are
    /// unaffected.
    #[must_use]
    pub fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x6a6f_6273);
        Self {
            per_mille: *rng.pick(&[0, 0, 300, 700]),
            time_limited_per_mille: *rng.pick(&[0, 200, 700]),
            crons: rng.one_in(3),
            maintenance: rng.one_in(3),
            guards: rng.one_in(2),
        }
    }
}

/// Generates the jobs requests of one client, which both submits and executes processes.
pub struct JobsWorkload {
    rng: Rng,
    mix: JobsMix,
    identity: Identity,
    name: Name,
    kind: Name,
    /// The number of registration steps that the client has completed.
    registration_step: u8,
    attempts: u64,
    /// The assignment attempt that is retried until it receives a response.
    pending_attempt: Option<AssignAttempt>,
    running_processes: Vec<ObjectNumber>,
    known_processes: Vec<ObjectNumber>,
}

fn name(text: &str) -> Name {
    text.try_into().expect("the name is valid")
}

fn colony() -> Name {
    name("colony")
}

impl JobsWorkload {
    #[must_use]
    pub fn new(seed: u64, client: usize, mix: JobsMix) -> Self {
        let number = u8::try_from(client).unwrap_or(u8::MAX);
        Self {
            rng: Rng::new(seed ^ 0x776f_726b).fork(client as u64),
            mix,
            identity: Identity([100_u8.saturating_add(number); 32]),
            name: name(&format!("e{client}")),
            kind: name(&format!("t{}", client as u64 % TYPES)),
            registration_step: 0,
            attempts: u64::from(number) << 32,
            pending_attempt: None,
            running_processes: Vec::new(),
            known_processes: Vec::new(),
        }
    }

    /// Returns the client's next command, if its next request is for the jobs model.
    pub fn next_command(&mut self) -> Option<Command> {
        if self.mix.per_mille == 0 || self.rng.below(1000) >= self.mix.per_mille {
            return None;
        }
        let command_by = |sender, action| Some(Command { sender, action });
        match self.registration_step {
            0 => command_by(SERVER, JobsAction::Bootstrap { salt: Salt([7; 16]) }),
            1 => command_by(SERVER, JobsAction::AddColony { name: colony(), id: OWNER }),
            2 => {
                let executor = Executor {
                    name: self.name.clone(),
                    id: self.identity,
                    kind: self.kind.clone(),
                    ..Executor::default()
                };
                command_by(
                    OWNER,
                    JobsAction::AddExecutor { colony: colony(), executor, document: Default::default() },
                )
            }
            3 => command_by(
                OWNER,
                JobsAction::SetExecutorApproval { colony: colony(), name: self.name.clone(), approved: true },
            ),
            _ if self.mix.maintenance && self.mix.guards && self.rng.one_in(5) => {
                command_by(self.identity, self.guard_action())
            }
            _ if self.mix.maintenance && self.rng.one_in(5) => Some(self.maintenance_command()),
            _ => {
                let action = self.action();
                command_by(self.identity, action)
            }
        }
    }

    fn guard_action(&mut self) -> JobsAction {
        let attempt =
            AssignAttempt(u128::from(self.attempts.saturating_sub(self.rng.below(4))).to_be_bytes());
        match self.rng.below(5) {
            0 => JobsAction::SetSpace { bytes_max: *self.rng.pick(&[0, 1, 1]) },
            1 => {
                let (issued, forget_before) = (self.rng.below(8), self.rng.below(4));
                JobsAction::UseNonce(Nonce { issued, digest: [0; 16], attempt, forget_before })
            }
            2 => JobsAction::Unassign {
                process: self.running_processes.first().copied().unwrap_or_default(),
                attempt,
            },
            _ => JobsAction::Assign { colony: colony(), attempt, offer: Resources::default() },
        }
    }

    fn maintenance_command(&mut self) -> Command {
        let action = match self.rng.below(5) {
            0 => JobsAction::SetPolicy(JobsPolicy {
                backlog_max: *self.rng.pick(&[0, 5, 1000, 1000, 1000]),
                lease_secs: self.rng.below(4) as u32,
                logs_max: 0,
            }),
            1 => JobsAction::MarkWritten { through: self.rng.below(40) },
            2 => return Command { sender: self.identity, action: JobsAction::RenewLease },
            // Repeat the last attempt, as a server does that has not received its result.
            3 => {
                let attempt = AssignAttempt(u128::from(self.attempts).to_be_bytes());
                return Command {
                    sender: self.identity,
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
                let item =
                    ImportItem { colony: colony(), id, object: ImportedObject::Process(Box::new(run)) };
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
        let is_time_limited = self.rng.below(1000) < self.mix.time_limited_per_mille;
        let mut seconds = |max| if is_time_limited { self.rng.between(1, max) as i32 } else { -1 };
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

    /// Generates a workflow in which each process except the first may depend on an earlier one.
    fn workflow(&mut self) -> Vec<JobSpec> {
        let count = self.rng.between(1, 5) as usize;
        let parents = |rng: &mut Rng, index: usize| match index {
            0 => Vec::new(),
            _ if rng.one_in(4) => Vec::new(),
            _ => vec![rng.below(index as u64) as u32],
        };
        (0..count).map(|index| JobSpec { parents: parents(&mut self.rng, index), ..self.job() }).collect()
    }

    fn random_process(&mut self) -> ObjectNumber {
        if self.known_processes.is_empty() { ObjectNumber(1) } else { *self.rng.pick(&self.known_processes) }
    }

    fn action(&mut self) -> JobsAction {
        match self.rng.below(100) {
            0..25 => JobsAction::Submit { colony: colony(), job: self.job() },
            25..32 => JobsAction::SubmitGraph { colony: colony(), jobs: self.workflow() },
            32..65 => {
                let attempt = self.pending_attempt.unwrap_or_else(|| {
                    self.attempts += 1;
                    AssignAttempt(u128::from(self.attempts).to_be_bytes())
                });
                self.pending_attempt = Some(attempt);
                JobsAction::Assign { colony: colony(), attempt, offer: Resources::default() }
            }
            65..92 => {
                // Occasionally close a process that this executor does not run, or no longer runs.
                let is_own = !self.running_processes.is_empty() && !self.rng.one_in(10);
                let process = if is_own {
                    let at = self.rng.below(self.running_processes.len() as u64) as usize;
                    self.running_processes.swap_remove(at)
                } else {
                    self.random_process()
                };
                let outcome = match self.rng.one_in(4) {
                    true => ProcessOutcome::Failure { errors: "[\"broken\"]".to_owned() },
                    false => ProcessOutcome::Success { output: "[1]".to_owned() },
                };
                JobsAction::Close { process, outcome }
            }
            92..95 => JobsAction::Cancel { process: self.random_process() },
            95..98 => JobsAction::RemoveProcesses(Selection::One(self.random_process())),
            _ if self.mix.crons => self.cron(),
            _ => JobsAction::Submit { colony: colony(), job: self.job() },
        }
    }

    fn cron(&mut self) -> JobsAction {
        let interval_secs = self.rng.between(5, 30) as u32;
        JobsAction::AddCron(NewCron {
            colony: colony(),
            name: name(&format!("cron{interval_secs}")),
            schedule: Schedule { interval_secs, ..Schedule::default() },
            next_run_ns: self.rng.between(1, 30) * 1_000_000_000,
            waits_for_previous: self.rng.one_in(2),
            workflow: WorkflowTemplate { spec: String::new(), jobs: self.workflow() },
        })
    }

    /// Handles the result of the last command.
    pub fn on_result(&mut self, reply: &JobsResult) {
        self.pending_attempt = None;
        if self.registration_step < 4 {
            self.registration_step += 1;
        }
        match reply {
            JobsResult::Assigned(process) => {
                self.running_processes.push(*process);
                self.known_processes.push(*process);
            }
            JobsResult::Stored(number) => self.known_processes.push(*number),
            _ => {}
        }
        let surplus = self.known_processes.len().saturating_sub(KNOWN_PROCESSES_MAX);
        self.known_processes.drain(..surplus);
    }
}
