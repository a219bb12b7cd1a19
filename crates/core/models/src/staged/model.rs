//! What becomes of the pieces: kept in a table until their command is whole, or nobody goes on with it.
//!
//! Invariants: whether a command is whole is decided by rows alone, which are equal on all members; bodies are asked for only
//! then. The blobs in memory are what the rows of the table say.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::{Location, Owners, Store, TableId, Tables};

use super::command::kind;
use super::{
    BLOBS_MAX, COMMAND_BYTES_MAX, Command, Commit, DecodeError, KEPT_NANOS, PIECES_MAX, STAGED_BYTES_MAX,
    decode, encode,
};
use crate::due_clock::DueClock;
use crate::mutants::planted;
use crate::{Cursor, Kind, Leader, Level, Model, ModelId, Nothing, Stamps, Step, Table};

/// Blobs, and the pieces of each.
pub const STAGED: TableId = TableId(0x08);

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The blob has the index of this entry for its name.
    Begun,
    /// Nothing was begun: as much is staged as may be, or the command is too long.
    Full,
    /// The piece is there, now or since earlier.
    Taken,
    /// Nothing happened: the blob has ended, or lacks a piece. One that lacked a piece at its commit has ended now.
    Lost,
    /// The command is whole, and takes effect now: whoever applies this entry goes on with it.
    Whole(Whole),
    Expired,
}

/// A command that was staged.
#[derive(Clone, Debug, PartialEq)]
pub struct Whole {
    pub model: ModelId,
    /// In order.
    pub pieces: Vec<Bytes>,
}

/// A command that is being staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blob {
    /// The length of the whole command.
    bytes: u64,
    staged: u64,
    /// The stamp of the last new piece.
    touched: ClusterTime,
}

impl Blob {
    fn row(&self) -> [u8; 24] {
        let mut row = [0; 24];
        for (field, value) in row.chunks_exact_mut(8).zip([self.bytes, self.staged, self.touched.0]) {
            field.copy_from_slice(&value.to_le_bytes());
        }
        row
    }

    fn of_row(row: &[u8]) -> Self {
        let field = |at: usize| u64::from_le_bytes(row[at..at + 8].try_into().expect("eight bytes"));
        Self { bytes: field(0), staged: field(8), touched: ClusterTime(field(16)) }
    }

    fn ends(&self) -> ClusterTime {
        ClusterTime(self.touched.0.saturating_add(KEPT_NANOS))
    }
}

struct Piece {
    key: Vec<u8>,
    crc: u32,
    body: Location,
}

fn blob_key(blob: LogIndex) -> [u8; 8] {
    blob.0.to_be_bytes()
}

fn piece_key(blob: LogIndex, number: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&blob_key(blob));
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The pieces of a blob, in order.
fn pieces(tables: &Tables, blob: LogIndex) -> Vec<Piece> {
    let mut found = Vec::new();
    let (from, to) = (piece_key(blob, 0), blob_key(blob.next()));
    tables.scan(STAGED, &from, Some(&to), &mut |key, entry| {
        let crc = u32::from_le_bytes(entry.row.try_into().expect("a piece's row is its checksum"));
        let body = entry.body.expect("a piece has a body");
        found.push(Piece { key: key.to_vec(), crc, body });
        ControlFlow::Continue(())
    });
    found
}

/// Whether these are all pieces of the command that `commit` means.
fn are_whole(pieces: &[Piece], commit: &Commit) -> bool {
    let is_in_place = |(number, piece): (usize, &Piece)| piece.key == piece_key(commit.blob, number as u32);
    let (crc, bytes) = pieces.iter().fold((0, 0), |(crc, bytes), piece| {
        let len = piece.body.len as usize;
        (crc32c::crc32c_combine(crc, piece.crc, len), bytes + len as u64)
    });
    (pieces.iter().enumerate().all(is_in_place) && bytes == commit.bytes && crc == commit.crc)
        || planted!(OverlookLostPieces)
}

/// The model of staged commands.
pub struct Staged {
    blobs: BTreeMap<LogIndex, Blob>,
}

impl Staged {
    /// When the first blob ends that nobody goes on with.
    fn next_deadline(&self) -> Option<ClusterTime> {
        self.blobs.values().map(Blob::ends).min()
    }

    fn keep(&mut self, tables: &mut Tables, name: LogIndex, blob: Blob) {
        tables.put(STAGED, &blob_key(name), &blob.row(), None);
        self.blobs.insert(name, blob);
    }

    fn forget(&mut self, tables: &mut Tables, name: LogIndex) {
        for piece in pieces(tables, name) {
            tables.remove(STAGED, &piece.key);
            tables.retire(piece.body);
        }
        tables.remove(STAGED, &blob_key(name));
        self.blobs.remove(&name);
    }

    fn begin(&mut self, tables: &mut Tables, stamps: &Stamps, bytes: u64) -> Reply {
        let reserved: u64 = self.blobs.values().map(|blob| blob.bytes).sum();
        let fits = bytes <= COMMAND_BYTES_MAX as u64
            && self.blobs.len() < BLOBS_MAX
            && reserved + bytes <= STAGED_BYTES_MAX;
        if !fits {
            return Reply::Full;
        }
        self.keep(tables, stamps.index, Blob { bytes, staged: 0, touched: stamps.cluster_time });
        Reply::Begun
    }

    fn take(
        &mut self,
        tables: &mut Tables,
        now: ClusterTime,
        (name, number): (LogIndex, u32),
        bytes: &Bytes,
    ) -> Reply {
        let Some(blob) = self.blobs.get(&name).copied() else { return Reply::Lost };
        let key = piece_key(name, number);
        if tables.get(STAGED, &key).is_some() {
            return Reply::Taken;
        }
        let staged = blob.staged + bytes.len() as u64;
        if number >= PIECES_MAX || staged > blob.bytes {
            return Reply::Lost;
        }
        let body = tables.append(Owners { first: (STAGED, &key), second: None }, &[bytes]);
        tables.put(STAGED, &key, &crc32c::crc32c(bytes).to_le_bytes(), Some(body));
        self.keep(tables, name, Blob { staged, touched: now, ..blob });
        Reply::Taken
    }

    fn commit(&mut self, tables: &mut Tables, commit: &Commit, cursor: &mut Cursor) -> Step<Reply> {
        if !self.blobs.contains_key(&commit.blob) {
            return Step::Done(Reply::Lost);
        }
        let pieces = pieces(tables, commit.blob);
        if !are_whole(&pieces, commit) {
            self.forget(tables, commit.blob);
            return Step::Done(Reply::Lost);
        }
        let is_missing = |piece: &&Piece| !cursor.loaded.contains_key(&piece.body);
        let missing: Vec<Location> = pieces.iter().filter(is_missing).map(|piece| piece.body).collect();
        if !missing.is_empty() {
            return Step::Need(missing);
        }
        let mut loaded = std::mem::take(&mut cursor.loaded);
        let pieces = pieces.iter().map(|piece| loaded.remove(&piece.body).expect("looked for above"));
        let whole = Whole { model: commit.model, pieces: pieces.collect() };
        self.forget(tables, commit.blob);
        Step::Done(Reply::Whole(whole))
    }

    /// Ends the first blob that was left alone for long enough, so that no entry has more to do than for one.
    fn expire(&mut self, tables: &mut Tables, now: ClusterTime) {
        let left = self.blobs.iter().find(|(_, blob)| blob.ends() <= now);
        if let Some(name) = left.map(|(name, _)| *name) {
            self.forget(tables, name);
        }
    }
}

impl Model for Staged {
    const ID: ModelId = ModelId::STAGED;
    const TABLES: &'static [Table] = &[Table::compared(STAGED, Self::ID).filled_by(kind::BEGIN)];
    const KINDS: &'static [Kind] =
        &[Kind { model: Self::ID, first: kind::BEGIN, last: kind::EXPIRE, version: 1, since: Level::BASE }];
    type Command = Command;
    type Reply = Reply;
    type DecodeError = DecodeError;
    /// Nobody watches what is not whole.
    type Feed = ();
    type Leader = StagedKeeper;

    fn open(tables: &Tables) -> Self {
        let mut blobs = BTreeMap::new();
        tables.scan(STAGED, b"", None, &mut |key, entry| {
            if let Ok(name) = key.try_into() {
                blobs.insert(LogIndex(u64::from_be_bytes(name)), Blob::of_row(entry.row));
            }
            ControlFlow::Continue(())
        });
        if planted!(ForgetStagedAtStart) {
            blobs.clear();
        }
        Self { blobs }
    }

    fn feed(_: usize) {}

    fn restart(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        decode(command)
    }

    /// What a commit carries is of another model: see [`super::head`].
    fn takes_space(command: &Command) -> bool {
        !matches!(command, Command::Expire)
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        stamps: &Stamps,
        cursor: &mut Cursor,
    ) -> Step<Reply> {
        Step::Done(match command {
            Command::Begin { bytes } => self.begin(tables, stamps, *bytes),
            Command::Piece { blob, number, bytes } => {
                self.take(tables, stamps.cluster_time, (*blob, *number), bytes)
            }
            Command::Commit(commit) => return self.commit(tables, commit, cursor),
            Command::Expire => {
                self.expire(tables, stamps.cluster_time);
                Reply::Expired
            }
        })
    }

    fn publish(&mut self, _: &Reply, (): &()) -> bool {
        false
    }
}

/// Has the leader end what nobody goes on with.
#[derive(Debug, Default)]
pub struct StagedKeeper {
    clock: DueClock,
}

impl Leader<Staged> for StagedKeeper {
    type Question = Nothing;
    type Answer = Nothing;

    fn applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.clock.stamped(time, now);
    }

    fn saw(
        &mut self,
        command: &Command,
        _: &Reply,
        (_, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, Nothing)>,
    ) {
        if matches!(command, Command::Expire) {
            self.clock.ended(time, now);
        }
    }

    fn ask(&mut self, _: RequestOrigin, question: Nothing, _: Monotonic) -> Option<Nothing> {
        match question {}
    }

    fn next_deadline(&self, staged: &Staged) -> Option<Monotonic> {
        self.clock.due_at(staged.next_deadline()?)
    }

    /// The stamp of the entry decides, so it need not name its term.
    fn due(&mut self, staged: &Staged, _: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        self.clock.is_due(staged.next_deadline()?, now).then(|| encode(&Command::Expire))
    }
}
