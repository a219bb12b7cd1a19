//! The row of a workflow. It counts the workflow's processes by state, and the workflow's state is derived
//! from these counts.

use serde::{Deserialize, Serialize};

use super::ids::{Identity, ObjectNumber};
use super::process::ProcessState;
use super::rows::{self, Name};

/// A workflow. Times are wall clock nanoseconds, or 0 if the event has not happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessGraph {
    pub colony: ObjectNumber,
    pub submitted: u64,
    pub started: u64,
    pub ended: u64,
    /// The number of processes in each state, indexed by `ProcessState`.
    pub counts: [u32; 5],
    /// The cron that started the workflow.
    pub cron: Option<ObjectNumber>,
    /// When the workflow entered its current state.
    pub entered_state: u64,
    /// The state in which all open processes end, once the workflow is cancelled or cannot continue.
    pub aborted_as: Option<ProcessState>,
}

/// The body of a workflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraphBody {
    pub initiator: Identity,
    pub initiator_name: Name,
}

impl GraphBody {
    /// Decodes a body that the model has stored.
    #[must_use]
    pub fn decode(body: &[u8]) -> Self {
        rows::decode(body)
    }
}

/// The maximum size of the outputs or arguments with which a workflow starts.
pub const START_INPUT_BYTES_MAX: usize = 16 << 20;

/// What a cron or generator passes to the root processes of a workflow. It is stored once for all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartInput {
    /// The outputs of a cron's previous workflow, as a JSON array.
    Outputs(String),
    /// A generator's arguments, as a JSON array. They override those of the specification.
    Arguments(String),
}

impl StartInput {
    /// Decodes a body that the model has stored.
    #[must_use]
    pub fn decode(body: &[u8]) -> Self {
        rows::decode(body)
    }
}

impl ProcessGraph {
    /// Returns the workflow's state. A single failed or cancelled process makes it failed or cancelled. It is
    /// successful once all processes are.
    #[must_use]
    pub fn state(&self) -> ProcessState {
        let [waiting, running, successful, failed, cancelled] = self.counts;
        match () {
            () if self.aborted_as == Some(ProcessState::Cancelled) => ProcessState::Cancelled,
            () if failed > 0 => ProcessState::Failed,
            () if cancelled > 0 => ProcessState::Cancelled,
            () if running > 0 || (waiting > 0 && (successful > 0 || self.started > 0)) => {
                ProcessState::Running
            }
            () if waiting > 0 => ProcessState::Waiting,
            () => ProcessState::Successful,
        }
    }

    /// Returns whether no process of the workflow is waiting or running.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.counts[0] == 0 && self.counts[1] == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workflow_state_is_derived_from_process_counts() {
        let state = |counts| ProcessGraph { counts, ..ProcessGraph::default() }.state();
        assert_eq!(state([2, 0, 0, 0, 0]), ProcessState::Waiting);
        assert_eq!(state([1, 1, 0, 0, 0]), ProcessState::Running);
        assert_eq!(state([1, 0, 1, 0, 0]), ProcessState::Running);
        assert_eq!(state([0, 0, 2, 0, 0]), ProcessState::Successful);
        assert_eq!(state([1, 1, 1, 1, 1]), ProcessState::Failed);
        assert_eq!(state([1, 0, 1, 0, 1]), ProcessState::Cancelled);
    }
}
