//! Reads a backup from a running cluster.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use quorate_admin::backup::PAUSED_HEADER;
use quorate_command::admin_client::{AdminClient, AdminRequest};
use quorate_command::connection::ConnectionSettings;
use quorate_command::process;
use tokio::runtime::Runtime;

use crate::backup::BackupSource;
use crate::file::BackupDescription;

/// The time for the checkpoint that precedes the response.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);
/// The time after which a member that sends nothing counts as failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Requests a backup from the first member that can take one.
pub(crate) fn download(settings: ConnectionSettings) -> anyhow::Result<BackupSource> {
    let (runtime, client) = (process::runtime()?, AdminClient::new(settings));
    let description = runtime.block_on(describe(&client))?;
    let request = AdminRequest::new(Method::POST, "backup").timeout(CHECKPOINT_TIMEOUT);
    let (head, body) = runtime.block_on(client.send(&request))?.into_parts();
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    let paused = header(PAUSED_HEADER).map(|index| {
        format!("apply is paused on this member, so the backup lacks log entry {index} and all later ones")
    });
    Ok(BackupSource {
        name: client.endpoint().to_owned(),
        len: header(CONTENT_LENGTH.as_str()).and_then(|len| len.parse().ok()),
        reader: Box::new(BodyReader { body, unread: Bytes::new(), runtime }),
        description,
        notes: paused.into_iter().collect(),
    })
}

async fn describe(client: &AdminClient) -> anyhow::Result<BackupDescription> {
    let about = client.connect().await?.about;
    let colonies = about.apis.iter().find(|api| api.name == "colonies");
    let (colonies_port, is_colonies_insecure) =
        (colonies.map(|api| api.port), colonies.is_some_and(|api| !api.has_tls));
    let mode = serde_json::to_value(about.mode)?.as_str().map(str::to_owned);
    Ok(BackupDescription { created: None, mode, colonies_port, is_colonies_insecure })
}

/// A blocking reader of a response body.
struct BodyReader {
    body: Incoming,
    unread: Bytes,
    runtime: Runtime,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let frame =
                self.runtime.block_on(async { tokio::time::timeout(STALL_TIMEOUT, self.body.frame()).await });
            let reason = match frame {
                Ok(None) => return Ok(0),
                Ok(Some(Ok(frame))) => {
                    self.unread = frame.into_data().unwrap_or_default();
                    continue;
                }
                Ok(Some(Err(error))) => error.to_string(),
                Err(_) => format!("nothing arrived for {STALL_TIMEOUT:?}"),
            };
            return Err(io::Error::other(format!(
                "the transfer was interrupted ({reason}); see the member's log for the cause"
            )));
        }
        let len = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
