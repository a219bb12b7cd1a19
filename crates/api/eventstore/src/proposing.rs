//! Proposes commands to the log. The events of a large append are uploaded in chunks first.

use bytes::Bytes;
use quorate_member::ChunkPermit;
use quorate_models::Authorization;
use quorate_models::staged::CHUNK_BYTES;
use quorate_models::streams::{
    AppendCommand, Command, Streams, StreamsResult, UploadCommand, UploadResult, decode, encode,
    encode_authorized,
};
use quorate_net::fairness;
use quorate_net::grpc::{Code, Status};
use quorate_replica::RequestError;

use super::EventStoreState;
use super::error::{EventStoreError, STOPPED};

/// An append whose records total more than this is uploaded in chunks.
pub(super) const RECORD_BYTES_INLINE_MAX: usize = 1 << 20;
/// The most that appending one event costs, in rows read: it may create a stream and several virtual streams.
const COST_PER_EVENT: u64 = 150;

/// Returns an upper bound on the cost of `append`. Knowing it keeps pipelined appends in their order.
fn append_cost(append: &AppendCommand) -> u64 {
    let events: usize = append.writes.iter().map(|write| write.events.len().max(1)).sum();
    (events + append.checks.len()) as u64 * COST_PER_EVENT
}

/// Checks that an encoded command decodes. This enforces the log's limits on names and lists for every
/// protocol.
fn validate_encoded(encoded: Bytes) -> Result<Bytes, EventStoreError> {
    decode(&encoded)
        .map_err(|error| EventStoreError::invalid(format!("the request is too large: {error}")))?;
    Ok(encoded)
}

impl EventStoreState {
    /// Proposes a command on behalf of a user.
    pub(super) async fn propose_authorized(
        &self,
        authorization: &Authorization,
        command: &Command,
    ) -> Result<StreamsResult, EventStoreError> {
        if let Command::Append(append) = command {
            self.prefetch_streams(append).await?;
        }
        let reply = match command {
            // Boxed, so that it does not enlarge the future of small commands.
            Command::Append(append) if append.record_bytes() > RECORD_BYTES_INLINE_MAX => {
                Box::pin(self.propose_large(authorization, append)).await?
            }
            Command::Append(append) => {
                let encoded = validate_encoded(encode_authorized(authorization, command))?;
                self.propose_append(encoded, append).await?
            }
            _ => {
                let encoded = validate_encoded(encode_authorized(authorization, command))?;
                let applied = fairness::propose::<Streams>(&self.handle, encoded).await;
                applied.map_err(|error| self.proposal_error(error))?.reply
            }
        };
        match reply {
            StreamsResult::Upload(_) => Err(RequestError::ChunkLost.into()),
            reply => Ok(reply),
        }
    }

    /// Converts the failure of a proposal into the error that the client receives.
    fn proposal_error(&self, error: RequestError) -> EventStoreError {
        match error {
            // Clients try another node only after a "not ready" error.
            RequestError::TimedOut if !self.has_remote_leader() => {
                let message = "Server Is Not Ready: it has lost contact with the other nodes, and the operation \
                     may or may not have been applied";
                Status::new(Code::Unavailable, message).into()
            }
            error => error.into(),
        }
    }

    async fn propose_append(
        &self,
        encoded: Bytes,
        append: &AppendCommand,
    ) -> Result<StreamsResult, EventStoreError> {
        let applied =
            fairness::propose_with_cost::<Streams>(&self.handle, encoded, append_cost(append)).await;
        Ok(applied.map_err(|error| self.proposal_error(error))?.reply)
    }

    /// Uploads the records of `append` in chunks, then proposes the command that appends them.
    async fn propose_large(
        &self,
        authorization: &Authorization,
        append: &AppendCommand,
    ) -> Result<StreamsResult, EventStoreError> {
        // Cloning shares the records without copying them.
        let (upload, permit) =
            self.upload(append.clone()).await.map_err(|error| self.proposal_error(error))?;
        let command = Command::Upload(upload);
        // Encode on a blocking thread, so that this thread's other clients are not delayed.
        let authorization = authorization.clone();
        let encoded = tokio::task::spawn_blocking(move || {
            validate_encoded(encode_authorized(&authorization, &command))
        });
        let encoded = encoded.await.map_err(|_| STOPPED)?;
        let reply = self.propose_append(encoded?, append).await?;
        if let StreamsResult::Done { .. } | StreamsResult::Rejected { .. } = reply {
            permit.finish();
        }
        Ok(reply)
    }

    /// Uploads the records, and returns the command that appends them.
    async fn upload(
        &self,
        mut append: AppendCommand,
    ) -> Result<(UploadCommand, ChunkPermit<'_>), RequestError> {
        let (bytes, bytes_max) = (append.record_bytes(), self.handle.request_bytes_max());
        if bytes > bytes_max {
            return Err(RequestError::TooLarge { bytes, bytes_max });
        }
        let mut permit = self.handle.acquire_chunk_permit(bytes).await?;
        let begin = encode(&Command::Upload(UploadCommand::Begin { bytes: bytes as u64 }));
        let StreamsResult::Upload(UploadResult::Begun(upload)) =
            permit.propose::<Streams>(begin).await?.reply
        else {
            return Err(RequestError::Overloaded);
        };
        permit.abort_on_drop::<Streams>(encode(&Command::Upload(UploadCommand::abort(upload))));
        let commands = append.take_chunks(CHUNK_BYTES).into_iter();
        let commands =
            commands.map(|chunks| encode(&Command::Upload(UploadCommand::Chunks { upload, chunks })));
        permit.propose_all::<Streams>(commands, &StreamsResult::Upload(UploadResult::Stored)).await?;
        permit.release();
        Ok((UploadCommand::Append { upload, append }, permit))
    }

    /// Returns whether this node knows of another node that is the leader.
    fn has_remote_leader(&self) -> bool {
        self.handle.status().leader.is_some_and(|leader| leader != self.handle.identity().member)
    }
}
