//! Dispatches requests by message type, and provides the helpers that all handlers use for the log, the
//! tables and IDs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::jobs::{
    self, ColonyMember, Command, Identity, Jobs, JobsAction, Name, ObjectId, ObjectNumber, Salt,
};
use quorate_net::fairness;
use quorate_store::BodyLocation;

use super::envelope::ResponsePayload;
use super::error::{ColoniesError, ProposalError};
use super::message::RequestMessage;
use super::{ColoniesState, colony_queues, response_budget};

/// How long a request waits for the progress of unfinished work before it checks that there is a quorum.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// A request lets the other tasks of its thread run after each body of at least this size.
const LARGE_BODY_BYTES: u32 = 256 << 10;

/// A request whose signer has been recovered.
pub(super) struct SignedCall {
    pub kind: String,
    pub signer: Identity,
    pub message: RequestMessage,
}

impl SignedCall {
    pub fn is_read_only(&self) -> bool {
        ["get", "search", "resolve", "subscribe", "channelread"]
            .iter()
            .any(|verb| self.kind.starts_with(verb))
    }

    /// Returns whether this is a write whose response repeats the object in the request.
    pub fn is_echoed(&self) -> bool {
        ["add", "submit", "updateblueprintmsg"].iter().any(|verb| self.kind.starts_with(verb))
            && !self.kind.ends_with("logmsg")
    }
}

pub(super) type HandlerResult = Result<ResponsePayload, ColoniesError>;

/// Loading a cached body never suspends, so a request that loads many would otherwise hold its thread.
async fn yield_after_loading(body: BodyLocation) {
    if body.len >= LARGE_BODY_BYTES {
        tokio::task::yield_now().await;
    } else {
        tokio::task::coop::consume_budget().await;
    }
}

impl ColoniesState {
    pub(super) async fn dispatch(self: &Arc<Self>, call: SignedCall) -> HandlerResult {
        let call = &call;
        match call.kind.as_str() {
            "versionmsg" => self.version(),
            "getserverinfomsg" => self.server_info(),
            "getclustermsg" => self.cluster(call).await,
            "getstatisticsmsg" => self.statistics(call).await,
            "changeserveridmsg" => self.change_server_id(call).await,
            "importmsg" => self.import(call).await,
            "getimportmsg" => self.import_progress(call).await,
            "addcolonymsg" => self.add_colony(call).await,
            "removecolonymsg" => self.remove_colony(call).await,
            "getcoloniesmsg" => self.colonies(call).await,
            "getcolonymsg" => self.colony(call).await,
            "getcolonystatsmsg" => self.colony_statistics(call).await,
            "changecolonyidmsg" => self.change_colony_id(call).await,
            "pauseassignmentsmsg" => self.pause(call, true).await,
            "resumeassignmentsmsg" => self.pause(call, false).await,
            "getpausestatusmsg" => self.is_paused(call).await,
            "addexecutormsg" => self.add_executor(call).await,
            "approveexecutormsg" => self.set_executor_approval(call, true).await,
            "rejectexecutormsg" => self.set_executor_approval(call, false).await,
            "removeexecutormsg" => self.remove_executor(call).await,
            "getexecutorsmsg" => self.executors(call).await,
            "getexecutormsg" => self.executor(call).await,
            "getexecutorbyidmsg" => self.executor_by_id(call).await,
            "reportallocationmsg" | "updateexecutormsg" => self.store_executor_report(call).await,
            "changeexecutoridmsg" => self.change_member_identity(call, "executor").await,
            "changeuseridmsg" => self.change_member_identity(call, "user").await,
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
            "" => Err(ColoniesError::new(
                403,
                "invalid rpcMsg.PayloadType: empty (this usually means the client is misconfigured - check that \
                 COLONIES_PRVKEY and other environment variables are set correctly)",
            )),
            other => Err(ColoniesError::new(403, format!("invalid rpcMsg.PayloadType: {other}"))),
        }
    }

    /// Proposes an action and waits until it has taken full effect.
    pub(super) async fn propose(
        &self,
        signer: Identity,
        action: JobsAction,
    ) -> Result<jobs::JobsResult, ProposalError> {
        if matches!(
            action,
            JobsAction::RemoveProcesses(_) | JobsAction::RemoveGraphs(_) | JobsAction::RemoveColony { .. }
        ) {
            Box::pin(self.wait_for_history()).await;
        }
        let queue = colony_queues::queue_of(&self.handle.store().read(), signer, &action);
        let command = jobs::encode(&Command { sender: signer, action });
        let applied = match queue {
            None => fairness::propose::<Jobs>(&self.handle, command).await,
            Some(colony) => {
                let (permit, handle) = (self.colony_queues.acquire(colony).await, self.handle.clone());
                // A separate task holds the permit, so that a client cannot release it early by disconnecting.
                let applying = fairness::spawn(async move {
                    let _permit = permit;
                    fairness::propose::<Jobs>(&handle, command).await
                });
                applying
                    .await
                    .map_err(|_| ProposalError::Other(ColoniesError::new(503, "the server is stopping")))?
            }
        };
        let (index, result) = match applied {
            Ok(applied) => (applied.index, applied.reply),
            Err(error) => return Err(ProposalError::Other(error.into())),
        };
        if let jobs::JobsResult::Rejected(rejection) = result {
            return Err(ProposalError::Rejected(rejection));
        }
        response_budget::record_write();
        if jobs::has_unfinished_work(&self.handle.store().read(), index) {
            Box::pin(self.wait_for_unfinished_work(index)).await.map_err(ProposalError::Other)?;
        }
        Ok(result)
    }

    /// Waits until the leader has finished the work that the command at `index` left.
    async fn wait_for_unfinished_work(&self, index: LogIndex) -> Result<(), ColoniesError> {
        let mut visible = self.handle.visible();
        while jobs::has_unfinished_work(&self.handle.store().read(), index) {
            if !matches!(tokio::time::timeout(PROGRESS_TIMEOUT, visible.changed()).await, Ok(Ok(()))) {
                self.read_index().await.map_err(|error| {
                    let message = "the request was accepted and continues when the cluster is available";
                    ColoniesError::new(504, format!("{message}: {}", error.message))
                })?;
            }
        }
        Ok(())
    }

    /// Waits for the removals in a colony that are being applied in steps, so that a read sees each as a whole.
    pub(super) async fn wait_for_removals(
        &self,
        colony: ObjectNumber,
        data: jobs::RemovedData,
    ) -> Result<(), ColoniesError> {
        let unfinished = jobs::unfinished_removals(&self.handle.store().read(), colony, data);
        for index in unfinished {
            Box::pin(self.wait_for_unfinished_work(index)).await?;
        }
        Ok(())
    }

    /// Proposes an action that creates or changes an object, and returns the object's number.
    pub(super) async fn propose_object_write(
        &self,
        signer: Identity,
        action: JobsAction,
    ) -> Result<ObjectNumber, ProposalError> {
        match self.propose(signer, action).await? {
            jobs::JobsResult::Stored(number) => Ok(number),
            other => unreachable!("an action that creates an object returned {other:?}"),
        }
    }

    /// Waits until everything acknowledged by any member is visible on this one.
    pub(super) async fn read_index(&self) -> Result<(), ColoniesError> {
        Ok(self.handle.read_index().await.map(drop)?)
    }

    /// Loads a body for the response, counting it against the response budget.
    pub(super) async fn load(&self, location: BodyLocation) -> Result<Bytes, ColoniesError> {
        self.reserve_bodies([&location])?;
        self.load_uncounted(location).await
    }

    /// Loads a body that is only inspected. It counts against the response budget until the next one replaces
    /// it.
    pub(super) async fn load_temporarily(&self, location: BodyLocation) -> Result<Bytes, ColoniesError> {
        self.reserve_ahead(location.len as usize * response_budget::COPIES_PER_BODY)?;
        self.load_uncounted(location).await
    }

    /// Loads a body that is already reserved, without counting it against the response budget.
    pub(super) async fn load_uncounted(&self, location: BodyLocation) -> Result<Bytes, ColoniesError> {
        let loaded = self.handle.load(location).await;
        yield_after_loading(location).await;
        loaded.map_err(|error| ColoniesError::new(500, format!("cannot read the requested data: {error}")))
    }

    pub(super) async fn load_text(&self, location: BodyLocation) -> Result<String, ColoniesError> {
        Ok(String::from_utf8_lossy(&self.load(location).await?).into_owned())
    }

    /// Returns the cluster's random value from which object IDs are derived, so that they differ between
    /// clusters.
    pub(super) fn id_salt(&self) -> Salt {
        jobs::meta(&self.handle.store().read()).unwrap_or_default().salt
    }

    /// Returns the ID by which clients refer to the object with this number.
    pub(super) fn object_id(&self, number: ObjectNumber) -> String {
        let salt = self.id_salt();
        jobs::id_of(&self.handle.store().read(), salt, number).to_string()
    }

    /// Resolves an ID to its object number. Returns 0, which matches no object, if the ID is not from this
    /// cluster.
    pub(super) fn resolve_id(&self, id: &str) -> ObjectNumber {
        let Ok(id) = id.parse::<ObjectId>() else { return ObjectNumber(0) };
        id.number(self.id_salt())
            .or_else(|| jobs::number_by_alias(&self.handle.store().read(), id))
            .unwrap_or_default()
    }

    /// Returns the object with the given ID, if it exists.
    pub(super) fn object_by_id<O: jobs::NamedObject>(&self, id: &str) -> Option<jobs::StoredObject<O>> {
        // Resolving the ID locks the tables, so it must finish before they are locked for the lookup.
        let number = self.resolve_id(id);
        jobs::visible_object(&self.handle.store().read(), number)
    }

    /// Checks that the caller is a member of the colony, and returns the colony's number and the member.
    pub(super) fn check_member(
        &self,
        signer: Identity,
        colony: &Name,
        require_approved: bool,
    ) -> Result<(ObjectNumber, ColonyMember), ColoniesError> {
        let (colony, member) =
            jobs::check_member(&self.handle.store().read(), colony, signer, require_approved)?;
        Ok((colony.number, member))
    }

    /// Checks that the caller is a member or the owner of the colony, and returns the colony's number.
    pub(super) fn check_member_or_owner(
        &self,
        signer: Identity,
        colony: &Name,
    ) -> Result<ObjectNumber, ColoniesError> {
        let tables = self.handle.store().read();
        match jobs::check_member(&tables, colony, signer, true) {
            Ok((colony, _)) => Ok(colony.number),
            Err(_) => Ok(jobs::check_colony_owner(&tables, colony, signer)?.number),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn large_body_suspends_its_request_and_a_small_one_does_not() {
        let suspends = |len| {
            let loaded = pin!(yield_after_loading(BodyLocation { segment: 1, offset: 0, len }));
            loaded.poll(&mut Context::from_waker(Waker::noop())).is_pending()
        };
        assert_eq!([100, LARGE_BODY_BYTES].map(suspends), [false, true]);
    }
}
