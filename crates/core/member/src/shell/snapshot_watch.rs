//! Which snapshots are on their way, as the metrics tell it: the transfer stage knows no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use quorate_ids::MemberId;
use quorate_replica::pipeline::{Input, LogInput, Output, TransferInput, TransferStage};

use crate::metrics::Metrics;

/// Measures snapshots from their begin to their end.
#[derive(Default)]
pub struct SnapshotWatch {
    sending: BTreeMap<MemberId, Instant>,
    receiving: BTreeMap<MemberId, Instant>,
    /// Ended well in this turn.
    taken: BTreeSet<MemberId>,
    fetched: BTreeSet<MemberId>,
}

impl SnapshotWatch {
    pub fn saw_input(&mut self, input: &TransferInput) {
        if let TransferInput::Close { to, installed: true, .. } = input {
            self.taken.insert(*to);
        }
    }

    pub fn saw_output(&mut self, output: &Output) {
        if let Output::Hand(Input::Log(LogInput::SnapshotFetched { from, .. })) = output {
            self.fetched.insert(*from);
        }
    }

    /// Counts what began and ended in the stage's last turn.
    pub fn turn_ended(&mut self, stage: &TransferStage, metrics: &Metrics) {
        let now = Instant::now();
        let (begun, ended) = changes(&mut self.sending, stage.receivers(), now);
        begun.into_iter().for_each(|to| metrics.snapshots_sent.begun(to));
        for (to, since) in ended {
            metrics.snapshots_sent.ended(to, now - since, self.taken.contains(&to));
        }
        let (begun, ended) = changes(&mut self.receiving, stage.sender().into_iter(), now);
        begun.into_iter().for_each(|from| metrics.snapshots_received.begun(from));
        for (from, since) in ended {
            metrics.snapshots_received.ended(from, now - since, self.fetched.contains(&from));
            if self.fetched.contains(&from) {
                metrics.snapshot_saved_seconds.observe((now - since).as_secs_f64());
            }
        }
        self.taken.clear();
        self.fetched.clear();
    }
}

/// Brings what is known of the peers up to date; tells who is new, and who is gone since when.
fn changes(
    known: &mut BTreeMap<MemberId, Instant>,
    there: impl Iterator<Item = MemberId>,
    now: Instant,
) -> (Vec<MemberId>, Vec<(MemberId, Instant)>) {
    let there: BTreeSet<MemberId> = there.collect();
    let is_gone = |peer: &MemberId| !there.contains(peer);
    let ended: Vec<_> =
        known.iter().filter(|(peer, _)| is_gone(peer)).map(|(peer, at)| (*peer, *at)).collect();
    known.retain(|peer, _| !is_gone(peer));
    let begun: Vec<_> = there.into_iter().filter(|peer| !known.contains_key(peer)).collect();
    known.extend(begun.iter().map(|peer| (*peer, now)));
    (begun, ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transfer_begins_once_and_ends_once() {
        let (one, two) = (MemberId(1), MemberId(2));
        let (early, late) = (Instant::now(), Instant::now());
        let mut known = BTreeMap::new();
        assert_eq!(changes(&mut known, [one].into_iter(), early), (vec![one], vec![]));
        assert_eq!(changes(&mut known, [one, two].into_iter(), late), (vec![two], vec![]));
        assert_eq!(changes(&mut known, [two].into_iter(), late), (vec![], vec![(one, early)]));
        assert_eq!(changes(&mut known, [].into_iter(), late), (vec![], vec![(two, late)]));
    }
}
