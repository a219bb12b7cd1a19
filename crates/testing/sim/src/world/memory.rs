//! Checks that the members' memory usage and queues are bounded.
//!
//! The allocator in [`quorate_sim_allocator`] attributes each allocation to the member whose stage made it.
//! If that is not the process's global allocator, memory usage is not checked. The invariants are:
//!
//! - At any time, a member holds the memory that it accounts for (tables, log and change feeds) plus at most
//!   [`IN_FLIGHT_BYTES_MAX`].
//! - When idle, it holds at most [`IDLE_BYTES_MAX`] extra, so everything that was cancelled, abandoned or
//!   aborted has been freed.
//! - After its stages are dropped, at most [`LEAKED_BYTES_MAX`] remain.
//! - Each queue stays within its documented limit.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_replica::pipeline::{INBOX_MAX, Stage};
use quorate_sim_allocator::MemoryOwner;

use super::member::SimMember;
use super::{MemberSettings, World};
use crate::oracle::{CheckResult, ensure};

/// The allowance for in-flight requests, frames, batches and responses of all stages.
const IN_FLIGHT_BYTES_MAX: u64 = 64 << 20;
/// The allowance for state that stages keep between steps: buffers, lists of segments and runs, and the
/// member list.
const IDLE_BYTES_MAX: u64 = 4 << 20;
/// The allowance for thread-local state that is allocated on first use.
const LEAKED_BYTES_MAX: i64 = 4 << 10;
/// The allowance for entries that were already in flight when a member began to apply backpressure.
const ENTRY_OVERSHOOT_BYTES: usize = 16 << 20;

/// The number of memory owners per node: one for each stage and one for startup.
const OWNERS_PER_NODE: usize = 6;
pub(super) const STARTUP_OWNER: usize = 5;

/// Returns the memory owner for one part of a node's member.
pub(super) fn owner(member: usize, part: usize) -> MemoryOwner {
    MemoryOwner((1 + member * OWNERS_PER_NODE + part) as u8)
}

/// Returns the bytes that a member holds, per owner.
fn allocated_bytes(member: usize) -> [i64; OWNERS_PER_NODE] {
    std::array::from_fn(|part| owner(member, part).live_bytes())
}

/// Copies incoming bytes into memory that is attributed to the member.
pub(super) fn copy_into_member(member: usize, bytes: &Bytes) -> Bytes {
    let _memory_scope = owner(member, Stage::Log as usize).enter();
    Bytes::copy_from_slice(bytes)
}

/// Returns the maximum number of inputs that may be queued for a stage.
pub(super) fn inputs_max(stage: Stage) -> usize {
    match stage {
        // Only one batch and one memtable are written at a time.
        Stage::Writer | Stage::Checkpoint => 1,
        Stage::Log | Stage::Apply | Stage::Transfer => INBOX_MAX,
    }
}

/// Returns the bytes that a member accounts for. The change feeds are counted at their maximum size.
fn accounted_bytes(member: usize, running: &SimMember, settings: &MemberSettings) -> CheckResult<u64> {
    let tables = running.stages.store.read().memory();
    ensure!(
        tables.cache <= settings.body_cache_bytes,
        "the cache of member {member} uses {} bytes of memory, but its limit is {}",
        tables.cache,
        settings.body_cache_bytes
    );
    // Entries keep alive the frames and batches in which they arrived, which also contain other entries.
    let log = 2 * running.stages.log_loop.queues().log_bytes as u64;
    // A feed counts only the size of an event, but the vector that holds the event has capacity for four.
    let feeds = 4 * settings.feed_bytes_max as u64;
    Ok(tables.index + tables.memtables + tables.cache + log + feeds)
}

fn check_queues(member: usize, running: &SimMember, settings: &MemberSettings) -> CheckResult {
    let queues = running.stages.log_loop.queues();
    let is_within_limits = queues.requests <= settings.proposals_max
        && queues.requests_to_send <= 2 * settings.proposals_max
        && queues.reads <= 2 * settings.reads_max
        && queues.applying_bytes <= (8 << 20) + ENTRY_OVERSHOOT_BYTES;
    ensure!(is_within_limits, "a queue of member {member} exceeds its limit: {queues:?}");
    Ok(())
}

impl World {
    /// Checks a member's queues and memory usage. Called after each of its steps.
    pub(super) fn check_memory(&mut self, member: usize) -> CheckResult {
        let Some(running) = &mut self.nodes[member].running else { return Ok(()) };
        check_queues(member, running, &self.settings)?;
        let bytes_by_owner = allocated_bytes(member);
        let sum: i64 = bytes_by_owner.iter().sum();
        if sum <= running.memory_bytes_max {
            return Ok(());
        }
        let accounted = accounted_bytes(member, running, &self.settings)?;
        running.memory_bytes_max = (accounted + IN_FLIGHT_BYTES_MAX) as i64;
        ensure!(
            sum <= running.memory_bytes_max,
            "member {member} holds {sum} bytes of memory ({bytes_by_owner:?} by stage) but accounts for \
             only {accounted}"
        );
        Ok(())
    }

    /// Checks the memory usage of all members once nothing is in flight.
    pub(super) fn check_idle_memory(&self) -> CheckResult {
        for (member, node) in self.nodes.iter().enumerate() {
            let Some(running) = &node.running else { continue };
            let (bytes_by_owner, accounted) =
                (allocated_bytes(member), accounted_bytes(member, running, &self.settings)?);
            let sum: i64 = bytes_by_owner.iter().sum();
            self.trace(|| {
                format!(
                    "m{member} holds {sum} bytes when idle, {bytes_by_owner:?} by stage, and accounts \
                     for {accounted}"
                )
            });
            ensure!(
                sum <= (accounted + IDLE_BYTES_MAX) as i64,
                "member {member} holds {sum} bytes of memory when idle ({bytes_by_owner:?} by stage) but \
                 accounts for only {accounted}"
            );
        }
        Ok(())
    }

    /// Stops all members and checks that they leak no memory.
    pub(super) fn check_no_leaks(&mut self) -> CheckResult {
        self.events.clear();
        self.nodes.iter_mut().for_each(|node| node.running = None);
        self.clients.iter_mut().for_each(|client| client.pending = None);
        for member in 0..self.nodes.len() {
            let bytes_by_owner = allocated_bytes(member);
            ensure!(
                bytes_by_owner.iter().sum::<i64>() <= LEAKED_BYTES_MAX,
                "member {member} has stopped but leaked memory: {bytes_by_owner:?} bytes by stage"
            );
        }
        Ok(())
    }

    /// Counts an installed snapshot whose sender has written a newer checkpoint in the meantime.
    pub(super) fn count_outdated_snapshot(&mut self, member: usize, index: LogIndex) {
        let from = self.nodes[member].running.as_ref().and_then(|running| running.fetched_from);
        let from = from.and_then(|from| self.node_by_member_id.get(&from));
        let sender = from.and_then(|from| self.nodes[*from].running.as_ref());
        if sender.is_some_and(|sender| sender.checkpoint > index) {
            self.count("snapshot: installed after a newer checkpoint");
        }
    }
}
