//! Counters of the commands and operations that the apply stage has applied. They are used only for metrics.

use quorate_ids::LogIndex;
use quorate_models::accounts::UsersChange;
use quorate_models::keys::{Command, KeysResult, LeaseQuery, LeaseStatus, Op, Txn, TxnResult};
use quorate_models::{ApplyRejection, CommandBudget, CommandResult, Query, QueryResult};
use quorate_store::Work;

/// The work that was counted for the command of one log entry. It is the same on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryWork {
    pub index: LogIndex,
    pub work: Work,
    /// Whether the command exceeded its budget when it could not be rejected.
    pub has_overrun: bool,
}

/// The counters of one iteration of the apply stage.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ApplyCounters {
    /// The kind of each command, as named in etcd's metrics, and whether it succeeded.
    pub commands: Vec<(&'static str, bool)>,
    pub puts: u64,
    /// The total size of the keys and values put.
    pub put_bytes: u64,
    pub deletes: u64,
    pub ranges: u64,
    /// The number of transactions with more than one operation.
    pub txns: u64,
    /// The TTL of each granted lease, in seconds.
    pub granted_seconds: Vec<i64>,
    /// The number of leases revoked before their expiry.
    pub leases_revoked: u64,
    pub leases_expired: u64,
    pub leases_renewed: u64,
    /// The work of each command, of any model.
    pub work: Vec<EntryWork>,
    /// The number of commands that were rejected for exceeding their work budget.
    pub over_budget: u64,
}

impl ApplyCounters {
    pub(crate) fn clear(&mut self) {
        let Self { mut commands, mut granted_seconds, mut work, .. } = std::mem::take(self);
        commands.clear();
        granted_seconds.clear();
        work.clear();
        (self.commands, self.granted_seconds, self.work) = (commands, granted_seconds, work);
    }

    /// Counts the work of a completed command.
    pub(crate) fn count_work(&mut self, index: LogIndex, budget: &CommandBudget, result: &CommandResult) {
        self.work.push(EntryWork { index, work: budget.used(), has_overrun: budget.has_overrun() });
        self.over_budget +=
            u64::from(matches!(result, CommandResult::Rejected(ApplyRejection::OverBudget { .. })));
    }

    /// Counts a served query.
    pub(crate) fn count_query(&mut self, query: Query, result: QueryResult) {
        let renews = matches!(query, Query::Keys(LeaseQuery { renew: true, .. }));
        self.leases_renewed +=
            u64::from(renews && matches!(result, QueryResult::Keys(LeaseStatus::Alive { .. })));
    }

    /// Counts an applied command. etcd's metrics cover only the keys model.
    pub(crate) fn count(&mut self, command: &quorate_models::Command, reply: &quorate_models::CommandResult) {
        if let (quorate_models::Command::Keys(command), quorate_models::CommandResult::Keys(reply)) =
            (command, reply)
        {
            self.count_keys(command, reply.outline());
        }
    }

    fn count_keys(&mut self, command: &Command, reply: &KeysResult) {
        let command = command.without_auth();
        let succeeded = !matches!(reply, KeysResult::Rejected { .. } | KeysResult::StaleAuth { .. });
        self.commands.push((kind_of(command), succeeded));
        let before = self.operations();
        match (command, reply) {
            _ if !succeeded => {}
            (Command::Put(put), _) => self.count_put(&put.key, &put.value),
            (Command::DeleteRange(_), _) => self.deletes += 1,
            (Command::Txn(txn), KeysResult::Txn(reply)) => self.count_txn(txn, reply),
            (_, KeysResult::LeaseGrant { ttl_seconds, .. }) => self.granted_seconds.push(*ttl_seconds),
            (_, KeysResult::LeaseRevoke { .. }) => self.leases_revoked += 1,
            (_, KeysResult::LeaseExpire { expired, .. }) => self.leases_expired += expired.len() as u64,
            _ => {}
        }
        self.txns += u64::from(self.operations() - before > 1);
    }

    fn operations(&self) -> u64 {
        self.puts + self.deletes + self.ranges
    }

    fn count_put(&mut self, key: &[u8], value: &[u8]) {
        self.puts += 1;
        self.put_bytes += (key.len() + value.len()) as u64;
    }

    /// Counts the operations of the branch that was executed.
    fn count_txn(&mut self, txn: &Txn, reply: &TxnResult) {
        let branch = if reply.succeeded { &txn.success } else { &txn.failure };
        for (op, reply) in branch.iter().zip(&reply.responses) {
            match (op, reply) {
                (Op::Put(put), _) => self.count_put(&put.key, &put.value),
                (Op::DeleteRange(_), _) => self.deletes += 1,
                (Op::Range(_), _) => self.ranges += 1,
                (Op::Txn(nested), quorate_models::keys::OpResult::Txn(reply)) => {
                    self.count_txn(nested, reply)
                }
                (Op::Txn(_), _) => {}
            }
        }
    }
}

fn kind_of(command: &Command) -> &'static str {
    match command {
        Command::Put(_) => "Put",
        Command::DeleteRange(_) => "DeleteRange",
        Command::Txn(_) => "Txn",
        Command::Compact { .. } => "Compaction",
        Command::LeaseGrant { .. } => "LeaseGrant",
        Command::LeaseRevoke { .. } | Command::LeaseExpire { .. } => "LeaseRevoke",
        Command::Alarm { .. } => "Alarm",
        Command::ChangeUsers { change, .. } => match change {
            UsersChange::Enable { .. } => "AuthEnable",
            UsersChange::Disable => "AuthDisable",
            UsersChange::RemoveUser(_) => "AuthUserDelete",
            UsersChange::RemoveRole(_) => "AuthRoleDelete",
            // etcd has a separate command for each kind of change.
            UsersChange::PutUser(_) => "AuthUserPut",
            UsersChange::PutRole(_) => "AuthRolePut",
        },
        // These commands do not exist in etcd.
        Command::Move(_) => "Move",
        Command::Import(_) | Command::EndImport { .. } => "Import",
        Command::Authorized { .. } => "Authorised",
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::Revision;
    use quorate_models::keys::{DeleteResult, KeysError, OpResult, Put, PutResult, RangeEnd, RangeQuery};

    use super::*;

    fn put(key: &'static str, value: &'static str) -> Put {
        Put {
            key: key.into(),
            value: value.into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }

    #[test]
    fn only_operations_of_executed_branch_are_counted() {
        let revision = Revision(2);
        let put_reply = || OpResult::Put(PutResult { revision, previous: None });
        let nested = Txn { compare: vec![], success: vec![Op::Put(put("a", "12"))], failure: vec![] };
        let txn = Txn {
            compare: vec![],
            success: vec![Op::Range(RangeQuery::new("x".into(), RangeEnd::Single))],
            failure: vec![Op::Put(put("b", "3")), Op::Txn(Box::new(nested))],
        };
        let inner = TxnResult { revision, succeeded: true, responses: vec![put_reply()] };
        let reply =
            TxnResult { revision, succeeded: false, responses: vec![put_reply(), OpResult::Txn(inner)] };
        let mut counters = ApplyCounters::default();
        counters.count_keys(&Command::Txn(txn), &KeysResult::Txn(reply));
        let rejected = KeysResult::Rejected { revision, error: KeysError::KeyNotFound };
        counters.count_keys(&Command::Put(put("c", "4")), &rejected);
        let deleted = DeleteResult { revision, deleted: 0, previous: vec![] };
        let delete =
            quorate_models::keys::DeleteRange { key: "a".into(), end: RangeEnd::Single, prev_kv: false };
        counters.count_keys(&Command::DeleteRange(delete), &KeysResult::DeleteRange(deleted));
        let expected = ApplyCounters {
            commands: vec![("Txn", true), ("Put", false), ("DeleteRange", true)],
            puts: 2,
            put_bytes: 5,
            deletes: 1,
            txns: 1,
            ..ApplyCounters::default()
        };
        assert_eq!(counters, expected);
        counters.clear();
        assert_eq!(counters, ApplyCounters::default());
    }
}
