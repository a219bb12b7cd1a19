//! A test state machine: one member's tables and keys model, driven one command at a time.

use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::MemoryDisk;
use quorate_ids::{ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Revision, Term, WallTime};
use quorate_models::accounts::{AuthCheck, users_state};
use quorate_models::keys::watch::RevisionEvents;
use quorate_models::keys::{
    self, Command, DeleteRange, Keys, KeysResult, Put, RangeEnd, RangeQuery, RangeResult,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, Model as _};
use quorate_store::{CheckpointMeta, MemberIdentity, RewriteStep, Store, StoreConfig, Unpaced};

pub struct KeysMachine {
    pub store: Store,
    pub keys: Keys,
    pub index: u64,
    pub term: u64,
    pub events: Vec<Arc<RevisionEvents>>,
    /// The number of slices that the last command took.
    pub slices: usize,
    /// The total number of bodies that commands had to load.
    pub loaded: usize,
}

impl KeysMachine {
    pub fn new() -> Self {
        Self::with_store(Store::in_memory())
    }

    /// Creates a state machine whose bodies are evicted from memory at each checkpoint.
    pub fn cold() -> Self {
        // While there is little data, segments end at a quarter of this size.
        let config =
            StoreConfig { body_cache_bytes: 0, segment_bytes_max: 64 << 10, ..StoreConfig::default() };
        let identity =
            MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
        Self::with_store(
            Store::create(Arc::new(MemoryDisk::new()), config, identity, 0)
                .expect("the store can be created"),
        )
    }

    pub fn checkpoint(&mut self) {
        let meta = CheckpointMeta { applied_index: LogIndex(self.index), ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen yet");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    /// Moves the live records out of mostly dead segments, and deletes those segments.
    pub fn rewrite(&mut self) {
        for _ in 0..20 {
            match self.store.rewrite_step(8 << 10).expect("the rewrite step succeeds") {
                RewriteStep::Idle => break,
                RewriteStep::Corrupt { .. } => panic!("unexpected corruption"),
                RewriteStep::Full | RewriteStep::More | RewriteStep::Vacated { .. } => self.checkpoint(),
            }
        }
        self.store.collect_garbage().expect("garbage collection succeeds");
    }

    fn with_store(store: Store) -> Self {
        let keys = Keys::open(&store.read());
        Self { store, keys, index: 0, term: 1, events: Vec::new(), slices: 0, loaded: 0 }
    }

    pub fn apply(&mut self, command: &Command) -> KeysResult {
        self.apply_with(command, &mut |_, _| {})
    }

    /// Applies a command, calling `between` between its slices.
    pub fn apply_with(
        &mut self,
        command: &Command,
        between: &mut dyn FnMut(&Store, &mut Keys),
    ) -> KeysResult {
        self.apply_only(command, between).complete(&self.store).expect("the result is readable")
    }

    /// Like [`Self::apply_with`], but leaves a deferred result unread.
    pub fn apply_only(
        &mut self,
        command: &Command,
        between: &mut dyn FnMut(&Store, &mut Keys),
    ) -> KeysResult {
        let encoded = keys::encode(command);
        assert_eq!(
            keys::decode(&encoded).as_ref(),
            Ok(command),
            "a command must round-trip through its encoding"
        );
        self.index += 1;
        let timestamps = EntryTimestamps {
            index: LogIndex(self.index),
            term: Term(self.term),
            cluster_time: ClusterTime(self.index * 1000),
            wall_time: WallTime(0),
        };
        let mut cursor = ApplyCursor::default();
        self.store.write().begin_command(timestamps.index);
        self.slices = 0;
        // The same auth revision check that the apply stage performs for all models.
        let auth_check = AuthCheck::from_state(&users_state(&self.store.read()));
        if auth_check.rejects(Keys::authorized_at(command)) {
            return self.keys.stale_auth_result(auth_check.revision);
        }
        let result = loop {
            let step = self.keys.apply(&mut self.store.write(), command, &timestamps, &mut cursor);
            self.slices += 1;
            match step {
                ApplyStep::Done(result) => break result,
                ApplyStep::More => between(&self.store, &mut self.keys),
                ApplyStep::NeedBodies(bodies) => {
                    assert!(!bodies.is_empty(), "a request for bodies must not be empty");
                    self.loaded += bodies.len();
                    for location in bodies {
                        cursor
                            .loaded
                            .insert(location, self.store.load(location).expect("the body is readable"));
                    }
                }
            }
        };
        self.events.extend(self.keys.take_events());
        result
    }

    pub fn range(&self, query: &RangeQuery) -> RangeResult {
        keys::range(&self.store, query).expect("the range is readable")
    }

    pub fn put(&mut self, key: &str, value: &str) -> KeysResult {
        self.apply(&Command::Put(put(key, value)))
    }

    pub fn delete(&mut self, key: &str, end: RangeEnd) -> KeysResult {
        self.apply(&Command::DeleteRange(DeleteRange { key: bytes(key), end, prev_kv: true }))
    }

    pub fn compact_fully(&mut self) {
        while self.keys.compact_step(&mut self.store.write(), 3) {}
    }

    pub fn hashes(&self) -> Vec<u128> {
        let tables = self.store.read();
        let compared = Keys::TABLES.iter().filter(|table| table.compared);
        compared.map(|table| tables.hash(table.id)).collect()
    }
}

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn put(key: &str, value: &str) -> Put {
    Put {
        key: bytes(key),
        value: bytes(value),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub fn at_revision(query: RangeQuery, revision: u64) -> RangeQuery {
    RangeQuery { revision: Revision(revision), ..query }
}
