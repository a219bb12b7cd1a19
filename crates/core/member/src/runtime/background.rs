//! The thread that writes checkpoints and does the store's background work without disturbing the other
//! threads.
//!
//! Invariants: it runs at a lower priority than all other threads and at a limited rate, unless the memtables
//! are running out of space (see `pressure`), which makes the work urgent. Restoring a thread's priority
//! needs a privilege that few processes have, so urgent work goes to a second thread that never lowered its
//! priority. The first thread waits for it, so there is only one writer at a time.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::{CheckpointInput, CheckpointStage, LogInput, StageInput, StageOutput};
use quorate_store::WritePacer;

use super::pressure::MemtablePressure;
use super::threads::{BACKGROUND_PAUSE, BACKGROUND_STEP_PAUSE, SPACE_RETRY_PAUSE, ThreadContext};

/// The interval between checks for background work while there are no writes.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which an erasure checks whether it can continue.
const ERASURE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A pacer that limits background writes to a steady rate.
pub struct RateLimitedPacer {
    context: Arc<ThreadContext>,
    /// Decides when to lift the limit. With `None`, the limit always applies.
    pressure: Option<MemtablePressure>,
}

/// The divisor for the rate when `O_DIRECT` is unavailable, because writing back dirty pages disturbs the log
/// more.
const BUFFERED_SLOWDOWN: u64 = 5;

impl RateLimitedPacer {
    pub fn new(context: &Arc<ThreadContext>, pressure: Option<MemtablePressure>) -> Self {
        Self { context: context.clone(), pressure }
    }

    fn is_urgent(&mut self) -> bool {
        let Some(pressure) = &mut self.pressure else { return false };
        pressure
            .is_urgent(self.context.shared.store.memtable_free_bytes(), self.context.clock.now().monotonic)
    }
}

impl WritePacer for RateLimitedPacer {
    fn on_write(&mut self, bytes: usize, direct: bool) {
        let rate = self.context.background_bytes_per_second / if direct { 1 } else { BUFFERED_SLOWDOWN };
        if rate > 0 && !self.is_urgent() {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / rate as f64));
        }
    }
}

/// Lowers the calling thread's priority relative to the other threads of the process, whatever priority the
/// process has.
pub fn lower_thread_priority() {
    const NICER_BY: libc::c_int = 10;
    const NICENESS_MAX: libc::c_int = 19;
    // SAFETY: on Linux, a `who` of 0 means the calling thread. Neither call accesses our memory.
    let status = unsafe {
        let niceness = libc::getpriority(libc::PRIO_PROCESS, 0);
        libc::setpriority(libc::PRIO_PROCESS, 0, (niceness + NICER_BY).min(NICENESS_MAX))
    };
    if status != 0 {
        tracing::debug!("cannot lower the priority of background threads; they run at normal priority");
    }
}

/// The stage and the memtable that it should write. `None` retries the one that failed for lack of space.
type CheckpointJob = (CheckpointStage, Option<CheckpointInput>);
/// The stage, returned together with its outputs.
type CheckpointJobResult = (CheckpointStage, Vec<StageOutput>);

/// A thread that writes urgent checkpoints at the process's normal priority.
struct UrgentWriter {
    jobs: Option<mpsc::SyncSender<CheckpointJob>>,
    results: mpsc::Receiver<CheckpointJobResult>,
    thread: Option<JoinHandle<()>>,
}

impl UrgentWriter {
    fn start(context: &Arc<ThreadContext>) -> std::io::Result<Self> {
        let (jobs, job_receiver) = mpsc::sync_channel::<CheckpointJob>(0);
        let (done, results) = mpsc::sync_channel(1);
        let thread = super::threads::spawn("quorate-urgent", context, move |context| {
            let mut pacer = RateLimitedPacer::new(context, Some(context.pressure));
            while let Ok((mut stage, memtable)) = job_receiver.recv() {
                let outputs = write(&mut stage, memtable, &mut pacer);
                if done.send((stage, outputs)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { jobs: Some(jobs), results, thread: Some(thread) })
    }

    /// Writes a checkpoint on the urgent thread. Returns `None` if that thread panicked, which fails the
    /// member.
    fn write(
        &self,
        stage: CheckpointStage,
        memtable: Option<CheckpointInput>,
    ) -> Option<CheckpointJobResult> {
        self.jobs.as_ref()?.send((stage, memtable)).ok()?;
        self.results.recv().ok()
    }
}

impl Drop for UrgentWriter {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Writes a memtable, or retries the one that failed for lack of space.
fn write(
    stage: &mut CheckpointStage,
    memtable: Option<CheckpointInput>,
    pacer: &mut RateLimitedPacer,
) -> Vec<StageOutput> {
    let mut outputs = Vec::new();
    match memtable {
        Some(memtable) => stage.step(memtable, pacer, &mut outputs),
        None => stage.retry(pacer, &mut outputs),
    }
    outputs
}

/// Writes checkpoints until the apply stage ends.
pub fn run_checkpoints(context: &Arc<ThreadContext>, mut stage: CheckpointStage) {
    let urgent = match UrgentWriter::start(context) {
        Ok(urgent) => urgent,
        Err(error) => {
            return context.fail(format!("cannot start the thread for urgent checkpoints: {error}"));
        }
    };
    lower_thread_priority();
    let mut pacer = RateLimitedPacer::new(context, Some(context.pressure));
    let (mut memtables, mut has_more_work) = (Vec::new(), false);
    let mut applied = None;
    loop {
        let index = context.shared.visible.borrow().index;
        let is_idle = applied.replace(index) == Some(index);
        let timeout = if stage.is_stuck() {
            SPACE_RETRY_PAUSE
        } else if has_more_work {
            BACKGROUND_STEP_PAUSE
        } else if stage.is_erasing() {
            ERASURE_POLL_INTERVAL
        } else if is_idle && stage.has_space() {
            IDLE_POLL_INTERVAL
        } else {
            BACKGROUND_PAUSE
        };
        if !context.checkpoint.take(&mut memtables, timeout) {
            return;
        }
        // There is at most one, because the next memtable is frozen only after this one is durable.
        let memtable = memtables.pop();
        let was_stuck = stage.is_stuck();
        let writes = memtable.is_some() || was_stuck;
        if writes {
            let started = Instant::now();
            let outputs = if pacer.is_urgent() {
                let Some((returned, outputs)) = urgent.write(stage, memtable) else { return };
                stage = returned;
                outputs
            } else {
                write(&mut stage, memtable, &mut pacer)
            };
            report_outputs(context, &outputs, started, was_stuck);
            context.route_outputs(outputs);
        }
        // Do background work between back-to-back checkpoints too, or the space that they make obsolete would
        // never be reclaimed.
        if !writes || !stage.is_stuck() && (!pacer.is_urgent() || stage.is_behind()) {
            let mut outputs = Vec::new();
            has_more_work = stage.run_background_work(&mut pacer, &mut outputs);
            context.route_outputs(outputs);
        }
    }
}

fn report_outputs(context: &ThreadContext, outputs: &[StageOutput], started: Instant, was_stuck: bool) {
    for output in outputs {
        match output {
            StageOutput::ToStage(StageInput::Log(LogInput::Checkpointed { .. })) => {
                context.shared.metrics.checkpoint_seconds.observe(started.elapsed().as_secs_f64());
            }
            StageOutput::ToStage(StageInput::Log(LogInput::StoreNoSpace(true))) if !was_stuck => {
                tracing::warn!(
                    "not enough disk space for a checkpoint; writes continue until the memtables are full"
                );
            }
            _ => {}
        }
    }
}
