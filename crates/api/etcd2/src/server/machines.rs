//! What a machine does beside serving: it makes itself known, says where it is when it comes back, remembers where the
//! others are, renews its registration for discovery, and does the leader's work while it leads.

use std::sync::Arc;
use std::time::Duration;

use quorate_http::Ask;
use quorate_member::MemberHandle;
use quorate_replica::{Member, MembershipRequest};
use quorate_server::background::Background;
use quorate_server::marker::{ETCD2_PROTOCOL, Marker};
use quorate_tls::Connector;
use tokio::sync::watch;

use super::config::Plan;
use super::discovery::{Discovery, RENEWAL};
use crate::peer::{self, Registry};

/// Between two tries of what did not work for want of a majority or of a peer.
const RETRY: Duration = Duration::from_millis(100);
const RETRY_SLOWLY: Duration = Duration::from_secs(1);
/// The leader's work waits for so long for what this machine has to say of itself.
const OWN_FIRST_MAX: Duration = Duration::from_secs(5);

/// What is to be known of a machine for it.
pub(crate) struct Machine {
    pub plan: Plan,
    /// Peers that were named at the start, or are remembered from before.
    pub peers: Vec<String>,
    pub tls: Option<Arc<Connector>>,
    pub discovery: Option<Discovery>,
}

/// Starts the thread that does it. What comes with it turns true once the tree lists this machine, and everybody knows where it is.
pub(crate) fn start(
    machine: Arc<Machine>,
    handle: MemberHandle,
) -> std::io::Result<(Background, watch::Receiver<bool>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (tell, known) = watch::channel(false);
    let thread = Background::start("quorate-etcd2", "looks after the machine", move |stopping| {
        runtime.block_on(async {
            tokio::select! {
                () = Working { machine, handle }.run(tell) => {}
                _ = stopping => {}
            }
        });
        // A name that does not resolve may hold a thread of the runtime up.
        runtime.shutdown_background();
    })?;
    Ok((thread, known))
}

/// A machine while its member runs.
struct Working {
    machine: Arc<Machine>,
    handle: MemberHandle,
}

impl Working {
    async fn run(self, known: watch::Sender<bool>) {
        let (told, mut is_told) = watch::channel(false);
        let own = async {
            tokio::join!(self.say_where(), self.publish());
            told.send_replace(true);
            self.wait_until_known().await;
            known.send_replace(true);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = own => {}
            () = async {
                // What this machine is about to say of itself is listed once, not before and after.
                let _ = tokio::time::timeout(OWN_FIRST_MAX, is_told.wait_for(|told| *told)).await;
                peer::keep(self.handle.clone(), self.machine.plan.config.cluster.raised()).await;
            } => {}
            () = self.remember_peers() => {}
            () = self.renew() => {}
        }
    }

    fn own(&self) -> Option<Member> {
        let me = self.handle.identity().member;
        self.handle.members().iter().find(|member| member.id == me).cloned()
    }

    /// Makes name and client URL known, where the member list has others.
    async fn publish(&self) {
        let Plan { config, client_url, .. } = &self.machine.plan;
        let (name, client_urls) = (&config.name, vec![client_url.clone()]);
        loop {
            let is_current = self.handle.read_index().await.is_ok();
            match self.own() {
                Some(own) if own.name == *name && own.client_urls == client_urls => return,
                Some(own) if is_current => {
                    let (name, client_urls) = (name.clone(), client_urls.clone());
                    let request = MembershipRequest::Publish { id: own.id, name, client_urls };
                    if let Err(error) = self.handle.change_membership(request).await {
                        tracing::debug!(%error, "this machine's client address is not published yet");
                    }
                }
                _ => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Where the member list has another peer URL: tells the cluster the new one. The others dial the old one, so that
    /// this machine hears nothing of them: it asks them over HTTP.
    async fn say_where(&self) {
        let Plan { config, client_url, peer_url, .. } = &self.machine.plan;
        let here = [peer_url.clone()];
        let is_told = || self.own().is_some_and(|own| own.peer_urls == here);
        if is_told() {
            return;
        }
        tracing::info!(url = peer_url, "this machine has a new peer address; telling the others");
        let me = self.handle.identity();
        let body = peer::announcement(me.cluster, me.member, peer_url, client_url);
        let mut told_by: Option<String> = None;
        while !is_told() {
            if self.handle.status().is_leader {
                let update = MembershipRequest::Update { id: me.member, peer_urls: here.to_vec() };
                if self.handle.change_membership(update).await.is_ok() {
                    continue;
                }
            }
            for url in self.others() {
                let url = format!("{}/v2/admin/machines/{}", url.trim_end_matches('/'), config.name);
                let answer = Ask::put_json(&url, body.clone()).send(self.machine.tls.as_deref()).await;
                let said = match &answer {
                    Ok(answer) if answer.status == 200 => break,
                    Ok(answer) => answer.text(),
                    Err(error) => error.to_string(),
                };
                if told_by.as_ref() != Some(&said) {
                    tracing::warn!("the cluster did not take this machine's new peer address: {said}");
                    told_by = Some(said);
                }
            }
            tokio::time::sleep(RETRY_SLOWLY).await;
        }
    }

    /// The peer URLs of all members but this one.
    fn peers_among(&self, members: &[Member]) -> Vec<String> {
        let me = self.handle.identity().member;
        members.iter().filter(|member| member.id != me).flat_map(|member| member.peer_urls.clone()).collect()
    }

    /// Where other machines may be.
    fn others(&self) -> Vec<String> {
        let mut urls = [self.machine.peers.clone(), self.peers_among(&self.handle.members())].concat();
        urls.sort();
        urls.dedup();
        urls.retain(|url| *url != self.machine.plan.peer_url);
        urls
    }

    async fn wait_until_known(&self) {
        let registry = Registry { handle: self.handle.clone() };
        let mut visible = self.handle.visible();
        loop {
            match registry.is_known(&self.machine.plan.config.name).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "the list of machines can't be read yet"),
            }
            if visible.changed().await.is_err() {
                return;
            }
        }
    }

    /// Keeps the marker's list of peers up to date.
    async fn remember_peers(&self) {
        let mut written: Option<Arc<Vec<Member>>> = None;
        loop {
            let members = self.handle.members();
            if written.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &members)) {
                let (peers, folder) = (self.peers_among(&members), &self.machine.plan.config.data_dir);
                let is_written = matches!(Marker::read(folder), Ok(Some(marker)) if marker.peers == peers);
                if !is_written
                    && let Err(error) = (Marker { peers, ..Marker::new(ETCD2_PROTOCOL) }).write(folder)
                {
                    tracing::warn!(%error, "the other machines' addresses are not remembered");
                }
                written = Some(members);
            }
            tokio::time::sleep(RETRY_SLOWLY).await;
        }
    }

    async fn renew(&self) {
        let Some(discovery) = &self.machine.discovery else { return std::future::pending().await };
        loop {
            tokio::time::sleep(RENEWAL).await;
            if let Err(error) = discovery.register().await {
                tracing::warn!(%error, "the registration for discovery was not renewed");
            }
        }
    }
}
