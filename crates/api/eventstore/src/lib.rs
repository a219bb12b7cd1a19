//! The face for clients of Event Store and KurrentDB: streams by gRPC, and what they ask by HTTP of a node and its cluster.
//!
//! Any node takes any call: writes reach the leader through the log, reads are answered here once everything that was acknowledged
//! anywhere before can be seen. So no client is sent to another node, whichever it would like best.
//!
//! Invariants: an event is answered for after it was committed; a subscription shows each event once, in order, whoever leads; what
//! a slow client has yet to read is bounded; whoever may not is told so before anything happens.
//!
//! [`server`] configures and starts a node, including gossip discovery, and `settings` reads Event Store's options. The nested crates
//! are `quorate-eventstore-wire` for the protobuf messages and `quorate-projection-runtime` for the JavaScript of projections.

#![forbid(unsafe_code)]

mod access;
mod appending;
mod atom;
mod batches;
mod deleting;
mod filter;
pub mod founding;
mod groups;
mod http;
mod importing;
mod leading;
mod metadata;
mod metrics;
mod nodes;
mod operations;
mod projections;
mod proposing;
mod reading;
mod record;
mod refused;
pub mod server;
mod sessions;
#[cfg(feature = "settings")]
pub mod settings;
mod shown;
mod subscribing;
mod tcp;
mod users;
mod write_result;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use ::http::request::Parts;
use ::http::{Request, Response};
use bytes::Bytes;
use quorate_member::MemberHandle;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_net::grpc::{self, Messages, Status};
use quorate_net::listener::{
    Answering, Api, Body, BodyBudget, Face, Protocol, RequestBody, Stopping, ThreadFace, is_grpc,
};
use quorate_net::passwords::{COST_DEFAULT, Passwords};
use quorate_replica::RequestError;
use quorate_store::{BodyError, MissingLeaf, Tables};
use tokio::sync::Notify;

use self::access::{Caller, Claim, KnownAcls};
use self::operations::Operations;
use self::refused::{Refused, UNIMPLEMENTED};

pub use self::importing::is_imported;
pub use self::leading::priority_url;
pub use self::nodes::TCP_URL;
pub use self::projections::Projections;
pub use self::users::{FirstAccounts, found_accounts};

/// The version of KurrentDB whose interface this is.
pub const VERSION: &str = "26.1.0";

/// What a command has besides its events: ids and lists of as many as there may be.
const BESIDE_EVENTS_BYTES: usize = 512 << 10;

/// A message may have so much, however small appends have to be: a client learns what was too large, and imports have many.
const MESSAGE_BYTES_MIN: usize = 4 << 20;

/// What may be set.
#[derive(Clone, Debug)]
pub struct Config {
    /// One event is at most this long, and what the member takes.
    pub event_bytes_max: usize,
    /// The events of one append are together at most this long, and what the member takes.
    pub append_bytes_max: usize,
    /// Where clients reach the nodes, by the members' names; who is not among them is where its client URL says.
    pub nodes: Vec<Node>,
    /// The memory for what clients send.
    pub bodies: BodyBudget,
    /// Nobody is served before the accounts say that clients are asked who they are.
    pub asks: bool,
    /// Its ports have TLS: what leads there begins with `https://`.
    pub has_tls: bool,
    /// Clients that do not say who they are may do with streams what everybody may.
    pub anonymous_streams: bool,
    /// `None`: this node neither runs nor shows any.
    pub projections: Option<Projections>,
    /// Told where an operator asks the node to stop.
    pub stop: Arc<Notify>,
    /// Where traces of calls by TCP go; the listener traces the others.
    pub traces: Option<quorate_net::traces::Traces>,
}

/// Where clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub host: String,
    pub port: u16,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            event_bytes_max: 16 << 20,
            append_bytes_max: COMMAND_BYTES_MAX,
            nodes: Vec::new(),
            bodies: BodyBudget::default(),
            asks: false,
            has_tls: false,
            anonymous_streams: false,
            projections: None,
            stop: Arc::default(),
            traces: None,
        }
    }
}

/// The face.
pub struct EventStore {
    shared: Arc<Shared>,
}

struct Shared {
    handle: MemberHandle,
    config: Config,
    renewal: groups::Renewal,
    by_http: groups::ByHttp,
    rates: groups::Rates,
    passwords: Passwords,
    acls: KnownAcls,
    operations: Operations,
    leading: leading::Leading,
    /// Held while a projection is changed: each change may start a process, and all write to one stream.
    managing: tokio::sync::Mutex<()>,
    /// Held while a state is turned into a message.
    converting: tokio::sync::Mutex<()>,
}

/// One request, and who made it.
#[derive(Clone)]
struct Call {
    shared: Arc<Shared>,
    caller: Arc<Caller>,
}

impl Deref for Call {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl EventStore {
    #[must_use]
    pub fn new(handle: MemberHandle, mut config: Config) -> Self {
        let append_bytes_max = handle.request_bytes_max().saturating_sub(BESIDE_EVENTS_BYTES);
        config.append_bytes_max = config.append_bytes_max.min(append_bytes_max);
        config.event_bytes_max = config.event_bytes_max.min(config.append_bytes_max);
        let shared = Shared {
            handle,
            config,
            renewal: groups::Renewal::default(),
            by_http: groups::ByHttp::default(),
            rates: groups::Rates::default(),
            passwords: Passwords::new(COST_DEFAULT),
            acls: KnownAcls::default(),
            operations: Operations::default(),
            leading: leading::Leading::default(),
            managing: tokio::sync::Mutex::default(),
            converting: tokio::sync::Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl EventStore {
    /// What clients of the first generations speak, for a port of its own.
    #[must_use]
    pub fn tcp(&self) -> Arc<dyn Protocol> {
        Arc::new(tcp::Tcp(Arc::clone(&self.shared)))
    }
}

impl Face for EventStore {
    fn api(&self) -> Option<Api> {
        Some(Api::EventStore)
    }

    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace> {
        self.shared.leading.begun.call_once(|| {
            tokio::spawn(Arc::clone(&self.shared).lead_by_priority(stopping.clone()));
            tokio::spawn(Arc::clone(&self.shared).measure_rates(stopping.clone()));
            Arc::clone(&self.shared).run_projections(stopping.clone());
        });
        Arc::new(OnThread { shared: Arc::clone(&self.shared), stopping: stopping.clone() })
    }
}

struct OnThread {
    shared: Arc<Shared>,
    stopping: Stopping,
}

impl ThreadFace for OnThread {
    fn traced_as(&self) -> Option<&'static str> {
        Some("eventstore")
    }

    fn takes(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let (shared, stopping) = (Arc::clone(&self.shared), self.stopping.clone());
        Box::pin(async move {
            if is_grpc(request.headers()) {
                shared.answer(request, stopping).await
            } else {
                shared.web(request, stopping).await
            }
        })
    }
}

/// The messages of one call.
type Incoming = Messages<RequestBody>;

/// How long the only message of a call may take.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the rest of a call is waited for that is refused.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

impl Shared {
    /// What is answered to anybody: who looks for a node has not found one yet that knows him.
    fn open_call(&self, path: &str) -> Option<Bytes> {
        match path {
            "/event_store.client.gossip.Gossip/Read" => Some(grpc::framed(&self.gossip())),
            "/event_store.client.server_features.ServerFeatures/GetSupportedMethods" => {
                Some(grpc::framed(&nodes::supported_methods()))
            }
            _ => None,
        }
    }

    async fn answer(self: Arc<Self>, request: Request<RequestBody>, stopping: Stopping) -> Response<Body> {
        if let Err(status) = grpc::check_encoding(request.headers()) {
            return grpc::response_status(&status);
        }
        if let Some(answer) = self.open_call(request.uri().path()) {
            return grpc::response_whole(answer);
        }
        let (head, body) = request.into_parts();
        let caller = match self.caller(&Claim::of(&head)).await {
            Ok(caller) => Arc::new(caller),
            Err(refused) => return refused.response(),
        };
        let has_events = ["Append", "Import"].iter().any(|word| head.uri.path().contains(word));
        let of_events = if has_events { self.config.append_bytes_max.saturating_mul(2) } else { 0 };
        let bytes_max = of_events.max(MESSAGE_BYTES_MIN);
        let messages = Messages::new(body, bytes_max, self.config.bodies.share());
        Call { shared: self, caller }.answer(&head, messages, stopping).await
    }

    /// From here on everything can be seen that was acknowledged anywhere before.
    async fn fresh(&self) -> Result<(), Refused> {
        match self.handle.read_index().await {
            Ok(_) => Ok(()),
            // Nothing was done that could be in doubt: the client looks for another node.
            Err(RequestError::TimedOut | RequestError::LeaderChanged) => Err(refused::NOT_READY.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Asks the tables, and loads what they lack for the answer.
    async fn ask<T>(&self, question: impl Fn(&Tables) -> Result<T, MissingLeaf>) -> Result<T, Refused> {
        loop {
            let asked = question(&self.handle.store().read());
            let MissingLeaf(at) = match asked {
                Ok(answer) => return Ok(answer),
                Err(cold) => cold,
            };
            match self.handle.blocking(move |store| store.load(at)).await {
                // A leaf that was written anew meanwhile is asked for at its new place.
                Some(Ok(_) | Err(BodyError::SegmentDeleted { .. })) => {}
                // The other members have it.
                Some(Err(_)) => drop(self.handle.load(at).await?),
                None => return Err(refused::STOPPED.into()),
            }
        }
    }
}

impl Call {
    /// The same request where the node itself does something for it.
    fn of_node(&self) -> Self {
        let caller = Arc::new(Caller::node(self.handle.feed().auth_check().revision));
        Self { shared: Arc::clone(&self.shared), caller }
    }

    async fn answer(self, head: &Parts, mut messages: Incoming, stopping: Stopping) -> Response<Body> {
        let path = head.uri.path();
        let of = |service: &str| path.strip_prefix(service);
        let unary = match path {
            _ if self.may_do_nothing() => Err(Refused::access_denied()),
            "/event_store.client.streams.Streams/Read" => return self.read(messages, stopping).await,
            "/event_store.client.streams.Streams/BatchAppend" => {
                return self.append_batches(messages, stopping);
            }
            "/event_store.client.streams.Streams/Append" => self.append(&mut messages).await,
            "/event_store.client.streams.Streams/Delete" => self.delete(&mut messages).await,
            "/event_store.client.streams.Streams/Tombstone" => self.tombstone(&mut messages).await,
            "/event_store.client.monitoring.Monitoring/Stats" => return self.stats(messages, stopping).await,
            "/event_store.client.quorate.Imports/GetProgress" => self.import_progress().await,
            "/event_store.client.quorate.Imports/Import" => self.import(&mut messages).await,
            _ => match (
                of(groups::SERVICE),
                of(sessions::SERVICE),
                of(users::SERVICE),
                of(operations::SERVICE),
            ) {
                (Some("Read"), ..) => {
                    let name = head.headers.get("connection-name").and_then(|name| name.to_str().ok());
                    return self.consume(messages, name.unwrap_or_default(), stopping).await;
                }
                (Some(method), ..) => self.group_call(method, &mut messages).await,
                (_, Some(method), ..) => self.session_call(method, &mut messages).await,
                (_, _, Some(method), _) => self.users_call(method, &mut messages).await,
                (.., Some(method)) => self.operations_call(method, &mut messages).await,
                _ => match of(projections::SERVICE) {
                    Some(method) => Box::pin(self.projections_call(method, &mut messages)).await,
                    None => Err(UNIMPLEMENTED.into()),
                },
            },
        };
        match unary {
            Ok(framed) => grpc::response_whole(framed),
            Err(refused) => {
                // A client that is cut off while it sends tells its user no more than that.
                messages.discard(DISCARD_TIME_MAX).await;
                refused.response()
            }
        }
    }
}

/// The message of a call that has one alone.
async fn only<M: prost::Message + Default>(messages: &mut Incoming) -> Result<M, Status> {
    grpc::decode(messages.only_within(MESSAGE_TIMEOUT).await?)
}
