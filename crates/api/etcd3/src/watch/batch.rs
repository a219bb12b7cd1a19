//! The events of some revisions on their way to the watchers of one thread.
//!
//! Invariant: an event is encoded once, and watchers that follow each other and get the same share their messages.

use std::collections::btree_map::{BTreeMap, Entry};

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_member::MemberHandle;
use quorate_models::keys::watch::{RevisionEvents, WatchId};

use super::encode::{self, EventBytes};
use crate::errors::Status;

#[derive(Default)]
pub struct Batch {
    /// Each with the number of the part that brought it: a large revision comes in several.
    events: Vec<(usize, Revision, EventBytes)>,
    /// Who gets which of them, in the order in which each gets its own.
    dealt: Vec<(WatchId, usize)>,
}

/// What one watcher gets of a batch.
pub struct Share {
    header: pb::ResponseHeader,
    revisions: Vec<(Revision, Vec<EventBytes>)>,
    /// The watch id and the length of fragments that `messages` were made for.
    made_for: Option<(i64, Option<usize>)>,
    messages: Vec<Bytes>,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.dealt.is_empty()
    }

    /// Adds all of `wanted` or nothing: a watcher, a place in `revision`, and whether it wants what was there before.
    pub async fn add(
        &mut self,
        handle: &MemberHandle,
        revision: &RevisionEvents,
        wanted: Vec<(WatchId, usize, bool)>,
    ) -> Result<(), Status> {
        let encoded = encode::events(handle, revision).await?;
        let (part, mut known) = (self.events.len(), BTreeMap::new());
        for &(_, place, prev_kv) in &wanted {
            let Entry::Vacant(new) = known.entry((place, prev_kv)) else { continue };
            let previous = if prev_kv {
                encode::previous(handle, &revision.events()[place]).await?
            } else {
                Bytes::new()
            };
            new.insert(self.events.len());
            self.events.push((
                part,
                revision.revision,
                EventBytes { event: encoded[place].clone(), previous },
            ));
        }
        self.dealt
            .extend(wanted.into_iter().map(|(watch, place, prev_kv)| (watch, known[&(place, prev_kv)])));
        Ok(())
    }

    /// Calls `give` once for each watcher.
    pub fn deal(mut self, header: &pb::ResponseHeader, mut give: impl FnMut(WatchId, &mut Share)) {
        self.dealt.sort_by_key(|(watch, _)| *watch);
        let mut share =
            Share { header: *header, revisions: Vec::new(), made_for: None, messages: Vec::new() };
        let mut before: &[(WatchId, usize)] = &[];
        for dealt in self.dealt.chunk_by(|a, b| a.0 == b.0) {
            if dealt.iter().map(|(_, event)| event).ne(before.iter().map(|(_, event)| event)) {
                let parts = dealt.chunk_by(|a, b| self.events[a.1].0 == self.events[b.1].0);
                let bytes = |(_, event): &(WatchId, usize)| self.events[*event].2.clone();
                share.revisions =
                    parts.map(|part| (self.events[part[0].1].1, part.iter().map(bytes).collect())).collect();
                (share.made_for, before) = (None, dealt);
            }
            give(dealt[0].0, &mut share);
        }
    }
}

impl Share {
    pub fn first_revision(&self) -> Revision {
        self.revisions[0].0
    }

    pub fn events(&self) -> u64 {
        self.revisions.iter().map(|(_, events)| events.len() as u64).sum()
    }

    /// See [`encode::messages`].
    pub fn messages(&mut self, watch_id: i64, fragment_bytes: Option<usize>) -> &[Bytes] {
        if self.made_for.replace((watch_id, fragment_bytes)) != self.made_for {
            self.messages = encode::messages(&self.header, watch_id, &self.revisions, fragment_bytes);
        }
        &self.messages
    }
}
