//! An endless random sequence of commands.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::draw::{Draw, Extremes};
use crate::generators::{self, Generator, Transfers};
use crate::machine::{Clock, Machine, Proposal};

/// The commands that only an unused store accepts, in the order in which a sequence may start with them.
const IMPORTS: [&str; 8] = [
    "keys/Import",
    "keys/Import",
    "keys/EndImport",
    "tree/Import",
    "tree/Import",
    "tree/EndImport",
    "streams/Import",
    "jobs/Bootstrap",
];
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Draws commands for the current state of a machine. The seed and that state determine them.
pub struct Sequence {
    rng: SmallRng,
    extremes: Extremes,
    /// The generators with their weights in this sequence.
    generators: Vec<Generator>,
    /// The generators that run first, in reverse order.
    opening: Vec<Generator>,
    transfers: Transfers,
    clock: Clock,
}

impl Sequence {
    #[must_use]
    pub fn new(seed: u64, extremes: Extremes) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut generators: Vec<Generator> = generators::all().copied().collect();
        let names: &[&str] =
            if seed % 2 == 1 { &IMPORTS } else { &["tree/SetInitialIndex", "jobs/Bootstrap"] };
        let by_name = |name: &&str| generators.iter().find(|known| known.kind.to_string() == *name).copied();
        let opening = names.iter().rev().map(|name| by_name(name).expect("the generator exists")).collect();
        // With equal weights in every sequence, removals would keep every state small.
        for generator in &mut generators {
            generator.weight *= [1, 4, 4, 16][rng.random_range(0..4)];
        }
        Self { rng, extremes, generators, opening, transfers: Transfers::default(), clock: Clock::default() }
    }

    /// Returns the times of the entry that [`Self::next_proposal`] returned last.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Advances time and returns the next command, which may be one that `leader`'s timers propose.
    pub fn next_proposal(&mut self, leader: &mut Machine) -> Proposal {
        self.advance_time();
        if self.opening.is_empty()
            && self.rng.random_ratio(1, 4)
            && let Some(proposal) = leader.next_due_proposal(self.clock)
        {
            return proposal;
        }
        let tables = leader.store().read();
        loop {
            let generator = self.opening.pop().unwrap_or_else(|| {
                let chosen = self.generators.choose_weighted(&mut self.rng, |generator| generator.weight);
                *chosen.expect("there are generators")
            });
            let mut draw = Draw {
                rng: &mut self.rng,
                tables: &tables,
                transfers: &mut self.transfers,
                index: leader.next_index(),
                clock: self.clock,
                odds: self.extremes.odds,
                bytes_left: self.extremes.request_bytes,
            };
            if let Some(command) = (generator.generate)(&mut draw) {
                assert_eq!(generators::kind_of(&command), generator.kind, "a generator drew another kind");
                return Proposal {
                    kind: generator.kind,
                    ..Proposal::new(&generators::authorized(command, &tables))
                };
            }
        }
    }

    fn advance_time(&mut self) {
        match self.rng.random_range(0..1000) {
            0 => self.clock.advance(DAY * self.rng.random_range(1..400)),
            // The wall clock is set forward. Entry timestamps never go back.
            1 => self.clock.wall.0 += DAY.as_nanos() as u64,
            2..6 => self.clock.advance(Duration::from_secs(30)),
            6..30 => self.clock.advance(Duration::from_secs(1)),
            30..200 => {}
            _ => self.clock.advance(Duration::from_millis(1)),
        }
    }
}
