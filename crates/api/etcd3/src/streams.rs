//! Calls whose answers stream, but for watches: what is wrong with a request is told before an answer begins, and a task of its
//! own sends the answers.

use std::sync::Arc;

use ::http::Response;
use ::http::request::Parts;
use bytes::Bytes;
use quorate_etcd3_wire::{etcdserverpb as pb, health, v3electionpb};
use quorate_models::keys::RangeQuery;
use quorate_net::grpc::{self, Messages};
use quorate_net::listener::{Body, Outgoing, RequestBody, outgoing};

use super::Thread;
use super::access::Call;
use super::errors::{CANCELED, Code, NOT_SUPPORTED_FOR_LEARNER, STOPPED, Status, not_supported};
use super::methods::Method;
use super::metrics::Started;

/// What a client wants to have streamed.
enum Asked {
    KeepAlives(Messages<RequestBody>),
    Health(health::HealthCheckRequest),
    Leaders(v3electionpb::LeaderRequest),
    Snapshot(pb::SnapshotRequest),
    Range(RangeQuery),
}

/// A call whose answer has begun.
pub(super) struct Stream<'a> {
    pub call: Call<'a>,
    pub outgoing: &'a Outgoing,
    pub started: &'a Started,
}

impl Stream<'_> {
    /// Sends a framed message. False: the client is gone.
    pub fn push(&self, message: Bytes) -> bool {
        self.started.sent(message.len());
        self.outgoing.push(message)
    }

    /// Does `work`, unless a stop begins or the client goes away first.
    pub async fn while_wanted<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        tokio::select! {
            ended = work => ended,
            () = self.call.stopping.begun() => Err(STOPPED),
            () = self.outgoing.gone() => Err(CANCELED),
        }
    }
}

/// Answers a call.
pub(super) async fn serve(
    thread: Arc<Thread>,
    method: Method,
    head: Parts,
    messages: Messages<RequestBody>,
    mut started: Started,
) -> Response<Body> {
    let asked = match asked(&Call { thread: &thread, head: &head }, method, messages, &started).await {
        Ok(asked) => asked,
        Err(status) => return started.refuse(&status),
    };
    let (outgoing, body) = outgoing();
    tokio::spawn(async move {
        let call = Call { thread: &thread, head: &head };
        let stream = Stream { call, outgoing: &outgoing, started: &started };
        let ended = match asked {
            Asked::KeepAlives(messages) => stream.while_wanted(stream.keep_alives(messages)).await,
            Asked::Health(request) => stream.health(&request).await,
            Asked::Leaders(request) => stream.while_wanted(stream.observe(&request)).await,
            // On the heap, so that the others do not carry room for these.
            Asked::Snapshot(request) => Box::pin(stream.snapshot(&request)).await,
            Asked::Range(query) => Box::pin(stream.range(query)).await,
        };
        started.end(ended.as_ref().map_or_else(|status| status.code, |()| Code::Ok));
        outgoing.finish(ended.map_or_else(|status| grpc::trailers(&status), |()| grpc::trailers_ok()));
    });
    grpc::response(body)
}

async fn asked(
    call: &Call<'_>,
    method: Method,
    mut messages: Messages<RequestBody>,
    started: &Started,
) -> Result<Asked, Status> {
    if method == Method::LeaseKeepAlive {
        return Ok(Asked::KeepAlives(messages));
    }
    let message = messages.only().await?;
    started.received(message.len());
    match method {
        Method::HealthWatch => Ok(Asked::Health(grpc::decode(message)?)),
        Method::Observe if call.handle().status().is_learner => Err(NOT_SUPPORTED_FOR_LEARNER),
        Method::Observe => Ok(Asked::Leaders(grpc::decode(message)?)),
        Method::Snapshot => Ok(Asked::Snapshot(grpc::decode(message)?)),
        Method::RangeStream => call.range_to_stream(grpc::decode(message)?).await.map(Asked::Range),
        _ => Err(not_supported(method.entry().path)),
    }
}
