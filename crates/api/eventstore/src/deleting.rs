//! Soft deletion of streams, after which they can be written again, and permanent deletion (tombstones).

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::streams::delete_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::{DeleteReq, DeleteResp, delete_resp};
use quorate_models::streams::{
    AppendCommand, AppendPart, AppendRejection, Command, ExpectedState, NewEvent, StreamCheck,
};
use quorate_net::grpc;

use super::access::{Requirement, StreamPermission};
use super::appending::{expected_version_number, number_of_revision, stream_name_of};
use super::error::EventStoreError;
use super::record::{EventContent, is_server_generated};
use super::write_result::WriteError;
use super::{CallContext, RequestMessages, read_unary};

/// The maximum number of attempts when other clients change the stream's metadata concurrently.
const ATTEMPTS_MAX: usize = 8;
/// The type of the event that ends a permanently deleted stream.
pub(super) const TOMBSTONE_EVENT_TYPE: &str = "$streamDeleted";

fn deletion_error(
    operation: &str,
    stream: &str,
    expected: ExpectedState,
    rejection: AppendRejection,
) -> EventStoreError {
    match rejection {
        AppendRejection::Tombstoned | AppendRejection::Deleted | AppendRejection::NeedsUndelete(_) => {
            EventStoreError::deleted(stream)
        }
        AppendRejection::WrongExpectedState(actual) => EventStoreError::wrong_expected_version(
            operation,
            stream,
            expected_version_number(expected),
            number_of_revision(actual),
        ),
    }
}

fn check_not_reserved(stream: &str) -> Result<(), EventStoreError> {
    if is_server_generated(stream) { Err(EventStoreError::reserved(stream)) } else { Ok(()) }
}

/// Reads the stream name and expected state. A tombstone request has the same fields as a delete request.
async fn read_request(messages: &mut RequestMessages) -> Result<(String, ExpectedState), EventStoreError> {
    let request: DeleteReq = read_unary(messages).await?;
    let options = request.options.ok_or_else(|| EventStoreError::invalid("the request has no options"))?;
    let expected = match options.expected_stream_revision {
        Some(ExpectedStreamRevision::Revision(revision)) => ExpectedState::Revision(revision),
        Some(ExpectedStreamRevision::NoStream(_)) => ExpectedState::NoStream,
        Some(ExpectedStreamRevision::StreamExists(_)) => ExpectedState::StreamExists,
        Some(ExpectedStreamRevision::Any(_)) | None => ExpectedState::Any,
    };
    Ok((stream_name_of(options.stream_identifier)?, expected))
}

/// Builds the response to a delete or tombstone request.
fn deleted_response(position: u64) -> Bytes {
    let log_position = delete_resp::Position { commit_position: position, prepare_position: position };
    grpc::framed(&DeleteResp { position_option: Some(delete_resp::PositionOption::Position(log_position)) })
}

impl CallContext {
    pub(super) async fn delete(&self, messages: &mut RequestMessages) -> Result<Bytes, EventStoreError> {
        let (stream, expected) = read_request(messages).await?;
        self.soft_delete(&stream, expected).await.map(deleted_response)
    }

    pub(super) async fn tombstone(&self, messages: &mut RequestMessages) -> Result<Bytes, EventStoreError> {
        let (stream, expected) = read_request(messages).await?;
        self.hard_delete(&stream, expected).await.map(deleted_response)
    }

    /// Soft-deletes a stream, and returns the position of the metadata event that records the deletion.
    pub(super) async fn soft_delete(
        &self,
        stream: &str,
        expected: ExpectedState,
    ) -> Result<u64, EventStoreError> {
        check_not_reserved(stream)?;
        let requirements = [Requirement::Stream(StreamPermission::Delete, stream.to_owned())];
        for _ in 0..ATTEMPTS_MAX {
            // Whatever the expected state, a stream that never had events or metadata cannot be deleted.
            let checks = [ExpectedState::EverExisted, expected]
                .map(|expected| StreamCheck { stream: Bytes::copy_from_slice(stream.as_bytes()), expected });
            let checks = checks.to_vec();
            let append = AppendCommand { writes: vec![self.deletion_write(stream).await?], checks };
            match self.write(&requirements, &Command::Append(append)).await {
                Ok(committed) => return Ok(committed.position),
                Err(WriteError::Conflict { part: AppendPart::Check(_), rejection }) => {
                    return Err(deletion_error("Delete", stream, expected, rejection));
                }
                // The stream's metadata changed concurrently.
                Err(WriteError::Conflict { part: AppendPart::Write(_), .. }) => {}
                Err(WriteError::Request(error)) => return Err(error),
            }
        }
        Err(EventStoreError::invalid(
            "the deletion failed after several attempts because the stream's metadata is being changed \
             concurrently; retry later",
        ))
    }

    /// Permanently deletes a stream, and returns the position of its tombstone.
    pub(super) async fn hard_delete(
        &self,
        stream: &str,
        expected: ExpectedState,
    ) -> Result<u64, EventStoreError> {
        check_not_reserved(stream)?;
        let content = EventContent { kind: TOMBSTONE_EVENT_TYPE.into(), ..EventContent::default() };
        let id = quorate_tls::random().to_be_bytes();
        let event = NewEvent { id, virtual_streams: Vec::new(), record: content.encode() };
        let command =
            Command::Tombstone { stream: Bytes::copy_from_slice(stream.as_bytes()), expected, event };
        let requirements = [Requirement::Stream(StreamPermission::Delete, stream.to_owned())];
        match self.write(&requirements, &command).await {
            Ok(committed) => Ok(committed.position),
            Err(WriteError::Conflict { rejection, .. }) => {
                Err(deletion_error("Tombstone", stream, expected, rejection))
            }
            Err(WriteError::Request(error)) => Err(error),
        }
    }
}
