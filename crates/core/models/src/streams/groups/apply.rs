//! How a command about groups is carried out.

use quorate_store::Tables;

use super::command::{
    Begin, Deal, GroupCommand, GroupName, GroupReply, Lane, Outcome, Place, Rules, Session, Settled,
};
use super::due::{Due, Owner};
use super::query::{consumer as consumer_of, consumers, find, group, waiting};
use super::rows::{
    self, Consumer, GROUP_BYTES_MAX, Group, Held, Waiting, consumer_key, get, put, read_key, remove,
    waiting_key,
};
use super::{ROOM_MAX, SESSION_NANOS};
use crate::Stamps;
use crate::mutants::planted;
use crate::streams::append::{meta, put_meta};
use crate::streams::query::{last_position, stream};
use crate::streams::tables::{GROUPS, GROUPS_CONSUMERS, GROUPS_SESSIONS, GROUPS_WAITING};

/// What all events together are called.
const ALL: &str = "$all";
/// Of what is told of a consumer.
const ABOUT_CHARS_MAX: usize = 200;
/// What runs out in one command.
const EXPIRED_MAX: usize = 256;

fn is_short(name: &GroupName, rules: &Rules) -> bool {
    name.source.len() + name.name.len() + rules.document.len() <= GROUP_BYTES_MAX
}

/// One command on its way.
pub struct Turn<'a> {
    pub tables: &'a mut Tables,
    pub due: &'a mut Due,
    pub stamps: &'a Stamps,
}

impl Turn<'_> {
    pub fn apply(&mut self, command: &GroupCommand) -> GroupReply {
        match command {
            GroupCommand::Create { group, rules, begin } => self.create(group, rules, *begin),
            GroupCommand::Update { group, rules, begin } => self.update(group, rules, *begin),
            GroupCommand::Delete { group } => self.delete(group),
            GroupCommand::Connect { group, session, room, about } => {
                self.connect(group, *session, *room, about)
            }
            GroupCommand::Leave { consumers } => {
                consumers.iter().for_each(|(group, consumer)| self.leave(*group, *consumer));
                GroupReply::Done
            }
            GroupCommand::Renew { session } => match self.renew(session, false) {
                true => GroupReply::Done,
                false => GroupReply::Missing,
            },
            GroupCommand::Deal(deal) => self.deal(deal),
            GroupCommand::Settle { group, consumer, settled } => self.settle(*group, *consumer, settled),
            GroupCommand::Parked { group, places } => self.parked(*group, places),
            GroupCommand::Replay { group, until } => self.replay(group, *until),
            GroupCommand::Expire { term } if *term == self.stamps.term.0 => self.expire(),
            GroupCommand::Expire { .. } => GroupReply::Stale,
        }
    }

    /// Whatever the group has, the first one that it was never given.
    fn first_of(&self, name: &GroupName, begin: Begin) -> u64 {
        match begin {
            Begin::At(at) => at,
            Begin::End if name.source == ALL => last_position(self.tables) + 1,
            Begin::End => stream(self.tables, name.source.as_bytes()).map_or(0, |row| row.count),
        }
    }

    fn put_group(&mut self, number: u64, group: &Group) {
        put(self.tables, GROUPS, &number.to_be_bytes(), group);
    }

    fn new_number(&mut self) -> u64 {
        let mut meta = meta(self.tables);
        meta.party += 1;
        put_meta(self.tables, &meta);
        meta.party
    }

    fn create(&mut self, name: &GroupName, rules: &Rules, begin: Begin) -> GroupReply {
        if !is_short(name, rules) {
            return GroupReply::Stale;
        }
        if find(self.tables, name).is_some() {
            return GroupReply::Exists;
        }
        let next = [self.first_of(name, begin), 0];
        let group = Group { name: name.clone(), rules: rules.clone(), begin, next, replayed: 0, settled: 0 };
        let number = self.new_number();
        self.put_group(number, &group);
        GroupReply::Done
    }

    fn update(&mut self, name: &GroupName, rules: &Rules, begin: Begin) -> GroupReply {
        let Some((number, mut group)) = find(self.tables, name) else { return GroupReply::Missing };
        if !is_short(name, rules) {
            return GroupReply::Stale;
        }
        self.let_all_go(number);
        group.rules = rules.clone();
        if group.begin != begin {
            group.begin = begin;
            group.next[0] = self.first_of(name, begin);
            self.forget_waiting(number, |place| place.lane == Lane::Source);
        }
        self.put_group(number, &group);
        GroupReply::Done
    }

    fn delete(&mut self, name: &GroupName) -> GroupReply {
        let Some((number, _)) = find(self.tables, name) else { return GroupReply::Missing };
        self.let_all_go(number);
        self.forget_waiting(number, |_| true);
        remove(self.tables, GROUPS, &number.to_be_bytes());
        GroupReply::Done
    }

    fn forget_waiting(&mut self, group: u64, which: impl Fn(Place) -> bool) {
        for (place, _) in waiting(self.tables, group, usize::MAX) {
            if which(place) {
                remove(self.tables, GROUPS_WAITING, &waiting_key(group, place));
            }
        }
    }

    fn let_all_go(&mut self, group: u64) {
        for (consumer, _) in consumers(self.tables, group) {
            self.leave(group, consumer);
        }
    }

    fn connect(&mut self, name: &GroupName, session: Session, room: u32, about: &str) -> GroupReply {
        let Some((number, group)) = find(self.tables, name) else { return GroupReply::Missing };
        let consumers_max = group.rules.consumers_max as usize;
        if consumers_max > 0 && consumers(self.tables, number).len() >= consumers_max {
            return GroupReply::Full;
        }
        self.renew(&session, true);
        let consumer = Consumer {
            session,
            room: room.clamp(1, ROOM_MAX),
            about: about.chars().take(ABOUT_CHARS_MAX).collect(),
            held: Vec::new(),
            settled: 0,
        };
        let own = self.new_number();
        put(self.tables, GROUPS_CONSUMERS, &consumer_key(number, own), &consumer);
        GroupReply::Connected { group: number, consumer: own }
    }

    /// True: the session is there, now.
    fn renew(&mut self, session: &Session, begins: bool) -> bool {
        let before: Option<u64> = get(self.tables, GROUPS_SESSIONS, session);
        if before.is_none() && !begins {
            return false;
        }
        let until = self.stamps.cluster_time.0 + SESSION_NANOS;
        put(self.tables, GROUPS_SESSIONS, session, &until);
        self.due.moved(Owner::Session(*session), before, Some(until));
        true
    }

    fn put_consumer(&mut self, (group, number): (u64, u64), before: Option<u64>, consumer: &Consumer) {
        put(self.tables, GROUPS_CONSUMERS, &consumer_key(group, number), consumer);
        self.due.moved(Owner::Consumer(group, number), before, consumer.due());
    }

    /// What it held waits for others.
    fn leave(&mut self, group: u64, number: u64) {
        let Some(consumer) = consumer_of(self.tables, group, number) else { return };
        for held in &consumer.held {
            let waiting = Waiting { tries: held.tries, parks: None, since: self.stamps.index.0 };
            put(self.tables, GROUPS_WAITING, &waiting_key(group, held.place), &waiting);
        }
        self.due.moved(Owner::Consumer(group, number), consumer.due(), None);
        remove(self.tables, GROUPS_CONSUMERS, &consumer_key(group, number));
    }

    fn deal(&mut self, deal: &Deal) -> GroupReply {
        let number = deal.group;
        let Some(mut group) = group(self.tables, number) else { return GroupReply::Missing };
        let goes_on = deal.from.iter().zip(&deal.next).all(|(from, next)| from <= next);
        if group.next != deal.from || !goes_on {
            return GroupReply::Stale;
        }
        // Judged whole before anything changes.
        let mut given: Vec<(u64, Consumer, Option<u64>)> = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        let until = match group.rules.timeout_nanos {
            0 => 0,
            timeout => self.stamps.cluster_time.0.saturating_add(timeout),
        };
        let mut again = Vec::new();
        for one in &deal.given {
            let place = one.place;
            let lane = place.lane as usize;
            let is_new = (deal.from[lane]..deal.next[lane]).contains(&place.at);
            let key = waiting_key(number, place);
            let waited: Option<Waiting> = if is_new { None } else { get(self.tables, GROUPS_WAITING, &key) };
            let is_there = is_new || waited.as_ref().is_some_and(|waited| waited.parks.is_none());
            if !is_there || !seen.insert(place) {
                return GroupReply::Stale;
            }
            let at = match given.iter().position(|(consumer, ..)| *consumer == one.consumer) {
                Some(at) => at,
                None => {
                    let Some(consumer) = consumer_of(self.tables, number, one.consumer) else {
                        return GroupReply::Stale;
                    };
                    let before = consumer.due();
                    given.push((one.consumer, consumer, before));
                    given.len() - 1
                }
            };
            let consumer = &mut given[at].1;
            if !consumer.has_room() {
                return GroupReply::Stale;
            }
            consumer.held.push(Held { place, tries: waited.map_or(0, |waited| waited.tries), until });
            again.extend((!is_new).then_some(key));
        }
        for key in again {
            remove(self.tables, GROUPS_WAITING, &key);
        }
        for (consumer, row, before) in given {
            self.put_consumer((number, consumer), before, &row);
        }
        group.next = deal.next;
        self.put_group(number, &group);
        GroupReply::Done
    }

    /// An event that was not done with is given again, or parked.
    fn wait(&mut self, group: u64, rules: &Rules, held: Held, parks: Option<String>) {
        let tries = held.tries.saturating_add(1);
        let parks = parks.or_else(|| (tries > rules.tries_max).then(|| "given too often".to_owned()));
        let waiting = Waiting { tries, parks, since: self.stamps.index.0 };
        put(self.tables, GROUPS_WAITING, &waiting_key(group, held.place), &waiting);
    }

    fn settle(&mut self, number: u64, consumer: u64, settled: &[Settled]) -> GroupReply {
        let Some(mut group) = group(self.tables, number) else { return GroupReply::Missing };
        let mut row = consumer_of(self.tables, number, consumer);
        let before = row.as_ref().and_then(Consumer::due);
        for Settled { place, outcome } in settled {
            let own = row.as_mut().and_then(|row| {
                let at = row.held.iter().position(|held| held.place == *place)?;
                Some(row.held.remove(at))
            });
            let Some(held) = own else {
                // Its time was over, and nobody has it again: it is done with all the same.
                let key = waiting_key(number, *place);
                if *outcome == Outcome::Done && remove(self.tables, GROUPS_WAITING, &key) {
                    group.settled += 1;
                }
                continue;
            };
            match outcome {
                Outcome::Done => {
                    group.settled += 1;
                    if let Some(row) = &mut row {
                        row.settled += 1;
                    }
                    if planted!(GiveSettledAgain) && place.at % 8 == 3 {
                        self.wait(number, &group.rules, held, None);
                    }
                }
                Outcome::Again => self.wait(number, &group.rules, held, None),
                Outcome::Park(reason) => self.wait(number, &group.rules, held, Some(reason.clone())),
            }
        }
        if let Some(row) = row {
            self.put_consumer((number, consumer), before, &row);
        }
        self.put_group(number, &group);
        GroupReply::Done
    }

    fn parked(&mut self, number: u64, places: &[Place]) -> GroupReply {
        for place in places {
            let key = waiting_key(number, *place);
            let waiting: Option<Waiting> = get(self.tables, GROUPS_WAITING, &key);
            if waiting.is_some_and(|waiting| waiting.parks.is_some()) {
                remove(self.tables, GROUPS_WAITING, &key);
            }
        }
        GroupReply::Done
    }

    fn replay(&mut self, name: &GroupName, until: u64) -> GroupReply {
        let Some((number, mut group)) = find(self.tables, name) else { return GroupReply::Missing };
        group.replayed = group.replayed.max(until);
        self.put_group(number, &group);
        GroupReply::Done
    }

    fn expire(&mut self) -> GroupReply {
        let now = self.stamps.cluster_time.0;
        for _ in 0..EXPIRED_MAX {
            match self.due.by(now) {
                Some(Owner::Consumer(group, consumer)) => self.take_back(group, consumer, now),
                Some(Owner::Session(session)) => self.end_session(session),
                None => break,
            }
        }
        GroupReply::Done
    }

    fn take_back(&mut self, number: u64, consumer: u64, now: u64) {
        let (Some(group), Some(mut row)) =
            (group(self.tables, number), consumer_of(self.tables, number, consumer))
        else {
            return;
        };
        let before = row.due();
        let is_late = |held: &Held| held.until > 0 && held.until <= now;
        let (late, held): (Vec<Held>, Vec<Held>) = row.held.iter().copied().partition(is_late);
        row.held = held;
        for held in late {
            self.wait(number, &group.rules, held, None);
        }
        self.put_consumer((number, consumer), before, &row);
    }

    fn end_session(&mut self, session: Session) {
        let until: Option<u64> = get(self.tables, GROUPS_SESSIONS, &session);
        let mut its = Vec::new();
        rows::scan(self.tables, GROUPS_CONSUMERS, (b"", None), &mut |key, consumer: Consumer| {
            its.extend((consumer.session == session).then(|| read_key(key)));
            std::ops::ControlFlow::Continue(())
        });
        for (group, consumer) in its {
            self.leave(group, consumer);
        }
        remove(self.tables, GROUPS_SESSIONS, &session);
        self.due.moved(Owner::Session(session), until, None);
    }
}
