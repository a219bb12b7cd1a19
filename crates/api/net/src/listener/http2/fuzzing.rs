//! What fuzzers call: a connection without a socket, on any bytes.

use std::sync::Arc;

use http::Request;

use super::frames::{self, DATA, END_HEADERS, END_STREAM, HEADERS, Reason};
use super::session::Session;
use crate::listener::connection::Service;
use crate::listener::faces::FacesHere;
use crate::listener::{
    Answering, BodyBudget, Face, Faces, ListenConfig, RequestBody, Stopping, ThreadFace, whole,
};

const BODIES_BYTES_MAX: usize = 1 << 20;
const ROUNDS_MAX: usize = 10_000;

/// Answers each request with its own body, as gRPC does.
struct Echo;

impl ThreadFace for Echo {
    fn takes(&self, _path: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        Box::pin(async {
            let share = BodyBudget::new(BODIES_BYTES_MAX).share();
            let body = whole(request.into_body(), BODIES_BYTES_MAX, &share).await.unwrap_or_default();
            crate::grpc::response_whole(body)
        })
    }
}

/// A face that is the same on each thread.
struct Everywhere(Arc<dyn ThreadFace>);

impl Face for Everywhere {
    fn on_thread(&self, _: &Stopping) -> Arc<dyn ThreadFace> {
        Arc::clone(&self.0)
    }
}

pub(super) fn service(face: Arc<dyn ThreadFace>, config: ListenConfig) -> Service {
    let stopping = Stopping::new(tokio::sync::watch::Sender::new(false).subscribe());
    let faces = Arc::new(FacesHere::new(Faces::of(Everywhere(face)), stopping));
    Service { faces, config: Arc::new(config), port: None, names: None }
}

/// What a connection answers to these bytes, `piece_bytes` of them at a time; and whether they made sense to their end.
fn answered(bytes: &[u8], piece_bytes: usize) -> (Vec<u8>, bool) {
    let budget = BodyBudget::new(BODIES_BYTES_MAX);
    let config = ListenConfig { bodies: budget.clone(), ..ListenConfig::of(Vec::new()) };
    let config = ListenConfig { streams_max: 100, header_bytes_max: 16 << 10, ..config };
    let mut session = Session::new(service(Arc::new(Echo), config));
    let (mut input, mut outcome) = (Vec::new(), Ok(0));
    for piece in bytes.chunks(piece_bytes.max(1)) {
        input.extend_from_slice(piece);
        outcome = session.receive(&input);
        match outcome {
            Ok(taken) => drop(input.drain(..taken)),
            Err((reason, why)) => {
                session.fail(reason, why);
                break;
            }
        }
    }
    let mut out = Vec::new();
    if outcome.is_ok() {
        session.run();
    }
    for round in 0.. {
        out.append(&mut session.out);
        if outcome.is_err() || !session.has_more() {
            break;
        }
        assert!(round < ROUNDS_MAX, "it has ever more to send");
        session.run();
    }
    drop(session);
    assert_eq!(budget.bytes_left(), BODIES_BYTES_MAX, "a connection that is gone holds memory");
    (out, outcome.is_ok() && input.is_empty())
}

/// Serves a connection on which these bytes come behind the preface; true where they make sense. However they are cut, the
/// answers are the same.
#[must_use]
pub fn connection(bytes: &[u8]) -> bool {
    let (at_once, taken) = answered(bytes, usize::MAX);
    let (in_pieces, _) = answered(bytes, 1 + bytes.len() / 7);
    assert_eq!(at_once, in_pieces, "the answers depend on how the bytes came");
    taken
}

/// A client's SETTINGS.
pub(super) fn put_greeting(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    frames::put_settings(out, settings);
}

/// A POST's headers; the authority is written out.
pub(super) fn put_request(out: &mut Vec<u8>, stream: u32, authority: &str, ends: bool) {
    const PATH: &[u8] = b"/etcdserverpb.KV/Put";
    // POST and http are known by index, the names of the path and the authority, too.
    let mut block = vec![0x83, 0x86, 0x44, PATH.len() as u8];
    block.extend_from_slice(PATH);
    block.extend_from_slice(&[0x41, authority.len() as u8]);
    block.extend_from_slice(authority.as_bytes());
    let flags = END_HEADERS | if ends { END_STREAM } else { 0 };
    frames::put_head(out, block.len(), HEADERS, flags, stream);
    out.extend_from_slice(&block);
}

pub(super) fn put_data(out: &mut Vec<u8>, stream: u32, data: &[u8], ends: bool) {
    frames::put_head(out, data.len(), DATA, if ends { END_STREAM } else { 0 }, stream);
    out.extend_from_slice(data);
}

/// What clients send, by name.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut calls = Vec::new();
    put_greeting(&mut calls, &[(frames::SETTING_WINDOW_BYTES, 1 << 20), (frames::SETTING_TABLE_BYTES, 0)]);
    frames::put_window_update(&mut calls, 0, 1 << 20);
    for stream in [1, 3, 5] {
        put_request(&mut calls, stream, "http://127.0.0.1:2379", false);
        put_data(&mut calls, stream, b"\0\0\0\0\x03abc", true);
    }
    frames::put_ping(&mut calls, 0, b"12345678");

    let mut given_up = Vec::new();
    put_greeting(&mut given_up, &[(frames::SETTING_WINDOW_BYTES, 0)]);
    put_request(&mut given_up, 1, "/run/etcd.sock", false);
    put_data(&mut given_up, 1, &[0; 100], false);
    frames::put_reset(&mut given_up, 1, Reason::Refused);
    put_request(&mut given_up, 3, "localhost", false);
    put_data(&mut given_up, 3, &[7; 50], true);
    frames::put_window_update(&mut given_up, 3, 20);

    let mut long_headers = Vec::new();
    put_greeting(&mut long_headers, &[]);
    let mut whole = Vec::new();
    put_request(&mut whole, 1, "a", true);
    let block = &whole[frames::HEAD_BYTES..];
    frames::put_head(&mut long_headers, 10, HEADERS, END_STREAM, 1);
    long_headers.extend_from_slice(&block[..10]);
    frames::put_head(&mut long_headers, block.len() - 10, frames::CONTINUATION, END_HEADERS, 1);
    long_headers.extend_from_slice(&block[10..]);

    [("calls", calls), ("given-up", given_up), ("long-headers", long_headers)]
        .map(|(name, bytes)| (name.to_owned(), bytes))
        .into()
}

/// An answer for tests that look at sizes.
#[cfg(test)]
pub(super) fn answer_of(bytes: usize) -> http::Response<crate::listener::Body> {
    crate::grpc::response_whole(vec![0; bytes].into())
}
