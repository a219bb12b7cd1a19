//! The events of recent revisions, buffered once for all watchers. A lagging watcher reads `HISTORY` instead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_ids::Revision;

use crate::AuthRevision;
use crate::accounts::AuthCheck;
use crate::feed::{self, EventsEvicted};
use crate::keys::result::{KeyEvent, Value};

/// If the events of one revision exceed this size, they are not buffered and watchers read them from
/// `HISTORY`.
pub const REVISION_EVENTS_BYTES_MAX: usize = 4 << 20;

/// The [loaded size](KeyEvent::loaded_bytes) after which a batch of events gets no further revisions.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// The loaded size beyond which the events of one revision are read from `HISTORY`, in parts.
pub(in crate::keys) const REVISION_LOADED_BYTES_MAX: usize = 64 << 20;

/// The changes of one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionEvents {
    pub revision: Revision,
    /// The events in order. `None` if they are too large for memory; read them with
    /// [`crate::keys::history_slice`].
    pub events: Option<Vec<KeyEvent>>,
    /// False if this is part of a revision whose remainder [`crate::keys::history_slice`] returns next.
    pub complete: bool,
    encoded: OnceLock<Vec<Bytes>>,
}

impl RevisionEvents {
    pub(in crate::keys) fn new(revision: Revision, events: Option<Vec<KeyEvent>>) -> Self {
        Self { revision, events, complete: true, encoded: OnceLock::new() }
    }

    pub(in crate::keys) fn partial(revision: Revision, events: Vec<KeyEvent>, complete: bool) -> Self {
        Self { complete, ..Self::new(revision, Some(events)) }
    }

    /// Returns the events, or an empty slice if they were too large for memory.
    #[must_use]
    pub fn events(&self) -> &[KeyEvent] {
        self.events.as_deref().unwrap_or_default()
    }

    /// Returns the wire encoding of each event. The first caller encodes them and all others share the
    /// result, so a process must use only one encoding.
    pub fn encoded(&self, encode: impl FnOnce(&[KeyEvent]) -> Vec<Bytes>) -> &[Bytes] {
        self.encoded.get_or_init(|| {
            let encoded = encode(self.events());
            assert_eq!(encoded.len(), self.events().len(), "each event must have exactly one encoding");
            encoded
        })
    }
}

impl feed::FeedEvent for RevisionEvents {
    type Position = Revision;

    fn position(&self) -> Option<Revision> {
        Some(self.revision)
    }

    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.events().iter().map(event_bytes).sum::<usize>()
    }
}

/// Returns the approximate size of an event in memory. The key and value count twice, to cover their encoded
/// form.
pub(in crate::keys) fn event_bytes(event: &KeyEvent) -> usize {
    let value = if let Value::Inline(value) = &event.kv.value { value.len() } else { 0 };
    size_of::<KeyEvent>() + size_of::<Bytes>() + 2 * (event.kv.key.len() + value)
}

/// The change feed of the keys model: the recent revisions and the current authentication state.
pub struct KeysFeed {
    recent: feed::ChangeFeed<RevisionEvents>,
    /// The auth revision, with the authentication switch in the lowest bit, so that both are read atomically.
    auth_check: AtomicU64,
}

impl KeysFeed {
    /// Creates an empty feed for a store at revision `current`.
    #[must_use]
    pub fn new(current: Revision, bytes_max: usize) -> Self {
        let recent = feed::ChangeFeed::new(current.next(), usize::MAX, bytes_max);
        Self { recent, auth_check: AtomicU64::new(0) }
    }

    /// Returns the auth revision if authentication is enabled, and 0 otherwise. It never lags behind the
    /// events: a caller that reads an event and then calls this sees every change to users and roles that
    /// preceded the event.
    pub fn enforced_auth_revision(&self) -> AuthRevision {
        let auth_check = self.auth_check();
        if auth_check.enabled { auth_check.revision } else { AuthRevision(0) }
    }

    /// Returns the auth revision and whether authentication is enabled, with the same ordering guarantee as
    /// [`Self::enforced_auth_revision`].
    pub fn auth_check(&self) -> AuthCheck {
        let packed = self.auth_check.load(Ordering::Acquire);
        AuthCheck { revision: AuthRevision(packed >> 1), enabled: packed & 1 != 0 }
    }

    pub(in crate::keys) fn set_auth_check(&self, auth_check: AuthCheck) {
        self.auth_check.store(auth_check.revision.0 << 1 | u64::from(auth_check.enabled), Ordering::Release);
    }

    /// Appends the next revision. If its events are too large for memory, it is skipped and all earlier
    /// revisions are evicted.
    pub fn push(&self, events: Arc<RevisionEvents>) {
        if events.events.is_none() {
            return self.recent.restart(events.revision.next());
        }
        self.recent.push([events]);
    }

    /// Clears the feed after the tables were replaced by a snapshot at revision `current`.
    pub fn restart(&self, current: Revision) {
        self.recent.restart(current.next());
    }

    /// Returns the next revision that will be pushed.
    #[must_use]
    pub fn next_revision(&self) -> Revision {
        self.recent.next()
    }

    /// Returns up to `revisions_max` revisions in order, starting at `from`. The result is empty if there are
    /// none yet.
    pub fn since(
        &self,
        from: Revision,
        revisions_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, EventsEvicted<Revision>> {
        self.recent.since(from, revisions_max)
    }
}
