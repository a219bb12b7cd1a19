//! The requests that a member sends to a running cluster before it starts: to learn its identity if it was
//! added beforehand, to be admitted, or to learn the current membership.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use quorate_ids::{Incarnation, Monotonic};
use quorate_replica::MemberIdentity;
use quorate_replica::joining::{
    JoinAction, JoinAttempt, JoinAttemptError, JoinRequest, JoinResponse, JoiningMember, MemberListReport,
    MembershipOffer, select_trusted_report,
};
use quorate_replica::membership::MemberList;
use tokio::task::JoinSet;

use super::logging::with_current_subscriber;
use super::start::StartError;
use super::transport;
use crate::config::{Config, JoinConfig};

/// The time for which a joining member keeps asking its peers for the member list.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time allowed for the members to learn that this one was added.
const ADD_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a member with existing data waits at startup for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `future` on a new thread with its own runtime, because the caller may already be inside a runtime.
fn block_on_new_thread<T: Send>(future: impl Future<Output = T> + Send) -> Result<T, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(StartError::io("joining"))?;
    let run = with_current_subscriber(|| {
        let output = runtime.block_on(future);
        // Do not wait for the runtime's threads, which a pending DNS lookup may block.
        runtime.shutdown_background();
        output
    });
    Ok(std::thread::scope(|scope| scope.spawn(run).join().unwrap_or_else(|panic| resume_unwind(panic))))
}

/// Asks the listed peers in turn to admit this member.
pub fn request_join(
    config: &Config,
    join: &JoinConfig,
    incarnation: Incarnation,
) -> Result<MembershipOffer, StartError> {
    let joining_member = JoiningMember {
        name: config.name.clone(),
        incarnation,
        peer_urls: config.advertise_peer_urls.clone(),
        client_urls: config.advertise_client_urls.clone(),
        auto_promote: join.auto_promote,
    };
    block_on_new_thread(try_peers(config, join, joining_member))?
}

async fn try_peers(
    config: &Config,
    join: &JoinConfig,
    joining_member: JoiningMember,
) -> Result<MembershipOffer, StartError> {
    let started = Instant::now();
    let monotonic = |duration: Duration| Monotonic(super::nanos(duration));
    let (mut attempt, mut action) = JoinAttempt::begin(joining_member, &join.peers, monotonic(join.timeout));
    loop {
        action = match action {
            JoinAction::Send { url, request } => {
                let response =
                    transport::send_request(&url, config.peer_tls.connector.as_deref(), &request).await;
                attempt.on_response(response.map_err(|error| error.to_string()), monotonic(started.elapsed()))
            }
            JoinAction::Pause { nanos } => {
                tokio::time::sleep(Duration::from_nanos(nanos)).await;
                attempt.on_pause_elapsed()
            }
            JoinAction::Done(outcome) => {
                return outcome.map_err(|failure| match failure {
                    JoinAttemptError::Rejected { url, rejection } => {
                        StartError::JoinRejected { url, rejection }
                    }
                    JoinAttemptError::NoPeers { last_error } => StartError::NoPeers { last_error },
                });
            }
        };
    }
}

/// Returns true if a peer promptly reports that the member `identity` was removed from its cluster.
pub fn peers_report_removal(
    config: &Config,
    join: &JoinConfig,
    identity: MemberIdentity,
) -> Result<bool, StartError> {
    let own_urls = &config.advertise_peer_urls;
    block_on_new_thread(async {
        for url in join.peers.iter().filter(|url| !own_urls.contains(url)) {
            let pending = transport::fetch_members(url, config.peer_tls.connector.as_deref());
            if let Ok(Some((cluster, members))) = tokio::time::timeout(RESPONSE_TIMEOUT, pending).await
                && cluster == identity.cluster
            {
                return members.was_removed(identity.member);
            }
        }
        false
    })
}

/// Requests the member list from all addresses in `members` and in the initial cluster, and returns the
/// responses that arrive in time.
pub fn fetch_member_lists(
    config: &Config,
    members: &MemberList,
) -> Result<Vec<MemberListReport>, StartError> {
    let listed = members.iter().flat_map(|member| &member.peer_urls);
    let urls: BTreeSet<_> = listed.chain(config.initial_cluster.iter().map(|(_, url)| url)).collect();
    let fetch = |url: &String| {
        let (url, tls) = (url.clone(), config.peer_tls.connector.clone());
        tokio::time::timeout(RESPONSE_TIMEOUT, async move {
            transport::send_request(&url, tls.as_deref(), &JoinRequest::Members).await
        })
    };
    let others = urls.into_iter().filter(|url| !config.advertise_peer_urls.contains(url));
    let replies = block_on_new_thread(async { others.map(fetch).collect::<JoinSet<_>>().join_all().await })?;
    let report = |reply| if let Ok(Ok(JoinResponse::Members(report))) = reply { Some(report) } else { None };
    Ok(replies.into_iter().filter_map(report).collect())
}

/// Asks the running cluster for this member's identity.
pub fn discover_identity(config: &Config, incarnation: Incarnation) -> Result<MembershipOffer, StartError> {
    block_on_new_thread(poll_for_identity(config, incarnation))?
}

async fn poll_for_identity(config: &Config, incarnation: Incarnation) -> Result<MembershipOffer, StartError> {
    let own_urls = &config.advertise_peer_urls;
    let configured = config.initial_cluster.iter().map(|(_, url)| url);
    let mut peers: Vec<String> = configured.filter(|url| !own_urls.contains(url)).cloned().collect();
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let added_until = Instant::now() + ADD_PROPAGATION_TIMEOUT;
    let mut last_error = "the initial cluster lists no other member".to_owned();
    while Instant::now() < deadline {
        let mut reports = Vec::new();
        for url in &peers {
            let pending =
                transport::send_request(url, config.peer_tls.connector.as_deref(), &JoinRequest::Members);
            match pending.await {
                Ok(JoinResponse::Members(report)) => reports.push(report),
                Ok(_) => last_error = format!("{url}: unexpected response"),
                Err(error) => last_error = format!("{url}: {error}"),
            }
            if let Some(MemberListReport { cluster, members, .. }) = select_trusted_report(&reports, own_urls)
            {
                let local_member =
                    members.iter().find(|member| member.peer_urls.iter().any(|url| own_urls.contains(url)));
                match local_member {
                    Some(local_member) if local_member.incarnation != Incarnation::ZERO => {
                        return Err(StartError::Wiped { member: local_member.id });
                    }
                    Some(local_member) => {
                        let (cluster, member, members) = (*cluster, local_member.id, members.clone());
                        return Ok(MembershipOffer { cluster, member, incarnation, members });
                    }
                    None if Instant::now() >= added_until => {
                        return Err(StartError::NotAdded { urls: own_urls.join(",") });
                    }
                    // The member may have been added so recently that this peer does not know yet.
                    None => last_error = format!("{url}: the peer does not know this member"),
                }
            } else if !reports.is_empty() {
                last_error = format!("{url}: too few of the members that the peer lists have responded");
            }
        }
        // The configuration need not list all members, because the listed ones know the others.
        for url in
            reports.iter().flat_map(|report| report.members.iter()).flat_map(|member| &member.peer_urls)
        {
            if !own_urls.contains(url) && !peers.contains(url) {
                peers.push(url.clone());
            }
        }
        if peers.is_empty() {
            break;
        }
        tokio::time::sleep(JOIN_RETRY_DELAY).await;
    }
    Err(StartError::NoPeers { last_error })
}
