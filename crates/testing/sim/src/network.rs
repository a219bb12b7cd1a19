//! The simulated network, which decides the outcome of each frame between two members.
//!
//! Frames on a *loose* connection may be lost, delayed, duplicated, reordered or corrupted. Raft messages use
//! these, because they must tolerate any fault. A *strict* connection models one TCP connection, as used for
//! forwarded requests and snapshot transfers. It preserves order. Instead of losing or corrupting a frame it
//! breaks, and all frames in flight on it are dropped.
//!
//! Invariants:
//!
//! - A frame that is sent while its link is cut is never delivered.
//! - The outcomes depend only on the seed.

use std::collections::BTreeMap;

use crate::rng::{Ppm, Rng};

/// Fault probabilities per frame.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkFaults {
    pub loss: Ppm,
    pub duplicate: Ppm,
    pub corrupt: Ppm,
    /// The probability that a frame is delayed by up to `late_nanos_max`, which lets later frames overtake
    /// it.
    pub late: Ppm,
    pub late_nanos_max: u64,
}

/// Counts of the network events so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkCounts {
    pub sent: u64,
    pub lost: u64,
    pub cut: u64,
    pub duplicated: u64,
    pub corrupted: u64,
    pub late: u64,
    pub broken: u64,
    pub partitions: u64,
}

impl NetworkCounts {
    /// Returns the fault counts by kind, for the summary table.
    #[must_use]
    pub fn faults(&self) -> [(&'static str, u64); 7] {
        [
            ("network: frame lost", self.lost),
            ("network: frame sent on a cut link", self.cut),
            ("network: frame duplicated", self.duplicated),
            ("network: frame corrupted", self.corrupted),
            ("network: frame delayed", self.late),
            ("network: connection broken", self.broken),
            ("network: partition", self.partitions),
        ]
    }
}

/// The outcome of sending a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameOutcome {
    /// The frame arrives at `at`, and a duplicate may arrive at `duplicate_at`.
    Arrives {
        at: u64,
        duplicate_at: Option<u64>,
    },
    /// The frame arrives with this bit flipped.
    Corrupt {
        at: u64,
        bit: u64,
    },
    Lost,
    /// The strict connection breaks, and the sender notices at `known_at`.
    Broken {
        known_at: u64,
    },
}

/// The fault state of one direction of a link.
#[derive(Clone, Copy, Default)]
struct Link {
    cut: bool,
    /// The interval at which a flapping link alternates between open and cut, or 0 if it does not flap.
    flap_nanos: u64,
    extra_delay_nanos: u64,
}

/// The links between all nodes, which are identified by index.
pub struct SimNetwork {
    rng: Rng,
    links: BTreeMap<(usize, usize), Link>,
    /// For each strict connection, the arrival time of its last frame and the number of times it has broken.
    strict: BTreeMap<(usize, usize, u8), (u64, u64)>,
    pub faults: NetworkFaults,
    pub counts: NetworkCounts,
    base_delay_nanos: u64,
    /// A bandwidth limit on the strict connections of one priority: the priority, and the nanoseconds per
    /// KiB. Frames are sent one after another.
    pub bandwidth_limit: Option<(u8, u64)>,
}

impl SimNetwork {
    #[must_use]
    pub fn new(rng: Rng, base_delay_nanos: u64) -> Self {
        Self {
            rng,
            links: BTreeMap::new(),
            strict: BTreeMap::new(),
            faults: NetworkFaults::default(),
            counts: NetworkCounts::default(),
            base_delay_nanos,
            bandwidth_limit: None,
        }
    }

    #[must_use]
    pub fn is_cut(&self, now: u64, from: usize, to: usize) -> bool {
        self.links
            .get(&(from, to))
            .is_some_and(|link| link.cut || link.flap_nanos > 0 && (now / link.flap_nanos) % 2 == 1)
    }

    /// Cuts one direction of a link.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.links.entry((from, to)).or_default().cut = true;
    }

    /// Makes one direction of a link alternate between open and cut.
    pub fn flap(&mut self, from: usize, to: usize, period_nanos: u64) {
        self.links.entry((from, to)).or_default().flap_nanos = period_nanos;
    }

    pub fn set_extra_delay(&mut self, from: usize, to: usize, extra_delay_nanos: u64) {
        self.links.entry((from, to)).or_default().extra_delay_nanos = extra_delay_nanos;
    }

    /// Restores all links and removes extra delays.
    pub fn heal(&mut self) {
        self.links.clear();
    }

    /// Returns how often the strict connection has broken. Frames sent before the last break must not be
    /// delivered.
    #[must_use]
    pub fn break_count(&self, from: usize, to: usize, priority: u8) -> u64 {
        self.strict.get(&(from, to, priority)).map_or(0, |(_, breaks)| *breaks)
    }

    /// Breaks all strict connections of a member, after a crash or a long pause.
    pub fn break_all(&mut self, member: usize) {
        for ((from, to, _), (_, breaks)) in &mut self.strict {
            if *from == member || *to == member {
                *breaks += 1;
            }
        }
    }

    /// Breaks one strict connection.
    pub fn break_one(&mut self, from: usize, to: usize, priority: u8) {
        self.strict.entry((from, to, priority)).or_default().1 += 1;
        self.counts.broken += 1;
    }

    /// Decides the outcome of sending a frame of `len` bytes.
    pub fn send(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        priority: u8,
        strict: bool,
        len: usize,
    ) -> FrameOutcome {
        self.counts.sent += 1;
        let link = self.links.get(&(from, to)).copied().unwrap_or_default();
        // Model about 10 Gbit/s, plus queueing jitter.
        let mut delay = self.base_delay_nanos + self.rng.exponential(self.base_delay_nanos / 2 + 1);
        delay += link.extra_delay_nanos + len as u64;
        if self.rng.chance(self.faults.late) {
            self.counts.late += 1;
            delay += self.rng.below(self.faults.late_nanos_max.max(1));
        }
        let cut = self.is_cut(now, from, to);
        let lost = cut || self.rng.chance(self.faults.loss);
        let corrupt = !lost && self.rng.chance(self.faults.corrupt);
        self.counts.cut += u64::from(cut);
        self.counts.lost += u64::from(lost && !cut);
        self.counts.corrupted += u64::from(corrupt);
        if strict {
            let bandwidth_limit =
                self.bandwidth_limit.filter(|(bandwidth_limit, _)| *bandwidth_limit == priority);
            let transmission_nanos =
                bandwidth_limit.map_or(0, |(_, kib_nanos)| kib_nanos * len as u64 / 1024);
            let (last, _) = self.strict.entry((from, to, priority)).or_default();
            *last = (now + delay).max(*last + 1) + transmission_nanos;
            let at = *last;
            if lost {
                self.break_one(from, to, priority);
                return FrameOutcome::Broken { known_at: now + delay };
            }
            return if corrupt {
                self.corrupt(at, len)
            } else {
                FrameOutcome::Arrives { at, duplicate_at: None }
            };
        }
        if lost {
            return FrameOutcome::Lost;
        }
        if corrupt {
            return self.corrupt(now + delay, len);
        }
        let is_duplicated = self.rng.chance(self.faults.duplicate);
        self.counts.duplicated += u64::from(is_duplicated);
        let duplicate_at =
            is_duplicated.then(|| now + delay + self.rng.below(self.faults.late_nanos_max.max(1_000_000)));
        FrameOutcome::Arrives { at: now + delay, duplicate_at }
    }

    fn corrupt(&mut self, at: u64, len: usize) -> FrameOutcome {
        FrameOutcome::Corrupt { at, bit: self.rng.below(len.max(1) as u64 * 8) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_connection_preserves_order_and_breaks_instead_of_dropping() {
        let mut network = SimNetwork::new(Rng::new(1), 100_000);
        network.faults = NetworkFaults {
            loss: Ppm(100_000),
            duplicate: Ppm(500_000),
            late: Ppm(500_000),
            late_nanos_max: 50_000_000,
            ..NetworkFaults::default()
        };
        let (mut last, mut broken) = (0, 0);
        for now in (0..1_000_000).step_by(1_000) {
            match network.send(now, 0, 1, 2, true, 100) {
                FrameOutcome::Arrives { at, duplicate_at } => {
                    assert!(at > last && duplicate_at.is_none());
                    last = at;
                }
                FrameOutcome::Broken { .. } => broken += 1,
                outcome => panic!("{outcome:?}"),
            }
        }
        assert!(broken > 50 && network.break_count(0, 1, 2) == broken, "{broken}");
    }

    #[test]
    fn a_cut_has_a_direction_and_a_flapping_link_opens_again() {
        let mut network = SimNetwork::new(Rng::new(1), 100_000);
        network.cut(0, 1);
        assert_eq!(network.send(0, 0, 1, 0, false, 10), FrameOutcome::Lost);
        assert!(matches!(network.send(0, 1, 0, 0, false, 10), FrameOutcome::Arrives { .. }));
        network.heal();
        network.flap(0, 1, 1_000);
        assert!(!network.is_cut(500, 0, 1) && network.is_cut(1_500, 0, 1) && !network.is_cut(2_500, 0, 1));
    }
}
