//! `POST /admin/backup`: all that the cluster has, of every model, as one file (`docs/formats/backup.md`).
//!
//! It is a checkpoint of this member's store, sent as it lies on the disk. Invariants: it has all that was acknowledged anywhere
//! before it was asked for; where there are users, or the port demands some, it is for those alone who may do everything; one is sent at a
//! time, and a client that takes nothing for [`STALLED_TIME_MAX`] is cut off, because its files stay on the disk.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{CONTENT_LENGTH, ORIGIN};
use ::http::request::Parts;
use ::http::{Method, Request, Response, StatusCode};
use quorate_member::MemberHandle;
use quorate_models::{accounts, is_auth_enabled};
use quorate_net::listener::{
    Answering, Body, ClientNames, Face, Outgoing, RequestBody, Stopping, TEXT, ThreadFace, not_allowed,
    outgoing, reply,
};
use quorate_net::passwords::{COST_DEFAULT, Passwords, basic};
use quorate_replica::RequestError;
use quorate_store::{CheckpointExport, CHUNK_BYTES};
use tokio::sync::Semaphore;

/// Where it is asked for.
pub const PATH: &str = "/admin/backup";
const STALLED_TIME_MAX: Duration = Duration::from_secs(60);
/// A busy member may need longer for a checkpoint than a request has.
const CHECKPOINT_TRIES: usize = 10;
/// The role that may do everything.
const ROOT: &str = "root";

/// Who gets a backup on a port.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Nobody does before there are accounts.
    pub asks: bool,
    /// The common name of a client's certificate is its user.
    pub takes_certificates: bool,
}

/// The face.
pub struct Backups(Arc<Shared>);

struct Shared {
    handle: MemberHandle,
    config: Config,
    passwords: Passwords,
    turn: Arc<Semaphore>,
}

impl Backups {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let (passwords, turn) = (Passwords::new(COST_DEFAULT), Arc::new(Semaphore::new(1)));
        Self(Arc::new(Shared { handle, config, passwords, turn }))
    }
}

impl Face for Backups {
    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace> {
        Arc::new(OnThread(Arc::clone(&self.0), stopping.clone()))
    }
}

struct OnThread(Arc<Shared>, Stopping);

impl ThreadFace for OnThread {
    fn traced_as(&self) -> Option<&'static str> {
        Some("backup")
    }

    fn takes(&self, path: &str) -> bool {
        path == PATH
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let answering = Arc::clone(&self.0).answer(request.into_parts().0, self.1.clone());
        let failed = |error| reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n"));
        Box::pin(async move { answering.await.unwrap_or_else(failed) })
    }
}

impl Shared {
    async fn answer(
        self: Arc<Self>,
        head: Parts,
        stopping: Stopping,
    ) -> Result<Response<Body>, RequestError> {
        if head.method != Method::POST {
            return Ok(not_allowed("POST"));
        }
        if head.headers.contains_key(ORIGIN) {
            return Ok(reply(StatusCode::FORBIDDEN, TEXT, "a backup is not given to pages in a browser\n"));
        }
        self.handle.read_index().await?;
        if !self.allows(&head).await {
            let text = "a backup needs name and password of a user in $admins, or with etcd v3's role root\n";
            return Ok(reply(StatusCode::UNAUTHORIZED, TEXT, text));
        }
        let Ok(turn) = Arc::clone(&self.turn).try_acquire_owned() else {
            let text = "this member sends a backup already: ask later, or another one\n";
            return Ok(reply(StatusCode::TOO_MANY_REQUESTS, TEXT, text));
        };
        let export = Arc::new(self.export().await?);
        let (first, (outgoing, body)) = (export.backup_header(), outgoing());
        let bytes = first.len() as u64 + export.files().iter().map(|file| file.len).sum::<u64>();
        outgoing.push(first);
        tokio::spawn(async move {
            let sent = tokio::select! {
                sent = self.send(&export, &outgoing) => sent,
                () = stopping.begun() => Err("the member stops".to_owned()),
            };
            drop(turn);
            match sent {
                Ok(()) => {
                    tracing::info!(bytes, index = %export.meta().applied_index, "sent a backup");
                    self.handle.metrics().backup_sent();
                    outgoing.close();
                }
                Err(reason) => {
                    tracing::warn!("a backup was broken off: {reason}");
                    outgoing.break_off(reason);
                }
            }
        });
        let mut response = reply(StatusCode::OK, "application/octet-stream", "").map(|_| body);
        response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        Ok(response)
    }

    async fn allows(&self, head: &Parts) -> bool {
        let asked = self.handle.feed().auth_check();
        if !asked.enabled {
            return !self.config.asks && !is_auth_enabled(&self.handle.store().read());
        }
        let root = |name: &str| {
            let user = accounts::user(&self.handle.store().read(), name);
            user.filter(|user| !user.is_disabled && user.roles.iter().any(|role| role == ROOT))
        };
        let Some((name, password)) = basic(&head.headers) else {
            let names = head.extensions.get::<ClientNames>().filter(|_| self.config.takes_certificates);
            return names.and_then(|names| root(names.0.first()?)).is_some();
        };
        let Some(hash) = root(&name).and_then(|user| user.password) else {
            let _ = self.passwords.check_in_vain(&name).await;
            return false;
        };
        matches!(self.passwords.check(asked.revision, &name, &password, &hash).await, Ok(true))
    }

    /// A checkpoint with all that is applied now.
    async fn export(&self) -> Result<CheckpointExport, RequestError> {
        let wanted = self.handle.visible().borrow().index;
        for _ in 0..CHECKPOINT_TRIES {
            match self.handle.checkpoint().await {
                _ if self.handle.store().durable_index() >= wanted => {
                    return Ok(self.handle.store().export());
                }
                Ok(_) | Err(RequestError::TimedOut) => {}
                Err(error) => return Err(error),
            }
        }
        Err(RequestError::TimedOut)
    }

    async fn send(&self, export: &Arc<CheckpointExport>, outgoing: &Outgoing) -> Result<(), String> {
        for file in export.files() {
            let mut crc = 0;
            for offset in (0..file.len).step_by(CHUNK_BYTES) {
                if tokio::time::timeout(STALLED_TIME_MAX, outgoing.below(CHUNK_BYTES)).await != Ok(true) {
                    return Err("the client takes no more of it".to_owned());
                }
                let (export, name) = (Arc::clone(export), file.name.clone());
                let chunk =
                    self.handle.blocking(move |_| export.read_chunk(&name, offset, CHUNK_BYTES)).await;
                let bytes = chunk.ok_or("the member stops")?.map_err(|error| error.to_string())?.bytes;
                crc = crc32c::crc32c_append(crc, &bytes);
                if offset + bytes.len() as u64 == file.len && crc != file.crc {
                    return Err(format!("the file {} is damaged: take it from another member", file.name));
                }
                outgoing.push(bytes);
            }
        }
        Ok(())
    }
}
