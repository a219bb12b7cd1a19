//! The schedule of an open loop: requests are due at a fixed interval, regardless of earlier responses.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

/// The due times of one thread's requests.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    first: Instant,
    end: Instant,
    requests_per_second: f64,
}

impl Schedule {
    /// Creates a schedule from `start` (inclusive) to `end` (exclusive). `phase` shifts all times by a
    /// fraction of the interval.
    pub fn new(start: Instant, end: Instant, requests_per_second: f64, phase: f64) -> Self {
        Self { first: start + Duration::from_secs_f64(phase / requests_per_second), end, requests_per_second }
    }

    /// Returns all due times in order. Each is computed from the first, so that rounding errors do not
    /// accumulate.
    pub fn due_times(self) -> impl Iterator<Item = Instant> {
        #[expect(clippy::cast_precision_loss, reason = "a run has far fewer than 2^53 requests")]
        (0_u64..)
            .map(move |number| self.first + Duration::from_secs_f64(number as f64 / self.requests_per_second))
            .take_while(move |&due| due < self.end)
    }

    /// Returns the number of requests due from `start` (inclusive) to `end` (exclusive).
    pub fn due_in(self, start: Instant, end: Instant) -> u64 {
        self.due_times().filter(|due| (start..end).contains(due)).count() as u64
    }

    /// Sends each due time when it arrives, until the receiver is dropped. This blocks the calling thread.
    pub fn send_on_time(self, sender: &mpsc::Sender<Instant>) {
        for due in self.due_times() {
            let wait = due.saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                std::thread::sleep(wait);
            }
            if sender.blocking_send(due).is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_times_keep_the_rate_and_do_not_drift() {
        let start = Instant::now();
        let schedule = Schedule::new(start, start + Duration::from_secs(10), 3000.0, 0.0);
        let times: Vec<_> = schedule.due_times().collect();
        assert_eq!(times.len(), 30_000);
        let last = times[29_997].duration_since(start).as_secs_f64();
        assert!((last - 9.999).abs() < 1e-6, "{last}");
        assert_eq!(schedule.due_in(start + Duration::from_secs(9), start + Duration::from_secs(10)), 3000);
    }

    #[test]
    fn phase_interleaves_the_threads() {
        let start = Instant::now();
        let with_phase = |phase| Schedule::new(start, start + Duration::from_secs(1), 10.0, phase);
        let first =
            |phase| with_phase(phase).due_times().next().expect("ten requests are due").duration_since(start);
        assert_eq!((first(0.0), first(0.5)), (Duration::ZERO, Duration::from_millis(50)));
    }
}
