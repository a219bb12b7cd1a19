//! Handles one gRPC call, from its request headers to its final status.

use std::pin::pin;
use std::sync::Arc;

use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use quorate_member::MemberHandle;
use quorate_models::is_auth_enabled;
use quorate_net::fairness;
use quorate_net::grpc::{self, MessageReader};
use quorate_net::listener::{Body, BodySender, MemoryReservation, RequestBody, body_channel};

use super::access::{CallContext, RequiredPermission};
use super::errors::{
    Code, DEADLINE_EXCEEDED, INVALID_CLIENT_API_VERSION, NO_LEADER, NOT_SUPPORTED_FOR_LEARNER, STOPPED,
    Status, TIMED_OUT, USER_EMPTY, V2_AUTH_REQUIRED, not_supported,
};
use super::methods::{AuthRequirement, Method, RetrySafety, RpcKind, at_path};
use super::metrics::CallMetrics;
use super::responses::RangeResponseEncoder;
use super::traces::CallSpans;
use super::txn_decoding::decode_txn;
use super::yielder::Yielder;
use super::{Etcd3Thread, slow, streams, watch};

/// Responses up to this size are built completely before they are sent. Larger ones are streamed in chunks.
const BUFFERED_BYTES_MAX: usize = 256 * 1024;
/// The chunk size of a large response.
const CHUNK_BYTES: usize = 32 * 1024;
/// The maximum bytes of a large response that are buffered for the connection.
pub(super) const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The time limit for sending a large response, which keeps old files from being deleted in the meantime.
const LARGE_RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
/// The maximum message size that gRPC clients accept.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The maximum size of a message from an unauthenticated client while authentication is enabled.
const UNAUTHENTICATED_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The response of a unary call.
pub enum UnaryResponse {
    /// A complete, framed message.
    Complete(Bytes),
    /// A range whose values are streamed as the client reads them.
    Range(RangeResponseEncoder),
}

impl UnaryResponse {
    pub fn message(message: &impl prost::Message) -> Self {
        Self::Complete(grpc::framed(message))
    }

    /// Returns a message that holds its reservation in the response memory budget until the connection has
    /// consumed it.
    pub fn with_reservation(message: &impl prost::Message, reservation: MemoryReservation) -> Self {
        Self::Complete(reservation.attach_to(grpc::framed(message)))
    }
}

/// Handles a gRPC call.
pub async fn handle_call(thread: Arc<Etcd3Thread>, request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let Some(method) = at_path(path) else {
        let (service, name) = path.trim_start_matches('/').rsplit_once('/').unwrap_or((path, ""));
        let text = format!("unknown method {name} for service {service}");
        return grpc::response_status(&Status::with(Code::Unimplemented, text));
    };
    let mut metrics = thread.shared.metrics.start(method);
    let config = &thread.shared.config;
    metrics.trace = config.traces.as_ref().and_then(|traces| CallSpans::begin(traces, method, &head.headers));
    let client_version = head.headers.get("client-api-version").and_then(|version| version.to_str().ok());
    thread.shared.metrics.requests.record_call(method.entry().kind, client_version);
    if let Err(status) = thread.check_preconditions(method, &head.headers) {
        return metrics.reject(&status);
    }
    let timeout = match grpc::timeout(&head.headers) {
        Ok(timeout) => timeout,
        Err(status) => return metrics.reject(&status),
    };
    let call = CallContext { thread: &thread, head: &head };
    if let Err(status) = call.authorize_method(method).await {
        return metrics.reject(&status);
    }
    let messages = MessageReader::new(body, call.message_bytes_max(method), config.bodies.reservation());
    match method.entry().kind {
        RpcKind::Unary => {
            // Pin the futures in place, because a future that is moved into another one takes its space
            // twice.
            let result = {
                let response_future = pin!(async {
                    let response_future = pin!(unary(&call, method, messages, &mut metrics));
                    if !matches!(method, Method::Lock | Method::Campaign) {
                        return response_future.await;
                    }
                    // These calls wait for other clients without a time limit, so they must end on shutdown.
                    tokio::select! {
                        result = response_future => result,
                        () = thread.stopping.wait() => Err(STOPPED),
                    }
                });
                match timeout {
                    None => response_future.await,
                    Some(timeout) => tokio::time::timeout(timeout, response_future)
                        .await
                        .unwrap_or(Err(deadline_status(method))),
                }
            };
            respond(&thread, result, metrics)
        }
        _ if method == Method::Watch => {
            let needs_leader = needs_leader(&head.headers);
            watch::serve(thread, head, messages, metrics, needs_leader)
        }
        // Box the future, so that its size is not added to that of unary calls.
        RpcKind::ServerStream | RpcKind::Bidi => {
            Box::pin(streams::serve(thread, method, head, messages, metrics)).await
        }
    }
}

/// Returns the status for an expired client deadline.
///
/// The deadline may expire here before it does on the client's clock. etcd's client then treats
/// `DEADLINE_EXCEEDED` as a reason to retry any request on another member, which would apply a write twice.
/// Writes therefore get etcd's timeout error, which clients do not retry.
fn deadline_status(method: Method) -> Status {
    match method.entry().retry {
        RetrySafety::NoRetry => TIMED_OUT,
        RetrySafety::Retryable => DEADLINE_EXCEEDED,
    }
}

fn respond(
    thread: &Arc<Etcd3Thread>,
    result: Result<UnaryResponse, Status>,
    mut metrics: CallMetrics,
) -> Response<Body> {
    match result {
        Ok(UnaryResponse::Complete(framed)) => {
            metrics.record_sent(framed.len());
            metrics.end(Code::Ok);
            grpc::unary_response(framed)
        }
        Ok(UnaryResponse::Range(range)) => {
            let (outgoing, body) = body_channel();
            fairness::spawn(send_range(thread.handle().clone(), range, outgoing, metrics));
            grpc::response(body)
        }
        Err(status) => metrics.reject(&status),
    }
}

/// Streams a large range response as the client reads it.
async fn send_range(
    handle: MemberHandle,
    mut range: RangeResponseEncoder,
    outgoing: BodySender,
    mut metrics: CallMetrics,
) {
    let deadline = tokio::time::Instant::now() + LARGE_RESPONSE_TIMEOUT;
    let mut out = Vec::with_capacity(CHUNK_BYTES);
    grpc::put_prefix(&mut out, range.message_bytes());
    let mut yielder = Yielder::new();
    loop {
        match range.write(&handle, &mut out, CHUNK_BYTES).await {
            Ok(true) => {
                _ = outgoing.push(std::mem::replace(&mut out, Vec::with_capacity(CHUNK_BYTES)).into())
            }
            Ok(false) => {
                outgoing.push(range.last_chunk(out));
                metrics.record_sent(range.message_bytes());
                metrics.end(Code::Ok);
                return outgoing.finish(grpc::trailers_ok());
            }
            // The message length has already been sent, so aborting the stream is the only way to signal that
            // it is incomplete.
            Err(status) => {
                metrics.end(status.code);
                return outgoing.abort(status.message.to_string());
            }
        }
        match tokio::time::timeout_at(deadline, outgoing.wait_until_below(QUEUED_BYTES_MAX)).await {
            Ok(true) => yielder.yield_now().await,
            Ok(false) => return metrics.end(Code::Canceled),
            Err(_) => {
                metrics.end(Code::DeadlineExceeded);
                return outgoing
                    .abort("timed out waiting for the client to read a large response".to_owned());
            }
        }
    }
}

fn metadata<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    headers.get(name).map(::http::HeaderValue::as_bytes)
}

/// Returns whether the client asked to fail instead of waiting when there is no leader.
fn needs_leader(headers: &HeaderMap) -> bool {
    metadata(headers, "hasleader") == Some(b"true")
}

async fn unary(
    call: &CallContext<'_>,
    method: Method,
    mut messages: MessageReader<RequestBody>,
    metrics: &mut CallMetrics,
) -> Result<UnaryResponse, Status> {
    let message = messages.single_message_within(call.shared.config.request_timeout).await?;
    metrics.record_received(message.len());
    if let Some(trace) = &mut metrics.trace {
        trace.record_request(&message);
    }
    let may_wait = matches!(method, Method::Lock | Method::Campaign);
    let _reservation = may_wait.then(|| call.shared.open_calls.reserve_call(message.len())).transpose()?;
    let _slow_guard = slow::SlowRequestGuard::new(call, method, &message);
    let started_at = std::time::Instant::now();
    let result = call.unary(method, message).await;
    // Transactions record their own metrics, which distinguish reads from writes.
    if method != Method::Txn {
        call.shared.metrics.requests.record_request(method, started_at, result.is_ok());
    }
    result
}

impl Etcd3Thread {
    /// Performs the checks that precede reading a call's messages.
    fn check_preconditions(&self, method: Method, headers: &HeaderMap) -> Result<(), Status> {
        grpc::check_encoding(headers)?;
        if let Some(version) = metadata(headers, "client-api-version")
            && std::str::from_utf8(version).is_err()
        {
            return Err(INVALID_CLIENT_API_VERSION);
        }
        let is_health = matches!(method, Method::HealthCheck | Method::HealthList | Method::HealthWatch);
        let learner_serves = is_health || matches!(method, Method::Status | Method::Range | Method::Snapshot);
        if !learner_serves && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        if needs_leader(headers) && self.handle().status().leader.is_none() {
            return Err(NO_LEADER);
        }
        Ok(())
    }
}

impl CallContext<'_> {
    /// Returns the size limit for the messages of a call that has passed [`Self::authorize_method`].
    pub(super) fn message_bytes_max(&self, method: Method) -> usize {
        let admits_anyone = matches!(
            method.entry().auth,
            AuthRequirement::Public | AuthRequirement::OptionalToken | AuthRequirement::EachRequest
        );
        if admits_anyone && !self.is_authenticated() {
            return UNAUTHENTICATED_MESSAGE_BYTES_MAX;
        }
        self.shared.config.message_bytes_max()
    }

    /// Checks that the caller may use this method at all.
    pub(super) async fn authorize_method(&self, method: Method) -> Result<(), Status> {
        let permission = match method.entry().auth {
            AuthRequirement::Public | AuthRequirement::EachRequest => return Ok(()),
            AuthRequirement::OptionalToken => {
                return match self.authorize(&RequiredPermission::AnyUser).await {
                    Err(status) if status == USER_EMPTY => Ok(()),
                    result => result.map(drop),
                };
            }
            AuthRequirement::User => RequiredPermission::AnyUser,
            AuthRequirement::Root => RequiredPermission::Root,
            AuthRequirement::RootLinearizable => {
                self.handle().read_index().await?;
                let user = self.authorize(&RequiredPermission::Root).await?;
                // If only the v2 API has authentication enabled, only its root user may change the
                // membership.
                let has_v2_auth = user.is_none() && is_auth_enabled(&self.handle().store().read());
                return if has_v2_auth { Err(V2_AUTH_REQUIRED) } else { Ok(()) };
            }
        };
        self.authorize(&permission).await.map(drop)
    }

    /// Executes a unary call. The request metadata has already been checked.
    pub async fn unary(&self, method: Method, message: Bytes) -> Result<UnaryResponse, Status> {
        match method {
            Method::Range => self.range(grpc::decode(message)?).await,
            Method::Put => self.put(grpc::decode(message)?).await,
            // Box the future, so that gets and puts do not carry the space of the largest call.
            _ => Box::pin(self.execute_other_unary(method, message)).await,
        }
    }

    async fn execute_other_unary(&self, method: Method, message: Bytes) -> Result<UnaryResponse, Status> {
        match method {
            Method::DeleteRange => self.delete_range(grpc::decode(message)?).await,
            Method::Txn => self.txn(decode_txn(message)?).await,
            Method::Compact => self.compact(&grpc::decode(message)?).await,
            Method::LeaseGrant => self.lease_grant(&grpc::decode(message)?).await,
            Method::LeaseRevoke => self.lease_revoke(&grpc::decode(message)?).await,
            Method::LeaseTimeToLive => self.lease_time_to_live(&grpc::decode(message)?).await,
            Method::LeaseLeases => self.lease_leases(&grpc::decode(message)?).await,
            Method::MemberAdd => self.member_add(grpc::decode(message)?).await,
            Method::MemberRemove => self.member_remove(&grpc::decode(message)?).await,
            Method::MemberUpdate => self.member_update(grpc::decode(message)?).await,
            Method::MemberList => self.member_list(&grpc::decode(message)?).await,
            Method::MemberPromote => self.member_promote(&grpc::decode(message)?).await,
            Method::Alarm => self.alarm(&grpc::decode(message)?).await,
            Method::Status => self.status(&grpc::decode(message)?).await,
            Method::Defragment => self.defragment(&grpc::decode(message)?).await,
            Method::Hash => self.hash(&grpc::decode(message)?).await,
            Method::HashKv => self.hash_kv(&grpc::decode(message)?).await,
            Method::Downgrade => self.downgrade(&grpc::decode(message)?).await,
            Method::MoveLeader => self.move_leader(&grpc::decode(message)?).await,
            Method::Lock => self.lock(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::Unlock => self.unlock(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::Campaign => self.campaign(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::Proclaim => self.proclaim(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::Leader => self.leader(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::Resign => self.resign(grpc::decode(message)?).await.map_err(Status::without_code),
            Method::HealthCheck => self.health_check(&grpc::decode(message)?),
            Method::HealthList => self.health_list(&grpc::decode(message)?),
            _ if method.entry().service == "etcdserverpb.Auth" => {
                self.handle_auth_call(method, message).await
            }
            _ => Err(not_supported(method.entry().path)),
        }
    }

    /// Returns a range response: complete if it is small, and otherwise to be streamed as the client reads
    /// it.
    pub(super) async fn range_response(
        &self,
        mut range: RangeResponseEncoder,
    ) -> Result<UnaryResponse, Status> {
        let len = range.message_bytes();
        if len > RESPONSE_BYTES_MAX {
            let text =
                format!("grpc: trying to send message larger than max ({len} vs. {RESPONSE_BYTES_MAX})");
            return Err(Status::with(Code::ResourceExhausted, text));
        }
        if len > BUFFERED_BYTES_MAX {
            return Ok(UnaryResponse::Range(range));
        }
        let mut out = Vec::with_capacity(grpc::PREFIX_BYTES + len);
        grpc::put_prefix(&mut out, len);
        let more = range.write(self.handle(), &mut out, usize::MAX).await?;
        assert!(
            !more && out.len() == grpc::PREFIX_BYTES + len,
            "the encoded range response has its precomputed length"
        );
        Ok(UnaryResponse::Complete(range.last_chunk(out)))
    }
}
