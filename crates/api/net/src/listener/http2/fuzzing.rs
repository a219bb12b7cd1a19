//! Fuzzing entry points that run a connection without a socket on arbitrary bytes.

use std::sync::Arc;

use http::Request;
use quorate_member::RemoteAddress;

use super::frames::{self, DATA, END_HEADERS, END_STREAM, ErrorCode, HEADERS};
use super::session::Http2Session;
use crate::fairness::ClientConnection;
use crate::listener::api_set::ThreadApis;
use crate::listener::connection::RequestRouter;
use crate::listener::unsent::UnsentAccount;
use crate::listener::{
    Api, ApiHandler, ApiSet, BodyBudget, ListenConfig, RequestBody, ResponseFuture, ShutdownSignal,
    read_full_body,
};

const BODIES_BYTES_MAX: usize = 1 << 20;
const ROUNDS_MAX: usize = 10_000;

/// A handler that responds to each request with its own body, as a gRPC response.
struct Echo;

impl ApiHandler for Echo {
    fn handles_path(&self, _path: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        Box::pin(async {
            let reservation = BodyBudget::new(BODIES_BYTES_MAX).reservation();
            let body =
                read_full_body(request.into_body(), BODIES_BYTES_MAX, &reservation).await.unwrap_or_default();
            crate::grpc::unary_response(body)
        })
    }
}

/// An API that uses the same handler on every thread.
struct SharedHandler(Arc<dyn ApiHandler>);

impl Api for SharedHandler {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::clone(&self.0)
    }
}

pub(super) fn service(handler: Arc<dyn ApiHandler>, config: ListenConfig) -> RequestRouter {
    let stopping = ShutdownSignal::new(tokio::sync::watch::Sender::new(false).subscribe());
    let apis = Arc::new(ThreadApis::new(ApiSet::of(SharedHandler(handler)), stopping));
    let client = ClientConnection::new(RemoteAddress::InProcess, config.proposals.clone());
    let unsent = UnsentAccount::new(Arc::clone(&client), config.unsent.clone());
    RequestRouter { apis, config: Arc::new(config), port: None, names: None, client, unsent }
}

/// Feeds `bytes` to a connection in chunks of `chunk_bytes`. Returns the output, and whether all input was
/// valid.
fn run_connection(bytes: &[u8], chunk_bytes: usize) -> (Vec<u8>, bool) {
    let budget = BodyBudget::new(BODIES_BYTES_MAX);
    let config = ListenConfig { bodies: budget.clone(), ..ListenConfig::with_ports(Vec::new()) };
    let config = ListenConfig { streams_max: 100, header_bytes_max: 16 << 10, ..config };
    let mut session = Http2Session::new(service(Arc::new(Echo), config));
    let (mut input, mut result) = (Vec::new(), Ok(0));
    for chunk in bytes.chunks(chunk_bytes.max(1)) {
        input.extend_from_slice(chunk);
        result = session.receive(&input);
        match result {
            Ok(consumed) => drop(input.drain(..consumed)),
            Err((reason, message)) => {
                session.fail(reason, message);
                break;
            }
        }
    }
    let mut out = Vec::new();
    if result.is_ok() {
        session.run();
    }
    for round in 0.. {
        out.append(&mut session.out);
        if result.is_err() || !session.has_more() {
            break;
        }
        assert!(round < ROUNDS_MAX, "the connection never stops producing output");
        session.run();
    }
    drop(session);
    assert_eq!(budget.bytes_left(), BODIES_BYTES_MAX, "a dropped connection still holds budgeted memory");
    (out, result.is_ok() && input.is_empty())
}

/// Serves a connection that receives `bytes` after the preface, and returns `true` if they are valid. Asserts
/// that the output does not depend on how the input is chunked.
#[must_use]
pub fn connection(bytes: &[u8]) -> bool {
    let (unchunked, is_valid) = run_connection(bytes, usize::MAX);
    let (chunked, _) = run_connection(bytes, 1 + bytes.len() / 7);
    assert_eq!(unchunked, chunked, "the output depends on how the input was chunked");
    is_valid
}

/// Appends a client's initial SETTINGS frame.
pub(super) fn put_client_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    frames::put_settings(out, settings);
}

/// Appends the HEADERS frame of a POST request, with a literal authority.
pub(super) fn put_request(out: &mut Vec<u8>, stream: u32, authority: &str, ends_stream: bool) {
    const PATH: &[u8] = b"/etcdserverpb.KV/Put";
    // POST and http come from the static table, as do the names of the path and the authority.
    let mut block = vec![0x83, 0x86, 0x44, PATH.len() as u8];
    block.extend_from_slice(PATH);
    block.extend_from_slice(&[0x41, authority.len() as u8]);
    block.extend_from_slice(authority.as_bytes());
    let flags = END_HEADERS | if ends_stream { END_STREAM } else { 0 };
    frames::put_frame_header(out, block.len(), HEADERS, flags, stream);
    out.extend_from_slice(&block);
}

pub(super) fn put_data(out: &mut Vec<u8>, stream: u32, data: &[u8], ends_stream: bool) {
    frames::put_frame_header(out, data.len(), DATA, if ends_stream { END_STREAM } else { 0 }, stream);
    out.extend_from_slice(data);
}

/// Returns named examples of client input for the seed corpus.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut calls = Vec::new();
    put_client_settings(
        &mut calls,
        &[(frames::SETTING_WINDOW_BYTES, 1 << 20), (frames::SETTING_TABLE_BYTES, 0)],
    );
    frames::put_window_update(&mut calls, 0, 1 << 20);
    for stream in [1, 3, 5] {
        put_request(&mut calls, stream, "http://127.0.0.1:2379", false);
        put_data(&mut calls, stream, b"\0\0\0\0\x03abc", true);
    }
    frames::put_ping(&mut calls, 0, b"12345678");

    let mut canceled = Vec::new();
    put_client_settings(&mut canceled, &[(frames::SETTING_WINDOW_BYTES, 0)]);
    put_request(&mut canceled, 1, "/run/etcd.sock", false);
    put_data(&mut canceled, 1, &[0; 100], false);
    frames::put_reset(&mut canceled, 1, ErrorCode::RefusedStream);
    put_request(&mut canceled, 3, "localhost", false);
    put_data(&mut canceled, 3, &[7; 50], true);
    frames::put_window_update(&mut canceled, 3, 20);

    let mut long_headers = Vec::new();
    put_client_settings(&mut long_headers, &[]);
    let mut request = Vec::new();
    put_request(&mut request, 1, "a", true);
    let block = &request[frames::FRAME_HEADER_BYTES..];
    frames::put_frame_header(&mut long_headers, 10, HEADERS, END_STREAM, 1);
    long_headers.extend_from_slice(&block[..10]);
    frames::put_frame_header(&mut long_headers, block.len() - 10, frames::CONTINUATION, END_HEADERS, 1);
    long_headers.extend_from_slice(&block[10..]);

    [("calls", calls), ("given-up", canceled), ("long-headers", long_headers)]
        .map(|(name, bytes)| (name.to_owned(), bytes))
        .into()
}

/// Returns a response of `bytes` bytes, for tests that check sizes.
#[cfg(test)]
pub(super) fn response_of_size(bytes: usize) -> http::Response<crate::listener::Body> {
    crate::grpc::unary_response(vec![0; bytes].into())
}
