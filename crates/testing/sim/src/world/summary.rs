//! Reports on a world: a description of its final state, and the counters of everything that happened.

use super::*;
use crate::report::tally;

impl World {
    pub(super) fn describe(&self) -> String {
        let hosting = self.joiners.as_ref().map(|joiners| joiners.describe()).unwrap_or_default();
        (0..self.nodes.len()).map(|member| self.describe_member(member)).chain([hosting]).collect()
    }

    fn describe_member(&self, member: usize) -> String {
        let node = &self.nodes[member];
        let state = match &node.running {
            Some(running) => {
                let waiting: Vec<usize> = running.queues.iter().map(|queue| queue.waiting.len()).collect();
                let (served, files) = (node.served, node.disk.inode_count());
                format!("{:?} served {served} waiting {waiting:?} files {files}", running.status)
            }
            None => format!("down, permanently failed {}", node.failed_permanently),
        };
        let identity =
            self.operator.as_ref().map(|_| format!(" ({})", self.id_of(member))).unwrap_or_default();
        let disk = self.disk_fill.as_ref().map(|_| {
            let live = node.running.as_ref().map(|running| {
                let tables = running.stages.store.read();
                (quorate_models::keys::data_bytes(&tables), tables.memtable_bytes())
            });
            let (dirs, capacity) = (node.disk.usage_by_dir(), node.disk.capacity());
            format!(" disk {dirs:?} of {capacity:?}, live {live:?}")
        });
        format!("\n  m{member}: {state}{identity}{}", disk.unwrap_or_default())
    }

    pub(super) fn outcome(&self, violation: Option<Violation>) -> RunOutcome {
        let mut faults = self.counts.clone();
        tally(&mut faults, self.network.counts.faults());
        self.nodes.iter().for_each(|node| tally(&mut faults, node.disk.counts().faults()));
        if self.operator.is_some() {
            let members = self.oracle.members.counts;
            let counts = [
                ("members: joined", members.joined),
                ("members: promoted", members.promoted),
                ("members: demoted", members.demoted),
                ("members: removed", members.removed),
                ("oracle: member lists compared", members.compared),
            ];
            tally(&mut faults, counts);
        }
        let counts = self.oracle.counts;
        let tree = self.oracle.tree.counts;
        let jobs = self.oracle.jobs.counts;
        let oracle_counts = [
            ("oracle: hashes compared", counts.hashes_compared),
            ("oracle: histories imported", counts.imports),
            ("oracle: commands assembled from chunks", self.oracle.staged.completed),
            ("oracle: staged commands expired", self.oracle.staged.expired),
            ("oracle: leases expired", counts.leases_expired),
            ("oracle: leases kept alive", counts.keep_alives),
            ("oracle: linearizable reads", counts.reads),
            ("oracle: serializable reads", counts.serializable_reads),
            ("oracle: watch events", counts.watch_events),
            ("oracle: writes acknowledged", counts.responses),
            ("oracle: writes with unknown outcome", counts.unknown),
            ("oracle: tree changes", tree.changes),
            ("oracle: tree commands rejected", tree.rejected),
            ("oracle: tree commands with an outdated auth revision", tree.outdated),
            ("oracle: tree user and role changes", tree.auth_changes),
            ("oracle: tree nodes expired", tree.expired),
            ("oracle: tree reads", tree.reads),
            ("oracle: tree watch events", tree.watch_events),
            ("oracle: processes assigned", jobs.assigned),
            ("oracle: processes closed", jobs.closed),
            ("oracle: processes timed out", jobs.timed_out),
            ("oracle: processes evicted to free space", jobs.swept),
            ("oracle: workflows started by crons", jobs.started_by_crons),
            ("oracle: events appended", self.oracle.streams.position),
            ("oracle: events uploaded", self.oracle.streams.uploaded.len() as u64),
            ("oracle: persistent subscription events settled", self.oracle.subscriptions.settled),
        ];
        tally(&mut faults, oracle_counts);
        RunOutcome {
            seed: self.options.seed,
            violation: violation
                .map(|Violation(message)| format!("at {:.6} ms: {message}", self.events.now() as f64 / 1e6)),
            events: self.events_processed,
            virtual_nanos: self.events.now(),
            hash: self.hash.value(),
            operations: counts.responses + counts.reads + counts.serializable_reads + tree.reads,
            faults,
        }
    }
}
