//! The outputs of one iteration of the log loop.

use quorate_ids::MemberId;

use crate::frame::{Frame, Priority};
use crate::pipeline::{Effect, StageOutput};
use crate::request::RequestError;

/// Collects the outputs of all parts of the log loop. Outputs leave in the order in which they were added.
#[derive(Default)]
pub(super) struct Outbox {
    outputs: Vec<StageOutput>,
}

impl Outbox {
    pub fn push(&mut self, output: impl Into<StageOutput>) {
        self.outputs.push(output.into());
    }

    /// Sends `frame` to a peer with the given priority.
    pub fn send(&mut self, to: MemberId, priority: Priority, frame: &Frame) {
        self.push(Effect::Send { to, priority, frame: frame.encode() });
    }

    /// Fails the write request `seq` of a local client.
    pub fn reject(&mut self, seq: u64, error: RequestError) {
        self.push(Effect::Respond { seq, outcome: Err(error) });
    }

    pub fn take(&mut self) -> Vec<StageOutput> {
        std::mem::take(&mut self.outputs)
    }
}
