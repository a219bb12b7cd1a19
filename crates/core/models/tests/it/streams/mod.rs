//! Tests of the streams model: expected states, duplicate detection, and reads from the paged events table.

mod importing;
mod paging;
mod reference;
mod scavenging;
mod subscription_limits;
mod subscription_reference;
mod uploading;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Term, WallTime};
use quorate_models::streams::subscriptions::{
    self, Delivery, DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};
use quorate_models::streams::{
    AppendCommand, AppendPart, AppendRejection, Command, DELETED, EventBody, ExpectedState, LimitsUpdate,
    NewEvent, ScavengeScope, StreamCheck, StreamLimits, StreamRow, StreamWrite, Streams, StreamsResult,
    decode, encode, read_all, read_stream, revision_at_position, stream,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, Model as _, tables_larger_than_memory};
use quorate_store::{CheckpointMeta, FoldStep, MissingLeaf, Store, StoreConfig, Tables, Unpaced};

const IDENTITY: quorate_store::MemberIdentity =
    quorate_store::MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };

struct StreamsMachine {
    store: Store,
    streams: Streams,
    index: u64,
    reference: reference::ReferenceStreams,
    subscriptions: subscription_reference::ReferenceSubscriptions,
    now: u64,
    /// The store releases the leaves cached for a command after this many loads.
    cached_leaves_max: usize,
    /// The number of leaves that commands and reads have loaded.
    loads: Cell<usize>,
    /// The number of times that the last command waited for leaves.
    waits: usize,
}

fn name(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn event(id: u64) -> NewEvent {
    let id = u128::from(id).to_be_bytes();
    NewEvent { id, virtual_streams: vec![name("$et-t")], record: Bytes::copy_from_slice(&id) }
}

fn write(stream: &str, expected: ExpectedState, ids: impl IntoIterator<Item = u64>) -> StreamWrite {
    StreamWrite {
        stream: name(stream),
        expected,
        events: ids.into_iter().map(event).collect(),
        virtual_streams_if_new: vec![name("$streams")],
        metadata_for: None,
    }
}

impl StreamsMachine {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let config = StoreConfig {
            paged: tables_larger_than_memory(),
            leaf_cache_bytes: 0,
            body_cache_bytes: 0,
            folds_eagerly: true,
            ..StoreConfig::default()
        };
        let store = Store::create(disk, config, IDENTITY, 0).expect("the store can be created");
        let streams = Streams::open(&store.read());
        Self {
            store,
            streams,
            index: 0,
            reference: reference::ReferenceStreams::default(),
            subscriptions: Default::default(),
            now: 0,
            cached_leaves_max: usize::MAX,
            loads: Cell::new(0),
            waits: 0,
        }
    }

    fn timestamps(&self) -> EntryTimestamps {
        EntryTimestamps {
            index: LogIndex(self.index),
            wall_time: WallTime(self.index * 1_000_000_000),
            cluster_time: ClusterTime(self.now),
            ..EntryTimestamps::default()
        }
    }

    /// Applies a command to the model alone, for states that are too large for the reference.
    fn run(&mut self, command: &Command) -> StreamsResult {
        self.index += 1;
        let timestamps = self.timestamps();
        self.store.write().begin_command(timestamps.index);
        let (mut cursor, mut loads) = (ApplyCursor::default(), 0);
        loop {
            let step = self.streams.apply(&mut self.store.write(), command, &timestamps, &mut cursor);
            match step {
                ApplyStep::Done(result) => {
                    self.waits = loads;
                    break result;
                }
                ApplyStep::More => {}
                ApplyStep::NeedBodies(leaves) => {
                    loads += 1;
                    assert!(loads < 10_000, "the command does not terminate");
                    if loads % self.cached_leaves_max == 0 {
                        self.store.write().begin_command(timestamps.index);
                    }
                    self.loads.set(self.loads.get() + leaves.len());
                    for location in leaves {
                        self.store.load(location).expect("the leaf is readable");
                    }
                }
            }
        }
    }

    /// Applies a command to the model and to the reference, and compares their results.
    fn apply(&mut self, command: &Command) -> StreamsResult {
        assert_eq!(decode(&encode(command)).as_ref(), Ok(command));
        let (result, timestamps) = (self.run(command), self.timestamps());
        let expected = match command {
            Command::Subscription(command) => {
                StreamsResult::Subscription(
                    self.subscriptions.apply(command, &timestamps, |source| self.reference.end_of(source)),
                )
            }
            command => self.reference.apply(command, &timestamps),
        };
        assert_eq!(result, expected, "{command:?}");
        result
    }

    fn append(&mut self, writes: Vec<StreamWrite>) -> StreamsResult {
        self.apply(&Command::Append(AppendCommand { writes, checks: Vec::new() }))
    }

    /// Writes checkpoints until everything is evicted from memory.
    fn checkpoint(&mut self) {
        for _ in 0..2 {
            let meta = CheckpointMeta { applied_index: LogIndex(self.index), ..CheckpointMeta::default() };
            let frozen = self.store.write().freeze(meta).expect("no memtable is frozen");
            self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
            while self.store.fold_step().expect("the merge step succeeds") == FoldStep::More {}
        }
    }

    /// Retries a read until all the leaves that it needs are loaded.
    fn read<T>(&self, query: impl Fn(&Tables) -> Result<T, MissingLeaf>) -> T {
        loop {
            let attempt = query(&self.store.read());
            match attempt {
                Ok(value) => return value,
                Err(MissingLeaf(location)) => drop(self.store.load(location).expect("the leaf is readable")),
            }
            self.loads.set(self.loads.get() + 1);
        }
    }

    fn row(&self, name: impl AsRef<[u8]>) -> Option<StreamRow> {
        self.read(|tables| stream(tables, name.as_ref()))
    }

    /// Checks that all streams and virtual streams match the reference, in both directions.
    fn assert_matches_reference(&self) {
        let reference_streams = self.reference.streams.values();
        let removed: BTreeSet<u64> = reference_streams
            .flat_map(|stream| {
                stream.events.iter().take(stream.reclaimed_before as usize).map(|(_, position)| *position)
            })
            .collect();
        let streams = self.reference.streams.iter().map(|(name, stream)| {
            (name, stream.events.iter().map(|(_, position)| *position).collect::<Vec<_>>())
        });
        let virtual_streams =
            self.reference.virtual_streams.iter().map(|(name, positions)| (name, positions.clone()));
        // Virtual streams have no gaps, whatever is reclaimed.
        let removed_from_virtual = BTreeSet::new();
        let streams = streams.map(|(name, positions)| (name, positions, &removed));
        let virtual_streams =
            virtual_streams.map(|(name, positions)| (name, positions, &removed_from_virtual));
        for (name, positions, removed) in streams.chain(virtual_streams) {
            let row = self.row(name).expect("the stream exists");
            assert_eq!(row.count, positions.len() as u64);
            let positions_of = |from, max, backwards| -> Vec<u64> {
                let stored = self.read(|tables| read_stream(tables, &row, from, max, backwards));
                stored.iter().map(|stored| stored.position).collect()
            };
            let readable = |positions: &mut dyn Iterator<Item = &u64>| -> Vec<u64> {
                positions.filter(|position| !removed.contains(position)).copied().collect()
            };
            assert_eq!(positions_of(0, u64::MAX, false), readable(&mut positions.iter()), "{name:?}");
            let middle = row.count / 2;
            // The revisions before an imported gap have no position.
            for &position in
                positions.iter().step_by(positions.len() / 7 + 1).filter(|position| **position > 0)
            {
                for target in [position, position + 1] {
                    let found = self.read(|tables| revision_at_position(tables, &row, target));
                    assert_eq!(found, positions.partition_point(|other| *other < target) as u64, "{name:?}");
                }
            }
            assert_eq!(
                positions_of(middle, 3, false),
                readable(&mut positions.iter().skip(middle as usize).take(3))
            );
            if row.count > 0 {
                let mut back = positions.iter().take(middle as usize + 1).rev().take(3);
                assert_eq!(positions_of(middle, 3, true), readable(&mut back));
            }
        }
        let (mut stored, mut next) = (0, Some(0));
        while let Some(from) = next {
            let page = self.read(|tables| read_all(tables, from, usize::MAX, false));
            (stored, next) = (stored + page.events.len(), page.next);
        }
        assert_eq!(stored + removed.len(), self.reference.position as usize);
    }
}

#[test]
fn expected_state_is_validated_before_anything_is_written() {
    let mut machine = StreamsMachine::new();
    let rejected = |at, rejection| StreamsResult::Rejected { part: AppendPart::Write(at), rejection };
    assert_eq!(
        machine.append(vec![write("a", ExpectedState::StreamExists, [1])]),
        rejected(0, AppendRejection::WrongExpectedState(None))
    );
    let done = StreamsResult::Done { position: 3, revisions: vec![Some(2)] };
    assert_eq!(machine.append(vec![write("a", ExpectedState::NoStream, 1..=3)]), done);
    // A retry is recognized regardless of the stream's current state.
    for expected in [ExpectedState::NoStream, ExpectedState::Any, ExpectedState::StreamExists] {
        assert_eq!(machine.append(vec![write("a", expected, 1..=3)]), done);
    }
    assert_eq!(
        machine.append(vec![write("a", ExpectedState::Revision(0), [2])]),
        StreamsResult::Done { position: 2, revisions: vec![Some(1)] }
    );
    assert_eq!(
        machine.append(vec![write("a", ExpectedState::Revision(0), [2, 9])]),
        rejected(0, AppendRejection::WrongExpectedState(Some(2)))
    );
    // An append writes to all of its streams or to none.
    let two = |expected| vec![write("b", ExpectedState::NoStream, [4]), write("a", expected, [5])];
    assert_eq!(
        machine.append(two(ExpectedState::Revision(7))),
        rejected(1, AppendRejection::WrongExpectedState(Some(2)))
    );
    assert!(machine.row(b"b").is_none());
    assert_eq!(
        machine.append(two(ExpectedState::Revision(2))),
        StreamsResult::Done { position: 5, revisions: vec![Some(0), Some(3)] }
    );
    let checked = AppendCommand {
        writes: vec![write("c", ExpectedState::Any, [6])],
        checks: vec![StreamCheck { stream: name("a"), expected: ExpectedState::Revision(2) }],
    };
    assert_eq!(
        machine.apply(&Command::Append(checked)),
        StreamsResult::Rejected {
            part: AppendPart::Check(0),
            rejection: AppendRejection::WrongExpectedState(Some(3))
        }
    );
    machine.assert_matches_reference();
}

#[test]
fn soft_deleted_stream_can_continue_but_tombstoned_one_cannot() {
    let mut machine = StreamsMachine::new();
    machine.append(vec![write("a", ExpectedState::Any, 1..=2)]);
    let metadata = |id, before| StreamWrite {
        metadata_for: Some(LimitsUpdate {
            stream: name("a"),
            limits: StreamLimits { truncate_before: before, ..StreamLimits::default() },
        }),
        ..write("$$a", ExpectedState::Any, [id])
    };
    machine.append(vec![metadata(3, DELETED)]);
    assert!(machine.row(b"a").expect("the stream has a row").visible().is_empty());
    let needs_undelete = StreamsResult::Rejected {
        part: AppendPart::Write(0),
        rejection: AppendRejection::NeedsUndelete(Some(1)),
    };
    assert_eq!(machine.append(vec![write("a", ExpectedState::Any, [4])]), needs_undelete);
    let done = machine.append(vec![metadata(5, 2), write("a", ExpectedState::Revision(1), [4])]);
    assert_eq!(done, StreamsResult::Done { position: 5, revisions: vec![Some(1), Some(2)] });
    assert_eq!(machine.row(b"a").expect("the stream exists").visible(), 2..3);
    let end = Command::Tombstone { stream: name("a"), expected: ExpectedState::Any, event: event(6) };
    assert!(matches!(machine.apply(&end), StreamsResult::Done { .. }));
    let removed =
        StreamsResult::Rejected { part: AppendPart::Write(0), rejection: AppendRejection::Tombstoned };
    assert_eq!(machine.append(vec![write("a", ExpectedState::Any, [7])]), removed);
}

#[test]
fn random_appends_match_the_reference_in_memory_and_on_disk() {
    let mut machine = StreamsMachine::new();
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    for round in 0..3000 {
        let stream = format!("s-{}", draw(5));
        let expected = match draw(5) {
            0 => ExpectedState::NoStream,
            1 => ExpectedState::StreamExists,
            2 => ExpectedState::Revision(draw(40)),
            _ => ExpectedState::Any,
        };
        let first = draw(2000);
        let mut writes = vec![write(&stream, expected, first..first + draw(4))];
        if draw(4) == 0 {
            writes.push(write(&format!("s-{}", draw(5)), ExpectedState::Any, [draw(2000)]));
        }
        if round % 50 == 49 {
            let before = machine.reference.end_of(&stream).saturating_sub(draw(20));
            let limits = StreamLimits {
                truncate_before: before,
                max_count: draw(3) * 10,
                max_age_secs: draw(2) * 1000,
            };
            writes = vec![StreamWrite {
                metadata_for: Some(LimitsUpdate { stream: name(&stream), limits }),
                ..write("$$s", ExpectedState::Any, [])
            }];
        }
        machine.append(writes);
        if round % 20 == 0 {
            machine.scavenge(if round % 100 == 0 {
                ScavengeScope::All
            } else {
                ScavengeScope::Automatic { grace_secs: 30 }
            });
        }
        if round % 70 == 69 {
            machine.checkpoint();
        }
        if round % 700 == 699 {
            machine.assert_matches_reference();
        }
    }
    let stored = machine.read(|tables| read_all(tables, 1, 1, false)).events;
    let body = machine.store.load(stored[0].body).expect("the body is readable");
    let record = EventBody::decode(&body).expect("the body is well formed");
    assert_eq!(record.record[..], stored[0].row.id[..]);
}

#[test]
fn unreadable_events_are_reclaimed_permanently() {
    let mut machine = StreamsMachine::new();
    machine.append(vec![write("a", ExpectedState::Any, 1..=100), write("b", ExpectedState::Any, 201..=203)]);
    let metadata = |id, limits| StreamWrite {
        metadata_for: Some(LimitsUpdate { stream: name("a"), limits }),
        ..write("$$a", ExpectedState::Any, [id])
    };
    machine.append(vec![metadata(301, StreamLimits { max_count: 10, ..StreamLimits::default() })]);
    assert_eq!(machine.scavenge(ScavengeScope::All), 90);
    // The stream is still listed in `$streams`, although only the name remains of its first event.
    let streams = machine.row(b"$streams").expect("the stream exists");
    let first = machine.read(|tables| read_stream(tables, &streams, 0, 1, false)).remove(0);
    let body = machine.store.load(first.body).expect("the body is readable");
    let record = EventBody::decode(&body).expect("the body is well formed");
    assert_eq!((&record.stream[..], &record.record[..]), (&b"a"[..], &b""[..]));
    assert_eq!(machine.read(|tables| read_all(tables, 1, 1, false)).events[0].position, 91);
    // Reclaimed events stay unreadable, whatever the metadata is changed to.
    machine.append(vec![metadata(302, StreamLimits::default())]);
    assert_eq!(machine.row(b"a").expect("the stream exists").visible(), 90..100);
    // Duplicates are detected by ID even for reclaimed events.
    let again = machine.append(vec![write("a", ExpectedState::Any, 1..=2)]);
    assert_eq!(again, StreamsResult::Done { position: 2, revisions: vec![Some(1)] });
    machine.checkpoint();
    machine.assert_matches_reference();
}

fn source_position(at: u64) -> DeliveryPosition {
    DeliveryPosition { source: DeliverySource::Subscribed, offset: at }
}

fn subscription(name: &str) -> SubscriptionName {
    SubscriptionName { source: "a".to_owned(), name: name.to_owned() }
}

#[test]
fn event_stays_with_one_consumer_until_settled() {
    let mut machine = StreamsMachine::new();
    let mut send = |command: SubscriptionCommand| match machine.apply(&Command::Subscription(command)) {
        StreamsResult::Subscription(result) => result,
        other => panic!("{other:?}"),
    };
    let settings = SubscriptionSettings { retries_max: 1, ..SubscriptionSettings::default() };
    let create = SubscriptionCommand::Create {
        subscription: subscription("g"),
        settings,
        start: SubscriptionStart::At(0),
    };
    assert_eq!(send(create.clone()), SubscriptionResult::Done);
    assert_eq!(send(create), SubscriptionResult::Exists);
    let mut connect = || {
        let connect = SubscriptionCommand::Connect {
            subscription: subscription("g"),
            session: [1; 16],
            capacity: 2,
            description: String::new(),
        };
        match send(connect) {
            SubscriptionResult::Connected { subscription, consumer } => (subscription, consumer),
            other => panic!("{other:?}"),
        }
    };
    let ((number, first), (_, second)) = (connect(), connect());
    let dispatch = |from, next, deliveries: &[(u64, u64)]| {
        let deliveries = deliveries
            .iter()
            .map(|(at, consumer)| Delivery { position: source_position(*at), consumer: *consumer })
            .collect();
        SubscriptionCommand::Dispatch(Dispatch {
            subscription: number,
            from: [from, 0],
            next: [next, 0],
            deliveries,
        })
    };
    assert_eq!(send(dispatch(0, 3, &[(0, first), (1, second), (2, first)])), SubscriptionResult::Done);
    // These are stale: another dispatch came first, the consumer has no capacity for a third event, and an
    // in-flight event is not redelivered.
    for stale in [dispatch(0, 1, &[]), dispatch(3, 4, &[(3, first)]), dispatch(3, 3, &[(1, second)])] {
        assert_eq!(send(stale), SubscriptionResult::Stale);
    }
    let settle = |consumer, at, outcome| SubscriptionCommand::Settle {
        subscription: number,
        consumer,
        settled: vec![Settlement { position: source_position(at), outcome }],
    };
    send(settle(first, 0, DeliveryOutcome::Ack));
    send(settle(second, 1, DeliveryOutcome::Retry));
    assert_eq!(send(dispatch(3, 3, &[(1, first)])), SubscriptionResult::Done);
    // The event has exceeded its retry limit, so it is to be parked.
    send(settle(first, 1, DeliveryOutcome::Retry));
    assert_eq!(send(dispatch(3, 3, &[(1, first)])), SubscriptionResult::Stale);
    assert_eq!(send(dispatch(3, 3, &[(0, first)])), SubscriptionResult::Stale, "the event is settled");
    assert_eq!(
        send(SubscriptionCommand::Leave { consumers: vec![(number, first)] }),
        SubscriptionResult::Done
    );
    assert_eq!(
        send(dispatch(3, 3, &[(2, second)])),
        SubscriptionResult::Done,
        "other consumers receive its in-flight events"
    );
}

#[test]
fn large_consumers_and_subscriptions_span_several_rows() {
    let mut machine = StreamsMachine::new();
    let mut send = |command: SubscriptionCommand| match machine.apply(&Command::Subscription(command)) {
        StreamsResult::Subscription(result) => result,
        other => panic!("{other:?}"),
    };
    let long = SubscriptionName { source: "s".repeat(1024), name: "g".repeat(3000) };
    let settings = SubscriptionSettings { document: vec![7; 10_000], ..SubscriptionSettings::default() };
    let create = |document| SubscriptionCommand::Create {
        subscription: long.clone(),
        settings: SubscriptionSettings { document, ..settings.clone() },
        start: SubscriptionStart::At(0),
    };
    assert_eq!(send(create(vec![0; subscriptions::SUBSCRIPTION_BYTES_MAX])), SubscriptionResult::Stale);
    assert_eq!(
        (send(create(vec![7; 10_000])), send(create(Vec::new()))),
        (SubscriptionResult::Done, SubscriptionResult::Exists)
    );
    let connect = SubscriptionCommand::Connect {
        subscription: long.clone(),
        session: [1; 16],
        capacity: 4000,
        description: String::new(),
    };
    let SubscriptionResult::Connected { subscription: number, consumer } = send(connect) else {
        panic!("expected the consumer to connect")
    };
    let deliveries = (0..4000).map(|at| Delivery { position: source_position(at), consumer }).collect();
    let dispatch = Dispatch { subscription: number, from: [0, 0], next: [4000, 0], deliveries };
    assert_eq!(send(SubscriptionCommand::Dispatch(dispatch)), SubscriptionResult::Done);
    let settled = |range: std::ops::Range<u64>| SubscriptionCommand::Settle {
        subscription: number,
        consumer,
        settled: range
            .map(|at| Settlement { position: source_position(at), outcome: DeliveryOutcome::Ack })
            .collect(),
    };
    assert_eq!(send(settled(0..3999)), SubscriptionResult::Done);
    let in_flight = |machine: &StreamsMachine| {
        subscriptions::consumers(&machine.store.read(), number)[0].1.in_flight.len()
    };
    assert_eq!(in_flight(&machine), 1);
    machine.streams = Streams::open(&machine.store.read());
    assert_eq!(
        machine.apply(&Command::Subscription(SubscriptionCommand::Delete { subscription: long })),
        StreamsResult::Subscription(SubscriptionResult::Done)
    );
    let tables = machine.store.read();
    assert!(
        subscriptions::list_subscriptions(&tables).is_empty()
            && tables.len(quorate_models::streams::tables::SUBSCRIPTIONS_CONSUMERS) == 0
    );
}

#[test]
fn random_subscription_commands_match_the_reference() {
    let mut machine = StreamsMachine::new();
    let mut random = 11_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    // Only the most recently connected consumers are used. The others fall silent.
    let mut recent_consumers = vec![(1, 1)];
    for _ in 0..20_000 {
        machine.now += draw(300_000_000);
        let (number, consumer) = recent_consumers[draw(recent_consumers.len() as u64) as usize];
        let name = subscription(["g", "h"][draw(2) as usize]);
        let settings = SubscriptionSettings {
            timeout_nanos: draw(3) * 1_000_000_000,
            retries_max: 2,
            consumers_max: 5,
            ..SubscriptionSettings::default()
        };
        let next = |machine: &StreamsMachine| {
            machine.subscriptions.subscriptions.get(&number).map_or([0, 0], |subscription| subscription.next)
        };
        let command = match draw(40) {
            0 => SubscriptionCommand::Create {
                subscription: name,
                settings,
                start: SubscriptionStart::At(draw(3)),
            },
            1 if draw(4) == 0 => SubscriptionCommand::Update {
                subscription: name,
                settings,
                start: SubscriptionStart::At(draw(3)),
            },
            2 if draw(9) == 0 => SubscriptionCommand::Delete { subscription: name },
            3..6 => {
                let (session, capacity) = ([draw(3) as u8; 16], 1 + draw(4) as u32);
                SubscriptionCommand::Connect {
                    subscription: name,
                    session,
                    capacity,
                    description: String::new(),
                }
            }
            6 => SubscriptionCommand::Leave { consumers: vec![(number, consumer)] },
            7..9 => SubscriptionCommand::Renew { session: [draw(3) as u8; 16] },
            9..24 => {
                let from = next(&machine);
                let to = from[0] + draw(3);
                let deliveries = (0..draw(3))
                    .map(|_| Delivery { position: source_position(to.saturating_sub(draw(5))), consumer });
                let deliveries = deliveries.collect();
                SubscriptionCommand::Dispatch(Dispatch {
                    subscription: number,
                    from,
                    next: [to, from[1]],
                    deliveries,
                })
            }
            24..36 => {
                let outcome = match draw(4) {
                    0 => DeliveryOutcome::Retry,
                    1 => DeliveryOutcome::Park("bad".to_owned()),
                    _ => DeliveryOutcome::Ack,
                };
                let settled = vec![Settlement {
                    position: source_position(next(&machine)[0].saturating_sub(draw(6))),
                    outcome,
                }];
                SubscriptionCommand::Settle { subscription: number, consumer, settled }
            }
            36 => SubscriptionCommand::Parked {
                subscription: number,
                positions: vec![source_position(draw(20))],
            },
            _ => SubscriptionCommand::Expire { term: 0 },
        };
        if let StreamsResult::Subscription(SubscriptionResult::Connected { subscription, consumer }) =
            machine.apply(&Command::Subscription(command))
        {
            recent_consumers.push((subscription, consumer));
            recent_consumers.drain(..recent_consumers.len().saturating_sub(6));
        }
    }
    assert!(machine.subscriptions.settled > 50, "{}", machine.subscriptions.settled);
    // Check that the tables account for every unsettled event.
    let tables = machine.store.read();
    for (number, subscription) in &machine.subscriptions.subscriptions {
        let in_flight = subscriptions::consumers(&tables, *number)
            .into_iter()
            .map(|(_, consumer)| consumer.in_flight.len());
        let waiting = subscriptions::waiting(&tables, *number, usize::MAX).len();
        assert_eq!(in_flight.sum::<usize>() + waiting, subscription.events.len());
        let stored = subscriptions::get_subscription(&tables, *number).expect("the subscription exists");
        assert_eq!(stored.unsettled, subscription.events.len() as u64);
    }
}

#[test]
fn command_that_reads_more_leaves_than_are_cached_terminates() {
    let (mut machine, mut ids) = (StreamsMachine::new(), 1..);
    for index in 0..100 {
        let stream_name = format!("s{index}");
        // By the end, only the first stream's event has exceeded its maximum age.
        let limits =
            StreamLimits { max_age_secs: if index == 0 { 1 } else { 1000 }, ..StreamLimits::default() };
        let metadata = StreamWrite {
            metadata_for: Some(LimitsUpdate { stream: name(&stream_name), limits }),
            ..write(&stream_name, ExpectedState::Any, [0])
        };
        // All these events have the same ID, so the index of recent events cannot locate them.
        let again = write(
            "again",
            if index == 0 { ExpectedState::NoStream } else { ExpectedState::Revision(index - 1) },
            [0],
        );
        machine.append(vec![metadata, again, write("between", ExpectedState::Any, ids.by_ref().take(200))]);
    }
    machine.checkpoint();
    machine.cached_leaves_max = 30;
    assert_eq!(machine.scavenge(ScavengeScope::All), 1);
    let batched = vec![write("again", ExpectedState::NoStream, [0; 100])];
    let singly = (0..99).map(|after| write("again", ExpectedState::Revision(after), [0])).collect();
    for writes in [batched, singly] {
        let StreamsResult::Done { revisions, .. } = machine.append(writes) else {
            panic!("expected the events to be recognized as duplicates")
        };
        assert_eq!(revisions.last(), Some(&Some(99)));
    }
}
