//! Worst cases of the keys and tree models.

use std::time::Duration;

use bytes::Bytes;
use quorate_models::accounts::{Role, User, UsersChange, users_state};
use quorate_models::keys::{
    self, Compare, CompareOp, CompareTarget, DeleteRange, MovePrefix, Op, Put, RangeEnd, RangeQuery,
    SortOrder, SortTarget, Txn,
};
use quorate_models::tree::{self, NodeWrite, Path};
use quorate_models::{AUTH_RECORDS_MAX, Command};

use super::{Run, WorstCase};
use crate::generators::keys::TXN_OPS_MAX;

const PREFIX: &str = "keys/";
const TTL: Duration = Duration::from_secs(600);

pub(super) const CASES: &[WorstCase] = &[
    WorstCase { name: "transactions over all keys", run: read_in_transactions },
    WorstCase { name: "move, delete and compact all keys", run: move_and_delete },
    WorstCase { name: "a lease with all keys", run: end_leases },
    WorstCase { name: "a role of all users", run: remove_role },
    WorstCase { name: "a large directory", run: delete_directory },
    WorstCase { name: "nodes that expire together", run: expire_nodes },
];

fn txn(success: Vec<Op>) -> Txn {
    Txn { compare: Vec::new(), success, failure: Vec::new() }
}

fn put(key: String, lease: i64) -> Op {
    let value = format!("{:032x}", scrambled(&key));
    Op::Put(Put::new(key.into(), value.into(), lease))
}

/// Returns a number whose order is unrelated to that of the keys, so that sorting by value is real work.
fn scrambled(key: &str) -> u64 {
    key.bytes().fold(0, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn apply_keys(run: &mut Run<'_>, command: keys::Command) {
    run.apply(&Command::Keys(command));
}

/// Writes all keys, in the largest nested transactions that the API accepts.
fn fill(run: &mut Run<'_>, lease: i64) {
    let puts: Vec<Op> = (0..run.size).map(|number| put(format!("{PREFIX}{number:08}"), lease)).collect();
    let inner: Vec<Op> = puts.chunks(TXN_OPS_MAX / 2).map(|ops| Op::Txn(Box::new(txn(ops.into())))).collect();
    for ops in inner.chunks(TXN_OPS_MAX / 2) {
        apply_keys(run, keys::Command::Txn(txn(ops.into())));
    }
}

fn read_in_transactions(run: &mut Run<'_>) {
    fill(run, 0);
    let (key, end) = (Bytes::from(PREFIX), RangeEnd::for_prefix(PREFIX.as_bytes()));
    let by_value = RangeQuery {
        key: key.clone(),
        end: end.clone(),
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Value,
        ..RangeQuery::default()
    };
    let mut ops = vec![Op::Range(by_value); TXN_OPS_MAX];
    ops[0] = put("other".to_owned(), 0);
    apply_keys(run, keys::Command::Txn(txn(ops)));
    for target in [CompareTarget::Version(0), CompareTarget::Value(Bytes::new())] {
        for count in [1, 4, 8, TXN_OPS_MAX] {
            let compare = Compare {
                key: key.clone(),
                end: end.clone(),
                op: CompareOp::Greater,
                target: target.clone(),
            };
            let guarded = Txn { compare: vec![compare; count], ..txn(vec![put("other".to_owned(), 0)]) };
            run.try_apply(&Command::Keys(keys::Command::Txn(guarded)));
        }
    }
    run.expect_atomic_delete(run.size);
    let deletes = vec![Op::DeleteRange(DeleteRange { key, end, prev_kv: true }); TXN_OPS_MAX];
    apply_keys(run, keys::Command::Txn(txn(deletes)));
}

fn move_and_delete(run: &mut Run<'_>) {
    fill(run, 0);
    run.expect_atomic_delete(run.size);
    let count = Some(run.size as u64);
    apply_keys(
        run,
        keys::Command::Move(MovePrefix { from: PREFIX.into(), to: "to/".into(), replace: true, count }),
    );
    run.expect_atomic_delete(run.size);
    let everything = DeleteRange { key: "\0".into(), end: RangeEnd::Unbounded, prev_kv: true };
    apply_keys(run, keys::Command::DeleteRange(everything));
    let revision = keys::current_revision(&run.machine.store().read());
    apply_keys(run, keys::Command::Compact { revision });
}

fn end_leases(run: &mut Run<'_>) {
    for id in [1, 2] {
        apply_keys(run, keys::Command::LeaseGrant { id, ttl_seconds: TTL.as_secs() as i64 * id });
    }
    fill(run, 1);
    run.expect_atomic_delete(run.size);
    apply_keys(run, keys::Command::LeaseRevoke { id: 1 });
    fill(run, 2);
    run.expect_atomic_delete(run.size);
    run.wait(3 * TTL);
}

fn remove_role(run: &mut Run<'_>) {
    let users = (run.size / 20).min(AUTH_RECORDS_MAX as usize);
    let mut change = |change| {
        let auth_revision = users_state(&run.machine.store().read()).revision;
        apply_keys(run, keys::Command::ChangeUsers { auth_revision, change });
    };
    let roles: Vec<String> = (10..60).map(|number| format!("role-{number}")).collect();
    change(UsersChange::PutRole(Role { name: roles[0].clone(), permissions: Vec::new() }));
    for number in 0..users {
        change(UsersChange::PutUser(User {
            name: number.to_string(),
            roles: roles.clone(),
            ..User::default()
        }));
    }
    change(UsersChange::RemoveRole(roles[0].clone()));
}

fn path(text: &str) -> Path {
    Path::clean(text.as_bytes()).expect("the path is valid")
}

fn fill_directory(run: &mut Run<'_>, ttl_seconds: Option<u64>) {
    for number in 0..run.size {
        let file = NodeWrite::file(path(&format!("/directory/{number}")), "value".into());
        run.apply(&Command::Tree(tree::Command::Set(NodeWrite { ttl_seconds, ..file })));
    }
}

fn delete_directory(run: &mut Run<'_>) {
    run.apply(&Command::Tree(tree::Command::SetHistoryWindow { events: tree::HISTORY_EVENTS_MAX }));
    fill_directory(run, None);
    run.apply(&Command::Tree(tree::Command::Delete { path: path("/directory"), dir: true, recursive: true }));
    run.wait(Duration::ZERO);
    run.apply(&Command::Tree(tree::Command::SetHistoryWindow { events: 1 }));
}

fn expire_nodes(run: &mut Run<'_>) {
    fill_directory(run, Some(TTL.as_secs()));
    run.wait(2 * TTL);
}
