//! The stream rows, which are paged, and the list of the streams that have space to reclaim.
//!
//! Invariants:
//!
//! - A stream is in [`STREAMS_RECLAIMABLE`] exactly if [`StreamRow::is_reclaimable`] holds for its row.
//! - Storing a row reads no leaf. A command may therefore change more streams than the store can cache leaves
//!   for, and still write them all in one step.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use quorate_store::{BodyLocation, MissingLeaf, Tables};
use sha3::{Digest as _, Sha3_256};

use super::append::{decode_row, encode_row};
use super::rows::StreamRow;
use super::tables::{STREAMS, STREAMS_RECLAIMABLE};

/// The maximum length of a key. The store keeps two keys of each leaf in memory, so this bounds the memory per
/// stream, however long the names are.
const KEY_BYTES_MAX: usize = 64;
/// The number of bytes of a long name that its key retains. The rest of the key is a hash of the name.
const KEY_PREFIX_BYTES: usize = 40;
/// The maximum number of leaves that a command requests at a time.
pub(super) const LEAVES_PER_REQUEST_MAX: usize = 256;

/// The prefixes of the streams in which the server keeps the state of projections and persistent subscriptions,
/// and the history of scavenges.
const BOOKKEEPING_PREFIXES: [&[u8]; 3] = [b"$projections-$", b"$persistentsubscription-", b"$scavenges"];
/// The keys of [`STREAMS_RECLAIMABLE`] below this one belong to bookkeeping streams.
pub(super) const FIRST_CLIENT_STREAM: &[u8] = &[1];

/// Returns whether this is one of the server's own streams, whose unreadable events need no grace period.
pub(super) fn is_bookkeeping(name: &[u8]) -> bool {
    BOOKKEEPING_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the key of a stream in [`STREAMS_RECLAIMABLE`].
pub(super) fn reclaimable_key(name: &[u8]) -> Vec<u8> {
    [&[u8::from(!is_bookkeeping(name))], &stream_key(name)[..]].concat()
}

/// Returns the key under which a stream is stored. A short name is its own key, so that streams with similar
/// names share leaves.
#[must_use]
pub fn stream_key(name: &[u8]) -> Cow<'_, [u8]> {
    if name.len() < KEY_BYTES_MAX {
        return Cow::Borrowed(name);
    }
    let hash = Sha3_256::digest(name);
    Cow::Owned([&name[..KEY_PREFIX_BYTES], &hash[..KEY_BYTES_MAX - KEY_PREFIX_BYTES]].concat())
}

/// Returns the part of a name that is not in its key. It is the stream's row in [`STREAMS_RECLAIMABLE`].
fn name_suffix(name: &[u8]) -> &[u8] {
    if name.len() < KEY_BYTES_MAX { &[] } else { &name[KEY_PREFIX_BYTES..] }
}

/// Returns the name of the stream that a row of [`STREAMS_RECLAIMABLE`] stands for.
pub(super) fn reclaimable_name(key: &[u8], suffix: &[u8]) -> Bytes {
    let key = &key[1..];
    let prefix = if suffix.is_empty() { key } else { &key[..KEY_PREFIX_BYTES] };
    [prefix, suffix].concat().into()
}

/// Returns the stream or virtual stream with this name.
pub fn stream(tables: &Tables, name: &[u8]) -> Result<Option<StreamRow>, MissingLeaf> {
    Ok(tables.get_row(STREAMS, &stream_key(name))?.map(|entry| decode_row(&entry.row)))
}

/// Stores a stream's row. `old` must be the row that is stored now.
pub(super) fn put_stream(tables: &mut Tables, name: &[u8], old: Option<&StreamRow>, new: &StreamRow) {
    let key = stream_key(name);
    tables.replace(STREAMS, &key, old.map(encode_row).as_deref(), Some(&encode_row(new)));
    let listing = |row: &StreamRow| row.is_reclaimable().then(|| name_suffix(name));
    let (was_listed, is_listed) = (old.and_then(listing), listing(new));
    if was_listed != is_listed {
        tables.replace(STREAMS_RECLAIMABLE, &reclaimable_key(name), was_listed, is_listed);
    }
}

/// The leaves that must be loaded before a command can continue.
#[derive(Debug)]
pub(super) struct MissingLeaves(pub Vec<BodyLocation>);

impl From<MissingLeaf> for MissingLeaves {
    fn from(MissingLeaf(leaf): MissingLeaf) -> Self {
        Self(vec![leaf])
    }
}

/// The stored rows of the streams that one command uses. They stay valid while the command waits for leaves,
/// because no other command runs meanwhile.
#[derive(Debug, Default)]
pub(super) struct LoadedStreams {
    rows: HashMap<Bytes, Option<StreamRow>>,
    /// The number of leading names that [`Self::load`] need not examine again.
    names_done: usize,
}

impl LoadedStreams {
    /// Reads the rows of `names`. Each call for a command must pass the same sequence, or a prefix of it.
    pub fn load<'a>(
        &mut self,
        tables: &Tables,
        names: impl Iterator<Item = &'a Bytes>,
    ) -> Result<(), MissingLeaves> {
        let mut missing = BTreeSet::new();
        for name in names.skip(self.names_done) {
            if !self.rows.contains_key(name) {
                match stream(tables, name) {
                    Ok(row) => drop(self.rows.insert(name.clone(), row)),
                    Err(MissingLeaf(leaf)) => drop(missing.insert(leaf)),
                }
            }
            match missing.len() {
                0 => self.names_done += 1,
                LEAVES_PER_REQUEST_MAX => break,
                _ => {}
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(MissingLeaves(missing.into_iter().collect())) }
    }

    /// Returns a row as it was before the command.
    pub fn get(&self, name: &[u8]) -> Option<&StreamRow> {
        self.rows.get(name).expect("a command loads a stream's row before it uses it").as_ref()
    }
}
