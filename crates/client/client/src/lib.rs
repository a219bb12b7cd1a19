//! A client of Quorate, and of anything else that speaks etcd v3.
//!
//! A [`Client`] knows several members of a cluster and stays with one of them until it fails; then it moves on. It is
//! cheap to clone, and clones share their connections. It needs a tokio runtime with time and I/O.
//!
//! What it promises:
//! - A write is sent again only if it certainly had no effect. Where nobody can tell, the error says so
//!   ([`Error::outcome`]).
//! - A [`Watch`] survives the member it hangs on, and delivers every event once and in order.
//! - A [`KeepAlive`] tells when its lease is lost, also where no member answers.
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

#![forbid(unsafe_code)]

/// Makes a unary call: client, plan, the service's client, its method, the request (cloned for each attempt).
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
mod tls;
mod txn;
mod users;
mod watch;

use std::io;
use std::sync::Arc;

use tokio::io::DuplexStream;

use endpoint::{Address, Dial, Endpoint};
use pool::{Pool, Settings};

pub use builder::ClientBuilder;
pub use channel::Channel;
pub use cluster::{MemberAddResponse, MemberListResponse, MemberUpdated};
pub use election::{Leadership, Observation};
pub use error::{Error, ErrorKind, Outcome};
pub use keep_alive::{KeepAlive, LeaseLost};
pub use keys::Keys;
pub use kv::{
    CompactionResponse, DeleteOptions, DeleteRangeResponse, KeyValue, PutOptions, PutResponse, RangeOptions,
    RangeResponse, ResponseHeader, SortBy,
};
pub use lease::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, TimeToLive,
};
pub use lock::{Lock, LockLost};
pub use maintenance::{
    Alarm, AlarmMember, AlarmResponse, DowngradeInfo, HashKvResponse, Snapshot, StatusResponse,
};
pub use quorate_etcd3_wire::etcdserverpb::Member;
pub use tls::ClientTls;
pub use txn::{Compare, Is, Op, OpResponse, Txn, TxnResponse};
pub use users::{
    Access, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse, Permission,
    RoleGetResponse,
};
pub use watch::{Event, EventKind, Watch, WatchOptions, WatchResponse};

/// A handle on a cluster. Clones share connections and endpoints.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
}

impl Client {
    /// A client with default settings; see [`Client::builder`]. It connects with the first request.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder(endpoints).build()
    }

    /// A client with settings of one's own.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints)
    }

    /// A client of a member in the same process: `connect` opens a stream to it, without a socket, or fails with
    /// [`io::ErrorKind::NotConnected`] once it has stopped for good. `name` stands in errors and for its endpoint. Whoever embeds a member gets one from `quorate::Server::client`.
    #[must_use]
    pub fn in_process(
        name: impl Into<String>,
        connect: impl Fn() -> io::Result<DuplexStream> + Send + Sync + 'static,
    ) -> Self {
        let endpoint = Endpoint::local(name.into(), Dial(Arc::new(connect)));
        Self { pool: Pool::of([endpoint], Settings::default()) }
    }

    /// The same client as a user of the cluster, with connections of its own where it is over the network. It shows the
    /// password when it first needs to, and again by itself where a member asks for that.
    #[must_use]
    pub fn as_user(&self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let credentials = Some(Arc::new(credentials::Credentials::new(name.into(), password.into())));
        Self { pool: Pool::of(self.pool.endpoints(), Settings { credentials, ..self.pool.settings.clone() }) }
    }

    /// The endpoints in use, as they were given.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.pool.endpoints().into_iter().map(|endpoint| endpoint.text).collect()
    }

    /// Replaces the endpoints, for all clones. Running requests end where they are; a bad list changes nothing.
    pub fn set_endpoints(&self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<(), Error> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        self.pool.replace(&endpoints)
    }

    /// Replaces the endpoints by the client URLs that the cluster's members announce.
    pub async fn discover_endpoints(&self) -> Result<(), Error> {
        let members = self.member_list().await?.members;
        let urls: Vec<String> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        if urls.is_empty() {
            return Err(Error::new(ErrorKind::Other, "the members announce no client URLs"));
        }
        self.set_endpoints(urls)
    }

    /// A client of the member at one endpoint alone, with the same settings. The endpoint need not be one of the client's.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let is_local =
            |known: &Endpoint| known.text == endpoint && matches!(known.address, Address::Local(_));
        let endpoint = match self.pool.endpoints().into_iter().find(is_local) {
            Some(local) => local,
            None => Endpoint::parse(endpoint, self.pool.settings.tls.is_some())?,
        };
        Ok(Self { pool: Pool::of([endpoint], self.pool.settings.clone()) })
    }
}
