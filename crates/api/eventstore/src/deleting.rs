//! Deleting streams: so that they can be written to again, or for good.

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::streams::delete_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::{DeleteReq, DeleteResp, delete_resp};
use quorate_models::streams::{AppendCommand, StreamCheck, Command, DELETED, NewEvent, ExpectedState, AppendPart, AppendRejection};
use quorate_net::grpc;

use super::access::{Need, Right};
use super::appending::{name_of, number_of, number_of_revision};
use super::record::{Content, is_made};
use super::refused::Refused;
use super::write_result::WriteError;
use super::{Call, Incoming, only};

/// How often it is tried where others say something of the stream at the same time.
const TRIES: usize = 8;
/// The type of the event at the end of a stream that is gone for good.
pub(super) const ENDED: &str = "$streamDeleted";

fn refused(what: &str, stream: &str, expected: ExpectedState, refusal: AppendRejection) -> Refused {
    match refusal {
        AppendRejection::Tombstoned | AppendRejection::Deleted | AppendRejection::NeedsUndelete(_) => Refused::deleted(stream),
        AppendRejection::WrongExpectedState(actual) => {
            Refused::unexpected(what, stream, number_of(expected), number_of_revision(actual))
        }
    }
}

fn check_own(stream: &str) -> Result<(), Refused> {
    if is_made(stream) { Err(Refused::reserved(stream)) } else { Ok(()) }
}

/// The stream and what is expected of it. A request to tombstone has the fields of one to delete.
async fn wanted(messages: &mut Incoming) -> Result<(String, ExpectedState), Refused> {
    let request: DeleteReq = only(messages).await?;
    let options = request.options.ok_or_else(|| Refused::invalid("the request has no options"))?;
    let expected = match options.expected_stream_revision {
        Some(ExpectedStreamRevision::Revision(revision)) => ExpectedState::Revision(revision),
        Some(ExpectedStreamRevision::NoStream(_)) => ExpectedState::NoStream,
        Some(ExpectedStreamRevision::StreamExists(_)) => ExpectedState::StreamExists,
        Some(ExpectedStreamRevision::Any(_)) | None => ExpectedState::Any,
    };
    Ok((name_of(options.stream_identifier)?, expected))
}

/// The answer to either request.
fn removed(position: u64) -> Bytes {
    let at = delete_resp::Position { commit_position: position, prepare_position: position };
    grpc::framed(&DeleteResp { position_option: Some(delete_resp::PositionOption::Position(at)) })
}

impl Call {
    pub(super) async fn delete(&self, messages: &mut Incoming) -> Result<Bytes, Refused> {
        let (stream, expected) = wanted(messages).await?;
        self.remove(&stream, expected).await.map(removed)
    }

    pub(super) async fn tombstone(&self, messages: &mut Incoming) -> Result<Bytes, Refused> {
        let (stream, expected) = wanted(messages).await?;
        self.end(&stream, expected).await.map(removed)
    }

    /// Deletes a stream, which can be written to again. The position of the event that says so.
    pub(super) async fn remove(&self, stream: &str, expected: ExpectedState) -> Result<u64, Refused> {
        check_own(stream)?;
        let needs = [Need::Stream(Right::Delete, stream.to_owned())];
        for _ in 0..TRIES {
            // Whatever is expected: what never was can't be deleted.
            let checks = [ExpectedState::EverExisted, expected]
                .map(|expected| StreamCheck { stream: Bytes::copy_from_slice(stream.as_bytes()), expected });
            let checks = checks.to_vec();
            let append = AppendCommand { writes: vec![self.cut_off(stream, DELETED).await?], checks };
            match self.write(&needs, &Command::Append(append)).await {
                Ok(committed) => return Ok(committed.position),
                Err(WriteError::Conflict { place: AppendPart::Check(_), refusal }) => {
                    return Err(refused("Delete", stream, expected, refusal));
                }
                // The stream's metadata changed concurrently.
                Err(WriteError::Conflict { place: AppendPart::Write(_), .. }) => {}
                Err(WriteError::Request(error)) => return Err(error),
            }
        }
        Err(Refused::invalid("others change what is known of the stream all the time"))
    }

    /// Ends a stream for good. The position of the event that says so.
    pub(super) async fn end(&self, stream: &str, expected: ExpectedState) -> Result<u64, Refused> {
        check_own(stream)?;
        let ended = Content { kind: ENDED.into(), ..Content::default() };
        let id = quorate_tls::random().to_be_bytes();
        let event = NewEvent { id, virtual_streams: Vec::new(), record: ended.written() };
        let command =
            Command::Tombstone { stream: Bytes::copy_from_slice(stream.as_bytes()), expected, event };
        let needs = [Need::Stream(Right::Delete, stream.to_owned())];
        match self.write(&needs, &command).await {
            Ok(committed) => Ok(committed.position),
            Err(WriteError::Conflict { refusal, .. }) => Err(refused("Tombstone", stream, expected, refusal)),
            Err(WriteError::Request(error)) => Err(error),
        }
    }
}
