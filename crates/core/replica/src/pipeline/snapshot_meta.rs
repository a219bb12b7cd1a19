//! What a checkpoint holds beside the tables: members, membership, the greatest stamps, the hash of all commands.
//!
//! Layout, little-endian: version u8 = 1 | cluster time u64 | wall time u64 | chain u64 | voters: count u32, ids u64 |
//! learners: count u32, ids u64 | member list.

use bytes::Bytes;
use quorate_consensus::Membership;
use quorate_ids::{ClusterTime, WallTime};

use crate::fields::{FieldDecoder, Writer};
use crate::membership::MemberList;

/// The metadata of a checkpoint, beside its tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    pub cluster_time: ClusterTime,
    pub wall_time: WallTime,
    pub chain: u64,
    pub membership: Membership,
    pub members: MemberList,
}

/// Bytes that no known version of this program wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the checkpoint's member record is damaged or was written by a newer version of Quorate")]
pub struct SnapshotMetaError;

impl SnapshotMeta {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::default();
        w.u8(1).u64(self.cluster_time.0).u64(self.wall_time.0).u64(self.chain);
        for ids in [&self.membership.voters, &self.membership.learners] {
            w.list(ids, |w, id| w.u64(id.0));
        }
        w.raw(&self.members.encode()).end()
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
    fn it_reads_back_as_written_and_a_cut_one_is_refused() {
        let meta = SnapshotMeta {
            cluster_time: ClusterTime(1),
            wall_time: WallTime(2),
            chain: 3,
            membership: Membership::new([MemberId(4), MemberId(5)], [MemberId(6)]).expect("disjoint"),
            members: MemberList::default(),
        };
        let bytes = meta.encode();
        assert_eq!(SnapshotMeta::decode(&bytes), Ok(meta));
        for keep in 0..bytes.len() {
            assert_eq!(SnapshotMeta::decode(&bytes[..keep]), Err(SnapshotMetaError));
        }
    }
}
