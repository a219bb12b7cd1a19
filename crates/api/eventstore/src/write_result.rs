//! The result of a command that writes events: an append, a deletion or an import.
//!
//! An append takes this path, whichever protocol it arrives by:
//!
//! 1. The protocol handler collects the events in an `AppendBatch`, which enforces the size limits.
//! 2. `CallContext::append_to` (one stream) or `CallContext::append_all` (several) builds the command, and
//!    retries it if it has to recreate a soft-deleted stream.
//! 3. [`CallContext::write`] lists the events in their virtual streams, authorizes and proposes the command,
//!    and converts the state machine's reply to the types in this module.
//! 4. The handler translates a [`WriteError::Conflict`] into the error that its protocol defines.

use quorate_models::streams::{AppendPart, AppendRejection, Command, StreamsResult};

use super::CallContext;
use super::access::Requirement;
use super::error::{EventStoreError, STOPPED, TOO_BUSY};
use super::proposing::RECORD_BYTES_INLINE_MAX;

/// The maximum number of attempts when the settings of the system projections change concurrently.
const ATTEMPTS_MAX: usize = 8;

/// A write that has been committed, by this request or by an earlier attempt with the same events.
#[derive(Debug)]
pub(super) struct CommittedWrite {
    /// The global position of the last event.
    pub position: u64,
    /// The last revision of each stream that was written, in the order of the command's writes. `None` means
    /// that the stream has no events.
    pub revisions: Vec<Option<u64>>,
}

/// The reason why a write did not succeed.
#[derive(Debug)]
pub(super) enum WriteError {
    /// The state machine rejected the command and changed nothing, because a stream was not in the expected
    /// state.
    Conflict {
        /// The first write or check of the command that failed.
        part: AppendPart,
        rejection: AppendRejection,
    },
    /// The request was invalid or not authorized, or the cluster could not process it. After a timeout, the
    /// write may still have been committed.
    Request(EventStoreError),
}

impl From<EventStoreError> for WriteError {
    fn from(error: EventStoreError) -> Self {
        Self::Request(error)
    }
}

impl CallContext {
    /// Proposes a command after adding the virtual streams to its events.
    async fn propose_listed(
        &self,
        requirements: &[Requirement],
        command: &Command,
    ) -> Result<StreamsResult, EventStoreError> {
        // The log rejects an append whose rules are out of date. The other commands have no such check.
        let mut rules = if matches!(command, Command::Append(_)) {
            self.rules.get()
        } else {
            self.read_index().await?;
            Box::pin(self.load_rules()).await?
        };
        for _ in 0..ATTEMPTS_MAX {
            let mut listed = command.clone();
            let list = move || (rules.list_events(&mut listed).map(AppendPart::Check), listed);
            // Listing parses the events, which must not delay this thread's other clients.
            let (rules_check, listed) = match command {
                Command::Append(append) if append.record_bytes() > RECORD_BYTES_INLINE_MAX => {
                    tokio::task::spawn_blocking(list).await.map_err(|_| STOPPED)?
                }
                _ => list(),
            };
            match self.propose(requirements, &listed).await? {
                StreamsResult::Rejected { part, .. } if Some(part) == rules_check => {}
                result => return Ok(result),
            }
            rules = Box::pin(self.load_rules()).await?;
        }
        Err(TOO_BUSY.into())
    }

    /// Proposes an append, deletion or import, and returns its outcome.
    pub(super) async fn write(
        &self,
        requirements: &[Requirement],
        command: &Command,
    ) -> Result<CommittedWrite, WriteError> {
        match self.propose_listed(requirements, command).await? {
            StreamsResult::Done { position, revisions } => Ok(CommittedWrite { position, revisions }),
            StreamsResult::Rejected { part, rejection } => Err(WriteError::Conflict { part, rejection }),
            StreamsResult::Subscription(_)
            | StreamsResult::Upload(_)
            | StreamsResult::Scavenge(_)
            | StreamsResult::Reclaimed { .. }
            | StreamsResult::StaleAuth { .. } => {
                unreachable!("a command on events returns a result for events")
            }
        }
    }
}
