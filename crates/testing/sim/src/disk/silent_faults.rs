//! Silent disk faults in the log: a write that is lost or misdirected, or a read that returns stale or wrong
//! data, although the call reports success. A disk injects at most one.
//!
//! Invariant: no recovery can distinguish the loss of the last write from a torn write. A lost write is
//! therefore restored if the machine crashes before a later log write is durable.
//!
//! Most faults target large calls, because small ones have little effect: a write within one block is
//! repeated by the next write, and reads of one or two blocks only confirm the results of other reads.

use std::collections::BTreeMap;

use super::image::FileImage;
use super::state::{FileChange, Inode, InodeId, PendingChange};
use super::{DiskState, SimDisk};
use crate::rng::Rng;

const BLOCK_BYTES: u64 = 4096;
/// The maximum number of calls skipped before the fault, when all calls count and when only large ones do.
const SKIPPED_CALLS_MAX: u64 = 16;
const SKIPPED_LARGE_CALLS_MAX: u64 = 3;

/// A silent fault that a disk can inject once into the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SilentFault {
    LostWrite,
    /// A lost write that is never restored, regardless of what follows it.
    PermanentlyLostWrite,
    MisdirectedWrite,
    MisdirectedRead,
    /// A read that returns what the file held when the fault was armed.
    StaleRead,
}

impl SilentFault {
    pub const ALL: [Self; 4] =
        [Self::LostWrite, Self::MisdirectedWrite, Self::MisdirectedRead, Self::StaleRead];

    /// Returns true for read faults. These take effect only at startup, when a member reads its log.
    #[must_use]
    pub fn affects_reads(self) -> bool {
        matches!(self, Self::MisdirectedRead | Self::StaleRead)
    }

    /// Returns the delay after which the member should crash to expose the fault, since the log is only read
    /// at startup. A lost write becomes detectable once later writes follow it, whereas a misdirected write
    /// matters while none have.
    pub fn crash_delay_nanos(self, rng: &mut Rng) -> u64 {
        let immediately = self == Self::MisdirectedWrite && !rng.one_in(4);
        rng.below(if immediately { 100_000 } else { 1_000_000_000 })
    }
}

/// A silent fault that is waiting for the call that triggers it.
struct ArmedFault {
    fault: SilentFault,
    /// The minimum size of a call that counts.
    bytes_min: u64,
    calls_to_skip: u64,
    stale_images: BTreeMap<InodeId, FileImage>,
    rng: Rng,
}

/// A silently lost write, kept so that it can be restored if a crash comes too soon.
struct LostWriteRecord {
    inode: InodeId,
    write: PendingChange,
    /// True if a later log write was issued.
    followed: bool,
    /// The time from which durable later writes prove that this write was made.
    proved_at: u64,
}

#[derive(Default)]
pub(super) struct SilentFaults {
    armed: Option<ArmedFault>,
    lost: Option<LostWriteRecord>,
    /// True once a fault was armed. Only one is allowed, because two could mask each other.
    used: bool,
    /// The write fault that was just injected.
    injected: Option<SilentFault>,
}

fn is_log_file(path: &str) -> bool {
    path.starts_with("wal/") && path.ends_with(".wal")
}

impl SimDisk {
    /// Arms a silent fault for one of the next log calls. Returns false if this disk has already had one.
    pub fn arm_silent_fault(&self, fault: SilentFault, mut rng: Rng) -> bool {
        let mut state = self.lock();
        if std::mem::replace(&mut state.silent_faults.used, true) {
            return false;
        }
        let log_files = state.names.view.names.iter().filter(|(path, _)| is_log_file(path));
        let stale_images = log_files.map(|(_, inode)| (*inode, state.inodes[inode].view.clone())).collect();
        let (bytes_min, skip_max) = match fault {
            SilentFault::PermanentlyLostWrite => (0, 1),
            SilentFault::MisdirectedWrite => (0, SKIPPED_CALLS_MAX),
            _ if rng.one_in(4) => (0, SKIPPED_CALLS_MAX),
            SilentFault::LostWrite => (BLOCK_BYTES + 1, SKIPPED_LARGE_CALLS_MAX),
            SilentFault::MisdirectedRead | SilentFault::StaleRead => {
                (2 * BLOCK_BYTES + 1, SKIPPED_LARGE_CALLS_MAX)
            }
        };
        let calls_to_skip = rng.below(skip_max);
        state.silent_faults.armed = Some(ArmedFault { fault, bytes_min, calls_to_skip, stale_images, rng });
        true
    }

    /// Returns the write fault that was injected since the last call, if any.
    #[must_use]
    pub fn take_injected_fault(&self) -> Option<SilentFault> {
        self.lock().silent_faults.injected.take()
    }
}

impl SilentFaults {
    fn take_if_due(&mut self, path: &str, bytes: usize, is_read: bool) -> Option<ArmedFault> {
        let applies = |armed: &&mut ArmedFault| {
            is_log_file(path) && armed.fault.affects_reads() == is_read && bytes as u64 >= armed.bytes_min
        };
        let armed = self.armed.as_mut().filter(applies)?;
        if armed.calls_to_skip > 0 {
            armed.calls_to_skip -= 1;
            return None;
        }
        self.armed.take()
    }

    /// Disarms the pending fault.
    pub(super) fn disarm(&mut self) {
        self.armed = None;
    }

    /// Records that a sync of a log file completes at `done`.
    pub(super) fn record_sync(&mut self, path: &str, done: u64) {
        let Some(lost) = self.lost.as_mut().filter(|_| is_log_file(path)) else { return };
        if lost.followed {
            lost.proved_at = lost.proved_at.min(done);
        } else {
            lost.write.durable_at = lost.write.durable_at.min(done);
        }
    }

    /// Records that the machine or its process crashes at `at`.
    pub(super) fn record_crash(&mut self, at: u64, inodes: &mut BTreeMap<InodeId, Inode>) {
        if let Some(lost) = self.lost.take().filter(|lost| lost.proved_at > at)
            && let Some(inode) = inodes.get_mut(&lost.inode)
        {
            inode.pending.push(lost.write);
        }
    }
}

impl DiskState {
    /// Injects the armed fault into this write if it is due. Returns true if it did, in which case the caller
    /// must skip the write.
    pub(super) fn inject_write_fault(
        &mut self,
        path: &str,
        inode: InodeId,
        (data, offset): (&[u8], u64),
        (issued_at, done, durable_at): (u64, u64, u64),
    ) -> bool {
        let Some(ArmedFault { fault, mut rng, .. }) = self.silent_faults.take_if_due(path, data.len(), false)
        else {
            if let Some(lost) = self.silent_faults.lost.as_mut().filter(|_| is_log_file(path)) {
                lost.followed = true;
                lost.proved_at = lost.proved_at.min(durable_at);
            }
            return false;
        };
        if fault == SilentFault::PermanentlyLostWrite {
            self.counts.silently_lost_writes += 1;
            return true;
        }
        if fault == SilentFault::LostWrite {
            self.counts.silently_lost_writes += 1;
            let change = FileChange::Write { data: data.to_vec(), offset };
            let write = PendingChange { change, issued_at, durable_at, is_dropped: false };
            self.silent_faults.injected = Some(fault);
            self.silent_faults.lost =
                Some(LostWriteRecord { inode, write, followed: false, proved_at: u64::MAX });
            return true;
        }
        // Avoid the area of the next writes, because a torn write there would erase the only evidence.
        let last = |id: &InodeId| {
            let end = if *id == inode { offset } else { self.inodes[id].view.len() };
            end.saturating_sub(data.len() as u64) / BLOCK_BYTES
        };
        let log_files = self.names.view.names.iter().filter(|(path, _)| is_log_file(path));
        let mut targets: Vec<(InodeId, u64)> =
            log_files.map(|(_, id)| (*id, last(id))).filter(|(_, last)| *last > 0).collect();
        // Prefer an unused file half of the time, because there the write corrupts nothing that would reveal
        // it.
        let is_unused = |(id, _): &(InodeId, u64)| {
            let mut magic = [0; 8];
            self.inodes[id].view.read(&mut magic, 0);
            magic == [0; 8]
        };
        if rng.one_in(2) && targets.iter().any(is_unused) {
            targets.retain(is_unused);
        }
        if targets.is_empty() {
            return false;
        }
        let (target, last) = *rng.pick(&targets);
        let change = FileChange::Write { data: data.to_vec(), offset: rng.between(1, last) * BLOCK_BYTES };
        self.silent_faults.injected = Some(fault);
        self.counts.misdirected_writes += 1;
        self.inodes
            .get_mut(&target)
            .expect("every directory entry has an inode")
            .record_change(change, issued_at, done);
        true
    }

    /// Fills `buf` with wrong data if the armed fault is due for this read, and returns whether it did.
    pub(super) fn inject_read_fault(
        &mut self,
        path: &str,
        inode: InodeId,
        buf: &mut [u8],
        offset: u64,
    ) -> bool {
        let Some(ArmedFault { fault, stale_images, mut rng, .. }) =
            self.silent_faults.take_if_due(path, buf.len(), true)
        else {
            return false;
        };
        let end = offset + buf.len() as u64;
        if fault == SilentFault::StaleRead {
            let Some(image) = stale_images.get(&inode).filter(|image| image.len() >= end) else {
                return false;
            };
            self.counts.stale_reads += 1;
            image.read(buf, offset);
            return true;
        }
        let others = self.names.view.names.iter().filter(|(path, id)| is_log_file(path) && **id != inode);
        let others: Vec<InodeId> =
            others.map(|(_, id)| *id).filter(|id| self.inodes[id].view.len() >= end).collect();
        if others.is_empty() {
            return false;
        }
        self.counts.misdirected_reads += 1;
        self.inodes[rng.pick(&others)].view.read(buf, offset);
        true
    }
}
