//! Handlers for requests about the server, the cluster and colonies.

use std::ops::ControlFlow;

use quorate_admin::overview::all_colonies;
use quorate_colonies_wire::objects::{self, Backend, Node, ServerInfo, Statistics};
use quorate_models::jobs::{self, ExecutorState, JobsAction, JobsRejection, ObjectNumber};
use serde_json::json;

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::message::identity;
use super::{ColoniesState, ServerPorts};

pub(super) fn render_colony(colony: &jobs::Colony) -> objects::Colony {
    objects::Colony { colonyid: colony.id.to_string(), name: colony.name.to_string() }
}

impl ColoniesState {
    pub(super) fn version(&self) -> HandlerResult {
        let (version, build_time) = (&self.config.version, &self.config.build_time);
        Ok(ResponsePayload::json(
            &json!({ "buildversion": version, "buildtime": build_time, "msgtype": "versionmsg" }),
        ))
    }

    pub(super) fn server_info(&self) -> HandlerResult {
        let advertised = &self.config.advertised;
        let backend = Backend {
            kind: "http".to_owned(),
            port: advertised.port,
            host: advertised.host.clone(),
            tls: advertised.tls,
            insecure: false,
        };
        let (buildversion, buildtime) = (self.config.version.clone(), self.config.build_time.clone());
        Ok(ResponsePayload::json(&ServerInfo { buildversion, buildtime, backends: vec![backend] }))
    }

    pub(super) async fn require_server_owner(&self, call: &SignedCall) -> Result<(), ColoniesError> {
        self.read_index().await?;
        Ok(jobs::check_server_owner(&self.handle.store().read(), call.signer)?)
    }

    /// Returns the cluster's servers and its leader. Servers that are down are still listed.
    pub(super) async fn cluster(&self, call: &SignedCall) -> HandlerResult {
        // This skips the read index, so that it also works without a quorum.
        jobs::check_server_owner(&self.handle.store().read(), call.signer)?;
        let (members, status) = (self.handle.members(), self.handle.status());
        let nodes: Vec<Node> = members.iter().map(|member| self.node(member)).collect();
        let leader = members.iter().position(|member| Some(member.id) == status.leader);
        let leader = leader.map(|index| nodes[index].clone()).unwrap_or_default();
        Ok(ResponsePayload::json(&objects::Cluster { nodes, leader, applied: status.applied.0 }))
    }

    fn node(&self, member: &quorate_replica::Member) -> Node {
        let configured = self.config.servers.iter().find(|server| server.name == member.name);
        // A member that is not in the configuration was added after this server started.
        let ports = configured.cloned().unwrap_or_else(|| {
            let url = member.peer_urls.first().and_then(|url| url.parse::<http::Uri>().ok());
            let host = url.as_ref().and_then(http::Uri::host).unwrap_or_default().to_owned();
            let api_url = quorate_server::advertised::api_url(&member.client_urls, "colonies");
            let api = api_url.and_then(|url| url.parse::<http::Uri>().ok()?.port_u16()).unwrap_or(0);
            ServerPorts { name: member.name.clone(), host, api, ..ServerPorts::default() }
        });
        let port_of = |urls: &[String]| {
            urls.first()
                .and_then(|url| url.rsplit(':').next()?.trim_end_matches('/').parse().ok())
                .unwrap_or(0)
        };
        Node {
            name: ports.name,
            host: ports.host,
            port: port_of(&member.client_urls),
            peerport: if ports.peer == 0 { port_of(&member.peer_urls) } else { ports.peer },
            relayport: ports.relay,
            apiport: ports.api,
        }
    }

    pub(super) async fn change_server_id(&self, call: &SignedCall) -> HandlerResult {
        let id = call.message.text("serverid");
        if id.is_empty() {
            return Err(ColoniesError::bad_request("Failed to change colony Id, colony Id is empty"));
        }
        let to = identity(id, "Failed to change server Id, new server Id is not 64 characters")?;
        self.propose(call.signer, JobsAction::ChangeServer { to }).await?;
        Ok(ResponsePayload::json(&json!({ "serverid": id, "msgtype": call.kind })))
    }

    pub(super) async fn add_colony(&self, call: &SignedCall) -> HandlerResult {
        let colony: objects::Colony = call
            .message
            .object("colony")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add colony, colony is <nil>"))?;
        let id = identity(&colony.colonyid, "Failed to add colony, invalid colony Id length")?;
        if colony.name.is_empty() {
            return Err(ColoniesError::bad_request("Failed to add colony, colony name is empty"));
        }
        let name = super::message::name("name", &colony.name)?;
        let added = self.propose_object_write(call.signer, JobsAction::AddColony { name, id }).await;
        added.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::bad_request(format!(
                    "A Colony with name <{}> already exists",
                    colony.name
                ))),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::json(&colony))
    }

    pub(super) async fn remove_colony(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        let removed = self.propose(call.signer, JobsAction::RemoveColony { name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => {
                    Some(ColoniesError::bad_request(format!("Colony with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn colonies(&self, call: &SignedCall) -> HandlerResult {
        self.require_server_owner(call).await?;
        let mut colonies = all_colonies(&self.handle.store().read());
        colonies.sort_unstable_by_key(|colony| colony.number);
        Ok(ResponsePayload::json(
            &colonies.iter().map(|colony| render_colony(&colony.value)).collect::<Vec<_>>(),
        ))
    }

    pub(super) async fn colony(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = jobs::check_member(&self.handle.store().read(), &name, call.signer, true)?;
        Ok(ResponsePayload::json(&render_colony(&colony.value)))
    }

    pub(super) async fn change_colony_id(&self, call: &SignedCall) -> HandlerResult {
        let (name, id) = (call.message.name("colonyname")?, call.message.text("colonyid"));
        if id.is_empty() {
            return Err(ColoniesError::bad_request("Failed to change colony Id, colony Id is empty"));
        }
        let to = identity(id, "Failed to change colony Id, new colony Id is not 64 characters")?;
        self.propose_object_write(call.signer, JobsAction::ChangeColony { name: name.clone(), to }).await?;
        Ok(ResponsePayload::json(
            &json!({ "colonyname": name.as_str(), "colonyid": id, "msgtype": call.kind }),
        ))
    }

    pub(super) async fn pause(&self, call: &SignedCall, paused: bool) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.propose_object_write(call.signer, JobsAction::Pause { colony, paused }).await?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn is_paused(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = jobs::check_member(&self.handle.store().read(), &name, call.signer, false)?;
        let kind = "pausestatusreplymsg";
        let json = json!({ "colonyname": name.as_str(), "ispaused": colony.value.paused, "msgtype": kind });
        Ok(ResponsePayload::json(&json).with_default_kind(kind.to_owned()))
    }

    pub(super) async fn statistics(&self, call: &SignedCall) -> HandlerResult {
        self.require_server_owner(call).await?;
        let colonies = all_colonies(&self.handle.store().read());
        let mut totals = Statistics { colonies: colonies.len() as u64, ..Statistics::default() };
        for colony in colonies {
            self.wait_for_removals(colony.number, jobs::RemovedData::Processes).await?;
            self.add_colony_statistics(colony.number, &mut totals).await;
        }
        // Unlike the count for one colony, the total of Colonies leaves these out.
        totals.executors -= totals.unregisteredexecutors;
        Ok(ResponsePayload::json(&totals))
    }

    pub(super) async fn colony_statistics(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &name, true)?;
        self.wait_for_removals(colony, jobs::RemovedData::Processes).await?;
        let mut statistics = Statistics { colonies: 1, ..Statistics::default() };
        self.add_colony_statistics(colony, &mut statistics).await;
        Ok(ResponsePayload::json(&statistics))
    }

    /// Adds a colony's counts to `totals`.
    pub(super) async fn add_colony_statistics(&self, colony: ObjectNumber, totals: &mut Statistics) {
        self.scan(|tables, cursor| {
            jobs::visit_objects::<jobs::Executor>(tables, colony, b"", false, cursor, |executor| {
                totals.executors += 1;
                match executor.value.state {
                    ExecutorState::Approved => totals.activeexecutors += 1,
                    ExecutorState::Unregistered => totals.unregisteredexecutors += 1,
                    ExecutorState::Pending | ExecutorState::Rejected => {}
                }
                ControlFlow::Continue(())
            });
        })
        .await;
        let jobs::ColonyCounts { processes, graphs } = jobs::counts(&self.handle.store().read(), colony);
        let [waiting, running, successful, failed, cancelled] = processes;
        totals.waitingprocesses += waiting;
        totals.runningprocesses += running;
        totals.successfulprocesses += successful;
        totals.failedprocesses += failed;
        totals.cancelledprocesses += cancelled;
        let [waiting, running, successful, failed, cancelled] = graphs;
        totals.waitingworkflows += waiting;
        totals.runningworkflows += running;
        totals.successfulworkflows += successful;
        totals.failedworkflows += failed;
        totals.cancelledworkflows += cancelled;
    }
}
