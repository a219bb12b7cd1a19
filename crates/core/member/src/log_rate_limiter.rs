//! Rate limiting for log lines that any client with access to a port can trigger.
//!
//! Invariants:
//!
//! - A recurring cause is logged immediately and then at growing intervals. Each line reports how many lines
//!   were suppressed.
//! - The number of tracked causes is bounded, even if an attacker chooses their names.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::locks::locked;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const CAUSES_MAX: usize = 64;

/// When a cause was last logged, and how many of its lines have been suppressed since.
#[derive(Debug)]
struct CauseState {
    logged_at: Instant,
    interval: Duration,
    suppressed: u64,
}

/// Limits the rate of log lines for each cause.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<BTreeMap<String, CauseState>>);

impl LogRateLimiter {
    /// Returns the number of lines suppressed since the last one if a line for `cause` may be logged, and
    /// `None` if it must be suppressed.
    pub fn permit(&self, cause: &str) -> Option<u64> {
        self.permit_at(cause, Instant::now())
    }

    fn permit_at(&self, name: &str, now: Instant) -> Option<u64> {
        let mut causes = locked(&self.0);
        if let Some(cause) = causes.get_mut(name) {
            let elapsed = now.saturating_duration_since(cause.logged_at);
            if elapsed < cause.interval {
                cause.suppressed += 1;
                return None;
            }
            let is_recurring = cause.suppressed > 0;
            let interval = if is_recurring { (2 * cause.interval).min(INTERVAL_MAX) } else { INTERVAL_MIN };
            let suppressed =
                std::mem::replace(cause, CauseState { logged_at: now, interval, suppressed: 0 }).suppressed;
            return Some(suppressed);
        }
        if causes.len() >= CAUSES_MAX
            && let Some(oldest) =
                causes.iter().min_by_key(|(_, cause)| cause.logged_at).map(|(name, _)| name.clone())
        {
            causes.remove(&oldest);
        }
        causes.insert(name.to_owned(), CauseState { logged_at: now, interval: INTERVAL_MIN, suppressed: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_logs_few_lines_and_does_not_hide_other_causes() {
        let (limiter, start) = (LogRateLimiter::default(), Instant::now());
        let lines: Vec<u64> = (0..600_000u64)
            .filter_map(|millis| limiter.permit_at("garbage", start + Duration::from_millis(millis)))
            .collect();
        assert!((10..20).contains(&lines.len()), "{} lines in ten minutes", lines.len());
        assert!(lines.iter().sum::<u64>() > 500_000, "the suppressed lines are counted");
        assert_eq!(limiter.permit_at("a certificate", start), Some(0));
        let later = start + Duration::from_secs(10_000);
        assert!(
            limiter.permit_at("garbage", later).is_some() && limiter.permit_at("garbage", later).is_none()
        );
    }

    #[test]
    fn number_of_tracked_causes_is_bounded() {
        let (limiter, now) = (LogRateLimiter::default(), Instant::now());
        (0..1000).for_each(|number| assert!(limiter.permit_at(&number.to_string(), now).is_some()));
        assert_eq!(limiter.0.lock().expect("the mutex is not poisoned").len(), CAUSES_MAX);
    }
}
