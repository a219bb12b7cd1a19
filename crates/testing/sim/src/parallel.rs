//! Runs many seeds on all CPU cores. Each world stays on one thread, so this does not affect determinism.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Mutex, PoisonError, mpsc};

/// Returns the number of available CPU cores.
#[must_use]
pub fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` for all `jobs` on `threads` threads. Passes the results to `consume` in job order, until it
/// returns `Break`.
pub fn map_in_order<Job: Send, Output: Send>(
    threads: usize,
    jobs: impl Iterator<Item = Job> + Send,
    work: impl Fn(Job) -> Output + Sync,
    mut consume: impl FnMut(Output) -> ControlFlow<()>,
) {
    let jobs = Mutex::new(jobs.enumerate());
    let (done, results) = mpsc::sync_channel(threads);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let done = done.clone();
            let (jobs, work) = (&jobs, &work);
            scope.spawn(move || {
                loop {
                    let next = jobs.lock().unwrap_or_else(PoisonError::into_inner).next();
                    let Some((number, job)) = next else { return };
                    // An error means that the receiver needs no more results.
                    if done.send((number, work(job))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(done);
        let (mut out_of_order, mut next) = (BTreeMap::new(), 0);
        for (number, result) in results {
            out_of_order.insert(number, result);
            while let Some(result) = out_of_order.remove(&next) {
                next += 1;
                if consume(result).is_break() {
                    return;
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_arrive_in_order_until_the_consumer_stops() {
        let mut results = Vec::new();
        map_in_order(
            3,
            0_u64..,
            |job| job * 2,
            |done| {
                results.push(done);
                if results.len() == 50 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            },
        );
        assert_eq!(results, (0..50).map(|job| job * 2).collect::<Vec<_>>());
    }
}
