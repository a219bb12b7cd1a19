//! Reclaims the space of events that can no longer be read, because their stream is deleted or they exceed
//! its maximum count or age.
//!
//! Only an event's content is freed. Its row and its index entry remain, because they are needed to detect
//! duplicate appends. An event in a virtual stream also keeps its stream's name, so that its link remains.
//! Each command handles one batch of the streams in [`STREAMS_RECLAIMABLE`]; the other streams cost nothing.
//! The leader sweeps the server's own bookkeeping streams continually. All others wait for a
//! [scavenge](super::scavenge).
//!
//! Invariant: a reclaimed event never becomes readable again, whatever the stream's metadata is later changed
//! to.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use quorate_ids::{Monotonic, Term};
use quorate_store::{MissingLeaf, RecordOwners, Tables};

use super::append::{body_prefix, encode_row};
use super::catalog::{
    FIRST_CLIENT_STREAM, is_bookkeeping, put_stream, reclaimable_key, reclaimable_name, stream,
};
use super::command::{Command, StreamsResult};
use super::index;
use super::query::{StoredEvent, event_row, read_stream};
use super::rows::{HiddenEvents, Retention, StreamRow};
use super::tables::{EVENTS, STREAMS_RECLAIMABLE};
use super::uploads::{UploadCommand, remove_chunks};
use crate::EntryTimestamps;
use crate::mutants::planted;

/// The maximum number of streams that one command visits. Each may require leaves to be read from disk.
pub const STREAMS_PER_COMMAND: usize = 128;
/// The maximum number of events that one command reclaims. Each may require a leaf to be read from disk.
pub const EVENTS_PER_COMMAND: u64 = 64;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Selects which unreadable events are reclaimed.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReclaimPolicy {
    /// Those of bookkeeping streams.
    Bookkeeping,
    All,
    /// Those whose grace period has ended. It begins for the others.
    AfterGrace(GracePeriod),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GracePeriod {
    pub secs: u64,
    /// The position from which on events are kept even after the period.
    pub keep_from: u64,
}

/// The revisions of one stream that are to be reclaimed.
#[derive(Debug)]
struct ReclaimRange {
    stream: Bytes,
    row: StreamRow,
    revisions: Range<u64>,
    /// The new value of [`StreamRow::in_grace`].
    in_grace: Option<HiddenEvents>,
}

/// The outcome of one command.
#[derive(Debug, Default)]
pub(super) struct ReclaimedBatch {
    /// The key at which to continue, or `None` if all streams have been visited.
    pub next: Option<Bytes>,
    pub events: u64,
    /// The size of those events.
    pub bytes: u64,
    /// The highest position of an event that was reclaimed, or kept only because of [`GracePeriod::keep_from`].
    pub newest_position: u64,
    /// Whether any visited stream has limits under which more events will expire.
    pub expires: bool,
}

/// The progress of a command's search for events to reclaim. It holds no disk locations, because those can
/// change while leaves are being loaded.
#[derive(Debug, Default)]
pub(super) struct ReclaimSearch {
    /// The names of the streams that have yet to be examined.
    candidates: VecDeque<Bytes>,
    ranges: Vec<ReclaimRange>,
    batch: ReclaimedBatch,
}

impl ReclaimSearch {
    fn begin(tables: &Tables, from: &[u8], policy: ReclaimPolicy) -> Result<Self, MissingLeaf> {
        let mut search = Self::default();
        let end = matches!(policy, ReclaimPolicy::Bookkeeping).then_some(FIRST_CLIENT_STREAM);
        if end.is_some_and(|end| from >= end) {
            return Ok(search);
        }
        tables.walk(STREAMS_RECLAIMABLE, (from, end), false, &mut |key, entry| {
            if search.candidates.len() == STREAMS_PER_COMMAND {
                search.batch.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            search.candidates.push_back(reclaimable_name(key, entry.row));
            ControlFlow::Continue(())
        })?;
        Ok(search)
    }

    fn advance(&mut self, tables: &Tables, policy: ReclaimPolicy, now: u64) -> Result<(), MissingLeaf> {
        while let Some(name) = self.candidates.front().cloned() {
            let row = stream(tables, &name)?.expect("a reclaimable stream has a row");
            self.batch.expires |= row.limits.expires_events();
            let range = self.select(tables, name.clone(), row, policy, now)?;
            self.batch.events += range.revisions.end - range.revisions.start;
            if !range.revisions.is_empty() || range.in_grace != range.row.in_grace {
                self.ranges.push(range);
            }
            if self.batch.events == EVENTS_PER_COMMAND {
                self.batch.next = Some(reclaimable_key(&name).into());
                self.candidates.clear();
            }
            self.candidates.pop_front();
        }
        Ok(())
    }

    /// Decides what to reclaim in one stream.
    fn select(
        &mut self,
        tables: &Tables,
        stream: Bytes,
        row: StreamRow,
        policy: ReclaimPolicy,
        now: u64,
    ) -> Result<ReclaimRange, MissingLeaf> {
        let (from, events_max) = (row.reclaimed_before, EVENTS_PER_COMMAND - self.batch.events);
        let (hidden, keep_from) = match policy {
            ReclaimPolicy::AfterGrace(grace) if !planted!(IgnoreGracePeriod) => {
                let nanos = grace.secs.saturating_mul(NANOS_PER_SECOND);
                (row.in_grace.filter(|hidden| hidden.at.saturating_add(nanos) <= now), grace.keep_from)
            }
            _ => (Some(row.hidden_events(now)), u64::MAX),
        };
        let due_end = hidden.map_or(Ok(from), |hidden| hidden_until(tables, &row, hidden, events_max))?;
        let due = index::lookup(tables, &row, from..due_end)?;
        let end = due.iter().find(|entry| entry.position >= keep_from).map_or(due_end, |kept| kept.revision);
        let newest_position = due.last().map_or(0, |entry| entry.position);
        self.batch.newest_position = self.batch.newest_position.max(newest_position);
        let is_period_over = hidden.is_some() && end == due_end && end - from < events_max;
        let in_grace = match policy {
            ReclaimPolicy::AfterGrace(_) if is_period_over || row.in_grace.is_none() => {
                Some(row.hidden_events(now))
            }
            _ => row.in_grace,
        };
        Ok(ReclaimRange { stream, row, revisions: from..end, in_grace })
    }
}

/// Returns whether an import is in progress. Nothing may be reclaimed during one.
pub(super) fn is_importing(tables: &Tables, timestamps: &EntryTimestamps) -> bool {
    timestamps.wall_time.0 < super::import_progress(tables).awaited_until
}

/// Returns whether a bookkeeping stream may have events to reclaim.
pub(super) fn has_reclaimable_bookkeeping(tables: &Tables) -> bool {
    let mut is_found = false;
    let walked = tables.walk(STREAMS_RECLAIMABLE, (b"", Some(FIRST_CLIENT_STREAM)), false, &mut |_, _| {
        is_found = true;
        ControlFlow::Break(())
    });
    is_found || walked.is_err()
}

/// Reclaims events in the streams starting at the key `from`. If a leaf must be loaded first, nothing is
/// changed and the next attempt resumes from `search`.
pub(super) fn reclaim(
    tables: &mut Tables,
    from: &[u8],
    policy: ReclaimPolicy,
    timestamps: &EntryTimestamps,
    search: &mut Option<ReclaimSearch>,
) -> Result<ReclaimedBatch, MissingLeaf> {
    if is_importing(tables, timestamps) {
        return Ok(ReclaimedBatch { expires: true, ..ReclaimedBatch::default() });
    }
    let search = match search {
        Some(search) => search,
        None => search.insert(ReclaimSearch::begin(tables, from, policy)?),
    };
    search.advance(tables, policy, timestamps.wall_time.0)?;
    let events_of = |ReclaimRange { row, revisions, .. }: &ReclaimRange| {
        read_stream(tables, row, revisions.start, revisions.end - revisions.start, false)
    };
    let events_by_range: Vec<_> = search.ranges.iter().map(events_of).collect::<Result<_, _>>()?;
    search.batch.bytes = search
        .ranges
        .drain(..)
        .zip(events_by_range)
        .map(|(range, events)| reclaim_events(tables, range, events))
        .sum();
    Ok(std::mem::take(&mut search.batch))
}

/// Returns the first revision that is not reclaimed yet, and is not among `hidden` or is beyond this command's
/// event budget.
fn hidden_until(
    tables: &Tables,
    row: &StreamRow,
    hidden: HiddenEvents,
    events_max: u64,
) -> Result<u64, MissingLeaf> {
    let from = row.reclaimed_before;
    let end = row.count.min(from + events_max);
    let mut end_revision = (hidden.before + u64::from(planted!(ReclaimTooMuch))).clamp(from, end);
    let age = hidden.max_age_secs.saturating_mul(NANOS_PER_SECOND);
    if age == 0 {
        return Ok(end_revision);
    }
    for entry in index::lookup(tables, row, end_revision..end)? {
        let Some(event) = event_row(tables, entry.position)? else { break };
        if event.created.saturating_add(age) >= hidden.at {
            break;
        }
        end_revision += 1;
    }
    Ok(end_revision)
}

/// Returns the size of the events.
fn reclaim_events(tables: &mut Tables, range: ReclaimRange, events: Vec<StoredEvent>) -> u64 {
    let ReclaimRange { stream, row, revisions: Range { end: end_revision, .. }, in_grace } = range;
    let mut bytes = 0;
    for StoredEvent { position, row: mut event, body, .. } in events {
        bytes += u64::from(body.len);
        let key = position.to_be_bytes();
        if let Some(uploaded) = event.uploaded.take() {
            let chunks = uploaded.chunks(tables).expect("the chunks were loaded together with the event");
            bytes += chunks.iter().map(|(_, chunk)| u64::from(chunk.len)).sum::<u64>();
            remove_chunks(tables, chunks);
        }
        let name = (event.retention == Retention::Name).then(|| {
            event.retention = Retention::ReducedToName;
            tables.append(RecordOwners { first: (EVENTS, &key), second: None }, &[&body_prefix(&stream)])
        });
        tables.put(EVENTS, &key, &encode_row(&event), name);
        tables.retire(body);
    }
    let mut updated = StreamRow { reclaimed_before: end_revision, in_grace, ..row.clone() };
    if !row.is_tombstoned {
        updated.limits.truncate_before = row.limits.truncate_before.max(end_revision);
    }
    updated.narrow_grace();
    put_stream(tables, &stream, Some(&row), &updated);
    bytes
}

/// The leader's schedule for the commands that reclaim bookkeeping streams.
#[derive(Debug, Default)]
pub(super) struct ReclaimSweep {
    /// When the next command is due, or `None` if there is nothing to reclaim.
    due_at: Option<Monotonic>,
    from: Bytes,
    /// Whether a sweep is in progress.
    is_running: bool,
    /// Whether stream limits changed during this sweep, so that another must follow.
    needs_rerun: bool,
    /// Whether any visited stream has limits under which more events will expire.
    expires: bool,
    /// The number and size of the events appended since the sweep was scheduled.
    events: usize,
    bytes: u64,
}

/// The delay between a change and the sweep, so that one sweep covers many changes.
const BEGIN_PAUSE_NANOS: u64 = NANOS_PER_SECOND;
/// The delay between two commands of a sweep.
const STEP_PAUSE_NANOS: u64 = NANOS_PER_SECOND / 100;
/// A command that has not been applied after this long is considered lost.
const RETRY_NANOS: u64 = 30 * NANOS_PER_SECOND;
/// The interval between sweeps while events can expire by age.
const EXPIRY_PAUSE_NANOS: u64 = 600 * NANOS_PER_SECOND;
/// A sweep starts after this many new events, or bytes, because they may have displaced as many old ones.
const SWEEP_TRIGGER_EVENTS: usize = 10_000;
const SWEEP_TRIGGER_BYTES: u64 = 32 << 20;

impl ReclaimSweep {
    /// Schedules a sweep because the set of readable events has changed.
    pub fn request_sweep(&mut self, now: Monotonic) {
        if self.is_running {
            self.needs_rerun = true;
            return;
        }
        let soon = now.plus(BEGIN_PAUSE_NANOS);
        self.schedule(self.due_at.map_or(soon, |planned| planned.min(soon)));
    }

    fn schedule(&mut self, due_at: Monotonic) {
        *self = Self { due_at: Some(due_at), ..Self::default() };
    }

    /// Records a command that was applied while this member is the leader of the given term.
    pub fn on_command_applied(
        &mut self,
        command: &Command,
        result: &StreamsResult,
        leader_term: Term,
        now: Monotonic,
    ) {
        match (command, result) {
            (
                Command::Append(append) | Command::Upload(UploadCommand::Append { append, .. }),
                StreamsResult::Done { .. },
            ) => {
                // If no sweep is scheduled, the leader starts one as soon as any stream is reclaimable.
                if self.due_at.is_some() && !self.is_running {
                    self.events += append.writes.iter().map(|write| write.events.len()).sum::<usize>();
                    self.bytes += append.record_bytes() as u64;
                }
                let changes_limits = append.writes.iter().any(|write| {
                    write.metadata_for.as_ref().is_some_and(|update| is_bookkeeping(&update.stream))
                });
                if changes_limits || self.events >= SWEEP_TRIGGER_EVENTS || self.bytes >= SWEEP_TRIGGER_BYTES
                {
                    self.request_sweep(now);
                }
            }
            (Command::Upload(UploadCommand::Chunks { chunks, .. }), _)
                if self.due_at.is_some() && !self.is_running =>
            {
                self.bytes += chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum::<u64>();
            }
            (Command::Import(_), StreamsResult::Done { .. }) => self.request_sweep(now),
            (Command::Reclaim { term, .. }, StreamsResult::Reclaimed { next, expires, .. })
                if *term == leader_term =>
            {
                self.expires |= *expires;
                match next {
                    Some(next) => {
                        self.from = next.clone();
                        self.due_at = Some(now.plus(STEP_PAUSE_NANOS));
                    }
                    None if self.needs_rerun => self.schedule(now.plus(BEGIN_PAUSE_NANOS)),
                    None if self.expires => self.schedule(now.plus(EXPIRY_PAUSE_NANOS)),
                    None => *self = Self::default(),
                }
            }
            _ => {}
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.due_at
    }

    pub fn next_due_command(&mut self, term: Term, now: Monotonic) -> Option<Command> {
        self.due_at.filter(|due_at| *due_at <= now)?;
        self.due_at = Some(now.plus(RETRY_NANOS));
        self.is_running = true;
        Some(Command::Reclaim { term, from: self.from.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reclaimed(next: Option<&'static str>, expires: bool) -> StreamsResult {
        StreamsResult::Reclaimed {
            next: next.map(|next| Bytes::from_static(next.as_bytes())),
            events: 0,
            expires,
        }
    }

    /// Runs the scheduled sweep, applying the given result to each of its commands.
    fn run(sweep: &mut ReclaimSweep, results: &[StreamsResult]) -> Monotonic {
        let mut now = sweep.next_deadline().expect("a sweep is scheduled");
        for result in results {
            now = sweep.next_deadline().expect("the sweep continues");
            let command = sweep.next_due_command(Term(1), now).expect("the next command is due");
            sweep.on_command_applied(&command, result, Term(1), now);
        }
        now
    }

    #[test]
    fn expiring_stream_in_any_batch_schedules_another_sweep() {
        let mut sweep = ReclaimSweep::default();
        sweep.request_sweep(Monotonic(0));
        let ended = run(&mut sweep, &[reclaimed(Some("b"), true), reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(EXPIRY_PAUSE_NANOS)));
        // A deletion in the meantime does not wait for the long pause.
        sweep.request_sweep(ended);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(BEGIN_PAUSE_NANOS)));
        run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), None);
    }

    #[test]
    fn few_large_events_trigger_a_sweep_like_many_small_ones() {
        let mut sweep = ReclaimSweep::default();
        sweep.request_sweep(Monotonic(0));
        let (now, upload) = (run(&mut sweep, &[reclaimed(None, true)]), quorate_ids::LogIndex(1));
        let chunks = vec![crate::streams::EventChunk {
            event: 0,
            number: 0,
            bytes: vec![0; SWEEP_TRIGGER_BYTES as usize].into(),
        }];
        for command in [
            UploadCommand::Chunks { upload, chunks },
            UploadCommand::Append { upload, append: Default::default() },
        ] {
            sweep.on_command_applied(
                &Command::Upload(command),
                &StreamsResult::Done { position: 1, revisions: Vec::new() },
                Term(1),
                now,
            );
        }
        assert_eq!(sweep.next_deadline(), Some(now.plus(BEGIN_PAUSE_NANOS)));
    }

    #[test]
    fn change_during_a_sweep_schedules_another() {
        let mut sweep = ReclaimSweep::default();
        sweep.request_sweep(Monotonic(0));
        let now = run(&mut sweep, &[reclaimed(Some("b"), false)]);
        sweep.request_sweep(now);
        // A late command from the previous leader has no effect.
        let late = Command::Reclaim { term: Term(0), from: Bytes::new() };
        sweep.on_command_applied(&late, &reclaimed(None, false), Term(1), now);
        let ended = run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(BEGIN_PAUSE_NANOS)));
        run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), None);
    }
}
