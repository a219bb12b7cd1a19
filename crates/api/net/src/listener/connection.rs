//! Serves one connection, from its first bytes until it closes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_member::RemoteAddress;
use quorate_tls::{TlsAcceptor, TlsStream};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;

use super::api_set::ThreadApis;
use super::detect::{self, DetectedProtocol, PrefixedStream};
use super::protocol::{ConnectionOrigin, ProtocolSlot};
use super::request_body::RequestBody;
use super::unsent::UnsentAccount;
use super::{
    ApiHandler, Body, ClientCertNames, ListenConfig, ListenPort, RequestFilter, ResponseFuture,
    ShutdownSignal, TEXT, browsers, http2, not_found, reply, web,
};
use crate::audit::RequestOrigin;
use crate::fairness::ClientConnection;

/// The maximum number of reads used to drain a plaintext client on a TLS port. The next constant limits the
/// time.
const PLAIN_TEXT_READS_MAX: usize = 64;
const PLAIN_TEXT_TIMEOUT: Duration = Duration::from_secs(1);
/// The reason that is logged when a [`MemoryBudget`](super::MemoryBudget) or an [`UnsentAccount`] has a
/// connection closed.
const STALLED: &str = "did not read its responses while their memory was needed";

/// The error that ended a connection, used only for logging.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Everything needed to serve one connection on a network thread.
pub(super) struct ConnectionHandler {
    pub config: Arc<ListenConfig>,
    pub apis: Arc<ThreadApis>,
    pub stopping: watch::Receiver<bool>,
    /// The port that accepted the connection. `None` if it did not arrive through a client port.
    pub port: Option<Arc<ListenPort>>,
}

impl ConnectionHandler {
    /// Serves a connection until either side closes it or the server shuts down.
    pub(super) async fn run<S>(mut self, mut stream: S, peer: RemoteAddress)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if let Some(slot) = self.port.as_ref().and_then(|port| port.raw_protocol.clone()) {
            return self.serve_raw(stream, peer, &slot).await;
        }
        let Some((protocol, bytes)) = self.detect_protocol(&mut stream, peer).await else { return };
        if let Some(port) = &mut self.port
            && port.accepts_plaintext
            && protocol != DetectedProtocol::Tls
        {
            // The rules for plaintext ports, such as the check of host names, apply to this connection.
            Arc::make_mut(port).tls = None;
        }
        let Some(tls) = self.port.as_ref().and_then(|port| port.tls.clone()) else {
            if protocol == DetectedProtocol::Tls {
                self.log_closed(peer, "uses TLS on a plaintext port (http://)");
                return;
            }
            return self.serve(protocol, PrefixedStream::new(bytes, stream), peer, None).await;
        };
        if protocol != DetectedProtocol::Tls {
            self.log_closed(peer, "uses plaintext on a TLS port (https://)");
            if protocol == DetectedProtocol::Http1 {
                self.reject_plaintext(stream).await;
            }
            return;
        }
        let Some(mut stream) = self.tls_handshake(&tls, PrefixedStream::new(bytes, stream), peer).await
        else {
            return;
        };
        let names = quorate_tls::common_names_of(&stream);
        let names = (!names.is_empty()).then(|| ClientCertNames(names.into()));
        let Some((protocol, bytes)) = self.detect_protocol(&mut stream, peer).await else { return };
        self.serve(protocol, PrefixedStream::new(bytes, stream), peer, names).await;
    }

    /// Serves a connection on a port with a non-HTTP protocol.
    async fn serve_raw<S>(self, stream: S, peer: RemoteAddress, slot: &ProtocolSlot)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(protocol) = slot.get() else { return };
        let stopping = ShutdownSignal::new(self.stopping.clone());
        let client = self.client(peer, None);
        let serving = match self.port.as_ref().and_then(|port| port.tls.clone()) {
            None => {
                protocol.serve(Box::new(stream), ConnectionOrigin { remote: peer, has_tls: false }, stopping)
            }
            Some(tls) => {
                let Some(stream) = self.tls_handshake(&tls, stream, peer).await else { return };
                protocol.serve(Box::new(stream), ConnectionOrigin { remote: peer, has_tls: true }, stopping)
            }
        };
        tokio::select! {
            () = client.scope(serving) => {}
            () = client.close.notified() => self.log_closed(peer, STALLED),
        }
    }

    /// Performs the TLS handshake. Returns `None` if the client was rejected or the server is shutting down.
    async fn tls_handshake<S>(
        &self,
        tls: &TlsAcceptor,
        stream: S,
        peer: RemoteAddress,
    ) -> Option<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut stopping = self.stopping.clone();
        let result = tokio::select! {
            result = tls.accept(stream, self.config.handshake_timeout) => result,
            _ = stopping.wait_for(|stopping| *stopping) => return None,
        };
        if let Err(error) = &result
            && let Some(suppressed) = self.config.log_limiter.permit(&error.to_string())
        {
            tracing::warn!(%peer, %error, suppressed, "rejected a client connection");
        }
        result.ok()
    }

    /// Logs, with rate limiting, that a connection was closed because of the client's behavior.
    fn log_closed(&self, peer: RemoteAddress, reason: &'static str) {
        if let Some(suppressed) = self.config.log_limiter.permit(reason) {
            tracing::info!(%peer, suppressed, "closed a connection that {reason}");
        }
    }

    /// Serves an in-process connection, which has neither TLS nor a socket.
    pub(super) async fn run_local(self, mut stream: DuplexStream) {
        let Some((protocol, bytes)) = self.detect_protocol(&mut stream, RemoteAddress::InProcess).await
        else {
            return;
        };
        self.serve(protocol, PrefixedStream::new(bytes, stream), RemoteAddress::InProcess, None).await;
    }

    /// Returns the stream's protocol and the bytes read to identify it. Returns `None` on timeout, error or
    /// shutdown.
    async fn detect_protocol<S: AsyncRead + Unpin>(
        &self,
        stream: &mut S,
        peer: RemoteAddress,
    ) -> Option<(DetectedProtocol, Vec<u8>)> {
        let mut stopping = self.stopping.clone();
        let result = tokio::select! {
            result = tokio::time::timeout(self.config.handshake_timeout, detect::read_protocol(stream)) => result,
            _ = stopping.wait_for(|stopping| *stopping) => return None,
        };
        match result {
            Ok(Ok(detected)) => Some(detected),
            Ok(Err(error)) => {
                tracing::debug!(%peer, %error, "a connection closed before its protocol was identified");
                None
            }
            Err(_) => {
                self.log_closed(peer, "did not identify its protocol in time");
                None
            }
        }
    }

    /// Serves a stream whose protocol is known. `names` are the common names in the client's certificate.
    pub(super) async fn serve<S>(
        self,
        protocol: DetectedProtocol,
        stream: S,
        peer: RemoteAddress,
        names: Option<ClientCertNames>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let service = self.service(peer, names);
        let client = Arc::clone(&service.client);
        let result = match protocol {
            DetectedProtocol::Http2 => tokio::select! {
                result = http2::serve(stream, service, self.stopping.clone()) => {
                    result.map_err(BoxError::from)
                }
                () = client.close.notified() => return self.log_closed(peer, STALLED),
            },
            DetectedProtocol::Http1 => tokio::select! {
                result = self.serve_http1(stream, service) => result,
                () = client.close.notified() => return self.log_closed(peer, STALLED),
            },
            DetectedProtocol::Tls | DetectedProtocol::Unknown => {
                self.log_closed(peer, "uses neither HTTP/1 nor HTTP/2");
                Ok(())
            }
        };
        if let Err(error) = result {
            tracing::debug!(%peer, %error, "a connection closed with an error");
        }
    }

    /// Sends a plaintext HTTP/1 client an error that says to use TLS.
    async fn reject_plaintext(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        const RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
                              Connection: close\r\nContent-Length: 32\r\n\r\n\
                              this port has TLS: use https://\n";
        let respond = async {
            stream.write_all(RESPONSE.as_bytes()).await?;
            stream.shutdown().await?;
            // Drain a limited amount of input. Closing a socket with unread data resets the connection, and
            // the client could lose the response.
            let mut buffer = [0; 1024];
            for _ in 0..PLAIN_TEXT_READS_MAX {
                if stream.read(&mut buffer).await? == 0 {
                    break;
                }
            }
            Ok::<(), std::io::Error>(())
        };
        let _ = tokio::time::timeout(PLAIN_TEXT_TIMEOUT, respond).await;
    }

    fn client(&self, address: RemoteAddress, certificate: Option<ClientCertNames>) -> Arc<ClientConnection> {
        let client = ClientConnection::new(address, self.config.proposals.clone());
        client.origin.get_or_init(|| RequestOrigin { address, certificate, sink: self.config.audit.clone() });
        client
    }

    fn service(&self, peer: RemoteAddress, names: Option<ClientCertNames>) -> RequestRouter {
        let (apis, config) = (Arc::clone(&self.apis), Arc::clone(&self.config));
        let client = self.client(peer, names.clone());
        let unsent = UnsentAccount::new(Arc::clone(&client), config.unsent.clone());
        RequestRouter { apis, config, port: self.port.clone(), names, client, unsent }
    }

    async fn serve_http1<S>(&self, stream: S, service: RequestRouter) -> Result<(), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        /// The minimum buffer size that hyper accepts.
        const BUFFER_BYTES_MIN: usize = 8192;
        let config = &self.config;
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(config.handshake_timeout)
            // Use title case as Go servers do, because users' scripts search for headers in that form.
            .title_case_headers(true)
            .max_buf_size(config.header_bytes_max.max(BUFFER_BYTES_MIN));
        let service = service_fn(move |request: Request<Incoming>| {
            let response_future = service.call(request.map(RequestBody::Http1));
            async move { Ok::<_, Infallible>(response_future.await) }
        });
        let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        let mut stopping = self.stopping.clone();
        tokio::pin!(connection);
        tokio::select! {
            result = connection.as_mut() => return result.map_err(BoxError::from),
            _ = stopping.wait_for(|stopping| *stopping) => connection.as_mut().graceful_shutdown(),
        }
        connection.await.map_err(BoxError::from)
    }
}

/// Routes the requests of one connection to the APIs.
pub(super) struct RequestRouter {
    pub apis: Arc<ThreadApis>,
    pub config: Arc<ListenConfig>,
    pub port: Option<Arc<ListenPort>>,
    pub names: Option<ClientCertNames>,
    pub client: Arc<ClientConnection>,
    pub unsent: Arc<UnsentAccount>,
}

impl RequestRouter {
    pub(super) fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        if request.method() == Method::CONNECT {
            // `CONNECT` names a host instead of a path, so no API handles it.
            return ready(reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "this server is not a proxy\n"));
        }
        let Some(handler) = self.apis.handler_for(request.uri().path()) else { return ready(not_found()) };
        let (port, is_grpc) = (self.port.as_deref(), web::is_grpc(request.headers()));
        let filter = port.and_then(|port| port.request_filter).filter(|_| !handler.ignores_request_filter());
        if filter.is_some_and(|filter| is_grpc != (filter == RequestFilter::Grpc))
            || port.is_some_and(|port| port.hides(request.uri().path()))
        {
            return ready(not_found());
        }
        // A web page can label its request as gRPC, but no browser uses HTTP/2 without TLS, and with TLS this
        // content type needs a CORS preflight request, which is checked.
        if is_grpc && !matches!(request.body(), RequestBody::Http1(_)) {
            return self.dispatch(&*handler, request);
        }
        let rules = port.and_then(|port| port.web.as_ref());
        let has_tls = port.is_some_and(|port| port.tls.is_some());
        let origin = rules.and_then(|rules| rules.origin(request.headers()));
        let response = rules
            .and_then(|rules| rules.intercept(&request, has_tls, &self.config.log_limiter))
            .or_else(|| browsers::reject_web_page(&request, &*handler, port, &self.config.trusted_hosts));
        let response_future = match response {
            Some(response) => ready(response),
            None => self.dispatch(&*handler, request),
        };
        let Some(origin) = origin else { return response_future };
        Box::pin(async {
            let mut response = response_future.await;
            web::add_cors_headers(origin, response.headers_mut());
            response
        })
    }

    fn dispatch(&self, handler: &dyn ApiHandler, mut request: Request<RequestBody>) -> ResponseFuture {
        if let Some(names) = &self.names {
            request.extensions_mut().insert(names.clone());
        }
        let response_future = match &self.config.traces {
            None => handler.call(request),
            Some(traces) => super::traced::call_traced(traces, handler, request),
        };
        let unsent = Arc::clone(&self.unsent);
        Box::pin(self.client.scope(async move {
            let mut response = response_future.await;
            unsent.count(response.body_mut());
            response
        }))
    }
}

fn ready(response: Response<Body>) -> ResponseFuture {
    Box::pin(std::future::ready(response))
}
