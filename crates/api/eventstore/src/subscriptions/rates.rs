//! Measures the rate at which subscriptions and consumers settle events. The totals are in the log, so each
//! node computes the rates locally.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_models::streams::subscriptions;
use quorate_net::listener::ShutdownSignal;
use quorate_store::Tables;

use crate::EventStoreState;

/// The sampling interval. A rate covers the time since the second most recent sample.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

struct RateSample {
    taken_at: Instant,
    /// The settled totals by subscription or consumer number. The two share one number space.
    settled: HashMap<u64, u64>,
}

/// The number of events settled recently, and the resulting rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SettlementRate {
    pub events: i64,
    /// The events per second, rounded up so that 0 means no progress at all.
    pub per_second: i32,
}

/// The two most recent samples, oldest first.
#[derive(Default)]
pub(crate) struct SettlementRates(Mutex<Vec<RateSample>>);

impl SettlementRates {
    fn record(&self, settled: HashMap<u64, u64>, taken_at: Instant) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == 2 {
            samples.remove(0);
        }
        samples.push(RateSample { taken_at, settled });
    }

    /// Returns the rate of the subscription or consumer `number`, whose total is `settled` at `now`.
    pub(super) fn rate(&self, number: u64, settled: u64, now: Instant) -> SettlementRate {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(oldest) = samples.first() else { return SettlementRate::default() };
        let events = settled.saturating_sub(oldest.settled.get(&number).copied().unwrap_or(0));
        let seconds = now.duration_since(oldest.taken_at).as_secs_f64().max(1.0);
        SettlementRate { events: events.cast_signed(), per_second: (events as f64 / seconds).ceil() as i32 }
    }
}

fn settled(tables: &Tables) -> HashMap<u64, u64> {
    let mut totals = HashMap::new();
    for (number, subscription) in subscriptions::list_subscriptions(tables) {
        totals.insert(number, subscription.settled);
        totals.extend(
            subscriptions::consumers(tables, number)
                .iter()
                .map(|(consumer_number, consumer)| (*consumer_number, consumer.settled)),
        );
    }
    totals
}

impl EventStoreState {
    /// Takes samples until the node stops.
    pub(crate) async fn measure_rates(self: Arc<Self>, stopping: ShutdownSignal) {
        let sampling = async {
            self.handle.wait_for_replay().await;
            while self.handle.status().failed.is_none() {
                let settled = settled(&self.handle.store().read());
                self.rates.record(settled, Instant::now());
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        };
        tokio::select! {
            () = sampling => {}
            () = stopping.wait() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_recent_samples_and_drops_to_zero() {
        let (rates, start) = (SettlementRates::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        rates.record([(1, 1000)].into(), at(0));
        rates.record([(1, 1500)].into(), at(5));
        assert_eq!(rates.rate(1, 1800, at(8)), SettlementRate { events: 800, per_second: 100 });
        assert_eq!(
            rates.rate(2, 3, at(8)),
            SettlementRate { events: 3, per_second: 1 },
            "a consumer that has no sample yet"
        );
        rates.record([(1, 1800)].into(), at(10));
        rates.record([(1, 1800)].into(), at(15));
        assert_eq!(rates.rate(1, 1800, at(16)), SettlementRate::default());
    }
}
