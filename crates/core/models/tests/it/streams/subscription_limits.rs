//! Tests that persistent subscriptions stay within their limits, and that expiry proceeds in bounded steps.

use quorate_models::streams::subscriptions::{
    ALL_SUBSCRIPTIONS_BYTES_MAX, EXPIRY_WORK_MAX, EXPIRY_WORK_PER_DEADLINE, IN_FLIGHT_MAX, SESSION_NANOS,
    SUBSCRIPTION_BYTES_MAX, UNSETTLED_MAX,
};
use quorate_models::streams::tables::{
    SUBSCRIPTIONS_CONSUMERS, SUBSCRIPTIONS_SESSIONS, SUBSCRIPTIONS_WAITING,
};

use super::*;

const DONE: StreamsResult = StreamsResult::Subscription(SubscriptionResult::Done);

fn create(name: &str, document_bytes: usize) -> Command {
    Command::Subscription(SubscriptionCommand::Create {
        subscription: subscription(name),
        settings: SubscriptionSettings {
            document: vec![0; document_bytes],
            ..SubscriptionSettings::default()
        },
        start: SubscriptionStart::At(0),
    })
}

fn delete(name: &str) -> Command {
    Command::Subscription(SubscriptionCommand::Delete { subscription: subscription(name) })
}

fn connect(name: &str) -> Command {
    Command::Subscription(SubscriptionCommand::Connect {
        subscription: subscription(name),
        session: [1; 16],
        capacity: IN_FLIGHT_MAX,
        description: String::new(),
    })
}

#[test]
fn subscriptions_are_limited_by_their_total_size() {
    let mut machine = StreamsMachine::new();
    // The source and the name take four bytes.
    let large = |number: u64| create(&format!("{number:03}"), SUBSCRIPTION_BYTES_MAX - 4);
    for number in 0..ALL_SUBSCRIPTIONS_BYTES_MAX / SUBSCRIPTION_BYTES_MAX as u64 {
        assert_eq!(machine.run(&large(number)), DONE);
    }
    assert_eq!(machine.run(&create("g", 0)), StreamsResult::Subscription(SubscriptionResult::TooMany));
    assert_eq!((machine.run(&delete("000")), machine.run(&large(999))), (DONE, DONE));
}

#[test]
fn unsettled_events_are_limited_even_if_consumers_abandon_them() {
    let mut machine = StreamsMachine::new();
    machine.run(&create("g", 0));
    let mut take_and_leave = |offsets: std::ops::Range<u64>, next: u64| {
        let StreamsResult::Subscription(SubscriptionResult::Connected { subscription, consumer }) =
            machine.run(&connect("g"))
        else {
            panic!("expected the consumer to connect")
        };
        let (from, next) = ([next, 0], [next.max(offsets.end), 0]);
        let deliveries = offsets.map(|at| Delivery { position: source_position(at), consumer }).collect();
        let dispatch = SubscriptionCommand::Dispatch(Dispatch { subscription, from, next, deliveries });
        let result = machine.run(&Command::Subscription(dispatch));
        machine.run(&Command::Subscription(SubscriptionCommand::Leave {
            consumers: vec![(subscription, consumer)],
        }));
        result
    };
    for first in (0..UNSETTLED_MAX).step_by(IN_FLIGHT_MAX as usize) {
        assert_eq!(take_and_leave(first..first + u64::from(IN_FLIGHT_MAX), first), DONE);
    }
    assert_eq!(
        take_and_leave(UNSETTLED_MAX..UNSETTLED_MAX + 1, UNSETTLED_MAX),
        StreamsResult::Subscription(SubscriptionResult::Stale)
    );
    assert_eq!(take_and_leave(0..10, UNSETTLED_MAX), DONE, "events are still redelivered");
    machine.run(&delete("g"));
    assert_eq!(machine.store.read().len(SUBSCRIPTIONS_WAITING), 0);
}

#[test]
fn expired_session_loses_its_consumers_over_several_commands() {
    let mut machine = StreamsMachine::new();
    let per_command = (EXPIRY_WORK_MAX / EXPIRY_WORK_PER_DEADLINE) as u64;
    machine.apply(&create("g", 0));
    for _ in 0..2 * per_command + 1 {
        machine.apply(&connect("g"));
    }
    machine.now = SESSION_NANOS;
    for expected in [(per_command + 1, 1), (1, 1), (0, 0)] {
        machine.streams = Streams::open(&machine.store.read());
        machine.apply(&Command::Subscription(SubscriptionCommand::Expire { term: 0 }));
        let tables = machine.store.read();
        assert_eq!((tables.len(SUBSCRIPTIONS_CONSUMERS), tables.len(SUBSCRIPTIONS_SESSIONS)), expected);
    }
}
