//! Delays client requests and Raft messages briefly to reduce the number of disk writes and network messages
//! (see `docs/decisions/0035-batching.md`).
//!
//! - [`RequestBatcher`] collects requests into larger batches, because the fixed cost of a batch is several
//!   times the cost of one request in it.
//! - [`MessageDelayer`] holds back two kinds of leader messages that usually turn out to be unnecessary:
//!   commit notices and some heartbeats of read rounds.
//!
//! A *commit notice* is an append without entries, which only carries a new commit index. The next append
//! with entries makes it redundant. A *read round* is the heartbeat exchange of Raft's ReadIndex protocol, in
//! which the leader confirms with a quorum that it is still the leader before it serves linearizable reads.
//!
//! Invariants:
//!
//! - Requests and messages are only delayed or dropped. Raft already tolerates both from the network, so this
//!   module cannot affect safety.
//! - A message is delayed by at most `linger_nanos`, and a request by at most three times that. A value of 0
//!   disables all delays.
//! - Requests are not delayed if there is only one client. A commit notice is not delayed if a client of the
//!   receiving follower is waiting for that commit.

use std::collections::BTreeMap;

use quorate_consensus::{Message, MessageKind};
use quorate_ids::{LogIndex, MemberId, Monotonic};

/// The upper limit of `FollowerDelays::penalty`. If every write waits for the previous commit notice, so that
/// delaying never helps, only one notice in this many is delayed.
const PENALTY_MAX: u32 = 1024;

/// The number of waiting requests at which a batch stops waiting for more clients, because its fixed cost per
/// request is already small.
const BATCH_REQUESTS_MAX: usize = 32;
/// The total size of waiting requests at which they are sent without any delay.
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Decides when to propose or forward the next batch of requests. Requests wait while the previous batch is
/// in flight, as in Nagle's algorithm (RFC 896). They then wait briefly for the clients that just received
/// responses, which usually send their next request immediately (group commit).
#[derive(Debug, Default)]
pub(crate) struct RequestBatcher {
    linger_nanos: u64,
    /// The send time and request count of the batch in flight.
    in_flight: Option<(Monotonic, usize)>,
    /// Whether any batch has completed within half of `linger_nanos`. Requests are delayed only if so: with
    /// distant peers or slow disks, waiting would cost more time than it saves.
    is_low_latency: bool,
    /// The number of requests that arrived since the batch was sent. `waiting_bytes` is their size.
    waiting: usize,
    waiting_bytes: usize,
    /// The number of requests expected to be waiting soon, and the deadline for them to arrive.
    expected: Option<(usize, Monotonic)>,
}

impl RequestBatcher {
    pub fn new(linger_nanos: u64) -> Self {
        Self { linger_nanos, ..Self::default() }
    }

    pub fn add_waiting(&mut self, requests: usize, bytes: usize) {
        self.waiting += requests;
        self.waiting_bytes += bytes;
    }

    /// Releases all held requests and returns their number.
    pub fn release(&mut self) -> usize {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    pub fn on_sent(&mut self, requests: usize, now: Monotonic) {
        (self.in_flight, self.expected) = (Some((now, requests)), None);
    }

    /// Records that the batch in flight has completed. On a follower, this means that the leader is about to
    /// start its next batch.
    pub fn on_completed(&mut self, now: Monotonic) {
        self.is_low_latency |=
            self.in_flight.take().is_some_and(|(since, _)| now.since(since) < self.linger_nanos / 2);
        self.expected = None;
    }

    /// Records, on a leader, that the batch in flight was committed. The next batch waits for its clients for
    /// 1.5 times as long as this batch took.
    pub fn on_committed(&mut self, now: Monotonic) {
        if let Some((since, requests)) = self.in_flight {
            self.on_completed(now);
            self.expect_requests(requests, now.plus((now.since(since) * 3 / 2).min(self.linger_nanos)));
        }
    }

    /// Records, on a follower, that `requests` local clients received responses. Their next requests must
    /// reach the leader while it is still waiting.
    pub fn on_responses_sent(&mut self, requests: usize, now: Monotonic) {
        self.expect_requests(requests, now.plus(self.linger_nanos / 2));
    }

    fn expect_requests(&mut self, additional: usize, until: Monotonic) {
        self.expected = Some(((self.waiting + additional).min(BATCH_REQUESTS_MAX), until));
    }

    /// Returns the time until which the waiting requests are held, if they are.
    pub fn hold_deadline(&self, now: Monotonic) -> Option<Monotonic> {
        let until = match (self.in_flight, self.expected) {
            (Some((since, _)), _) => since.plus(2 * self.linger_nanos),
            (None, Some((expected, until))) if self.waiting < expected => until,
            (None, _) => return None,
        };
        (self.is_low_latency && now < until && (1..BATCH_BYTES_MAX).contains(&self.waiting_bytes))
            .then_some(until)
    }
}

/// A delayed message and the time at which it must be sent.
#[derive(Debug)]
struct DelayedMessage {
    message: Message,
    until: Monotonic,
}

/// The delayed messages and delay heuristics for one follower.
#[derive(Debug, Default)]
struct FollowerDelays {
    /// A delayed empty append, which only announces a commit.
    commit_notice: Option<DelayedMessage>,
    /// A delayed heartbeat of a read round. It is sent only if the other followers do not complete the quorum
    /// in time.
    hedged_heartbeat: Option<DelayedMessage>,
    /// The commit index that this follower is waiting to learn.
    awaited_commit: Option<LogIndex>,
    /// The time of the last commit notice that no entries have followed yet.
    last_notice_at: Option<Monotonic>,
    /// The number of consecutive notices that were followed by entries soon enough for those to carry the
    /// commit index instead.
    streak: u32,
    /// The number of notices to send immediately, because a delayed one timed out. The next write may have
    /// been waiting for that notice, as a lock's next holder does.
    immediate_notices: u32,
    /// The value to which `immediate_notices` is set after a timeout. It grows with each timeout, and shrinks
    /// with each delayed notice that an append made redundant.
    penalty: u32,
    /// Whether the last read round reached its quorum without this follower. If so, its heartbeat for the
    /// next round is delayed.
    was_outside_read_quorum: bool,
    /// Whether this follower has responded since its heartbeat for the latest read round was produced.
    has_responded: bool,
}

/// Delays leader messages that will probably become unnecessary.
#[derive(Debug, Default)]
pub(crate) struct MessageDelayer {
    linger_nanos: u64,
    /// The `FollowerDelays::streak` from which a follower's commit notices are delayed.
    streak_min: u32,
    followers: BTreeMap<MemberId, FollowerDelays>,
}

impl MessageDelayer {
    pub fn new(linger_nanos: u64, streak_min: u32) -> Self {
        Self { linger_nanos, streak_min, ..Self::default() }
    }

    /// Drops the delayed messages and the heuristics for `follower`.
    pub fn discard(&mut self, follower: MemberId) {
        self.followers.remove(&follower);
    }

    /// Ensures that `member` is notified immediately of commits up to `index`.
    pub fn await_commit(&mut self, member: MemberId, index: LogIndex) {
        self.followers.entry(member).or_default().awaited_commit = Some(index);
    }

    /// Holds `message`, or returns it to be sent immediately. `for_read` is true if heartbeats belong to a
    /// read round rather than to the periodic heartbeat timer.
    pub fn hold_or_pass(&mut self, message: Message, for_read: bool, now: Monotonic) -> Option<Message> {
        let until = now.plus(self.linger_nanos);
        match message.kind() {
            _ if self.linger_nanos == 0 => {}
            MessageKind::Append => {
                let follower = self.followers.entry(message.to()).or_default();
                let is_awaited = follower.awaited_commit.is_some();
                follower.awaited_commit.take_if(|index| *index <= message.commit());
                let earlier = follower.commit_notice.take();
                if message.entries_count() > 0 {
                    let pause =
                        follower.last_notice_at.take().map_or(0, |last_notice_at| now.since(last_notice_at));
                    follower.penalty = follower.penalty.saturating_sub(earlier.is_some().into());
                    follower.streak =
                        if pause < self.linger_nanos { follower.streak.saturating_add(1) } else { 0 };
                    return Some(message);
                }
                follower.last_notice_at = Some(now);
                follower.immediate_notices = follower.immediate_notices.saturating_sub(1);
                if follower.streak >= self.streak_min && follower.immediate_notices == 0 && !is_awaited {
                    let until = earlier.map_or(until, |earlier| earlier.until);
                    follower.commit_notice = Some(DelayedMessage { message, until });
                    return None;
                }
            }
            MessageKind::Heartbeat if for_read => {
                let follower = self.followers.entry(message.to()).or_default();
                follower.has_responded = false;
                if follower.was_outside_read_quorum {
                    // A response to the later heartbeat also confirms the earlier round.
                    let until = follower.hedged_heartbeat.take().map_or(until, |earlier| earlier.until);
                    follower.hedged_heartbeat = Some(DelayedMessage { message, until });
                    return None;
                }
            }
            MessageKind::ReadIndexResponse => {
                // The response carries the commit index itself, but only a follower that already has the
                // entries can use it, so send the notice too.
                let commit_notice =
                    self.followers.get_mut(&message.to()).and_then(|delays| delays.commit_notice.as_mut());
                commit_notice.into_iter().for_each(|commit_notice| commit_notice.until = now);
            }
            _ => {}
        }
        Some(message)
    }

    /// Records that `from` responded to a heartbeat during a read round. `all_rounds_complete` is true if no
    /// round remains pending.
    pub fn on_heartbeat_response(&mut self, from: MemberId, all_rounds_complete: bool) {
        self.followers.entry(from).or_default().has_responded = true;
        if all_rounds_complete {
            for follower in self.followers.values_mut() {
                (follower.was_outside_read_quorum, follower.hedged_heartbeat) =
                    (!follower.has_responded, None);
            }
        }
    }

    /// Removes and returns the held messages whose delay has elapsed at `now`.
    pub fn take_due(&mut self, now: Monotonic) -> Vec<Message> {
        let mut messages = Vec::new();
        for follower in self.followers.values_mut() {
            if let Some(commit_notice) = follower.commit_notice.take_if(|held| held.until <= now) {
                follower.penalty = (2 * follower.penalty + 16).min(PENALTY_MAX);
                follower.immediate_notices = follower.penalty;
                messages.push(commit_notice.message);
            }
            messages
                .extend(follower.hedged_heartbeat.take_if(|held| held.until <= now).map(|held| held.message));
        }
        messages
    }

    pub fn next_due(&self) -> Option<Monotonic> {
        self.followers
            .values()
            .flat_map(|delays| [&delays.commit_notice, &delays.hedged_heartbeat])
            .flatten()
            .map(|held| held.until)
            .min()
    }

    /// Resets all state after a change of role or membership, and returns the held messages.
    pub fn reset(&mut self) -> Vec<Message> {
        let held = self.take_due(Monotonic(u64::MAX));
        self.followers.clear();
        held
    }
}
