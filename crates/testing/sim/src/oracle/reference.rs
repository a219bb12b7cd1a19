//! A reference implementation of the keys model, kept as simple as possible: a map with every version of
//! every key.
//!
//! The oracles apply the committed log to it and compare its results with those of the members.
//!
//! Invariant: it shares no code with the model under test, only the command and result types.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ids::{Revision, Term};
use quorate_models::AuthRevision;
use quorate_models::accounts::UsersChange;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, DeleteResult, EventKind, ImportedChange,
    KeyEvent, KeyMeta, KeyValue, KeysError, KeysResult, MovePrefix, Op, OpResult, Put, PutResult, RangeEnd,
    RangeQuery, RangeResult, SortOrder, SortTarget, Txn, TxnResult, Value,
};

#[derive(Clone)]
struct KeyVersion {
    meta: KeyMeta,
    /// The value, or `None` for a tombstone.
    value: Option<Bytes>,
}

/// The reference state: all keys with their complete history, and the leases.
pub struct KeysReference {
    keys: BTreeMap<Bytes, Vec<KeyVersion>>,
    revision: u64,
    compacted: u64,
    leases: BTreeMap<i64, i64>,
    events: BTreeMap<u64, Vec<KeyEvent>>,
    /// The revision and sub-revision of the last imported change, while an import is in progress.
    importing: Option<(u64, u32)>,
    /// The revision that the current command creates, if it changes anything.
    pending_revision: u64,
    /// The auth revision, which counts changes to users and roles.
    auth_revision: AuthRevision,
    auth_enabled: bool,
}

impl Default for KeysReference {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            revision: 1,
            compacted: 0,
            leases: BTreeMap::new(),
            events: BTreeMap::new(),
            importing: None,
            pending_revision: 2,
            auth_revision: AuthRevision(1),
            auth_enabled: false,
        }
    }
}

fn is_in_range(key: &Bytes, end: &RangeEnd, candidate: &Bytes) -> bool {
    match end {
        RangeEnd::Single => candidate == key,
        RangeEnd::Before(end) => candidate >= key && candidate < end,
        RangeEnd::Unbounded => candidate >= key,
    }
}

impl KeysReference {
    /// Returns the number of live leases.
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

    /// Returns true if all keys are deleted and all history is compacted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let deleted = |versions: &Vec<KeyVersion>| versions.last().is_none_or(|last| last.value.is_none());
        self.compacted == self.revision && self.keys.values().all(deleted)
    }

    /// Returns the auth revision against which the commands of all models are checked.
    #[must_use]
    pub fn auth_revision(&self) -> AuthRevision {
        self.auth_revision
    }

    /// Returns the events of `revision`, in order.
    #[must_use]
    pub fn events_at(&self, revision: u64) -> &[KeyEvent] {
        self.events.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Returns whether `revision` or a later one has any events. An import may skip revisions.
    #[must_use]
    pub fn has_changed_since(&self, revision: Revision) -> bool {
        self.events.range(revision.0..).next().is_some()
    }

    fn version_at(&self, key: &Bytes, revision: u64) -> Option<&KeyVersion> {
        let versions = self.keys.get(key)?;
        versions.iter().rev().find(|v| v.meta.mod_revision.0 <= revision).filter(|v| v.value.is_some())
    }

    fn live_keys(&self, key: &Bytes, end: &RangeEnd, revision: u64) -> Vec<Bytes> {
        self.keys
            .range(key.clone()..)
            .take_while(|(candidate, _)| is_in_range(key, end, candidate))
            .filter(|(candidate, _)| self.version_at(candidate, revision).is_some())
            .map(|(candidate, _)| candidate.clone())
            .collect()
    }

    /// Returns the result that a member at revision `current` must give for a range query. All values are
    /// [`Value::Inline`].
    pub fn range(&self, query: &RangeQuery, current: u64) -> Result<RangeResult, KeysError> {
        let read_revision = if query.revision.0 == 0 { current } else { query.revision.0 };
        if read_revision > current {
            return Err(KeysError::FutureRevision { requested: query.revision, current: Revision(current) });
        }
        if query.revision.0 != 0 && read_revision < self.compacted {
            return Err(KeysError::Compacted { requested: query.revision, oldest: Revision(self.compacted) });
        }
        let mut kvs: Vec<KeyValue> = self
            .live_keys(&query.key, &query.end, read_revision)
            .into_iter()
            .map(|key| self.kv(&key, read_revision, query.keys_only))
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
        for (min, max, revision_of) in bounds {
            kvs.retain(|kv| revision_of(&kv.meta) >= min && (max.0 == 0 || revision_of(&kv.meta) <= max));
        }
        // The sort is stable, so equal rows stay in key order.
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

    fn kv(&self, key: &Bytes, read_revision: u64, keys_only: bool) -> KeyValue {
        let version = self.version_at(key, read_revision).expect("the key is live");
        let value = if keys_only {
            Value::Absent
        } else {
            Value::Inline(version.value.clone().expect("the version is not a tombstone"))
        };
        KeyValue { key: key.clone(), meta: version.meta, value }
    }

    /// Applies a committed command and returns the result that its client must receive.
    pub fn apply(&mut self, command: &Command, term: Term) -> KeysResult {
        let authorized_at = match command {
            Command::Authorized { authorization: authority, .. } => Some(authority.revision),
            Command::ChangeUsers { auth_revision, .. } => Some(*auth_revision),
            Command::LeaseExpire { .. } => Some(self.auth_revision),
            _ => (!self.auth_enabled).then_some(self.auth_revision),
        };
        if authorized_at != Some(self.auth_revision) {
            return KeysResult::StaleAuth { revision: Revision(self.revision), current: self.auth_revision };
        }
        if let Some(reply) = self.import(command) {
            return reply;
        }
        self.pending_revision = self.revision + 1;
        let command = command.without_auth();
        let reply = match self.validate(command) {
            Some(error) => KeysResult::Rejected { revision: Revision(self.revision), error },
            None => self.execute(command, term),
        };
        if self.events.contains_key(&self.pending_revision) {
            self.revision = self.pending_revision;
        }
        let revision = Revision(self.revision);
        match reply {
            KeysResult::Put(reply) => KeysResult::Put(PutResult { revision, ..reply }),
            KeysResult::DeleteRange(reply) => KeysResult::DeleteRange(DeleteResult { revision, ..reply }),
            KeysResult::Txn(reply) => KeysResult::Txn(TxnResult { revision, ..reply }),
            KeysResult::Move { moved, replaced, .. } => KeysResult::Move { revision, moved, replaced },
            KeysResult::Compact { .. } => KeysResult::Compact { revision },
            KeysResult::LeaseGrant { id, ttl_seconds, .. } => {
                KeysResult::LeaseGrant { revision, id, ttl_seconds }
            }
            KeysResult::LeaseRevoke { .. } => KeysResult::LeaseRevoke { revision },
            KeysResult::LeaseExpire { expired, .. } => KeysResult::LeaseExpire { revision, expired },
            KeysResult::Alarm { .. } => KeysResult::Alarm { revision },
            KeysResult::Import { .. } => unreachable!("import commands are handled earlier"),
            KeysResult::Deferred(_) => unreachable!("the reference builds complete results"),
            KeysResult::UsersChanged { current, .. } => KeysResult::UsersChanged { revision, current },
            KeysResult::StaleAuth { current, .. } => KeysResult::StaleAuth { revision, current },
            KeysResult::Rejected { error, .. } => KeysResult::Rejected { revision, error },
        }
    }

    /// Returns the revision at which the current command reads and writes, so that it sees its own earlier
    /// changes.
    fn write_revision(&self) -> u64 {
        self.pending_revision
    }

    fn validate(&self, command: &Command) -> Option<KeysError> {
        match command {
            Command::Put(put) => self.validate_put(put),
            Command::Txn(txn) => {
                let branch = if self.all_compares_hold(&txn.compare) { &txn.success } else { &txn.failure };
                branch.iter().find_map(|op| match op {
                    Op::Put(put) => self.validate_put(put),
                    Op::Range(query) => self.range(query, self.revision).err(),
                    Op::DeleteRange(_) => None,
                    Op::Txn(txn) => self.validate(&Command::Txn((**txn).clone())),
                })
            }
            Command::Move(request) => self.validate_move(request),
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

    fn validate_put(&self, put: &Put) -> Option<KeysError> {
        if (put.ignore_value || put.ignore_lease)
            && self.version_at(&put.key, self.write_revision()).is_none()
        {
            return Some(KeysError::KeyNotFound);
        }
        (put.lease != 0 && !self.leases.contains_key(&put.lease))
            .then_some(KeysError::LeaseNotFound { id: put.lease })
    }

    fn execute(&mut self, command: &Command, term: Term) -> KeysResult {
        let revision = Revision::ZERO;
        match command {
            Command::Put(put) => KeysResult::Put(self.put(put)),
            Command::DeleteRange(delete) => KeysResult::DeleteRange(self.delete(delete)),
            Command::Txn(txn) => KeysResult::Txn(self.txn(txn)),
            Command::Move(request) => self.move_keys(request),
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
            Command::Import(_) | Command::EndImport { .. } => {
                unreachable!("import commands are handled earlier")
            }
            Command::ChangeUsers { change, .. } => {
                self.auth_revision.0 += 1;
                match change {
                    UsersChange::Enable { .. } => self.auth_enabled = true,
                    UsersChange::Disable => self.auth_enabled = false,
                    _ => {}
                }
                KeysResult::UsersChanged { revision, current: self.auth_revision }
            }
            Command::Authorized { .. } => unreachable!("the authorization wrapper was removed"),
        }
    }

    /// Returns the result of an import command, or of any other command during an import. Returns `None` if
    /// the command is to be applied normally.
    fn import(&mut self, command: &Command) -> Option<KeysResult> {
        let revision = Revision(self.revision);
        let reject = |error| Some(KeysResult::Rejected { revision, error });
        let is_new = self.revision == 1 && self.compacted == 0;
        let (last, _) = self.importing.unwrap_or((1, u32::MAX));
        match command {
            Command::Import(_) | Command::EndImport { .. } if !is_new => {
                reject(KeysError::ImportIntoUsedStore { revision })
            }
            Command::Import(import) => {
                if let Some(lease) = import.leases.iter().find(|lease| self.leases.contains_key(&lease.id)) {
                    return reject(KeysError::LeaseExists { id: lease.id });
                }
                let mut last = self.importing.unwrap_or((1, u32::MAX));
                for change in &import.changes {
                    let position = (change.revision.0, change.sub);
                    if position <= last {
                        return reject(KeysError::ImportOrder { revision: change.revision, sub: change.sub });
                    }
                    last = position;
                }
                self.leases.extend(import.leases.iter().map(|lease| (lease.id, lease.ttl_seconds)));
                import.changes.iter().for_each(|change| self.import_change(change));
                self.importing =
                    Some(if import.changes.is_empty() { self.importing.unwrap_or((1, 0)) } else { last });
                Some(KeysResult::Import { revision })
            }
            Command::EndImport { revision: to, compacted } if to.0 < last || compacted > to => {
                reject(KeysError::ImportOrder { revision: *to, sub: 0 })
            }
            Command::EndImport { revision: to, compacted } => {
                (self.revision, self.compacted, self.importing) = (to.0, compacted.0, None);
                Some(KeysResult::Import { revision: *to })
            }
            _ if self.importing.is_none() => None,
            Command::Alarm { .. } => None,
            Command::LeaseExpire { .. } => Some(KeysResult::LeaseExpire { revision, expired: Vec::new() }),
            _ => reject(KeysError::Importing),
        }
    }

    fn import_change(&mut self, change: &ImportedChange) {
        let (key, main) = (&change.key, change.revision);
        let previous = self.version_at(key, main.0).is_some().then(|| self.kv(key, main.0, false));
        let put = change.put.as_ref();
        let meta = put.map_or(KeyMeta { mod_revision: main, ..KeyMeta::default() }, |put| KeyMeta {
            create_revision: put.create_revision,
            mod_revision: main,
            version: put.version,
            lease: if self.leases.contains_key(&put.lease) { put.lease } else { 0 },
        });
        let value = put.map(|put| put.value.clone());
        self.keys.entry(key.clone()).or_default().push(KeyVersion { meta, value: value.clone() });
        let kind = if put.is_some() { EventKind::Put } else { EventKind::Delete };
        let kv = KeyValue { key: key.clone(), meta, value: value.map_or(Value::Absent, Value::Inline) };
        self.events.entry(main.0).or_default().push(KeyEvent { kind, kv, previous });
    }

    /// Returns the live keys that start with `prefix`.
    fn keys_with_prefix(&self, prefix: &Bytes) -> Vec<Bytes> {
        let mut all = self.live_keys(&Bytes::new(), &RangeEnd::Unbounded, self.write_revision());
        all.retain(|key| key.starts_with(prefix));
        all
    }

    fn validate_move(&self, request: &MovePrefix) -> Option<KeysError> {
        let MovePrefix { from, to, replace, count } = request;
        let keys = self.keys_with_prefix(from);
        let stays_in_source = |key: &Bytes| [&to[..], &key[from.len()..]].concat().starts_with(from);
        if to.starts_with(from) || to.len() > from.len() || keys.iter().any(stays_in_source) {
            return Some(KeysError::MoveIntoItself);
        }
        let actual_count = keys.len() as u64;
        if let Some(expected_count) = count.filter(|expected_count| *expected_count != actual_count) {
            return Some(KeysError::MoveIncomplete { actual: actual_count, expected: expected_count });
        }
        let count = self.keys_with_prefix(to).iter().filter(|key| !key.starts_with(from)).count() as u64;
        (!replace && count > 0).then_some(KeysError::MoveOntoKeys { count })
    }

    fn move_keys(&mut self, request: &MovePrefix) -> KeysResult {
        let MovePrefix { from, to, .. } = request;
        let mut replaced = self.keys_with_prefix(to);
        replaced.retain(|key| !key.starts_with(from));
        replaced.iter().for_each(|key| self.delete_key(key));
        let moved = self.keys_with_prefix(from);
        for key in &moved {
            let value = self.version_at(key, self.write_revision()).and_then(|version| version.value.clone());
            self.put(&Put {
                key: [&to[..], &key[from.len()..]].concat().into(),
                value: value.expect("the version is not a tombstone"),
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
            .filter(|key| self.version_at(key, self.write_revision()).is_some_and(|v| v.meta.lease == id))
            .cloned()
            .collect();
        for key in attached {
            self.delete_key(&key);
        }
        true
    }

    fn previous(&self, key: &Bytes, is_requested: bool) -> Option<KeyValue> {
        (is_requested && self.version_at(key, self.write_revision()).is_some())
            .then(|| self.kv(key, self.write_revision(), false))
    }

    fn put(&mut self, put: &Put) -> PutResult {
        let reply = PutResult { revision: Revision::ZERO, previous: self.previous(&put.key, put.prev_kv) };
        let old = self.version_at(&put.key, self.write_revision()).cloned();
        let meta = KeyMeta {
            create_revision: old
                .as_ref()
                .map_or(Revision(self.write_revision()), |old| old.meta.create_revision),
            mod_revision: Revision(self.write_revision()),
            version: old.as_ref().map_or(1, |old| old.meta.version + 1),
            lease: if put.ignore_lease { old.as_ref().map_or(0, |old| old.meta.lease) } else { put.lease },
        };
        let value = match &old {
            Some(old) if put.ignore_value => old.value.clone().expect("the version is not a tombstone"),
            _ => put.value.clone(),
        };
        let previous = self.previous(&put.key, true);
        self.keys.entry(put.key.clone()).or_default().push(KeyVersion { meta, value: Some(value.clone()) });
        let kv = KeyValue { key: put.key.clone(), meta, value: Value::Inline(value) };
        self.events.entry(self.pending_revision).or_default().push(KeyEvent {
            kind: EventKind::Put,
            kv,
            previous,
        });
        reply
    }

    fn delete_key(&mut self, key: &Bytes) {
        let previous = self.previous(key, true);
        let meta = KeyMeta { mod_revision: Revision(self.write_revision()), ..KeyMeta::default() };
        self.keys.entry(key.clone()).or_default().push(KeyVersion { meta, value: None });
        let kv = KeyValue { key: key.clone(), meta, value: Value::Absent };
        self.events.entry(self.pending_revision).or_default().push(KeyEvent {
            kind: EventKind::Delete,
            kv,
            previous,
        });
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteResult {
        let keys = self.live_keys(&delete.key, &delete.end, self.write_revision());
        let previous = keys.iter().filter_map(|key| self.previous(key, delete.prev_kv)).collect();
        for key in &keys {
            self.delete_key(key);
        }
        DeleteResult { revision: Revision::ZERO, deleted: keys.len() as u64, previous }
    }

    fn txn(&mut self, txn: &Txn) -> TxnResult {
        let succeeded = self.all_compares_hold(&txn.compare);
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let responses = branch
            .iter()
            .map(|op| match op {
                Op::Put(put) => OpResult::Put(self.put(put)),
                Op::DeleteRange(delete) => OpResult::DeleteRange(self.delete(delete)),
                Op::Txn(txn) => OpResult::Txn(self.txn(txn)),
                Op::Range(query) => {
                    let reply = self
                        .range(query, self.write_revision())
                        .expect("invalid ranges are rejected before any change");
                    OpResult::Range(RangeResult { revision: Revision::ZERO, ..reply })
                }
            })
            .collect();
        TxnResult { revision: Revision::ZERO, succeeded, responses }
    }

    fn all_compares_hold(&self, compares: &[Compare]) -> bool {
        compares.iter().all(|compare| {
            let keys = self.live_keys(&compare.key, &compare.end, self.write_revision());
            if keys.is_empty() {
                return !matches!(compare.target, CompareTarget::Value(_)) && compare_holds(compare, None);
            }
            keys.iter().all(|key| compare_holds(compare, self.version_at(key, self.write_revision())))
        })
    }
}

fn compare_holds(compare: &Compare, version: Option<&KeyVersion>) -> bool {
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
        let mut reference = KeysReference::default();
        assert!(
            matches!(reference.apply(&put("a", "1"), Term(1)), KeysResult::Put(p) if p.revision == Revision(2) && p.previous.is_none())
        );
        let KeysResult::Put(second) = reference.apply(&put("a", "2"), Term(1)) else {
            panic!("a put returns a put result")
        };
        assert_eq!(second.previous.unwrap().meta.version, 1);
        let KeysResult::DeleteRange(deletion) = reference.apply(&Command::DeleteRange(delete("b")), Term(1))
        else {
            panic!()
        };
        assert_eq!((deletion.revision, deletion.deleted), (Revision(3), 0));
        reference.apply(&Command::DeleteRange(delete("a")), Term(1));
        assert_eq!(reference.revision(), 4);
        assert_eq!(reference.events_at(4)[0].kind, EventKind::Delete);
        reference.apply(&put("a", "3"), Term(1));
        assert_eq!(
            reference.version_at(&Bytes::from_static(b"a"), 5).unwrap().meta.create_revision,
            Revision(5)
        );
        assert!(reference.version_at(&Bytes::from_static(b"a"), 4).is_none());
    }

    #[test]
    fn an_expiry_decided_in_an_earlier_term_changes_nothing() {
        let mut reference = KeysReference::default();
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
