//! The peer transport, which carries frames between members over TCP, with TLS if the peer URL starts with
//! `https://`.
//!
//! Each member opens one connection per priority to each peer, and sends only on the connections that it
//! opened. Invariants:
//!
//! - No frame is read from a connection before its handshake has been validated
//!   ([`quorate_replica::peering::handshake`]). The peer must use the same protocol, belong to the same cluster,
//!   be a known member in its first incarnation, and address this member. When contacted at its own address,
//!   it must also confirm that the connection is its own ([`quorate_replica::peering::PeerTokens`]). Both
//!   members log the reason for a rejection. Other callers can only send join requests, and such a connection
//!   carries nothing else.
//! - The resources that unauthenticated connections can use are bounded ([`unauthenticated`]).
//! - Queues are bounded. If a frame's queue is full, the frame is dropped and the peer is reported as
//!   unreachable. Raft retransmits as needed.

mod dialling;
mod link;
mod listening;
mod locating;
mod moves;
mod outgoing;
mod requests;
mod unauthenticated;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::MemberId;
use quorate_replica::MemberIdentity;
use quorate_replica::frame::Priority;
use quorate_replica::joining::{JoinRequest, JoinResponse, MembershipOffer};
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::opening::ReplicaStages;
use quorate_replica::peering::{
    DirectoryKey, DirectoryKeys, PeerAddresses, PeerRegistry, PeerTokens, shares_address,
};
use quorate_replica::pipeline::LogInput;
use quorate_tls::TlsConnector;
use tokio::runtime;
use tokio::sync::{oneshot, watch};

use self::dialling::{keep_connected, keep_probing};
use self::locating::{Locator, LocatorSettings};
use self::outgoing::{FrameSender, outgoing};
use self::unauthenticated::UnauthenticatedSlots;
use super::StopReason;
use super::inline::{LogQueue, enable_inline_stages};
use super::logging::with_current_subscriber;
use super::peer_http::PeerHttp;
use super::reachability::Reachability;
use crate::config::Config;
use crate::handle::MemberHandle;
use crate::locks::locked;
use crate::log_rate_limiter::LogRateLimiter;
use crate::metrics::Metrics;
use crate::metrics::peers::FrameCounters;
use crate::watchdog::WatchedEventLoop;

pub use link::LinkError;
pub use listening::{PeerListener, bind};
pub use requests::{fetch_members, send_request};

/// The outgoing queues to one peer.
struct PeerQueues {
    urls: Vec<String>,
    by_priority: BTreeMap<Priority, FrameSender>,
    sent: FrameCounters,
    /// The number of times that the peer has connected to this member.
    inbound_connections: watch::Sender<u64>,
}

/// The state that the transport shares with its connection tasks.
struct TransportState {
    identity: MemberIdentity,
    /// Distinguishes this process from others that run on a copy of its data directory.
    process: u64,
    advertised_urls: Vec<String>,
    has_had_leader: AtomicBool,
    locator: LocatorSettings,
    runtime: runtime::Handle,
    registry: PeerRegistry,
    directory_keys: Mutex<DirectoryKeys>,
    addresses: Mutex<PeerAddresses>,
    /// The connector for peers that use TLS.
    tls: Option<Arc<TlsConnector>>,
    /// The handler for HTTP/1 connections. Without it, they are rejected.
    http: Option<PeerHttp>,
    log: Arc<LogQueue>,
    metrics: Arc<Metrics>,
    members: Mutex<MemberList>,
    peer_tokens: Arc<Mutex<PeerTokens>>,
    unauthenticated: UnauthenticatedSlots,
    /// Rate-limits the log lines that any caller can trigger.
    log_limiter: LogRateLimiter,
    /// The provisional peers, which may connect although they are not in the member list yet.
    provisional_peers: Mutex<BTreeMap<MemberId, Member>>,
    queues: Mutex<BTreeMap<MemberId, PeerQueues>>,
    /// The member's handle, once it exists. It is used to serve join requests.
    handle: OnceLock<MemberHandle>,
    /// The join requests that the log loop has not answered yet.
    pending_requests: Mutex<HashMap<u64, oneshot::Sender<JoinResponse>>>,
    next_request_id: AtomicU64,
}

impl TransportState {
    /// Returns all members and provisional peers, each with the URLs at which it is reached now.
    fn routes(&self) -> BTreeMap<MemberId, Member> {
        let mut peers = locked(&self.provisional_peers).clone();
        peers.extend(locked(&self.members).iter().map(|member| (member.id, member.clone())));
        let addresses = locked(&self.addresses);
        for peer in peers.values_mut() {
            peer.peer_urls = addresses.urls_of(peer).to_vec();
        }
        peers
    }

    fn route_to(&self, member: MemberId) -> Option<Member> {
        self.routes().remove(&member)
    }

    /// Records that a peer has connected, which ends the backoff of the tasks that are waiting to redial it.
    fn on_peer_connected(&self, peer: MemberId) {
        if let Some(queue) = locked(&self.queues).get(&peer) {
            queue.inbound_connections.send_modify(|count| *count += 1);
        }
    }
}

/// The peer transport of one member. Dropping it stops its thread and closes all connections.
pub struct Transport {
    state: Arc<TransportState>,
    runtime: runtime::Handle,
    _watched: Arc<WatchedEventLoop>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Transport {
    /// Starts the peer thread on listeners that are already bound. Peers may already be waiting to be
    /// accepted, so the transport starts with the recovered member list and the peer registry.
    pub fn start(
        config: &Config,
        stages: &ReplicaStages,
        registry: PeerRegistry,
        disk: Arc<dyn Disk>,
        listeners: Vec<PeerListener>,
        log: Arc<LogQueue>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let state = Arc::new(TransportState {
            identity: stages.identity,
            process: quorate_tls::random() as u64,
            advertised_urls: config.advertise_peer_urls.clone(),
            has_had_leader: AtomicBool::new(false),
            locator: LocatorSettings::new(config, stages),
            runtime: handle.clone(),
            registry,
            directory_keys: Mutex::new(DirectoryKeys::open(disk, DirectoryKey(quorate_tls::random()))?),
            addresses: Mutex::new(PeerAddresses::new(&stages.committed_members)),
            tls: config.peer_tls.connector.clone(),
            http: config.peer_http.clone(),
            log,
            metrics,
            members: Mutex::new(stages.members.clone()),
            peer_tokens: Arc::default(),
            unauthenticated: UnauthenticatedSlots::default(),
            log_limiter: LogRateLimiter::default(),
            provisional_peers: Mutex::new(BTreeMap::new()),
            queues: Mutex::new(BTreeMap::new()),
            handle: OnceLock::new(),
            pending_requests: Mutex::new(HashMap::new()),
            next_request_id: AtomicU64::new(1),
        });
        let (stop, stopped) = oneshot::channel();
        let serving = state.clone();
        let run = with_current_subscriber(move || {
            enable_inline_stages();
            runtime.block_on(async move {
                for listener in listeners {
                    tokio::spawn(listening::accept(serving.clone(), listener));
                }
                let _ = stopped.await;
            });
            runtime.shutdown_timeout(Duration::from_millis(100));
        });
        let thread = std::thread::Builder::new().name("quorate-peers".to_owned()).spawn(run)?;
        let watched = config.event_loops.watch(&handle);
        Ok(Self { state, runtime: handle, _watched: watched, stop: Some(stop), thread: Some(thread) })
    }

    pub fn peer_tokens(&self) -> Arc<Mutex<PeerTokens>> {
        self.state.peer_tokens.clone()
    }

    /// Starts serving join requests through `handle`, and searching for peers that have moved. `stopped` is set
    /// if the member has to restart in a new cluster.
    pub fn attach(&self, handle: MemberHandle, stopped: watch::Sender<Option<StopReason>>) {
        // The handle is only ever set once.
        let _ = self.state.handle.set(handle.clone());
        self.runtime.spawn(Locator { state: self.state.clone(), handle, stopped }.run());
    }

    /// Forwards the log loop's response to the connection that is waiting for it.
    pub fn respond(&self, request_id: u64, reply: JoinResponse) {
        let waiting = locked(&self.state.pending_requests).remove(&request_id);
        if let Some(respond) = waiting {
            let _ = respond.send(reply);
        }
    }

    /// Sends a membership offer to a joining member, at the first of `urls` that responds. A rejection is
    /// reported to the log loop.
    pub fn send_offer(&self, urls: Vec<String>, offer: MembershipOffer) {
        let state = self.state.clone();
        self.runtime.spawn(async move {
            let member = offer.member;
            let request = JoinRequest::Merge(offer);
            for url in urls {
                match send_request(&url, state.tls.as_deref(), &request).await {
                    Ok(JoinResponse::Rejected(rejection)) => {
                        if let Some(suppressed) = state.log_limiter.permit(&format!("invite {member}")) {
                            tracing::warn!(
                                %member, url, %rejection, suppressed,
                                "a peer rejected its membership in this cluster. If the cluster was \
                                 restored or bootstrapped again, that peer still belongs to the old \
                                 cluster; restart it with an empty data directory"
                            );
                        }
                        state.log.inbox.force_push(LogInput::OfferRejected { member });
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%member, url, %error, "cannot reach a joining member");
                        continue;
                    }
                }
                return;
            }
        });
    }

    /// Updates the member list. The transport connects to new members and disconnects from removed ones.
    pub fn set_members(&self, list: &MemberList) {
        let local_id = self.state.identity.member;
        let before = std::mem::replace(&mut *locked(&self.state.members), list.clone());
        for peer in before.iter().filter(|peer| list.get(peer.id).is_none()) {
            self.state.metrics.set_peer_known(local_id, peer.id, false);
        }
        for peer in list.iter().filter(|peer| peer.id != local_id) {
            self.state.metrics.set_peer_known(local_id, peer.id, true);
        }
        locked(&self.state.peer_tokens).forget_removed(list);
        locked(&self.state.addresses).forget_removed(list);
        dial_all(&self.state);
    }

    /// Updates the provisional peers, which may connect before they are in the member list.
    pub fn set_provisional_peers(&self, provisional_peers: Vec<Member>) {
        *locked(&self.state.provisional_peers) =
            provisional_peers.into_iter().map(|peer| (peer.id, peer)).collect();
        dial_all(&self.state);
    }

    /// Records in the peer registry what a committed member list says about members that have not connected
    /// yet.
    pub fn record_members(&self, list: Arc<MemberList>) {
        let state = self.state.clone();
        self.runtime.spawn(async move {
            if let Err(error) = state.registry.record_member_list(&list) {
                tracing::warn!(%error, "cannot write the peer registry");
            }
        });
    }

    /// Requests from each of `members` the member list that it has persisted.
    pub fn request_member_lists(&self, members: Vec<Member>) {
        for member in members {
            let state = self.state.clone();
            self.runtime.spawn(async move { requests::request_member_list(&state, member).await });
        }
    }

    /// Sends or queues a frame. The frame is dropped if the queue is full or the peer is unknown.
    pub fn send(&self, to: MemberId, priority: Priority, frame: Bytes) {
        let queues = locked(&self.state.queues);
        let Some(queue) = queues.get(&to) else { return };
        let bytes = frame.len();
        if queue.by_priority[&priority].send(frame) {
            queue.sent.count(bytes);
        } else {
            drop(queues);
            self.state.metrics.peer_send_failed(to);
            self.state.log.inbox.force_push(LogInput::Unreachable { to });
        }
    }
}

/// Connects to new peers, and disconnects in both directions from those that were removed or have moved.
fn dial_all(state: &Arc<TransportState>) {
    // Taking this lock first keeps two callers from applying their routes out of order.
    let mut queues = locked(&state.queues);
    let mut peers = state.routes();
    peers.remove(&state.identity.member);
    queues.retain(|id, queue| {
        let Some(peer) = peers.get(id) else { return false };
        // The process that was verified may be the one at an address that is no longer listed.
        if queue.urls.iter().any(|url| !shares_address(&peer.peer_urls, std::slice::from_ref(url))) {
            locked(&state.peer_tokens).forget_moved(*id);
        }
        peer.peer_urls == queue.urls
    });
    for member in peers.values() {
        queues.entry(member.id).or_insert_with(|| dial(state, member));
    }
}

/// Adopts the newer addresses in a peer's committed member list.
fn learn_addresses(state: &Arc<TransportState>, reported: &MemberList) {
    let local = locked(&state.members).clone();
    let has_changed = locked(&state.addresses).learn_from(&local, reported);
    if has_changed {
        tracing::info!("a peer reports that members have moved; connecting to their new addresses");
        dial_all(state);
    }
}

fn dial(state: &Arc<TransportState>, member: &Member) -> PeerQueues {
    let reachability = Arc::new(Reachability::new(member.clone()));
    let (inbound_connections, inbound_watch) = watch::channel(0);
    state.runtime.spawn(keep_probing(
        state.clone(),
        reachability.clone(),
        member.clone(),
        inbound_watch.clone(),
    ));
    let by_priority = Priority::ALL.into_iter().map(|priority| {
        let (outgoing, frames) = outgoing();
        state.runtime.spawn(keep_connected(
            state.clone(),
            reachability.clone(),
            member.clone(),
            priority,
            frames,
            inbound_watch.clone(),
        ));
        (priority, outgoing)
    });
    PeerQueues {
        urls: member.peer_urls.clone(),
        by_priority: by_priority.collect(),
        sent: state.metrics.frames_to(member.id),
        inbound_connections,
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
