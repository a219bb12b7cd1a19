//! The peer registry, which records the first incarnation of each peer. A member that returns with an empty
//! data directory is a new incarnation. It may have forgotten its votes, so it is rejected until it is
//! removed from the cluster and added again.
//!
//! Invariant: the first recorded incarnation never changes. It is recorded when the peer connects or when a
//! committed member list names it, whichever comes first. A member that never saw a peer's first incarnation
//! therefore still rejects the second.
//!
//! The file `peers` is little-endian: magic u32, version u16, count u32, then member u64 and incarnation u64
//! for each peer, then a CRC32C of all of these. It is replaced atomically.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_disk::Disk;
use quorate_ids::{Incarnation, MemberId};

use crate::membership::MemberList;
use crate::mutants::planted;
use crate::small_file;

const FILE: &str = "peers";
const MAGIC: u32 = 0x5142_4f4f;
const VERSION: u16 = 1;

/// The durable record of each peer's first incarnation.
pub struct PeerRegistry {
    disk: Arc<dyn Disk>,
    known: Mutex<BTreeMap<MemberId, Incarnation>>,
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{FILE}: {reason}"))
}

impl PeerRegistry {
    /// Reads the registry, or starts with an empty one.
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let known = match small_file::read(disk.as_ref(), FILE)? {
            Some(bytes) => decode(&bytes)?,
            None => BTreeMap::new(),
        };
        Ok(Self { disk, known: Mutex::new(known) })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, Incarnation>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns every known peer with its first incarnation.
    #[must_use]
    pub fn all(&self) -> Vec<(MemberId, Incarnation)> {
        self.lock().iter().map(|(member, incarnation)| (*member, *incarnation)).collect()
    }

    /// Returns the first incarnation of `member`, if it is known.
    #[must_use]
    pub fn known(&self, member: MemberId) -> Option<Incarnation> {
        self.lock().get(&member).copied()
    }

    /// Returns whether `member` may connect as `incarnation`. A peer's first incarnation is recorded durably
    /// before this returns.
    pub fn admit(&self, member: MemberId, incarnation: Incarnation) -> io::Result<bool> {
        let mut known = self.lock();
        if let Some(first) = known.get(&member) {
            return Ok(*first == incarnation || planted!(CountAWipedVote));
        }
        let mut updated = known.clone();
        updated.insert(member, incarnation);
        self.persist(&updated)?;
        *known = updated;
        Ok(true)
    }

    /// Records the incarnations in `list` of members that are not known yet. They are durable when this
    /// returns.
    pub fn record_member_list(&self, list: &MemberList) -> io::Result<()> {
        let mut known = self.lock();
        let unknown: Vec<_> = list
            .iter()
            .filter(|member| member.incarnation != Incarnation::ZERO && !known.contains_key(&member.id))
            .map(|member| (member.id, member.incarnation))
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        let mut updated = known.clone();
        updated.extend(unknown);
        self.persist(&updated)?;
        *known = updated;
        Ok(())
    }

    fn persist(&self, known: &BTreeMap<MemberId, Incarnation>) -> io::Result<()> {
        small_file::replace(self.disk.as_ref(), FILE, &encode(known))
    }
}

fn encode(known: &BTreeMap<MemberId, Incarnation>) -> Vec<u8> {
    let mut out = Vec::new();
    for (member, incarnation) in known {
        out.extend(member.0.to_le_bytes());
        out.extend(incarnation.0.to_le_bytes());
    }
    small_file::encode_with_checksum(MAGIC, VERSION, known.len() as u32, &out)
}

fn decode(bytes: &[u8]) -> io::Result<BTreeMap<MemberId, Incarnation>> {
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or_else(|| invalid("the file is truncated"))?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return Err(invalid(
            "checksum mismatch; delete this file only if this member is being rebuilt from its peers",
        ));
    }
    let (magic, rest) = body.split_first_chunk::<4>().ok_or_else(|| invalid("the file is truncated"))?;
    let (version, rest) = rest.split_first_chunk::<2>().ok_or_else(|| invalid("the file is truncated"))?;
    if u32::from_le_bytes(*magic) != MAGIC || u16::from_le_bytes(*version) != VERSION {
        return Err(invalid(
            "not a peer registry, or one with a format version that this binary cannot read",
        ));
    }
    let (_, entries) = rest.split_first_chunk::<4>().ok_or_else(|| invalid("the file is truncated"))?;
    let pairs = entries.chunks_exact(16).map(|pair| {
        let word =
            |at: usize| u64::from_le_bytes(pair[at..at + 8].try_into().expect("the slice has eight bytes"));
        (MemberId(word(0)), Incarnation(word(8)))
    });
    Ok(pairs.collect())
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;
    use crate::membership::Member;

    #[test]
    fn wiped_peer_is_rejected_after_restart() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let registry = PeerRegistry::open(disk.clone()).expect("an empty registry opens");
        assert!(registry.admit(MemberId(1), Incarnation(10)).expect("the first incarnation can be recorded"));
        assert!(registry.admit(MemberId(2), Incarnation(20)).expect("the first incarnation can be recorded"));
        let registry = PeerRegistry::open(disk).expect("the registry opens");
        assert!(registry.admit(MemberId(1), Incarnation(10)).expect("checking a known peer needs no I/O"));
        assert!(!registry.admit(MemberId(1), Incarnation(11)).expect("checking a known peer needs no I/O"));
    }

    #[test]
    fn unseen_wiped_peer_is_rejected_based_on_member_list() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let registry = PeerRegistry::open(disk.clone()).expect("an empty registry opens");
        let seen = Member { id: MemberId(2), incarnation: Incarnation(20), ..Member::default() };
        let unseen = Member { id: MemberId(3), ..Member::default() };
        registry
            .record_member_list(&MemberList::from_initial_members([seen, unseen]))
            .expect("the member list can be recorded");
        let registry = PeerRegistry::open(disk).expect("the registry opens");
        assert!(!registry.admit(MemberId(2), Incarnation(21)).expect("checking a known peer needs no I/O"));
        assert!(registry.admit(MemberId(2), Incarnation(20)).expect("checking a known peer needs no I/O"));
        assert_eq!(registry.known(MemberId(3)), None);
    }

    #[test]
    fn corrupt_registry_is_an_error() {
        let mut bytes = encode(&BTreeMap::from([(MemberId(1), Incarnation(2))]));
        bytes[12] ^= 1;
        assert!(decode(&bytes).is_err());
        assert!(decode(&bytes[..3]).is_err());
    }
}
