//! The face for clients and executors of Colonies: signed calls as JSON by `POST /api`, and subscriptions by WebSocket.
//!
//! Each call is a message that names its kind, and a signature of it. Who signed is found here; whether that one may is judged by
//! the model: for changes in the log, for reads by the tables that are read. Any member takes any call.
//!
//! Invariants: nothing is shown that was not committed, nor anything older than what was acknowledged anywhere before; whoever
//! waits for work waits here, so that a change of leader loses nobody; a signature or a private key is in no log and no error.
//!
//! [`server`] configures a server, and [`settings`] reads the environment variables of Colonies. Keys, signatures and the JSON
//! objects are in the nested crate `quorate-colonies-wire`.

#![forbid(unsafe_code)]

mod admin;
mod answers;
mod blueprints;
mod call;
mod channels;
mod envelope;
mod files;
mod founding;
mod graphs;
mod history;
mod import;
mod lobby;
mod logs;
mod message;
mod parties;
mod processes;
mod pubsub;
mod recurring;
mod refused;
mod replays;
mod schema;
pub mod server;
pub mod settings;
mod show;
mod signers;
mod specs;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use quorate_member::MemberHandle;
use quorate_models::jobs::{self, JobsRejection};
use quorate_net::listener::websocket::{self, Sockets};
use quorate_net::listener::{
    Answering, Api, Body, BodyBudget, Budget, Face, RequestBody, Share, SpanName, Stopping, ThreadFace, whole,
};

use envelope::Reply;
use lobby::Lobby;
use refused::{Failure, Refused};

pub use founding::{FoundingError, Terms, found};
pub use history::{Census, History, HistoryError, Mark, Page};
pub use replays::Nonces;

/// How long a client may take to send a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// What may be set.
#[derive(Clone, Debug)]
pub struct Config {
    /// A request is at most this long.
    pub request_bytes_max: usize,
    /// Where crons have their times, by its name in the time zone database; empty: UTC.
    pub timezone: String,
    /// The servers of the cluster, as they were given at the start.
    pub servers: Vec<ServerPorts>,
    /// What `versionmsg` says.
    pub version: String,
    pub built: String,
    /// Where clients reach this server, for those who ask.
    pub advertised: Advertised,
    /// The memory for what clients send.
    pub bodies: BodyBudget,
    pub nonces: Nonces,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            request_bytes_max: 1536 * 1024,
            timezone: String::new(),
            servers: Vec::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            built: String::new(),
            advertised: Advertised::default(),
            bodies: BodyBudget::default(),
            nonces: Nonces::default(),
        }
    }
}

/// The ports of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerPorts {
    pub name: String,
    pub host: String,
    pub api: u16,
    pub peer: u16,
    pub relay: u16,
}

/// Where clients reach a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advertised {
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

/// The face.
pub struct Colonies {
    shared: Arc<Shared>,
}

struct Shared {
    handle: MemberHandle,
    config: Config,
    lobby: Lobby,
    signers: signers::Signers,
    sockets: Sockets,
    answers: Budget,
    /// One thread hands out what happens.
    has_host: AtomicBool,
    /// The cluster has an owner, which it keeps.
    is_founded: AtomicBool,
}

impl Colonies {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        if !config.timezone.is_empty() && jiff::tz::TimeZone::get(&config.timezone).is_err() {
            tracing::warn!(
                TZ = config.timezone,
                "there is no such time zone: this server refuses crons with an expression"
            );
        }
        let lobby = Lobby::default();
        Self {
            shared: Arc::new(Shared {
                handle,
                config,
                lobby,
                signers: signers::Signers::default(),
                sockets: Sockets::default(),
                answers: Budget::new(answers::ANSWER_BYTES_MAX),
                has_host: AtomicBool::new(false),
                is_founded: AtomicBool::new(false),
            }),
        }
    }
}

impl Face for Colonies {
    fn api(&self) -> Option<Api> {
        Some(Api::Colonies)
    }

    fn on_thread(&self, _: &Stopping) -> Arc<dyn ThreadFace> {
        if !self.shared.has_host.swap(true, Ordering::Relaxed) {
            let visible = self.shared.handle.visible();
            tokio::spawn(lobby::run(Arc::downgrade(&self.shared), visible));
        }
        Arc::new(OnThread(Arc::clone(&self.shared)))
    }
}

struct OnThread(Arc<Shared>);

impl ThreadFace for OnThread {
    fn traced_as(&self) -> Option<&'static str> {
        Some("colonies")
    }

    fn takes(&self, path: &str) -> bool {
        matches!(path, "/api" | "/health" | "/pubsub")
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.answer(request).await })
    }
}

impl Shared {
    async fn answer(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        match (request.method(), request.uri().path()) {
            (&Method::POST, "/api") => {}
            // Browsers ask before they call from another page.
            (&Method::OPTIONS, _) => return envelope::allowed(),
            (_, "/health") => {
                return self
                    .check_founded()
                    .map_or_else(|refused| envelope::refusal(&refused), |()| envelope::healthy());
            }
            (_, "/pubsub") if websocket::is_asked_for(request.headers()) => {
                let shared = Arc::clone(&self);
                let serve = move |from, to| pubsub::serve(shared, from, to);
                return self.sockets.accept(request, None, pubsub::MESSAGE_BYTES_MAX, serve);
            }
            _ => return envelope::not_found(),
        }
        let span = request.extensions().get::<SpanName>().cloned();
        // Held until the answer is there: so long the body, or what was made of it, is in memory.
        let share = self.config.bodies.share();
        let reading = whole(request.into_body(), self.config.request_bytes_max.saturating_mul(2), &share);
        let read = match tokio::time::timeout(BODY_TIMEOUT, reading).await {
            Ok(read) => read.map_err(|fault| Refused::bad_request(fault.to_string())),
            Err(_) => Err(Refused::new(408, "the request did not come in time")),
        };
        let answer = async { self.open(&read?, &share, span).await };
        answer.await.map_or_else(|refused| envelope::refusal(&refused), envelope::answer)
    }

    /// Until a cluster has an owner it knows nobody, and serves nobody.
    fn check_founded(&self) -> Result<(), Refused> {
        if self.is_founded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let is_founded = jobs::meta(&self.handle.store().read()).is_some_and(|meta| meta.is_bootstrapped());
        self.is_founded.store(is_founded, Ordering::Relaxed);
        if is_founded { Ok(()) } else { Err(Failure::Refused(JobsRejection::NoOwner).into()) }
    }

    async fn admit(&self, body: &[u8], share: &Share) -> Result<call::Call, Refused> {
        let call = envelope::open(body, &self.signers, share).await?;
        self.check_founded()?;
        self.refuse_replay(&call).await?;
        Ok(call)
    }

    async fn open(
        self: &Arc<Self>,
        body: &[u8],
        share: &Share,
        span: Option<SpanName>,
    ) -> Result<Bytes, Refused> {
        let call = self.admit(body, share).await?;
        if let Some(SpanName(name)) = span {
            name.get_or_init(|| format!("colonies/{}", call.kind));
        }
        self.heard_of(&call).await;
        let kind = call.kind.clone();
        let text = |reply: Reply| Bytes::from(envelope::text(&Ok(reply.of_kind(kind))));
        if !call.only_reads() {
            return self.carry_out(call).await.map(text);
        }
        let text = text(answers::counting(Box::pin(self.carry_out(call))).await?);
        Ok(self.answers.take(text.len())?.holding(text))
    }
}
