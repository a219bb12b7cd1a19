//! The console: pages for a browser, on a port of their own (`docs/console.md`).
//!
//! The pages are clients like any others. What they ask below `/api/NAME/` is handed to the face of that [`Api`] that the member shows
//! on another port, with the caller's own token, password, signature or certificate. Only the view of the whole cluster is made here.
//!
//! Invariants: the console has no rights, users or sessions of its own; no page of another site can make it do or tell anything
//! ([`guard`]); a browser takes nothing that is stored for a page or a script.

#![forbid(unsafe_code)]

mod cluster;
mod files;
mod guard;
pub mod port;

use std::sync::{Arc, Once, OnceLock};

use http::{Method, Request, Response, StatusCode, Uri};
use quorate_member::MemberHandle;
use quorate_net::listener::{
    Answering, Api, Body, Face, FromConsole, JSON, RequestBody, Stopping, ThreadFace, head_of, not_allowed,
    not_found, reply,
};
use serde_json::json;

use cluster::Hour;

/// By which names the port may be called.
#[derive(Clone, Debug)]
pub enum Hosts {
    /// It has TLS: its certificate says so.
    Certified,
    /// By addresses, as `localhost`, and by these.
    Named(Vec<String>),
}

/// The face.
pub struct Console(Arc<Shared>);

struct Shared {
    handle: MemberHandle,
    hosts: Hosts,
    /// In the order of [`Api`].
    faces: Vec<(Api, Arc<dyn Face>)>,
    hour: Arc<Hour>,
    sampling: Once,
}

impl Console {
    /// A console for those of `faces` that have an [`Api`].
    #[must_use]
    pub fn new(handle: MemberHandle, hosts: Hosts, faces: Vec<Arc<dyn Face>>) -> Self {
        let mut faces: Vec<_> = faces.into_iter().filter_map(|face| Some((face.api()?, face))).collect();
        faces.sort_by_key(|(api, _)| *api);
        faces.dedup_by_key(|(api, _)| *api);
        Self(Arc::new(Shared { handle, hosts, faces, hour: Arc::default(), sampling: Once::new() }))
    }
}

impl Face for Console {
    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace> {
        let shared = Arc::clone(&self.0);
        shared.sampling.call_once(|| {
            tokio::spawn(cluster::sample(shared.handle.clone(), Arc::downgrade(&shared.hour)));
        });
        let begun = shared.faces.iter().map(|_| OnceLock::new()).collect();
        Arc::new(OnThread(Arc::new(Thread { shared, begun, stopping: stopping.clone() })))
    }
}

struct Thread {
    shared: Arc<Shared>,
    /// Each face begins here when it is first asked.
    begun: Vec<OnceLock<Arc<dyn ThreadFace>>>,
    stopping: Stopping,
}

struct OnThread(Arc<Thread>);

impl ThreadFace for OnThread {
    fn takes(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let thread = Arc::clone(&self.0);
        Box::pin(async move { guard::secured(thread.answer(request).await) })
    }
}

fn name(api: Api) -> &'static str {
    match api {
        Api::Etcd3 => "etcd3",
        Api::EventStore => "eventstore",
        Api::Balsa => "balsa",
        Api::Etcd2 => "etcd2",
        Api::Colonies => "colonies",
    }
}

/// The call by which an API tells how its member is. None of them needs a leader.
fn status_call(api: Api) -> Option<(Method, &'static str)> {
    match api {
        Api::Etcd3 => Some((Method::POST, "/v3/maintenance/status")),
        Api::EventStore => Some((Method::GET, "/stats")),
        Api::Balsa => Some((Method::GET, "/status")),
        Api::Etcd2 => Some((Method::GET, "/v2/stats/self")),
        Api::Colonies => None,
    }
}

impl Thread {
    async fn answer(&self, request: Request<RequestBody>) -> Response<Body> {
        let uri = request.uri().clone();
        let call = uri.path_and_query().and_then(|all| all.as_str().strip_prefix("/api/"));
        if let Some(refusal) = guard::refusal(&request, &self.shared.hosts, call.is_some()) {
            return refusal;
        }
        match (uri.path(), call, request.method()) {
            ("/api/about", ..) => self.about(),
            ("/api/cluster", ..) => self.cluster(request).await,
            (_, Some(call), _) => {
                let (called, path) = call.split_at(call.find('/').unwrap_or(0));
                let place = self.shared.faces.iter().position(|(api, _)| name(*api) == called);
                match place.zip(path.parse().ok()) {
                    Some((place, uri)) => self.hand_on(place, uri, request).await,
                    None => not_found(),
                }
            }
            (path, None, &Method::GET) => files::at(path),
            (path, None, &Method::HEAD) => head_of(files::at(path)),
            _ => not_allowed("GET, HEAD"),
        }
    }

    async fn hand_on(&self, place: usize, uri: Uri, mut request: Request<RequestBody>) -> Response<Body> {
        let face = self.begun[place].get_or_init(|| self.shared.faces[place].1.on_thread(&self.stopping));
        if !face.takes(uri.path()) {
            return not_found();
        }
        *request.uri_mut() = uri;
        request.extensions_mut().insert(FromConsole);
        guard::as_data(face.call(request).await)
    }

    /// What anybody learns at the other ports, too.
    fn about(&self) -> Response<Body> {
        let Shared { handle, faces, .. } = &*self.shared;
        let about = json!({
            "apis": faces.iter().map(|(api, _)| name(*api)).collect::<Vec<_>>(),
            "asks": handle.feed().auth_check().enabled,
            "hasLeader": handle.status().leader.is_some(),
            "now": jiff::Timestamp::now().as_millisecond(),
        });
        reply(StatusCode::OK, JSON, about.to_string())
    }

    /// For whom the first API tells how its member is.
    async fn cluster(&self, mut request: Request<RequestBody>) -> Response<Body> {
        let Shared { handle, faces, hour, .. } = &*self.shared;
        let Some((method, path)) = faces.first().and_then(|(api, _)| status_call(*api)) else {
            return not_found();
        };
        let after = request.uri().query().and_then(|query| query.strip_prefix("after=")?.parse().ok());
        *request.method_mut() = method;
        let told = self.hand_on(0, Uri::from_static(path), request).await;
        if told.status() != StatusCode::OK {
            return told;
        }
        reply(StatusCode::OK, JSON, "").map(|_| hour.page(handle, after.unwrap_or(0)))
    }
}
