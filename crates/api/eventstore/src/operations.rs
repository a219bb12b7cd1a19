//! Operator requests: the `Operations` service and the `/admin` pages.
//!
//! Indexes need no merging, and persistent subscriptions need no restart. Requests for these succeed without
//! doing anything, since the state that they ask for already holds.

use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::operations::{SetNodePriorityReq, StopScavengeReq};
use quorate_net::audit::quoted;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, RequestBody, TEXT, not_allowed, reply};
use quorate_replica::membership::MembershipRequest;

use super::access::{ADMINS, OPERATORS, Requirement};
use super::error::{EventStoreError, UNIMPLEMENTED};
use super::http::segments_after_first;
use super::nodes::NodeInfo;
use super::record::id_text;
use super::{CallContext, EventStoreState, RequestMessages, read_unary};

pub(super) const SERVICE: &str = "/event_store.client.operations.Operations/";
/// The requirement for operator requests.
pub(super) const OPERATOR_REQUIREMENTS: [Requirement; 1] = [Requirement::Group(OPERATORS)];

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
}

impl CallContext {
    pub(super) async fn operations_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let record = self.audit_change("operation", quoted(method.as_bytes()));
        super::audit::finish(record, self.run_operation(method, messages).await)
    }

    async fn run_operation(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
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

    /// Serves `/admin` and its subpaths.
    pub(super) async fn admin_page(
        &self,
        request: &Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        if request.method().is_safe() {
            return self.run_admin_request(request).await;
        }
        let object = format!("{} {}", request.method(), quoted(request.uri().path().as_bytes()));
        let record = self.audit_change("operation", object);
        match self.run_admin_request(request).await {
            Ok(page) => {
                record.done_if(page.status().is_success());
                Ok(page)
            }
            failed => super::audit::finish(record, failed),
        }
    }

    async fn run_admin_request(
        &self,
        request: &Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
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
