//! The background work of an etcd 0.4 machine. It publishes its name and client address, stores the addresses
//! of its peers, renews its discovery registration, and performs the leader's duties while it leads.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::MemberHandle;
use quorate_replica::{Member, MembershipRequest};
use quorate_server::background::BackgroundThread;
use quorate_server::marker::{ETCD2_PROTOCOL, ProtocolMarker};
use tokio::sync::watch;

use super::config::ValidatedMachineConfig;
use super::discovery::{DiscoveryClient, RENEWAL_INTERVAL};
use crate::peer::{self, MachineRegistry};

/// The delay before retrying an operation that failed for lack of a quorum or a reachable peer.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time for which the leader's duties wait for this machine to publish its own addresses.
const PUBLISH_WAIT_MAX: Duration = Duration::from_secs(5);

/// The inputs to a machine's background work.
pub(crate) struct MachineContext {
    pub validated: ValidatedMachineConfig,
    pub discovery: Option<DiscoveryClient>,
}

/// Starts the background thread. The returned receiver becomes `true` once the machine's addresses are
/// published and the key tree lists it.
pub(crate) fn start(
    machine: Arc<MachineContext>,
    handle: MemberHandle,
) -> std::io::Result<(BackgroundThread, watch::Receiver<bool>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (listed_sender, listed) = watch::channel(false);
    let thread = BackgroundThread::start(
        "quorate-etcd2",
        "runs the machine's background tasks",
        move |stop_signal| {
            runtime.block_on(async {
                tokio::select! {
                    () = MachineTask { machine, handle }.run(listed_sender) => {}
                    _ = stop_signal => {}
                }
            });
            // A pending DNS lookup can block one of the runtime's threads, so do not wait for them.
            runtime.shutdown_background();
        },
    )?;
    Ok((thread, listed))
}

/// The background task of a machine, bound to its running member.
struct MachineTask {
    machine: Arc<MachineContext>,
    handle: MemberHandle,
}

impl MachineTask {
    async fn run(self, listed: watch::Sender<bool>) {
        let (published, mut is_published) = watch::channel(false);
        let announce = async {
            self.publish().await;
            published.send_replace(true);
            self.wait_until_listed().await;
            listed.send_replace(true);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = announce => {}
            () = async {
                // Wait for this machine's own updates first, so that its entry in the tree is written once
                // and not both before and after them.
                let _ = tokio::time::timeout(PUBLISH_WAIT_MAX, is_published.wait_for(|published| *published)).await;
                peer::run_leader_duties(self.handle.clone(), self.machine.validated.config.cluster.clamped()).await;
            } => {}
            () = self.persist_peers() => {}
            () = self.renew_registration() => {}
        }
    }

    fn own_member(&self) -> Option<Member> {
        let this = self.handle.identity().member;
        self.handle.members().iter().find(|member| member.id == this).cloned()
    }

    /// Publishes this machine's name and client URL if the member list has different ones.
    async fn publish(&self) {
        let ValidatedMachineConfig { name, client_url, server, .. } = &self.machine.validated;
        // These are the URLs that the server itself publishes once it is ready.
        let advertised =
            server.advertise_client.as_ref().map(|urls| urls.iter().map(ToString::to_string).collect());
        let client_urls: Vec<String> = advertised.unwrap_or_else(|| vec![client_url.clone()]);
        loop {
            let is_current = self.handle.read_index().await.is_ok();
            match self.own_member() {
                Some(member) if member.name == *name && member.client_urls == client_urls => return,
                Some(member) if is_current => {
                    let (name, client_urls) = (name.clone(), client_urls.clone());
                    let request = MembershipRequest::Publish { id: member.id, name, client_urls };
                    if let Err(error) = self.handle.change_membership(request).await {
                        tracing::debug!(%error, "cannot publish this machine's client address yet");
                    }
                }
                _ => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the peer URLs of all members except this one.
    fn peers_among(&self, members: &[Member]) -> Vec<String> {
        let this = self.handle.identity().member;
        members
            .iter()
            .filter(|member| member.id != this)
            .flat_map(|member| member.peer_urls.clone())
            .collect()
    }

    async fn wait_until_listed(&self) {
        let registry = MachineRegistry { handle: self.handle.clone() };
        let mut visible = self.handle.visible();
        loop {
            match registry.is_listed(&self.machine.validated.name).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot read the list of machines yet"),
            }
            if visible.changed().await.is_err() {
                return;
            }
        }
    }

    /// Keeps the list of peers in the marker file up to date.
    async fn persist_peers(&self) {
        let mut written: Option<Arc<Vec<Member>>> = None;
        loop {
            let members = self.handle.members();
            if written.as_ref().is_none_or(|previous| !Arc::ptr_eq(previous, &members)) {
                let (peers, dir) = (self.peers_among(&members), &self.machine.validated.data_dir);
                let is_written =
                    matches!(ProtocolMarker::read(dir), Ok(Some(marker)) if marker.peers == peers);
                if !is_written
                    && let Err(error) =
                        (ProtocolMarker { peers, ..ProtocolMarker::new(ETCD2_PROTOCOL) }).write(dir)
                {
                    tracing::warn!(%error, "cannot store the addresses of the other machines");
                }
                written = Some(members);
            }
            tokio::time::sleep(SLOW_RETRY_INTERVAL).await;
        }
    }

    async fn renew_registration(&self) {
        let Some(discovery) = &self.machine.discovery else { return std::future::pending().await };
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = discovery.register().await {
                tracing::warn!(%error, "cannot renew the discovery registration");
            }
        }
    }
}
