//! The clients' requests to the jobs model, and the final check of every member's job state.

use quorate_models::ModelId;
use quorate_models::jobs::{self, JobsResult, ProcessState};

use super::World;
use crate::oracle::{CheckResult, ensure};

impl World {
    pub(super) fn propose_job_command(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        command: &jobs::Command,
    ) -> CheckResult {
        self.propose(client, operation, member, ModelId::JOBS, jobs::encode(command))
    }

    pub(super) fn on_job_result(&mut self, client: usize, reply: &JobsResult) {
        self.clients[client].jobs.on_result(reply);
    }

    /// Checks that every member has the processes that the log implies, with the same states and executors.
    /// All members must be at the same applied index.
    pub(super) fn check_final_jobs(&self) -> CheckResult {
        for member in 0..self.plan.members {
            let Some(running) = self.nodes[member].running.as_ref().filter(|_| self.is_checked(member))
            else {
                continue;
            };
            let tables = running.stages.store.read();
            let expected = self.oracle.jobs.processes();
            let count = tables.len(jobs::tables::JOBS_PROCESSES);
            ensure!(
                count == expected.len() as u64,
                "member {member} has {count} processes, expected {}",
                expected.len()
            );
            for (number, expected) in expected {
                let actual = jobs::get_process(&tables, *number);
                let actual = actual.map(|process| (process.state, process.executor, process.retries));
                let expected = (expected.state, expected.executor, expected.retries);
                ensure!(
                    actual == Some(expected),
                    "process {number:?} is {actual:?} on member {member}, but the log implies {expected:?}"
                );
            }
            let backlog: Vec<_> =
                jobs::backlog(&tables, 0, usize::MAX).iter().map(|entry| entry.item).collect();
            let (actual, expected_backlog) =
                ((jobs::written_position(&tables), &backlog[..]), self.oracle.jobs.backlog());
            ensure!(
                actual == expected_backlog,
                "member {member} has the history backlog {actual:?}, but the log implies \
                 {expected_backlog:?}"
            );
            let running =
                expected.values().filter(|process| process.state == ProcessState::Running).count() as u64;
            let listed = jobs::find::<jobs::Colony>(&tables, jobs::ObjectNumber(0), b"\x06colony")
                .map_or(0, |colony| {
                    jobs::counts(&tables, colony.number).processes[ProcessState::Running as usize]
                });
            ensure!(
                listed == running,
                "member {member} counts {listed} running processes, but has {running}"
            );
        }
        Ok(())
    }
}
