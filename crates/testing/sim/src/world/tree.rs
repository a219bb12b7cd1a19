//! The clients' commands, reads and watches on the tree model.

use quorate_ids::TreeIndex;
use quorate_models::ModelId;
use quorate_models::tree::{
    self, Command, GetQuery, HistorySearch, Node, Path, TreeError, TreeEvent, TreeResult, Value, Watch,
};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_store::Store;

use super::World;
use super::clients::PendingOperation;
use crate::oracle::{CheckResult, ObservedFloor, ReferenceAuth, TreeWatchCursor, Violation, ensure};
use crate::workload::{TreeMix, TreeRequest, TreeWorkload};

/// The maximum number of events that a watcher receives at a time.
const WATCH_EVENTS_MAX: usize = 20;

/// A client's state for the tree model.
pub struct TreeClient {
    pub generator: TreeWorkload,
    pub pending_command: Option<Command>,
    watched: TreeWatchCursor,
}

impl TreeClient {
    pub fn new(seed: u64, client: usize, mix: TreeMix) -> Self {
        let path = |text: &str| Path::clean(text.as_bytes()).expect("the path is valid");
        let watch = match client % 4 {
            0 => Watch { path: Path::root(), recursive: true },
            1 => Watch { path: path("/a"), recursive: true },
            2 => Watch { path: path("/a/b"), recursive: false },
            _ => Watch { path: path("/_h"), recursive: true },
        };
        let watched = TreeWatchCursor { watch, next: TreeIndex(1) };
        Self { generator: TreeWorkload::new(seed, client, mix), pending_command: None, watched }
    }
}

impl World {
    pub(super) fn send_tree_request(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        request: TreeRequest,
    ) -> CheckResult {
        match request {
            TreeRequest::Command(command) => {
                let running = self.nodes[member]
                    .running
                    .as_ref()
                    .expect("clients only send requests to running members");
                let current = tree::auth_state(&running.stages.store.read()).revision;
                let command = self.clients[client].tree.generator.with_auth(command, current);
                let bytes = tree::encode(&command);
                self.clients[client].tree.pending_command = Some(command);
                self.propose_maybe_chunked(client, operation, member, ModelId::TREE, bytes)
            }
            TreeRequest::Read { get, linearizable: true } => {
                let (seq, _) = self.next_seq(member);
                let floor = self.oracle.floor();
                self.clients[client].pending = Some(PendingOperation::TreeRead { get, floor });
                self.track_request(client, operation, member, seq);
                self.enqueue_input(member, StageInput::Log(LogInput::Read { seq }))
            }
            TreeRequest::Read { get, linearizable: false } => {
                if self.serves_local_reads(member) {
                    self.read_tree(client, member, None, &get)?;
                }
                self.schedule_next_request(client);
                Ok(())
            }
        }
    }

    /// Returns the result of a tree command with its values loaded, or `None` if disk corruption makes a
    /// value unreadable.
    pub(super) fn load_tree_result(
        &mut self,
        client: usize,
        member: usize,
        since: u64,
        reply: TreeResult,
    ) -> CheckResult<Option<quorate_models::CommandResult>> {
        let Some(running) = &self.nodes[member].running else { return Ok(None) };
        if let Some(command) = self.clients[client].tree.pending_command.take() {
            self.oracle.tree.on_response(&command, &reply, since);
        }
        if let TreeResult::AuthChanged { revision, .. } | TreeResult::StaleAuth { revision, .. } = &reply {
            self.clients[client].tree.generator.on_auth_revision(*revision);
        }
        let load_result = match &reply {
            TreeResult::Changed(event) => {
                tree::load_event(&running.stages.store, event).map(|event| TreeResult::Changed(event.into()))
            }
            _ => Ok(reply),
        };
        match load_result {
            Ok(reply) => Ok(Some(quorate_models::CommandResult::Tree(reply))),
            Err(error) => {
                self.tolerate_unreadable_value(member, &error)?;
                Ok(None)
            }
        }
    }

    fn tolerate_unreadable_value(&mut self, member: usize, error: &TreeError) -> CheckResult {
        let is_tolerated = self.nodes[member].is_corrupted || self.nodes[member].has_io_errors;
        ensure!(is_tolerated, "member {member} cannot read a tree value: {error}");
        self.count("client: tree value unreadable");
        self.scrub_soon(member);
        Ok(())
    }

    /// Reads from a member's tables as an API does: after the read index is applied, or immediately for a
    /// serializable read.
    pub(super) fn read_tree(
        &mut self,
        client: usize,
        member: usize,
        floor: Option<ObservedFloor>,
        get: &GetQuery,
    ) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let store = &running.stages.store;
        let result = match tree::get(store, get) {
            Err(error) => Err(error),
            Ok(reply) => {
                let descendants: Result<Vec<_>, _> =
                    reply.descendants.into_iter().map(|node| load_node(store, node)).collect();
                let read =
                    load_node(store, reply.node).and_then(|node| Ok((reply.index, node, descendants?)));
                match read {
                    Err(error) => return self.tolerate_unreadable_value(member, &error),
                    Ok(read) => Ok(read),
                }
            }
        };
        if let Ok((index, node, descendants)) = &result {
            self.clients[client].tree.generator.on_read(std::iter::once(node).chain(descendants));
            self.check_monotonic_read(member, None, Some(*index))?;
        }
        self.oracle.tree.check_read(member, floor.map(|floor| floor.index), get, result)
    }

    /// Lets a watcher receive the events that its member has available.
    pub(super) fn watch_tree(&mut self, client: usize) -> CheckResult {
        let member = self.clients[client].watch_member;
        if !self.is_checked(member) {
            return Ok(());
        }
        if !self.serves_local_reads(member) {
            return Ok(());
        }
        let Some(running) = self.serving_clients(member) else { return Ok(()) };
        let store = &running.stages.store;
        let mut watched = self.clients[client].tree.watched.clone();
        let batch = match running.feeds.tree.since(watched.next, WATCH_EVENTS_MAX) {
            Ok(events) if events.is_empty() => return Ok(()),
            Ok(events) => {
                let through = events.last().expect("the list is not empty").event.index;
                let matching = events.iter().filter(|buffered| watched.watch.matches(&buffered.event));
                let load_result: Result<Vec<_>, _> =
                    matching.map(|buffered| tree::load_event(store, &buffered.event)).collect();
                load_result.map(|events| (events, through))
            }
            Err(_) => read_from_history(store, &watched),
        };
        match batch {
            Ok((events, through)) => self.oracle.tree.check_events(&mut watched, &events, through)?,
            Err(TreeError::HistoryCleared { oldest, .. }) => {
                self.oracle.tree.check_cleared(&mut watched, oldest)?;
                self.count("client: tree watch fell behind the history");
            }
            Err(error @ TreeError::Unreadable { .. }) => {
                return self.tolerate_unreadable_value(member, &error);
            }
            Err(error) => {
                return Err(Violation(format!(
                    "member {member} rejected a tree watch from {}: {error}",
                    watched.next
                )));
            }
        }
        self.clients[client].tree.watched = watched;
        Ok(())
    }

    /// Checks that a member that has applied the whole log has the users and roles that the log created.
    fn check_final_users(&self, member: usize) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let tables = running.stages.store.read();
        let state = tree::auth_state(&tables);
        let actual = ReferenceAuth {
            revision: state.revision.0,
            enabled: state.enabled,
            users: tree::user_names(&tables)
                .into_iter()
                .filter_map(|name| tree::user(&tables, &name).map(|user| (name, user)))
                .collect(),
            roles: tree::role_names(&tables)
                .into_iter()
                .filter_map(|name| tree::role(&tables, &name).map(|role| (name, role)))
                .collect(),
        };
        let expected = &self.oracle.tree.reference().auth;
        ensure!(
            actual == *expected,
            "member {member} has the users and roles\n  {actual:?}\nbut the log implies\n  {expected:?}"
        );
        let counted = (actual.users.len() as u64, actual.roles.len() as u64);
        ensure!(
            counted == (state.users, state.roles),
            "member {member} counts {state:?} users and roles but stores {counted:?}"
        );
        Ok(())
    }

    /// Checks that each member has the complete tree and that the watchers receive all remaining events. All
    /// members must have applied the same index.
    pub(super) fn check_final_trees(&mut self) -> CheckResult {
        let hidden = Path::clean(b"/_h").expect("the path is valid");
        for member in 0..self.plan.members {
            if !self.is_checked(member) {
                continue;
            }
            self.check_final_users(member)?;
            for path in [Path::root(), hidden.clone()] {
                let get = GetQuery { path, recursive: true, bytes_max: 64 << 20 };
                self.read_tree(0, member, Some(self.oracle.floor()), &get)?;
            }
        }
        for client in 0..self.clients.len() {
            loop {
                let before = self.clients[client].tree.watched.next;
                if before > self.oracle.tree.reference().index() {
                    break;
                }
                self.watch_tree(client)?;
                let member = self.clients[client].watch_member;
                if self.clients[client].tree.watched.next > before {
                    continue;
                }
                let node = &self.nodes[member];
                let is_tolerated = node.is_corrupted
                    || node.has_io_errors
                    || node.running.is_none()
                    || !self.is_checked(member);
                ensure!(
                    is_tolerated,
                    "the tree watch of client {client} receives nothing from index {before} onwards on \
                     member {member}"
                );
                break;
            }
        }
        Ok(())
    }
}

/// Returns the next event in the history that matches a watch, if any, and the index up to which the history
/// was searched.
fn read_from_history(
    store: &Store,
    watched: &TreeWatchCursor,
) -> Result<(Vec<TreeEvent>, TreeIndex), TreeError> {
    let before = |next: TreeIndex| TreeIndex(next.0 - 1);
    let search = tree::first_match(&store.read(), &watched.watch, watched.next, WATCH_EVENTS_MAX)?;
    match search {
        HistorySearch::Event(event) => Ok((vec![tree::load_event(store, &event)?], event.index)),
        HistorySearch::More(next) | HistorySearch::NoMatch(next) => Ok((Vec::new(), before(next))),
    }
}

fn load_node(store: &Store, node: Node) -> Result<Node, TreeError> {
    let value = match &node.value {
        Value::Absent => Value::Absent,
        value => Value::Inline(tree::load_value(store, value)?),
    };
    Ok(Node { value, ..node })
}
