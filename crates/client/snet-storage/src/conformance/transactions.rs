use std::sync::Arc;
use std::time::Duration;

use super::{Subject, bytes, number};
use crate::atomic::{AtomicStorage, Commit, CommitOutcome, Condition, Is, Write};
use crate::error::StorageError;
use crate::prefixed::Prefixed;
use crate::retry::RetryPolicy;
use crate::transaction::{Completed, Decision, Outcome, Plan, StorageExt as _};
use crate::typed::{Typed, TypedDecision, TypedPlan, TypedWrite};

/// Returns a retry policy that outlasts any contention in these tests.
fn generous_retries() -> RetryPolicy {
    RetryPolicy::default().attempts(10_000).deadline(Duration::from_secs(120))
}

pub async fn a_conflict_fails_the_transaction_and_refreshes_its_snapshot(storage: Subject) {
    storage.put(b"a", b"1").await.expect("the put succeeds");
    let keys = [bytes("a"), bytes("b")];
    let mut transaction = storage.start_transaction(&keys).await.expect("the transaction starts");
    assert_eq!(
        transaction.snapshot().get(b"a").expect("the read succeeds").expect("the key exists").value,
        "1"
    );
    storage.put(b"a", b"2").await.expect("the put succeeds");
    let write = || vec![Write::put("b", "from 1")];
    let failed =
        storage.complete_transaction(&mut transaction, write()).await.expect("the commit request succeeds");
    assert_eq!(failed, Completed::ConditionFailed { stale_token: false }, "a lost update must not succeed");
    assert!(storage.get(b"b").await.expect("the read succeeds").is_none());
    assert_eq!(
        transaction.snapshot().get(b"a").expect("the read succeeds").expect("the key exists").value,
        "2",
        "the snapshot is refreshed"
    );
    let result =
        storage.complete_transaction(&mut transaction, write()).await.expect("the commit request succeeds");
    assert!(matches!(result, Completed::Committed { .. }));
    // Writing the same value still counts as a change.
    let mut transaction = storage.start_transaction(&keys).await.expect("the transaction starts");
    storage.put(b"a", b"2").await.expect("the put succeeds");
    let failed =
        storage.complete_transaction(&mut transaction, vec![]).await.expect("the commit request succeeds");
    assert_eq!(failed, Completed::ConditionFailed { stale_token: false });
}

pub async fn absent_keys_are_conditions_too(storage: Subject) {
    let keys = [bytes("here"), bytes("absent"), bytes("also absent")];
    storage.put(b"here", b"x").await.expect("the put succeeds");
    let mut transaction = storage.start_transaction(&keys).await.expect("the transaction starts");
    let order: Vec<_> =
        transaction.snapshot().iter().map(|(key, entry)| (key.clone(), entry.is_some())).collect();
    let expected = [(bytes("here"), true), (bytes("absent"), false), (bytes("also absent"), false)];
    assert_eq!(order, expected, "keys keep the order in which they were specified");
    storage.put(b"also absent", b"now here").await.expect("the put succeeds");
    let failed = storage.complete_transaction(&mut transaction, vec![Write::put("here", "y")]).await;
    assert_eq!(
        failed.expect("the commit request succeeds"),
        Completed::ConditionFailed { stale_token: false }
    );
    storage.delete(b"also absent").await.expect("the delete succeeds");
    let failed = storage.complete_transaction(&mut transaction, vec![Write::put("here", "y")]).await;
    assert_eq!(
        failed.expect("the commit request succeeds"),
        Completed::ConditionFailed { stale_token: false }
    );
}

pub async fn revision_zero_matches_only_an_absent_key(storage: Subject) {
    for (key, is) in [("modified", Is::ModRevision(0)), ("created", Is::CreateRevision(0))] {
        let commit = Commit::new(vec![Condition::new(key, is)], vec![Write::put(key, "x")]);
        let absent = storage.commit(commit.clone()).await.expect("the commit request succeeds");
        assert!(matches!(absent, CommitOutcome::Applied { .. }), "{key}: {absent:?}");
        let present = storage.commit(commit).await.expect("the commit request succeeds");
        assert!(matches!(present, CommitOutcome::Conflict { .. }), "{key}: {present:?}");
    }
}

pub async fn other_keys_may_be_written_and_keys_deleted(storage: Subject) {
    storage.put(b"old", b"x").await.expect("the put succeeds");
    let outcome: Outcome<()> = storage
        .execute(&Plan::on(["old", "old"]), |snapshot| {
            let value = snapshot.get(b"old")?.expect("the key exists").value.clone();
            Ok(Decision::Commit(vec![Write::delete("old"), Write::put("new", value), Write::delete("none")]))
        })
        .await
        .expect("the transaction runs without an error");
    assert!(outcome.is_committed(), "{outcome:?}");
    assert!(storage.get(b"old").await.expect("the read succeeds").is_none());
    assert_eq!(
        storage
            .get(b"new")
            .await
            .expect("the read succeeds")
            .expect("the key exists at its new location")
            .value,
        "x"
    );
}

pub async fn an_abort_is_final_and_changes_nothing(storage: Subject) {
    let mut calls = 0;
    let outcome = storage
        .execute(&Plan::on(["k"]).retry(generous_retries()), |_| {
            calls += 1;
            Ok(Decision::Abort("no"))
        })
        .await
        .expect("the transaction runs without an error");
    assert_eq!((outcome, calls), (Outcome::Aborted("no"), 1));
    let plan = Plan::on(["k"]);
    let failed = storage.execute(&plan, |snapshot| {
        snapshot.get(b"not named")?;
        Ok(Decision::<()>::Commit(vec![Write::put("k", "x")]))
    });
    assert!(matches!(failed.await, Err(StorageError::NotInSnapshot { .. })));
    assert!(storage.get(b"k").await.expect("the read succeeds").is_none());
}

/// Modifies the key concurrently with a transaction.
fn write_concurrently(storage: &Subject, value: i64) {
    let storage = storage.clone();
    // The transaction function is synchronous, so block here while other threads run the put.
    let put = async move { storage.put(b"k", value.to_string().as_bytes()).await };
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(put))
        .expect("the put succeeds");
}

pub async fn retries_see_the_latest_state_and_are_limited(storage: Subject) {
    storage.put(b"k", b"1").await.expect("the put succeeds");
    let mut observed = Vec::new();
    let quick = RetryPolicy::default().backoff(Duration::from_millis(1), Duration::from_millis(2));
    let outcome: Outcome<()> = storage
        .execute(&Plan::on(["k"]).retry(quick), |snapshot| {
            observed.push(number(snapshot.get(b"k")?));
            if observed.len() < 3 {
                write_concurrently(
                    &storage,
                    10 * i64::try_from(observed.len()).expect("the number is small"),
                );
            }
            Ok(Decision::Commit(vec![Write::put("k", "done")]))
        })
        .await
        .expect("the transaction runs without an error");
    assert!(outcome.is_committed(), "{outcome:?}");
    assert_eq!(observed, [1, 10, 20]);
    let always_conflicting = |policy: RetryPolicy| {
        let storage = storage.clone();
        async move {
            let plan = Plan::on(["k"]).retry(policy);
            let decide = |_: &crate::Snapshot| {
                write_concurrently(&storage, 7);
                Ok(Decision::<()>::Commit(vec![Write::put("k", "lost")]))
            };
            storage.execute(&plan, decide).await.expect("the transaction runs without an error")
        }
    };
    assert_eq!(always_conflicting(quick.attempts(4)).await, Outcome::RetriesExhausted { attempts: 4 });
    assert_eq!(
        always_conflicting(quick.deadline(Duration::ZERO)).await,
        Outcome::RetriesExhausted { attempts: 1 }
    );
    assert_eq!(
        always_conflicting(RetryPolicy::once()).await,
        Outcome::ConditionFailed { stale_token: false }
    );
    assert_eq!(storage.get(b"k").await.expect("the read succeeds").expect("the key exists").value, "7");
}

pub async fn a_snapshot_rejects_keys_it_did_not_read(storage: Subject) {
    storage.put(b"k", b"x").await.expect("the put succeeds");
    let transaction = storage.start_transaction(&[bytes("other")]).await.expect("the transaction starts");
    assert!(transaction.snapshot().get(b"other").expect("the transaction read the key").is_none());
    let error =
        transaction.snapshot().get(b"k").expect_err("the key exists, but the transaction did not read it");
    assert!(error.to_string().contains("\"k\""), "{error}");
    assert!(transaction.snapshot().revision() > 0);
}

pub async fn increments_are_never_lost(storage: Subject) {
    const TASKS: usize = 6;
    const EACH: usize = 20;
    let tasks = (0..TASKS).map(|_| {
        let storage = storage.clone();
        tokio::spawn(async move {
            for _ in 0..EACH {
                let outcome: Outcome<()> = storage
                    .execute(&Plan::on(["counter"]).retry(generous_retries()), |snapshot| {
                        let next = number(snapshot.get(b"counter")?) + 1;
                        Ok(Decision::Commit(vec![Write::put("counter", next.to_string())]))
                    })
                    .await
                    .expect("the transaction runs without an error");
                assert!(outcome.is_committed(), "{outcome:?}");
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("the task does not panic");
    }
    let total = storage.get(b"counter").await.expect("the read succeeds");
    assert_eq!(number(total.as_ref()), i64::try_from(TASKS * EACH).expect("the number is small"));
}

pub async fn three_keys_keep_their_invariant(storage: Subject) {
    const PLANNED: i64 = 30;
    storage.put(b"planned", PLANNED.to_string().as_bytes()).await.expect("the put succeeds");
    let spenders = (0..4).map(|_| {
        let storage = storage.clone();
        tokio::spawn(async move {
            let mut spent = 0;
            loop {
                let plan = Plan::on(["used", "planned", "refund"]).retry(generous_retries());
                let outcome = storage.execute(&plan, |snapshot| {
                    let (used, planned) = (number(snapshot.get(b"used")?), number(snapshot.get(b"planned")?));
                    let refund = number(snapshot.get(b"refund")?);
                    if used + 3 > planned + refund {
                        return Ok(Decision::Abort(used));
                    }
                    let (used, refund) = ((used + 3).to_string(), (refund + 1).to_string());
                    Ok(Decision::Commit(vec![Write::put("used", used), Write::put("refund", refund)]))
                });
                match outcome.await.expect("the transaction runs without an error") {
                    Outcome::Committed { .. } => spent += 3,
                    Outcome::Aborted(_) => return spent,
                    other => panic!("{other:?}"),
                }
            }
        })
    });
    let mut spent = 0;
    for spender in spenders.collect::<Vec<_>>() {
        spent += spender.await.expect("the task does not panic");
    }
    let used = number(storage.get(b"used").await.expect("the read succeeds").as_ref());
    let refund = number(storage.get(b"refund").await.expect("the read succeeds").as_ref());
    assert_eq!((used, refund), (spent, spent / 3), "the stored totals match the acknowledged commits");
    assert!(used <= PLANNED + refund && used + 3 > PLANNED + refund);
}

pub async fn typed_keys_and_values(storage: Subject) {
    let typed: Typed<u64, Vec<String>> = Typed::new(Arc::new(Prefixed::new(storage.clone(), "typed")));
    let list = |items: &[&str]| items.iter().map(|&item| item.to_owned()).collect::<Vec<_>>();
    assert!(typed.put_if_absent(&42, &list(&["a"])).await.expect("the put succeeds"));
    assert!(!typed.put_if_absent(&42, &list(&[])).await.expect("the put succeeds"));
    assert!(
        typed
            .compare_and_swap(&42, &list(&["a"]), &list(&["a", "b"]))
            .await
            .expect("the compare-and-swap request succeeds")
    );
    let outcome: Outcome<()> = typed
        .execute(TypedPlan::on([42, 43]), |snapshot| {
            let mut moved = snapshot.get(&42)?.unwrap_or_default();
            assert!(snapshot.get(&43)?.is_none());
            moved.push("c".to_owned());
            Ok(TypedDecision::Commit(vec![TypedWrite::Put(43, moved), TypedWrite::Delete(42)]))
        })
        .await
        .expect("the transaction runs without an error");
    assert!(outcome.is_committed(), "{outcome:?}");
    assert_eq!(typed.get_all().await.expect("all entries can be read"), [(43, list(&["a", "b", "c"]))]);
    assert!(typed.get(&42).await.expect("the read succeeds").is_none());
    storage.put(b"typed/43", b"no JSON").await.expect("the put succeeds");
    let error = typed.get(&43).await.expect_err("the value is not valid JSON").to_string();
    assert!(error.contains("\"43\"") && error.contains("JSON"), "{error}");
    assert!(typed.delete(&43).await.expect("the delete succeeds"));
    typed.put(&1, &list(&["x"])).await.expect("the put succeeds");
    assert!(typed.compare_and_delete(&1, &list(&["x"])).await.expect("the delete succeeds"));
}

pub async fn a_prefix_adds_and_strips_exactly_one_slash(storage: Subject) {
    let plain = Prefixed::new(storage.clone(), "app");
    let slashed = Prefixed::new(storage.clone(), "app/");
    let nested = Prefixed::new(Prefixed::new(storage.clone(), "net/org"), "/payment/storage");
    plain.put(b"k", b"1").await.expect("the put succeeds");
    slashed.put(b"k", b"2").await.expect("the put succeeds");
    nested.put(b"{ID: 42}", b"3").await.expect("the put succeeds");
    storage.put(b"apple/k", b"another prefix").await.expect("the put succeeds");
    let full: Vec<_> = storage
        .get_prefix(b"")
        .await
        .expect("the listing succeeds")
        .into_iter()
        .map(|entry| entry.key)
        .collect();
    assert_eq!(full, ["app//k", "app/k", "apple/k", "net/org//payment/storage/{ID: 42}"].map(bytes));
    let keys = |entries: Vec<crate::Entry>| entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>();
    assert_eq!(
        keys(slashed.get_prefix(b"").await.expect("the listing succeeds")),
        [bytes("k")],
        "the key is returned as it was written"
    );
    assert_eq!(keys(plain.get_prefix(b"").await.expect("the listing succeeds")), ["/k", "k"].map(bytes));
    assert_eq!(keys(nested.get_prefix(b"{").await.expect("the listing succeeds")), [bytes("{ID: 42}")]);
    let page = plain.page(b"", Some(b"/k"), 10).await.expect("the page can be read");
    assert_eq!((keys(page.entries), page.more), (vec![bytes("k")], false));
    let stored = plain.get(b"k").await.expect("the read succeeds").expect("the key exists");
    assert_eq!((&stored.key[..], &stored.value[..]), (&b"k"[..], &b"1"[..]));
    assert!(matches!(plain.put(b"", b"x").await, Err(StorageError::EmptyKey)));
}
