//! The JSON gateway under `/v3/`. Each request becomes an in-process gRPC call, and its responses are
//! converted back to JSON.
//!
//! The JSON follows etcd's gateway:
//!
//! - Fields have their `.proto` names. Camel case is also accepted.
//! - Unknown fields are ignored, and fields with default values are omitted.
//! - 64-bit integers are strings, and bytes are base64.
//! - A streaming call returns one `{"result":...}` object per line.

mod json;
mod response_json;
mod socket;

use std::sync::{Arc, OnceLock};

use ::http::header::CONTENT_TYPE;
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderName, HeaderValue, Method as Verb, Request, Response, StatusCode};
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate_net::fairness;
use quorate_net::grpc;
use quorate_net::listener::websocket::{self, WebSocketAcceptor};
use quorate_net::listener::{
    Body, BodySender, ClientCertNames, FromConsole, JSON, MemoryReservation, RequestBody, body_channel, reply,
};
use serde_json::json;
use tokio::sync::mpsc;

use self::json::{JsonLimits, JsonRequestReader, MethodTypes};
use self::response_json::ResponseJson;
use super::access::CallContext;
use super::errors::{Code, Status};
use super::methods::{Method, RpcKind, at_gateway_path};
use super::{Etcd3Thread, call};

/// Headers with this prefix are passed to the call as metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// The maximum bytes of responses queued for one client. Beyond that, the call's responses are not read.
const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The memory reserved for a response before it is received, as a multiple of its message size. It exists in
/// encoded and JSON form at the same time.
const RESPONSE_COPIES: usize = 4;

/// The gateway's shared state. The message descriptors are loaded on first use.
#[derive(Default)]
pub struct Gateway {
    pool: OnceLock<DescriptorPool>,
    sockets: WebSocketAcceptor,
}

impl Gateway {
    /// Converts the JSON body of a request for `path` to its protobuf message. Returns `None` if the path is
    /// unknown.
    pub fn request_from_json(&self, path: &str, body: &[u8]) -> Option<Result<Bytes, Status>> {
        let types = self.method_types(at_gateway_path(path)?);
        Some(json::from_json(types.input, body).map(|message| message.encode_to_vec().into()))
    }

    /// Converts a protobuf request message for `path` to its JSON body. This is the inverse of
    /// [`Self::request_from_json`].
    pub fn request_to_json(&self, path: &str, message: Bytes) -> Option<Result<Vec<u8>, Status>> {
        Some(json::to_json(self.method_types(at_gateway_path(path)?).input, message))
    }

    fn method_types(&self, method: Method) -> MethodTypes {
        let pool = self.pool.get_or_init(|| {
            DescriptorPool::decode(quorate_etcd3_wire::DESCRIPTORS)
                .expect("the generated descriptors are valid")
        });
        let entry = method.entry();
        let service = pool.get_service_by_name(entry.service).expect("every service has a descriptor");
        let mut methods = service.methods();
        let descriptor = methods
            .find(|descriptor| descriptor.name() == entry.name)
            .expect("every method has a descriptor");
        MethodTypes { input: descriptor.input(), output: descriptor.output() }
    }
}

/// Returns whether `path` belongs to the gateway.
pub(super) fn is_gateway_path(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with("/v3beta/")
}

/// Handles a request under `/v3/`.
pub(super) async fn handle_request(
    thread: Arc<Etcd3Thread>,
    request: Request<RequestBody>,
) -> Response<Body> {
    if websocket::is_upgrade_request(request.headers()) {
        return socket::accept(thread, request);
    }
    respond(thread, request, false).await.unwrap_or_else(|status| error_response(&status))
}

/// Runs the call and builds its response. If `is_body_open` is set, the body stays open during any kind of
/// call, so its first message is used as soon as it arrives.
async fn respond(
    thread: Arc<Etcd3Thread>,
    request: Request<RequestBody>,
    is_body_open: bool,
) -> Result<Response<Body>, Status> {
    let Some(method) = at_gateway_path(request.uri().path()) else {
        return Err(Status::new(Code::NotFound, "Not Found"));
    };
    if request.method() != Verb::POST {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let types = thread.shared.gateway.method_types(method);
    let kind = method.entry().kind;
    let mut head = call_head(method, request.headers());
    // Only the console passes on certificate names. Elsewhere a certificate must not authenticate a user,
    // because a browser presents it for requests from any site.
    if let (Some(FromConsole), Some(names)) =
        (request.extensions().get(), request.extensions().get::<ClientCertNames>())
    {
        head.extensions_mut().insert(names.clone());
    }
    let (head, ()) = head.into_parts();
    let limits = match authorize(&thread, &head, method).await {
        Ok(limits) => limits,
        Err(status) => {
            if !is_body_open {
                request.into_body().discard().await;
            }
            return Err(status);
        }
    };
    let (is_streaming, reservation) =
        (is_body_open || kind == RpcKind::Bidi, thread.shared.config.bodies.reservation());
    let mut requests =
        JsonRequestReader::new(request.into_body(), types.input, is_streaming, limits, reservation);

    let first = tokio::time::timeout(thread.shared.config.request_timeout, requests.next()).await;
    let first = first.map_err(|_| Status::new(Code::DeadlineExceeded, "timed out reading the request"))??;
    // A capacity of one applies backpressure when the call stops reading.
    let (sender, receiver) = mpsc::channel(1);
    let sent = sender.try_send(first.unwrap_or_else(|| grpc::framed(&())));
    debug_assert!(sent.is_ok(), "the channel is empty and open");
    let sender = (kind == RpcKind::Bidi).then_some(sender);
    let mut forwarder = RequestForwarder { requests, sender, pending: None };
    let response =
        call::handle_call(Arc::clone(&thread), Request::from_parts(head, RequestBody::InProcess(receiver)))
            .await;
    let mut responses = ResponseReader::new(thread, response);

    // Keep forwarding requests, because the first response may belong to a later request.
    let first = tokio::select! {
        message = responses.next() => message?,
        status = forwarder.forward() => return Err(status),
    };
    let Some(first) = first else {
        return Err(Status::new(Code::Internal, "the call ended without a response"));
    };
    if kind == RpcKind::Unary {
        let mut json = ResponseJson::new(&responses.thread.shared.response_budget, first.reservation);
        json.push_message(types.output, first.message).await?;
        let text = json.finish()?;
        // An error after the message is still the call's result.
        return match responses.next().await? {
            None => Ok(reply(StatusCode::OK, JSON, text)),
            Some(_) => Err(Status::new(Code::Internal, "the unary call returned more than one response")),
        };
    }
    let (outgoing, body) = body_channel();
    fairness::spawn(async move {
        if let Err(status) = stream_responses(&types.output, first, responses, forwarder, &outgoing).await {
            let line = json!({ "error": error_json(&status, true) });
            outgoing.push(format!("{line}\n").into());
        }
        outgoing.close();
    });
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

/// Authorizes a call before its body is read, and returns the limits for the caller's messages.
async fn authorize(thread: &Etcd3Thread, head: &Parts, method: Method) -> Result<JsonLimits, Status> {
    let call = CallContext { thread, head };
    // Whether an authenticated user may call this method is left to the call.
    if !call.is_authenticated()
        && let Err(status) = call.authorize_method(method).await
    {
        thread.shared.metrics.start(method).end(status.code);
        return Err(status);
    }
    Ok(JsonLimits::new(call.message_bytes_max(method), thread.shared.config.txn_ops_max))
}

/// Builds the head of the gRPC request from the HTTP headers.
fn call_head(method: Method, headers: &HeaderMap) -> Request<()> {
    let mut head = Request::new(());
    *head.uri_mut() = ::http::Uri::from_static(method.entry().path);
    for (name, value) in headers {
        let metadata = name.as_str().strip_prefix(METADATA_PREFIX);
        let passed_through = ["grpc-timeout", "authorization"]
            .into_iter()
            .find(|passed_through| name.as_str() == *passed_through);
        let metadata = metadata.or(passed_through);
        if let Some(Ok(name)) = metadata.map(|name| HeaderName::from_bytes(name.as_bytes())) {
            head.headers_mut().append(name, value.clone());
        }
    }
    head
}

/// A response message with its reservation in the response memory budget.
struct ResponseMessage {
    message: Bytes,
    reservation: MemoryReservation,
}

/// Reads a call's response messages one by one.
struct ResponseReader {
    thread: Arc<Etcd3Thread>,
    body: Body,
    /// The bytes received so far of the next message, including its prefix.
    buffer: BytesMut,
    /// The memory reservation for the message in `buffer`.
    reservation: Option<MemoryReservation>,
    /// The call's status, once it has arrived in the headers or trailers.
    status: Option<Result<(), grpc::Status>>,
}

impl ResponseReader {
    fn new(thread: Arc<Etcd3Thread>, response: Response<Body>) -> Self {
        let status = grpc::status_of(response.headers());
        Self { thread, body: response.into_body(), buffer: BytesMut::new(), reservation: None, status }
    }

    /// Returns the next message, or `None` after the call has ended successfully.
    async fn next(&mut self) -> Result<Option<ResponseMessage>, Status> {
        loop {
            if let Some(message) = self.try_parse_message()? {
                return Ok(Some(message));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => self.status = frame.trailers_ref().and_then(grpc::status_of),
                },
                Some(Err(error)) => return Err(Status::with(Code::Unavailable, error.to_string())),
                None => {
                    let unknown =
                        || Err(grpc::Status::new(Code::Internal, "the call ended without a status"));
                    return Ok(self.status.take().unwrap_or_else(unknown).map(|()| None)?);
                }
            }
        }
    }

    fn try_parse_message(&mut self) -> Result<Option<ResponseMessage>, Status> {
        let Some(prefix) = self.buffer.first_chunk::<{ grpc::PREFIX_BYTES }>() else { return Ok(None) };
        let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        let reservation = match self.reservation.take() {
            Some(reservation) => reservation,
            None => self.thread.shared.response_budget.reserve(len.saturating_mul(RESPONSE_COPIES))?,
        };
        if self.buffer.len() < grpc::PREFIX_BYTES + len {
            self.reservation = Some(reservation);
            return Ok(None);
        }
        self.buffer.advance(grpc::PREFIX_BYTES);
        let message = self.buffer.split_to(len).freeze();
        json::detach_rest(&mut self.buffer, len);
        Ok(Some(ResponseMessage { message, reservation }))
    }
}

/// Forwards the requests of a call after the first.
struct RequestForwarder {
    requests: JsonRequestReader,
    /// The channel to the call. `None` if there are no more requests or the call accepts none.
    sender: Option<mpsc::Sender<Bytes>>,
    /// A request that the call has not accepted yet.
    pending: Option<Bytes>,
}

impl RequestForwarder {
    /// Forwards requests as the call accepts them. Returns only if a request is malformed. It is
    /// cancellation-safe.
    async fn forward(&mut self) -> Status {
        while let Some(sender) = &self.sender {
            if self.pending.is_none() {
                match self.requests.next().await {
                    Ok(Some(request)) => self.pending = Some(request),
                    Ok(None) => break,
                    Err(status) => return status,
                }
            }
            // The call has stopped reading and is ending. Its status arrives through the responses.
            let Ok(permit) = sender.reserve().await else { break };
            if let Some(request) = self.pending.take() {
                permit.send(request);
            }
        }
        self.sender = None;
        std::future::pending().await
    }
}

/// Streams a call's responses until the call ends or the client disconnects.
async fn stream_responses(
    output: &MessageDescriptor,
    first: ResponseMessage,
    mut responses: ResponseReader,
    mut forwarder: RequestForwarder,
    outgoing: &BodySender,
) -> Result<(), Status> {
    let mut response = first;
    loop {
        let mut json = ResponseJson::new(&responses.thread.shared.response_budget, response.reservation);
        json.push_str("{\"result\":");
        json.push_message(output.clone(), response.message).await?;
        json.push_str("}\n");
        outgoing.push(json.finish()?);
        if !outgoing.wait_until_below(QUEUED_BYTES_MAX).await {
            return Ok(());
        }
        response = tokio::select! {
            message = responses.next() => match message? {
                Some(message) => message,
                None => return Ok(()),
            },
            status = forwarder.forward() => return Err(status),
            () = outgoing.disconnected() => return Ok(()),
        };
    }
}

fn error_response(status: &Status) -> Response<Body> {
    reply(http_status(status.code), JSON, error_json(status, false).to_string())
}

/// Builds an error object that clients of all etcd versions understand. Newer versions use `code` and
/// `message`. Older ones also use `error` and, in streams, the gRPC and HTTP codes.
fn error_json(status: &Status, in_stream: bool) -> serde_json::Value {
    let (code, message) = (status.code as u16, &status.message);
    if !in_stream {
        return json!({ "error": message, "code": code, "message": message });
    }
    let http = http_status(status.code);
    json!({
        "code": code,
        "message": message,
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    })
}

/// Maps a gRPC code to an HTTP status as grpc-gateway does.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Canceled => StatusCode::from_u16(499).expect("499 is a valid status code"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::{METHODS, at_path};
    use super::*;

    #[test]
    fn every_method_has_a_descriptor() {
        let gateway = Gateway::default();
        for entry in METHODS {
            let method = at_path(entry.path).expect("the method is in the table");
            let _ = gateway.method_types(method);
        }
    }

    #[test]
    fn only_metadata_headers_are_passed_to_the_call() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-metadata-hasleader", HeaderValue::from_static("true"));
        headers.insert("grpc-timeout", HeaderValue::from_static("5S"));
        headers.insert("host", HeaderValue::from_static("here"));
        let head = call_head(Method::Range, &headers);
        assert_eq!(head.uri().path(), "/etcdserverpb.KV/Range");
        assert_eq!(head.headers().len(), 2);
        assert_eq!(
            (&head.headers()["hasleader"], &head.headers()["grpc-timeout"]),
            (&HeaderValue::from_static("true"), &HeaderValue::from_static("5S"))
        );
    }
}
