//! The entry that is being applied, from its bytes to its last slice.

use bytes::Bytes;
use quorate_models::staged::AssembledCommand;
use quorate_models::{Command, ApplyCursor, ModelId};

use super::{Committed, envelope_of};
use crate::envelope::Envelope;

pub(super) struct Running {
    pub committed: Committed,
    pub envelope: Option<Envelope>,
    /// `None`: the member's own, or none at all.
    pub command: Option<Command>,
    pub cursor: ApplyCursor,
    /// How often it waited for damaged records.
    pub mended: u32,
}

impl Running {
    pub fn start(committed: Committed) -> Result<Self, String> {
        let said = |error: &dyn std::fmt::Display| unusable(&committed, error);
        let envelope = envelope_of(&committed.entry).transpose().map_err(|e| said(&e))?;
        let command = match &envelope {
            Some(envelope) if envelope.model != ModelId::MEMBER => {
                Some(Command::decode(envelope.model, &envelope.command).map_err(|e| said(&e))?)
            }
            Some(_) | None => None,
        };
        Ok(Self { committed, envelope, command, cursor: ApplyCursor::default(), mended: 0 })
    }

    /// Whether it is about a command in pieces, which may be far longer than its entry.
    pub fn is_staged(&self) -> bool {
        matches!(self.command, Some(Command::Staged(_)))
    }

    /// The entry was the commit of a staged command: from here on it is that command. Each piece is given free once it is
    /// copied, so that the command is in memory once and not twice.
    pub fn goes_on_as(&mut self, whole: AssembledCommand) -> Result<(), String> {
        let mut command = Vec::with_capacity(whole.chunks.iter().map(Bytes::len).sum());
        whole.chunks.into_iter().for_each(|piece| command.extend_from_slice(&piece));
        let decoded = Command::decode(whole.model, &command.into());
        self.command = Some(decoded.map_err(|error| unusable(&self.committed, &error))?);
        self.cursor = ApplyCursor::default();
        Ok(())
    }
}

fn unusable(committed: &Committed, error: &dyn std::fmt::Display) -> String {
    format!("log entry {} can't be applied: {error}", committed.entry.index)
}
