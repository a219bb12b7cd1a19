//! Appending: what is expected of the streams is judged first, for all of them; then everything is written.

pub(super) mod import;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::LogIndex;
use quorate_store::{Cold, Owners, Tables};

use super::command::{Append, Event, Expected, Limits, LimitsUpdate, Place, Refusal, Reply, Write};
use super::query::{last_of, numbered};
use super::reclaim::freed;
use super::rows::{EventRow, Meta, Recent, Stands, StreamRow};
use super::tables::{EVENTS, EVENTS_RECENT, STREAMS, STREAMS_META};
use super::uploads::Uploaded;
use super::{RECENT_EVENTS, TOMBSTONE};
use crate::Stamps;
use crate::mutants::planted;

/// What a write comes to.
enum Verdict {
    New,
    /// An earlier command has already written the events.
    Again(DuplicateWrite),
    No(Refusal),
}

/// The revision and position that an earlier command gave to the last event of a retried write.
#[derive(Debug)]
struct DuplicateWrite {
    revision: u64,
    position: u64,
}

/// How far an append is judged.
#[derive(Debug, Default)]
pub(super) struct Judged {
    checks: usize,
    writes: usize,
    /// Of those writes, the ones that were there already.
    again: Vec<DuplicateWrite>,
    /// The rows as the others will leave them.
    foreseen: BTreeMap<Bytes, StreamRow>,
    /// Of the next write.
    found: FoundAgain,
}

/// So many first events of a write are there already; the position of the last of them.
#[derive(Debug, Default)]
struct FoundAgain {
    events: usize,
    position: u64,
}

const BY_ID: u8 = 0;
const BY_POSITION: u8 = 1;

fn recent_key(stream: u64, id: &[u8; 16]) -> [u8; 25] {
    let mut key = [BY_ID; 25];
    key[1..9].copy_from_slice(&stream.to_be_bytes());
    key[9..].copy_from_slice(id);
    key
}

fn place_key(position: u64) -> [u8; 9] {
    let mut key = [BY_POSITION; 9];
    key[1..].copy_from_slice(&position.to_be_bytes());
    key
}

pub(super) fn read<T: serde::de::DeserializeOwned>(row: &[u8]) -> T {
    postcard::from_bytes(row).expect("the model wrote it, and the store checked it")
}

pub(super) fn written<T: serde::Serialize>(value: &T) -> Vec<u8> {
    /// Most rows are shorter.
    const ROOM_BYTES: usize = 120;
    postcard::to_extend(value, Vec::with_capacity(ROOM_BYTES)).expect("the model's rows can be written")
}

pub(super) fn meta(tables: &Tables) -> Meta {
    tables.get(STREAMS_META, b"").map(|entry| read(entry.row)).unwrap_or_default()
}

/// What the body of an event begins with.
pub(super) fn head(stream: &[u8]) -> Vec<u8> {
    let mut head = Vec::with_capacity(stream.len() + 2);
    put_varint(&mut head, stream.len() as u64);
    head.extend_from_slice(stream);
    head
}

pub(super) fn put_meta(tables: &mut Tables, meta: &Meta) {
    tables.put(STREAMS_META, b"", &written(meta), None);
}

pub(super) fn stream(tables: &Tables, name: &[u8]) -> Option<StreamRow> {
    tables.get(STREAMS, name).map(|entry| read(entry.row))
}

/// One command on its way: the rows as they will be.
pub(super) struct Appending<'a> {
    tables: &'a mut Tables,
    /// The time of the events that are written.
    created: u64,
    meta: Meta,
    streams: BTreeMap<Bytes, StreamRow>,
    /// What the next event that is written was uploaded as.
    uploaded: Option<Uploaded>,
}

impl<'a> Appending<'a> {
    pub fn new(tables: &'a mut Tables, stamps: &Stamps) -> Self {
        let meta = meta(tables);
        Self { tables, created: stamps.wall_time.0, meta, streams: BTreeMap::new(), uploaded: None }
    }

    pub fn of_upload(self, name: LogIndex) -> Self {
        Self { uploaded: Some(Uploaded { upload: name.0, event: 0 }), ..self }
    }

    /// Nothing is changed where a leaf has to be loaded first, and the next try goes on with `judged`.
    pub fn append(mut self, append: &Append, judged: &mut Judged) -> Result<Reply, Cold> {
        let unchanged = self.meta;
        self.streams = std::mem::take(&mut judged.foreseen);
        let ended = self.judge_all(append, judged);
        // What was foreseen has no events yet.
        (judged.foreseen, self.meta) = (std::mem::take(&mut self.streams), unchanged);
        if let Some(reply) = ended? {
            return Ok(reply);
        }
        let revisions = append.writes.iter().map(|write| self.write(write)).collect();
        let position = self.meta.position;
        self.keep();
        Ok(Reply::Done { position, revisions })
    }

    /// The reply, where nothing is to be written.
    fn judge_all(&mut self, append: &Append, judged: &mut Judged) -> Result<Option<Reply>, Cold> {
        for (at, check) in append.checks.iter().enumerate().skip(judged.checks) {
            let row = stream(self.tables, &check.stream);
            if let Some(refusal) = unmet(row.as_ref(), check.expected) {
                return Ok(Some(Reply::Refused { place: Place::Check(at), refusal }));
            }
            judged.checks += 1;
        }
        for (at, write) in append.writes.iter().enumerate().skip(judged.writes) {
            match self.judge(write, &mut judged.found)? {
                Verdict::No(refusal) => return Ok(Some(Reply::Refused { place: Place::Write(at), refusal })),
                Verdict::Again(duplicate) => judged.again.push(duplicate),
                Verdict::New if append.writes.len() == 1 => {}
                Verdict::New => self.foresee(write),
            }
            (judged.writes, judged.found) = (at + 1, FoundAgain::default());
        }
        let Some(position) = judged.again.iter().map(|duplicate| duplicate.position).max() else {
            return Ok(None);
        };
        // All of it, or none of it, was there before: commands are applied whole.
        if judged.again.len() < append.writes.len() {
            let at = append.writes.len() - 1;
            let refusal = Refusal::Unexpected(self.last_revision(&append.writes[at].stream));
            return Ok(Some(Reply::Refused { place: Place::Write(at), refusal }));
        }
        Ok(Some(Reply::Done {
            position,
            revisions: judged.again.iter().map(|duplicate| Some(duplicate.revision)).collect(),
        }))
    }

    fn row(&self, name: &Bytes) -> Option<StreamRow> {
        self.streams.get(name).cloned().or_else(|| stream(self.tables, name))
    }

    fn last_revision(&self, name: &Bytes) -> Option<u64> {
        self.row(name)?.count.checked_sub(1)
    }

    /// What later writes of the command have to reckon with.
    fn foresee(&mut self, write: &Write) {
        let mut row = self.row(&write.stream).unwrap_or_default();
        row.count += write.events.len() as u64;
        self.streams.insert(write.stream.clone(), row);
        self.govern(write.governs.as_ref());
    }

    fn govern(&mut self, governs: Option<&LimitsUpdate>) {
        let Some(LimitsUpdate { stream: governed, limits }) = governs else { return };
        // What was given up does not come back.
        let before = limits.before.max(freed(self.tables, governed));
        self.entry(governed).limits = Limits { before, ..*limits };
    }

    /// The row of a stream or list that is written to; it gets a number where it has none.
    fn entry(&mut self, name: &Bytes) -> &mut StreamRow {
        if !self.streams.contains_key(name) {
            let row = stream(self.tables, name).unwrap_or_else(|| {
                self.meta.number += 1;
                StreamRow { number: self.meta.number, ..StreamRow::default() }
            });
            self.streams.insert(name.clone(), row);
        }
        self.streams.get_mut(name).expect("it was put there")
    }

    fn judge(&self, write: &Write, found: &mut FoundAgain) -> Result<Verdict, Cold> {
        let row = self.row(&write.stream);
        let row = row.as_ref();
        if row.is_some_and(|row| row.is_tombstoned) {
            return Ok(Verdict::No(Refusal::Tombstoned));
        }
        if let Some(row) = row
            && !write.events.is_empty()
            && let Some(verdict) = self.found_again(row, write, found)?
        {
            return Ok(verdict);
        }
        if let Some(refusal) = unmet(row, write.expected) {
            return Ok(Verdict::No(refusal));
        }
        let is_buried = row.is_some_and(StreamRow::is_deleted);
        Ok(if is_buried { Verdict::No(Refusal::Buried(last_of(row))) } else { Verdict::New })
    }

    /// Events that a client sends again, since it did not hear what became of them.
    fn found_again(
        &self,
        row: &StreamRow,
        write: &Write,
        found: &mut FoundAgain,
    ) -> Result<Option<Verdict>, Cold> {
        let first = match write.expected {
            Expected::Revision(revision) => Some(revision.saturating_add(1)),
            Expected::NoStream => Some(0),
            Expected::Any | Expected::StreamExists | Expected::Known => {
                self.recent(row, &write.events[0]).map(|recent| recent.revision)
            }
        };
        let Some(first) = first.filter(|first| *first < row.count && !planted!(AppendTwice)) else {
            return Ok(None);
        };
        for (event, revision) in write.events[found.events..].iter().zip(first + found.events as u64..) {
            let position = match self.recent(row, event) {
                Some(recent) if recent.revision == revision => Some(recent.position),
                _ => numbered(self.tables, row, revision)?
                    .filter(|(_, found)| found.id == event.id)
                    .map(|(position, _)| position),
            };
            match position {
                Some(position) => *found = FoundAgain { events: found.events + 1, position },
                // The first one is another: the client does not say it again.
                None if found.events == 0 => return Ok(None),
                None => return Ok(Some(Verdict::No(Refusal::Unexpected(row.count.checked_sub(1))))),
            }
        }
        let revision = first + found.events as u64 - 1;
        Ok(Some(Verdict::Again(DuplicateWrite { revision, position: found.position })))
    }

    fn recent(&self, row: &StreamRow, event: &Event) -> Option<Recent> {
        self.tables.get(EVENTS_RECENT, &recent_key(row.number, &event.id)).map(|entry| read(entry.row))
    }

    fn write(&mut self, write: &Write) -> Option<u64> {
        for event in &write.events {
            let is_first = self.entry(&write.stream).count == 0;
            self.push(&write.stream, event, if is_first { &write.lists_when_new } else { &[] });
        }
        self.govern(write.governs.as_ref());
        self.last_revision(&write.stream)
    }

    /// Puts an event at the end of its stream, of its own lists, and of `further` ones.
    fn push(&mut self, stream: &Bytes, event: &Event, further: &[Bytes]) {
        self.meta.position += 1;
        let position = self.meta.position;
        let mut stands = Vec::with_capacity(1 + event.lists.len() + further.len());
        stands.push(self.entry(stream).push(position));
        for list in event.lists.iter().chain(further) {
            let list = self.entry(list);
            list.is_list = true;
            stands.push(list.push(position));
        }
        self.put(stream, event, stands);
    }

    /// Ends a stream for good.
    fn end(&mut self, name: &Bytes, event: &Event) {
        self.meta.position += 1;
        let own = self.entry(name);
        own.is_tombstoned = true;
        let stands = Stands { stream: own.number, revision: TOMBSTONE, ..Stands::default() };
        self.put(name, event, vec![stands]);
    }

    fn put(&mut self, stream: &Bytes, event: &Event, stands: Vec<Stands>) {
        let position = self.meta.position;
        let key = position.to_be_bytes();
        let owners = Owners { first: (EVENTS, &key), second: None };
        let body = self.tables.append(owners, &[&head(stream), &event.record]);
        let Stands { stream: number, revision, .. } = stands[0];
        let row = EventRow { id: event.id, created: self.created, stands, uploaded: self.uploaded };
        self.tables.put(EVENTS, &key, &written(&row), Some(body));
        if let Some(uploaded) = &mut self.uploaded {
            uploaded.event += 1;
        }
        let recent = recent_key(number, &event.id);
        self.tables.put(EVENTS_RECENT, &recent, &written(&Recent { revision, position }), None);
        self.tables.put(EVENTS_RECENT, &place_key(position), &recent, None);
        self.forget_recent(position.saturating_sub(RECENT_EVENTS));
    }

    fn forget_recent(&mut self, position: u64) {
        let key = place_key(position);
        let Some(recent) = self.tables.get(EVENTS_RECENT, &key).map(|entry| entry.row.to_vec()) else {
            return;
        };
        self.tables.remove(EVENTS_RECENT, &key);
        // An event of the same id may have come later.
        let is_its = self.tables.get(EVENTS_RECENT, &recent).map(|entry| read::<Recent>(entry.row).position);
        if is_its == Some(position) {
            self.tables.remove(EVENTS_RECENT, &recent);
        }
    }

    fn keep(&mut self) {
        put_meta(self.tables, &self.meta);
        for (name, row) in std::mem::take(&mut self.streams) {
            self.tables.put(STREAMS, &name, &written(&row), None);
        }
    }

    pub fn tombstone(mut self, name: &Bytes, expected: Expected, event: &Event) -> Reply {
        let refused = |refusal| Reply::Refused { place: Place::Write(0), refusal };
        let row = self.row(name);
        if row.as_ref().is_some_and(|row| row.is_tombstoned) {
            return refused(Refusal::Tombstoned);
        }
        if let Some(refusal) = unmet(row.as_ref(), expected) {
            return refused(refusal);
        }
        self.end(name, event);
        let position = self.meta.position;
        self.keep();
        Reply::Done { position, revisions: vec![Some(TOMBSTONE)] }
    }
}

/// Why a stream is not what it is taken to be.
#[must_use]
pub fn unmet(row: Option<&StreamRow>, expected: Expected) -> Option<Refusal> {
    if row.is_some_and(|row| row.is_tombstoned) {
        return Some(Refusal::Tombstoned);
    }
    let last = last_of(row);
    let is_deleted = row.is_some_and(StreamRow::is_deleted);
    match expected {
        Expected::Any => None,
        Expected::NoStream if last.is_none() || is_deleted => None,
        Expected::StreamExists if is_deleted => Some(Refusal::Deleted),
        // Something is known of it, if nothing else.
        Expected::StreamExists if row.is_some() => None,
        Expected::Known if last.is_some() => None,
        Expected::Revision(revision) if last == Some(revision) => None,
        _ => Some(Refusal::Unexpected(last)),
    }
}
