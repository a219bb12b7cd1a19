//! Many seeds on all cores. Each world keeps to one thread, so this changes nothing of what a seed does.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Mutex, PoisonError, mpsc};

/// As many threads as there are cores.
#[must_use]
pub fn all() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Does `work` for all `jobs`, on so many threads, and hands what comes of them to `take` in the order of the jobs, until it
/// has had enough.
pub fn in_order<Job: Send, Done: Send>(
    threads: usize,
    jobs: impl Iterator<Item = Job> + Send,
    work: impl Fn(Job) -> Done + Sync,
    mut take: impl FnMut(Done) -> ControlFlow<()>,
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
                    // An error: enough were taken.
                    if done.send((number, work(job))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(done);
        let (mut early, mut next) = (BTreeMap::new(), 0);
        for (number, result) in results {
            early.insert(number, result);
            while let Some(result) = early.remove(&next) {
                next += 1;
                if take(result).is_break() {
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
    fn results_come_in_order_until_enough_were_taken() {
        let mut taken = Vec::new();
        in_order(
            3,
            0_u64..,
            |job| job * 2,
            |done| {
                taken.push(done);
                if taken.len() == 50 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            },
        );
        assert_eq!(taken, (0..50).map(|job| job * 2).collect::<Vec<_>>());
    }
}
