//! Channels: what the one who submitted a process and the executor that runs it say to each other.

use std::ops::ControlFlow;

use quorate_store::{Location, Tables};
use serde::{Deserialize, Serialize};

use super::access::Member;
use super::feed::{Event, Happened};
use super::ids::{Identity, Number};
use super::process::Submitted;
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::{JOBS_CHANNELS, JOBS_PROCESSES};
use super::turn::{ApplyContext, Done};

/// Entries that one channel may have.
pub const CHANNEL_ENTRIES_MAX: u64 = 10_000;
/// Bytes that one entry may have.
pub const CHANNEL_PAYLOAD_BYTES_MAX: usize = 10 << 20;

/// What somebody said on a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub sender: Identity,
    /// The sender's own count.
    pub sequence: i64,
    /// 0: to nothing.
    pub in_reply_to: i64,
    /// Nanoseconds of wall time.
    pub at: u64,
    pub kind: Name,
}

fn prefix(process: Number, channel: &Name) -> Vec<u8> {
    let mut key = process.key().to_vec();
    channel.put(&mut key);
    key
}

pub(super) fn are_used(tables: &Tables, process: Number) -> bool {
    !rows::keys_below(tables, JOBS_CHANNELS, &process.key(), 1).is_empty()
}

/// Up to `max` entries of a channel after the first `after`, in the order in which they came, each with its payload.
#[must_use]
pub fn entries(
    tables: &Tables,
    process: Number,
    channel: &Name,
    after: u64,
    max: usize,
) -> Vec<(Entry, Location)> {
    let prefix = prefix(process, channel);
    let from = [&prefix[..], &after.to_be_bytes()].concat();
    let mut found = Vec::new();
    tables.scan(JOBS_CHANNELS, &from, rows::end_of(&prefix).as_deref(), &mut |_, entry| {
        if found.len() >= max {
            return ControlFlow::Break(());
        }
        found.extend(entry.body.map(|payload| (rows::read(entry.row), payload)));
        ControlFlow::Continue(())
    });
    found
}

pub(super) fn say(
    context: &mut ApplyContext<'_>,
    number: Number,
    channel: &Name,
    (sequence, in_reply_to): (i64, i64),
    kind: &Name,
    payload: &[u8],
) -> Done {
    let (process, member) = context.process_and_member(number)?;
    let place = context.tables.get(JOBS_PROCESSES, &number.key()).and_then(|entry| entry.body);
    let body = context.bodies(place)?;
    let submitted: Submitted = rows::read(body.first().expect("a process has a body"));
    let runs_it = matches!(&member, Member::Executor(executor) if process.executor == Some(executor.number));
    if !runs_it && submitted.initiator != context.by {
        return Err(Refusal::NotYours.into());
    }
    if process.state.is_closed() || !submitted.channels.contains(channel) {
        return Err(Refusal::NoChannel.into());
    }
    let prefix = prefix(number, channel);
    let before = context.tables.count(JOBS_CHANNELS, &prefix, rows::end_of(&prefix).as_deref());
    if before >= CHANNEL_ENTRIES_MAX {
        return Err(Refusal::ChannelFull.into());
    }
    let entry = Entry { sender: context.by, sequence, in_reply_to, at: context.now(), kind: kind.clone() };
    let key = [&prefix[..], &before.to_be_bytes()].concat();
    rows::put_with_body(context.tables, JOBS_CHANNELS, &key, &rows::write(&entry), payload);
    let happened = Happened::Said { process: number };
    context.events.push(Event { colony: process.colony, happened });
    Ok(Reply::Done)
}

/// Bounded by what one process may have.
pub(super) fn forget_channels(tables: &mut Tables, process: Number) {
    for key in rows::keys_below(tables, JOBS_CHANNELS, &process.key(), usize::MAX) {
        rows::remove(tables, JOBS_CHANNELS, &key);
    }
}
