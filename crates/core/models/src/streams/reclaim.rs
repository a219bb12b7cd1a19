//! Space of events that nobody can read any more comes back: of deleted streams, and where there are more events, or older ones,
//! than their stream is to have.
//!
//! What an event says goes. Its row stays: others lead through it, and it is found again where a client sends it again. A
//! stream's first event keeps the stream's name, for the lists of streams. The leader has the log take a command for some
//! streams and events at a time, with pauses, until it has been through all. Invariant: what was given up can't be read again,
//! whatever is said of its stream later ([`freed`]).

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use quorate_ids::{Monotonic, Term};
use quorate_store::{Cold, Owners, Tables};

use super::append::{head, read, written};
use super::command::{Command, Reply};
use super::query::{Found, numbered, of_stream};
use super::rows::StreamRow;
use super::tables::{EVENTS, STREAMS, STREAMS_FREED};
use super::uploads::{Upload, remove_pieces};
use crate::Stamps;
use crate::mutants::planted;

/// Streams that one command looks at.
pub const STREAMS_PER_COMMAND: usize = 1000;
/// Events that one command gives up: each may be in a leaf that has to be read first.
pub const EVENTS_PER_COMMAND: u64 = 64;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// What events of this stream say is gone below this revision.
pub(super) fn freed(tables: &Tables, stream: &[u8]) -> u64 {
    tables.get(STREAMS_FREED, stream).map_or(0, |entry| read(entry.row))
}

/// What of one stream is to go.
#[derive(Debug)]
struct Gone {
    stream: Bytes,
    row: StreamRow,
    revisions: Range<u64>,
}

/// How far a command has looked for events to give up. It holds no place on disk: those change while leaves are waited for.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// Streams that hide events, and are still to be looked at.
    limited: VecDeque<(Bytes, StreamRow)>,
    gone: Vec<Gone>,
    events: u64,
    expires: bool,
    next: Option<Bytes>,
}

impl Search {
    fn begin(tables: &Tables, from: &[u8]) -> Self {
        let (mut search, mut seen) = (Self::default(), 0);
        tables.scan(STREAMS, from, None, &mut |key, entry| {
            if seen == STREAMS_PER_COMMAND {
                search.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            seen += 1;
            let row: StreamRow = read(entry.row);
            if !row.is_list && row.count > 0 && row.hides() {
                search.limited.push_back((Bytes::copy_from_slice(key), row));
            }
            ControlFlow::Continue(())
        });
        search
    }

    fn go_on(&mut self, tables: &Tables, stamps: &Stamps) -> Result<(), Cold> {
        while let Some((stream, row)) = self.limited.front() {
            self.expires |= row.limits.expire_events();
            let from = freed(tables, stream);
            let until = hidden_until(tables, row, from, EVENTS_PER_COMMAND - self.events, stamps)?;
            if until > from {
                self.gone.push(Gone { stream: stream.clone(), row: row.clone(), revisions: from..until });
                self.events += until - from;
            }
            if self.events == EVENTS_PER_COMMAND {
                self.next = Some(stream.clone());
                self.limited.clear();
            }
            self.limited.pop_front();
        }
        Ok(())
    }
}

/// Looks at streams from the name `from` on. Nothing is changed where a leaf has to be loaded first, and the next try goes on with `search`.
pub(super) fn reclaim(
    tables: &mut Tables,
    from: &[u8],
    stamps: &Stamps,
    search: &mut Option<Search>,
) -> Result<Reply, Cold> {
    if stamps.wall_time.0 < super::import_progress(tables).awaited_until {
        return Ok(Reply::Reclaimed { next: None, events: 0, expires: true });
    }
    let search = search.get_or_insert_with(|| Search::begin(tables, from));
    search.go_on(tables, stamps)?;
    let events_of = |Gone { row, revisions, .. }: &Gone| {
        of_stream(tables, row, revisions.start, revisions.end - revisions.start, false)
    };
    let found: Vec<_> = search.gone.iter().map(events_of).collect::<Result<_, _>>()?;
    search.gone.drain(..).zip(found).for_each(|(gone, events)| give_up(tables, gone, events));
    Ok(Reply::Reclaimed { next: search.next.take(), events: search.events, expires: search.expires })
}

/// The first event from `from` on that can be read, or that is too far away for this command.
fn hidden_until(
    tables: &Tables,
    row: &StreamRow,
    from: u64,
    events_max: u64,
    stamps: &Stamps,
) -> Result<u64, Cold> {
    let end = row.count.min(from + events_max);
    let hidden = if row.is_tombstoned { row.count } else { row.visible().start };
    let mut until = (hidden + u64::from(planted!(ReclaimTooMuch))).clamp(from, end.max(from));
    let age = row.limits.max_age_secs.saturating_mul(NANOS_PER_SECOND);
    while age > 0 && until < end {
        let Some((_, event)) = numbered(tables, row, until)? else { break };
        if event.created.saturating_add(age) >= stamps.wall_time.0 {
            break;
        }
        until += 1;
    }
    Ok(until)
}

fn give_up(tables: &mut Tables, gone: Gone, events: Vec<Found>) {
    let Gone { stream, mut row, revisions: Range { end: until, .. } } = gone;
    for Found { position, row: mut event, body, .. } in events {
        let key = position.to_be_bytes();
        if let Some(uploaded) = event.uploaded.take() {
            let pieces = uploaded.pieces(tables).expect("they were found with the event");
            remove_pieces(tables, pieces);
        }
        let name = (event.revision() == 0 && event.stands.len() > 1).then(|| {
            event.give_up();
            tables.append(Owners { first: (EVENTS, &key), second: None }, &[&head(&stream)])
        });
        tables.put(EVENTS, &key, &written(&event), name);
        tables.retire(body);
    }
    tables.put(STREAMS_FREED, &stream, &written(&until), None);
    if !row.is_tombstoned && row.limits.before < until {
        row.limits.before = until;
        tables.put(STREAMS, &stream, &written(&row), None);
    }
}

/// When the leader asks for the next streams.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// `None`: there is nothing to be had.
    at: Option<Monotonic>,
    from: Bytes,
    /// It has begun.
    runs: bool,
    /// Something was said of streams since then.
    again: bool,
    /// Of streams that were looked at, more goes by itself.
    expires: bool,
    /// Events since it was planned, and their bytes.
    events: usize,
    bytes: u64,
}

/// Between a change and the look at all streams, so that one look does for many changes.
const BEGIN_PAUSE_NANOS: u64 = NANOS_PER_SECOND;
/// Between two commands.
const STEP_PAUSE_NANOS: u64 = NANOS_PER_SECOND / 100;
/// A command that was not heard of for so long got lost.
const LOST_NANOS: u64 = 30 * NANOS_PER_SECOND;
/// Events get old without anybody's doing.
const EXPIRY_PAUSE_NANOS: u64 = 600 * NANOS_PER_SECOND;
/// So many new events may have pushed out as many old ones.
const EVENTS_BETWEEN: usize = 10_000;
const BYTES_BETWEEN: u64 = 32 << 20;

impl Sweep {
    /// What can be read has changed.
    pub fn wake(&mut self, now: Monotonic) {
        if self.runs {
            self.again = true;
            return;
        }
        let soon = now.plus(BEGIN_PAUSE_NANOS);
        self.plan(self.at.map_or(soon, |planned| planned.min(soon)));
    }

    fn plan(&mut self, at: Monotonic) {
        *self = Self { at: Some(at), ..Self::default() };
    }

    /// A command was applied while this member leads, in this term.
    pub fn saw(&mut self, command: &Command, reply: &Reply, leads_in: Term, now: Monotonic) {
        match (command, reply) {
            (
                Command::Append(append) | Command::Upload(Upload::Append { append, .. }),
                Reply::Done { .. },
            ) => {
                // Where no look is planned, no stream has limits that new events could push others over.
                if self.at.is_some() && !self.runs {
                    self.events += append.writes.iter().map(|write| write.events.len()).sum::<usize>();
                    self.bytes += append.record_bytes() as u64;
                }
                let says_more = append.writes.iter().any(|write| write.governs.is_some());
                if says_more || self.events >= EVENTS_BETWEEN || self.bytes >= BYTES_BETWEEN {
                    self.wake(now);
                }
            }
            (Command::Upload(Upload::Pieces { pieces, .. }), _) if self.at.is_some() && !self.runs => {
                self.bytes += pieces.iter().map(|piece| piece.bytes.len() as u64).sum::<u64>();
            }
            (Command::Tombstone { .. } | Command::Import(_), Reply::Done { .. }) => self.wake(now),
            (Command::Reclaim { term, .. }, Reply::Reclaimed { next, expires, .. }) if *term == leads_in => {
                self.expires |= *expires;
                match next {
                    Some(next) => {
                        self.from = next.clone();
                        self.at = Some(now.plus(STEP_PAUSE_NANOS));
                    }
                    None if self.again => self.plan(now.plus(BEGIN_PAUSE_NANOS)),
                    None if self.expires => self.plan(now.plus(EXPIRY_PAUSE_NANOS)),
                    None => *self = Self::default(),
                }
            }
            _ => {}
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.at
    }

    pub fn due(&mut self, term: Term, now: Monotonic) -> Option<Command> {
        self.at.filter(|at| *at <= now)?;
        self.at = Some(now.plus(LOST_NANOS));
        self.runs = true;
        Some(Command::Reclaim { term, from: self.from.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reclaimed(next: Option<&'static str>, expires: bool) -> Reply {
        Reply::Reclaimed { next: next.map(|next| Bytes::from_static(next.as_bytes())), events: 0, expires }
    }

    /// Begins the sweep that is due, and answers each of its commands.
    fn run(sweep: &mut Sweep, replies: &[Reply]) -> Monotonic {
        let mut now = sweep.next_deadline().expect("a sweep is planned");
        for reply in replies {
            now = sweep.next_deadline().expect("it goes on");
            let command = sweep.due(Term(1), now).expect("it is due");
            sweep.saw(&command, reply, Term(1), now);
        }
        now
    }

    #[test]
    fn streams_whose_events_expire_are_looked_at_again_wherever_they_lie() {
        let mut sweep = Sweep::default();
        sweep.wake(Monotonic(0));
        let ended = run(&mut sweep, &[reclaimed(Some("b"), true), reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(EXPIRY_PAUSE_NANOS)));
        // Whoever deletes meanwhile does not wait for that.
        sweep.wake(ended);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(BEGIN_PAUSE_NANOS)));
        run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), None);
    }

    #[test]
    fn a_few_large_events_bring_the_next_sweep_as_many_small_ones_do() {
        let mut sweep = Sweep::default();
        sweep.wake(Monotonic(0));
        let (now, upload) = (run(&mut sweep, &[reclaimed(None, true)]), quorate_ids::LogIndex(1));
        let pieces = vec![crate::streams::Piece {
            event: 0,
            number: 0,
            bytes: vec![0; BYTES_BETWEEN as usize].into(),
        }];
        for command in
            [Upload::Pieces { upload, pieces }, Upload::Append { upload, append: Default::default() }]
        {
            sweep.saw(
                &Command::Upload(command),
                &Reply::Done { position: 1, revisions: Vec::new() },
                Term(1),
                now,
            );
        }
        assert_eq!(sweep.next_deadline(), Some(now.plus(BEGIN_PAUSE_NANOS)));
    }

    #[test]
    fn what_is_said_during_a_sweep_has_another_one_follow() {
        let mut sweep = Sweep::default();
        sweep.wake(Monotonic(0));
        let now = run(&mut sweep, &[reclaimed(Some("b"), false)]);
        sweep.wake(now);
        // One of the leader before comes late, and did nothing.
        let late = Command::Reclaim { term: Term(0), from: Bytes::new() };
        sweep.saw(&late, &reclaimed(None, false), Term(1), now);
        let ended = run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), Some(ended.plus(BEGIN_PAUSE_NANOS)));
        run(&mut sweep, &[reclaimed(None, false)]);
        assert_eq!(sweep.next_deadline(), None);
    }
}
