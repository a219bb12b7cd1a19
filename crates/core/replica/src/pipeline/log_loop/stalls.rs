//! Tracks which members are stalled, so that leadership moves to one that makes progress.

use std::collections::BTreeMap;

use quorate_ids::{MemberId, Monotonic};

use super::LogLoopConfig;
use super::outbox::Outbox;
use crate::frame::{Frame, Priority};
use crate::mutants::planted;
use crate::peering::MembershipState;

/// A peer's report of a stall expires after this many election timeouts, unless it is repeated.
const REPORT_LIFETIME_TIMEOUTS: u64 = 3;
/// A peer counts as recently stalled for this many election timeouts after its last report.
const PROBATION_TIMEOUTS: u64 = 30;
/// A leader that has been stalled for this many election timeouts without a break is stuck, not merely slow.
const STUCK_AFTER_TIMEOUTS: u64 = 10;

/// How well a peer makes progress, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PeerProgress {
    Stalled,
    RecentlyStalled,
    Steady,
}

/// The last report in either direction.
#[derive(Clone, Copy)]
struct StallReport {
    is_stalled: bool,
    at: Monotonic,
}

/// Whether this member and its peers are stalled.
///
/// Invariant: a member that has never stalled sends no reports.
pub(super) struct StallTracker {
    election_timeout_nanos: u64,
    is_flagged_by_watchdog: bool,
    stalled_since: Option<Monotonic>,
    sent: StallReport,
    received: BTreeMap<MemberId, StallReport>,
}

impl StallTracker {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            election_timeout_nanos: config.election_timeout_nanos,
            is_flagged_by_watchdog: false,
            stalled_since: None,
            sent: StallReport { is_stalled: false, at: Monotonic::ZERO },
            received: BTreeMap::new(),
        }
    }

    pub fn record_watchdog_report(&mut self, is_stalled: bool) {
        self.is_flagged_by_watchdog = is_stalled;
    }

    pub fn record_peer_report(&mut self, peer: MemberId, is_stalled: bool, now: Monotonic) {
        // Forget old reports, so that removed members do not accumulate.
        let probation_nanos = PROBATION_TIMEOUTS * self.election_timeout_nanos;
        self.received.retain(|_, report| now.since(report.at) < probation_nanos);
        self.received.insert(peer, StallReport { is_stalled, at: now });
    }

    /// Updates this member's state, and reports it to the peers when it changes and periodically while the
    /// member is stalled.
    pub fn update(
        &mut self,
        is_wal_stalled: bool,
        cluster: &MembershipState,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        let is_stalled = self.is_flagged_by_watchdog || is_wal_stalled;
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(now));
        let is_due = is_stalled && now.since(self.sent.at) >= self.election_timeout_nanos;
        if is_due || is_stalled != self.sent.is_stalled {
            self.sent = StallReport { is_stalled, at: now };
            cluster
                .others()
                .for_each(|peer| out.send(peer.id, Priority::Control, &Frame::Stalled(is_stalled)));
        }
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled_since.is_some()
    }

    pub fn progress_of(&self, peer: MemberId, now: Monotonic) -> PeerProgress {
        let Some(report) = self.received.get(&peer).filter(|_| !planted!(IgnorePeerStalls)) else {
            return PeerProgress::Steady;
        };
        match now.since(report.at) / self.election_timeout_nanos {
            timeouts if report.is_stalled && timeouts < REPORT_LIFETIME_TIMEOUTS => PeerProgress::Stalled,
            timeouts if timeouts < PROBATION_TIMEOUTS => PeerProgress::RecentlyStalled,
            _ => PeerProgress::Steady,
        }
    }

    /// Returns whether this member is stalled and `peer` would lead better. If all members are slow, they all
    /// have stalled recently, so leadership stays where it is.
    pub fn should_yield_to(&self, peer: MemberId, now: Monotonic) -> bool {
        self.stalled_since.is_some_and(|since| match self.progress_of(peer, now) {
            PeerProgress::Steady => true,
            PeerProgress::RecentlyStalled => {
                now.since(since) >= STUCK_AFTER_TIMEOUTS * self.election_timeout_nanos
            }
            PeerProgress::Stalled => false,
        })
    }
}
