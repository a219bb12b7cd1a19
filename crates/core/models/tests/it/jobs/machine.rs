//! A test state machine: one member's tables and jobs model, driven one command at a time.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{
    ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Monotonic, RequestOrigin, Term, WallTime,
};
use quorate_models::jobs::{
    self, Command, Identity, JobSpec, Jobs, JobsAction, JobsEvent, JobsResult, JobsTimer, Name, ObjectNumber,
    Placement, Process, ProcessLimits, ProcessState, Resources, Salt,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, LeaderState as _, Model as _};
use quorate_store::{CheckpointMeta, Store, StoreConfig, Unpaced};

const IDENTITY: quorate_store::MemberIdentity =
    quorate_store::MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };

pub const SERVER: Identity = Identity([1; 32]);
pub const OWNER: Identity = Identity([2; 32]);
pub const USER: Identity = Identity([3; 32]);
pub const COLONY: &str = "mine";

pub struct JobsMachine {
    pub store: Store,
    pub jobs: Jobs,
    pub log_index: u64,
    pub seconds: u64,
    /// Time that has passed in addition to `seconds`.
    millis: u64,
    /// The leader's timer, which proposes commands when they are due.
    timer: JobsTimer,
    feed: jobs::Feed,
}

pub fn name(text: &str) -> Name {
    text.try_into().expect("the name is short enough")
}

/// Returns the identity of the executor with this index.
pub fn executor(index: u8) -> Identity {
    Identity([100 + index; 32])
}

pub fn job(executor_type: &str) -> JobSpec {
    let placement =
        Placement { executor_type: name(executor_type), function: name("f"), ..Placement::default() };
    let limits = ProcessLimits { wait_secs: -1, run_secs: -1, retries: -1 };
    JobSpec { spec: "{}".to_owned(), placement, limits, ..JobSpec::default() }
}

impl JobsMachine {
    /// Creates a cluster with a colony, a user, and executors e0, e1, … of type `worker`.
    pub fn new(executors: u8) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        // Without a cache, each checkpoint evicts all bodies from memory.
        let config = StoreConfig { body_cache_bytes: 0, ..StoreConfig::default() };
        let store = Store::create(disk, config, IDENTITY, 0).expect("the store can be created");
        let jobs = Jobs::open(&store.read());
        let feed = Jobs::new_feed(1 << 20);
        let mut machine =
            Self { store, jobs, log_index: 0, seconds: 0, millis: 0, timer: JobsTimer::default(), feed };
        machine.apply_ok(SERVER, JobsAction::Bootstrap { salt: Salt([9; 16]) });
        machine.apply_stored(SERVER, JobsAction::AddColony { name: name(COLONY), id: OWNER });
        let user = jobs::User { name: name("u"), id: USER, ..jobs::User::default() };
        machine.apply_stored(
            OWNER,
            JobsAction::AddUser { colony: name(COLONY), user, document: Default::default() },
        );
        for index in 0..executors {
            machine.add_executor(&format!("e{index}"), executor(index), "worker");
        }
        machine
    }

    pub fn add_executor(&mut self, executor_name: &str, id: Identity, kind: &str) {
        let executor =
            jobs::Executor { name: name(executor_name), id, kind: name(kind), ..jobs::Executor::default() };
        let colony = name(COLONY);
        self.apply_stored(
            OWNER,
            JobsAction::AddExecutor { colony: colony.clone(), executor, document: Default::default() },
        );
        self.apply_ok(
            OWNER,
            JobsAction::SetExecutorApproval { colony, name: name(executor_name), approved: true },
        );
    }

    fn timestamps(&self) -> EntryTimestamps {
        EntryTimestamps {
            index: LogIndex(self.log_index),
            term: Term(1),
            cluster_time: ClusterTime(
                self.seconds * 1_000_000_000 + self.millis * 1_000_000 + self.log_index,
            ),
            wall_time: WallTime(
                (1_700_000_000 + self.seconds) * 1_000_000_000 + self.millis * 1_000_000 + self.log_index,
            ),
        }
    }

    pub fn apply(&mut self, sender: Identity, action: JobsAction) -> JobsResult {
        let command = Box::new(Command { sender, action });
        let encoded = jobs::encode(&command);
        assert_eq!(
            jobs::decode(&encoded).as_ref(),
            Ok(&*command),
            "a command must round-trip through its encoding"
        );
        self.log_index += 1;
        let timestamps = self.timestamps();
        let mut cursor = ApplyCursor::default();
        self.store.write().begin_command(timestamps.index);
        let result = loop {
            let step = self.jobs.apply(&mut self.store.write(), &command, &timestamps, &mut cursor);
            match step {
                ApplyStep::Done(result) => break result,
                ApplyStep::More => {}
                ApplyStep::NeedBodies(bodies) => {
                    assert!(!bodies.is_empty(), "a request for bodies must not be empty");
                    for location in bodies {
                        cursor
                            .loaded
                            .insert(location, self.store.load(location).expect("the body is readable"));
                    }
                }
            }
        };
        self.jobs.publish(&result, &self.feed);
        let now = Monotonic(timestamps.cluster_time.0);
        self.timer.on_log_applied(&self.store, timestamps.cluster_time, now);
        self.timer.on_command_applied(
            &command,
            &result,
            (Term(1), timestamps.cluster_time),
            now,
            &mut Vec::<(RequestOrigin, _)>::new(),
        );
        result
    }

    pub fn apply_ok(&mut self, sender: Identity, action: JobsAction) {
        assert_eq!(self.apply(sender, action), JobsResult::Done);
    }

    pub fn apply_stored(&mut self, sender: Identity, action: JobsAction) -> ObjectNumber {
        match self.apply(sender, action) {
            JobsResult::Stored(number) => number,
            other => panic!("{other:?}"),
        }
    }

    pub fn submit(&mut self, job: JobSpec) -> ObjectNumber {
        self.apply_stored(USER, JobsAction::Submit { colony: name(COLONY), job })
    }

    /// Advances time and applies the commands that the leader proposes.
    pub fn advance_secs(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.seconds += 1;
            self.run_timer();
        }
    }

    /// Advances time like [`Self::advance_secs`], but in steps that are shorter than the timer's pauses.
    pub fn advance_millis(&mut self, millis: u64) {
        for _ in 0..millis {
            self.millis += 1;
            self.run_timer();
        }
    }

    fn run_timer(&mut self) {
        let timestamps = self.timestamps();
        let now = Monotonic(timestamps.cluster_time.0);
        while let Some(command) = self.timer.next_due_command(&self.jobs, Term(1), now, timestamps.wall_time)
        {
            let command = jobs::decode(&command).expect("the leader's command decodes");
            self.apply(command.sender, command.action);
        }
    }

    /// Lets time pass until the leader has finished all stored tasks.
    pub fn finish_tasks(&mut self) {
        let deadline = self.seconds + 1000;
        while self.has_tasks() {
            assert!(self.seconds < deadline, "the tasks must finish");
            self.advance_secs(1);
        }
    }

    pub fn has_tasks(&self) -> bool {
        self.store.read().len(jobs::tables::JOBS_TASKS) > 0
    }

    /// Discards everything that is not in the tables, as a restart or a change of leader does.
    pub fn restart(&mut self) {
        self.jobs = Jobs::open(&self.store.read());
        self.timer = JobsTimer::default();
        let time = self.timestamps().cluster_time;
        self.timer.on_log_applied(&self.store, time, Monotonic(time.0));
    }

    /// Requests work for an executor, with a new attempt each time.
    pub fn assign(&mut self, index: u8) -> Option<ObjectNumber> {
        let attempt = jobs::AssignAttempt(u128::from(self.log_index).to_be_bytes());
        let offer = Resources::default();
        match self.apply(executor(index), JobsAction::Assign { colony: name(COLONY), attempt, offer }) {
            JobsResult::Assigned(number) => Some(number),
            JobsResult::NoWork => None,
            other => panic!("{other:?}"),
        }
    }

    pub fn succeed(&mut self, index: u8, process: ObjectNumber, output: &str) {
        let outcome = jobs::ProcessOutcome::Success { output: output.to_owned() };
        self.apply_ok(executor(index), JobsAction::Close { process, outcome });
    }

    pub fn fail(&mut self, index: u8, process: ObjectNumber) {
        let outcome = jobs::ProcessOutcome::Failure { errors: "[\"broken\"]".to_owned() };
        self.apply_ok(executor(index), JobsAction::Close { process, outcome });
    }

    pub fn process(&self, number: ObjectNumber) -> Process {
        jobs::get_process(&self.store.read(), number).expect("the process exists")
    }

    pub fn state(&self, number: ObjectNumber) -> ProcessState {
        self.process(number).state
    }

    pub fn events(&self, from: u64) -> Vec<Arc<JobsEvent>> {
        self.feed.since(from, usize::MAX).expect("the events are still buffered")
    }

    pub fn next_event(&self) -> u64 {
        self.feed.next()
    }

    /// Writes a checkpoint, which evicts bodies from memory.
    pub fn checkpoint(&mut self) {
        let meta = CheckpointMeta { applied_index: LogIndex(self.log_index), ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen yet");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    /// Returns the number of rows in all tables except `JOBS_META`.
    pub fn rows(&self) -> u64 {
        let tables = self.store.read();
        let others = Jobs::TABLES.iter().filter(|table| table.id != jobs::tables::JOBS_META);
        others.map(|table| tables.len(table.id)).sum()
    }

    /// Returns the total size of the live bodies.
    pub fn live_bytes(&self) -> u64 {
        self.store.read().record_bytes().1
    }
}
