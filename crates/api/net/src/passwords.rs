//! Passwords: hashed and compared off the net threads, because each takes tens of milliseconds.
//!
//! Invariants: no password is kept. One that was right is remembered, as a digest under a key that only this run has, until
//! users change. At a bound of those that wait, clients are turned away rather than queued. Each user has a queue of its own, of
//! which one client at a time is looked at: whoever guesses the password of one keeps no other user out. A name that is nobody's
//! is refused as slowly as a wrong password.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use quorate_models::AuthRevision;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

/// As strong as the hashes of etcd.
pub const COST_DEFAULT: u32 = 10;
/// More of a password would not count: the hash does not look at it.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// Hashes under way at a time.
const AT_A_TIME_MAX: usize = 2;
/// Clients that wait for one, each of another user.
const WAITING_MAX: usize = 128;
/// Clients that wait for the password of one user.
const WAITING_OF_A_USER_MAX: usize = 32;
/// Queues that all names share which are nobody's: who makes names up takes no more places than so many users.
const STRANGERS_QUEUES: u8 = 8;
/// Passwords that are remembered.
const REMEMBERED_MAX: usize = 4096;

/// User and password of HTTP's basic authentication.
pub fn basic(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let at = decoded.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(decoded[..at].to_vec()).ok()?, decoded[at + 1..].to_vec()))
}

/// Too many wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

type Tag = [u8; 32];

#[derive(Default)]
struct Remembered {
    revision: AuthRevision,
    tags: HashSet<Tag>,
}

/// Those that show a password of one user.
struct Queue {
    turn: Semaphore,
    places: Semaphore,
}

impl Default for Queue {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), places: Semaphore::new(1 + WAITING_OF_A_USER_MAX) }
    }
}

/// Hashes and verifies passwords.
pub struct Passwords {
    /// Of new hashes: each step doubles the time that one takes.
    cost: u32,
    key: [u8; 32],
    remembered: Mutex<Remembered>,
    /// Of each user whose password somebody shows now.
    queues: Mutex<HashMap<String, Weak<Queue>>>,
    turns: Semaphore,
    places: Semaphore,
}

impl Passwords {
    pub fn new(cost: u32) -> Self {
        let mut key = [0; 32];
        // Without random numbers, tags could be told from one another, but are in this process's memory alone.
        let _ = getrandom::fill(&mut key);
        Self {
            cost,
            key,
            remembered: Mutex::default(),
            queues: Mutex::default(),
            turns: Semaphore::new(AT_A_TIME_MAX),
            places: Semaphore::new(AT_A_TIME_MAX + WAITING_MAX),
        }
    }

    async fn turn<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Busy> {
        let _place = self.places.try_acquire().map_err(|_| Busy)?;
        // Closed never.
        let _turn = self.turns.acquire().await.map_err(|_| Busy)?;
        tokio::task::spawn_blocking(work).await.map_err(|_| Busy)
    }

    /// What is to be kept of a password. `None`: it can't be hashed, because of a zero byte for one.
    pub async fn hash(&self, password: String) -> Result<Option<String>, Busy> {
        let cost = self.cost;
        self.turn(move || bcrypt::hash(password, cost).ok()).await
    }

    /// Whether this is the password that `hash` was made of, for the records of `revision`.
    pub async fn check(
        &self,
        revision: AuthRevision,
        user: &str,
        password: &[u8],
        hash: &str,
    ) -> Result<bool, Busy> {
        let tag = self.tag(user, password, hash);
        if self.remembers(revision, &tag) {
            return Ok(true);
        }
        let queue = self.queue(user);
        let _place = queue.places.try_acquire().map_err(|_| Busy)?;
        let _turn = queue.turn.acquire().await.map_err(|_| Busy)?;
        // Many clients of one user come back at once: the first has shown what all of them have.
        if self.remembers(revision, &tag) {
            return Ok(true);
        }
        let (password, hash) = (password.to_vec(), hash.to_owned());
        let right = self.turn(move || bcrypt::verify(password, &hash).unwrap_or(false)).await?;
        if right {
            let mut remembered = self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
            if remembered.revision == revision && remembered.tags.len() < REMEMBERED_MAX {
                remembered.tags.insert(tag);
            }
        }
        Ok(right)
    }

    /// Does the work of finding a password wrong, for a name that has none: the time of a refusal tells nobody which names there are.
    pub async fn check_in_vain(&self, user: &str) -> Result<(), Busy> {
        let queue = self.queue(&format!("\0{}", self.tag(user, b"", "")[0] % STRANGERS_QUEUES));
        let _place = queue.places.try_acquire().map_err(|_| Busy)?;
        let _turn = queue.turn.acquire().await.map_err(|_| Busy)?;
        self.hash("in vain".to_owned()).await.map(drop)
    }

    fn remembers(&self, revision: AuthRevision, tag: &Tag) -> bool {
        let mut remembered = self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        if remembered.revision != revision {
            *remembered = Remembered { revision, tags: HashSet::new() };
        }
        remembered.tags.contains(tag)
    }

    fn queue(&self, user: &str) -> Arc<Queue> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(user).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Queue::default());
        queues.insert(user.to_owned(), Arc::downgrade(&queue));
        queue
    }

    fn tag(&self, user: &str, password: &[u8], hash: &str) -> Tag {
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
    async fn a_password_is_known_again_and_another_is_not() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("right".to_owned()).await.expect("a turn").expect("a hash");
        assert!(hash.starts_with("$2"), "{hash}");
        for revision in [1, 1, 2] {
            let check = async |password: &[u8]| {
                passwords.check(AuthRevision(revision), "u", password, &hash).await.expect("a turn")
            };
            assert!(check(b"right").await);
            assert!(!check(b"wrong").await);
            assert!(!check(b"").await);
        }
        let remembered = passwords.remembered.lock().expect("unpoisoned");
        assert_eq!(
            (remembered.revision, remembered.tags.len()),
            (AuthRevision(2), 1),
            "the old are forgotten"
        );
    }

    #[tokio::test]
    async fn who_guesses_the_password_of_one_user_keeps_no_other_out() {
        let passwords = Arc::new(Passwords::new(4));
        let hash = passwords.hash("right".to_owned()).await.expect("a turn").expect("a hash");
        let guesses: Vec<_> = (0..4 * WAITING_MAX)
            .map(|number| {
                let (passwords, hash) = (Arc::clone(&passwords), hash.clone());
                tokio::spawn(async move {
                    passwords.check(AuthRevision(1), "root", number.to_string().as_bytes(), &hash).await
                })
            })
            .collect();
        // All of them wait by then, or were turned away.
        tokio::task::yield_now().await;
        assert_eq!(passwords.check(AuthRevision(1), "ann", b"right", &hash).await, Ok(true));
        let mut turned_away = 0;
        for guess in guesses {
            match guess.await.expect("no panic") {
                Ok(right) => assert!(!right),
                Err(Busy) => turned_away += 1,
            }
        }
        // A few may have been done while the others came.
        assert!(turned_away > 3 * WAITING_MAX, "{turned_away}");
    }

    #[tokio::test]
    async fn names_that_are_made_up_wait_for_a_hash_and_keep_no_user_out() {
        use futures_util::FutureExt as _;
        let passwords = Passwords::new(4);
        let _all_turns = passwords.turns.acquire_many(AT_A_TIME_MAX as u32).await;
        let names: Vec<_> = (0..4 * WAITING_MAX).map(|number| number.to_string()).collect();
        let in_vain = |name| Box::pin(tokio::task::unconstrained(passwords.check_in_vain(name)));
        let mut guesses: Vec<_> = names.iter().map(String::as_str).map(in_vain).collect();
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never() != Some(Ok(()))));
        assert_eq!(passwords.check(AuthRevision(1), "ann", b"", "").now_or_never(), None, "she has a place");
    }

    #[tokio::test]
    async fn a_hash_of_etcd_is_known_and_what_is_no_hash_lets_nobody_in() {
        let passwords = Passwords::new(4);
        // Made by golang.org/x/crypto/bcrypt, which etcd uses.
        let theirs = "$2a$10$ZF03ZdEA3rSt5pov2pWILO93voDqZrjy6/dqHppuSkOTRot3/VJPC";
        for (hash, right) in [(theirs, true), ("", false), ("$2a$10$short", false), ("allmine", false)] {
            assert_eq!(passwords.check(AuthRevision(1), "u", b"allmine", hash).await, Ok(right), "{hash}");
        }
    }
}
