//! The number of attempts of a transaction, and the backoff between them.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::Duration;

/// Limits on retrying a transaction whose keys were changed concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct RetryPolicy {
    /// The maximum number of attempts. At least one is always made.
    pub attempts_max: u32,
    /// The time after which no new attempt starts. A running attempt is not cancelled, because its outcome
    /// would be unknown.
    pub deadline: Duration,
    /// The maximum wait before the second attempt. It doubles with each further attempt.
    pub backoff_min: Duration,
    /// The maximum wait before any attempt.
    pub backoff_max: Duration,
}

impl Default for RetryPolicy {
    /// Allows 100 attempts within 10 s, with a backoff from 5 ms to 500 ms.
    fn default() -> Self {
        Self {
            attempts_max: 100,
            deadline: Duration::from_secs(10),
            backoff_min: Duration::from_millis(5),
            backoff_max: Duration::from_millis(500),
        }
    }
}

impl RetryPolicy {
    /// Returns a policy without retries: a transaction fails on the first conflict.
    pub fn once() -> Self {
        Self { attempts_max: 1, ..Self::default() }
    }

    /// Sets the maximum number of attempts.
    pub fn attempts(self, max: u32) -> Self {
        Self { attempts_max: max, ..self }
    }

    /// Sets the time after which no new attempt starts.
    pub fn deadline(self, after: Duration) -> Self {
        Self { deadline: after, ..self }
    }

    /// Sets the backoff: up to `min` before the second attempt, doubling with each further attempt, and never
    /// more than `max`.
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        (self.backoff_min, self.backoff_max) = (min, max.max(min));
        self
    }

    /// Returns the wait after `attempts` attempts. It is a random 50 to 100 percent of the maximum, so that
    /// conflicting transactions do not collide again.
    pub(crate) fn pause(&self, attempts: u32) -> Duration {
        let doubled = self.backoff_min.saturating_mul(1_u32.checked_shl(attempts - 1).unwrap_or(u32::MAX));
        let longest = doubled.min(self.backoff_max);
        // The standard library seeds its hasher keys from the operating system's random number generator.
        let random = RandomState::new().build_hasher().finish();
        longest.mul_f64(0.5 + (random >> 11) as f64 / (1_u64 << 54) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_differ() {
        let policy = RetryPolicy::default().backoff(Duration::from_millis(4), Duration::from_millis(100));
        let pauses: Vec<Duration> = (1..40).map(|attempts| policy.pause(attempts)).collect();
        assert!(pauses[0] >= Duration::from_millis(2) && pauses[0] <= Duration::from_millis(4), "{pauses:?}");
        assert!(pauses[20..].iter().all(|pause| *pause >= Duration::from_millis(50)), "{pauses:?}");
        assert!(pauses.iter().all(|pause| *pause <= Duration::from_millis(100)), "{pauses:?}");
        assert!(pauses[20..].iter().any(|pause| *pause != pauses[20]), "{pauses:?}");
    }
}
