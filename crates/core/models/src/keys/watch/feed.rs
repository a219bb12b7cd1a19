//! The events of recent revisions, held once for all watchers. One that lags reads HISTORY instead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_ids::Revision;

use crate::AuthRevision;
use crate::accounts::Asked;
use crate::feed::{self, TooOld};
use crate::keys::reply::{Event, Value};

/// Events of one revision beyond this many bytes are not held in memory: watchers read them from HISTORY.
pub const REVISION_EVENTS_BYTES_MAX: usize = 4 << 20;

/// What one revision changed.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionEvents {
    pub revision: Revision,
    /// In the order of the changes. `None`: too many for memory; [`crate::keys::history_slice`] has them.
    pub events: Option<Vec<Event>>,
    /// False for a part of a revision, which [`crate::keys::history_slice`] goes on with.
    pub complete: bool,
    encoded: OnceLock<Vec<Bytes>>,
}

impl RevisionEvents {
    pub(in crate::keys) fn new(revision: Revision, events: Option<Vec<Event>>) -> Self {
        Self { revision, events, complete: true, encoded: OnceLock::new() }
    }

    pub(in crate::keys) fn part(revision: Revision, events: Vec<Event>, complete: bool) -> Self {
        Self { complete, ..Self::new(revision, Some(events)) }
    }

    /// The events, none where they are too many for memory.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        self.events.as_deref().unwrap_or_default()
    }

    /// Each event in the form that goes on the wire, made by the first caller, for all. One process has one such form.
    pub fn encoded(&self, encode: impl FnOnce(&[Event]) -> Vec<Bytes>) -> &[Bytes] {
        self.encoded.get_or_init(|| {
            let encoded = encode(self.events());
            assert_eq!(encoded.len(), self.events().len(), "one encoding an event");
            encoded
        })
    }
}

impl feed::Held for RevisionEvents {
    type At = Revision;

    fn at(&self) -> Option<Revision> {
        Some(self.revision)
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.events().iter().map(event_bytes).sum::<usize>()
    }
}

/// What an event holds in memory, about; key and value count twice, for their encoded form.
pub(in crate::keys) fn event_bytes(event: &Event) -> usize {
    let value = if let Value::Here(value) = &event.kv.value { value.len() } else { 0 };
    size_of::<Event>() + size_of::<Bytes>() + 2 * (event.kv.key.len() + value)
}

/// The recent revisions, and since which revision of the accounts clients are asked who they are.
pub struct Feed {
    recent: feed::Feed<RevisionEvents>,
    /// The auth revision, and in the lowest bit whether clients are asked: nobody sees half of a change.
    accounts: AtomicU64,
}

impl Feed {
    /// An empty feed of a store whose newest revision is `current`.
    #[must_use]
    pub fn new(current: Revision, bytes_max: usize) -> Self {
        let recent = feed::Feed::new(current.next(), usize::MAX, bytes_max);
        Self { recent, accounts: AtomicU64::new(0) }
    }

    /// The auth revision while clients are asked who they are; 0 while they are not. It is never behind the events: who
    /// took an event and then looks here, sees every change of users and roles that came before it.
    pub fn asks_at(&self) -> AuthRevision {
        let accounts = self.accounts();
        if accounts.enabled { accounts.revision } else { AuthRevision(0) }
    }

    /// The auth revision, and whether clients are asked who they are, as up to date as [`Self::asks_at`].
    pub fn accounts(&self) -> Asked {
        let accounts = self.accounts.load(Ordering::Acquire);
        Asked { revision: AuthRevision(accounts >> 1), enabled: accounts & 1 != 0 }
    }

    pub(in crate::keys) fn set_accounts(&self, asked: Asked) {
        self.accounts.store(asked.revision.0 << 1 | u64::from(asked.enabled), Ordering::Release);
    }

    /// Adds the next revision. One whose events are too many for memory is passed over, with all before it.
    pub fn push(&self, events: Arc<RevisionEvents>) {
        if events.events.is_none() {
            return self.recent.restart(events.revision.next());
        }
        self.recent.push([events]);
    }

    /// Starts over after the tables were replaced by those of a snapshot whose newest revision is `current`.
    pub fn restart(&self, current: Revision) {
        self.recent.restart(current.next());
    }

    /// The next revision that will be pushed.
    #[must_use]
    pub fn next_revision(&self) -> Revision {
        self.recent.next()
    }

    /// Up to `revisions_max` revisions from `from` on, in order; empty if there is none yet.
    pub fn since(
        &self,
        from: Revision,
        revisions_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, TooOld<Revision>> {
        self.recent.since(from, revisions_max)
    }
}
