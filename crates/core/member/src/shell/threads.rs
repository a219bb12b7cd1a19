//! The threads, one a stage.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_disk::Disk;
use quorate_ids::{Monotonic, WallTime};
use quorate_replica::pipeline::{
    ApplyInput, CheckpointInput, LogBatch, LogInput, LogLoop, LogWriter, Now, TransferStage,
};

use super::applying::Applying;
use super::background::{SteadyPace, step_back};
use super::in_place::Seat;
use super::inbox::Inbox;
use super::log::with_callers_log;
use super::pressure::Pressure;
use super::snapshot_watch::SnapshotWatch;
use super::transport::Transport;
use crate::handle::Shared;

/// How long a stage waits between tries while the disk is full.
pub const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// An idle log is marked after this long,
const MARK_AFTER: Duration = Duration::from_millis(500);
/// or after this, where nothing else makes up for the loss of its last batch.
const MARK_EXPOSED_AFTER: Duration = Duration::from_millis(20);
/// Between looks at background work when there was none.
pub const BACKGROUND_PAUSE: Duration = Duration::from_millis(500);
/// Between pieces of background work, so that it never takes a core for itself.
pub const BACKGROUND_STEP_PAUSE: Duration = Duration::from_millis(1);
/// Between the turns of a stage that has nothing due.
pub const REST: Duration = Duration::from_secs(5);
/// The transfer stage looks after its timeouts this often.
const TRANSFER_TICK: Duration = Duration::from_millis(100);

/// What the threads of one member share.
pub struct Links {
    pub shared: Arc<Shared>,
    pub clock: Clock,
    /// The queues of the stages; those of the log loop and of transfers are in `shared`.
    pub writer: Inbox<LogBatch>,
    pub apply: Inbox<ApplyInput>,
    pub checkpoint: Inbox<CheckpointInput>,
    /// The stages that any thread of the member may run.
    pub logging: Seat<Logging>,
    pub applying: Seat<Applying>,
    pub transport: Transport,
    pub stopping: AtomicBool,
    pub may_stop: AtomicBool,
    pub stopped: tokio::sync::watch::Sender<Option<super::Stopped>>,
    pub background_bytes_per_second: u64,
    /// What takes longer to apply is logged.
    pub slow_apply: Option<Duration>,
    /// When the writer of checkpoints has to hurry.
    pub pressure: Pressure,
    pub disk: Arc<dyn Disk>,
    pub observer: Option<crate::observer::Observer>,
}

/// A monotonic clock that starts at 1 s, and the wall clock.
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
    pub fn now(&self) -> Now {
        let elapsed = self.zero.elapsed() + Duration::from_secs(1);
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        Now { monotonic: Monotonic(nanos(elapsed)), wall: WallTime(nanos(wall)) }
    }

    /// How long until `at`.
    pub fn until(&self, at: Monotonic) -> Duration {
        Duration::from_nanos(at.since(self.now().monotonic))
    }
}

pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Links {
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub fn fail(&self, reason: String) {
        self.shared.log.inbox.report(LogInput::Failed { reason });
    }

    /// Does `work`; a panic in it fails this member and nothing else.
    pub fn guarded(&self, what: &str, work: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            let reason = format!("{what} hit a defect; see the panic message above");
            self.fail(reason.clone());
            self.shared.status.write().unwrap_or_else(PoisonError::into_inner).failed = Some(reason.clone());
            self.shared.give_up_waiting(&reason);
            let _ = self.stopped.send(Some(super::Stopped::Failed { reason }));
        }
    }

    /// Runs the log loop if it is idle. The caller then applies in place, or wakes the apply stage's thread.
    pub fn log_in_place(&self) {
        self.logging.run_in_place(&self.shared.log.inbox, |logging| {
            logging.turn(self);
            true
        });
    }
}

/// Starts a thread whose panic fails this member and nothing else.
pub fn spawn(
    name: &str,
    links: &Arc<Links>,
    body: impl FnOnce(&Arc<Links>) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let links = links.clone();
    let thread = format!("the thread {name}");
    let run = with_callers_log(move || links.guarded(&thread, || body(&links)));
    std::thread::Builder::new().name(name.to_owned()).spawn(run)
}

// ---- the log loop ----

/// The log loop, and room for the inputs of a turn.
pub struct Logging {
    stage: LogLoop,
    inputs: Vec<LogInput>,
    /// What the alarm is set to.
    due: Monotonic,
}

impl Logging {
    /// What it hands to the apply stage is the caller's to apply, or to wake that stage's thread for.
    fn turn(&mut self, links: &Links) {
        links.shared.log.inbox.take(&mut self.inputs, Duration::ZERO);
        let now = links.clock.now();
        self.inputs.drain(..).for_each(|input| self.stage.step(input, now));
        if self.stage.missed_heartbeat(now) {
            links.shared.metrics.heartbeats_late.inc();
        }
        links.carry(self.stage.turn(now));
        let due = self.stage.next_turn();
        if std::mem::replace(&mut self.due, due) != due {
            links.shared.log.inbox.alarm().set(links.clock.until(due));
        }
    }
}

/// Takes the turns of the log loop that nobody takes in place, until the member stops.
pub fn run_log(links: &Arc<Links>, stage: LogLoop) {
    let _closes = links.writer.closes();
    let seated = links.logging.fill(Logging { stage, inputs: Vec::new(), due: Monotonic::ZERO });
    while !links.is_stopping() && seated.turn(|logging| logging.turn(links)).is_some() {
        // Never in place: this is the thread that sees to heartbeats.
        links.apply.wake_if_pressing();
        links.shared.log.inbox.wait_for_alarm();
    }
    drop(seated);
    links.shared.give_up_waiting("the member stopped");
}

// ---- the log writer ----

/// Writes batches until the log loop is gone.
pub fn run_writer(links: &Arc<Links>, mut writer: LogWriter) {
    let began_at = writer.end_bytes();
    let mut batches = Vec::new();
    loop {
        let patience = if writer.is_stuck() {
            SPACE_RETRY_PAUSE
        } else if writer.is_exposed() {
            MARK_EXPOSED_AFTER
        } else if writer.rests() {
            REST
        } else {
            MARK_AFTER
        };
        let is_open = links.writer.take(&mut batches, patience);
        let mut reports = Vec::new();
        if batches.is_empty() {
            if !is_open {
                return writer.finish();
            }
            reports.extend(if writer.is_stuck() { writer.retry() } else { writer.idle() });
        }
        for batch in batches.drain(..) {
            let started = Instant::now();
            reports.push(writer.step(batch));
            links.shared.metrics.log_written(started.elapsed(), writer.end_bytes() - began_at);
        }
        for report in reports.into_iter().chain(writer.space_news()) {
            links.shared.log.inbox.report_quietly(report);
        }
        links.log_in_place();
        // The disk does not wait for commands.
        if links.writer.presses() {
            links.apply.wake_if_pressing();
        } else {
            links.apply_in_place();
        }
    }
}

// ---- snapshots ----

/// Serves and fetches snapshots until the member stops.
pub fn run_transfers(links: &Arc<Links>, mut stage: TransferStage) {
    step_back();
    let mut pace = SteadyPace::new(links, None);
    let mut inputs = Vec::new();
    let mut watch = SnapshotWatch::default();
    while !links.is_stopping() {
        links.shared.transfer.take(&mut inputs, if stage.rests() { REST } else { TRANSFER_TICK });
        let mut outputs = stage.tick(links.clock.now());
        for input in inputs.drain(..) {
            watch.saw_input(&input);
            outputs.extend(stage.step(input, links.clock.now(), &mut pace));
        }
        outputs.iter().for_each(|output| watch.saw_output(output));
        watch.turn_ended(&stage, &links.shared.metrics);
        links.carry(outputs);
    }
}
