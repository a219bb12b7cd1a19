//! The row encodings of the tree model's tables, as specified in `docs/formats/tree-tables.md`.
//!
//! The store verifies the bytes of every row before returning them, so a row that does not parse indicates a
//! bug. Decoding it panics, which stops only this member.

use quorate_codec::{ByteReader, put_varint, put_varints};
use quorate_ids::{ClusterTime, TreeIndex, WallTime};
use quorate_store::Tables;

use super::path::Path;
use super::result::{TreeAction, TreeStatistics};
use crate::encoding::bit;
use crate::tree::tables::{TREE, TREE_DEADLINES, TREE_DIRS, TREE_EVENTS, TREE_META};

/// The default number of events retained in the history, which is the same as in etcd.
pub const HISTORY_EVENTS_DEFAULT: u64 = 1000;

/// The ID of a directory. IDs are never reused, and the root's is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DirId(pub u64);

impl DirId {
    pub(super) const ROOT: Self = Self(0);

    pub(super) fn key(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    pub(super) fn from_key(key: &[u8]) -> Self {
        Self(u64::from_be_bytes(key[..8].try_into().expect("a directory ID has 8 bytes")))
    }
}

/// Returns the key of a node in `TREE`, or of a directory in `TREE_DIRS`: a directory ID followed by a name.
pub(super) fn node_key(dir: DirId, name: &[u8]) -> Vec<u8> {
    [&dir.key()[..], name].concat()
}

/// Returns the first key after all keys that start with this number, or `None` if the number is the maximum.
pub(super) fn number_prefix_end(number: u64) -> Option<[u8; 8]> {
    number.checked_add(1).map(u64::to_be_bytes)
}

/// The expiry of a node: the deadline that applies, and the wall clock time shown to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeExpiry {
    pub deadline: ClusterTime,
    pub expiration: WallTime,
}

/// A row of `TREE`, which describes a node. Its body is the value, unless that is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeRow {
    pub created: u64,
    pub modified: u64,
    /// The directory's ID, or `None` for a file.
    pub dir: Option<DirId>,
    pub lifetime: Option<NodeExpiry>,
}

const NODE_DIR: u8 = 1;
const NODE_LIFETIME: u8 = 2;

impl NodeRow {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(bit(self.dir.is_some(), NODE_DIR) | bit(self.lifetime.is_some(), NODE_LIFETIME));
        put_varints(out, [self.modified, self.modified - self.created]);
        if let Some(dir) = self.dir {
            put_varint(out, dir.0);
        }
        if let Some(lifetime) = self.lifetime {
            put_varints(out, [lifetime.deadline.0, lifetime.expiration.0]);
        }
    }

    pub(super) fn decode(row: &[u8]) -> Self {
        Self::parse(row).expect("a TREE row is well formed")
    }

    fn parse(row: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(row);
        let flags = reader.u8()?;
        let modified = reader.varint()?;
        let created = modified.checked_sub(reader.varint()?)?;
        let dir = if flags & NODE_DIR != 0 { Some(DirId(reader.varint()?)) } else { None };
        let lifetime = if flags & NODE_LIFETIME != 0 { Some(read_lifetime(&mut reader)?) } else { None };
        reader.rest().is_empty().then_some(Self { created, modified, dir, lifetime })
    }
}

fn read_lifetime(reader: &mut ByteReader<'_>) -> Option<NodeExpiry> {
    Some(NodeExpiry { deadline: ClusterTime(reader.varint()?), expiration: WallTime(reader.varint()?) })
}

/// The state of a node before an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PreviousRow {
    pub dir: bool,
    pub created: u64,
    pub modified: u64,
    pub expiration: Option<WallTime>,
}

/// A row of `TREE_EVENTS`. The event's index and path are in the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EventRow {
    pub action: TreeAction,
    pub dir: bool,
    pub refresh: bool,
    pub created: u64,
    pub wall_time: WallTime,
    pub expiration: Option<WallTime>,
    pub previous: Option<PreviousRow>,
}

const EVENT_DIR: u8 = 1;
const EVENT_REFRESH: u8 = 2;
const EVENT_EXPIRATION: u8 = 4;
const EVENT_PREVIOUS: u8 = 8;
const PREVIOUS_DIR: u8 = 16;
const PREVIOUS_EXPIRATION: u8 = 32;

impl EventRow {
    pub(super) fn encode(&self, index: u64, out: &mut Vec<u8>) {
        out.clear();
        out.push(self.action as u8);
        let mut flags = bit(self.dir, EVENT_DIR)
            | bit(self.refresh, EVENT_REFRESH)
            | bit(self.expiration.is_some(), EVENT_EXPIRATION);
        if let Some(previous) = &self.previous {
            flags |= EVENT_PREVIOUS
                | bit(previous.dir, PREVIOUS_DIR)
                | bit(previous.expiration.is_some(), PREVIOUS_EXPIRATION);
        }
        out.push(flags);
        put_varints(out, [index - self.created, self.wall_time.0]);
        if let Some(expiration) = self.expiration {
            put_varint(out, expiration.0);
        }
        if let Some(previous) = &self.previous {
            put_varints(out, [index - previous.modified, previous.modified - previous.created]);
            if let Some(expiration) = previous.expiration {
                put_varint(out, expiration.0);
            }
        }
    }

    pub(super) fn decode(index: u64, row: &[u8]) -> Self {
        Self::parse(index, row).expect("a TREE_EVENTS row is well formed")
    }

    fn parse(index: u64, row: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(row);
        let action = *TreeAction::ALL.get(usize::from(reader.u8()?))?;
        let flags = reader.u8()?;
        let created = index.checked_sub(reader.varint()?)?;
        let wall_time = WallTime(reader.varint()?);
        let expiration = if flags & EVENT_EXPIRATION != 0 { Some(WallTime(reader.varint()?)) } else { None };
        let mut previous = None;
        if flags & EVENT_PREVIOUS != 0 {
            let modified = index.checked_sub(reader.varint()?)?;
            let created = modified.checked_sub(reader.varint()?)?;
            let expiration =
                if flags & PREVIOUS_EXPIRATION != 0 { Some(WallTime(reader.varint()?)) } else { None };
            previous = Some(PreviousRow { dir: flags & PREVIOUS_DIR != 0, created, modified, expiration });
        }
        let (dir, refresh) = (flags & EVENT_DIR != 0, flags & EVENT_REFRESH != 0);
        let row = Self { action, dir, refresh, created, wall_time, expiration, previous };
        reader.rest().is_empty().then_some(row)
    }
}

/// Returns a key of `TREE_EVENTS`: the index followed by the path.
pub(super) fn event_key(index: u64, path: &Path) -> Vec<u8> {
    [&index.to_be_bytes()[..], path.as_bytes()].concat()
}

pub(super) fn read_event_key(key: &[u8]) -> (u64, Path) {
    let (index, path) = key.split_at(8);
    (
        u64::from_be_bytes(index.try_into().expect("a TREE_EVENTS key starts with an 8-byte index")),
        Path::from_stored(path),
    )
}

/// A row of `TREE_VALUES`: the current status of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueState {
    /// The value is still the node's current value.
    Current,
    /// The value was removed along with a directory, so no event refers to it as the previous value.
    Orphaned,
    /// The event with this index refers to the value as the previous value.
    Superseded(u64),
}

impl ValueState {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.clear();
        match self {
            Self::Current => {}
            Self::Orphaned => put_varint(out, 0),
            Self::Superseded(index) => put_varint(out, index),
        }
    }

    pub(super) fn decode(row: &[u8]) -> Self {
        if row.is_empty() {
            return Self::Current;
        }
        match ByteReader::new(row).varint().expect("a TREE_VALUES row is well formed") {
            0 => Self::Orphaned,
            index => Self::Superseded(index),
        }
    }
}

/// Returns a key of `TREE_DEADLINES`: the deadline followed by the node's key.
pub(super) fn deadline_key(deadline: ClusterTime, node: &[u8]) -> Vec<u8> {
    [&deadline.0.to_be_bytes()[..], node].concat()
}

/// Encodes a row of `TREE_DIRS`: the ID of a directory's parent.
pub(super) fn write_parent(parent: DirId, out: &mut Vec<u8>) {
    out.clear();
    put_varint(out, parent.0);
}

pub(super) fn read_parent(row: &[u8]) -> DirId {
    DirId(ByteReader::new(row).varint().expect("a TREE_DIRS row is well formed"))
}

/// The overall state of the tree, stored in row `s` of `TREE_META`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TreeState {
    /// The index of the last change.
    pub index: u64,
    /// The start of the history. The events from this index through `index` are retained.
    pub history_start: u64,
    /// The maximum number of retained events.
    pub window: u64,
    /// The ID of the next directory.
    pub next_dir: u64,
    /// During an import, the highest modified index among the imported nodes.
    pub importing: Option<u64>,
}

const META_STATE: &[u8] = b"s";
const META_COUNTERS: &[u8] = b"c";

impl Default for TreeState {
    fn default() -> Self {
        Self { index: 0, history_start: 1, window: HISTORY_EVENTS_DEFAULT, next_dir: 1, importing: None }
    }
}

impl TreeState {
    pub(super) fn read(tables: &Tables) -> Self {
        let Some(entry) = tables.get(TREE_META, META_STATE) else { return Self::default() };
        let mut reader = ByteReader::new(entry.row);
        let mut next = || reader.varint().expect("a TREE_META row is well formed");
        let (index, history_start, window, next_dir) = (next(), next(), next(), next());
        let importing = if reader.rest().is_empty() { None } else { reader.varint() };
        Self { index, history_start, window, next_dir, importing }
    }

    pub(super) fn write(&self, tables: &mut Tables, scratch: &mut Vec<u8>) {
        scratch.clear();
        put_varints(scratch, [self.index, self.history_start, self.window, self.next_dir]);
        if let Some(modified) = self.importing {
            put_varint(scratch, modified);
        }
        tables.put(TREE_META, META_STATE, scratch, None);
    }
}

/// Returns the index of the last change, or 0 if there was none.
#[must_use]
pub fn current_index(tables: &Tables) -> TreeIndex {
    TreeIndex(TreeState::read(tables).index)
}

/// Returns the number of events that the history retains.
#[must_use]
pub fn history_window(tables: &Tables) -> u64 {
    TreeState::read(tables).window
}

/// Returns the size of the tree's rows, which the quota counts in addition to the records of its values.
/// Directories, empty files and events have no records, but their names and paths use memory.
pub(crate) fn row_bytes(tables: &Tables) -> u64 {
    const BYTES_PER_ROW: u64 = 64;
    let bytes_of = |table| tables.row_bytes(table) + BYTES_PER_ROW * tables.len(table);
    [TREE, TREE_DIRS, TREE_DEADLINES, TREE_EVENTS].into_iter().map(bytes_of).sum()
}

/// Returns the counts of command outcomes.
#[must_use]
pub fn statistics(tables: &Tables) -> TreeStatistics {
    let Some(entry) = tables.get(TREE_META, META_COUNTERS) else { return TreeStatistics::default() };
    postcard::from_bytes(entry.row).expect("a TREE_META row is well formed")
}

/// Stores the counters, which postcard encodes as one varint each.
pub(super) fn write_statistics(tables: &mut Tables, statistics: &TreeStatistics, scratch: &mut Vec<u8>) {
    scratch.clear();
    *scratch = postcard::to_extend(statistics, std::mem::take(scratch)).expect("integers are serializable");
    tables.put(TREE_META, META_COUNTERS, scratch, None);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip() {
        let lifetime = NodeExpiry { deadline: ClusterTime(1 << 40), expiration: WallTime(u64::MAX) };
        let mut out = Vec::new();
        for dir in [None, Some(DirId(7))] {
            for lifetime in [None, Some(lifetime)] {
                let row = NodeRow { created: 3, modified: 1 << 50, dir, lifetime };
                row.encode(&mut out);
                assert_eq!(NodeRow::decode(&out), row);
            }
        }
        let previous = PreviousRow { dir: true, created: 4, modified: 9, expiration: Some(WallTime(5)) };
        for action in TreeAction::ALL {
            for previous in [None, Some(previous), Some(PreviousRow { expiration: None, ..previous })] {
                for expiration in [None, Some(WallTime(77))] {
                    let (dir, refresh) = (action == TreeAction::Delete, action == TreeAction::Update);
                    let wall_time = WallTime(1 << 60);
                    let row = EventRow { action, dir, refresh, created: 4, wall_time, expiration, previous };
                    row.encode(10, &mut out);
                    assert_eq!(EventRow::decode(10, &out), row);
                }
            }
        }
        for state in [ValueState::Current, ValueState::Orphaned, ValueState::Superseded(1)] {
            state.encode(&mut out);
            assert_eq!(ValueState::decode(&out), state);
        }
    }
}
