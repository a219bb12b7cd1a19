//! Watches: each client has one over its whole life, which moves from member to member.

use quorate_ids::Revision;
use quorate_models::keys::{self, KeyEvent as KeyEvent, HistoryResume, KeysError};
use quorate_store::Store;

use super::loading::load_event;
use super::{Event, MILLI, World};
use crate::oracle::{Checked, Violation, ensure};

/// Revisions that a watcher takes at a time.
const WATCH_REVISIONS_MAX: usize = 50;

impl World {
    /// A watcher takes what its member has for it; now and then it moves to another member and goes on there.
    pub(super) fn watch_turn(&mut self, client: usize) -> Checked {
        if self.draining {
            return Ok(());
        }
        let wait = self.clients[client].rng.exponential(25 * MILLI);
        self.events.after(wait, Event::Watch { client });
        self.watch_some(client)?;
        self.watch_tree(client)
    }

    pub(super) fn watch_some(&mut self, client: usize) -> Checked {
        let members = self.plan.members as u64;
        let this = &mut self.clients[client];
        let moves = this.rng.one_in(30);
        let at = this.watches_at;
        if moves || self.serving_clients(at).is_none() {
            let this = &mut self.clients[client];
            this.watches_at = this.rng.below(members) as usize;
        }
        self.watch_there(client)
    }

    /// A watcher takes what the member has for it at which it watches.
    pub(super) fn watch_there(&mut self, client: usize) -> Checked {
        let member = self.clients[client].watches_at;
        if !self.is_judged(member) {
            return Ok(());
        }
        if !self.answers_alone(member) {
            return Ok(());
        }
        let Some(running) = self.serving_clients(member) else { return Ok(()) };
        let store = &running.stages.store;
        let mut watched = self.clients[client].watched.clone();
        let _pin = store.pin();
        let load = |events: Vec<KeyEvent>, through: Revision| {
            let mine = events.into_iter().filter(|event| watched.wants(event));
            let loaded: Result<Vec<_>, _> = mine.map(|event| load_event(store, event)).collect();
            loaded.map(|events| (events, through))
        };
        let live = running.feeds.keys.since(watched.next, WATCH_REVISIONS_MAX);
        // Whether the bodies can still be read or not: if not, history would cover it up.
        for (revision, wanted) in live.iter().flatten().zip(watched.next.0..) {
            ensure!(
                revision.revision.0 == wanted,
                "a watch from {} at member {member} is given revision {} from memory in place of {wanted}",
                watched.next,
                revision.revision
            );
        }
        let live = live.map(|revisions| {
            let through = revisions.last()?.revision;
            Some((revisions.iter().flat_map(|r| r.events().to_vec()).collect(), through))
        });
        let given = match live {
            Ok(None) => Ok(None),
            // What memory holds may name a body that has moved since; history knows where it is now.
            Ok(Some((events, through))) => match load(events, through) {
                Ok(loaded) => Ok(Some(loaded)),
                Err(_) => from_history(store, watched.next)
                    .and_then(|given| given.map(|(events, through)| load(events, through)).transpose()),
            },
            Err(_) => from_history(store, watched.next)
                .and_then(|given| given.map(|(events, through)| load(events, through)).transpose()),
        };
        match given {
            Ok(None) => Ok(()),
            Ok(Some((events, through))) => {
                watched.given(&mut self.oracle, &events, through)?;
                self.clients[client].watched = watched;
                Ok(())
            }
            Err(KeysError::Compacted { requested, .. }) if asked.0 < self.oracle.reference().compacted() => {
                // The watch is cancelled; the client starts a new one where history begins.
                watched.next = Revision(self.oracle.reference().compacted());
                self.clients[client].watched = watched;
                self.count("client: a watch fell behind compaction");
                Ok(())
            }
            Err(KeysError::Unreadable { reason }) => {
                let excused = self.machines[member].damaged || self.machines[member].errors;
                ensure!(excused, "member {member} can't read an event: {reason}");
                self.scrub_soon(member);
                Ok(())
            }
            Err(error) => {
                Err(Violation(format!("member {member} refused a watch from {}: {error}", watched.next)))
            }
        }
    }
}

/// Whole revisions from history, as a watcher that fell behind gets them.
fn from_history(store: &Store, from: Revision) -> Result<Option<(Vec<KeyEvent>, Revision)>, KeysError> {
    let tables = store.read();
    let current = keys::current_revision(&tables);
    let mut resume = HistoryResume::from(from);
    let mut events = Vec::new();
    let mut through = None;
    loop {
        let slice = keys::history_slice(&tables, &mut resume, current, 64)?;
        let Some(last) = slice.last() else { break };
        let done = last.complete;
        through = Some(last.revision);
        events.extend(slice.iter().flat_map(|r| r.events().to_vec()));
        if done {
            break;
        }
    }
    Ok(through.map(|through| (events, through)))
}
