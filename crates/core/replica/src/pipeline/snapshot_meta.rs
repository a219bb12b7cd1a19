//! The metadata that a checkpoint stores in addition to the tables: the member list, the Raft membership, the
//! highest timestamps and the hash of all commands.
//!
//! The layout is little-endian: version u8 = 1 | cluster time u64 | wall time u64 | chain u64 | voters: count
//! u32, ids u64 | learners: count u32, ids u64 | member list.

use bytes::Bytes;
use quorate_consensus::Membership;
use quorate_ids::{ClusterTime, WallTime};

use crate::fields::{FieldDecoder, FieldWriter};
use crate::membership::MemberList;

/// The replica's metadata in a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    pub cluster_time: ClusterTime,
    pub wall_time: WallTime,
    /// The chained hash of all commands applied so far.
    pub chain: u64,
    pub membership: Membership,
    pub members: MemberList,
}

/// An error from decoding a checkpoint's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the checkpoint's metadata is corrupt or was written by a newer version of Quorate")]
pub struct SnapshotMetaError;

impl SnapshotMeta {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = FieldWriter::default();
        w.u8(1).u64(self.cluster_time.0).u64(self.wall_time.0).u64(self.chain);
        for ids in [&self.membership.voters, &self.membership.learners] {
            w.list(ids, |w, id| w.u64(id.0));
        }
        w.raw(&self.members.encode()).finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotMetaError> {
        let mut r = FieldDecoder::new(bytes, SnapshotMetaError);
        if r.u8()? != 1 {
            return Err(SnapshotMetaError);
        }
        let (cluster_time, wall_time) = (ClusterTime(r.u64()?), WallTime(r.u64()?));
        let chain = r.u64()?;
        let (voters, learners) = (r.list(FieldDecoder::id)?, r.list(FieldDecoder::id)?);
        let membership = Membership::new(voters, learners).map_err(|_| SnapshotMetaError)?;
        let members = MemberList::decode(&r.rest()).map_err(|_| SnapshotMetaError)?;
        Ok(Self { cluster_time, wall_time, chain, membership, members })
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::MemberId;

    use super::*;

    #[test]
    fn metadata_round_trips_and_truncation_is_rejected() {
        let meta = SnapshotMeta {
            cluster_time: ClusterTime(1),
            wall_time: WallTime(2),
            chain: 3,
            membership: Membership::new([MemberId(4), MemberId(5)], [MemberId(6)])
                .expect("the voters and learners are disjoint"),
            members: MemberList::default(),
        };
        let bytes = meta.encode();
        assert_eq!(SnapshotMeta::decode(&bytes), Ok(meta));
        for keep in 0..bytes.len() {
            assert_eq!(SnapshotMeta::decode(&bytes[..keep]), Err(SnapshotMetaError));
        }
    }
}
