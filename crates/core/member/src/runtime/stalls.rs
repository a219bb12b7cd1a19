//! The watchdog's thread, which publishes stalls to the health checks, the metrics, the log loop and the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::LogInput;

use super::threads::ThreadContext;
use crate::locks::locked;
use crate::watchdog::{EventLoops, Stall, StallDetector};

/// Watches the member until it stops. Unpark the thread to make it notice the stop.
pub fn run_watchdog(context: &Arc<ThreadContext>, timeout: Duration, event_loops: &EventLoops) {
    let mut detector = StallDetector::new(timeout);
    while !context.is_stopping() {
        let started = Instant::now();
        std::thread::park_timeout(detector.sample_interval());
        let stall = detector.sample(started.elapsed(), &context.activities, event_loops);
        if *locked(&context.shared.stall) != stall {
            publish(context, stall.as_ref());
        }
    }
}

fn publish(context: &ThreadContext, stall: Option<&Stall>) {
    let shared = &context.shared;
    shared.metrics.record_stall(stall);
    *locked(&shared.stall) = stall.cloned();
    shared.log.inbox.force_push(LogInput::Stalled(stall.is_some()));
    // Log last, because a blocked log output may be the cause of the stall.
    match stall {
        Some(stall) => tracing::error!(
            "{stall}. It fails its readiness check and leaves leadership to other members until it \
             recovers. Check the disk; if that is healthy, restart the member and report a bug"
        ),
        None => tracing::info!("this member is making progress again"),
    }
}
