//! Streams of events: what is expected of them, what is found again, and that a table larger than memory gives back what it got.

mod group_reference;
mod importing;
mod reference;
mod uploading;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, Term, WallTime};
use quorate_models::streams::groups::{
    self, Begin, Deal, Given, GroupCommand, GroupName, GroupReply, Lane, Outcome, Place as Slot, Rules,
    Settled,
};
use quorate_models::streams::{
    Append, Check, Command, DELETED, Event, Expected, Limits, LimitsUpdate, Place, Record, Refusal, Reply,
    Streams, Write, all, decode, encode, of_stream, stream,
};
use quorate_models::{Cursor, Model as _, Stamps, Step, tables_larger_than_memory};
use quorate_store::{CheckpointMeta, Cold, FoldStep, Store, StoreConfig, Tables, Unpaced};

const IDENTITY: quorate_store::MemberIdentity =
    quorate_store::MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };

struct Machine {
    store: Store,
    streams: Streams,
    index: u64,
    reference: reference::Streams,
    groups: group_reference::Groups,
    now: u64,
    /// After so many leaves the store lets go of those that it holds for a command.
    held_max: usize,
}

fn name(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn event(id: u64) -> Event {
    let id = u128::from(id).to_be_bytes();
    Event { id, lists: vec![name("$et-t")], record: Bytes::copy_from_slice(&id) }
}

fn write(stream: &str, expected: Expected, ids: impl IntoIterator<Item = u64>) -> Write {
    Write {
        stream: name(stream),
        expected,
        events: ids.into_iter().map(event).collect(),
        lists_when_new: vec![name("$streams")],
        governs: None,
    }
}

impl Machine {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let config = StoreConfig {
            paged: tables_larger_than_memory(),
            leaf_cache_bytes: 0,
            body_cache_bytes: 0,
            ..StoreConfig::default()
        };
        let store = Store::create(disk, config, IDENTITY, 0).expect("a store");
        let streams = Streams::open(&store.read());
        Self {
            store,
            streams,
            index: 0,
            reference: reference::Streams::default(),
            groups: Default::default(),
            now: 0,
            held_max: usize::MAX,
        }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        assert_eq!(decode(&encode(command)).as_ref(), Ok(command));
        self.index += 1;
        let stamps = Stamps {
            index: LogIndex(self.index),
            wall_time: WallTime(self.index * 1_000_000_000),
            cluster_time: ClusterTime(self.now),
            ..Stamps::default()
        };
        self.store.write().begin(stamps.index);
        let (mut cursor, mut loads) = (Cursor::default(), 0);
        let reply = loop {
            let step = self.streams.apply(&mut self.store.write(), command, &stamps, &mut cursor);
            match step {
                Step::Done(reply) => break reply,
                Step::More => {}
                Step::Need(leaves) => {
                    loads += 1;
                    assert!(loads < 10_000, "it does not come to its end");
                    if loads % self.held_max == 0 {
                        self.store.write().begin(stamps.index);
                    }
                    for at in leaves {
                        self.store.load(at).expect("a leaf");
                    }
                }
            }
        };
        let expected = match command {
            Command::Group(command) => {
                Reply::Group(self.groups.apply(command, &stamps, |source| self.reference.end_of(source)))
            }
            command => self.reference.apply(command, &stamps),
        };
        assert_eq!(reply, expected, "{command:?}");
        reply
    }

    fn append(&mut self, writes: Vec<Write>) -> Reply {
        self.apply(&Command::Append(Append { writes, checks: Vec::new() }))
    }

    /// Everything leaves memory.
    fn checkpoint(&mut self) {
        for _ in 0..2 {
            let meta = CheckpointMeta { applied_index: LogIndex(self.index), ..CheckpointMeta::default() };
            let frozen = self.store.write().freeze(meta).expect("no front is frozen");
            self.store.checkpoint(&frozen, &mut Unpaced).expect("a checkpoint");
            while self.store.fold_step().expect("a step") == FoldStep::More {}
        }
    }

    /// Asks until all leaves are there.
    fn read<T>(&self, ask: impl Fn(&Tables) -> Result<T, Cold>) -> T {
        loop {
            let asked = ask(&self.store.read());
            match asked {
                Ok(answer) => return answer,
                Err(Cold(at)) => drop(self.store.load(at).expect("a leaf")),
            }
        }
    }

    /// All streams and lists, from both ends, are what the reference has.
    fn agrees(&self) {
        let of_streams = self.reference.streams.values();
        let gone: BTreeSet<u64> = of_streams
            .flat_map(|stream| {
                stream.events.iter().take(stream.freed as usize).map(|(_, position)| *position)
            })
            .collect();
        let streams = self.reference.streams.iter().map(|(name, stream)| {
            (name, stream.events.iter().map(|(_, position)| *position).collect::<Vec<_>>())
        });
        let lists = self.reference.lists.iter().map(|(name, positions)| (name, positions.clone()));
        // Lists keep the name of each stream.
        let firsts: BTreeSet<u64> = self
            .reference
            .streams
            .values()
            .filter_map(|stream| stream.events.first())
            .map(|(_, position)| *position)
            .collect();
        let of_lists: BTreeSet<u64> = gone.difference(&firsts).copied().collect();
        let streams = streams.map(|(name, positions)| (name, positions, &gone));
        let lists = lists.map(|(name, positions)| (name, positions, &of_lists));
        for (name, positions, gone) in streams.chain(lists) {
            let row = stream(&self.store.read(), name).expect("it is there");
            assert_eq!(row.count, positions.len() as u64);
            let positions_of = |from, max, backwards| -> Vec<u64> {
                let found = self.read(|tables| of_stream(tables, &row, from, max, backwards));
                found.iter().map(|found| found.position).collect()
            };
            let there = |positions: &mut dyn Iterator<Item = &u64>| -> Vec<u64> {
                positions.filter(|position| !gone.contains(position)).copied().collect()
            };
            assert_eq!(positions_of(0, u64::MAX, false), there(&mut positions.iter()), "{name:?}");
            let middle = row.count / 2;
            assert_eq!(
                positions_of(middle, 3, false),
                there(&mut positions.iter().skip(middle as usize).take(3))
            );
            if row.count > 0 {
                let mut back = positions.iter().take(middle as usize + 1).rev().take(3);
                assert_eq!(positions_of(middle, 3, true), there(&mut back));
            }
        }
        let (mut found, mut next) = (0, Some(0));
        while let Some(from) = next {
            let page = self.read(|tables| all(tables, from, usize::MAX, false));
            (found, next) = (found + page.events.len(), page.next);
        }
        assert_eq!(found + gone.len(), self.reference.position as usize);
    }
}

#[test]
fn what_a_stream_is_taken_to_be_is_judged_before_anything_is_written() {
    let mut machine = Machine::new();
    let refused = |at, refusal| Reply::Refused { place: Place::Write(at), refusal };
    assert_eq!(
        machine.append(vec![write("a", Expected::StreamExists, [1])]),
        refused(0, Refusal::Unexpected(None))
    );
    let done = Reply::Done { position: 3, revisions: vec![Some(2)] };
    assert_eq!(machine.append(vec![write("a", Expected::NoStream, 1..=3)]), done);
    // It is said again, whatever is known of the stream now.
    for expected in [Expected::NoStream, Expected::Any, Expected::StreamExists] {
        assert_eq!(machine.append(vec![write("a", expected, 1..=3)]), done);
    }
    assert_eq!(
        machine.append(vec![write("a", Expected::Revision(0), [2])]),
        Reply::Done { position: 2, revisions: vec![Some(1)] }
    );
    assert_eq!(
        machine.append(vec![write("a", Expected::Revision(0), [2, 9])]),
        refused(0, Refusal::Unexpected(Some(2)))
    );
    // All streams or none.
    let two = |expected| vec![write("b", Expected::NoStream, [4]), write("a", expected, [5])];
    assert_eq!(machine.append(two(Expected::Revision(7))), refused(1, Refusal::Unexpected(Some(2))));
    assert!(stream(&machine.store.read(), b"b").is_none());
    assert_eq!(
        machine.append(two(Expected::Revision(2))),
        Reply::Done { position: 5, revisions: vec![Some(0), Some(3)] }
    );
    let checked = Append {
        writes: vec![write("c", Expected::Any, [6])],
        checks: vec![Check { stream: name("a"), expected: Expected::Revision(2) }],
    };
    assert_eq!(
        machine.apply(&Command::Append(checked)),
        Reply::Refused { place: Place::Check(0), refusal: Refusal::Unexpected(Some(3)) }
    );
    machine.agrees();
}

#[test]
fn a_deleted_stream_goes_on_where_it_was_and_a_tombstoned_one_never() {
    let mut machine = Machine::new();
    machine.append(vec![write("a", Expected::Any, 1..=2)]);
    let govern = |id, before| Write {
        governs: Some(LimitsUpdate { stream: name("a"), limits: Limits { before, ..Limits::default() } }),
        ..write("$$a", Expected::Any, [id])
    };
    machine.append(vec![govern(3, DELETED)]);
    assert!(stream(&machine.store.read(), b"a").expect("it is known").visible().is_empty());
    let buried = Reply::Refused { place: Place::Write(0), refusal: Refusal::Buried(Some(1)) };
    assert_eq!(machine.append(vec![write("a", Expected::Any, [4])]), buried);
    let done = machine.append(vec![govern(5, 2), write("a", Expected::Revision(1), [4])]);
    assert_eq!(done, Reply::Done { position: 5, revisions: vec![Some(1), Some(2)] });
    assert_eq!(stream(&machine.store.read(), b"a").expect("it is there").visible(), 2..3);
    let end = Command::Tombstone { stream: name("a"), expected: Expected::Any, event: event(6) };
    assert!(matches!(machine.apply(&end), Reply::Done { .. }));
    let gone = Reply::Refused { place: Place::Write(0), refusal: Refusal::Tombstoned };
    assert_eq!(machine.append(vec![write("a", Expected::Any, [7])]), gone);
}

#[test]
fn events_are_what_they_were_however_they_came_and_wherever_they_lie() {
    let mut machine = Machine::new();
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    for round in 0..3000 {
        let stream = format!("s-{}", draw(5));
        let expected = match draw(5) {
            0 => Expected::NoStream,
            1 => Expected::StreamExists,
            2 => Expected::Revision(draw(40)),
            _ => Expected::Any,
        };
        let first = draw(2000);
        let mut writes = vec![write(&stream, expected, first..first + draw(4))];
        if draw(4) == 0 {
            writes.push(write(&format!("s-{}", draw(5)), Expected::Any, [draw(2000)]));
        }
        if round % 50 == 49 {
            let before = machine.reference.end_of(&stream).saturating_sub(draw(20));
            let limits = Limits { before, max_count: draw(3) * 10, max_age_secs: draw(2) * 1000 };
            writes = vec![Write {
                governs: Some(LimitsUpdate { stream: name(&stream), limits }),
                ..write("$$s", Expected::Any, [])
            }];
        }
        machine.append(writes);
        if round % 20 == 0 {
            machine.apply(&Command::Reclaim { term: Term(0), from: name("") });
        }
        if round % 700 == 699 {
            machine.checkpoint();
            machine.agrees();
        }
    }
    let found = machine.read(|tables| all(tables, 1, 1, false)).events;
    let body = machine.store.load(found[0].body).expect("what it says");
    let record = Record::read(&body).expect("an event");
    assert_eq!(record.record[..], found[0].row.id[..]);
}

#[test]
fn what_nobody_can_read_any_more_gives_its_space_back_and_stays_away() {
    let mut machine = Machine::new();
    machine.append(vec![write("a", Expected::Any, 1..=100), write("b", Expected::Any, 201..=203)]);
    let govern = |id, limits| Write {
        governs: Some(LimitsUpdate { stream: name("a"), limits }),
        ..write("$$a", Expected::Any, [id])
    };
    machine.append(vec![govern(301, Limits { max_count: 10, ..Limits::default() })]);
    let mut from = Some(name(""));
    let mut given_up = 0;
    while let Some(next) = from {
        match machine.apply(&Command::Reclaim { term: Term(0), from: next }) {
            Reply::Reclaimed { next, events, .. } => (from, given_up) = (next, given_up + events),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(given_up, 90);
    // Who lists the streams finds it, though nothing is left of its first event but the name.
    let streams = stream(&machine.store.read(), b"$streams").expect("it is there");
    let first = machine.read(|tables| of_stream(tables, &streams, 0, 1, false)).remove(0);
    let body = machine.store.load(first.body).expect("a name");
    let record = Record::read(&body).expect("an event");
    assert_eq!((&record.stream[..], &record.record[..]), (&b"a"[..], &b""[..]));
    assert_eq!(machine.read(|tables| all(tables, 1, 1, false)).events[0].position, 91);
    // Nothing of it comes back, whatever is said of the stream.
    machine.append(vec![govern(302, Limits::default())]);
    assert_eq!(stream(&machine.store.read(), b"a").expect("it is there").visible(), 90..100);
    // Events are found again by their ids, whether they are there or not.
    let again = machine.append(vec![write("a", Expected::Any, 1..=2)]);
    assert_eq!(again, Reply::Done { position: 2, revisions: vec![Some(1)] });
    machine.checkpoint();
    machine.agrees();
}

fn place(at: u64) -> Slot {
    Slot { lane: Lane::Source, at }
}

fn group(name: &str) -> GroupName {
    GroupName { source: "a".to_owned(), name: name.to_owned() }
}

#[test]
fn an_event_of_a_group_is_with_one_consumer_until_it_is_settled() {
    let mut machine = Machine::new();
    let mut ask = |command: GroupCommand| match machine.apply(&Command::Group(command)) {
        Reply::Group(reply) => reply,
        other => panic!("{other:?}"),
    };
    let rules = Rules { tries_max: 1, ..Rules::default() };
    let create = GroupCommand::Create { group: group("g"), rules, begin: Begin::At(0) };
    assert_eq!(ask(create.clone()), GroupReply::Done);
    assert_eq!(ask(create), GroupReply::Exists);
    let mut connect = || {
        let connect =
            GroupCommand::Connect { group: group("g"), session: [1; 16], room: 2, about: String::new() };
        match ask(connect) {
            GroupReply::Connected { group, consumer } => (group, consumer),
            other => panic!("{other:?}"),
        }
    };
    let ((number, first), (_, second)) = (connect(), connect());
    let deal = |from, next, given: &[(u64, u64)]| {
        let given =
            given.iter().map(|(at, consumer)| Given { place: place(*at), consumer: *consumer }).collect();
        GroupCommand::Deal(Deal { group: number, from: [from, 0], next: [next, 0], given })
    };
    assert_eq!(ask(deal(0, 3, &[(0, first), (1, second), (2, first)])), GroupReply::Done);
    // Another one was quicker; nobody has room for a third one; what is held is not given again.
    for stale in [deal(0, 1, &[]), deal(3, 4, &[(3, first)]), deal(3, 3, &[(1, second)])] {
        assert_eq!(ask(stale), GroupReply::Stale);
    }
    let settle = |consumer, at, outcome| GroupCommand::Settle {
        group: number,
        consumer,
        settled: vec![Settled { place: place(at), outcome }],
    };
    ask(settle(first, 0, Outcome::Done));
    ask(settle(second, 1, Outcome::Again));
    assert_eq!(ask(deal(3, 3, &[(1, first)])), GroupReply::Done);
    // Tried once more than it may be: it is to be parked.
    ask(settle(first, 1, Outcome::Again));
    assert_eq!(ask(deal(3, 3, &[(1, first)])), GroupReply::Stale);
    assert_eq!(ask(deal(3, 3, &[(0, first)])), GroupReply::Stale, "it is settled");
    assert_eq!(ask(GroupCommand::Leave { consumers: vec![(number, first)] }), GroupReply::Done);
    assert_eq!(ask(deal(3, 3, &[(2, second)])), GroupReply::Done, "others get what it held");
}

#[test]
fn a_consumer_may_hold_thousands_and_a_group_have_a_long_name() {
    let mut machine = Machine::new();
    let mut ask = |command: GroupCommand| match machine.apply(&Command::Group(command)) {
        Reply::Group(reply) => reply,
        other => panic!("{other:?}"),
    };
    let long = GroupName { source: "s".repeat(1024), name: "g".repeat(3000) };
    let rules = Rules { document: vec![7; 10_000], ..Rules::default() };
    let create = |document| GroupCommand::Create {
        group: long.clone(),
        rules: Rules { document, ..rules.clone() },
        begin: Begin::At(0),
    };
    assert_eq!(ask(create(vec![0; groups::GROUP_BYTES_MAX])), GroupReply::Stale);
    assert_eq!(
        (ask(create(vec![7; 10_000])), ask(create(Vec::new()))),
        (GroupReply::Done, GroupReply::Exists)
    );
    let connect =
        GroupCommand::Connect { group: long.clone(), session: [1; 16], room: 4000, about: String::new() };
    let GroupReply::Connected { group: number, consumer } = ask(connect) else { panic!("it is there") };
    let given = (0..4000).map(|at| Given { place: place(at), consumer }).collect();
    let deal = Deal { group: number, from: [0, 0], next: [4000, 0], given };
    assert_eq!(ask(GroupCommand::Deal(deal)), GroupReply::Done);
    let settled = |range: std::ops::Range<u64>| GroupCommand::Settle {
        group: number,
        consumer,
        settled: range.map(|at| Settled { place: place(at), outcome: Outcome::Done }).collect(),
    };
    assert_eq!(ask(settled(0..3999)), GroupReply::Done);
    let held = |machine: &Machine| groups::consumers(&machine.store.read(), number)[0].1.held.len();
    assert_eq!(held(&machine), 1);
    machine.streams = Streams::open(&machine.store.read());
    assert_eq!(
        machine.apply(&Command::Group(GroupCommand::Delete { group: long })),
        Reply::Group(GroupReply::Done)
    );
    let tables = machine.store.read();
    assert!(
        groups::groups(&tables).is_empty()
            && tables.len(quorate_models::streams::tables::GROUPS_CONSUMERS) == 0
    );
}

#[test]
fn groups_are_what_they_should_be_whatever_is_asked() {
    let mut machine = Machine::new();
    let mut random = 11_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    // Those that came last; of others there is nothing to be heard any more.
    let mut known = vec![(1, 1)];
    for _ in 0..20_000 {
        machine.now += draw(300_000_000);
        let (number, consumer) = known[draw(known.len() as u64) as usize];
        let name = group(["g", "h"][draw(2) as usize]);
        let rules = Rules {
            timeout_nanos: draw(3) * 1_000_000_000,
            tries_max: 2,
            consumers_max: 5,
            ..Rules::default()
        };
        let next = |machine: &Machine| machine.groups.groups.get(&number).map_or([0, 0], |group| group.next);
        let command = match draw(40) {
            0 => GroupCommand::Create { group: name, rules, begin: Begin::At(draw(3)) },
            1 if draw(4) == 0 => GroupCommand::Update { group: name, rules, begin: Begin::At(draw(3)) },
            2 if draw(9) == 0 => GroupCommand::Delete { group: name },
            3..6 => {
                let (session, room) = ([draw(3) as u8; 16], 1 + draw(4) as u32);
                GroupCommand::Connect { group: name, session, room, about: String::new() }
            }
            6 => GroupCommand::Leave { consumers: vec![(number, consumer)] },
            7..9 => GroupCommand::Renew { session: [draw(3) as u8; 16] },
            9..24 => {
                let from = next(&machine);
                let to = from[0] + draw(3);
                let given =
                    (0..draw(3)).map(|_| Given { place: place(to.saturating_sub(draw(5))), consumer });
                let given = given.collect();
                GroupCommand::Deal(Deal { group: number, from, next: [to, from[1]], given })
            }
            24..36 => {
                let outcome = match draw(4) {
                    0 => Outcome::Again,
                    1 => Outcome::Park("bad".to_owned()),
                    _ => Outcome::Done,
                };
                let settled =
                    vec![Settled { place: place(next(&machine)[0].saturating_sub(draw(6))), outcome }];
                GroupCommand::Settle { group: number, consumer, settled }
            }
            36 => GroupCommand::Parked { group: number, places: vec![place(draw(20))] },
            _ => GroupCommand::Expire { term: 0 },
        };
        if let Reply::Group(GroupReply::Connected { group, consumer }) =
            machine.apply(&Command::Group(command))
        {
            known.push((group, consumer));
            known.drain(..known.len().saturating_sub(6));
        }
    }
    assert!(machine.groups.settled > 50, "{}", machine.groups.settled);
    // What the tables say of each event, however it is found.
    let tables = machine.store.read();
    for (number, group) in &machine.groups.groups {
        let held = groups::consumers(&tables, *number).into_iter().map(|(_, consumer)| consumer.held.len());
        let waiting = groups::waiting(&tables, *number, usize::MAX).len();
        assert_eq!(held.sum::<usize>() + waiting, group.events.len());
    }
}

#[test]
fn a_command_that_looks_at_more_leaves_than_are_held_for_it_comes_to_its_end() {
    let (mut machine, mut ids) = (Machine::new(), 1..);
    for one in 0..100 {
        let own = format!("s{one}");
        // The first stream's event is too old in the end; no other is.
        let limits = Limits { max_age_secs: if one == 0 { 1 } else { 1000 }, ..Limits::default() };
        let governing = Write {
            governs: Some(LimitsUpdate { stream: name(&own), limits }),
            ..write(&own, Expected::Any, [0])
        };
        // With one id for all, what is recent tells nothing of them.
        let again =
            write("again", if one == 0 { Expected::NoStream } else { Expected::Revision(one - 1) }, [0]);
        machine.append(vec![governing, again, write("between", Expected::Any, ids.by_ref().take(200))]);
    }
    machine.checkpoint();
    machine.held_max = 30;
    let reclaimed = machine.apply(&Command::Reclaim { term: Term(0), from: Bytes::new() });
    assert_eq!(reclaimed, Reply::Reclaimed { next: None, events: 1, expires: true });
    let at_once = vec![write("again", Expected::NoStream, [0; 100])];
    let singly = (0..99).map(|after| write("again", Expected::Revision(after), [0])).collect();
    for writes in [at_once, singly] {
        let Reply::Done { revisions, .. } = machine.append(writes) else { panic!("they are there") };
        assert_eq!(revisions.last(), Some(&Some(99)));
    }
}
