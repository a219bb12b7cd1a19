//! What members hold in memory, and what waits in them: nothing grows without a bound.
//!
//! An allocator books each piece of memory to the member whose stage asked for it ([`quorate_sim_allocator`]; where that is not the
//! allocator of the process, nothing is judged). Invariants:
//!
//! - At any time a member holds what it knows of (tables, log, events for watchers) and at most [`UNDER_WAY_BYTES_MAX`] besides.
//! - At rest it holds at most [`AT_REST_BYTES_MAX`] besides: whatever was cancelled, given up or aborted is gone.
//! - Once its stages are dropped nothing is left of it ([`LEFT_BYTES_MAX`]).
//! - Each queue keeps the bound that the product names for it.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_replica::pipeline::{INBOX_MAX, Stage};
use quorate_sim_allocator::Owner;

use super::member::Running;
use super::{Settings, World};
use crate::oracle::{Checked, ensure};

/// Requests, frames, batches and answers under way, of all stages.
const UNDER_WAY_BYTES_MAX: u64 = 64 << 20;
/// What stages keep for their next step: buffers, lists of segments and runs, members.
const AT_REST_BYTES_MAX: u64 = 4 << 20;
/// What a thread keeps from its first use on.
const LEFT_BYTES_MAX: i64 = 4 << 10;
/// Entries that were under way when a member began to take no more.
const ENTRIES_BEYOND_BYTES: usize = 16 << 20;

/// Owners of a machine: its stages, and who opens its member.
const PARTS: usize = 6;
pub(super) const OPENING: usize = 5;

/// Whose memory a part of a machine's member works with.
pub(super) fn owner(member: usize, part: usize) -> Owner {
    Owner((1 + member * PARTS + part) as u8)
}

/// What a member holds, in bytes, by who of it asked for it.
fn held(member: usize) -> [i64; PARTS] {
    std::array::from_fn(|part| owner(member, part).held_bytes())
}

/// Bytes from outside, as a member holds them from now on.
pub(super) fn taken_in(member: usize, bytes: &Bytes) -> Bytes {
    let _work = owner(member, Stage::Log as usize).works();
    Bytes::copy_from_slice(bytes)
}

/// Inputs that may wait for a stage.
pub(super) fn inputs_max(stage: Stage) -> usize {
    match stage {
        // One batch is written at a time, and one front.
        Stage::Writer | Stage::Checkpoint => 1,
        Stage::Log | Stage::Apply | Stage::Transfer => INBOX_MAX,
    }
}

/// What a member says that it holds, in bytes; the events for watchers as much as they may be.
fn known_bytes(member: usize, running: &Running, settings: &Settings) -> Checked<u64> {
    let tables = running.stages.store.read().memory();
    ensure!(
        tables.cache <= settings.body_cache_bytes,
        "the cache of member {member} takes {} bytes of memory, and may take {}",
        tables.cache,
        settings.body_cache_bytes
    );
    // Entries lie in the frames and batches that they came in, together with others.
    let log = 2 * running.stages.log_loop.queues().log_bytes as u64;
    // A feed counts what an event is; the list that holds it has room for four.
    let feeds = 4 * settings.feed_bytes_max as u64;
    Ok(tables.index + tables.memtables + tables.cache + log + feeds)
}

fn judge_queues(member: usize, running: &Running, settings: &Settings) -> Checked {
    let queues = running.stages.log_loop.queues();
    let within = queues.requests <= settings.proposals_max
        && queues.requests_to_send <= 2 * settings.proposals_max
        && queues.reads <= 2 * settings.reads_max
        && queues.applying_bytes <= (8 << 20) + ENTRIES_BEYOND_BYTES;
    ensure!(within, "more waits in member {member} than may: {queues:?}");
    Ok(())
}

impl World {
    /// After each step of a member.
    pub(super) fn judge_memory(&mut self, member: usize) -> Checked {
        let Some(running) = &mut self.machines[member].running else { return Ok(()) };
        judge_queues(member, running, &self.settings)?;
        let held = held(member);
        let sum: i64 = held.iter().sum();
        if sum <= running.memory_bytes_max {
            return Ok(());
        }
        let known = known_bytes(member, running, &self.settings)?;
        running.memory_bytes_max = (known + UNDER_WAY_BYTES_MAX) as i64;
        ensure!(
            sum <= running.memory_bytes_max,
            "member {member} holds {sum} bytes of memory ({held:?} by stage) and knows of {known}"
        );
        Ok(())
    }

    /// Nothing is under way any more.
    pub(super) fn judge_memory_at_rest(&self) -> Checked {
        for (member, machine) in self.machines.iter().enumerate() {
            let Some(running) = &machine.running else { continue };
            let (held, known) = (held(member), known_bytes(member, running, &self.settings)?);
            let sum: i64 = held.iter().sum();
            self.trace(|| {
                format!("m{member} holds {sum} bytes at rest, {held:?} by stage, and knows of {known}")
            });
            ensure!(
                sum <= (known + AT_REST_BYTES_MAX) as i64,
                "member {member} holds {sum} bytes of memory at rest ({held:?} by stage) and knows of {known}"
            );
        }
        Ok(())
    }

    /// All members end.
    pub(super) fn judge_memory_left(&mut self) -> Checked {
        self.events.clear();
        self.machines.iter_mut().for_each(|machine| machine.running = None);
        self.clients.iter_mut().for_each(|client| client.pending = None);
        for member in 0..self.machines.len() {
            let held = held(member);
            ensure!(
                held.iter().sum::<i64>() <= LEFT_BYTES_MAX,
                "member {member} has ended, and {held:?} bytes of memory, by stage, are never freed"
            );
        }
        Ok(())
    }

    /// A member installed a snapshot: had its sender moved on meanwhile?
    pub(super) fn look_at_sender(&mut self, member: usize, index: LogIndex) {
        let from = self.machines[member].running.as_ref().and_then(|running| running.fetched_from);
        let from = from.and_then(|from| self.numbers.get(&from));
        let sender = from.and_then(|from| self.machines[*from].running.as_ref());
        if sender.is_some_and(|sender| sender.checkpoint > index) {
            self.count("snapshot: installed after a newer checkpoint");
        }
    }
}
