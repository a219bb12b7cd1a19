//! Scavenges, which remove unreadable events and erase them from the files of all nodes.
//!
//! A scavenge belongs to the cluster, and its state is replicated ([`ScavengeState`]). This module serves the
//! requests to start, stop and inspect one, `driver` carries it out, and `history` writes the `$scavenges`
//! streams. `docs/decisions/0064-scavenges.md` explains the design.
//!
//! Invariant: a scavenge is reported as successful only after every node has reported its erasure.

mod driver;
mod history;

use std::time::Duration;

use ::http::{Method, Response, StatusCode};
use quorate_eventstore_wire::eventstore::operations::scavenge_resp::ScavengeResult as WireResult;
use quorate_eventstore_wire::eventstore::operations::{ScavengeResp, StartScavengeReq};
use quorate_member::MemberErasure;
use quorate_models::streams::{
    Command, RunningScavenge, SCAVENGE_NODE_BYTES_MAX, ScavengeCommand, ScavengeId, ScavengeOutcome,
    ScavengePhase, ScavengeRequest, ScavengeResult, ScavengeScope, ScavengeState, StreamsResult,
    scavenge_state,
};
use quorate_net::grpc::Code;
use quorate_net::listener::{Body, TEXT, not_allowed, reply};
use quorate_replica::Member;
use serde_json::{Value, json};

use super::error::{EventStoreError, TOO_BUSY};
use super::http::{json_page, query_parameter};
use super::operations::OPERATOR_REQUIREMENTS;
use super::record::id_text;
use super::{CallContext, EventStoreState};

/// The maximum number of attempts to start a scavenge while others start and end.
const ATTEMPTS_MAX: usize = 8;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The configuration of scavenges. The leader's applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScavengeConfig {
    /// How long deleted, truncated and expired events stay in `$all`, and can be restored, before they are
    /// scavenged automatically. With `None`, they stay until an operator starts a scavenge.
    pub grace_period: Option<Duration>,
    /// The maximum age of the events in the `$scavenges` streams.
    pub history_max_age: Duration,
}

impl Default for ScavengeConfig {
    fn default() -> Self {
        Self { grace_period: Some(7 * DAY), history_max_age: 30 * DAY }
    }
}

/// The options of a request to start a scavenge that affect it here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StartOptions {
    scope: ScavengeScope,
    throttle_percent: u8,
}

impl StartOptions {
    const DEFAULT: Self = Self { scope: ScavengeScope::All, throttle_percent: 100 };

    /// Parses the query of `POST /admin/scavenge`. The options that only tune or shorten a scavenge of chunk
    /// files are validated, and the scavenge is complete regardless.
    fn parse(query: &str) -> Result<Self, EventStoreError> {
        let number = |name: &str, range: std::ops::RangeInclusive<i64>| {
            let Some(text) = query_parameter(query, name) else { return Ok(None) };
            text.parse().ok().filter(|number| range.contains(number)).map(Some).ok_or_else(|| {
                let (low, high) = range.into_inner();
                EventStoreError::invalid(format!(
                    "{name} must be an integer from {low} to {high}, not {text:?}"
                ))
            })
        };
        let highest = i64::from(i32::MAX);
        number("startFromChunk", 0..=highest)?;
        number("threads", 1..=highest)?;
        number("threshold", i32::MIN.into()..=highest)?;
        let throttle_percent = number("throttlePercent", 1..=100)?.map_or(100, |percent| percent as u8);
        let scope = match query_parameter(query, "syncOnly").map(str::to_ascii_lowercase).as_deref() {
            None | Some("false") => ScavengeScope::All,
            Some("true") => ScavengeScope::Nothing,
            Some(other) => {
                return Err(EventStoreError::invalid(format!(
                    "syncOnly must be true or false, not {other:?}"
                )));
            }
        };
        Ok(Self { scope, throttle_percent })
    }
}

fn response(id: &ScavengeId, result: WireResult) -> ScavengeResp {
    ScavengeResp { scavenge_id: id_text(id), scavenge_result: result.into() }
}

fn result_name(outcome: ScavengeOutcome) -> &'static str {
    match outcome {
        ScavengeOutcome::Completed => "Success",
        ScavengeOutcome::Stopped => "Stopped",
        ScavengeOutcome::BlockedByImport => "Errored",
    }
}

fn error_of(outcome: ScavengeOutcome) -> Option<&'static str> {
    (outcome == ScavengeOutcome::BlockedByImport).then_some(
        "an import of events is in progress; finish `quorate migrate eventstore` and scavenge again",
    )
}

fn identify(id: &ScavengeId) -> Value {
    let id = id_text(id);
    json!({ "scavengeId": id, "scavengeLink": format!("/admin/scavenge/{id}") })
}

impl EventStoreState {
    fn scavenge_state(&self) -> ScavengeState {
        scavenge_state(&self.handle.store().read())
    }

    /// Returns the client address of a member, or its ID if it has not published one.
    fn endpoint_of(&self, member: &Member) -> String {
        let node = self.nodes().into_iter().find(|node| node.id == member.id);
        node.map_or_else(
            || member.id.to_string(),
            |node| format!("{}:{}", node.clients.host, node.clients.port),
        )
    }

    /// Returns the members that have yet to erase what a running scavenge removes.
    fn pending_members(&self, running: &RunningScavenge) -> Vec<Member> {
        let number = if let ScavengePhase::Erasing { erasure } = running.phase { erasure } else { u64::MAX };
        let is_pending = |erasure: &MemberErasure| erasure.reported < number;
        self.handle.erasure_reports().into_iter().filter(is_pending).map(|erasure| erasure.member).collect()
    }

    /// Returns whether a scavenge only waits for nodes that are down. It then does not prevent the next one.
    fn awaits_absent_nodes(&self, running: &RunningScavenge) -> bool {
        let pending = self.pending_members(running);
        !pending.is_empty() && !pending.iter().any(|member| self.handle.is_connected(member.id))
    }

    /// Returns the command that starts the scavenge `id` in place of `running`.
    fn start_command(
        &self,
        id: ScavengeId,
        options: StartOptions,
        running: Option<&RunningScavenge>,
    ) -> ScavengeCommand {
        let requester = self.handle.identity().member;
        let local = self.handle.members().iter().find(|member| member.id == requester).cloned();
        let endpoint = local.map(|member| self.endpoint_of(&member));
        let node = endpoint
            .filter(|node| node.len() <= SCAVENGE_NODE_BYTES_MAX)
            .unwrap_or_else(|| requester.to_string());
        let StartOptions { scope, throttle_percent } = options;
        ScavengeCommand::Start {
            running: running.map(|running| running.request.id),
            request: ScavengeRequest { id, node, scope, throttle_percent },
            requester: requester.0,
        }
    }

    fn describe_running(&self, running: &RunningScavenge) -> Value {
        let mut page = identify(&running.request.id);
        let is_erasing = matches!(running.phase, ScavengePhase::Erasing { .. });
        page["phase"] = if is_erasing { "Erasing" } else { "Removing" }.into();
        page["eventsRemoved"] = running.removed_events.into();
        page["pendingNodes"] =
            self.pending_members(running).iter().map(|member| self.endpoint_of(member)).collect();
        page
    }

    /// Builds `/admin/scavenge/current`.
    fn current_scavenge_page(&self) -> Value {
        match self.scavenge_state().running.filter(RunningScavenge::is_reported) {
            Some(running) => self.describe_running(&running),
            None => json!({ "scavengeId": "", "scavengeLink": "" }),
        }
    }

    /// Builds `/admin/scavenge/last`.
    fn last_scavenge_page(&self) -> Value {
        let ScavengeState { running, last, .. } = self.scavenge_state();
        let (mut page, result) = match (running.filter(RunningScavenge::is_reported), last) {
            (Some(running), _) => (self.describe_running(&running), "InProgress"),
            (None, Some(ended)) => {
                let mut page = identify(&ended.request.id);
                page["eventsRemoved"] = ended.removed_events.into();
                if let Some(error) = error_of(ended.outcome) {
                    page["error"] = error.into();
                }
                (page, result_name(ended.outcome))
            }
            (None, None) => (json!({ "scavengeId": id_text(&[0; 16]), "scavengeLink": "" }), "Unknown"),
        };
        page["scavengeResult"] = result.into();
        page
    }
}

impl CallContext {
    /// Proposes a command on behalf of the caller, and returns whether it had an effect.
    async fn propose_scavenge(&self, command: ScavengeCommand) -> Result<bool, EventStoreError> {
        let result = self.propose(&OPERATOR_REQUIREMENTS, &Command::Scavenge(command)).await?;
        Ok(matches!(result, StreamsResult::Scavenge(ScavengeResult::Applied { .. })))
    }

    async fn start_scavenge(&self, options: StartOptions) -> Result<ScavengeResp, EventStoreError> {
        for _ in 0..ATTEMPTS_MAX {
            self.read_index().await?;
            // The next scavenge may replace the record of the last one.
            self.try_record_scavenges().await;
            let running = self.scavenge_state().running;
            let shared = running
                .as_ref()
                .filter(|running| !running.is_automatic() && !self.awaits_absent_nodes(running));
            let id = match shared {
                Some(shared) if shared.requesters.contains(&self.handle.identity().member.0) => {
                    return Ok(response(&shared.request.id, WireResult::InProgress));
                }
                // Scripts for Event Store start a scavenge on each node. Here they share one.
                Some(shared) => shared.request.id,
                None => quorate_tls::random().to_be_bytes(),
            };
            if self.propose_scavenge(self.start_command(id, options, running.as_ref())).await? {
                tracing::info!(id = id_text(&id), "scavenge requested by an operator");
                self.try_record_scavenges().await;
                self.scavenge_started.notify_one();
                return Ok(response(&id, WireResult::Started));
            }
        }
        Err(TOO_BUSY.into())
    }

    pub(super) async fn start_scavenge_call(
        &self,
        request: StartScavengeReq,
    ) -> Result<ScavengeResp, EventStoreError> {
        if request.options.is_some_and(|options| options.start_from_chunk < 0 || options.thread_count < 0) {
            return Err(EventStoreError::invalid(
                "the first chunk and the thread count must not be negative",
            ));
        }
        self.start_scavenge(StartOptions::DEFAULT).await
    }

    /// Stops the scavenge with this ID, or the running one if it is `current`.
    pub(super) async fn stop_scavenge(&self, id: &str) -> Result<ScavengeResp, EventStoreError> {
        self.read_index().await?;
        let running = self
            .scavenge_state()
            .running
            .filter(RunningScavenge::is_reported)
            .map(|running| running.request.id);
        if let Some(id) =
            running.filter(|running| id == "current" || id.eq_ignore_ascii_case(&id_text(running)))
            && self.propose_scavenge(ScavengeCommand::Stop { id }).await?
        {
            tracing::info!(id = id_text(&id), "scavenge stopped by an operator");
            self.try_record_scavenges().await;
            return Ok(response(&id, WireResult::Stopped));
        }
        let message = format!("Scavenge '{id}' is not found.");
        Err(EventStoreError::with_exception("scavenge-not-found", Code::NotFound, message)
            .with_trailer("scavenge-id", id))
    }

    /// Serves `/admin/scavenge`, followed by the path segments `rest`.
    pub(super) async fn scavenge_page(
        &self,
        method: &Method,
        rest: &[&str],
        query: &str,
    ) -> Result<Response<Body>, EventStoreError> {
        Ok(match (method, rest) {
            (&Method::POST, []) => {
                let started = self.start_scavenge(StartOptions::parse(query)?).await?;
                if started.scavenge_result() == WireResult::InProgress {
                    let message = format!("Scavenge is already running: {}", started.scavenge_id);
                    return Err(EventStoreError::invalid(message));
                }
                json_page(&json!({ "scavengeId": started.scavenge_id }))
            }
            (&Method::DELETE, [id]) => json_page(&self.stop_scavenge(id).await?.scavenge_id.into()),
            (&Method::GET, [page @ ("current" | "last")]) => {
                self.read_index().await?;
                json_page(&if *page == "last" {
                    self.last_scavenge_page()
                } else {
                    self.current_scavenge_page()
                })
            }
            (_, []) => not_allowed("POST"),
            (_, ["current" | "last"]) => not_allowed("GET, DELETE"),
            (_, [_]) => not_allowed("DELETE"),
            _ => reply(StatusCode::NOT_FOUND, TEXT, "Not Found\n"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_validated() {
        let parse = |query| StartOptions::parse(query).ok();
        assert_eq!(
            parse("startFromChunk=3&threads=2&threshold=-1&syncOnly=false"),
            Some(StartOptions::DEFAULT)
        );
        let throttled = StartOptions { scope: ScavengeScope::Nothing, throttle_percent: 5 };
        assert_eq!(parse("throttlePercent=5&syncOnly=True"), Some(throttled));
        for invalid in ["threads=0", "startFromChunk=-1", "throttlePercent=101", "threshold=x", "syncOnly=1"]
        {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
