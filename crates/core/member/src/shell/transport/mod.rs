//! Frames between members over TCP, with TLS where a peer URL starts with `https://`.
//!
//! Each member dials each peer once per lane and only sends on the connections that it dialled. Invariants:
//!
//! - Nothing of a connection is read before its handshake went through ([`quorate_replica::roster::gate`]): same protocol, same
//!   cluster, a known member in its first incarnation, meant for us; and that member says, asked at its address, that the
//!   connection is its own ([`quorate_replica::roster::Passes`]). A refusal says why, in both logs. Only questions about joining are
//!   answered to others, and such a connection carries nothing else.
//! - What they cost who have not shown yet who they are is bounded ([`unproven`]).
//! - Queues are bounded; a frame that finds its queue full is dropped and the peer reported unreachable. Consensus
//!   sends again.

mod dialling;
mod link;
mod listening;
mod outgoing;
mod questions;
mod unproven;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_ids::MemberId;
use quorate_replica::MemberIdentity;
use quorate_replica::frame::Lane;
use quorate_replica::joining::{Offer, Question, Reply};
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::opening::Stages;
use quorate_replica::pipeline::LogInput;
use quorate_replica::roster::{Passes, PeerBook};
use quorate_tls::Connector;
use tokio::runtime;
use tokio::sync::{oneshot, watch};

use self::dialling::{keep_connected, keep_probing};
use self::outgoing::{Outgoing, outgoing};
use self::unproven::Unproven;
use super::in_place::{LogQueue, lend_thread};
use super::log::with_callers_log;
use super::peer_http::PeerHttp;
use super::reachability::Reachability;
use crate::config::Config;
use crate::handle::Handle;
use crate::locks::locked;
use crate::metrics::Metrics;
use crate::metrics::peers::Frames;
use crate::seldom::Seldom;

pub use link::LinkError;
pub use listening::{Bound, bind};
pub use questions::{ask, ask_members};

struct Queue {
    urls: Vec<String>,
    lanes: BTreeMap<Lane, Outgoing>,
    sent: Frames,
    /// Counts how often the peer connected to us.
    back: watch::Sender<u64>,
}

struct State {
    identity: MemberIdentity,
    book: PeerBook,
    /// For the peers that have TLS.
    tls: Option<Arc<Connector>>,
    /// Serves connections that speak HTTP/1; without it they are refused.
    http: Option<PeerHttp>,
    log: Arc<LogQueue>,
    metrics: Arc<Metrics>,
    members: Mutex<MemberList>,
    passes: Arc<Mutex<Passes>>,
    unproven: Unproven,
    /// What whoever connects could have written to the log.
    seldom: Seldom,
    /// Members that may speak although the list does not name them yet.
    guests: Mutex<BTreeMap<MemberId, Member>>,
    queues: Mutex<BTreeMap<MemberId, Queue>>,
    /// Once the member has one: for newcomers that ask to be admitted.
    handle: OnceLock<Handle>,
    /// Questions that the log loop has not answered yet.
    asks: Mutex<HashMap<u64, oneshot::Sender<Reply>>>,
    next_ask: AtomicU64,
}

impl State {
    /// A peer connected to us: whoever waits to dial it again need not wait longer.
    fn is_back(&self, peer: MemberId) {
        if let Some(queue) = locked(&self.queues).get(&peer) {
            queue.back.send_modify(|times| *times += 1);
        }
    }
}

/// The peers of one member. Dropping it ends its thread and all connections.
pub struct Transport {
    state: Arc<State>,
    runtime: runtime::Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Transport {
    /// Starts the peer thread on listeners that are bound already. Peers may wait there already, so it has to know them: the
    /// members that were opened, and the peer book.
    pub fn start(
        config: &Config,
        stages: &Stages,
        book: PeerBook,
        listeners: Vec<Bound>,
        log: Arc<LogQueue>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let state = Arc::new(State {
            identity: stages.identity,
            book,
            tls: config.peer_tls.connector.clone(),
            http: config.peer_http.clone(),
            log,
            metrics,
            members: Mutex::new(stages.members.clone()),
            passes: Arc::default(),
            unproven: Unproven::default(),
            seldom: Seldom::default(),
            guests: Mutex::new(BTreeMap::new()),
            queues: Mutex::new(BTreeMap::new()),
            handle: OnceLock::new(),
            asks: Mutex::new(HashMap::new()),
            next_ask: AtomicU64::new(1),
        });
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let serving = state.clone();
        let run = with_callers_log(move || {
            lend_thread();
            runtime.block_on(async move {
                for listener in listeners {
                    tokio::spawn(listening::accept(serving.clone(), listener));
                }
                let _ = stopped.await;
            });
            runtime.shutdown_timeout(Duration::from_millis(100));
        });
        let thread = std::thread::Builder::new().name("quorate-peers".to_owned()).spawn(run)?;
        Ok(Self { state, runtime: handle, stop: Some(stop), thread: Some(thread) })
    }

    pub fn passes(&self) -> Arc<Mutex<Passes>> {
        self.state.passes.clone()
    }

    /// Lets newcomers ask this member to admit them.
    pub fn serve_newcomers(&self, handle: Handle) {
        // There is one handle, set once.
        let _ = self.state.handle.set(handle);
    }

    /// Passes the log loop's answer on to whom it is for.
    pub fn answer(&self, ask: u64, reply: Reply) {
        let waiting = locked(&self.state.asks).remove(&ask);
        if let Some(answer) = waiting {
            let _ = answer.send(reply);
        }
    }

    /// Tells a newcomer that it is a member, at the first of `urls` where it answers; reports a refusal.
    pub fn invite(&self, urls: Vec<String>, offer: Offer) {
        let state = self.state.clone();
        self.runtime.spawn(async move {
            let member = offer.member;
            let question = Question::Absorb(offer);
            for url in urls {
                match ask(&url, state.tls.as_deref(), &question).await {
                    Ok(Reply::Refused(refusal)) => {
                        if let Some(untold) = state.seldom.line(&format!("invite {member}")) {
                            tracing::warn!(
                                %member, url, %refusal, untold,
                                "a peer does not take its place in this cluster. If the cluster was restored or founded anew, \
                                 this member is left of the old one: start it without its data"
                            );
                        }
                        state.log.inbox.report(LogInput::InvitationRefused { member });
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%member, url, %error, "a newcomer does not answer");
                        continue;
                    }
                }
                return;
            }
        });
    }

    /// Tells the transport who the members are now: new ones are dialled, others dropped.
    pub fn set_members(&self, list: &MemberList) {
        let me = self.state.identity.member;
        let before = std::mem::replace(&mut *locked(&self.state.members), list.clone());
        for peer in before.iter().filter(|peer| list.get(peer.id).is_none()) {
            self.state.metrics.peer_is_known(me, peer.id, false);
        }
        for peer in list.iter().filter(|peer| peer.id != me) {
            self.state.metrics.peer_is_known(me, peer.id, true);
        }
        locked(&self.state.passes).listed(list);
        self.dial_all();
    }

    /// Tells the transport who may speak before the list names them.
    pub fn set_guests(&self, guests: Vec<Member>) {
        *locked(&self.state.guests) = guests.into_iter().map(|guest| (guest.id, guest)).collect();
        self.dial_all();
    }

    fn dial_all(&self) {
        let mut wanted = locked(&self.state.guests).clone();
        wanted.extend(locked(&self.state.members).iter().map(|member| (member.id, member.clone())));
        wanted.remove(&self.state.identity.member);
        let mut queues = locked(&self.state.queues);
        queues.retain(|id, queue| wanted.get(id).is_some_and(|member| member.peer_urls == queue.urls));
        for member in wanted.values() {
            queues.entry(member.id).or_insert_with(|| self.dial(member));
        }
    }

    /// Notes in the peer book what a committed list says of members that were not met yet.
    pub fn learn(&self, list: Arc<MemberList>) {
        let state = self.state.clone();
        self.runtime.spawn(async move {
            if let Err(error) = state.book.learn(&list) {
                tracing::warn!(%error, "the peer book could not be written");
            }
        });
    }

    /// Asks each of `members` who the members are, as far as it durably knows.
    pub fn ask_members(&self, members: Vec<Member>) {
        for member in members {
            let state = self.state.clone();
            self.runtime.spawn(async move { questions::ask_of_members(&state, member).await });
        }
    }

    fn dial(&self, member: &Member) -> Queue {
        let news = Arc::new(Reachability::new(member.clone()));
        let (back, seen_back) = watch::channel(0);
        self.runtime.spawn(keep_probing(self.state.clone(), news.clone(), member.clone(), seen_back.clone()));
        let lanes = Lane::ALL.into_iter().map(|lane| {
            let (outgoing, frames) = outgoing();
            let (state, news, back) = (self.state.clone(), news.clone(), seen_back.clone());
            self.runtime.spawn(keep_connected(state, news, member.clone(), lane, frames, back));
            (lane, outgoing)
        });
        Queue {
            urls: member.peer_urls.clone(),
            lanes: lanes.collect(),
            sent: self.state.metrics.frames_to(member.id),
            back,
        }
    }

    /// Sends or queues a frame; drops it where there is no room or no such peer.
    pub fn send(&self, to: MemberId, lane: Lane, frame: Bytes) {
        let queues = locked(&self.state.queues);
        let Some(queue) = queues.get(&to) else { return };
        let bytes = frame.len();
        if queue.lanes[&lane].send(frame) {
            queue.sent.count(bytes);
        } else {
            drop(queues);
            self.state.metrics.peer_send_failed(to);
            self.state.log.inbox.report(LogInput::Unreachable { to });
        }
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
