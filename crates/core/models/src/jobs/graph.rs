//! The row of a workflow: how many of its processes are in which state, from which its own follows.

use serde::{Deserialize, Serialize};

use super::ids::{Identity, Number};
use super::process::State;
use super::rows::{self, Name};

/// Times are nanoseconds of wall time, 0 where there was none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Graph {
    pub colony: Number,
    pub submitted: u64,
    pub started: u64,
    pub ended: u64,
    /// Its processes by their state.
    pub counts: [u32; 5],
    /// The cron that started it.
    pub cron: Option<Number>,
}

/// The body of a workflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraphBody {
    pub initiator: Identity,
    pub initiator_name: Name,
}

impl GraphBody {
    /// As the model has written it.
    #[must_use]
    pub fn read(body: &[u8]) -> Self {
        rows::read(body)
    }
}

impl Graph {
    /// One that failed fails the workflow, one that was cancelled cancels it; it succeeds once all have.
    #[must_use]
    pub fn state(&self) -> State {
        let [waiting, running, successful, failed, cancelled] = self.counts;
        match () {
            () if failed > 0 => State::Failed,
            () if cancelled > 0 => State::Cancelled,
            () if running > 0 || (successful > 0 && waiting > 0) => State::Running,
            () if waiting > 0 => State::Waiting,
            () => State::Successful,
        }
    }

    /// Nothing of it waits or runs any more.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.counts[0] == 0 && self.counts[1] == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workflows_state_follows_from_its_processes() {
        let state = |counts| Graph { counts, ..Graph::default() }.state();
        assert_eq!(state([2, 0, 0, 0, 0]), State::Waiting);
        assert_eq!(state([1, 1, 0, 0, 0]), State::Running);
        assert_eq!(state([1, 0, 1, 0, 0]), State::Running);
        assert_eq!(state([0, 0, 2, 0, 0]), State::Successful);
        assert_eq!(state([1, 1, 1, 1, 1]), State::Failed);
        assert_eq!(state([1, 0, 1, 0, 1]), State::Cancelled);
    }
}
