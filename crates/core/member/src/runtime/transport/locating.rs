//! Finds this member's cluster after addresses have changed: its own, its peers', or both. See
//! `docs/decisions/0065-moving-a-member.md`.
//!
//! Invariant: a process asks to be moved, or joins copies of its directory in a new cluster, only until it first
//! has a leader. A process that has been replaced therefore never takes its place back.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_replica::frame::SnapshotId;
use quorate_replica::joining::{JoinRequest, JoinResponse, LocationReport, MoveRequest};
use quorate_replica::membership::{Member, MembershipRequest, MoveKind};
use quorate_replica::opening::ReplicaStages;
use quorate_replica::peering::PeerToken;
use quorate_replica::pipeline::LogInput;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::moves::shares_url;
use super::requests::send_request;
use super::{TransportState, learn_addresses};
use crate::config::Config;
use crate::handle::MemberHandle;
use crate::locks::locked;
use crate::runtime::StopReason;
use crate::runtime::copies::sync_dir;
use crate::runtime::ownership::{MOVED_FILE, awaits_copies, configured_size, is_name_taken, marker_path};

/// The interval at which a member that has just started checks for a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a member that has had a leader checks whether it still has one.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// The number of election timeouts after which a move that has not succeeded is logged.
const FIRST_WARNING_ELECTION_TIMEOUTS: u32 = 5;

/// What the search needs from the member's configuration and data.
pub(super) struct LocatorSettings {
    /// The peer URLs of the other nodes in the configuration.
    configured_urls: Vec<String>,
    cluster_size: usize,
    moved_file: Option<PathBuf>,
    /// Whether the directory is known to be another member's, so that it must never take that member's place.
    is_only_a_copy: bool,
    /// Whether this process does not campaign, so that only a cluster of copies lets it continue.
    awaits_copies: bool,
    /// The end of the log at startup.
    pub log_end: SnapshotId,
    election_timeout: Duration,
}

impl LocatorSettings {
    pub fn new(config: &Config, stages: &ReplicaStages) -> Self {
        let initial = config.initial_cluster.iter().map(|(_, url)| url);
        let configured = initial.chain(config.join.iter().flat_map(|join| &join.peers));
        Self {
            configured_urls: configured
                .filter(|url| !config.advertise_peer_urls.contains(url))
                .cloned()
                .collect(),
            cluster_size: configured_size(config),
            moved_file: marker_path(config, MOVED_FILE),
            is_only_a_copy: is_name_taken(config, stages.identity, &stages.committed_members),
            awaits_copies: awaits_copies(config, stages.identity, &stages.committed_members),
            log_end: stages.log_end,
            election_timeout: config.election_timeout,
        }
    }

    /// Returns the peer URLs in the operator's confirmation, or `None` if there is no confirmation.
    fn confirmation(&self) -> Option<Vec<String>> {
        let text = std::fs::read(self.moved_file.as_ref()?).ok()?;
        let text = String::from_utf8_lossy(&text);
        Some(text.split([',', ' ', '\r', '\n']).filter(|url| !url.is_empty()).map(str::to_owned).collect())
    }

    /// Deletes the confirmation, so that it is not part of later copies.
    fn consume_confirmation(&self) {
        let Some(path) = self.moved_file.as_ref().filter(|path| path.exists()) else { return };
        if let Err(error) = std::fs::remove_file(path).and_then(|()| path.parent().map_or(Ok(()), sync_dir)) {
            tracing::warn!(%error, "cannot delete {}; delete it before this directory is copied", path.display());
        }
    }
}

/// A process that responded at `url`.
struct LocatedProcess {
    url: String,
    report: LocationReport,
}

/// The task that searches for the cluster whenever this member has no leader.
pub(super) struct Locator {
    pub state: Arc<TransportState>,
    pub handle: MemberHandle,
    pub stopped: watch::Sender<Option<StopReason>>,
}

impl Locator {
    pub async fn run(self) {
        if !self.find_first_leader().await {
            return;
        }
        loop {
            sleep(IDLE_INTERVAL).await;
            if self.handle.status().leader.is_none() {
                self.locate(self.configured_urls()).await;
            } else {
                // A confirmation that stayed would apply to a later start, or to a copy.
                self.state.locator.consume_confirmation();
            }
        }
    }

    /// Returns true once this member has a leader and its address is recorded, or false if it has to stop.
    async fn find_first_leader(&self) -> bool {
        let election_timeout = self.state.locator.election_timeout;
        let started_at = Instant::now();
        let mut next_round_at = if self.is_displaced() { started_at } else { started_at + election_timeout };
        let mut next_warning_at = started_at + FIRST_WARNING_ELECTION_TIMEOUTS * election_timeout;
        let mut round = JoinSet::new();
        loop {
            if self.handle.status().leader.is_some() {
                self.state.end_copy_agreement();
                if self.record_own_address().await {
                    self.state.locator.consume_confirmation();
                    return true;
                }
            } else if round.is_empty() && Instant::now() >= next_round_at {
                // A round may wait for unreachable addresses, while a leader appears at any time.
                let (state, handle, stopped) =
                    (self.state.clone(), self.handle.clone(), self.stopped.clone());
                round.spawn(async move { Self { state, handle, stopped }.search().await });
            }
            match round.try_join_next() {
                Some(Ok(SearchOutcome::Stop)) => return false,
                Some(Ok(SearchOutcome::Blocked(obstacle))) if Instant::now() >= next_warning_at => {
                    next_warning_at = Instant::now() + WARNING_INTERVAL;
                    match obstacle {
                        Obstacle::Move(reason) => self.report_blocked(&reason),
                        Obstacle::Copies(copies) => self.report_copies(copies),
                    }
                }
                Some(_) => next_round_at = Instant::now() + election_timeout / 4,
                None => {}
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    fn own_entry(&self) -> Option<Member> {
        self.state.route_to(self.state.identity.member)
    }

    fn is_displaced(&self) -> bool {
        self.own_entry().is_some_and(|own| !shares_url(&own.peer_urls, &self.state.advertised_urls))
    }

    /// Commits this member's new address if it got a leader without a move, as a sole voter or after an operator's
    /// confirmation. Returns false if the caller must try again.
    async fn record_own_address(&self) -> bool {
        if !self.is_displaced() {
            return true;
        }
        // The member list may not have the move yet.
        if self.handle.read_index().await.is_err() {
            return false;
        }
        let Some(own) = self.own_entry().filter(|_| self.is_displaced()) else { return true };
        let is_sole_voter = locked(&self.state.members).is_sole_voter(own.id);
        let may_move = is_sole_voter || self.state.locator.confirmation().is_some();
        if !may_move || self.locate(own.peer_urls).await.iter().any(|found| self.is_this_process(found)) {
            return true;
        }
        let peer_urls = self.state.advertised_urls.clone();
        let request = MembershipRequest::Move { id: own.id, peer_urls, kind: MoveKind::Confirmed };
        self.handle.change_membership(request).await.is_ok()
    }

    fn configured_urls(&self) -> Vec<String> {
        let settings = &self.state.locator;
        let hints = locked(&self.handle.shared.peer_hints).clone();
        [settings.configured_urls.clone(), hints, settings.confirmation().unwrap_or_default()].concat()
    }

    fn is_this_process(&self, found: &LocatedProcess) -> bool {
        found.report.process == self.state.process
    }

    fn is_peer(&self, found: &LocatedProcess) -> bool {
        let (own, other) = (self.state.identity, found.report.identity);
        other.cluster == own.cluster && other.member != own.member
    }

    /// Requests a location report from each of `urls`, and adopts the newer addresses that members of this cluster report.
    async fn locate(&self, urls: impl IntoIterator<Item = String>) -> Vec<LocatedProcess> {
        let ask = |url: String| {
            let tls = self.state.tls.clone();
            async move {
                match timeout(LOCATE_TIMEOUT, send_request(&url, tls.as_deref(), &JoinRequest::Locate)).await
                {
                    Ok(Ok(JoinResponse::Location(report))) => Some(LocatedProcess { url, report }),
                    _ => None,
                }
            }
        };
        let requests: JoinSet<_> = urls.into_iter().collect::<BTreeSet<_>>().into_iter().map(ask).collect();
        let found: Vec<_> = requests.join_all().await.into_iter().flatten().collect();
        for peer in found.iter().filter(|found| self.is_peer(found)) {
            learn_addresses(&self.state, &peer.report.members);
        }
        found
    }

    /// Runs one round of the search.
    async fn search(&self) -> SearchOutcome {
        let settings = &self.state.locator;
        let mut found = self.locate(self.configured_urls()).await;
        found.retain(|found| !self.is_this_process(found));
        let reports: Vec<_> = found.iter().map(|found| found.report.clone()).collect();
        let own = self.state.location_report();
        if let Some(new) = own.cluster_of_copies(&reports, settings.cluster_size) {
            *locked(&self.handle.shared.cluster_of_copies) = Some(new);
            self.stopped.send_replace(Some(StopReason::Merged));
            return SearchOutcome::Stop;
        }
        let is_confirmed = settings.confirmation().is_some();
        let has_seen_peer = found.iter().any(|found| self.is_peer(found));
        let copies = 1 + reports.iter().filter(|other| other.identity == own.identity).count();
        if settings.awaits_copies {
            return SearchOutcome::Blocked(Obstacle::Copies(copies));
        }
        if settings.is_only_a_copy || (settings.cluster_size > 1 && !has_seen_peer && !is_confirmed) {
            return match copies {
                1 if !self.is_displaced() => SearchOutcome::Waiting,
                1 => SearchOutcome::blocked("none of the configured nodes responds as a member".to_owned()),
                _ => SearchOutcome::Blocked(Obstacle::Copies(copies)),
            };
        }
        let listed: Vec<_> =
            self.state.routes().into_values().filter(|peer| peer.id != own.identity.member).collect();
        let unasked = listed.into_iter().flat_map(|peer| peer.peer_urls);
        let unasked: Vec<_> = unasked.filter(|url| found.iter().all(|found| found.url != *url)).collect();
        if self.is_displaced() || !has_seen_peer {
            found.extend(self.locate(unasked).await);
        }
        found.retain(|found| self.is_peer(found));
        self.request_move(found, is_confirmed).await
    }

    /// Asks those of `peers` that expect this member at another address to accept the current one.
    async fn request_move(&self, mut peers: Vec<LocatedProcess>, is_confirmed: bool) -> SearchOutcome {
        let (identity, peer_urls) = (self.state.identity, &self.state.advertised_urls);
        let expected_at = |peer: &LocatedProcess| {
            let listed = peer.report.members.get(identity.member).map(|own| own.peer_urls.clone());
            listed.filter(|listed| !shares_url(listed, peer_urls))
        };
        peers.retain(|peer| expected_at(peer).is_some());
        if peers.is_empty() {
            let reason = "no other member responds at its known address".to_owned();
            return if self.is_displaced() { SearchOutcome::blocked(reason) } else { SearchOutcome::Waiting };
        }
        let at_old_address =
            self.locate(peers.iter().filter_map(expected_at).flatten().collect::<Vec<_>>()).await;
        if at_old_address.iter().any(|found| self.is_this_process(found)) {
            // The listed URL is another name for this process.
            return SearchOutcome::Waiting;
        }
        if let Some(original) = at_old_address.iter().find(|found| found.report.identity == identity) {
            let reason = format!(
                "this data directory is a copy: member {} is running at {}. Stop that process to move the \
                 member here, or start this node with an empty data directory to add it as a new member",
                identity.member, original.url
            );
            self.state.log.inbox.force_push(LogInput::Failed { reason });
            return SearchOutcome::Stop;
        }
        let mut outcome = SearchOutcome::Waiting;
        for LocatedProcess { url, report } in peers {
            let generate = || PeerToken(quorate_tls::random());
            let token = locked(&self.state.peer_tokens).issued_for(report.identity.member, generate);
            let request = MoveRequest { identity, peer_urls: peer_urls.clone(), token, is_confirmed };
            match send_request(&url, self.state.tls.as_deref(), &JoinRequest::Move(request)).await {
                Ok(JoinResponse::RetryLater { reason }) => {
                    outcome = SearchOutcome::blocked(format!("{url}: {reason}"))
                }
                Err(error) => outcome = SearchOutcome::blocked(format!("{url}: {error}")),
                Ok(_) => {}
            }
        }
        outcome
    }

    fn report_copies(&self, copies: usize) {
        tracing::error!(
            "{copies} of {} nodes have a copy of the same member's data directory. They bootstrap a new cluster \
             only once all nodes run with identical copies, taken at the same time",
            self.state.locator.cluster_size
        );
    }

    fn report_blocked(&self, reason: &str) {
        let file =
            self.state.locator.moved_file.as_ref().map_or(MOVED_FILE.into(), |path| path.to_string_lossy());
        // This needs an operator, and balsa logs nothing below errors by default.
        tracing::error!(
            reason,
            address = self.state.advertised_urls.join(","),
            "this member cannot take part in its cluster at this address yet; a move needs a quorum of the \
             other members. If a majority has changed address, make sure that no other copy of this data \
             directory is running or newer, and confirm the move by creating the file {file}"
        );
    }
}

enum SearchOutcome {
    /// Nothing is wrong with this member's address.
    Waiting,
    Blocked(Obstacle),
    /// The member has been told to stop or to restart.
    Stop,
}

enum Obstacle {
    /// This member cannot be moved, for the given reason.
    Move(String),
    /// This many nodes run on copies of one directory, but not all nodes have the same copy.
    Copies(usize),
}

impl SearchOutcome {
    fn blocked(reason: String) -> Self {
        Self::Blocked(Obstacle::Move(reason))
    }
}
