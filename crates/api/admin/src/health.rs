//! The quorum check, and `/livez`, `/readyz` and `/metrics` for ports whose own API lacks them.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use prometheus::TextEncoder;
use quorate_admin_wire::{AdminError, ErrorCode};
use quorate_member::MemberHandle;
use quorate_models::keys;
use quorate_net::listener::{
    Api, ApiHandler, Body, RequestBody, ResponseFuture, ShutdownSignal, TEXT, into_head_response,
    not_allowed, reply,
};
use quorate_replica::RequestError;

use crate::alarms::ALARM_CORRUPT;
use crate::error::{request_error, tables_locked};
use crate::overview::summary_metrics;
use crate::process_metrics::ProcessMetrics;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that a majority of the voters follows a leader, and waits until this member has caught up with it.
///
/// Unlike a read, it fails as soon as no leader is known, instead of waiting for an election.
///
/// # Errors
/// [`ErrorCode::NoQuorum`], or another code if this member is stalled, paused or stopping.
pub async fn confirm_quorum(handle: &MemberHandle) -> Result<(), AdminError> {
    handle.check_progress().map_err(|stall| ErrorCode::Unavailable.error(stall.to_string()))?;
    let leader_lost = async {
        while handle.status().leader.is_some() {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        result = handle.read_index() => result.map(drop),
        () = leader_lost => Err(RequestError::NoLeader),
    };
    result.map_err(|error| match error {
        RequestError::NoLeader | RequestError::LeaderChanged | RequestError::TimedOut => no_quorum(handle),
        RequestError::Stopped { .. } => ErrorCode::Unavailable.error(error.to_string()),
        error => request_error(error),
    })
}

fn no_quorum(handle: &MemberHandle) -> AdminError {
    let members = handle.members();
    let voters = || members.iter().filter(|member| !member.is_learner);
    let (total, reached) = (voters().count(), voters().filter(|voter| handle.is_connected(voter.id)).count());
    let needed = total / 2 + 1;
    ErrorCode::NoQuorum.error(if reached < needed {
        format!("no quorum: this member reaches {reached} of {total} voters and needs {needed}; start those that are down")
    } else {
        "no quorum: no leader is confirmed; an election may be in progress, or members may be frozen".to_owned()
    })
}

/// The API of a port that serves only `/livez`, `/readyz` and `/metrics`.
#[derive(Clone)]
pub struct HealthApi(pub MemberHandle);

impl Api for HealthApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for HealthApi {
    fn handles_path(&self, path: &str) -> bool {
        matches!(path, "/livez" | "/readyz" | "/metrics")
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let (handle, (head, _)) = (self.0.clone(), request.into_parts());
        Box::pin(async move {
            let response = match head.uri.path() {
                _ if !matches!(head.method, Method::GET | Method::HEAD) => not_allowed("GET, HEAD"),
                "/livez" => liveness(&handle),
                "/readyz" => readiness(&handle).await,
                _ => metrics(&handle).await,
            };
            if head.method == Method::HEAD { into_head_response(response) } else { response }
        })
    }
}

fn check_response(result: Result<(), String>) -> Response<Body> {
    match result {
        Ok(()) => reply(StatusCode::OK, TEXT, "ok\n"),
        Err(reason) => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{reason}\n")),
    }
}

/// Fails only if a restart would help. A lost quorum or a stall may end by itself.
pub(crate) fn liveness(handle: &MemberHandle) -> Response<Body> {
    check_response(handle.status().failed.map_or(Ok(()), Err))
}

/// Succeeds if the member can serve linearizable reads. Unlike an etcd learner, a learner of the other
/// protocols serves clients.
pub(crate) async fn readiness(handle: &MemberHandle) -> Response<Body> {
    let check = async {
        if let Some(entry) = handle.status().paused {
            return Err(entry.to_string());
        }
        confirm_quorum(handle).await.map_err(|error| error.message)?;
        let alarms = handle.try_read_tables(keys::alarms).await.ok_or_else(|| tables_locked().message)?;
        if alarms.iter().any(|(_, alarm)| *alarm == ALARM_CORRUPT) {
            return Err("alarm activated: CORRUPT".to_owned());
        }
        Ok(())
    };
    check_response(check.await)
}

pub(crate) async fn metrics(handle: &MemberHandle) -> Response<Body> {
    let registry = summary_metrics(handle).await;
    ProcessMetrics::new(&registry).refresh();
    let summary = TextEncoder::new().encode_to_string(&registry.gather()).unwrap_or_default();
    reply(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", handle.metrics().text() + &summary)
}
