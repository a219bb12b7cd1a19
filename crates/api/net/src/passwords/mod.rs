//! Hashes and verifies passwords off the network threads, because each hash takes tens of milliseconds.
//!
//! Invariants:
//!
//! - No password is stored. The result of a check is cached as a digest of the name, the password and the
//!   stored hash, under a key that exists only in this process. A new password has a new hash, so no entry
//!   can be stale.
//! - A password that is cached does not wait, and no wrong password evicts a correct one.
//! - Other passwords wait in a bounded queue that is shared fairly (see `queue`).
//! - Rejecting an unknown user takes as long as rejecting a wrong password.

mod queue;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use sha2::{Digest as _, Sha256};

use self::queue::{HashPermit, HashQueue, HashRequest};
use crate::fairness::{self, ClientId};

/// The default bcrypt cost, which is the same as etcd's.
pub const COST_DEFAULT: u32 = 10;
/// The maximum password length. bcrypt ignores any further bytes.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The number of queues shared by all unknown user names. An attacker who invents names occupies no more
/// slots than this many real users.
const UNKNOWN_USER_QUEUES: u8 = 8;
/// The maximum number of cached correct passwords, and of cached wrong ones.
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

/// The results of recent checks.
#[derive(Default)]
struct VerificationCache {
    /// The last correct password of each user.
    correct: HashMap<String, CacheKey>,
    /// Wrong passwords, so that a misconfigured client that keeps retrying costs one hash.
    wrong: HashSet<CacheKey>,
}

impl VerificationCache {
    fn get(&self, user: &str, key: &CacheKey) -> Option<bool> {
        if self.correct.get(user) == Some(key) {
            Some(true)
        } else {
            self.wrong.contains(key).then_some(false)
        }
    }

    fn insert(&mut self, user: &str, key: CacheKey, is_match: bool) {
        if is_match {
            if self.correct.len() >= CACHE_ENTRIES_MAX {
                self.correct.clear();
            }
            self.correct.insert(user.to_owned(), key);
        } else {
            if self.wrong.len() >= CACHE_ENTRIES_MAX {
                self.wrong.clear();
            }
            self.wrong.insert(key);
        }
    }
}

/// Runs a hash computation. The permit moves to the computation's thread, because canceling the request does
/// not stop it.
async fn run_blocking<T: Send + 'static>(
    permit: HashPermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HasherOverloaded> {
    let computation = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    computation.await.map_err(|_| HasherOverloaded)
}

/// Hashes and verifies passwords.
pub struct PasswordHasher {
    /// The bcrypt cost of new hashes. Each increment doubles the hashing time.
    cost: u32,
    key: [u8; 32],
    cache: Mutex<VerificationCache>,
    queue: HashQueue,
}

impl PasswordHasher {
    pub fn new(cost: u32) -> Self {
        let mut key = [0; 32];
        // If no randomness is available, the digests are predictable, but they never leave this process's
        // memory.
        let _ = getrandom::fill(&mut key);
        Self { cost, key, cache: Mutex::default(), queue: HashQueue::default() }
    }

    /// Returns the hash to store for a password, or `None` if the password cannot be hashed, for example
    /// because it contains a NUL byte.
    pub async fn hash(&self, password: String) -> Result<Option<String>, HasherOverloaded> {
        let request = HashRequest { address: fairness::current_client(), user: "", unproven_logins: 0 };
        let (permit, cost) = (self.queue.acquire(request).await?, self.cost);
        run_blocking(permit, move || bcrypt::hash(password, cost).ok()).await
    }

    /// Returns whether `password` matches `hash`.
    pub async fn verify(&self, user: &str, password: &[u8], hash: &str) -> Result<bool, HasherOverloaded> {
        self.check(user, password, Some(hash)).await
    }

    /// Spends the time of a failed verification for a user who has no password, so that timing does not
    /// reveal which names exist.
    pub async fn verify_dummy(&self, user: &str, password: &[u8]) -> Result<(), HasherOverloaded> {
        self.check(user, password, None).await.map(drop)
    }

    async fn check(&self, user: &str, password: &[u8], hash: Option<&str>) -> Result<bool, HasherOverloaded> {
        let key = self.cache_key(user, password, hash.unwrap_or_default());
        if let Some(is_match) = self.cache().get(user, &key) {
            return Ok(is_match);
        }
        let connection = fairness::current_connection();
        let unknown_user = format!("\0{}", self.cache_key(user, b"", "")[0] % UNKNOWN_USER_QUEUES);
        let request = HashRequest {
            address: connection.as_ref().map_or(ClientId::Local, |connection| connection.address),
            user: if hash.is_some() { user } else { &unknown_user },
            unproven_logins: connection
                .as_ref()
                .map_or(0, |connection| connection.unproven_logins.fetch_add(1, Ordering::Relaxed)),
        };
        let permit = self.queue.acquire(request).await?;
        // When many clients of one user reconnect together, the first verifications serve all of them.
        let cached = self.cache().get(user, &key);
        let is_match = match cached {
            Some(is_match) => is_match,
            None => {
                let (password, hash, cost) = (password.to_vec(), hash.map(str::to_owned), self.cost);
                let compute = move || match hash {
                    Some(hash) => bcrypt::verify(password, &hash).unwrap_or(false),
                    None => {
                        let _ = std::hint::black_box(bcrypt::hash("dummy password", cost));
                        false
                    }
                };
                run_blocking(permit, compute).await?
            }
        };
        self.cache().insert(user, key, is_match);
        if let Some(connection) = connection.filter(|_| is_match) {
            connection.unproven_logins.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(is_match)
    }

    fn cache(&self) -> MutexGuard<'_, VerificationCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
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
    use futures_util::FutureExt as _;

    use super::queue::{RUNNING_MAX, WAITING_MAX};
    use super::*;
    use crate::fairness::tests::connection_from;

    async fn hash_of(passwords: &PasswordHasher, password: &str) -> String {
        let hash = passwords.hash(password.to_owned()).await.expect("the hasher is not overloaded");
        hash.expect("the password can be hashed")
    }

    async fn take_all_permits(passwords: &PasswordHasher) -> Vec<HashPermit> {
        let mut permits = Vec::new();
        for _ in 0..RUNNING_MAX {
            let request = HashRequest { address: ClientId::Local, user: "", unproven_logins: 0 };
            permits.push(passwords.queue.acquire(request).await.expect("the queue is empty"));
        }
        permits
    }

    #[tokio::test]
    async fn results_are_cached_until_the_stored_hash_changes() {
        let passwords = PasswordHasher::new(4);
        let (hash, new_hash) = (hash_of(&passwords, "right").await, hash_of(&passwords, "wrong").await);
        assert!(hash.starts_with("$2"), "{hash}");
        let cases = [("right", true), ("wrong", false), ("", false)];
        for (password, is_match) in cases {
            assert_eq!(passwords.verify("u", password.as_bytes(), &hash).await, Ok(is_match));
        }
        assert_eq!(passwords.verify_dummy("nobody", b"wrong").await, Ok(()));
        let permits = take_all_permits(&passwords).await;
        for (password, is_match) in cases {
            assert_eq!(passwords.verify("u", password.as_bytes(), &hash).now_or_never(), Some(Ok(is_match)));
        }
        assert_eq!(passwords.verify_dummy("nobody", b"wrong").now_or_never(), Some(Ok(())));
        drop(permits);
        assert_eq!(passwords.verify("u", b"right", &new_hash).await, Ok(false));
        assert_eq!(passwords.verify("u", b"wrong", &new_hash).await, Ok(true));
    }

    #[tokio::test]
    async fn guesses_from_the_same_address_do_not_lock_out_the_right_password() {
        let passwords = PasswordHasher::new(4);
        let hash = hash_of(&passwords, "right").await;
        let permits = take_all_permits(&passwords).await;
        let attacker = connection_from("10.0.0.1");
        let guess = |number: usize| {
            let (passwords, hash) = (&passwords, &hash);
            Box::pin(attacker.scope(tokio::task::unconstrained(async move {
                let text = number.to_string();
                passwords.verify("root", text.as_bytes(), hash).await
            })))
        };
        let mut guesses: Vec<_> = (0..2 * WAITING_MAX).map(guess).collect();
        guesses.retain_mut(|guess| guess.now_or_never().is_none());
        assert_eq!(guesses.len(), WAITING_MAX);
        let mut login =
            Box::pin(connection_from("10.0.0.1").scope(passwords.verify("root", b"right", &hash)));
        assert_eq!(login.as_mut().now_or_never(), None, "the login is queued, not rejected");
        // The guesses are not polled again, so the login completes only if it gets one of these permits.
        drop(permits);
        assert_eq!(tokio::time::timeout(std::time::Duration::from_secs(60), login).await, Ok(Ok(true)));
    }

    #[tokio::test]
    async fn unknown_names_wait_for_a_hash_and_do_not_lock_out_users() {
        let passwords = PasswordHasher::new(4);
        let _permits = take_all_permits(&passwords).await;
        let names: Vec<_> = (0..2 * WAITING_MAX).map(|number| number.to_string()).collect();
        let dummy = |name| Box::pin(tokio::task::unconstrained(passwords.verify_dummy(name, b"")));
        let mut guesses: Vec<_> = names.iter().map(String::as_str).map(dummy).collect();
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never() != Some(Ok(()))));
        assert_eq!(
            passwords.verify("ann", b"", "").now_or_never(),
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
            assert_eq!(passwords.verify("u", b"allmine", hash).await, Ok(is_match), "{hash}");
        }
    }
}
