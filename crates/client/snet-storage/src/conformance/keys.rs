use super::{Subject, bytes};
use crate::atomic::{AtomicStorage as _, Commit, Condition, Is, LeaseStorage as _, Write};
use crate::error::StorageError;

pub async fn keys_and_values_are_opaque_bytes(storage: Subject) {
    let keys: [&[u8]; 12] = [
        b"a//b",
        b"/",
        b"//",
        b"{ID: 42}",
        b"{ID:11/P}",
        b"a:b=c|d",
        b"\0",
        b"\xff\xff",
        b"\xc3\x28",
        b"%2F",
        b"../x",
        b"k\0k",
    ];
    for (number, key) in keys.iter().enumerate() {
        let value = [&b"\0\xff{gob}\n"[..], &[u8::try_from(number).expect("the number is small")]].concat();
        storage.put(key, &value).await.expect("the put succeeds");
        let stored = storage.get(key).await.expect("the read succeeds").expect("the key was just written");
        assert_eq!((&stored.key[..], &stored.value[..]), (*key, &value[..]));
    }
    let listed: Vec<_> = storage
        .get_prefix(b"")
        .await
        .expect("the listing succeeds")
        .into_iter()
        .map(|entry| entry.key)
        .collect();
    let mut sorted = keys.map(bytes);
    sorted.sort();
    assert_eq!(listed, sorted, "every key is stored unchanged and distinct");
}

pub async fn an_empty_value_is_not_an_absent_key(storage: Subject) {
    assert!(storage.get(b"k").await.expect("the read succeeds").is_none());
    assert!(
        !storage.compare_and_swap(b"k", b"", b"x").await.expect("the compare-and-swap request succeeds"),
        "a missing key has no value to compare"
    );
    assert!(!storage.compare_and_delete(b"k", b"").await.expect("the delete succeeds"));
    assert!(!storage.delete(b"k").await.expect("the delete succeeds"));
    let put = storage.put(b"k", b"").await.expect("the put succeeds");
    let stored = storage.get(b"k").await.expect("the read succeeds").expect("the key exists");
    assert_eq!((stored.value.len(), stored.mod_revision, stored.create_revision), (0, put, put));
    assert!(!storage.put_if_absent(b"k", b"x").await.expect("the put succeeds"));
    assert!(storage.compare_and_swap(b"k", b"", b"x").await.expect("the compare-and-swap request succeeds"));
    assert!(storage.delete(b"k").await.expect("the delete succeeds"));
    assert!(storage.get(b"k").await.expect("the read succeeds").is_none());
}

pub async fn put_if_absent_writes_once(storage: Subject) {
    let writers = (0..8_u8).map(|number| {
        let storage = storage.clone();
        tokio::spawn(async move {
            (number, storage.put_if_absent(b"k", &[number]).await.expect("the put succeeds"))
        })
    });
    let mut winners = Vec::new();
    for writer in writers.collect::<Vec<_>>() {
        let (number, won) = writer.await.expect("the task does not panic");
        if won {
            winners.push(number);
        }
    }
    let stored = storage.get(b"k").await.expect("the read succeeds").expect("one writer succeeded");
    assert_eq!(stored.value[..], winners[..], "exactly the writer that reported success wrote the value");
}

pub async fn swaps_and_deletes_compare_values(storage: Subject) {
    storage.put(b"k", b"1").await.expect("the put succeeds");
    assert!(
        !storage.compare_and_swap(b"k", b"2", b"3").await.expect("the compare-and-swap request succeeds")
    );
    assert_eq!(storage.get(b"k").await.expect("the read succeeds").expect("the key exists").value, "1");
    assert!(storage.compare_and_swap(b"k", b"1", b"2").await.expect("the compare-and-swap request succeeds"));
    assert!(!storage.compare_and_delete(b"k", b"1").await.expect("the delete succeeds"));
    assert!(storage.compare_and_delete(b"k", b"2").await.expect("the delete succeeds"));
    assert!(
        !storage.compare_and_swap(b"k", b"2", b"3").await.expect("the compare-and-swap request succeeds")
    );
    let present = |is| Commit::new(vec![Condition::new("k", is)], vec![Write::put("seen", "x")]);
    let commits = |commit| async {
        matches!(
            storage.commit(commit).await.expect("the commit request succeeds"),
            crate::CommitOutcome::Applied { .. }
        )
    };
    assert!(!commits(present(Is::Present)).await && commits(present(Is::Absent)).await);
    let revision = storage.put(b"k", b"x").await.expect("the put succeeds");
    assert!(commits(present(Is::Present)).await && !commits(present(Is::Absent)).await);
    assert!(commits(present(Is::ModRevision(revision))).await && !commits(present(Is::ModRevision(1))).await);
    assert!(commits(present(Is::CreateRevision(revision))).await);
}

pub async fn a_prefix_is_listed_in_order_and_in_pages(storage: Subject) {
    for key in ["a", "a/1", "a/2", "a/3", "a0", "b", "a/2/x"] {
        storage.put(key.as_bytes(), key.as_bytes()).await.expect("the put succeeds");
    }
    storage.put(b"\xff", b"last").await.expect("the put succeeds");
    storage.put(b"\xff\xff1", b"last").await.expect("the put succeeds");
    let keys = |entries: &[crate::Entry]| -> Vec<String> {
        entries.iter().map(|entry| entry.key.escape_ascii().to_string()).collect()
    };
    let all = storage.get_prefix(b"a/").await.expect("the listing succeeds");
    assert_eq!(keys(&all), ["a/1", "a/2", "a/2/x", "a/3"]);
    assert!(all.iter().all(|entry| entry.key == entry.value), "keys are listed with their values");
    assert_eq!(
        keys(&storage.get_prefix(b"\xff").await.expect("the listing succeeds")),
        ["\\xff", "\\xff\\xff1"]
    );
    assert!(storage.get_prefix(b"zz").await.expect("the listing succeeds").is_empty());
    let mut pages = Vec::new();
    let mut after = None;
    loop {
        let page = storage.page(b"a/", after.as_deref(), 3).await.expect("the page can be read");
        pages.push(keys(&page.entries));
        after = page.entries.last().map(|entry| entry.key.clone());
        if !page.more {
            break;
        }
    }
    assert_eq!(pages, [vec!["a/1", "a/2", "a/2/x"], vec!["a/3"]]);
    let single_page = storage.page(b"a/", None, 4).await.expect("the page can be read");
    assert_eq!((single_page.entries.len(), single_page.more), (4, false));
    assert!(storage.page(b"a/", Some(b"b"), 3).await.expect("the page can be read").entries.is_empty());
    assert_eq!(storage.page(b"a/", Some(b"0"), 1).await.expect("the page can be read").entries.len(), 1);
}

pub async fn limits_are_the_same_everywhere(storage: Subject) {
    let rejection = |result: Result<i64, StorageError>| result.expect_err("the request is rejected");
    assert!(matches!(rejection(storage.put(b"", b"x").await), StorageError::EmptyKey));
    let huge = vec![b'x'; 2 << 20];
    let error = rejection(storage.put(b"k", &huge).await);
    assert!(matches!(error, StorageError::TooLarge { bytes, .. } if bytes > huge.len()), "{error}");
    let error = rejection(storage.put(&huge, b"x").await);
    assert!(matches!(error, StorageError::TooLarge { .. }), "{error}");
    assert!(matches!(storage.get(&huge).await, Err(StorageError::TooLarge { .. })));
    let many = |count| (0..count).map(|number| Write::put(format!("m/{number}"), "x")).collect::<Vec<_>>();
    let error =
        storage.commit(Commit::new(vec![], many(129))).await.expect_err("129 writes exceed the limit");
    assert!(matches!(error, StorageError::TooManyKeys { keys: 129, max: 128 }), "{error}");
    let keys: Vec<_> = (0..129).map(|number| bytes(format!("m/{number}"))).collect();
    assert!(matches!(storage.read(&keys).await, Err(StorageError::TooManyKeys { .. })));
    let duplicate = Commit::new(vec![], vec![Write::put("m/1", "x"), Write::delete("m/1")]);
    assert!(matches!(storage.commit(duplicate).await, Err(StorageError::DuplicateKey { .. })));
    assert!(
        storage.get_prefix(b"").await.expect("the listing succeeds").is_empty(),
        "rejected requests change nothing"
    );
    storage.commit(Commit::new(vec![], many(128))).await.expect("128 writes are within the limit");
    assert_eq!(
        storage.read(&keys[..128]).await.expect("the read succeeds").entries.iter().flatten().count(),
        128
    );
    let large = vec![b'y'; 1 << 20];
    storage.put(b"large", &large).await.expect("a 1 MiB value is accepted");
    assert_eq!(storage.get(b"large").await.expect("the read succeeds").expect("the key exists").value, large);
}

pub async fn a_key_is_deleted_with_its_lease(storage: Subject) {
    let lease = storage.grant_lease(60).await.expect("the lease is granted");
    let under = |key: &str, lease| Commit::new(vec![], vec![Write::put_under_lease(key, "x", lease)]);
    storage.commit(under("a", lease)).await.expect("the put succeeds");
    storage.commit(under("b", lease)).await.expect("the put succeeds");
    storage.put(b"b", b"kept").await.expect("the put succeeds");
    assert_eq!(storage.get(b"a").await.expect("the read succeeds").expect("the key exists").lease, lease);
    assert!(
        storage
            .lease_seconds_left(lease)
            .await
            .expect("the lease can be queried")
            .expect("the lease is alive")
            > 0
    );
    let created =
        storage.get(b"a").await.expect("the read succeeds").expect("the key exists").create_revision;
    let waiting = tokio::spawn({
        let storage = storage.clone();
        async move { storage.wait_gone(b"a", created).await }
    });
    storage.revoke_lease(lease).await.expect("the lease is revoked");
    waiting.await.expect("the task does not panic").expect("the waiter is notified");
    assert!(storage.get(b"a").await.expect("the read succeeds").is_none());
    assert_eq!(
        storage
            .get(b"b")
            .await
            .expect("the read succeeds")
            .expect("the overwritten key is detached from the lease")
            .value,
        "kept"
    );
    assert!(storage.lease_seconds_left(lease).await.expect("the lease can be queried").is_none());
    storage.revoke_lease(lease).await.expect("revoking an ended lease succeeds");
    let error = storage.commit(under("a", lease)).await.expect_err("the lease does not exist");
    assert!(matches!(error, StorageError::NoLease { .. }), "{error}");
    assert!(matches!(storage.keep_lease_alive(lease).await, Err(StorageError::NoLease { .. })));
}
