//! Service Watch: streams of changes.
//!
//! One task a stream reads what the client asks for; the thread's [`Hub`] finds and sends the events of all its
//! streams.

mod batch;
mod encode;
mod hub;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::http::Response;
use ::http::request::Parts;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::RangeEnd;
use quorate_models::keys::watch::Watcher;
use quorate_net::grpc::{self, Messages};
use quorate_net::listener::{Body, Outgoing, RequestBody, outgoing};
use tokio::sync::Notify;

use super::Thread;
use super::access::{Call, Need};
use super::errors::{CANCELED, NO_LEADER, STOPPED, Status, WATCH_COMPACTED, WATCH_EMPTY_RANGE};
use super::metrics::Started;
use super::requests::range_end;
use hub::{Create, Reader, StreamId};

pub use hub::Hub;

/// A stream that asked for a leader ends after so many looks without one.
const LOOKS_WITHOUT_LEADER_MAX: u32 = 3;

/// Serves one stream.
pub fn serve(
    thread: Arc<Thread>,
    head: Parts,
    messages: Messages<RequestBody>,
    started: Started,
    needs_leader: bool,
) -> Response<Body> {
    let (outgoing, body) = outgoing();
    let outgoing = Arc::new(outgoing);
    tokio::spawn(async move {
        let parked = Arc::new(Notify::new());
        let stream = thread.hub.open(Arc::clone(&outgoing), Arc::clone(&parked));
        let mut serving = Serving { thread, head, outgoing, messages, started, stream };
        let Err(status) = serving.run(needs_leader, &parked).await;
        serving.thread.hub.close(serving.stream);
        serving.started.end(status.code);
        serving.outgoing.finish(grpc::trailers(&status));
    });
    grpc::response(body)
}

struct Serving {
    thread: Arc<Thread>,
    head: Parts,
    outgoing: Arc<Outgoing>,
    messages: Messages<RequestBody>,
    started: Started,
    stream: StreamId,
}

impl Serving {
    /// Ends with the client's going away, or a failure.
    async fn run(&mut self, needs_leader: bool, parked: &Notify) -> Result<Infallible, Status> {
        let queue_bytes_max = self.thread.shared.config.watch_queue_bytes_max;
        let look_every = self.thread.shared.config.election_timeout.max(Duration::from_millis(10));
        let mut look = tokio::time::interval(look_every);
        let mut looks_without_leader = 0;
        let thread = Arc::clone(&self.thread);
        let stopping = thread.stopping.begun();
        let replayed = thread.handle().wait_for_replay();
        tokio::pin!(stopping, replayed);
        // Where a watch begins, and how far it is, must not lie before what this member has shown already.
        let mut replays = true;
        // A client that asks for no more still gets what it asked for.
        let mut asks = true;
        loop {
            // A client that does not read is not listened to either.
            let listens = self.outgoing.queued_bytes() < queue_bytes_max;
            tokio::select! {
                () = &mut replayed, if replays => replays = false,
                message = self.messages.next(), if listens && !replays && asks => {
                    let message = message.inspect_err(|status| self.started.broke(status));
                    let Some(message) = message? else {
                        asks = false;
                        continue;
                    };
                    self.started.received(message.len());
                    self.take(grpc::decode(message)?).await;
                }
                below = self.outgoing.below(queue_bytes_max), if !listens => {
                    if !below {
                        return Err(CANCELED);
                    }
                }
                () = &mut stopping => return Err(STOPPED),
                () = self.outgoing.gone() => return Err(CANCELED),
                () = parked.notified() => {
                    // Goes on from history once the client has taken half of what waits for it.
                    let below = tokio::select! {
                        below = self.outgoing.below(queue_bytes_max / 2 + 1) => below,
                        () = &mut stopping => return Err(STOPPED),
                    };
                    if !below {
                        return Err(CANCELED);
                    }
                    self.thread.hub.resume(self.stream);
                }
                _ = look.tick(), if needs_leader => {
                    let has_leader = self.thread.handle().status().leader.is_some();
                    looks_without_leader = if has_leader { 0 } else { looks_without_leader + 1 };
                    if looks_without_leader >= LOOKS_WITHOUT_LEADER_MAX {
                        return Err(NO_LEADER);
                    }
                }
            }
        }
    }

    async fn take(&mut self, request: pb::WatchRequest) {
        use pb::watch_request::RequestUnion;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.thread.hub.cancel(self.stream, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.thread.hub.want_progress(self.stream),
            // etcd's servers take a message without a request for one of a future version.
            None => {}
        }
    }

    /// A refusal is an answer on the stream, with a text by which clients know what to do next; the other watches go on.
    async fn create(&mut self, request: pb::WatchCreateRequest) {
        let watcher = match translate(&request) {
            Ok(watcher) => watcher,
            Err(reason) => return self.thread.hub.refuse(self.stream, reason),
        };
        let call = Call { thread: &self.thread, head: &self.head };
        match call.authorise(&Need::Read(&watcher.key, &watcher.end)).await {
            Ok(_) if is_empty(&watcher) => self.thread.hub.refuse(self.stream, WATCH_EMPTY_RANGE),
            Ok(who) => {
                let reader = who.map(|who| Reader {
                    user: who.name,
                    key: watcher.key.clone(),
                    end: watcher.end.clone(),
                });
                let pb::WatchCreateRequest { watch_id, progress_notify, fragment, .. } = request;
                let create = Create { reader, watcher, watch_id, progress_notify, fragment };
                self.thread.hub.create(self.stream, create);
            }
            Err(status) => self.thread.hub.refuse(self.stream, &status.in_words()),
        }
    }
}

/// Whether no key is in a watcher's range.
fn is_empty(watcher: &Watcher) -> bool {
    matches!(&watcher.end, RangeEnd::Before(end) if watcher.key >= *end)
}

/// What a client wants to watch, or why it can't.
fn translate(request: &pb::WatchCreateRequest) -> Result<Watcher, &'static str> {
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
    fn what_can_be_watched() {
        let request = |key: &'static str, end: &'static str, start_revision: i64| pb::WatchCreateRequest {
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
            start_revision,
            ..Default::default()
        };
        assert_eq!(
            translate(&request("", "\0", 0)).map(|watcher| watcher.key),
            Ok(Bytes::from_static(b"\0"))
        );
        for (key, end, empty) in [("b", "b", true), ("b", "a", true), ("b", "c", false), ("b", "\0", false)] {
            assert_eq!(
                translate(&request(key, end, 0)).map(|watcher| is_empty(&watcher)),
                Ok(empty),
                "{key} {end}"
            );
        }
        assert_eq!(translate(&request("a", "", -1)), Err(WATCH_COMPACTED));
        assert_eq!(translate(&request("a", "", 7)).map(|watcher| watcher.next_revision), Ok(Revision(7)));
    }
}
