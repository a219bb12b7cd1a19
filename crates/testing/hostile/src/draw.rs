//! Random values that are usually small and sometimes extreme.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_store::Tables;
use rand::Rng as _;
use rand::rngs::SmallRng;

use crate::generators::Transfers;
use crate::machine::Clock;

/// How extreme the commands of a sequence are.
#[derive(Clone, Copy, Debug)]
pub struct Extremes {
    /// One in this many sizes, counts and numbers is extreme.
    pub odds: usize,
    /// The approximate limit on the size of a command, like `--max-request-bytes`.
    pub request_bytes: usize,
}

const EXTREME_NUMBERS: [u64; 8] =
    [0, 255, i32::MAX as u64, u32::MAX as u64, 1 << 62, i64::MAX as u64 - 1, i64::MAX as u64, u64::MAX];
/// What an element of a list adds to the size of a request, besides its strings.
const ELEMENT_BYTES: usize = 8;

/// What a generator draws from: random numbers, the state of the tables, and the size left for one command.
pub(crate) struct Draw<'a> {
    pub rng: &'a mut SmallRng,
    pub tables: &'a Tables,
    pub transfers: &'a mut Transfers,
    /// The index that the command will have.
    pub index: LogIndex,
    pub clock: Clock,
    pub odds: usize,
    pub bytes_left: usize,
}

impl Draw<'_> {
    pub fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    pub fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    pub fn flag(&mut self) -> bool {
        self.one_in(2)
    }

    pub fn is_extreme(&mut self) -> bool {
        self.one_in(self.odds)
    }

    pub fn one_of<T: Clone, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.below(N)].clone()
    }

    /// Picks one of `choices`, if there are any.
    pub fn pick<T>(&mut self, mut choices: Vec<T>) -> Option<T> {
        (!choices.is_empty()).then(|| choices.swap_remove(self.below(choices.len())))
    }

    pub fn maybe<T>(&mut self, generate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| generate(self))
    }

    pub fn array<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.rng.random())
    }

    /// Returns a number up to `max`. Numbers are cheap, so they are extreme more often than sizes.
    pub fn number(&mut self, max: u64) -> u64 {
        let is_extreme = self.one_in(self.odds.min(5));
        max.min(if is_extreme { self.one_of(EXTREME_NUMBERS) } else { self.below(10) as u64 })
    }

    pub fn number_u32(&mut self) -> u32 {
        self.number(u32::MAX.into()) as u32
    }

    pub fn signed(&mut self) -> i64 {
        let number = self.number(u64::MAX) as i64;
        if self.one_in(5) { !number } else { number }
    }

    /// Returns a size up to `max` that fits in the request.
    pub fn size(&mut self, max: usize) -> usize {
        let wanted = match self.is_extreme() {
            true if self.flag() => max,
            true => self.one_of([255, 256, 900, 1024, 8192, 65_536]),
            false => self.below(24),
        };
        let size = wanted.min(max).min(self.bytes_left);
        self.bytes_left -= size;
        size
    }

    pub fn text(&mut self, bytes_max: usize) -> String {
        self.one_of(["a", "b"]).repeat(self.size(bytes_max))
    }

    pub fn value(&mut self) -> Bytes {
        vec![self.one_of([0, b'v', 0xff]); self.size(usize::MAX)].into()
    }

    /// Returns one of `count` short names, or the same name padded to `bytes_max`. Names repeat, so that
    /// commands meet each other's objects.
    pub fn name(&mut self, count: usize, bytes_max: usize) -> String {
        let mut name = format!("n{}", self.below(count));
        if self.is_extreme() && self.bytes_left >= bytes_max {
            name += &"_".repeat(bytes_max - name.len());
        }
        self.bytes_left = self.bytes_left.saturating_sub(name.len());
        name
    }

    /// Returns between 1 and `max` elements that fit in the request. `generate` receives the element's index.
    pub fn list<T>(&mut self, max: usize, mut generate: impl FnMut(&mut Self, usize) -> T) -> Vec<T> {
        let is_long = self.is_extreme();
        let count = if is_long { max } else { max.min(1 + self.below(4)) };
        // A few huge elements would otherwise use up the request before a list gets long.
        let odds = self.odds;
        self.odds = if is_long { odds.max(count) } else { odds };
        let mut elements = Vec::new();
        while elements.len() < count && (elements.is_empty() || self.bytes_left > 0) {
            self.bytes_left = self.bytes_left.saturating_sub(ELEMENT_BYTES);
            elements.push(generate(self, elements.len()));
        }
        self.odds = odds;
        elements
    }

    /// Like [`Self::list`], but usually empty.
    pub fn rare_list<T>(&mut self, max: usize, generate: impl FnMut(&mut Self, usize) -> T) -> Vec<T> {
        if self.one_in(4) { self.list(max, generate) } else { Vec::new() }
    }
}
