//! Storage with typed keys and values.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;

use crate::atomic::{AtomicStorage, Entry, Write};
use crate::codec::{Codec, CodecError, Json, Text};
use crate::error::StorageError;
use crate::lock::FencingToken;
use crate::retry::RetryPolicy;
use crate::transaction::{Decision, Outcome, Plan, Snapshot, StorageExt as _};

/// A view of any storage with typed keys and values. By default, keys are encoded as text and values as JSON.
pub struct Typed<K, V, KC = Text, VC = Json> {
    storage: Arc<dyn AtomicStorage>,
    key_codec: KC,
    value_codec: VC,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V, KC, VC> fmt::Debug for Typed<K, V, KC, VC> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").finish_non_exhaustive()
    }
}

impl<K, V, KC: Clone, VC: Clone> Clone for Typed<K, V, KC, VC> {
    fn clone(&self) -> Self {
        Self {
            storage: self.storage.clone(),
            key_codec: self.key_codec.clone(),
            value_codec: self.value_codec.clone(),
            types: PhantomData,
        }
    }
}

/// A change to one key in a typed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypedWrite<K, V> {
    /// Sets the key to the value.
    Put(K, V),
    /// Deletes the key if it exists.
    Delete(K),
}

/// The decision of a typed transaction function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypedDecision<K, V, E> {
    /// Apply these writes, which may affect any keys.
    Commit(Vec<TypedWrite<K, V>>),
    /// Write nothing, and return this value.
    Abort(E),
}

/// The keys, fencing tokens and retry policy of a typed transaction; see [`Plan`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TypedPlan<K> {
    keys: Vec<K>,
    tokens: Vec<FencingToken>,
    retry: RetryPolicy,
}

impl<K> TypedPlan<K> {
    /// Returns a plan that reads `keys`, which must not change before the commit.
    pub fn on(keys: impl IntoIterator<Item = K>) -> Self {
        Self { keys: keys.into_iter().collect(), tokens: Vec::new(), retry: RetryPolicy::default() }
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

/// The keys of a typed transaction at one revision.
pub struct TypedSnapshot<'a, K, V, KC, VC> {
    snapshot: &'a Snapshot,
    typed: &'a Typed<K, V, KC, VC>,
}

impl<K, V, KC: Codec<K>, VC: Codec<V>> TypedSnapshot<'_, K, V, KC, VC> {
    /// Returns the value of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// - `NotInSnapshot`: the plan does not include this key; add it.
    /// - `Codec`: the key cannot be encoded, or the stored value cannot be decoded.
    pub fn get(&self, key: &K) -> Result<Option<V>, StorageError> {
        let key = self.typed.encode_key(key)?;
        let entry = self.snapshot.get(&key)?;
        entry.map(|entry| self.typed.decode_value(entry)).transpose()
    }
}

fn codec_error(key: &[u8]) -> impl FnOnce(CodecError) -> StorageError + '_ {
    |source| StorageError::Codec { key: Bytes::copy_from_slice(key), source }
}

impl<K, V> Typed<K, V> {
    /// Creates a view that encodes keys as text and values as JSON.
    #[must_use]
    pub fn new(storage: Arc<dyn AtomicStorage>) -> Self {
        Self::with_codecs(storage, Text, Json)
    }
}

impl<K, V, KC, VC> Typed<K, V, KC, VC> {
    /// Creates a view with the given codecs for keys and values.
    #[must_use]
    pub fn with_codecs(storage: Arc<dyn AtomicStorage>, key_codec: KC, value_codec: VC) -> Self {
        Self { storage, key_codec, value_codec, types: PhantomData }
    }

    /// Returns the underlying storage.
    #[must_use]
    pub fn storage(&self) -> &Arc<dyn AtomicStorage> {
        &self.storage
    }
}

impl<K, V, KC: Codec<K>, VC: Codec<V>> Typed<K, V, KC, VC> {
    fn encode_key(&self, key: &K) -> Result<Bytes, StorageError> {
        self.key_codec.encode(key).map_err(codec_error(b"<unencodable key>"))
    }

    fn encode_value(&self, key: &[u8], value: &V) -> Result<Bytes, StorageError> {
        self.value_codec.encode(value).map_err(codec_error(key))
    }

    fn decode_value(&self, entry: &Entry) -> Result<V, StorageError> {
        self.value_codec.decode(&entry.value).map_err(codec_error(&entry.key))
    }

    /// Returns the value of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// - `Codec`: the key cannot be encoded, or the stored value cannot be decoded.
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    pub async fn get(&self, key: &K) -> Result<Option<V>, StorageError> {
        let entry = self.storage.get(&self.encode_key(key)?).await?;
        entry.map(|entry| self.decode_value(&entry)).transpose()
    }

    /// Returns all keys and values, in the order of the encoded keys.
    ///
    /// # Errors
    /// - `Codec`: a stored key or value cannot be decoded; use [`crate::Prefixed`] to keep other data out of
    ///   this view.
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    pub async fn get_all(&self) -> Result<Vec<(K, V)>, StorageError> {
        let entries = self.storage.get_prefix(b"").await?;
        let read = |entry: &Entry| {
            let key = self.key_codec.decode(&entry.key).map_err(codec_error(&entry.key))?;
            Ok((key, self.decode_value(entry)?))
        };
        entries.iter().map(read).collect()
    }

    /// Sets `key` to `value`, and returns the revision of the write.
    ///
    /// # Errors
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn put(&self, key: &K, value: &V) -> Result<i64, StorageError> {
        let key = self.encode_key(key)?;
        self.storage.put(&key, &self.encode_value(&key, value)?).await
    }

    /// Writes `key` only if it does not exist. Returns whether it was written.
    ///
    /// # Errors
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn put_if_absent(&self, key: &K, value: &V) -> Result<bool, StorageError> {
        let key = self.encode_key(key)?;
        self.storage.put_if_absent(&key, &self.encode_value(&key, value)?).await
    }

    /// Sets `key` to `next` only if its value is `previous`. Returns whether it was written.
    ///
    /// # Errors
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn compare_and_swap(&self, key: &K, previous: &V, next: &V) -> Result<bool, StorageError> {
        let key = self.encode_key(key)?;
        let (previous, next) = (self.encode_value(&key, previous)?, self.encode_value(&key, next)?);
        self.storage.compare_and_swap(&key, &previous, &next).await
    }

    /// Deletes `key` only if its value is `previous`. Returns whether it was deleted.
    ///
    /// # Errors
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn compare_and_delete(&self, key: &K, previous: &V) -> Result<bool, StorageError> {
        let key = self.encode_key(key)?;
        self.storage.compare_and_delete(&key, &self.encode_value(&key, previous)?).await
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// # Errors
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn delete(&self, key: &K) -> Result<bool, StorageError> {
        self.storage.delete(&self.encode_key(key)?).await
    }

    /// Runs a typed transaction; see [`crate::StorageExt::execute`].
    ///
    /// # Errors
    /// - An error returned by `decide` ends the transaction without writing anything.
    /// - `Codec`: the key or value cannot be encoded; nothing was changed.
    /// - Otherwise the same as for [`AtomicStorage::commit`].
    pub async fn execute<E, F>(&self, plan: TypedPlan<K>, mut decide: F) -> Result<Outcome<E>, StorageError>
    where
        E: Send,
        F: FnMut(&TypedSnapshot<'_, K, V, KC, VC>) -> Result<TypedDecision<K, V, E>, StorageError> + Send,
    {
        let keys: Vec<Bytes> = plan.keys.iter().map(|key| self.encode_key(key)).collect::<Result<_, _>>()?;
        let untyped = Plan { tokens: plan.tokens, retry: plan.retry, ..Plan::on(keys) };
        let decide = |snapshot: &Snapshot| match decide(&TypedSnapshot { snapshot, typed: self })? {
            TypedDecision::Abort(reason) => Ok(Decision::Abort(reason)),
            TypedDecision::Commit(writes) => writes
                .iter()
                .map(|write| self.encode_write(write))
                .collect::<Result<_, _>>()
                .map(Decision::Commit),
        };
        self.storage.execute(&untyped, decide).await
    }

    fn encode_write(&self, write: &TypedWrite<K, V>) -> Result<Write, StorageError> {
        match write {
            TypedWrite::Put(key, value) => {
                let key = self.encode_key(key)?;
                let value = self.encode_value(&key, value)?;
                Ok(Write::put(key, value))
            }
            TypedWrite::Delete(key) => Ok(Write::delete(self.encode_key(key)?)),
        }
    }
}
