//! Tracks snapshot transfers for the metrics, because the transfer stage has no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use quorate_ids::MemberId;
use quorate_replica::pipeline::{LogInput, StageInput, StageOutput, TransferInput, TransferStage};

use crate::metrics::Metrics;

/// A tracker that times snapshot transfers from start to end.
#[derive(Default)]
pub struct SnapshotTracker {
    sending: BTreeMap<MemberId, Instant>,
    receiving: BTreeMap<MemberId, Instant>,
    /// The peers whose transfer succeeded in this iteration.
    installed: BTreeSet<MemberId>,
    fetched: BTreeSet<MemberId>,
}

impl SnapshotTracker {
    pub fn observe_input(&mut self, input: &TransferInput) {
        if let TransferInput::Close { to, installed: true, .. } = input {
            self.installed.insert(*to);
        }
    }

    pub fn observe_output(&mut self, output: &StageOutput) {
        if let StageOutput::ToStage(StageInput::Log(LogInput::SnapshotFetched { from, .. })) = output {
            self.fetched.insert(*from);
        }
    }

    /// Records the transfers that started or ended in the stage's last iteration.
    pub fn end_iteration(&mut self, stage: &TransferStage, metrics: &Metrics) {
        let now = Instant::now();
        let (started, ended) = diff_transfers(&mut self.sending, stage.receivers(), now);
        started.into_iter().for_each(|to| metrics.snapshots_sent.started(to));
        for (to, since) in ended {
            metrics.snapshots_sent.ended(to, now - since, self.installed.contains(&to));
        }
        let (started, ended) = diff_transfers(&mut self.receiving, stage.sender().into_iter(), now);
        started.into_iter().for_each(|from| metrics.snapshots_received.started(from));
        for (from, since) in ended {
            metrics.snapshots_received.ended(from, now - since, self.fetched.contains(&from));
            if self.fetched.contains(&from) {
                metrics.snapshot_saved_seconds.observe((now - since).as_secs_f64());
            }
        }
        self.installed.clear();
        self.fetched.clear();
    }
}

/// Updates the set of active transfers. Returns the peers whose transfer started, and those whose transfer
/// ended with its start time.
fn diff_transfers(
    known: &mut BTreeMap<MemberId, Instant>,
    active: impl Iterator<Item = MemberId>,
    now: Instant,
) -> (Vec<MemberId>, Vec<(MemberId, Instant)>) {
    let active: BTreeSet<MemberId> = active.collect();
    let is_gone = |peer: &MemberId| !active.contains(peer);
    let ended: Vec<_> = known
        .iter()
        .filter(|(peer, _)| is_gone(peer))
        .map(|(peer, started_at)| (*peer, *started_at))
        .collect();
    known.retain(|peer, _| !is_gone(peer));
    let started: Vec<_> = active.into_iter().filter(|peer| !known.contains_key(peer)).collect();
    known.extend(started.iter().map(|peer| (*peer, now)));
    (started, ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transfer_starts_once_and_ends_once() {
        let (one, two) = (MemberId(1), MemberId(2));
        let (early, late) = (Instant::now(), Instant::now());
        let mut known = BTreeMap::new();
        assert_eq!(diff_transfers(&mut known, [one].into_iter(), early), (vec![one], vec![]));
        assert_eq!(diff_transfers(&mut known, [one, two].into_iter(), late), (vec![two], vec![]));
        assert_eq!(diff_transfers(&mut known, [two].into_iter(), late), (vec![], vec![(one, early)]));
        assert_eq!(diff_transfers(&mut known, [].into_iter(), late), (vec![], vec![(two, late)]));
    }
}
