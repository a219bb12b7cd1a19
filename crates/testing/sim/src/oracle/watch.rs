//! Checks the events that a watcher receives against the committed history.

use quorate_ids::Revision;
use quorate_models::keys::{KeyEvent, RangeEnd};

use bytes::Bytes;

use super::{CheckResult, Oracle, ensure};

/// The position of one watch over its lifetime, across reconnects. It has received every event before `next`
/// exactly once and in order.
#[derive(Clone, Debug)]
pub struct KeyWatchCursor {
    pub key: Bytes,
    pub end: RangeEnd,
    pub next: Revision,
}

impl KeyWatchCursor {
    /// Returns whether the event's key is in the watched range.
    #[must_use]
    pub fn matches(&self, event: &KeyEvent) -> bool {
        let key = &event.kv.key;
        match &self.end {
            RangeEnd::Single => *key == self.key,
            RangeEnd::Before(end) => *key >= self.key && key < end,
            RangeEnd::Unbounded => *key >= self.key,
        }
    }

    /// Checks that `events` are exactly the events that the watcher is due up to and including `through`.
    pub fn check_events(
        &mut self,
        oracle: &mut Oracle,
        events: &[KeyEvent],
        through: Revision,
    ) -> CheckResult {
        ensure!(
            through.0 <= oracle.reference().revision(),
            "a watch reached revision {through}, which is not committed"
        );
        let mut received = events.iter();
        for revision in self.next.0..=through.0 {
            for expected in oracle.events_at(revision).iter().filter(|event| self.matches(event)) {
                let Some(event) = received.next() else {
                    return Err(super::Violation(format!("a watch from {} missed {expected:?}", self.next)));
                };
                let same = event.kind == expected.kind && event.kv == expected.kv;
                ensure!(
                    same,
                    "a watch from {} received\n  {event:?}\nbut the history has\n  {expected:?}",
                    self.next
                );
                let is_previous_correct = event.previous.is_none() || event.previous == expected.previous;
                ensure!(
                    is_previous_correct,
                    "a watch received {event:?} with the wrong previous version; expected {:?}",
                    expected.previous
                );
            }
        }
        if let Some(extra) = received.next() {
            return Err(super::Violation(format!(
                "a watch from {} received the unexpected event {extra:?}",
                self.next
            )));
        }
        oracle.counts.watch_events += events.len() as u64;
        self.next = self.next.max(through.next());
        Ok(())
    }
}
