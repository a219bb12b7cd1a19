//! A low-overhead gRPC client that sends and receives raw bytes on HTTP/2 streams.
//!
//! Invariants:
//!
//! - A response counts only if its status is 0 and it contains exactly one complete message.
//! - Every received byte is released to flow control, so a long run never stalls on its own window.

use std::future::poll_fn;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use http::header::{CONTENT_TYPE, HeaderValue, TE};
use http::{HeaderMap, Method, Request, Uri};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The flow control window of the connection and of each stream. It is large enough that no response in a
/// workload waits for a window update.
const WINDOW_BYTES: u32 = 4 << 20;
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The size of a gRPC message prefix: a one-byte compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;

/// The error of a failed call.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("cannot connect to {endpoint}: {source}")]
    Connect { endpoint: String, source: std::io::Error },
    #[error("connection to {endpoint}: {source}")]
    Http2 { endpoint: String, source: h2::Error },
    #[error("{endpoint} responded with HTTP status {status}")]
    HttpStatus { endpoint: String, status: u16 },
    #[error("{endpoint} responded with gRPC status {code}: {message}")]
    Status { endpoint: String, code: u32, message: String },
    #[error("{endpoint} sent a malformed gRPC response: {reason}")]
    Malformed { endpoint: String, reason: &'static str },
}

/// The RPC methods that the workloads call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rpc {
    Put,
    Range,
    Txn,
    Status,
    Watch,
    LeaseGrant,
    LeaseKeepAlive,
    Append,
    Read,
    Compact,
    Snapshot,
    MemberAdd,
}

impl Rpc {
    const COUNT: usize = 12;
    const ALL: [Self; Self::COUNT] = [
        Self::Put,
        Self::Range,
        Self::Txn,
        Self::Status,
        Self::Watch,
        Self::LeaseGrant,
        Self::LeaseKeepAlive,
        Self::Append,
        Self::Read,
        Self::Compact,
        Self::Snapshot,
        Self::MemberAdd,
    ];

    fn path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Txn => "/etcdserverpb.KV/Txn",
            Self::Status => "/etcdserverpb.Maintenance/Status",
            Self::Compact => "/etcdserverpb.KV/Compact",
            Self::Snapshot => "/etcdserverpb.Maintenance/Snapshot",
            Self::MemberAdd => "/etcdserverpb.Cluster/MemberAdd",
            Self::Watch => "/etcdserverpb.Watch/Watch",
            Self::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            Self::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            Self::Append => "/event_store.client.streams.Streams/Append",
            Self::Read => "/event_store.client.streams.Streams/Read",
        }
    }
}

/// One HTTP/2 connection. Clones share it. It is bound to the runtime thread that opened it.
#[derive(Clone, Debug)]
pub struct GrpcConnection {
    sender: SendRequest<Bytes>,
    endpoint: String,
    uris: [Uri; Rpc::COUNT],
}

impl GrpcConnection {
    /// Connects to `endpoint` (`host:port`). Must be called within a [`tokio::task::LocalSet`].
    pub async fn open(endpoint: &str) -> Result<Self, CallError> {
        let connect = |source| CallError::Connect { endpoint: endpoint.to_owned(), source };
        let stream = TcpStream::connect(endpoint).await.map_err(connect)?;
        stream.set_nodelay(true).map_err(connect)?;
        Self::handshake(stream, endpoint).await
    }

    /// Performs the HTTP/2 handshake over `io`.
    pub async fn handshake<T>(io: T, endpoint: &str) -> Result<Self, CallError>
    where
        T: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let http2 = |source| CallError::Http2 { endpoint: endpoint.to_owned(), source };
        let (sender, driver) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .enable_push(false)
            .handshake::<T, Bytes>(io)
            .await
            .map_err(http2)?;
        // Connection errors surface in the calls that use the connection.
        tokio::task::spawn_local(async move { driver.await.ok() });
        let uri = |method: Rpc| {
            Uri::builder()
                .scheme("http")
                .authority(endpoint)
                .path_and_query(method.path())
                .build()
                .map_err(|_| CallError::Malformed { endpoint: endpoint.to_owned(), reason: "not host:port" })
        };
        let mut uris: [Uri; Rpc::COUNT] = Default::default();
        for method in Rpc::ALL {
            uris[method as usize] = uri(method)?;
        }
        Ok(Self { sender, endpoint: endpoint.to_owned(), uris })
    }

    /// Makes a unary call. `request` comes from [`encode_frame`]; the result is the response message without
    /// its prefix.
    pub async fn unary(&mut self, method: Rpc, request: Bytes) -> Result<Bytes, CallError> {
        let (response, mut stream) = self.start(method).await?;
        stream.send_data(request, true).map_err(|source| self.http2_error(source))?;
        let (headers, mut body) = self.response_head(response).await?;
        if headers.contains_key("grpc-status") {
            // An error response without a body has its status in the headers.
            self.check_status(&headers)?;
        }
        let mut message = Bytes::new();
        let mut joined = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk.map_err(|source| self.http2_error(source))?;
            // A failure here means that the stream has ended, which the next poll reports.
            body.flow_control().release_capacity(chunk.len()).ok();
            if message.is_empty() && joined.is_empty() {
                message = chunk;
                continue;
            }
            if joined.is_empty() {
                joined.put(std::mem::take(&mut message));
            }
            if joined.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(self.malformed_error("larger than 64 MiB"));
            }
            joined.put(chunk);
        }
        let trailers = body.trailers().await.map_err(|source| self.http2_error(source))?;
        self.check_status(&trailers.ok_or_else(|| self.malformed_error("no trailers"))?)?;
        if !joined.is_empty() {
            message = joined.freeze();
        }
        let length =
            message_length(&message).ok_or_else(|| self.malformed_error("incomplete message prefix"))?;
        message.advance(PREFIX_BYTES);
        if message.len() != length {
            return Err(self.malformed_error("not exactly one message"));
        }
        Ok(message)
    }

    /// Opens a bidirectional stream with its first request, and waits for the response headers.
    pub async fn stream(&mut self, method: Rpc, request: Bytes) -> Result<GrpcStream, CallError> {
        self.begin_stream(method, request, false).await
    }

    /// Like `stream`, but closes the request side after the first request.
    pub async fn server_stream(&mut self, method: Rpc, request: Bytes) -> Result<GrpcStream, CallError> {
        self.begin_stream(method, request, true).await
    }

    async fn begin_stream(
        &mut self,
        method: Rpc,
        request: Bytes,
        is_last: bool,
    ) -> Result<GrpcStream, CallError> {
        let (response, mut requests) = self.start(method).await?;
        requests.send_data(request, is_last).map_err(|source| self.http2_error(source))?;
        let (headers, responses) = self.response_head(response).await?;
        if headers.contains_key("grpc-status") {
            self.check_status(&headers)?;
        }
        Ok(GrpcStream { connection: self.clone(), requests, responses, received: BytesMut::new() })
    }

    async fn start(&mut self, method: Rpc) -> Result<(ResponseFuture, h2::SendStream<Bytes>), CallError> {
        let ready = poll_fn(|context| self.sender.poll_ready(context)).await;
        ready.map_err(|source| self.http2_error(source))?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.uris[method as usize].clone();
        let headers = request.headers_mut();
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        self.sender.send_request(request, false).map_err(|source| self.http2_error(source))
    }

    async fn response_head(&self, response: ResponseFuture) -> Result<(HeaderMap, RecvStream), CallError> {
        let (head, body) = response.await.map_err(|source| self.http2_error(source))?.into_parts();
        if head.status != http::StatusCode::OK {
            return Err(CallError::HttpStatus {
                endpoint: self.endpoint.clone(),
                status: head.status.as_u16(),
            });
        }
        Ok((head.headers, body))
    }

    fn check_status(&self, headers: &HeaderMap) -> Result<(), CallError> {
        let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let code = text("grpc-status").and_then(|code| code.parse().ok());
        match code.ok_or_else(|| self.malformed_error("no grpc-status"))? {
            0 => Ok(()),
            code => Err(CallError::Status {
                endpoint: self.endpoint.clone(),
                code,
                message: text("grpc-message").unwrap_or_default().to_owned(),
            }),
        }
    }

    fn http2_error(&self, source: h2::Error) -> CallError {
        CallError::Http2 { endpoint: self.endpoint.clone(), source }
    }

    fn malformed_error(&self, reason: &'static str) -> CallError {
        CallError::Malformed { endpoint: self.endpoint.clone(), reason }
    }
}

/// An open streaming call.
pub struct GrpcStream {
    connection: GrpcConnection,
    requests: h2::SendStream<Bytes>,
    responses: RecvStream,
    received: BytesMut,
}

impl GrpcStream {
    /// Sends another request.
    pub fn send(&mut self, request: Bytes) -> Result<(), CallError> {
        self.requests.send_data(request, false).map_err(|source| self.connection.http2_error(source))
    }

    /// Returns the next response. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<Bytes, CallError> {
        loop {
            if let Some(length) = message_length(&self.received)
                && self.received.len() >= PREFIX_BYTES + length
            {
                self.received.advance(PREFIX_BYTES);
                return Ok(self.received.split_to(length).freeze());
            }
            match self.responses.data().await {
                Some(chunk) => {
                    let chunk = chunk.map_err(|source| self.connection.http2_error(source))?;
                    // A failure here means that the stream has ended, which the next poll reports.
                    self.responses.flow_control().release_capacity(chunk.len()).ok();
                    self.received.extend_from_slice(&chunk);
                }
                None => {
                    let trailers = self.responses.trailers().await;
                    let trailers = trailers.map_err(|source| self.connection.http2_error(source))?;
                    self.connection.check_status(&trailers.unwrap_or_default())?;
                    return Err(self.connection.malformed_error("the stream ended"));
                }
            }
        }
    }
}

/// Encodes a message with its gRPC prefix.
pub fn encode_frame(message: &impl prost::Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("a request is far below 4 GiB"));
    message.encode(&mut frame).expect("the frame has capacity for the message");
    frame.freeze()
}

/// Returns the message length from a gRPC prefix, or `None` if the prefix is incomplete.
fn message_length(bytes: &[u8]) -> Option<usize> {
    let prefix = bytes.first_chunk::<PREFIX_BYTES>()?;
    usize::try_from(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]])).ok()
}
