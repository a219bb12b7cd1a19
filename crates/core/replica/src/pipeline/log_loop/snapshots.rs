//! The log loop's part in snapshot transfers. The transfer stage moves the files.

use quorate_consensus::{Consensus, Message, ReplicationState};
use quorate_ids::{LogIndex, MemberId, Monotonic};

use super::outbox::Outbox;
use crate::frame::{Frame, Priority, SnapshotId};
use crate::pipeline::TransferInput;
use crate::pipeline::offers::SnapshotOffers;

/// A snapshot whose files are being fetched.
struct PendingFetch {
    from: MemberId,
    point: SnapshotId,
    /// The Raft message that is held back until the files have arrived. A repair has none.
    message: Option<Message>,
}

/// A snapshot whose files are in `generation` of the store.
struct FetchedSnapshot {
    point: SnapshotId,
    generation: u64,
}

/// The result of a finished download.
pub(super) enum FetchOutcome {
    /// The offer was superseded, and the files are discarded.
    Superseded,
    /// The log caught up during the download, and the files are discarded. Raft and the sender still need a
    /// response.
    Obsolete(Message),
    /// Raft may now receive the snapshot message.
    Ready(Message),
    /// The files were fetched for a repair. The caller must install or discard them.
    Repair,
}

/// The snapshots that this member receives as a follower or offers as the leader.
///
/// An incoming snapshot is first fetched, then accepted by Raft, and then installed by the apply stage.
/// A *repair* replaces the tables of a member that cannot apply an entry. It bypasses Raft and keeps the log,
/// whose later entries the member may have acknowledged.
///
/// Invariants:
///
/// - Raft receives a snapshot that is ahead of the commit index only after its files are on this member's
///   disk.
/// - At most one snapshot is being installed.
/// - Every fetched generation is either installed or discarded.
#[derive(Default)]
pub(super) struct SnapshotTracker {
    fetching: Option<PendingFetch>,
    /// Raft has received this snapshot. If its next `Ready` does not accept it, the snapshot was stale.
    fetched: Option<FetchedSnapshot>,
    /// The store generation that the apply stage is switching to.
    installing: Option<u64>,
    is_installing_repair: bool,
    offers: SnapshotOffers,
}

impl SnapshotTracker {
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Starts to fetch an offered snapshot if it is needed.
    ///
    /// Returns the message of a stale offer. Raft must receive it, so that it responds with this member's
    /// position.
    #[must_use]
    pub fn on_offer(
        &mut self,
        point: SnapshotId,
        message: Message,
        committed: LogIndex,
        out: &mut Outbox,
    ) -> Option<Message> {
        if self.is_installing() || self.fetched.is_some() {
            return None;
        }
        if point.index <= committed {
            return Some(message);
        }
        let from = message.from();
        if self.take_fetch(from, point).is_none() {
            tracing::debug!(%from, index = %point.index, "received a snapshot offer");
            out.push(TransferInput::Fetch { from, point });
        }
        self.await_files(from, point, message);
        None
    }

    /// Holds back `message` until the snapshot's files have arrived.
    pub fn await_files(&mut self, from: MemberId, point: SnapshotId, message: Message) {
        self.fetching = Some(PendingFetch { from, point, message: Some(message) });
    }

    /// Starts to fetch the checkpoint of `from` for a repair, unless another snapshot is on its way.
    pub fn begin_repair(&mut self, from: MemberId, point: SnapshotId, out: &mut Outbox) {
        if self.fetching.is_none() && self.fetched.is_none() && !self.is_installing() {
            self.fetching = Some(PendingFetch { from, point, message: None });
            out.push(TransferInput::Fetch { from, point });
        }
    }

    pub fn begin_repair_install(&mut self, generation: u64) {
        assert!(!self.is_installing(), "only one snapshot may be installed at a time");
        (self.installing, self.is_installing_repair) = (Some(generation), true);
    }

    pub fn is_installing_repair(&self) -> bool {
        self.is_installing_repair
    }

    /// Returns whether a repair is being fetched or installed.
    pub fn is_repairing(&self) -> bool {
        self.is_installing_repair || self.fetching.as_ref().is_some_and(|fetch| fetch.message.is_none())
    }

    fn take_fetch(&mut self, from: MemberId, point: SnapshotId) -> Option<PendingFetch> {
        self.fetching.take_if(|fetch| fetch.from == from && fetch.point == point)
    }

    pub fn fetch_completed(
        &mut self,
        from: MemberId,
        point: SnapshotId,
        generation: u64,
        committed: LogIndex,
        out: &mut Outbox,
    ) -> FetchOutcome {
        match self.take_fetch(from, point).map(|fetch| fetch.message) {
            Some(None) => FetchOutcome::Repair,
            Some(Some(message)) if point.index > committed => {
                self.fetched = Some(FetchedSnapshot { point, generation });
                FetchOutcome::Ready(message)
            }
            fetch => {
                out.push(TransferInput::Discard { generation });
                fetch.flatten().map_or(FetchOutcome::Superseded, FetchOutcome::Obsolete)
            }
        }
    }

    pub fn fetch_failed(&mut self, from: MemberId, point: SnapshotId, out: &mut Outbox) {
        if self.take_fetch(from, point).is_some() {
            out.send(from, Priority::Control, &Frame::SnapshotStatus { point, installed: false });
        }
    }

    /// Records that Raft has accepted the fetched snapshot, and returns its store generation.
    pub fn begin_install(&mut self, point: SnapshotId) -> u64 {
        let fetched =
            self.fetched.take().expect("Raft receives a snapshot only after its files have arrived");
        assert_eq!(fetched.point, point);
        assert!(!self.is_installing(), "only one snapshot may be installed at a time");
        self.installing = Some(fetched.generation);
        fetched.generation
    }

    pub fn finish_install(&mut self, out: &mut Outbox) {
        self.is_installing_repair = false;
        if let Some(generation) = self.installing.take() {
            out.push(TransferInput::Installed { generation });
        }
    }

    /// Discards a fetched snapshot that Raft did not accept. Call this when Raft has no more `Ready`s.
    pub fn discard_unaccepted(&mut self, out: &mut Outbox) {
        if let Some(FetchedSnapshot { point, generation }) = self.fetched.take() {
            tracing::info!(index = %point.index, "discarding a fetched snapshot that is no longer needed");
            out.push(TransferInput::Discard { generation });
        }
    }

    /// Records that `follower` requested a part of the snapshot that it was offered.
    pub fn record_follower_progress(&mut self, follower: MemberId, now: Monotonic) {
        self.offers.record_activity(follower, now);
    }

    /// On the leader, fails the offers that followers have stopped fetching, so that Raft repeats them.
    pub fn retry_stalled_offers(&mut self, consensus: &mut Consensus, now: Monotonic) {
        let status = consensus.status();
        let open =
            status.progress.iter().filter(|(_, follower)| follower.state == ReplicationState::Snapshot);
        for silent in self.offers.take_timed_out(open.map(|(id, _)| *id), now) {
            tracing::info!(to = %silent, "a follower stopped fetching its snapshot; offering it again");
            consensus.report_snapshot(silent, false);
        }
    }
}
