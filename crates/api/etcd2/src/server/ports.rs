//! What a machine of an etcd 0.4 cluster shows on its ports, and what goes on beside them.
//!
//! Invariant: a machine that starts for the first time takes no client before the tree lists it. So the n-th machine's
//! join is index n, whatever clients do.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_member::{MemberHandle, HttpConnection, PeerHttp, RunningMember};
use quorate_net::listener::{Faces, Handed};
use quorate_server::background::Background;
use quorate_server::server::{SharedApis, Shows, StartError};

use super::config::Plan;
use super::machines::{self, Machine};
use crate as etcd2;
use crate::{Dialect, Etcd2, peer};

/// Between two looks at whether the member is still there.
const LOOK: Duration = Duration::from_millis(20);

pub(crate) struct MachinePorts {
    machine: Arc<Machine>,
    shared: SharedApis,
    pub clients: Faces,
    /// What this program itself sees.
    pub local: Faces,
    /// What other machines see, over HTTP on the peer port.
    peers: Faces,
    handed: Arc<Handed>,
    /// The next member is this machine's first.
    is_new: AtomicBool,
    background: Mutex<Option<Background>>,
}

impl MachinePorts {
    pub fn new(machine: Machine, is_new: bool, shared: SharedApis) -> Self {
        let peers = Faces::default();
        Self {
            machine: Arc::new(machine),
            shared,
            clients: Faces::default(),
            local: Faces::default(),
            handed: Arc::new(Handed::new(peers.clone())),
            peers,
            is_new: AtomicBool::new(is_new),
            background: Mutex::new(None),
        }
    }

    /// Takes the connections to the peer port that speak HTTP.
    pub fn peer_http(&self) -> PeerHttp {
        let handed = Arc::clone(&self.handed);
        PeerHttp(Arc::new(move |connection: HttpConnection| {
            let handed = Arc::clone(&handed);
            Box::pin(async move {
                handed.serve(connection.stream, connection.buffered.to_vec(), connection.from).await;
            })
        }))
    }

    fn peer_face(&self, handle: MemberHandle) -> peer::Peer {
        let Plan { config, client_url, .. } = &self.machine.plan;
        let (name, client_url, founded) = (config.name.clone(), client_url.clone(), config.cluster.raised());
        peer::Peer::new(handle, peer::Config { name, client_url, founded, closed: config.closed })
    }

    fn client_face(&self, handle: MemberHandle) -> Etcd2 {
        let Plan { config, server, .. } = &self.machine.plan;
        let config = etcd2::Config {
            forward: config.forward,
            history_events: config.history_events,
            cors_origins: config.cors.clone(),
            request_bytes_max: server.config.member.request_bytes_max,
            request_timeout: config.read_timeout,
            bodies: server.bodies.clone(),
            ..etcd2::Config::new(Dialect::V04, config.name.clone())
        };
        Etcd2::new(handle, config)
    }
}

impl Shows for MachinePorts {
    fn show(&self, member: &RunningMember) -> Result<(), StartError> {
        let handle = member.handle();
        self.peers.replace(vec![Arc::new(self.peer_face(handle.clone()))]);
        let started = machines::start(Arc::clone(&self.machine), handle.clone());
        let (background, known) = started.map_err(StartError::Thread)?;
        *self.background.lock().unwrap_or_else(PoisonError::into_inner) = Some(background);
        if self.is_new.swap(false, Ordering::Relaxed) {
            let stopped = member.stopped();
            while !*known.borrow() {
                if let Some(why) = &*stopped.borrow() {
                    return Err(StartError::Stopped { reason: format!("{why:?}") });
                }
                std::thread::sleep(LOOK);
            }
        }
        self.local.replace(self.shared.in_process_apis(&handle, &self.machine.plan.server));
        self.clients.replace(vec![Arc::new(self.client_face(handle))]);
        Ok(())
    }
}

impl Drop for MachinePorts {
    fn drop(&mut self) {
        self.handed.stop();
    }
}
