//! The leader-only state that begins a requested erasure.
//!
//! Some removals take many log entries, such as that of a colony. The leader waits for those that precede the
//! request, because their data is still in the tables.

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::{Command, ErasureState, Erasures, encode, state};
use crate::mutants::planted;
use crate::{LeaderState, NoQuery, has_pending_removals};

/// The progress of the leader toward the next [`Command::Begin`].
#[derive(Debug, Default)]
pub enum ErasureLeaderState {
    /// The table may hold a request that has not begun.
    #[default]
    Unchecked,
    Idle,
    /// Waits for the removals that precede this request. A later request does not extend the wait.
    Waiting(ErasureState),
    Due {
        number: u64,
        since: Monotonic,
    },
    Proposed,
}

impl LeaderState<Erasures> for ErasureLeaderState {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, store: &Store, _: ClusterTime, now: Monotonic) {
        if let Self::Unchecked = self {
            let state = state(&store.read());
            *self = if state.begun < state.requested { Self::Waiting(state) } else { Self::Idle };
        }
        if let Self::Waiting(state) = *self
            && (!has_pending_removals(&store.read(), LogIndex(state.requested_at))
                || planted!(EraseBeforeRemovals))
        {
            *self = Self::Due { number: state.requested, since: now };
        }
    }

    fn on_command_applied(
        &mut self,
        command: &Command,
        _: &ErasureState,
        _: (Term, ClusterTime),
        _: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
        if matches!((command, &*self), (Command::Begin { .. }, _) | (Command::Request, Self::Idle)) {
            *self = Self::Unchecked;
        }
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, _: &Erasures) -> Option<Monotonic> {
        if let Self::Due { since, .. } = *self { Some(since) } else { None }
    }

    /// The command is valid in any later term, so it does not need to include this one.
    fn next_due_command(&mut self, _: &Erasures, _: Term, _: Monotonic, _: WallTime) -> Option<Bytes> {
        let Self::Due { number, .. } = *self else { return None };
        *self = Self::Proposed;
        Some(encode(&Command::Begin { number }))
    }
}
