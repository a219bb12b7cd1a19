//! The "extra statistics" of a persistent subscription: the time from sending an event to a consumer until it
//! responds. Only the node that serves the consumer measures and reports them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Instant;

use quorate_eventstore_wire::eventstore::persistent_subscriptions::subscription_info::Measurement;
use quorate_models::streams::subscriptions::DeliveryPosition;

/// The number of recent events that the statistics cover.
const SAMPLES_MAX: usize = 250;

/// The reported quantiles, in thousandths.
const QUANTILES: [(&str, usize); 13] = [
    ("Median", 500),
    ("Fastest", 0),
    ("Quintile 1", 0),
    ("Quintile 2", 200),
    ("Quintile 3", 400),
    ("Quintile 4", 600),
    ("Quintile 5", 800),
    ("90%", 900),
    ("95%", 950),
    ("99%", 990),
    ("99.5%", 995),
    ("99.9%", 999),
    ("Highest", 1000),
];

/// A consumer's recent latencies in milliseconds.
type Samples = Mutex<VecDeque<u32>>;

/// The latencies of this node's consumers, by consumer number.
#[derive(Default)]
pub(crate) struct AckLatencies(Mutex<HashMap<u64, Weak<Samples>>>);

impl AckLatencies {
    /// Starts measuring for a consumer, until the timer is dropped.
    pub(super) fn start(&self, consumer: u64) -> AckTimer {
        let timer = AckTimer::default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == all.capacity() {
            all.retain(|_, samples| samples.strong_count() > 0);
        }
        all.insert(consumer, Arc::downgrade(&timer.samples));
        timer
    }

    pub(super) fn measurements(&self, consumer: u64) -> Vec<Measurement> {
        let samples =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&consumer).and_then(Weak::upgrade);
        let Some(samples) = samples else { return Vec::new() };
        let mut sorted: Vec<i64> =
            samples.lock().unwrap_or_else(PoisonError::into_inner).iter().map(|ms| i64::from(*ms)).collect();
        sorted.sort_unstable();
        let Some(last) = sorted.len().checked_sub(1) else { return Vec::new() };
        let mean = ("Mean", sorted.iter().sum::<i64>() / sorted.len() as i64);
        let quantiles = QUANTILES.map(|(key, share)| (key, sorted[(sorted.len() * share / 1000).min(last)]));
        std::iter::once(mean)
            .chain(quantiles)
            .map(|(key, value)| Measurement { key: key.to_owned(), value })
            .collect()
    }
}

/// Measures the latencies of one consumer.
#[derive(Default)]
pub(super) struct AckTimer {
    samples: Arc<Samples>,
    pub sent_at: BTreeMap<DeliveryPosition, Instant>,
}

impl AckTimer {
    pub fn record_response(&mut self, position: DeliveryPosition) {
        let Some(sent_at) = self.sent_at.remove(&position) else { return };
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sent_at.elapsed().as_millis().try_into().unwrap_or(u32::MAX));
    }
}
