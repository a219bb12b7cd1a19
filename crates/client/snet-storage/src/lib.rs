//! State storage for daemons: atomic key updates, multi-key transactions, and locks that are released after a
//! crash.
//!
//! - [`AtomicStorage`] is the storage trait, and [`Memory`] and [`Cluster`] are its back ends. Both pass the
//!   same test suite. Keys and values are opaque bytes, which are never normalized, split or escaped.
//! - [`StorageExt::execute`] runs an optimistic transaction: it reads keys, calls a function to decide on the
//!   writes, and commits them only if none of those keys has changed. Otherwise it retries as the
//!   [`RetryPolicy`] allows.
//! - [`Locks`] acquires locks that are backed by a lease. A lock's [`FencingToken`] makes a commit fail once
//!   the lock is lost.
//! - [`Prefixed`] restricts a storage to a key prefix, [`Typed`] adds typed keys and values, and [`Switch`]
//!   moves a namespace while it is in use.
//!
//! ```
//! use quorate_snet_storage::{AtomicStorage, Decision, Memory, Outcome, Plan, StorageExt, Write};
//!
//! # async fn example() -> Result<(), quorate_snet_storage::StorageError> {
//! let storage = Memory::new();
//! storage.put(b"balance", b"10").await?;
//! let outcome: Outcome<&str> = storage
//!     .execute(&Plan::on(["balance"]), |snapshot| {
//!         let balance = snapshot.get(b"balance")?.map_or(&b"0"[..], |entry| &entry.value);
//!         Ok(match balance {
//!             b"0" => Decision::Abort("nothing left"),
//!             _ => Decision::Commit(vec![Write::put("balance", "0"), Write::put("paid", balance)]),
//!         })
//!     })
//!     .await?;
//! assert!(outcome.is_committed());
//! # Ok(()) }
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
//! ```
//!
//! # Durability
//!
//! With [`Cluster`], a successful commit has been synced to disk by a majority of the members. A commit that
//! times out may still have been applied; see [`AtomicStorage::commit`]. [`Memory`] loses its data when the
//! process exits.
//!
//! # Cargo features
//!
//! `conformance` adds the module of the same name: the test suite that every back end must pass.

#![forbid(unsafe_code)]
#![warn(missing_docs, clippy::missing_errors_doc)]

mod atomic;
mod cluster;
mod codec;
#[cfg(feature = "conformance")]
pub mod conformance;
mod copy;
mod error;
mod limits;
mod lock;
mod lock_admin;
mod memory;
mod prefixed;
mod retry;
mod switch;
mod transaction;
mod typed;

pub use atomic::{
    AtomicStorage, Commit, CommitOutcome, Condition, Entry, Is, KeySnapshot, LeaseGuard, LeaseStorage, Page,
    StorageFuture, Write,
};
pub use cluster::{Cluster, Probe};
pub use codec::{Codec, CodecError, Json, Raw, Text};
pub use copy::{Copied, CopyError, Difference, DifferenceKind, copy_namespace, verify_copy};
pub use error::StorageError;
pub use limits::Limits;
pub use lock::{FencingToken, Holder, Lock, LockError, LockLost, Locks};
pub use lock_admin::{LockState, force_unlock, inspect_lock, list_locks};
pub use memory::Memory;
pub use prefixed::Prefixed;
pub use retry::RetryPolicy;
pub use switch::Switch;
pub use transaction::{Completed, Decision, Outcome, Plan, Snapshot, StorageExt, Transaction};
pub use typed::{Typed, TypedDecision, TypedPlan, TypedSnapshot, TypedWrite};
