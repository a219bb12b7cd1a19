//! Subscription groups in the plainest way: what each event of a group is, looked through each time. The simulator uses it, too.

use std::collections::BTreeMap;

use quorate_models::Stamps;
use quorate_models::streams::groups::{
    Begin, Deal, GROUP_BYTES_MAX, GroupCommand, GroupName, GroupReply, Lane, Outcome, Place, ROOM_MAX, Rules,
    SESSION_NANOS, Session,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Held { by: u64, tries: u32, until: u64 },
    Waiting { tries: u32, parks: bool },
}

#[derive(Clone, Debug)]
pub struct Group {
    pub name: GroupName,
    rules: Rules,
    begin: Begin,
    pub next: [u64; 2],
    pub events: BTreeMap<Place, State>,
}

#[derive(Clone, Debug)]
struct Consumer {
    group: u64,
    session: Session,
    room: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Groups {
    last: u64,
    pub groups: BTreeMap<u64, Group>,
    consumers: BTreeMap<u64, Consumer>,
    sessions: BTreeMap<Session, u64>,
    /// Events that were settled.
    pub settled: u64,
}

impl Group {
    fn holds(&self, consumer: u64) -> usize {
        self.events
            .values()
            .filter(|state| matches!(state, State::Held { by, .. } if *by == consumer))
            .count()
    }

    fn wait(&mut self, place: Place, tries: u32, parks: bool) {
        let tries = tries + 1;
        let parks = parks || tries > self.rules.tries_max;
        self.events.insert(place, State::Waiting { tries, parks });
    }
}

impl Groups {
    fn find(&self, name: &GroupName) -> Option<u64> {
        self.groups.iter().find(|(_, group)| group.name == *name).map(|(number, _)| *number)
    }

    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn leave(&mut self, consumer: u64) {
        let Some(Consumer { group, .. }) = self.consumers.remove(&consumer) else { return };
        let Some(group) = self.groups.get_mut(&group) else { return };
        for state in group.events.values_mut() {
            if let State::Held { by, tries, .. } = *state
                && by == consumer
            {
                *state = State::Waiting { tries, parks: false };
            }
        }
    }

    fn let_all_go(&mut self, group: u64) {
        let its = self.consumers.iter().filter(|(_, consumer)| consumer.group == group);
        for consumer in its.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.leave(consumer);
        }
    }

    /// `end`: behind the last event of what a group reads.
    pub fn apply(
        &mut self,
        command: &GroupCommand,
        stamps: &Stamps,
        end: impl Fn(&str) -> u64,
    ) -> GroupReply {
        let now = stamps.cluster_time.0;
        let first = |name: &GroupName, begin| match begin {
            Begin::At(at) => at,
            Begin::End => end(&name.source),
        };
        match command {
            GroupCommand::Create { group: name, rules, .. }
                if name.source.len() + name.name.len() + rules.document.len() > GROUP_BYTES_MAX =>
            {
                return GroupReply::Stale;
            }
            GroupCommand::Create { group: name, rules, begin } => {
                if self.find(name).is_some() {
                    return GroupReply::Exists;
                }
                let number = self.number();
                let next = [first(name, *begin), 0];
                let (name, rules, begin, events) = (name.clone(), rules.clone(), *begin, BTreeMap::new());
                self.groups.insert(number, Group { name, rules, begin, next, events });
            }
            GroupCommand::Update { group: name, rules, begin } => {
                let Some(number) = self.find(name) else { return GroupReply::Missing };
                self.let_all_go(number);
                let group = self.groups.get_mut(&number).expect("it was found");
                group.rules = rules.clone();
                if group.begin != *begin {
                    (group.begin, group.next[0]) = (*begin, first(name, *begin));
                    group.events.retain(|place, _| place.lane != Lane::Source);
                }
            }
            GroupCommand::Delete { group } => {
                let Some(number) = self.find(group) else { return GroupReply::Missing };
                self.let_all_go(number);
                self.groups.remove(&number);
            }
            GroupCommand::Connect { group: name, session, room, .. } => {
                let Some(group) = self.find(name) else { return GroupReply::Missing };
                let max = self.groups[&group].rules.consumers_max as usize;
                if max > 0 && self.consumers.values().filter(|one| one.group == group).count() >= max {
                    return GroupReply::Full;
                }
                self.sessions.insert(*session, now + SESSION_NANOS);
                let consumer = self.number();
                let room = (*room).clamp(1, ROOM_MAX);
                self.consumers.insert(consumer, Consumer { group, session: *session, room });
                return GroupReply::Connected { group, consumer };
            }
            GroupCommand::Leave { consumers } => {
                for (group, consumer) in consumers {
                    if self.consumers.get(consumer).is_some_and(|one| one.group == *group) {
                        self.leave(*consumer);
                    }
                }
            }
            GroupCommand::Renew { session } => match self.sessions.get_mut(session) {
                Some(until) => *until = now + SESSION_NANOS,
                None => return GroupReply::Missing,
            },
            GroupCommand::Deal(deal) => return self.deal(deal, now),
            GroupCommand::Settle { group, consumer, settled } => {
                let Some(group) = self.groups.get_mut(group) else { return GroupReply::Missing };
                for one in settled {
                    match (group.events.get(&one.place).copied(), &one.outcome) {
                        (Some(State::Held { by, .. }), Outcome::Done) if by == *consumer => {
                            group.events.remove(&one.place);
                            self.settled += 1;
                        }
                        (Some(State::Held { by, tries, .. }), outcome) if by == *consumer => {
                            group.wait(one.place, tries, matches!(outcome, Outcome::Park(_)));
                        }
                        (Some(State::Waiting { .. }), Outcome::Done) => {
                            group.events.remove(&one.place);
                            self.settled += 1;
                        }
                        _ => {}
                    }
                }
            }
            GroupCommand::Parked { group, places } => {
                let Some(group) = self.groups.get_mut(group) else { return GroupReply::Done };
                for place in places {
                    if let Some(State::Waiting { parks: true, .. }) = group.events.get(place) {
                        group.events.remove(place);
                    }
                }
            }
            GroupCommand::Replay { group, .. } if self.find(group).is_none() => return GroupReply::Missing,
            GroupCommand::Replay { .. } => {}
            GroupCommand::Expire { term } if *term != stamps.term.0 => return GroupReply::Stale,
            GroupCommand::Expire { .. } => self.expire(now),
        }
        GroupReply::Done
    }

    fn deal(&mut self, deal: &Deal, now: u64) -> GroupReply {
        let Some(group) = self.groups.get_mut(&deal.group) else { return GroupReply::Missing };
        if group.next != deal.from || deal.next[0] < deal.from[0] || deal.next[1] < deal.from[1] {
            return GroupReply::Stale;
        }
        let until = if group.rules.timeout_nanos == 0 { 0 } else { now + group.rules.timeout_nanos };
        let mut tried = group.clone();
        tried.next = deal.next;
        for one in &deal.given {
            let consumer = self.consumers.get(&one.consumer).filter(|consumer| consumer.group == deal.group);
            let Some(consumer) = consumer else { return GroupReply::Stale };
            let lane = one.place.lane as usize;
            let is_new = one.place.at >= deal.from[lane] && one.place.at < deal.next[lane];
            let tries = match tried.events.get(&one.place) {
                None if is_new => 0,
                Some(State::Waiting { tries, parks: false }) if !is_new => *tries,
                _ => return GroupReply::Stale,
            };
            if tried.holds(one.consumer) >= consumer.room as usize {
                return GroupReply::Stale;
            }
            tried.events.insert(one.place, State::Held { by: one.consumer, tries, until });
        }
        *group = tried;
        GroupReply::Done
    }

    /// One after the other, as their times came.
    fn expire(&mut self, now: u64) {
        loop {
            let mut late = Vec::new();
            for (number, group) in &self.groups {
                for state in group.events.values() {
                    if let State::Held { by, until, .. } = state
                        && *until > 0
                    {
                        late.push((*until, 0, *number, *by, [0; 16]));
                    }
                }
            }
            late.extend(self.sessions.iter().map(|(session, until)| (*until, 1, 0, 0, *session)));
            let Some((_, kind, group, consumer, session)) =
                late.into_iter().min().filter(|(until, ..)| *until <= now)
            else {
                return;
            };
            if kind == 1 {
                let its = self.consumers.iter().filter(|(_, consumer)| consumer.session == session);
                for consumer in its.map(|(number, _)| *number).collect::<Vec<_>>() {
                    self.leave(consumer);
                }
                self.sessions.remove(&session);
                continue;
            }
            let group = self.groups.get_mut(&group).expect("it has events");
            for (place, state) in group.events.clone() {
                if let State::Held { by, tries, until } = state
                    && by == consumer
                    && until > 0
                    && until <= now
                {
                    group.wait(place, tries, false);
                }
            }
        }
    }
}
