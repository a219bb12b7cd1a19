//! What waits for a moment so that it may go with something else: a batch costs several times what a request in it does
//! (`docs/decisions/0035-what-waits-for-a-batch.md`).
//!
//! Invariants:
//!
//! - Nothing here does more to a request or a message than a network may: delay it, or lose it.
//! - A message waits for `linger_nanos` at most, a request for three times that. With 0 nothing waits.
//! - A client that is alone does not wait, nor does a message that a client of its receiver waits for.

use std::collections::BTreeMap;

use quorate_consensus::{Message, MessageKind};
use quorate_ids::{LogIndex, MemberId, Monotonic};

/// Where writes wait for notices, one in so many is delayed.
const PENALTY_MAX: u32 = 1024;

/// A batch of so many requests does not wait for more: its fixed price is small beside theirs.
const GATHERED_MAX: usize = 32;
/// Nor does one of so many bytes wait at all.
const BATCH_BYTES: usize = 64 * 1024;

/// The requests that were last proposed or forwarded. Later ones wait for them, as segments do by Nagle's rule (RFC 896); and
/// then for the clients that have just been answered, who mostly ask again at once (group commit).
#[derive(Debug, Default)]
pub(crate) struct Flight {
    linger_nanos: u64,
    /// When it left, and with how many.
    away: Option<(Monotonic, usize)>,
    /// One was back soon. Where peers are far or disks slow, waiting would cost more time than it spares.
    is_near: bool,
    /// Requests that came since it left, and their bytes.
    waiting: usize,
    waiting_bytes: usize,
    /// So many are expected to be waiting soon, and are waited for until then at most.
    expected: Option<(usize, Monotonic)>,
}

impl Flight {
    pub fn new(linger_nanos: u64) -> Self {
        Self { linger_nanos, ..Self::default() }
    }

    pub fn came(&mut self, requests: usize, bytes: usize) {
        self.waiting += requests;
        self.waiting_bytes += bytes;
    }

    /// Nothing is held any more; returns how many were.
    pub fn release(&mut self) -> usize {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    pub fn leaves(&mut self, requests: usize, now: Monotonic) {
        (self.away, self.expected) = (Some((now, requests)), None);
    }

    /// At a follower: the leader is about to begin its next batch.
    pub fn is_back(&mut self, now: Monotonic) {
        self.is_near |= self.away.take().is_some_and(|(since, _)| now.since(since) < self.linger_nanos / 2);
        self.expected = None;
    }

    /// At a leader. Those who are answered now are waited for half as long again as this batch took.
    pub fn is_committed(&mut self, now: Monotonic) {
        if let Some((since, requests)) = self.away {
            self.is_back(now);
            self.expect(requests, now.plus((now.since(since) * 3 / 2).min(self.linger_nanos)));
        }
    }

    /// At a follower: so many of its clients are answered. What they ask next has to reach the leader while that waits.
    pub fn answered(&mut self, requests: usize, now: Monotonic) {
        self.expect(requests, now.plus(self.linger_nanos / 2));
    }

    fn expect(&mut self, further: usize, until: Monotonic) {
        self.expected = Some(((self.waiting + further).min(GATHERED_MAX), until));
    }

    /// Until when the requests that came wait.
    pub fn holds_until(&self, now: Monotonic) -> Option<Monotonic> {
        let until = match (self.away, self.expected) {
            (Some((since, _)), _) => since.plus(2 * self.linger_nanos),
            (None, Some((expected, until))) if self.waiting < expected => until,
            (None, _) => return None,
        };
        (self.is_near && now < until && (1..BATCH_BYTES).contains(&self.waiting_bytes)).then_some(until)
    }
}

#[derive(Debug)]
struct Held {
    message: Message,
    until: Monotonic,
}

#[derive(Debug, Default)]
struct Follower {
    /// An append that only tells of a commit.
    notice: Option<Held>,
    /// The heartbeat of a read round that others are expected to answer.
    hedge: Option<Held>,
    /// It waits to hear that this is committed.
    awaits: Option<LogIndex>,
    /// When the last notice came up that no entries have followed yet.
    noticed: Option<Monotonic>,
    /// So many notices in a row were followed by entries so soon that those could have told of the commit.
    streak: u32,
    /// So many notices go at once because one waited in vain: the next write may have waited for it, as that of a lock's next
    /// holder does. It starts from `penalty`, which grows with each such wait and shrinks with each notice that was spared.
    prompt: u32,
    penalty: u32,
    /// The last read round was answered without it.
    is_spare: bool,
    answered: bool,
}

/// Messages of a leader that most likely need not be sent at all.
#[derive(Debug, Default)]
pub(crate) struct Lingering {
    linger_nanos: u64,
    streak_min: u32,
    followers: BTreeMap<MemberId, Follower>,
}

impl Lingering {
    pub fn new(linger_nanos: u64, streak_min: u32) -> Self {
        Self { linger_nanos, streak_min, ..Self::default() }
    }

    /// `member` hears at once of commits up to `index`.
    pub fn awaits(&mut self, member: MemberId, index: LogIndex) {
        self.followers.entry(member).or_default().awaits = Some(index);
    }

    /// Holds `message`, or gives it back to be sent now. `for_read`: heartbeats are those of a read round, and not of a tick.
    pub fn sort(&mut self, message: Message, for_read: bool, now: Monotonic) -> Option<Message> {
        let until = now.plus(self.linger_nanos);
        match message.kind() {
            _ if self.linger_nanos == 0 => {}
            MessageKind::Append => {
                let follower = self.followers.entry(message.to()).or_default();
                let is_awaited = follower.awaits.is_some();
                follower.awaits.take_if(|index| *index <= message.commit());
                let earlier = follower.notice.take();
                if message.entries_count() > 0 {
                    let pause = follower.noticed.take().map_or(0, |noticed| now.since(noticed));
                    follower.penalty = follower.penalty.saturating_sub(earlier.is_some().into());
                    follower.streak =
                        if pause < self.linger_nanos { follower.streak.saturating_add(1) } else { 0 };
                    return Some(message);
                }
                follower.noticed = Some(now);
                follower.prompt = follower.prompt.saturating_sub(1);
                if follower.streak >= self.streak_min && follower.prompt == 0 && !is_awaited {
                    let until = earlier.map_or(until, |earlier| earlier.until);
                    follower.notice = Some(Held { message, until });
                    return None;
                }
            }
            MessageKind::Heartbeat if for_read => {
                let follower = self.followers.entry(message.to()).or_default();
                follower.answered = false;
                if follower.is_spare {
                    // An answer to the later one confirms the earlier round, too.
                    let until = follower.hedge.take().map_or(until, |earlier| earlier.until);
                    follower.hedge = Some(Held { message, until });
                    return None;
                }
            }
            MessageKind::ReadIndexResponse => {
                // It tells of the commit itself, but only a follower that has the entries by then.
                let notice = self.followers.get_mut(&message.to()).and_then(|of| of.notice.as_mut());
                notice.into_iter().for_each(|notice| notice.until = now);
            }
            _ => {}
        }
        Some(message)
    }

    /// `by` answered a heartbeat while a read round was open; `was_last`: none is any more.
    pub fn confirmed(&mut self, by: MemberId, was_last: bool) {
        self.followers.entry(by).or_default().answered = true;
        if was_last {
            for follower in self.followers.values_mut() {
                (follower.is_spare, follower.hedge) = (!follower.answered, None);
            }
        }
    }

    /// What has waited long enough at `now`.
    pub fn due(&mut self, now: Monotonic) -> Vec<Message> {
        let mut due = Vec::new();
        for follower in self.followers.values_mut() {
            if let Some(notice) = follower.notice.take_if(|held| held.until <= now) {
                follower.penalty = (2 * follower.penalty + 16).min(PENALTY_MAX);
                follower.prompt = follower.penalty;
                due.push(notice.message);
            }
            due.extend(follower.hedge.take_if(|held| held.until <= now).map(|held| held.message));
        }
        due
    }

    pub fn next_due(&self) -> Option<Monotonic> {
        self.followers.values().flat_map(|of| [&of.notice, &of.hedge]).flatten().map(|held| held.until).min()
    }

    /// Roles or members have changed: forgets what it has learned, and gives up what it holds.
    pub fn start_over(&mut self) -> Vec<Message> {
        let held = self.due(Monotonic(u64::MAX));
        self.followers.clear();
        held
    }
}
