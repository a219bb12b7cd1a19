//! Proposes commands that are too large for one log entry. Such a command is staged in chunks and then
//! committed by a small entry.
//!
//! Each chunk is an ordinary proposal with the usual guarantees; see `replica::pipeline::proposals`.
//!
//! Invariants:
//!
//! - A command has no effect before its commit is proposed, and any error up to that point says so. The
//!   commit is proposed at most once.
//! - The commands being staged total at most [`COMMAND_BYTES_MAX`] bytes. Further commands wait.
//! - At most [`CHUNKS_IN_FLIGHT_MAX`] chunks are in flight across all commands of this member, and no chunk
//!   is proposed while the memtables are nearly full. This leaves capacity for small commands.

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_models::staged::{self, COMMAND_BYTES_MAX, ChunkedCommand, Staged};
use quorate_models::{BudgetShare, CommandResult as ModelReply, ModelId, RegisteredModel};
use quorate_replica::pipeline::LogInput;
use quorate_replica::{AppliedResult, ProposalResult, RequestError};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::cost::MeteredResult;
use crate::handle::{MemberHandle, into_model_result};
use crate::locks::locked;

/// The maximum number of chunks in flight. [`ChunkPermit::propose_all`] runs the same number of workers.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// The maximum number of commands that a member stages concurrently, regardless of their size.
const COMMANDS_IN_FLIGHT_MAX: usize = 8;
/// The interval at which the free capacity of the memtables is polled.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The lowest disk throughput assumed when computing the timeout for committing a staged command.
const BYTES_PER_SECOND_MIN: u64 = 16 << 20;

const NEVER_CLOSED: &str = "the semaphore is never closed";

/// The semaphores that limit how many large commands and chunks a member has in flight.
pub(crate) struct LargeCommandLimits {
    /// One permit per byte of the commands being staged.
    commands: Semaphore,
    chunks: Semaphore,
}

impl Default for LargeCommandLimits {
    fn default() -> Self {
        Self { commands: Semaphore::new(COMMAND_BYTES_MAX), chunks: Semaphore::new(CHUNKS_IN_FLIGHT_MAX) }
    }
}

impl LargeCommandLimits {
    async fn acquire(&self, bytes: usize, timeout: Duration) -> Result<SemaphorePermit<'_>, RequestError> {
        let permit_count = bytes.clamp(COMMAND_BYTES_MAX / COMMANDS_IN_FLIGHT_MAX, COMMAND_BYTES_MAX) as u32;
        let permit = tokio::time::timeout(timeout, self.commands.acquire_many(permit_count)).await;
        permit.map_err(|_| RequestError::Overloaded).map(|permit| permit.expect(NEVER_CLOSED))
    }
}

/// A permit to propose the chunks of one command.
pub struct ChunkPermit<'a> {
    handle: &'a MemberHandle,
    permit: Option<SemaphorePermit<'a>>,
    abort: Option<(ModelId, Bytes)>,
}

impl Drop for ChunkPermit<'_> {
    fn drop(&mut self) {
        let Some((model, command)) = self.abort.take() else { return };
        let seq = self.handle.shared.sequence.fetch_add(1, Ordering::Relaxed);
        // If the abort command is lost, the staged chunks expire instead.
        let _ = self.handle.shared.log.inbox.push(LogInput::Propose {
            seq,
            model,
            share: BudgetShare::FULL,
            command,
        });
    }
}

impl ChunkPermit<'_> {
    /// Registers `command` to be proposed if this permit is dropped before [`Self::finish`], for example
    /// because the client disconnected. The command should free the staged chunks for other requests.
    pub fn abort_on_drop<M: RegisteredModel>(&mut self, command: Bytes) {
        self.abort = Some((M::ID, command));
    }

    /// Releases the permit so that the next command can start. Call this before passing the final command to
    /// [`MemberHandle::propose`], which may need a permit itself.
    pub fn release(&mut self) {
        self.permit = None;
    }

    /// Cancels the registered abort command, because the staged command has been completed through the log.
    pub fn finish(mut self) {
        self.abort = None;
    }

    /// Proposes an entry that changes only staged data. If this fails for any reason, the staged command has
    /// not taken effect.
    pub async fn propose<M: RegisteredModel>(
        &self,
        command: Bytes,
    ) -> Result<AppliedResult<M::CommandResult>, RequestError> {
        match self
            .handle
            .submit_proposal(|seq| LogInput::Propose { seq, model: M::ID, share: BudgetShare::FULL, command })
            .await
        {
            Err(RequestError::TimedOut | RequestError::LeaderChanged) => Err(RequestError::ChunkLost),
            outcome => outcome.map(|metered| into_model_result::<M>(metered.applied)),
        }
    }

    /// Proposes chunks of about [`staged::CHUNK_BYTES`] each like [`Self::propose`], several at a time. Any
    /// result other than `expected` counts as a lost chunk.
    pub async fn propose_all<M: RegisteredModel<CommandResult: PartialEq>>(
        &self,
        chunks: impl Iterator<Item = Bytes>,
        expected: &M::CommandResult,
    ) -> Result<(), RequestError> {
        let chunks = Mutex::new(chunks);
        let next = || locked(&chunks).next();
        let worker = || async {
            loop {
                let _permit =
                    self.handle.shared.large_command_limits.chunks.acquire().await.expect(NEVER_CLOSED);
                let Some(chunk) = next() else { return Ok(()) };
                self.handle.wait_for_memtable_capacity().await?;
                if self.propose::<M>(chunk).await?.reply != *expected {
                    return Err(RequestError::ChunkLost);
                }
            }
        };
        tokio::try_join!(worker(), worker(), worker(), worker()).map(drop)
    }
}

impl MemberHandle {
    /// Proposes a command of up to [`COMMAND_BYTES_MAX`] bytes in chunks, with the same semantics as
    /// [`MemberHandle::propose`].
    pub(crate) async fn propose_large(
        &self,
        model: ModelId,
        command: Bytes,
    ) -> Result<MeteredResult, RequestError> {
        let timeout = self.shared.request_timeout;
        let mut permit = self.acquire_chunk_permit(command.len()).await?;
        let seconds = command.len() as u64 / BYTES_PER_SECOND_MIN;
        let chunked = ChunkedCommand::new(model, command);
        let begin_result = permit.propose::<Staged>(chunked.begin()).await?;
        if begin_result.reply != staged::StagedResult::Begun {
            return Err(RequestError::Overloaded);
        }
        let blob = begin_result.index;
        permit.abort_on_drop::<Staged>(chunked.abort(blob));
        let chunks = (0..chunked.chunk_count()).map(|number| chunked.chunk(blob, number));
        permit.propose_all::<Staged>(chunks, &staged::StagedResult::Stored).await?;
        // Computing the checksum and freeing the buffer are both slow, so they run on a blocking thread. The
        // chunks are in the log by now, and freeing the buffer avoids holding a second copy while the command
        // is applied.
        let commit = tokio::task::spawn_blocking(move || chunked.commit(blob)).await;
        let commit = commit.map_err(|_| RequestError::ChunkLost)?;
        let input = |seq| LogInput::Propose {
            seq,
            model: ModelId::STAGED,
            share: BudgetShare::FULL,
            command: commit,
        };
        let timeout = timeout + Duration::from_secs(seconds);
        let metered = self.send_and_wait(|waiting| &mut waiting.proposals, input, timeout).await?;
        permit.finish();
        match metered.applied.reply {
            ProposalResult::Model(ModelReply::Staged(_)) => Err(RequestError::ChunkLost),
            _ => Ok(metered),
        }
    }

    /// Waits until this member has capacity for another chunked command of `bytes` bytes. This is for models
    /// that handle chunks themselves; [`MemberHandle::propose`] acquires the permit for all others.
    pub async fn acquire_chunk_permit(&self, bytes: usize) -> Result<ChunkPermit<'_>, RequestError> {
        let permit = self.shared.large_command_limits.acquire(bytes, self.shared.request_timeout).await?;
        Ok(ChunkPermit { handle: self, permit: Some(permit), abort: None })
    }

    /// Waits until the memtables have free capacity, so that checkpoints can keep up. All writes are rejected
    /// once the memtables are full.
    async fn wait_for_memtable_capacity(&self) -> Result<(), RequestError> {
        let has_capacity =
            || self.shared.store.memtable_free_bytes() >= self.shared.chunk_memtable_free_bytes_min;
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        while !has_capacity() {
            if tokio::time::Instant::now() > deadline {
                return Err(RequestError::Overloaded);
            }
            tokio::time::sleep(CAPACITY_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

const _: () = assert!(
    CHUNKS_IN_FLIGHT_MAX * staged::CHUNK_BYTES <= 1 << 20,
    "the chunks in flight must fit in one append message"
);
