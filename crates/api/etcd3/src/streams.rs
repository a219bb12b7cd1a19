//! The streaming calls other than `Watch`. A request is validated before the response starts, and a separate
//! task then sends the response messages.

use std::sync::Arc;

use ::http::Response;
use ::http::request::Parts;
use bytes::Bytes;
use quorate_etcd3_wire::{etcdserverpb as pb, health, v3electionpb};
use quorate_models::keys::RangeQuery;
use quorate_net::fairness;
use quorate_net::grpc::{self, MessageReader};
use quorate_net::listener::{Body, BodySender, MemoryReservation, RequestBody, body_channel};

use super::Etcd3Thread;
use super::access::CallContext;
use super::errors::{CANCELED, Code, NOT_SUPPORTED_FOR_LEARNER, STOPPED, Status, not_supported};
use super::methods::Method;
use super::metrics::CallMetrics;

/// A validated streaming request.
enum StreamRequest {
    KeepAlives(MessageReader<RequestBody>),
    Health(health::HealthCheckRequest),
    Observe(v3electionpb::LeaderRequest),
    Snapshot(pb::SnapshotRequest),
    Range(RangeQuery),
}

/// A request with the memory that is reserved for it until its call ends.
struct OpenStream {
    request: StreamRequest,
    reservation: MemoryReservation,
}

/// A call whose streaming response has started.
pub(super) struct ResponseStream<'a> {
    pub call: CallContext<'a>,
    pub outgoing: &'a BodySender,
    pub metrics: &'a CallMetrics,
}

impl ResponseStream<'_> {
    /// Sends a framed message. Returns `false` if the client has disconnected.
    pub fn push(&self, message: Bytes) -> bool {
        self.metrics.record_sent(message.len());
        self.outgoing.push(message)
    }

    /// Runs `work` until it completes, the server starts to shut down, or the client disconnects.
    pub async fn until_canceled<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            result = work => result,
            () = self.call.stopping.wait() => Err(STOPPED),
            () = self.outgoing.disconnected() => Err(CANCELED),
        }
    }
}

/// Handles a streaming call.
pub(super) async fn serve(
    thread: Arc<Etcd3Thread>,
    method: Method,
    head: Parts,
    messages: MessageReader<RequestBody>,
    mut metrics: CallMetrics,
) -> Response<Body> {
    let OpenStream { request: stream_request, reservation } =
        match read_request(&CallContext { thread: &thread, head: &head }, method, messages, &metrics).await {
            Ok(open_stream) => open_stream,
            Err(status) => return metrics.reject(&status),
        };
    let (outgoing, body) = body_channel();
    fairness::spawn(async move {
        let _reservation = reservation;
        let call = CallContext { thread: &thread, head: &head };
        let stream = ResponseStream { call, outgoing: &outgoing, metrics: &metrics };
        let result = match stream_request {
            StreamRequest::KeepAlives(messages) => {
                stream.until_canceled(stream.serve_keep_alives(messages)).await
            }
            StreamRequest::Health(request) => stream.health(&request).await,
            StreamRequest::Observe(request) => stream.until_canceled(stream.observe(&request)).await,
            // Box these large futures, so that the other calls do not carry their size.
            StreamRequest::Snapshot(request) => Box::pin(stream.snapshot(&request)).await,
            StreamRequest::Range(query) => Box::pin(stream.range(query)).await,
        };
        metrics.end(result.as_ref().map_or_else(|status| status.code, |()| Code::Ok));
        outgoing.finish(result.map_or_else(|status| grpc::trailers(&status), |()| grpc::trailers_ok()));
    });
    grpc::response(body)
}

async fn read_request(
    call: &CallContext<'_>,
    method: Method,
    mut messages: MessageReader<RequestBody>,
    metrics: &CallMetrics,
) -> Result<OpenStream, Status> {
    if method == Method::LeaseKeepAlive {
        let reservation = call.shared.open_calls.reserve_call(0)?;
        return Ok(OpenStream { request: StreamRequest::KeepAlives(messages), reservation });
    }
    let message = messages.single_message().await?;
    metrics.record_received(message.len());
    let reservation = call.shared.open_calls.reserve_call(message.len())?;
    let request = match method {
        Method::HealthWatch => Ok(StreamRequest::Health(grpc::decode(message)?)),
        Method::Observe if call.handle().status().is_learner => Err(NOT_SUPPORTED_FOR_LEARNER),
        Method::Observe => Ok(StreamRequest::Observe(grpc::decode(message)?)),
        Method::Snapshot => Ok(StreamRequest::Snapshot(grpc::decode(message)?)),
        Method::RangeStream => {
            call.prepare_range_stream(grpc::decode(message)?).await.map(StreamRequest::Range)
        }
        _ => Err(not_supported(method.entry().path)),
    }?;
    Ok(OpenStream { request, reservation })
}
