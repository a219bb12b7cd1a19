//! How a member is, as it tells another one that shows it to people. Nothing is decided by it.

use super::JoinDecodeError;
use super::codec::FieldDecoder;
use crate::fields::Writer;

/// What counts up does so from the member's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vitals {
    /// Of the program.
    pub version: String,
    /// Why it does not serve as it should; empty: it does.
    pub trouble: String,
    pub committed: u64,
    pub applied: u64,
    /// What a quota counts.
    pub data_bytes: u64,
    /// On the disk of its data; `u64::MAX`: it has none, or that does not say.
    pub free_bytes: u64,
    /// Of its process; 0: the system does not say.
    pub resident_bytes: u64,
    /// Syncs of its log, and how long they took together.
    pub syncs: u64,
    pub sync_micros: u64,
}

impl Vitals {
    pub(super) fn put<'a>(&self, w: &'a mut Writer) -> &'a mut Writer {
        w.bytes(&self.version)
            .bytes(&self.trouble)
            .u64(self.committed)
            .u64(self.applied)
            .u64(self.data_bytes);
        w.u64(self.free_bytes).u64(self.resident_bytes).u64(self.syncs).u64(self.sync_micros)
    }

    pub(super) fn read(r: &mut FieldDecoder<'_>) -> Result<Self, JoinDecodeError> {
        Ok(Self {
            version: r.string()?,
            trouble: r.string()?,
            committed: r.u64()?,
            applied: r.u64()?,
            data_bytes: r.u64()?,
            free_bytes: r.u64()?,
            resident_bytes: r.u64()?,
            syncs: r.u64()?,
            sync_micros: r.u64()?,
        })
    }
}
