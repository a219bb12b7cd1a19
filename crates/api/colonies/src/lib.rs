//! The API for Colonies clients and executors: signed JSON calls over `POST /api`, and WebSocket
//! subscriptions.
//!
//! Each call consists of a message that names its type, and a signature of that message. This crate recovers
//! the signer's identity. The model authorizes the call: a write when it is applied, a read against the
//! tables that it reads. Any member accepts any call.
//!
//! Invariants:
//! - Responses contain only committed data, and reflect every write that was acknowledged earlier on any
//!   member.
//! - An executor waits for work on the member that it called, so a leader change drops no waiter.
//! - Signatures and private keys never appear in logs or errors.
//!
//! [`server`] configures a server, and [`settings`] reads the environment variables of Colonies. Keys,
//! signatures and the JSON objects are in the nested crate `quorate-colonies-wire`.

#![forbid(unsafe_code)]

mod admin;
mod attributes;
mod audit;
mod blueprints;
mod bootstrap;
mod channels;
mod colony_queues;
mod dispatch;
mod envelope;
mod error;
mod fair_share;
mod files;
mod graphs;
mod history;
mod import;
mod listing;
mod logs;
mod message;
mod processes;
mod published_keys;
mod pubsub;
mod recurring;
mod registrations;
mod render;
mod replays;
mod response_budget;
mod schema;
mod search_pattern;
pub mod server;
pub mod settings;
mod signers;
mod specs;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use quorate_member::MemberHandle;
use quorate_models::jobs::{self, Identity, JobsRejection};
use quorate_net::listener::websocket::{self, WebSocketAcceptor};
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, Body, BodyBudget, BodyReservation, CrossSiteAccess, MemoryBudget, RequestBody,
    ResponseFuture, ShutdownSignal, SpanName, read_full_body,
};

use error::{ColoniesError, ProposalError};
use waiters::WaiterRegistry;

pub use bootstrap::{BootstrapError, ClusterSettings, bootstrap};
pub use history::{ColonyCensus, HistoryBacklog, HistoryError, HistoryMark, HistoryPage};
pub use replays::NoncePolicy;

/// How long a client may take to send a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest encoded payload that is parsed for an unknown signer. Anyone can sign a request, but small
/// ones still get the specific error of their message type.
const UNKNOWN_SIGNER_PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// The configuration of the Colonies API.
#[derive(Clone, Debug)]
pub struct Config {
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The memory budget for the responses to all clients.
    pub response_bytes_max: usize,
    /// The time zone of cron expressions, as a name from the time zone database. Empty means UTC.
    pub timezone: String,
    /// The servers of the cluster, as configured at startup.
    pub servers: Vec<ServerPorts>,
    /// The build version reported by `versionmsg`.
    pub version: String,
    pub build_time: String,
    /// The address reported by `getserverinfomsg`.
    pub advertised: AdvertisedAddress,
    /// The memory budget for request bodies.
    pub bodies: BodyBudget,
    pub nonces: NoncePolicy,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            request_bytes_max: 16 << 20,
            response_bytes_max: 256 << 20,
            timezone: String::new(),
            servers: Vec::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build_time: String::new(),
            advertised: AdvertisedAddress::default(),
            bodies: BodyBudget::default(),
            nonces: NoncePolicy::default(),
        }
    }
}

/// The ports of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerPorts {
    /// The server's name.
    pub name: String,
    /// The server's host name or IP address.
    pub host: String,
    /// The port of the Colonies API.
    pub api: u16,
    /// The port for traffic between members.
    pub peer: u16,
    /// The relay port in the Colonies cluster configuration.
    pub relay: u16,
}

/// The address at which clients reach a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertisedAddress {
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

/// The Colonies API.
pub struct Colonies {
    shared: Arc<ColoniesState>,
}

/// The state shared by all threads that serve the Colonies API.
struct ColoniesState {
    handle: MemberHandle,
    config: Config,
    waiters: WaiterRegistry,
    signers: signers::SignerCache,
    sockets: WebSocketAcceptor,
    response_budget: MemoryBudget,
    colony_queues: colony_queues::ColonyQueues,
    /// Whether the task that dispatches events to waiters has been started. Only one thread runs it.
    dispatcher_started: AtomicBool,
    /// Caches that the cluster has an owner, which never reverts.
    is_bootstrapped: AtomicBool,
}

impl Colonies {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        if !config.timezone.is_empty() && jiff::tz::TimeZone::get(&config.timezone).is_err() {
            tracing::warn!(
                TZ = config.timezone,
                "unknown time zone; this server will reject crons that have a cron expression"
            );
        }
        // A member that also serves other APIs may have a lower limit.
        let config =
            Config { request_bytes_max: config.request_bytes_max.min(handle.request_bytes_max()), ..config };
        let waiters = WaiterRegistry::default();
        Self {
            shared: Arc::new(ColoniesState {
                handle,
                response_budget: MemoryBudget::new(config.response_bytes_max),
                config,
                waiters,
                signers: signers::SignerCache::default(),
                sockets: WebSocketAcceptor::default(),
                colony_queues: colony_queues::ColonyQueues::default(),
                dispatcher_started: AtomicBool::new(false),
                is_bootstrapped: AtomicBool::new(false),
            }),
        }
    }
}

impl Api for Colonies {
    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::Colonies)
    }

    fn signing_owner(&self, text: &str, signature: &str) -> Option<quorate_net::listener::ServerOwner> {
        let signer = Identity(quorate_colonies_wire::recover(text, signature).ok()?);
        jobs::check_server_owner(&self.shared.handle.store().read(), signer).ok()?;
        let id = signer.to_string();
        Some(quorate_net::listener::ServerOwner { is_key_published: published_keys::is_published(&id), id })
    }

    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        if !self.shared.dispatcher_started.swap(true, Ordering::Relaxed) {
            let visible = self.shared.handle.visible();
            tokio::spawn(waiters::run_dispatcher(Arc::downgrade(&self.shared), visible));
        }
        Arc::new(ColoniesThreadApi(Arc::clone(&self.shared)))
    }
}

/// One thread's handler for the Colonies API.
struct ColoniesThreadApi(Arc<ColoniesState>);

impl ApiHandler for ColoniesThreadApi {
    fn trace_name(&self) -> Option<&'static str> {
        Some("colonies")
    }

    fn handles_path(&self, path: &str) -> bool {
        matches!(path, "/api" | "/health" | "/pubsub")
    }

    /// Every call is signed, so a page can do only what its own key permits, unless it knows a published one.
    fn cross_site_access(&self, _: &str, _: Option<&str>) -> CrossSiteAccess {
        match published_keys::published_identity(&self.0.handle) {
            Some(_) => CrossSiteAccess::Denied,
            None => CrossSiteAccess::Full,
        }
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.handle_http(request).await })
    }
}

impl ColoniesState {
    async fn handle_http(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        match (request.method(), request.uri().path()) {
            (&Method::POST, "/api") => {}
            // Browsers send a CORS preflight request before a cross-origin call.
            (&Method::OPTIONS, _) => return envelope::preflight_response(),
            (_, "/health") => {
                return quorate_admin::health::confirm_quorum(&self.handle)
                    .await
                    .map_err(|error| ColoniesError::new(503, error.message))
                    .and_then(|()| self.check_bootstrapped())
                    .map_or_else(|error| envelope::error_response(&error), |()| envelope::healthy());
            }
            (_, "/pubsub") if websocket::is_upgrade_request(request.headers()) => {
                let shared = Arc::clone(&self);
                let serve = move |from, to| pubsub::serve(shared, from, to);
                return self.sockets.accept(request, None, pubsub::MESSAGE_BYTES_MAX, serve);
            }
            _ => return envelope::not_found(),
        }
        let span = request.extensions().get::<SpanName>().cloned();
        // The reservation is held until the response is ready, because the body or its parsed form stays in
        // memory until then.
        let reservation = self.config.bodies.reservation();
        let reading = read_full_body(
            request.into_body(),
            self.config.request_bytes_max.saturating_mul(2),
            &reservation,
        );
        let read = match tokio::time::timeout(BODY_TIMEOUT, reading).await {
            Ok(read) => read.map_err(ColoniesError::from),
            Err(_) => Err(ColoniesError::new(408, "timed out while reading the request body")),
        };
        let response = async { self.handle_body(&read?, &reservation, span).await };
        response.await.map_or_else(|error| envelope::error_response(&error), envelope::ok_response)
    }

    /// Fails until the cluster has an owner. Before that it knows no identities and serves no requests.
    fn check_bootstrapped(&self) -> Result<(), ColoniesError> {
        if self.is_bootstrapped.load(Ordering::Relaxed) {
            return Ok(());
        }
        let is_bootstrapped =
            jobs::meta(&self.handle.store().read()).is_some_and(|meta| meta.is_bootstrapped());
        self.is_bootstrapped.store(is_bootstrapped, Ordering::Relaxed);
        if is_bootstrapped { Ok(()) } else { Err(ProposalError::Rejected(JobsRejection::NoOwner).into()) }
    }

    fn is_known(&self, signer: Identity) -> bool {
        jobs::is_known_identity(&self.handle.store().read(), signer)
    }

    async fn admit(
        &self,
        body: &Bytes,
        reservation: &BodyReservation,
    ) -> Result<dispatch::SignedCall, ColoniesError> {
        let payload = envelope::open(body, &self.signers, reservation).await?;
        if payload.base64.len() > UNKNOWN_SIGNER_PAYLOAD_BYTES_MAX && !self.is_known(payload.signer) {
            self.check_bootstrapped()?;
            // This member may not have applied the signer's registration yet.
            self.read_index().await?;
            if !self.is_known(payload.signer) {
                return Err(ColoniesError::new(403, "Access denied: the signer is not known to this server"));
            }
        }
        let is_server_owner = jobs::check_server_owner(&self.handle.store().read(), payload.signer).is_ok();
        let call = envelope::parse_payload(payload, is_server_owner, reservation).await?;
        self.charge_to_colony(&call);
        self.check_bootstrapped()?;
        self.reject_replay(&call).await?;
        Ok(call)
    }

    async fn handle_body(
        self: &Arc<Self>,
        body: &Bytes,
        reservation: &BodyReservation,
        span: Option<SpanName>,
    ) -> Result<Bytes, ColoniesError> {
        let call = self.admit(body, reservation).await?;
        if let Some(SpanName(name)) = span {
            name.get_or_init(|| format!("colonies/{}", call.kind));
        }
        self.renew_leases_if_due(&call).await;
        let respond = async {
            if call.is_echoed() {
                self.reserve_ahead(body.len() * response_budget::COPIES_PER_BODY)?;
            }
            let kind = call.kind.clone();
            // Anyone can sign a request, and those of unknown signers must not be able to fill the audit log.
            let record = call.begin_audit(|| self.is_known(call.signer));
            let result = Box::pin(self.dispatch(call)).await;
            audit::finish(record, &result);
            let payload = result?.with_default_kind(kind);
            self.hand_over_reservation(envelope::serialize(&Ok(payload)))
        };
        response_budget::with_accounting(respond).await
    }
}
