//! Handlers for the channels of processes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies_wire::format_time;
use quorate_colonies_wire::objects::MsgEntry;
use quorate_models::jobs::{
    CHANNEL_PAYLOAD_BYTES_MAX, ColonyMember, Identity, JobsAction, JobsRejection, Name, ObjectNumber,
    Process, ProcessBody, entries, process_and_body,
};
use serde_json::Value;

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;

/// The maximum total size of the payloads in one message of a subscription.
pub(super) const PAGE_BYTES_MAX: usize = 4 * CHANNEL_PAYLOAD_BYTES_MAX;

fn no_process() -> ColoniesError {
    ColoniesError::not_found("Process not found")
}

fn no_channel() -> ColoniesError {
    ColoniesError::not_found("Channel not found")
}

/// Decodes a payload that is given as base64 or as a list of byte values.
fn payload(value: Option<&Value>) -> Result<Vec<u8>, ColoniesError> {
    let invalid = || ColoniesError::bad_request("payload is neither base64 nor a list of bytes");
    match value {
        None => Ok(Vec::new()),
        Some(Value::String(text)) => STANDARD.decode(text).map_err(|_| invalid()),
        Some(Value::Array(bytes)) => {
            let byte = |value: &Value| value.as_u64().and_then(|byte| u8::try_from(byte).ok());
            bytes.iter().map(byte).collect::<Option<_>>().ok_or_else(invalid)
        }
        Some(_) => Err(invalid()),
    }
}

impl ColoniesState {
    pub(super) async fn channel_append(&self, call: &SignedCall) -> HandlerResult {
        let payload = payload(call.message.value("payload"))?;
        if payload.len() > CHANNEL_PAYLOAD_BYTES_MAX {
            return Err(ColoniesError::new(500, "message payload exceeds maximum size"));
        }
        let kind = call.message.name("payloadtype")?;
        let action = JobsAction::AppendToChannel {
            process: self.resolve_id(call.message.text("processid")),
            channel: call.message.name("name")?,
            sequence: call.message.number("sequence")?,
            in_reply_to: call.message.number("inreplyto")?,
            kind: if kind.is_empty() {
                Name::try_from("data").expect("the name is short enough")
            } else {
                kind
            },
            payload,
        };
        self.propose(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NoProcess => Some(no_process()),
                JobsRejection::NoChannel => Some(no_channel()),
                JobsRejection::ChannelFull => Some(ColoniesError::new(500, rejection.to_string())),
                JobsRejection::NotOwner => {
                    Some(ColoniesError::new(403, "Not authorized to write to channel"))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn channel_read(&self, call: &SignedCall) -> HandlerResult {
        let (number, channel) = self.readable_channel(call).await?;
        let after = u64::try_from(call.message.number("afterseq")?).unwrap_or(0);
        let limit = usize::try_from(call.message.number("limit")?).unwrap_or(0);
        let limit = if limit == 0 { usize::MAX } else { limit };
        Ok(ResponsePayload::json(&self.render_entries(number, &channel, after, limit, usize::MAX).await?))
    }

    /// Returns the channel that a request names, if the caller is the process's submitter or its executor.
    pub(super) async fn readable_channel(
        &self,
        call: &SignedCall,
    ) -> Result<(ObjectNumber, Name), ColoniesError> {
        let (number, process) = self.authorized_process(call, no_process()).await?;
        let channel = call.message.name("name")?;
        let body = process_and_body(&self.handle.store().read(), number).ok_or_else(no_process)?.1;
        let submitted = ProcessBody::decode(&self.load(body).await?);
        if !submitted.channels.contains(&channel) {
            return Err(no_channel());
        }
        if submitted.initiator != call.signer && !self.is_run_by(&process, call.signer) {
            return Err(ColoniesError::new(403, "Not authorized to read from channel"));
        }
        Ok((number, channel))
    }

    fn is_run_by(&self, process: &Process, identity: Identity) -> bool {
        let member = self.check_member(identity, &self.colony_name(process.colony), true);
        matches!(member, Ok((_, ColonyMember::Executor(executor))) if process.executor == Some(executor.number))
    }

    pub(super) async fn render_entries(
        &self,
        process: ObjectNumber,
        channel: &Name,
        after: u64,
        limit: usize,
        payload_bytes_max: usize,
    ) -> Result<Vec<MsgEntry>, ColoniesError> {
        let _pin = self.handle.store().pin();
        let mut stored = entries(&self.handle.store().read(), process, channel, after, limit);
        let mut bytes = 0;
        let fitting = stored.iter().take_while(|(_, payload)| {
            bytes += payload.len as usize;
            bytes <= payload_bytes_max
        });
        let fitting = fitting.count();
        stored.truncate(fitting);
        self.reserve_parts(fitting).await?;
        let mut rendered = Vec::with_capacity(stored.len());
        for (entry, payload) in stored {
            rendered.push(MsgEntry {
                sequence: entry.sequence,
                inreplyto: entry.in_reply_to,
                timestamp: format_time(entry.time_ns),
                senderid: entry.sender.to_string(),
                payload: STANDARD.encode(self.load(payload).await?),
                kind: entry.kind.to_string(),
                error: String::new(),
            });
        }
        Ok(rendered)
    }
}
