//! A batch of events from several revisions, being distributed to the watchers of one thread.
//!
//! Invariant: each event is encoded once, and consecutive watchers that receive the same events share their
//! messages.

use std::collections::btree_map::{BTreeMap, Entry};

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_member::MemberHandle;
use quorate_models::keys::watch::{RevisionEvents, WatchId};
use quorate_net::fairness::ClientId;
use quorate_net::listener::MemoryBudget;

use super::encode::{self, EncodedEvent};
use crate::errors::Status;

/// The approximate memory of a queued message without its events.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// What watchers with the same events must have in common to share their messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MessageOptions {
    pub watch_id: i64,
    pub fragment_bytes: Option<usize>,
    pub client: ClientId,
}

/// The encoded events of several revisions, and the watchers that receive each of them.
#[derive(Default)]
pub struct EventBatch {
    /// The encoded events, each with the ID of the part that added it. A large revision is added in several
    /// parts.
    events: Vec<(usize, Revision, EncodedEvent)>,
    /// Pairs of a watcher and an index into `events`, in each watcher's delivery order.
    deliveries: Vec<(WatchId, usize)>,
}

/// The events of a batch that one watcher receives.
pub struct WatcherEvents {
    header: pb::ResponseHeader,
    revisions: Vec<(Revision, Vec<EncodedEvent>)>,
    encoded_for: Option<MessageOptions>,
    messages: Vec<Bytes>,
}

impl EventBatch {
    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    /// Adds all of `matches`, or nothing on error. Each element is a watcher, an event's index in `revision`,
    /// and whether the watcher requested the previous value.
    pub async fn add(
        &mut self,
        handle: &MemberHandle,
        revision: &RevisionEvents,
        matches: &[(WatchId, usize, bool)],
    ) -> Result<(), Status> {
        let encoded = encode::events(handle, revision).await?;
        let (part, mut indexes) = (self.events.len(), BTreeMap::new());
        for &(_, index, prev_kv) in matches {
            let Entry::Vacant(vacant) = indexes.entry((index, prev_kv)) else { continue };
            let previous = if prev_kv {
                encode::previous(handle, &revision.events()[index]).await?
            } else {
                Bytes::new()
            };
            vacant.insert(self.events.len());
            self.events.push((
                part,
                revision.revision,
                EncodedEvent { event: encoded[index].clone(), previous },
            ));
        }
        self.deliveries
            .extend(matches.iter().map(|&(watch, index, prev_kv)| (watch, indexes[&(index, prev_kv)])));
        Ok(())
    }

    /// Calls `deliver` once for each watcher.
    pub fn distribute(
        mut self,
        header: &pb::ResponseHeader,
        mut deliver: impl FnMut(WatchId, &mut WatcherEvents),
    ) {
        self.deliveries.sort_by_key(|(watch, _)| *watch);
        let mut watcher_events =
            WatcherEvents { header: *header, revisions: Vec::new(), encoded_for: None, messages: Vec::new() };
        let mut previous: &[(WatchId, usize)] = &[];
        for deliveries in self.deliveries.chunk_by(|a, b| a.0 == b.0) {
            if deliveries.iter().map(|(_, event)| event).ne(previous.iter().map(|(_, event)| event)) {
                let parts = deliveries.chunk_by(|a, b| self.events[a.1].0 == self.events[b.1].0);
                let bytes = |(_, event): &(WatchId, usize)| self.events[*event].2.clone();
                watcher_events.revisions =
                    parts.map(|part| (self.events[part[0].1].1, part.iter().map(bytes).collect())).collect();
                (watcher_events.encoded_for, previous) = (None, deliveries);
            }
            deliver(deliveries[0].0, &mut watcher_events);
        }
    }
}

impl WatcherEvents {
    pub fn first_revision(&self) -> Revision {
        self.revisions[0].0
    }

    pub fn event_count(&self) -> u64 {
        self.revisions.iter().map(|(_, events)| events.len() as u64).sum()
    }

    /// Returns the framed messages for a watcher; see [`encode::messages`]. They are reserved in `budget`
    /// until all of their recipients have consumed them. Returns `None` if they do not fit.
    pub fn messages(&mut self, options: MessageOptions, budget: &MemoryBudget) -> Option<&[Bytes]> {
        if self.encoded_for != Some(options) {
            let events = self.revisions.iter().flat_map(|(_, events)| events);
            let bytes = MESSAGE_OVERHEAD_BYTES + events.map(EncodedEvent::encoded_len).sum::<usize>();
            let reservation = budget.reserve_for(options.client, bytes).ok()?;
            self.messages =
                encode::messages(&self.header, options.watch_id, &self.revisions, options.fragment_bytes);
            let last = self.messages.pop().map(|last| reservation.attach_to_last(last));
            self.messages.extend(last);
            self.encoded_for = Some(options);
        }
        Some(&self.messages)
    }
}
