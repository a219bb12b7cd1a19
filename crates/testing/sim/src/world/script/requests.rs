//! What a script asks members for, and hears of it.

use quorate_models::CommandResult as ModelReply;

use super::*;
use crate::world::clients::keep_alive;

impl Script {
    /// A client that waits for nothing.
    pub(super) fn client(&mut self) -> usize {
        let idle = |client: &Client| {
            client.pending.is_none() && client.script.as_ref().is_some_and(|script| !script.awaited)
        };
        if let Some(client) = self.world.clients.iter().position(idle) {
            return client;
        }
        let client = self.world.clients.len();
        let rng = Rng::new(self.world.options.seed ^ 0x7363_7269).fork(client as u64);
        let tree = TreeClient::new(self.world.options.seed, client, TreeMix::none());
        let mut new = Client::new(rng, client, Mix::of_leases(), self.members(), tree);
        new.script = Some(Scripted::default());
        self.world.clients.push(new);
        client
    }

    fn begin_request(&mut self, member: usize) -> (usize, u64) {
        let client = self.client();
        let this = &mut self.world.clients[client];
        this.at = member;
        this.operation += 1;
        this.script = Some(Scripted { told: None, awaited: true });
        (client, this.operation)
    }

    /// Asks a member that runs for a command.
    pub fn ask(&mut self, member: usize, command: &Command) -> Checked<Asked> {
        self.ask_model(member, ModelId::KEYS, keys::encode(command))
    }

    pub fn ask_model(&mut self, member: usize, model: ModelId, command: Bytes) -> Checked<Asked> {
        let (client, operation) = self.begin_request(member);
        self.world.propose(client, operation, member, model, command)?;
        Ok(Asked(client))
    }

    /// Asks for a linearizable read of a key.
    pub fn ask_read(&mut self, member: usize, key: &str) -> Checked<Asked> {
        self.ask_query(member, RangeQuery::new(Bytes::copy_from_slice(key.as_bytes()), RangeEnd::Single))
    }

    /// Asks for a linearizable read of anything.
    pub fn ask_query(&mut self, member: usize, query: RangeQuery) -> Checked<Asked> {
        let (client, operation) = self.begin_request(member);
        let (seq, _) = self.world.next_seq(member);
        let floor = self.world.oracle.floor();
        self.world.clients[client].pending = Some(Pending::Read { query, floor });
        self.world.ask(client, operation, member, seq);
        self.world.push(member, StageInput::Log(LogInput::Read { seq }))?;
        Ok(Asked(client))
    }

    /// Asks a member to keep a lease alive.
    pub fn ask_lease(&mut self, member: usize, lease: i64) -> Checked<Asked> {
        let (client, operation) = self.begin_request(member);
        let (seq, _) = self.world.next_seq(member);
        self.world.clients[client].pending = Some(Pending::Lease { id: lease, since: self.now() });
        self.world.ask(client, operation, member, seq);
        self.world.push(member, StageInput::Log(LogInput::Query { seq, query: keep_alive(lease) }))?;
        Ok(Asked(client))
    }

    /// What a request came to, if it has come to anything.
    #[must_use]
    pub fn told(&self, asked: &Asked) -> Option<&Told> {
        self.world.clients[asked.0].script.as_ref().and_then(|script| script.told.as_ref())
    }

    /// Waits for what becomes of a request: an answer, a refusal, or the client's patience ends.
    pub fn hear(&mut self, asked: Asked) -> Checked<Told> {
        self.until("a request ends", |script| script.told(&asked).is_some())?;
        let script = self.world.clients[asked.0].script.as_mut().expect("a scripted client");
        script.awaited = false;
        let told = script.told.take().expect("it ended");
        self.say(|| format!("heard {told:?}"));
        Ok(told)
    }

    /// Has a command done, through this member, asking as often as it takes.
    pub fn does(&mut self, member: usize, command: &Command) -> Checked<KeysResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.until("the member runs", |script| script.world.serving_clients(member).is_some())?;
            let asked = self.ask(member, command)?;
            if let Told::Answer { reply: Replied::Model(ModelReply::Keys(reply)), .. } = self.hear(asked)? {
                return Ok(reply);
            }
            self.pass(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} takes no {command:?}")))
    }

    pub fn put(&mut self, member: usize, key: &str, value: &str) -> Checked<Revision> {
        match self.does(member, &put(key, value))? {
            KeysResult::Put(put) => Ok(put.revision),
            other => Err(Violation(format!("a put was answered with {other:?}"))),
        }
    }

    /// Reads through this member, asking as often as it takes: the value, if there is one.
    pub fn read(&mut self, member: usize, key: &str) -> Checked<RangeResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.until("the member runs", |script| script.world.serving_clients(member).is_some())?;
            let asked = self.ask_read(member, key)?;
            if let Told::Read(reply) = self.hear(asked)? {
                return Ok(reply);
            }
            self.pass(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} answers no read")))
    }

    /// Reads anything through this member, asking as often as it takes.
    pub fn query(&mut self, member: usize, query: &RangeQuery) -> Checked<Told> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.until("the member runs", |script| script.world.serving_clients(member).is_some())?;
            let asked = self.ask_query(member, query.clone())?;
            let told = self.hear(asked)?;
            if matches!(told, Told::Read(_) | Told::ReadRefused(_)) {
                return Ok(told);
            }
            self.pass(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} answers no read")))
    }

    /// Has a command of the tree done, through this member, asking as often as it takes.
    pub fn tree(&mut self, member: usize, command: &tree::Command) -> Checked<tree::TreeResult> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.until("the member runs", |script| script.world.serving_clients(member).is_some())?;
            let asked = self.ask_model(member, ModelId::TREE, tree::encode(command))?;
            if let Told::Answer { reply: Replied::Model(ModelReply::Tree(reply)), .. } = self.hear(asked)? {
                return Ok(reply);
            }
            self.pass(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} takes no {command:?}")))
    }
}
