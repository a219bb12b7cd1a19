//! The clients' part in the jobs: what they ask, and what all members have in the end.

use quorate_models::ModelId;
use quorate_models::jobs::{self, JobsResult, ProcessState};

use super::World;
use crate::oracle::{Checked, ensure};

impl World {
    pub(super) fn ask_jobs(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        command: &jobs::Command,
    ) -> Checked {
        self.propose(client, operation, member, ModelId::JOBS, jobs::encode(command))
    }

    pub(super) fn hears_of_jobs(&mut self, client: usize, reply: &JobsResult) {
        self.clients[client].jobs.heard(reply);
    }

    /// All members stand at one index: each has the processes that the log says, in their states, with their executors.
    pub(super) fn compare_jobs(&self) -> Checked {
        for member in 0..self.plan.members {
            let Some(running) = self.machines[member].running.as_ref().filter(|_| self.is_judged(member))
            else {
                continue;
            };
            let tables = running.stages.store.read();
            let expected = self.oracle.jobs.processes();
            let count = tables.len(jobs::tables::JOBS_PROCESSES);
            ensure!(
                count == expected.len() as u64,
                "member {member} has {count} processes, not {}",
                expected.len()
            );
            for (number, expected) in expected {
                let found = jobs::get_process(&tables, *number);
                let found = found.map(|process| (process.state, process.executor, process.retries));
                let expected = (expected.state, expected.executor, expected.retries);
                ensure!(
                    found == Some(expected),
                    "process {number:?} is {found:?} at member {member}, but the log says {expected:?}"
                );
            }
            let backlog: Vec<_> =
                jobs::backlog(&tables, 0, usize::MAX).iter().map(|entry| entry.item).collect();
            let (found, due) = ((jobs::written_position(&tables), &backlog[..]), self.oracle.jobs.backlog());
            ensure!(found == due, "member {member} has {found:?} for the history, but the log says {due:?}");
            let running = expected.values().filter(|process| process.state == ProcessState::Running).count() as u64;
            let listed = jobs::find::<jobs::Colony>(&tables, jobs::ObjectNumber(0), b"\x06colony")
                .map_or(0, |colony| jobs::counts(&tables, colony.number).processes[ProcessState::Running as usize]);
            ensure!(listed == running, "member {member} lists {listed} running processes, and has {running}");
        }
        Ok(())
    }
}
