//! A simple reference implementation of the tree model: one map from paths to nodes. The model's tests and
//! the simulator compare the real implementation with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{TreeIndex, WallTime};
use quorate_models::EntryTimestamps;
use quorate_models::tree::{
    AuthChange, AuthRevision, Command, CompareFailure, Conditions, HISTORY_EVENTS_DEFAULT,
    HISTORY_EVENTS_MAX, ImportedNode, NameStyle, Node, NodeWrite, Path, Role, TreeAction, TreeError,
    TreeEvent, TreeImportError, TreeResult, TreeStatistics, User, Value,
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

#[derive(Clone, Debug)]
struct ReferenceNode {
    dir: bool,
    value: Bytes,
    created: u64,
    modified: u64,
    /// The expiry, in cluster time and in the wall clock time shown to clients.
    expiry: Option<(u64, u64)>,
    /// Directories are numbered in creation order, which decides the order of nodes that expire at the same
    /// time.
    number: u64,
}

/// The reference implementation of the tree model.
#[derive(Clone, Debug)]
pub struct ReferenceTree {
    nodes: BTreeMap<Path, ReferenceNode>,
    index: u64,
    first_index: u64,
    window: u64,
    dirs_created: u64,
    /// During an import, the highest modified index among the imported nodes.
    importing: Option<u64>,
    /// Every event so far, including those outside the history window.
    pub events: BTreeMap<u64, TreeEvent>,
    pub statistics: TreeStatistics,
    pub auth: ReferenceAuth,
}

/// Users and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferenceAuth {
    pub revision: u64,
    pub enabled: bool,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Role>,
}

impl ReferenceAuth {
    fn apply(&mut self, change: &AuthChange) {
        self.revision += 1;
        match change.clone() {
            AuthChange::PutUser(user) => drop(self.users.insert(user.name.clone(), user)),
            AuthChange::RemoveUser(name) => drop(self.users.remove(&name)),
            AuthChange::PutRole(role) => drop(self.roles.insert(role.name.clone(), role)),
            AuthChange::RemoveRole(name) => drop(self.roles.remove(&name)),
            AuthChange::Enable { role } => {
                self.enabled = true;
                if let Some(role) = role {
                    self.roles.entry(role.name.clone()).or_insert(role);
                }
            }
            AuthChange::Disable => self.enabled = false,
        }
    }
}

impl Default for ReferenceTree {
    fn default() -> Self {
        let root = ReferenceNode {
            dir: true,
            value: Bytes::new(),
            created: 0,
            modified: 0,
            expiry: None,
            number: 0,
        };
        Self {
            nodes: BTreeMap::from([(Path::root(), root)]),
            index: 0,
            first_index: 1,
            window: HISTORY_EVENTS_DEFAULT,
            dirs_created: 0,
            importing: None,
            events: BTreeMap::new(),
            statistics: TreeStatistics::default(),
            auth: ReferenceAuth::default(),
        }
    }
}

fn to_node(path: &Path, stored: &ReferenceNode) -> Node {
    Node {
        path: path.clone(),
        dir: stored.dir,
        value: if stored.dir { Value::Absent } else { Value::Inline(stored.value.clone()) },
        created: TreeIndex(stored.created),
        modified: TreeIndex(stored.modified),
        expiration: stored.expiry.map(|(_, wall)| WallTime(wall)),
    }
}

impl ReferenceTree {
    pub fn index(&self) -> TreeIndex {
        TreeIndex(self.index)
    }

    pub fn history_start(&self) -> TreeIndex {
        TreeIndex(self.first_index)
    }

    /// Returns the cluster time at which the next node expires.
    #[allow(dead_code, reason = "used only by the simulator")]
    pub fn next_deadline(&self) -> Option<u64> {
        let expiry = self.nodes.values().filter_map(|stored| stored.expiry).map(|(deadline, _)| deadline);
        if self.importing.is_some() { None } else { expiry.min() }
    }

    fn find(&self, path: &Path) -> Result<&ReferenceNode, TreeError> {
        let depth = path.depth();
        for parts in 1..=depth {
            let node_path = path.prefix(parts);
            match self.nodes.get(&node_path) {
                None => return Err(TreeError::NotFound { path: node_path }),
                Some(stored) if parts < depth && !stored.dir => {
                    return Err(TreeError::NotDirectory { path: node_path });
                }
                Some(_) => {}
            }
        }
        Ok(&self.nodes[path])
    }

    /// Returns the node and, for a directory, its visible contents.
    pub fn get(&self, path: &Path, recursive: bool) -> Result<(Node, Vec<Node>), TreeError> {
        if self.importing.is_some() && !path.is_root() {
            return Err(TreeError::NotFound { path: path.prefix(1) });
        }
        let node = to_node(path, self.find(path)?);
        if self.importing.is_some() {
            return Ok((node, Vec::new()));
        }
        let depth = path.depth();
        let descendants = self.nodes.iter().filter(|(node_path, _)| {
            node_path.is_below(path)
                && !node_path.is_hidden_from(path)
                && (recursive || node_path.depth() == depth + 1)
        });
        Ok((node, descendants.map(|(node_path, stored)| to_node(node_path, stored)).collect()))
    }

    pub fn apply(&mut self, command: &Command, timestamps: &EntryTimestamps) -> TreeResult {
        let authorized_at = match command {
            Command::Authorized { authorization: authority, .. } => Some(authority.revision),
            Command::ChangeAuth { auth_revision, .. } => Some(*auth_revision),
            _ => None,
        };
        let revision = AuthRevision(self.auth.revision);
        if authorized_at.is_some_and(|authorized_at| authorized_at != revision) {
            return TreeResult::StaleAuth { index: self.index(), revision };
        }
        let command = command.without_auth();
        let changes = !matches!(
            command,
            Command::Expire { .. }
                | Command::SetInitialIndex { .. }
                | Command::SetHistoryWindow { .. }
                | Command::Import { .. }
                | Command::EndImport { .. }
                | Command::ChangeAuth { .. }
        );
        if changes && self.importing.is_some() {
            self.count(command, false);
            return TreeResult::Rejected { index: self.index(), error: TreeError::Importing };
        }
        let outcome = match command {
            Command::Set(write) => self.write(TreeAction::Set, write, None, timestamps),
            Command::Create(write) => self.write(TreeAction::Create, write, None, timestamps),
            Command::CreateInOrder { write, style } => {
                let name = match style {
                    NameStyle::Plain => format!("{}", self.index + 1),
                    NameStyle::Padded => format!("{:020}", self.index + 1),
                };
                match write.path.child(name.as_bytes()) {
                    Ok(path) => {
                        self.write(TreeAction::Create, &NodeWrite { path, ..write.clone() }, None, timestamps)
                    }
                    Err(error) => Err(error.into()),
                }
            }
            Command::Update(write) => self.write(TreeAction::Update, write, None, timestamps),
            Command::CompareAndSwap { write, conditions } => {
                self.write(TreeAction::CompareAndSwap, write, Some(conditions), timestamps)
            }
            Command::Delete { path, dir, recursive } => self.delete(path, *dir, *recursive, timestamps),
            Command::CompareAndDelete { path, conditions } => {
                self.compare_and_delete(path, conditions, timestamps)
            }
            Command::Expire { term, nodes_max } => {
                let is_due = *term == timestamps.term && self.importing.is_none();
                return self.expire(if is_due { *nodes_max } else { 0 }, timestamps);
            }
            Command::SetInitialIndex { index } => {
                if self.index == 0 && self.importing.is_none() {
                    self.index = index.0;
                    self.first_index = (index.0 + 1).saturating_sub(self.window).max(1);
                }
                return TreeResult::InitialIndexSet { index: self.index() };
            }
            Command::SetHistoryWindow { events } => {
                if *events == 0 || *events > HISTORY_EVENTS_MAX {
                    let error = TreeError::HistoryWindow { events: *events, max: HISTORY_EVENTS_MAX };
                    return TreeResult::Rejected { index: self.index(), error };
                }
                self.window = (*events).max((self.index + 1 - self.first_index).saturating_sub(1024));
                self.trim_history();
                return TreeResult::HistoryWindow { index: self.index(), events: self.window };
            }
            Command::Import { nodes } => {
                let imported = self.import(nodes, timestamps);
                return self.imported(imported);
            }
            Command::EndImport { index } => {
                let ended = self.end_import(*index);
                return self.imported(ended);
            }
            Command::ChangeAuth { change, .. } => {
                self.auth.apply(change);
                return TreeResult::AuthChanged {
                    index: self.index(),
                    revision: AuthRevision(self.auth.revision),
                };
            }
            Command::Authorized { .. } => unreachable!("an authorized command never wraps another one"),
        };
        self.count(command, outcome.is_ok());
        match outcome {
            Ok(event) => TreeResult::Changed(Arc::new(event)),
            Err(error) => TreeResult::Rejected { index: self.index(), error },
        }
    }

    fn imported(&self, outcome: Result<(), TreeImportError>) -> TreeResult {
        match outcome {
            Ok(()) => TreeResult::Imported { index: self.index() },
            Err(error) => TreeResult::Rejected { index: self.index(), error: error.into() },
        }
    }

    fn import(
        &mut self,
        nodes: &[ImportedNode],
        timestamps: &EntryTimestamps,
    ) -> Result<(), TreeImportError> {
        if self.index != 0 {
            return Err(TreeImportError::Changed);
        }
        let mut after = self.clone();
        for node in nodes {
            let path = node.path.clone();
            let (created, modified) = (node.created, node.modified);
            if after.nodes.contains_key(&path) {
                return Err(TreeImportError::Exists { path });
            }
            if !path.parent().and_then(|parent| after.nodes.get(&parent)).is_some_and(|parent| parent.dir) {
                return Err(TreeImportError::NoDirectory { path });
            }
            if created > modified {
                return Err(TreeImportError::Indexes { path, created, modified });
            }
            let value = node.value.clone().unwrap_or_default();
            let has_same_index =
                |stored: &ReferenceNode| stored.modified == modified.0 && !stored.value.is_empty();
            if !value.is_empty() && after.nodes.values().any(has_same_index) {
                return Err(TreeImportError::IndexTaken { path, index: modified });
            }
            let dir = node.value.is_none();
            after.dirs_created += u64::from(dir);
            let expiry = node.expiration.map(|wall| {
                let remaining = wall.0.saturating_sub(timestamps.wall_time.0);
                (timestamps.cluster_time.0.saturating_add(remaining), wall.0)
            });
            let number = if dir { after.dirs_created } else { 0 };
            let stored =
                ReferenceNode { dir, value, created: created.0, modified: modified.0, expiry, number };
            after.nodes.insert(path, stored);
            after.importing = after.importing.max(Some(modified.0));
        }
        after.importing = after.importing.max(Some(0));
        *self = after;
        Ok(())
    }

    fn end_import(&mut self, index: TreeIndex) -> Result<(), TreeImportError> {
        if self.index != 0 {
            return Err(TreeImportError::Changed);
        }
        let modified = TreeIndex(self.importing.unwrap_or(0));
        if modified > index {
            return Err(TreeImportError::EndsBefore { index, modified });
        }
        self.importing = None;
        self.index = index.0;
        self.first_index = index.0 + 1;
        Ok(())
    }

    fn count(&mut self, command: &Command, success: bool) {
        let counts = &mut self.statistics;
        let (successes, failures) = match command {
            Command::Set(_) => (&mut counts.set_success, &mut counts.set_fail),
            Command::Create(_) | Command::CreateInOrder { .. } => {
                (&mut counts.create_success, &mut counts.create_fail)
            }
            Command::Update(_) => (&mut counts.update_success, &mut counts.update_fail),
            Command::CompareAndSwap { .. } => {
                (&mut counts.compare_and_swap_success, &mut counts.compare_and_swap_fail)
            }
            Command::Delete { .. } => (&mut counts.delete_success, &mut counts.delete_fail),
            _ => (&mut counts.compare_and_delete_success, &mut counts.compare_and_delete_fail),
        };
        *if success { successes } else { failures } += 1;
    }

    fn trim_history(&mut self) {
        self.first_index = self.first_index.max((self.index + 1).saturating_sub(self.window));
    }

    fn record(
        &mut self,
        action: TreeAction,
        refresh: bool,
        node: Node,
        previous: Option<Node>,
        timestamps: &EntryTimestamps,
    ) -> TreeEvent {
        self.index += 1;
        let node = Node { modified: self.index(), ..node };
        let event = TreeEvent {
            action,
            index: self.index(),
            node,
            previous,
            wall_time: timestamps.wall_time,
            refresh,
        };
        self.events.insert(self.index, event.clone());
        self.trim_history();
        event
    }

    fn make_dir(&mut self, path: &Path, expiry: Option<(u64, u64)>) {
        self.dirs_created += 1;
        let index = self.index + 1;
        let stored = ReferenceNode {
            dir: true,
            value: Bytes::new(),
            created: index,
            modified: index,
            expiry,
            number: self.dirs_created,
        };
        self.nodes.insert(path.clone(), stored);
    }

    fn write(
        &mut self,
        action: TreeAction,
        write: &NodeWrite,
        conditions: Option<&Conditions>,
        timestamps: &EntryTimestamps,
    ) -> Result<TreeEvent, TreeError> {
        let path = &write.path;
        if path.is_root() {
            return Err(TreeError::RootReadOnly);
        }
        let expiry = match write.ttl_seconds {
            None => None,
            Some(seconds) => {
                let expiry = seconds.checked_mul(NANOS_PER_SECOND).and_then(|nanos| {
                    Some((
                        timestamps.cluster_time.0.checked_add(nanos)?,
                        timestamps.wall_time.0.checked_add(nanos)?,
                    ))
                });
                Some(expiry.ok_or(TreeError::TtlTooLong { seconds })?)
            }
        };
        let creates = action == TreeAction::Set || action == TreeAction::Create;
        let old = match self.find(path) {
            Ok(old) => Some(old.clone()),
            Err(TreeError::NotFound { .. }) if creates && !write.refresh => None,
            Err(error) => return Err(error),
        };
        if let Some(old) = &old {
            if action == TreeAction::Create {
                return Err(TreeError::Exists { path: path.clone() });
            }
            if old.dir && (action != TreeAction::Update || !write.value.is_empty()) {
                return Err(TreeError::NotFile { path: path.clone() });
            }
            if let Some(conditions) = conditions {
                check(conditions, old)?;
            }
        }
        let previous = old.as_ref().map(|old| to_node(path, old));
        let index = self.index + 1;
        match &old {
            Some(old) if old.dir => {
                self.nodes.get_mut(path).expect("the directory was just looked up").expiry = expiry;
            }
            _ => {
                for parts in 1..path.depth() {
                    let node_path = path.prefix(parts);
                    if !self.nodes.contains_key(&node_path) {
                        self.make_dir(&node_path, None);
                    }
                }
                if write.dir && creates {
                    self.make_dir(path, expiry);
                } else {
                    let updated = old.as_ref().filter(|_| !creates);
                    let created = updated.map_or(index, |old| old.created);
                    let refreshed = old.as_ref().filter(|_| write.refresh).map(|old| old.value.clone());
                    let value = refreshed.unwrap_or_else(|| write.value.clone());
                    let stored =
                        ReferenceNode { dir: false, value, created, modified: index, expiry, number: 0 };
                    self.nodes.insert(path.clone(), stored);
                }
            }
        }
        let node = to_node(path, &self.nodes[path]);
        Ok(self.record(action, write.refresh, node, previous, timestamps))
    }

    fn remove(&mut self, action: TreeAction, path: &Path, timestamps: &EntryTimestamps) -> TreeEvent {
        let old = self.nodes[path].clone();
        self.nodes.retain(|node_path, _| node_path != path && !node_path.is_below(path));
        let removed = Node { value: Value::Absent, expiration: None, ..to_node(path, &old) };
        self.record(action, false, removed, Some(to_node(path, &old)), timestamps)
    }

    fn delete(
        &mut self,
        path: &Path,
        dir: bool,
        recursive: bool,
        timestamps: &EntryTimestamps,
    ) -> Result<TreeEvent, TreeError> {
        if path.is_root() {
            return Err(TreeError::RootReadOnly);
        }
        if self.find(path)?.dir {
            if !dir && !recursive {
                return Err(TreeError::NotFile { path: path.clone() });
            }
            if !recursive && self.nodes.keys().any(|node_path| node_path.is_below(path)) {
                return Err(TreeError::NotEmpty { path: path.clone() });
            }
        }
        Ok(self.remove(TreeAction::Delete, path, timestamps))
    }

    fn compare_and_delete(
        &mut self,
        path: &Path,
        conditions: &Conditions,
        timestamps: &EntryTimestamps,
    ) -> Result<TreeEvent, TreeError> {
        if path.is_root() {
            return Err(TreeError::RootReadOnly);
        }
        let old = self.find(path)?;
        if old.dir {
            return Err(TreeError::NotFile { path: path.clone() });
        }
        check(conditions, old)?;
        Ok(self.remove(TreeAction::CompareAndDelete, path, timestamps))
    }

    fn expire(&mut self, nodes_max: u32, timestamps: &EntryTimestamps) -> TreeResult {
        let mut nodes = 0;
        while nodes < u64::from(nodes_max) {
            let ending = self.nodes.iter().filter_map(|(path, stored)| {
                let parent = &self.nodes[&path.parent()?];
                let name = path.name().to_vec();
                Some((stored.expiry?.0, parent.number, name, path.clone()))
            });
            let Some((deadline, _, _, path)) = ending.min() else { break };
            if deadline > timestamps.cluster_time.0 {
                break;
            }
            self.remove(TreeAction::Expire, &path, timestamps);
            self.statistics.expire_count += 1;
            nodes += 1;
        }
        TreeResult::Expired { index: self.index(), nodes }
    }
}

fn check(conditions: &Conditions, old: &ReferenceNode) -> Result<(), TreeError> {
    let mut failure = CompareFailure::default();
    if let Some(expected) = conditions.value.as_ref().filter(|expected| **expected != old.value) {
        failure.value = Some((expected.clone(), old.value.clone()));
    }
    if let Some(expected) = conditions.index.filter(|expected| expected.0 != old.modified) {
        failure.index = Some((expected, TreeIndex(old.modified)));
    }
    if failure == CompareFailure::default() { Ok(()) } else { Err(TreeError::CompareFailed(failure)) }
}
