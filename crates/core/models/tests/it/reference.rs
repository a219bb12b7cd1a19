//! The simplest possible reference implementation of the keys model: each revision is a full copy of the key
//! space.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, EventKind, MovePrefix, Op, Put, RangeEnd,
    RangeQuery, SortOrder, SortTarget, Txn,
};

#[derive(Clone, Debug, PartialEq)]
pub struct Kv {
    pub key: Bytes,
    pub create: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: i64,
    pub value: Bytes,
}

#[derive(Clone, Debug, PartialEq)]
pub struct KeyChange {
    pub kind: EventKind,
    pub key: Bytes,
    pub after: Option<Kv>,
    pub before: Option<Kv>,
}

pub type KeySpace = BTreeMap<Bytes, Kv>;

#[derive(Clone, Debug, PartialEq)]
pub struct RangeOutcome {
    pub kvs: Vec<Kv>,
    pub count: u64,
    pub more: bool,
}

/// A command's result in a form that can be compared across implementations.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandOutcome {
    Put(u64, Option<Kv>),
    Delete(u64, u64, Vec<Kv>),
    Range(u64, RangeOutcome),
    Txn(u64, bool, Vec<CommandOutcome>),
    Ok(u64),
    Moved(u64, u64, u64),
    Expired(u64, Vec<i64>),
    Rejected(u64),
}

#[derive(Clone)]
pub struct ReferenceKeys {
    /// The key space at each revision. Revisions 0 and 1 are empty.
    pub spaces: Vec<KeySpace>,
    pub changes: BTreeMap<u64, Vec<KeyChange>>,
    pub compacted: u64,
    pub leases: BTreeSet<i64>,
}

pub fn within(key: &[u8], from: &[u8], end: &RangeEnd) -> bool {
    match end {
        RangeEnd::Single => key == from,
        RangeEnd::Before(end) => key >= from && key < &end[..],
        RangeEnd::Unbounded => key >= from,
    }
}

/// The working state of a command being applied.
struct PendingCommand<'a> {
    reference: &'a ReferenceKeys,
    space: KeySpace,
    changes: Vec<KeyChange>,
}

impl ReferenceKeys {
    pub fn new() -> Self {
        Self {
            spaces: vec![KeySpace::new(), KeySpace::new()],
            changes: BTreeMap::new(),
            compacted: 0,
            leases: BTreeSet::new(),
        }
    }

    pub fn revision(&self) -> u64 {
        self.spaces.len() as u64 - 1
    }

    fn current(&self) -> &KeySpace {
        self.spaces.last().expect("there is at least one revision")
    }

    pub fn apply(&mut self, command: &Command, term: u64) -> CommandOutcome {
        let before = self.clone();
        let mut work =
            PendingCommand { reference: &before, space: self.current().clone(), changes: Vec::new() };
        let revision = self.revision();
        let outcome = match command {
            Command::Put(put) if work.is_valid_put(put) => work.put(put),
            Command::DeleteRange(delete) => work.delete(delete),
            Command::Txn(txn) if work.is_valid_txn(txn) => work.txn(txn),
            Command::Put(_) | Command::Txn(_) => CommandOutcome::Rejected(revision),
            Command::Move(moving) => match work.is_move_rejected(moving) {
                true => CommandOutcome::Rejected(revision),
                false => work.move_keys(moving),
            },
            Command::Compact { revision: requested } => {
                if requested.0 <= self.compacted || requested.0 > revision {
                    return CommandOutcome::Rejected(revision);
                }
                self.compacted = requested.0;
                CommandOutcome::Ok(revision)
            }
            Command::LeaseGrant { id, .. } => match self.leases.insert(*id) {
                true => CommandOutcome::Ok(revision),
                false => CommandOutcome::Rejected(revision),
            },
            Command::LeaseRevoke { id } => {
                if !self.leases.remove(id) {
                    return CommandOutcome::Rejected(revision);
                }
                work.end_lease(*id);
                CommandOutcome::Ok(work.revision())
            }
            Command::LeaseExpire { term: proposed_term, ids } => {
                let mut expired = Vec::new();
                for id in ids {
                    if proposed_term.0 == term && self.leases.remove(id) {
                        work.end_lease(*id);
                        expired.push(*id);
                    }
                }
                CommandOutcome::Expired(work.revision(), expired)
            }
            Command::Alarm { .. } => CommandOutcome::Ok(revision),
            Command::Import(_) | Command::EndImport { .. } => unreachable!("imports are tested separately"),
            Command::Authorized { .. } | Command::ChangeUsers { .. } => {
                unreachable!("users and roles are tested separately")
            }
        };
        let PendingCommand { space, changes, .. } = work;
        if !changes.is_empty() {
            self.spaces.push(space);
            self.changes.insert(self.revision(), changes);
        }
        outcome
    }

    pub fn range(&self, query: &RangeQuery) -> Option<RangeOutcome> {
        let at = if query.revision.0 == 0 { self.revision() } else { query.revision.0 };
        (at <= self.revision() && (query.revision.0 == 0 || at >= self.compacted))
            .then(|| find(&self.spaces[at as usize], query))
    }
}

fn find(space: &KeySpace, query: &RangeQuery) -> RangeOutcome {
    let all: Vec<_> = space.values().filter(|kv| within(&kv.key, &query.key, &query.end)).cloned().collect();
    let count = all.len() as u64;
    if query.count_only {
        return RangeOutcome { kvs: Vec::new(), count, more: false };
    }
    let inside = |number: u64, min: u64, max: u64| number >= min && (max == 0 || number <= max);
    let mut kvs: Vec<_> = all
        .into_iter()
        .filter(|kv| inside(kv.modified, query.min_mod_revision.0, query.max_mod_revision.0))
        .filter(|kv| inside(kv.create, query.min_create_revision.0, query.max_create_revision.0))
        .collect();
    // The sort is stable, so ties stay in key order.
    kvs.sort_by(|a, b| {
        let order = match query.sort_target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create.cmp(&b.create),
            SortTarget::Mod => a.modified.cmp(&b.modified),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if query.sort_order == SortOrder::Descend { order.reverse() } else { order }
    });
    let more = query.limit > 0 && kvs.len() as u64 > query.limit;
    if more {
        kvs.truncate(query.limit as usize);
    }
    if query.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    RangeOutcome { kvs, count, more }
}

impl PendingCommand<'_> {
    fn revision(&self) -> u64 {
        self.reference.revision() + u64::from(!self.changes.is_empty())
    }

    fn is_valid_put(&self, put: &Put) -> bool {
        let exists = self.reference.current().contains_key(&put.key);
        let lease = put.lease == 0 || put.ignore_lease || self.reference.leases.contains(&put.lease);
        lease && (exists || !(put.ignore_value || put.ignore_lease))
    }

    fn is_valid_txn(&self, txn: &Txn) -> bool {
        self.branch(txn).1.iter().all(|op| match op {
            Op::Put(put) => self.is_valid_put(put),
            Op::Range(query) => self.reference.range(query).is_some(),
            Op::DeleteRange(_) => true,
            Op::Txn(txn) => self.is_valid_txn(txn),
        })
    }

    fn branch<'t>(&self, txn: &'t Txn) -> (bool, &'t [Op]) {
        let space = self.reference.current();
        let holds = txn.compare.iter().all(|compare| holds(space, compare));
        (holds, if holds { &txn.success } else { &txn.failure })
    }

    fn put(&mut self, put: &Put) -> CommandOutcome {
        let before = self.space.get(&put.key).cloned();
        let modified = self.reference.revision() + 1;
        let value = match (&before, put.ignore_value) {
            (Some(before), true) => before.value.clone(),
            (None, true) => Bytes::new(),
            _ => put.value.clone(),
        };
        let lease =
            if put.ignore_lease { before.as_ref().map_or(0, |before| before.lease) } else { put.lease };
        let kv = Kv {
            key: put.key.clone(),
            create: before.as_ref().map_or(modified, |before| before.create),
            modified,
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            lease,
            value,
        };
        self.space.insert(put.key.clone(), kv.clone());
        let change =
            KeyChange { kind: EventKind::Put, key: put.key.clone(), after: Some(kv), before: before.clone() };
        self.changes.push(change);
        CommandOutcome::Put(self.revision(), before.filter(|_| put.prev_kv))
    }

    fn remove(&mut self, kv: &Kv) {
        self.space.remove(&kv.key);
        let before = Some(kv.clone());
        self.changes.push(KeyChange { kind: EventKind::Delete, key: kv.key.clone(), after: None, before });
    }

    fn delete(&mut self, delete: &DeleteRange) -> CommandOutcome {
        let deleted: Vec<_> =
            self.space.values().filter(|kv| within(&kv.key, &delete.key, &delete.end)).cloned().collect();
        deleted.iter().for_each(|kv| self.remove(kv));
        let count = deleted.len() as u64;
        CommandOutcome::Delete(self.revision(), count, if delete.prev_kv { deleted } else { Vec::new() })
    }

    fn is_move_rejected(&self, moving: &MovePrefix) -> bool {
        let MovePrefix { from, to, replace, count } = moving;
        let keys: Vec<&Bytes> = self.space.keys().collect();
        let sources: Vec<_> = keys.iter().filter(|key| key.starts_with(from)).collect();
        let moved = |key: &[u8]| [&to[..], &key[from.len()..]].concat();
        let in_the_way = keys.iter().filter(|key| key.starts_with(to) && !key.starts_with(from)).count();
        to.starts_with(from)
            || to.len() > from.len()
            || sources.iter().any(|key| moved(key).starts_with(from))
            || count.is_some_and(|count| count != sources.len() as u64)
            || (!replace && in_the_way > 0)
    }

    fn move_keys(&mut self, moving: &MovePrefix) -> CommandOutcome {
        let MovePrefix { from, to, .. } = moving;
        let all: Vec<Kv> = self.space.values().cloned().collect();
        let replaced: Vec<_> =
            all.iter().filter(|kv| kv.key.starts_with(to) && !kv.key.starts_with(from)).collect();
        replaced.iter().for_each(|kv| self.remove(kv));
        let moved: Vec<_> = all.iter().filter(|kv| kv.key.starts_with(from)).collect();
        for kv in &moved {
            self.put(&Put {
                key: [&to[..], &kv.key[from.len()..]].concat().into(),
                value: kv.value.clone(),
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            });
            self.remove(kv);
        }
        CommandOutcome::Moved(self.revision(), moved.len() as u64, replaced.len() as u64)
    }

    fn end_lease(&mut self, id: i64) {
        let deleted: Vec<_> = self.space.values().filter(|kv| kv.lease == id).cloned().collect();
        deleted.iter().for_each(|kv| self.remove(kv));
    }

    fn txn(&mut self, txn: &Txn) -> CommandOutcome {
        let (succeeded, ops) = self.branch(txn);
        let outcomes = ops
            .iter()
            .map(|op| match op {
                Op::Put(put) => self.put(put),
                Op::DeleteRange(delete) => self.delete(delete),
                Op::Txn(txn) => self.txn(txn),
                Op::Range(query) if query.revision.0 == 0 => {
                    CommandOutcome::Range(self.revision(), find(&self.space, query))
                }
                Op::Range(query) => CommandOutcome::Range(
                    self.revision(),
                    self.reference.range(query).expect("the revision was validated"),
                ),
            })
            .collect();
        // The header's revision belongs to the whole command, so the caller checks it.
        CommandOutcome::Txn(0, succeeded, outcomes)
    }
}

fn holds(space: &KeySpace, compare: &Compare) -> bool {
    let satisfies = |ordering: std::cmp::Ordering| match compare.op {
        CompareOp::Equal => ordering.is_eq(),
        CompareOp::Greater => ordering.is_gt(),
        CompareOp::Less => ordering.is_lt(),
        CompareOp::NotEqual => ordering.is_ne(),
    };
    let holds_for = |kv: Option<&Kv>| {
        let number = |of: fn(&Kv) -> i64| kv.map_or(0, of);
        match &compare.target {
            CompareTarget::Version(expected) => satisfies(number(|kv| kv.version as i64).cmp(expected)),
            CompareTarget::Create(expected) => satisfies(number(|kv| kv.create as i64).cmp(expected)),
            CompareTarget::Mod(expected) => satisfies(number(|kv| kv.modified as i64).cmp(expected)),
            CompareTarget::Lease(expected) => satisfies(number(|kv| kv.lease).cmp(expected)),
            CompareTarget::Value(expected) => kv.is_some_and(|kv| satisfies(kv.value.cmp(expected))),
        }
    };
    let mut matching = space.values().filter(|kv| within(&kv.key, &compare.key, &compare.end)).peekable();
    if matching.peek().is_none() { holds_for(None) } else { matching.all(|kv| holds_for(Some(kv))) }
}
