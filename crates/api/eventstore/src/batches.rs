//! The `BatchAppend` call: many appends on one gRPC stream, each with its own correlation ID.

use std::collections::{HashMap, HashSet};

use ::http::Response;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_eventstore_wire::eventstore::streams::batch_append_req::{self, options};
use quorate_eventstore_wire::eventstore::streams::{BatchAppendReq, BatchAppendResp, batch_append_resp};
use quorate_eventstore_wire::eventstore::{
    AllStreamPosition, Any, Empty, Status as RpcStatus, StreamIdentifier, Uuid, WrongExpectedVersion,
    wrong_expected_version as wrong,
};
use quorate_models::streams::ExpectedState;
use quorate_net::fairness;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, BodySender, body_channel};
use tokio::sync::mpsc;

use super::access::{Requirement, StreamPermission};
use super::appending::{AppendBatch, AppendOutcome, stream_name_of};
use super::error::EventStoreError;
use super::metadata::metadata_target;
use super::record::{ProposedEvent, event_id};
use super::{CallContext, RequestMessages, shapes};

/// The maximum number of partially received appends per call.
const PENDING_APPENDS_MAX: usize = 64;
/// The maximum number of appends per call that are in flight through the log.
const RUNNING_MAX: usize = 256;
/// The maximum size of the responses queued for a slow client.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// An append whose messages are still arriving.
struct PendingAppend {
    stream: String,
    identifier: Option<StreamIdentifier>,
    expected: ExpectedState,
    batch: AppendBatch,
    /// The error in an earlier message. It is reported after the final message.
    error: Option<EventStoreError>,
}

impl PendingAppend {
    /// Returns the stream that the append changes, either directly or through its metadata.
    fn affected_stream(&self) -> &str {
        metadata_target(&self.stream).unwrap_or(&self.stream)
    }
}

/// An append whose last message has arrived.
struct CompleteAppend {
    /// The ID that the response must carry.
    correlation_id: Option<Uuid>,
    pending: PendingAppend,
}

impl CallContext {
    pub(super) fn append_batches(
        self,
        mut messages: RequestMessages,
        stopping: quorate_net::listener::ShutdownSignal,
    ) -> Response<Body> {
        let (outgoing, body) = body_channel();
        fairness::spawn(async move {
            let ended = tokio::select! {
                ended = self.process_batches(&mut messages, &outgoing) => ended,
                () = stopping.wait() => Err(super::error::STOPPED.into()),
                () = outgoing.disconnected() => return,
            };
            outgoing.finish(ended.map_or_else(|error| error.trailers(), |()| grpc::trailers_ok()));
        });
        grpc::response(body)
    }

    /// Processes the appends of a call. Those to different streams run concurrently, and those to the same
    /// stream run in order.
    async fn process_batches(
        &self,
        messages: &mut RequestMessages,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let (complete, mut waiting) = mpsc::channel(1);
        let reading = async move {
            let mut open = HashMap::new();
            while let Some(message) = messages.next().await? {
                let request = grpc::decode_nested(message, &shapes::BATCH_APPEND)?;
                if let Some(append) = self.accept_message(request, &mut open).await? {
                    drop(complete.send(append).await);
                }
                outgoing.wait_until_below(QUEUED_BYTES_MAX).await;
            }
            Ok(())
        };
        let appending = async {
            let (mut running, mut streams) = (FuturesUnordered::new(), HashSet::new());
            let mut next: Option<CompleteAppend> = None;
            loop {
                if let Some(append) =
                    next.take_if(|append| !streams.contains(append.pending.affected_stream()))
                {
                    let stream = append.pending.affected_stream().to_owned();
                    streams.insert(stream.clone());
                    running.push(async move { (self.finish_batch(append).await, stream) });
                }
                tokio::select! {
                    Some(append) = waiting.recv(), if next.is_none() && running.len() < RUNNING_MAX => next = Some(append),
                    Some((response, stream)) = running.next() => {
                        streams.remove(&stream);
                        outgoing.push(grpc::framed(&response?));
                    }
                    else => return Ok::<_, EventStoreError>(()),
                }
            }
        };
        // Appends received before an invalid message still get their responses.
        tokio::try_join!(async { Ok(reading.await) }, appending)?.0
    }

    /// Processes one message. Returns the complete append if this was its final message.
    async fn accept_message(
        &self,
        request: BatchAppendReq,
        open: &mut HashMap<[u8; 16], PendingAppend>,
    ) -> Result<Option<CompleteAppend>, EventStoreError> {
        /// The task yields to the thread's other calls after copying this many bytes.
        const YIELD_BYTES: usize = 256 << 10;
        let correlation_id = request.correlation_id.clone();
        let id = event_id(correlation_id.clone())
            .ok_or_else(|| EventStoreError::invalid("the append's correlation ID is not a UUID"))?;
        if let Some(options) = request.options {
            if open.len() == PENDING_APPENDS_MAX {
                return Err(EventStoreError::invalid("too many incomplete appends in one call"));
            }
            let mut started = begin_append(options)?;
            // Authorize before accepting any events.
            let requirements = [Requirement::Stream(StreamPermission::Write, started.stream.clone())];
            started.error = started.error.or(self.authorize(&requirements).await.err());
            open.insert(id, started);
        }
        let pending = open.get_mut(&id).ok_or_else(|| {
            EventStoreError::invalid("the first message of an append must contain its options")
        })?;
        for event in request.proposed_messages {
            let batch_append_req::ProposedMessage { id, metadata, custom_metadata, data } = event;
            let proposed = ProposedEvent { id, metadata, custom: custom_metadata, data };
            let yields = pending.batch.bytes() / YIELD_BYTES;
            if pending.error.is_none() {
                pending.error = pending.batch.add(self, proposed).err();
            }
            if pending.batch.bytes() / YIELD_BYTES > yields {
                tokio::task::yield_now().await;
            }
        }
        if pending.error.is_none() {
            pending.error = pending.batch.reserve_memory(self).await.err();
        }
        if pending.error.is_some() {
            pending.batch = AppendBatch::default();
        }
        Ok(if request.is_final {
            open.remove(&id).map(|open| CompleteAppend { correlation_id, pending: open })
        } else {
            None
        })
    }

    /// Runs a complete append. An `Err` ends the whole call, because the response to a single append cannot
    /// tell a client to try another node.
    async fn finish_batch(&self, append: CompleteAppend) -> Result<BatchAppendResp, EventStoreError> {
        use batch_append_resp::ExpectedStreamPosition as Position;
        let CompleteAppend { correlation_id, pending: open } = append;
        let PendingAppend { stream, identifier, expected, batch, error } = open;
        let outcome = match error {
            Some(error) => Err(error),
            None => self.append_to(&stream, expected, batch).await,
        };
        let result = match outcome {
            Ok(AppendOutcome::Done { revision, position }) => {
                batch_append_resp::Result::Success(success(revision, position))
            }
            Ok(AppendOutcome::WrongExpectedVersion(actual)) => {
                batch_append_resp::Result::Error(conflict(expected, actual))
            }
            Err(error) if error.status.code == Code::Unavailable => return Err(error),
            Err(error) => batch_append_resp::Result::Error(error_status(&error, identifier.clone())),
        };
        Ok(BatchAppendResp {
            correlation_id,
            result: Some(result),
            stream_identifier: identifier,
            expected_stream_position: Some(match expected {
                ExpectedState::Revision(revision) => Position::StreamPosition(revision),
                ExpectedState::NoStream => Position::NoStream(Empty {}),
                ExpectedState::StreamExists => Position::StreamExists(Empty {}),
                ExpectedState::Any | ExpectedState::EverExisted => Position::Any(Empty {}),
            }),
        })
    }
}

fn begin_append(options: batch_append_req::Options) -> Result<PendingAppend, EventStoreError> {
    let expected = match options.expected_stream_position {
        Some(options::ExpectedStreamPosition::StreamPosition(revision)) => ExpectedState::Revision(revision),
        Some(options::ExpectedStreamPosition::NoStream(_)) => ExpectedState::NoStream,
        Some(options::ExpectedStreamPosition::Any(_)) => ExpectedState::Any,
        Some(options::ExpectedStreamPosition::StreamExists(_)) => ExpectedState::StreamExists,
        None => return Err(EventStoreError::invalid("the append has no expected stream position")),
    };
    let stream = stream_name_of(options.stream_identifier.clone())?;
    // Some clients send a point in time where a duration belongs, so only a zero deadline is honored.
    let is_expired = matches!(&options.deadline_option, Some(options::DeadlineOption::Deadline(remaining)) if remaining.seconds == 0 && remaining.nanos == 0);
    let deadline_error =
        grpc::Status::new(Code::DeadlineExceeded, "the append's deadline had already passed when it arrived");
    Ok(PendingAppend {
        stream,
        identifier: options.stream_identifier,
        expected,
        batch: AppendBatch::default(),
        error: is_expired.then(|| deadline_error.into()),
    })
}

fn success(revision: Option<u64>, position: u64) -> batch_append_resp::Success {
    use batch_append_resp::success::{CurrentRevisionOption, PositionOption};
    let log_position = AllStreamPosition { commit_position: position, prepare_position: position };
    batch_append_resp::Success {
        current_revision_option: Some(match revision {
            Some(revision) => CurrentRevisionOption::CurrentRevision(revision),
            None => CurrentRevisionOption::NoStream(Empty {}),
        }),
        position_option: Some(PositionOption::Position(log_position)),
    }
}

fn details(name: &str, message: &impl prost::Message) -> Option<Any> {
    let type_url = format!("type.googleapis.com/event_store.client.{name}");
    Some(Any { type_url, value: message.encode_to_vec().into() })
}

fn conflict(expected: ExpectedState, actual: Option<u64>) -> RpcStatus {
    let version = WrongExpectedVersion {
        current_stream_revision_option: Some(match actual {
            Some(revision) => wrong::CurrentStreamRevisionOption::CurrentStreamRevision(revision),
            None => wrong::CurrentStreamRevisionOption::CurrentNoStream(Empty {}),
        }),
        expected_stream_position_option: Some(match expected {
            ExpectedState::Revision(revision) => {
                wrong::ExpectedStreamPositionOption::ExpectedStreamPosition(revision)
            }
            ExpectedState::NoStream => wrong::ExpectedStreamPositionOption::ExpectedNoStream(Empty {}),
            ExpectedState::StreamExists => {
                wrong::ExpectedStreamPositionOption::ExpectedStreamExists(Empty {})
            }
            ExpectedState::Any | ExpectedState::EverExisted => {
                wrong::ExpectedStreamPositionOption::ExpectedAny(Empty {})
            }
        }),
    };
    RpcStatus {
        code: Code::AlreadyExists as i32,
        message: "WrongExpectedVersion".to_owned(),
        details: details("WrongExpectedVersion", &version),
    }
}

/// Converts the error of one append to a status. Clients dispatch on the type of its details.
fn error_status(error: &EventStoreError, stream: Option<StreamIdentifier>) -> RpcStatus {
    use quorate_eventstore_wire::eventstore::{
        AccessDenied, BadRequest, MaximumAppendSizeExceeded, StreamDeleted, Timeout, Unknown,
    };
    let message = error.status.message.to_string();
    let (code, details) = match error.exception() {
        Some("stream-deleted") => {
            (Code::NotFound, details("StreamDeleted", &StreamDeleted { stream_identifier: stream }))
        }
        Some("access-denied") => (Code::PermissionDenied, details("AccessDenied", &AccessDenied {})),
        Some("maximum-append-size-exceeded" | "maximum-append-event-size-exceeded") => {
            let bytes_max =
                error.trailer("maximum-append-size").or(error.trailer("maximum-append-event-size"));
            let bytes_max = bytes_max.and_then(|text| text.parse().ok());
            let exceeded = MaximumAppendSizeExceeded { max_append_size: bytes_max.unwrap_or(0) };
            (Code::InvalidArgument, details("MaximumAppendSizeExceeded", &exceeded))
        }
        _ => match error.status.code {
            Code::InvalidArgument => {
                (Code::InvalidArgument, details("BadRequest", &BadRequest { message: message.clone() }))
            }
            Code::Aborted | Code::DeadlineExceeded => {
                (Code::DeadlineExceeded, details("Timeout", &Timeout {}))
            }
            code => (code, details("Unknown", &Unknown {})),
        },
    };
    RpcStatus { code: code as i32, message, details }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    #[test]
    fn append_errors_have_the_details_that_clients_expect() {
        let url = |error: &EventStoreError| {
            error_status(error, None).details.expect("the status has details").type_url
        };
        assert!(url(&EventStoreError::deleted("a")).ends_with(".StreamDeleted"));
        assert!(url(&EventStoreError::invalid("x")).ends_with(".BadRequest"));
        assert!(url(&EventStoreError::event_too_large("", 2, 1)).ends_with(".MaximumAppendSizeExceeded"));
        let status = error_status(&EventStoreError::append_too_large(77), None);
        let exceeded: Bytes = status.details.expect("the status has details").value;
        let exceeded = quorate_eventstore_wire::eventstore::MaximumAppendSizeExceeded::decode(exceeded)
            .expect("the details have the expected type");
        assert_eq!(exceeded.max_append_size, 77);
    }
}
