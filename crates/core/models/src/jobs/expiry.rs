//! The leader's `Expire` command, which serves the deadlines that have passed.

use super::apply_context::{ActionResult, ApplyContext};
use super::deadlines::{self, DeadlineClock, DeadlineKind, NextDeadline};
use super::ids::ObjectNumber;
use super::result::JobsResult;
use super::tasks::{self, Task};
use super::{leases, lifecycle, memory, retention};

/// The maximum number of deadlines that one command serves.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

/// Serves the deadlines that have passed at this entry's cluster time, as far as the work budget allows.
pub(super) fn expire(context: &mut ApplyContext<'_>) -> ActionResult {
    let now = context.timestamps.cluster_time.0;
    for served in 1..=EXPIRED_PER_COMMAND_MAX {
        let next = deadlines::next(context.tables, DeadlineClock::Cluster);
        let Some(next) = next.filter(|next| next.due <= now) else { break };
        // These are started by their own commands, which may need to load bodies.
        if matches!(next.deadline.kind, DeadlineKind::Generator | DeadlineKind::Cron) {
            break;
        }
        let colony = next.deadline.colony;
        memory::charge_to(context, colony, |context| serve(context, next));
        if context.spend(1).is_err() || served == EXPIRED_PER_COMMAND_MAX {
            yield_to_other_colonies(context, colony);
            break;
        }
    }
    Ok(JobsResult::Done)
}

fn serve(context: &mut ApplyContext<'_>, next: NextDeadline) {
    let (colony, number) = (next.deadline.colony, next.deadline.number);
    match next.deadline.kind {
        DeadlineKind::Process => {
            lifecycle::time_out(context, number, "Maximum execution time limit exceeded");
        }
        DeadlineKind::Lease => leases::expire_lease(context, colony, number),
        DeadlineKind::Channels => {
            next.deadline.set(context.tables, next.time, 0);
            Task::RemoveChannels { process: number }.start(context, colony);
        }
        DeadlineKind::Sweep => {
            next.deadline.set(context.tables, next.time, 0);
            retention::sweep(context);
        }
        DeadlineKind::Tasks => tasks::resume(context, next),
        DeadlineKind::Generator | DeadlineKind::Cron => unreachable!("these have their own commands"),
    }
}

/// Moves a colony behind all others that are due in cluster time.
pub(super) fn yield_to_other_colonies(context: &mut ApplyContext<'_>, colony: ObjectNumber) {
    let now = context.timestamps.cluster_time.0;
    deadlines::postpone(context.tables, DeadlineClock::Cluster, colony, |_| now.saturating_add(1));
}
