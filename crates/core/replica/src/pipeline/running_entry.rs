//! The state of the entry that is being applied, from decoding to its last slice.

use bytes::Bytes;
use quorate_models::staged::AssembledCommand;
use quorate_models::{ApplyCursor, Command, CommandBudget, ModelId};
use quorate_store::Work;

use super::{CommittedEntry, envelope_of};
use crate::envelope::{Envelope, LEADER_COMMAND_SEQ};

/// The entry that the apply stage is working on.
pub(super) struct RunningEntry {
    pub committed: CommittedEntry,
    pub envelope: Option<Envelope>,
    /// The decoded model command. `None` for a membership request or an empty entry.
    pub command: Option<Command>,
    pub cursor: ApplyCursor,
    /// The number of times that the command has waited for repairs.
    pub repair_waits: u32,
    work_budget: Work,
}

impl RunningEntry {
    pub fn start(committed: CommittedEntry, work_budget: Work) -> Result<Self, String> {
        let describe = |error: &dyn std::fmt::Display| apply_error(&committed, error);
        let envelope = envelope_of(&committed.entry).transpose().map_err(|e| describe(&e))?;
        let command = match &envelope {
            Some(envelope) if envelope.model != ModelId::MEMBER => {
                Some(Command::decode(envelope.model, &envelope.command).map_err(|e| describe(&e))?)
            }
            Some(_) | None => None,
        };
        let mut cursor = ApplyCursor::default();
        if let Some(envelope) = &envelope {
            let budget = CommandBudget::new(work_budget, envelope.command.len());
            let is_leaders_own = envelope.origin.seq == LEADER_COMMAND_SEQ;
            cursor.budget = if is_leaders_own { budget.never_rejecting() } else { budget };
        }
        Ok(Self { committed, envelope, command, cursor, repair_waits: 0, work_budget })
    }

    /// Returns whether this is a command of the staged model, whose work may be far larger than its entry.
    pub fn is_staged(&self) -> bool {
        matches!(self.command, Some(Command::Staged(_)))
    }

    /// Continues a staged commit as the command that it assembles. Each chunk is freed as soon as it is
    /// copied, so that the command is not in memory twice.
    pub fn continue_as_staged(&mut self, staged: AssembledCommand) -> Result<(), String> {
        let mut command = Vec::with_capacity(staged.chunks.iter().map(Bytes::len).sum());
        staged.chunks.into_iter().for_each(|chunk| command.extend_from_slice(&chunk));
        let budget = CommandBudget::new(self.work_budget, command.len());
        let decoded = Command::decode(staged.model, &command.into());
        self.command = Some(decoded.map_err(|error| apply_error(&self.committed, &error))?);
        self.cursor = ApplyCursor { budget, ..ApplyCursor::default() };
        Ok(())
    }
}

fn apply_error(committed: &CommittedEntry, error: &dyn std::fmt::Display) -> String {
    format!("cannot apply log entry {}: {error}", committed.entry.index)
}
