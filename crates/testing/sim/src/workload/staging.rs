//! Makes clients occasionally send a command in chunks, and exercises the failure cases: reordered,
//! duplicated or missing chunks, and abandoned commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::ModelId;
use quorate_models::staged::{
    COMMAND_BYTES_MAX, ChunkedCommand, Command, IDLE_TIMEOUT_NANOS, StagedResult, encode,
};

use crate::rng::Rng;

const CHUNKS_MAX: u64 = 6;

/// Splits some of one client's commands into chunks.
pub struct StagingWorkload {
    rng: Rng,
    /// The number of commands per thousand that are sent in chunks.
    per_mille: u64,
    in_progress: Option<StagingInProgress>,
}

/// A command that is being sent in chunks.
struct StagingInProgress {
    chunked: ChunkedCommand,
    /// Whether the client reserves the maximum command size and then abandons the command.
    abandons_reservation: bool,
    blob: Option<LogIndex>,
    /// The chunks that remain to be sent, with the next one last.
    remaining: Vec<u32>,
    /// Whether the client skipped a chunk.
    skipped_chunk: bool,
    accepted: BTreeSet<u32>,
    /// The time at which the current request was first sent.
    since: u64,
    /// The time at which the last new chunk was first sent. That chunk entered the log no earlier than this.
    last_progress_at: u64,
}

impl StagingWorkload {
    /// Creates the staging state for all clients of a world. It uses a separate random stream, so that the
    /// other seeds are unaffected.
    #[must_use]
    pub fn generate(seed: u64, clients: usize) -> Vec<Self> {
        let mut rng = Rng::new(seed ^ 0x0073_7461_6765);
        let per_mille = *rng.pick(&[0, 20, 200]);
        (0..clients)
            .map(|client| Self { rng: rng.fork(client as u64), per_mille, in_progress: None })
            .collect()
    }

    /// Returns the state of a client that never splits a command.
    #[must_use]
    pub fn none() -> Self {
        Self { rng: Rng::new(0), per_mille: 0, in_progress: None }
    }

    #[must_use]
    pub fn is_in_progress(&self) -> bool {
        self.in_progress.is_some()
    }

    /// Decides whether to send a command in chunks and, if so, starts doing that. Returns false if the
    /// command is to be sent in one entry.
    pub fn try_begin(&mut self, model: ModelId, command: &Bytes, now: u64) -> bool {
        if self.rng.below(1000) >= self.per_mille {
            return false;
        }
        let chunks = self.rng.between(1, CHUNKS_MAX) as usize;
        let chunked =
            ChunkedCommand::with_chunk_size(command.len().div_ceil(chunks).max(1), model, command.clone());
        let mut remaining: Vec<u32> = (0..chunked.chunk_count()).rev().collect();
        if self.rng.one_in(3) {
            let (first, second) =
                (self.rng.below(remaining.len() as u64), self.rng.below(remaining.len() as u64));
            remaining.swap(first as usize, second as usize);
            remaining.push(remaining[second as usize]);
        }
        let skipped_chunk = self.rng.one_in(10);
        if skipped_chunk {
            remaining.remove(self.rng.below(remaining.len() as u64) as usize);
        }
        let abandons_reservation = self.rng.one_in(12);
        let (blob, accepted, since, last_progress_at) = (None, BTreeSet::new(), now, now);
        self.in_progress = Some(StagingInProgress {
            chunked,
            abandons_reservation,
            blob,
            remaining,
            skipped_chunk,
            accepted,
            since,
            last_progress_at,
        });
        true
    }

    /// Returns the client's next staging command, if a chunked command is in progress.
    #[must_use]
    pub fn next_command(&self) -> Option<Bytes> {
        let StagingInProgress { chunked, abandons_reservation, blob, remaining, .. } =
            self.in_progress.as_ref()?;
        Some(match (blob, remaining.last()) {
            (None, _) if *abandons_reservation => encode(&Command::Begin { bytes: COMMAND_BYTES_MAX as u64 }),
            (None, _) => chunked.begin(),
            (Some(blob), Some(number)) => chunked.chunk(*blob, *number),
            (Some(blob), None) => chunked.commit(*blob),
        })
    }

    /// Handles the result of a staging entry that was applied at `index`. Returns false if the command was
    /// lost although it had to take effect.
    #[must_use]
    pub fn on_result(&mut self, reply: &StagedResult, index: LogIndex, now: u64) -> bool {
        let Some(in_progress) = &mut self.in_progress else {
            // A script sends its chunks by itself.
            return matches!(reply, StagedResult::Begun | StagedResult::Stored);
        };
        match reply {
            StagedResult::Begun if !in_progress.abandons_reservation => in_progress.blob = Some(index),
            StagedResult::Stored => {
                if in_progress.remaining.pop().is_some_and(|number| in_progress.accepted.insert(number)) {
                    in_progress.last_progress_at = in_progress.since;
                }
            }
            _ => {
                let is_old = now - in_progress.last_progress_at > IDLE_TIMEOUT_NANOS / 2;
                let is_acceptable = *reply != StagedResult::Lost || in_progress.skipped_chunk || is_old;
                self.in_progress = None;
                return is_acceptable;
            }
        }
        in_progress.since = now;
        true
    }

    /// Handles a request that failed or has an unknown outcome. A chunk can always be resent. While faults
    /// are active, the client may also skip the chunk or abandon the command.
    pub fn on_failure(&mut self, faults_active: bool) {
        let Some(in_progress) = &mut self.in_progress else { return };
        let is_chunk = in_progress.blob.is_some() && !in_progress.remaining.is_empty();
        match self.rng.below(10) {
            _ if !is_chunk => self.in_progress = None,
            0 | 1 if faults_active => self.in_progress = None,
            2 | 3 if faults_active => {
                in_progress.remaining.pop();
                in_progress.skipped_chunk = true;
            }
            _ => {}
        }
    }

    /// Ends the chunked command, because it took effect or the client moves on.
    pub fn end(&mut self) {
        self.in_progress = None;
    }
}
