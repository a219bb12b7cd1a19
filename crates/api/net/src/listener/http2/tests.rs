//! Clients that are honest in odd ways, and floods.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use http::Request;
use http::header::HOST;
use tokio::io::{AsyncWrite as _, AsyncWriteExt as _};

use super::drive;
use super::frames::{
    self, CONTINUATION, DATA, END_STREAM, Frame, GOAWAY, HEADERS, RST_STREAM, Reason, SETTING_WINDOW_BYTES,
};
use super::fuzzing::{answer_of, put_data, put_greeting, put_request, service};
use super::session::Session;
use crate::listener::{Answering, BodyBudget, ListenConfig, RequestBody, ThreadFace};

/// Answers with so many bytes; counts the calls that were begun, and those that are not answered.
#[derive(Default)]
struct Face {
    answer_bytes: usize,
    /// Never answers.
    waits: bool,
    begun: AtomicUsize,
    held: Arc<()>,
    host: std::sync::Mutex<Vec<String>>,
}

impl ThreadFace for Face {
    fn takes(&self, _path: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        self.begun.fetch_add(1, Ordering::Relaxed);
        let host = request.headers().get(HOST).map_or("", |host| host.to_str().expect("text"));
        self.host.lock().expect("no panic").push(host.to_owned());
        let (bytes, waits, held) = (self.answer_bytes, self.waits, Arc::clone(&self.held));
        Box::pin(async move {
            let _held = (held, request);
            if waits {
                std::future::pending::<()>().await;
            }
            answer_of(bytes)
        })
    }
}

fn session(face: &Arc<Face>, budget: &BodyBudget) -> Session {
    let face: Arc<dyn ThreadFace> = Arc::clone(face) as _;
    Session::new(service(face, ListenConfig { bodies: budget.clone(), ..ListenConfig::of(Vec::new()) }))
}

/// The kinds, flags and streams of what a connection put out.
fn put_out(session: &mut Session) -> Vec<(u8, u8, u32)> {
    let out = std::mem::take(&mut session.out);
    let (mut rest, mut frames) = (&out[..], Vec::new());
    while let Some((frame, behind)) = Frame::first(rest).expect("frames") {
        frames.push((frame.kind, frame.flags, frame.stream));
        rest = behind;
    }
    assert!(rest.is_empty(), "half a frame");
    frames
}

fn count(frames: &[(u8, u8, u32)], kind: u8) -> usize {
    frames.iter().filter(|frame| frame.0 == kind).count()
}

#[test]
fn whatever_a_client_takes_for_the_authority_is_taken() {
    let face = Arc::new(Face::default());
    let mut session = session(&face, &BodyBudget::default());
    let mut sent = Vec::new();
    put_greeting(&mut sent, &[]);
    let said = [
        "127.0.0.1:2379",
        "http://127.0.0.1:2379",
        "/run/etcd.sock",
        "%2Frun%2Fetcd.sock",
        "localhost",
        "[::1]:1",
        "",
    ];
    for (number, authority) in said.iter().enumerate() {
        put_request(&mut sent, 2 * number as u32 + 1, authority, true);
    }
    assert_eq!(session.receive(&sent), Ok(sent.len()));
    session.run();
    let out = put_out(&mut session);
    assert_eq!(count(&out, RST_STREAM), 0, "{out:?}");
    assert_eq!(*face.host.lock().expect("no panic"), said);
}

#[test]
fn requests_that_are_taken_back_cost_no_call_and_no_connection() {
    const REQUESTS: u32 = 100_000;
    let (face, budget) = (Arc::new(Face::default()), BodyBudget::default());
    let mut session = session(&face, &budget);
    let mut sent = Vec::new();
    put_greeting(&mut sent, &[]);
    for number in 0..REQUESTS {
        put_request(&mut sent, 2 * number + 1, "a", false);
        put_data(&mut sent, 2 * number + 1, b"\0\0\0\0\x05ab", false);
        frames::put_reset(&mut sent, 2 * number + 1, Reason::Refused);
        if sent.len() > 60_000 {
            assert_eq!(session.receive(&sent), Ok(sent.len()));
            session.run();
            sent.clear();
            assert!(session.out.len() < 1000, "nothing is owed for them");
        }
    }
    put_request(&mut sent, 2 * REQUESTS + 1, "a", true);
    session.receive(&sent).expect("the connection lives on");
    session.run();
    assert_eq!(face.begun.load(Ordering::Relaxed), 1, "only the one that was meant is carried out");
    assert!(put_out(&mut session).contains(&(HEADERS, 5, 2 * REQUESTS + 1)));
}

#[test]
fn calls_that_are_cancelled_together_are_dropped_and_the_others_go_on() {
    let face = Arc::new(Face { waits: true, ..Face::default() });
    let mut session = session(&face, &BodyBudget::default());
    let mut sent = Vec::new();
    put_greeting(&mut sent, &[]);
    (0..10_000).for_each(|number| put_request(&mut sent, 2 * number + 1, "a", true));
    session.receive(&sent).expect("requests");
    session.run();
    assert_eq!(Arc::strong_count(&face.held), 10_001);
    sent.clear();
    (1..10_000).for_each(|number| frames::put_reset(&mut sent, 2 * number + 1, Reason::Refused));
    session.receive(&sent).expect("the connection lives on");
    assert_eq!(Arc::strong_count(&face.held), 2, "one call is left");
    assert_eq!(count(&put_out(&mut session), GOAWAY), 0);
}

#[test]
fn an_answer_that_is_ahead_of_a_short_body_has_no_reset_behind_it() {
    let mut session = session(&Arc::default(), &BodyBudget::default());
    let (mut sent, mut streams) = (Vec::new(), (1..).step_by(2));
    put_greeting(&mut sent, &[]);
    let mut resets = |length: &str, follows: bool| {
        let stream = streams.next().expect("endless");
        // POST, http, /, and a content-length.
        let block = [&[0x83, 0x86, 0x84, 0x0f, 0x0d, length.len() as u8], length.as_bytes()].concat();
        frames::put_head(&mut sent, block.len(), HEADERS, frames::END_HEADERS, stream);
        session.receive(&[std::mem::take(&mut sent), block].concat()).expect("a request");
        session.run();
        if follows {
            put_data(&mut sent, stream, b"{}", true);
            session.receive(&std::mem::take(&mut sent)).expect("its body");
        }
        let out = put_out(&mut session);
        assert!(out.contains(&(HEADERS, 5, stream)), "the answer is whole: {out:?}");
        count(&out, RST_STREAM)
    };
    assert_eq!((0..100).map(|_| resets("2", true)).sum::<usize>(), 0);
    assert_eq!(resets("1000000000", false), 1, "it would wait for a window");
    assert_eq!((0..100).map(|_| resets("2", false)).sum::<usize>(), 84, "few are remembered");
}

#[test]
fn headers_without_an_end_are_cut_off() {
    for part in [&[0u8; 0][..], &[0x82; 16_000]] {
        let mut session = session(&Arc::default(), &BodyBudget::default());
        let mut sent = Vec::new();
        put_greeting(&mut sent, &[]);
        frames::put_head(&mut sent, 0, HEADERS, END_STREAM, 1);
        for _ in 0..100 {
            frames::put_head(&mut sent, part.len(), CONTINUATION, 0, 1);
            sent.extend_from_slice(part);
        }
        let (reason, _) = session.receive(&sent).expect_err("a flood");
        assert_eq!(reason, Reason::EnhanceYourCalm);
    }
}

#[test]
fn a_client_that_takes_no_answers_gets_no_further_ones_and_all_once_it_does() {
    const ANSWER_BYTES: usize = 64 << 10;
    const REQUESTS: u32 = 1000;
    let face = Arc::new(Face { answer_bytes: ANSWER_BYTES, ..Face::default() });
    let mut session = session(&face, &BodyBudget::default());
    let mut sent = Vec::new();
    put_greeting(&mut sent, &[(SETTING_WINDOW_BYTES, 0)]);
    (0..REQUESTS).for_each(|number| put_request(&mut sent, 2 * number + 1, "a", true));
    session.receive(&sent).expect("requests");
    session.run();
    let begun = face.begun.load(Ordering::Relaxed);
    assert!(begun * ANSWER_BYTES <= 5 << 20, "{begun} answers are held");

    sent.clear();
    frames::put_settings(&mut sent, &[(SETTING_WINDOW_BYTES, 1 << 20)]);
    frames::put_window_update(&mut sent, 0, 1 << 30);
    session.receive(&sent).expect("windows");
    let mut ended = 0;
    loop {
        session.run();
        let out = put_out(&mut session);
        // The status behind an answer ends it.
        ended += out.iter().filter(|(kind, flags, _)| *kind == HEADERS && flags & END_STREAM != 0).count();
        if !session.has_more() {
            break;
        }
    }
    assert_eq!(ended, REQUESTS as usize);
}

#[test]
fn what_clients_do_not_finish_is_bounded_for_all_of_them() {
    const BYTES_MAX: usize = 1 << 20;
    let budget = BodyBudget::new(BYTES_MAX);
    let face = Arc::new(Face { waits: true, ..Face::default() });
    let mut sessions: Vec<Session> = (0..20).map(|_| session(&face, &budget)).collect();
    let mut refused = 0;
    for session in &mut sessions {
        let mut sent = Vec::new();
        put_greeting(&mut sent, &[]);
        for number in 0..100 {
            put_request(&mut sent, 2 * number + 1, "a", false);
            put_data(&mut sent, 2 * number + 1, &[0; 16_000], false);
        }
        session.receive(&sent).expect("requests");
        session.run();
        refused += count(&put_out(session), RST_STREAM);
    }
    // Each connection has some for nothing, of 4 KiB at most: here their data is larger, and counts.
    let open = 2000 - refused;
    assert!(open * 16_000 <= BYTES_MAX, "{open} requests of 16,000 bytes are held");
    let mut session = session(&face, &budget);
    let mut sent = Vec::new();
    put_greeting(&mut sent, &[]);
    put_request(&mut sent, 1, "a", false);
    put_data(&mut sent, 1, b"small", true);
    session.receive(&sent).expect("a request");
    session.run();
    assert_eq!(count(&put_out(&mut session), RST_STREAM), 0, "who finishes small requests is served");
    drop((sessions, session));
    assert_eq!(budget.bytes_left(), BYTES_MAX, "all of it comes back");
}

#[test]
fn a_body_is_as_long_as_was_said() {
    // "content-length: 3" behind the others.
    let ask = |data: &[u8]| {
        let face = Arc::new(Face::default());
        let mut session = session(&face, &BodyBudget::default());
        let (mut sent, mut request) = (Vec::new(), Vec::new());
        put_greeting(&mut sent, &[]);
        put_request(&mut request, 1, "a", false);
        let block = [&request[frames::HEAD_BYTES..], &[0x0f, 0x0d, 1, b'3']].concat();
        frames::put_head(&mut sent, block.len(), HEADERS, frames::END_HEADERS, 1);
        sent.extend_from_slice(&block);
        put_data(&mut sent, 1, data, true);
        session.receive(&sent).expect("no fault of the connection");
        session.run();
        count(&put_out(&mut session), DATA)
    };
    assert_eq!([ask(b"ab"), ask(b"abc"), ask(b"abcd")], [0, 1, 0]);
}

/// Pings, settings and requests for nothing: each asks for an answer, and none of them is read.
#[tokio::test]
async fn a_client_that_reads_nothing_is_not_read_for_ever() {
    let ping = {
        let mut ping = Vec::new();
        frames::put_ping(&mut ping, 0, b"flooding");
        ping
    };
    let mut settings = Vec::new();
    frames::put_settings(&mut settings, &[]);
    for flood in [ping, settings] {
        let (mut client, server) = tokio::io::duplex(64 << 10);
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        let service = service(Arc::new(Face::default()), ListenConfig::of(Vec::new()));
        let mut served = pin!(drive::serve(server, service, stopping));
        let mut context = Context::from_waker(Waker::noop());
        let mut greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        put_greeting(&mut greeting, &[]);
        client.write_all(&greeting).await.expect("there is room");
        let flood = flood.repeat(1000);
        // Idle rounds in a row, and where in the flood the next write begins.
        let (mut idle, mut at, mut taken) = (0, 0, 0);
        while idle < 10 {
            assert!(taken < 100 << 20, "it takes whatever comes");
            match Pin::new(&mut client).poll_write(&mut context, &flood[at..]) {
                Poll::Ready(written) => {
                    let written = written.expect("the connection is open");
                    (idle, at, taken) = (0, (at + written) % flood.len(), taken + written);
                }
                Poll::Pending => idle += 1,
            }
            assert!(served.as_mut().poll(&mut context).is_pending(), "it is open");
        }
    }
}
