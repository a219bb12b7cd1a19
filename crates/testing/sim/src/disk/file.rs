//! Open files of the simulated disk: the effect, the cost and the possible faults of each call.

use std::io;

use quorate_disk::{DIRECT_ALIGN_BYTES, File};

use super::state::{FileChange, InodeId, SECTOR_BYTES};
use super::{DiskLatency, DiskState, DiskStateGuard, SimDisk};

/// An open file of a [`SimDisk`].
pub(super) struct SimFile {
    pub disk: SimDisk,
    /// The file's path at the time it was opened.
    pub path: String,
    pub inode: InodeId,
    pub epoch: u64,
    pub direct: bool,
    pub sync: bool,
    pub read_only: bool,
}

impl SimFile {
    fn lock(&self) -> io::Result<DiskStateGuard<'_>> {
        let state = self.disk.lock();
        if state.epoch == self.epoch {
            Ok(state)
        } else {
            Err(io::Error::other("the host has crashed since this file was opened"))
        }
    }

    fn lock_to_write(&self) -> io::Result<DiskStateGuard<'_>> {
        if self.read_only {
            return Err(io::Error::from_raw_os_error(9));
        }
        self.lock()
    }

    fn check_alignment(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let align = DIRECT_ALIGN_BYTES;
        let is_misaligned = buf.as_ptr().align_offset(align) != 0
            || !buf.len().is_multiple_of(align)
            || !offset.is_multiple_of(align as u64);
        if self.direct && is_misaligned { Err(io::Error::from_raw_os_error(22)) } else { Ok(()) }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        if state.epoch == self.epoch
            && let Some(inode) = state.inodes.get_mut(&self.inode)
        {
            inode.handles = inode.handles.saturating_sub(1);
            state.needs_collection = true;
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.check_alignment(buf, offset)?;
        let mut state = self.lock()?;
        let read_nanos = state.latency.read_nanos;
        state.charge_call(read_nanos, buf.len());
        state.counts.reads += 1;
        let chance = state.faults.read_error;
        state.maybe_fail(chance)?;
        let faults = state.faults;
        let len = state.inodes[&self.inode].view.len();
        if offset.checked_add(buf.len() as u64).is_none_or(|end| end > len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if buf.is_empty() {
            return Ok(());
        }
        if state.should_corrupt(&self.path, faults.stale_read) {
            state.counts.stale_reads += 1;
            state.inodes[&self.inode].durable.read(buf, offset);
            return Ok(());
        }
        if state.inject_read_fault(&self.path, self.inode, buf, offset) {
            return Ok(());
        }
        let mut from = offset;
        if state.should_corrupt(&self.path, faults.misdirected_read) {
            state.counts.misdirected_reads += 1;
            from = state.rng.below(len - buf.len() as u64 + 1) / SECTOR_BYTES * SECTOR_BYTES;
        }
        state.inodes[&self.inode].view.read(buf, from);
        if state.should_corrupt(&self.path, faults.read_flip) {
            state.counts.bits_flipped += 1;
            let (at, bit) = (state.rng.below(buf.len() as u64) as usize, state.rng.below(8));
            buf[at] ^= 1 << bit;
        }
        Ok(())
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let is_cache_miss = self.lock()?.rng.one_in(2);
        if is_cache_miss { Ok(false) } else { self.read_at(buf, offset).map(|()| true) }
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_alignment(data, offset)?;
        let mut state = self.lock_to_write()?;
        let DiskLatency { write_nanos, sync_nanos, .. } = state.latency;
        let (issued, done) =
            state.charge_call(if self.sync { write_nanos + sync_nanos } else { write_nanos }, data.len());
        state.counts.writes += 1;
        let chance = state.faults.write_error;
        let result = state.maybe_fail(chance);
        let end = offset.checked_add(data.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        let len = state.inodes[&self.inode].view.len();
        let durable_at = if self.sync { done } else { u64::MAX };
        if end > len && state.max_growth(len, end) < end {
            return Err(state.no_space_error());
        }
        let times = (issued, done, durable_at);
        if result.is_ok() && state.inject_write_fault(&self.path, self.inode, (data, offset), times) {
            return Ok(());
        }
        let mut at = offset;
        let chance = state.faults.misdirected_write;
        if state.should_corrupt(&self.path, chance) {
            state.counts.misdirected_writes += 1;
            at = state.rng.below(len.max(1)) / DIRECT_ALIGN_BYTES as u64 * DIRECT_ALIGN_BYTES as u64;
        }
        // A failed write may have been applied partially.
        let written_len = match &result {
            Ok(()) => data.len(),
            Err(_) => {
                state.rng.below(data.len() as u64 + 1) as usize / SECTOR_BYTES as usize
                    * SECTOR_BYTES as usize
            }
        };
        let durable_at = if result.is_ok() { durable_at } else { u64::MAX };
        let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
        if written_len > 0 {
            inode.record_change(
                FileChange::Write { data: data[..written_len].to_vec(), offset: at },
                issued,
                durable_at,
            );
        }
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.lock()?;
        let sync_nanos = state.latency.sync_nanos;
        let (_, done) = state.charge_call(sync_nanos, 0);
        state.counts.syncs += 1;
        let chance = state.faults.sync_error;
        let result = state.maybe_fail(chance);
        if result.is_ok() {
            state.silent_faults.record_sync(&self.path, done);
        }
        let DiskState { inodes, rng, .. } = &mut *state;
        let inode = inodes.get_mut(&self.inode).expect("an open inode exists");
        match &result {
            Ok(()) => inode.record_sync(done),
            Err(_) => inode.record_failed_sync(rng),
        }
        result
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.lock()?.inodes[&self.inode].view.len())
    }

    fn preallocate(&self, new_len: u64) -> io::Result<()> {
        let mut state = self.lock_to_write()?;
        let write_nanos = state.latency.write_nanos;
        let (issued, _) = state.charge_call(write_nanos, 0);
        let len = state.inodes[&self.inode].view.len();
        if new_len <= len {
            return Ok(());
        }
        let mut allocated_len = state.max_growth(len, new_len);
        let is_short = allocated_len < new_len;
        if is_short {
            // Some file systems keep the space that they allocated before running out.
            allocated_len = if state.rng.one_in(2) { allocated_len } else { len };
        }
        if allocated_len > len {
            let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
            inode.record_change(FileChange::SetLen(allocated_len), issued, u64::MAX);
        }
        if is_short { Err(state.no_space_error()) } else { Ok(()) }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock_to_write()?;
        let write_nanos = state.latency.write_nanos;
        let (issued, _) = state.charge_call(write_nanos, 0);
        let old = state.inodes[&self.inode].view.len();
        if len > old && state.max_growth(old, len) < len {
            return Err(state.no_space_error());
        }
        let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
        inode.record_change(FileChange::SetLen(len), issued, u64::MAX);
        Ok(())
    }

    fn is_direct(&self) -> bool {
        self.direct
    }
}
