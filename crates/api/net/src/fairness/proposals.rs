//! Proposes commands within their client's share, by number and size (the slots) and by cost (the window).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use quorate_member::MemberHandle;
use quorate_models::{ApplyRejection, BudgetShare, RegisteredModel};
use quorate_replica::envelope::COMMAND_BYTES_MAX;
use quorate_replica::{AppliedResult, RequestError};

use super::window::{Demand, WindowPermit, Windows};
use super::{ClientId, FairPool, Permit, current_client, current_connection};

/// The capacity for proposals in flight, in slots. With its reserve it stays below the member's own limits,
/// which reject proposals regardless of their client.
pub(super) const PROPOSAL_SLOTS: usize = 8192;
/// A proposal takes one slot, and another one for each multiple of this size.
const PROPOSAL_SLOT_BYTES: usize = 4096;
/// The most slots that one proposal takes. The member sends larger commands in chunks, a few at a time.
const SLOTS_PER_PROPOSAL_MAX: usize = 1024;
/// How long a proposal waits for its slots.
const PROPOSAL_WAIT_MAX: Duration = Duration::from_secs(5);
/// A command that exceeds its share of the work budget is retried with that share doubled this many times.
const RETRY_DOUBLINGS: u8 = 4;

/// The limits on the proposals of all clients. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ProposalLimits {
    slots: FairPool,
    windows: Windows,
}

impl Default for ProposalLimits {
    fn default() -> Self {
        Self { slots: FairPool::new(PROPOSAL_SLOTS), windows: Windows::default() }
    }
}

/// What a proposal holds while it is in flight.
struct ProposalPermit {
    _slots: Permit,
    window: Option<WindowPermit>,
}

impl ProposalLimits {
    async fn acquire(&self, client: ClientId, bytes: usize, demand: Demand) -> Option<ProposalPermit> {
        // The window comes first, so that proposals that wait for it hold nothing that others need.
        let window = match client {
            ClientId::User(_) | ClientId::Colony(_) => Some(self.windows.of(client).admit(demand).await?),
            // Without authentication, all clients are trusted, and many of them may share an address.
            ClientId::Local | ClientId::Address(_) => None,
        };
        let slots = (1 + bytes / PROPOSAL_SLOT_BYTES).min(SLOTS_PER_PROPOSAL_MAX);
        Some(ProposalPermit { _slots: self.slots.acquire(client, slots, PROPOSAL_WAIT_MAX).await?, window })
    }
}

/// Proposes a command like [`MemberHandle::propose`], within the current client's share of the proposals in
/// flight. Outside a request, it proposes immediately.
///
/// A proposal cannot be withdrawn, so it counts against the share until it has a result, even if this future
/// is dropped. A command that turns out to be expensive is rolled back and proposed again, so it may be
/// overtaken by commands that its client sent later.
///
/// # Errors
/// In addition to the member's errors, [`RequestError::Overloaded`] if the client has too many proposals in
/// flight. Nothing was proposed, so it is safe to retry.
pub async fn propose<M: RegisteredModel<CommandResult: Send + 'static> + 'static>(
    handle: &MemberHandle,
    command: Bytes,
) -> Result<AppliedResult<M::CommandResult>, RequestError> {
    let mut at_least =
        if command.len() > COMMAND_BYTES_MAX { BudgetShare::FULL } else { BudgetShare::SMALLEST };
    loop {
        match propose_once::<M>(handle, command.clone(), Demand::AtLeast(at_least)).await {
            Err(RequestError::RejectedByApply { reason: ApplyRejection::OverShare }) => {
                at_least = at_least.doubled(RETRY_DOUBLINGS);
            }
            result => return result,
        }
    }
}

/// Like [`propose`], for a command that is known to cost at most about `cost` rows read. It is proposed only
/// once, so it keeps its order among the commands of its client.
pub async fn propose_with_cost<M: RegisteredModel<CommandResult: Send + 'static> + 'static>(
    handle: &MemberHandle,
    command: Bytes,
    cost: u64,
) -> Result<AppliedResult<M::CommandResult>, RequestError> {
    propose_once::<M>(handle, command, Demand::Known { cost }).await
}

async fn propose_once<M: RegisteredModel<CommandResult: Send + 'static> + 'static>(
    handle: &MemberHandle,
    command: Bytes,
    demand: Demand,
) -> Result<AppliedResult<M::CommandResult>, RequestError> {
    let Some(connection) = current_connection() else { return handle.propose::<M>(command).await };
    let permit = connection.proposals.acquire(current_client(), command.len(), demand).await;
    let permit = permit.ok_or(RequestError::Overloaded)?;
    let is_chunked = command.len() > COMMAND_BYTES_MAX;
    let handle = handle.clone();
    let proposal = Box::pin(async move {
        // Move the whole permit into the future, including its slots.
        let mut permit = permit;
        let share = permit.window.as_ref().map_or(BudgetShare::FULL, WindowPermit::share);
        let result = handle.propose_metered::<M>(command, share).await;
        match (permit.window.take(), &result) {
            (Some(window), Ok(metered)) => window.finish(metered.cost),
            (Some(window), Err(RequestError::RejectedByApply { .. })) => window.finish_rejected(),
            _ => {}
        }
        result.map(|metered| metered.applied)
    });
    // Canceling a chunked command aborts its upload, which frees its memory.
    if is_chunked { proposal.await } else { RunToCompletion(Some(proposal)).await }
}

/// A future that continues in a task of its own if it is dropped before it has completed.
struct RunToCompletion<F: Future<Output: Send> + Send + 'static>(Option<Pin<Box<F>>>);

impl<F: Future<Output: Send> + Send + 'static> Future for RunToCompletion<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let future = self.0.as_mut().expect("a completed future is not polled");
        let output = ready!(future.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for RunToCompletion<F> {
    fn drop(&mut self) {
        if let Some(future) = self.0.take()
            && !std::thread::panicking()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(future);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    fn try_acquire(limits: &ProposalLimits, client: ClientId, bytes: usize) -> Option<ProposalPermit> {
        limits.acquire(client, bytes, Demand::AtLeast(BudgetShare::SMALLEST)).now_or_never().flatten()
    }

    #[tokio::test]
    async fn client_that_fills_all_proposal_slots_does_not_delay_another() {
        let limits = ProposalLimits::default();
        let address = ClientId::Address([10, 0, 0, 1].into());
        let flood: Vec<_> = std::iter::from_fn(|| try_acquire(&limits, address, 100)).collect();
        assert_eq!(flood.len(), PROPOSAL_SLOTS);
        assert!(try_acquire(&limits, ClientId::user("ann"), 1 << 20).is_some());
    }

    #[tokio::test]
    async fn canceled_proposal_counts_until_it_has_a_result() {
        let (limits, client) = (ProposalLimits::default(), ClientId::user("mallory"));
        let permit = try_acquire(&limits, client, 100).expect("nothing is in flight");
        let (apply, applied) = oneshot::channel::<()>();
        let (release, released) = oneshot::channel();
        let proposal = Box::pin(async move {
            applied.await.expect("the command is applied");
            drop(permit);
            release.send(()).expect("the test is waiting");
        });
        assert!(RunToCompletion(Some(proposal)).now_or_never().is_none());
        tokio::task::yield_now().await;
        assert_eq!(limits.slots.held_by(client), 1);
        apply.send(()).expect("the proposal is still waiting");
        released.await.expect("the proposal completes");
        assert_eq!(limits.slots.held_by(client), 0);
    }
}
