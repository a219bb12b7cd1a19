//! Applies commands to the tables.
//!
//! Invariants:
//!
//! - A successful change consumes exactly one index. A rejected one consumes none and changes only its
//!   failure counter.
//! - A change is completed within one slice: the node, the event and the index are updated under a single
//!   acquisition of the tables' lock. Later slices do only invisible work, removing detached nodes and events
//!   outside the history window. Expiring several nodes in one command counts as several changes.
//! - Between commands, the history fits its window.
//! - One command expires or sweeps at most [`COMMAND_WORK_MAX`] records' worth of nodes. While detached nodes
//!   remain, an expiry is due, so the leader keeps proposing commands that remove them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, TreeIndex, WallTime};
use quorate_store::{BODY_BYTES_MAX, Tables};

use super::auth::{self, AuthChange, AuthRevision};
use super::change::{TreeChange, WorkAllowance, remove_orphans, trim_history};
use super::command::{Command, Conditions, HISTORY_EVENTS_MAX, ImportedNode, NodeWrite};
use super::nodes::{
    StoredNode, ancestry, find, find_directories, get_child, is_empty_dir, node_of, value_at,
};
use super::path::Path;
use super::progress::TreeProgress;
use super::result::{
    CompareFailure, Node, TreeAction, TreeError, TreeEvent, TreeImportError, TreeResult, TreeStatistics,
    Value,
};
use super::rows::{DirId, NodeExpiry, NodeRow, TreeState, deadline_key, statistics, write_statistics};
use super::{history, import};
use crate::mutants::planted;
use crate::tree::tables::{TREE, TREE_DEADLINES, TREE_ORPHANS};
use crate::{ApplyCursor, ApplyStep, EntryTimestamps, SLICE_RECORDS_MAX, scans};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The work after which a command stops expiring and sweeping nodes. It is part of the commands' meaning.
const COMMAND_WORK_MAX: usize = 4096;
/// The most events that one command removes to shrink the history. It is part of the command's meaning.
const TRIMMED_EVENTS_MAX: u64 = 1024;

/// The tree model. It holds only caches, which [`Tree::open`] rebuilds.
pub struct Tree {
    state: TreeState,
    statistics: TreeStatistics,
    next_deadline: Option<ClusterTime>,
    scratch: Vec<u8>,
    events: Vec<Arc<TreeEvent>>,
    /// The event of the command in progress, retained for its result.
    current_event: Option<(LogIndex, Arc<TreeEvent>)>,
    records_per_slice: usize,
}

/// The reason why a command has not changed anything.
enum TreeBlocked {
    NeedBody(quorate_store::BodyLocation),
    Rejected(TreeError),
}

impl From<TreeError> for TreeBlocked {
    fn from(error: TreeError) -> Self {
        Self::Rejected(error)
    }
}

/// Returns the success and failure counters for a command.
fn counters<'a>(command: &Command, counts: &'a mut TreeStatistics) -> Option<(&'a mut u64, &'a mut u64)> {
    Some(match command {
        Command::Set(_) => (&mut counts.set_success, &mut counts.set_fail),
        Command::Create(_) | Command::CreateInOrder { .. } => {
            (&mut counts.create_success, &mut counts.create_fail)
        }
        Command::Update(_) => (&mut counts.update_success, &mut counts.update_fail),
        Command::CompareAndSwap { .. } => {
            (&mut counts.compare_and_swap_success, &mut counts.compare_and_swap_fail)
        }
        Command::Delete { .. } => (&mut counts.delete_success, &mut counts.delete_fail),
        Command::CompareAndDelete { .. } => {
            (&mut counts.compare_and_delete_success, &mut counts.compare_and_delete_fail)
        }
        Command::Authorized { command, .. } => return counters(command, counts),
        Command::Expire { .. }
        | Command::SetInitialIndex { .. }
        | Command::SetHistoryWindow { .. }
        | Command::Import { .. }
        | Command::EndImport { .. }
        | Command::ChangeAuth { .. } => return None,
    })
}

impl Tree {
    /// Opens the model on the current contents of `tables`.
    #[must_use]
    pub fn open(tables: &Tables) -> Self {
        let state = TreeState::read(tables);
        Self {
            state,
            statistics: statistics(tables),
            next_deadline: next_deadline(tables, &state),
            scratch: Vec::new(),
            events: Vec::new(),
            current_event: None,
            records_per_slice: SLICE_RECORDS_MAX,
        }
    }

    /// Sets the number of records that one slice touches. This affects only pacing, never results.
    pub fn set_records_per_slice(&mut self, records: usize) {
        assert!(records > 0, "the slice size must be positive");
        self.records_per_slice = records;
    }

    /// Returns the index of the last change.
    #[must_use]
    pub fn index(&self) -> TreeIndex {
        TreeIndex(self.state.index)
    }

    /// Returns the cluster time at which the next `Expire` command has work to do.
    #[must_use]
    pub fn next_deadline(&self) -> Option<ClusterTime> {
        self.next_deadline
    }

    /// Takes the events produced since the last call, in order, for the feed. Call this after each command.
    pub fn take_events(&mut self) -> Vec<Arc<TreeEvent>> {
        std::mem::take(&mut self.events)
    }

    /// Applies a command, or one slice of it. The caller must have called [`Tables::begin_command`] once for
    /// the command.
    pub fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        let progress = (!cursor.state.is_empty())
            .then(|| TreeProgress::decode(&cursor.state).expect("the cursor was written by this model"));
        if progress.is_none()
            && let Command::Authorized { authorization: authority, .. } = command
            && let Some(rejection) = self.check_auth_revision(tables, authority.revision)
        {
            return ApplyStep::Done(rejection);
        }
        let step = match (command.without_auth(), progress) {
            (_, Some(TreeProgress::Changed { index, work_left })) => {
                let event = self.pending_event(tables, timestamps.index, index);
                self.finish_change(tables, event, work_left, cursor)
            }
            (Command::Expire { term, nodes_max }, progress) => {
                let is_due = *term == timestamps.term && self.state.importing.is_none();
                let nodes_max = if is_due { u64::from(*nodes_max) } else { 0 };
                self.expire(tables, timestamps, nodes_max, progress, cursor)
            }
            (Command::SetHistoryWindow { events }, None) => self.set_window(tables, *events, cursor),
            (Command::SetHistoryWindow { .. }, Some(_)) => self.trim_to_window(tables, cursor),
            (Command::SetInitialIndex { index }, _) => {
                ApplyStep::Done(self.set_initial_index(tables, *index))
            }
            (Command::Import { nodes }, _) => ApplyStep::Done(self.import(tables, nodes, timestamps)),
            (Command::EndImport { index }, _) => self.end_import(tables, *index, cursor),
            (Command::ChangeAuth { auth_revision, change }, _) => {
                ApplyStep::Done(self.change_auth(tables, *auth_revision, change))
            }
            (command, _) => match self.apply_change(tables, command, timestamps, cursor) {
                Ok(event) => {
                    self.record_statistics(tables, command, true);
                    self.current_event = Some((timestamps.index, event.clone()));
                    let detaches = event.action.deletes() && event.node.dir;
                    self.finish_change(tables, event, if detaches { COMMAND_WORK_MAX } else { 0 }, cursor)
                }
                Err(TreeBlocked::NeedBody(location)) => return ApplyStep::NeedBodies(vec![location]),
                Err(TreeBlocked::Rejected(error)) => {
                    self.record_statistics(tables, command, false);
                    ApplyStep::Done(self.reject(error))
                }
            },
        };
        if matches!(step, ApplyStep::Done(_)) {
            self.current_event = None;
        }
        self.next_deadline = next_deadline(tables, &self.state);
        step
    }

    fn record_statistics(&mut self, tables: &mut Tables, command: &Command, success: bool) {
        if let Some((successes, failures)) = counters(command, &mut self.statistics) {
            *if success { successes } else { failures } += 1;
            write_statistics(tables, &self.statistics, &mut self.scratch);
        }
    }

    /// Returns the event of a delete that is still in progress. After a restart between slices, it is read
    /// from the history.
    fn pending_event(&self, tables: &Tables, log_index: LogIndex, index: u64) -> Arc<TreeEvent> {
        match &self.current_event {
            Some((event_log_index, event)) if *event_log_index == log_index => event.clone(),
            _ => Arc::new(
                history::event(tables, TreeIndex(index))
                    .expect("the history always contains the newest event"),
            ),
        }
    }

    /// Runs one slice of the cleanup after a change, and returns the result if the cleanup is complete.
    fn finish_change(
        &mut self,
        tables: &mut Tables,
        event: Arc<TreeEvent>,
        work_left: usize,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        let mut work = self.allowance(work_left);
        if self.clean_up(tables, &mut work) {
            return ApplyStep::Done(TreeResult::Changed(event));
        }
        TreeProgress::Changed { index: event.index.0, work_left: work.command }.encode(cursor);
        ApplyStep::More
    }

    fn allowance(&self, work_left: usize) -> WorkAllowance {
        WorkAllowance { slice: self.records_per_slice, command: work_left }
    }

    /// Removes detached nodes and events outside the history window. Returns whether the command is done.
    fn clean_up(&mut self, tables: &mut Tables, work: &mut WorkAllowance) -> bool {
        let done = remove_orphans(tables, &mut self.scratch, work)
            && trim_history(tables, &mut self.state, &mut work.slice);
        self.state.write(tables, &mut self.scratch);
        done
    }

    fn apply_change(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &ApplyCursor,
    ) -> Result<Arc<TreeEvent>, TreeBlocked> {
        if self.state.importing.is_some() {
            return Err(TreeError::Importing.into());
        }
        match command {
            Command::Set(write) => self.write(tables, TreeAction::Set, write, None, timestamps, cursor),
            Command::Create(write) => self.write(tables, TreeAction::Create, write, None, timestamps, cursor),
            Command::CreateInOrder { write, style } => {
                let name = style.name(self.index().next());
                let path = write.path.child(name.as_bytes()).map_err(TreeError::Path)?;
                let write = NodeWrite { path, ..write.clone() };
                self.write(tables, TreeAction::Create, &write, None, timestamps, cursor)
            }
            Command::Update(write) => self.write(tables, TreeAction::Update, write, None, timestamps, cursor),
            Command::CompareAndSwap { write, conditions } => {
                self.write(tables, TreeAction::CompareAndSwap, write, Some(conditions), timestamps, cursor)
            }
            Command::Delete { path, dir, recursive } => {
                let node = find_deletable(tables, path, *dir || *recursive, *recursive)?;
                Ok(self.remove(tables, TreeAction::Delete, path, &node, timestamps))
            }
            Command::CompareAndDelete { path, conditions } => {
                let node = find_deletable(tables, path, false, false)?;
                check_conditions(tables, &node, conditions, cursor)?;
                Ok(self.remove(tables, TreeAction::CompareAndDelete, path, &node, timestamps))
            }
            Command::Expire { .. }
            | Command::SetInitialIndex { .. }
            | Command::SetHistoryWindow { .. }
            | Command::Import { .. }
            | Command::EndImport { .. }
            | Command::Authorized { .. }
            | Command::ChangeAuth { .. } => unreachable!("these commands are dispatched separately"),
        }
    }

    fn begin_change<'a>(&'a mut self, tables: &'a mut Tables, wall_time: WallTime) -> TreeChange<'a> {
        TreeChange { tables, state: &mut self.state, scratch: &mut self.scratch, wall_time }
    }

    /// Validates and applies a set, create, update or compare-and-swap.
    fn write(
        &mut self,
        tables: &mut Tables,
        action: TreeAction,
        write: &NodeWrite,
        conditions: Option<&Conditions>,
        timestamps: &EntryTimestamps,
        cursor: &ApplyCursor,
    ) -> Result<Arc<TreeEvent>, TreeBlocked> {
        let Some(parent) = write.path.parent() else { return Err(TreeError::RootReadOnly.into()) };
        if write.value.len() > BODY_BYTES_MAX {
            return Err(TreeError::ValueTooLong { len: write.value.len(), max: BODY_BYTES_MAX }.into());
        }
        let lifetime = lifetime_of(write.ttl_seconds, timestamps)?;
        let creates = matches!(action, TreeAction::Set | TreeAction::Create);
        let directories = find_directories(tables, &parent)?;
        let has_parent = directories.1 == parent.depth();
        let old = if has_parent { get_child(tables, directories.0, write.path.name()) } else { None };
        let path = || write.path.clone();
        match &old {
            None if !creates || write.refresh => {
                return Err(find(tables, &write.path)
                    .expect_err("the node was just seen to be missing")
                    .into());
            }
            Some(_) if action == TreeAction::Create => return Err(TreeError::Exists { path: path() }.into()),
            // The only valid write to a directory is an update of its TTL.
            Some(old)
                if old.row.dir.is_some() && (action != TreeAction::Update || !write.value.is_empty()) =>
            {
                return Err(TreeError::NotFile { path: path() }.into());
            }
            _ => {}
        }
        if let (Some(old), Some(conditions)) = (&old, conditions) {
            check_conditions(tables, old, conditions, cursor)?;
        }
        let value = match &old {
            Some(old) if write.refresh && old.row.dir.is_none() => current_value(tables, old, cursor)?,
            _ => write.value.clone(),
        };
        let previous = old.as_ref().map(|old| old.node(tables, write.path.clone()));
        let mut change = self.begin_change(tables, timestamps.wall_time);
        let index = change.index();
        let created = old.as_ref().filter(|_| !creates).map_or(index, |old| old.row.created);
        let value = match &old {
            Some(old) if old.row.dir.is_some() => {
                change.set_lifetime(old, lifetime);
                None
            }
            _ => {
                let dir = change.make_directories(&parent, directories);
                let value = if write.dir && creates { None } else { Some(value) };
                change.write_node(dir, write.path.name(), value.as_deref(), lifetime, old.as_ref(), created);
                value
            }
        };
        let node = Node {
            path: path(),
            dir: value.is_none(),
            value: value.map_or(Value::Absent, Value::Inline),
            created: TreeIndex(created),
            modified: TreeIndex(index),
            expiration: lifetime.map(|lifetime| lifetime.expiration),
        };
        let event = change.record(action, write.refresh, node, previous);
        self.publish(&event);
        Ok(event)
    }

    fn publish(&mut self, event: &Arc<TreeEvent>) {
        if planted!(DropTreeEvent) && event.index.0.is_multiple_of(64) {
            return self.events.push(Arc::new(TreeEvent { refresh: true, ..TreeEvent::clone(event) }));
        }
        self.events.push(event.clone());
    }

    fn remove(
        &mut self,
        tables: &mut Tables,
        action: TreeAction,
        path: &Path,
        stored: &StoredNode,
        timestamps: &EntryTimestamps,
    ) -> Arc<TreeEvent> {
        let previous = stored.node(tables, path.clone());
        let mut change = self.begin_change(tables, timestamps.wall_time);
        let removed_row = NodeRow { modified: change.index(), lifetime: None, ..stored.row };
        change.detach(path.name(), stored);
        let node = node_of(path.clone(), &removed_row, Value::Absent);
        let event = change.record(action, false, node, Some(previous));
        self.publish(&event);
        event
    }

    // ---- Internal and administrative commands ----

    fn expire(
        &mut self,
        tables: &mut Tables,
        timestamps: &EntryTimestamps,
        nodes_max: u64,
        progress: Option<TreeProgress>,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        let (mut expired, mut work) = match progress {
            Some(TreeProgress::Expired { nodes, work_left }) => (nodes, self.allowance(work_left)),
            _ => (0, self.allowance(COMMAND_WORK_MAX)),
        };
        // Expiry comes before sweeping, so that a large delete does not delay it.
        while !work.is_exhausted()
            && expired < nodes_max
            && let Some((deadline, key)) = first_deadline(tables)
            && is_due(deadline, timestamps.cluster_time)
        {
            let parent = ancestry(tables, DirId::from_key(&key));
            let path = parent.path.map(|parent| parent.child_unchecked(&key[8..]));
            work.spend(1 + parent.links, path.as_ref().map_or(key.len(), |path| path.as_bytes().len()));
            let Some(path) = path else {
                // The node was deleted with its directory, and has not been swept yet.
                tables.remove(TREE_DEADLINES, &deadline_key(deadline, &key));
                continue;
            };
            let entry = tables.get(TREE, &key).expect("a deadline belongs to a node");
            let node = StoredNode::from_entry(key, entry);
            self.remove(tables, TreeAction::Expire, &path, &node, timestamps);
            self.statistics.expire_count += 1;
            write_statistics(tables, &self.statistics, &mut self.scratch);
            expired += 1;
        }
        let is_interrupted = work.slice == 0;
        if self.clean_up(tables, &mut work) && !is_interrupted {
            return ApplyStep::Done(TreeResult::Expired { index: self.index(), nodes: expired });
        }
        TreeProgress::Expired { nodes: expired, work_left: work.command }.encode(cursor);
        ApplyStep::More
    }

    fn set_initial_index(&mut self, tables: &mut Tables, index: TreeIndex) -> TreeResult {
        if self.state.index == 0 && self.state.importing.is_none() {
            self.state.index = index.0;
            self.state.history_start = (index.0 + 1).saturating_sub(self.state.window).max(1);
            self.state.write(tables, &mut self.scratch);
        }
        TreeResult::InitialIndexSet { index: self.index() }
    }

    fn reject(&self, error: impl Into<TreeError>) -> TreeResult {
        TreeResult::Rejected { index: self.index(), error: error.into() }
    }

    fn import(
        &mut self,
        tables: &mut Tables,
        nodes: &[ImportedNode],
        timestamps: &EntryTimestamps,
    ) -> TreeResult {
        if self.state.index != 0 {
            return self.reject(TreeImportError::Changed);
        }
        if let Err(error) = import::validate_nodes(tables, nodes) {
            return self.reject(error);
        }
        self.state.importing = self.state.importing.max(Some(0));
        let mut change = self.begin_change(tables, timestamps.wall_time);
        nodes.iter().for_each(|node| change.import(node, timestamps));
        self.state.write(tables, &mut self.scratch);
        TreeResult::Imported { index: self.index() }
    }

    fn end_import(
        &mut self,
        tables: &mut Tables,
        index: TreeIndex,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        if self.state.index != 0 {
            return ApplyStep::Done(self.reject(TreeImportError::Changed));
        }
        let modified = TreeIndex(self.state.importing.unwrap_or(0));
        if modified > index {
            return ApplyStep::Done(self.reject(TreeImportError::EndsBefore { index, modified }));
        }
        if !import::remove_value_rows(tables, self.records_per_slice) {
            TreeProgress::Importing.encode(cursor);
            return ApplyStep::More;
        }
        self.state = TreeState { index: index.0, history_start: index.0 + 1, importing: None, ..self.state };
        self.state.write(tables, &mut self.scratch);
        ApplyStep::Done(TreeResult::Imported { index })
    }

    /// Returns the rejection for a command that was authorized at `revision`, if that is not the current auth
    /// revision.
    fn check_auth_revision(&self, tables: &Tables, revision: AuthRevision) -> Option<TreeResult> {
        let current = auth::auth_state(tables).revision;
        let is_stale = current != revision && !planted!(SkipAuthRevision);
        is_stale.then(|| TreeResult::StaleAuth { index: self.index(), revision: current })
    }

    fn change_auth(
        &self,
        tables: &mut Tables,
        auth_revision: AuthRevision,
        change: &AuthChange,
    ) -> TreeResult {
        if let Some(rejection) = self.check_auth_revision(tables, auth_revision) {
            return rejection;
        }
        match auth::apply(tables, change) {
            Some(state) => TreeResult::AuthChanged { index: self.index(), revision: state.revision },
            None => self.reject(TreeError::TooManyAuthRecords { max: auth::AUTH_RECORDS_MAX }),
        }
    }

    fn set_window(
        &mut self,
        tables: &mut Tables,
        events: u64,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        if !(1..=HISTORY_EVENTS_MAX).contains(&events) {
            return ApplyStep::Done(
                self.reject(TreeError::HistoryWindow { events, max: HISTORY_EVENTS_MAX }),
            );
        }
        let retained = self.state.index + 1 - self.state.history_start;
        self.state.window = events.max(retained.saturating_sub(TRIMMED_EVENTS_MAX));
        self.trim_to_window(tables, cursor)
    }

    fn trim_to_window(&mut self, tables: &mut Tables, cursor: &mut ApplyCursor) -> ApplyStep<TreeResult> {
        if self.clean_up(tables, &mut self.allowance(0)) {
            return ApplyStep::Done(TreeResult::HistoryWindow {
                index: self.index(),
                events: self.state.window,
            });
        }
        TreeProgress::Window.encode(cursor);
        ApplyStep::More
    }
}

/// Returns the node at `path` if it may be deleted. A directory requires `dir`, and a non-empty one also
/// requires `recursive`.
fn find_deletable(tables: &Tables, path: &Path, dir: bool, recursive: bool) -> Result<StoredNode, TreeError> {
    if path.is_root() {
        return Err(TreeError::RootReadOnly);
    }
    let node = find(tables, path)?;
    match node.row.dir {
        Some(_) if !dir => Err(TreeError::NotFile { path: path.clone() }),
        Some(number) if !recursive && !is_empty_dir(tables, number) => {
            Err(TreeError::NotEmpty { path: path.clone() })
        }
        _ => Ok(node),
    }
}

/// Returns the time at which the next node expires, or a time in the past if detached nodes remain. No node
/// expires during an import.
fn next_deadline(tables: &Tables, state: &TreeState) -> Option<ClusterTime> {
    if tables.len(TREE_ORPHANS) > 0 {
        return Some(ClusterTime(0));
    }
    let first = state.importing.is_none().then(|| first_deadline(tables)).flatten();
    first.map(|(deadline, _)| deadline)
}

/// Returns the deadline and the `TREE` key of the next node to expire.
fn first_deadline(tables: &Tables) -> Option<(ClusterTime, Vec<u8>)> {
    scans::first(tables, TREE_DEADLINES, (&[], None), |key, _| {
        let (deadline, node) = key.split_at(8);
        let deadline = u64::from_be_bytes(deadline.try_into().expect("a deadline has 8 bytes"));
        (ClusterTime(deadline), node.to_vec())
    })
}

fn is_due(deadline: ClusterTime, time: ClusterTime) -> bool {
    let grace = if planted!(ExpireTreeEarly) { NANOS_PER_SECOND } else { 0 };
    deadline.0 <= time.0.saturating_add(grace)
}

fn lifetime_of(
    ttl_seconds: Option<u64>,
    timestamps: &EntryTimestamps,
) -> Result<Option<NodeExpiry>, TreeBlocked> {
    let Some(seconds) = ttl_seconds else { return Ok(None) };
    let nanos = seconds.checked_mul(NANOS_PER_SECOND);
    let lifetime = nanos.and_then(|nanos| {
        let deadline = ClusterTime(timestamps.cluster_time.0.checked_add(nanos)?);
        Some(NodeExpiry { deadline, expiration: WallTime(timestamps.wall_time.0.checked_add(nanos)?) })
    });
    lifetime.map(Some).ok_or(TreeBlocked::Rejected(TreeError::TtlTooLong { seconds }))
}

/// Returns a file's value, or requests it if it is neither cached nor loaded.
fn current_value(tables: &Tables, file: &StoredNode, cursor: &ApplyCursor) -> Result<Bytes, TreeBlocked> {
    match value_at(tables, file.body) {
        Value::Inline(value) => Ok(value),
        Value::Stored(location) => {
            cursor.loaded.get(&location).cloned().ok_or(TreeBlocked::NeedBody(location))
        }
        Value::Absent => unreachable!("a file has a value"),
    }
}

fn check_conditions(
    tables: &Tables,
    file: &StoredNode,
    conditions: &Conditions,
    cursor: &ApplyCursor,
) -> Result<(), TreeBlocked> {
    let mut failure = CompareFailure::default();
    if let Some(expected) = &conditions.value {
        let actual = current_value(tables, file, cursor)?;
        if actual != *expected && !planted!(SwapWithoutCompare) {
            failure.value = Some((expected.clone(), actual));
        }
    }
    if let Some(expected) = conditions.index.filter(|expected| expected.0 != file.row.modified) {
        failure.index = Some((expected, TreeIndex(file.row.modified)));
    }
    if failure == CompareFailure::default() {
        return Ok(());
    }
    Err(TreeError::CompareFailed(failure).into())
}
