//! Tests of switching from one back end to another.

use std::sync::Arc;

use quorate_snet_storage::{
    AtomicStorage as _, Cluster, LeaseStorage, Locks, Memory, Outcome, Plan, Prefixed, Switch,
};
use quorate_snet_storage::{Decision, StorageExt as _, Write, verify_copy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switch_moves_from_memory_to_a_cluster_while_in_use() {
    let (cluster, namespace, _server) = crate::cluster("moving").await;
    let memory = Arc::new(Memory::new());
    let switch = Arc::new(Switch::new(memory.clone()));
    let handle: Arc<dyn LeaseStorage> = switch.clone();
    for number in 0..1200 {
        handle.put(format!("k{number}").as_bytes(), b"v").await.expect("the put succeeds");
    }
    let lock = Locks::new(handle.clone(), "me").try_lock(b"lock").await.expect("the lock is free");
    let target = Prefixed::new(cluster.clone(), namespace);
    let copied = switch.migrate(Arc::new(target.clone()), false).await.expect("the migration succeeds");
    assert_eq!((copied.written, copied.deleted), (1200, 0), "a held lock is not copied");
    assert!(verify_copy(&*memory, &target, 1).await.expect("the copy can be verified").is_empty());
    handle.put(b"k1", b"new").await.expect("the put succeeds");
    assert_eq!(target.get(b"k1").await.expect("the read succeeds").expect("the key exists").value, "new");
    let plan = Plan::on(["k1"]).fenced_by(lock.token());
    let outcome: Outcome<()> = handle
        .execute(&plan, |_| Ok(Decision::Commit(vec![Write::put("k1", "x")])))
        .await
        .expect("the transaction runs without an error");
    assert_eq!(
        outcome,
        Outcome::ConditionFailed { stale_token: true },
        "the lock belongs to the old storage"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_switch_keeps_the_old_storage_in_use() {
    let memory = Arc::new(Memory::new());
    memory.put(b"k", b"v").await.expect("the put succeeds");
    let switch = Switch::new(memory);
    let client = quorate_client::Client::builder(["127.0.0.1:1"])
        .request_timeout(std::time::Duration::from_millis(200))
        .build()
        .expect("the client can be created");
    switch.migrate(Arc::new(Cluster::new(client)), false).await.expect_err("the target is unreachable");
    assert_eq!(
        switch
            .get(b"k")
            .await
            .expect("the read succeeds")
            .expect("the key is still in the old storage")
            .value,
        "v"
    );
}

#[tokio::test]
async fn revoking_a_lease_of_the_old_storage_leaves_those_of_the_new_one() {
    let switch = Switch::new(Arc::new(Memory::new()));
    let old_lease = switch.grant_lease(600).await.expect("the lease is granted");
    switch.migrate(Arc::new(Memory::new()), false).await.expect("the migration succeeds");
    let new_lease = switch.grant_lease(600).await.expect("the lease is granted");
    let _ = switch.revoke_lease(old_lease).await;
    assert!(switch.lease_seconds_left(new_lease).await.expect("the lease can be queried").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_between_two_concurrent_migrations_is_not_lost() {
    let (cluster, namespace, _server) = crate::cluster("concurrent").await;
    let switch = Switch::new(Arc::new(Memory::new()));
    switch.put(b"k", b"old").await.expect("the put succeeds");
    let to_cluster = switch.migrate(Arc::new(Prefixed::new(cluster, namespace)), false);
    let to_memory = async {
        switch.migrate(Arc::new(Memory::new()), false).await.expect("the migration succeeds");
        switch.put(b"k", b"new").await.expect("the put succeeds");
    };
    tokio::join!(to_cluster, to_memory).0.expect("the migration succeeds");
    assert_eq!(switch.get(b"k").await.expect("the read succeeds").expect("the key exists").value, "new");
}
