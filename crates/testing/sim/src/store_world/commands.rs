//! The commands of the store world, and a simple reference implementation that computes their expected
//! results.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_store::{BodyLocation, MissingLeaf, RecordOwners, Store, TableId, Tables};

use crate::rng::Rng;

/// The two paged tables, which are larger than memory. `PLAIN` is a table whose index is in memory.
pub const PAGED: [TableId; 2] = [TableId(0x30), TableId(0x31)];
pub const PLAIN: TableId = TableId(0x10);
pub const TABLES: [TableId; 3] = [PAGED[0], PAGED[1], PLAIN];
/// The maximum number of keys in a table.
const KEYS: u64 = 1500;

#[derive(Clone, Debug)]
pub enum Command {
    /// Puts `count` rows, starting at key `from`, with a key distance of `stride`.
    Put {
        table: TableId,
        from: u64,
        stride: u64,
        count: u64,
        seed: u64,
        row_bytes: u64,
        body_bytes: Option<u64>,
    },
    Remove {
        table: TableId,
        from: u64,
        stride: u64,
        count: u64,
    },
    /// Removes and reinserts a row twice in one command.
    RemoveAndReinsert {
        table: TableId,
        number: u64,
    },
    Rows {
        table: TableId,
        from: u64,
        to: Option<u64>,
        reverse: bool,
        rows_max: usize,
    },
    Count {
        table: TableId,
        from: u64,
        to: Option<u64>,
    },
    Nth {
        table: TableId,
        position: u64,
    },
}

/// A row as it was read: the key, the row, and the body's location or bytes.
pub type ReadRow<B> = (Vec<u8>, Vec<u8>, Option<B>);

#[derive(Clone, Debug, PartialEq)]
pub enum StoreCommandResult<B> {
    Changed(u64),
    Rows(Vec<ReadRow<B>>),
    Count(u64),
}

pub fn key(number: u64) -> Vec<u8> {
    // Keys sort by their number but have different lengths.
    let mut key = format!("{:05}", number % KEYS).into_bytes();
    key.resize(5 + (number % KEYS) as usize % 3, b'.');
    key
}

fn filled(seed: u64, len: u64) -> Vec<u8> {
    let mut bytes = seed.to_le_bytes().repeat(len as usize / 8 + 1);
    bytes.truncate(len as usize);
    bytes
}

impl Command {
    pub fn generate(rng: &mut Rng, appended: &mut u64) -> Self {
        let table = *rng.pick(&TABLES);
        let from = rng.below(KEYS);
        let to = rng.one_in(2).then(|| from + rng.below(KEYS));
        match rng.below(20) {
            // Append at the end, as events are.
            0..4 => {
                let count = rng.between(1, 60);
                let from = *appended;
                *appended = (from + count) % KEYS;
                let seed = rng.draw();
                let (row_bytes, body_bytes) = (rng.below(60), rng.one_in(4).then(|| rng.below(600)));
                Self::Put { table: PAGED[0], from, stride: 1, count, seed, row_bytes, body_bytes }
            }
            4..10 => {
                let (stride, count, seed) = (rng.between(1, 97), rng.between(1, 40), rng.draw());
                let (row_bytes, body_bytes) = (rng.below(300), rng.one_in(3).then(|| rng.below(1500)));
                Self::Put { table, from, stride, count, seed, row_bytes, body_bytes }
            }
            10..13 => Self::Remove { table, from, stride: rng.between(1, 5), count: rng.between(1, 60) },
            13 => Self::RemoveAndReinsert { table, number: from },
            14..17 => {
                Self::Rows { table, from, to, reverse: rng.one_in(2), rows_max: rng.below(60) as usize }
            }
            17 => Self::Nth { table, position: rng.below(KEYS / 2) },
            _ => Self::Count { table, from, to },
        }
    }

    fn table(&self) -> TableId {
        match self {
            Self::Put { table, .. }
            | Self::Remove { table, .. }
            | Self::RemoveAndReinsert { table, .. }
            | Self::Rows { table, .. }
            | Self::Count { table, .. }
            | Self::Nth { table, .. } => *table,
        }
    }

    fn keys(from: u64, stride: u64, count: u64) -> impl Iterator<Item = Vec<u8>> {
        (0..count).map(move |at| key(from + at * stride))
    }

    /// Applies the command as a model does: it requests all cold leaves before it changes anything.
    pub fn apply(&self, tables: &mut Tables) -> Result<StoreCommandResult<BodyLocation>, MissingLeaf> {
        match *self {
            Self::Put { table, from, stride, count, seed, row_bytes, body_bytes } => {
                let mut old = Vec::new();
                for key in Self::keys(from, stride, count) {
                    old.push(tables.get_row(table, &key)?.and_then(|row| row.body));
                }
                for (key, old) in Self::keys(from, stride, count).zip(old) {
                    let owners = RecordOwners { first: (table, &key), second: None };
                    let at = body_bytes.map(|len| tables.append(owners, &[&filled(seed, len)]));
                    tables.put(table, &key, &filled(!seed, row_bytes), at);
                    old.into_iter().for_each(|old| tables.retire(old));
                }
                Ok(StoreCommandResult::Changed(count))
            }
            Self::Remove { table, from, stride, count } => {
                let mut old = Vec::new();
                for key in Self::keys(from, stride, count) {
                    old.push(tables.get_row(table, &key)?.and_then(|row| row.body));
                }
                let removed = Self::keys(from, stride, count).filter(|key| tables.remove(table, key)).count();
                old.into_iter().flatten().for_each(|old| tables.retire(old));
                Ok(StoreCommandResult::Changed(removed as u64))
            }
            Self::RemoveAndReinsert { table, number } => {
                let key = key(number);
                let old = tables.get_row(table, &key)?.and_then(|row| row.body);
                old.into_iter().for_each(|old| tables.retire(old));
                for _ in 0..2 {
                    tables.remove(table, &key);
                    tables.put(table, &key, b"again", None);
                }
                Ok(StoreCommandResult::Changed(1))
            }
            Self::Rows { table, from, to, reverse, rows_max } => {
                let (from, to, mut rows) = (key(from), to.map(key), Vec::new());
                tables.walk(table, (&from, to.as_deref()), reverse, &mut |key, entry| {
                    if rows.len() == rows_max {
                        return ControlFlow::Break(());
                    }
                    rows.push((key.to_vec(), entry.row.to_vec(), entry.body));
                    ControlFlow::Continue(())
                })?;
                Ok(StoreCommandResult::Rows(rows))
            }
            Self::Count { table, from, to } => {
                tables.count_rows(table, &key(from), to.map(key).as_deref()).map(StoreCommandResult::Count)
            }
            Self::Nth { table, position } => {
                let row_at_position = tables.nth(table, position)?;
                Ok(StoreCommandResult::Rows(
                    row_at_position.into_iter().map(|(key, row)| (key, row.row.to_vec(), row.body)).collect(),
                ))
            }
        }
    }
}

type Rows = BTreeMap<Vec<u8>, (Vec<u8>, Option<Bytes>)>;

/// The reference state: plain maps, plus the same rows in a fully in-memory store that provides the expected
/// hashes.
pub struct StoreReference {
    pub rows: BTreeMap<TableId, Rows>,
    pub in_memory_store: Store,
}

impl StoreReference {
    pub fn new() -> Self {
        Self {
            rows: TABLES.iter().map(|&table| (table, Rows::new())).collect(),
            in_memory_store: Store::in_memory(),
        }
    }

    /// Returns the expected result of the command at `index`, and the expected table hashes after it.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> (StoreCommandResult<Bytes>, [u128; 3]) {
        {
            let mut tables = self.in_memory_store.write();
            tables.begin_command(index);
            command.apply(&mut tables).expect("an in-memory store has no cold leaves");
        }
        let hashes = TABLES.map(|table| self.in_memory_store.read().hash(table));
        (self.expected_result(command), hashes)
    }

    fn expected_result(&mut self, command: &Command) -> StoreCommandResult<Bytes> {
        let read = |(key, (row, body)): (&Vec<u8>, &(Vec<u8>, Option<Bytes>))| {
            (key.clone(), row.clone(), body.clone())
        };
        let rows = self.rows.get_mut(&command.table()).expect("the table exists");
        match command {
            Command::Put { from, stride, count, seed, row_bytes, body_bytes, .. } => {
                let value =
                    (filled(!seed, *row_bytes), body_bytes.map(|len| Bytes::from(filled(*seed, len))));
                Command::keys(*from, *stride, *count).for_each(|key| drop(rows.insert(key, value.clone())));
                StoreCommandResult::Changed(*count)
            }
            Command::Remove { from, stride, count, .. } => {
                let removed = Command::keys(*from, *stride, *count).filter(|key| rows.remove(key).is_some());
                StoreCommandResult::Changed(removed.count() as u64)
            }
            Command::RemoveAndReinsert { number, .. } => {
                rows.insert(key(*number), (b"again".to_vec(), None));
                StoreCommandResult::Changed(1)
            }
            Command::Rows { from, to, reverse, rows_max, .. } => {
                let (from, to) = (key(*from), to.map(key));
                let is_inside =
                    |(key, _): &(&Vec<u8>, _)| **key >= from && to.as_ref().is_none_or(|to| *key < to);
                let inside = rows.iter().filter(is_inside);
                StoreCommandResult::Rows(if *reverse {
                    inside.rev().take(*rows_max).map(read).collect()
                } else {
                    inside.take(*rows_max).map(read).collect()
                })
            }
            Command::Count { from, to, .. } => {
                let (from, to) = (key(*from), to.map(key));
                let is_inside = |key: &&Vec<u8>| **key >= from && to.as_ref().is_none_or(|to| *key < to);
                StoreCommandResult::Count(rows.keys().filter(is_inside).count() as u64)
            }
            Command::Nth { position, .. } => {
                StoreCommandResult::Rows(rows.iter().nth(*position as usize).map(read).into_iter().collect())
            }
        }
    }
}
