//! Checks that a leader's append statistics are plausible at all times.

use quorate_replica::{AppendStatistics, FollowerStatistics};

use super::World;
use crate::oracle::{CheckResult, ensure};

impl World {
    /// Checks that the leader `member` reports no follower as faster, slower or busier than it can have been.
    pub(super) fn check_statistics(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let time = node.now(now);
        let Some(running) = &node.running else { return Ok(()) };
        let statistics = running.stages.log_loop.statistics(time);
        let nanos_max = time.monotonic.0;
        let (appends, all) = (&statistics.appends, &statistics.with_heartbeats);
        check_plausible(appends, nanos_max)?;
        check_plausible(all, nanos_max)?;
        ensure!(
            appends.followers.iter().all(|(id, follower)| {
                let all = &all.followers[id];
                follower.success <= all.success && follower.fail <= all.fail
            }),
            "member {member} counts fewer appends with heartbeats than without: {statistics:?}"
        );
        if all.followers.values().any(|follower| follower.latency.is_some()) {
            self.count("statistics: follower latency measured");
        }
        Ok(())
    }
}

fn check_plausible(statistics: &AppendStatistics, nanos_max: u64) -> CheckResult {
    let completed = |follower: &FollowerStatistics| follower.success + follower.fail;
    ensure!(
        statistics.followers.values().map(completed).sum::<u64>() <= statistics.sent.count,
        "more appends succeeded or failed than were sent: {statistics:?}"
    );
    for follower in statistics.followers.values() {
        let Some(latency) = follower.latency else { continue };
        let spread = latency.maximum_ms - latency.minimum_ms;
        ensure!(
            follower.success > 0
                && (latency.minimum_ms..=latency.maximum_ms).contains(&latency.current_ms)
                && (latency.minimum_ms..=latency.maximum_ms).contains(&latency.average_ms)
                && (0.0..=spread + 1e-6).contains(&latency.standard_deviation_ms)
                && latency.minimum_ms >= 0.0
                && latency.maximum_ms <= nanos_max as f64 / 1e6,
            "impossible follower latencies: {follower:?}"
        );
    }
    Ok(())
}
