//! The `Watch` service, which streams changes to keys.
//!
//! One task per stream reads the client's requests. A hub finds and sends the events for all streams of one user
//! on one network thread.

mod batch;
mod encode;
mod hub;
mod hubs;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::http::Response;
use ::http::request::Parts;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::RangeEnd;
use quorate_models::keys::watch::Watcher;
use quorate_net::fairness;
use quorate_net::grpc::{self, MessageReader};
use quorate_net::listener::{Body, BodySender, RequestBody, body_channel};
use tokio::sync::Notify;

use super::Etcd3Thread;
use super::access::{CallContext, RequiredPermission};
use super::errors::{CANCELED, NO_LEADER, STOPPED, Status, WATCH_COMPACTED, WATCH_EMPTY_RANGE};
use super::metrics::CallMetrics;
use super::requests::range_end;
use hub::{CreateWatcher, StreamId, WatchPermission};
use hubs::RunningHub;

pub use hubs::WatchHubs;

/// A stream that requires a leader ends after this many consecutive checks without one.
const LEADERLESS_CHECKS_MAX: u32 = 3;
/// The delay before watchers whose events did not fit in the memory budget try again.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Serves one watch stream.
pub fn serve(
    thread: Arc<Etcd3Thread>,
    head: Parts,
    messages: MessageReader<RequestBody>,
    mut metrics: CallMetrics,
    needs_leader: bool,
) -> Response<Body> {
    let reservation = match thread.shared.open_calls.reserve_call(0) {
        Ok(reservation) => reservation,
        Err(status) => return metrics.reject(&status),
    };
    let (outgoing, body) = body_channel();
    let outgoing = Arc::new(outgoing);
    fairness::spawn(async move {
        let parked = Arc::new(Notify::new());
        let user = CallContext { thread: &thread, head: &head }.authenticated_user();
        let hub = thread.watch_hubs.of(user.as_deref(), &thread.shared);
        let stream = hub.open(Arc::clone(&outgoing), Arc::clone(&parked), reservation);
        let mut task = WatchStreamTask { thread, hub, head, outgoing, messages, metrics, stream };
        let Err(status) = task.run(needs_leader, &parked).await;
        task.hub.close(task.stream);
        task.metrics.end(status.code);
        task.outgoing.finish(grpc::trailers(&status));
    });
    grpc::response(body)
}

/// The task that reads the requests of one watch stream.
struct WatchStreamTask {
    thread: Arc<Etcd3Thread>,
    hub: Arc<RunningHub>,
    head: Parts,
    outgoing: Arc<BodySender>,
    messages: MessageReader<RequestBody>,
    metrics: CallMetrics,
    stream: StreamId,
}

impl WatchStreamTask {
    /// Runs until the client disconnects or an error occurs.
    async fn run(&mut self, needs_leader: bool, parked: &Notify) -> Result<Infallible, Status> {
        let queue_bytes_max = self.thread.shared.config.watch_queue_bytes_max;
        let check_interval = self.thread.shared.config.election_timeout.max(Duration::from_millis(10));
        let mut leader_check = tokio::time::interval(check_interval);
        let mut leaderless_checks = 0;
        let thread = Arc::clone(&self.thread);
        let stopping = thread.stopping.wait();
        let replayed = thread.handle().wait_for_replay();
        tokio::pin!(stopping, replayed);
        // Read no requests during log replay. A watch's start and progress must not be older than a revision
        // that this member has already served.
        let mut is_replaying = true;
        // A client that has closed its side of the stream still receives events for its watches.
        let mut is_request_stream_open = true;
        loop {
            // Apply backpressure: do not read requests from a client that is not reading its responses.
            let has_capacity = self.outgoing.queued_bytes() < queue_bytes_max;
            tokio::select! {
                () = &mut replayed, if is_replaying => is_replaying = false,
                message = self.messages.next(), if has_capacity && !is_replaying && is_request_stream_open => {
                    let message = message.inspect_err(|status| self.metrics.record_stream_failure(status));
                    let Some(message) = message? else {
                        is_request_stream_open = false;
                        continue;
                    };
                    self.metrics.record_received(message.len());
                    // Copy the request, so that a watcher's keys do not keep a larger buffer alive.
                    let request = grpc::decode(bytes::Bytes::copy_from_slice(&message))?;
                    self.handle_request(request, message.len()).await;
                }
                drained = self.outgoing.wait_until_below(queue_bytes_max), if !has_capacity => {
                    if !drained {
                        return Err(CANCELED);
                    }
                }
                () = &mut stopping => return Err(STOPPED),
                () = self.outgoing.disconnected() => return Err(CANCELED),
                () = parked.notified() => {
                    // Resume from the history once the queue has drained to half its limit.
                    let drained = tokio::select! {
                        drained = self.outgoing.wait_until_below(queue_bytes_max / 2 + 1) => drained,
                        () = &mut stopping => return Err(STOPPED),
                    };
                    if !drained {
                        return Err(CANCELED);
                    }
                    if self.hub.lacks_memory(self.stream) {
                        tokio::time::sleep(MEMORY_RETRY_INTERVAL).await;
                    }
                    self.hub.resume(self.stream);
                }
                _ = leader_check.tick(), if needs_leader => {
                    let has_leader = self.thread.handle().status().leader.is_some();
                    leaderless_checks = if has_leader { 0 } else { leaderless_checks + 1 };
                    if leaderless_checks >= LEADERLESS_CHECKS_MAX {
                        return Err(NO_LEADER);
                    }
                }
            }
        }
    }

    async fn handle_request(&mut self, request: pb::WatchRequest, request_bytes: usize) {
        use pb::watch_request::RequestUnion;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create, request_bytes).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.hub.cancel(self.stream, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.hub.request_progress(self.stream),
            // etcd ignores a message without a known request, assuming that it comes from a future version.
            None => {}
        }
    }

    /// Creates a watch. A rejection is a response on the stream, with a message that clients act on. The
    /// other watches continue.
    async fn create(&mut self, request: pb::WatchCreateRequest, request_bytes: usize) {
        let watcher = match to_watcher(&request) {
            Ok(watcher) => watcher,
            Err(reason) => return self.hub.reject(self.stream, reason),
        };
        let call = CallContext { thread: &self.thread, head: &self.head };
        match call.authorize(&RequiredPermission::Read(&watcher.key, &watcher.end)).await {
            Ok(_) if has_empty_range(&watcher) => self.hub.reject(self.stream, WATCH_EMPTY_RANGE),
            Ok(caller) => {
                let reservation = match self.thread.shared.open_calls.reserve_watcher(request_bytes) {
                    Ok(reservation) => reservation,
                    Err(status) => return self.hub.reject(self.stream, &status.message),
                };
                let permission = caller.map(|caller| WatchPermission {
                    user: caller.name,
                    key: watcher.key.clone(),
                    end: watcher.end.clone(),
                });
                let pb::WatchCreateRequest { watch_id, progress_notify, fragment, .. } = request;
                let create =
                    CreateWatcher { permission, watcher, watch_id, progress_notify, fragment, reservation };
                self.hub.create(self.stream, create);
            }
            Err(status) => self.hub.reject(self.stream, &status.to_rpc_error_string()),
        }
    }
}

/// Returns whether a watcher's range contains no key.
fn has_empty_range(watcher: &Watcher) -> bool {
    matches!(&watcher.end, RangeEnd::Before(end) if watcher.key >= *end)
}

/// Converts a create request to a watcher, or returns the cancel reason.
fn to_watcher(request: &pb::WatchCreateRequest) -> Result<Watcher, &'static str> {
    use pb::watch_create_request::FilterType;
    let key = if request.key.is_empty() { bytes::Bytes::from_static(b"\0") } else { request.key.clone() };
    let end = range_end(request.range_end.clone());
    let Ok(next_revision) = u64::try_from(request.start_revision) else { return Err(WATCH_COMPACTED) };
    let filtered = |kind: FilterType| request.filters.contains(&i32::from(kind));
    Ok(Watcher {
        key,
        end,
        no_put: filtered(FilterType::Noput),
        no_delete: filtered(FilterType::Nodelete),
        prev_kv: request.prev_kv,
        next_revision: Revision(next_revision),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn create_request_is_translated_and_validated() {
        let request = |key: &'static str, end: &'static str, start_revision: i64| pb::WatchCreateRequest {
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
            start_revision,
            ..Default::default()
        };
        assert_eq!(
            to_watcher(&request("", "\0", 0)).map(|watcher| watcher.key),
            Ok(Bytes::from_static(b"\0"))
        );
        for (key, end, empty) in [("b", "b", true), ("b", "a", true), ("b", "c", false), ("b", "\0", false)] {
            assert_eq!(
                to_watcher(&request(key, end, 0)).map(|watcher| has_empty_range(&watcher)),
                Ok(empty),
                "{key} {end}"
            );
        }
        assert_eq!(to_watcher(&request("a", "", -1)), Err(WATCH_COMPACTED));
        assert_eq!(to_watcher(&request("a", "", 7)).map(|watcher| watcher.next_revision), Ok(Revision(7)));
    }
}
