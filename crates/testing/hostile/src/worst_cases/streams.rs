//! Worst cases of the streams model.

use std::time::Duration;

use bytes::Bytes;
use quorate_models::Command;
use quorate_models::staged::CHUNK_BYTES;
use quorate_models::streams::subscriptions::{
    self, Delivery, DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, IN_FLIGHT_MAX, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionSettings, SubscriptionStart,
};
use quorate_models::streams::{
    self, AppendCommand, EVENTS_PER_APPEND_MAX, ExpectedState, NewEvent, StreamWrite, UploadCommand,
};

use super::{Run, WorstCase};

const HOUR: Duration = Duration::from_secs(3600);

pub(super) const CASES: &[WorstCase] = &[
    WorstCase { name: "full appends, repeated and then deleted", run: append_and_delete },
    WorstCase { name: "a new stream for each event", run: append_to_new_streams },
    WorstCase { name: "a large upload", run: upload },
    WorstCase { name: "consumers with all events in flight", run: fill_consumers },
];

/// Returns a number that is unique for `number` and spreads names and IDs over the key space.
fn scattered(number: usize) -> u128 {
    (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
}

/// Returns an event with a correlation ID and a type of its own.
fn event(number: usize, record: &Bytes) -> NewEvent {
    let id = scattered(number);
    let virtual_streams =
        vec!["$ce-category".into(), format!("$et-{id:x}").into(), format!("$bc-{id:x}").into()];
    NewEvent { id: id.to_be_bytes(), virtual_streams, record: record.clone() }
}

fn write(stream: String, events: Vec<NewEvent>) -> StreamWrite {
    StreamWrite {
        stream: stream.into(),
        expected: ExpectedState::Any,
        events,
        virtual_streams_if_new: vec!["$streams".into()],
        metadata_for: None,
    }
}

/// Returns the largest append to one stream. `batch` makes its events unique.
fn full_append(batch: usize, record: &Bytes) -> AppendCommand {
    let numbers = batch * EVENTS_PER_APPEND_MAX..(batch + 1) * EVENTS_PER_APPEND_MAX;
    let events = numbers.map(|number| event(number, record)).collect();
    AppendCommand { writes: vec![write("stream".to_owned(), events)], checks: Vec::new() }
}

fn apply_streams(run: &mut Run<'_>, command: streams::Command) {
    run.apply(&Command::Streams(command));
}

fn append_and_delete(run: &mut Run<'_>) {
    let record = Bytes::from_static(b"record");
    for batch in 0..run.size.div_ceil(EVENTS_PER_APPEND_MAX) {
        apply_streams(run, streams::Command::Append(full_append(batch, &record)));
    }
    run.try_apply(&Command::Streams(streams::Command::Append(full_append(0, &record))));
    let event = event(usize::MAX, &record);
    apply_streams(
        run,
        streams::Command::Tombstone { stream: "stream".into(), expected: ExpectedState::Any, event },
    );
    run.wait(HOUR);
}

fn append_to_new_streams(run: &mut Run<'_>) {
    let record = Bytes::from_static(b"record");
    for first in (0..run.size).step_by(EVENTS_PER_APPEND_MAX) {
        let to_new_stream =
            |number| write(format!("category-{:x}", scattered(number)), vec![event(number, &record)]);
        let writes = (first..first + EVENTS_PER_APPEND_MAX).map(to_new_stream).collect();
        apply_streams(run, streams::Command::Append(AppendCommand { writes, checks: Vec::new() }));
    }
    run.wait(HOUR);
}

fn upload(run: &mut Run<'_>) {
    let record = Bytes::from(vec![b'r'; (run.size / 20).min(20_000)]);
    for is_abandoned in [true, false] {
        let (mut append, upload) = (full_append(0, &record), run.machine.next_index());
        apply_streams(
            run,
            streams::Command::Upload(UploadCommand::Begin { bytes: append.record_bytes() as u64 }),
        );
        for chunks in append.take_chunks(CHUNK_BYTES) {
            apply_streams(run, streams::Command::Upload(UploadCommand::Chunks { upload, chunks }));
        }
        if is_abandoned {
            run.wait(HOUR);
        } else {
            apply_streams(run, streams::Command::Upload(UploadCommand::Append { upload, append }));
        }
    }
}

fn subscription_name() -> SubscriptionName {
    SubscriptionName { source: "$all".to_owned(), name: "subscription".to_owned() }
}

/// Connects a consumer and delivers as many events as it can hold. Returns the command that settles them in
/// reverse order, or `None` if a limit rejected the delivery.
fn connect_full_consumer(run: &mut Run<'_>) -> Option<SubscriptionCommand> {
    let connect = SubscriptionCommand::Connect {
        subscription: subscription_name(),
        session: [1; 16],
        capacity: IN_FLIGHT_MAX,
        description: String::new(),
    };
    apply_streams(run, streams::Command::Subscription(connect));
    let tables = run.machine.store().read();
    let (subscription, row) = subscriptions::find(&tables, &subscription_name())?;
    let consumer = subscriptions::consumers(&tables, subscription).last()?.0;
    drop(tables);
    let next = [row.next[0] + u64::from(IN_FLIGHT_MAX), 0];
    let positions =
        (row.next[0]..next[0]).map(|offset| DeliveryPosition { source: DeliverySource::Subscribed, offset });
    let deliveries = positions.clone().map(|position| Delivery { position, consumer }).collect();
    let dispatch = SubscriptionCommand::Dispatch(Dispatch { subscription, from: row.next, next, deliveries });
    let applied = run.try_apply(&Command::Streams(streams::Command::Subscription(dispatch)));
    let park = |position| Settlement { position, outcome: DeliveryOutcome::Park("reason".to_owned()) };
    let settled = positions.rev().map(park).collect();
    applied.has_changes.then_some(SubscriptionCommand::Settle { subscription, consumer, settled })
}

fn fill_consumers(run: &mut Run<'_>) {
    let (subscription, start) = (subscription_name(), SubscriptionStart::At(1));
    let settings = SubscriptionSettings::default();
    for is_deleted in [true, false] {
        let create = SubscriptionCommand::Create {
            subscription: subscription.clone(),
            settings: settings.clone(),
            start,
        };
        apply_streams(run, streams::Command::Subscription(create));
        let settle = connect_full_consumer(run).expect("the first delivery is accepted");
        for _ in 1..run.size / IN_FLIGHT_MAX as usize {
            connect_full_consumer(run);
        }
        apply_streams(run, streams::Command::Subscription(settle));
        if is_deleted {
            let delete = SubscriptionCommand::Delete { subscription: subscription.clone() };
            apply_streams(run, streams::Command::Subscription(delete));
        }
    }
    // The session of the consumers' node expires.
    run.wait(HOUR);
}
