//! The full-disk world. Clients fill the disks, then delete all keys and compact, and then write again, all
//! without a restart. The simulator never frees space on its own.
//!
//! Invariants:
//!
//! - A full disk stays full until its own member frees space.
//! - Once all keys are deleted, every member has free space again and accepts puts.

use quorate_ids::{LogIndex, Revision};
use quorate_models::keys::{Command, DeleteRange, RangeEnd};

use super::{MemberSettings, World};
use crate::rng::Rng;
use crate::workload::WorkloadMix;

const MIB: u64 = 1 << 20;
/// The phase of a full-disk run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Filling,
    Emptying {
        /// The log index at which all keys had been deleted. A member that has applied it needs no snapshot
        /// larger than that empty state.
        empty_at: Option<LogIndex>,
    },
    /// All members have space again, so puts must succeed.
    Emptied,
}

/// The progress of a full-disk run.
pub(super) struct FullDiskState {
    phase: Phase,
    puts_after_emptying: u64,
}

impl FullDiskState {
    pub fn new() -> Self {
        Self { phase: Phase::Filling, puts_after_emptying: 0 }
    }

    pub fn has_resumed_puts(&self) -> bool {
        self.puts_after_emptying > 0
    }
}

/// Returns settings with small files, so that a disk of a few MiB is enough.
pub(super) fn settings(rng: &mut Rng, base: MemberSettings) -> MemberSettings {
    MemberSettings {
        checkpoint_entries: *rng.pick(&[60, 400, 4_000]),
        memtable_bytes_max: MIB,
        segment_bytes_max: *rng.pick(&[MIB as u32, 4 * MIB as u32]),
        log_retained_bytes: *rng.pick(&[0, 64 << 10, MIB as usize]),
        wal_segment_bytes: MIB,
        think_nanos: 5 * super::MILLI,
        ..base
    }
}

/// Returns a workload with many puts of large values and no compaction.
pub(super) fn mix(base: WorkloadMix) -> WorkloadMix {
    WorkloadMix {
        put: 60,
        delete: base.delete.min(1),
        compact: 0,
        keys: 200,
        value_bytes_max: 120_000,
        ..base
    }
}

/// Returns the capacity of each disk. Either all are about the same size, or one is small and the others are
/// unlimited.
pub(super) fn capacities(rng: &mut Rng, settings: &MemberSettings, members: usize) -> Vec<u64> {
    let capacity = settings.reserve_bytes() + rng.between(8, 20) * MIB;
    let only_small_disk = (rng.one_in(3)).then(|| rng.below(members as u64) as usize);
    (0..members)
        .map(|member| match only_small_disk {
            Some(small) if small != member => u64::MAX,
            _ => capacity + rng.below(2 * MIB),
        })
        .collect()
}

impl World {
    pub(super) fn begin_emptying(&mut self) {
        if let Some(state) = &mut self.disk_fill {
            state.phase = Phase::Emptying { empty_at: None };
        }
    }

    /// Returns the command that replaces a client's next request while the disks are being emptied.
    pub(super) fn next_emptying_command(&mut self) -> Option<Command> {
        let delete_all = Command::DeleteRange(DeleteRange {
            key: bytes::Bytes::from_static(b"\0"),
            end: RangeEnd::Unbounded,
            prev_kv: false,
        });
        let state = self.disk_fill.as_mut()?;
        let Phase::Emptying { empty_at } = &mut state.phase else { return None };
        let reference = self.oracle.reference();
        let revision = reference.revision();
        // A lagging member needs space for a snapshot next to its own data, so wait until it has caught up
        // while the snapshot is small.
        let committed = self.oracle.committed_index();
        *empty_at = reference.is_empty().then(|| empty_at.unwrap_or(committed));
        let index = *empty_at;
        let all_have_space = self.nodes.iter().all(|node| {
            let running = node.running.as_ref().map(|running| &running.status);
            running
                .is_some_and(|status| !status.no_space && index.is_some_and(|index| status.applied >= index))
        });
        if all_have_space {
            state.phase = Phase::Emptied;
            self.trace(|| "all members have space again".to_owned());
            return None;
        }
        let compact = self.rng.one_in(2);
        Some(if compact { Command::Compact { revision: Revision(revision) } } else { delete_all })
    }

    pub(super) fn on_no_space_rejection(&mut self) {
        self.count("space: write rejected");
    }

    pub(super) fn on_put_succeeded(&mut self) {
        if let Some(state) = self.disk_fill.as_mut().filter(|state| state.phase == Phase::Emptied) {
            state.puts_after_emptying += 1;
        }
    }
}
