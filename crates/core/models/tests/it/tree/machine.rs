//! A test state machine: one member's tables and tree model, driven one command at a time alongside the
//! reference.

use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Term, TreeIndex, WallTime};
use quorate_models::tree::{
    self, Command, GetQuery, Node, NodeWrite, Path, Tree, TreeError, TreeEvent, TreeResult, Value,
    load_event, load_value,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, Model as _};
use quorate_store::{CheckpointMeta, MemberIdentity, RewriteStep, Store, StoreConfig, Unpaced};

use super::reference::ReferenceTree;

const IDENTITY: MemberIdentity =
    MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };

pub struct TreeMachine {
    disk: Arc<dyn Disk>,
    pub store: Store,
    pub tree: Tree,
    pub reference: ReferenceTree,
    pub log_index: u64,
    pub term: u64,
    pub seconds: u64,
    pub events: Vec<Arc<TreeEvent>>,
    /// The maximum number of records that a slice may touch.
    pub records_per_slice: usize,
    /// The number of slices that the last command took.
    pub slices: usize,
    /// Whether to simulate a restart between every two slices.
    pub restarts: bool,
}

/// Returns a configuration in which each checkpoint evicts all bodies from memory.
fn config() -> StoreConfig {
    StoreConfig { body_cache_bytes: 0, segment_bytes_max: 16 << 10, ..StoreConfig::default() }
}

impl TreeMachine {
    pub fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let store = Store::create(disk.clone(), config(), IDENTITY, 0).expect("the store can be created");
        let tree = Tree::open(&store.read());
        Self {
            disk,
            store,
            tree,
            reference: ReferenceTree::default(),
            log_index: 0,
            term: 1,
            seconds: 0,
            events: Vec::new(),
            records_per_slice: quorate_models::SLICE_RECORDS_MAX,
            slices: 0,
            restarts: false,
        }
    }

    pub fn timestamps(&self) -> EntryTimestamps {
        EntryTimestamps {
            index: LogIndex(self.log_index),
            term: Term(self.term),
            cluster_time: ClusterTime(self.seconds * 1_000_000_000),
            wall_time: WallTime((1_700_000_000 + self.seconds) * 1_000_000_000),
        }
    }

    /// Applies a command to the model and to the reference, and checks that the results match.
    pub fn apply(&mut self, command: &Command) -> TreeResult {
        self.apply_with(command, &mut |_, _| {})
    }

    /// Like [`Self::apply`], but calls `between` between slices.
    pub fn apply_with(
        &mut self,
        command: &Command,
        between: &mut dyn FnMut(&Store, &ReferenceTree),
    ) -> TreeResult {
        let encoded = tree::encode(command);
        assert_eq!(
            tree::decode(&encoded).as_ref(),
            Ok(command),
            "a command must round-trip through its encoding"
        );
        self.log_index += 1;
        let timestamps = self.timestamps();
        let expected = self.reference.apply(command, &timestamps);
        let mut cursor = ApplyCursor::default();
        self.store.write().begin_command(timestamps.index);
        self.slices = 0;
        self.tree.set_records_per_slice(self.records_per_slice);
        let result = loop {
            let step = self.tree.apply(&mut self.store.write(), command, &timestamps, &mut cursor);
            self.slices += 1;
            match step {
                ApplyStep::Done(result) => break result,
                ApplyStep::More => {
                    between(&self.store, &self.reference);
                    if self.restarts {
                        self.events.extend(self.tree.take_events());
                        self.tree = Tree::open(&self.store.read());
                        self.tree.set_records_per_slice(self.records_per_slice);
                    }
                }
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
        self.events.extend(self.tree.take_events());
        let result = self.with_loaded_values(result);
        assert_eq!(result, expected, "{command:?}");
        result
    }

    fn with_loaded_values(&self, result: TreeResult) -> TreeResult {
        match result {
            TreeResult::Changed(event) => TreeResult::Changed(Arc::new(
                load_event(&self.store, &event).expect("the event's values are readable"),
            )),
            other => other,
        }
    }

    pub fn get(&self, path: &str, recursive: bool) -> Result<(TreeIndex, Node, Vec<Node>), TreeError> {
        read(&self.store, &path_of(path), recursive)
    }

    /// Checks that everything visible to clients matches the reference.
    pub fn assert_matches_reference(&self) {
        assert_store_matches(&self.store, &self.reference);
        let tables = self.store.read();
        assert_eq!(tables.len(quorate_models::tree::tables::TREE_ORPHANS), 0, "no detached nodes may remain");
        for table in tree::Tree::TABLES {
            assert_eq!(tables.hash(table.id), tables.rehash(table.id));
        }
    }

    pub fn checkpoint(&mut self) {
        let meta = CheckpointMeta { applied_index: LogIndex(self.log_index), ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen yet");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    /// Restarts the member from its last checkpoint, which the caller must have just written.
    pub fn restart(&mut self) {
        let (store, _) = Store::open(self.disk.clone(), config(), IDENTITY, 0).expect("the store opens");
        self.store = store;
        self.tree = Tree::open(&self.store.read());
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
}

pub fn read(store: &Store, path: &Path, recursive: bool) -> Result<(TreeIndex, Node, Vec<Node>), TreeError> {
    let get = GetQuery { path: path.clone(), recursive, bytes_max: 64 << 20 };
    let result = tree::get(store, &get)?;
    let load = |node: Node| {
        let value = match &node.value {
            Value::Absent => Value::Absent,
            value => Value::Inline(load_value(store, value).expect("the value is readable")),
        };
        Node { value, ..node }
    };
    Ok((result.index, load(result.node), result.descendants.into_iter().map(load).collect()))
}

/// Checks that readers of `store` see the same as the reference.
pub fn assert_store_matches(store: &Store, reference: &ReferenceTree) {
    let (index, node, descendants) = read(store, &Path::root(), true).expect("the root exists");
    assert_eq!(index, reference.index());
    assert_eq!((node, descendants), reference.get(&Path::root(), true).expect("the root exists"));
    let (start, events) = {
        let tables = store.read();
        assert_eq!(tree::statistics(&tables), reference.statistics);
        assert_eq!(tree::current_index(&tables), reference.index());
        let start = tree::history_start(&tables);
        (start, tree::events(&tables, start, usize::MAX).expect("the history is readable from its start"))
    };
    assert_eq!(start, reference.history_start());
    assert_users_match(store, reference);
    let events: Vec<TreeEvent> = events
        .iter()
        .map(|event| load_event(store, event).expect("the event's values are readable"))
        .collect();
    let expected: Vec<TreeEvent> =
        reference.events.range(start.0..).map(|(_, event)| event.clone()).collect();
    assert_eq!(events, expected);
}

fn assert_users_match(store: &Store, reference: &ReferenceTree) {
    let tables = store.read();
    let state = tree::auth_state(&tables);
    let auth = &reference.auth;
    assert_eq!((state.revision.0, state.enabled), (auth.revision, auth.enabled));
    assert_eq!((state.users, state.roles), (auth.users.len() as u64, auth.roles.len() as u64));
    assert!(tree::user_names(&tables).iter().eq(auth.users.keys()));
    assert!(tree::role_names(&tables).iter().eq(auth.roles.keys()));
    for (name, user) in &auth.users {
        assert_eq!(tree::user(&tables, name).as_ref(), Some(user));
    }
    for (name, role) in &auth.roles {
        assert_eq!(tree::role(&tables, name).as_ref(), Some(role));
    }
    assert_eq!((tree::user(&tables, "none"), tree::role(&tables, "none")), (None, None));
}

pub fn path_of(text: &str) -> Path {
    Path::clean(text.as_bytes()).expect("the path is valid")
}

pub fn file(path: &str, value: &str) -> NodeWrite {
    NodeWrite::file(path_of(path), Bytes::copy_from_slice(value.as_bytes()))
}

pub fn directory(path: &str) -> NodeWrite {
    NodeWrite { dir: true, ..file(path, "") }
}
