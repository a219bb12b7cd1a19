//! Keeps a lease alive in the background.
//!
//! Invariant: a lease is reported lost no later than it may have expired. Its TTL is therefore counted from
//! when the last acknowledged renewal was sent.

use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::{self as pb, LeaseKeepAliveRequest};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::Client;
use crate::call::Backoff;
use crate::error::{Error, ErrorKind, Outcome};
use crate::response::{FromWire, LeaseKeepAliveResponse};

/// The number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// Each renewal is acknowledged before the next is sent.
const REQUESTS_QUEUED_MAX: usize = 1;
/// A renewal that takes longer than this is retried on another member.
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The reason why a lease is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLost {
    /// The lease does not exist in the cluster: it expired or was revoked.
    #[error("the lease expired or was revoked")]
    Gone,
    /// No renewal was acknowledged for a full TTL, so the lease may have expired.
    #[error("no member renewed the lease in time")]
    NotRenewed,
}

/// The last renewal, or the reason why the lease is lost.
type KeepAliveState = Result<LeaseKeepAliveResponse, LeaseLost>;

/// A handle that keeps a lease alive until it is dropped. Dropping it does not revoke the lease, which
/// expires after its TTL.
#[derive(Debug)]
pub struct KeepAlive {
    id: i64,
    state: watch::Receiver<KeepAliveState>,
    task: JoinHandle<()>,
}

impl KeepAlive {
    /// Returns the lease ID.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Returns the TTL granted by the last renewal, or `None` once the lease is lost.
    #[must_use]
    pub fn ttl_seconds(&self) -> Option<i64> {
        self.last_renewal().map(|renewal| renewal.ttl)
    }

    /// Returns the last renewal response, including its header, or `None` once the lease is lost.
    #[must_use]
    pub fn last_renewal(&self) -> Option<LeaseKeepAliveResponse> {
        self.state.borrow().ok()
    }

    /// Waits until the lease is lost, and returns the reason.
    pub async fn lost(&self) -> LeaseLost {
        let mut state = self.state.clone();
        let reason = state.wait_for(Result::is_err).await.ok().and_then(|state| state.err());
        // Without a reason, the task was dropped with its runtime, so the lease is no longer being renewed.
        reason.unwrap_or(LeaseLost::NotRenewed)
    }

    /// Waits for the next renewal, and returns the granted TTL in seconds.
    ///
    /// # Errors
    /// Returns [`LeaseLost`] if the lease is lost. Stop any work that depends on it, and grant a new lease.
    pub async fn renewed(&mut self) -> Result<i64, LeaseLost> {
        self.state.changed().await.map_err(|_| LeaseLost::NotRenewed)?;
        self.state.borrow_and_update().map(|renewal| renewal.ttl)
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A keep-alive stream to one member.
struct KeepAliveStream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<pb::LeaseKeepAliveResponse>,
}

impl Client {
    /// Renews a lease once, and returns its new TTL in seconds.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease has expired or was revoked; grant a new one.
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<i64, Error> {
        Ok(self.lease_keep_alive_once_response(id).await?.ttl)
    }

    /// Renews a lease once, and returns the full response with its header.
    ///
    /// # Errors
    /// The same as for [`Client::lease_keep_alive_once`].
    pub async fn lease_keep_alive_once_response(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let deadline = Instant::now() + self.pool.settings.request_timeout;
        let (renewal, _, _) = self.renew_before(id, deadline).await?;
        Ok(renewal)
    }

    /// Renews a lease, and keeps renewing it in the background until the returned handle is dropped.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease has expired or was revoked; grant a new one.
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let lease = client.lease_grant(10).await?;
    /// let alive = client.lease_keep_alive(lease.id).await?;
    /// tokio::select! {
    ///     reason = alive.lost() => println!("stop working: {reason}"),
    ///     () = async { /* work under the lease */ } => {}
    /// }
    /// client.lease_revoke(lease.id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lease_keep_alive(&self, id: i64) -> Result<KeepAlive, Error> {
        let deadline = Instant::now() + self.pool.settings.request_timeout;
        let (renewal, sent_at, stream) = self.renew_before(id, deadline).await?;
        let ttl_seconds = renewal.ttl;
        let (state, receiver) = watch::channel(Ok(renewal));
        let renewer = KeepAliveTask { client: self.clone(), id, ttl_seconds, sent_at, state };
        let task = tokio::spawn(renewer.run(stream));
        Ok(KeepAlive { id, state: receiver, task })
    }

    /// Renews a lease through any member before `deadline`. Returns the response, the time at which the
    /// request was sent, and the open stream.
    async fn renew_before(
        &self,
        id: i64,
        deadline: Instant,
    ) -> Result<(LeaseKeepAliveResponse, Instant, KeepAliveStream), Error> {
        let mut backoff = Backoff::new();
        loop {
            let attempt = timeout_at(
                deadline.min(Instant::now() + RESPONSE_TIMEOUT_MAX),
                self.open_keep_alive_stream(id),
            );
            let error = match attempt.await {
                Ok(Ok(done)) => return Ok(done),
                Ok(Err(error)) if !error.is_transient() => {
                    return Err(error.with_outcome(Outcome::NotApplied));
                }
                Ok(Err(error)) => error,
                Err(_) => Error::new(ErrorKind::Timeout, "no member renewed the lease in time"),
            };
            let pause = backoff.next();
            if Instant::now() + pause >= deadline {
                return Err(error.with_outcome(Outcome::NotApplied));
            }
            sleep(pause).await;
        }
    }

    /// Opens a stream to the first member that accepts it, and renews the lease once.
    async fn open_keep_alive_stream(
        &self,
        id: i64,
    ) -> Result<(LeaseKeepAliveResponse, Instant, KeepAliveStream), Error> {
        let pool = &self.pool;
        let members = pool.current();
        let mut last_error = None;
        for member in members.in_try_order() {
            let connection = match pool.connect(&member, pool.settings.connect_timeout).await {
                Ok(connection) => connection.requiring_leader(true),
                Err(error) if error.is_unrecoverable() => return Err(error),
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            };
            let (requests, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
            let sent_at = Instant::now();
            // Queue the request first, because some servers send the response headers only after receiving a
            // message.
            let _ = requests.send(LeaseKeepAliveRequest { id }).await;
            let origin = connection.origin.clone();
            let mut client = LeaseClient::with_origin(connection, origin);
            let first = async {
                let opened = client.lease_keep_alive(ReceiverStream::new(receiver)).await;
                let responses = opened.map_err(Error::from_status)?.into_inner();
                let mut stream = KeepAliveStream { requests, responses };
                let renewal = stream.receive(id).await?;
                Ok::<_, Error>((renewal, stream))
            };
            // A hung member must not consume the lease's remaining time.
            let result = tokio::time::timeout(RESPONSE_TIMEOUT_MAX / 2, first).await;
            match result
                .unwrap_or_else(|_| Err(Error::new(ErrorKind::Timeout, "no response to a lease renewal")))
            {
                Ok((renewal, stream)) => {
                    members.prefer(&member);
                    return Ok((renewal, sent_at, stream));
                }
                Err(error) if !error.is_transient() => return Err(error.with_endpoint(&member.endpoint)),
                Err(error) => {
                    member.mark_failed();
                    last_error = Some(error.with_endpoint(&member.endpoint));
                }
            }
        }
        Err(last_error.unwrap_or_else(|| Error::new(ErrorKind::Unreachable, "no member is reachable")))
    }
}

impl KeepAliveStream {
    /// Receives the next response. Fails if the lease no longer exists.
    async fn receive(&mut self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        match self.responses.message().await.map_err(Error::from_status)? {
            Some(response) if response.ttl > 0 => Ok(FromWire::from_wire(response)),
            Some(_) => {
                Err(Error::new(ErrorKind::LeaseNotFound, format!("lease {id:x} expired or was revoked")))
            }
            None => Err(Error::new(ErrorKind::ConnectionLost, "the member closed the keep-alive stream")),
        }
    }

    async fn renew(&mut self, id: i64) -> Result<(LeaseKeepAliveResponse, Instant), Error> {
        let sent_at = Instant::now();
        if self.requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
            return Err(Error::new(ErrorKind::ConnectionLost, "the keep-alive stream is closed"));
        }
        Ok((self.receive(id).await?, sent_at))
    }
}

/// The background task that renews a lease.
struct KeepAliveTask {
    client: Client,
    id: i64,
    ttl_seconds: i64,
    /// When the last acknowledged renewal was sent. The TTL is counted from this time.
    sent_at: Instant,
    state: watch::Sender<KeepAliveState>,
}

impl KeepAliveTask {
    fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_seconds.max(1).unsigned_abs())
    }

    async fn run(mut self, stream: KeepAliveStream) {
        let reason = self.renew_until_lost(stream).await;
        let _ = self.state.send_replace(Err(reason));
    }

    /// Renews the lease until it is lost, and returns the reason.
    async fn renew_until_lost(&mut self, first: KeepAliveStream) -> LeaseLost {
        let mut open_stream = Some(first);
        loop {
            let expires_at = self.sent_at + self.ttl();
            sleep_until(self.sent_at + self.ttl() / RENEWALS_PER_TTL).await;
            let result = timeout_at(expires_at, self.renew(&mut open_stream)).await;
            match result {
                Ok(Ok((renewal, sent_at))) => {
                    (self.ttl_seconds, self.sent_at) = (renewal.ttl, sent_at);
                    let _ = self.state.send_replace(Ok(renewal));
                }
                Ok(Err(error)) if error.kind() == ErrorKind::LeaseNotFound => return LeaseLost::Gone,
                Ok(Err(error)) => {
                    tracing::debug!(lease = self.id, %error, "cannot renew a lease");
                    if Instant::now() >= expires_at {
                        return LeaseLost::NotRenewed;
                    }
                    // This member rejected the renewal with a permanent error, but another may accept it
                    // before the lease expires.
                    sleep(self.ttl().min(Duration::from_secs(1)) / RENEWALS_PER_TTL).await;
                }
                Err(_) => return LeaseLost::NotRenewed,
            }
        }
    }

    /// Renews over the open stream, or over a new one if that fails.
    async fn renew(
        &self,
        open_stream: &mut Option<KeepAliveStream>,
    ) -> Result<(LeaseKeepAliveResponse, Instant), Error> {
        if let Some(mut stream) = open_stream.take() {
            let attempt_timeout = (self.ttl() / RENEWALS_PER_TTL).min(RESPONSE_TIMEOUT_MAX);
            match tokio::time::timeout(attempt_timeout, stream.renew(self.id)).await {
                Ok(Ok(renewed)) => {
                    *open_stream = Some(stream);
                    return Ok(renewed);
                }
                Ok(Err(error)) if error.kind() == ErrorKind::LeaseNotFound => return Err(error),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        let (renewal, sent_at, stream) = self.client.renew_before(self.id, self.sent_at + self.ttl()).await?;
        *open_stream = Some(stream);
        Ok((renewal, sent_at))
    }
}
