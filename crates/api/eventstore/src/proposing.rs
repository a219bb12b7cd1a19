//! The way of a command into the log. What the events of a large append say goes ahead of it, in pieces.

use bytes::Bytes;
use quorate_member::ChunkPermit;
use quorate_models::Authorization;
use quorate_models::staged::CHUNK_BYTES;
use quorate_models::streams::{
    AppendCommand, Command, StreamsResult, Streams, UploadCommand, UploadResult, decode, encode, encode_for,
};
use quorate_net::grpc::{Code, Status};
use quorate_replica::RequestError;

use super::Shared;
use super::refused::{Refused, STOPPED};

/// Records of more bytes together are uploaded.
const RECORD_BYTES_INLINE_MAX: usize = 1 << 20;

/// Names and lists have bounds in the log that nothing may get past, whichever way it came.
fn checked(encoded: Bytes) -> Result<Bytes, Refused> {
    decode(&encoded).map_err(|error| Refused::invalid(format!("the request is too large: {error}")))?;
    Ok(encoded)
}

impl Shared {
    /// Puts a command into the log, on somebody's behalf.
    pub(super) async fn send(&self, authority: &Authorization, command: &Command) -> Result<StreamsResult, Refused> {
        let reply = match command {
            // On the heap, so that small commands do not carry room for it.
            Command::Append(append) if append.record_bytes() > RECORD_BYTES_INLINE_MAX => {
                Box::pin(self.send_large(authority, append)).await?
            }
            _ => self.send_encoded(checked(encode_for(authority, command))?).await?,
        };
        match reply {
            StreamsResult::Upload(_) => Err(RequestError::ChunkLost.into()),
            reply => Ok(reply),
        }
    }

    /// Converts the failure of a proposal into the error that the client receives.
    fn proposal_error(&self, error: RequestError) -> Refused {
        match error {
            // Clients look for another node where this one is not ready, and only there.
            RequestError::TimedOut if !self.has_followable_leader() => {
                let message =
                    "Server Is Not Ready: it has lost the other nodes, and can't tell whether this was done";
                Status::new(Code::Unavailable, message).into()
            }
            error => error.into(),
        }
    }

    async fn send_encoded(&self, command: Bytes) -> Result<StreamsResult, Refused> {
        let applied = self.handle.propose::<Streams>(command).await;
        Ok(applied.map_err(|error| self.proposal_error(error))?.reply)
    }

    /// Uploads the records of `append` in chunks, then proposes the command that appends them.
    async fn send_large(&self, authority: &Authorization, append: &AppendCommand) -> Result<StreamsResult, Refused> {
        // The records are shared, not copied.
        let (upload, turn) = self.upload(append.clone()).await.map_err(|error| self.proposal_error(error))?;
        let command = Command::Upload(upload);
        // The other clients of this thread do not wait for that.
        let authority = authority.clone();
        let encoded = tokio::task::spawn_blocking(move || checked(encode_for(&authority, &command)));
        let encoded = encoded.await.map_err(|_| STOPPED)?;
        let reply = self.send_encoded(encoded?).await?;
        if let StreamsResult::Done { .. } | StreamsResult::Rejected { .. } = reply {
            turn.finish();
        }
        Ok(reply)
    }

    /// Returns the command that appends what was uploaded.
    async fn upload(&self, mut append: AppendCommand) -> Result<(UploadCommand, ChunkPermit<'_>), RequestError> {
        let (bytes, bytes_max) = (append.record_bytes(), self.handle.request_bytes_max());
        if bytes > bytes_max {
            return Err(RequestError::TooLarge { bytes, bytes_max });
        }
        let mut turn = self.handle.acquire_chunk_permit(bytes).await?;
        let begin = encode(&Command::Upload(UploadCommand::Begin { bytes: bytes as u64 }));
        let StreamsResult::Upload(UploadResult::Begun(upload)) = turn.propose::<Streams>(begin).await?.reply else {
            return Err(RequestError::Overloaded);
        };
        turn.abort_on_drop::<Streams>(encode(&Command::Upload(UploadCommand::abort(upload))));
        let commands = append.take_chunks(CHUNK_BYTES).into_iter();
        let commands = commands.map(|pieces| encode(&Command::Upload(UploadCommand::Chunks { upload, chunks })));
        turn.propose_all::<Streams>(commands, &StreamsResult::Upload(UploadResult::Stored)).await?;
        turn.release();
        Ok((UploadCommand::Append { upload, append }, turn))
    }

    /// Another node leads, as far as this one knows.
    fn has_followable_leader(&self) -> bool {
        self.handle.status().leader.is_some_and(|leader| leader != self.handle.identity().member)
    }
}
