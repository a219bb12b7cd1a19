//! Collects the status reports of the other members on behalf of clients.
//!
//! Invariant: each report takes a new connection to a peer, so concurrent requests share one round of queries.
//! Otherwise a client could use up the member's file descriptors and its peers' slots for handshakes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_ids::MemberId;
use quorate_member::MemberHandle;
use quorate_replica::Member;
use quorate_replica::joining::PeerStatus;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The minimum time between the starts of two rounds. Closed connections keep their local ports for a while.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The report of each peer, or `None` if it did not respond.
pub type ReportsByMember = BTreeMap<MemberId, Option<PeerStatus>>;

#[derive(Default)]
struct LastRound {
    /// The start of the last round, even if its request was cancelled.
    started_at: Option<Instant>,
    finished_at: Option<Instant>,
    reports: ReportsByMember,
}

/// Queries the peers, one round at a time.
#[derive(Default)]
pub struct PeerReports(Mutex<LastRound>);

impl PeerReports {
    /// Returns the reports of all `members` but this one, from a round that ends during the call.
    pub async fn collect(&self, handle: &MemberHandle, members: &[Member]) -> ReportsByMember {
        let peers = || members.iter().filter(|member| member.id != handle.identity().member);
        let query = async {
            let reports = join_all(peers().map(|peer| handle.peer_status_report(peer))).await;
            peers().map(|peer| peer.id).zip(reports).collect()
        };
        self.share_round(&peers().map(|peer| peer.id).collect::<Vec<_>>(), query).await
    }

    async fn share_round(
        &self,
        peers: &[MemberId],
        query: impl Future<Output = ReportsByMember>,
    ) -> ReportsByMember {
        let requested_at = Instant::now();
        let mut last = self.0.lock().await;
        let is_current = last.finished_at.is_some_and(|finished_at| finished_at > requested_at);
        if !is_current || !peers.iter().all(|peer| last.reports.contains_key(peer)) {
            if let Some(started_at) = last.started_at {
                tokio::time::sleep_until(started_at + ROUND_INTERVAL_MIN).await;
            }
            last.started_at = Some(Instant::now());
            last.reports = query.await;
            last.finished_at = Some(Instant::now());
        }
        last.reports.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn concurrent_requests_share_a_round_unless_it_lacks_a_peer() {
        let (reports, rounds) = (PeerReports::default(), Cell::new(0));
        let request = async |peer| {
            let query = async {
                rounds.set(rounds.get() + 1);
                tokio::time::sleep(Duration::from_millis(1)).await;
                BTreeMap::from([(MemberId(peer), None)])
            };
            assert!(reports.share_round(&[MemberId(peer)], query).await.contains_key(&MemberId(peer)));
        };
        // Holding the lock makes all requests arrive before the first round.
        let held = reports.0.lock().await;
        tokio::join!(biased; request(1), request(1), request(1), request(2), async move { drop(held) });
        assert_eq!(rounds.get(), 2);
        request(2).await;
        assert_eq!(rounds.get(), 3, "a later request gets new reports");
    }
}
