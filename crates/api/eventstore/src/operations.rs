//! What operators ask of a node: services Operations and Monitoring, and the pages `/admin` and `/stats`.
//!
//! Space comes back by itself, indexes need no merging and groups no restart: such calls succeed, since what they ask for is so.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::monitoring::{StatsReq, StatsResp};
use quorate_eventstore_wire::eventstore::operations::scavenge_resp::ScavengeResult;
use quorate_eventstore_wire::eventstore::operations::{ScavengeResp, SetNodePriorityReq, StopScavengeReq};
use quorate_member::process;
use quorate_models::streams::last_position;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, RequestBody, Stopping, TEXT, not_allowed, outgoing, reply};
use quorate_replica::membership::MembershipRequest;
use serde_json::{Value, json};

use super::access::{ADMINS, Need, OPERATORS};
use super::http::{below, json_page};
use super::nodes::Seen;
use super::reading::QUEUED_BYTES_MAX;
use super::record::id_text;
use super::refused::{Refused, STOPPED, UNIMPLEMENTED};
use super::{Call, Incoming, Shared, only};

pub(super) const SERVICE: &str = "/event_store.client.operations.Operations/";
/// Figures are told again so often at most.
const REFRESH_MIN: Duration = Duration::from_millis(100);
const REFRESH_DEFAULT: Duration = Duration::from_secs(30);
/// What is asked of operators.
pub(super) const OPERATES: [Need; 1] = [Need::Group(OPERATORS)];

/// One value of `/stats` and of the Monitoring service.
struct NodeStatistic {
    group: &'static str,
    name: &'static str,
    value: Value,
}

/// What was asked of this node.
#[derive(Default)]
pub(super) struct Operations {
    /// The scavenge that was asked for last, by the id that it was told.
    scavenge: Mutex<Option<String>>,
}

fn scavenge(id: String, result: ScavengeResult) -> ScavengeResp {
    ScavengeResp { scavenge_id: id, scavenge_result: result.into() }
}

impl Shared {
    fn last_scavenge(&self) -> std::sync::MutexGuard<'_, Option<String>> {
        self.operations.scavenge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_scavenge(&self) -> ScavengeResp {
        let id = id_text(&quorate_tls::random().to_be_bytes());
        *self.last_scavenge() = Some(id.clone());
        scavenge(id, ScavengeResult::Started)
    }

    fn stop_scavenge(&self, id: &str) -> Result<ScavengeResp, Refused> {
        match self.last_scavenge().take_if(|last| last == id) {
            Some(id) => Ok(scavenge(id, ScavengeResult::Stopped)),
            None => Err(Refused::told(
                "scavenge-not-found",
                Code::NotFound,
                format!("Scavenge '{id}' is not found."),
            )
            .and("scavenge-id", id)),
        }
    }

    /// Takes a node out of the cluster for good. It is named by its `instanceId`, or by where clients reach it.
    async fn remove_node(&self, named: &str) -> Result<(), Refused> {
        self.fresh().await?;
        let is_named = |node: &Seen| {
            named == id_text(&node.instance())
                || named == format!("{}:{}", node.clients.host, node.clients.port)
        };
        let Some(Seen { id, .. }) = self.nodes().into_iter().find(is_named) else {
            let message = format!("there is no node {named:?}: /gossip has the instanceId of each");
            return Err(grpc::Status::with(Code::NotFound, message).into());
        };
        self.handle.change_membership(MembershipRequest::Remove { id }).await?;
        Ok(())
    }

    fn shut_down(&self) {
        tracing::info!("an operator asks the node to stop");
        self.config.stop.notify_one();
    }

    /// By the names that clients know.
    fn figures(&self) -> Vec<NodeStatistic> {
        let status = self.handle.status();
        let position = last_position(&self.handle.store().read());
        let memory = process::memory();
        let threads =
            process::read("/proc/self/status").and_then(|text| process::number_after(&text, "Threads:"));
        vec![
            NodeStatistic { group: "proc", name: "id", value: std::process::id().into() },
            NodeStatistic { group: "proc", name: "mem", value: memory.resident_bytes.into() },
            NodeStatistic {
                group: "proc",
                name: "threadsCount",
                value: (threads.unwrap_or(0.0) as u64).into(),
            },
            NodeStatistic { group: "es", name: "lastPosition", value: position.into() },
            NodeStatistic { group: "es", name: "term", value: status.term.0.into() },
            NodeStatistic { group: "es", name: "isLeader", value: status.is_leader.into() },
            NodeStatistic { group: "es", name: "committed", value: status.committed.0.into() },
            NodeStatistic { group: "es", name: "applied", value: status.applied.0.into() },
            NodeStatistic { group: "es", name: "nodes", value: self.handle.members().len().into() },
        ]
    }
}

impl Call {
    pub(super) async fn operations_call(
        &self,
        method: &str,
        messages: &mut Incoming,
    ) -> Result<Bytes, Refused> {
        self.allow(&OPERATES).await?;
        match method {
            "StartScavenge" => return Ok(grpc::framed(&self.start_scavenge())),
            "StopScavenge" => {
                let wanted = only::<StopScavengeReq>(messages).await?.options.unwrap_or_default();
                return Ok(grpc::framed(&self.stop_scavenge(&wanted.scavenge_id)?));
            }
            "ResignNode" => self.resign().await?,
            "SetNodePriority" => {
                self.set_priority(only::<SetNodePriorityReq>(messages).await?.priority).await?
            }
            "Shutdown" => self.shut_down(),
            "MergeIndexes" | "RestartPersistentSubscriptions" => {}
            _ => return Err(UNIMPLEMENTED.into()),
        }
        Ok(grpc::framed(&Empty {}))
    }

    /// Figures, again and again until the client leaves.
    pub(super) async fn stats(self, mut messages: Incoming, stopping: Stopping) -> Response<Body> {
        let request = match only::<StatsReq>(&mut messages).await {
            Ok(request) => request,
            Err(status) => return grpc::response_status(&status),
        };
        let refresh = match request.refresh_time_period_in_ms {
            0 => REFRESH_DEFAULT,
            millis => Duration::from_millis(millis).max(REFRESH_MIN),
        };
        if let Err(refused) = self.allow(&OPERATES).await {
            return refused.response();
        }
        let (outgoing, body) = outgoing();
        tokio::spawn(async move {
            let telling = async {
                loop {
                    let figures = self.figures().into_iter().map(|NodeStatistic { group, name, value }| {
                        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                        (format!("{group}-{name}"), text)
                    });
                    let stats: HashMap<String, String> = figures.collect();
                    outgoing.push(grpc::framed(&StatsResp { stats }));
                    outgoing.below(QUEUED_BYTES_MAX).await;
                    tokio::time::sleep(refresh).await;
                }
            };
            tokio::select! {
                () = telling => {}
                () = stopping.begun() => outgoing.finish(grpc::trailers(&STOPPED)),
                () = outgoing.gone() => {}
            }
        });
        grpc::response(body)
    }

    /// `/stats`, or a part of it by the names that lead there.
    pub(super) async fn stats_page(&self, path: &str) -> Result<Response<Body>, Refused> {
        self.allow(&OPERATES).await?;
        let mut page = json!({});
        for NodeStatistic { group, name, value } in self.figures() {
            page[group][name] = value;
        }
        let part = below(path).iter().try_fold(&page, |page, name| page.get(name));
        Ok(part.map_or_else(|| reply(StatusCode::NOT_FOUND, TEXT, "/stats has no such part\n"), json_page))
    }

    /// `/admin` and what is below it.
    pub(super) async fn admin_page(&self, request: &Request<RequestBody>) -> Result<Response<Body>, Refused> {
        self.allow(&OPERATES).await?;
        let parts = below(request.uri().path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        match (request.method(), &parts[..]) {
            (&Method::POST, ["scavenge"]) => {
                let ScavengeResp { scavenge_id, .. } = self.start_scavenge();
                return Ok(json_page(&json!({ "scavengeId": scavenge_id })));
            }
            (&Method::DELETE, ["scavenge", id]) => {
                let ScavengeResp { scavenge_id, .. } = self.stop_scavenge(id)?;
                return Ok(json_page(&json!({ "scavengeId": scavenge_id })));
            }
            (&Method::POST, ["node", "priority", priority]) => match priority.parse() {
                Ok(priority) => self.set_priority(priority).await?,
                Err(_) => return Err(Refused::invalid(format!("the priority {priority:?} is no number"))),
            },
            (&Method::POST, ["node", "resign"]) => self.resign().await?,
            (&Method::DELETE, ["node", named]) => {
                self.allow(&[Need::Group(ADMINS)]).await?;
                self.remove_node(named).await?;
            }
            (&Method::POST, ["shutdown"]) => self.shut_down(),
            // Certificates are read again as they change.
            (&Method::POST, ["mergeindexes" | "reloadconfig"]) => {}
            (&Method::POST, _) => return Ok(reply(StatusCode::NOT_FOUND, TEXT, "Not Found\n")),
            _ => return Ok(not_allowed("POST, DELETE")),
        }
        Ok(reply(StatusCode::OK, TEXT, ""))
    }
}
