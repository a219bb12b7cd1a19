//! Metrics of the traffic to and from other members.

use std::time::Duration;

use prometheus::{Counter, CounterVec, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};
use quorate_ids::MemberId;

use super::{Metrics, doubling_buckets, histograms, register};

/// The metrics of snapshot transfers in one direction, labelled by peer.
pub(crate) struct SnapshotMetrics {
    successes: IntCounterVec,
    failures: IntCounterVec,
    in_flight: IntGaugeVec,
    seconds: HistogramVec,
}

impl SnapshotMetrics {
    pub fn new(registry: &Registry, verb: &str, label: &str) -> Self {
        const BUCKETS: (f64, usize) = (0.1, 10);
        let opts = |suffix: &str, help: &str| {
            Opts::new(
                format!("etcd_network_snapshot_{verb}_{suffix}"),
                format!("Snapshot {verb} operations that {help}."),
            )
        };
        let counter = |suffix, help| register(registry, IntCounterVec::new(opts(suffix, help), &[label]));
        let in_flight = IntGaugeVec::new(opts("inflights_total", "are in progress"), &[label]);
        let name = format!("etcd_network_snapshot_{verb}_total_duration_seconds");
        let help = format!("The time taken to {verb} a snapshot.");
        Self {
            successes: counter("success", "succeeded"),
            failures: counter("failures", "failed"),
            in_flight: register(registry, in_flight),
            seconds: histograms(registry, &name, &help, doubling_buckets(BUCKETS.0, BUCKETS.1), &[label]),
        }
    }

    pub fn started(&self, peer: MemberId) {
        self.in_flight.with_label_values(&[&peer.to_string()]).inc();
    }

    pub fn ended(&self, peer: MemberId, duration: Duration, succeeded: bool) {
        let peer = peer.to_string();
        self.in_flight.with_label_values(&[&peer]).dec();
        if succeeded {
            self.successes.with_label_values(&[&peer]).inc();
            self.seconds.with_label_values(&[&peer]).observe(duration.as_secs_f64());
        } else {
            self.failures.with_label_values(&[&peer]).inc();
        }
    }
}

/// The metrics of the connections to other members.
pub(super) struct PeerMetrics {
    sent_bytes: CounterVec,
    received_bytes: CounterVec,
    sent_failures: CounterVec,
    received_failures: IntCounterVec,
    round_trip_seconds: HistogramVec,
    known: IntGaugeVec,
    active: IntGaugeVec,
    disconnected: IntCounterVec,
    sent_frames: IntCounterVec,
    received_frames: IntCounter,
}

impl PeerMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let bytes = |name: &str, help: &str, label: &str| {
            register(registry, CounterVec::new(Opts::new(name, help), &[label]))
        };
        let counter = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let gauge = |name: &str, help: &str| {
            register(registry, IntGaugeVec::new(Opts::new(name, help), &["Local", "Remote"]))
        };
        Self {
            sent_bytes: bytes(
                "etcd_network_peer_sent_bytes_total",
                "The number of bytes sent to a peer.",
                "To",
            ),
            received_bytes: bytes(
                "etcd_network_peer_received_bytes_total",
                "The number of bytes received from a peer.",
                "From",
            ),
            sent_failures: bytes(
                "etcd_network_peer_sent_failures_total",
                "The number of frames to a peer that were dropped.",
                "To",
            ),
            received_failures: counter(
                "etcd_network_peer_received_failures_total",
                "The number of connections from a peer that failed or delivered invalid data.",
                &["From"],
            ),
            round_trip_seconds: histograms(
                registry,
                "etcd_network_peer_round_trip_time_seconds",
                "The round-trip time of a handshake on an open connection to a peer.",
                doubling_buckets(0.0001, 16),
                &["To"],
            ),
            known: gauge(
                "etcd_network_known_peers",
                "Whether a peer is a member (1) or has been removed (0).",
            ),
            active: gauge(
                "etcd_network_active_peers",
                "Whether this member is connected to a peer (1) or not (0).",
            ),
            disconnected: counter(
                "etcd_network_disconnected_peers_total",
                "The number of lost connections to a peer.",
                &["Local", "Remote"],
            ),
            sent_frames: counter(
                "quorate_peer_sent_frames_total",
                "The number of frames passed to a peer's connection.",
                &["To"],
            ),
            received_frames: register(
                registry,
                IntCounter::new(
                    "quorate_peer_received_frames_total",
                    "The number of frames received from all peers.",
                ),
            ),
        }
    }
}

/// The frame counters for one peer in one direction.
pub(crate) struct FrameCounters {
    count: IntCounter,
    bytes: Counter,
}

impl FrameCounters {
    pub fn count(&self, bytes: usize) {
        self.count.inc();
        self.bytes.inc_by(bytes as f64);
    }
}

impl Metrics {
    pub(crate) fn frames_to(&self, peer: MemberId) -> FrameCounters {
        let (peers, to) = (&self.peers, [peer.to_string()]);
        FrameCounters {
            count: peers.sent_frames.with_label_values(&to),
            bytes: peers.sent_bytes.with_label_values(&to),
        }
    }

    pub(crate) fn frames_from(&self, peer: MemberId) -> FrameCounters {
        let bytes = self.peers.received_bytes.with_label_values(&[&peer.to_string()]);
        FrameCounters { count: self.peers.received_frames.clone(), bytes }
    }

    pub(crate) fn peer_send_failed(&self, to: MemberId) {
        self.peers.sent_failures.with_label_values(&[&to.to_string()]).inc();
    }

    pub(crate) fn peer_receive_failed(&self, from: MemberId) {
        self.peers.received_failures.with_label_values(&[&from.to_string()]).inc();
    }

    pub(crate) fn observe_round_trip(&self, to: MemberId, round_trip: Duration) {
        self.peers.round_trip_seconds.with_label_values(&[&to.to_string()]).observe(round_trip.as_secs_f64());
    }

    /// Records that a peer became a member or was removed.
    pub(crate) fn set_peer_known(&self, local: MemberId, peer: MemberId, known: bool) {
        self.peers.known.with_label_values(&[&local.to_string(), &peer.to_string()]).set(i64::from(known));
    }

    pub(crate) fn peer_connected(&self, local: MemberId, peer: MemberId) {
        self.peers.active.with_label_values(&[&local.to_string(), &peer.to_string()]).set(1);
    }

    pub(crate) fn is_peer_connected(&self, local: MemberId, peer: MemberId) -> bool {
        self.peers.active.with_label_values(&[&local.to_string(), &peer.to_string()]).get() > 0
    }

    pub(crate) fn peer_lost(&self, local: MemberId, peer: MemberId) {
        let labels = [&local.to_string(), &peer.to_string()];
        self.peers.active.with_label_values(&labels).set(0);
        self.peers.disconnected.with_label_values(&labels).inc();
    }
}
