//! The streams among the models.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_store::{Cold, Tables};

use super::append::{Appending, Judged};
use super::codec::{APPEND, AUTHORISED, DecodeError, UPLOAD_EXPIRE, decode};
use super::command::{Command, Reply};
use super::groups::{Due, Turn};
use super::leader::StreamsLeader;
use super::reclaim::{Search, reclaim};
use super::tables;
use super::uploads::{Upload, Uploads};
use crate::accounts::Warrant;
use crate::{AuthRevision, Cursor, Kind, Level, Model, ModelId, Stamps, Step, Table};

/// The model: a cache of what runs out next; all that it knows is in its tables.
#[derive(Debug, Default)]
pub struct Streams {
    pub(super) due: Due,
    pub(super) uploads: Uploads,
    /// Of the entry that waits for a leaf.
    waiting: Option<(LogIndex, Progress)>,
}

/// What a command has worked out before it has changed anything. It may look at more leaves than the store holds for it: if it began anew
/// for each that is missing, it would never end.
#[derive(Debug, Default)]
struct Progress {
    judged: Judged,
    search: Option<Search>,
}

impl Model for Streams {
    const ID: ModelId = ModelId::STREAMS;
    const TABLES: &'static [Table] = tables::TABLES;
    const KINDS: &'static [Kind] =
        &[Kind { model: Self::ID, first: APPEND, last: UPLOAD_EXPIRE, version: 1, since: Level::BASE }];
    type Command = Command;
    type Reply = Reply;
    type DecodeError = DecodeError;
    /// Whoever waits for events looks at the tables once more of them can be seen.
    type Feed = ();
    type Leader = StreamsLeader;

    fn open(tables: &Tables) -> Self {
        Self { due: Due::open(tables), uploads: Uploads::open(tables), waiting: None }
    }

    fn feed(_: usize) {}

    fn restart(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        decode(command)
    }

    fn carried(command: &Bytes) -> Option<(u8, u8)> {
        crate::parts::carried(command, AUTHORISED)
    }

    fn takes_space(command: &Command) -> bool {
        match command.bare() {
            Command::Group(command) => command.takes_space(),
            Command::Reclaim { .. } | Command::Upload(Upload::Expire) => false,
            _ => true,
        }
    }

    /// Commands that a member proposes on its own behalf carry no auth revision.
    fn warrant(command: &Command) -> Warrant {
        match command {
            Command::Authorised { authority, .. } => Warrant::At(authority.revision),
            _ => Warrant::Needless,
        }
    }

    fn outdated(&self, current: AuthRevision) -> Reply {
        Reply::Outdated { current }
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        stamps: &Stamps,
        cursor: &mut Cursor,
    ) -> Step<Reply> {
        // The store has the leaves that were loaded.
        cursor.loaded.clear();
        let own = self.waiting.take().filter(|(index, _)| *index == stamps.index);
        let mut progress = own.map(|(_, progress)| progress).unwrap_or_default();
        let Progress { judged, search } = &mut progress;
        let reply = match command.bare() {
            Command::Group(command) => {
                Ok(Reply::Group(Turn { tables, due: &mut self.due, stamps }.apply(command)))
            }
            Command::Append(append) => Appending::new(tables, stamps).append(append, judged),
            Command::Tombstone { stream, expected, event } => {
                Ok(Appending::new(tables, stamps).tombstone(stream, *expected, event))
            }
            Command::Upload(upload) => self.uploads.apply(tables, upload, stamps, judged),
            Command::Import(import) => Ok(Appending::new(tables, stamps).import(import)),
            Command::Reclaim { term, from } if *term == stamps.term => reclaim(tables, from, stamps, search),
            Command::Reclaim { .. } => Ok(Reply::Reclaimed { next: None, events: 0, expires: false }),
            Command::Authorised { .. } => unreachable!("a command on somebody's behalf carries a bare one"),
        };
        match reply {
            Ok(reply) => Step::Done(reply),
            Err(Cold(leaf)) => {
                self.waiting = Some((stamps.index, progress));
                Step::Need(vec![leaf])
            }
        }
    }

    fn publish(&mut self, _: &Reply, (): &()) -> bool {
        false
    }
}
