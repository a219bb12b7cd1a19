//! Fair sharing of a member's resources between its clients (see `docs/decisions/0050-fair-shares.md`).
//!
//! The listener runs every request in a scope that names its client. At first the client is the remote
//! address. Once an API has authenticated the request, it calls [`identify`], and the client is the user or
//! colony. Connections, WebSockets, request bodies, responses and proposals are each taken from a pool that
//! charges the client of the current scope, so an API does not pass the client around.
//!
//! Invariant: a name that a client merely claims never becomes its [`ClientId`]. Otherwise it could use up
//! another client's share, or invent any number of shares.

mod pool;
mod proposals;
mod window;

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_member::RemoteAddress;
use tokio::sync::Notify;

pub(crate) use pool::{FairPool, Permit};
pub(crate) use proposals::ProposalLimits;
pub use proposals::{propose, propose_with_cost};

/// The party to which a resource is charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientId {
    /// The member itself, and clients in the same process.
    Local,
    /// An unauthenticated client: an IPv4 address or an IPv6 network.
    Address(IpAddr),
    /// An authenticated user, as a hash of the name.
    User(u64),
    /// The owner, users and executors of the colony with this number.
    Colony(u64),
}

impl ClientId {
    /// Returns the ID of an authenticated user.
    #[must_use]
    pub fn user(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self::User(hasher.finish())
    }

    pub(crate) fn of_peer(peer: RemoteAddress) -> Self {
        if matches!(peer, RemoteAddress::InProcess) {
            return Self::Local;
        }
        Self::Address(match peer.ip().to_canonical() {
            // One host can usually choose any address in its /64 network.
            IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
            ip @ IpAddr::V4(_) => ip,
        })
    }
}

/// What the requests of one connection have in common.
pub(crate) struct ClientConnection {
    pub address: ClientId,
    /// The number of password checks on this connection that have failed or are not finished.
    pub unproven_logins: AtomicU32,
    /// Notified to make the listener close the connection.
    pub close: Notify,
    /// Set by the listener before the first request.
    pub origin: std::sync::OnceLock<crate::audit::RequestOrigin>,
    proposals: ProposalLimits,
    latest_client: Mutex<ClientId>,
}

impl ClientConnection {
    pub fn new(peer: RemoteAddress, proposals: ProposalLimits) -> Arc<Self> {
        Arc::new(Self {
            address: ClientId::of_peer(peer),
            unproven_logins: AtomicU32::new(0),
            close: Notify::new(),
            origin: std::sync::OnceLock::new(),
            latest_client: Mutex::new(ClientId::of_peer(peer)),
            proposals,
        })
    }

    /// Returns the client that was last authenticated on this connection, or else its address.
    pub fn latest_client(&self) -> ClientId {
        *self.latest_client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `future` as a request of this connection that has not been authenticated yet.
    pub fn scope<F: Future>(self: &Arc<Self>, future: F) -> impl Future<Output = F::Output> + use<F> {
        let scope = RequestScope { connection: Arc::clone(self), client: Cell::new(self.address) };
        SCOPE.scope(Some(scope), future)
    }
}

#[derive(Clone)]
struct RequestScope {
    connection: Arc<ClientConnection>,
    client: Cell<ClientId>,
}

tokio::task_local! {
    static SCOPE: Option<RequestScope>;
}

/// Calls `read` with the current request's scope. Returns `None` outside a request.
fn with_scope<T>(read: impl FnOnce(&RequestScope) -> T) -> Option<T> {
    SCOPE.try_with(|scope| scope.as_ref().map(read)).ok().flatten()
}

pub(crate) fn current_client() -> ClientId {
    with_scope(|scope| scope.client.get()).unwrap_or(ClientId::Local)
}

pub(crate) fn current_connection() -> Option<Arc<ClientConnection>> {
    with_scope(|scope| Arc::clone(&scope.connection))
}

/// Charges everything that the current request takes from now on to `client`, which must be authenticated.
pub fn identify(client: ClientId) {
    with_scope(|scope| {
        scope.client.set(client);
        *scope.connection.latest_client.lock().unwrap_or_else(PoisonError::into_inner) = client;
    });
}

/// Returns a future that runs `future` for the current request's client, also in another task.
pub fn for_current_client<F: Future>(future: F) -> impl Future<Output = F::Output> + use<F> {
    SCOPE.scope(with_scope(RequestScope::clone), future)
}

/// Spawns a task that continues to serve the current request. With `tokio::spawn`, its resources would be
/// charged to [`ClientId::Local`].
pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> tokio::task::JoinHandle<F::Output> {
    tokio::spawn(for_current_client(future))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn peer(ip: &str) -> RemoteAddress {
        RemoteAddress::Tcp((ip.parse::<IpAddr>().expect("the address is valid"), 1).into())
    }

    /// Returns a new connection from `ip`.
    pub fn connection_from(ip: &str) -> Arc<ClientConnection> {
        ClientConnection::new(peer(ip), ProposalLimits::default())
    }

    #[test]
    fn addresses_that_one_host_can_choose_are_one_client() {
        let client = |ip| ClientId::of_peer(peer(ip));
        assert_eq!(client("2001:db8::1"), client("2001:db8::ffff:2"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_eq!(client("::ffff:10.0.0.1"), client("10.0.0.1"));
        assert_ne!(client("::ffff:10.0.0.1"), client("::ffff:10.0.0.2"));
    }

    #[tokio::test]
    async fn identity_reaches_spawned_tasks_but_not_the_next_request() {
        let connection = connection_from("10.0.0.1");
        let request = connection.scope(async {
            identify(ClientId::user("ann"));
            spawn(async { current_client() }).await.expect("the task succeeds")
        });
        assert_eq!(request.await, ClientId::user("ann"));
        assert_eq!(connection.scope(async { current_client() }).await, connection.address);
        assert_eq!(current_client(), ClientId::Local);
    }
}
