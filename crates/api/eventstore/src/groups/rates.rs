//! How fast groups and consumers settle events. Their totals are in the log, so each node measures for itself.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_models::streams::subscriptions;
use quorate_net::listener::Stopping;
use quorate_store::Tables;

use crate::Shared;

/// A rate is of the time since the sample before the last one.
const SAMPLE_EVERY: Duration = Duration::from_secs(5);

struct Sample {
    at: Instant,
    /// By the numbers of groups and consumers, of which no two have the same.
    settled: HashMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rate {
    pub events: i64,
    /// Rounded up: 0 says that nothing moves.
    pub per_second: i32,
}

/// The last two samples, the older one first.
#[derive(Default)]
pub(crate) struct Rates(Mutex<Vec<Sample>>);

impl Rates {
    fn note(&self, settled: HashMap<u64, u64>, at: Instant) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == 2 {
            samples.remove(0);
        }
        samples.push(Sample { at, settled });
    }

    /// Of a group or consumer that has `settled` so many by `now`.
    pub(super) fn of(&self, number: u64, settled: u64, now: Instant) -> Rate {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(then) = samples.first() else { return Rate::default() };
        let events = settled.saturating_sub(then.settled.get(&number).copied().unwrap_or(0));
        let seconds = now.duration_since(then.at).as_secs_f64().max(1.0);
        Rate { events: events.cast_signed(), per_second: (events as f64 / seconds).ceil() as i32 }
    }
}

fn settled(tables: &Tables) -> HashMap<u64, u64> {
    let mut all = HashMap::new();
    for (number, group) in subscriptions::list_subscriptions(tables) {
        all.insert(number, group.settled);
        all.extend(subscriptions::consumers(tables, number).iter().map(|(own, consumer)| (*own, consumer.settled)));
    }
    all
}

impl Shared {
    /// Goes on until the node stops.
    pub(crate) async fn measure_rates(self: Arc<Self>, stopping: Stopping) {
        let sampling = async {
            self.handle.wait_for_replay().await;
            while self.handle.status().failed.is_none() {
                let settled = settled(&self.handle.store().read());
                self.rates.note(settled, Instant::now());
                tokio::time::sleep(SAMPLE_EVERY).await;
            }
        };
        tokio::select! {
            () = sampling => {}
            () = stopping.begun() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_of_the_last_seconds_and_falls_to_nothing() {
        let (rates, start) = (Rates::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        rates.note([(1, 1000)].into(), at(0));
        rates.note([(1, 1500)].into(), at(5));
        assert_eq!(rates.of(1, 1800, at(8)), Rate { events: 800, per_second: 100 });
        assert_eq!(rates.of(2, 3, at(8)), Rate { events: 3, per_second: 1 }, "one that is new");
        rates.note([(1, 1800)].into(), at(10));
        rates.note([(1, 1800)].into(), at(15));
        assert_eq!(rates.of(1, 1800, at(16)), Rate::default());
    }
}
