//! The reference implementation of reclaiming and scavenging.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_models::streams::{
    EVENTS_PER_COMMAND, STREAMS_PER_COMMAND, ScavengeCommand, ScavengeId, ScavengePhase, ScavengeResult,
    ScavengeScope, StreamsResult, stream_key,
};

use super::{ReferenceStream, ReferenceStreams};

const SECOND: u64 = 1_000_000_000;

/// The events that were unreadable at the time `at`: those below a revision, and those beyond an age.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Unreadable {
    at: u64,
    before: u64,
    max_age_secs: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ReferenceScavenges {
    version: u64,
    running: Option<ReferenceScavenge>,
}

#[derive(Clone, Debug)]
struct ReferenceScavenge {
    id: ScavengeId,
    scope: ScavengeScope,
    phase: ScavengePhase,
    has_removed: bool,
}

/// The outcome of visiting a batch of streams.
struct Batch {
    next: Option<Vec<u8>>,
    events: u64,
    expires: bool,
}

fn list_key(name: &[u8]) -> Vec<u8> {
    let is_bookkeeping = ["$projections-$", "$persistentsubscription-", "$scavenges"]
        .iter()
        .any(|prefix| name.starts_with(prefix.as_bytes()));
    [&[u8::from(!is_bookkeeping)], &stream_key(name)[..]].concat()
}

impl ReferenceStream {
    fn unreadable(&self, at: u64) -> Unreadable {
        let (count, limits) = (self.events.len() as u64, self.limits);
        let is_hidden = |index: &u64| {
            self.tombstoned
                || *index < limits.truncate_before
                || (limits.max_count > 0 && index.saturating_add(limits.max_count) < count)
        };
        Unreadable {
            at,
            before: (0..count).take_while(is_hidden).count() as u64,
            max_age_secs: limits.max_age_secs,
        }
    }

    fn is_candidate(&self) -> bool {
        let end =
            if self.limits.max_age_secs > 0 { self.events.len() as u64 } else { self.unreadable(0).before };
        self.reclaimed_before < end
    }

    /// Keeps in their grace period only the events that are still unreadable.
    pub(super) fn narrow_grace(&mut self) {
        let Some(earlier) = self.in_grace else { return };
        let current = self.unreadable(earlier.at);
        let has_age = earlier.max_age_secs > 0 && current.max_age_secs > 0;
        let before = earlier.before.min(current.before);
        let max_age_secs = if has_age { earlier.max_age_secs.max(current.max_age_secs) } else { 0 };
        self.in_grace = (before > self.reclaimed_before || (has_age && self.is_candidate()))
            .then_some(Unreadable { at: earlier.at, before, max_age_secs });
    }

    /// Reclaims up to `budget` events. `grace` is the period in seconds and the first position to keep.
    fn reclaim(&mut self, now: u64, grace: Option<(u64, u64)>, budget: u64) {
        let due = match grace {
            Some((secs, _)) => self.in_grace.filter(|earlier| earlier.at + secs * SECOND <= now),
            None => Some(self.unreadable(now)),
        };
        let is_due = |index: &u64| {
            due.is_some_and(|due| {
                let expires_at = self.created[*index as usize] + due.max_age_secs * SECOND;
                *index < due.before || (due.max_age_secs > 0 && expires_at < due.at)
            })
        };
        let is_passed =
            |index: &u64| grace.is_none_or(|(_, keep_from)| self.events[*index as usize].1 < keep_from);
        let due_events =
            (self.reclaimed_before..self.events.len() as u64).take(budget as usize).take_while(is_due);
        let (due_count, count) =
            (due_events.clone().count() as u64, due_events.take_while(is_passed).count() as u64);
        if grace.is_some()
            && (self.in_grace.is_none() || (due.is_some() && count == due_count && count < budget))
        {
            self.in_grace = Some(self.unreadable(now));
        }
        self.reclaimed_before += count;
        if !self.tombstoned {
            self.limits.truncate_before = self.limits.truncate_before.max(self.reclaimed_before);
        }
        self.narrow_grace();
    }
}

impl ReferenceStreams {
    pub(super) fn reclaim(&mut self, from: &[u8]) -> StreamsResult {
        if self.now < self.awaited_until {
            return StreamsResult::Reclaimed { next: None, events: 0, expires: true };
        }
        let Batch { next, events, expires } = self.reclaim_batch(|key| key >= from && key[0] == 0, None);
        StreamsResult::Reclaimed { next: next.map(Bytes::from), events, expires }
    }

    fn reclaim_batch(&mut self, is_selected: impl Fn(&[u8]) -> bool, grace: Option<(u64, u64)>) -> Batch {
        let candidates = self.streams.iter().filter(|(_, stream)| stream.is_candidate());
        let mut names: BTreeMap<Vec<u8>, Bytes> =
            candidates.map(|(name, _)| (list_key(name), name.clone())).collect();
        names.retain(|key, _| is_selected(key));
        let mut batch =
            Batch { next: names.keys().nth(STREAMS_PER_COMMAND).cloned(), events: 0, expires: false };
        for (key, name) in names.into_iter().take(STREAMS_PER_COMMAND) {
            let stream = self.streams.get_mut(&name).expect("the stream was just listed");
            batch.expires |= stream.limits.max_age_secs > 0 || stream.limits.max_count > 0;
            let first = stream.reclaimed_before;
            stream.reclaim(self.now, grace, EVENTS_PER_COMMAND - batch.events);
            batch.events += stream.reclaimed_before - first;
            for (_, position) in &stream.events[first as usize..stream.reclaimed_before as usize] {
                self.uploaded.remove(position);
            }
            if batch.events == EVENTS_PER_COMMAND {
                batch.next = Some(key);
                break;
            }
        }
        batch
    }

    pub(super) fn scavenge(&mut self, command: &ScavengeCommand) -> ScavengeResult {
        let (current, mut removed_events) = (self.scavenges.version, 0);
        self.scavenges.running = match (command, self.scavenges.running.clone()) {
            (ScavengeCommand::Start { running: expected, request, .. }, running)
                if *expected == running.as_ref().map(|running| running.id) =>
            {
                let (id, scope) = (request.id, request.scope);
                let phase = match scope {
                    ScavengeScope::All => ScavengePhase::Removing { from: Vec::new() },
                    ScavengeScope::Automatic { .. } => ScavengePhase::Removing { from: vec![1] },
                    ScavengeScope::Nothing => ScavengePhase::Removed,
                };
                match running.filter(|running| running.id == id) {
                    Some(joined) if scope == ScavengeScope::All => {
                        Some(ReferenceScavenge { scope, phase, ..joined })
                    }
                    Some(joined) => Some(joined),
                    None => Some(ReferenceScavenge { id, scope, phase, has_removed: false }),
                }
            }
            (ScavengeCommand::Stop { id }, Some(running)) if *id == running.id => None,
            (ScavengeCommand::Step { version, keep_from }, Some(mut running)) if *version == current => {
                let ScavengePhase::Removing { from } = running.phase.clone() else {
                    return ScavengeResult::Stale;
                };
                let grace = match running.scope {
                    ScavengeScope::Automatic { grace_secs } => Some((grace_secs, *keep_from)),
                    _ => None,
                };
                (self.now >= self.awaited_until).then(|| {
                    let batch = self.reclaim_batch(|key| *key >= *from, grace);
                    removed_events = batch.events;
                    running.has_removed |= batch.events > 0;
                    running.phase =
                        batch.next.map_or(ScavengePhase::Removed, |from| ScavengePhase::Removing { from });
                    running
                })
            }
            (ScavengeCommand::AwaitErasure { version, erasure }, Some(running))
                if *version == current && running.phase == ScavengePhase::Removed =>
            {
                Some(ReferenceScavenge { phase: ScavengePhase::Erasing { erasure: *erasure }, ..running })
            }
            (
                ScavengeCommand::Complete { version },
                Some(ReferenceScavenge { scope, phase, has_removed, .. }),
            ) if *version == current
                && (matches!(phase, ScavengePhase::Erasing { .. })
                    || (matches!(scope, ScavengeScope::Automatic { .. }) && !has_removed)) =>
            {
                None
            }
            _ => return ScavengeResult::Stale,
        };
        self.scavenges.version += 1;
        ScavengeResult::Applied { removed_events }
    }
}
