//! The connection to a cluster's Event Store API, and the translation of its errors into error codes.

use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, Uri};
use quorate::client::Channel;
use quorate_command::admin_client::{AdminClient, MemberConnection};
use quorate_command::connection::{ConnectionArgs, environment};
use quorate_command::output::JsonArgs;
use quorate_command::{AdminError, ErrorCode, process};
use quorate_eventstore_wire::eventstore::streams::streams_client::StreamsClient;
use tonic::codegen::Service as _;
use tonic::{Code, Status};

/// The maximum size of one event in a response.
pub(crate) const EVENT_BYTES_MAX: usize = 256 << 20;

/// The flags that all three commands share.
#[derive(Debug, Args)]
pub(crate) struct SessionArgs {
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl SessionArgs {
    /// Connects, and runs `command`.
    pub fn run(
        &self,
        command: impl AsyncFnOnce(&mut Session) -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitCode> {
        let settings = self.connection.resolve(&environment)?;
        process::runtime()?.block_on(async {
            let client = AdminClient::new(settings);
            let channel = connect(&client).await?;
            command(&mut Session { client, channel, output: self.output }).await
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Whether a request can change anything. If it can, a lost response leaves its outcome unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A connection to the Event Store API of one member.
pub(crate) struct Session {
    client: AdminClient,
    pub channel: Channel,
    pub output: JsonArgs,
}

/// Connects to the Event Store API of the first member that responds, on whichever port it serves it.
async fn connect(client: &AdminClient) -> Result<Channel, AdminError> {
    let MemberConnection { endpoint, channel, about } = client.connect().await?;
    let Some(api) = about.apis.iter().find(|api| api.name == "eventstore") else {
        let message = "this member does not serve the Event Store API; 'quorate start' does so if its setting \
             apis includes eventstore";
        return Err(ErrorCode::WrongEndpoint.error(message).about(&endpoint));
    };
    if api.is_this_port {
        return Ok(channel);
    }
    // The host stays the same, so that the credentials go only where the user sent them.
    let url: Uri = client.settings().url(&endpoint).parse().unwrap_or_default();
    if url.scheme_str() == Some("https") && !api.has_tls {
        let message = format!("the Event Store port {} does not use TLS; name it with --endpoints", api.port);
        return Err(ErrorCode::TlsNotEnabled.error(message).about(&endpoint));
    }
    let scheme = if api.has_tls { "https" } else { "http" };
    let endpoint = format!("{scheme}://{}:{}", url.host().unwrap_or("localhost"), api.port);
    Ok(client.only(&endpoint).connect().await?.channel)
}

impl Session {
    /// Replaces the connection, after its member has failed.
    pub async fn reconnect(&mut self) -> Result<(), AdminError> {
        self.channel = connect(&self.client).await?;
        Ok(())
    }

    pub fn streams(&self) -> StreamsClient<Channel> {
        StreamsClient::new(self.channel.clone()).max_decoding_message_size(EVENT_BYTES_MAX)
    }

    /// Waits for one step of a gRPC call, for at most the response timeout.
    pub async fn call<T>(
        &self,
        access: Access,
        step: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, AdminError> {
        let time_limit = self.client.settings().response_timeout;
        let timed_out = |_| Status::deadline_exceeded(format!("no response within {time_limit:?}"));
        let result = tokio::time::timeout(time_limit, step).await.map_err(timed_out);
        result.and_then(|result| result).map_err(|status| self.explain(access, &status))
    }

    /// Converts the status of a failed gRPC call.
    pub fn explain(&self, access: Access, status: &Status) -> AdminError {
        let exception = status.metadata().get("exception").and_then(|name| name.to_str().ok());
        let message = status.message();
        // Only the transport's errors have a source. The member's own say that nothing happened.
        let is_from_member = std::error::Error::source(status).is_none();
        match (status.code(), exception) {
            (_, Some("stream-deleted")) | (Code::NotFound, _) => ErrorCode::NotFound.error(message),
            (Code::Unauthenticated | Code::PermissionDenied, _) => {
                self.access_error(status.code() == Code::Unauthenticated, message)
            }
            (Code::AlreadyExists, _) => ErrorCode::AlreadyExists.error(message),
            (Code::FailedPrecondition, _) => ErrorCode::Rejected.error(message),
            (Code::InvalidArgument, _) => ErrorCode::InvalidArgument.error(message),
            (Code::ResourceExhausted, _) => ErrorCode::NoSpace.error(message),
            (Code::Unavailable, _) if is_from_member => unavailable(message),
            (Code::Unimplemented | Code::DataLoss, _) => ErrorCode::Failed.error(message),
            _ => interrupted(access, message),
        }
    }

    fn access_error(&self, is_unauthenticated: bool, message: &str) -> AdminError {
        match &self.client.settings().user {
            None => ErrorCode::AuthenticationRequired.error(format!("{message}; add --user")),
            Some(_) if is_unauthenticated => {
                ErrorCode::AuthenticationFailed.error(format!("{message}; check --user and the password"))
            }
            Some((name, _)) => ErrorCode::PermissionDenied.error(format!("{message} for the user {name}")),
        }
    }

    /// Sends a request to the HTTP API, and returns the body of a successful response.
    pub async fn http(&self, method: Method, target: &str, body: Bytes) -> Result<Bytes, AdminError> {
        let access = if method.is_safe() { Access::Read } else { Access::Write };
        let request =
            Request::builder().method(method).uri(target).body(tonic::body::Body::new(Full::new(body)));
        let request =
            request.map_err(|error| ErrorCode::InvalidArgument.error(format!("{target}: {error}")))?;
        let sent = async { self.channel.clone().call(request).await.map_err(Status::from_error) };
        let response = self.call(access, sent).await?;
        let (status, body) = (response.status(), self.client.read_body(response).await?);
        let text = String::from_utf8_lossy(&body);
        Err(match status {
            _ if status.is_success() => return Ok(body),
            // The HTTP API has one status for a wrong password and for missing rights.
            StatusCode::UNAUTHORIZED => self.access_error(true, "access denied"),
            StatusCode::BAD_REQUEST => ErrorCode::Rejected.error(text.trim()),
            StatusCode::NOT_FOUND | StatusCode::GONE => ErrorCode::NotFound.error(text.trim()),
            StatusCode::CONFLICT => ErrorCode::AlreadyExists.error(text.trim()),
            StatusCode::SERVICE_UNAVAILABLE => unavailable(text.trim()),
            StatusCode::REQUEST_TIMEOUT => interrupted(access, text.trim()),
            _ => ErrorCode::Failed.error(text.trim()),
        })
    }
}

fn unavailable(message: &str) -> AdminError {
    let code = if message.contains("no quorum") { ErrorCode::NoQuorum } else { ErrorCode::Unavailable };
    code.error(format!("{message}; run 'quorate status' for the cause"))
}

fn interrupted(access: Access, message: &str) -> AdminError {
    match access {
        Access::Read => ErrorCode::Unreachable.error(message),
        Access::Write => {
            ErrorCode::OutcomeUnknown.error(format!("{message}; the request may have taken effect"))
        }
    }
}

/// Returns whether a read that failed with this error may succeed on a new connection.
pub(crate) fn is_transient(error: &AdminError) -> bool {
    matches!(error.code, ErrorCode::Unreachable | ErrorCode::Unavailable | ErrorCode::NoQuorum)
}

/// Returns the contents of a file, or of standard input for `-`.
pub(crate) fn read_input(path: &Path) -> anyhow::Result<Vec<u8>> {
    if path != Path::new("-") {
        return std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
    Ok(bytes)
}

/// Returns `argument` itself, or the contents of standard input for `-`.
pub(crate) fn read_argument(argument: &str) -> anyhow::Result<Vec<u8>> {
    if argument == "-" { read_input(Path::new("-")) } else { Ok(argument.into()) }
}
