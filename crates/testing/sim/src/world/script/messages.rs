//! Script operations that drop Raft messages, or capture them for later delivery.

use bytes::Bytes;
use quorate_consensus::Message;
use quorate_replica::pipeline::{LogInput, StageInput};

use super::Script;
use crate::oracle::CheckResult;
use crate::world::World;

/// A captured message from one node to another.
pub struct CapturedMessage {
    pub from: usize,
    pub to: usize,
    pub message: Message,
    frame: Bytes,
}

type MessageFilter = Box<dyn Fn(usize, usize, &Message) -> bool>;

/// The active rule for intercepting messages, and the messages that it has captured.
pub struct MessageInterceptor {
    filter: MessageFilter,
    /// Whether captured messages are withheld from their receiver.
    drops: bool,
    captured: Vec<CapturedMessage>,
}

impl World {
    /// Applies the intercept rule to a message that is being sent. Returns true if the message must be
    /// dropped.
    pub(in crate::world) fn is_intercepted(
        &mut self,
        from: usize,
        to: usize,
        message: &Bytes,
        frame: &Bytes,
    ) -> bool {
        let Some(interceptor) = &mut self.interceptor else { return false };
        let Ok(message) = Message::decode(message) else { return false };
        if !(interceptor.filter)(from, to, &message) {
            return false;
        }
        let drops = interceptor.drops;
        interceptor.captured.push(CapturedMessage { from, to, message, frame: frame.clone() });
        drops
    }
}

impl Script {
    /// Captures and withholds all future messages that match `filter`, which receives the sender, the
    /// receiver and the message.
    pub fn capture_and_drop(&mut self, filter: impl Fn(usize, usize, &Message) -> bool + 'static) {
        self.world.interceptor =
            Some(MessageInterceptor { filter: Box::new(filter), drops: true, captured: Vec::new() });
    }

    /// Captures a copy of all future messages that match `filter`, and still delivers them.
    pub fn capture_copies(&mut self, filter: impl Fn(usize, usize, &Message) -> bool + 'static) {
        self.world.interceptor =
            Some(MessageInterceptor { filter: Box::new(filter), drops: false, captured: Vec::new() });
    }

    /// Returns the messages captured so far.
    #[must_use]
    pub fn captured(&self) -> &[CapturedMessage] {
        self.world.interceptor.as_ref().map_or(&[], |interceptor| &interceptor.captured)
    }

    /// Stops intercepting and returns the captured messages.
    pub fn stop_intercepting(&mut self) -> Vec<CapturedMessage> {
        self.world.interceptor.take().map_or_else(Vec::new, |interceptor| interceptor.captured)
    }

    /// Delivers a captured message immediately, regardless of its age.
    pub fn deliver(&mut self, captured: &CapturedMessage) -> CheckResult {
        self.trace(|| format!("m{} receives {:?}", captured.to, captured.message));
        let from = self.world.id_of(captured.from);
        self.world.enqueue_input(
            captured.to,
            StageInput::Log(LogInput::Frame { from, frame: captured.frame.clone() }),
        )
    }
}
