//! What the events of a large append say comes ahead of it, in pieces, and stays where it was put: the append itself moves none of
//! it, so nothing waits behind it (`docs/decisions/0036-large-appends-are-uploaded.md`).
//!
//! Invariants:
//!
//! - An upload is named by the log index at which it was begun, and a piece is taken once: it may be sent again.
//! - Each piece belongs to an open upload or to one event, and goes with it.
//! - An append takes effect only where all of its upload is there, and ends the upload whatever becomes of it.
//! - Open uploads are bounded, and end when left alone, as [staged commands](crate::staged) do.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex};
use quorate_store::{Cold, Location, Owners, Tables};
use serde::{Deserialize, Serialize};

use super::append::{Appending, Judged, meta, read, written};
use super::tables::{EVENTS_PIECES, UPLOADS};
use super::{Append, Reply};
use crate::Stamps;
use crate::mutants::planted;
use crate::staged::{BLOBS_MAX, COMMAND_BYTES_MAX, KEPT_NANOS, STAGED_BYTES_MAX};

/// However short they are: each is a row to write.
const PIECES_PER_COMMAND_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upload {
    /// Reserves room for records of so many bytes together.
    Begin {
        bytes: u64,
    },
    Pieces {
        upload: LogIndex,
        pieces: Vec<Piece>,
    },
    /// The record of each event goes on with its pieces.
    Append {
        upload: LogIndex,
        append: Append,
    },
    /// Ends the first upload that was left alone for [`KEPT_NANOS`].
    Expire,
}

impl Upload {
    /// Ends an upload with no effect: an append of nothing.
    #[must_use]
    pub fn abort(upload: LogIndex) -> Self {
        Self::Append { upload, append: Append::default() }
    }
}

/// A part of what one event says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Counts the events of all writes of the append, from 0.
    pub event: u16,
    /// Counts the pieces of that event, from 0.
    pub number: u16,
    pub bytes: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadReply {
    Begun(LogIndex),
    /// Nothing was begun: as much is open as may be.
    Full,
    /// The pieces are there, now or since earlier.
    Taken,
    /// Nothing was appended or taken: the upload has ended, or is not of the length that was reserved.
    Lost,
    Expired,
}

impl Append {
    /// Bytes of all records.
    #[must_use]
    pub fn record_bytes(&self) -> usize {
        self.writes.iter().flat_map(|write| &write.events).map(|event| event.record.len()).sum()
    }

    /// Takes the records out, without copying them: the pieces of one command after the other, `bytes_max` in each.
    pub fn take_pieces(&mut self, bytes_max: usize) -> Vec<Vec<Piece>> {
        let (mut commands, mut room) = (Vec::<Vec<Piece>>::new(), 0);
        for (event, of) in (0..=u16::MAX).zip(self.writes.iter_mut().flat_map(|write| &mut write.events)) {
            let record = std::mem::take(&mut of.record);
            for (number, part) in record.chunks(bytes_max).enumerate() {
                if part.len() > room
                    || commands.last().is_some_and(|pieces| pieces.len() == PIECES_PER_COMMAND_MAX)
                {
                    commands.push(Vec::new());
                    room = bytes_max;
                }
                room -= part.len();
                let number = number.try_into().expect("pieces are not so small");
                let piece = Piece { event, number, bytes: record.slice_ref(part) };
                commands.last_mut().expect("there is room in it").push(piece);
            }
        }
        commands
    }
}

/// Which event of which upload an event was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Uploaded {
    pub upload: u64,
    pub event: u16,
}

type PieceKey = [u8; 12];

impl Uploaded {
    fn key(self, number: u16) -> PieceKey {
        let mut key = [0; 12];
        key[..8].copy_from_slice(&self.upload.to_be_bytes());
        key[8..10].copy_from_slice(&self.event.to_be_bytes());
        key[10..].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Its pieces, in order.
    pub fn pieces(self, tables: &Tables) -> Result<Vec<(PieceKey, Location)>, Cold> {
        pieces_between(tables, &self.key(0), &Self { event: self.event + 1, ..self }.key(0))
    }
}

fn pieces_between(tables: &Tables, from: &[u8], to: &[u8]) -> Result<Vec<(PieceKey, Location)>, Cold> {
    let mut found = Vec::new();
    tables.walk(EVENTS_PIECES, (from, Some(to)), false, &mut |key, entry| {
        found.push((key.try_into().expect("the key of a piece"), entry.body.expect("a piece has a body")));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// They were found in this hold of the lock.
pub(super) fn remove_pieces(tables: &mut Tables, pieces: Vec<(PieceKey, Location)>) {
    for (key, body) in pieces {
        assert!(tables.remove(EVENTS_PIECES, &key), "a piece goes once");
        tables.retire(body);
    }
}

/// An upload that is open.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Open {
    reserved_bytes: u64,
    taken_bytes: u64,
    /// The cluster time from which on it may be ended.
    until: u64,
}

/// The rows of [`UPLOADS`].
#[derive(Debug, Default)]
pub(super) struct Uploads(BTreeMap<LogIndex, Open>);

impl Uploads {
    pub fn open(tables: &Tables) -> Self {
        let mut open = BTreeMap::new();
        tables.scan(UPLOADS, b"", None, &mut |key, entry| {
            let name = u64::from_be_bytes(key.try_into().expect("the name of an upload"));
            open.insert(LogIndex(name), read(entry.row));
            ControlFlow::Continue(())
        });
        Self(open)
    }

    pub fn next_deadline(&self) -> Option<ClusterTime> {
        self.0.values().map(|open| ClusterTime(open.until)).min()
    }

    /// Nothing is changed where a leaf has to be loaded first.
    pub fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Upload,
        stamps: &Stamps,
        judged: &mut Judged,
    ) -> Result<Reply, Cold> {
        let until = stamps.cluster_time.0.saturating_add(KEPT_NANOS);
        Ok(Reply::Upload(match command {
            Upload::Begin { bytes } if self.has_room(*bytes) => {
                self.keep(tables, stamps.index, Open { reserved_bytes: *bytes, taken_bytes: 0, until });
                UploadReply::Begun(stamps.index)
            }
            Upload::Begin { .. } => UploadReply::Full,
            Upload::Pieces { upload, pieces } => self.take(tables, *upload, pieces, until)?,
            Upload::Append { upload, append } => return self.append(tables, *upload, append, stamps, judged),
            Upload::Expire => {
                if let Some((&name, _)) = self.0.iter().find(|(_, open)| open.until <= stamps.cluster_time.0)
                {
                    self.discard(tables, name)?;
                }
                UploadReply::Expired
            }
        }))
    }

    fn has_room(&self, bytes: u64) -> bool {
        let reserved: u64 = self.0.values().map(|open| open.reserved_bytes).sum();
        bytes <= COMMAND_BYTES_MAX as u64 && self.0.len() < BLOBS_MAX && reserved + bytes <= STAGED_BYTES_MAX
    }

    fn take(
        &mut self,
        tables: &mut Tables,
        name: LogIndex,
        pieces: &[Piece],
        until: u64,
    ) -> Result<UploadReply, Cold> {
        let Some(&open) = self.0.get(&name) else { return Ok(UploadReply::Lost) };
        let mut new = BTreeMap::new();
        for piece in pieces {
            let key = Uploaded { upload: name.0, event: piece.event }.key(piece.number);
            if tables.look(EVENTS_PIECES, &key)?.is_none() {
                new.insert(key, &piece.bytes);
            }
        }
        let taken_bytes = open.taken_bytes + new.values().map(|bytes| bytes.len() as u64).sum::<u64>();
        if taken_bytes > open.reserved_bytes {
            return Ok(UploadReply::Lost);
        }
        for (key, bytes) in new {
            let body = tables.append(Owners { first: (EVENTS_PIECES, &key), second: None }, &[bytes]);
            tables.put(EVENTS_PIECES, &key, &crc32c::crc32c(bytes).to_le_bytes(), Some(body));
        }
        self.keep(tables, name, Open { taken_bytes, until, ..open });
        Ok(UploadReply::Taken)
    }

    fn append(
        &mut self,
        tables: &mut Tables,
        name: LogIndex,
        append: &Append,
        stamps: &Stamps,
        judged: &mut Judged,
    ) -> Result<Reply, Cold> {
        let Some(open) = self.0.get(&name) else { return Ok(Reply::Upload(UploadReply::Lost)) };
        let before = meta(tables).position;
        let reply = if open.taken_bytes == open.reserved_bytes || planted!(AppendHalfUploaded) {
            Appending::new(tables, stamps).of_upload(name).append(append, judged)?
        } else {
            Reply::Upload(UploadReply::Lost)
        };
        if meta(tables).position == before {
            self.discard(tables, name)?;
        } else {
            self.close(tables, name);
        }
        Ok(reply)
    }

    fn keep(&mut self, tables: &mut Tables, name: LogIndex, open: Open) {
        tables.put(UPLOADS, &name.0.to_be_bytes(), &written(&open), None);
        self.0.insert(name, open);
    }

    fn close(&mut self, tables: &mut Tables, name: LogIndex) {
        tables.remove(UPLOADS, &name.0.to_be_bytes());
        self.0.remove(&name);
    }

    fn discard(&mut self, tables: &mut Tables, name: LogIndex) -> Result<(), Cold> {
        let pieces = pieces_between(tables, &name.0.to_be_bytes(), &name.next().0.to_be_bytes())?;
        remove_pieces(tables, pieces);
        self.close(tables, name);
        Ok(())
    }
}
