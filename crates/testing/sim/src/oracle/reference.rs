//! What the keys model must do, written a second time and as plainly as possible: every version of every key in a map.
//!
//! The oracles feed it the committed log and compare what members answer with what it answers. Invariant: it shares no
//! code with the model that it judges, only the types of its commands and replies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ids::{Revision, Term};
use quorate_models::AuthRevision;
use quorate_models::accounts::UsersChange;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, DeleteResult, KeyEvent, EventKind, ImportedChange,
    KeyMeta, KeyValue, KeysError, MovePrefix, Op, OpResult, Put, PutResult, RangeEnd, RangeQuery, RangeResult, KeysResult,
    SortOrder, SortTarget, Txn, TxnResult, Value,
};

#[derive(Clone)]
struct Version {
    meta: KeyMeta,
    /// `None`: deleted.
    value: Option<Bytes>,
}

/// The keys, their whole history, and the leases.
pub struct Reference {
    keys: BTreeMap<Bytes, Vec<Version>>,
    revision: u64,
    compacted: u64,
    leases: BTreeMap<i64, i64>,
    events: BTreeMap<u64, Vec<KeyEvent>>,
    /// While another store is being imported: its last change.
    importing: Option<(u64, u32)>,
    /// The revision that the command being applied makes, if it changes anything.
    making: u64,
    /// Changes of users and roles so far, and whether clients are asked who they are.
    auth_revision: AuthRevision,
    asks: bool,
}

impl Default for Reference {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            revision: 1,
            compacted: 0,
            leases: BTreeMap::new(),
            events: BTreeMap::new(),
            importing: None,
            making: 2,
            auth_revision: AuthRevision(1),
            asks: false,
        }
    }
}

fn inside(key: &Bytes, end: &RangeEnd, candidate: &Bytes) -> bool {
    match end {
        RangeEnd::Single => candidate == key,
        RangeEnd::Before(end) => candidate >= key && candidate < end,
        RangeEnd::Unbounded => candidate >= key,
    }
}

impl Reference {
    /// How many leases are alive.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.leases.len()
    }

    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    #[must_use]
    pub fn compacted(&self) -> u64 {
        self.compacted
    }

    /// True where no key is left, and none of the past either.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let deleted = |versions: &Vec<Version>| versions.last().is_none_or(|last| last.value.is_none());
        self.compacted == self.revision && self.keys.values().all(deleted)
    }

    /// What commands of all models are held against.
    #[must_use]
    pub fn auth_revision(&self) -> AuthRevision {
        self.auth_revision
    }

    /// The changes that made `revision`, in order.
    #[must_use]
    pub fn events_at(&self, revision: u64) -> &[KeyEvent] {
        self.events.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Whether `revision` or a later one changed anything: an import may leave some out.
    #[must_use]
    pub fn has_changed_since(&self, revision: Revision) -> bool {
        self.events.range(revision.0..).next().is_some()
    }

    fn at(&self, key: &Bytes, revision: u64) -> Option<&Version> {
        let versions = self.keys.get(key)?;
        versions.iter().rev().find(|v| v.meta.mod_revision.0 <= revision).filter(|v| v.value.is_some())
    }

    fn live_keys(&self, key: &Bytes, end: &RangeEnd, revision: u64) -> Vec<Bytes> {
        self.keys
            .range(key.clone()..)
            .take_while(|(candidate, _)| inside(key, end, candidate))
            .filter(|(candidate, _)| self.at(candidate, revision).is_some())
            .map(|(candidate, _)| candidate.clone())
            .collect()
    }

    /// A read, as a member whose store is at `current` must answer it; values are [`Value::Here`].
    pub fn range(&self, query: &RangeQuery, current: u64) -> Result<RangeResult, KeysError> {
        let at = if query.revision.0 == 0 { current } else { query.revision.0 };
        if at > current {
            return Err(KeysError::FutureRevision { requested: query.revision, current: Revision(current) });
        }
        if query.revision.0 != 0 && at < self.compacted {
            return Err(KeysError::Compacted { requested: query.revision, oldest: Revision(self.compacted) });
        }
        let mut kvs: Vec<KeyValue> = self
            .live_keys(&query.key, &query.end, at)
            .into_iter()
            .map(|key| self.kv(&key, at, query.keys_only))
            .collect();
        let count = kvs.len() as u64;
        let bounds = [
            (
                query.min_mod_revision,
                query.max_mod_revision,
                (|m: &KeyMeta| m.mod_revision) as fn(&KeyMeta) -> Revision,
            ),
            (query.min_create_revision, query.max_create_revision, |m: &KeyMeta| m.create_revision),
        ];
        for (min, max, of) in bounds {
            kvs.retain(|kv| of(&kv.meta) >= min && (max.0 == 0 || of(&kv.meta) <= max));
        }
        // Equal rows stay in the order of their keys.
        kvs.sort_by(|a, b| {
            let order = match query.sort_target {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.meta.version.cmp(&b.meta.version),
                SortTarget::Create => a.meta.create_revision.cmp(&b.meta.create_revision),
                SortTarget::Mod => a.meta.mod_revision.cmp(&b.meta.mod_revision),
                SortTarget::Value => unreachable!("the workload does not sort by value"),
            };
            if query.sort_order == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = query.limit > 0 && kvs.len() as u64 > query.limit;
        if more {
            kvs.truncate(query.limit as usize);
        }
        if query.count_only {
            return Ok(RangeResult { revision: Revision(current), kvs: Vec::new(), more: false, count });
        }
        Ok(RangeResult { revision: Revision(current), kvs, more, count })
    }

    fn kv(&self, key: &Bytes, at: u64, keys_only: bool) -> KeyValue {
        let version = self.at(key, at).expect("a live key");
        let value = if keys_only {
            Value::Absent
        } else {
            Value::Inline(version.value.clone().expect("a live version"))
        };
        KeyValue { key: key.clone(), meta: version.meta, value }
    }

    /// Applies a committed command and says what its client must hear.
    pub fn apply(&mut self, command: &Command, term: Term) -> KeysResult {
        let judged_at = match command {
            Command::Authorized { authority, .. } => Some(authority.revision),
            Command::ChangeUsers { auth_revision: version_at, .. } => Some(*at),
            Command::LeaseExpire { .. } => Some(self.auth_revision),
            _ => (!self.asks).then_some(self.auth_revision),
        };
        if judged_at != Some(self.auth_revision) {
            return KeysResult::StaleAuth { revision: Revision(self.revision), current: self.auth_revision };
        }
        if let Some(reply) = self.import(command) {
            return reply;
        }
        self.making = self.revision + 1;
        let command = command.without_auth();
        let reply = match self.refusal(command) {
            Some(error) => KeysResult::Rejected { revision: Revision(self.revision), error },
            None => self.change(command, term),
        };
        if self.events.contains_key(&self.making) {
            self.revision = self.making;
        }
        let revision = Revision(self.revision);
        match reply {
            KeysResult::Put(reply) => KeysResult::Put(PutResult { revision, ..reply }),
            KeysResult::DeleteRange(reply) => KeysResult::DeleteRange(DeleteResult { revision, ..reply }),
            KeysResult::Txn(reply) => KeysResult::Txn(TxnResult { revision, ..reply }),
            KeysResult::Move { moved, replaced, .. } => KeysResult::Move { revision, moved, replaced },
            KeysResult::Compact { .. } => KeysResult::Compact { revision },
            KeysResult::LeaseGrant { id, ttl_seconds, .. } => KeysResult::LeaseGrant { revision, id, ttl_seconds },
            KeysResult::LeaseRevoke { .. } => KeysResult::LeaseRevoke { revision },
            KeysResult::LeaseExpire { expired, .. } => KeysResult::LeaseExpire { revision, expired },
            KeysResult::Alarm { .. } => KeysResult::Alarm { revision },
            KeysResult::Import { .. } => unreachable!("answered before"),
            KeysResult::UsersChanged { current, .. } => KeysResult::UsersChanged { revision, current },
            KeysResult::StaleAuth { current, .. } => KeysResult::StaleAuth { revision, current },
            KeysResult::Rejected { error, .. } => KeysResult::Rejected { revision, error },
        }
    }

    /// The end of a chain of events of one revision: where the next command's begins.
    fn now(&self) -> u64 {
        self.making
    }

    fn refusal(&self, command: &Command) -> Option<KeysError> {
        match command {
            Command::Put(put) => self.put_refusal(put),
            Command::Txn(txn) => {
                let branch = if self.holds(&txn.compare) { &txn.success } else { &txn.failure };
                branch.iter().find_map(|op| match op {
                    Op::Put(put) => self.put_refusal(put),
                    Op::Range(query) => self.range(query, self.revision).err(),
                    Op::DeleteRange(_) => None,
                    Op::Txn(txn) => self.refusal(&Command::Txn((**txn).clone())),
                })
            }
            Command::Move(moving) => self.move_refusal(moving),
            Command::Compact { revision } if revision.0 > self.revision => {
                Some(KeysError::FutureRevision { requested: *revision, current: Revision(self.revision) })
            }
            Command::Compact { revision } if revision.0 <= self.compacted => {
                Some(KeysError::Compacted { requested: *revision, oldest: Revision(self.compacted) })
            }
            Command::LeaseGrant { id, .. } if self.leases.contains_key(id) => {
                Some(KeysError::LeaseExists { id: *id })
            }
            Command::LeaseRevoke { id } if !self.leases.contains_key(id) => {
                Some(KeysError::LeaseNotFound { id: *id })
            }
            _ => None,
        }
    }

    fn put_refusal(&self, put: &Put) -> Option<KeysError> {
        if (put.ignore_value || put.ignore_lease) && self.at(&put.key, self.now()).is_none() {
            return Some(KeysError::KeyNotFound);
        }
        (put.lease != 0 && !self.leases.contains_key(&put.lease))
            .then_some(KeysError::LeaseNotFound { id: put.lease })
    }

    fn change(&mut self, command: &Command, term: Term) -> KeysResult {
        let revision = Revision::ZERO;
        match command {
            Command::Put(put) => KeysResult::Put(self.put(put)),
            Command::DeleteRange(delete) => KeysResult::DeleteRange(self.delete(delete)),
            Command::Txn(txn) => KeysResult::Txn(self.txn(txn)),
            Command::Move(moving) => self.move_keys(moving),
            Command::Compact { revision: to } => {
                self.compacted = to.0;
                KeysResult::Compact { revision }
            }
            Command::LeaseGrant { id, ttl_seconds } => {
                self.leases.insert(*id, *ttl_seconds);
                KeysResult::LeaseGrant { revision, id: *id, ttl_seconds: *ttl_seconds }
            }
            Command::LeaseRevoke { id } => {
                self.end_lease(*id);
                KeysResult::LeaseRevoke { revision }
            }
            Command::LeaseExpire { term: decided, ids } => {
                let live = if *decided == term { ids.as_slice() } else { &[] };
                let expired = live.iter().copied().filter(|id| self.end_lease(*id)).collect();
                KeysResult::LeaseExpire { revision, expired }
            }
            Command::Alarm { .. } => KeysResult::Alarm { revision },
            Command::Import(_) | Command::EndImport { .. } => unreachable!("answered before"),
            Command::ChangeUsers { change, .. } => {
                self.auth_revision.0 += 1;
                match change {
                    UsersChange::Enable { .. } => self.asks = true,
                    UsersChange::Disable => self.asks = false,
                    _ => {}
                }
                KeysResult::UsersChanged { revision, current: self.auth_revision }
            }
            Command::Authorized { .. } => unreachable!("it is taken bare"),
        }
    }

    /// The answer to a command of an import, or to any other while one is under way.
    fn import(&mut self, command: &Command) -> Option<KeysResult> {
        let revision = Revision(self.revision);
        let refused = |error| Some(KeysResult::Rejected { revision, error });
        let is_new = self.revision == 1 && self.compacted == 0;
        let (last, _) = self.importing.unwrap_or((1, u32::MAX));
        match command {
            Command::Import(_) | Command::EndImport { .. } if !is_new => {
                refused(KeysError::ImportIntoUsedStore { revision })
            }
            Command::Import(import) => {
                if let Some(lease) = import.leases.iter().find(|lease| self.leases.contains_key(&lease.id)) {
                    return refused(KeysError::LeaseExists { id: lease.id });
                }
                let mut last = self.importing.unwrap_or((1, u32::MAX));
                for change in &import.changes {
                    let place = (change.revision.0, change.sub);
                    if place <= last {
                        return refused(KeysError::ImportOrder {
                            revision: change.revision,
                            sub: change.sub,
                        });
                    }
                    last = place;
                }
                self.leases.extend(import.leases.iter().map(|lease| (lease.id, lease.ttl_seconds)));
                import.changes.iter().for_each(|change| self.import_change(change));
                self.importing =
                    Some(if import.changes.is_empty() { self.importing.unwrap_or((1, 0)) } else { last });
                Some(KeysResult::Import { revision })
            }
            Command::EndImport { revision: to, compacted } if to.0 < last || compacted > to => {
                refused(KeysError::ImportOrder { revision: *to, sub: 0 })
            }
            Command::EndImport { revision: to, compacted } => {
                (self.revision, self.compacted, self.importing) = (to.0, compacted.0, None);
                Some(KeysResult::Import { revision: *to })
            }
            _ if self.importing.is_none() => None,
            Command::Alarm { .. } => None,
            Command::LeaseExpire { .. } => Some(KeysResult::LeaseExpire { revision, expired: Vec::new() }),
            _ => refused(KeysError::Importing),
        }
    }

    fn import_change(&mut self, change: &ImportedChange) {
        let (key, main) = (&change.key, change.revision);
        let previous = self.at(key, main.0).is_some().then(|| self.kv(key, main.0, false));
        let put = change.put.as_ref();
        let meta = put.map_or(KeyMeta { mod_revision: main, ..KeyMeta::default() }, |put| KeyMeta {
            create_revision: put.create_revision,
            mod_revision: main,
            version: put.version,
            lease: if self.leases.contains_key(&put.lease) { put.lease } else { 0 },
        });
        let value = put.map(|put| put.value.clone());
        self.keys.entry(key.clone()).or_default().push(Version { meta, value: value.clone() });
        let kind = if put.is_some() { EventKind::Put } else { EventKind::Delete };
        let kv = KeyValue { key: key.clone(), meta, value: value.map_or(Value::Absent, Value::Inline) };
        self.events.entry(main.0).or_default().push(KeyEvent { kind, kv, previous });
    }

    /// The keys that are live and begin with a prefix.
    fn beginning(&self, prefix: &Bytes) -> Vec<Bytes> {
        let mut all = self.live_keys(&Bytes::new(), &RangeEnd::Unbounded, self.now());
        all.retain(|key| key.starts_with(prefix));
        all
    }

    fn move_refusal(&self, moving: &MovePrefix) -> Option<KeysError> {
        let MovePrefix { from, to, replace, count } = moving;
        let keys = self.beginning(from);
        let again = |key: &Bytes| [&to[..], &key[from.len()..]].concat().starts_with(from);
        if to.starts_with(from) || to.len() > from.len() || keys.iter().any(again) {
            return Some(KeysError::MoveIntoItself);
        }
        let found = keys.len() as u64;
        if let Some(wanted) = count.filter(|wanted| *wanted != found) {
            return Some(KeysError::MoveIncomplete { actual: actual_count, expected: expected_count });
        }
        let count = self.beginning(to).iter().filter(|key| !key.starts_with(from)).count() as u64;
        (!replace && count > 0).then_some(KeysError::MoveOntoKeys { count })
    }

    fn move_keys(&mut self, moving: &MovePrefix) -> KeysResult {
        let MovePrefix { from, to, .. } = moving;
        let mut replaced = self.beginning(to);
        replaced.retain(|key| !key.starts_with(from));
        replaced.iter().for_each(|key| self.delete_key(key));
        let moved = self.beginning(from);
        for key in &moved {
            let value = self.at(key, self.now()).and_then(|version| version.value.clone());
            self.put(&Put {
                key: [&to[..], &key[from.len()..]].concat().into(),
                value: value.expect("a live version"),
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            });
            self.delete_key(key);
        }
        let (moved, replaced) = (moved.len() as u64, replaced.len() as u64);
        KeysResult::Move { revision: Revision::ZERO, moved, replaced }
    }

    fn end_lease(&mut self, id: i64) -> bool {
        if self.leases.remove(&id).is_none() {
            return false;
        }
        let attached: BTreeSet<Bytes> = self
            .keys
            .keys()
            .filter(|key| self.at(key, self.now()).is_some_and(|v| v.meta.lease == id))
            .cloned()
            .collect();
        for key in attached {
            self.delete_key(&key);
        }
        true
    }

    fn previous(&self, key: &Bytes, wanted: bool) -> Option<KeyValue> {
        (wanted && self.at(key, self.now()).is_some()).then(|| self.kv(key, self.now(), false))
    }

    fn put(&mut self, put: &Put) -> PutResult {
        let reply = PutResult { revision: Revision::ZERO, previous: self.previous(&put.key, put.prev_kv) };
        let old = self.at(&put.key, self.now()).cloned();
        let meta = KeyMeta {
            create_revision: old.as_ref().map_or(Revision(self.now()), |old| old.meta.create_revision),
            mod_revision: Revision(self.now()),
            version: old.as_ref().map_or(1, |old| old.meta.version + 1),
            lease: if put.ignore_lease { old.as_ref().map_or(0, |old| old.meta.lease) } else { put.lease },
        };
        let value = match &old {
            Some(old) if put.ignore_value => old.value.clone().expect("a live version"),
            _ => put.value.clone(),
        };
        let previous = self.previous(&put.key, true);
        self.keys.entry(put.key.clone()).or_default().push(Version { meta, value: Some(value.clone()) });
        let kv = KeyValue { key: put.key.clone(), meta, value: Value::Inline(value) };
        self.events.entry(self.making).or_default().push(KeyEvent { kind: EventKind::Put, kv, previous });
        reply
    }

    fn delete_key(&mut self, key: &Bytes) {
        let previous = self.previous(key, true);
        let meta = KeyMeta { mod_revision: Revision(self.now()), ..KeyMeta::default() };
        self.keys.entry(key.clone()).or_default().push(Version { meta, value: None });
        let kv = KeyValue { key: key.clone(), meta, value: Value::Absent };
        self.events.entry(self.making).or_default().push(KeyEvent { kind: EventKind::Delete, kv, previous });
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteResult {
        let keys = self.live_keys(&delete.key, &delete.end, self.now());
        let previous = keys.iter().filter_map(|key| self.previous(key, delete.prev_kv)).collect();
        for key in &keys {
            self.delete_key(key);
        }
        DeleteResult { revision: Revision::ZERO, deleted: keys.len() as u64, previous }
    }

    fn txn(&mut self, txn: &Txn) -> TxnResult {
        let succeeded = self.holds(&txn.compare);
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let responses = branch
            .iter()
            .map(|op| match op {
                Op::Put(put) => OpResult::Put(self.put(put)),
                Op::DeleteRange(delete) => OpResult::DeleteRange(self.delete(delete)),
                Op::Txn(txn) => OpResult::Txn(self.txn(txn)),
                Op::Range(query) => {
                    let reply = self.range(query, self.now()).expect("refused before anything changed");
                    OpResult::Range(RangeResult { revision: Revision::ZERO, ..reply })
                }
            })
            .collect();
        TxnResult { revision: Revision::ZERO, succeeded, responses }
    }

    fn holds(&self, compares: &[Compare]) -> bool {
        compares.iter().all(|compare| {
            let keys = self.live_keys(&compare.key, &compare.end, self.now());
            if keys.is_empty() {
                return !matches!(compare.target, CompareTarget::Value(_)) && compared(compare, None);
            }
            keys.iter().all(|key| compared(compare, self.at(key, self.now())))
        })
    }
}

fn compared(compare: &Compare, version: Option<&Version>) -> bool {
    let meta = version.map(|v| v.meta).unwrap_or_default();
    let ordering = match &compare.target {
        CompareTarget::Version(v) => (meta.version as i64).cmp(v),
        CompareTarget::Create(r) => (meta.create_revision.0 as i64).cmp(r),
        CompareTarget::Mod(r) => (meta.mod_revision.0 as i64).cmp(r),
        CompareTarget::Lease(l) => meta.lease.cmp(l),
        CompareTarget::Value(value) => version.and_then(|v| v.value.clone()).unwrap_or_default().cmp(value),
    };
    match compare.op {
        CompareOp::Equal => ordering.is_eq(),
        CompareOp::Greater => ordering.is_gt(),
        CompareOp::Less => ordering.is_lt(),
        CompareOp::NotEqual => ordering.is_ne(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Command {
        Command::Put(Put {
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from_static(value.as_bytes()),
            lease: 0,
            prev_kv: true,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    fn delete(key: &'static str) -> DeleteRange {
        DeleteRange { key: Bytes::from_static(key.as_bytes()), end: RangeEnd::Single, prev_kv: false }
    }

    #[test]
    fn revisions_versions_and_tombstones_count_as_in_etcd() {
        let mut reference = Reference::default();
        assert!(
            matches!(reference.apply(&put("a", "1"), Term(1)), KeysResult::Put(p) if p.revision == Revision(2) && p.previous.is_none())
        );
        let KeysResult::Put(second) = reference.apply(&put("a", "2"), Term(1)) else {
            panic!("a put answers as one")
        };
        assert_eq!(second.previous.unwrap().meta.version, 1);
        let KeysResult::DeleteRange(gone) = reference.apply(&Command::DeleteRange(delete("b")), Term(1)) else {
            panic!()
        };
        assert_eq!((gone.revision, gone.deleted), (Revision(3), 0));
        reference.apply(&Command::DeleteRange(delete("a")), Term(1));
        assert_eq!(reference.revision(), 4);
        assert_eq!(reference.events_at(4)[0].kind, EventKind::Delete);
        reference.apply(&put("a", "3"), Term(1));
        assert_eq!(reference.at(&Bytes::from_static(b"a"), 5).unwrap().meta.create_revision, Revision(5));
        assert!(reference.at(&Bytes::from_static(b"a"), 4).is_none());
    }

    #[test]
    fn an_expiry_decided_in_an_earlier_term_changes_nothing() {
        let mut reference = Reference::default();
        reference.apply(&Command::LeaseGrant { id: 7, ttl_seconds: 5 }, Term(1));
        let expire = Command::LeaseExpire { term: Term(1), ids: vec![7] };
        assert!(
            matches!(reference.apply(&expire, Term(2)), KeysResult::LeaseExpire { expired, .. } if expired.is_empty())
        );
        assert!(
            matches!(reference.apply(&expire, Term(1)), KeysResult::LeaseExpire { expired, .. } if expired == [7])
        );
    }
}
