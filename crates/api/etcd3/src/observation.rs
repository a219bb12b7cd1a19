//! What those ask for who look after a member: its health and its metrics. They may have a port of their own, on which
//! nothing else is shown.

use std::sync::Arc;

use ::http::{Method, Request, Response, StatusCode};
use quorate_admin::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE};
use quorate_models::keys;
use quorate_net::listener::{
    Answering, Body, Face, JSON, RequestBody, Stopping, TEXT, ThreadFace, head_of, not_allowed, not_found,
    reply,
};
use serde_json::json;

use super::{Etcd3, Shared};

/// The checks of each endpoint, in the order in which they are told.
const LIVE: &[Check] = &[Check::SerializableRead];
const READY: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }
}

/// The endpoints of an [`Etcd3`] that tell how its member is.
#[derive(Clone)]
pub struct Observation(Arc<Shared>);

impl Etcd3 {
    /// A face of its own for those who look after the member.
    #[must_use]
    pub fn observation(&self) -> Observation {
        Observation(Arc::clone(&self.shared))
    }
}

impl Face for Observation {
    fn on_thread(&self, _: &Stopping) -> Arc<dyn ThreadFace> {
        Arc::new(self.clone())
    }
}

impl ThreadFace for Observation {
    fn takes(&self, path: &str) -> bool {
        takes(path)
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let response = shared.observed(&request).await;
            if request.method() == Method::HEAD { head_of(response) } else { response }
        })
    }
}

/// The first part of a path, and what is below it.
fn parts(path: &str) -> (&str, Option<&str>) {
    let path = path.strip_prefix('/').unwrap_or(path);
    path.split_once('/').map_or((path, None), |(endpoint, below)| (endpoint, Some(below)))
}

pub(super) fn takes(path: &str) -> bool {
    matches!(parts(path).0, "metrics" | "health" | "livez" | "readyz")
}

/// The values that a name has in what stands behind the question mark.
fn values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
}

impl Shared {
    /// Answers a request whose path is one of these.
    pub(super) async fn observed(&self, request: &Request<RequestBody>) -> Response<Body> {
        let (endpoint, below) = parts(request.uri().path());
        if below.is_some() && matches!(endpoint, "health" | "metrics") {
            return not_found();
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return not_allowed("GET, HEAD");
        }
        let query = request.uri().query().unwrap_or("");
        match endpoint {
            "health" => self.health(query).await,
            "livez" => self.checks(LIVE, below, endpoint, query).await,
            "readyz" => self.checks(READY, below, endpoint, query).await,
            _ => match self.metrics.text(&self.handle) {
                Ok(text) => reply(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text),
                Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")),
            },
        }
    }

    async fn health(&self, query: &str) -> Response<Body> {
        let serializable = values(query, "serializable").any(|value| value == "true");
        let excluded: Vec<&str> = values(query, "exclude").collect();
        let reason = self.unhealthy(serializable, &excluded).await;
        self.metrics.count_health(reason.is_none());
        let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let healthy = if reason.is_none() { "true" } else { "false" };
        let body = json!({ "health": healthy, "reason": reason.unwrap_or_default() });
        reply(status, JSON, body.to_string())
    }

    async fn unhealthy(&self, serializable: bool, excluded: &[&str]) -> Option<String> {
        let alarms = keys::alarms(&self.handle.store().read());
        for (_, alarm) in alarms {
            let name = if alarm == ALARM_NO_SPACE { "NOSPACE" } else { "CORRUPT" };
            if !excluded.contains(&name) {
                return Some(format!("ALARM {name}"));
            }
        }
        let status = self.handle.status();
        if let Some(reason) = status.failed {
            return Some(format!("RANGE ERROR:{reason}"));
        }
        if !serializable {
            if status.leader.is_none() {
                return Some("RAFT NO LEADER".to_owned());
            }
            if let Err(error) = self.handle.read_index().await {
                return Some(format!("RANGE ERROR:{error}"));
            }
        }
        None
    }

    async fn run_check(&self, check: Check) -> Result<(), String> {
        let status = self.handle.status();
        match check {
            Check::DataCorruption => {
                let alarms = keys::alarms(&self.handle.store().read());
                if alarms.iter().any(|(_, alarm)| *alarm == ALARM_CORRUPT) {
                    return Err("alarm activated: CORRUPT".to_owned());
                }
                Ok(())
            }
            Check::SerializableRead => status.failed.map_or(Ok(()), Err),
            Check::LinearizableRead => {
                self.handle.read_index().await.map(|_| ()).map_err(|error| error.to_string())
            }
            Check::NonLearner if status.is_learner => Err("not supported for learner".to_owned()),
            Check::NonLearner => Ok(()),
        }
    }

    async fn checks(&self, all: &[Check], one: Option<&str>, endpoint: &str, query: &str) -> Response<Body> {
        let excluded: Vec<&str> = values(query, "exclude").collect();
        let chosen: Vec<Check> = match one {
            None | Some("") => {
                all.iter().copied().filter(|check| !excluded.contains(&check.name())).collect()
            }
            Some(name) => match all.iter().find(|check| check.name() == name) {
                Some(check) => vec![*check],
                None => return not_found(),
            },
        };
        let (mut text, mut failed) = (String::new(), false);
        for check in chosen {
            let name = check.name();
            let outcome = self.run_check(check).await;
            self.metrics.requests.checked(endpoint, name, outcome.is_ok());
            match outcome {
                Ok(()) => text += &format!("[+]{name} ok\n"),
                Err(reason) => {
                    failed = true;
                    text += &format!("[-]{name} failed: {reason}\n");
                }
            }
        }
        if failed {
            return reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
        }
        if values(query, "verbose").next().is_some() {
            return reply(StatusCode::OK, TEXT, format!("{text}ok\n"));
        }
        reply(StatusCode::OK, TEXT, "ok\n")
    }
}
