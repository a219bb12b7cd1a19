//! Truncates the stream of parked events. Tools count the parked events from its length, so it must not keep
//! those that were replayed.

use quorate_models::streams::subscriptions::{self, DeliverySource, SubscriptionName};
use quorate_models::streams::{AppendCommand, Command};

use super::parked_stream;
use crate::CallContext;
use crate::error::{EventStoreError, TOO_BUSY};
use crate::write_result::WriteError;

/// The maximum number of attempts when the stream is truncated concurrently.
const ATTEMPTS_MAX: usize = 8;

impl CallContext {
    /// Discards a subscription's parked events below revision `until`. The caller must have been authorized.
    pub(super) async fn discard_parked(
        &self,
        name: &SubscriptionName,
        until: u64,
    ) -> Result<(), EventStoreError> {
        let (node, stream) = (self.as_node(), parked_stream(name));
        for _ in 0..ATTEMPTS_MAX {
            let parked = self.stream_row(&stream).await?.unwrap_or_default().visible();
            let until = until.min(parked.end);
            if until <= parked.start {
                return Ok(());
            }
            let writes = vec![self.truncation_write(&stream, until).await?];
            match node.write(&[], &Command::Append(AppendCommand { writes, checks: Vec::new() })).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Conflict { .. }) => {}
                Err(WriteError::Request(error)) => return Err(error),
            }
        }
        Err(TOO_BUSY.into())
    }

    /// Discards the parked events that have been replayed and settled.
    pub(super) async fn discard_replayed(&self, number: u64) -> Result<(), EventStoreError> {
        let (name, first_unsettled) = {
            let tables = self.handle.store().read();
            let Some(subscription) = subscriptions::get_subscription(&tables, number) else { return Ok(()) };
            let consumers = subscriptions::consumers(&tables, number).into_iter();
            let in_flight =
                consumers.flat_map(|(_, consumer)| consumer.in_flight).map(|event| event.position);
            let waiting = subscriptions::waiting(&tables, number, usize::MAX).into_iter();
            let unsettled = in_flight.chain(waiting.map(|(position, _)| position));
            let replayed = unsettled.filter(|position| position.source == DeliverySource::Parked);
            (subscription.name, replayed.map(|position| position.offset).fold(subscription.next[1], u64::min))
        };
        Box::pin(self.discard_parked(&name, first_unsettled)).await
    }
}
