//! Limits how many expensive commands of one colony are in flight on this member.
//!
//! Some small requests cost a whole step of the apply stage, such as running a cron with a large workflow.
//! Commands are applied in order, so a client that sent thousands at once would delay all others. Expensive
//! commands therefore wait in a queue of their colony, and other colonies' commands overtake them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_models::jobs::{self, Identity, JobsAction, Name, NamedObject, ObjectNumber, Selection};
use quorate_store::Tables;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const IN_FLIGHT_PER_COLONY_MAX: usize = 2;
/// A workflow up to these sizes costs little more than a single process.
const CHEAP_PROCESSES_MAX: usize = 32;
const CHEAP_TEMPLATE_BYTES_MAX: u32 = 16 << 10;

/// The queues of the colonies that have expensive commands in flight.
#[derive(Default)]
pub(super) struct ColonyQueues(Mutex<HashMap<ObjectNumber, Weak<Semaphore>>>);

impl ColonyQueues {
    /// Waits until the colony may propose another expensive command. Hold the permit until it is applied.
    pub async fn acquire(&self, colony: ObjectNumber) -> OwnedSemaphorePermit {
        let queue = {
            let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            queues.get(&colony).and_then(Weak::upgrade).unwrap_or_else(|| {
                queues.retain(|_, queue| queue.strong_count() > 0);
                let queue = Arc::new(Semaphore::new(IN_FLIGHT_PER_COLONY_MAX));
                queues.insert(colony, Arc::downgrade(&queue));
                queue
            })
        };
        queue.acquire_owned().await.expect("the semaphore is never closed")
    }
}

/// Returns the colony in whose queue a command must wait. That is none if the command is cheap, or if the
/// signer does not belong to the colony, whose queue an outsider could otherwise fill.
pub(super) fn queue_of(tables: &Tables, signer: Identity, action: &JobsAction) -> Option<ObjectNumber> {
    let named = |name: &Name| jobs::find::<jobs::Colony>(tables, ObjectNumber(0), &name.key());
    let numbered = |number| jobs::get::<jobs::Colony>(tables, number);
    let colony = match action {
        JobsAction::SubmitGraph { colony, jobs } if jobs.len() > CHEAP_PROCESSES_MAX => named(colony),
        JobsAction::AddSnapshot { colony, .. }
        | JobsAction::RemoveFiles { colony, .. }
        | JobsAction::RemoveSnapshots { colony }
        | JobsAction::RemoveProcesses(Selection::All { colony, .. })
        | JobsAction::RemoveGraphs(Selection::All { colony, .. }) => named(colony),
        JobsAction::CancelGraph { graph } | JobsAction::RemoveGraphs(Selection::One(graph)) => {
            numbered(jobs::get_graph(tables, *graph)?.colony)
        }
        JobsAction::AddChild(child) if child.insert => numbered(jobs::get_graph(tables, child.graph)?.colony),
        JobsAction::RunCron { cron } => numbered(jobs::get::<jobs::Cron>(tables, *cron)?.value.colony()),
        JobsAction::Pack { generator, .. } => {
            let generator = jobs::get::<jobs::Generator>(tables, *generator)?;
            generator.body.filter(|template| template.len > CHEAP_TEMPLATE_BYTES_MAX)?;
            numbered(generator.value.colony())
        }
        _ => None,
    }?;
    let belongs =
        colony.value.id == signer || jobs::check_member(tables, &colony.value.name, signer, true).is_ok();
    belongs.then_some(colony.number)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn full_queue_of_one_colony_does_not_delay_another() {
        let (queues, mut context) = (ColonyQueues::default(), Context::from_waker(Waker::noop()));
        let mut try_acquire = |colony| pin!(queues.acquire(ObjectNumber(colony))).poll(&mut context);
        let permits = [(); IN_FLIGHT_PER_COLONY_MAX].map(|()| try_acquire(1));
        assert!(permits.iter().all(Poll::is_ready));
        assert!(try_acquire(1).is_pending());
        assert!(try_acquire(2).is_ready());
        drop(permits);
        assert!(try_acquire(1).is_ready());
    }
}
