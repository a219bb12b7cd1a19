//! The lock and leader modules of etcd 0.4.
//!
//! A client claims a lock by creating an in-order file in the lock's directory. The first file holds the
//! lock.
//!
//! Invariants:
//!
//! - A waiting request keeps renewing its file.
//! - The file is deleted when the waiting client disconnects or its TTL expires.
//! - A client is granted the lock only after its file has become the first.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use quorate_models::tree;
use quorate_net::listener::{Body, TEXT, not_found, reply};
use tokio::time::Instant;

use super::errors::{
    Error, INDEX_AND_VALUE, INDEX_OR_VALUE_REQUIRED, INVALID_FIELD, KEY_NOT_FOUND, NAME_REQUIRED,
    RAFT_INTERNAL, TIMEOUT_NOT_A_NUMBER, TTL_NOT_A_NUMBER,
};
use super::form::Form;
use super::params::parse_signed;
use super::{Etcd2Thread, HandlerResult, keys, text_response};

/// The tree directory that contains the locks.
const LOCKS: &[u8] = b"/_etcd/mod/lock/";
/// The value stored for a lock that was requested without one.
const NO_VALUE: &[u8] = b"-";
/// The minimum interval between renewals of a waiting claim, which is otherwise renewed at half its TTL.
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// A client that holds a lock or is waiting for it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LockClaim {
    index: u64,
    value: Bytes,
    /// The index of the claim's last modification.
    modified: u64,
}

/// How long a request waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LockTimeout {
    NoWait,
    Until(Duration),
    Unlimited,
}

fn parse_timeout(form: &Form) -> Result<LockTimeout, Error> {
    let text = form.text("timeout");
    if text.is_empty() {
        return Ok(LockTimeout::Unlimited);
    }
    match parse_signed(&text) {
        None => Err(Error::new(TIMEOUT_NOT_A_NUMBER, "Acquire")),
        Some(0) => Ok(LockTimeout::NoWait),
        Some(seconds) => Ok(u64::try_from(seconds)
            .map_or(LockTimeout::Unlimited, |s| LockTimeout::Until(Duration::from_secs(s)))),
    }
}

fn parse_ttl(form: &Form, cause: &'static str) -> Result<u64, Error> {
    let seconds = parse_signed(&form.text("ttl")).ok_or_else(|| Error::new(TTL_NOT_A_NUMBER, cause))?;
    u64::try_from(seconds).map_err(|_| Error::new(TTL_NOT_A_NUMBER, "a lock's TTL must not be negative"))
}

fn lock_path(key: &[u8]) -> Result<tree::Path, Error> {
    // Normalize the key on its own first, so that `..` cannot escape the lock directory.
    let key = keys::parse_path(key)?;
    if key.is_root() {
        return Err(Error::new(INVALID_FIELD, "a lock needs a name"));
    }
    keys::parse_path(&[LOCKS, key.as_bytes()].concat())
}

/// Returns the path of the claim with the given index.
fn claim_path(path: &tree::Path, index: u64) -> Result<tree::Path, Error> {
    path.child(index.to_string().as_bytes()).map_err(|error| Error::new(INVALID_FIELD, error.to_string()))
}

fn internal_error(message: &str) -> Response<Body> {
    reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{message}\n"))
}

/// A guard that deletes a claim if its request ends before the lock is granted.
struct ClaimGuard {
    thread: Arc<Etcd2Thread>,
    path: Option<tree::Path>,
}

impl ClaimGuard {
    fn disarm(mut self) {
        self.path = None;
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let Some(path) = self.path.take() else { return };
        let thread = Arc::clone(&self.thread);
        let withdraw = async move {
            let delete = tree::Command::Delete { path, dir: false, recursive: false };
            // If the delete fails, the claim expires with its TTL.
            if let Err(error) = thread.propose_change(&delete).await
                && error.code != KEY_NOT_FOUND
            {
                tracing::warn!(error = error.body(), "cannot delete an abandoned lock claim");
            }
        };
        // Without a runtime the process is exiting, and the claim expires with its TTL.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(withdraw);
        }
    }
}

impl Etcd2Thread {
    /// Handles `/mod/v2/lock/<key>`.
    pub(super) async fn handle_lock(
        self: &Arc<Self>,
        method: &Method,
        key: &[u8],
        form: &Form,
    ) -> HandlerResult {
        let path = lock_path(key)?;
        match *method {
            Method::GET | Method::HEAD => self.lock_holder(&path, &form.text("field")).await,
            Method::POST => {
                let value = Bytes::copy_from_slice(form.bytes("value").unwrap_or_default());
                self.acquire(path, value, form).await
            }
            Method::PUT => self.renew(&path, form).await,
            Method::DELETE => self.release(&path, &form.text("index"), form.bytes("value")).await,
            _ => Ok(not_found()),
        }
    }

    /// Handles `/mod/v2/leader/<key>`, which is a lock whose value is the leader's name.
    pub(super) async fn handle_leader(
        self: &Arc<Self>,
        method: &Method,
        key: &[u8],
        form: &Form,
    ) -> HandlerResult {
        let path = lock_path(key)?;
        let name = form.bytes("name").unwrap_or_default();
        match *method {
            Method::GET | Method::HEAD => self.lock_holder(&path, "value").await,
            Method::PUT if name.is_empty() => Err(Error::new(NAME_REQUIRED, "Set")),
            Method::PUT => self.acquire(path, Bytes::copy_from_slice(name), form).await,
            Method::DELETE if name.is_empty() => Err(Error::new(NAME_REQUIRED, "Delete")),
            Method::DELETE => self.release(&path, "", Some(name)).await,
            _ => Ok(not_found()),
        }
    }

    /// Returns all claims, the holder first. The read is linearizable.
    async fn claims(&self, path: &tree::Path) -> Result<Vec<LockClaim>, Error> {
        self.handle().read_index().await.map_err(|error| Error::from(error).at_index(self.index()))?;
        let read = self.read(path.clone(), false).await?;
        let nodes = read.event.node.map(|node| node.nodes).unwrap_or_default();
        let mut claims: Vec<LockClaim> = nodes
            .into_iter()
            .filter_map(|node| {
                let name = node.key.rsplit(|byte| *byte == b'/').next()?;
                let index = std::str::from_utf8(name).ok()?.parse().ok()?;
                Some(LockClaim { index, value: node.value?, modified: node.modified })
            })
            .collect();
        claims.sort_by_key(|claim| claim.index);
        Ok(claims)
    }

    async fn lock_holder(&self, path: &tree::Path, field: &str) -> HandlerResult {
        let claims = self.claims(path).await?;
        let Some(holder) = claims.into_iter().next() else { return Ok(text_response("")) };
        match field {
            "" | "value" => Ok(text_response(holder.value)),
            "index" => Ok(text_response(holder.index.to_string())),
            _ => Err(Error::new(INVALID_FIELD, "Get")),
        }
    }

    async fn acquire(self: &Arc<Self>, path: tree::Path, value: Bytes, form: &Form) -> HandlerResult {
        let lock_timeout = parse_timeout(form)?;
        let ttl_seconds = parse_ttl(form, "Acquire")?;
        let mut existing = None;
        if !value.is_empty() {
            let claims = match self.claims(&path).await {
                Ok(claims) => claims,
                Err(error) if error.code == KEY_NOT_FOUND => Vec::new(),
                Err(error) => return Err(error),
            };
            existing = claims.into_iter().find(|claim| claim.value == value);
        }
        let value = if value.is_empty() { Bytes::from_static(NO_VALUE) } else { value };
        let write = |path| tree::NodeWrite {
            ttl_seconds: Some(ttl_seconds),
            ..tree::NodeWrite::file(path, value.clone())
        };
        let index = match &existing {
            Some(claim) => claim.index,
            None => {
                let style = tree::NameStyle::Plain;
                let create = tree::Command::CreateInOrder { write: write(path.clone()), style };
                self.propose_change(&create).await?.reply.index.0
            }
        };
        let own_path = claim_path(&path, index)?;
        // A request that joins an existing claim leaves its cleanup to the request that created it.
        let guard =
            ClaimGuard { thread: Arc::clone(self), path: existing.is_none().then(|| own_path.clone()) };
        let renew = tree::Command::Update(write(own_path));
        let waiting =
            self.wait_until_first(&path, index, lock_timeout == LockTimeout::NoWait, &renew, ttl_seconds);
        let waited = match lock_timeout {
            LockTimeout::Until(time) => {
                tokio::time::timeout(time, waiting).await.unwrap_or(Ok(Some("lock watch closed")))
            }
            LockTimeout::NoWait | LockTimeout::Unlimited => waiting.await,
        };
        if let Some(message) = waited? {
            return Ok(internal_error(message));
        }
        // Renew the claim so that the holder gets the full TTL from now.
        self.propose_change(&renew).await?;
        guard.disarm();
        Ok(text_response(index.to_string()))
    }

    /// Waits until a claim is first in line, renewing it meanwhile. Returns a message if the lock cannot be
    /// acquired.
    async fn wait_until_first(
        self: &Arc<Self>,
        path: &tree::Path,
        index: u64,
        no_wait: bool,
        renew: &tree::Command,
        ttl_seconds: u64,
    ) -> Result<Option<&'static str>, Error> {
        let interval = (Duration::from_secs(ttl_seconds) / 2).max(RENEW_INTERVAL_MIN);
        let mut renew_at = Instant::now() + interval;
        loop {
            let claims = self.claims(path).await?;
            let Some(position) = claims.iter().position(|claim| claim.index == index) else {
                return Ok(Some("the lock's claim has expired"));
            };
            let Some(predecessor) = position.checked_sub(1).map(|position| &claims[position]) else {
                return Ok(None);
            };
            if no_wait {
                return Ok(Some("failed to acquire lock"));
            }
            let predecessor_path = claim_path(path, predecessor.index)?;
            let watch = tree::Watch { path: predecessor_path, recursive: false };
            let changed = self.await_event(watch, predecessor.modified + 1);
            tokio::pin!(changed);
            loop {
                tokio::select! {
                    event = &mut changed => match event {
                        Err(error) if error.code != super::errors::EVENT_INDEX_CLEARED => return Err(error),
                        // If the event is no longer in the history, reading the claims again gives the
                        // current state.
                        _ => break,
                    },
                    () = tokio::time::sleep_until(renew_at) => {
                        self.propose_change(renew).await?;
                        renew_at = Instant::now() + interval;
                    }
                }
            }
        }
    }

    /// Finds the claim that a request identifies by its index or its value.
    async fn find_claim(
        &self,
        path: &tree::Path,
        index: &str,
        value: &[u8],
        cause: &'static str,
    ) -> Result<LockClaim, Error> {
        let claims = self.claims(path).await?;
        let matching = claims.into_iter().find(|claim| {
            if index.is_empty() { claim.value == value } else { claim.index.to_string() == index }
        });
        matching.ok_or_else(|| Error::new(KEY_NOT_FOUND, cause))
    }

    async fn renew(&self, path: &tree::Path, form: &Form) -> HandlerResult {
        let ttl_seconds = parse_ttl(form, "Renew")?;
        let (index, value) = (form.text("index"), form.bytes("value").unwrap_or_default());
        if index.is_empty() && value.is_empty() {
            return Err(Error::new(INDEX_OR_VALUE_REQUIRED, "Renew"));
        }
        let claim = self.find_claim(path, &index, value, "Renew").await?;
        let value = if value.is_empty() { claim.value } else { Bytes::copy_from_slice(value) };
        let own_path = claim_path(path, claim.index)?;
        let write =
            tree::NodeWrite { ttl_seconds: Some(ttl_seconds), ..tree::NodeWrite::file(own_path, value) };
        self.propose_change(&tree::Command::Update(write)).await?;
        Ok(Response::new(Body::empty()))
    }

    async fn release(&self, path: &tree::Path, index: &str, value: Option<&[u8]>) -> HandlerResult {
        let value = value.unwrap_or_default();
        match (index.is_empty(), value.is_empty()) {
            (true, true) => return Err(Error::new(INDEX_OR_VALUE_REQUIRED, "Release")),
            (false, false) => return Err(Error::new(INDEX_AND_VALUE, "Release")),
            _ => {}
        }
        let claim = self.find_claim(path, index, value, "Release").await?;
        let own_path = claim_path(path, claim.index)?;
        match self
            .propose_change(&tree::Command::Delete { path: own_path, dir: false, recursive: false })
            .await
        {
            Ok(_) => Ok(Response::new(Body::empty())),
            Err(error) if error.code == RAFT_INTERNAL => Err(error),
            Err(error) => Err(Error::new(error.code, "Release").at_index(error.index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(text: &str) -> Form {
        let mut form = Form::default();
        form.read(text.as_bytes()).expect("the form is valid");
        form
    }

    #[test]
    fn timeout_and_ttl_are_parsed() {
        assert_eq!(parse_timeout(&form("")), Ok(LockTimeout::Unlimited));
        assert_eq!(parse_timeout(&form("timeout=0")), Ok(LockTimeout::NoWait));
        assert_eq!(parse_timeout(&form("timeout=7")), Ok(LockTimeout::Until(Duration::from_secs(7))));
        assert_eq!(parse_timeout(&form("timeout=-1")), Ok(LockTimeout::Unlimited));
        assert_eq!(parse_timeout(&form("timeout=x")), Err(Error::new(TIMEOUT_NOT_A_NUMBER, "Acquire")));
        assert_eq!(parse_ttl(&form("ttl=20"), "Acquire"), Ok(20));
        assert_eq!(parse_ttl(&form(""), "Renew"), Err(Error::new(TTL_NOT_A_NUMBER, "Renew")));
        assert_eq!(
            parse_ttl(&form("ttl=-1"), "Renew").expect_err("the TTL is negative").code,
            TTL_NOT_A_NUMBER
        );
    }

    #[test]
    fn lock_path_cannot_escape_the_lock_directory() {
        for (key, path) in [
            ("/a", "/_etcd/mod/lock/a"),
            ("a/b/", "/_etcd/mod/lock/a/b"),
            ("/../../../a", "/_etcd/mod/lock/a"),
        ] {
            assert_eq!(lock_path(key.as_bytes()).expect("the path is valid").to_string(), path);
        }
        for empty in ["", "/", "/a/.."] {
            assert_eq!(lock_path(empty.as_bytes()).expect_err("the lock has no name").code, INVALID_FIELD);
        }
    }
}
