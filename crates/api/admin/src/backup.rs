//! `POST /quorate/v1/backup` returns all data of all models as one file (see `docs/formats/backup.md`).
//!
//! The backup is a checkpoint of this member's store, streamed as it is stored on disk.
//!
//! Invariants:
//!
//! - The backup contains every write that was acknowledged by any member before the request. The exception is
//!   a member whose apply is paused: its backup ends before that entry, which [`PAUSED_HEADER`] names.
//! - One backup is sent at a time. A client that reads nothing for `STALL_TIMEOUT` is disconnected, because
//!   a backup keeps its files from being deleted.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::CONTENT_LENGTH;
use ::http::{Response, StatusCode};
use quorate_admin_wire::{AdminError, ErrorCode};
use quorate_net::listener::{Body, BodySender, ShutdownSignal, body_channel, reply};
use quorate_replica::RequestError;
use quorate_store::{CHUNK_BYTES, CheckpointExport};

use crate::access::Caller;
use crate::api::AdminState;

/// The path of the backup endpoint.
pub const PATH: &str = "/quorate/v1/backup";
/// The response header with the index of the entry at which the member is paused, if it is.
pub const PAUSED_HEADER: &str = "quorate-apply-paused";
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of attempts to wait for a checkpoint, which can take longer than a request timeout on a busy
/// member.
const CHECKPOINT_ATTEMPTS: usize = 10;

impl AdminState {
    pub(crate) async fn backup(
        self: Arc<Self>,
        caller: &Caller,
        stopping: ShutdownSignal,
    ) -> Result<Response<Body>, AdminError> {
        let paused = self.handle.status().paused;
        let Ok(permit) = Arc::clone(&self.backup_permit).try_acquire_owned() else {
            let text = "this member is already sending a backup; retry later or use another member";
            return Err(ErrorCode::Unavailable.error(text));
        };
        let failed =
            |error| ErrorCode::Unavailable.error(format!("cannot take a checkpoint for the backup: {error}"));
        let export = Arc::new(self.export().await.map_err(failed)?);
        caller.audit("backup", format!("up to log index {}", export.meta().applied_index)).done();
        let (header, (outgoing, body)) = (export.backup_header(), body_channel());
        let bytes = header.len() as u64 + export.files().iter().map(|file| file.len).sum::<u64>();
        outgoing.push(header);
        tokio::spawn(async move {
            let sent = tokio::select! {
                sent = self.send(&export, &outgoing) => sent,
                () = stopping.wait() => Err("the member is shutting down".to_owned()),
            };
            drop(permit);
            match sent {
                Ok(()) => {
                    tracing::info!(bytes, index = %export.meta().applied_index, "sent a backup");
                    self.handle.metrics().backup_sent();
                    outgoing.close();
                }
                Err(reason) => {
                    tracing::warn!("aborted a backup: {reason}");
                    outgoing.abort(reason);
                }
            }
        });
        let mut response = reply(StatusCode::OK, "application/octet-stream", "").map(|_| body);
        response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        if let Some(entry) = paused {
            response.headers_mut().insert(PAUSED_HEADER, entry.index.0.into());
        }
        Ok(response)
    }

    /// Returns a checkpoint that contains everything applied so far.
    async fn export(&self) -> Result<CheckpointExport, RequestError> {
        let applied_index = self.handle.visible().borrow().index;
        for _ in 0..CHECKPOINT_ATTEMPTS {
            match self.handle.checkpoint().await {
                _ if self.handle.store().durable_index() >= applied_index => {
                    return Ok(self.handle.store().export());
                }
                Ok(_) | Err(RequestError::TimedOut) => {}
                Err(error) => return Err(error),
            }
        }
        Err(RequestError::TimedOut)
    }

    async fn send(&self, export: &Arc<CheckpointExport>, outgoing: &BodySender) -> Result<(), String> {
        for file in export.files() {
            let mut crc = 0;
            for offset in (0..file.len).step_by(CHUNK_BYTES) {
                if tokio::time::timeout(STALL_TIMEOUT, outgoing.wait_until_below(CHUNK_BYTES)).await
                    != Ok(true)
                {
                    return Err("the client stopped reading".to_owned());
                }
                let (export, name) = (Arc::clone(export), file.name.clone());
                let chunk =
                    self.handle.blocking(move |_| export.read_chunk(&name, offset, CHUNK_BYTES)).await;
                let bytes =
                    chunk.ok_or("the member is shutting down")?.map_err(|error| error.to_string())?.bytes;
                crc = crc32c::crc32c_append(crc, &bytes);
                if offset + bytes.len() as u64 == file.len && crc != file.crc {
                    return Err(format!(
                        "the file {} is corrupt; take the backup from another member",
                        file.name
                    ));
                }
                outgoing.push(bytes);
            }
        }
        Ok(())
    }
}
