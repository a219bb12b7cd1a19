//! The state of a simulated disk: the view of the running member, the image that survives a crash, and the
//! calls in between that are not yet durable, each with the virtual times of its issue and completion.
//!
//! Invariants:
//!
//! - A file's `view` equals `durable` with all calls in `pending` applied in order.
//! - A write moves from `pending` to `durable` once a sync issued after it has completed (or, for a file
//!   opened with `Mode::sync`, once the write itself has completed) and all earlier calls have moved.
//! - After a crash at time `c`, calls issued at or after `c` never happened. Each call that was not durable
//!   at `c` is independently kept, lost or torn at sector boundaries.

use std::collections::{BTreeMap, BTreeSet};

use super::image::FileImage;
use crate::rng::Rng;

/// The unit that a device writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The approximate interval at which a file system commits its journal.
const WRITE_BACK_NANOS: u64 = 5_000_000_000;

pub(super) type InodeId = u64;

/// A call that modifies a file.
#[derive(Clone)]
pub(super) enum FileChange {
    Write { data: Vec<u8>, offset: u64 },
    SetLen(u64),
}

/// A file change that is not yet part of the durable image.
#[derive(Clone)]
pub(super) struct PendingChange {
    pub change: FileChange,
    pub issued_at: u64,
    /// The time at which its own or a later sync makes this change durable, or `u64::MAX` if it has not been
    /// synced.
    pub durable_at: u64,
    /// True if the device dropped this write in a failed sync. No later sync makes it durable, but it stays
    /// in the page cache until the machine restarts.
    pub is_dropped: bool,
}

/// A file's visible contents, its durable contents, and the pending changes between them.
#[derive(Clone, Default)]
pub(super) struct Inode {
    pub view: FileImage,
    pub durable: FileImage,
    pub pending: Vec<PendingChange>,
    pub handles: u64,
}

impl Inode {
    /// Moves the changes that are durable at `now` from the front of `pending` into the durable image.
    pub(super) fn settle(&mut self, now: u64) {
        let settled = self.pending.iter().take_while(|p| p.durable_at <= now).count();
        for done in self.pending.drain(..settled) {
            apply(&mut self.durable, &done.change);
        }
    }

    pub(super) fn record_change(&mut self, change: FileChange, issued_at: u64, durable_at: u64) {
        apply(&mut self.view, &change);
        self.pending.push(PendingChange { change, issued_at, durable_at, is_dropped: false });
    }

    /// Records a sync that makes all earlier changes durable at `completes_at`.
    pub(super) fn record_sync(&mut self, completes_at: u64) {
        for p in &mut self.pending {
            if !p.is_dropped {
                p.durable_at = p.durable_at.min(completes_at);
            }
        }
    }

    /// Records a failed sync, in which the device may drop any write that was not durable.
    pub(super) fn record_failed_sync(&mut self, rng: &mut Rng) {
        for p in &mut self.pending {
            if p.durable_at == u64::MAX && rng.one_in(2) {
                p.is_dropped = true;
            }
        }
    }

    /// Simulates a power loss at `at`. Returns the numbers of lost and torn writes.
    pub(super) fn simulate_power_loss(&mut self, at: u64, rng: &mut Rng) -> (u64, u64) {
        let (mut lost, mut torn) = (0, 0);
        for p in std::mem::take(&mut self.pending) {
            if p.issued_at >= at || p.is_dropped {
                continue;
            }
            if p.durable_at <= at {
                apply(&mut self.durable, &p.change);
                continue;
            }
            match (rng.below(3), p.change) {
                (0, change) => apply(&mut self.durable, &change),
                (1, FileChange::Write { data, offset }) if sectors(offset, data.len()).count() > 1 => {
                    torn += 1;
                    tear(&mut self.durable, &data, offset, rng);
                }
                _ => lost += 1,
            }
        }
        self.view = self.durable.clone();
        (lost, torn)
    }

    /// Simulates a process crash at `at`. The machine keeps running, so unsynced writes remain in the page
    /// cache.
    pub(super) fn simulate_process_crash(&mut self, at: u64) {
        self.pending.retain(|p| p.issued_at < at);
        self.view = self.durable.clone();
        for p in &self.pending {
            apply(&mut self.view, &p.change);
        }
    }
}

fn apply(image: &mut FileImage, change: &FileChange) {
    match change {
        FileChange::Write { data, offset } => image.write(data, *offset),
        FileChange::SetLen(len) => image.set_len(*len),
    }
}

/// Splits a write into sectors. Yields the range within the data and the offset in the file.
fn sectors(offset: u64, len: usize) -> impl Iterator<Item = (std::ops::Range<usize>, u64)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let at = offset + done as u64;
        let take = ((SECTOR_BYTES - at % SECTOR_BYTES) as usize).min(len - done);
        done += take;
        Some((done - take..done, at))
    })
}

/// Writes only some sectors of `data`: a prefix, a suffix or a random subset.
fn tear(image: &mut FileImage, data: &[u8], offset: u64, rng: &mut Rng) {
    let count = sectors(offset, data.len()).count() as u64;
    let cut = rng.between(1, count - 1);
    let pattern = rng.below(3);
    for (i, (range, at)) in sectors(offset, data.len()).enumerate() {
        let keep = match pattern {
            0 => (i as u64) < cut,
            1 => (i as u64) >= cut,
            _ => rng.one_in(2),
        };
        if keep {
            image.write(&data[range], at);
        }
    }
}

/// A change to a directory.
#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Link { path: String, inode: InodeId },
    Rename { from: String, to: String },
    Unlink { path: String },
    CreateDir { path: String },
}

/// A directory change that is not yet part of the durable tree.
#[derive(Clone)]
pub(super) struct PendingNameChange {
    pub change: NameChange,
    pub issued_at: u64,
    pub durable_at: u64,
}

impl PendingNameChange {
    /// Returns the directory whose sync makes the change durable.
    fn dir(&self) -> &str {
        match &self.change {
            NameChange::Link { path, .. } | NameChange::Unlink { path } | NameChange::CreateDir { path } => {
                parent(path)
            }
            NameChange::Rename { to, .. } => parent(to),
        }
    }
}

/// Returns the parent directory of `path`. The root is the empty string.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// A directory tree at one point in time.
#[derive(Clone, Default, PartialEq)]
pub(super) struct DirTree {
    pub names: BTreeMap<String, InodeId>,
    pub dirs: BTreeSet<String>,
}

impl DirTree {
    fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::Link { path, inode } => {
                self.names.insert(path.clone(), *inode);
            }
            NameChange::Rename { from, to } => {
                if let Some(inode) = self.names.remove(from) {
                    self.names.insert(to.clone(), inode);
                }
            }
            NameChange::Unlink { path } => {
                self.names.remove(path);
            }
            NameChange::CreateDir { path } => {
                self.dirs.insert(path.clone());
            }
        }
    }

    /// Removes entries whose parent directory does not exist, and returns their number.
    fn prune(&mut self) -> u64 {
        let before = self.names.len() + self.dirs.len();
        loop {
            let orphan = |path: &String, dirs: &BTreeSet<String>| {
                let dir = parent(path);
                !dir.is_empty() && !dirs.contains(dir)
            };
            let dirs: BTreeSet<String> =
                self.dirs.iter().filter(|f| !orphan(f, &self.dirs)).cloned().collect();
            let done = dirs.len() == self.dirs.len();
            self.dirs = dirs;
            if done {
                self.names.retain(|path, _| !orphan(path, &self.dirs));
                return (before - self.names.len() - self.dirs.len()) as u64;
            }
        }
    }
}

/// The namespace: the visible tree, the durable tree, and the pending changes between them.
#[derive(Clone, Default)]
pub(super) struct Namespace {
    pub view: DirTree,
    durable: DirTree,
    pending: Vec<PendingNameChange>,
}

impl Namespace {
    pub(super) fn record_change(&mut self, change: NameChange, issued_at: u64) {
        self.view.apply(&change);
        self.pending.push(PendingNameChange { change, issued_at, durable_at: u64::MAX });
    }

    /// Records a sync of `dir` that completes at `completes_at`.
    pub(super) fn record_sync(&mut self, dir: &str, completes_at: u64) {
        for p in &mut self.pending {
            if p.dir() == dir {
                p.durable_at = p.durable_at.min(completes_at);
            }
        }
    }

    /// Applies the changes that are durable at `now` to the durable tree, up to the first one that is not.
    /// Returns true if any were applied. The file system writes back unsynced changes after
    /// [`WRITE_BACK_NANOS`].
    pub(super) fn settle(&mut self, now: u64) -> bool {
        let durable = |p: &PendingNameChange| p.durable_at.min(p.issued_at + WRITE_BACK_NANOS) <= now;
        let settled = self.pending.iter().take_while(|p| durable(p)).count();
        for p in self.pending.drain(..settled) {
            self.durable.apply(&p.change);
        }
        settled > 0
    }

    /// Simulates a power loss at `at`. In each directory a prefix of the changes survives, including at least
    /// the synced ones. Returns the number of entries that were lost or reappeared.
    pub(super) fn simulate_power_loss(&mut self, at: u64, rng: &mut Rng) -> u64 {
        let pending: Vec<PendingNameChange> = std::mem::take(&mut self.pending);
        let mut cut: BTreeMap<String, bool> = BTreeMap::new();
        let mut lost = 0;
        for p in pending.into_iter().filter(|p| p.issued_at < at) {
            let durable = p.durable_at <= at;
            let cut = cut.entry(p.dir().to_owned()).or_insert(false);
            if !durable && !*cut {
                *cut = rng.one_in(2);
            }
            if durable || !*cut {
                self.durable.apply(&p.change);
            } else {
                lost += 1;
            }
        }
        lost += self.durable.prune();
        self.view = self.durable.clone();
        lost
    }

    pub(super) fn simulate_process_crash(&mut self, at: u64) {
        self.pending.retain(|p| p.issued_at < at);
        self.view = self.durable.clone();
        for p in &self.pending {
            self.view.apply(&p.change);
        }
    }

    /// Creates a namespace in which all of `tree` is durable.
    pub(super) fn from_tree(tree: DirTree) -> Self {
        Self { view: tree.clone(), durable: tree, pending: Vec::new() }
    }

    /// Returns the inodes that are still referenced by a durable or non-durable name.
    pub(super) fn referenced_inodes(&self) -> BTreeSet<InodeId> {
        let linked = self.pending.iter().filter_map(|p| match p.change {
            NameChange::Link { inode, .. } => Some(inode),
            _ => None,
        });
        self.view.names.values().chain(self.durable.names.values()).copied().chain(linked).collect()
    }
}
