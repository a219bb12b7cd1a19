//! What is counted of the way to other members and back.

use std::time::Duration;

use prometheus::{Counter, CounterVec, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};
use quorate_ids::MemberId;

use super::{Metrics, doubling, histograms, register};

/// A snapshot's way in one direction, by the peer at its other end.
pub(crate) struct Snapshots {
    successes: IntCounterVec,
    failures: IntCounterVec,
    under_way: IntGaugeVec,
    seconds: HistogramVec,
}

impl Snapshots {
    pub fn new(registry: &Registry, verb: &str, label: &str) -> Self {
        const BUCKETS: (f64, usize) = (0.1, 10);
        let opts = |what: &str, help: &str| {
            Opts::new(format!("etcd_network_snapshot_{verb}_{what}"), format!("Snapshots to {verb}: {help}."))
        };
        let counter = |what, help| register(registry, IntCounterVec::new(opts(what, help), &[label]));
        let under_way = IntGaugeVec::new(opts("inflights_total", "under way"), &[label]);
        let name = format!("etcd_network_snapshot_{verb}_total_duration_seconds");
        let help = format!("How long it took to {verb} a snapshot.");
        Self {
            successes: counter("success", "done"),
            failures: counter("failures", "given up"),
            under_way: register(registry, under_way),
            seconds: histograms(registry, &name, &help, doubling(BUCKETS.0, BUCKETS.1), &[label]),
        }
    }

    pub fn begun(&self, peer: MemberId) {
        self.under_way.with_label_values(&[&peer.to_string()]).inc();
    }

    pub fn ended(&self, peer: MemberId, took: Duration, well: bool) {
        let peer = peer.to_string();
        self.under_way.with_label_values(&[&peer]).dec();
        if well {
            self.successes.with_label_values(&[&peer]).inc();
            self.seconds.with_label_values(&[&peer]).observe(took.as_secs_f64());
        } else {
            self.failures.with_label_values(&[&peer]).inc();
        }
    }
}

/// Metrics of the connections to the other members.
pub(super) struct Peers {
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

impl Peers {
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
            sent_bytes: bytes("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", "To"),
            received_bytes: bytes(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from a peer.",
                "From",
            ),
            sent_failures: bytes(
                "etcd_network_peer_sent_failures_total",
                "Frames to a peer that were dropped.",
                "To",
            ),
            received_failures: counter(
                "etcd_network_peer_received_failures_total",
                "Connections from a peer that broke, or brought what makes no sense.",
                &["From"],
            ),
            round_trip_seconds: histograms(
                registry,
                "etcd_network_peer_round_trip_time_seconds",
                "How long a peer takes to answer a handshake on an open connection.",
                doubling(0.0001, 16),
                &["To"],
            ),
            known: gauge("etcd_network_known_peers", "Peers that are members: 1, or 0 once they are not."),
            active: gauge("etcd_network_active_peers", "Peers that this member is connected to."),
            disconnected: counter(
                "etcd_network_disconnected_peers_total",
                "Connections to a peer that were lost.",
                &["Local", "Remote"],
            ),
            sent_frames: counter(
                "quorate_peer_sent_frames_total",
                "Frames handed to a peer's connection.",
                &["To"],
            ),
            received_frames: register(
                registry,
                IntCounter::new("quorate_peer_received_frames_total", "Frames from all peers."),
            ),
        }
    }
}

/// Counts frames between this member and one peer, in one direction.
pub(crate) struct Frames {
    count: IntCounter,
    bytes: Counter,
}

impl Frames {
    pub fn count(&self, bytes: usize) {
        self.count.inc();
        self.bytes.inc_by(bytes as f64);
    }
}

impl Metrics {
    pub(crate) fn frames_to(&self, peer: MemberId) -> Frames {
        let (peers, to) = (&self.peers, [peer.to_string()]);
        Frames {
            count: peers.sent_frames.with_label_values(&to),
            bytes: peers.sent_bytes.with_label_values(&to),
        }
    }

    pub(crate) fn frames_from(&self, peer: MemberId) -> Frames {
        let bytes = self.peers.received_bytes.with_label_values(&[&peer.to_string()]);
        Frames { count: self.peers.received_frames.clone(), bytes }
    }

    pub(crate) fn peer_send_failed(&self, to: MemberId) {
        self.peers.sent_failures.with_label_values(&[&to.to_string()]).inc();
    }

    pub(crate) fn peer_receive_failed(&self, from: MemberId) {
        self.peers.received_failures.with_label_values(&[&from.to_string()]).inc();
    }

    pub(crate) fn peer_answered(&self, to: MemberId, after: Duration) {
        self.peers.round_trip_seconds.with_label_values(&[&to.to_string()]).observe(after.as_secs_f64());
    }

    /// A peer became a member, or is none any more.
    pub(crate) fn peer_is_known(&self, local: MemberId, peer: MemberId, known: bool) {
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
