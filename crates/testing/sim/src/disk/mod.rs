//! A simulated in-memory disk that runs in virtual time and injects faults.
//!
//! Calls return immediately and take effect in the member's own view of the disk. Their cost is added to a
//! virtual time cursor. The world calls [`SimDisk::begin_step`] before a stage's step and
//! [`SimDisk::busy_until`] after it, and delivers the step's outputs at that time. A crash before that time
//! treats each call as in flight or as never made, depending on when it was issued and completed.
//!
//! Invariants:
//!
//! - The disk's behavior depends only on its seed and on the calls made.
//! - With [`DiskFaults::default`] it keeps every guarantee of [`quorate_disk`].
//!
//! See `state` for what survives a crash.

mod bit_rot;
mod faults;
mod file;
mod image;
mod silent_faults;
mod snapshot;
mod state;

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_disk::{Disk, File, FileInfo, OpenMode};
use quorate_sim_allocator::{MemoryOwner, OwnerScope};

use crate::rng::{Ppm, Rng};
pub use bit_rot::{BitLocation, BitRotTarget};
pub use faults::{DiskCounts, DiskFaults, DiskLatency};
use file::SimFile;
pub use silent_faults::SilentFault;
pub use snapshot::DiskSnapshot;
use state::{Inode, InodeId, NameChange, Namespace, parent};

/// The way in which a member crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. The operating system still writes the data that it has received.
    Process,
    /// The host loses power. Any data that was not synced may be lost.
    Power,
}

/// The state shared by all clones of a [`SimDisk`] and its open files.
struct DiskState {
    rng: Rng,
    latency: DiskLatency,
    faults: DiskFaults,
    /// The capacity of the device, independent of any temporary fault.
    capacity_bytes: u64,
    counts: DiskCounts,
    /// The virtual time at which the next call of the current step is issued.
    cursor: u64,
    /// Calls issued before this time take `slow_factor` times as long.
    slow_until: u64,
    slow_factor: u64,
    /// No call completes before this time.
    stuck_until: u64,
    allow_direct: bool,
    inodes: BTreeMap<InodeId, Inode>,
    next_inode: InodeId,
    names: Namespace,
    /// Incremented by every crash. Handles from an earlier epoch are invalid.
    epoch: u64,
    /// True if a name or handle has been removed since inodes were last garbage-collected.
    needs_collection: bool,
    /// The issue and completion times of the calls that may still be in flight.
    in_flight: Vec<(u64, u64)>,
    /// The time at which the last call of a killed process completes.
    process_exits_at: u64,
    silent_faults: silent_faults::SilentFaults,
}

/// The lock on a [`DiskState`]. Allocations made while it is held are not charged to any member.
struct DiskStateGuard<'a> {
    state: MutexGuard<'a, DiskState>,
    _memory_scope: OwnerScope,
}

impl Deref for DiskStateGuard<'_> {
    type Target = DiskState;
    fn deref(&self) -> &DiskState {
        &self.state
    }
}

impl DerefMut for DiskStateGuard<'_> {
    fn deref_mut(&mut self) -> &mut DiskState {
        &mut self.state
    }
}

/// One member's disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

impl SimDisk {
    /// Creates an empty disk. If `allow_direct` is false, the file system does not support O_DIRECT.
    #[must_use]
    pub fn new(rng: Rng, latency: DiskLatency, allow_direct: bool) -> Self {
        let state = DiskState {
            rng,
            latency,
            faults: DiskFaults::default(),
            capacity_bytes: u64::MAX,
            counts: DiskCounts::default(),
            cursor: 0,
            slow_until: 0,
            slow_factor: 1,
            stuck_until: 0,
            allow_direct,
            inodes: BTreeMap::new(),
            next_inode: 1,
            names: Namespace::default(),
            epoch: 0,
            needs_collection: false,
            in_flight: Vec::new(),
            process_exits_at: 0,
            silent_faults: silent_faults::SilentFaults::default(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Locks the state. Allocations under the lock are not charged to any member's memory.
    fn lock(&self) -> DiskStateGuard<'_> {
        let state = self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        DiskStateGuard { state, _memory_scope: MemoryOwner::UNATTRIBUTED.enter() }
    }

    /// Starts a stage's step at virtual time `now`, in nanoseconds.
    pub fn begin_step(&self, now: u64) {
        let mut state = self.lock();
        state.cursor = now;
    }

    /// Returns the time at which all calls made since [`Self::begin_step`] are complete.
    #[must_use]
    pub fn busy_until(&self) -> u64 {
        self.lock().cursor
    }

    /// Merges everything that is durable at `now` into the durable images. No later crash may have a time
    /// before `now`.
    pub fn settle(&self, now: u64) {
        let mut state = self.lock();
        state.in_flight.retain(|(_, done)| *done > now);
        state.needs_collection |= state.names.settle(now);
        for inode in state.inodes.values_mut() {
            inode.settle(now);
        }
        if state.needs_collection {
            state.collect_garbage();
        }
    }

    /// Crashes the member at time `at`. All open handles become invalid.
    pub fn crash(&self, at: u64, kind: CrashKind) {
        let mut state = self.lock();
        let DiskState {
            inodes,
            rng,
            counts,
            names,
            in_flight,
            process_exits_at: quiet_at,
            silent_faults,
            ..
        } = &mut *state;
        counts.crashes += 1;
        silent_faults.record_crash(at, inodes);
        let started = in_flight.drain(..).filter(|(issued, _)| *issued < at);
        let last_done = started.map(|(_, done)| done).fold(at, u64::max);
        *quiet_at = if kind == CrashKind::Process { last_done } else { at };
        match kind {
            CrashKind::Process => {
                names.simulate_process_crash(at);
                inodes.values_mut().for_each(|inode| inode.simulate_process_crash(at));
            }
            CrashKind::Power => {
                counts.names_lost += names.simulate_power_loss(at, rng);
                for inode in inodes.values_mut() {
                    let (lost, torn) = inode.simulate_power_loss(at, rng);
                    counts.writes_lost += lost;
                    counts.writes_torn += torn;
                }
            }
        }
        inodes.values_mut().for_each(|inode| inode.handles = 0);
        state.epoch += 1;
        state.collect_garbage();
    }

    /// Returns the time at which the last killed process has exited, which is not before its current call
    /// completes. As on a real system, the next process can start only after that.
    #[must_use]
    pub fn process_exits_at(&self) -> u64 {
        self.lock().process_exits_at
    }

    /// Returns the issue time and durability time of each write that has not been settled yet.
    #[must_use]
    pub fn writes_in_flight(&self) -> Vec<(u64, u64)> {
        let state = self.lock();
        let pending = state.inodes.values().flat_map(|inode| &inode.pending);
        let mut writes: Vec<_> = pending.map(|write| (write.issued_at, write.durable_at)).collect();
        writes.sort_unstable();
        writes
    }

    /// Removes all files, as if the disk had been replaced.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.names = Namespace::default();
        state.inodes.clear();
        state.silent_faults = silent_faults::SilentFaults::default();
        state.epoch += 1;
    }

    /// Sets the capacity of the device, independent of any temporary fault.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity_bytes = bytes;
    }

    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.lock().capacity_bytes
    }

    pub fn set_faults(&self, faults: DiskFaults) {
        self.lock().faults = faults;
    }

    /// Cancels any silent fault that is armed but has not been triggered yet.
    pub fn disarm_silent_faults(&self) {
        self.lock().silent_faults.disarm();
    }

    #[must_use]
    pub fn faults(&self) -> DiskFaults {
        self.lock().faults
    }

    /// Makes calls issued before `until` take `factor` times as long.
    pub fn set_slow(&self, factor: u64, until: u64) {
        let mut state = self.lock();
        (state.slow_factor, state.slow_until) = (factor.max(1), until);
    }

    /// Makes calls issued before `until` complete no earlier than that time.
    pub fn set_stuck(&self, until: u64) {
        self.lock().stuck_until = until;
    }

    #[must_use]
    pub fn counts(&self) -> DiskCounts {
        self.lock().counts
    }

    /// Returns the path and length of every file.
    #[must_use]
    pub fn listing(&self) -> Vec<(String, u64)> {
        let state = self.lock();
        let len = |inode| state.inodes.get(inode).map_or(0, |inode| inode.view.len());
        state.names.view.names.iter().map(|(path, inode)| (path.clone(), len(inode))).collect()
    }

    /// Returns the number of files and their total size, grouped by directory and kind of file.
    #[must_use]
    pub fn usage_by_dir(&self) -> BTreeMap<String, (u64, u64)> {
        let state = self.lock();
        let mut usage_by_dir: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for (path, inode) in &state.names.view.names {
            let kind: String = path.chars().take_while(|c| !matches!(c, '-' | '.')).collect();
            let dir = path.rsplit_once('/').map_or(kind, |(dir, name)| {
                format!("{dir}/{}", name.split_once('-').map_or("", |(kind, _)| kind))
            });
            let (inode_count, bytes) = usage_by_dir.entry(dir).or_default();
            *inode_count += 1;
            *bytes += state.inodes[inode].view.len();
        }
        usage_by_dir
    }

    /// Returns the number of inodes, including unlinked ones.
    #[must_use]
    pub fn inode_count(&self) -> usize {
        self.lock().inodes.len()
    }

    /// Returns the total size of all files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }
}

impl DiskState {
    /// Advances the cursor by the cost of a call that transfers `len` bytes. Returns the call's issue and
    /// completion times.
    fn charge_call(&mut self, base: u64, len: usize) -> (u64, u64) {
        let issued = self.cursor;
        let mut nanos = base + self.latency.kib_nanos * (len as u64).div_ceil(1024);
        nanos += self.rng.below(nanos / 2 + 1);
        if issued < self.slow_until {
            nanos *= self.slow_factor;
            self.counts.slow += 1;
        }
        let mut done = issued + nanos;
        if issued < self.stuck_until {
            done = done.max(self.stuck_until);
            self.counts.slow += 1;
        }
        self.cursor = done;
        self.in_flight.push((issued, done));
        (issued, done)
    }

    fn maybe_fail(&mut self, chance: Ppm) -> io::Result<()> {
        if self.faults.error_budget > 0 && self.rng.chance(chance) {
            self.faults.error_budget -= 1;
            self.counts.errors += 1;
            return Err(io::Error::from_raw_os_error(5));
        }
        Ok(())
    }

    fn should_corrupt(&mut self, path: &str, chance: Ppm) -> bool {
        let is_exempt = self.faults.corruption_exempt.iter().any(|prefix| path.starts_with(prefix));
        let hit = !is_exempt && self.faults.corruption_budget > 0 && self.rng.chance(chance);
        self.faults.corruption_budget -= u32::from(hit);
        hit
    }

    fn used_bytes(&self) -> u64 {
        self.inodes.values().map(|inode| inode.view.len()).sum()
    }

    fn free_bytes(&self) -> u64 {
        self.faults.capacity_bytes.min(self.capacity_bytes).saturating_sub(self.used_bytes())
    }

    /// Returns the length, at most `requested_len`, to which a file of `len` bytes can grow.
    fn max_growth(&self, len: u64, requested_len: u64) -> u64 {
        let free = self.free_bytes();
        requested_len.min(len.saturating_add(free)).max(len)
    }

    fn collect_garbage(&mut self) {
        self.needs_collection = false;
        let needed = self.names.referenced_inodes();
        self.inodes.retain(|id, inode| inode.handles > 0 || needed.contains(id));
    }

    fn no_space_error(&mut self) -> io::Error {
        self.counts.full += 1;
        io::Error::from_raw_os_error(28)
    }
}

fn not_found(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path}: no such file"))
}

fn validate_path(path: &str) -> io::Result<()> {
    let is_valid =
        !path.is_empty() && path.split('/').all(|part| !part.is_empty() && part != "." && part != "..");
    if is_valid {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{path}: not a normalized relative path")))
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        validate_path(path)?;
        let mut state = self.lock();
        let (issued, _) = state.charge_call(2_000, 0);
        let existing = state.names.view.names.get(path).copied();
        let inode = match existing {
            Some(_) if mode.create_new => {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{path}: already exists")));
            }
            Some(inode) => inode,
            None if mode.create || mode.create_new => {
                let mut missing_dirs: Vec<&str> = Vec::new();
                let mut dir = parent(path);
                while !dir.is_empty() && !state.names.view.dirs.contains(dir) {
                    missing_dirs.push(dir);
                    dir = parent(dir);
                }
                for dir in missing_dirs.into_iter().rev() {
                    state.names.record_change(NameChange::CreateDir { path: dir.to_owned() }, issued);
                }
                let inode = state.next_inode;
                state.next_inode += 1;
                state.inodes.insert(inode, Inode::default());
                state.names.record_change(NameChange::Link { path: path.to_owned(), inode }, issued);
                inode
            }
            None => return Err(not_found(path)),
        };
        state.inodes.get_mut(&inode).expect("every directory entry has an inode").handles += 1;
        let (epoch, direct) = (state.epoch, mode.direct && state.allow_direct);
        let read_only = mode.read_only;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            path: path.to_owned(),
            inode,
            epoch,
            direct,
            sync: mode.sync,
            read_only,
        }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let state = self.lock();
        let view = &state.names.view.names;
        Ok(view
            .iter()
            .filter(|(path, _)| parent(path) == dir)
            .map(|(path, inode)| FileInfo { path: path.clone(), len: state.inodes[inode].view.len() })
            .collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        validate_path(to)?;
        let mut state = self.lock();
        let (issued, _) = state.charge_call(2_000, 0);
        if !state.names.view.names.contains_key(from) {
            return Err(not_found(from));
        }
        if !parent(to).is_empty() && !state.names.view.dirs.contains(parent(to)) {
            return Err(not_found(parent(to)));
        }
        state.names.record_change(NameChange::Rename { from: from.to_owned(), to: to.to_owned() }, issued);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.lock();
        let (issued, _) = state.charge_call(2_000, 0);
        if !state.names.view.names.contains_key(path) {
            return Err(not_found(path));
        }
        state.names.record_change(NameChange::Unlink { path: path.to_owned() }, issued);
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let mut state = self.lock();
        if !dir.is_empty() && !state.names.view.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let sync_nanos = state.latency.sync_nanos;
        let (_, done) = state.charge_call(sync_nanos, 0);
        let chance = state.faults.sync_error;
        state.maybe_fail(chance)?;
        state.counts.syncs += 1;
        state.names.record_sync(dir, done);
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.lock().free_bytes())
    }
}

#[cfg(test)]
mod tests;
