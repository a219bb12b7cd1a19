//! Runs and measures the iterations of the apply stage, on its own thread and inline.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::{ApplyInput, ApplyStage, CurrentTime, StageOutput};

use super::slow_apply::SlowApplyDetector;
use super::threads::{BACKGROUND_PAUSE, BACKGROUND_STEP_PAUSE, IDLE_INTERVAL, ThreadContext};

/// The time after which an inline iteration starts no new work, because its thread also has sockets to serve.
const INLINE_TIME_MAX: Duration = Duration::from_micros(500);
/// The interval between checks whether the memtables have free capacity again.
const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The apply stage and the state that persists between its iterations.
pub struct ApplyLoop {
    stage: ApplyStage,
    inputs: Vec<ApplyInput>,
    slow_detector: SlowApplyDetector,
    /// The time spent since a command last finished, so that a long command is charged for all its
    /// iterations.
    spent: Duration,
    compaction: Duration,
    /// The time at which the stage's own thread next runs, unless it is woken earlier.
    wakes_at: Instant,
}

/// Runs the apply thread until the member stops. It applies whatever is not applied inline, and does
/// scheduled work.
pub fn run_apply(context: &Arc<ThreadContext>, stage: ApplyStage) {
    let _close_guard = context.checkpoint.close_guard();
    let slot = context.apply_runner.fill(ApplyLoop {
        stage,
        inputs: Vec::new(),
        slow_detector: SlowApplyDetector::new(context.slow_apply_threshold),
        spent: Duration::ZERO,
        compaction: Duration::ZERO,
        wakes_at: Instant::now(),
    });
    while let Some(timeout) = slot.run(|apply_loop| apply_loop.run_once(context))
        && !context.is_stopping()
    {
        context.apply.wait(timeout);
    }
    slot.run(|apply_loop| apply_loop.stage.close());
}

impl ThreadContext {
    /// Applies the entries from the log loop on the calling thread, as long as the work is brief.
    pub fn apply_inline(&self) {
        self.apply_runner.run_inline(&self.apply, |apply_loop| apply_loop.run_once_inline(self));
    }
}

impl ApplyLoop {
    /// Runs one iteration on the stage's own thread and returns how long the thread may sleep.
    fn run_once(&mut self, context: &ThreadContext) -> Duration {
        let _iteration = context.activities.apply.begin();
        self.take_inputs(context);
        self.work(context, ApplyStage::work);
        if !self.stage.has_work() && self.stage.has_background_work() {
            let started = Instant::now();
            let removed = self.stage.run_background_work();
            self.compaction += started.elapsed();
            let total = (!self.stage.has_background_work()).then(|| std::mem::take(&mut self.compaction));
            context.shared.metrics.record_compaction(removed, started.elapsed(), total);
        }
        let timeout = self.sleep_duration(context);
        self.wakes_at = Instant::now() + timeout;
        timeout
    }

    /// Runs one iteration inline. Returns false if the stage's own thread is needed before it would wake by
    /// itself.
    fn run_once_inline(&mut self, context: &ThreadContext) -> bool {
        let _iteration = context.activities.apply.begin();
        let started = Instant::now();
        self.take_inputs(context);
        while self.stage.has_brief_work() && started.elapsed() < INLINE_TIME_MAX {
            self.work(context, ApplyStage::work_briefly);
        }
        let needed_at = Instant::now() + self.sleep_duration(context);
        !self.stage.has_work() && self.wakes_at <= needed_at + BACKGROUND_STEP_PAUSE
    }

    fn take_inputs(&mut self, context: &ThreadContext) {
        context.apply.take(&mut self.inputs, Duration::ZERO);
        self.inputs.drain(..).for_each(|input| self.stage.step(input));
    }

    fn sleep_duration(&self, context: &ThreadContext) -> Duration {
        if self.stage.has_work() {
            Duration::ZERO
        } else if self.stage.has_background_work() {
            BACKGROUND_STEP_PAUSE
        } else if self.stage.lacks_memtable_capacity() {
            FREE_SPACE_POLL_INTERVAL
        } else {
            let until = |at| context.clock.until(at).clamp(BACKGROUND_STEP_PAUSE, BACKGROUND_PAUSE);
            self.stage.next_work_at().map_or(IDLE_INTERVAL, until)
        }
    }

    fn work(&mut self, context: &ThreadContext, work: fn(&mut ApplyStage, CurrentTime) -> Vec<StageOutput>) {
        let Self { stage, slow_detector, spent, .. } = self;
        let (started, before) = (Instant::now(), stage.applied_index());
        let was_idle = !stage.has_work();
        let outputs = work(stage, context.clock.now());
        let ended = Instant::now();
        if slow_detector
            .record_iteration((started, ended), (before, stage.applied_index()), stage.is_applying())
            .is_some()
        {
            context.shared.metrics.applies_slow.inc();
        }
        if !was_idle {
            *spent += ended - started;
        }
        context.shared.metrics.record_apply(stage.counters(), *spent);
        if was_idle || !stage.counters().commands.is_empty() {
            *spent = Duration::ZERO;
        }
        context.route_metered_outputs(outputs, &stage.counters().work);
    }
}
