//! The monitoring endpoints: health checks and metrics. They can be served on a separate port that exposes
//! nothing else.

use std::sync::Arc;

use ::http::{Method, Request, Response, StatusCode};
use quorate_admin::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE, local_alarms};
use quorate_models::keys;
use quorate_net::listener::{
    Api, ApiHandler, Body, CrossSiteAccess, JSON, RequestBody, ResponseFuture, ShutdownSignal, TEXT,
    into_head_response, not_allowed, not_found, reply,
};
use serde_json::json;

use super::{Etcd3Api, Etcd3State};

/// The reason of a check that cannot read the alarms.
const TABLES_LOCKED: &str = "cannot read the alarms: the lock on the tables is not being released";
/// The checks of `/livez`, in the order in which they are reported.
const LIVENESS_CHECKS: &[HealthCheck] = &[HealthCheck::SerializableRead];
/// The checks of `/readyz`, in the order in which they are reported.
const READINESS_CHECKS: &[HealthCheck] = &[
    HealthCheck::DataCorruption,
    HealthCheck::SerializableRead,
    HealthCheck::LinearizableRead,
    HealthCheck::NonLearner,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl HealthCheck {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }
}

/// The health and metrics endpoints of an [`Etcd3Api`].
#[derive(Clone)]
pub struct MonitoringApi(Arc<Etcd3State>);

impl Etcd3Api {
    /// Returns a separate API with only the health and metrics endpoints.
    #[must_use]
    pub fn monitoring_api(&self) -> MonitoringApi {
        MonitoringApi(Arc::clone(&self.shared))
    }
}

impl Api for MonitoringApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for MonitoringApi {
    fn handles_path(&self, path: &str) -> bool {
        is_monitoring_path(path)
    }

    fn cross_site_access(&self, _: &str, _: Option<&str>) -> CrossSiteAccess {
        CrossSiteAccess::SafeMethods
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let state = Arc::clone(&self.0);
        Box::pin(async move {
            let response = state.serve_monitoring(&request).await;
            if request.method() == Method::HEAD { into_head_response(response) } else { response }
        })
    }
}

/// Splits a path into its first segment and the rest.
fn split_path(path: &str) -> (&str, Option<&str>) {
    let path = path.strip_prefix('/').unwrap_or(path);
    path.split_once('/').map_or((path, None), |(endpoint, subpath)| (endpoint, Some(subpath)))
}

pub(super) fn is_monitoring_path(path: &str) -> bool {
    matches!(split_path(path).0, "metrics" | "health" | "livez" | "readyz")
}

/// Returns all values of a parameter in a query string.
fn query_values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
}

impl Etcd3State {
    /// Handles a request for a monitoring endpoint.
    pub(super) async fn serve_monitoring(&self, request: &Request<RequestBody>) -> Response<Body> {
        let (endpoint, subpath) = split_path(request.uri().path());
        if subpath.is_some() && matches!(endpoint, "health" | "metrics") {
            return not_found();
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return not_allowed("GET, HEAD");
        }
        let query = request.uri().query().unwrap_or("");
        match endpoint {
            "health" => self.serve_health(query).await,
            "livez" => self.run_checks(LIVENESS_CHECKS, subpath, endpoint, query).await,
            "readyz" => self.run_checks(READINESS_CHECKS, subpath, endpoint, query).await,
            _ => match self.metrics.encode_text(&self.handle).await {
                Ok(text) => reply(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text),
                Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")),
            },
        }
    }

    async fn serve_health(&self, query: &str) -> Response<Body> {
        let serializable = query_values(query, "serializable").any(|value| value == "true");
        let excluded: Vec<&str> = query_values(query, "exclude").collect();
        let reason = self.unhealthy_reason(serializable, &excluded).await;
        self.metrics.record_health(reason.is_none());
        let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let healthy = if reason.is_none() { "true" } else { "false" };
        let body = json!({ "health": healthy, "reason": reason.unwrap_or_default() });
        reply(status, JSON, body.to_string())
    }

    async fn unhealthy_reason(&self, serializable: bool, excluded: &[&str]) -> Option<String> {
        // Liveness probes use the serializable check. As in `/livez`, a stall must not get the member killed.
        if !serializable && let Err(stall) = self.handle.check_progress() {
            return Some(stall.to_string());
        }
        let alarms = self.handle.try_read_tables(keys::alarms).await;
        if !serializable && alarms.is_none() {
            return Some(TABLES_LOCKED.to_owned());
        }
        for (_, alarm) in alarms.unwrap_or_default() {
            let name = if alarm == ALARM_NO_SPACE { "NOSPACE" } else { "CORRUPT" };
            if !excluded.contains(&name) {
                return Some(format!("ALARM {name}"));
            }
        }
        let status = self.handle.status();
        // A restart would clear none of these alarms.
        if !serializable
            && let Some(alarm) = local_alarms(&status).find(|alarm| !excluded.contains(&alarm.name))
        {
            return Some(format!("ALARM {}", alarm.name));
        }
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

    async fn run_check(&self, check: HealthCheck) -> Result<(), String> {
        let status = self.handle.status();
        // These checks could block during a stall. Liveness is unaffected, as a stall may end by itself.
        if matches!(check, HealthCheck::DataCorruption | HealthCheck::LinearizableRead) {
            self.handle.check_progress().map_err(|stall| stall.to_string())?;
        }
        match check {
            HealthCheck::DataCorruption => {
                let alarms = self.handle.try_read_tables(keys::alarms).await.ok_or(TABLES_LOCKED)?;
                if alarms.iter().any(|(_, alarm)| *alarm == ALARM_CORRUPT) {
                    return Err("alarm activated: CORRUPT".to_owned());
                }
                Ok(())
            }
            HealthCheck::SerializableRead => status.failed.map_or(Ok(()), Err),
            HealthCheck::LinearizableRead => {
                if let Some(entry) = status.paused {
                    return Err(entry.to_string());
                }
                self.handle.read_index().await.map(|_| ()).map_err(|error| error.to_string())
            }
            HealthCheck::NonLearner if status.is_learner => Err("not supported for learner".to_owned()),
            HealthCheck::NonLearner => Ok(()),
        }
    }

    async fn run_checks(
        &self,
        checks: &[HealthCheck],
        check_name: Option<&str>,
        endpoint: &str,
        query: &str,
    ) -> Response<Body> {
        let excluded: Vec<&str> = query_values(query, "exclude").collect();
        let selected: Vec<HealthCheck> = match check_name {
            None | Some("") => {
                checks.iter().copied().filter(|check| !excluded.contains(&check.name())).collect()
            }
            Some(name) => match checks.iter().find(|check| check.name() == name) {
                Some(check) => vec![*check],
                None => return not_found(),
            },
        };
        let (mut text, mut failed) = (String::new(), false);
        for check in selected {
            let name = check.name();
            let result = self.run_check(check).await;
            self.metrics.requests.record_health_check(endpoint, name, result.is_ok());
            match result {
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
        if query_values(query, "verbose").next().is_some() {
            return reply(StatusCode::OK, TEXT, format!("{text}ok\n"));
        }
        reply(StatusCode::OK, TEXT, "ok\n")
    }
}
