//! One member's tables and jobs, driven command by command.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{
    ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Monotonic, RequestOrigin, Term, WallTime,
};
use quorate_models::jobs::{
    self, Action, Command, Event, Identity, Job, Jobs, Limits, Name, Needs, Number, Placement, Process,
    Reply, Salt, State, Timer,
};
use quorate_models::{Cursor, Leader as _, Model as _, Stamps, Step};
use quorate_store::{CheckpointMeta, Store, StoreConfig, Unpaced};

const IDENTITY: quorate_store::MemberIdentity =
    quorate_store::MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };

pub const SERVER: Identity = Identity([1; 32]);
pub const OWNER: Identity = Identity([2; 32]);
pub const USER: Identity = Identity([3; 32]);
pub const COLONY: &str = "mine";

pub struct Machine {
    pub store: Store,
    pub jobs: Jobs,
    pub log_index: u64,
    pub seconds: u64,
    /// The leader's, which proposes what it finds due.
    timer: Timer,
    feed: jobs::Feed,
}

pub fn name(text: &str) -> Name {
    text.try_into().expect("a short name")
}

/// Who signs as executor number `which`.
pub fn executor(which: u8) -> Identity {
    Identity([100 + which; 32])
}

pub fn job(executor_type: &str) -> Job {
    let placement =
        Placement { executor_type: name(executor_type), function: name("f"), ..Placement::default() };
    let limits = Limits { wait_secs: -1, run_secs: -1, retries: -1 };
    Job { spec: "{}".to_owned(), placement, limits, ..Job::default() }
}

impl Machine {
    /// A cluster with a colony, a user, and executors e0, e1, … of the type `worker`.
    pub fn new(executors: u8) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        // Bodies leave memory with each checkpoint.
        let config = StoreConfig { body_cache_bytes: 0, ..StoreConfig::default() };
        let store = Store::create(disk, config, IDENTITY, 0).expect("a store");
        let jobs = Jobs::open(&store.read());
        let feed = Jobs::feed(1 << 20);
        let mut machine = Self { store, jobs, log_index: 0, seconds: 0, timer: Timer::default(), feed };
        machine.done(SERVER, Action::Found { salt: Salt([9; 16]) });
        machine.made(SERVER, Action::AddColony { name: name(COLONY), id: OWNER });
        let user = jobs::User { name: name("u"), id: USER, ..jobs::User::default() };
        machine.made(OWNER, Action::AddUser { colony: name(COLONY), user, document: Default::default() });
        for which in 0..executors {
            machine.add_executor(&format!("e{which}"), executor(which), "worker");
        }
        machine
    }

    pub fn add_executor(&mut self, called: &str, id: Identity, kind: &str) {
        let executor =
            jobs::Executor { name: name(called), id, kind: name(kind), ..jobs::Executor::default() };
        let colony = name(COLONY);
        self.made(
            OWNER,
            Action::AddExecutor { colony: colony.clone(), executor, document: Default::default() },
        );
        self.done(OWNER, Action::JudgeExecutor { colony, name: name(called), approved: true });
    }

    fn stamps(&self) -> Stamps {
        Stamps {
            index: LogIndex(self.log_index),
            term: Term(1),
            cluster_time: ClusterTime(self.seconds * 1_000_000_000 + self.log_index),
            wall_time: WallTime((1_700_000_000 + self.seconds) * 1_000_000_000 + self.log_index),
        }
    }

    pub fn apply(&mut self, by: Identity, action: Action) -> Reply {
        let command = Box::new(Command { by, action });
        let encoded = jobs::encode(&command);
        assert_eq!(jobs::decode(&encoded).as_ref(), Ok(&*command), "a command comes back from its bytes");
        self.log_index += 1;
        let stamps = self.stamps();
        let mut cursor = Cursor::default();
        self.store.write().begin(stamps.index);
        let reply = loop {
            let step = self.jobs.apply(&mut self.store.write(), &command, &stamps, &mut cursor);
            match step {
                Step::Done(reply) => break reply,
                Step::More => {}
                Step::Need(bodies) => {
                    assert!(!bodies.is_empty(), "a need names bodies");
                    for at in bodies {
                        cursor.loaded.insert(at, self.store.load(at).expect("a body"));
                    }
                }
            }
        };
        self.jobs.publish(&reply, &self.feed);
        let now = Monotonic(stamps.cluster_time.0);
        self.timer.applied(&self.store, stamps.cluster_time, now);
        self.timer.saw(&command, &reply, (Term(1), stamps.cluster_time), now, &mut Vec::<(RequestOrigin, _)>::new());
        reply
    }

    pub fn done(&mut self, by: Identity, action: Action) {
        assert_eq!(self.apply(by, action), Reply::Done);
    }

    pub fn made(&mut self, by: Identity, action: Action) -> Number {
        match self.apply(by, action) {
            Reply::Made(number) => number,
            other => panic!("{other:?}"),
        }
    }

    pub fn submit(&mut self, job: Job) -> Number {
        self.made(USER, Action::Submit { colony: name(COLONY), job })
    }

    /// Time passes, and the leader does what is due.
    pub fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.seconds += 1;
            let stamps = self.stamps();
            let now = Monotonic(stamps.cluster_time.0);
            while let Some(command) = self.timer.due(&self.jobs, Term(1), now, stamps.wall_time) {
                let command = jobs::decode(&command).expect("the leader's own");
                self.apply(command.by, command.action);
            }
        }
    }

    /// The executor asks for work; each try is another.
    pub fn assign(&mut self, which: u8) -> Option<Number> {
        let attempt = jobs::Attempt(u128::from(self.log_index).to_be_bytes());
        let offer = Needs::default();
        match self.apply(executor(which), Action::Assign { colony: name(COLONY), attempt, offer }) {
            Reply::Assigned(number) => Some(number),
            Reply::NothingWaits => None,
            other => panic!("{other:?}"),
        }
    }

    pub fn succeed(&mut self, which: u8, process: Number, out: &str) {
        let outcome = jobs::Outcome::Success { out: out.to_owned() };
        self.done(executor(which), Action::Close { process, outcome });
    }

    pub fn fail(&mut self, which: u8, process: Number) {
        let outcome = jobs::Outcome::Failure { errors: "[\"broken\"]".to_owned() };
        self.done(executor(which), Action::Close { process, outcome });
    }

    pub fn process(&self, number: Number) -> Process {
        jobs::process_of(&self.store.read(), number).expect("it is there")
    }

    pub fn state(&self, number: Number) -> State {
        self.process(number).state
    }

    pub fn events(&self, from: u64) -> Vec<Arc<Event>> {
        self.feed.since(from, usize::MAX).expect("not too old")
    }

    pub fn next_event(&self) -> u64 {
        self.feed.next()
    }

    /// Bodies leave memory.
    pub fn checkpoint(&mut self) {
        let meta = CheckpointMeta { applied_index: LogIndex(self.log_index), ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no front is frozen yet");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("a checkpoint");
    }

    /// Rows in all tables but that of the cluster itself.
    pub fn rows(&self) -> u64 {
        let tables = self.store.read();
        let others = Jobs::TABLES.iter().filter(|table| table.id != jobs::tables::JOBS_META);
        others.map(|table| tables.len(table.id)).sum()
    }

    /// Bytes of bodies that something still needs.
    pub fn live_bytes(&self) -> u64 {
        self.store.read().record_bytes().1
    }
}
