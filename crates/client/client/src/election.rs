//! Leader election among clients. It uses the same recipe as etcd's clients, so their candidates and ours can
//! take part in the same election.
//!
//! Invariant: the leader is the holder of the lock with the election's name, and the value it proclaims is
//! the value of the key that holds that lock.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::{Error, ErrorKind};
use crate::keys::Keys;
use crate::kv::{KeyValue, PutOptions, RangeOptions, ResponseHeader, SortBy};
use crate::lock::{Lock, LockLost};
use crate::txn::{Compare, Is, Op, Txn};
use crate::watch::{Event, EventKind, Watch, WatchOptions};

/// The leadership of an election. It is held until the holder resigns or its lease is lost.
#[derive(Debug)]
pub struct Leadership {
    client: Client,
    lock: Lock,
}

impl Client {
    /// Campaigns in the election `name`, and waits until elected.
    ///
    /// The candidacy uses its own lease of `ttl_seconds`, which is kept alive as long as the [`Leadership`]
    /// exists. `value` is published to observers as the leader's value.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease was lost while waiting; campaign again.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let leadership = client.campaign("cleaner", "host-7", 10).await?;
    /// tokio::select! {
    ///     reason = leadership.lost() => println!("no longer leading: {reason}"),
    ///     () = async { /* lead */ } => leadership.resign().await?,
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn campaign(
        &self,
        name: &str,
        value: impl AsRef<[u8]>,
        ttl_seconds: i64,
    ) -> Result<Leadership, Error> {
        let lock = self.lock_with_value(name, value.as_ref(), ttl_seconds).await?;
        Ok(Leadership { client: self.clone(), lock })
    }

    /// Returns the leader's key and value, or `None` if the election has no leader.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn election_leader(&self, name: &str) -> Result<Option<KeyValue>, Error> {
        Ok(self.leader_and_header(name).await?.0)
    }

    async fn leader_and_header(&self, name: &str) -> Result<(Option<KeyValue>, ResponseHeader), Error> {
        let options = RangeOptions::new().ascending(SortBy::CreateRevision).limit(1);
        let mut response = self.range(candidates(name), options).await?;
        Ok((response.kvs.pop(), response.header.unwrap_or_default()))
    }

    /// Observes the leader of an election and the values it proclaims, starting with the current leader.
    #[must_use]
    pub fn observe_election(&self, name: &str) -> Observation {
        Observation { client: self.clone(), name: name.to_owned(), leader: None }
    }
}

fn candidates(name: &str) -> Keys {
    Keys::prefix(format!("{name}/"))
}

impl Leadership {
    /// Returns the key that represents the leadership.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.lock.key()
    }

    /// Returns the fencing token: a revision that is greater for each successive leader.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.lock.revision()
    }

    /// Publishes a new value without a new election.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the leadership has been lost; stop acting as the leader.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let key = Bytes::copy_from_slice(self.key());
        let put = PutOptions::new().lease(self.lock.lease());
        let txn = Txn::new()
            .when([Compare::create_revision(&key, Is::Equal, self.revision())])
            .and_then([Op::put_with(&key, value, put)]);
        // This is not retried, because a delayed attempt could overwrite a value proclaimed later.
        if self.client.txn_with_policy(txn, CallPolicy::Write).await?.succeeded {
            return Ok(());
        }
        Err(Error::new(ErrorKind::LeaseNotFound, "the leadership has been lost"))
    }

    /// Waits until the leadership is lost, and returns the reason.
    pub async fn lost(&self) -> LockLost {
        self.lock.lost().await
    }

    /// Gives up the leadership.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable. No action is needed: the leadership then ends when its lease
    /// expires.
    pub async fn resign(self) -> Result<(), Error> {
        self.lock.unlock().await
    }
}

/// A stream of the leaders of an election, which yields an item whenever the leader or its value changes. A
/// slow reader still receives every value that the observed leader proclaims.
#[derive(Debug)]
pub struct Observation {
    client: Client,
    name: String,
    leader: Option<LeaderWatch>,
}

/// A watch on the current leader's key, with the events not yet processed.
#[derive(Debug)]
struct LeaderWatch {
    watch: Watch,
    events: VecDeque<Event>,
}

impl Observation {
    /// Waits for the next leader or proclaimed value, and returns the leader's key and value.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the user may not read the election's keys. Call it again to
    /// resume with the current leader.
    pub async fn next(&mut self) -> Result<KeyValue, Error> {
        loop {
            if let Some(leader_watch) = &mut self.leader
                && let Some(proclaimed) = leader_watch.next().await?
            {
                return Ok(proclaimed);
            }
            self.leader = None;
            let (leader, header) = self.client.leader_and_header(&self.name).await?;
            let from = WatchOptions::new().start_revision(header.revision + 1);
            let Some(leader) = leader else {
                self.client.wait_for_event(candidates(&self.name), from.no_deletes()).await?;
                continue;
            };
            let watch = match self.client.watch(&leader.key, from).await {
                Err(error) if error.kind() == ErrorKind::Compacted => continue,
                watch => watch?,
            };
            self.leader = Some(LeaderWatch { watch, events: VecDeque::new() });
            return Ok(leader);
        }
    }
}

impl LeaderWatch {
    /// Returns the next value that the leader proclaims, or `None` once its leadership has ended.
    async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok((event.kind == EventKind::Put).then_some(event.kv));
            }
            match self.watch.next().await {
                Some(Ok(response)) => self.events.extend(response.events),
                Some(Err(error)) if error.kind() != ErrorKind::Compacted => return Err(error),
                _ => return Ok(None),
            }
        }
    }
}
