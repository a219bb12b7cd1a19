//! Routes what other members send to the parts of the log loop: frames, connection changes and join requests.

use bytes::Bytes;
use quorate_consensus::{Message, MessageKind, StepError};
use quorate_ids::{LogIndex, MemberId, RequestOrigin};

use super::LogLoop;
use super::lifecycle::{AcceptedMerge, check_cluster_unused};
use super::read_queue::PendingRead;
use super::write_queue::ForwardedBatch;
use crate::frame::{Frame, Priority, SnapshotId};
use crate::joining::{JoinRequest, JoinResponse, MergeRejection};
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::peering::lost_log::LostLogError;
use crate::pipeline::divergence::Divergence;
use crate::pipeline::{CurrentTime, Effect, LeaderQuery, TransferInput};
use crate::request::RequestError;

impl LogLoop {
    pub(super) fn receive_frame(&mut self, from: MemberId, bytes: Bytes, now: CurrentTime) {
        if !self.participates_in_raft() {
            return;
        }
        self.membership.record_contact(from, now.monotonic);
        let frame_bytes = bytes.len();
        let frame = match Frame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => return tracing::warn!(peer = %from, %error, "dropped an invalid frame from a peer"),
        };
        if !matches!(frame, Frame::FeatureVersion(_)) {
            self.versions.record_other_frame(from);
        }
        if !matches!(frame, Frame::Raft(_) | Frame::FeatureVersion(_)) {
            self.ticker.record_activity();
        }
        self.route_frame(from, frame, frame_bytes, now);
    }

    fn route_frame(&mut self, from: MemberId, frame: Frame, frame_bytes: usize, now: CurrentTime) {
        match frame {
            // These may acknowledge entries that only the process at the old address has.
            Frame::Raft(_) | Frame::SnapshotStatus { .. } if self.replaced_peers.contains(&from) => {}
            Frame::Raft(bytes) => self.receive_raft_message(from, &bytes, now),
            Frame::Forward { term, requests } => {
                self.writes.accept_forwarded(ForwardedBatch { from, term, requests }, frame_bytes);
            }
            Frame::ForwardRejected { run_id, term, seqs, reason } if run_id == self.config.run_id => {
                self.writes.forwarding_rejected(term, &seqs, reason, &mut self.out);
            }
            Frame::SnapshotStatus { point, installed } => {
                self.out.push(TransferInput::Close { to: from, point, installed });
                self.consensus.report_snapshot(from, installed);
            }
            Frame::DiskSpace(space) => {
                self.space.record_peer_report(from, space, now.monotonic);
                self.update_space(now);
                self.space.exempt_if_possible(from, space, &self.consensus, &mut self.out);
            }
            Frame::NotNeededForQuorum { term } if term == self.consensus.leadership().2 => {
                self.space.record_exemption(now.monotonic);
            }
            Frame::Stalled(is_stalled) => self.stalls.record_peer_report(from, is_stalled, now.monotonic),
            Frame::Hashes { index, hash } => {
                self.consensus.record_peer_commit(index);
                self.compare_table_hash(from, index, hash);
            }
            Frame::TransferLeadership { term, to } if term == self.consensus.leadership().2 => {
                self.handover.request_transfer(to, &mut self.consensus, now.monotonic, &mut self.out);
            }
            Frame::ApplyStatus(status) => self.receive_apply_status(from, status, now),
            Frame::FeatureVersion(version) => self.versions.record_announcement(from, version, &mut self.out),
            Frame::Queries { queries } => {
                for (run_id, seq, query) in queries {
                    let origin = RequestOrigin { member: from, run_id, seq };
                    self.accept_read(PendingRead::LeaderQuery(LeaderQuery { origin, query }));
                }
            }
            Frame::QueryResults { run_id, results } if run_id == self.config.run_id => {
                for (seq, result) in results {
                    self.out.push(Effect::RespondQuery { seq, outcome: Ok(result) });
                }
            }
            // These frames were meant for another run of this member or for another term.
            Frame::QueryResults { .. }
            | Frame::ForwardRejected { .. }
            | Frame::NotNeededForQuorum { .. }
            | Frame::TransferLeadership { .. } => {}
            Frame::SnapshotOpen { .. } | Frame::ChunkRequest { .. } => {
                self.snapshots.record_follower_progress(from, now.monotonic);
                self.out.push(TransferInput::Frame { from, frame });
            }
            Frame::SnapshotManifest { .. }
            | Frame::SnapshotGone { .. }
            | Frame::Chunk { .. }
            | Frame::RecordRequest { .. }
            | Frame::Record { .. } => self.out.push(TransferInput::Frame { from, frame }),
            Frame::Members { list, .. } => self.receive_introduction(from, &list, now),
            Frame::Hello(_)
            | Frame::Rejected { .. }
            | Frame::Token(_)
            | Frame::JoinRequest(_)
            | Frame::JoinResponse(_) => {
                tracing::warn!(peer = %from, "dropped an unexpected frame from a peer");
            }
        }
    }

    fn receive_raft_message(&mut self, from: MemberId, bytes: &Bytes, now: CurrentTime) {
        if !self.startup.admit_message(from, bytes, now.monotonic) {
            return;
        }
        let message = match Message::decode_shared(bytes) {
            Ok(message) if message.from() == from => message,
            Ok(message) => {
                tracing::warn!(peer = %from, claimed = %message.from(), "dropped a Raft message whose sender does not match its connection");
                return;
            }
            Err(error) => return tracing::warn!(peer = %from, %error, "dropped an invalid Raft message"),
        };
        self.transport.record_received(&message, bytes.len(), now.monotonic);
        if message.kind() == MessageKind::Heartbeat && self.consensus.leadership().1 == Some(from) {
            // Ticks that are due come before the heartbeat, so that they do not count against the leader.
            if self.ticker.piggybacks_on_heartbeats() {
                self.tick(now);
            }
            self.ticker.record_heartbeat();
        }
        if !matches!(message.kind(), MessageKind::Heartbeat | MessageKind::HeartbeatResponse) {
            self.ticker.record_activity();
        }
        if message.entries_bytes() > 0 && self.backlog.is_lagging() && !self.may_need_later_entry() {
            // Backpressure: the leader sends the entries again, and the apply stage catches up in the
            // meantime.
            return;
        }
        if self.space.drops_entries_of(&message, now.monotonic) {
            return;
        }
        match message.snapshot_point() {
            Some(point) => {
                self.on_snapshot_offered(SnapshotId { index: point.index, term: point.term }, message)
            }
            None if message.kind() == MessageKind::HeartbeatResponse
                && self.consensus.has_pending_reads() =>
            {
                self.step_consensus(message);
                self.transport.record_read_confirmation(from, !self.consensus.has_pending_reads());
            }
            None => self.step_consensus(message),
        }
    }

    /// Passes `message` to Raft. Stops the member if the message proves that its log has lost acknowledged
    /// entries.
    pub(super) fn step_consensus(&mut self, message: Message) {
        match self.consensus.step(message) {
            Ok(()) => {}
            Err(StepError::CommitBeyondLog { commit, last }) if !planted!(IgnoreLostLog) => {
                let lost_log = LostLogError { acknowledged: commit, end: last };
                self.out.push(Effect::LostLog(lost_log));
                self.fail(lost_log.to_string());
            }
            Err(error) => tracing::debug!(%error, "rejected a Raft message"),
        }
    }

    // Connections.

    pub(super) fn peer_connected(&mut self, peer: MemberId, now: CurrentTime) {
        self.versions.announce_to(peer, &mut self.out);
        self.membership.send_member_list(peer, &mut self.out);
        self.consensus.send_heartbeats();
        self.transport.require_heartbeats();
        if self.consensus.leadership().1 == Some(peer) {
            // The request for the open round may have been lost with the previous connection.
            self.reads.abandon_round();
        }
        self.startup.stop_waiting_for(peer);
        self.finish_bootstrap_wait(now);
        self.startup.record_connection(peer);
        self.startup.elect_early_if_ready(self.membership.raft_membership(), &mut self.consensus);
    }

    pub(super) fn peer_disconnected(&mut self, peer: MemberId) {
        self.versions.peer_disconnected(peer);
        self.transport.peer_disconnected(peer);
        self.consensus.report_unreachable(peer);
    }

    /// Starts to take part in Raft if the wait for the initial members is over.
    pub(super) fn finish_bootstrap_wait(&mut self, now: CurrentTime) {
        if self.lifecycle.has_failed() {
            return;
        }
        let Some(held) = self.startup.finish_wait(now.monotonic) else { return };
        for (from, message) in held {
            self.receive_raft_message(from, &message, now);
        }
        self.startup.elect_early_if_ready(self.membership.raft_membership(), &mut self.consensus);
    }

    // Member lists.

    /// Handles the member list that a peer sends ahead of its Raft messages.
    fn receive_introduction(&mut self, from: MemberId, list: &[u8], now: CurrentTime) {
        let remote = match MemberList::decode(list) {
            Ok(remote) => remote,
            Err(error) => {
                return tracing::warn!(peer = %from, %error, "dropped an invalid member list from a peer");
            }
        };
        for message in self.startup.compare_member_lists(
            from,
            &self.membership.membership_state().durable_members,
            &remote,
        ) {
            self.receive_raft_message(from, &message, now);
        }
    }

    /// Handles a member list that this member requested from `by`.
    pub(super) fn receive_member_list(&mut self, by: MemberId, members: &MemberList) {
        if !self.membership.accepts_list_from(by) || self.lifecycle.has_failed() {
            return;
        }
        if let Err(reason) = self.membership.check_own_incarnation(by, members) {
            return self.fail(reason);
        }
        self.membership.admit_provisional_peers(by, members, &mut self.out);
        if self.membership.reveals_own_removal(members) {
            tracing::info!(%by, "a peer reports that this member was removed from the cluster");
            self.leave(members.clone());
        }
        self.membership.record_removal_confirmation(by, members, &mut self.out);
    }

    // Joining and merging.

    /// Removes a joining member that has rejected its membership offer.
    pub(super) fn on_offer_rejected(&mut self, id: MemberId, now: CurrentTime) {
        if self.is_leader() && self.membership.members().get(id).is_some_and(|member| member.is_joining) {
            tracing::warn!(member = %id, "a joining member rejected its membership; removing it");
            self.proposer().propose_internal(MembershipRequest::Remove { id }, now);
        }
    }

    /// Responds to a join request. `is_admitting` means that this member is in the middle of admitting
    /// another one.
    pub(super) fn respond_to_join_request(
        &mut self,
        request_id: u64,
        request: JoinRequest,
        is_admitting: bool,
        now: CurrentTime,
    ) {
        let response = match request {
            JoinRequest::Identify => JoinResponse::Identity(
                self.membership.describe_self(self.check_may_merge(is_admitting).err()),
            ),
            JoinRequest::Merge(offer) => match self.membership.has_offered_identity(&offer) {
                Ok(true) => {
                    self.membership.consider_list_of_unknown_peer(
                        &offer.members,
                        now.monotonic,
                        &mut self.out,
                    );
                    JoinResponse::Merged
                }
                Ok(false) => match self.check_may_merge(is_admitting) {
                    // The response follows when the member has drained.
                    Ok(()) => return self.lifecycle.begin_merge(AcceptedMerge { request_id, offer }),
                    Err(rejection) => JoinResponse::Rejected(rejection.into()),
                },
                Err(rejection) => JoinResponse::Rejected(rejection.into()),
            },
            JoinRequest::Members => {
                JoinResponse::Members(self.membership.membership_state().member_list_report())
            }
            JoinRequest::Admit(_)
            | JoinRequest::Locate
            | JoinRequest::Move(_)
            | JoinRequest::VerifyToken { .. }
            | JoinRequest::Status { .. } => {
                JoinResponse::RetryLater { reason: "the log loop does not handle this request".to_owned() }
            }
        };
        self.out.push(Effect::JoinResponse { request_id, response });
    }

    fn check_may_merge(&self, is_admitting: bool) -> Result<(), MergeRejection> {
        let (membership_state, is_shutting_down) =
            (self.membership.membership_state(), self.handover.is_shutting_down());
        self.lifecycle.check_available_for_merge(
            membership_state,
            self.config.join_policy,
            is_shutting_down,
            is_admitting,
        )?;
        check_cluster_unused(membership_state, &self.consensus, self.wal.last_index())
    }

    /// Abandons this member's cluster for an accepted merge, once its whole log is durable and applied.
    pub(super) fn merge_if_drained(&mut self) {
        if !self.lifecycle.is_draining() {
            return;
        }
        let status = self.consensus.status();
        let is_drained = !self.wal.is_writing()
            && self.backlog.unapplied_entries() == 0
            && status.readies_unpersisted == 0
            && [status.applied, self.backlog.applied(), self.wal.last_index()] == [status.last_index; 3];
        if !is_drained {
            return;
        }
        let unused =
            check_cluster_unused(self.membership.membership_state(), &self.consensus, self.wal.last_index());
        if let Some(AcceptedMerge { request_id, offer }) =
            self.lifecycle.finish_draining(unused, &mut self.out)
        {
            self.reject_all_requests(&RequestError::JoiningOtherCluster);
            self.out.push(Effect::Merge { request_id, offer });
        }
    }

    // Divergence detection.

    /// Sends the hash of the local tables at `index` to all peers, and compares it with theirs.
    pub(super) fn share_table_hash(&mut self, index: LogIndex, hash: u64) {
        let frame = Frame::Hashes { index, hash };
        for peer in self.membership.membership_state().others() {
            self.out.send(peer.id, Priority::Control, &frame);
        }
        self.compare_table_hash(self.config.identity.member, index, hash);
    }

    fn compare_table_hash(&mut self, member: MemberId, index: LogIndex, hash: u64) {
        let (local_id, voters) = (self.config.identity.member, &self.membership.raft_membership().voters);
        match self.table_hashes.record(index, member, hash, local_id, voters) {
            Some(Divergence::Local { index }) => self.fail(format!(
                "this member's data has diverged from the majority at log index {index}; remove it from \
                 the cluster, start it with --discard-data and add it again"
            )),
            Some(Divergence::Peer { index, member }) => {
                tracing::error!(%member, %index, "a peer's data differs from this member's");
            }
            None => {}
        }
    }
}
