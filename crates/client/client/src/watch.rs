//! Watching keys.
//!
//! Invariant: events are delivered exactly once and in revision order, whatever happens to the member that
//! sends them. After a failure, the watch resumes on another member at the first revision that was not
//! completely delivered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use quorate_etcd3_wire::etcdserverpb::watch_create_request::FilterType;
use quorate_etcd3_wire::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd3_wire::{etcdserverpb as pb, mvccpb};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::Client;
use crate::call::Backoff;
use crate::error::{Error, ErrorKind};
use crate::keys::Keys;
use crate::kv::{KeyValue, MESSAGE_BYTES_MAX, ResponseHeader};
use crate::pool::PoolMember;
use crate::response::FromWire;

/// The maximum number of responses queued for the reader. Beyond that, backpressure leaves them on the
/// member.
const RESPONSES_QUEUED_MAX: usize = 16;
/// The maximum number of requests queued for the connection.
const REQUESTS_QUEUED_MAX: usize = 4;
/// If a member does not confirm a watch within this time, another member is tried.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The type of a change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted by a client or because its lease ended.
    Delete,
}

/// One change to one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The type of the change.
    pub kind: EventKind,
    /// The key's state after the change. For a deletion, only the key and the revision of the deletion are
    /// set.
    pub kv: KeyValue,
    /// The key's state before the change, if it was requested and has not been compacted.
    pub previous: Option<KeyValue>,
}

/// The events of one or more complete revisions, or a progress notification without events.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The store's revision when the response was sent. In a progress notification, all events up to this
    /// revision have been delivered.
    pub revision: i64,
    /// The events, in revision order.
    pub events: Vec<Event>,
}

impl WatchResponse {
    /// Returns whether this is a progress notification, which has no events.
    #[must_use]
    pub fn is_progress(&self) -> bool {
        self.events.is_empty()
    }
}

/// Options for a watch. The default watches future puts and deletes.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct WatchOptions {
    request: pb::WatchCreateRequest,
}

impl WatchOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts at `revision`, which may be in the past. 0 watches only future changes.
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Includes the previous state of the key in each event.
    pub fn previous(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Requests periodic progress notifications while there are no events.
    pub fn progress(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Filters out puts.
    pub fn no_puts(mut self) -> Self {
        self.request.filters.push(FilterType::Noput.into());
        self
    }

    /// Filters out deletes.
    pub fn no_deletes(mut self) -> Self {
        self.request.filters.push(FilterType::Nodelete.into());
        self
    }
}

/// An active watch: a stream of responses that ends after its first error. Dropping it cancels the watch.
///
/// ```no_run
/// use quorate_client::{Client, Keys, WatchOptions};
///
/// # async fn example(client: Client) -> Result<(), quorate_client::Error> {
/// let mut watch = client.watch(Keys::prefix("jobs/"), WatchOptions::new().previous()).await?;
/// while let Some(response) = watch.next().await {
///     for event in response?.events {
///         println!("{:?} {:?}", event.kind, event.kv.key);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Watch {
    responses: mpsc::Receiver<Result<WatchResponse, Error>>,
    progress: mpsc::Sender<()>,
}

impl Watch {
    /// Returns the next response, or `None` after an error has been delivered.
    ///
    /// # Errors
    /// Member failures are handled internally, so every error is final.
    ///
    /// - `Compacted`: events that were not yet delivered have been compacted. Read the current state, and
    ///   start a new watch from its revision.
    /// - `PermissionDenied`, `WatchCanceled`: the server canceled the watch; fix the cause and start a new
    ///   one.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Error>> {
        self.responses.recv().await
    }

    /// Requests a progress notification: a response without events, sent after all earlier events. Concurrent
    /// requests may be coalesced, and a request made while the member fails may get no notification.
    pub fn request_progress(&self) {
        let _ = self.progress.try_send(());
    }
}

impl Stream for Watch {
    type Item = Result<WatchResponse, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.responses.poll_recv(cx)
    }
}

impl Client {
    /// Starts watching keys. When this returns, the watch is established, and every later change is
    /// delivered.
    ///
    /// # Errors
    /// - `Timeout`: no member confirmed the watch within the request timeout; it is safe to retry.
    /// - `Compacted`: the start revision has been compacted; see [`Error::compact_revision`]. This may also
    ///   be reported by [`Watch::next`].
    /// - `PermissionDenied`: the user may not read these keys.
    pub async fn watch(&self, keys: impl Into<Keys>, options: WatchOptions) -> Result<Watch, Error> {
        let keys = keys.into();
        let request = pb::WatchCreateRequest { key: keys.key, range_end: keys.range_end, ..options.request };
        let mut watcher = WatchTask { client: self.clone(), next_revision: request.start_revision, request };
        let opening = watcher.open_on_any_member();
        let time_limit = self.pool.settings.request_timeout;
        let stream = tokio::time::timeout(time_limit, opening).await.unwrap_or_else(|_| {
            Err(Error::new(
                ErrorKind::Timeout,
                format!("no member confirmed the watch within {time_limit:?}"),
            ))
        })?;
        let (sender, responses) = mpsc::channel(RESPONSES_QUEUED_MAX);
        let (progress, progress_requests) = mpsc::channel(1);
        tokio::spawn(watcher.run(stream, sender, progress_requests));
        Ok(Watch { responses, progress })
    }

    /// Returns true at the first event, or false if history that may have contained one has been compacted.
    pub(crate) async fn wait_for_event(&self, keys: Keys, options: WatchOptions) -> Result<bool, Error> {
        let waiting = async {
            let mut watch = self.watch(keys, options).await?;
            while let Some(response) = watch.next().await {
                if !response?.is_progress() {
                    return Ok(true);
                }
            }
            Ok::<_, Error>(false)
        };
        // The caller catches up on missed events by reading again.
        waiting
            .await
            .or_else(|error| if error.kind() == ErrorKind::Compacted { Ok(false) } else { Err(error) })
    }
}

/// The channel to the reader of the watch.
type ResponseSender = mpsc::Sender<Result<WatchResponse, Error>>;

/// The watch stream to one member.
struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    inbound: Streaming<pb::WatchResponse>,
    member: Arc<PoolMember>,
}

/// The background task that maintains a watch across member failures.
struct WatchTask {
    client: Client,
    request: pb::WatchCreateRequest,
    /// The first revision whose events have not all been delivered. It is 0 until a watch without a start
    /// revision is confirmed.
    next_revision: i64,
}

impl WatchTask {
    async fn run(
        mut self,
        mut stream: WatchStream,
        responses: ResponseSender,
        mut progress: mpsc::Receiver<()>,
    ) {
        let error = loop {
            let Err(reason) = self.forward_responses(&mut stream, &responses, &mut progress).await else {
                return;
            };
            if is_final(&reason) {
                break reason;
            }
            tracing::debug!(revision = self.next_revision, error = %reason, "moving a watch to another member");
            stream.member.mark_failed();
            let opened = tokio::select! {
                opened = self.open_on_any_member() => opened,
                () = responses.closed() => return,
            };
            match opened {
                Ok(opened) => stream = opened,
                Err(error) => break error,
            }
        };
        let _ = responses.send(Err(error)).await;
    }

    /// Forwards the responses of one member until the stream fails or the reader is dropped.
    async fn forward_responses(
        &mut self,
        stream: &mut WatchStream,
        responses: &ResponseSender,
        progress: &mut mpsc::Receiver<()>,
    ) -> Result<(), Error> {
        loop {
            let response = tokio::select! {
                response = stream.inbound.message() => response.map_err(Error::from_status)?,
                Some(()) = progress.recv() => {
                    let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    // If the queue is full, it already holds progress requests, so this one can be dropped.
                    let _ = stream.requests.try_send(pb::WatchRequest { request_union: Some(request) });
                    continue;
                }
                () = responses.closed() => return Ok(()),
            };
            let response = response
                .ok_or_else(|| Error::new(ErrorKind::ConnectionLost, "the member ended the watch"))?;
            if response.canceled {
                return Err(cancellation_error(&response));
            }
            if responses.send(Ok(self.process(response)?)).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Converts a response, drops the events that were already delivered, and advances `next_revision`.
    fn process(&mut self, response: pb::WatchResponse) -> Result<WatchResponse, Error> {
        let revision = response.header.map_or(0, |header| header.revision);
        if response.events.is_empty() && response.watch_id >= 0 {
            // This is an unsolicited progress notification. Requested ones (watch ID -1) are not relied on,
            // because etcd before 3.4.25 sent them while events were still pending.
            self.next_revision = self.next_revision.max(revision + 1);
        }
        let next = self.next_revision;
        let mut events = Vec::with_capacity(response.events.len());
        for event in response.events {
            let event = convert_event(event)?;
            if event.kv.mod_revision >= next {
                self.next_revision = self.next_revision.max(event.kv.mod_revision + 1);
                events.push(event);
            }
        }
        Ok(WatchResponse { header: FromWire::from_wire(response.header), revision, events })
    }

    /// Opens the watch on the first member that accepts it, retrying indefinitely. Any error returned is
    /// final.
    async fn open_on_any_member(&mut self) -> Result<WatchStream, Error> {
        let mut backoff = Backoff::new();
        loop {
            let members = self.client.pool.current();
            for member in members.in_try_order() {
                match self.open(&member).await {
                    Ok(stream) => {
                        members.prefer(&member);
                        return Ok(stream);
                    }
                    Err(error) if is_final(&error) => return Err(error),
                    Err(error) => {
                        tracing::debug!(%error, "cannot open a watch");
                        member.mark_failed();
                    }
                }
            }
            sleep(backoff.next()).await;
        }
    }

    async fn open(&mut self, member: &Arc<PoolMember>) -> Result<WatchStream, Error> {
        let pool = &self.client.pool;
        let connection = pool.connect(member, pool.settings.connect_timeout).await?.requiring_leader(true);
        let (requests, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let create = pb::WatchCreateRequest { start_revision: self.next_revision, ..self.request.clone() };
        let create = RequestUnion::CreateRequest(create);
        let _ = requests.send(pb::WatchRequest { request_union: Some(create) }).await;
        let origin = connection.origin.clone();
        let mut client =
            WatchClient::with_origin(connection, origin).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let confirmed = async {
            let mut inbound = client.watch(ReceiverStream::new(receiver)).await?.into_inner();
            let first = inbound.message().await?;
            Ok::<_, tonic::Status>((inbound, first))
        };
        let (inbound, first) = match tokio::time::timeout(CREATE_TIMEOUT, confirmed).await {
            Ok(confirmed) => confirmed.map_err(Error::from_status),
            Err(_) => Err(Error::new(ErrorKind::Timeout, "the member did not confirm the watch")),
        }
        .map_err(|error| error.with_endpoint(&member.endpoint))?;
        let first = first.ok_or_else(|| {
            Error::new(ErrorKind::ConnectionLost, "the member closed the stream before confirming the watch")
        })?;
        if first.canceled {
            return Err(cancellation_error(&first).with_endpoint(&member.endpoint));
        }
        if !first.created || !first.events.is_empty() {
            return Err(Error::new(
                ErrorKind::Other,
                "the server's first response was not a watch confirmation",
            ));
        }
        if self.next_revision == 0 {
            // Resume from this revision after a failover, so that no later change is missed.
            self.next_revision = first.header.map_or(0, |header| header.revision) + 1;
        }
        Ok(WatchStream { requests, inbound, member: Arc::clone(member) })
    }
}

fn convert_event(event: mvccpb::Event) -> Result<Event, Error> {
    let kind = match mvccpb::event::EventType::try_from(event.r#type) {
        Ok(mvccpb::event::EventType::Put) => EventKind::Put,
        Ok(mvccpb::event::EventType::Delete) => EventKind::Delete,
        Err(_) => {
            return Err(Error::new(
                ErrorKind::Other,
                format!("received an event of unknown type {}", event.r#type),
            ));
        }
    };
    let kv = event.kv.ok_or_else(|| Error::new(ErrorKind::Other, "received an event without a key"))?;
    Ok(Event { kind, kv: KeyValue::from_wire(kv), previous: FromWire::from_wire(event.prev_kv) })
}

fn cancellation_error(response: &pb::WatchResponse) -> Error {
    let oldest = response.compact_revision;
    if oldest > 0 {
        let reason =
            format!("the revisions to watch have been compacted; the oldest available revision is {oldest}");
        return Error::new(ErrorKind::Compacted, reason).compacted_at(oldest);
    }
    Error::from_cancel_reason(&response.cancel_reason)
}

/// Returns whether every other member would fail in the same way.
fn is_final(error: &Error) -> bool {
    // A status that a dying server or a proxy may return does not end a watch.
    let code = error.status().map(tonic::Status::code);
    !error.is_transient() && !matches!(code, Some(Code::Unknown | Code::Internal | Code::Cancelled))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watcher(next_revision: i64) -> WatchTask {
        let client = Client::new(["127.0.0.1:1"]).expect("create a client");
        WatchTask { client, request: pb::WatchCreateRequest::default(), next_revision }
    }

    fn response(revision: i64, watch_id: i64, events: &[i64]) -> pb::WatchResponse {
        let event = |revision: &i64| mvccpb::Event {
            kv: Some(mvccpb::KeyValue { key: "k".into(), mod_revision: *revision, ..Default::default() }),
            ..Default::default()
        };
        pb::WatchResponse {
            header: Some(pb::ResponseHeader { revision, ..Default::default() }),
            watch_id,
            events: events.iter().map(event).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn watch_resumes_after_the_last_delivered_revision() {
        let mut watcher = watcher(5);
        let delivered = watcher.process(response(9, 0, &[5, 6, 6, 8])).expect("the response is valid");
        assert_eq!((delivered.events.len(), watcher.next_revision), (4, 9));
        let again = watcher.process(response(9, 0, &[8, 9])).expect("the response is valid");
        assert_eq!(again.events.len(), 1, "a delivered event is not delivered again");
        assert_eq!(watcher.next_revision, 10);
    }

    #[test]
    fn only_unsolicited_progress_advances_the_watch() {
        let mut watcher = watcher(5);
        assert!(watcher.process(response(20, -1, &[])).expect("the response is valid").is_progress());
        assert_eq!(watcher.next_revision, 5);
        watcher.process(response(20, 0, &[])).expect("the response is valid");
        assert_eq!(watcher.next_revision, 21);
    }
}
