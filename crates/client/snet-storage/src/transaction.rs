//! Optimistic transactions: keys are read, a function decides on the writes, and those are committed only if
//! none of the keys has changed.

use std::time::Instant;

use bytes::Bytes;

use crate::atomic::{AtomicStorage, Commit, Condition, Entry, Is, KeySnapshot, Write};
use crate::error::StorageError;
use crate::lock::FencingToken;
use crate::retry::RetryPolicy;

/// The keys of a transaction at one revision, in the order in which they were specified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    revision: i64,
    source: u64,
    keys: Vec<(Bytes, Option<Entry>)>,
}

impl Snapshot {
    /// Returns the entry of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// - `NotInSnapshot`: the transaction did not read this key, so a change to it would go unnoticed; add it
    ///   to the plan.
    pub fn get(&self, key: &[u8]) -> Result<Option<&Entry>, StorageError> {
        match self.keys.iter().find(|(existing, _)| existing == key) {
            Some((_, entry)) => Ok(entry.as_ref()),
            None => Err(StorageError::NotInSnapshot { key: Bytes::copy_from_slice(key) }),
        }
    }

    /// Iterates over all keys of the transaction, including those that do not exist.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, Option<&Entry>)> {
        self.keys.iter().map(|(key, entry)| (key, entry.as_ref()))
    }

    /// Returns the revision at which the keys were read.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

/// A transaction that has read its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    snapshot: Snapshot,
    tokens: Vec<FencingToken>,
}

impl Transaction {
    pub(crate) fn new(keys: &[Bytes], reading: KeySnapshot) -> Result<Self, StorageError> {
        let keys = keys.iter().map(|key| (key.clone(), None)).collect();
        let mut transaction =
            Self { snapshot: Snapshot { revision: 0, source: 0, keys }, tokens: Vec::new() };
        transaction.refresh(reading)?;
        Ok(transaction)
    }

    /// Makes the transaction commit only while the lock of `token` is held.
    #[must_use]
    pub fn fenced_by(mut self, token: &FencingToken) -> Self {
        self.tokens.push(token.clone());
        self
    }

    /// Returns the keys as they were last read.
    #[must_use]
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    pub(crate) fn refresh(&mut self, reading: KeySnapshot) -> Result<(), StorageError> {
        if reading.entries.len() != self.snapshot.keys.len() {
            return Err(StorageError::InvalidResponse(
                "the response does not cover every key of the transaction",
            ));
        }
        (self.snapshot.revision, self.snapshot.source) = (reading.revision, reading.source);
        for ((_, existing), entry) in self.snapshot.keys.iter_mut().zip(reading.entries) {
            *existing = entry;
        }
        Ok(())
    }

    pub(crate) fn commit(&self, writes: Vec<Write>) -> Commit {
        let conditions = self.snapshot.keys.iter().map(|(key, entry)| Condition {
            key: key.clone(),
            is: entry.as_ref().map_or(Is::Absent, |entry| Is::ModRevision(entry.mod_revision)),
        });
        Commit {
            conditions: conditions.collect(),
            tokens: self.tokens.clone(),
            writes,
            source: Some(self.snapshot.source),
            ..Commit::default()
        }
    }
}

/// The result of [`AtomicStorage::complete_transaction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completed {
    /// The writes were applied at `revision`.
    Committed {
        /// The storage's revision after the commit.
        revision: i64,
    },
    /// A key has changed or a lock was lost, and nothing was written.
    ConditionFailed {
        /// Whether a lock was lost, in which case a retry would fail too.
        stale_token: bool,
    },
}

/// The decision of a transaction function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision<E> {
    /// Apply these writes, which may affect any keys. An empty list only verifies that nothing has changed.
    Commit(Vec<Write>),
    /// Write nothing, and return this value.
    Abort(E),
}

/// The final result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<E> {
    /// The writes were applied at `revision`.
    Committed {
        /// The storage's revision after the commit.
        revision: i64,
    },
    /// A condition failed, and a retry was either not allowed or could not succeed. Nothing was changed.
    ConditionFailed {
        /// Whether a lock that fences the plan was lost.
        stale_token: bool,
    },
    /// The keys were changed concurrently in each of the `attempts` attempts. Nothing was changed.
    RetriesExhausted {
        /// The number of attempts that were made.
        attempts: u32,
    },
    /// The transaction function aborted. Nothing was changed.
    Aborted(E),
}

impl<E> Outcome<E> {
    /// Returns whether the writes were applied.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        matches!(self, Self::Committed { .. })
    }
}

/// The keys, fencing tokens and retry policy of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Plan {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) tokens: Vec<FencingToken>,
    pub(crate) retry: RetryPolicy,
}

impl Plan {
    /// Returns a plan that reads `keys`, which must not change before the commit. Duplicates are ignored.
    pub fn on(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut plan = Self::default();
        for key in keys {
            if !plan.keys.iter().any(|existing| existing == key.as_ref()) {
                plan.keys.push(Bytes::copy_from_slice(key.as_ref()));
            }
        }
        plan
    }

    /// Makes the transaction commit only while the lock of `token` is held.
    pub fn fenced_by(mut self, token: &FencingToken) -> Self {
        self.tokens.push(token.clone());
        self
    }

    /// Sets the policy for retrying after a conflict. The default is [`RetryPolicy::default`].
    pub fn retry(self, policy: RetryPolicy) -> Self {
        Self { retry: policy, ..self }
    }
}

/// Transactions with retries, available on every storage.
pub trait StorageExt: AtomicStorage {
    /// Runs a transaction: reads the plan's keys, calls `decide`, and commits its writes only if none of the
    /// keys has changed. On a conflict, it reads the keys and calls `decide` again, as often as the plan's
    /// retry policy allows.
    ///
    /// Conflicts and aborts are reported in the [`Outcome`], not as errors.
    ///
    /// # Errors
    /// - An error returned by `decide` ends the transaction without writing anything.
    /// - `Unavailable`: nothing was changed; it is safe to retry.
    /// - `OutcomeUnknown`: the write may or may not have been applied; read the key before retrying.
    /// - Other variants of [`StorageError`] say what to change.
    fn execute<E, F>(
        &self,
        plan: &Plan,
        mut decide: F,
    ) -> impl Future<Output = Result<Outcome<E>, StorageError>> + Send
    where
        E: Send,
        F: FnMut(&Snapshot) -> Result<Decision<E>, StorageError> + Send,
    {
        async move {
            let started = Instant::now();
            let mut attempts = 0;
            loop {
                attempts += 1;
                let mut transaction = self.start_transaction(&plan.keys).await?;
                transaction.tokens.clone_from(&plan.tokens);
                let writes = match decide(transaction.snapshot())? {
                    Decision::Commit(writes) => writes,
                    Decision::Abort(reason) => return Ok(Outcome::Aborted(reason)),
                };
                match self.complete_transaction(&mut transaction, writes).await? {
                    Completed::Committed { revision } => return Ok(Outcome::Committed { revision }),
                    Completed::ConditionFailed { stale_token: true } => {
                        return Ok(Outcome::ConditionFailed { stale_token: true });
                    }
                    Completed::ConditionFailed { stale_token: false } => {}
                }
                if plan.retry.attempts_max <= 1 {
                    return Ok(Outcome::ConditionFailed { stale_token: false });
                }
                let pause = plan.retry.pause(attempts);
                if attempts >= plan.retry.attempts_max || started.elapsed() + pause >= plan.retry.deadline {
                    return Ok(Outcome::RetriesExhausted { attempts });
                }
                tokio::time::sleep(pause).await;
            }
        }
    }
}

impl<S: AtomicStorage + ?Sized> StorageExt for S {}
