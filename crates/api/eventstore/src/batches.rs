//! Many appends in one call, each answered by its own id.

use std::collections::{HashMap, HashSet};

use ::http::Response;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_eventstore_wire::eventstore::streams::batch_append_req::{self, options};
use quorate_eventstore_wire::eventstore::streams::{BatchAppendReq, BatchAppendResp, batch_append_resp};
use quorate_eventstore_wire::eventstore::{
    AllStreamPosition, Any, Empty, Status as Told, StreamIdentifier, Uuid, WrongExpectedVersion,
    wrong_expected_version as wrong,
};
use quorate_models::streams::ExpectedState;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, Outgoing, outgoing};
use tokio::sync::mpsc;

use super::access::{Need, Right};
use super::appending::{Appended, Batch, name_of};
use super::metadata::governed;
use super::record::{Proposed, event_id};
use super::refused::Refused;
use super::{Call, Incoming};

/// Appends of one call that have begun and not ended.
const OPEN_MAX: usize = 64;
/// Appends of one call that are on their way through the log.
const RUNNING_MAX: usize = 256;
/// Answers that wait for a slow client.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// An append that has not come whole.
struct Open {
    stream: String,
    identifier: Option<StreamIdentifier>,
    expected: ExpectedState,
    batch: Batch,
    /// What was wrong with a part of it; told once it is whole.
    refused: Option<Refused>,
}

impl Open {
    /// The stream that it changes, by events or by metadata.
    fn subject(&self) -> &str {
        governed(&self.stream).unwrap_or(&self.stream)
    }
}

/// An append whose last message has arrived.
struct CompleteAppend {
    /// The ID that the response must carry.
    correlation: Option<Uuid>,
    open: Open,
}

impl Call {
    pub(super) fn append_batches(
        self,
        mut messages: Incoming,
        stopping: quorate_net::listener::Stopping,
    ) -> Response<Body> {
        let (outgoing, body) = outgoing();
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = self.each_batch(&mut messages, &outgoing) => ended,
                () = stopping.begun() => Err(super::refused::STOPPED.into()),
                () = outgoing.gone() => return,
            };
            outgoing.finish(ended.map_or_else(|refused| refused.trailers(), |()| grpc::trailers_ok()));
        });
        grpc::response(body)
    }

    /// Appends to different streams are in the log together; those to one stream are carried out in their order.
    async fn each_batch(&self, messages: &mut Incoming, outgoing: &Outgoing) -> Result<(), Refused> {
        let (whole, mut waiting) = mpsc::channel(1);
        let reading = async move {
            let mut open = HashMap::new();
            while let Some(message) = messages.next().await? {
                if let Some(append) = self.take_part(grpc::decode(message)?, &mut open).await? {
                    drop(whole.send(append).await);
                }
                outgoing.below(QUEUED_BYTES_MAX).await;
            }
            Ok(())
        };
        let appending = async {
            let (mut running, mut streams) = (FuturesUnordered::new(), HashSet::new());
            let mut next: Option<CompleteAppend> = None;
            loop {
                if let Some(append) = next.take_if(|append| !streams.contains(append.open.subject())) {
                    let stream = append.open.subject().to_owned();
                    streams.insert(stream.clone());
                    running.push(async move { (self.finish_batch(append).await, stream) });
                }
                tokio::select! {
                    Some(append) = waiting.recv(), if next.is_none() && running.len() < RUNNING_MAX => next = Some(append),
                    Some((answer, stream)) = running.next() => {
                        streams.remove(&stream);
                        outgoing.push(grpc::framed(&answer?));
                    }
                    else => return Ok::<_, Refused>(()),
                }
            }
        };
        // What came before a wrong message is still answered.
        tokio::try_join!(async { Ok(reading.await) }, appending)?.0
    }

    /// Takes one message in; the append and its id, if it is whole with it.
    async fn take_part(
        &self,
        request: BatchAppendReq,
        open: &mut HashMap<[u8; 16], Open>,
    ) -> Result<Option<CompleteAppend>, Refused> {
        /// After so much is copied the other calls of this thread have their turn.
        const TURN_BYTES: usize = 256 << 10;
        let correlation = request.correlation_id.clone();
        let id = event_id(correlation.clone())
            .ok_or_else(|| Refused::invalid("an append has no id that is a UUID"))?;
        if let Some(options) = request.options {
            if open.len() == OPEN_MAX {
                return Err(Refused::invalid("too many appends have begun and not ended"));
            }
            let mut begun = begin(options)?;
            // Before it may send more.
            let needs = [Need::Stream(Right::Write, begun.stream.clone())];
            begun.refused = begun.refused.or(self.allow(&needs).await.err());
            open.insert(id, begun);
        }
        let one = open.get_mut(&id).ok_or_else(|| Refused::invalid("an append begins with its options"))?;
        for event in request.proposed_messages {
            let batch_append_req::ProposedMessage { id, metadata, custom_metadata, data } = event;
            let proposed = Proposed { id, metadata, custom: custom_metadata, data };
            let turns = one.batch.bytes() / TURN_BYTES;
            if one.refused.is_none() {
                one.refused = one.batch.add(self, &one.stream, proposed).err();
            }
            if one.batch.bytes() / TURN_BYTES > turns {
                tokio::task::yield_now().await;
            }
        }
        if one.refused.is_none() {
            one.refused = one.batch.find_room(self).await.err();
        }
        if one.refused.is_some() {
            one.batch = Batch::default();
        }
        Ok(if request.is_final {
            open.remove(&id).map(|open| CompleteAppend { correlation, open })
        } else {
            None
        })
    }

    /// An error ends the call: the answer to one append has no way to send a client to another node.
    async fn finish_batch(&self, append: CompleteAppend) -> Result<BatchAppendResp, Refused> {
        use batch_append_resp::ExpectedStreamPosition as Position;
        let CompleteAppend { correlation, open } = append;
        let Open { stream, identifier, expected, batch, refused } = open;
        let outcome = match refused {
            Some(refused) => Err(refused),
            None => self.append_to(&stream, expected, batch).await,
        };
        let result = match outcome {
            Ok(Appended::Done { revision, position }) => {
                batch_append_resp::Result::Success(success(revision, position))
            }
            Ok(Appended::Unexpected(actual)) => batch_append_resp::Result::Error(conflict(expected, actual)),
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => batch_append_resp::Result::Error(told(&refused, identifier.clone())),
        };
        Ok(BatchAppendResp {
            correlation_id: correlation,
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

fn begin(options: batch_append_req::Options) -> Result<Open, Refused> {
    let expected = match options.expected_stream_position {
        Some(options::ExpectedStreamPosition::StreamPosition(revision)) => ExpectedState::Revision(revision),
        Some(options::ExpectedStreamPosition::NoStream(_)) => ExpectedState::NoStream,
        Some(options::ExpectedStreamPosition::Any(_)) => ExpectedState::Any,
        Some(options::ExpectedStreamPosition::StreamExists(_)) => ExpectedState::StreamExists,
        None => return Err(Refused::invalid("an append does not say what it expects of the stream")),
    };
    let stream = name_of(options.stream_identifier.clone())?;
    // Some clients give a point in time where a length of time belongs: only what is over at once counts.
    let is_over = matches!(&options.deadline_option, Some(options::DeadlineOption::Deadline(left)) if left.seconds == 0 && left.nanos == 0);
    let late = grpc::Status::new(Code::DeadlineExceeded, "the append's deadline was over when it came");
    Ok(Open {
        stream,
        identifier: options.stream_identifier,
        expected,
        batch: Batch::default(),
        refused: is_over.then(|| late.into()),
    })
}

fn success(revision: Option<u64>, position: u64) -> batch_append_resp::Success {
    use batch_append_resp::success::{CurrentRevisionOption, PositionOption};
    let at = AllStreamPosition { commit_position: position, prepare_position: position };
    batch_append_resp::Success {
        current_revision_option: Some(match revision {
            Some(revision) => CurrentRevisionOption::CurrentRevision(revision),
            None => CurrentRevisionOption::NoStream(Empty {}),
        }),
        position_option: Some(PositionOption::Position(at)),
    }
}

fn details(name: &str, message: &impl prost::Message) -> Option<Any> {
    let type_url = format!("type.googleapis.com/event_store.client.{name}");
    Some(Any { type_url, value: message.encode_to_vec().into() })
}

fn conflict(expected: ExpectedState, actual: Option<u64>) -> Told {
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
            ExpectedState::StreamExists => wrong::ExpectedStreamPositionOption::ExpectedStreamExists(Empty {}),
            ExpectedState::Any | ExpectedState::EverExisted => wrong::ExpectedStreamPositionOption::ExpectedAny(Empty {}),
        }),
    };
    Told {
        code: Code::AlreadyExists as i32,
        message: "WrongExpectedVersion".to_owned(),
        details: details("WrongExpectedVersion", &version),
    }
}

/// An error of one append: clients look for the kind of its details.
fn told(refused: &Refused, stream: Option<StreamIdentifier>) -> Told {
    use quorate_eventstore_wire::eventstore::{
        AccessDenied, BadRequest, MaximumAppendSizeExceeded, StreamDeleted, Timeout, Unknown,
    };
    let message = refused.status.message.to_string();
    let (code, details) = match refused.exception() {
        Some("stream-deleted") => {
            (Code::NotFound, details("StreamDeleted", &StreamDeleted { stream_identifier: stream }))
        }
        Some("access-denied") => (Code::PermissionDenied, details("AccessDenied", &AccessDenied {})),
        Some("maximum-append-size-exceeded" | "maximum-append-event-size-exceeded") => {
            let bytes_max = refused.text("maximum-append-size").or(refused.text("maximum-append-event-size"));
            let bytes_max = bytes_max.and_then(|text| text.parse().ok());
            let exceeded = MaximumAppendSizeExceeded { max_append_size: bytes_max.unwrap_or(0) };
            (Code::InvalidArgument, details("MaximumAppendSizeExceeded", &exceeded))
        }
        _ => match refused.status.code {
            Code::InvalidArgument => {
                (Code::InvalidArgument, details("BadRequest", &BadRequest { message: message.clone() }))
            }
            Code::Aborted | Code::DeadlineExceeded => {
                (Code::DeadlineExceeded, details("Timeout", &Timeout {}))
            }
            code => (code, details("Unknown", &Unknown {})),
        },
    };
    Told { code: code as i32, message, details }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    #[test]
    fn errors_of_one_append_have_details_that_clients_know() {
        let url = |refused: &Refused| told(refused, None).details.expect("there are some").type_url;
        assert!(url(&Refused::deleted("a")).ends_with(".StreamDeleted"));
        assert!(url(&Refused::invalid("x")).ends_with(".BadRequest"));
        assert!(url(&Refused::event_too_large("", 2, 1)).ends_with(".MaximumAppendSizeExceeded"));
        let told = told(&Refused::append_too_large(77), None);
        let exceeded: Bytes = told.details.expect("there are some").value;
        let exceeded = quorate_eventstore_wire::eventstore::MaximumAppendSizeExceeded::decode(exceeded)
            .expect("it is that");
        assert_eq!(exceeded.max_append_size, 77);
    }
}
