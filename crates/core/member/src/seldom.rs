//! Lines of the log that whoever reaches a port could cause.
//!
//! Invariants: a cause that goes on costs a line at first, then after ever longer pauses, each with the number of those that
//! were left out; what is kept of causes is bounded, whatever they are called.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::locks::locked;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const CAUSES_MAX: usize = 64;

#[derive(Debug)]
struct Cause {
    told: Instant,
    pause: Duration,
    untold: u64,
}

/// Rate limits log lines by their cause.
#[derive(Debug, Default)]
pub struct Seldom(Mutex<BTreeMap<String, Cause>>);

impl Seldom {
    /// `Some` where a line with this cause may be written now: how many were not since the last one.
    pub fn line(&self, cause: &str) -> Option<u64> {
        self.line_at(cause, Instant::now())
    }

    fn line_at(&self, name: &str, now: Instant) -> Option<u64> {
        let mut causes = locked(&self.0);
        if let Some(cause) = causes.get_mut(name) {
            let since = now.saturating_duration_since(cause.told);
            if since < cause.pause {
                cause.untold += 1;
                return None;
            }
            let goes_on = cause.untold > 0;
            let pause = if goes_on { (2 * cause.pause).min(PAUSE_MAX) } else { PAUSE_MIN };
            let untold = std::mem::replace(cause, Cause { told: now, pause, untold: 0 }).untold;
            return Some(untold);
        }
        if causes.len() >= CAUSES_MAX
            && let Some(oldest) =
                causes.iter().min_by_key(|(_, cause)| cause.told).map(|(name, _)| name.clone())
        {
            causes.remove(&oldest);
        }
        causes.insert(name.to_owned(), Cause { told: now, pause: PAUSE_MIN, untold: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_costs_few_lines_and_hides_no_other_cause() {
        let (seldom, begun) = (Seldom::default(), Instant::now());
        let lines: Vec<u64> = (0..600_000u64)
            .filter_map(|at| seldom.line_at("garbage", begun + Duration::from_millis(at)))
            .collect();
        assert!((10..20).contains(&lines.len()), "{} lines in ten minutes", lines.len());
        assert!(lines.iter().sum::<u64>() > 500_000, "the others are counted");
        assert_eq!(seldom.line_at("a certificate", begun), Some(0));
        let later = begun + Duration::from_secs(10_000);
        assert!(seldom.line_at("garbage", later).is_some() && seldom.line_at("garbage", later).is_none());
    }

    #[test]
    fn causes_that_somebody_makes_up_are_bounded() {
        let (seldom, now) = (Seldom::default(), Instant::now());
        (0..1000).for_each(|number| assert!(seldom.line_at(&number.to_string(), now).is_some()));
        assert_eq!(seldom.0.lock().expect("free").len(), CAUSES_MAX);
    }
}
