//! The state of the entry that is being applied, from decoding to its last slice.

use bytes::Bytes;
use quorate_models::staged::AssembledCommand;
use quorate_models::{ApplyCursor, Command, CommandBudget, ModelId, inner_command_kind};
use quorate_store::Work;

use super::{CommittedEntry, envelope_of};
use crate::envelope::{Envelope, LEADER_COMMAND_SEQ};

/// The entry that the apply stage is working on.
pub(super) struct RunningEntry {
    pub committed: CommittedEntry,
    pub envelope: Option<Envelope>,
    /// The decoded model command. `None` for a membership request, an empty entry or a skipped one.
    pub command: Option<Command>,
    pub cursor: ApplyCursor,
    /// The number of times that the command has waited for repairs.
    pub repair_waits: u32,
    /// Whether a completed step of the command may have changed the tables.
    pub is_partly_applied: bool,
    /// Whether the cluster has turned the command into a rejection.
    pub is_skipped: bool,
    work_budget: Work,
}

impl RunningEntry {
    /// Decodes the envelope, but not the command in it.
    pub fn start(committed: CommittedEntry, work_budget: Work) -> Result<Self, String> {
        let envelope = envelope_of(&committed.entry).transpose().map_err(|e| apply_error(&committed, &e))?;
        let mut cursor = ApplyCursor::default();
        if let Some(envelope) = &envelope {
            let budget = CommandBudget::with_share(work_budget, envelope.share, envelope.command.len());
            let is_leaders_own = envelope.origin.seq == LEADER_COMMAND_SEQ;
            cursor.budget = if is_leaders_own { budget.never_rejecting() } else { budget };
        }
        Ok(Self {
            committed,
            envelope,
            command: None,
            cursor,
            repair_waits: 0,
            is_partly_applied: false,
            is_skipped: false,
            work_budget,
        })
    }

    pub fn has_model_command(&self) -> bool {
        self.envelope.as_ref().is_some_and(|envelope| envelope.model != ModelId::MEMBER)
    }

    pub fn decode_command(&mut self) -> Result<(), String> {
        let Some(Envelope { model, command, .. }) = &self.envelope else { return Ok(()) };
        let decoded = Command::decode(*model, command);
        self.command = Some(decoded.map_err(|error| apply_error(&self.committed, &error))?);
        Ok(())
    }

    /// Describes the command by its model and kind, as `docs/formats` numbers them, without decoding it.
    pub fn kind(&self) -> String {
        let Some(Envelope { model, command, .. }) = &self.envelope else { return "empty".to_owned() };
        let inner = inner_command_kind(*model, command).map(|(kind, _)| kind);
        let kind = inner.or(command.first().copied()).unwrap_or_default();
        format!("{} command of kind {kind}", model.name())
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
