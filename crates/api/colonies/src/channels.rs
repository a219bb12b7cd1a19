//! Calls about the channels of processes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies_wire::objects::MsgEntry;
use quorate_colonies_wire::time;
use quorate_models::jobs::{
    JobsAction, CHANNEL_PAYLOAD_BYTES_MAX, Identity, ColonyMember, Name, ObjectNumber, Process, JobsRejection, ProcessBody, entries,
    process_and_body,
};
use serde_json::Value;

use super::Shared;
use super::call::{Answer, Call};
use super::envelope::Reply;
use super::refused::Refused;

/// Entries in one answer, if not asked for fewer.
const ENTRIES_MAX: usize = 1000;

fn no_process() -> Refused {
    Refused::not_found("Process not found")
}

fn no_channel() -> Refused {
    Refused::not_found("Channel not found")
}

/// Bytes come as base64, or as a list of numbers.
fn payload(value: Option<&Value>) -> Result<Vec<u8>, Refused> {
    let wrong = || Refused::bad_request("payload is neither base64 nor a list of bytes");
    match value {
        None => Ok(Vec::new()),
        Some(Value::String(text)) => STANDARD.decode(text).map_err(|_| wrong()),
        Some(Value::Array(bytes)) => {
            let byte = |value: &Value| value.as_u64().and_then(|byte| u8::try_from(byte).ok());
            bytes.iter().map(byte).collect::<Option<_>>().ok_or_else(wrong)
        }
        Some(_) => Err(wrong()),
    }
}

impl Shared {
    pub(super) async fn channel_append(&self, call: &Call) -> Answer {
        let payload = payload(call.message.value("payload"))?;
        if payload.len() > CHANNEL_PAYLOAD_BYTES_MAX {
            return Err(Refused::bad_request("message payload exceeds maximum size"));
        }
        let kind = call.message.name("payloadtype")?;
        let action = JobsAction::AppendToChannel {
            process: self.numbered(call.message.text("processid")),
            channel: call.message.name("name")?,
            sequence: call.message.number("sequence")?,
            in_reply_to: call.message.number("inreplyto")?,
            kind: if kind.is_empty() { Name::try_from("data").expect("a short name") } else { kind },
            payload,
        };
        self.act(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NoProcess => Some(no_process()),
                JobsRejection::NoChannel => Some(no_channel()),
                JobsRejection::NotOwner => Some(Refused::new(403, "Not authorized to write to channel")),
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn channel_read(&self, call: &Call) -> Answer {
        let (number, channel) = self.readable_channel(call).await?;
        let after = u64::try_from(call.message.number("afterseq")?).unwrap_or(0);
        let limit = usize::try_from(call.message.number("limit")?).unwrap_or(0);
        let limit = if limit == 0 { ENTRIES_MAX } else { limit.min(ENTRIES_MAX) };
        Ok(Reply::json(&self.show_entries(number, &channel, after, limit).await?))
    }

    /// The channel that a call names, where the caller is one of the two who use it.
    pub(super) async fn readable_channel(&self, call: &Call) -> Result<(ObjectNumber, Name), Refused> {
        let (number, process) = self.members_process(call, no_process()).await?;
        let channel = call.message.name("name")?;
        let body = process_and_body(&self.handle.store().read(), number).ok_or_else(no_process)?.1;
        let submitted = ProcessBody::decode(&self.load(body).await?);
        if !submitted.channels.contains(&channel) {
            return Err(no_channel());
        }
        if submitted.initiator != call.by && !self.is_run_by(&process, call.by) {
            return Err(Refused::new(403, "Not authorized to read from channel"));
        }
        Ok((number, channel))
    }

    fn is_run_by(&self, process: &Process, who: Identity) -> bool {
        let member = self.member(who, &self.name_of(process.colony), true);
        matches!(member, Ok((_, ColonyMember::Executor(executor))) if process.executor == Some(executor.number))
    }

    pub(super) async fn show_entries(
        &self,
        process: ObjectNumber,
        channel: &Name,
        after: u64,
        limit: usize,
    ) -> Result<Vec<MsgEntry>, Refused> {
        let _pin = self.handle.store().pin();
        let found = entries(&self.handle.store().read(), process, channel, after, limit);
        let mut shown = Vec::with_capacity(found.len());
        for (entry, payload) in found {
            shown.push(MsgEntry {
                sequence: entry.sequence,
                inreplyto: entry.in_reply_to,
                timestamp: time(entry.time_ns),
                senderid: entry.sender.to_string(),
                payload: STANDARD.encode(self.load(payload).await?),
                kind: entry.kind.to_string(),
                error: String::new(),
            });
        }
        Ok(shown)
    }
}
