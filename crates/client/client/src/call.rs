//! One unary request: whom it is sent to, and when it is sent again.
//!
//! Invariant: a write is sent again only if it certainly had no effect: it was not sent, or the member said that it
//! did nothing with it.

use std::time::Duration;

use tokio::time::Instant;
use tonic::{Response, Status};

use crate::connection::Connection;
use crate::error::{Error, ErrorKind, Outcome};
use crate::pool::{Member, Pool};

/// Between two rounds through all members.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// How a call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// It only reads, or a second time changes nothing. A member without a leader is to refuse at once.
    Read,
    /// What each member answers from what it has, with or without a leader.
    LocalRead,
    /// It changes something each time. A member without a leader is to refuse at once.
    Write,
}

/// Times between attempts that double, up to a limit.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub fn new() -> Self {
        Self { next: BACKOFF_MIN }
    }

    pub fn next(&mut self) -> Duration {
        let now = self.next;
        self.next = (now * 2).min(BACKOFF_MAX);
        now
    }
}

/// Makes a call, moving on to other members as far as that is safe, within the time for a request.
pub(crate) async fn call<T, F, Fut>(pool: &Pool, plan: Plan, send: F) -> Result<T, Error>
where
    F: Fn(Connection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let timeout = pool.settings.request_timeout;
    let deadline = Instant::now() + timeout;
    let mut backoff = Backoff::new();
    let mut last: Option<Error> = None;
    loop {
        let members = pool.current();
        let others = members.len() > 1;
        for member in members.in_turn() {
            match attempt(pool, &member, deadline, plan, others, &send).await {
                Ok(answer) => {
                    members.prefer(&member);
                    return Ok(answer);
                }
                Err(error) if error.is_hopeless() => return Err(error),
                Err(error) if error.is_refused_by_this_member() => last = Some(error),
                Err(error) if plan == Plan::Write => return Err(error),
                Err(error) if error.is_passing() => last = Some(error),
                Err(error) => return Err(error.with_outcome(Outcome::NotApplied)),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        let pause = backoff.next();
        if Instant::now() + pause >= deadline {
            let error = last.unwrap_or_else(|| timed_out(timeout));
            return Err(error.with_outcome(Outcome::NotApplied));
        }
        tokio::time::sleep(pause).await;
    }
}

fn timed_out(after: Duration) -> Error {
    Error::new(ErrorKind::Timeout, format!("no answer within {after:?}")).with_outcome(Outcome::Unknown)
}

/// Asks one member.
async fn attempt<T, F, Fut>(
    pool: &Pool,
    member: &Member,
    deadline: Instant,
    plan: Plan,
    others: bool,
    send: &F,
) -> Result<T, Error>
where
    F: Fn(Connection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let left = deadline.saturating_duration_since(Instant::now());
    let connection = pool.connect(member, left).await?.requiring_leader(plan != Plan::LocalRead);
    let left = deadline.saturating_duration_since(Instant::now());
    // What may be asked again elsewhere leaves time for that.
    let patience = if others && plan != Plan::Write { left / 2 } else { left };
    match tokio::time::timeout(patience, send(connection)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => {
            let error = Error::from_status(status).at(&member.endpoint);
            let error =
                if pool.settings.credentials.is_some() { error.for_client_with_password() } else { error };
            if error.is_passing() && error.kind() != ErrorKind::InvalidAuthToken {
                member.mark_failed();
            }
            Err(error)
        }
        Err(_) => {
            // It may hang rather than be slow: the next request starts afresh.
            member.mark_failed();
            member.forget_connection().await;
            Err(timed_out(patience).at(&member.endpoint))
        }
    }
}
