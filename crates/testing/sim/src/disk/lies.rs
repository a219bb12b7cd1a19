//! One lie about the log: a write that never happens or lands elsewhere, a read that gives old or other bytes.
//!
//! Invariant: what was written last and never followed by anything can't be told from a torn write, by nobody. So a write that
//! was lost is made up for if the machine dies before a later write of the log is durable.
//!
//! Most lies are about calls that matter: a write within one block is made again with the next one, and reads of one or two
//! blocks are there to confirm what others gave.

use std::collections::BTreeMap;

use super::image::Image;
use super::state::{Change, Inode, InodeId, Pending};
use super::{SimDisk, State};
use crate::rng::Rng;

const BLOCK_BYTES: u64 = 4096;
/// Calls that are spared before the lie, at most: of all, and where only large ones count.
const SPARED_MAX: u64 = 16;
const LARGE_SPARED_MAX: u64 = 3;

/// What a disk may do to the log once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    LostWrite,
    /// Whatever comes after it.
    WriteLostForGood,
    MisdirectedWrite,
    MisdirectedRead,
    /// What the file held when the lie was prepared.
    StaleRead,
}

impl Lie {
    pub const ALL: [Self; 4] =
        [Self::LostWrite, Self::MisdirectedWrite, Self::MisdirectedRead, Self::StaleRead];

    /// Reads of the log show only where a member starts.
    #[must_use]
    pub fn is_of_reads(self) -> bool {
        matches!(self, Self::MisdirectedRead | Self::StaleRead)
    }

    /// How long after it a member has to die for it to show: only a start reads the log. That a write is missing is proved by
    /// what follows it; that it lies elsewhere matters as long as nothing does.
    pub fn shows_after_nanos(self, rng: &mut Rng) -> u64 {
        let at_once = self == Self::MisdirectedWrite && !rng.one_in(4);
        rng.below(if at_once { 100_000 } else { 1_000_000_000 })
    }
}

struct Armed {
    lie: Lie,
    /// Calls of fewer bytes do not count.
    bytes_min: u64,
    spared: u64,
    older: BTreeMap<InodeId, Image>,
    rng: Rng,
}

struct Lost {
    inode: InodeId,
    write: Pending,
    /// A write of the log came after it.
    followed: bool,
    /// From then on what follows proves that it was there.
    proved_at: u64,
}

#[derive(Default)]
pub(super) struct Lies {
    armed: Option<Armed>,
    lost: Option<Lost>,
    /// One is enough: two may cover each other up.
    used: bool,
    /// The lie about a write that was just told.
    told: Option<Lie>,
}

fn is_of_log(path: &str) -> bool {
    path.starts_with("wal/") && path.ends_with(".wal")
}

impl SimDisk {
    /// Tells one lie about the log, at one of the next calls; false where it has told one already.
    pub fn lie(&self, lie: Lie, mut rng: Rng) -> bool {
        let mut state = self.lock();
        if std::mem::replace(&mut state.lies.used, true) {
            return false;
        }
        let of_log = state.names.view.names.iter().filter(|(path, _)| is_of_log(path));
        let older = of_log.map(|(_, inode)| (*inode, state.inodes[inode].view.clone())).collect();
        let (bytes_min, spared_max) = match lie {
            Lie::WriteLostForGood => (0, 1),
            Lie::MisdirectedWrite => (0, SPARED_MAX),
            _ if rng.one_in(4) => (0, SPARED_MAX),
            Lie::LostWrite => (BLOCK_BYTES + 1, LARGE_SPARED_MAX),
            Lie::MisdirectedRead | Lie::StaleRead => (2 * BLOCK_BYTES + 1, LARGE_SPARED_MAX),
        };
        let spared = rng.below(spared_max);
        state.lies.armed = Some(Armed { lie, bytes_min, spared, older, rng });
        true
    }

    /// The lie that was told about a write since this was last asked.
    #[must_use]
    pub fn lied(&self) -> Option<Lie> {
        self.lock().lies.told.take()
    }
}

impl Lies {
    fn due(&mut self, path: &str, bytes: usize, of_reads: bool) -> Option<Armed> {
        let concerns = |armed: &&mut Armed| {
            is_of_log(path) && armed.lie.is_of_reads() == of_reads && bytes as u64 >= armed.bytes_min
        };
        let armed = self.armed.as_mut().filter(concerns)?;
        if armed.spared > 0 {
            armed.spared -= 1;
            return None;
        }
        self.armed.take()
    }

    /// No lie that waits is told any more.
    pub(super) fn end(&mut self) {
        self.armed = None;
    }

    /// A sync of a file of the log is complete at `done`.
    pub(super) fn synced(&mut self, path: &str, done: u64) {
        let Some(lost) = self.lost.as_mut().filter(|_| is_of_log(path)) else { return };
        if lost.followed {
            lost.proved_at = lost.proved_at.min(done);
        } else {
            lost.write.durable_at = lost.write.durable_at.min(done);
        }
    }

    /// The machine or its process dies at `at`.
    pub(super) fn crash(&mut self, at: u64, inodes: &mut BTreeMap<InodeId, Inode>) {
        if let Some(lost) = self.lost.take().filter(|lost| lost.proved_at > at)
            && let Some(inode) = inodes.get_mut(&lost.inode)
        {
            inode.pending.push(lost.write);
        }
    }
}

impl State {
    /// Whether this write of the log goes wrong; then nothing more is to be done for it.
    pub(super) fn lies_about_write(
        &mut self,
        path: &str,
        inode: InodeId,
        (data, offset): (&[u8], u64),
        (issued_at, done, durable_at): (u64, u64, u64),
    ) -> bool {
        let Some(Armed { lie, mut rng, .. }) = self.lies.due(path, data.len(), false) else {
            if let Some(lost) = self.lies.lost.as_mut().filter(|_| is_of_log(path)) {
                lost.followed = true;
                lost.proved_at = lost.proved_at.min(durable_at);
            }
            return false;
        };
        if lie == Lie::WriteLostForGood {
            self.counts.lied_writes += 1;
            return true;
        }
        if lie == Lie::LostWrite {
            self.counts.lied_writes += 1;
            let change = Change::Write { data: data.to_vec(), offset };
            let write = Pending { change, issued_at, durable_at, doomed: false };
            self.lies.told = Some(lie);
            self.lies.lost = Some(Lost { inode, write, followed: false, proved_at: u64::MAX });
            return true;
        }
        // Not where the next writes go: one that is torn there would take the last trace away.
        let last = |id: &InodeId| {
            let end = if *id == inode { offset } else { self.inodes[id].view.len() };
            end.saturating_sub(data.len() as u64) / BLOCK_BYTES
        };
        let of_log = self.names.view.names.iter().filter(|(path, _)| is_of_log(path));
        let mut places: Vec<(InodeId, u64)> =
            of_log.map(|(_, id)| (*id, last(id))).filter(|(_, last)| *last > 0).collect();
        // In a file that is not in use yet, it damages nothing that would tell of it.
        let is_unused = |(id, _): &(InodeId, u64)| {
            let mut magic = [0; 8];
            self.inodes[id].view.read(&mut magic, 0);
            magic == [0; 8]
        };
        if rng.one_in(2) && places.iter().any(is_unused) {
            places.retain(is_unused);
        }
        if places.is_empty() {
            return false;
        }
        let (target, last) = *rng.pick(&places);
        let change = Change::Write { data: data.to_vec(), offset: rng.between(1, last) * BLOCK_BYTES };
        self.lies.told = Some(lie);
        self.counts.misdirected_writes += 1;
        self.inodes.get_mut(&target).expect("a named inode exists").change(change, issued_at, done);
        true
    }

    /// Fills `buf` with something else than what is there, where this read of the log goes wrong.
    pub(super) fn lies_about_read(
        &mut self,
        path: &str,
        inode: InodeId,
        buf: &mut [u8],
        offset: u64,
    ) -> bool {
        let Some(Armed { lie, older, mut rng, .. }) = self.lies.due(path, buf.len(), true) else {
            return false;
        };
        let end = offset + buf.len() as u64;
        if lie == Lie::StaleRead {
            let Some(image) = older.get(&inode).filter(|image| image.len() >= end) else { return false };
            self.counts.stale_reads += 1;
            image.read(buf, offset);
            return true;
        }
        let others = self.names.view.names.iter().filter(|(path, id)| is_of_log(path) && **id != inode);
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
