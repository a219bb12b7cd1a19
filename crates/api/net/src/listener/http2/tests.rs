//! Tests of the HTTP/2 server with unusual but legitimate clients, and with flooding attacks.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;
use http::Request;
use http::header::HOST;
use tokio::io::{AsyncWrite as _, AsyncWriteExt as _};

use super::driver;
use super::frames::{
    self, CONTINUATION, DATA, END_STREAM, ErrorCode, Frame, GOAWAY, HEADERS, RST_STREAM, SETTING_WINDOW_BYTES,
};
use super::fuzzing::{put_client_settings, put_data, put_request, response_of_size, service};
use super::session::Http2Session;
use crate::fairness::FairPool;
use crate::listener::{ApiHandler, BodyBudget, ListenConfig, RequestBody, ResponseFuture};

/// A test API that returns responses of `response_bytes` bytes. It counts the calls that have started and the
/// calls that are still pending.
#[derive(Default)]
struct TestApi {
    response_bytes: usize,
    /// If true, calls never complete.
    never_responds: bool,
    calls_started: AtomicUsize,
    pending_calls: Arc<()>,
    hosts: std::sync::Mutex<Vec<String>>,
}

impl ApiHandler for TestApi {
    fn handles_path(&self, _path: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        self.calls_started.fetch_add(1, Ordering::Relaxed);
        let host = request.headers().get(HOST).map_or("", |host| host.to_str().expect("the header is ASCII"));
        self.hosts.lock().expect("the lock is not poisoned").push(host.to_owned());
        let (bytes, never_responds, pending_call) =
            (self.response_bytes, self.never_responds, Arc::clone(&self.pending_calls));
        Box::pin(async move {
            let _guard = (pending_call, request);
            if never_responds {
                std::future::pending::<()>().await;
            }
            response_of_size(bytes)
        })
    }
}

fn session(api: &Arc<TestApi>, budget: &BodyBudget) -> Http2Session {
    let api: Arc<dyn ApiHandler> = Arc::clone(api) as _;
    Http2Session::new(service(
        api,
        ListenConfig { bodies: budget.clone(), ..ListenConfig::with_ports(Vec::new()) },
    ))
}

/// Drains the session's output and returns the type, flags and stream ID of each frame.
fn drain_output(session: &mut Http2Session) -> Vec<(u8, u8, u32)> {
    let out = std::mem::take(&mut session.out);
    let (mut rest, mut frames) = (&out[..], Vec::new());
    while let Some((frame, remaining)) = Frame::parse(rest).expect("the output consists of valid frames") {
        frames.push((frame.kind, frame.flags, frame.stream));
        rest = remaining;
    }
    assert!(rest.is_empty(), "the output ends with a partial frame");
    frames
}

fn count(frames: &[(u8, u8, u32)], kind: u8) -> usize {
    frames.iter().filter(|frame| frame.0 == kind).count()
}

#[test]
fn any_authority_value_is_accepted() {
    let api = Arc::new(TestApi::default());
    let mut session = session(&api, &BodyBudget::default());
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[]);
    let authorities = [
        "127.0.0.1:2379",
        "http://127.0.0.1:2379",
        "/run/etcd.sock",
        "%2Frun%2Fetcd.sock",
        "localhost",
        "[::1]:1",
        "",
    ];
    for (number, authority) in authorities.iter().enumerate() {
        put_request(&mut sent, 2 * number as u32 + 1, authority, true);
    }
    assert_eq!(session.receive(&sent), Ok(sent.len()));
    session.run();
    let out = drain_output(&mut session);
    assert_eq!(count(&out, RST_STREAM), 0, "{out:?}");
    assert_eq!(*api.hosts.lock().expect("the lock is not poisoned"), authorities);
}

#[test]
fn rapid_reset_starts_no_calls_and_keeps_connection_open() {
    const REQUESTS: u32 = 100_000;
    let (api, budget) = (Arc::new(TestApi::default()), BodyBudget::default());
    let mut session = session(&api, &budget);
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[]);
    for number in 0..REQUESTS {
        put_request(&mut sent, 2 * number + 1, "a", false);
        put_data(&mut sent, 2 * number + 1, b"\0\0\0\0\x05ab", false);
        frames::put_reset(&mut sent, 2 * number + 1, ErrorCode::RefusedStream);
        if sent.len() > 60_000 {
            assert_eq!(session.receive(&sent), Ok(sent.len()));
            session.run();
            sent.clear();
            assert!(session.out.len() < 1000, "canceled requests must not queue output");
        }
    }
    put_request(&mut sent, 2 * REQUESTS + 1, "a", true);
    session.receive(&sent).expect("the connection stays open");
    session.run();
    assert_eq!(
        api.calls_started.load(Ordering::Relaxed),
        1,
        "only the request that was not canceled is executed"
    );
    assert!(drain_output(&mut session).contains(&(HEADERS, 5, 2 * REQUESTS + 1)));
}

#[test]
fn mass_cancellation_drops_only_the_canceled_calls() {
    let api = Arc::new(TestApi { never_responds: true, ..TestApi::default() });
    let mut session = session(&api, &BodyBudget::default());
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[]);
    (0..10_000).for_each(|number| put_request(&mut sent, 2 * number + 1, "a", true));
    session.receive(&sent).expect("the requests are valid");
    session.run();
    assert_eq!(Arc::strong_count(&api.pending_calls), 10_001);
    sent.clear();
    (1..10_000).for_each(|number| frames::put_reset(&mut sent, 2 * number + 1, ErrorCode::RefusedStream));
    session.receive(&sent).expect("the connection stays open");
    assert_eq!(Arc::strong_count(&api.pending_calls), 2, "one call remains");
    assert_eq!(count(&drain_output(&mut session), GOAWAY), 0);
}

#[test]
fn early_response_to_short_body_is_not_followed_by_reset() {
    let mut session = session(&Arc::default(), &BodyBudget::default());
    let (mut sent, mut streams) = (Vec::new(), (1..).step_by(2));
    put_client_settings(&mut sent, &[]);
    let mut resets = |length: &str, send_body: bool| {
        let stream = streams.next().expect("the stream IDs never run out");
        // The header block encodes `:method: POST`, `:scheme: http`, `:path: /` and a `content-length`.
        let block = [&[0x83, 0x86, 0x84, 0x0f, 0x0d, length.len() as u8], length.as_bytes()].concat();
        frames::put_frame_header(&mut sent, block.len(), HEADERS, frames::END_HEADERS, stream);
        session.receive(&[std::mem::take(&mut sent), block].concat()).expect("the request is valid");
        session.run();
        if send_body {
            put_data(&mut sent, stream, b"{}", true);
            session.receive(&std::mem::take(&mut sent)).expect("the body is valid");
        }
        let out = drain_output(&mut session);
        assert!(out.contains(&(HEADERS, 5, stream)), "the response is complete: {out:?}");
        count(&out, RST_STREAM)
    };
    assert_eq!((0..100).map(|_| resets("2", true)).sum::<usize>(), 0);
    assert_eq!(
        resets("1000000000", false),
        1,
        "a large body is reset, or the client would wait for a window update"
    );
    assert_eq!(
        (0..100).map(|_| resets("2", false)).sum::<usize>(),
        84,
        "the session tracks only a few unfinished requests"
    );
}

#[test]
fn continuation_flood_is_rejected() {
    for part in [&[0u8; 0][..], &[0x82; 16_000]] {
        let mut session = session(&Arc::default(), &BodyBudget::default());
        let mut sent = Vec::new();
        put_client_settings(&mut sent, &[]);
        frames::put_frame_header(&mut sent, 0, HEADERS, END_STREAM, 1);
        for _ in 0..100 {
            frames::put_frame_header(&mut sent, part.len(), CONTINUATION, 0, 1);
            sent.extend_from_slice(part);
        }
        let (reason, _) = session.receive(&sent).expect_err("the flood is rejected");
        assert_eq!(reason, ErrorCode::EnhanceYourCalm);
    }
}

#[test]
fn closed_window_pauses_calls_until_it_opens() {
    const RESPONSE_BYTES: usize = 64 << 10;
    const REQUESTS: u32 = 1000;
    let api = Arc::new(TestApi { response_bytes: RESPONSE_BYTES, ..TestApi::default() });
    let mut session = session(&api, &BodyBudget::default());
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[(SETTING_WINDOW_BYTES, 0)]);
    (0..REQUESTS).for_each(|number| put_request(&mut sent, 2 * number + 1, "a", true));
    session.receive(&sent).expect("the requests are valid");
    session.run();
    let calls_started = api.calls_started.load(Ordering::Relaxed);
    assert!(calls_started * RESPONSE_BYTES <= 5 << 20, "{calls_started} responses are buffered");

    sent.clear();
    frames::put_settings(&mut sent, &[(SETTING_WINDOW_BYTES, 1 << 20)]);
    frames::put_window_update(&mut sent, 0, 1 << 30);
    session.receive(&sent).expect("the window updates are valid");
    let mut ended = 0;
    loop {
        session.run();
        let out = drain_output(&mut session);
        // The trailers, which carry the gRPC status, end a response.
        ended += out.iter().filter(|(kind, flags, _)| *kind == HEADERS && flags & END_STREAM != 0).count();
        if !session.has_more() {
            break;
        }
    }
    assert_eq!(ended, REQUESTS as usize);
}

#[test]
fn unread_small_responses_close_the_connection() {
    const POOL_BYTES: usize = 1 << 20;
    let pool = FairPool::new(POOL_BYTES);
    let config = ListenConfig { unsent: pool.clone(), ..ListenConfig::with_ports(Vec::new()) };
    let service = service(Arc::new(TestApi { response_bytes: 16 << 10, ..TestApi::default() }), config);
    let client = Arc::clone(&service.client);
    let mut session = Http2Session::new(service);
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[(SETTING_WINDOW_BYTES, 0)]);
    (0..100).for_each(|number| put_request(&mut sent, 2 * number + 1, "a", true));
    session.receive(&sent).expect("the requests are valid");
    session.run();
    assert_eq!(pool.available(), 0);
    assert!(client.close.notified().now_or_never().is_some());
    drop(session);
    assert_eq!(pool.available(), POOL_BYTES);
}

#[test]
fn incomplete_bodies_share_one_budget_across_connections() {
    const BYTES_MAX: usize = 1 << 20;
    let budget = BodyBudget::new(BYTES_MAX);
    let api = Arc::new(TestApi { never_responds: true, ..TestApi::default() });
    let mut sessions: Vec<Http2Session> = (0..20).map(|_| session(&api, &budget)).collect();
    let mut rejected = 0;
    for session in &mut sessions {
        let mut sent = Vec::new();
        put_client_settings(&mut sent, &[]);
        for number in 0..100 {
            put_request(&mut sent, 2 * number + 1, "a", false);
            put_data(&mut sent, 2 * number + 1, &[0; 16_000], false);
        }
        session.receive(&sent).expect("the requests are valid");
        session.run();
        rejected += count(&drain_output(session), RST_STREAM);
    }
    // Up to 4 KiB of unread data per stream is exempt from the budget. These bodies are larger, so they count
    // against it.
    let open = 2000 - rejected;
    assert!(open * 16_000 <= BYTES_MAX, "{open} requests of 16,000 bytes are buffered");
    let mut session = session(&api, &budget);
    let mut sent = Vec::new();
    put_client_settings(&mut sent, &[]);
    put_request(&mut sent, 1, "a", false);
    put_data(&mut sent, 1, b"small", true);
    session.receive(&sent).expect("the request is valid");
    session.run();
    assert_eq!(
        count(&drain_output(&mut session), RST_STREAM),
        0,
        "small, complete requests are still served"
    );
    drop((sessions, session));
    assert_eq!(budget.bytes_left(), BYTES_MAX, "the entire budget is released");
}

#[test]
fn body_must_match_content_length() {
    // Appends `content-length: 3` to the other headers.
    let count_responses = |data: &[u8]| {
        let api = Arc::new(TestApi::default());
        let mut session = session(&api, &BodyBudget::default());
        let (mut sent, mut request) = (Vec::new(), Vec::new());
        put_client_settings(&mut sent, &[]);
        put_request(&mut request, 1, "a", false);
        let block = [&request[frames::FRAME_HEADER_BYTES..], &[0x0f, 0x0d, 1, b'3']].concat();
        frames::put_frame_header(&mut sent, block.len(), HEADERS, frames::END_HEADERS, 1);
        sent.extend_from_slice(&block);
        put_data(&mut sent, 1, data, true);
        session.receive(&sent).expect("a length mismatch is not a connection error");
        session.run();
        count(&drain_output(&mut session), DATA)
    };
    assert_eq!([count_responses(b"ab"), count_responses(b"abc"), count_responses(b"abcd")], [0, 1, 0]);
}

/// Floods the server with PING or SETTINGS frames. Each one requires an acknowledgement, and the client reads
/// none of them.
#[tokio::test]
async fn server_stops_reading_from_client_that_does_not_read() {
    let ping = {
        let mut ping = Vec::new();
        frames::put_ping(&mut ping, 0, b"flooding");
        ping
    };
    let mut settings = Vec::new();
    frames::put_settings(&mut settings, &[]);
    for flood in [ping, settings] {
        let (mut client, server) = tokio::io::duplex(64 << 10);
        let (_stop, shutdown) = tokio::sync::watch::channel(false);
        let service = service(Arc::new(TestApi::default()), ListenConfig::with_ports(Vec::new()));
        let mut served = pin!(driver::serve(server, service, shutdown));
        let mut context = Context::from_waker(Waker::noop());
        let mut greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        put_client_settings(&mut greeting, &[]);
        client.write_all(&greeting).await.expect("the pipe has capacity");
        let flood = flood.repeat(1000);
        // `idle` counts consecutive blocked writes. `offset` is the offset in `flood` at which the next write
        // starts.
        let (mut idle, mut offset, mut bytes_accepted) = (0, 0, 0);
        while idle < 10 {
            assert!(bytes_accepted < 100 << 20, "the server reads without limit");
            match Pin::new(&mut client).poll_write(&mut context, &flood[offset..]) {
                Poll::Ready(written) => {
                    let written = written.expect("the connection is open");
                    (idle, offset, bytes_accepted) =
                        (0, (offset + written) % flood.len(), bytes_accepted + written);
                }
                Poll::Pending => idle += 1,
            }
            assert!(served.as_mut().poll(&mut context).is_pending(), "the connection stays open");
        }
    }
}
