//! One connection, from its first bytes to its end.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_member::RemoteAddress;
use quorate_tls::{Acceptor, TlsStream};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;

use super::faces::FacesHere;
use super::first_bytes::{self, Rewound, Speaks};
use super::protocol::Spoken;
use super::request_body::RequestBody;
use super::{
    Answering, Body, ClientNames, ListenConfig, ListenPort, Only, Stopping, TEXT, ThreadFace, http2,
    not_found, reply, web,
};

/// What a client without TLS on a port with it may still send while it is told so: pieces, and time.
const PLAIN_TEXT_READS_MAX: usize = 64;
const PLAIN_TEXT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ended, for the log.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Served {
    pub config: Arc<ListenConfig>,
    pub faces: Arc<FacesHere>,
    pub stopping: watch::Receiver<bool>,
    /// `None`: it came another way than through a port.
    pub port: Option<Arc<ListenPort>>,
}

impl Served {
    /// Serves a connection until either side ends it, or a stop.
    pub(super) async fn run<S>(self, mut stream: S, peer: RemoteAddress)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if let Some(spoken) = self.port.as_ref().and_then(|port| port.spoken.clone()) {
            return self.converse(stream, peer, &spoken).await;
        }
        let Some((speaks, bytes)) = self.first(&mut stream, peer).await else { return };
        let Some(tls) = self.port.as_ref().and_then(|port| port.tls.clone()) else {
            if speaks == Speaks::Tls {
                self.closed(peer, "speaks TLS; this port is plain text (http://)");
                return;
            }
            return self.serve(speaks, Rewound::new(bytes, stream), peer, None).await;
        };
        if speaks != Speaks::Tls {
            self.closed(peer, "speaks plain text; this port has TLS (https://)");
            if speaks == Speaks::Http1 {
                self.answer_plain_text(stream).await;
            }
            return;
        }
        let Some(mut stream) = self.shake(&tls, Rewound::new(bytes, stream), peer).await else { return };
        let names = quorate_tls::common_names_of(&stream);
        let names = (!names.is_empty()).then(|| ClientNames(names.into()));
        let Some((speaks, bytes)) = self.first(&mut stream, peer).await else { return };
        self.serve(speaks, Rewound::new(bytes, stream), peer, names).await;
    }

    /// Serves a connection of a port that has a protocol of its own.
    async fn converse<S>(self, stream: S, peer: RemoteAddress, spoken: &Spoken)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(protocol) = spoken.get() else { return };
        let stopping = Stopping::new(self.stopping.clone());
        let Some(tls) = self.port.as_ref().and_then(|port| port.tls.clone()) else {
            return protocol.serve(Box::new(stream), stopping).await;
        };
        if let Some(stream) = self.shake(&tls, stream, peer).await {
            protocol.serve(Box::new(stream), stopping).await;
        }
    }

    /// The stream within TLS. `None`: its client was refused, or there is a stop.
    async fn shake<S>(&self, tls: &Acceptor, stream: S, peer: RemoteAddress) -> Option<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut stopping = self.stopping.clone();
        let shaken = tokio::select! {
            shaken = tls.accept(stream, self.config.handshake_timeout) => shaken,
            _ = stopping.wait_for(|stopping| *stopping) => return None,
        };
        if let Err(error) = &shaken
            && let Some(untold) = self.config.seldom.permit(&error.to_string())
        {
            tracing::warn!(%peer, %error, untold, "refused a client's connection");
        }
        shaken.ok()
    }

    /// Says that a connection was closed for what its client did; not each time, where many do it.
    fn closed(&self, peer: RemoteAddress, why: &'static str) {
        if let Some(untold) = self.config.seldom.permit(why) {
            tracing::info!(%peer, untold, "closed a connection that {why}");
        }
    }

    /// Serves a connection from within the process, which has neither TLS nor a socket.
    pub(super) async fn run_local(self, mut stream: DuplexStream) {
        let Some((speaks, bytes)) = self.first(&mut stream, RemoteAddress::InProcess).await else { return };
        self.serve(speaks, Rewound::new(bytes, stream), RemoteAddress::InProcess, None).await;
    }

    /// What the stream speaks, and the bytes that said so. `None`: it did not say in time, or there is a stop.
    async fn first<S: AsyncRead + Unpin>(&self, stream: &mut S, peer: RemoteAddress) -> Option<(Speaks, Vec<u8>)> {
        let mut stopping = self.stopping.clone();
        let first = tokio::select! {
            first = tokio::time::timeout(self.config.handshake_timeout, first_bytes::read(stream)) => first,
            _ = stopping.wait_for(|stopping| *stopping) => return None,
        };
        match first {
            Ok(Ok(first)) => Some(first),
            Ok(Err(error)) => {
                tracing::debug!(%peer, %error, "a connection ended before it said what it speaks");
                None
            }
            Err(_) => {
                self.closed(peer, "did not say in time what it speaks");
                None
            }
        }
    }

    /// Serves a stream of which it is known what it speaks. `names`: those in the client's certificate.
    pub(super) async fn serve<S>(self, speaks: Speaks, stream: S, peer: RemoteAddress, names: Option<ClientNames>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let ended = match speaks {
            Speaks::Http2 => {
                let service = self.service(names);
                http2::serve(stream, service, self.stopping).await.map_err(BoxError::from)
            }
            Speaks::Http1 => self.http1(stream, names).await,
            Speaks::Tls | Speaks::Unknown => {
                self.closed(peer, "speaks neither HTTP/1 nor HTTP/2");
                Ok(())
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%peer, %error, "a connection ended");
        }
    }

    /// Tells an HTTP/1 client without TLS what it should do.
    async fn answer_plain_text(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        const ANSWER: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
                              Connection: close\r\nContent-Length: 32\r\n\r\n\
                              this port has TLS: use https://\n";
        let answer = async {
            stream.write_all(ANSWER.as_bytes()).await?;
            stream.shutdown().await?;
            // What the client still sends is taken, within bounds: closing on unread bytes would reset the connection
            // and could cost the client the answer.
            let mut sent = [0; 1024];
            for _ in 0..PLAIN_TEXT_READS_MAX {
                if stream.read(&mut sent).await? == 0 {
                    break;
                }
            }
            Ok::<(), std::io::Error>(())
        };
        let _ = tokio::time::timeout(PLAIN_TEXT_TIMEOUT, answer).await;
    }

    fn service(&self, names: Option<ClientNames>) -> Service {
        let (faces, config) = (Arc::clone(&self.faces), Arc::clone(&self.config));
        Service { faces, config, port: self.port.clone(), names }
    }

    async fn http1<S>(self, stream: S, names: Option<ClientNames>) -> Result<(), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        /// What hyper needs at least.
        const BUFFER_BYTES_MIN: usize = 8192;
        let config = &self.config;
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(config.handshake_timeout)
            // As servers in Go write them: people's scripts look for names in that form.
            .title_case_headers(true)
            .max_buf_size(config.header_bytes_max.max(BUFFER_BYTES_MIN));
        let service = self.service(names);
        let service = service_fn(move |request: Request<Incoming>| {
            let answering = service.call(request.map(RequestBody::Http1));
            async move { Ok::<_, Infallible>(answering.await) }
        });
        let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        let mut stopping = self.stopping;
        tokio::pin!(connection);
        tokio::select! {
            ended = connection.as_mut() => return ended.map_err(BoxError::from),
            _ = stopping.wait_for(|stopping| *stopping) => connection.as_mut().graceful_shutdown(),
        }
        connection.await.map_err(BoxError::from)
    }
}

/// What answers the requests of a connection.
pub(super) struct Service {
    pub faces: Arc<FacesHere>,
    pub config: Arc<ListenConfig>,
    pub port: Option<Arc<ListenPort>>,
    pub names: Option<ClientNames>,
}

impl Service {
    pub(super) fn call(&self, request: Request<RequestBody>) -> Answering {
        if request.method() == Method::CONNECT {
            // It names a host and no path: no face has an answer.
            return ready(reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "this is no proxy\n"));
        }
        let Some(face) = self.faces.taking(request.uri().path()) else { return ready(not_found()) };
        let Some(port) = &self.port else { return self.ask(&*face, request) };
        if port.only.is_none() && port.web.is_none() {
            return self.ask(&*face, request);
        }
        let is_grpc = web::is_grpc(request.headers());
        if port.only.is_some_and(|only| is_grpc != (only == Only::Grpc)) {
            return ready(not_found());
        }
        // A page can call its request gRPC, too; but without TLS no browser speaks HTTP/2.
        let is_web = !is_grpc || matches!(request.body(), RequestBody::Http1(_));
        let Some(rules) = port.web.as_ref().filter(|_| is_web) else { return self.ask(&*face, request) };
        let origin = rules.origin(request.headers());
        let answering = match rules.answer(&request, port.tls.is_some(), &self.config.seldom) {
            Some(response) => ready(response),
            None => self.ask(&*face, request),
        };
        let Some(origin) = origin else { return answering };
        Box::pin(async {
            let mut response = answering.await;
            web::tell(origin, response.headers_mut());
            response
        })
    }

    fn ask(&self, face: &dyn ThreadFace, mut request: Request<RequestBody>) -> Answering {
        if let Some(names) = &self.names {
            request.extensions_mut().insert(names.clone());
        }
        match &self.config.traces {
            None => face.call(request),
            Some(traces) => super::traced::call(traces, face, request),
        }
    }
}

fn ready(response: Response<Body>) -> Answering {
    Box::pin(std::future::ready(response))
}
