//! Panics and process deaths that a scenario plants in a member's binary.
//!
//! Invariant: a member contains panics, so a panic that was not planted would go unnoticed. It is a violation.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quorate_replica::pipeline::Stage;
use quorate_replica::pipeline::containment::{ContainmentConfig, FaultHook, Task};

use super::{MILLI, World, WorldEvent};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};

const MESSAGE: &str = "planted panic";

/// A bug in a member's binary.
#[derive(Clone, Debug)]
pub enum PlantedFault {
    /// Applying this encoded command panics, after `slices_before` slices have succeeded.
    Panic { command: Bytes, slices_before: u32 },
    /// Applying this encoded command ends the process, as if it had run out of memory.
    Death { command: Bytes },
    /// These tasks always panic.
    Tasks(&'static [Task]),
}

#[derive(Debug, Default)]
struct BinaryState {
    fault: Option<PlantedFault>,
    has_died: bool,
}

/// The binary that a node runs. It outlives restarts.
#[derive(Debug, Default)]
pub struct SimBinary(Mutex<BinaryState>);

impl SimBinary {
    fn state(&self) -> MutexGuard<'_, BinaryState> {
        self.0.lock().expect("the lock is released before a planted panic")
    }

    pub fn set_fault(&self, fault: Option<PlantedFault>) {
        self.state().fault = fault;
    }

    fn triggers(&self, task: Task, entry: &[u8]) -> bool {
        let BinaryState { fault, has_died } = &mut *self.state();
        match fault {
            Some(PlantedFault::Panic { command, slices_before }) if entry.ends_with(command) => {
                std::mem::replace(slices_before, slices_before.saturating_sub(1)) == 0
            }
            Some(PlantedFault::Death { command }) if entry.ends_with(command) => {
                *has_died = true;
                true
            }
            Some(PlantedFault::Tasks(tasks)) => tasks.contains(&task),
            _ => false,
        }
    }
}

impl FaultHook for SimBinary {
    fn on_task(&self, task: Task, entry: &[u8]) {
        if self.triggers(task, entry) {
            // Unlike `panic!`, this prints nothing.
            std::panic::resume_unwind(Box::new(MESSAGE));
        }
    }
}

impl World {
    pub(super) fn containment_config(&self, member: usize) -> Option<ContainmentConfig> {
        let hook: Arc<dyn FaultHook> = self.nodes[member].binary.clone();
        self.settings.contains_panics.then_some(ContainmentConfig { fault_hook: Some(hook) })
    }

    pub(super) fn on_contained_panic(&mut self, member: usize, task: Task, message: &str) -> CheckResult {
        ensure!(message == MESSAGE, "member {member} panicked in the task {}: {message}", task.name());
        self.trace(|| format!("m{member} contained a panic in {task:?}"));
        self.count(match task {
            Task::Command => "panic: in a command",
            Task::Publish => "panic: while publishing",
            Task::LeaderState => "panic: in the leader state",
            Task::BackgroundWork => "panic: in background work",
            Task::Checkpoint => "panic: in a checkpoint",
        });
        Ok(())
    }

    /// Ends the process at time `at` if the apply step that just ran met a planted death, and returns whether
    /// it did.
    pub(super) fn dies_while_applying(&mut self, member: usize, at: u64) -> bool {
        let node = &mut self.nodes[member];
        if !std::mem::take(&mut node.binary.state().has_died) {
            return false;
        }
        if let Some(running) = &mut node.running {
            running.queue(Stage::Apply).busy_until = at + MILLI;
        }
        let (epoch, kind, down_nanos) = (node.epoch, CrashKind::Process, 300 * MILLI);
        self.events.schedule_at(at + 1, WorldEvent::Crash { member, epoch, kind, down_nanos });
        self.count("member: died while applying");
        true
    }
}
