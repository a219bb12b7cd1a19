//! Open files of the simulated disk: what each call does, costs, and gets wrong.

use std::io;

use quorate_disk::{DIRECT_ALIGN_BYTES, File};

use super::state::{Change, InodeId, SECTOR_BYTES};
use super::{Latency, Locked, SimDisk, State};

/// An open file of a [`SimDisk`].
pub(super) struct SimFile {
    pub disk: SimDisk,
    /// Its name when it was opened.
    pub path: String,
    pub inode: InodeId,
    pub epoch: u64,
    pub direct: bool,
    pub sync: bool,
    pub read_only: bool,
}

impl SimFile {
    fn lock(&self) -> io::Result<Locked<'_>> {
        let state = self.disk.lock();
        if state.epoch == self.epoch {
            Ok(state)
        } else {
            Err(io::Error::other("the machine crashed since this file was opened"))
        }
    }

    fn lock_to_write(&self) -> io::Result<Locked<'_>> {
        if self.read_only {
            return Err(io::Error::from_raw_os_error(9));
        }
        self.lock()
    }

    fn aligned(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let align = DIRECT_ALIGN_BYTES;
        let odd = buf.as_ptr().align_offset(align) != 0
            || !buf.len().is_multiple_of(align)
            || !offset.is_multiple_of(align as u64);
        if self.direct && odd { Err(io::Error::from_raw_os_error(22)) } else { Ok(()) }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        if state.epoch == self.epoch
            && let Some(inode) = state.inodes.get_mut(&self.inode)
        {
            inode.handles = inode.handles.saturating_sub(1);
            state.garbage = true;
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.aligned(buf, offset)?;
        let mut state = self.lock()?;
        let read_nanos = state.latency.read_nanos;
        state.spend(read_nanos, buf.len());
        state.counts.reads += 1;
        let chance = state.faults.read_error;
        state.error(chance)?;
        let faults = state.faults;
        let len = state.inodes[&self.inode].view.len();
        if offset.checked_add(buf.len() as u64).is_none_or(|end| end > len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if buf.is_empty() {
            return Ok(());
        }
        if state.damage(&self.path, faults.stale_read) {
            state.counts.stale_reads += 1;
            state.inodes[&self.inode].durable.read(buf, offset);
            return Ok(());
        }
        if state.lies_about_read(&self.path, self.inode, buf, offset) {
            return Ok(());
        }
        let mut from = offset;
        if state.damage(&self.path, faults.misdirected_read) {
            state.counts.misdirected_reads += 1;
            from = state.rng.below(len - buf.len() as u64 + 1) / SECTOR_BYTES * SECTOR_BYTES;
        }
        state.inodes[&self.inode].view.read(buf, from);
        if state.damage(&self.path, faults.read_flip) {
            state.counts.bits_flipped += 1;
            let (at, bit) = (state.rng.below(buf.len() as u64) as usize, state.rng.below(8));
            buf[at] ^= 1 << bit;
        }
        Ok(())
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let cold = self.lock()?.rng.one_in(2);
        if cold { Ok(false) } else { self.read_at(buf, offset).map(|()| true) }
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.aligned(data, offset)?;
        let mut state = self.lock_to_write()?;
        let Latency { write_nanos, sync_nanos, .. } = state.latency;
        let (issued, done) =
            state.spend(if self.sync { write_nanos + sync_nanos } else { write_nanos }, data.len());
        state.counts.writes += 1;
        let chance = state.faults.write_error;
        let refused = state.error(chance);
        let end = offset.checked_add(data.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        let len = state.inodes[&self.inode].view.len();
        let durable_at = if self.sync { done } else { u64::MAX };
        if end > len && state.room(len, end) < end {
            return Err(state.full());
        }
        let times = (issued, done, durable_at);
        if refused.is_ok() && state.lies_about_write(&self.path, self.inode, (data, offset), times) {
            return Ok(());
        }
        let mut at = offset;
        let chance = state.faults.misdirected_write;
        if state.damage(&self.path, chance) {
            state.counts.misdirected_writes += 1;
            at = state.rng.below(len.max(1)) / DIRECT_ALIGN_BYTES as u64 * DIRECT_ALIGN_BYTES as u64;
        }
        // A write that failed may have happened in part.
        let keep = match &refused {
            Ok(()) => data.len(),
            Err(_) => {
                state.rng.below(data.len() as u64 + 1) as usize / SECTOR_BYTES as usize
                    * SECTOR_BYTES as usize
            }
        };
        let durable_at = if refused.is_ok() { durable_at } else { u64::MAX };
        let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
        if keep > 0 {
            inode.change(Change::Write { data: data[..keep].to_vec(), offset: at }, issued, durable_at);
        }
        refused
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.lock()?;
        let sync_nanos = state.latency.sync_nanos;
        let (_, done) = state.spend(sync_nanos, 0);
        state.counts.syncs += 1;
        let chance = state.faults.sync_error;
        let refused = state.error(chance);
        if refused.is_ok() {
            state.lies.synced(&self.path, done);
        }
        let State { inodes, rng, .. } = &mut *state;
        let inode = inodes.get_mut(&self.inode).expect("an open inode exists");
        match &refused {
            Ok(()) => inode.synced(done),
            Err(_) => inode.sync_failed(rng),
        }
        refused
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.lock()?.inodes[&self.inode].view.len())
    }

    fn preallocate(&self, want: u64) -> io::Result<()> {
        let mut state = self.lock_to_write()?;
        let write_nanos = state.latency.write_nanos;
        let (issued, _) = state.spend(write_nanos, 0);
        let len = state.inodes[&self.inode].view.len();
        if want <= len {
            return Ok(());
        }
        let mut room = state.room(len, want);
        let short = room < want;
        if short {
            // Some file systems keep what they found before they ran out.
            room = if state.rng.one_in(2) { room } else { len };
        }
        if room > len {
            let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
            inode.change(Change::SetLen(room), issued, u64::MAX);
        }
        if short { Err(state.full()) } else { Ok(()) }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock_to_write()?;
        let write_nanos = state.latency.write_nanos;
        let (issued, _) = state.spend(write_nanos, 0);
        let old = state.inodes[&self.inode].view.len();
        if len > old && state.room(old, len) < len {
            return Err(state.full());
        }
        let inode = state.inodes.get_mut(&self.inode).expect("an open inode exists");
        inode.change(Change::SetLen(len), issued, u64::MAX);
        Ok(())
    }

    fn is_direct(&self) -> bool {
        self.direct
    }
}
