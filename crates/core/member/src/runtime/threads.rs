//! The member's threads, one per pipeline stage.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_disk::Disk;
use quorate_ids::{Monotonic, WallTime};
use quorate_replica::pipeline::{
    ApplyInput, CheckpointInput, CurrentTime, LogBatch, LogInput, LogLoop, LogWriter, TransferStage,
};

use super::apply_loop::ApplyLoop;
use super::background::{RateLimitedPacer, lower_thread_priority};
use super::inbox::Inbox;
use super::inline::StageSlot;
use super::logging::with_current_subscriber;
use super::pressure::MemtablePressure;
use super::snapshot_metrics::SnapshotTracker;
use super::transport::Transport;
use crate::handle::SharedMemberState;
use crate::watchdog::Activities;

/// The interval between a stage's retries while the disk is full.
pub const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The idle time after which the log writer appends a marker to the log.
const IDLE_MARK_DELAY: Duration = Duration::from_millis(500);
/// The shorter idle time that applies if nothing else protects the last batch against loss.
const UNPROTECTED_MARK_DELAY: Duration = Duration::from_millis(20);
/// The interval between checks for background work when there was none.
pub const BACKGROUND_PAUSE: Duration = Duration::from_millis(500);
/// The pause between steps of background work, which keeps it from occupying a whole core.
pub const BACKGROUND_STEP_PAUSE: Duration = Duration::from_millis(1);
/// The interval between iterations of a stage that has nothing scheduled.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the transfer stage checks its timeouts.
const TRANSFER_TICK: Duration = Duration::from_millis(100);

/// The state that the threads of one member share.
pub struct ThreadContext {
    pub shared: Arc<SharedMemberState>,
    pub clock: Clock,
    /// The input queues of the stages. The queues of the log loop and of the transfer stage are in `shared`.
    pub writer: Inbox<LogBatch>,
    pub apply: Inbox<ApplyInput>,
    pub checkpoint: Inbox<CheckpointInput>,
    /// The stages that any of the member's threads can run inline.
    pub log_runner: StageSlot<LogLoopRunner>,
    pub apply_runner: StageSlot<ApplyLoop>,
    pub activities: Arc<Activities>,
    pub transport: Transport,
    pub stopping: AtomicBool,
    pub may_stop: AtomicBool,
    pub stopped: tokio::sync::watch::Sender<Option<super::StopReason>>,
    pub background_bytes_per_second: u64,
    /// The threshold above which a slow apply is logged.
    pub slow_apply_threshold: Option<Duration>,
    /// Tells the checkpoint writer when it must speed up.
    pub pressure: MemtablePressure,
    pub disk: Arc<dyn Disk>,
    pub observer: Option<crate::observer::Observer>,
}

/// A monotonic clock that starts at 1 s, together with the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    zero: Instant,
}

impl Clock {
    #[must_use]
    pub fn start() -> Self {
        Self { zero: Instant::now() }
    }

    #[must_use]
    pub fn now(&self) -> CurrentTime {
        let elapsed = self.zero.elapsed() + Duration::from_secs(1);
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        CurrentTime { monotonic: Monotonic(nanos(elapsed)), wall: WallTime(nanos(wall)) }
    }

    /// Returns the time remaining until `at`.
    pub fn until(&self, at: Monotonic) -> Duration {
        Duration::from_nanos(at.since(self.now().monotonic))
    }
}

pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl ThreadContext {
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub fn fail(&self, reason: String) {
        self.shared.log.inbox.force_push(LogInput::Failed { reason });
    }

    /// Runs `work`. A panic in it fails this member but does not affect the rest of the process.
    pub fn catch_panic(&self, description: &str, work: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            let reason = format!("{description} panicked, which is a bug; see the panic message above");
            self.fail(reason.clone());
            self.shared.status.write().unwrap_or_else(PoisonError::into_inner).failed = Some(reason.clone());
            self.shared.fail_pending_requests(&reason);
            let _ = self.stopped.send(Some(super::StopReason::Failed { reason }));
        }
    }

    /// Runs the log loop inline if it is idle. The caller must then either apply inline or wake the apply
    /// thread.
    pub fn run_log_loop_inline(&self) {
        self.log_runner.run_inline(&self.shared.log.inbox, |log_runner| {
            log_runner.run_once(self);
            true
        });
    }
}

/// Spawns a thread. A panic in it fails this member but does not affect the rest of the process.
pub fn spawn(
    name: &str,
    context: &Arc<ThreadContext>,
    body: impl FnOnce(&Arc<ThreadContext>) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let context = context.clone();
    let thread = format!("the thread {name}");
    let run = with_current_subscriber(move || context.catch_panic(&thread, || body(&context)));
    std::thread::Builder::new().name(name.to_owned()).spawn(run)
}

// ---- Log loop ----

/// The log loop, with a reusable buffer for the inputs of one iteration.
pub struct LogLoopRunner {
    stage: LogLoop,
    inputs: Vec<LogInput>,
    /// The time for which the timer is set.
    due: Monotonic,
}

impl LogLoopRunner {
    /// Runs one iteration. The caller must apply the entries that it passes to the apply stage, or wake the
    /// apply thread.
    fn run_once(&mut self, context: &ThreadContext) {
        let _iteration = context.activities.log_loop.begin();
        context.shared.log.inbox.take(&mut self.inputs, Duration::ZERO);
        let now = context.clock.now();
        self.inputs.drain(..).for_each(|input| self.stage.step(input, now));
        if self.stage.missed_heartbeat(now) {
            context.shared.metrics.heartbeats_late.inc();
        }
        context.route_outputs(self.stage.run_iteration(now));
        let due = self.stage.next_iteration_at();
        if std::mem::replace(&mut self.due, due) != due {
            context.shared.log.inbox.timer().set(context.clock.until(due));
        }
    }
}

/// Runs the log loop's iterations that no other thread runs inline, until the member stops.
pub fn run_log(context: &Arc<ThreadContext>, stage: LogLoop) {
    let _close_guard = context.writer.close_guard();
    let slot = context.log_runner.fill(LogLoopRunner { stage, inputs: Vec::new(), due: Monotonic::ZERO });
    while !context.is_stopping() && slot.run(|runner| runner.run_once(context)).is_some() {
        // Never apply inline here, because this thread is responsible for heartbeats.
        context.apply.wake_if_urgent();
        context.shared.log.inbox.wait_for_timer();
    }
    drop(slot);
    context.shared.fail_pending_requests("the member stopped");
}

// ---- Log writer ----

/// Writes batches until the log loop has stopped.
pub fn run_writer(context: &Arc<ThreadContext>, mut writer: LogWriter) {
    let start_bytes = writer.end_bytes();
    let mut batches = Vec::new();
    loop {
        let timeout = if writer.is_stuck() {
            SPACE_RETRY_PAUSE
        } else if writer.has_erasure_work() {
            BACKGROUND_STEP_PAUSE
        } else if writer.has_unprotected_batch() {
            UNPROTECTED_MARK_DELAY
        } else if writer.is_idle() {
            IDLE_INTERVAL
        } else {
            IDLE_MARK_DELAY
        };
        let is_open = context.writer.take(&mut batches, timeout);
        let mut reports = Vec::new();
        if batches.is_empty() {
            if !is_open {
                return writer.finish();
            }
            reports.extend(if writer.is_stuck() { writer.retry() } else { writer.run_idle_work() });
        }
        for batch in batches.drain(..) {
            let started = Instant::now();
            reports.push(writer.step(batch));
            context.shared.metrics.record_log_write(started.elapsed(), writer.end_bytes() - start_bytes);
        }
        for report in reports.into_iter().chain(writer.poll_space_change()) {
            context.shared.log.inbox.force_push_without_wake(report);
        }
        context.run_log_loop_inline();
        // If more batches are waiting, do not delay them by applying commands inline.
        if context.writer.has_urgent() {
            context.apply.wake_if_urgent();
        } else {
            context.apply_inline();
        }
        if let Some(report) = writer.advance_erasure() {
            context.shared.log.inbox.force_push(report);
        }
    }
}

// ---- Snapshots ----

/// Serves and fetches snapshots until the member stops.
pub fn run_transfers(context: &Arc<ThreadContext>, mut stage: TransferStage) {
    lower_thread_priority();
    let mut pace = RateLimitedPacer::new(context, None);
    let mut inputs = Vec::new();
    let mut snapshot_tracker = SnapshotTracker::default();
    while !context.is_stopping() {
        context
            .shared
            .transfer
            .take(&mut inputs, if stage.is_idle() { IDLE_INTERVAL } else { TRANSFER_TICK });
        let mut outputs = stage.tick(context.clock.now());
        for input in inputs.drain(..) {
            snapshot_tracker.observe_input(&input);
            outputs.extend(stage.step(input, context.clock.now(), &mut pace));
        }
        outputs.iter().for_each(|output| snapshot_tracker.observe_output(output));
        snapshot_tracker.end_iteration(&stage, &context.shared.metrics);
        context.route_outputs(outputs);
    }
}
