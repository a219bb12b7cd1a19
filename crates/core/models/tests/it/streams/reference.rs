//! Streams of events in the plainest way: lists of ids, looked through each time. The simulator uses it, too.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::Stamps;
use quorate_models::staged::{BLOBS_MAX, KEPT_NANOS};
use quorate_models::streams::{
    Append, Command, DELETED, EVENTS_PER_COMMAND, EventId, Expected, IMPORT_PATIENCE_NANOS, Import, Limits,
    LimitsUpdate, Place, Refusal, Reply, STREAMS_PER_COMMAND, TOMBSTONE, Upload, UploadReply, Write,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stream {
    /// Ids and positions, by revision.
    pub events: Vec<(EventId, u64)>,
    /// When each came.
    pub created: Vec<u64>,
    pub limits: Limits,
    pub tombstoned: bool,
    /// Events below are gone.
    pub freed: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Streams {
    pub streams: BTreeMap<Bytes, Stream>,
    /// Positions of the events that are in a list.
    pub lists: BTreeMap<Bytes, Vec<u64>>,
    pub position: u64,
    /// The wall time of the command that is applied.
    now: u64,
    /// Imports that were carried out.
    pub imports: u64,
    /// Until when more of them are waited for.
    awaited_until: u64,
    pub uploads: BTreeMap<LogIndex, OpenUpload>,
    /// The pieces of events that were uploaded and are not gone, by position.
    pub uploaded: BTreeMap<u64, Vec<Bytes>>,
}

#[derive(Clone, Debug)]
pub struct OpenUpload {
    bytes: u64,
    until: u64,
    pieces: BTreeMap<(u16, u16), Bytes>,
}

fn last(stream: Option<&Stream>) -> Option<u64> {
    (stream?.events.len() as u64).checked_sub(1)
}

fn unmet(stream: Option<&Stream>, expected: Expected) -> Option<Refusal> {
    let deleted = stream.is_some_and(|stream| stream.limits.before == DELETED);
    if stream.is_some_and(|stream| stream.tombstoned) {
        return Some(Refusal::Tombstoned);
    }
    let last = last(stream);
    let met = match expected {
        Expected::Any => true,
        Expected::NoStream => last.is_none() || deleted,
        Expected::StreamExists if deleted => return Some(Refusal::Deleted),
        Expected::StreamExists => stream.is_some(),
        Expected::Known => last.is_some(),
        Expected::Revision(revision) => last == Some(revision),
    };
    (!met).then_some(Refusal::Unexpected(last))
}

/// Where events stand that were sent before: the place of the first, if it is there.
fn found_again(stream: &Stream, write: &Write) -> Option<Result<(u64, u64), Refusal>> {
    let ids: Vec<EventId> = write.events.iter().map(|event| event.id).collect();
    let first = match write.expected {
        Expected::Revision(revision) => usize::try_from(revision).ok()?.checked_add(1)?,
        Expected::NoStream => 0,
        // The newest one of that id.
        _ => stream.events.iter().rposition(|(id, _)| Some(id) == ids.first())?,
    };
    let there = stream.events.get(first..)?;
    if there.first()?.0 != *ids.first()? {
        return None;
    }
    let all = ids.len() <= there.len() && ids.iter().zip(there).all(|(id, (other, _))| id == other);
    if !all {
        return Some(Err(Refusal::Unexpected(last(Some(stream)))));
    }
    Some(Ok(((first + ids.len() - 1) as u64, there[ids.len() - 1].1)))
}

impl Streams {
    pub fn apply(&mut self, command: &Command, stamps: &Stamps) -> Reply {
        self.now = stamps.wall_time.0;
        match command.bare() {
            Command::Append(append) => self.append(append),
            Command::Tombstone { stream, expected, .. } => {
                if let Some(refusal) = unmet(self.streams.get(stream), *expected) {
                    return Reply::Refused { place: Place::Write(0), refusal };
                }
                self.position += 1;
                self.streams.entry(stream.clone()).or_default().tombstoned = true;
                Reply::Done { position: self.position, revisions: vec![Some(TOMBSTONE)] }
            }
            Command::Upload(upload) => self.upload(upload, stamps),
            Command::Import(import) => self.import(import),
            Command::Reclaim { term, from } if *term == stamps.term => self.reclaim(from),
            Command::Reclaim { .. } => Reply::Reclaimed { next: None, events: 0, expires: false },
            Command::Group(_) => unreachable!("groups have a reference of their own"),
            Command::Authorised { .. } => unreachable!("it is taken bare"),
        }
    }

    /// Of clients that reserve little, and send no more than that.
    fn upload(&mut self, command: &Upload, stamps: &Stamps) -> Reply {
        let (now, lost) = (stamps.cluster_time.0, Reply::Upload(UploadReply::Lost));
        Reply::Upload(match command {
            Upload::Begin { .. } if self.uploads.len() == BLOBS_MAX => UploadReply::Full,
            Upload::Begin { bytes } => {
                self.uploads.insert(
                    stamps.index,
                    OpenUpload { bytes: *bytes, until: now + KEPT_NANOS, pieces: BTreeMap::new() },
                );
                UploadReply::Begun(stamps.index)
            }
            Upload::Pieces { upload, pieces } => {
                let Some(open) = self.uploads.get_mut(upload) else { return lost };
                // Copied: the memory of an entry is booked to its member.
                open.pieces.extend(
                    pieces.iter().map(|piece| ((piece.event, piece.number), piece.bytes.to_vec().into())),
                );
                open.until = now + KEPT_NANOS;
                UploadReply::Taken
            }
            Upload::Append { upload, append } => {
                let is_whole = |open: &OpenUpload| {
                    open.pieces.values().map(Bytes::len).sum::<usize>() as u64 == open.bytes
                };
                let Some(open) = self.uploads.remove(upload).filter(is_whole) else { return lost };
                let (first, reply) = (self.position + 1, self.append(append));
                for ((event, _), bytes) in open.pieces.into_iter().filter(|_| self.position >= first) {
                    self.uploaded.entry(first + u64::from(event)).or_default().push(bytes);
                }
                return reply;
            }
            Upload::Expire => {
                if let Some((&name, _)) = self.uploads.iter().find(|(_, open)| open.until <= now) {
                    self.uploads.remove(&name);
                }
                UploadReply::Expired
            }
        })
    }

    /// How many pieces are kept, for events and for open uploads.
    pub fn pieces(&self) -> u64 {
        let open = self.uploads.values().map(|open| open.pieces.len());
        open.chain(self.uploaded.values().map(Vec::len)).sum::<usize>() as u64
    }

    fn import(&mut self, import: &Import) -> Reply {
        if import.number != self.imports {
            return Reply::Refused {
                place: Place::Check(0),
                refusal: Refusal::Unexpected(Some(self.imports)),
            };
        }
        let mut tried = self.clone();
        for (at, one) in import.events.iter().enumerate() {
            let stream = tried.streams.entry(one.stream.clone()).or_default();
            let count = stream.events.len() as u64;
            if stream.tombstoned || one.revision < count {
                let refusal = if stream.tombstoned {
                    Refusal::Tombstoned
                } else {
                    Refusal::Unexpected(Some(count - 1))
                };
                return Reply::Refused { place: Place::Write(at), refusal };
            }
            tried.position += 1;
            if one.revision == TOMBSTONE {
                stream.tombstoned = true;
                continue;
            }
            if one.revision > count {
                // Nothing leads to what is before a gap.
                stream.events = vec![([0xff; 16], 0); one.revision as usize];
                stream.created = vec![0; one.revision as usize];
                stream.freed = one.revision;
            }
            let before = stream.limits.before;
            stream.limits.before = if before == DELETED { one.revision } else { before.max(stream.freed) };
            stream.events.push((one.event.id, tried.position));
            stream.created.push(one.created);
            for list in one.event.lists.iter().chain(one.lists_when_new.iter().filter(|_| count == 0)) {
                tried.lists.entry(list.clone()).or_default().push(tried.position);
            }
            tried.govern(one.governs.as_ref());
        }
        let awaited_until = if import.is_last { 0 } else { self.now + IMPORT_PATIENCE_NANOS };
        *self = Self { imports: self.imports + 1, awaited_until, ..tried };
        Reply::Done { position: self.position, revisions: Vec::new() }
    }

    fn reclaim(&mut self, from: &Bytes) -> Reply {
        if self.now < self.awaited_until {
            return Reply::Reclaimed { next: None, events: 0, expires: true };
        }
        let names = self.streams.keys().chain(self.lists.keys()).filter(|name| *name >= from);
        let names: std::collections::BTreeSet<Bytes> = names.cloned().collect();
        let mut next = names.iter().nth(STREAMS_PER_COMMAND).cloned();
        let (mut left, mut expires) = (EVENTS_PER_COMMAND, false);
        for name in names.into_iter().take(STREAMS_PER_COMMAND) {
            let Some(stream) = self.streams.get_mut(&name).filter(|stream| !stream.events.is_empty()) else {
                continue;
            };
            let (count, limits) = (stream.events.len() as u64, stream.limits);
            expires |= limits.max_age_secs > 0 || limits.max_count > 0;
            let is_gone = |at: u64| {
                let is_old = stream.created[at as usize] + limits.max_age_secs * 1_000_000_000 < self.now;
                stream.tombstoned
                    || at < limits.before
                    || (limits.max_count > 0 && at + limits.max_count < count)
                    || (limits.max_age_secs > 0 && is_old)
            };
            let freed = stream.freed;
            let until = (freed..count.min(freed + left)).find(|at| !is_gone(*at));
            stream.freed = until.unwrap_or(count.min(freed + left));
            left -= stream.freed - freed;
            for (_, position) in &stream.events[freed as usize..stream.freed as usize] {
                self.uploaded.remove(position);
            }
            if !stream.tombstoned && stream.freed > freed {
                stream.limits.before = stream.limits.before.max(stream.freed);
            }
            if left == 0 {
                next = Some(name);
                break;
            }
        }
        Reply::Reclaimed { next, events: EVENTS_PER_COMMAND - left, expires }
    }

    /// Behind the last event of a stream, a list, or all.
    pub fn end_of(&self, source: &str) -> u64 {
        let source = source.as_bytes();
        match (self.streams.get(source), self.lists.get(source)) {
            _ if source == b"$all" => self.position + 1,
            (Some(stream), _) => stream.events.len() as u64,
            (None, Some(list)) => list.len() as u64,
            (None, None) => 0,
        }
    }

    fn append(&mut self, append: &Append) -> Reply {
        for (at, check) in append.checks.iter().enumerate() {
            if let Some(refusal) = unmet(self.streams.get(&check.stream), check.expected) {
                return Reply::Refused { place: Place::Check(at), refusal };
            }
        }
        // Each write sees what those before it did; if one is refused, nothing was.
        let mut tried = self.clone();
        let mut again = Vec::new();
        for (at, write) in append.writes.iter().enumerate() {
            match tried.write(write) {
                Ok(Some(found)) => again.push(found),
                Ok(None) => {}
                Err(refusal) => return Reply::Refused { place: Place::Write(at), refusal },
            }
        }
        if !again.is_empty() {
            if again.len() < append.writes.len() {
                let at = append.writes.len() - 1;
                let refusal = Refusal::Unexpected(last(tried.streams.get(&append.writes[at].stream)));
                return Reply::Refused { place: Place::Write(at), refusal };
            }
            let position = again.iter().map(|(_, position)| *position).max().unwrap_or(0);
            return Reply::Done {
                position,
                revisions: again.iter().map(|(revision, _)| Some(*revision)).collect(),
            };
        }
        let revisions = append.writes.iter().scan(self.clone(), |before, write| {
            assert_eq!(before.write(write), Ok(None), "it was tried");
            Some(last(before.streams.get(&write.stream)))
        });
        let revisions = revisions.collect();
        *self = tried;
        Reply::Done { position: self.position, revisions }
    }

    /// The last revision and position where the events were there already.
    fn write(&mut self, write: &Write) -> Result<Option<(u64, u64)>, Refusal> {
        let stream = self.streams.get(&write.stream);
        if stream.is_some_and(|stream| stream.tombstoned) {
            return Err(Refusal::Tombstoned);
        }
        if let Some(found) = stream.filter(|_| !write.events.is_empty()).and_then(|s| found_again(s, write)) {
            return found.map(Some);
        }
        if let Some(refusal) = unmet(stream, write.expected) {
            return Err(refusal);
        }
        if stream.is_some_and(|stream| stream.limits.before == DELETED) {
            return Err(Refusal::Buried(last(stream)));
        }
        let is_new = last(stream).is_none();
        for (number, event) in write.events.iter().enumerate() {
            self.position += 1;
            let position = self.position;
            let stream = self.streams.entry(write.stream.clone()).or_default();
            stream.events.push((event.id, position));
            stream.created.push(self.now);
            let when_new = write.lists_when_new.iter().filter(|_| is_new && number == 0);
            for list in event.lists.iter().chain(when_new) {
                self.lists.entry(list.clone()).or_default().push(position);
            }
        }
        self.govern(write.governs.as_ref());
        Ok(None)
    }

    fn govern(&mut self, governs: Option<&LimitsUpdate>) {
        if let Some(LimitsUpdate { stream: governed, limits }) = governs {
            let stream = self.streams.entry(governed.clone()).or_default();
            stream.limits = Limits { before: limits.before.max(stream.freed), ..*limits };
        }
    }
}
