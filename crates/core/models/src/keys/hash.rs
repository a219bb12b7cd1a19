//! A hash over the whole key space at one revision: equal on members that agree. A paced scan, apart from the tables'
//! own incremental hashes.

use quorate_ids::Revision;
use quorate_store::Store;

use super::command::{RangeEnd, RangeQuery};
use super::query::{Progress, RANGE_SLICE_KEYS, RangeResume, load_value, range_slice, resolve_revision};
use super::reply::KeysError;
use super::rows::{compacted_revision, current_revision};

/// What [`hash_kv`] came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    /// CRC-32C over key, create and mod revision, version, lease and value of each key, in order.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: Revision,
    pub compact_revision: Revision,
    /// The store's newest revision when the scan started.
    pub revision: Revision,
}

/// The hash at `revision` (0: the newest). The caller paces it: `pause` is called after each [`RANGE_SLICE_KEYS`] keys. Reads the
/// disk where it must: never call it with the store's lock held.
pub fn hash_kv(store: &Store, revision: Revision, mut pause: impl FnMut()) -> Result<KeysHash, KeysError> {
    let _pin = store.pin();
    let tables = store.read();
    let at = resolve_revision(&tables, revision)?;
    let (compact_revision, revision) = (compacted_revision(&tables), current_revision(&tables));
    drop(tables);
    let query = RangeQuery::new(bytes::Bytes::new(), RangeEnd::Unbounded);
    let (mut resume, mut hash) = (RangeResume::default(), 0);
    loop {
        let progress = range_slice(&store.read(), &query, at, &mut resume, RANGE_SLICE_KEYS)?;
        for kv in resume.take_found() {
            let value = load_value(store, &kv.value)?;
            let mut head = [0; 48];
            let numbers = [
                kv.key.len() as u64,
                kv.meta.create_revision.0,
                kv.meta.mod_revision.0,
                kv.meta.version,
                kv.meta.lease as u64,
                value.len() as u64,
            ];
            for (place, number) in head.chunks_exact_mut(8).zip(numbers) {
                place.copy_from_slice(&number.to_le_bytes());
            }
            for part in [&head[..], &kv.key, &value] {
                hash = crc32c::crc32c_append(hash, part);
            }
        }
        if progress == Progress::Done {
            return Ok(KeysHash { hash, hash_revision: at, compact_revision, revision });
        }
        pause();
    }
}
