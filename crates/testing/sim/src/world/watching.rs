//! The clients' watches on keys. Each client has one watch for its whole lifetime, which moves between
//! members.

use quorate_ids::Revision;
use quorate_models::keys::watch::{WatchSet, Watcher};
use quorate_models::keys::{self, HistoryResume, KeyEvent, KeysError};
use quorate_store::Store;

use super::loading::load_event;
use super::{MILLI, World, WorldEvent};
use crate::oracle::{CheckResult, Violation, ensure};

/// The maximum number of revisions that a watcher receives at a time.
const WATCH_REVISIONS_MAX: usize = 50;

impl World {
    /// Lets a watcher receive the available events. Occasionally the watcher moves to another member and
    /// resumes there.
    pub(super) fn run_watch_iteration(&mut self, client: usize) -> CheckResult {
        if self.draining {
            return Ok(());
        }
        let wait = self.clients[client].rng.exponential(25 * MILLI);
        self.events.schedule_after(wait, WorldEvent::Watch { client });
        self.check_status_report(self.clients[client].watch_member)?;
        self.poll_watch(client)?;
        self.watch_tree(client)
    }

    pub(super) fn poll_watch(&mut self, client: usize) -> CheckResult {
        let members = self.plan.members as u64;
        let state = &mut self.clients[client];
        let moves = state.rng.one_in(30);
        let at = state.watch_member;
        if moves || self.serving_clients(at).is_none() {
            let state = &mut self.clients[client];
            state.watch_member = state.rng.below(members) as usize;
        }
        self.poll_watch_on_current_member(client)
    }

    /// Lets a watcher receive the events that its current member has available.
    pub(super) fn poll_watch_on_current_member(&mut self, client: usize) -> CheckResult {
        let member = self.clients[client].watch_member;
        if !self.is_checked(member) {
            return Ok(());
        }
        if !self.serves_local_reads(member) {
            return Ok(());
        }
        let Some(running) = self.serving_clients(member) else { return Ok(()) };
        let store = &running.stages.store;
        let mut watched = self.clients[client].watched.clone();
        let _pin = store.pin();
        let load = |events: Vec<KeyEvent>, through: Revision| {
            let matching = events.into_iter().filter(|event| watched.matches(event));
            let loaded: Result<Vec<_>, _> = matching.map(|event| load_event(store, event)).collect();
            loaded.map(|events| (events, through))
        };
        let live = running.feeds.keys.since(watched.next, WATCH_REVISIONS_MAX);
        // Check for gaps before loading the values. If loading fails, the fallback to the history would hide
        // a gap.
        for (revision, expected) in live.iter().flatten().zip(watched.next.0..) {
            ensure!(
                revision.revision.0 == expected,
                "a watch from {} on member {member} received revision {} from memory, expected {expected}",
                watched.next,
                revision.revision
            );
        }
        let live = live.map(|revisions| {
            let through = revisions.last()?.revision;
            Some((revisions.iter().flat_map(|r| r.events().to_vec()).collect(), through))
        });
        let batch = match live {
            Ok(None) => Ok(None),
            // An in-memory event may refer to a value that has since moved. The history has its current
            // location.
            Ok(Some((events, through))) => match load(events, through) {
                Ok(loaded) => Ok(Some(loaded)),
                Err(_) => read_from_history(store, watched.next)
                    .and_then(|batch| batch.map(|(events, through)| load(events, through)).transpose()),
            },
            Err(_) => read_from_history(store, watched.next)
                .and_then(|batch| batch.map(|(events, through)| load(events, through)).transpose()),
        };
        match batch {
            Ok(None) => self.notify_progress(client, member),
            Ok(Some((events, through))) => {
                watched.check_events(&mut self.oracle, &events, through)?;
                self.clients[client].watched = watched;
                Ok(())
            }
            Err(KeysError::Compacted { requested, .. })
                if requested.0 < self.oracle.reference().compacted() =>
            {
                // The watch is cancelled, and the client starts a new one at the oldest retained revision.
                watched.next = Revision(self.oracle.reference().compacted());
                self.clients[client].watched = watched;
                self.count("client: a watch fell behind compaction");
                Ok(())
            }
            Err(KeysError::Unreadable { reason }) => {
                let is_tolerated = self.nodes[member].is_corrupted || self.nodes[member].has_io_errors;
                ensure!(is_tolerated, "member {member} cannot read an event: {reason}");
                self.scrub_soon(member);
                Ok(())
            }
            Err(error) => {
                Err(Violation(format!("member {member} rejected a watch from {}: {error}", watched.next)))
            }
        }
    }

    /// Sends an idle watcher the progress notification that `member` would send. A client resumes after the
    /// revision in it.
    fn notify_progress(&mut self, client: usize, member: usize) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let mut watched = self.clients[client].watched.clone();
        let mut set = WatchSet::new(running.feeds.keys.next_revision());
        let (key, end, next_revision) = (watched.key.clone(), watched.end.clone(), watched.next);
        let id =
            set.add(Watcher { key, end, no_put: false, no_delete: false, prev_kv: false, next_revision });
        let Some(revision) = set.progress_of(id) else { return Ok(()) };
        ensure!(
            revision.next() >= watched.next,
            "member {member} notified a watch from {} of revision {revision}, so it would resume too early",
            watched.next
        );
        watched.check_events(&mut self.oracle, &[], revision)
    }
}

/// Reads complete revisions from the history, as for a watcher that has fallen behind.
fn read_from_history(store: &Store, from: Revision) -> Result<Option<(Vec<KeyEvent>, Revision)>, KeysError> {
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
