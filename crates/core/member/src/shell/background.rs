//! The thread that writes checkpoints and does the store's background work, and how it keeps out of the way.
//!
//! Invariants: it runs behind all other threads and at a steady rate, unless the fronts run out of room (see
//! `pressure`); then it hurries. Going back to the process's own priority needs a right that few processes have, so what
//! is urgent is handed to a thread that never gave its priority up; the other one waits for it meanwhile, so there is
//! one writer at any time.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::{CheckpointInput, CheckpointStage, Input, LogInput, Output};
use quorate_store::Pace;

use super::pressure::Pressure;
use super::threads::{BACKGROUND_PAUSE, BACKGROUND_STEP_PAUSE, Links, SPACE_RETRY_PAUSE};

/// Between looks at background work while nothing is written.
const IDLE_PAUSE: Duration = Duration::from_secs(2);

/// Slows background writing down to a steady rate.
pub struct SteadyPace {
    links: Arc<Links>,
    /// What tells whether to hurry; `None`: it never does.
    pressure: Option<Pressure>,
}

/// Where O_DIRECT is refused, writing back dirty pages disturbs the log more: a fifth of the rate.
const BUFFERED_SLOWDOWN: u64 = 5;

impl SteadyPace {
    pub fn new(links: &Arc<Links>, pressure: Option<Pressure>) -> Self {
        Self { links: links.clone(), pressure }
    }

    fn hurries(&mut self) -> bool {
        let Some(pressure) = &mut self.pressure else { return false };
        pressure.hurries(self.links.shared.store.front_room(), self.links.clock.now().monotonic)
    }
}

impl Pace for SteadyPace {
    fn wrote(&mut self, bytes: usize, direct: bool) {
        let rate = self.links.background_bytes_per_second / if direct { 1 } else { BUFFERED_SLOWDOWN };
        if rate > 0 && !self.hurries() {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / rate as f64));
        }
    }
}

/// Lets every other thread of this process go first: relative to them, whatever priority the process was given.
pub fn step_back() {
    const NICER_BY: libc::c_int = 10;
    const NICENESS_MAX: libc::c_int = 19;
    // SAFETY: on Linux `who` 0 means the calling thread; neither call touches memory of ours.
    let failed = unsafe {
        let own = libc::getpriority(libc::PRIO_PROCESS, 0);
        libc::setpriority(libc::PRIO_PROCESS, 0, (own + NICER_BY).min(NICENESS_MAX))
    };
    if failed != 0 {
        tracing::debug!("background threads run at normal priority");
    }
}

/// A front to write (none: the one that found no space), with the stage that does it.
type Errand = (CheckpointStage, Option<CheckpointInput>);
/// The stage comes back, with what it put out.
type Outcome = (CheckpointStage, Vec<Output>);

/// A thread that writes what is urgent at the process's own priority.
struct UrgentWriter {
    errands: Option<mpsc::SyncSender<Errand>>,
    outcomes: mpsc::Receiver<Outcome>,
    thread: Option<JoinHandle<()>>,
}

impl UrgentWriter {
    fn start(links: &Arc<Links>) -> std::io::Result<Self> {
        let (errands, to_do) = mpsc::sync_channel::<Errand>(0);
        let (done, outcomes) = mpsc::sync_channel(1);
        let thread = super::threads::spawn("quorate-urgent", links, move |links| {
            let mut pace = SteadyPace::new(links, Some(links.pressure));
            while let Ok((mut stage, front)) = to_do.recv() {
                let outcome = write(&mut stage, front, &mut pace);
                if done.send((stage, outcome)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { errands: Some(errands), outcomes, thread: Some(thread) })
    }

    /// `None`: its thread hit a defect, and the member has failed.
    fn write(&self, stage: CheckpointStage, front: Option<CheckpointInput>) -> Option<Outcome> {
        self.errands.as_ref()?.send((stage, front)).ok()?;
        self.outcomes.recv().ok()
    }
}

impl Drop for UrgentWriter {
    fn drop(&mut self) {
        self.errands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Writes a front, or tries again the one that found no space.
fn write(stage: &mut CheckpointStage, front: Option<CheckpointInput>, pace: &mut SteadyPace) -> Vec<Output> {
    let mut outputs = Vec::new();
    match front {
        Some(front) => stage.step(front, pace, &mut outputs),
        None => stage.retry(pace, &mut outputs),
    }
    outputs
}

/// Writes checkpoints until the apply stage is gone.
pub fn run_checkpoints(links: &Arc<Links>, mut stage: CheckpointStage) {
    let urgent = match UrgentWriter::start(links) {
        Ok(urgent) => urgent,
        Err(error) => return links.fail(format!("starting a thread for urgent checkpoints failed: {error}")),
    };
    step_back();
    let mut pace = SteadyPace::new(links, Some(links.pressure));
    let (mut fronts, mut more) = (Vec::new(), false);
    let mut applied = None;
    loop {
        let index = links.shared.visible.borrow().index;
        let is_idle = applied.replace(index) == Some(index);
        let patience = if stage.is_stuck() {
            SPACE_RETRY_PAUSE
        } else if more {
            BACKGROUND_STEP_PAUSE
        } else if is_idle && stage.has_space() {
            IDLE_PAUSE
        } else {
            BACKGROUND_PAUSE
        };
        if !links.checkpoint.take(&mut fronts, patience) {
            return;
        }
        // There is one at most: the next is cut when this one is durable.
        let front = fronts.pop();
        let was_stuck = stage.is_stuck();
        let writes = front.is_some() || was_stuck;
        if writes {
            let started = Instant::now();
            let outputs = if pace.hurries() {
                let Some((back, outputs)) = urgent.write(stage, front) else { return };
                stage = back;
                outputs
            } else {
                write(&mut stage, front, &mut pace)
            };
            tell(links, &outputs, started, was_stuck);
            links.carry(outputs);
        }
        // Where checkpoints follow each other without a pause, nothing would come back of what they leave behind.
        if !writes || !stage.is_stuck() && (!pace.hurries() || stage.is_behind()) {
            let mut outputs = Vec::new();
            more = stage.background(&mut pace, &mut outputs);
            links.carry(outputs);
        }
    }
}

fn tell(links: &Links, outputs: &[Output], started: Instant, was_stuck: bool) {
    for output in outputs {
        match output {
            Output::Hand(Input::Log(LogInput::Checkpointed { .. })) => {
                links.shared.metrics.checkpoint_seconds.observe(started.elapsed().as_secs_f64());
            }
            Output::Hand(Input::Log(LogInput::StoreNoSpace(true))) if !was_stuck => {
                tracing::warn!(
                    "the disk has no space for a checkpoint; writes go on while memory for them lasts"
                );
            }
            _ => {}
        }
    }
}
