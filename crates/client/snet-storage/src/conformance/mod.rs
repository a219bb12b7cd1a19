//! The black-box test suite that every back end must pass. It requires the `conformance` feature.
//!
//! A case panics if the storage violates a guarantee. Each case has its own namespace, so all of them can run
//! repeatedly against one storage. They require tokio's multi-threaded runtime.

mod copies;
mod keys;
mod locks;
mod transactions;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::atomic::LeaseStorage;
use crate::prefixed::Prefixed;

/// A storage under test.
pub type Subject = Arc<dyn LeaseStorage>;

/// A test case for one guarantee.
pub struct Case {
    /// The name of the case.
    pub name: &'static str,
    /// Runs the case against an empty storage.
    pub run: fn(Subject) -> Pin<Box<dyn Future<Output = ()> + Send>>,
}

macro_rules! cases {
    ($($module:ident: $($name:ident),*;)*) => {
        /// All test cases.
        pub const CASES: &[Case] = &[$($(
            Case { name: stringify!($name), run: |subject| Box::pin($module::$name(subject)) },
        )*)*];
    };
}

cases! {
    keys: keys_and_values_are_opaque_bytes, an_empty_value_is_not_an_absent_key, put_if_absent_writes_once,
        swaps_and_deletes_compare_values, a_prefix_is_listed_in_order_and_in_pages, limits_are_the_same_everywhere,
        a_key_is_deleted_with_its_lease;
    transactions: a_conflict_fails_the_transaction_and_refreshes_its_snapshot, absent_keys_are_conditions_too,
        revision_zero_matches_only_an_absent_key,
        other_keys_may_be_written_and_keys_deleted, an_abort_is_final_and_changes_nothing,
        retries_see_the_latest_state_and_are_limited, a_snapshot_rejects_keys_it_did_not_read, increments_are_never_lost,
        three_keys_keep_their_invariant, typed_keys_and_values, a_prefix_adds_and_strips_exactly_one_slash;
    locks: a_lock_has_one_holder_and_tokens_increase, a_waiter_times_out_and_leaves_the_queue,
        a_crash_releases_the_lock_and_fences_its_commits, a_forced_unlock_notifies_and_fences_the_holder,
        a_dropped_lock_is_freed, nested_lock_names_are_independent, waiters_are_served_in_their_order;
    copies: a_namespace_is_copied_and_verified, switch_migrates_data_while_in_use;
}

/// Runs one case in its own namespace under `namespace`.
pub async fn run(case: &Case, storage: Subject, namespace: &str) {
    let prefix = format!("{namespace}/{}", case.name);
    (case.run)(Arc::new(Prefixed::new(storage, prefix))).await;
}

fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

/// Returns a counter's value, or 0 if the key does not exist.
fn number(value: Option<&crate::Entry>) -> i64 {
    value.map_or(0, |entry| {
        std::str::from_utf8(&entry.value).expect("the value is UTF-8").parse().expect("the value is a number")
    })
}
