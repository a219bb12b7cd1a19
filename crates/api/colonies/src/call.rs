//! Calls by their names, and what all of them need: the log, the tables, ids.

use std::sync::Arc;

use bytes::Bytes;
use quorate_models::jobs::{self, JobsAction, Command, ObjectId, Identity, Jobs, ColonyMember, Name, ObjectNumber, Salt};
use quorate_store::BodyLocation;

use super::Shared;
use super::envelope::Reply;
use super::message::Message;
use super::refused::{Failure, Refused};

/// A call, and who signed it.
pub(super) struct Call {
    pub kind: String,
    pub by: Identity,
    pub message: Message,
}

impl Call {
    pub fn only_reads(&self) -> bool {
        ["get", "search", "resolve", "subscribe", "channelread"]
            .iter()
            .any(|verb| self.kind.starts_with(verb))
    }
}

pub(super) type Answer = Result<Reply, Refused>;

impl Shared {
    pub(super) async fn carry_out(self: &Arc<Self>, call: Call) -> Answer {
        let call = &call;
        match call.kind.as_str() {
            "versionmsg" => self.version(),
            "getserverinfomsg" => self.server_info(),
            "getclustermsg" => self.cluster(call).await,
            "getstatisticsmsg" => self.statistics(call).await,
            "changeserveridmsg" => self.change_server(call).await,
            "importmsg" => self.import(call).await,
            "getimportmsg" => self.import_progress(call).await,
            "addcolonymsg" => self.add_colony(call).await,
            "removecolonymsg" => self.remove_colony(call).await,
            "getcoloniesmsg" => self.colonies(call).await,
            "getcolonymsg" => self.colony(call).await,
            "getcolonystatsmsg" => self.colony_statistics(call).await,
            "changecolonyidmsg" => self.change_colony(call).await,
            "pauseassignmentsmsg" => self.pause(call, true).await,
            "resumeassignmentsmsg" => self.pause(call, false).await,
            "getpausestatusmsg" => self.is_paused(call).await,
            "addexecutormsg" => self.add_executor(call).await,
            "approveexecutormsg" => self.judge_executor(call, true).await,
            "rejectexecutormsg" => self.judge_executor(call, false).await,
            "removeexecutormsg" => self.remove_executor(call).await,
            "getexecutorsmsg" => self.executors(call).await,
            "getexecutormsg" => self.executor(call).await,
            "getexecutorbyidmsg" => self.executor_by_id(call).await,
            "reportallocationmsg" | "updateexecutormsg" => self.describe_executor(call).await,
            "changeexecutoridmsg" => self.change_member(call, "executor").await,
            "changeuseridmsg" => self.change_member(call, "user").await,
            "addusermsg" => self.add_user(call).await,
            "removeusermsg" => self.remove_user(call).await,
            "getusersmsg" => self.users(call).await,
            "getusermsg" => self.user(call).await,
            "getuserbyidmsg" => self.user_by_id(call).await,
            "addlocationmsg" => self.add_location(call).await,
            "removelocationmsg" => self.remove_location(call).await,
            "getlocationsmsg" => self.locations(call).await,
            "getlocationmsg" => self.location(call).await,
            "addfunctionmsg" => self.add_function(call).await,
            "removefunctionmsg" => self.remove_function(call).await,
            "getfunctionsmsg" | "getfunctionsbyexecutormsg" => self.functions(call).await,
            "submitfuncspecmsg" => self.submit(call).await,
            "assignprocessmsg" => self.assign(call).await,
            "closesuccessfulmsg" | "closefailedmsg" => self.close(call).await,
            "setoutputmsg" => self.set_output(call).await,
            "cancelprocessmsg" => self.cancel(call).await,
            "getprocessmsg" => self.process(call).await,
            "getprocessesmsg" => self.processes(call).await,
            "getprocesshistmsg" => self.process_history(call).await,
            "removeprocessmsg" => self.remove_process(call).await,
            "removeallprocessesmsg" => self.remove_processes(call).await,
            "addattributemsg" => self.add_attribute(call).await,
            "getattributemsg" => self.attribute(call).await,
            "submitworkflowspecmsg" => self.submit_workflow(call).await,
            "addchildmsg" => self.add_child(call).await,
            "getprocessgraphmsg" => self.graph(call).await,
            "getprocessgraphsmsg" => self.graphs(call).await,
            "cancelprocessgraphmsg" => self.cancel_graph(call).await,
            "removeprocessgraphmsg" => self.remove_graph(call).await,
            "removeallprocessgraphsmsg" => self.remove_graphs(call).await,
            "addlogmsg" => self.add_log(call).await,
            "addexecutorlogmsg" => self.add_executor_log(call).await,
            "getlogsmsg" => self.logs(call).await,
            "searchlogsmsg" => self.search_logs(call).await,
            "addcronmsg" => self.add_cron(call).await,
            "getcronmsg" => self.cron(call).await,
            "getcronsmsg" => self.crons(call).await,
            "runcronmsg" => self.run_cron(call).await,
            "removecronmsg" => self.remove_cron(call).await,
            "addgeneratormsg" => self.add_generator(call).await,
            "getgeneratormsg" => self.generator(call).await,
            "resolvegeneratormsg" => self.resolve_generator(call).await,
            "getgeneratorsmsg" => self.generators(call).await,
            "packgeneratormsg" => self.pack(call).await,
            "removegeneratormsg" => self.remove_generator(call).await,
            "addfilemsg" => self.add_file(call).await,
            "getfilemsg" => self.file(call).await,
            "getfilesmsg" => self.files(call).await,
            "getfilelabelsmsg" => self.file_labels(call).await,
            "removefilemsg" => self.remove_file(call).await,
            "createsnapshotmsg" => self.create_snapshot(call).await,
            "getsnapshotmsg" => self.snapshot(call).await,
            "getsnapshotsmsg" => self.snapshots(call).await,
            "removesnapshotmsg" => self.remove_snapshot(call).await,
            "removeallsnapshotmsg" => self.remove_snapshots(call).await,
            "addblueprintdefinitionmsg" => self.add_definition(call).await,
            "getblueprintdefinitionmsg" => self.definition(call).await,
            "getblueprintdefinitionsmsg" => self.definitions(call).await,
            "removeblueprintdefinitionmsg" => self.remove_definition(call).await,
            "addblueprintmsg" => self.add_blueprint(call).await,
            "getblueprintmsg" => self.blueprint(call).await,
            "getblueprintsmsg" => self.blueprints(call).await,
            "updateblueprintmsg" => self.update_blueprint(call).await,
            "updateblueprintstatusmsg" => self.update_blueprint_status(call).await,
            "removeblueprintmsg" => self.remove_blueprint(call).await,
            "getblueprinthistorymsg" => self.blueprint_history(call).await,
            "reconcileblueprintmsg" => self.reconcile_blueprint(call).await,
            "channelappendmsg" => self.channel_append(call).await,
            "channelreadmsg" => self.channel_read(call).await,
            "" => Err(Refused::new(
                403,
                "invalid rpcMsg.PayloadType: empty (this usually means the client is misconfigured - check that \
                 COLONIES_PRVKEY and other environment variables are set correctly)",
            )),
            other => Err(Refused::new(403, format!("invalid rpcMsg.PayloadType: {other}"))),
        }
    }

    /// Has an action carried out in the log.
    pub(super) async fn act(&self, by: Identity, action: JobsAction) -> Result<jobs::JobsResult, Failure> {
        if matches!(
            action,
            JobsAction::RemoveProcesses(_) | JobsAction::RemoveGraphs(_) | JobsAction::RemoveColony { .. }
        ) {
            Box::pin(self.let_history_follow()).await;
        }
        let command = jobs::encode(&Command { sender: signer, action });
        match self.handle.propose::<Jobs>(command).await {
            Ok(applied) => match applied.reply {
                jobs::JobsResult::Rejected(refusal) => Err(Failure::Refused(refusal)),
                reply => Ok(reply),
            },
            Err(error) => Err(Failure::Other(error.into())),
        }
    }

    /// The same for actions that make something.
    pub(super) async fn make(&self, by: Identity, action: JobsAction) -> Result<ObjectNumber, Failure> {
        match self.act(by, action).await? {
            jobs::JobsResult::Stored(number) => Ok(number),
            other => unreachable!("an action that makes something answered {other:?}"),
        }
    }

    /// Everything that was acknowledged anywhere is visible here from now on.
    pub(super) async fn fresh(&self) -> Result<(), Refused> {
        Ok(self.handle.read_index().await.map(drop)?)
    }

    /// A body that goes into the answer.
    pub(super) async fn load(&self, at: BodyLocation) -> Result<Bytes, Refused> {
        self.count_loaded(at.len as usize)?;
        self.look_at(at).await
    }

    /// A body that is not kept.
    pub(super) async fn look_at(&self, at: BodyLocation) -> Result<Bytes, Refused> {
        let loaded = self.handle.load(at).await;
        loaded.map_err(|error| Refused::new(500, format!("what is asked for can't be read: {error}")))
    }

    pub(super) async fn load_text(&self, at: BodyLocation) -> Result<String, Refused> {
        Ok(String::from_utf8_lossy(&self.load(at).await?).into_owned())
    }

    pub(super) fn salt(&self) -> Salt {
        jobs::meta(&self.handle.store().read()).unwrap_or_default().salt
    }

    pub(super) fn id(&self, number: ObjectNumber) -> String {
        let salt = self.salt();
        jobs::id_of(&self.handle.store().read(), salt, number).to_string()
    }

    /// The number that an id stands for; 0, which nothing has, for what is no id of this cluster.
    pub(super) fn numbered(&self, id: &str) -> ObjectNumber {
        let Ok(id) = id.parse::<ObjectId>() else { return ObjectNumber(0) };
        id.number(self.salt())
            .or_else(|| jobs::number_by_alias(&self.handle.store().read(), id))
            .unwrap_or_default()
    }

    /// Returns the object with the given ID, if it exists.
    pub(super) fn object_by_id<O: jobs::NamedObject>(&self, id: &str) -> Option<jobs::StoredObject<O>> {
        // Resolving the ID locks the tables, so it must finish before they are locked for the lookup.
        let number = self.numbered(id);
        jobs::get(&self.handle.store().read(), number)
    }

    /// The colony in which the caller is a member.
    pub(super) fn member(
        &self,
        by: Identity,
        colony: &Name,
        approved: bool,
    ) -> Result<(ObjectNumber, ColonyMember), Refused> {
        let (colony, member) = jobs::member(&self.handle.store().read(), colony, by, approved)?;
        Ok((colony.number, member))
    }

    /// The colony in which the caller is a member, or which is the caller's own.
    pub(super) fn member_or_owner(&self, by: Identity, colony: &Name) -> Result<ObjectNumber, Refused> {
        let tables = self.handle.store().read();
        match jobs::member(&tables, colony, by, true) {
            Ok((colony, _)) => Ok(colony.number),
            Err(_) => Ok(jobs::check_colony_owner(&tables, colony, by)?.number),
        }
    }
}
