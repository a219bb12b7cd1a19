//! The audit records of the Event Store API: deletions, and changes to stream metadata, default ACLs and
//! persistent subscriptions. Metadata is included because it sets a stream's ACL and can delete its events.

use quorate_models::streams::subscriptions::{SubscriptionCommand, SubscriptionName, SubscriptionResult};
use quorate_models::streams::{Command, ScavengeCommand, ScavengeResult, StreamsResult};
use quorate_net::audit::{self, AuditGuard, quoted};
use quorate_net::grpc::Code;

use super::CallContext;
use super::error::EventStoreError;
use super::record::id_text;

const API: &str = "eventstore";

fn describe(subscription: &SubscriptionName) -> String {
    format!("{} of {}", quoted(subscription.name.as_bytes()), quoted(subscription.source.as_bytes()))
}

impl CallContext {
    /// Begins the record of a change by the caller.
    pub(super) fn audit_change(&self, action: &'static str, object: String) -> AuditGuard {
        audit::change(API, self.caller.name.as_deref(), action, object)
    }

    /// Begins the record of a command, if it is audited. Ordinary appends are not.
    pub(super) fn audit_command(&self, command: &Command) -> Option<Box<AuditGuard>> {
        // Projections and subscriptions truncate their own streams all the time.
        audit::client_address().filter(|_| !self.caller.is_node())?;
        let deletion = |action, object| audit::deletion(API, self.caller.name.as_deref(), action, object);
        Some(Box::new(match command {
            Command::Tombstone { stream, .. } => deletion("stream.tombstone", quoted(stream)),
            Command::Append(append) => {
                let streams = || append.writes.iter().map(|write| &write.stream[..]);
                if streams().any(|stream| stream == b"$settings") {
                    return Some(Box::new(self.audit_change("stream.default-acl", quoted(b"$settings"))));
                }
                let targets: Vec<String> =
                    streams().filter_map(|stream| stream.strip_prefix(b"$$")).map(quoted).collect();
                // A soft delete is a change of metadata that requires the stream to have existed.
                let is_delete = append
                    .checks
                    .iter()
                    .any(|check| check.expected == quorate_models::streams::ExpectedState::EverExisted);
                let action = if is_delete { "stream.delete" } else { "stream.metadata" };
                (!targets.is_empty()).then(|| deletion(action, targets.join(", ")))?
            }
            Command::Subscription(SubscriptionCommand::Create { subscription, .. }) => {
                self.audit_change("subscription.create", describe(subscription))
            }
            Command::Subscription(SubscriptionCommand::Update { subscription, .. }) => {
                self.audit_change("subscription.update", describe(subscription))
            }
            Command::Subscription(SubscriptionCommand::Delete { subscription }) => {
                self.audit_change("subscription.delete", describe(subscription))
            }
            Command::Scavenge(ScavengeCommand::Start { request, .. }) => {
                self.audit_change("scavenge.start", id_text(&request.id))
            }
            Command::Scavenge(ScavengeCommand::Stop { id }) => {
                self.audit_change("scavenge.stop", id_text(id))
            }
            _ => return None,
        }))
    }
}

/// Ends a record with the result of a request that took effect if it succeeded.
pub(super) fn finish<T>(
    record: AuditGuard,
    result: Result<T, EventStoreError>,
) -> Result<T, EventStoreError> {
    match &result {
        Ok(_) => record.done(),
        Err(error) => fail(record, error),
    }
    result
}

fn fail(record: AuditGuard, error: &EventStoreError) {
    // After a timeout, or on a member that is stopping, the command may still be applied.
    if !matches!(error.status.code, Code::Aborted | Code::Unavailable | Code::DeadlineExceeded) {
        record.discard();
    }
}

/// Ends the record of a command with its result.
pub(super) fn finish_command(
    record: Option<Box<AuditGuard>>,
    result: &Result<StreamsResult, EventStoreError>,
) {
    let Some(record) = record else { return };
    match result {
        Ok(
            StreamsResult::Done { .. }
            | StreamsResult::Scavenge(ScavengeResult::Applied { .. })
            | StreamsResult::Subscription(SubscriptionResult::Done),
        ) => record.done(),
        Ok(_) => record.discard(),
        Err(error) => fail(*record, error),
    }
}
