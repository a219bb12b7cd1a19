//! Sends a unary request, with member selection and retries.
//!
//! Invariant: a write is retried only if it certainly had no effect: it was never sent, or the member
//! reported that it did not process it.

use std::time::Duration;

use tokio::time::Instant;
use tonic::{Response, Status};

use crate::connection::Connection;
use crate::error::{Error, ErrorKind, Outcome};
use crate::pool::{ConnectionPool, PoolMember};

/// The initial pause between two rounds through all members.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A retry needs at least this fraction of the request timeout. With less, it would time out and turn a certain
/// failure into an unknown outcome.
const RETRY_TIME_DIVISOR: u32 = 10;

/// The retry and leader requirements of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallPolicy {
    /// The call is read-only, so it can always be retried. A member without a leader must
    /// reject it immediately.
    Read,
    /// Any member serves the call from its local state, with or without a leader.
    LocalRead,
    /// The call is a write that may safely be executed twice, so it is retried like a read.
    IdempotentWrite,
    /// The call is not idempotent. A member without a leader must reject it immediately.
    Write,
}

/// Exponential backoff with an upper limit.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub fn new() -> Self {
        Self { next: BACKOFF_MIN }
    }

    pub fn next(&mut self) -> Duration {
        let current = self.next;
        self.next = (current * 2).min(BACKOFF_MAX);
        current
    }
}

/// Makes a call, failing over to other members as far as that is safe, until the request timeout expires.
pub(crate) async fn call<T, F, Fut>(pool: &ConnectionPool, policy: CallPolicy, send: F) -> Result<T, Error>
where
    F: Fn(Connection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let timeout = pool.settings.request_timeout;
    let deadline = Instant::now() + timeout;
    let last_retry_at = deadline - timeout / RETRY_TIME_DIVISOR;
    let mut backoff = Backoff::new();
    let mut last_error: Option<Error> = None;
    // Whether any attempt so far may have had an effect.
    let mut outcome = Outcome::NotApplied;
    loop {
        let members = pool.current();
        let has_other_members = members.len() > 1;
        for member in members.in_try_order() {
            let result = attempt(pool, &member, deadline, policy, has_other_members, &send).await;
            if policy == CallPolicy::IdempotentWrite
                && result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown)
            {
                outcome = Outcome::Unknown;
            }
            match result {
                Ok(response) => {
                    members.prefer(&member);
                    return Ok(response);
                }
                Err(error) if error.is_unrecoverable() && outcome == Outcome::Unknown => {
                    return Err(error.with_outcome(outcome));
                }
                Err(error) if error.is_unrecoverable() => return Err(error),
                // The deadline cut this attempt short, so an earlier error says more about the cause.
                Err(error)
                    if error.kind() == ErrorKind::Unreachable
                        && last_error.is_some()
                        && Instant::now() >= deadline => {}
                // A member that has no leader says more about the cause than one that is down.
                Err(error)
                    if error.kind() == ErrorKind::Unreachable
                        && last_error.as_ref().is_some_and(|last| last.kind() == ErrorKind::NoLeader) => {}
                Err(error) if error.is_member_specific() => last_error = Some(error),
                Err(error) if policy == CallPolicy::Write => return Err(error),
                Err(error) if error.is_transient() => last_error = Some(error),
                Err(error) => return Err(error.with_outcome(outcome)),
            }
            if Instant::now() >= last_retry_at {
                break;
            }
        }
        let pause = backoff.next();
        if Instant::now() + pause >= last_retry_at {
            let error = last_error.unwrap_or_else(|| timed_out(timeout));
            return Err(error.with_outcome(outcome));
        }
        tokio::time::sleep(pause).await;
    }
}

fn timed_out(after: Duration) -> Error {
    Error::new(ErrorKind::Timeout, format!("no response within {after:?}")).with_outcome(Outcome::Unknown)
}

/// Sends the request to one member.
async fn attempt<T, F, Fut>(
    pool: &ConnectionPool,
    member: &PoolMember,
    deadline: Instant,
    policy: CallPolicy,
    has_other_members: bool,
    send: &F,
) -> Result<T, Error>
where
    F: Fn(Connection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let remaining = deadline.saturating_duration_since(Instant::now());
    let connection = pool.connect(member, remaining).await?.requiring_leader(policy != CallPolicy::LocalRead);
    let remaining = deadline.saturating_duration_since(Instant::now());
    // If the request can be retried on another member, leave half of the remaining time for that.
    let attempt_timeout =
        if has_other_members && policy != CallPolicy::Write { remaining / 2 } else { remaining };
    match tokio::time::timeout(attempt_timeout, send(connection)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => {
            let error = Error::from_status(status).with_endpoint(&member.endpoint);
            let error =
                if pool.settings.credentials.is_some() { error.for_client_with_password() } else { error };
            if error.is_transient() && error.kind() != ErrorKind::InvalidAuthToken {
                member.mark_failed();
            }
            Err(error)
        }
        Err(_) => {
            // The connection may be hung rather than slow, so the next request opens a new one.
            member.mark_failed();
            member.forget_connection().await;
            Err(timed_out(attempt_timeout).with_endpoint(&member.endpoint))
        }
    }
}
