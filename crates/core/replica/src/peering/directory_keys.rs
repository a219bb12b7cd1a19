//! Proves that a process at a new address has a member's data directory.
//!
//! Each directory has a random secret, from which the member derives a key for each peer. A peer receives its key
//! whenever it verifies the member at its known address, and stores it. At a new address, the member must
//! present the same key.
//!
//! The file `peer-keys` is little-endian: magic u32, version u16, count u32, then member u64 and key u128 for
//! each entry, then a CRC32C of all of these. The entry of member 0 is the secret. It is replaced atomically.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::MemberId;
use sha1::{Digest, Sha1};

use crate::small_file;

const FILE: &str = "peer-keys";
const MAGIC: u32 = 0x514b_4559;
const VERSION: u16 = 1;
const ENTRY_BYTES: usize = 8 + 16;

/// A secret that one data directory shares with one peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DirectoryKey(pub u128);

impl std::fmt::Debug for DirectoryKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("DirectoryKey")
    }
}

/// The secret of this data directory, and the keys that its peers have presented.
///
/// Keys only authorize moves, and each verification at a known address renews them. A missing or corrupt file
/// is therefore replaced, and a member with a full disk works without one.
pub struct DirectoryKeys {
    disk: Arc<dyn Disk>,
    keys: BTreeMap<MemberId, DirectoryKey>,
    is_durable: bool,
}

impl DirectoryKeys {
    /// Reads the keys. `new_secret` is used if the directory has none yet.
    pub fn open(disk: Arc<dyn Disk>, new_secret: DirectoryKey) -> io::Result<Self> {
        let stored = small_file::read(disk.as_ref(), FILE)?.and_then(|bytes| decode(&bytes));
        let is_durable = stored.is_some();
        let mut keys = stored.unwrap_or_default();
        keys.entry(MemberId::ZERO).or_insert(new_secret);
        Ok(Self { disk, keys, is_durable })
    }

    /// Returns the key that this directory presents to `peer`, after trying to make the secret durable.
    pub fn issued_for(&mut self, peer: MemberId) -> DirectoryKey {
        self.persist();
        let secret = self.keys[&MemberId::ZERO].0.to_le_bytes();
        let digest = Sha1::new().chain_update(secret).chain_update(peer.0.to_le_bytes()).finalize();
        DirectoryKey(u128::from_le_bytes(digest[..16].try_into().expect("a SHA-1 digest has 20 bytes")))
    }

    /// Records the key that `peer` presented at its known address.
    pub fn record(&mut self, peer: MemberId, key: DirectoryKey) {
        self.is_durable &= self.keys.insert(peer, key) == Some(key);
        self.persist();
    }

    /// Returns whether `peer` presented `key` when it was last verified.
    #[must_use]
    pub fn is_key_of(&self, peer: MemberId, key: DirectoryKey) -> bool {
        self.keys.get(&peer) == Some(&key)
    }

    fn persist(&mut self) {
        if self.is_durable {
            return;
        }
        match small_file::replace(self.disk.as_ref(), FILE, &encode(&self.keys)) {
            Ok(()) => self.is_durable = true,
            Err(error) => {
                tracing::warn!(%error, "cannot write {FILE}; members may be unable to change address")
            }
        }
    }
}

fn encode(keys: &BTreeMap<MemberId, DirectoryKey>) -> Vec<u8> {
    let mut entries = Vec::with_capacity(keys.len() * ENTRY_BYTES);
    for (member, key) in keys {
        entries.extend(member.0.to_le_bytes());
        entries.extend(key.0.to_le_bytes());
    }
    small_file::encode_with_checksum(MAGIC, VERSION, keys.len() as u32, &entries)
}

fn decode(bytes: &[u8]) -> Option<BTreeMap<MemberId, DirectoryKey>> {
    let entry = |entry: &[u8]| {
        let (member, key) = entry.split_first_chunk()?;
        Some((MemberId(u64::from_le_bytes(*member)), DirectoryKey(u128::from_le_bytes(key.try_into().ok()?))))
    };
    let entries = bytes.get(small_file::HEADER_BYTES..)?.chunks_exact(ENTRY_BYTES);
    // Encoding the entries again checks the header and the checksum.
    entries.map(entry).collect::<Option<_>>().filter(|keys| encode(keys) == bytes)
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;

    #[test]
    fn keys_survive_a_restart_and_differ_between_peers_and_directories() {
        let open = |disk: &MemoryDisk, secret| {
            DirectoryKeys::open(Arc::new(disk.clone()), DirectoryKey(secret)).expect("the keys open")
        };
        let (disk, peer) = (MemoryDisk::new(), MemberId(2));
        let mut first_run = open(&disk, 1);
        let issued = first_run.issued_for(peer);
        first_run.record(peer, DirectoryKey(7));
        let mut second_run = open(&disk, 2);
        assert_eq!(second_run.issued_for(peer), issued);
        assert_ne!(second_run.issued_for(MemberId(3)), issued);
        assert_ne!(open(&MemoryDisk::new(), 2).issued_for(peer), issued);
        assert!(second_run.is_key_of(peer, DirectoryKey(7)) && !second_run.is_key_of(peer, DirectoryKey(8)));
    }
}
