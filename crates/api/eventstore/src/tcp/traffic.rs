//! The traffic of the legacy TCP connections, for `/stats` and `/stats/tcp`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use quorate_net::listener::ConnectionOrigin;
use serde_json::{Value, json};

use crate::nodes::NodeInfo;
use crate::record::id_text;

/// The counters of one connection, in bytes.
#[derive(Default)]
pub(super) struct ConnectionTraffic {
    id: u128,
    remote: String,
    has_tls: bool,
    /// The connection name that the client sent.
    pub name: OnceLock<String>,
    pub sent: AtomicU64,
    pub received: AtomicU64,
    /// The size of the package that is being written.
    pub sending: AtomicU64,
    /// The size of the packages that have arrived, wholly or in part, and are not answered yet.
    pub unanswered: AtomicU64,
}

#[derive(Default)]
struct ConnectionTable {
    open: BTreeMap<u128, Arc<ConnectionTraffic>>,
    /// The bytes of the connections that have closed.
    closed_sent: u64,
    closed_received: u64,
}

/// The connections of a node.
#[derive(Default)]
pub(crate) struct TcpConnections(Mutex<ConnectionTable>);

impl TcpConnections {
    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection. The caller must [remove](Self::remove) it when it closes.
    pub(super) fn insert(
        &self,
        ConnectionOrigin { remote, has_tls }: ConnectionOrigin,
    ) -> Arc<ConnectionTraffic> {
        let (id, remote) = (quorate_tls::random(), remote.to_string());
        let traffic = Arc::new(ConnectionTraffic { id, remote, has_tls, ..ConnectionTraffic::default() });
        self.lock().open.insert(id, Arc::clone(&traffic));
        traffic
    }

    pub(super) fn remove(&self, traffic: &ConnectionTraffic) {
        let mut table = self.lock();
        table.open.remove(&traffic.id);
        table.closed_sent += traffic.sent.load(Relaxed);
        table.closed_received += traffic.received.load(Relaxed);
    }

    pub fn totals(&self) -> Value {
        let table = self.lock();
        let sum = |counter: fn(&ConnectionTraffic) -> &AtomicU64| -> u64 {
            table.open.values().map(|traffic| counter(traffic).load(Relaxed)).sum()
        };
        json!({
            "connections": table.open.len(),
            "sentBytesTotal": table.closed_sent + sum(|traffic| &traffic.sent),
            "receivedBytesTotal": table.closed_received + sum(|traffic| &traffic.received),
            "pendingSend": sum(|traffic| &traffic.sending),
            "pendingReceived": sum(|traffic| &traffic.unanswered),
        })
    }

    pub fn list(&self, node: Option<&NodeInfo>) -> Value {
        let describe = |traffic: &Arc<ConnectionTraffic>| {
            let local_address = node.and_then(|node| {
                let port = if traffic.has_tls { node.secure_tcp_port } else { node.tcp_port };
                Some(format!("{}:{}", node.clients.host, port?))
            });
            json!({
                "connectionId": id_text(&traffic.id.to_be_bytes()),
                "clientConnectionName": traffic.name.get().map_or("", String::as_str),
                "remoteEndPoint": traffic.remote, "localEndPoint": local_address,
                "totalBytesSent": traffic.sent.load(Relaxed),
                "totalBytesReceived": traffic.received.load(Relaxed),
                "pendingSendBytes": traffic.sending.load(Relaxed),
                "pendingReceivedBytes": traffic.unanswered.load(Relaxed),
                "isExternalConnection": true, "isSslConnection": traffic.has_tls,
            })
        };
        self.lock().open.values().map(describe).collect()
    }
}
