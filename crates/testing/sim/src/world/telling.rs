//! What a world says of itself: of the state that it ended in, and of all that happened.

use super::*;
use crate::report::tally;

impl World {
    pub(super) fn describe(&self) -> String {
        let hosting = self.newcomers.as_ref().map(|newcomers| newcomers.describe()).unwrap_or_default();
        (0..self.machines.len()).map(|member| self.describe_member(member)).chain([hosting]).collect()
    }

    fn describe_member(&self, member: usize) -> String {
        let machine = &self.machines[member];
        let state = match &machine.running {
            Some(running) => {
                let waiting: Vec<usize> = running.queues.iter().map(|queue| queue.waiting.len()).collect();
                let (served, files) = (machine.served, machine.disk.files());
                format!("{:?} served {served} waiting {waiting:?} files {files}", running.status)
            }
            None => format!("down, given up {}", machine.given_up),
        };
        let identity =
            self.operator.as_ref().map(|_| format!(" ({})", self.id_of(member))).unwrap_or_default();
        let disk = self.filled.as_ref().map(|_| {
            let live = machine.running.as_ref().map(|running| {
                let tables = running.stages.store.read();
                (quorate_models::keys::data_bytes(&tables), tables.memtable_bytes())
            });
            let (folders, capacity) = (machine.disk.folders(), machine.disk.capacity());
            format!(" disk {folders:?} of {capacity:?}, live {live:?}")
        });
        format!("\n  m{member}: {state}{identity}{}", disk.unwrap_or_default())
    }

    pub(super) fn outcome(&self, violation: Option<Violation>) -> Outcome {
        let mut faults = self.counts.clone();
        tally(&mut faults, self.network.counts.faults());
        self.machines.iter().for_each(|machine| tally(&mut faults, machine.disk.counts().faults()));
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
        let told = [
            ("oracle: hashes compared", counts.hashes_compared),
            ("oracle: histories imported", counts.imports),
            ("oracle: commands put together from pieces", self.oracle.staged.whole),
            ("oracle: commands that nobody went on with", self.oracle.staged.expired),
            ("oracle: leases expired", counts.leases_expired),
            ("oracle: leases kept alive", counts.keep_alives),
            ("oracle: linearizable reads", counts.reads),
            ("oracle: serializable reads", counts.serializable_reads),
            ("oracle: watch events", counts.watch_events),
            ("oracle: writes answered", counts.answers),
            ("oracle: writes with unknown outcome", counts.unknown),
            ("oracle: tree changes", tree.changes),
            ("oracle: tree commands refused", tree.refused),
            ("oracle: tree commands that users and roles had moved on from", tree.outdated),
            ("oracle: changes of the tree's users and roles", tree.auth_changes),
            ("oracle: tree nodes expired", tree.expired),
            ("oracle: tree reads", tree.reads),
            ("oracle: tree watch events", tree.watch_events),
            ("oracle: processes assigned", jobs.assigned),
            ("oracle: processes closed", jobs.closed),
            ("oracle: processes whose time ran out", jobs.ran_out),
            ("oracle: processes that made room", jobs.made_room),
            ("oracle: workflows started by crons", jobs.started_by_crons),
            ("oracle: events appended", self.oracle.streams.position),
            ("oracle: events uploaded", self.oracle.streams.uploaded.len() as u64),
            ("oracle: events of groups settled", self.oracle.groups.settled),
        ];
        tally(&mut faults, told);
        Outcome {
            seed: self.options.seed,
            violation: violation
                .map(|Violation(what)| format!("at {:.6} ms: {what}", self.events.now() as f64 / 1e6)),
            events: self.taken,
            virtual_nanos: self.events.now(),
            hash: self.hash.value(),
            operations: counts.answers + counts.reads + counts.serializable_reads + tree.reads,
            faults,
        }
    }
}
