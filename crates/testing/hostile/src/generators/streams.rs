//! Generators for the streams model.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::Authorization;
use quorate_models::accounts::users_state;
use quorate_models::staged::CHUNK_BYTES;
use quorate_models::streams::subscriptions::{SubscriptionCommand as Subscription, SubscriptionResult};
use quorate_models::streams::{
    self, AppendCommand, BOOKMARK_BYTES_MAX, Command, DELETED, EVENTS_PER_APPEND_MAX, EventChunk,
    ExpectedState, ImportedEvent, LimitsUpdate, NAME_BYTES_MAX, NewEvent, SCAVENGE_NODE_BYTES_MAX,
    ScavengeCommand, ScavengeRequest, ScavengeResult, ScavengeScope, StreamCheck, StreamLimits, StreamWrite,
    StreamsImport, StreamsResult, TOMBSTONE, UploadCommand, UploadResult, scavenge_state,
};
use quorate_store::Tables;

use super::subscriptions;
use crate::draw::Draw;
use crate::machine::TERM;

/// An upload that has begun.
pub(super) struct OpenUpload {
    id: LogIndex,
    unsent: Vec<Vec<EventChunk>>,
    append: AppendCommand,
}

generators! {
    "streams", quorate_models::Command::Streams, Command;
    Append, 20, Command::Append(_) => |draw| Some(Command::Append(append(draw)));
    Tombstone, 1, Command::Tombstone { .. } => |draw| {
        let stream = stream_name(draw);
        Some(Command::Tombstone { expected: expected(draw, &stream), stream, event: event(draw) })
    };
    Reclaim, 2, Command::Reclaim { .. } => |draw| {
        let from = if draw.flag() { Bytes::new() } else { stream_name(draw) };
        Some(Command::Reclaim { term: TERM, from })
    };
    StartScavenge, 1, Command::Scavenge(ScavengeCommand::Start { .. }) => start_scavenge;
    ScavengeStep, 4, Command::Scavenge(ScavengeCommand::Step { .. }) => |draw| {
        let keep_from = if draw.flag() { u64::MAX } else { draw.number(u64::MAX) };
        Some(Command::Scavenge(ScavengeCommand::Step { version: scavenge_state(draw.tables).version, keep_from }))
    };
    AwaitErasure, 2, Command::Scavenge(ScavengeCommand::AwaitErasure { .. }) => |draw| {
        let (version, erasure) = (scavenge_state(draw.tables).version, draw.number(u64::MAX));
        Some(Command::Scavenge(ScavengeCommand::AwaitErasure { version, erasure }))
    };
    CompleteScavenge, 2, Command::Scavenge(ScavengeCommand::Complete { .. }) => |draw| {
        Some(Command::Scavenge(ScavengeCommand::Complete { version: scavenge_state(draw.tables).version }))
    };
    StopScavenge, 1, Command::Scavenge(ScavengeCommand::Stop { .. }) => |draw| {
        let id = scavenge_state(draw.tables).running?.request.id;
        Some(Command::Scavenge(ScavengeCommand::Stop { id }))
    };
    Import, 1, Command::Import(_) => |draw| Some(Command::Import(import(draw)));
    Authorized, 1, Command::Authorized { .. } => |draw| {
        let user = draw.maybe(super::keys::auth_name);
        let authorization = Authorization { revision: users_state(draw.tables).revision, user };
        Some(Command::Authorized { authorization, command: Box::new(Command::Append(append(draw))) })
    };
    BeginUpload, 3, Command::Upload(UploadCommand::Begin { .. }) => begin_upload;
    UploadChunks, 10, Command::Upload(UploadCommand::Chunks { .. }) => |draw| {
        let is_resent = draw.one_in(4);
        let upload = draw.transfers.upload.as_mut()?;
        let chunks = if is_resent { upload.unsent.last().cloned() } else { upload.unsent.pop() }?;
        Some(Command::Upload(UploadCommand::Chunks { upload: upload.id, chunks }))
    };
    AppendUpload, 10, Command::Upload(UploadCommand::Append { .. }) => |draw| {
        let (is_early, is_aborted) = (draw.one_in(20), draw.one_in(10));
        let upload = draw.transfers.upload.take_if(|upload| is_early || upload.unsent.is_empty())?;
        let append = if is_aborted { AppendCommand::default() } else { upload.append };
        Some(Command::Upload(UploadCommand::Append { upload: upload.id, append }))
    };
    ExpireUpload, 1, Command::Upload(UploadCommand::Expire) => |_| Some(Command::Upload(UploadCommand::Expire));
    CreateSubscription, 3, Command::Subscription(Subscription::Create { .. }) => subscriptions::create;
    UpdateSubscription, 1, Command::Subscription(Subscription::Update { .. }) => subscriptions::update;
    DeleteSubscription, 1, Command::Subscription(Subscription::Delete { .. }) => subscriptions::delete;
    Connect, 8, Command::Subscription(Subscription::Connect { .. }) => subscriptions::connect;
    Leave, 1, Command::Subscription(Subscription::Leave { .. }) => subscriptions::leave;
    Renew, 2, Command::Subscription(Subscription::Renew { .. }) => subscriptions::renew;
    Dispatch, 14, Command::Subscription(Subscription::Dispatch(_)) => subscriptions::dispatch;
    Settle, 14, Command::Subscription(Subscription::Settle { .. }) => subscriptions::settle;
    Parked, 6, Command::Subscription(Subscription::Parked { .. }) => subscriptions::mark_parked;
    Replay, 1, Command::Subscription(Subscription::Replay { .. }) => subscriptions::replay;
    ExpireDeliveries, 1, Command::Subscription(Subscription::Expire { .. }) => |_| {
        Some(Command::Subscription(Subscription::Expire { term: TERM.0 }))
    };
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(command)
}

pub(super) fn is_rejection(result: &StreamsResult) -> bool {
    match result {
        StreamsResult::Done { .. } | StreamsResult::Reclaimed { .. } => false,
        StreamsResult::Rejected { .. } | StreamsResult::StaleAuth { .. } => true,
        StreamsResult::Scavenge(result) => *result == ScavengeResult::Stale,
        StreamsResult::Upload(result) => matches!(result, UploadResult::Full | UploadResult::Lost),
        StreamsResult::Subscription(result) => {
            !matches!(result, SubscriptionResult::Done | SubscriptionResult::Connected { .. })
        }
    }
}

pub(super) fn authorized(command: Command, tables: &Tables) -> Command {
    let is_exempt = matches!(
        command,
        Command::Authorized { .. }
            | Command::Reclaim { .. }
            | Command::Upload(UploadCommand::Expire)
            | Command::Subscription(Subscription::Expire { .. })
    );
    match super::keys::authorization(tables) {
        Some(authorization) if !is_exempt => {
            Command::Authorized { authorization, command: Box::new(command) }
        }
        _ => command,
    }
}

fn start_scavenge(draw: &mut Draw<'_>) -> Option<Command> {
    let running = scavenge_state(draw.tables).running.map(|running| running.request.id);
    let id = running.filter(|_| draw.flag()).unwrap_or(u128::from(draw.index.0).to_be_bytes());
    let scope = match draw.below(4) {
        0 => ScavengeScope::Nothing,
        1 => ScavengeScope::Automatic { grace_secs: draw.number(u64::MAX) },
        _ => ScavengeScope::All,
    };
    let request =
        ScavengeRequest { id, node: "n".repeat(SCAVENGE_NODE_BYTES_MAX), scope, throttle_percent: u8::MAX };
    Some(Command::Scavenge(ScavengeCommand::Start { running, request, requester: u64::MAX }))
}

/// Returns the name of a stream. The set of names moves on with the log, because tombstones are permanent.
fn stream_name(draw: &mut Draw<'_>) -> Bytes {
    let (generation, names) = (draw.index.0 / 400 % 1000, draw.one_of([6, 6, 6, 100_000]));
    // Only the server's own streams are reclaimed without a scavenge.
    let prefix = if draw.one_in(4) { "$scavenges" } else { "" };
    format!("{prefix}{generation:03}-{}", draw.name(names, NAME_BYTES_MAX - 6 - prefix.len())).into()
}

fn expected(draw: &mut Draw<'_>, stream: &[u8]) -> ExpectedState {
    use ExpectedState::{Any, EverExisted, NoStream, Revision, StreamExists};
    if draw.one_in(draw.odds.max(8)) {
        let revision = draw.number(u64::MAX);
        return draw.one_of([NoStream, StreamExists, EverExisted, Revision(revision)]);
    }
    match streams::stream(draw.tables, stream).ok().flatten() {
        Some(row) if row.count > 0 && draw.flag() => Revision(row.count - 1),
        _ => Any,
    }
}

fn event(draw: &mut Draw<'_>) -> NewEvent {
    let mut virtual_streams: Vec<Bytes> = Vec::new();
    for prefix in ["$ce-", "$et-", "$bc-"] {
        let names = draw.one_of([2, 2, 100_000]);
        virtual_streams.extend(
            draw.maybe(|draw| Bytes::from(format!("{prefix}{}", draw.name(names, NAME_BYTES_MAX - 4)))),
        );
    }
    // Some IDs repeat, as when a client retries.
    let id = if draw.one_in(10) { [draw.below(4) as u8; 16] } else { draw.array() };
    NewEvent { id, virtual_streams, record: [&b"record"[..], &draw.value()].concat().into() }
}

fn limits_update(draw: &mut Draw<'_>, stream: Bytes) -> LimitsUpdate {
    let [truncate_before, max_count, max_age_secs] =
        [(); 3].map(|()| draw.maybe(|draw| draw.number(DELETED)).unwrap_or(0));
    LimitsUpdate { stream, limits: StreamLimits { truncate_before, max_count, max_age_secs } }
}

fn write(draw: &mut Draw<'_>, name: Bytes, events_max: usize) -> StreamWrite {
    let metadata_for = draw.one_in(5).then(|| limits_update(draw, name.clone()));
    let stream: Bytes = if metadata_for.is_some() { [b"$$", &name[..]].concat().into() } else { name };
    StreamWrite {
        expected: expected(draw, &stream),
        stream,
        events: draw.list(events_max, |draw, _| event(draw)),
        virtual_streams_if_new: vec![Bytes::from_static(b"$streams")],
        metadata_for,
    }
}

fn append(draw: &mut Draw<'_>) -> AppendCommand {
    let names = draw.list(EVENTS_PER_APPEND_MAX, |draw, _| stream_name(draw));
    let names: BTreeSet<Bytes> = names.into_iter().collect();
    let events_max = EVENTS_PER_APPEND_MAX / names.len();
    // One wrong expectation rejects all writes, so they are rarer in a long list.
    draw.odds = draw.odds.max(2 * names.len());
    let writes = names.into_iter().map(|name| write(draw, name, events_max)).collect();
    let checks = draw.rare_list(EVENTS_PER_APPEND_MAX, |draw, _| {
        let stream = stream_name(draw);
        StreamCheck { expected: expected(draw, &stream), stream }
    });
    AppendCommand { writes, checks }
}

fn import(draw: &mut Draw<'_>) -> StreamsImport {
    let (stream, first_revision) = (stream_name(draw), draw.number(1 << 61));
    let mut events = draw.list(EVENTS_PER_APPEND_MAX, |draw, index| ImportedEvent {
        stream: stream.clone(),
        // The positions and revisions have gaps.
        position: first_revision + 1000 * index as u64,
        revision: first_revision + 2 * index as u64 + u64::from(draw.flag()),
        created: draw.number(i64::MAX as u64).max(1),
        event: event(draw),
        virtual_streams_if_new: vec![Bytes::from_static(b"$streams")],
        metadata_for: None,
    });
    let last = events.last_mut().expect("a list is not empty");
    match draw.below(8) {
        0 => last.revision = TOMBSTONE,
        1 => {
            last.stream = [b"$$", &stream[..]].concat().into();
            last.metadata_for = Some(limits_update(draw, stream));
        }
        _ => {}
    }
    StreamsImport {
        number: streams::import_progress(draw.tables).number,
        bookmark: draw.text(BOOKMARK_BYTES_MAX).into(),
        is_last: !draw.one_in(8),
        first_new_position: draw.number(1 << 62),
        events,
    }
}

fn begin_upload(draw: &mut Draw<'_>) -> Option<Command> {
    if draw.transfers.upload.is_some() {
        // Another client reserves space and then disappears.
        return draw
            .one_in(4)
            .then(|| Command::Upload(UploadCommand::Begin { bytes: draw.number(u64::MAX) }));
    }
    let mut append = append(draw);
    let bytes = append.record_bytes();
    let unsent = append.take_chunks(bytes.div_ceil(1 + draw.below(3)).min(CHUNK_BYTES));
    draw.transfers.upload = Some(OpenUpload { id: draw.index, unsent, append });
    Some(Command::Upload(UploadCommand::Begin { bytes: bytes as u64 }))
}
