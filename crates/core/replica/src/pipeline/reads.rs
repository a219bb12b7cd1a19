//! Batches linearizable reads into read rounds. A read round is one run of Raft's ReadIndex protocol, in
//! which the leader confirms its leadership with a quorum. At most one round is in flight, and all reads that
//! arrive in the meantime share the next one.
//!
//! Invariants: a read is completed only by a round that started after the read arrived. A round's token is
//! never reused, even across restarts of the member.

use quorate_ids::Monotonic;

/// A ReadIndex request in flight, and the reads that it will complete.
#[derive(Debug)]
struct ReadRound<T> {
    token: u64,
    reads: Vec<T>,
    since: Monotonic,
}

/// The linearizable reads that are waiting for a quorum round.
#[derive(Debug)]
pub struct ReadIndexBatcher<T> {
    waiting: Vec<T>,
    round: Option<ReadRound<T>>,
    run_id: u64,
    rounds: u64,
    count_max: usize,
}

impl<T> ReadIndexBatcher<T> {
    /// Creates an empty queue. `run_id` must differ on every start of the member.
    #[must_use]
    pub fn new(run_id: u64, count_max: usize) -> Self {
        Self { waiting: Vec::new(), round: None, run_id, rounds: 0, count_max }
    }

    /// Returns the number of reads in the current round or waiting for the next.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.len() + self.round.as_ref().map_or(0, |round| round.reads.len())
    }

    /// Adds a read. Returns false if too many are waiting. The total, including the current round, is limited
    /// to twice `count_max`, because rounds may time out repeatedly.
    #[must_use]
    pub fn accept(&mut self, read: T) -> bool {
        let fits = self.waiting.len() < self.count_max && self.count() < 2 * self.count_max;
        if fits {
            self.waiting.push(read);
        }
        fits
    }

    /// Returns whether a round should start: none is in flight and a read is waiting.
    #[must_use]
    pub fn needs_round(&self) -> bool {
        self.round.is_none() && !self.waiting.is_empty()
    }

    /// Starts a round for all waiting reads, and returns its token.
    pub fn begin_round(&mut self, now: Monotonic) -> u64 {
        assert!(self.needs_round());
        self.rounds += 1;
        let token = mix(self.run_id ^ mix(self.rounds));
        self.round = Some(ReadRound { token, reads: std::mem::take(&mut self.waiting), since: now });
        token
    }

    /// Completes the round with this token and returns its reads. A stale token returns none.
    pub fn complete_round(&mut self, token: u64) -> Vec<T> {
        self.round.take_if(|round| round.token == token).map(|round| round.reads).unwrap_or_default()
    }

    /// Abandons the current round if it started before `limit`, or unconditionally if `limit` is `None`. Its
    /// reads join the next round.
    pub fn abandon_round(&mut self, limit: Option<Monotonic>) {
        let is_late = |round: &mut ReadRound<T>| limit.is_none_or(|limit| round.since < limit);
        if let Some(round) = self.round.take_if(is_late) {
            let later = std::mem::replace(&mut self.waiting, round.reads);
            self.waiting.extend(later);
            assert!(self.count() <= 2 * self.count_max, "rounds that time out must not accumulate reads");
        }
    }

    /// Abandons and returns all reads.
    pub fn abandon_all(&mut self) -> Vec<T> {
        self.abandon_round(None);
        std::mem::take(&mut self.waiting)
    }
}

/// A bijection on 64 bits (the SplitMix64 finalizer), so that distinct rounds of one run get distinct tokens.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_that_come_during_a_round_share_the_next() {
        let mut reads = ReadIndexBatcher::new(1, 8);
        assert!(reads.accept(1));
        let first = reads.begin_round(Monotonic(0));
        assert!(reads.accept(2));
        assert!(reads.accept(3));
        assert!(!reads.needs_round());
        assert_eq!(reads.complete_round(first), vec![1]);
        let second = reads.begin_round(Monotonic(1));
        assert_eq!(reads.complete_round(first), Vec::<u64>::new());
        assert_eq!(reads.complete_round(second), vec![2, 3]);
    }

    #[test]
    fn unanswered_rounds_keep_read_count_bounded() {
        let mut reads = ReadIndexBatcher::new(1, 8);
        for round in 0..100 {
            while reads.accept(round) {}
            assert!(reads.count() <= 16, "{}", reads.count());
            reads.abandon_round(Some(Monotonic(round)));
            if reads.needs_round() {
                reads.begin_round(Monotonic(round));
            }
        }
    }

    #[test]
    fn timed_out_round_is_retried_with_new_token() {
        let mut reads = ReadIndexBatcher::new(1, 8);
        assert!(reads.accept(1));
        let first = reads.begin_round(Monotonic(0));
        reads.abandon_round(Some(Monotonic(0)));
        assert!(!reads.needs_round(), "the round has not timed out yet");
        reads.abandon_round(Some(Monotonic(1)));
        let second = reads.begin_round(Monotonic(2));
        assert_ne!(first, second);
        assert_eq!(reads.complete_round(first), Vec::<u64>::new());
        assert_eq!(reads.complete_round(second), vec![1]);
    }
}
