//! Collects statistics about this member's appends: their number, their rate and the followers' latency.
//!
//! Invariants:
//!
//! - Each non-empty append that a leader sends is counted once more: as a success when it is acknowledged, or
//!   as a failure when it is rejected, lost with a connection or sent again. Appends still outstanding when
//!   leadership ends count as neither.
//! - An empty append is counted as sent but is not tracked, because a commit notice need not be acknowledged.
//! - The state per follower is bounded, however long it is unresponsive.

use std::collections::{BTreeMap, VecDeque};

use quorate_consensus::{AppendResult, AppendSpan, Message, MessageKind};
use quorate_ids::{LogIndex, MemberId, Monotonic};

use crate::membership::MemberList;
use crate::statistics::{
    AppendStatistics, FollowerStatistics, LatencyStatistics, MessageFlow, MessageRate, ReplicationStatistics,
};

/// The number of recent messages from which a rate is computed.
const RATE_WINDOW_MESSAGES: usize = 200;
/// A rate is reported only for this long after the last message.
const RATE_VALID_NANOS: u64 = 1_000_000_000;
/// The maximum number of tracked appends per follower; beyond it, the oldest counts as failed. It exceeds the
/// in-flight limit of consensus.
const OUTSTANDING_MAX: usize = 128;

#[derive(Clone, Copy)]
struct RateSample {
    at: Monotonic,
    bytes: usize,
    is_heartbeat: bool,
}

/// The message counters for one direction.
#[derive(Default)]
struct DirectionCounters {
    appends: u64,
    heartbeats: u64,
    recent: VecDeque<RateSample>,
}

impl DirectionCounters {
    fn count(&mut self, is_heartbeat: bool, bytes: usize, now: Monotonic) {
        *(if is_heartbeat { &mut self.heartbeats } else { &mut self.appends }) += 1;
        if self.recent.len() == RATE_WINDOW_MESSAGES {
            self.recent.pop_front();
        }
        self.recent.push_back(RateSample { at: now, bytes, is_heartbeat });
    }

    fn flow(&self, with_heartbeats: bool, now: Monotonic) -> MessageFlow {
        let counted = || self.recent.iter().filter(|sample| with_heartbeats || !sample.is_heartbeat);
        let count = self.appends + if with_heartbeats { self.heartbeats } else { 0 };
        let (Some(first), Some(last)) = (counted().next(), counted().next_back()) else {
            return MessageFlow { count, rate: None };
        };
        let nanos = last.at.since(first.at);
        if nanos == 0 || now.since(last.at) > RATE_VALID_NANOS {
            return MessageFlow { count, rate: None };
        }
        let per_second = |amount: usize| amount as f64 * 1e9 / nanos as f64;
        let rate = MessageRate {
            messages_per_second: per_second(counted().count()),
            bytes_per_second: per_second(counted().map(|sample| sample.bytes).sum()),
        };
        MessageFlow { count, rate: Some(rate) }
    }
}

/// The outcomes of the messages to one follower. Times are in milliseconds.
#[derive(Clone, Copy, Default)]
struct SendOutcomes {
    success: u64,
    fail: u64,
    current: f64,
    average: f64,
    /// The sum of squared deviations from the mean, updated with Welford's method to avoid losing precision.
    squared_deviations: f64,
    minimum: f64,
    maximum: f64,
}

impl SendOutcomes {
    fn record_success(&mut self, nanos: u64) {
        let latency_sample = nanos as f64 / 1e6;
        self.success += 1;
        let distance = latency_sample - self.average;
        self.average += distance / self.success as f64;
        self.squared_deviations += distance * (latency_sample - self.average);
        self.current = latency_sample;
        self.minimum = if self.success == 1 { latency_sample } else { self.minimum.min(latency_sample) };
        self.maximum = self.maximum.max(latency_sample);
    }

    fn to_statistics(self) -> FollowerStatistics {
        let latency = (self.success > 0).then(|| LatencyStatistics {
            current_ms: self.current,
            // If all samples are equal, rounding can put the mean just outside their range.
            average_ms: self.average.clamp(self.minimum, self.maximum),
            standard_deviation_ms: (self.squared_deviations / self.success as f64).sqrt(),
            minimum_ms: self.minimum,
            maximum_ms: self.maximum,
        });
        FollowerStatistics { success: self.success, fail: self.fail, latency }
    }
}

/// An append that was sent and has not been acknowledged yet.
struct OutstandingAppend {
    span: AppendSpan,
    sent_at: Monotonic,
}

/// The outstanding messages and the outcomes for one follower.
#[derive(Default)]
struct FollowerTraffic {
    outstanding: VecDeque<OutstandingAppend>,
    heartbeat_sent: Option<Monotonic>,
    appends: SendOutcomes,
    with_heartbeats: SendOutcomes,
}

impl FollowerTraffic {
    fn on_append_sent(&mut self, span: AppendSpan, now: Monotonic) {
        // Resending from an earlier index means that the appends after it did not arrive.
        while self.outstanding.back().is_some_and(|earlier| earlier.span.through > span.after) {
            self.outstanding.pop_back();
            self.record_failures(1);
        }
        if self.outstanding.len() == OUTSTANDING_MAX {
            self.outstanding.pop_front();
            self.record_failures(1);
        }
        self.outstanding.push_back(OutstandingAppend { span, sent_at: now });
    }

    fn on_acknowledged(&mut self, through: LogIndex, now: Monotonic) {
        while let Some(append) = self.outstanding.front().filter(|append| append.span.through <= through) {
            let latency_sample = now.since(append.sent_at);
            self.appends.record_success(latency_sample);
            self.with_heartbeats.record_success(latency_sample);
            self.outstanding.pop_front();
        }
    }

    fn on_rejected(&mut self, after: LogIndex) {
        if let Some(position) = self.outstanding.iter().position(|append| append.span.after == after) {
            self.outstanding.remove(position);
            self.record_failures(1);
        }
    }

    fn on_heartbeat_sent(&mut self, now: Monotonic) {
        // The previous heartbeat got no response within an entire interval.
        if self.heartbeat_sent.replace(now).is_some() {
            self.with_heartbeats.fail += 1;
        }
    }

    fn on_heartbeat_response(&mut self, now: Monotonic) {
        if let Some(sent_at) = self.heartbeat_sent.take() {
            self.with_heartbeats.record_success(now.since(sent_at));
        }
    }

    fn on_connection_lost(&mut self) {
        let count = self.outstanding.len() as u64;
        self.outstanding.clear();
        self.record_failures(count);
        if self.heartbeat_sent.take().is_some() {
            self.with_heartbeats.fail += 1;
        }
    }

    fn record_failures(&mut self, count: u64) {
        self.appends.fail += count;
        self.with_heartbeats.fail += count;
    }
}

/// Statistics of the appends that this member sends and receives.
#[derive(Default)]
pub(crate) struct TrafficTracker {
    sent: DirectionCounters,
    received: DirectionCounters,
    followers: BTreeMap<MemberId, FollowerTraffic>,
}

impl TrafficTracker {
    /// Records that `message` was sent in a frame of `bytes`.
    pub fn sent(&mut self, message: &Message, bytes: usize, now: Monotonic) {
        if let Some(span) = message.append_span() {
            self.sent.count(false, bytes, now);
            if span.through > span.after {
                self.followers.entry(message.to()).or_default().on_append_sent(span, now);
            }
        } else if message.kind() == MessageKind::Heartbeat {
            self.sent.count(true, bytes, now);
            self.followers.entry(message.to()).or_default().on_heartbeat_sent(now);
        }
    }

    /// Records that `message` arrived in a frame of `bytes`.
    pub fn received(&mut self, message: &Message, bytes: usize, now: Monotonic) {
        match message.kind() {
            MessageKind::Append => self.received.count(false, bytes, now),
            MessageKind::Heartbeat => self.received.count(true, bytes, now),
            MessageKind::AppendResponse => {
                let follower = self.followers.get_mut(&message.from());
                match (follower, message.append_result()) {
                    (Some(follower), Some(AppendResult::Accepted { through })) => {
                        follower.on_acknowledged(through, now)
                    }
                    (Some(follower), Some(AppendResult::Rejected { after })) => follower.on_rejected(after),
                    _ => {}
                }
            }
            MessageKind::HeartbeatResponse => {
                if let Some(follower) = self.followers.get_mut(&message.from()) {
                    follower.on_heartbeat_response(now);
                }
            }
            _ => {}
        }
    }

    /// Records that the connection to `peer` failed, so outstanding messages may have been lost.
    pub fn on_connection_lost(&mut self, peer: MemberId) {
        if let Some(follower) = self.followers.get_mut(&peer) {
            follower.on_connection_lost();
        }
    }

    /// Discards outstanding messages when leadership begins or ends, because responses to an earlier
    /// leadership's messages are meaningless.
    pub fn role_changed(&mut self) {
        for follower in self.followers.values_mut() {
            follower.outstanding.clear();
            follower.heartbeat_sent = None;
        }
    }

    /// Drops the statistics of followers that are no longer members.
    pub fn retain_members(&mut self, members: &MemberList) {
        self.followers.retain(|id, _| members.get(*id).is_some());
    }

    #[must_use]
    pub fn statistics(&self, now: Monotonic) -> ReplicationStatistics {
        let stats = |with_heartbeats: bool| AppendStatistics {
            sent: self.sent.flow(with_heartbeats, now),
            received: self.received.flow(with_heartbeats, now),
            followers: self
                .followers
                .iter()
                .map(|(id, follower)| {
                    let outcomes =
                        if with_heartbeats { &follower.with_heartbeats } else { &follower.appends };
                    (*id, outcomes.to_statistics())
                })
                .collect(),
        };
        ReplicationStatistics { appends: stats(false), with_heartbeats: stats(true) }
    }
}

#[cfg(test)]
mod tests {
    use quorate_models::{BudgetShare, ModelId};

    use super::*;
    use crate::pipeline::LogInput;
    use crate::pipeline::leaving_tests::TwoMembers;
    use crate::pipeline::tests as core_tests;

    const MS: u64 = 1_000_000;

    fn at(ms: u64) -> Monotonic {
        Monotonic(ms * MS)
    }

    fn span(after: u64, through: u64) -> AppendSpan {
        AppendSpan { after: LogIndex(after), through: LogIndex(through) }
    }

    #[test]
    fn a_follower_is_measured_from_sending_to_acknowledging() {
        let mut follower = FollowerTraffic::default();
        follower.on_append_sent(span(10, 12), at(100));
        follower.on_append_sent(span(12, 13), at(101));
        follower.on_append_sent(span(13, 13), at(102));
        follower.on_acknowledged(LogIndex(12), at(104));
        assert_eq!((follower.appends.success, follower.appends.current), (1, 4.0));
        follower.on_acknowledged(LogIndex(13), at(111));
        let stats = follower.appends.to_statistics();
        assert_eq!((stats.success, stats.fail), (3, 0));
        let latency = stats.latency.expect("three appends were acknowledged");
        assert_eq!((latency.minimum_ms, latency.maximum_ms, latency.current_ms), (4.0, 10.0, 9.0));
        assert!((latency.average_ms - 23.0 / 3.0).abs() < 1e-9, "{latency:?}");
        // For 4, 10 and 9, the mean of the squares is 197/3 and the square of the mean is 529/9.
        let deviation = (197.0f64 / 3.0 - 529.0 / 9.0).sqrt();
        assert!((latency.standard_deviation_ms - deviation).abs() < 1e-9, "{latency:?}");
    }

    #[test]
    fn rejected_lost_or_resent_append_fails_once() {
        let mut follower = FollowerTraffic::default();
        follower.on_append_sent(span(10, 12), at(1));
        follower.on_append_sent(span(12, 14), at(1));
        follower.on_rejected(LogIndex(12));
        assert_eq!(follower.appends.fail, 1, "the append after index 12 was rejected");
        follower.on_append_sent(span(10, 14), at(2));
        assert_eq!(follower.appends.fail, 2, "the append after index 10 was sent again");
        follower.on_connection_lost();
        follower.on_connection_lost();
        follower.on_rejected(LogIndex(10));
        follower.on_acknowledged(LogIndex(14), at(9));
        assert_eq!((follower.appends.success, follower.appends.fail), (0, 3));
        assert!(follower.appends.to_statistics().latency.is_none());
    }

    #[test]
    fn a_silent_follower_takes_a_bounded_amount_of_memory() {
        let mut follower = FollowerTraffic::default();
        for index in 0..10_000 {
            follower.on_append_sent(span(index, index + 1), at(index));
            follower.on_heartbeat_sent(at(index));
        }
        assert_eq!(follower.outstanding.len(), OUTSTANDING_MAX);
        assert_eq!(follower.appends.fail, 10_000 - OUTSTANDING_MAX as u64);
    }

    #[test]
    fn heartbeats_are_counted_separately() {
        let mut follower = FollowerTraffic::default();
        follower.on_heartbeat_sent(at(1));
        follower.on_heartbeat_response(at(3));
        follower.on_heartbeat_response(at(4));
        follower.on_heartbeat_sent(at(5));
        follower.on_heartbeat_sent(at(6));
        let (appends, all) = (follower.appends.to_statistics(), follower.with_heartbeats.to_statistics());
        assert_eq!((appends.success, appends.fail, appends.latency), (0, 0, None));
        assert_eq!((all.success, all.fail, all.latency.map(|latency| latency.maximum_ms)), (1, 1, Some(2.0)));
    }

    #[test]
    fn rate_covers_recent_messages_and_expires() {
        let mut direction = DirectionCounters::default();
        direction.count(false, 100, at(0));
        assert_eq!(
            direction.flow(false, at(0)),
            MessageFlow { count: 1, rate: None },
            "one message has no rate"
        );
        for number in 1..=1000 {
            direction.count(number % 2 == 1, 100, at(number));
        }
        // The window holds 200 messages within 199 ms, half of which are heartbeats.
        let all = direction.flow(true, at(1000)).rate.expect("the last message is recent");
        assert!((all.messages_per_second - 200.0 / 0.199).abs() < 1e-6, "{all:?}");
        assert!((all.bytes_per_second - 20_000.0 / 0.199).abs() < 1e-6, "{all:?}");
        let appends = direction.flow(false, at(1000));
        assert_eq!(appends.count, 501);
        let rate = appends.rate.expect("the last message is recent");
        assert!((rate.messages_per_second - 100.0 / 0.198).abs() < 1e-6, "{rate:?}");
        assert!(direction.flow(false, at(2000)).rate.is_some());
        assert_eq!(direction.flow(true, at(2001)).rate, None);
        assert_eq!(direction.recent.len(), RATE_WINDOW_MESSAGES);
    }

    #[test]
    fn commit_notice_is_not_tracked() {
        let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
        for seq in [1, 2] {
            let now = core_tests::at(cluster.ticks * core_tests::TICK_NANOS);
            let command = core_tests::put();
            let model = ModelId::KEYS;
            cluster.members[leader]
                .log_loop
                .step(LogInput::Propose { seq, model, share: BudgetShare::FULL, command }, now);
            (0..50).for_each(|_| cluster.tick());
        }
        let now = core_tests::at(cluster.ticks * core_tests::TICK_NANOS);
        let stats = cluster.members[leader].log_loop.statistics(now);
        let (_, follower_stats) = stats.appends.followers.iter().next().expect("there is a follower");
        let latency = follower_stats.latency.expect("the follower acknowledged an append");
        assert_eq!(cluster.committed(leader), cluster.committed(follower));
        let ticks = latency.maximum_ms / (core_tests::TICK_NANOS as f64 / 1e6);
        assert!(ticks < 10.0, "{ticks} ticks until an append was acknowledged");
    }
}
