//! Calls about the server, the cluster and its colonies.

use std::ops::ControlFlow;

use quorate_admin::overview::all_colonies;
use quorate_colonies_wire::objects::{self, Backend, Node, ServerInfo, Statistics};
use quorate_models::jobs::{self, JobsAction, ExecutorState, ObjectNumber, JobsRejection, ObjectKind};
use quorate_store::Tables;
use serde_json::json;

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::identity;
use super::refused::Refused;
use super::{ServerPorts, Shared};

pub(super) fn show_colony(colony: &jobs::Colony) -> objects::Colony {
    objects::Colony { colonyid: colony.id.to_string(), name: colony.name.to_string() }
}

impl Shared {
    pub(super) fn version(&self) -> Answer {
        let (version, built) = (&self.config.version, &self.config.built);
        Ok(Reply::json(&json!({ "buildversion": version, "buildtime": built, "msgtype": "versionmsg" })))
    }

    pub(super) fn server_info(&self) -> Answer {
        let reached = &self.config.advertised;
        let backend = Backend {
            kind: "http".to_owned(),
            port: reached.port,
            host: reached.host.clone(),
            tls: reached.tls,
            insecure: false,
        };
        let (buildversion, buildtime) = (self.config.version.clone(), self.config.built.clone());
        Ok(Reply::json(&ServerInfo { buildversion, buildtime, backends: vec![backend] }))
    }

    pub(super) async fn for_server_owner(&self, call: &Call) -> Result<(), Refused> {
        self.fresh().await?;
        Ok(jobs::check_server_owner(&self.handle.store().read(), call.by)?)
    }

    /// Who is in the cluster, and who leads. Servers that are gone stay in the list.
    pub(super) async fn cluster(&self, call: &Call) -> Answer {
        // It is asked for where no majority is left, too.
        jobs::check_server_owner(&self.handle.store().read(), call.by)?;
        let (members, status) = (self.handle.members(), self.handle.status());
        let nodes: Vec<Node> = members.iter().map(|member| self.node(member)).collect();
        let leader = members.iter().position(|member| Some(member.id) == status.leader);
        let leader = leader.map(|place| nodes[place].clone()).unwrap_or_default();
        Ok(Reply::json(&objects::Cluster { nodes, leader, applied: status.applied.0 }))
    }

    fn node(&self, member: &quorate_replica::Member) -> Node {
        let given = self.config.servers.iter().find(|server| server.name == member.name);
        // It was added since this server was started.
        let ports = given.cloned().unwrap_or_else(|| {
            let url = member.peer_urls.first().and_then(|url| url.parse::<http::Uri>().ok());
            let host = url.as_ref().and_then(http::Uri::host).unwrap_or_default().to_owned();
            ServerPorts { name: member.name.clone(), host, ..ServerPorts::default() }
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

    pub(super) async fn change_server(&self, call: &Call) -> Answer {
        let id = call.message.text("serverid");
        if id.is_empty() {
            return Err(Refused::bad_request("Failed to change colony Id, colony Id is empty"));
        }
        let to = identity(id, "Failed to change server Id, new server Id is not 64 characters")?;
        self.act(call.by, JobsAction::ChangeServer { to }).await?;
        Ok(Reply::json(&json!({ "serverid": id, "msgtype": call.kind })))
    }

    pub(super) async fn add_colony(&self, call: &Call) -> Answer {
        let colony: objects::Colony = call
            .message
            .object("colony")?
            .ok_or_else(|| Refused::bad_request("Failed to add colony, colony is <nil>"))?;
        let id = identity(&colony.colonyid, "Failed to add colony, invalid colony Id length")?;
        if colony.name.is_empty() {
            return Err(Refused::bad_request("Failed to add colony, it has no name"));
        }
        let name = super::message::name("name", &colony.name)?;
        let added = self.make(call.by, JobsAction::AddColony { name, id }).await;
        added.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => {
                    Some(Refused::bad_request(format!("A Colony with name <{}> already exists", colony.name)))
                }
                _ => None,
            })
        })?;
        Ok(Reply::json(&colony))
    }

    pub(super) async fn remove_colony(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        let removed = self.act(call.by, JobsAction::RemoveColony { name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => {
                    Some(Refused::bad_request(format!("Colony with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn colonies(&self, call: &Call) -> Answer {
        self.for_server_owner(call).await?;
        let colonies = all_colonies(&self.handle.store().read());
        Ok(Reply::json(&colonies.iter().map(|colony| show_colony(&colony.value)).collect::<Vec<_>>()))
    }

    pub(super) async fn colony(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = jobs::member(&self.handle.store().read(), &name, call.by, true)?;
        Ok(Reply::json(&show_colony(&colony.value)))
    }

    pub(super) async fn change_colony(&self, call: &Call) -> Answer {
        let (name, id) = (call.message.name("colonyname")?, call.message.text("colonyid"));
        if id.is_empty() {
            return Err(Refused::bad_request("Failed to change colony Id, colony Id is empty"));
        }
        let to = identity(id, "Failed to change colony Id, new colony Id is not 64 characters")?;
        self.make(call.by, JobsAction::ChangeColony { name: name.clone(), to }).await?;
        Ok(Reply::json(&json!({ "colonyname": name.as_str(), "colonyid": id, "msgtype": call.kind })))
    }

    pub(super) async fn pause(&self, call: &Call, paused: bool) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.make(call.by, JobsAction::Pause { colony, paused }).await?;
        Ok(Reply::done())
    }

    pub(super) async fn is_paused(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = jobs::member(&self.handle.store().read(), &name, call.by, false)?;
        let kind = "pausestatusreplymsg";
        let json = json!({ "colonyname": name.as_str(), "ispaused": colony.value.paused, "msgtype": kind });
        Ok(Reply::json(&json).of_kind(kind.to_owned()))
    }

    pub(super) async fn statistics(&self, call: &Call) -> Answer {
        self.for_server_owner(call).await?;
        let tables = self.handle.store().read();
        let colonies = all_colonies(&tables);
        let mut all = Statistics { colonies: colonies.len() as u64, ..Statistics::default() };
        for colony in colonies {
            count(&tables, colony.number, &mut all);
        }
        Ok(Reply::json(&all))
    }

    pub(super) async fn colony_statistics(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        self.fresh().await?;
        let tables = self.handle.store().read();
        let (colony, _) = jobs::member(&tables, &name, call.by, true)?;
        let mut statistics = Statistics::default();
        count(&tables, colony.number, &mut statistics);
        Ok(Reply::json(&statistics))
    }
}

/// Adds what a colony has.
pub(super) fn count(tables: &Tables, colony: ObjectNumber, all: &mut Statistics) {
    all.executors += jobs::count_objects(tables, ObjectKind::Executor, colony);
    jobs::list::<jobs::Executor>(tables, colony, b"", |executor| {
        match executor.value.state {
            ExecutorState::Approved => all.activeexecutors += 1,
            ExecutorState::Unregistered => all.unregisteredexecutors += 1,
            ExecutorState::Pending | ExecutorState::Rejected => {}
        }
        ControlFlow::Continue(())
    });
    let jobs::ColonyCounts { processes, graphs } = jobs::counts(tables, colony);
    let [waiting, running, successful, failed, cancelled] = processes;
    all.waitingprocesses += waiting;
    all.runningprocesses += running;
    all.successfulprocesses += successful;
    all.failedprocesses += failed;
    all.cancelledprocesses += cancelled;
    let [waiting, running, successful, failed, cancelled] = graphs;
    all.waitingworkflows += waiting;
    all.runningworkflows += running;
    all.successfulworkflows += successful;
    all.failedworkflows += failed;
    all.cancelledworkflows += cancelled;
}
