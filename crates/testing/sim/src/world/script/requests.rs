//! Script operations that send client requests and wait for their results.

use quorate_models::{ApplyRejection, BudgetShare, CommandResult as ModelReply};

use super::*;
use crate::world::clients::keep_alive;

impl Script {
    /// Returns an idle scripted client, creating one if necessary.
    pub(super) fn idle_client(&mut self) -> usize {
        let idle = |client: &SimClient| {
            client.pending.is_none() && client.script.as_ref().is_some_and(|script| !script.is_awaited)
        };
        if let Some(client) = self.world.clients.iter().position(idle) {
            return client;
        }
        let client = self.world.clients.len();
        let rng = Rng::new(self.world.options.seed ^ 0x7363_7269).fork(client as u64);
        let tree_client = TreeClient::new(self.world.options.seed, client, TreeMix::none());
        let mut new_client =
            SimClient::new(rng, client, WorkloadMix::leases_only(), self.members(), tree_client);
        new_client.script = Some(ScriptedClient::default());
        self.world.clients.push(new_client);
        client
    }

    fn begin_request(&mut self, member: usize) -> (usize, u64) {
        let client = self.idle_client();
        let state = &mut self.world.clients[client];
        state.member = member;
        state.operation += 1;
        state.script = Some(ScriptedClient { outcome: None, is_awaited: true });
        (client, state.operation)
    }

    /// Sends a command to a running member.
    pub fn send_command(&mut self, member: usize, command: &Command) -> CheckResult<PendingRequest> {
        self.send_model_command(member, ModelId::KEYS, keys::encode(command))
    }

    pub fn send_model_command(
        &mut self,
        member: usize,
        model: ModelId,
        command: Bytes,
    ) -> CheckResult<PendingRequest> {
        let (client, operation) = self.begin_request(member);
        self.world.propose(client, operation, member, model, command)?;
        Ok(PendingRequest(client))
    }

    /// Declares that the members must reject `command` whenever it is committed from now on.
    pub fn expect_rejection(&mut self, command: &Command, rejection: ApplyRejection) {
        self.world.oracle.budget.expect_rejection(keys::encode(command), rejection);
    }

    /// Grants the commands that are sent from now on only `share` of the work budget.
    pub fn set_budget_share(&mut self, share: BudgetShare) {
        self.world.budget_share = share;
    }

    /// Declares that commands may exceed the work budget without being rejected.
    pub fn allow_overruns(&mut self) {
        self.world.oracle.budget.allows_overruns = true;
    }

    /// Sends a linearizable read of one key.
    pub fn send_read(&mut self, member: usize, key: &str) -> CheckResult<PendingRequest> {
        self.send_query(member, RangeQuery::new(Bytes::copy_from_slice(key.as_bytes()), RangeEnd::Single))
    }

    /// Sends a linearizable range query.
    pub fn send_query(&mut self, member: usize, query: RangeQuery) -> CheckResult<PendingRequest> {
        let (client, operation) = self.begin_request(member);
        let (seq, _) = self.world.next_seq(member);
        let floor = self.world.oracle.floor();
        self.world.clients[client].pending = Some(PendingOperation::Read { query, floor });
        self.world.track_request(client, operation, member, seq);
        self.world.enqueue_input(member, StageInput::Log(LogInput::Read { seq }))?;
        Ok(PendingRequest(client))
    }

    /// Sends a lease keep-alive to a member.
    pub fn send_keep_alive(&mut self, member: usize, lease: i64) -> CheckResult<PendingRequest> {
        let (client, operation) = self.begin_request(member);
        let (seq, _) = self.world.next_seq(member);
        self.world.clients[client].pending = Some(PendingOperation::Lease { id: lease, since: self.now() });
        self.world.track_request(client, operation, member, seq);
        self.world
            .enqueue_input(member, StageInput::Log(LogInput::Query { seq, query: keep_alive(lease) }))?;
        Ok(PendingRequest(client))
    }

    /// Returns the outcome of a request, if it has finished.
    #[must_use]
    pub fn outcome(&self, request: &PendingRequest) -> Option<&RequestOutcome> {
        self.world.clients[request.0].script.as_ref().and_then(|script| script.outcome.as_ref())
    }

    /// Waits until a request receives a response, is rejected or times out.
    pub fn wait_for_outcome(&mut self, request: PendingRequest) -> CheckResult<RequestOutcome> {
        self.wait_until("the request has finished", |script| script.outcome(&request).is_some())?;
        let script = self.world.clients[request.0].script.as_mut().expect("the client is scripted");
        script.is_awaited = false;
        let outcome = script.outcome.take().expect("the request has finished");
        self.trace(|| format!("received {outcome:?}"));
        Ok(outcome)
    }

    /// Executes a command through `member`, retrying until it succeeds.
    pub fn execute(&mut self, member: usize, command: &Command) -> CheckResult<KeysResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.wait_until("the member is running", |script| {
                script.world.serving_clients(member).is_some()
            })?;
            let request = self.send_command(member, command)?;
            if let RequestOutcome::Applied { reply: Replied::Model(ModelReply::Keys(reply)), .. } =
                self.wait_for_outcome(request)?
            {
                return Ok(reply);
            }
            self.advance(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} never executed {command:?}")))
    }

    pub fn put(&mut self, member: usize, key: &str, value: &str) -> CheckResult<Revision> {
        match self.execute(member, &put(key, value))? {
            KeysResult::Put(put) => Ok(put.revision),
            other => Err(Violation(format!("unexpected result of a put: {other:?}"))),
        }
    }

    /// Reads a key through `member`, retrying until the read succeeds.
    pub fn read(&mut self, member: usize, key: &str) -> CheckResult<RangeResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.wait_until("the member is running", |script| {
                script.world.serving_clients(member).is_some()
            })?;
            let request = self.send_read(member, key)?;
            if let RequestOutcome::Read(reply) = self.wait_for_outcome(request)? {
                return Ok(reply);
            }
            self.advance(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} never served the read")))
    }

    /// Runs a range query through `member`, retrying until the model returns a result or an error.
    pub fn query(&mut self, member: usize, query: &RangeQuery) -> CheckResult<RequestOutcome> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.wait_until("the member is running", |script| {
                script.world.serving_clients(member).is_some()
            })?;
            let request = self.send_query(member, query.clone())?;
            let outcome = self.wait_for_outcome(request)?;
            if matches!(outcome, RequestOutcome::Read(_) | RequestOutcome::ReadRejected(_)) {
                return Ok(outcome);
            }
            self.advance(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} never served the read")))
    }

    /// Executes a tree command through `member`, retrying until it succeeds.
    pub fn execute_tree(&mut self, member: usize, command: &tree::Command) -> CheckResult<tree::TreeResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.wait_until("the member is running", |script| {
                script.world.serving_clients(member).is_some()
            })?;
            let request = self.send_model_command(member, ModelId::TREE, tree::encode(command))?;
            if let RequestOutcome::Applied { reply: Replied::Model(ModelReply::Tree(reply)), .. } =
                self.wait_for_outcome(request)?
            {
                return Ok(reply);
            }
            self.advance(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} never executed {command:?}")))
    }
}
