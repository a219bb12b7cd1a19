//! One member's tables and models, driven one command at a time as the apply stage drives them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Monotonic, Term, WallTime};
use quorate_models::staged::StagedResult;
use quorate_models::{
    ApplyCursor, ApplyRejection, ApplyStep, BudgetShare, ChangeFeeds, Command, CommandBudget, CommandResult,
    EntryTimestamps, LeaderStates, ModelId, Models, SLICE_RECORDS_MAX, TABLES, WORK_BUDGET, table_hashes,
    tables_larger_than_memory,
};
use quorate_sim_allocator::{live_bytes, take_peak_bytes};
use quorate_store::{CheckpointMeta, FoldStep, MemberIdentity, Store, StoreConfig, Unpaced};

use crate::cost::{Cost, thread_cpu_time};
use crate::generators::{self, Kind};

pub(crate) const TERM: Term = Term(1);
const IDENTITY: MemberIdentity =
    MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
const FEED_BYTES_MAX: usize = 1 << 20;
/// A command that takes more steps than this is considered to loop forever.
const STEPS_MAX: u32 = 1_000_000;

/// An encoded command, as it appears in the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub kind: Kind,
    pub model: ModelId,
    pub bytes: Bytes,
    /// Whether the leader's timers proposed it. The work budget does not reject such commands.
    pub is_from_leader: bool,
}

impl Proposal {
    /// Encodes a client's command.
    ///
    /// # Panics
    /// Panics unless the encoding decodes to the same command.
    #[must_use]
    pub fn new(command: &Command) -> Self {
        let proposal = generators::encode(command);
        match Command::decode(proposal.model, &proposal.bytes) {
            Ok(decoded) => assert!(decoded == *command, "{} changed in a round trip", proposal.kind),
            Err(error) => panic!("{} does not decode: {error}", proposal.kind),
        }
        proposal
    }
}

/// The times that the next entry carries.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub cluster: ClusterTime,
    pub wall: WallTime,
}

impl Default for Clock {
    fn default() -> Self {
        Self { cluster: ClusterTime(1), wall: WallTime(1_700_000_000_000_000_000) }
    }
}

impl Clock {
    pub fn advance(&mut self, duration: Duration) {
        self.cluster.0 += duration.as_nanos() as u64;
        self.wall.0 += duration.as_nanos() as u64;
    }
}

/// Where a machine's data is when a command needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// The default caches, and a checkpoint whenever the memtable is full.
    Warm,
    /// No body cache, paged rows on disk, and a restart after the first slice of each sliced command.
    Cold,
}

impl Storage {
    fn config(self) -> StoreConfig {
        let warm = StoreConfig { paged: tables_larger_than_memory(), ..StoreConfig::default() };
        match self {
            Self::Warm => warm,
            Self::Cold => StoreConfig { body_cache_bytes: 0, folds_eagerly: true, ..warm },
        }
    }
}

/// The outcome of one command.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    pub kind: Kind,
    /// The size of the command, including the command that it assembled from staged chunks.
    pub command_bytes: u64,
    /// Whether the result is a rejection.
    pub is_rejected: bool,
    /// Whether the command was first rolled back because it needed more than a share of the budget.
    pub has_exceeded_share: bool,
    /// Whether the command changed the hash of a replicated table.
    pub has_changes: bool,
    pub cost: Cost,
}

/// A member that is also the leader.
pub struct Machine {
    disk: Arc<dyn Disk>,
    storage: Storage,
    store: Store,
    models: Models,
    leader: LeaderStates,
    applied: LogIndex,
}

impl Machine {
    #[must_use]
    pub fn new(storage: Storage) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let store =
            Store::create(disk.clone(), storage.config(), IDENTITY, 0).expect("a store can be created");
        let models = Models::open(&store.read(), ChangeFeeds::new(FEED_BYTES_MAX));
        Self { disk, storage, store, models, leader: LeaderStates::default(), applied: LogIndex(0) }
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    #[must_use]
    pub fn next_index(&self) -> LogIndex {
        self.applied.next()
    }

    /// Returns the hashes that members compare.
    #[must_use]
    pub fn hashes(&self) -> Vec<u128> {
        table_hashes(&self.store.read(), |_| true).collect()
    }

    /// Applies a command as the next entry of the log.
    pub fn apply(&mut self, proposal: &Proposal, clock: Clock) -> Applied {
        self.apply_with_share(proposal, BudgetShare::FULL, clock)
    }

    /// Like [`Self::apply`], but first tries the command with `share` of the budget, as a busy client does.
    pub fn apply_with_share(&mut self, proposal: &Proposal, mut share: BudgetShare, clock: Clock) -> Applied {
        self.maintain_store();
        let timestamps = EntryTimestamps {
            index: self.next_index(),
            term: TERM,
            cluster_time: clock.cluster,
            wall_time: clock.wall,
        };
        let (hashes, started) = (self.hashes(), thread_cpu_time());
        let (mut cost, mut current) = (Cost::default(), proposal.clone());
        let (mut command_bytes, mut has_exceeded_share) = (0, false);
        self.store.write().begin_command(timestamps.index);
        let (command, result) = loop {
            let command = Command::decode(current.model, &current.bytes).expect("the command decodes");
            let budget = if current.is_from_leader {
                CommandBudget::new(WORK_BUDGET, current.bytes.len()).never_rejecting()
            } else {
                CommandBudget::with_share(WORK_BUDGET, std::mem::take(&mut share), current.bytes.len())
            };
            let result = self.run_steps(&command, &timestamps, budget, &mut cost);
            if matches!(result, CommandResult::Rejected(ApplyRejection::OverShare)) {
                assert_eq!(self.hashes(), hashes, "a command that exceeded its share changed the tables");
                (cost, has_exceeded_share) = (Cost::default(), true);
                continue;
            }
            command_bytes += current.bytes.len() as u64;
            match result {
                CommandResult::Staged(StagedResult::Assembled(staged)) => {
                    (current.model, current.bytes) = (staged.model, staged.chunks.concat().into());
                }
                result => break (command, result),
            }
        };
        self.applied = timestamps.index;
        self.models.publish(&result);
        let now = Monotonic(clock.cluster.0);
        self.leader.on_command_applied(&command, &result, (TERM, clock.cluster), now);
        self.leader.on_log_applied(&self.store, clock.cluster, now);
        let (is_rejected, live) = (generators::is_rejection(&result), live_bytes());
        drop(result);
        cost.result_bytes = u64::try_from(live - live_bytes()).unwrap_or(0);
        cost.cpu = thread_cpu_time() - started;
        Applied {
            kind: proposal.kind,
            command_bytes,
            is_rejected,
            has_exceeded_share,
            has_changes: self.hashes() != hashes,
            cost,
        }
    }

    fn run_steps(
        &mut self,
        command: &Command,
        timestamps: &EntryTimestamps,
        budget: CommandBudget,
        cost: &mut Cost,
    ) -> CommandResult {
        let mut cursor = ApplyCursor { budget, ..ApplyCursor::default() };
        let mut must_restart = self.storage == Storage::Cold;
        for _ in 0..STEPS_MAX {
            let (live, used) = (live_bytes(), cursor.budget.used());
            take_peak_bytes();
            let step = self.models.apply(&mut self.store.write(), command, timestamps, &mut cursor);
            let heap_bytes = u64::try_from(take_peak_bytes() - live).unwrap_or(0);
            cost.step_heap_bytes_max = cost.step_heap_bytes_max.max(heap_bytes);
            let work = cursor.budget.used().saturating_sub(used);
            cost.step_rows_max = cost.step_rows_max.max(work.rows_read + work.rows_written);
            match step {
                ApplyStep::Done(result) => {
                    cost.work = cost.work.saturating_add(cursor.budget.used());
                    cost.has_overrun |= cursor.budget.has_overrun();
                    return result;
                }
                ApplyStep::More if std::mem::take(&mut must_restart) => {
                    self.restart();
                    cursor.loaded.clear();
                    self.store.write().begin_command(timestamps.index);
                }
                ApplyStep::More => {}
                ApplyStep::NeedBodies(locations) => {
                    assert!(!locations.is_empty(), "a waiting command must name the bodies that it needs");
                    for location in locations {
                        cursor
                            .loaded
                            .insert(location, self.store.load(location).expect("the body is readable"));
                    }
                }
            }
        }
        panic!("the command has not finished after {STEPS_MAX} steps");
    }

    /// Returns the next command that the leader's timers propose at this time.
    pub fn next_due_proposal(&mut self, clock: Clock) -> Option<Proposal> {
        let now = Monotonic(clock.cluster.0);
        let (model, bytes) = self.leader.next_due_command(&self.models, TERM, now, clock.wall)?;
        let command = Command::decode(model, &bytes).expect("the leader's command decodes");
        Some(Proposal { is_from_leader: true, ..Proposal::new(&command) })
    }

    /// Runs one slice of background work, and returns its CPU time. Returns `None` if there is no such work.
    pub fn run_background_work(&mut self) -> Option<Duration> {
        self.maintain_store();
        let started = self.models.has_background_work().then(thread_cpu_time)?;
        self.models.run_background_work(&mut self.store.write(), SLICE_RECORDS_MAX);
        Some(thread_cpu_time() - started)
    }

    /// Does what the store's thread does between commands.
    fn maintain_store(&mut self) {
        if self.store.read().needs_freeze() {
            self.checkpoint();
        }
    }

    fn checkpoint(&mut self) {
        loop {
            let step = self.store.fold_step().expect("pending rows can be folded into leaves");
            if step == FoldStep::More {
                continue;
            }
            let meta = CheckpointMeta { applied_index: self.applied, ..CheckpointMeta::default() };
            let frozen = self.store.write().freeze(meta).expect("no other checkpoint is in progress");
            self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
            if step != FoldStep::Full {
                return;
            }
        }
    }

    /// Writes a checkpoint and opens the store and the models from it.
    ///
    /// # Panics
    /// Panics unless the tables are the same afterwards and match their hashes.
    pub fn restart(&mut self) {
        let hashes = self.hashes();
        self.checkpoint();
        let opened = Store::open(self.disk.clone(), self.storage.config(), IDENTITY, 0);
        self.store = opened.expect("the checkpoint can be opened").0;
        assert_eq!(self.hashes(), hashes, "the tables changed in a restart");
        let tables = self.store.read();
        for table in TABLES.iter().copied().flatten().filter(|table| !table.is_larger_than_memory) {
            assert_eq!(tables.hash(table.id), tables.rehash(table.id), "{table:?} does not match its hash");
        }
        self.models = Models::open(&tables, ChangeFeeds::new(FEED_BYTES_MAX));
        self.leader = LeaderStates::default();
    }
}
