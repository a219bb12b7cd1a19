//! Channels: messages between the submitter of a process and the executor that runs it.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, Tables};
use serde::{Deserialize, Serialize};

use super::access::ColonyMember;
use super::apply_context::{ActionResult, ApplyContext};
use super::feed::{JobsEvent, JobsEventKind};
use super::ids::{Identity, ObjectNumber};
use super::process::ProcessBody;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_CHANNELS, JOBS_PROCESSES};

/// The maximum number of entries in one channel.
pub const CHANNEL_ENTRIES_MAX: u64 = 10_000;
/// The maximum number of entries in all channels of one process.
const PROCESS_ENTRIES_MAX: u64 = 10 * CHANNEL_ENTRIES_MAX;
/// The maximum size of one entry's payload.
pub const CHANNEL_PAYLOAD_BYTES_MAX: usize = 10 << 20;

/// A message on a channel, without its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelEntry {
    pub sender: Identity,
    /// A sequence number chosen by the sender.
    pub sequence: i64,
    /// The sequence number that this message replies to, or 0 for none.
    pub in_reply_to: i64,
    /// Wall clock time in nanoseconds.
    pub time_ns: u64,
    pub kind: Name,
}

fn prefix(process: ObjectNumber, channel: &Name) -> Vec<u8> {
    let mut key = process.key().to_vec();
    channel.put(&mut key);
    key
}

pub(super) fn has_entries(tables: &Tables, process: ObjectNumber) -> bool {
    !rows::keys_with_prefix(tables, JOBS_CHANNELS, &process.key(), 1).is_empty()
}

/// Returns up to `max` entries of a channel in arrival order, skipping the first `after`. Each comes with the
/// location of its payload.
#[must_use]
pub fn entries(
    tables: &Tables,
    process: ObjectNumber,
    channel: &Name,
    after: u64,
    max: usize,
) -> Vec<(ChannelEntry, BodyLocation)> {
    let prefix = prefix(process, channel);
    let from = [&prefix[..], &after.to_be_bytes()].concat();
    let mut messages = Vec::new();
    tables.scan(JOBS_CHANNELS, &from, rows::prefix_end(&prefix).as_deref(), &mut |_, entry| {
        if messages.len() >= max {
            return ControlFlow::Break(());
        }
        messages.extend(entry.body.map(|payload| (rows::decode(entry.row), payload)));
        ControlFlow::Continue(())
    });
    messages
}

pub(super) fn append_to_channel(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    channel: &Name,
    (sequence, in_reply_to): (i64, i64),
    kind: &Name,
    payload: &[u8],
) -> ActionResult {
    let (process, member) = context.process_and_member(number)?;
    let location = context.tables.get(JOBS_PROCESSES, &number.key()).and_then(|entry| entry.body);
    let body = context.bodies(location)?;
    let submitted: ProcessBody = rows::decode(body.first().expect("a process has a body"));
    let is_assigned_executor =
        matches!(&member, ColonyMember::Executor(executor) if process.executor == Some(executor.number));
    if !is_assigned_executor && submitted.initiator != context.sender {
        return Err(JobsRejection::NotOwner.into());
    }
    if process.state.is_closed() || !submitted.channels.contains(channel) {
        return Err(JobsRejection::NoChannel.into());
    }
    let prefix = prefix(number, channel);
    let entry_count = context.tables.count(JOBS_CHANNELS, &prefix, rows::prefix_end(&prefix).as_deref());
    if entry_count >= CHANNEL_ENTRIES_MAX
        || rows::count_with_prefix(context.tables, JOBS_CHANNELS, &number.key()) >= PROCESS_ENTRIES_MAX
    {
        return Err(JobsRejection::ChannelFull.into());
    }
    let entry = ChannelEntry {
        sender: context.sender,
        sequence,
        in_reply_to,
        time_ns: context.now(),
        kind: kind.clone(),
    };
    let key = [&prefix[..], &entry_count.to_be_bytes()].concat();
    rows::put_with_body(context.tables, JOBS_CHANNELS, &key, &rows::encode(&entry), payload);
    let event_kind = JobsEventKind::ChannelAppended { process: number };
    context.events.push(JobsEvent { colony: process.colony, kind: event_kind });
    Ok(JobsResult::Done)
}
