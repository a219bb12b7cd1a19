//! Operator requests: the `Operations` and `Monitoring` services, and the `/admin` and `/stats` pages.
//!
//! Indexes need no merging, and persistent subscriptions need no restart. Requests for these succeed without
//! doing anything, since the state that they ask for already holds.

use std::collections::HashMap;
use std::time::Duration;

use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::monitoring::{StatsReq, StatsResp};
use quorate_eventstore_wire::eventstore::operations::{SetNodePriorityReq, StopScavengeReq};
use quorate_member::process;
use quorate_models::streams::last_position;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, RequestBody, ShutdownSignal, TEXT, body_channel, not_allowed, reply};
use quorate_replica::membership::MembershipRequest;
use serde_json::{Value, json};

use super::access::{ADMINS, OPERATORS, Requirement};
use super::error::{EventStoreError, STOPPED, UNIMPLEMENTED};
use super::http::{json_page, segments_after_first};
use super::nodes::NodeInfo;
use super::record::id_text;
use super::response_budget::QUEUED_BYTES_MAX;
use super::{CallContext, EventStoreState, RequestMessages, read_unary};

pub(super) const SERVICE: &str = "/event_store.client.operations.Operations/";
/// The minimum interval between statistics updates.
const REFRESH_MIN: Duration = Duration::from_millis(100);
const REFRESH_DEFAULT: Duration = Duration::from_secs(30);
/// The requirement for operator requests.
pub(super) const OPERATOR_REQUIREMENTS: [Requirement; 1] = [Requirement::Group(OPERATORS)];

/// One value of `/stats` and of the Monitoring service.
struct NodeStatistic {
    group: &'static str,
    name: &'static str,
    value: Value,
}

impl EventStoreState {
    /// Permanently removes a node from the cluster. It is identified by its `instanceId` or its client
    /// address.
    async fn remove_node(&self, node_name: &str, user: Option<&str>) -> Result<(), EventStoreError> {
        self.read_index().await?;
        let is_named = |node: &NodeInfo| {
            node_name == id_text(&node.instance_id())
                || node_name == format!("{}:{}", node.clients.host, node.clients.port)
        };
        let Some(NodeInfo { id, .. }) = self.nodes().into_iter().find(is_named) else {
            let message =
                format!("node {node_name:?} does not exist; /gossip lists the instanceId of each node");
            return Err(grpc::Status::with(Code::NotFound, message).into());
        };
        quorate_admin::audit::change_membership(
            &self.handle,
            "eventstore",
            user,
            MembershipRequest::Remove { id },
        )
        .await?;
        Ok(())
    }

    fn shut_down(&self) {
        tracing::info!("shutdown requested by an operator");
        self.config.stop.notify_one();
    }

    /// Returns the node's statistics, under the names that clients expect.
    fn statistics(&self) -> Vec<NodeStatistic> {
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

impl CallContext {
    pub(super) async fn operations_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        match method {
            "StartScavenge" => {
                return Ok(grpc::framed(&self.start_scavenge_call(read_unary(messages).await?).await?));
            }
            "StopScavenge" => {
                let options = read_unary::<StopScavengeReq>(messages).await?.options.unwrap_or_default();
                return Ok(grpc::framed(&self.stop_scavenge(&options.scavenge_id).await?));
            }
            "ResignNode" => self.resign().await?,
            "SetNodePriority" => {
                self.set_priority(read_unary::<SetNodePriorityReq>(messages).await?.priority).await?
            }
            "Shutdown" => self.shut_down(),
            "MergeIndexes" | "RestartPersistentSubscriptions" => {}
            _ => return Err(UNIMPLEMENTED.into()),
        }
        Ok(grpc::framed(&Empty {}))
    }

    /// Streams statistics periodically until the client disconnects.
    pub(super) async fn stats(
        self,
        mut messages: RequestMessages,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        let request = match read_unary::<StatsReq>(&mut messages).await {
            Ok(request) => request,
            Err(status) => return grpc::response_status(&status),
        };
        let refresh = match request.refresh_time_period_in_ms {
            0 => REFRESH_DEFAULT,
            millis => Duration::from_millis(millis).max(REFRESH_MIN),
        };
        if let Err(error) = self.authorize(&OPERATOR_REQUIREMENTS).await {
            return error.response();
        }
        let (outgoing, body) = body_channel();
        tokio::spawn(async move {
            let reporting = async {
                loop {
                    let entries =
                        self.statistics().into_iter().map(|NodeStatistic { group, name, value }| {
                            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                            (format!("{group}-{name}"), text)
                        });
                    let stats: HashMap<String, String> = entries.collect();
                    outgoing.push(grpc::framed(&StatsResp { stats }));
                    outgoing.wait_until_below(QUEUED_BYTES_MAX).await;
                    tokio::time::sleep(refresh).await;
                }
            };
            tokio::select! {
                () = reporting => {}
                () = stopping.wait() => outgoing.finish(grpc::trailers(&STOPPED)),
                () = outgoing.disconnected() => {}
            }
        });
        grpc::response(body)
    }

    /// Serves `/stats`, or the part of it that the rest of the path selects.
    pub(super) async fn stats_page(&self, path: &str) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let mut page = json!({});
        for NodeStatistic { group, name, value } in self.statistics() {
            page[group][name] = value;
        }
        let part = segments_after_first(path).iter().try_fold(&page, |page, name| page.get(name));
        Ok(part.map_or_else(|| reply(StatusCode::NOT_FOUND, TEXT, "no such section in /stats\n"), json_page))
    }

    /// Serves `/admin` and its subpaths.
    pub(super) async fn admin_page(
        &self,
        request: &Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let parts = segments_after_first(request.uri().path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        match (request.method(), &parts[..]) {
            (method, ["scavenge", rest @ ..]) => {
                return self.scavenge_page(method, rest, request.uri().query().unwrap_or_default()).await;
            }
            (&Method::POST, ["node", "priority", priority]) => match priority.parse() {
                Ok(priority) => self.set_priority(priority).await?,
                Err(_) => {
                    return Err(EventStoreError::invalid(format!(
                        "the priority {priority:?} is not a number"
                    )));
                }
            },
            (&Method::POST, ["node", "resign"]) => self.resign().await?,
            (&Method::DELETE, ["node", node_name]) => {
                self.authorize(&[Requirement::Group(ADMINS)]).await?;
                self.remove_node(node_name, self.caller.name.as_deref()).await?;
            }
            (&Method::POST, ["shutdown"]) => self.shut_down(),
            // Nothing needs reloading, because certificates are reread automatically when they change.
            (&Method::POST, ["mergeindexes" | "reloadconfig"]) => {}
            (&Method::POST, _) => return Ok(reply(StatusCode::NOT_FOUND, TEXT, "Not Found\n")),
            _ => return Ok(not_allowed("POST, DELETE")),
        }
        Ok(reply(StatusCode::OK, TEXT, ""))
    }
}
