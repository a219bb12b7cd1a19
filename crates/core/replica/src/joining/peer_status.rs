//! The status that a member reports to a peer for display to operators. No decision depends on it.

use super::JoinDecodeError;
use super::codec::FieldDecoder;
use crate::fields::FieldWriter;

/// The status of a member. Counters start at zero when the member starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The version of the binary.
    pub version: String,
    /// A description of what keeps the member from serving normally, or empty if it is healthy.
    pub problem: String,
    pub committed: u64,
    pub applied: u64,
    /// The data size that counts against the quota.
    pub data_bytes: u64,
    /// The free space on the data disk, or `u64::MAX` if there is no disk or the value is unknown.
    pub free_bytes: u64,
    /// The resident memory of the process, or 0 if it is unknown.
    pub resident_bytes: u64,
    /// The number of WAL syncs. `sync_micros` is their total duration.
    pub syncs: u64,
    pub sync_micros: u64,
    /// The position of the newest event that the member has applied.
    pub event_position: u64,
}

impl PeerStatus {
    pub(super) fn write<'a>(&self, w: &'a mut FieldWriter) -> &'a mut FieldWriter {
        w.bytes(&self.version)
            .bytes(&self.problem)
            .u64(self.committed)
            .u64(self.applied)
            .u64(self.data_bytes);
        w.u64(self.free_bytes)
            .u64(self.resident_bytes)
            .u64(self.syncs)
            .u64(self.sync_micros)
            .u64(self.event_position)
    }

    pub(super) fn read(r: &mut FieldDecoder<'_>) -> Result<Self, JoinDecodeError> {
        Ok(Self {
            version: r.string()?,
            problem: r.string()?,
            committed: r.u64()?,
            applied: r.u64()?,
            data_bytes: r.u64()?,
            free_bytes: r.u64()?,
            resident_bytes: r.u64()?,
            syncs: r.u64()?,
            sync_micros: r.u64()?,
            event_position: r.u64()?,
        })
    }
}
