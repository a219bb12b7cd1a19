//! The JSON form of the gRPC interface, below `/v3/`: each request becomes a gRPC call within the process, and its answers
//! become JSON again.
//!
//! What JSON looks like follows etcd's gateway: fields by their names in `.proto` (camel case is taken, too), unknown ones
//! passed over, those with their default left out, 64-bit numbers as strings, bytes in base64. Calls that stream answer one
//! `{"result":...}` a line.

mod json;
mod socket;

use std::sync::{Arc, OnceLock};

use ::http::header::CONTENT_TYPE;
use ::http::{HeaderMap, HeaderName, HeaderValue, Method as Verb, Request, Response, StatusCode};
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate_net::grpc;
use quorate_net::listener::websocket::{self, Sockets};
use quorate_net::listener::{
    Body, ClientNames, FromConsole, JSON, Outgoing, RequestBody, Taken, outgoing, reply,
};
use serde_json::json;
use tokio::sync::mpsc;

use self::json::{Requests, Types};
use super::errors::{Code, Status};
use super::methods::{Kind, Method, at_gateway_path};
use super::{Thread, call};

/// Headers with this prefix are metadata of the call.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// Answers that wait for one client; the call is not listened to meanwhile.
const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// What an answer takes in memory at a time, as a multiple of its message: as it came, decoded, and as JSON.
const ANSWER_COPIES: usize = 4;

/// The messages' descriptions, read when the first request needs them.
#[derive(Default)]
pub struct Gateway {
    pool: OnceLock<DescriptorPool>,
    sockets: Sockets,
}

impl Gateway {
    /// What a request with this body at this path asks for, as a message; `None`: there is no such path.
    pub fn request(&self, path: &str, body: &[u8]) -> Option<Result<Bytes, Status>> {
        let types = self.types(at_gateway_path(path)?);
        Some(json::message(types.input, body).map(|message| message.encode_to_vec().into()))
    }

    /// A body that asks for what `message` does at this path.
    pub fn body(&self, path: &str, message: Bytes) -> Option<Result<Vec<u8>, Status>> {
        Some(json::text(self.types(at_gateway_path(path)?).input, message))
    }

    fn types(&self, method: Method) -> Types {
        let pool = self.pool.get_or_init(|| {
            DescriptorPool::decode(quorate_etcd3_wire::DESCRIPTORS)
                .expect("the build wrote these descriptors")
        });
        let entry = method.entry();
        let service = pool.get_service_by_name(entry.service).expect("each service is described");
        let mut methods = service.methods();
        let found = methods.find(|found| found.name() == entry.name).expect("each method is described");
        Types { input: found.input(), output: found.output() }
    }
}

/// Whether requests at this path are the gateway's.
pub(super) fn takes(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with("/v3beta/")
}

/// Answers a request below `/v3/`.
pub(super) async fn answer(thread: Arc<Thread>, request: Request<RequestBody>) -> Response<Body> {
    if websocket::is_asked_for(request.headers()) {
        return socket::accept(thread, request);
    }
    respond(thread, request, false).await.unwrap_or_else(|status| refusal(&status))
}

/// `goes_on`: the body stays open while the call is answered, whatever it is; its first message is taken as it comes.
async fn respond(
    thread: Arc<Thread>,
    request: Request<RequestBody>,
    goes_on: bool,
) -> Result<Response<Body>, Status> {
    let Some(method) = at_gateway_path(request.uri().path()) else {
        return Err(Status::new(Code::NotFound, "Not Found"));
    };
    if request.method() != Verb::POST {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let types = thread.shared.gateway.types(method);
    let kind = method.entry().kind;
    let mut head = call_head(method, request.headers());
    // Elsewhere a certificate names no user: a browser shows it for the pages of any site.
    if let (Some(FromConsole), Some(names)) =
        (request.extensions().get(), request.extensions().get::<ClientNames>())
    {
        head.extensions_mut().insert(names.clone());
    }
    let bytes_max = json::bytes_max(thread.shared.config.message_bytes_max());
    let share = thread.shared.config.bodies.share();
    let mut requests =
        Requests::new(request.into_body(), types.input, goes_on || kind == Kind::Bidi, bytes_max, share);

    let first = tokio::time::timeout(thread.shared.config.request_timeout, requests.next()).await;
    let first = first
        .map_err(|_| Status::new(Code::DeadlineExceeded, "the request did not come whole in time"))??;
    // One, so that a call that takes no more is not sent more.
    let (sender, receiver) = mpsc::channel(1);
    let sent = sender.try_send(first.unwrap_or_else(|| grpc::framed(&())));
    debug_assert!(sent.is_ok(), "the channel is empty and open");
    let sender = (kind == Kind::Bidi).then_some(sender);
    let mut further = Further { requests, sender, waiting: None };
    let response = call::answer(Arc::clone(&thread), head.map(|()| RequestBody::Handed(receiver))).await;
    let mut answers = Answers::new(thread, response);

    // The first answer may be to a later request than the first.
    let first = tokio::select! {
        answer = answers.next() => answer?,
        status = further.pass_on() => return Err(status),
    };
    let Some(first) = first else {
        return Err(Status::new(Code::Internal, "the call ended without an answer"));
    };
    if kind == Kind::Unary {
        let text = json::text(types.output, first.message)?;
        // Whatever goes wrong behind its message is the call's outcome.
        return match answers.next().await? {
            None => Ok(reply(StatusCode::OK, JSON, text)),
            Some(_) => Err(Status::new(Code::Internal, "the call has more than one answer")),
        };
    }
    let (outgoing, body) = outgoing();
    tokio::spawn(async move {
        if let Err(status) = stream(&types.output, first, answers, further, &outgoing).await {
            let line = json!({ "error": error_of(&status, true) });
            outgoing.push(format!("{line}\n").into());
        }
        outgoing.close();
    });
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

/// A gRPC request without its messages: what HTTP headers say for it.
fn call_head(method: Method, headers: &HeaderMap) -> Request<()> {
    let mut head = Request::new(());
    *head.uri_mut() = ::http::Uri::from_static(method.entry().path);
    for (name, value) in headers {
        let metadata = name.as_str().strip_prefix(METADATA_PREFIX);
        let kept = ["grpc-timeout", "authorization"].into_iter().find(|kept| name.as_str() == *kept);
        let metadata = metadata.or(kept);
        if let Some(Ok(name)) = metadata.map(|name| HeaderName::from_bytes(name.as_bytes())) {
            head.headers_mut().append(name, value.clone());
        }
    }
    head
}

/// A message of an answer, and its share of the memory for answers.
struct Answer {
    message: Bytes,
    _taken: Taken,
}

/// What a call answers, message by message.
struct Answers {
    thread: Arc<Thread>,
    body: Body,
    /// What came of the next message, prefix included, and what was taken for it.
    buffer: BytesMut,
    taken: Option<Taken>,
    /// Once it is known, from headers or trailers.
    status: Option<Result<(), grpc::Status>>,
}

impl Answers {
    fn new(thread: Arc<Thread>, response: Response<Body>) -> Self {
        let status = grpc::status_of(response.headers());
        Self { thread, body: response.into_body(), buffer: BytesMut::new(), taken: None, status }
    }

    /// The next message; `None` at the end of a call that went well.
    async fn next(&mut self) -> Result<Option<Answer>, Status> {
        loop {
            if let Some(answer) = self.take()? {
                return Ok(Some(answer));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => self.status = frame.trailers_ref().and_then(grpc::status_of),
                },
                Some(Err(broken)) => return Err(Status::with(Code::Unavailable, broken.to_string())),
                None => {
                    let unknown =
                        || Err(grpc::Status::new(Code::Internal, "the call ended without a status"));
                    return Ok(self.status.take().unwrap_or_else(unknown).map(|()| None)?);
                }
            }
        }
    }

    fn take(&mut self) -> Result<Option<Answer>, Status> {
        let Some(prefix) = self.buffer.first_chunk::<{ grpc::PREFIX_BYTES }>() else { return Ok(None) };
        let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        let taken = match self.taken.take() {
            Some(taken) => taken,
            None => self.thread.shared.answer_bytes.take(len.saturating_mul(ANSWER_COPIES))?,
        };
        if self.buffer.len() < grpc::PREFIX_BYTES + len {
            self.taken = Some(taken);
            return Ok(None);
        }
        self.buffer.advance(grpc::PREFIX_BYTES);
        Ok(Some(Answer { message: self.buffer.split_to(len).freeze(), _taken: taken }))
    }
}

/// The requests of a call behind its first.
struct Further {
    requests: Requests,
    /// Where they go; `None`: there are no more, or the call takes none.
    sender: Option<mpsc::Sender<Bytes>>,
    /// One that the call has not taken yet.
    waiting: Option<Bytes>,
}

impl Further {
    /// Hands requests to the call as it takes them. Ends only where one can't be understood; may be cancelled at any time and
    /// begun again.
    async fn pass_on(&mut self) -> Status {
        while let Some(sender) = &self.sender {
            if self.waiting.is_none() {
                match self.requests.next().await {
                    Ok(Some(request)) => self.waiting = Some(request),
                    Ok(None) => break,
                    Err(status) => return status,
                }
            }
            // A call that takes no more ends; its status comes as an answer.
            let Ok(room) = sender.reserve().await else { break };
            if let Some(request) = self.waiting.take() {
                room.send(request);
            }
        }
        self.sender = None;
        std::future::pending().await
    }
}

/// Sends a call's answers as they come. Ends with the call, or when the client is gone.
async fn stream(
    output: &MessageDescriptor,
    first: Answer,
    mut answers: Answers,
    mut further: Further,
    outgoing: &Outgoing,
) -> Result<(), Status> {
    let push = |answer: Answer| {
        let text = json::text(output.clone(), answer.message)?;
        Ok::<_, Status>(outgoing.push([&b"{\"result\":"[..], &text, b"}\n"].concat().into()))
    };
    push(first)?;
    loop {
        tokio::select! {
            answer = answers.next() => {
                let Some(answer) = answer? else { return Ok(()) };
                push(answer)?;
                if !outgoing.below(QUEUED_BYTES_MAX).await {
                    return Ok(());
                }
            }
            status = further.pass_on() => return Err(status),
            () = outgoing.gone() => return Ok(()),
        }
    }
}

fn refusal(status: &Status) -> Response<Body> {
    reply(http_status(status.code), JSON, error_of(status, false).to_string())
}

/// A failure as clients of any etcd find it: newer ones tell `code` and `message`; older ones `error` as well, and in
/// streams codes of gRPC and HTTP.
fn error_of(status: &Status, in_stream: bool) -> serde_json::Value {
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

/// The mapping that grpc-gateway defines.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Canceled => StatusCode::from_u16(499).expect("a number of three digits"),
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
    fn every_method_is_described() {
        let gateway = Gateway::default();
        for entry in METHODS {
            let method = at_path(entry.path).expect("it is in the table");
            let _ = gateway.types(method);
        }
    }

    #[test]
    fn a_call_has_the_metadata_of_its_request_and_nothing_else_of_it() {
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
