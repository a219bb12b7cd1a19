//! The `Model` implementation for streams.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_store::Tables;

use super::append::{AppendProgress, Appender};
use super::catalog::MissingLeaves;
use super::codec::{APPEND, AUTHORIZED, DecodeError, SCAVENGE, decode};
use super::command::{Command, StreamsResult};
use super::leader::StreamsLeaderState;
use super::reclaim::{ReclaimPolicy, ReclaimSearch, ReclaimedBatch, reclaim};
use super::scavenge;
use super::subscriptions::{SubscriptionContext, SubscriptionDeadlines};
use super::tables;
use super::uploads::{OpenUploads, UploadCommand};
use crate::accounts::AuthorizedAt;
use crate::{
    ApplyCursor, ApplyStep, AuthRevision, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId,
    TableSpec,
};

/// The streams model. It caches upcoming deadlines; all durable state is in its tables.
#[derive(Debug, Default)]
pub struct Streams {
    pub(super) deadlines: SubscriptionDeadlines,
    pub(super) uploads: OpenUploads,
    /// The progress of the entry that is waiting for a leaf to be loaded.
    suspended: Option<(LogIndex, SuspendedWork)>,
}

/// The work that a command has done before changing anything. A command may read more leaves than the store
/// caches for it, so restarting after each missing leaf might never finish.
#[derive(Debug, Default)]
struct SuspendedWork {
    append: AppendProgress,
    search: Option<ReclaimSearch>,
}

impl Model for Streams {
    const ID: ModelId = ModelId::STREAMS;
    const TABLES: &'static [TableSpec] = tables::TABLES;
    const COMMAND_KINDS: &'static [CommandKind] = &[CommandKind {
        model: Self::ID,
        first: APPEND,
        last: SCAVENGE,
        version: 1,
        since: FeatureVersion::BASE,
    }];
    type Command = Command;
    type CommandResult = StreamsResult;
    type DecodeError = DecodeError;
    /// There is no feed. Subscribers reread the tables when more events become visible.
    type Feed = ();
    type LeaderState = StreamsLeaderState;

    fn open(tables: &Tables) -> Self {
        Self {
            deadlines: SubscriptionDeadlines::open(tables),
            uploads: OpenUploads::open(tables),
            suspended: None,
        }
    }

    fn new_feed(_: usize) {}

    fn restart_feed(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        decode(command)
    }

    fn inner_command_kind(command: &Bytes) -> Option<(u8, u8)> {
        crate::encoding::inner_command_kind(command, AUTHORIZED)
    }

    fn needs_disk_space(command: &Command) -> bool {
        match command.without_auth() {
            Command::Subscription(command) => command.needs_disk_space(),
            Command::Reclaim { .. } | Command::Scavenge(_) | Command::Upload(UploadCommand::Expire) => false,
            _ => true,
        }
    }

    /// Commands that a member proposes on its own behalf carry no auth revision.
    fn authorized_at(command: &Command) -> AuthorizedAt {
        match command {
            Command::Authorized { authorization: authority, .. } => {
                AuthorizedAt::Revision(authority.revision)
            }
            _ => AuthorizedAt::NotRequired,
        }
    }

    fn stale_auth_result(&self, current: AuthRevision) -> StreamsResult {
        StreamsResult::StaleAuth { current }
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<StreamsResult> {
        // The store itself caches the leaves that were loaded.
        cursor.loaded.clear();
        self.deadlines.begin_step();
        let resumed = self.suspended.take().filter(|(index, _)| *index == timestamps.index);
        let mut progress = resumed.map(|(_, progress)| progress).unwrap_or_default();
        match self.try_apply(tables, command.without_auth(), timestamps, &mut progress) {
            Ok(result) => ApplyStep::Done(result),
            Err(MissingLeaves(leaves)) => {
                self.suspended = Some((timestamps.index, progress));
                ApplyStep::NeedBodies(leaves)
            }
        }
    }

    fn restore_after_rollback(&mut self, tables: &Tables) {
        // Reopening the deadlines would read every consumer.
        let mut deadlines = std::mem::take(&mut self.deadlines);
        deadlines.roll_back();
        *self = Self { deadlines, uploads: OpenUploads::open(tables), suspended: None };
    }

    fn resumes_after_loading(command: &Command) -> bool {
        !matches!(command.without_auth(), Command::Subscription(_))
    }

    /// An open upload may hold a copy of removed events, from an attempt that its client has given up.
    fn has_pending_removals(tables: &Tables, through: LogIndex) -> bool {
        tables.count(tables::UPLOADS, b"", Some(&through.0.to_be_bytes())) > 0
    }

    fn publish(&mut self, _: &StreamsResult, (): &()) -> bool {
        false
    }
}

impl Streams {
    /// Applies a command. If leaves must be loaded first, nothing is changed.
    fn try_apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        SuspendedWork { append: progress, search }: &mut SuspendedWork,
    ) -> Result<StreamsResult, MissingLeaves> {
        match command {
            Command::Subscription(command) => Ok(StreamsResult::Subscription(
                SubscriptionContext { tables, deadlines: &mut self.deadlines, timestamps }.apply(command)?,
            )),
            Command::Append(append) => Appender::new(tables, timestamps, &mut progress.loaded)
                .append(append, &mut progress.validated),
            Command::Tombstone { stream, expected, event } => {
                Appender::new(tables, timestamps, &mut progress.loaded).tombstone(stream, *expected, event)
            }
            Command::Upload(upload) => self.uploads.apply(tables, upload, timestamps, progress),
            Command::Import(import) => Appender::new(tables, timestamps, &mut progress.loaded).import(import),
            Command::Reclaim { term, from } if *term == timestamps.term => {
                let ReclaimedBatch { next, events, expires, .. } =
                    reclaim(tables, from, ReclaimPolicy::Bookkeeping, timestamps, search)?;
                Ok(StreamsResult::Reclaimed { next, events, expires })
            }
            Command::Scavenge(command) => {
                Ok(StreamsResult::Scavenge(scavenge::apply(tables, command, timestamps, search)?))
            }
            Command::Reclaim { .. } => Ok(StreamsResult::Reclaimed { next: None, events: 0, expires: false }),
            Command::Authorized { .. } => unreachable!("an authorized command never wraps another one"),
        }
    }
}
