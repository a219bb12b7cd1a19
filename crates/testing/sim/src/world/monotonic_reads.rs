//! Checks that reads are monotonic per member: a member never serves older data than it has already served to
//! any client, even across restarts.
//!
//! There is one documented exception. A restarted member that has had no leader for ten election timeouts may
//! serve the state that its log records as committed, although its log contains later entries.

use quorate_ids::{Incarnation, LogIndex, MemberId, Revision, TreeIndex};
use quorate_replica::{MemberIdentity, ReplicaStatus};

use super::World;
use super::member::SimMember;
use crate::oracle::{CheckResult, ensure};

const LEADERLESS_ELECTION_TIMEOUTS: u64 = 10;

/// The newest state that a member has served, with the incarnation and epoch in which it did so. It is reset
/// when the disk is wiped, because the member then has a new incarnation.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadWatermark {
    member: MemberId,
    incarnation: Incarnation,
    epoch: u64,
    revision: Revision,
    index: TreeIndex,
}

impl SimMember {
    /// Tracks how long the member has had no leader, and whether that is the reason why it starts serving
    /// reads.
    pub fn track_leaderless_time(
        &mut self,
        status: &ReplicaStatus,
        now: u64,
        log_end: LogIndex,
        election_timeout_nanos: u64,
    ) {
        if self.status.leader.is_some() && status.leader.is_none() {
            self.leaderless_since = now;
        }
        if status.replayed && !self.status.replayed {
            // Clocks drift by less than 0.1%.
            let timeout = LEADERLESS_ELECTION_TIMEOUTS * election_timeout_nanos / 1_000 * 999;
            let is_leaderless = status.leader.is_none() && now >= self.leaderless_since + timeout;
            self.may_serve_older_data = is_leaderless && status.applied < log_end;
        }
    }
}

impl World {
    /// Returns whether a member serves local (serializable) reads, which it does not do while it replays its
    /// log.
    pub(super) fn serves_local_reads(&mut self, member: usize) -> bool {
        let replayed = self.nodes[member].running.as_ref().is_some_and(|running| running.status.replayed);
        if !replayed {
            self.count("client: local read during log replay");
        }
        replayed
    }

    /// Requests the status of a restarted member, and checks that its revision is not below one that the member
    /// served before the restart.
    pub(super) fn check_status_report(&mut self, member: usize) -> CheckResult {
        let (node, before) = (&self.nodes[member], self.nodes[member].read_watermark);
        let Some(running) = node.serving(self.events.now()) else { return Ok(()) };
        let is_same_member =
            (before.member, before.incarnation) == (node.identity.member, node.identity.incarnation);
        let is_exempt = running.may_serve_older_data || running.status.paused.is_some() || node.is_corrupted;
        if !is_same_member || before.epoch == node.epoch || is_exempt || !running.status.may_be_reported() {
            return Ok(());
        }
        let revision = quorate_models::keys::current_revision(&running.stages.store.read());
        ensure!(
            revision >= before.revision,
            "the status of member {member} has revision {revision}, but it served {} before its restart",
            before.revision
        );
        self.count("oracle: status compared across a restart");
        Ok(())
    }

    /// Records that a member served this key revision or this tree index, and checks that it did not regress.
    pub(super) fn check_monotonic_read(
        &mut self,
        member: usize,
        revision: Option<Revision>,
        index: Option<TreeIndex>,
    ) -> CheckResult {
        let node = &self.nodes[member];
        let MemberIdentity { member: id, incarnation, .. } = node.identity;
        let mut before = node.read_watermark;
        if (before.member, before.incarnation) != (id, incarnation) {
            before = ReadWatermark { member: id, incarnation, epoch: node.epoch, ..ReadWatermark::default() };
        }
        let restarted = before.epoch != node.epoch;
        let is_exempt =
            restarted && node.running.as_ref().is_some_and(|running| running.may_serve_older_data);
        let current = ReadWatermark {
            member: id,
            incarnation,
            epoch: node.epoch,
            revision: revision.unwrap_or(before.revision),
            index: index.unwrap_or(before.index),
        };
        let regressed = current.revision < before.revision || current.index < before.index;
        ensure!(
            !regressed || is_exempt,
            "reads on member {member} regressed{} from revision {} and index {} to {} and {}",
            if restarted { ", across a restart," } else { "" },
            before.revision,
            before.index,
            current.revision,
            current.index
        );
        if restarted {
            self.count("oracle: reads compared across a restart");
        }
        if regressed {
            self.count("oracle: leaderless members that served older data");
        }
        // After the exception applies, tracking restarts from what the leaderless member served.
        self.nodes[member].read_watermark = if is_exempt {
            ReadWatermark {
                revision: revision.unwrap_or_default(),
                index: index.unwrap_or_default(),
                ..current
            }
        } else {
            current
        };
        Ok(())
    }
}
