//! A client for Quorate and any other server that implements the etcd v3 API.
//!
//! A [`Client`] is configured with several members of a cluster. It sends requests to one of them, and fails
//! over to another when that member fails. It is cheap to clone, and clones share their connections. It
//! requires a tokio runtime with the time and I/O drivers enabled.
//!
//! Guarantees:
//!
//! - A write is retried only if it certainly had no effect. If its outcome is unknown, the error reports that
//!   ([`Error::outcome`]).
//! - A [`Watch`] survives the failure of the member that serves it, and delivers every event exactly once and
//!   in order.
//! - A [`KeepAlive`] reports the loss of its lease, even if no member is reachable.
//!
//! ```no_run
//! use quorate_client::{Client, Keys, RangeOptions};
//!
//! # async fn example() -> Result<(), quorate_client::Error> {
//! let client = Client::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])?;
//! client.put("color/sky", "blue").await?;
//! for kv in client.range(Keys::prefix("color/"), RangeOptions::new()).await?.kvs {
//!     println!("{:?} = {:?}", kv.key, kv.value);
//! }
//! # Ok(()) }
//! ```
//!
//! # Errors and retries
//!
//! The client retries a request on other members, as far as that is safe, until the request timeout expires.
//! Any request can then fail with one of these kinds of [`ErrorKind`]:
//!
//! - `Unreachable`, `NoLeader`, `TooManyRequests`: the request had no effect; it is safe to retry.
//! - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: a read is safe to retry. A write may or may not have
//!   been applied; read the current state, or use a transaction with a comparison.
//! - `AuthenticationFailed`, `PermissionDenied`: correct the credentials or the user's roles.
//! - `Config`, `Gone`: retrying cannot succeed; correct the settings, or create a new client.

#![forbid(unsafe_code)]
#![warn(missing_docs, clippy::missing_errors_doc)]

/// Makes a unary call. The arguments are the client, the retry policy, the generated service client, its
/// method, and the request, which is cloned for each attempt.
macro_rules! unary {
    ($client:expr, $plan:expr, $service:ident, $method:ident, $request:expr) => {{
        let request = $request;
        $crate::call::call(&$client.pool, $plan, |connection| {
            let (request, origin) = (request.clone(), connection.origin.clone());
            let service = $service::with_origin(connection, origin);
            let mut service = service.max_decoding_message_size($crate::kv::MESSAGE_BYTES_MAX);
            async move { service.$method(request).await }
        })
        .await
    }};
}

mod builder;
mod call;
mod channel;
mod cluster;
mod connection;
mod credentials;
mod election;
mod endpoint;
mod error;
mod keep_alive;
mod keys;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod pool;
mod response;
mod tls;
mod txn;
mod users;
mod watch;

use std::io;
use std::sync::Arc;

use tokio::io::DuplexStream;

use endpoint::{Endpoint, EndpointAddress, LocalDialer};
use pool::{ClientSettings, ConnectionPool};

pub use builder::ClientBuilder;
pub use channel::Channel;
pub use cluster::{Member, MemberAddResponse, MemberListResponse, MemberUpdated};
pub use election::{Leadership, Observation};
pub use error::{Error, ErrorKind, Outcome};
pub use keep_alive::{KeepAlive, LeaseLost};
pub use keys::Keys;
pub use kv::{
    CompactionResponse, DeleteOptions, DeleteRangeResponse, KeyValue, PutOptions, PutResponse, RangeOptions,
    RangeResponse, ResponseHeader, SortBy,
};
pub use lease::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveResponse, TimeToLive,
};
pub use lock::{Lock, LockLost};
pub use maintenance::{
    Alarm, AlarmMember, AlarmResponse, DowngradeInfo, HashKvResponse, Snapshot, StatusResponse,
};
pub use tls::ClientTls;
pub use txn::{Compare, Is, Op, OpResponse, Txn, TxnResponse};
pub use users::{
    Access, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse, Permission,
    RoleGetResponse,
};
pub use watch::{Event, EventKind, Watch, WatchOptions, WatchResponse};

/// A client of a cluster. Clones share their connections and endpoints.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<ConnectionPool>,
}

impl Client {
    /// Creates a client with default settings; see [`Client::builder`] for others. It connects on the first
    /// request.
    ///
    /// An endpoint is `host:port`, `http://host:port`, `https://host:port` or `unix:///path`.
    ///
    /// # Errors
    /// - `Config`: the list is empty or contains an invalid endpoint; correct the list.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder(endpoints).build()
    }

    /// Returns a builder for a client with custom timeouts, TLS or credentials.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints)
    }

    /// Creates a client of a member in the same process.
    ///
    /// `connect` opens an in-memory stream to the member, or fails with [`io::ErrorKind::NotConnected`] once
    /// the member has stopped permanently. `name` is used as the endpoint and in errors. Programs that embed
    /// a member get such a client from `quorate::Server::client`.
    #[must_use]
    pub fn in_process(
        name: impl Into<String>,
        connect: impl Fn() -> io::Result<DuplexStream> + Send + Sync + 'static,
    ) -> Self {
        let endpoint = Endpoint::local(name.into(), LocalDialer(Arc::new(connect)));
        Self { pool: ConnectionPool::with_endpoints([endpoint], ClientSettings::default()) }
    }

    /// Returns a client with the same settings that authenticates as the given user.
    ///
    /// The new client has its own network connections. It exchanges the password for a token on first use,
    /// and again automatically whenever a member rejects the token.
    #[must_use]
    pub fn as_user(&self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let credentials = Some(Arc::new(credentials::Credentials::new(name.into(), password.into())));
        Self {
            pool: ConnectionPool::with_endpoints(
                self.pool.endpoints(),
                ClientSettings { credentials, ..self.pool.settings.clone() },
            ),
        }
    }

    /// Returns the current endpoints, as they were specified.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.pool.endpoints().into_iter().map(|endpoint| endpoint.text).collect()
    }

    /// Replaces the endpoints for this client and all its clones. Requests in flight complete on their
    /// current connections.
    ///
    /// # Errors
    /// - `Config`: the list is empty or contains an invalid endpoint. The endpoints are unchanged; correct
    ///   the list.
    pub fn set_endpoints(&self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<(), Error> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        self.pool.replace(&endpoints)
    }

    /// Replaces the endpoints with the client URLs that the cluster's members advertise.
    ///
    /// # Errors
    /// The endpoints are unchanged after any error.
    ///
    /// - `Other`, `Config`: the members advertise no client URLs, or an invalid one; check their
    ///   configuration.
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn discover_endpoints(&self) -> Result<(), Error> {
        let members = self.member_list().await?.members;
        let urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        if urls.is_empty() {
            return Err(Error::new(ErrorKind::Other, "no member advertises a client URL"));
        }
        self.set_endpoints(urls)
    }

    /// Returns a client with the same settings that uses only `endpoint`, which need not be one of this
    /// client's endpoints.
    ///
    /// # Errors
    /// - `Config`: the endpoint is invalid; correct it.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let is_local = |candidate: &Endpoint| {
            candidate.text == endpoint && matches!(candidate.address, EndpointAddress::Local(_))
        };
        let endpoint = match self.pool.endpoints().into_iter().find(is_local) {
            Some(local) => local,
            None => Endpoint::parse(endpoint, self.pool.settings.tls.is_some())?,
        };
        Ok(Self { pool: ConnectionPool::with_endpoints([endpoint], self.pool.settings.clone()) })
    }
}
