//! The APIs on the ports of an etcd 0.4 machine, and the background thread that accompanies them.
//!
//! Invariant: on its first start, a machine accepts no clients until the key tree lists it. The join of the
//! n-th machine therefore has index n, regardless of client activity.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_member::{HttpConnection, MemberHandle, PeerHttp, RunningMember};
use quorate_net::listener::{ApiSet, HandoffServer};
use quorate_replica::joining::JoinPolicy;
use quorate_server::background::BackgroundThread;
use quorate_server::server::{ApiBinder, SharedApis, StartError};

use super::config::ValidatedMachineConfig;
use super::machines::{self, MachineContext};
use crate as etcd2;
use crate::{Etcd2Api, peer};

/// The interval for polling whether the machine is listed or its member has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Binds the client, in-process and peer APIs of a machine to its member.
pub(crate) struct MachinePorts {
    machine: Arc<MachineContext>,
    shared: SharedApis,
    pub clients: ApiSet,
    /// The APIs served to in-process clients.
    pub local: ApiSet,
    /// The APIs served to other machines over HTTP on the peer port.
    peers: ApiSet,
    peer_connections: Arc<HandoffServer>,
    /// Whether the next member to be bound is on this machine's first start.
    is_new: AtomicBool,
    background: Mutex<Option<BackgroundThread>>,
}

impl MachinePorts {
    pub fn new(machine: MachineContext, is_new: bool, shared: SharedApis) -> Self {
        let (peers, audit) = (ApiSet::default(), Arc::clone(&machine.validated.server.audit));
        Self {
            machine: Arc::new(machine),
            shared,
            clients: ApiSet::default(),
            local: ApiSet::default(),
            peer_connections: Arc::new(HandoffServer::new(peers.clone(), Some(audit))),
            peers,
            is_new: AtomicBool::new(is_new),
            background: Mutex::new(None),
        }
    }

    /// Returns the handler for connections to the peer port that use HTTP.
    pub fn peer_http(&self) -> PeerHttp {
        let peer_connections = Arc::clone(&self.peer_connections);
        PeerHttp(Arc::new(move |connection: HttpConnection| {
            let peer_connections = Arc::clone(&peer_connections);
            Box::pin(async move {
                peer_connections
                    .serve(connection.stream, connection.buffered.to_vec(), connection.from)
                    .await;
            })
        }))
    }

    fn peer_api(&self, handle: MemberHandle) -> peer::PeerApi {
        let ValidatedMachineConfig { name, config, client_url, server, .. } = &self.machine.validated;
        let (name, client_url, bootstrap_settings) =
            (name.clone(), client_url.clone(), config.cluster.clamped());
        let closed = server.config.member.join_policy < JoinPolicy::Anyone;
        peer::PeerApi::new(handle, peer::Config { name, client_url, bootstrap_settings, closed })
    }

    fn client_api(&self, handle: MemberHandle) -> Etcd2Api {
        let ValidatedMachineConfig { name, config, server, .. } = &self.machine.validated;
        let config = etcd2::Config {
            name: name.clone(),
            request_bytes_max: server.config.member.request_bytes_max,
            is_gated: server.config.authentication.is_some(),
            bodies: server.bodies.clone(),
            ..config.api.clone()
        };
        Etcd2Api::new(handle, config)
    }
}

impl ApiBinder for MachinePorts {
    fn bind(&self, member: &RunningMember) -> Result<(), StartError> {
        let handle = member.handle();
        self.peers.replace(vec![Arc::new(self.peer_api(handle.clone()))]);
        let started = machines::start(Arc::clone(&self.machine), handle.clone());
        let (background, listed) = started.map_err(StartError::Thread)?;
        *self.background.lock().unwrap_or_else(PoisonError::into_inner) = Some(background);
        if self.is_new.swap(false, Ordering::Relaxed) {
            let stopped = member.stopped();
            while !*listed.borrow() {
                if let Some(reason) = &*stopped.borrow() {
                    return Err(StartError::Stopped { reason: format!("{reason:?}") });
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        self.local.replace(self.shared.in_process_apis(&handle, &self.machine.validated.server));
        self.clients.replace(vec![Arc::new(self.client_api(handle))]);
        Ok(())
    }
}

impl Drop for MachinePorts {
    fn drop(&mut self) {
        self.peer_connections.stop();
    }
}
