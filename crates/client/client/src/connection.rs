//! One HTTP/2 connection to one member.
//!
//! Invariant: a failed request reports whether it can have reached the member ([`TransportError`]).

use std::error::Error as StdError;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tonic::body::Body;

use crate::credentials::Credentials;
use crate::endpoint::{Endpoint, EndpointAddress};
use crate::error::{Error, ErrorKind};
use crate::tls::ClientTls;

/// The interval between keep-alive pings while requests are in flight. etcd servers reject intervals below 5
/// s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The connection is closed if a ping is not acknowledged within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the reason why a connection stopped accepting requests.
const CLOSE_REASON_TIMEOUT: Duration = Duration::from_millis(100);
/// The flow control window of one stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The largest possible window, so that only the stream windows limit data. A watch that is not being read
/// must not block other streams on its connection.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A failure of a request below the gRPC layer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    /// The request never reached the member's handlers.
    #[error("the connection was closed before the request was sent: {}", describe(.0))]
    Unsent(#[source] hyper::Error),
    /// The member rejected the client certificate. In TLS 1.3 this happens only after the handshake has
    /// completed on the client side.
    #[error("TLS: the member rejected the client certificate: {0}")]
    CertificateRejected(String),
    #[error("the connection was lost: {}", describe(.0))]
    Lost(#[source] hyper::Error),
}

/// An open connection. Clones share it, and it closes when the last one is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    pub origin: Uri,
    require_leader: bool,
    /// The client's credentials, and the token to send with each request.
    auth: Option<(Arc<Credentials>, Option<HeaderValue>)>,
    /// The reason why the member rejected the client certificate, if that ended the connection. The channel
    /// closes when the connection ends.
    cert_rejection: watch::Receiver<Option<String>>,
}

impl Connection {
    /// Connects within `timeout`.
    pub async fn open(endpoint: &Endpoint, tls: &ClientTls, timeout: Duration) -> Result<Self, Error> {
        match tokio::time::timeout(timeout, Self::dial(endpoint, tls)).await {
            Ok(connected) => connected,
            Err(_) => Err(unreachable_because(format!("no connection within {timeout:?}"))),
        }
        .map_err(|error| error.with_endpoint(endpoint))
    }

    async fn dial(endpoint: &Endpoint, tls: &ClientTls) -> Result<Self, Error> {
        let failure = |error: std::io::Error| unreachable_because(format!("cannot connect: {error}"));
        // Load the TLS files first, so that invalid files are reported in preference to an unreachable
        // member.
        let config = if endpoint.tls { Some(Self::tls_config(tls).await?) } else { None };
        match &endpoint.address {
            EndpointAddress::Local(dial) => {
                let stream = (dial.0)().map_err(|error| match error.kind() {
                    io::ErrorKind::NotConnected => Error::new(ErrorKind::Gone, error.to_string()),
                    _ => failure(error),
                })?;
                Self::handshake(stream, endpoint).await
            }
            EndpointAddress::Unix(path) => {
                let stream = UnixStream::connect(path).await.map_err(failure)?;
                Self::secure(stream, endpoint, tls, config, "localhost").await
            }
            EndpointAddress::Tcp { host, port } => {
                let stream = TcpStream::connect((host.as_str(), *port)).await.map_err(failure)?;
                stream.set_nodelay(true).map_err(failure)?;
                Self::secure(stream, endpoint, tls, config, host).await
            }
        }
    }

    async fn tls_config(tls: &ClientTls) -> Result<ClientConfig, Error> {
        let settings = tls.clone();
        tokio::task::spawn_blocking(move || settings.load())
            .await
            .map_err(|error| Error::config(format!("cannot read the TLS files: {error}")))?
    }

    /// Performs the TLS handshake if `config` is set, and then the HTTP/2 handshake.
    async fn secure<S>(
        stream: S,
        endpoint: &Endpoint,
        tls: &ClientTls,
        config: Option<ClientConfig>,
        host: &str,
    ) -> Result<Self, Error>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let Some(config) = config else { return Self::handshake(stream, endpoint).await };
        Self::handshake(tls.connect(config, host, stream).await?, endpoint).await
    }

    async fn handshake<S>(stream: S, endpoint: &Endpoint) -> Result<Self, Error>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, driver) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(false)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| unreachable_because(format!("HTTP/2: {error}")))?;
        let endpoint_name = endpoint.to_string();
        let (rejection_sender, cert_rejection) = watch::channel(None);
        tokio::spawn(async move {
            if let Err(error) = driver.await {
                tracing::debug!(endpoint = endpoint_name, %error, "connection ended");
                rejection_sender.send_replace(is_certificate_rejection(&error).then(|| describe(&error)));
            }
        });
        Ok(Self {
            sender,
            origin: endpoint.origin.clone(),
            require_leader: false,
            auth: None,
            cert_rejection,
        })
    }

    /// Returns whether the connection still accepts requests.
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Returns a connection that sends `token` with each request.
    pub fn with_token(self, credentials: Arc<Credentials>, token: Option<HeaderValue>) -> Self {
        Self { auth: Some((credentials, token)), ..self }
    }

    /// Sets whether a member without a leader must reject requests instead of waiting for one.
    pub fn requiring_leader(self, required: bool) -> Self {
        Self { require_leader: required, ..self }
    }
}

fn unreachable_because(reason: String) -> Error {
    Error::new(ErrorKind::Unreachable, reason)
}

impl tonic::codegen::Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = TransportError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // A closed connection is reported when a request is sent on it.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.require_leader {
            request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
        }
        if let Some((_, Some(token))) = &self.auth {
            request.headers_mut().insert("token", token.clone());
        }
        let credentials = self.auth.as_ref().map(|(credentials, _)| Arc::clone(credentials));
        let sending = self.sender.try_send_request(request);
        let mut cert_rejection = self.cert_rejection.clone();
        Box::pin(async move {
            let mut failure = match sending.await {
                Ok(response) => {
                    credentials
                        .iter()
                        .for_each(|credentials| credentials.inspect_response(response.headers()));
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            let unsent = failure.take_message().is_some();
            let error = failure.into_error();
            if is_certificate_rejection(&error) {
                return Err(TransportError::CertificateRejected(describe(&error)));
            }
            if !unsent && !is_refused_stream(&error) {
                return Err(TransportError::Lost(error));
            }
            // The request only sees a cancellation; the connection task knows the actual reason.
            if error.is_canceled()
                && let Ok(Ok(reason)) =
                    tokio::time::timeout(CLOSE_REASON_TIMEOUT, cert_rejection.wait_for(Option::is_some)).await
            {
                return Err(TransportError::CertificateRejected(reason.clone().unwrap_or_default()));
            }
            Err(TransportError::Unsent(error))
        })
    }
}

/// Returns the causes of `error`, nearest first.
pub(crate) fn causes(error: &dyn StdError) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// Formats an error together with its causes.
fn describe(error: &hyper::Error) -> String {
    let add = |text: String, reason: String| {
        if text.ends_with(&reason) { text } else { format!("{text}: {reason}") }
    };
    causes(error).map(ToString::to_string).fold(error.to_string(), add)
}

/// Returns whether the member aborted the handshake because of the client certificate, in which case it
/// processed no request on this connection. The HTTP/2 layer exposes only the text of the TLS error.
fn is_certificate_rejection(error: &hyper::Error) -> bool {
    use rustls::AlertDescription as Alert;
    const ALERTS: [Alert; 9] = [
        Alert::CertificateRequired,
        Alert::BadCertificate,
        Alert::UnsupportedCertificate,
        Alert::CertificateRevoked,
        Alert::CertificateExpired,
        Alert::CertificateUnknown,
        Alert::UnknownCA,
        Alert::AccessDenied,
        Alert::DecryptError,
    ];
    let reason = describe(error);
    ALERTS.iter().any(|alert| reason.ends_with(&rustls::Error::AlertReceived(*alert).to_string()))
}

/// Returns whether the member reset the stream with `REFUSED_STREAM`, which guarantees that it did not
/// process the request.
fn is_refused_stream(error: &hyper::Error) -> bool {
    error
        .source()
        .and_then(|source| source.downcast_ref::<h2::Error>())
        .is_some_and(|error| error.is_remote() && error.reason() == Some(h2::Reason::REFUSED_STREAM))
}
