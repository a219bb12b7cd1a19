//! The envelope around a command in the log, which records its model, origin and timestamps.
//!
//! The layout is little-endian (see `docs/formats/entry.md`): version u8 = 1 | budget share u8 | model u16 |
//! origin member u64 | origin start u64 | origin sequence u64 | cluster time u64 | wall time u64 | command
//! bytes.
//!
//! A member that encounters an unknown version or share stops applying and reports an error; it never skips an
//! entry.

use bytes::{Bytes, BytesMut};
use quorate_ids::{ClusterTime, MemberId, RequestOrigin, WallTime};
use quorate_models::{BudgetShare, ModelId};

use crate::fields::FieldWriter;

/// The sequence number in the origin of the commands that the leader proposes by itself, such as expiries.
/// Requests of clients are numbered from 1.
pub(crate) const LEADER_COMMAND_SEQ: u64 = 0;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 1 + 2 + 5 * 8;
/// The maximum size of a command that fits in one log entry.
pub const COMMAND_BYTES_MAX: usize = quorate_consensus::MembershipEntry::CONTEXT_BYTES_MAX - HEADER_BYTES;

/// A decoded log entry: a command and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub model: ModelId,
    pub share: BudgetShare,
    pub origin: RequestOrigin,
    pub cluster_time: ClusterTime,
    pub wall_time: WallTime,
    pub command: Bytes,
}

/// An error from decoding an entry's envelope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    #[error("the entry has {0} bytes, which is shorter than its header")]
    Truncated(usize),
    #[error(
        "the entry has version {0}, but this binary supports version {VERSION}; run a newer version of \
         Quorate"
    )]
    Version(u8),
    #[error(
        "the entry has budget share {0}, which this binary does not support; run a newer version of Quorate"
    )]
    Share(u8),
}

impl Envelope {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = FieldWriter(BytesMut::with_capacity(HEADER_BYTES + self.command.len()));
        w.u8(VERSION).u8(self.share.halvings()).u16(self.model.0);
        w.u64(self.origin.member.0).u64(self.origin.run_id).u64(self.origin.seq);
        w.u64(self.cluster_time.0).u64(self.wall_time.0).raw(&self.command).finish()
    }

    /// Returns the model of an entry without decoding or validating the rest.
    #[must_use]
    pub fn model_of(entry: &[u8]) -> Option<ModelId> {
        Some(ModelId(u16::from_le_bytes(*entry.get(2..)?.first_chunk()?)))
    }

    /// Decodes an entry. The command shares memory with `entry`.
    pub fn decode(entry: &Bytes) -> Result<Self, EnvelopeError> {
        if entry.len() < HEADER_BYTES {
            return Err(EnvelopeError::Truncated(entry.len()));
        }
        if entry[0] != VERSION {
            return Err(EnvelopeError::Version(entry[0]));
        }
        let share = BudgetShare::from_halvings(entry[1]).ok_or(EnvelopeError::Share(entry[1]))?;
        let word =
            |at: usize| u64::from_le_bytes(entry[at..at + 8].try_into().expect("the slice has eight bytes"));
        Ok(Self {
            model: ModelId(u16::from_le_bytes([entry[2], entry[3]])),
            share,
            origin: RequestOrigin { member: MemberId(word(4)), run_id: word(12), seq: word(20) },
            cluster_time: ClusterTime(word(28)),
            wall_time: WallTime(word(36)),
            command: entry.slice(HEADER_BYTES..),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Envelope {
        Envelope {
            model: ModelId::KEYS,
            share: BudgetShare::SMALLEST,
            origin: RequestOrigin { member: MemberId(7), run_id: 8, seq: 9 },
            cluster_time: ClusterTime(10),
            wall_time: WallTime(11),
            command: Bytes::from_static(b"put"),
        }
    }

    #[test]
    fn envelope_round_trips() {
        assert_eq!(Envelope::decode(&sample().encode()), Ok(sample()));
    }

    #[test]
    fn newer_version_and_unknown_share_are_rejected() {
        let mut bytes = sample().encode().to_vec();
        bytes[0] = 2;
        assert_eq!(Envelope::decode(&Bytes::from(bytes.clone())), Err(EnvelopeError::Version(2)));
        bytes[0] = 1;
        bytes[1] = 14;
        assert_eq!(Envelope::decode(&Bytes::from(bytes)), Err(EnvelopeError::Share(14)));
        assert_eq!(Envelope::decode(&Bytes::from_static(b"x")), Err(EnvelopeError::Truncated(1)));
    }
}
