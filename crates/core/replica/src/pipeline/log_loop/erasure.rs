//! Coordinates this member's part of an erasure, and reports its completion in the log.
//!
//! The store erases its own files in the background. Meanwhile the log writer replaces the files of the WAL,
//! for which the log must be compacted. The transfer stage then confirms that the store is done and that no
//! other generation of it remains. A new place that holds copies of data needs one more phase here.
//!
//! Invariants:
//!
//! - A member reports an erasure only after all of these parts are durably complete.
//! - None of this state is durable. After a restart or a snapshot, the apply stage starts the erasure again.

use quorate_consensus::Role;
use quorate_ids::{LogIndex, Monotonic};
use quorate_models::erasure;
use quorate_models::{BudgetShare, ModelId};

use super::LogLoop;
use crate::envelope::LEADER_COMMAND_SEQ;
use crate::frame::{ForwardedBody, ForwardedRequest, Frame, Priority};
use crate::mutants::planted;
use crate::pipeline::proposals::ProposalRequest;
use crate::pipeline::{ApplyInput, CurrentTime, TransferInput};

/// A follower that has been silent for this many election timeouts no longer delays the compaction of the log.
/// It catches up from a snapshot.
const AWAY_AFTER_ELECTION_TIMEOUTS: u64 = 10;

/// A notification from another stage about the erasure with this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureInput {
    /// The apply stage has started the erasure of the store.
    Started { number: u64 },
    /// The WAL has moved to a new file. The earlier files hold entries up to `through`.
    WalRotated { number: u64, through: LogIndex },
    /// The earlier files of the WAL are deleted.
    WalErased { number: u64 },
    /// The store is erased, and no other generation of it exists.
    StoreErased { number: u64 },
    /// The apply stage has applied this member's report.
    Reported { number: u64 },
}

/// The phases of an erasure, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ErasurePhase {
    #[default]
    Idle,
    RotatingWal,
    CompactingLog {
        through: LogIndex,
        is_checkpoint_requested: bool,
    },
    DeletingWal,
    AwaitingStore,
    /// The report is idempotent, so it is sent repeatedly until it has been applied.
    Reporting {
        next_at: Monotonic,
    },
}

/// The state of the erasure that this member is carrying out.
#[derive(Debug, Default)]
pub(super) struct ErasureTracker {
    number: u64,
    phase: ErasurePhase,
    /// Whether the WAL has deleted its earlier files. An ordinary release can bring that about while the log in
    /// memory still has their entries.
    is_wal_erased: bool,
    reported: u64,
    /// The index of the last checkpoint that Raft can offer to followers.
    checkpoint: LogIndex,
}

impl ErasureTracker {
    pub fn record_checkpoint(&mut self, index: LogIndex) {
        self.checkpoint = index;
    }
}

impl LogLoop {
    pub(super) fn on_erasure_input(&mut self, input: ErasureInput, now: CurrentTime) {
        let tracker = &mut self.erasure;
        tracker.phase = match (input, tracker.phase) {
            (ErasureInput::Started { number }, _) if planted!(EraseWithoutWal) => {
                tracker.number = number;
                self.out.push(TransferInput::ConfirmErasure { number });
                ErasurePhase::AwaitingStore
            }
            (ErasureInput::Started { number }, _) => {
                tracker.number = number;
                self.wal.begin_erasure(number);
                ErasurePhase::RotatingWal
            }
            (ErasureInput::Reported { number }, phase) => {
                tracker.reported = number;
                phase
            }
            (ErasureInput::WalRotated { number, through }, _) if number == tracker.number => {
                tracker.is_wal_erased = false;
                ErasurePhase::CompactingLog { through, is_checkpoint_requested: false }
            }
            (ErasureInput::WalErased { number }, phase) if number == tracker.number => {
                tracker.is_wal_erased = true;
                phase
            }
            (ErasureInput::StoreErased { number }, ErasurePhase::AwaitingStore)
                if number == tracker.number =>
            {
                tracing::info!(erasure = number, "erased removed data from this member's files");
                ErasurePhase::Reporting { next_at: now.monotonic }
            }
            (_, phase) => phase,
        };
    }

    /// Continues the erasure in progress, if there is one.
    pub(super) fn advance_erasure(&mut self, now: CurrentTime) {
        match self.erasure.phase {
            ErasurePhase::CompactingLog { through, is_checkpoint_requested }
                if !self.snapshots.is_installing() =>
            {
                // A new leader may have replaced the end of the log.
                let through = through.min(self.wal.last_index());
                if self.erasure.checkpoint >= through {
                    if self.followers_have(through, now.monotonic) {
                        self.release_log(through);
                        self.erasure.phase = ErasurePhase::DeletingWal;
                    }
                } else if !is_checkpoint_requested && self.backlog.applied() >= through {
                    self.out.push(ApplyInput::CheckpointNow);
                    self.erasure.phase =
                        ErasurePhase::CompactingLog { through, is_checkpoint_requested: true };
                }
            }
            ErasurePhase::DeletingWal if self.erasure.is_wal_erased => {
                self.out.push(TransferInput::ConfirmErasure { number: self.erasure.number });
                self.erasure.phase = ErasurePhase::AwaitingStore;
            }
            ErasurePhase::Reporting { .. } if self.erasure.number <= self.erasure.reported => {
                self.erasure.phase = ErasurePhase::Idle;
            }
            ErasurePhase::Reporting { next_at } if next_at <= now.monotonic => {
                self.send_erasure_report(now);
                let next_at = now.monotonic.plus(self.config.election_timeout_nanos);
                self.erasure.phase = ErasurePhase::Reporting { next_at };
            }
            _ => {}
        }
    }

    /// Returns whether every follower that this member leads and is in contact with has the entry at `index`.
    fn followers_have(&self, index: LogIndex, now: Monotonic) -> bool {
        let timeout_nanos = AWAY_AFTER_ELECTION_TIMEOUTS * self.config.election_timeout_nanos;
        let contacts = &self.membership.membership_state().joins;
        !self.is_leader()
            || self.consensus.status().progress.iter().all(|(&id, follower)| {
                follower.matched >= index
                    || id == self.config.identity.member
                    || !contacts.is_responsive(id, now, timeout_nanos)
            })
    }

    fn send_erasure_report(&mut self, now: CurrentTime) {
        let command = erasure::encode(&erasure::Command::Report {
            member: self.config.identity.member,
            number: self.erasure.number,
        });
        let (model, share, origin) =
            (ModelId::ERASURE, BudgetShare::FULL, self.config.origin(LEADER_COMMAND_SEQ));
        match self.consensus.leadership() {
            (Role::Leader, ..) => {
                if let Err(reason) =
                    self.proposer().propose(origin, ProposalRequest::Command { model, share, command }, now)
                {
                    tracing::debug!(?reason, "the report of an erasure was postponed");
                }
            }
            (Role::Follower, Some(leader), term) => {
                let body = ForwardedBody::Command { model, share, command };
                let requests = vec![ForwardedRequest { run_id: origin.run_id, seq: origin.seq, body }];
                self.out.send(leader, Priority::Entries, &Frame::Forward { term, requests });
            }
            _ => {}
        }
    }
}
