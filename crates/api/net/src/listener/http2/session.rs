//! One connection's state without its socket: frames in, frames out, and the calls between them.
//!
//! Whatever a client sends costs time by its length and no more, so there is no count of resets, pings or settings beyond
//! which an honest client would be cut off. What bounds the memory:
//!
//! - A request that is reset before its turn is never carried out, and one that is reset later is dropped.
//! - What a client sends of requests that are not whole counts in the budget for bodies, beyond a little for each
//!   connection. Where it is used up, a new request is refused, which clients take for "ask again".
//! - A client that does not take its answers gets no new ones ([`UNSENT_BYTES_MAX`]), and is not read once what it is owed
//!   for frames alone has grown too long (see `drive`).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use http::{Method, Request, Response, StatusCode};
use tokio::sync::OwnedSemaphorePermit;

use super::frames::{
    self, ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, Fault, Frame, GOAWAY, HEADERS, PING, PRIORITY,
    PUSH_PROMISE, RST_STREAM, Reason, SETTINGS, WINDOW_UPDATE,
};
use super::head::{Head, NoRequest};
use super::hpack::{Decoder, Encoder};
use super::sending::{Sending, Sent};
use super::turns::{Arriving, Line, Turns, poll_on};
use crate::listener::connection::Service;
use crate::listener::request_body::{RequestBody, RequestBroken};
use crate::listener::{Answering, Body};

/// Bytes that a client may send on one stream, and on all of a connection, before we have read them.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// What a window is before anything was agreed on.
const WINDOW_BYTES_DEFAULT: u32 = 65_535;
const WINDOW_BYTES_MAX: i64 = 0x7fff_ffff;
/// Frames that one request's headers may come in.
const HEADER_FRAMES_MAX: usize = 64;
/// Requests of one connection that may be unfinished without counting in the budget for bodies.
const UNFINISHED_FREE: usize = 16;
/// What each further one counts: its headers, and what is kept to answer it.
const UNFINISHED_BYTES: usize = 8 << 10;
/// Whole answers that a client has not taken; it waits for further ones beyond.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// Frames are put out until so much waits for the socket.
pub(super) const OUT_BYTES_MAX: usize = 128 << 10;
/// Streams for which there is room in the lists of a connection that has none.
const LISTS_REST_MAX: usize = 16;
/// Answered streams whose requests may still end by themselves; further ones are reset.
const DRAINING_MAX: usize = 16;
/// What the ping asks whose answer says that all requests from before a stop have come.
const LEAVING_PING: [u8; 8] = *b"leaving!";
const ALIVE_PING: [u8; 8] = *b"alive?!?";

struct Stream {
    line: Arc<Line>,
    state: State,
    /// HEAD: the answer's body is not sent.
    head_only: bool,
    /// The client has not ended its request.
    arriving: bool,
    /// What is missing of the body, where its length was told.
    missing_bytes: Option<u64>,
    /// Bytes that the client may still send.
    window_in: i64,
    /// What the client has allowed beyond the window that all streams begin with, less what was sent.
    credit: i64,
    /// In the list of those that have something to send.
    sends: bool,
    /// The share of a request that takes long to come.
    held: Option<OwnedSemaphorePermit>,
}

enum State {
    Begun(Option<Box<Request<RequestBody>>>),
    Answering(Answering),
    Sending(Sending),
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.line.end(Err(RequestBroken::new("the client gave the request up")));
    }
}

/// Headers that have not come whole.
struct Block {
    stream: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
    frames: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    No,
    /// The client was told to send no more requests; some may be on their way.
    Told,
    /// Later requests than this one are not answered.
    After(u32),
}

pub(super) struct Session {
    service: Service,
    turns: Arc<Turns>,
    decoder: Decoder,
    pub(super) encoder: Encoder,
    streams: HashMap<u32, Stream>,
    /// Begun and not carried out yet.
    begun: VecDeque<u32>,
    /// Streams that have something to send, each once.
    senders: VecDeque<u32>,
    woken: Vec<u32>,
    /// Answered while a short rest of the request was on its way, which is thrown away.
    draining: VecDeque<u32>,
    /// The newest stream.
    last: u32,
    block: Option<Block>,
    greeted: bool,
    /// What came on all streams since the client was last allowed to send more.
    arrived_bytes: u32,
    unfinished: usize,
    window_out: i64,
    /// What the client lets each stream begin with.
    stream_window_out: i64,
    /// It has grown: streams that waited for it may go on.
    window_grew: bool,
    /// Whole answers that wait to be sent.
    unsent_bytes: usize,
    leaving: Leaving,
    asked_alive: bool,
    /// What goes to the client.
    pub(super) out: Vec<u8>,
}

impl Session {
    pub(super) fn new(service: Service) -> Self {
        let config = &service.config;
        let mut out = Vec::with_capacity(128);
        let settings = [
            (frames::SETTING_STREAMS_MAX, config.streams_max),
            (frames::SETTING_WINDOW_BYTES, STREAM_WINDOW_BYTES),
            (frames::SETTING_HEADER_BYTES, u32::try_from(config.header_bytes_max).unwrap_or(u32::MAX)),
        ];
        frames::put_settings(&mut out, &settings);
        frames::put_window_update(&mut out, 0, CONNECTION_WINDOW_BYTES - WINDOW_BYTES_DEFAULT);
        Self {
            service,
            turns: Arc::default(),
            decoder: Decoder::new(),
            encoder: Encoder::new(),
            streams: HashMap::new(),
            begun: VecDeque::new(),
            senders: VecDeque::new(),
            woken: Vec::new(),
            draining: VecDeque::new(),
            last: 0,
            block: None,
            greeted: false,
            arrived_bytes: 0,
            unfinished: 0,
            window_out: i64::from(WINDOW_BYTES_DEFAULT),
            stream_window_out: i64::from(WINDOW_BYTES_DEFAULT),
            window_grew: false,
            unsent_bytes: 0,
            leaving: Leaving::No,
            asked_alive: false,
            out,
        }
    }

    /// Takes the whole frames at the start of `bytes`; returns how long they are.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<usize, (Reason, &'static str)> {
        let mut rest = bytes;
        loop {
            let fault = match Frame::first(rest) {
                Ok(None) => return Ok(bytes.len() - rest.len()),
                Ok(Some((frame, behind))) => {
                    rest = behind;
                    self.frame(&frame).err()
                }
                Err(fault) => Some(fault),
            };
            match fault {
                None => {}
                Some(Fault::Stream(stream, reason)) => self.reset(stream, reason),
                Some(Fault::Connection(reason, why)) => return Err((reason, why)),
            }
        }
    }

    fn frame(&mut self, frame: &Frame<'_>) -> Result<(), Fault> {
        let wrong = |why| Err(Fault::Connection(Reason::Protocol, why));
        if self.block.is_some() && frame.kind != CONTINUATION {
            return wrong("headers were interrupted by another frame");
        }
        if !std::mem::replace(&mut self.greeted, true) && (frame.kind != SETTINGS || frame.has(ACK)) {
            return wrong("the first frame is not SETTINGS");
        }
        match (frame.kind, frame.stream) {
            (DATA | HEADERS | RST_STREAM | CONTINUATION, 0) => wrong("a frame that needs a stream has none"),
            (SETTINGS | PING | GOAWAY, 1..) => wrong("a frame for the connection names a stream"),
            (DATA, _) => self.data(frame),
            (HEADERS, _) => {
                let (ends_stream, block) = (frame.has(END_STREAM), frame.header_block()?);
                if frame.has(END_HEADERS) {
                    return self.headers(frame.stream, ends_stream, block);
                }
                let bytes = block.to_vec();
                self.block = Some(Block { stream: frame.stream, ends_stream, bytes, frames: 1 });
                Ok(())
            }
            (CONTINUATION, _) => self.continuation(frame),
            (PRIORITY, _) => frame.check_priority(),
            (RST_STREAM, stream) => {
                frame.number()?;
                if stream > self.last {
                    return wrong("a stream that never was is reset");
                }
                self.draining.retain(|id| *id != stream);
                self.remove(stream);
                Ok(())
            }
            (SETTINGS, _) => self.settings(frame),
            (PUSH_PROMISE, _) => wrong("a client promised a push"),
            (PING, _) => self.ping(frame),
            (WINDOW_UPDATE, stream) => self.window_update(stream, frame.number()?),
            // GOAWAY: the client ends the connection once it has its answers. And kinds that are not known.
            _ => Ok(()),
        }
    }

    fn data(&mut self, frame: &Frame<'_>) -> Result<(), Fault> {
        let len = frame.payload.len() as u32;
        let data = frame.unpadded()?;
        self.arrived_bytes += len;
        if self.arrived_bytes > CONNECTION_WINDOW_BYTES {
            return Err(Fault::Connection(Reason::FlowControl, "more data came than was allowed"));
        }
        // Of the whole connection, a client may send on at once: what it holds here is bounded by other means, and no call
        // that reads slowly keeps others from being read.
        if self.arrived_bytes >= CONNECTION_WINDOW_BYTES / 2 {
            frames::put_window_update(&mut self.out, 0, std::mem::take(&mut self.arrived_bytes));
        }
        let Some(stream) = self.streams.get_mut(&frame.stream) else {
            if frame.stream > self.last {
                return Err(Fault::Connection(Reason::Protocol, "data came before its request"));
            }
            let place = self.draining.iter().position(|id| *id == frame.stream);
            let place = place.ok_or(Fault::Stream(frame.stream, Reason::StreamClosed))?;
            if frame.has(END_STREAM) {
                self.draining.remove(place);
            }
            return Ok(());
        };
        if !stream.arriving {
            return Err(Fault::Stream(frame.stream, Reason::StreamClosed));
        }
        stream.window_in -= i64::from(len);
        if stream.window_in < 0 {
            return Err(Fault::Stream(frame.stream, Reason::FlowControl));
        }
        if let Some(missing) = &mut stream.missing_bytes {
            let rest = missing.checked_sub(data.len() as u64);
            *missing = rest.ok_or(Fault::Stream(frame.stream, Reason::Protocol))?;
        }
        if len > 0 && !stream.line.push(data, len - data.len() as u32, &self.service.config.bodies) {
            return Err(Fault::Stream(frame.stream, Reason::EnhanceYourCalm));
        }
        if frame.has(END_STREAM) { self.end_request(frame.stream) } else { Ok(()) }
    }

    /// The client has sent all of a request.
    fn end_request(&mut self, id: u32) -> Result<(), Fault> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        if stream.missing_bytes.is_some_and(|missing| missing > 0) {
            return Err(Fault::Stream(id, Reason::Protocol));
        }
        stream.arriving = false;
        if stream.held.take().is_some() {
            self.unfinished -= 1;
        }
        stream.line.end(Ok(()));
        Ok(())
    }

    fn continuation(&mut self, frame: &Frame<'_>) -> Result<(), Fault> {
        let block = self.block.take().filter(|block| block.stream == frame.stream);
        let Some(mut block) = block else {
            return Err(Fault::Connection(Reason::Protocol, "headers go on that were not begun"));
        };
        block.bytes.extend_from_slice(frame.payload);
        block.frames += 1;
        if frame.has(END_HEADERS) {
            return self.headers(block.stream, block.ends_stream, &block.bytes);
        }
        if block.bytes.len() > self.service.config.header_bytes_max || block.frames > HEADER_FRAMES_MAX {
            return Err(Fault::Connection(Reason::EnhanceYourCalm, "headers that have no end"));
        }
        self.block = Some(block);
        Ok(())
    }

    /// Headers that came whole: of a new request, or behind a body.
    fn headers(&mut self, id: u32, ends_stream: bool, block: &[u8]) -> Result<(), Fault> {
        let mut head = Head::new(self.service.config.header_bytes_max);
        // Read in any case: the tables of both sides have to stay the same.
        self.decoder
            .decode(block, |field, bytes| head.take(field, bytes))
            .map_err(|_| Fault::Connection(Reason::Compression, "headers can't be unpacked"))?;
        if let Some(stream) = self.streams.get(&id) {
            if !stream.arriving {
                return Err(Fault::Stream(id, Reason::StreamClosed));
            }
            if !ends_stream || !head.is_trailers() {
                return Err(Fault::Stream(id, Reason::Protocol));
            }
            return self.end_request(id);
        }
        if id == self.last {
            return Err(Fault::Connection(Reason::StreamClosed, "a request's stream is closed"));
        }
        if id < self.last || id.is_multiple_of(2) {
            return Err(Fault::Connection(Reason::Protocol, "a request has a stream that it can't have"));
        }
        self.last = id;
        if matches!(self.leaving, Leaving::After(last) if id > last)
            || self.streams.len() >= self.service.config.streams_max as usize
        {
            return Err(Fault::Stream(id, Reason::Refused));
        }
        self.begin(id, ends_stream, head)
    }

    fn begin(&mut self, id: u32, ends_stream: bool, head: Head) -> Result<(), Fault> {
        let missing_bytes = head.body_bytes().map_err(|_| Fault::Stream(id, Reason::Protocol))?;
        if ends_stream && missing_bytes.is_some_and(|missing| missing > 0) {
            return Err(Fault::Stream(id, Reason::Protocol));
        }
        let line = Line::new(id, Arc::clone(&self.turns));
        if ends_stream {
            line.end(Ok(()));
        }
        let body = RequestBody::Http2(Arriving { line: Arc::clone(&line) });
        let mut head_only = false;
        let state = match head.request(body) {
            Ok(request) => {
                head_only = request.method() == Method::HEAD;
                State::Begun(Some(Box::new(request)))
            }
            Err(NoRequest::Wrong) => return Err(Fault::Stream(id, Reason::Protocol)),
            Err(NoRequest::TooLarge) => {
                let mut response = Response::new(Body::whole("the request has too many headers\n".into()));
                *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                State::Answering(Box::pin(std::future::ready(response)))
            }
        };
        let stream = Stream {
            line,
            state,
            head_only,
            arriving: !ends_stream,
            missing_bytes,
            window_in: i64::from(STREAM_WINDOW_BYTES),
            credit: 0,
            sends: false,
            held: None,
        };
        self.streams.insert(id, stream);
        self.begun.push_back(id);
        Ok(())
    }

    fn settings(&mut self, frame: &Frame<'_>) -> Result<(), Fault> {
        for (name, value) in frame.settings()? {
            match (name, value) {
                (frames::SETTING_TABLE_BYTES, bytes_max) => self.encoder.set_table_bytes_max(bytes_max),
                (frames::SETTING_PUSH, 2..) => {
                    return Err(Fault::Connection(Reason::Protocol, "a setting is neither on nor off"));
                }
                (frames::SETTING_WINDOW_BYTES, bytes) => {
                    if i64::from(bytes) > WINDOW_BYTES_MAX {
                        return Err(Fault::Connection(Reason::FlowControl, "a window is larger than any"));
                    }
                    self.window_grew |= i64::from(bytes) > self.stream_window_out;
                    self.stream_window_out = i64::from(bytes);
                }
                (frames::SETTING_PAYLOAD_BYTES, ..=0x3fff | 0x100_0000..) => {
                    return Err(Fault::Connection(
                        Reason::Protocol,
                        "frames have a length that they can't have",
                    ));
                }
                _ => {}
            }
        }
        if !frame.has(ACK) {
            frames::put_head(&mut self.out, 0, SETTINGS, ACK, 0);
        }
        Ok(())
    }

    fn ping(&mut self, frame: &Frame<'_>) -> Result<(), Fault> {
        let payload: &[u8; 8] = frame
            .payload
            .try_into()
            .map_err(|_| Fault::Connection(Reason::FrameSize, "PING does not have its length"))?;
        if !frame.has(ACK) {
            frames::put_ping(&mut self.out, ACK, payload);
        } else if *payload == LEAVING_PING && self.leaving == Leaving::Told {
            self.leaving = Leaving::After(self.last);
            frames::put_go_away(&mut self.out, self.last, Reason::None, "");
        }
        Ok(())
    }

    fn window_update(&mut self, id: u32, bytes: u32) -> Result<(), Fault> {
        let bytes = i64::from(bytes & 0x7fff_ffff);
        if id == 0 {
            self.window_out += bytes;
            return match bytes {
                0 => Err(Fault::Connection(Reason::Protocol, "a window grows by nothing")),
                _ if self.window_out > WINDOW_BYTES_MAX => {
                    Err(Fault::Connection(Reason::FlowControl, "a window is larger than any"))
                }
                _ => Ok(()),
            };
        }
        if id > self.last {
            return Err(Fault::Connection(Reason::Protocol, "a window grows before its request"));
        }
        if bytes == 0 {
            return Err(Fault::Stream(id, Reason::Protocol));
        }
        // One that is closed has sent what it had, and has the window that all begin with.
        let mut closed = 0;
        let credit = self.streams.get_mut(&id).map_or(&mut closed, |stream| &mut stream.credit);
        *credit += bytes;
        if *credit + self.stream_window_out > WINDOW_BYTES_MAX {
            return Err(Fault::Stream(id, Reason::FlowControl));
        }
        self.send_soon(id);
        Ok(())
    }

    fn send_soon(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && matches!(stream.state, State::Sending(_))
            && !std::mem::replace(&mut stream.sends, true)
        {
            self.senders.push_back(id);
        }
    }

    fn reset(&mut self, id: u32, reason: Reason) {
        self.remove(id);
        frames::put_reset(&mut self.out, id, reason);
    }

    /// Forgets a stream, and drops its call where it has not ended.
    fn remove(&mut self, id: u32) {
        let Some(stream) = self.streams.remove(&id) else { return };
        if stream.held.is_some() {
            self.unfinished -= 1;
        }
        if let State::Sending(sending) = &stream.state {
            self.unsent_bytes -= sending.whole_bytes();
        }
    }

    /// Gives each stream its turn that has something to do, and puts out what can be sent.
    pub(super) fn run(&mut self) {
        let mut woken = std::mem::take(&mut self.woken);
        self.turns.take(&mut woken);
        for id in woken.drain(..) {
            self.turn(id);
        }
        self.woken = woken;
        while self.unsent_bytes <= UNSENT_BYTES_MAX
            && let Some(id) = self.begun.pop_front()
        {
            self.turn(id);
            self.hold(id);
        }
        if std::mem::take(&mut self.window_grew) {
            let waiting = self.streams.iter().filter(|(_, stream)| matches!(stream.state, State::Sending(_)));
            let mut waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
            waiting.sort_unstable();
            waiting.into_iter().for_each(|id| self.send_soon(id));
        }
        self.send();
    }

    /// A request that did not come whole at once, and has no answer yet, counts in the budget for bodies.
    fn hold(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if !stream.arriving || matches!(stream.state, State::Sending(_)) {
            return;
        }
        let bytes = if self.unfinished < UNFINISHED_FREE { 0 } else { UNFINISHED_BYTES };
        match self.service.config.bodies.try_take(bytes) {
            Some(held) => {
                stream.held = Some(held);
                self.unfinished += 1;
            }
            None => self.reset(id, Reason::Refused),
        }
    }

    fn turn(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.line.begin_turn();
        if stream.arriving
            && let Some(bytes) = stream.line.more_wanted()
        {
            stream.window_in += i64::from(bytes);
            frames::put_window_update(&mut self.out, id, bytes);
        }
        if let State::Begun(request) = &mut stream.state {
            let Some(request) = request.take() else { return };
            stream.state = State::Answering(self.service.call(*request));
        }
        match &mut stream.state {
            State::Answering(answering) => {
                if let Poll::Ready(response) = poll_on(&stream.line, answering.as_mut()) {
                    self.respond(id, response);
                }
            }
            _ => self.send_soon(id),
        }
    }

    /// Puts out an answer's headers; its body follows as the client takes it.
    fn respond(&mut self, id: u32, response: Response<Body>) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.held.take().is_some() {
            self.unfinished -= 1;
        }
        match Sending::begin(id, response, stream.head_only, &mut self.encoder, &mut self.out) {
            Some(sending) => {
                self.unsent_bytes += sending.whole_bytes();
                stream.state = State::Sending(sending);
                self.send_soon(id);
            }
            None => self.finish(id),
        }
    }

    /// An answer is out.
    fn finish(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(&id).filter(|stream| stream.arriving) {
            // The rest of the request is not wanted. But curl 7.88 drops the answer at a reset: who can end without one gets none.
            let can_end =
                stream.missing_bytes.is_some_and(|bytes| i128::from(bytes) <= i128::from(stream.window_in));
            if can_end && self.draining.len() < DRAINING_MAX {
                self.draining.push_back(id);
            } else {
                frames::put_reset(&mut self.out, id, Reason::None);
            }
        }
        self.remove(id);
    }

    /// One frame for each stream that has something to send, again and again, while the client and the socket take them.
    fn send(&mut self) {
        while self.out.len() < OUT_BYTES_MAX {
            let Some(id) = self.senders.pop_front() else { return };
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let State::Sending(sending) = &mut stream.state else { continue };
            let window = self.window_out.min(self.stream_window_out + stream.credit);
            let before = sending.whole_bytes();
            let sent = sending.step(&stream.line, window, &mut self.encoder, &mut self.out);
            self.unsent_bytes -= before - sending.whole_bytes();
            match sent {
                Sent::Data(bytes) => {
                    self.window_out -= bytes as i64;
                    stream.credit -= bytes as i64;
                    self.senders.push_back(id);
                }
                Sent::LastData(bytes) => {
                    self.window_out -= bytes as i64;
                    self.finish(id);
                }
                Sent::Nothing => stream.sends = false,
                Sent::NoWindow if self.window_out <= 0 => {
                    self.senders.push_front(id);
                    return;
                }
                Sent::NoWindow => stream.sends = false,
                Sent::Broken => self.reset(id, Reason::Internal),
            }
        }
    }

    /// Whether more could be put out at once.
    pub(super) fn has_more(&self) -> bool {
        (!self.senders.is_empty() && self.window_out > 0)
            || (!self.begun.is_empty() && self.unsent_bytes <= UNSENT_BYTES_MAX)
    }

    /// Rests until a stream is woken, with as little memory as it needs. False: one was already.
    pub(super) fn rest(&mut self, waker: &Waker) -> bool {
        if self.streams.is_empty() {
            self.streams.shrink_to(LISTS_REST_MAX);
            self.begun.shrink_to(LISTS_REST_MAX);
            self.senders.shrink_to(LISTS_REST_MAX);
            self.woken.shrink_to(LISTS_REST_MAX);
        }
        self.turns.rest(waker)
    }

    /// Asks the client for a sign of life. False: the last one was not answered.
    pub(super) fn ask_alive(&mut self) -> bool {
        if std::mem::replace(&mut self.asked_alive, true) {
            return false;
        }
        frames::put_ping(&mut self.out, 0, &ALIVE_PING);
        true
    }

    /// Something came from the client.
    pub(super) fn heard(&mut self) {
        self.asked_alive = false;
    }

    /// No more requests are taken; those that are on their way are answered.
    pub(super) fn leave(&mut self) {
        if self.leaving == Leaving::No {
            self.leaving = Leaving::Told;
            frames::put_go_away(&mut self.out, WINDOW_BYTES_MAX as u32, Reason::None, "");
            frames::put_ping(&mut self.out, 0, &LEAVING_PING);
        }
    }

    /// All that was asked before a stop is answered.
    pub(super) fn has_left(&self) -> bool {
        matches!(self.leaving, Leaving::After(_)) && self.streams.is_empty()
    }

    /// The client broke the protocol: it is told so, and that is the last.
    pub(super) fn fail(&mut self, reason: Reason, why: &str) {
        self.streams.clear();
        frames::put_go_away(&mut self.out, self.last, reason, why);
    }
}
