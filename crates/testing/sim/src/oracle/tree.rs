//! The oracle for the tree model.
//!
//! It applies the committed commands to a simple reference implementation, which determines every result,
//! read and watch event. This checks that each change takes exactly the next index, that compares see the
//! state that the log implies, and that no acknowledged write is lost. It also checks that a node does not
//! expire earlier than the TTL that its client was promised.

use std::collections::BTreeMap;

use quorate_ids::{LogIndex, TreeIndex};
use quorate_models::EntryTimestamps;
use quorate_models::tree::{Command, GetQuery, Node, TreeAction, TreeError, TreeEvent, TreeResult, Watch};

use super::tree_reference::ReferenceTree;
use super::{CheckResult, Violation, ensure};

/// The reference implementation of the tree model, with its history.
#[derive(Default)]
pub struct TreeOracle {
    reference: ReferenceTree,
    /// The tree after each change, by tree index.
    states: BTreeMap<u64, ReferenceTree>,
    events: BTreeMap<u64, TreeEvent>,
    /// The tree index after each log index.
    indexes: Vec<u64>,
    /// For each tree index, the time until which a client may rely on the written node to exist, unless it is
    /// changed.
    guaranteed_until: BTreeMap<u64, u64>,
    pub counts: TreeCounts,
}

/// Counts of the tree operations that the oracle has checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeCounts {
    pub changes: u64,
    pub rejected: u64,
    /// Commands that were rejected because their auth revision was outdated.
    pub outdated: u64,
    pub auth_changes: u64,
    pub reads: u64,
    pub expired: u64,
    pub watch_events: u64,
}

/// The position of one watch over its lifetime, across members. It has received every event before `next`
/// exactly once and in order.
#[derive(Clone, Debug)]
pub struct TreeWatchCursor {
    pub watch: Watch,
    pub next: TreeIndex,
}

impl TreeOracle {
    #[must_use]
    pub fn reference(&self) -> &ReferenceTree {
        &self.reference
    }

    /// Applies a tree command that was committed at virtual time `now`.
    pub fn apply(
        &mut self,
        command: &Command,
        timestamps: &EntryTimestamps,
        now: u64,
    ) -> CheckResult<TreeResult> {
        if self.states.is_empty() {
            self.states.insert(0, self.reference.clone());
        }
        let reply = self.reference.apply(command, timestamps);
        let events = std::mem::take(&mut self.reference.events);
        self.counts.changes += events.len() as u64;
        self.counts.rejected += u64::from(matches!(reply, TreeResult::Rejected { .. }));
        self.counts.outdated += u64::from(matches!(reply, TreeResult::StaleAuth { .. }));
        self.counts.auth_changes += u64::from(matches!(reply, TreeResult::AuthChanged { .. }));
        for event in events.values().filter(|event| event.action == TreeAction::Expire) {
            self.counts.expired += 1;
            let expired_node = event.previous.as_ref().expect("an expiry event has a previous node");
            // A parent directory that a write created implicitly has the same index as the file, and may get
            // its own TTL.
            if expired_node.dir {
                continue;
            }
            let until = self.guaranteed_until.remove(&expired_node.modified.0).unwrap_or(0);
            ensure!(
                now >= until,
                "node {} expired {:.3} ms early",
                expired_node.path,
                until.saturating_sub(now) as f64 / 1e6
            );
        }
        self.events.extend(events);
        self.states.insert(self.reference.index().0, self.reference.clone());
        Ok(reply)
    }

    /// Records the tree index after a committed log entry of any kind.
    pub fn on_entry_committed(&mut self) {
        self.indexes.push(self.reference.index().0);
    }

    fn index_at(&self, index: LogIndex) -> u64 {
        let position = usize::try_from(index.0).expect("the index fits in a usize").checked_sub(1);
        position.and_then(|position| self.indexes.get(position)).copied().unwrap_or(0)
    }

    /// Records that a client, which sent its request at time `since`, received this result.
    pub fn on_response(&mut self, command: &Command, reply: &TreeResult, since: u64) {
        let (Command::Set(write)
        | Command::Create(write)
        | Command::CreateInOrder { write, .. }
        | Command::Update(write)
        | Command::CompareAndSwap { write, .. }) = command.without_auth()
        else {
            return;
        };
        // A directory's index does not change when its TTL does, so the index cannot identify a TTL.
        if let (TreeResult::Changed(event), Some(seconds)) = (reply, write.ttl_seconds)
            && !event.node.dir
        {
            // Member clocks drift by less than half a percent.
            self.guaranteed_until.insert(event.index.0, since + seconds * 1_000_000 * 995);
        }
    }

    /// Checks the result of a read on a member. For a linearizable read, `floor` is the log index that was
    /// known to be committed when the read began.
    pub fn check_read(
        &mut self,
        member: usize,
        floor: Option<LogIndex>,
        get: &GetQuery,
        actual: Result<(TreeIndex, Node, Vec<Node>), TreeError>,
    ) -> CheckResult {
        self.counts.reads += 1;
        let floor = floor.map_or(0, |floor| self.index_at(floor));
        if self.states.is_empty() {
            self.states.insert(0, self.reference.clone());
        }
        match actual {
            Ok((index, node, children)) => {
                ensure!(
                    index.0 >= floor,
                    "stale read: member {member} returned tree index {index} to a read that began after \
                     index {floor} was committed"
                );
                let Some(state) = self.states.get(&index.0) else {
                    return Err(Violation(format!(
                        "member {member} returned tree index {index}, which no command created"
                    )));
                };
                let expected = state.get(&get.path, get.recursive);
                let actual = Ok((node, children));
                ensure!(
                    actual == expected,
                    "member {member} responded to {get:?} at tree index {index} with\n  {actual:?}\nbut \
                     the log implies\n  {expected:?}"
                );
            }
            Err(error) => {
                let mut states = self.states.range(floor..);
                let is_possible = states
                    .any(|(_, state)| state.get(&get.path, get.recursive).err().as_ref() == Some(&error));
                ensure!(
                    is_possible,
                    "member {member} responded to {get:?} with {error:?}, which is not correct at any \
                     index from {floor} on"
                );
            }
        }
        Ok(())
    }

    /// Checks that `events` are exactly the events that the watcher is due up to and including `through`.
    pub fn check_events(
        &mut self,
        cursor: &mut TreeWatchCursor,
        events: &[TreeEvent],
        through: TreeIndex,
    ) -> CheckResult {
        ensure!(
            through <= self.reference.index(),
            "a tree watch reached index {through}, which is not committed"
        );
        let due = self.events.range(cursor.next.0..=through.0.max(cursor.next.0));
        let due = due.map(|(_, event)| event).filter(|event| event.index <= through);
        let expected: Vec<&TreeEvent> = due.filter(|event| cursor.watch.matches(event)).collect();
        let actual: Vec<&TreeEvent> = events.iter().collect();
        ensure!(
            actual == expected,
            "a tree watch of {:?} from {} received\n  {actual:?}\nbut the log implies\n  {expected:?}",
            cursor.watch,
            cursor.next
        );
        self.counts.watch_events += events.len() as u64;
        cursor.next = cursor.next.max(through.next());
        Ok(())
    }

    /// Checks a member's claim to a watcher that the history before `oldest` has been cleared.
    pub fn check_cleared(&self, cursor: &mut TreeWatchCursor, oldest: TreeIndex) -> CheckResult {
        ensure!(
            cursor.next < oldest && oldest <= self.reference.history_start(),
            "a tree watch from {} was told that the history starts at {oldest}, but it starts at {}",
            cursor.next,
            self.reference.history_start()
        );
        cursor.next = oldest;
        Ok(())
    }
}
