//! Hashes and verifies passwords off the network threads, because each hash takes tens of milliseconds.
//!
//! Invariants:
//!
//! - No password is stored. A successful verification is cached until the users change, as a digest under a
//!   key that exists only in this process.
//! - When the queue limit is reached, clients are rejected instead of queued.
//! - Each user has a separate queue, and one client from it is verified at a time. Guessing one user's
//!   password therefore does not lock out other users.
//! - Rejecting an unknown user takes as long as rejecting a wrong password.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use quorate_models::AuthRevision;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

/// The default bcrypt cost, which is the same as etcd's.
pub const COST_DEFAULT: u32 = 10;
/// The maximum password length. bcrypt ignores any further bytes.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The maximum number of concurrent hash computations.
const CONCURRENT_HASHES_MAX: usize = 2;
/// The maximum number of clients waiting for a hash computation, each for a different user.
const WAITING_MAX: usize = 128;
/// The maximum number of clients waiting to verify one user's password.
const WAITING_PER_USER_MAX: usize = 32;
/// The number of queues shared by all unknown user names. An attacker who invents names occupies no more
/// slots than this many real users.
const UNKNOWN_USER_QUEUES: u8 = 8;
/// The maximum number of cached verifications.
const CACHE_ENTRIES_MAX: usize = 4096;

/// Extracts the user name and password of HTTP basic authentication.
pub fn basic_auth(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(decoded[..colon].to_vec()).ok()?, decoded[colon + 1..].to_vec()))
}

/// The error returned when too many clients are waiting for a hash computation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HasherOverloaded;

/// A keyed digest of a user name, a password and its stored hash.
type CacheKey = [u8; 32];

/// The successful verifications at one auth revision.
#[derive(Default)]
struct VerificationCache {
    revision: AuthRevision,
    keys: HashSet<CacheKey>,
}

/// The clients that are verifying one user's password.
struct UserQueue {
    permit: Semaphore,
    slots: Semaphore,
}

impl Default for UserQueue {
    fn default() -> Self {
        Self { permit: Semaphore::new(1), slots: Semaphore::new(1 + WAITING_PER_USER_MAX) }
    }
}

/// Hashes and verifies passwords.
pub struct PasswordHasher {
    /// The bcrypt cost of new hashes. Each increment doubles the hashing time.
    cost: u32,
    key: [u8; 32],
    cache: Mutex<VerificationCache>,
    /// The queues of the users whose passwords are currently being verified.
    queues: Mutex<HashMap<String, Weak<UserQueue>>>,
    permits: Semaphore,
    slots: Semaphore,
}

impl PasswordHasher {
    pub fn new(cost: u32) -> Self {
        let mut key = [0; 32];
        // If no randomness is available, the digests are predictable, but they never leave this process's
        // memory.
        let _ = getrandom::fill(&mut key);
        Self {
            cost,
            key,
            cache: Mutex::default(),
            queues: Mutex::default(),
            permits: Semaphore::new(CONCURRENT_HASHES_MAX),
            slots: Semaphore::new(CONCURRENT_HASHES_MAX + WAITING_MAX),
        }
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HasherOverloaded> {
        let _slot = self.slots.try_acquire().map_err(|_| HasherOverloaded)?;
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await.map_err(|_| HasherOverloaded)?;
        tokio::task::spawn_blocking(work).await.map_err(|_| HasherOverloaded)
    }

    /// Returns the hash to store for a password, or `None` if the password cannot be hashed, for example
    /// because it contains a NUL byte.
    pub async fn hash(&self, password: String) -> Result<Option<String>, HasherOverloaded> {
        let cost = self.cost;
        self.run_blocking(move || bcrypt::hash(password, cost).ok()).await
    }

    /// Returns whether `password` matches `hash`. A match is cached for the auth revision `revision`.
    pub async fn verify(
        &self,
        revision: AuthRevision,
        user: &str,
        password: &[u8],
        hash: &str,
    ) -> Result<bool, HasherOverloaded> {
        let cache_key = self.cache_key(user, password, hash);
        if self.is_cached(revision, &cache_key) {
            return Ok(true);
        }
        let queue = self.queue(user);
        let _slot = queue.slots.try_acquire().map_err(|_| HasherOverloaded)?;
        let _permit = queue.permit.acquire().await.map_err(|_| HasherOverloaded)?;
        // When many clients of one user reconnect together, the first one's verification serves all of them.
        if self.is_cached(revision, &cache_key) {
            return Ok(true);
        }
        let (password, hash) = (password.to_vec(), hash.to_owned());
        let is_match = self.run_blocking(move || bcrypt::verify(password, &hash).unwrap_or(false)).await?;
        if is_match {
            let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
            if cache.revision == revision && cache.keys.len() < CACHE_ENTRIES_MAX {
                cache.keys.insert(cache_key);
            }
        }
        Ok(is_match)
    }

    /// Spends the time of a failed verification for a user who has no password, so that timing does not
    /// reveal which names exist.
    pub async fn verify_dummy(&self, user: &str) -> Result<(), HasherOverloaded> {
        let queue = self.queue(&format!("\0{}", self.cache_key(user, b"", "")[0] % UNKNOWN_USER_QUEUES));
        let _slot = queue.slots.try_acquire().map_err(|_| HasherOverloaded)?;
        let _permit = queue.permit.acquire().await.map_err(|_| HasherOverloaded)?;
        self.hash("dummy password".to_owned()).await.map(drop)
    }

    fn is_cached(&self, revision: AuthRevision, cache_key: &CacheKey) -> bool {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.revision != revision {
            *cache = VerificationCache { revision, keys: HashSet::new() };
        }
        cache.keys.contains(cache_key)
    }

    fn queue(&self, user: &str) -> Arc<UserQueue> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(user).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(UserQueue::default());
        queues.insert(user.to_owned(), Arc::downgrade(&queue));
        queue
    }

    fn cache_key(&self, user: &str, password: &[u8], hash: &str) -> CacheKey {
        let mut digest = Sha256::new();
        digest.update(self.key);
        for part in [user.as_bytes(), password, hash.as_bytes()] {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_correct_password_is_verified_and_cached() {
        let passwords = PasswordHasher::new(4);
        let hash = passwords
            .hash("right".to_owned())
            .await
            .expect("the hasher is not overloaded")
            .expect("the password can be hashed");
        assert!(hash.starts_with("$2"), "{hash}");
        for revision in [1, 1, 2] {
            let verify = async |password: &[u8]| {
                passwords
                    .verify(AuthRevision(revision), "u", password, &hash)
                    .await
                    .expect("the hasher is not overloaded")
            };
            assert!(verify(b"right").await);
            assert!(!verify(b"wrong").await);
            assert!(!verify(b"").await);
        }
        let cache = passwords.cache.lock().expect("the lock is not poisoned");
        assert_eq!(
            (cache.revision, cache.keys.len()),
            (AuthRevision(2), 1),
            "entries of earlier revisions are evicted"
        );
    }

    #[tokio::test]
    async fn guessing_one_users_password_does_not_lock_out_others() {
        let passwords = Arc::new(PasswordHasher::new(4));
        let hash = passwords
            .hash("right".to_owned())
            .await
            .expect("the hasher is not overloaded")
            .expect("the password can be hashed");
        let guesses: Vec<_> = (0..4 * WAITING_MAX)
            .map(|number| {
                let (passwords, hash) = (Arc::clone(&passwords), hash.clone());
                tokio::spawn(async move {
                    passwords.verify(AuthRevision(1), "root", number.to_string().as_bytes(), &hash).await
                })
            })
            .collect();
        // After this yield, every guess is either queued or rejected.
        tokio::task::yield_now().await;
        assert_eq!(passwords.verify(AuthRevision(1), "ann", b"right", &hash).await, Ok(true));
        let mut rejected = 0;
        for guess in guesses {
            match guess.await.expect("the task does not panic") {
                Ok(is_match) => assert!(!is_match),
                Err(HasherOverloaded) => rejected += 1,
            }
        }
        // A few guesses may have finished while the others were still arriving.
        assert!(rejected > 3 * WAITING_MAX, "{rejected}");
    }

    #[tokio::test]
    async fn unknown_names_wait_for_a_hash_and_do_not_lock_out_users() {
        use futures_util::FutureExt as _;
        let passwords = PasswordHasher::new(4);
        let _all_permits = passwords.permits.acquire_many(CONCURRENT_HASHES_MAX as u32).await;
        let names: Vec<_> = (0..4 * WAITING_MAX).map(|number| number.to_string()).collect();
        let dummy = |name| Box::pin(tokio::task::unconstrained(passwords.verify_dummy(name)));
        let mut guesses: Vec<_> = names.iter().map(String::as_str).map(dummy).collect();
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never() != Some(Ok(()))));
        assert_eq!(
            passwords.verify(AuthRevision(1), "ann", b"", "").now_or_never(),
            None,
            "a real user is queued, not rejected"
        );
    }

    #[tokio::test]
    async fn etcd_hash_is_accepted_and_malformed_hashes_never_match() {
        let passwords = PasswordHasher::new(4);
        // Generated by golang.org/x/crypto/bcrypt, which etcd uses.
        let etcd_hash = "$2a$10$ZF03ZdEA3rSt5pov2pWILO93voDqZrjy6/dqHppuSkOTRot3/VJPC";
        for (hash, is_match) in [(etcd_hash, true), ("", false), ("$2a$10$short", false), ("allmine", false)]
        {
            assert_eq!(
                passwords.verify(AuthRevision(1), "u", b"allmine", hash).await,
                Ok(is_match),
                "{hash}"
            );
        }
    }
}
