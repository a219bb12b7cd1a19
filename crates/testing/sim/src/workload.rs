//! The client workload: a seeded mix of commands, reads and watches on few keys, so that they conflict.
//!
//! Invariant: every value that is written is unique, so a value identifies the request that wrote it.

mod import;
mod jobs;
mod staging;
mod streams;
mod tree;
mod users;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, KeysResult, MovePrefix, Op, Put, RangeEnd,
    RangeQuery, SortOrder, SortTarget, Txn,
};

use crate::rng::Rng;
use import::ImportWorkload;
pub use jobs::{JobsMix, JobsWorkload};
pub use staging::StagingWorkload;
pub use streams::StreamsWorkload;
pub use tree::{TreeMix, TreeRequest, TreeWorkload};
pub use users::UsersWorkload;

/// The relative weights of the kinds of request, and the limits on keys, values and TTLs.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadMix {
    pub put: u64,
    pub read: u64,
    pub serializable_read: u64,
    pub swap: u64,
    pub complex_txn: u64,
    pub delete: u64,
    pub compact: u64,
    pub lease: u64,
    pub keys: u64,
    pub value_bytes_max: u64,
    pub ttl_seconds_max: u64,
}

impl WorkloadMix {
    /// Generates a random mix for a seed. Some kinds of request are left out.
    pub fn generate(rng: &mut Rng) -> Self {
        let mut random_weight = |max: u64| if rng.one_in(5) { 0 } else { rng.below(max) };
        let mix = Self {
            put: 1,
            read: random_weight(30),
            serializable_read: random_weight(15),
            swap: random_weight(20),
            complex_txn: random_weight(20),
            delete: random_weight(10),
            compact: random_weight(4),
            lease: random_weight(8),
            keys: 0,
            value_bytes_max: 0,
            ttl_seconds_max: 8,
        };
        let keys = *rng.pick(&[1, 5, 20, 200]);
        let value_bytes_max = *rng.pick(&[16, 16, 200, 4_000, 60_000]);
        Self { put: rng.between(10, 40), keys, value_bytes_max, ..mix }
    }

    /// Returns the mix of a client that only grants and renews short leases. If it is partitioned together
    /// with its leader, it keeps trusting that leader.
    #[must_use]
    pub fn leases_only() -> Self {
        Self {
            put: 0,
            read: 0,
            serializable_read: 0,
            swap: 0,
            complex_txn: 0,
            delete: 0,
            compact: 0,
            lease: 1,
            keys: 1,
            value_bytes_max: 16,
            ttl_seconds_max: 2,
        }
    }

    fn total(&self) -> u64 {
        self.put
            + self.read
            + self.serializable_read
            + self.swap
            + self.complex_txn
            + self.delete
            + self.compact
            + self.lease
    }
}

/// A client's next request.
#[derive(Clone, Debug)]
pub enum ClientRequest {
    Command(Command),
    Read { query: RangeQuery, linearizable: bool },
    KeepAlive { lease: i64 },
}

/// Generates the requests of one client.
pub struct RequestGenerator {
    rng: Rng,
    /// A separate generator for key moves, so that they do not change the sequence of the other requests.
    move_rng: Rng,
    moves: bool,
    /// An import that this client completes before it sends other requests.
    import: Option<ImportWorkload>,
    client: usize,
    mix: WorkloadMix,
    sequence: u64,
    leases: Vec<i64>,
    /// The highest revision that this client has seen, used for historical reads and compaction.
    pub seen_revision: Revision,
    /// The key that this client read last, and its mod revision at that time (0 if it was absent).
    pub last_read: Option<(Bytes, Revision)>,
}

impl RequestGenerator {
    #[must_use]
    pub fn new(rng: Rng, client: usize, mix: WorkloadMix) -> Self {
        let mut move_rng = rng.clone().fork(0x6d6f_7665);
        // One third of the clients never move keys.
        let moves = mix.put > 0 && !move_rng.one_in(3);
        Self {
            rng,
            move_rng,
            moves,
            import: None,
            client,
            mix,
            sequence: 0,
            leases: Vec::new(),
            seen_revision: Revision(1),
            last_read: None,
        }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("k{:03}", self.rng.below(self.mix.keys)))
    }

    fn range_end(&mut self) -> RangeEnd {
        match self.rng.below(4) {
            0 => RangeEnd::Unbounded,
            1 => RangeEnd::Before(self.key()),
            _ => RangeEnd::Single,
        }
    }

    fn value(&mut self) -> Bytes {
        self.sequence += 1;
        let mut value = format!("{}.{}.", self.client, self.sequence).into_bytes();
        let len = if self.rng.one_in(4) { self.rng.below(self.mix.value_bytes_max) } else { 0 };
        value.resize(value.len() + len as usize, b'a' + (self.sequence % 26) as u8);
        Bytes::from(value)
    }

    fn put(&mut self) -> Put {
        let lease =
            if !self.leases.is_empty() && self.rng.one_in(4) { *self.rng.pick(&self.leases) } else { 0 };
        let ignore_value = self.rng.one_in(20);
        let ignore_lease = lease == 0 && self.rng.one_in(20);
        let value = if ignore_value { Bytes::new() } else { self.value() };
        Put { key: self.key(), value, lease, prev_kv: self.rng.one_in(3), ignore_value, ignore_lease }
    }

    fn query(&mut self) -> RangeQuery {
        let revision = if self.rng.one_in(5) {
            Revision(self.rng.between(1, self.seen_revision.0.max(1)))
        } else {
            Revision::ZERO
        };
        RangeQuery {
            key: self.key(),
            end: self.range_end(),
            limit: if self.rng.one_in(5) { self.rng.between(1, 5) } else { 0 },
            revision,
            sort_order: if self.rng.one_in(8) { SortOrder::Descend } else { SortOrder::None },
            sort_target: SortTarget::Key,
            keys_only: self.rng.one_in(8),
            count_only: self.rng.one_in(8),
            min_mod_revision: Revision::ZERO,
            max_mod_revision: Revision::ZERO,
            min_create_revision: Revision::ZERO,
            max_create_revision: Revision::ZERO,
        }
    }

    /// Generates a compare-and-swap that succeeds if the key is unchanged since this client last read it.
    fn swap(&mut self) -> Command {
        let Some((key, mod_revision)) = self.last_read.clone() else { return Command::Put(self.put()) };
        let target = CompareTarget::Mod(mod_revision.0 as i64);
        let put = Put { key: key.clone(), lease: 0, ignore_value: false, ignore_lease: false, ..self.put() };
        let value = if put.value.is_empty() { self.value() } else { put.value.clone() };
        let read =
            RangeQuery { key: key.clone(), end: RangeEnd::Single, revision: Revision::ZERO, ..self.query() };
        Command::Txn(Txn {
            compare: vec![Compare { key, end: RangeEnd::Single, op: CompareOp::Equal, target }],
            success: vec![Op::Put(Put { value, ..put })],
            failure: vec![Op::Range(read)],
        })
    }

    /// Generates a transaction with several operations in one revision. Its compare may cover many keys, and
    /// it may contain a nested transaction.
    fn complex_txn(&mut self) -> Command {
        let counter = Bytes::from(format!("n{}", self.rng.below(3)));
        let mut put = self.put();
        put.key = counter.clone();
        put.ignore_value = false;
        put.ignore_lease = false;
        if put.value.is_empty() {
            put.value = self.value();
        }
        let version = self.rng.below(50) as i64;
        let target = match self.rng.below(3) {
            0 => CompareTarget::Version(version),
            1 => CompareTarget::Create(self.seen_revision.0 as i64 / 2),
            _ => CompareTarget::Value(Bytes::from(format!("{}", self.rng.below(10)))),
        };
        let end =
            if self.rng.one_in(3) { RangeEnd::Before(Bytes::from_static(b"z")) } else { RangeEnd::Single };
        let op =
            *self.rng.pick(&[CompareOp::Equal, CompareOp::Greater, CompareOp::Less, CompareOp::NotEqual]);
        let delete = DeleteRange {
            key: Bytes::from_static(b"k"),
            end: RangeEnd::Before(Bytes::from_static(b"k003")),
            prev_kv: self.rng.one_in(2),
        };
        let query = self.query();
        let query = RangeQuery { revision: Revision::ZERO, ..query };
        let mut success = vec![Op::Put(put.clone()), Op::Range(query.clone())];
        if self.rng.one_in(3) {
            success.push(Op::DeleteRange(delete));
        }
        let inner = Txn { compare: Vec::new(), success: vec![Op::Range(query)], failure: Vec::new() };
        let failure = vec![Op::Put(put), Op::Txn(Box::new(inner))];
        Command::Txn(Txn { compare: vec![Compare { key: counter, end, op, target }], success, failure })
    }

    /// Returns whether this client sends only lease requests.
    #[must_use]
    pub fn is_lease_only(&self) -> bool {
        self.mix.put == 0
    }

    /// Called when a keep-alive fails. A lease-only client then abandons its leases, so that their lifetime
    /// depends only on the last renewal that it saw succeed.
    pub fn on_keep_alive_failed(&mut self) {
        if self.is_lease_only() {
            self.leases.clear();
        }
    }

    fn lease(&mut self) -> ClientRequest {
        let renews = self.is_lease_only() && !self.leases.is_empty() && !self.rng.one_in(1_000);
        if renews || (!self.leases.is_empty() && self.rng.one_in(2)) {
            return ClientRequest::KeepAlive { lease: *self.rng.pick(&self.leases) };
        }
        if !self.leases.is_empty() && self.rng.one_in(3) {
            let index = self.rng.below(self.leases.len() as u64) as usize;
            return ClientRequest::Command(Command::LeaseRevoke { id: self.leases.swap_remove(index) });
        }
        self.sequence += 1;
        let id = (self.client as i64 + 1) << 32 | self.sequence as i64;
        self.leases.push(id);
        if self.leases.len() > 8 {
            self.leases.remove(0);
        }
        ClientRequest::Command(Command::LeaseGrant {
            id,
            ttl_seconds: self.rng.between(1, self.mix.ttl_seconds_max) as i64,
        })
    }

    /// Generates a command that moves all keys with one prefix to another prefix.
    fn move_command(&mut self) -> Command {
        let rng = &mut self.move_rng;
        let mut prefix = || {
            let text = format!("k{:03}", rng.below(self.mix.keys));
            Bytes::copy_from_slice(&text.as_bytes()[..rng.between(2, 4) as usize])
        };
        let (from, to) = (prefix(), prefix());
        let count = rng.one_in(5).then(|| rng.below(4));
        Command::Move(MovePrefix { from, to, replace: rng.one_in(2), count })
    }

    pub fn begin_with_import(&mut self, rng: &mut Rng) {
        self.import = Some(ImportWorkload::generate(rng, self.mix.keys));
    }

    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.import.is_some()
    }

    /// Processes the result of a command.
    pub fn on_result(&mut self, reply: &KeysResult) {
        self.import.take_if(|import| import.on_result(reply));
    }

    /// Returns the next step of an import. Occasionally returns a put instead, which is rejected until the
    /// import ends, or a read, which finds nothing.
    fn next_import_request(&mut self) -> Option<ClientRequest> {
        let import = self.import.as_ref()?;
        let choice = if import.has_begun { self.move_rng.below(16) } else { 16 };
        Some(match choice {
            0 => ClientRequest::Command(Command::Put(self.put())),
            1 => ClientRequest::Read { query: self.query(), linearizable: self.move_rng.one_in(2) },
            _ => ClientRequest::Command(import.next_command()),
        })
    }

    pub fn next_request(&mut self) -> ClientRequest {
        if let Some(request) = self.next_import_request() {
            return request;
        }
        if self.moves && self.move_rng.one_in(40) {
            return ClientRequest::Command(self.move_command());
        }
        let mix = self.mix;
        let mut remaining = self.rng.below(mix.total());
        let mut is_chosen = |weight: u64| {
            let chosen = remaining < weight;
            remaining = remaining.saturating_sub(weight);
            chosen
        };
        if is_chosen(mix.put) {
            return ClientRequest::Command(Command::Put(self.put()));
        }
        if is_chosen(mix.read) {
            return ClientRequest::Read { query: self.query(), linearizable: true };
        }
        if is_chosen(mix.serializable_read) {
            return ClientRequest::Read { query: self.query(), linearizable: false };
        }
        if is_chosen(mix.swap) {
            return ClientRequest::Command(self.swap());
        }
        if is_chosen(mix.complex_txn) {
            return ClientRequest::Command(self.complex_txn());
        }
        if is_chosen(mix.delete) {
            let delete = DeleteRange { key: self.key(), end: self.range_end(), prev_kv: self.rng.one_in(3) };
            return ClientRequest::Command(Command::DeleteRange(delete));
        }
        if is_chosen(mix.compact) {
            let to = self.seen_revision.0.saturating_sub(self.rng.below(30)).max(1);
            return ClientRequest::Command(Command::Compact { revision: Revision(to) });
        }
        self.lease()
    }
}
