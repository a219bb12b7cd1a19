//! Scenarios about work that is done after a command has been applied: reading a transaction's ranges, and
//! removing the nodes of a deleted directory.

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, DeleteRange, KeyValue, KeysResult, Op, OpResult, RangeEnd, RangeQuery, Txn, compacted_revision,
    load_value,
};
use quorate_models::tree::tables::{TREE, TREE_ORPHANS};
use quorate_models::tree::{self, NodeWrite, Path};
use quorate_store::Store;

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, Violation, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("compaction-overtakes-a-response", response_outlives_compaction),
    Scenario::new("the-leader-dies-while-a-directory-is-swept", sweep_survives_failover),
];

/// A transaction reads and deletes a key. Before its response is built, the key is created again and all
/// history is compacted. Only the member that has the response must wait with removing that history.
fn response_outlives_compaction(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    s.put(leader, "k", "old")?;
    let key = Bytes::from_static(b"k");
    let get = Op::Range(RangeQuery::point(key.clone()));
    let delete = Op::DeleteRange(DeleteRange { key, end: RangeEnd::Single, prev_kv: true });
    let txn = Txn { compare: Vec::new(), success: vec![get.clone(), delete, get], failure: Vec::new() };
    let unread = s.execute(leader, &Command::Txn(txn))?;
    ensure!(matches!(unread, KeysResult::Deferred(_)), "apply built the response: {unread:?}");
    let last = s.put(leader, "k", "new")?;
    s.execute(leader, &Command::Compact { revision: last })?;
    s.wait_until("the other members have removed the compacted history", |s| {
        (0..s.members()).filter(|member| *member != leader).all(|member| has_purged(s, member, last))
    })?;
    s.advance(s.election_timeout_nanos())?;
    let store = s.store(leader).ok_or_else(|| Violation("the leader has stopped".to_owned()))?;
    let result = unread.complete(store);
    let Ok(KeysResult::Txn(txn)) = &result else {
        return Err(Violation(format!("cannot read the response: {result:?}")));
    };
    let is_as_applied = matches!(
        &txn.responses[..],
        [OpResult::Range(before), OpResult::DeleteRange(deleted), OpResult::Range(after)]
            if is_old_value(store, &before.kvs) && is_old_value(store, &deleted.previous) && after.count == 0
    );
    ensure!(is_as_applied, "the response does not show the state at its entry: {txn:?}");
    s.wait_until("the leader has removed the compacted history", |s| has_purged(s, leader, last))
}

fn has_purged(s: &Script, member: usize, revision: Revision) -> bool {
    s.store(member).is_some_and(|store| compacted_revision(&store.read()) == revision)
        && s.is_compacted(member)
}

fn is_old_value(store: &Store, kvs: &[KeyValue]) -> bool {
    matches!(kvs, [kv] if load_value(store, &kv.value).is_ok_and(|value| value == "old"))
}

/// A directory is too large for one command to remove. The leader dies after the delete, and its successor
/// must finish the work.
fn sweep_survives_failover(s: &mut Script) -> CheckResult {
    const BRANCHES: usize = 90;
    const DEPTH: usize = 100;
    let path = |text: &str| Path::clean(text.as_bytes()).expect("the path is valid");
    let leader = s.wait_for_leader()?;
    for branch in 0..BRANCHES {
        let leaf = path(&format!("/big/{branch}{}", "/d".repeat(DEPTH)));
        s.execute_tree(leader, &tree::Command::Set(NodeWrite::file(leaf, Bytes::from_static(b"v"))))?;
    }
    s.execute_tree(leader, &tree::Command::Delete { path: path("/big"), dir: true, recursive: true })?;
    let rows = |s: &Script, member, table| s.store(member).map(|store| store.read().len(table));
    ensure!(rows(s, leader, TREE_ORPHANS) > Some(0), "the directory was removed without a pause");
    s.crash(leader, CrashKind::Power);
    s.start(leader)?;
    s.wait_for_leader()?;
    s.wait_until("all members have removed the directory's nodes", |s| {
        s.all_applied() && (0..s.members()).all(|member| rows(s, member, TREE) == Some(0))
    })
}
