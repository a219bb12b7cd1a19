//! `POST /admin/backup` returns all data of all models as one file (see `docs/formats/backup.md`).
//!
//! The backup is a checkpoint of this member's store, streamed as it is stored on disk.
//!
//! Invariants:
//!
//! - The backup contains every write that was acknowledged by any member before the request. The exception is
//!   a member whose apply is paused: its backup ends before that entry, which [`PAUSED_HEADER`] names.
//! - If authentication is enabled, or the port requires it, only users with full access get a backup.
//! - One backup is sent at a time. A client that reads nothing for `STALL_TIMEOUT` is disconnected, because
//!   a backup keeps its files from being deleted.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{CONTENT_LENGTH, ORIGIN};
use ::http::request::Parts;
use ::http::{Method, Request, Response, StatusCode};
use quorate_member::MemberHandle;
use quorate_models::{accounts, is_auth_enabled};
use quorate_net::listener::{
    Api, ApiHandler, Body, BodySender, ClientCertNames, RequestBody, ResponseFuture, ShutdownSignal, TEXT,
    body_channel, not_allowed, reply,
};
use quorate_net::passwords::{COST_DEFAULT, PasswordHasher, basic_auth};
use quorate_replica::RequestError;
use quorate_store::{CHUNK_BYTES, CheckpointExport};
use tokio::sync::Semaphore;

use crate::skip_entry;

/// The path of the backup endpoint.
pub const PATH: &str = "/admin/backup";
/// The response header with the index of the entry at which the member is paused, if it is.
pub const PAUSED_HEADER: &str = "quorate-apply-paused";
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of attempts to wait for a checkpoint, which can take longer than a request timeout on a busy
/// member.
const CHECKPOINT_ATTEMPTS: usize = 10;
/// The role with full access.
const ROOT: &str = "root";

/// The authentication settings of the backup endpoint on one port.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// If set, all requests are rejected until accounts exist.
    pub requires_auth: bool,
    /// Whether the common name of a client certificate identifies the user.
    pub accepts_certificates: bool,
}

/// The backup API. It also serves [`skip_entry`], which has the same requirements for authentication.
pub struct BackupApi(Arc<BackupState>);

struct BackupState {
    handle: MemberHandle,
    config: Config,
    passwords: PasswordHasher,
    permit: Arc<Semaphore>,
}

impl BackupApi {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let (passwords, permit) = (PasswordHasher::new(COST_DEFAULT), Arc::new(Semaphore::new(1)));
        Self(Arc::new(BackupState { handle, config, passwords, permit }))
    }
}

impl Api for BackupApi {
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(BackupHandler(Arc::clone(&self.0), stopping.clone()))
    }
}

/// The backup API's handler on one network thread.
struct BackupHandler(Arc<BackupState>, ShutdownSignal);

impl ApiHandler for BackupHandler {
    fn trace_name(&self) -> Option<&'static str> {
        Some("backup")
    }

    fn handles_path(&self, path: &str) -> bool {
        path == PATH || path == skip_entry::PATH
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let response = Arc::clone(&self.0).respond(request.into_parts().0, self.1.clone());
        let unavailable = |error| reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n"));
        Box::pin(async move { response.await.unwrap_or_else(unavailable) })
    }
}

impl BackupState {
    async fn respond(
        self: Arc<Self>,
        head: Parts,
        stopping: ShutdownSignal,
    ) -> Result<Response<Body>, RequestError> {
        if head.method != Method::POST {
            return Ok(not_allowed("POST"));
        }
        if head.headers.contains_key(ORIGIN) {
            return Ok(reply(StatusCode::FORBIDDEN, TEXT, "this request cannot be sent from a web page\n"));
        }
        // A paused member cannot catch up, and these endpoints are the way to recover it.
        let paused = self.handle.status().paused;
        if paused.is_none() {
            self.handle.read_index().await?;
        }
        if !self.is_authorized(&head).await {
            let text = "this request requires the name and password of a user in $admins or with the etcd v3 \
                 role root\n";
            return Ok(reply(StatusCode::UNAUTHORIZED, TEXT, text));
        }
        if head.uri.path() == skip_entry::PATH {
            return skip_entry::respond(&self.handle, &head.uri).await;
        }
        let Ok(permit) = Arc::clone(&self.permit).try_acquire_owned() else {
            let text = "this member is already sending a backup; retry later or use another member\n";
            return Ok(reply(StatusCode::TOO_MANY_REQUESTS, TEXT, text));
        };
        let export = Arc::new(self.export().await?);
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

    async fn is_authorized(&self, head: &Parts) -> bool {
        let auth_state = self.handle.feed().auth_check();
        if !auth_state.enabled {
            return !self.config.requires_auth && !is_auth_enabled(&self.handle.store().read());
        }
        let find_root_user = |name: &str| {
            let user = accounts::user(&self.handle.store().read(), name);
            user.filter(|user| !user.is_disabled && user.roles.iter().any(|role| role == ROOT))
        };
        let Some((name, password)) = basic_auth(&head.headers) else {
            let names = head.extensions.get::<ClientCertNames>().filter(|_| self.config.accepts_certificates);
            return names.and_then(|names| find_root_user(names.0.first()?)).is_some();
        };
        let Some(hash) = find_root_user(&name).and_then(|user| user.password) else {
            let _ = self.passwords.verify_dummy(&name, &password).await;
            return false;
        };
        matches!(self.passwords.verify(&name, &password, &hash).await, Ok(true))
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
