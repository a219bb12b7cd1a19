//! A hash of the entire key space at one revision, which is equal on consistent members. It is computed by a
//! throttled scan and is independent of the tables' incremental hashes.

use quorate_ids::Revision;
use quorate_store::Store;

use super::command::{RangeEnd, RangeQuery};
use super::query::{RANGE_SLICE_KEYS, RangeResume, ScanProgress, load_value, range_slice, resolve_revision};
use super::result::KeysError;
use super::rows::{compacted_revision, current_revision};

/// The result of [`hash_kv`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    /// The CRC-32C of each key with its create revision, mod revision, version, lease and value, in key
    /// order.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: Revision,
    pub compact_revision: Revision,
    /// The store's revision when the scan started.
    pub revision: Revision,
}

/// Computes the hash at `revision` (0 for the current one). `pause` is called after every
/// [`RANGE_SLICE_KEYS`] keys so that the caller can throttle the scan. This may read from disk, so never call
/// it while holding the store's lock.
pub fn hash_kv(store: &Store, revision: Revision, mut pause: impl FnMut()) -> Result<KeysHash, KeysError> {
    let _pin = store.pin();
    let tables = store.read();
    let read_revision = resolve_revision(&tables, revision)?;
    let (compact_revision, revision) = (compacted_revision(&tables), current_revision(&tables));
    drop(tables);
    let query = RangeQuery::new(bytes::Bytes::new(), RangeEnd::Unbounded);
    let (mut resume, mut hash) = (RangeResume::default(), 0);
    loop {
        let progress = range_slice(&store.read(), &query, read_revision, &mut resume, RANGE_SLICE_KEYS)?;
        for kv in resume.take_results() {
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
            for (slot, number) in head.chunks_exact_mut(8).zip(numbers) {
                slot.copy_from_slice(&number.to_le_bytes());
            }
            for part in [&head[..], &kv.key, &value] {
                hash = crc32c::crc32c_append(hash, part);
            }
        }
        if progress == ScanProgress::Done {
            return Ok(KeysHash { hash, hash_revision: read_revision, compact_revision, revision });
        }
        pause();
    }
}
