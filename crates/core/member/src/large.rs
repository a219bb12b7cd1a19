//! Commands that no entry of the log has room for: staged in pieces, then committed by a small entry.
//!
//! Each piece is a request like any other, so what is known of requests holds for it: see `replica::pipeline::proposals`.
//! Invariants:
//!
//! - Nothing of a command has happened before its commit is proposed: what goes wrong until then is told as that. The commit is
//!   proposed once at most.
//! - Commands that are being staged take [`COMMAND_BYTES_MAX`] together at most; who comes beyond waits.
//! - At most [`PIECES_UNDER_WAY_MAX`] pieces are on their way, those of all commands of this member together, and none begins while
//!   the store has no room to spare: small commands find theirs.

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_models::staged::{self, COMMAND_BYTES_MAX, Cut, Staged};
use quorate_models::{Listed, ModelId, Reply as ModelReply};
use quorate_replica::pipeline::LogInput;
use quorate_replica::{Applied, Reply, RequestError};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::handle::{Handle, of_model};
use crate::locks::locked;

/// Pieces that are on their way at a time; [`PiecesTurn::propose_all`] has as many lanes.
const PIECES_UNDER_WAY_MAX: usize = 4;
/// However short they are, no more commands than this are staged by a member at a time.
const COMMANDS_UNDER_WAY_MAX: usize = 8;
/// Between two looks at whether the store has room.
const LOOK: Duration = Duration::from_millis(5);
/// The slowest disk that a member is given time for when a command takes effect.
const BYTES_PER_SECOND_MIN: u64 = 16 << 20;

const NEVER_CLOSED: &str = "the semaphore is never closed";

/// The commands that a member stages take turns, and so do their pieces.
pub(crate) struct Turns {
    /// In bytes of whole commands.
    commands: Semaphore,
    pieces: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { commands: Semaphore::new(COMMAND_BYTES_MAX), pieces: Semaphore::new(PIECES_UNDER_WAY_MAX) }
    }
}

impl Turns {
    async fn take(&self, bytes: usize, patience: Duration) -> Result<SemaphorePermit<'_>, RequestError> {
        let share = bytes.clamp(COMMAND_BYTES_MAX / COMMANDS_UNDER_WAY_MAX, COMMAND_BYTES_MAX) as u32;
        let turn = tokio::time::timeout(patience, self.commands.acquire_many(share)).await;
        turn.map_err(|_| RequestError::Overloaded).map(|turn| turn.expect(NEVER_CLOSED))
    }
}

/// The right to send the pieces of one command.
pub struct PiecesTurn<'a> {
    handle: &'a Handle,
    permit: Option<SemaphorePermit<'a>>,
    abort: Option<(ModelId, Bytes)>,
}

impl Drop for PiecesTurn<'_> {
    fn drop(&mut self) {
        let Some((model, command)) = self.abort.take() else { return };
        let seq = self.handle.shared.sequence.fetch_add(1, Ordering::Relaxed);
        // Where it gets lost the pieces expire.
        let _ = self.handle.shared.log.inbox.push(LogInput::Propose { seq, model, command });
    }
}

impl PiecesTurn<'_> {
    /// Has `command` proposed if this is dropped before [`Self::finish`], as when a client gives up: others need the room.
    pub fn abort_by<M: Listed>(&mut self, command: Bytes) {
        self.abort = Some((M::ID, command));
    }

    /// Lets the next command have its turn. Before [`Handle::propose`] of what ends this one, which may need a turn itself.
    pub fn pass_on(&mut self) {
        self.permit = None;
    }

    /// The log has ended what was begun.
    pub fn finish(mut self) {
        self.abort = None;
    }

    /// Has an entry applied that changes nothing but what is staged: whatever the error, the command has not happened.
    pub async fn propose<M: Listed>(&self, command: Bytes) -> Result<Applied<M::Reply>, RequestError> {
        match self.handle.request(|seq| LogInput::Propose { seq, model: M::ID, command }).await {
            Err(RequestError::TimedOut | RequestError::LeaderChanged) => Err(RequestError::PieceLost),
            outcome => outcome.map(of_model::<M>),
        }
    }

    /// The same for many, of about [`staged::PIECE_BYTES`] each, a few at a time. Another reply than `taken` is a lost piece.
    pub async fn propose_all<M: Listed<Reply: PartialEq>>(
        &self,
        pieces: impl Iterator<Item = Bytes>,
        taken: &M::Reply,
    ) -> Result<(), RequestError> {
        let pieces = Mutex::new(pieces);
        let next = || locked(&pieces).next();
        let lane = || async {
            loop {
                let _turn = self.handle.shared.large.pieces.acquire().await.expect(NEVER_CLOSED);
                let Some(piece) = next() else { return Ok(()) };
                self.handle.wait_for_room().await?;
                if self.propose::<M>(piece).await?.reply != *taken {
                    return Err(RequestError::PieceLost);
                }
            }
        };
        tokio::try_join!(lane(), lane(), lane(), lane()).map(drop)
    }
}

impl Handle {
    /// Does what [`Handle::propose`] does, with a command of any length up to [`COMMAND_BYTES_MAX`].
    pub(crate) async fn propose_large(
        &self,
        model: ModelId,
        command: Bytes,
    ) -> Result<Applied, RequestError> {
        let patience = self.shared.request_timeout;
        let mut turn = self.turn_for_pieces(command.len()).await?;
        let seconds = command.len() as u64 / BYTES_PER_SECOND_MIN;
        let cut = Cut::new(model, command);
        let begun = turn.propose::<Staged>(cut.begin()).await?;
        if begun.reply != staged::Reply::Begun {
            return Err(RequestError::Overloaded);
        }
        let blob = begun.index;
        turn.abort_by::<Staged>(cut.abort(blob));
        let pieces = (0..cut.pieces()).map(|number| cut.piece(blob, number));
        turn.propose_all::<Staged>(pieces, &staged::Reply::Taken).await?;
        // Its checksum takes long, and so does giving it free: it is in the log, and need not be held twice when it takes effect.
        let commit = tokio::task::spawn_blocking(move || cut.commit(blob)).await;
        let commit = commit.map_err(|_| RequestError::PieceLost)?;
        let input = |seq| LogInput::Propose { seq, model: ModelId::STAGED, command: commit };
        let patience = patience + Duration::from_secs(seconds);
        let applied = self.ask(|waiting| &mut waiting.proposals, input, patience).await?;
        turn.finish();
        match applied.reply {
            Reply::Model(ModelReply::Staged(_)) => Err(RequestError::PieceLost),
            _ => Ok(applied),
        }
    }

    /// Waits until this member has room for a further command of so many bytes that goes in pieces. For models that take pieces
    /// themselves; [`Handle::propose`] does it for all others.
    pub async fn turn_for_pieces(&self, bytes: usize) -> Result<PiecesTurn<'_>, RequestError> {
        let permit = self.shared.large.take(bytes, self.shared.request_timeout).await?;
        Ok(PiecesTurn { handle: self, permit: Some(permit), abort: None })
    }

    /// Lets checkpoints keep up: writes of any kind are refused once the fronts are full.
    async fn wait_for_room(&self) -> Result<(), RequestError> {
        let has_room = || self.shared.store.front_room() >= self.shared.front_room_of_pieces;
        let until = tokio::time::Instant::now() + self.shared.request_timeout;
        while !has_room() {
            if tokio::time::Instant::now() > until {
                return Err(RequestError::Overloaded);
            }
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }
}

const _: () =
    assert!(PIECES_UNDER_WAY_MAX * staged::PIECE_BYTES <= 1 << 20, "less than a message of entries");
