//! Clients whose commands come in pieces now and then, and what goes wrong with those: pieces in any order, sent twice or left
//! out, and commands that nobody goes on with.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::ModelId;
use quorate_models::staged::{COMMAND_BYTES_MAX, Command, ChunkedCommand, IDLE_TIMEOUT_NANOS, StagedResult, encode};

use crate::rng::Rng;

const PIECES_MAX: u64 = 6;

/// Cuts commands of one client.
pub struct Staging {
    rng: Rng,
    /// Of a thousand commands: those that come in pieces.
    per_mille: u64,
    under_way: Option<UnderWay>,
}

struct UnderWay {
    cut: ChunkedCommand,
    /// It reserves all that one command may, and leaves it there.
    hoards: bool,
    blob: Option<LogIndex>,
    /// Pieces that are to be sent, the next one last.
    left: Vec<u32>,
    /// The client went on without a piece.
    lacks_one: bool,
    taken: BTreeSet<u32>,
    /// When what is asked for now was asked for first.
    since: u64,
    /// The same of the last piece that was new: it came into the log later.
    touched: u64,
}

impl Staging {
    /// For all clients of a world: drawn apart, so that the other seeds stay what they are.
    #[must_use]
    pub fn draw(seed: u64, clients: usize) -> Vec<Self> {
        let mut rng = Rng::new(seed ^ 0x0073_7461_6765);
        let per_mille = *rng.pick(&[0, 20, 200]);
        (0..clients).map(|client| Self { rng: rng.fork(client as u64), per_mille, under_way: None }).collect()
    }

    /// For a client that never cuts a command.
    #[must_use]
    pub fn none() -> Self {
        Self { rng: Rng::new(0), per_mille: 0, under_way: None }
    }

    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// Takes a command that is to come in pieces; false where it is to come whole.
    pub fn takes(&mut self, model: ModelId, command: &Bytes, now: u64) -> bool {
        if self.rng.below(1000) >= self.per_mille {
            return false;
        }
        let pieces = self.rng.between(1, PIECES_MAX) as usize;
        let cut = ChunkedCommand::with_chunk_size(command.len().div_ceil(pieces).max(1), model, command.clone());
        let mut left: Vec<u32> = (0..cut.chunk_count()).rev().collect();
        if self.rng.one_in(3) {
            let (one, other) = (self.rng.below(left.len() as u64), self.rng.below(left.len() as u64));
            left.swap(one as usize, other as usize);
            left.push(left[other as usize]);
        }
        let lacks_one = self.rng.one_in(10);
        if lacks_one {
            left.remove(self.rng.below(left.len() as u64) as usize);
        }
        let hoards = self.rng.one_in(12);
        let (blob, taken, since, touched) = (None, BTreeSet::new(), now, now);
        self.under_way = Some(UnderWay { cut, hoards, blob, left, lacks_one, taken, since, touched });
        true
    }

    /// What the client has to ask for next, if a command is under way.
    #[must_use]
    pub fn next(&self) -> Option<Bytes> {
        let UnderWay { cut, hoards, blob, left, .. } = self.under_way.as_ref()?;
        Some(match (blob, left.last()) {
            (None, _) if *hoards => encode(&Command::Begin { bytes: COMMAND_BYTES_MAX as u64 }),
            (None, _) => cut.begin(),
            (Some(blob), Some(number)) => cut.chunk(*blob, *number),
            (Some(blob), None) => cut.commit(*blob),
        })
    }

    /// An entry of the staging was applied at `index`. False where the command must have taken effect and did not.
    #[must_use]
    pub fn heard(&mut self, reply: &StagedResult, index: LogIndex, now: u64) -> bool {
        let Some(under_way) = &mut self.under_way else { return false };
        match reply {
            StagedResult::Begun if !under_way.hoards => under_way.blob = Some(index),
            StagedResult::Stored => {
                if under_way.left.pop().is_some_and(|number| under_way.taken.insert(number)) {
                    under_way.touched = under_way.since;
                }
            }
            _ => {
                let is_old = now - under_way.touched > IDLE_TIMEOUT_NANOS / 2;
                let is_excused = *reply != StagedResult::Lost || under_way.lacks_one || is_old;
                self.under_way = None;
                return is_excused;
            }
        }
        under_way.since = now;
        true
    }

    /// A request came to nothing, or nobody knows. A piece may be sent again in any case; while faults go on the client may also
    /// go on without it, or give up.
    pub fn failed(&mut self, faults_go_on: bool) {
        let Some(under_way) = &mut self.under_way else { return };
        let is_piece = under_way.blob.is_some() && !under_way.left.is_empty();
        match self.rng.below(10) {
            _ if !is_piece => self.under_way = None,
            0 | 1 if faults_go_on => self.under_way = None,
            2 | 3 if faults_go_on => {
                under_way.left.pop();
                under_way.lacks_one = true;
            }
            _ => {}
        }
    }

    /// The command took effect, or the client has something else to do.
    pub fn end(&mut self) {
        self.under_way = None;
    }
}
