use std::sync::Arc;

use super::{Subject, bytes};
use crate::atomic::{AtomicStorage as _, Commit, LeaseStorage as _, Write};
use crate::copy::{Copied, CopyError, DifferenceKind, copy_namespace, verify_copy};
use crate::prefixed::Prefixed;
use crate::switch::Switch;
use crate::transaction::Completed;

async fn fill(storage: &Prefixed<Subject>, keys: usize) {
    for number in 0..keys {
        let key = format!("//k{number:04}");
        storage
            .put(key.as_bytes(), &[0xff, u8::try_from(number % 256).expect("the number fits in a byte")])
            .await
            .expect("the put succeeds");
    }
}

pub async fn a_namespace_is_copied_and_verified(storage: Subject) {
    const KEYS: usize = 230;
    let (old, new) = (Prefixed::new(storage.clone(), "old"), Prefixed::new(storage.clone(), "new"));
    fill(&old, KEYS).await;
    let lease = storage.grant_lease(60).await.expect("the lease is granted");
    let leased = Write::put_under_lease("lock/1", "me", lease);
    old.commit(Commit::new(vec![], vec![leased])).await.expect("the put succeeds");
    let copied = copy_namespace(&old, &new, false).await.expect("the copy succeeds");
    assert_eq!(copied, Copied { written: KEYS, equal: 0, deleted: 0 }, "leased keys are not copied");
    assert!(verify_copy(&old, &new, 10).await.expect("the copy can be verified").is_empty());
    let rejection = copy_namespace(&old, &new, false).await.expect_err("the target is not empty");
    assert!(matches!(rejection, CopyError::TargetNotEmpty { .. }), "{rejection}");
    new.put(b"//k0001", b"other").await.expect("the put succeeds");
    new.delete(b"//k0002").await.expect("the delete succeeds");
    new.put(b"zz", b"extra").await.expect("the put succeeds");
    let kinds: Vec<_> = verify_copy(&old, &new, 10)
        .await
        .expect("the copy can be verified")
        .into_iter()
        .map(|difference| (difference.key, difference.kind))
        .collect();
    let expected = [
        (bytes("//k0001"), DifferenceKind::Different),
        (bytes("//k0002"), DifferenceKind::Missing),
        (bytes("zz"), DifferenceKind::Extra),
    ];
    assert_eq!(kinds, expected);
    assert_eq!(verify_copy(&old, &new, 2).await.expect("the copy can be verified").len(), 2);
    let repaired = copy_namespace(&old, &new, true).await.expect("the copy succeeds");
    assert_eq!(repaired, Copied { written: 2, equal: KEYS - 2, deleted: 1 });
    assert!(verify_copy(&old, &new, 10).await.expect("the copy can be verified").is_empty());
    storage.revoke_lease(lease).await.expect("the lease is revoked");
}

pub async fn switch_migrates_data_while_in_use(storage: Subject) {
    let (old, new) = (Prefixed::new(storage.clone(), "old"), Prefixed::new(storage.clone(), "new"));
    fill(&old, 20).await;
    let switch = Arc::new(Switch::new(Arc::new(old.clone())));
    let key = [bytes("//k0003")];
    let mut transaction = switch.start_transaction(&key).await.expect("the transaction starts");
    let writer = tokio::spawn({
        let switch = switch.clone();
        async move {
            for number in 0..100_u8 {
                switch.put(b"counter", &[number]).await.expect("the put succeeds");
            }
        }
    });
    switch.migrate(Arc::new(new.clone()), false).await.expect("the migration succeeds");
    writer.await.expect("the task does not panic");
    assert_eq!(
        new.get(b"counter")
            .await
            .expect("the read succeeds")
            .expect("the key exists at its new location")
            .value[..],
        [99]
    );
    assert!(new.get(b"//k0003").await.expect("the read succeeds").is_some());
    // A revision of the old storage means nothing in the new one, even if the numbers are equal.
    let write = || vec![Write::put("//k0003", "x")];
    let failed =
        switch.complete_transaction(&mut transaction, write()).await.expect("the commit request succeeds");
    assert_eq!(failed, Completed::ConditionFailed { stale_token: false });
    let result =
        switch.complete_transaction(&mut transaction, write()).await.expect("the commit request succeeds");
    assert!(matches!(result, Completed::Committed { .. }), "{result:?}");
    assert_ne!(
        old.get(b"//k0003").await.expect("the read succeeds").expect("the key still exists").value,
        "x",
        "the old storage is not modified"
    );
    let back =
        switch.migrate(Arc::new(old.clone()), false).await.expect_err("the old storage still contains keys");
    assert!(matches!(back, CopyError::TargetNotEmpty { .. }), "{back}");
    assert_eq!(
        switch
            .get(b"//k0003")
            .await
            .expect("the read succeeds")
            .expect("the key exists in the new storage")
            .value,
        "x"
    );
}
