//! The turns of the apply stage, on its own thread and in place, and what is measured of them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::{ApplyInput, ApplyStage, Now, Output};

use super::slow_apply::SlowApply;
use super::threads::{BACKGROUND_PAUSE, BACKGROUND_STEP_PAUSE, Links, REST};

/// A turn in place begins nothing new after this long: its thread has sockets to look after.
const IN_PLACE_TIME_MAX: Duration = Duration::from_micros(500);
/// Between two looks at whether the store has room again.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// The apply stage, and what its turns keep.
pub struct Applying {
    stage: ApplyStage,
    inputs: Vec<ApplyInput>,
    slow: SlowApply,
    /// Since a command was last finished: what a long one takes in all its turns counts for it.
    spent: Duration,
    compaction: Duration,
    /// When its own thread looks at it again, unless it is woken.
    wakes_at: Instant,
}

/// Applies what nobody applies in place, and does what is due, until the member stops.
pub fn run_apply(links: &Arc<Links>, stage: ApplyStage) {
    let _closes = links.checkpoint.closes();
    let seated = links.applying.fill(Applying {
        stage,
        inputs: Vec::new(),
        slow: SlowApply::new(links.slow_apply),
        spent: Duration::ZERO,
        compaction: Duration::ZERO,
        wakes_at: Instant::now(),
    });
    while let Some(patience) = seated.turn(|applying| applying.turn(links))
        && !links.is_stopping()
    {
        links.apply.wait(patience);
    }
}

impl Links {
    /// Applies what the log loop handed on, as far as that is brief.
    pub fn apply_in_place(&self) {
        self.applying.run_in_place(&self.apply, |applying| applying.turn_in_place(self));
    }
}

impl Applying {
    /// Returns how long the thread may sleep.
    fn turn(&mut self, links: &Links) -> Duration {
        self.take_inputs(links);
        self.work(links, ApplyStage::work);
        if !self.stage.has_work() && self.stage.has_background_work() {
            let started = Instant::now();
            let forgotten = self.stage.background();
            self.compaction += started.elapsed();
            let total = (!self.stage.has_background_work()).then(|| std::mem::take(&mut self.compaction));
            links.shared.metrics.compacted(forgotten, started.elapsed(), total);
        }
        let patience = self.patience(links);
        self.wakes_at = Instant::now() + patience;
        patience
    }

    /// False where the stage's own thread is needed sooner than it would come.
    fn turn_in_place(&mut self, links: &Links) -> bool {
        let begun = Instant::now();
        self.take_inputs(links);
        while self.stage.has_brief_work() && begun.elapsed() < IN_PLACE_TIME_MAX {
            self.work(links, ApplyStage::work_briefly);
        }
        let needed_at = Instant::now() + self.patience(links);
        !self.stage.has_work() && self.wakes_at <= needed_at + BACKGROUND_STEP_PAUSE
    }

    fn take_inputs(&mut self, links: &Links) {
        links.apply.take(&mut self.inputs, Duration::ZERO);
        self.inputs.drain(..).for_each(|input| self.stage.step(input));
    }

    fn patience(&self, links: &Links) -> Duration {
        if self.stage.has_work() {
            Duration::ZERO
        } else if self.stage.has_background_work() {
            BACKGROUND_STEP_PAUSE
        } else if self.stage.lacks_room() {
            ROOM_PAUSE
        } else {
            let until = |at| links.clock.until(at).clamp(BACKGROUND_STEP_PAUSE, BACKGROUND_PAUSE);
            self.stage.next_work().map_or(REST, until)
        }
    }

    fn work(&mut self, links: &Links, work: fn(&mut ApplyStage, Now) -> Vec<Output>) {
        let Self { stage, slow, spent, .. } = self;
        let (begun, before) = (Instant::now(), stage.applied_index());
        let was_idle = !stage.has_work();
        let outputs = work(stage, links.clock.now());
        let ended = Instant::now();
        if slow.turn((begun, ended), (before, stage.applied_index()), stage.is_applying()).is_some() {
            links.shared.metrics.applies_slow.inc();
        }
        if !was_idle {
            *spent += ended - begun;
        }
        links.shared.metrics.applied(stage.tally(), *spent);
        if was_idle || !stage.tally().commands.is_empty() {
            *spent = Duration::ZERO;
        }
        links.carry(outputs);
    }
}
