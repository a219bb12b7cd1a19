//! The state of one HTTP/2 connection, without I/O. It consumes frames, runs the calls, and produces frames.
//!
//! The cost of any client input is proportional to its length. There is therefore no limit on the number of
//! resets, pings or settings, which could disconnect a legitimate client. Memory is bounded as follows:
//!
//! - A request that is reset before it starts is never executed. One that is reset later is dropped.
//! - Incomplete requests are charged to the body budget, beyond a small allowance per connection. When the
//!   budget is exhausted, new streams are refused, which clients treat as retryable.
//! - A client that does not read its responses gets no new ones (see [`UNSENT_BYTES_MAX`]). It is no longer
//!   read from once its pending control frames alone exceed a limit (see `driver`).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use http::{Method, Request, Response, StatusCode};

use super::frames::{
    self, ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, ErrorCode, Frame, GOAWAY, HEADERS, PING,
    PRIORITY, PUSH_PROMISE, ProtocolError, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use super::head::{RequestHeadBuilder, RequestHeadError};
use super::hpack::{HpackDecoder, HpackEncoder};
use super::ready_queue::{Http2Body, ReadyQueue, StreamShared, poll_on};
use super::sending::{ResponseWriter, SendProgress};
use crate::fairness::Permit;
use crate::listener::connection::RequestRouter;
use crate::listener::request_body::{RequestAborted, RequestBody};
use crate::listener::{Body, ResponseFuture};

/// The receive window of one stream. The next constant is that of the connection.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The initial window size defined by the protocol.
const WINDOW_BYTES_DEFAULT: u32 = 65_535;
const WINDOW_BYTES_MAX: i64 = 0x7fff_ffff;
/// The maximum number of frames in one request's header block.
const HEADER_FRAMES_MAX: usize = 64;
/// The number of incomplete requests per connection that are not charged to the body budget.
const UNFINISHED_FREE: usize = 16;
/// The charge for each further incomplete request, which covers its headers and handler state.
const UNFINISHED_BYTES: usize = 8 << 10;
/// The limit on buffered response bytes that the client has not read. Beyond it, no new requests are started.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// The amount of buffered output at which no more DATA frames are produced.
pub(super) const OUT_BYTES_MAX: usize = 128 << 10;
/// The capacity to which the stream collections shrink when the connection is idle.
const IDLE_CAPACITY: usize = 16;
/// The maximum number of completed streams whose remaining request data is drained. Further ones are reset.
const DRAINING_MAX: usize = 16;
/// The payload of the shutdown ping. Its acknowledgment proves that all requests sent before the GOAWAY have
/// arrived.
const SHUTDOWN_PING: [u8; 8] = *b"leaving!";
const KEEPALIVE_PING: [u8; 8] = *b"alive?!?";

struct Http2Stream {
    shared: Arc<StreamShared>,
    state: StreamPhase,
    /// Whether this is a `HEAD` request, whose response has no body.
    head_only: bool,
    /// Whether the client is still sending the request.
    is_receiving: bool,
    /// The number of body bytes still expected, if `Content-Length` was given.
    remaining_bytes: Option<u64>,
    /// The remaining receive window, in bytes.
    window_in: i64,
    /// The send window minus the initial window size: the client's window updates minus the bytes sent.
    credit: i64,
    /// Whether the stream is in the send queue.
    is_queued: bool,
    /// The body budget reserved for a request that is still arriving.
    reservation: Option<Permit>,
}

enum StreamPhase {
    Received(Option<Box<Request<RequestBody>>>),
    Handling(ResponseFuture),
    Sending(ResponseWriter),
}

impl Drop for Http2Stream {
    fn drop(&mut self) {
        self.shared.end(Err(RequestAborted::new("the client canceled the request")));
    }
}

/// An incomplete header block.
struct PartialHeaderBlock {
    stream: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
    frames: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownState {
    Open,
    /// The first GOAWAY has been sent. Requests may still be in flight.
    Announced,
    /// The final GOAWAY has been sent. Streams after this ID are refused.
    After(u32),
}

pub(super) struct Http2Session {
    service: RequestRouter,
    ready: Arc<ReadyQueue>,
    decoder: HpackDecoder,
    pub(super) encoder: HpackEncoder,
    streams: HashMap<u32, Http2Stream>,
    /// The streams whose requests have been received but not started.
    unstarted: VecDeque<u32>,
    /// The streams that have data to send. Each appears at most once.
    senders: VecDeque<u32>,
    woken: Vec<u32>,
    /// Completed streams whose remaining request data is being discarded.
    draining: VecDeque<u32>,
    /// The highest stream ID that the client has opened.
    last_stream_id: u32,
    block: Option<PartialHeaderBlock>,
    received_settings: bool,
    /// The bytes received on all streams since the last connection-level window update.
    received_bytes: u32,
    unfinished: usize,
    window_out: i64,
    /// The initial send window of each stream, as set by the client.
    stream_window_out: i64,
    /// Whether that initial window has grown, so that blocked streams may continue.
    window_grew: bool,
    /// The bytes of buffered responses that have not been sent.
    unsent_bytes: usize,
    shutdown: ShutdownState,
    is_ping_outstanding: bool,
    /// The encoded frames to write to the socket.
    pub(super) out: Vec<u8>,
}

impl Http2Session {
    pub(super) fn new(service: RequestRouter) -> Self {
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
            ready: Arc::default(),
            decoder: HpackDecoder::new(),
            encoder: HpackEncoder::new(),
            streams: HashMap::new(),
            unstarted: VecDeque::new(),
            senders: VecDeque::new(),
            woken: Vec::new(),
            draining: VecDeque::new(),
            last_stream_id: 0,
            block: None,
            received_settings: false,
            received_bytes: 0,
            unfinished: 0,
            window_out: i64::from(WINDOW_BYTES_DEFAULT),
            stream_window_out: i64::from(WINDOW_BYTES_DEFAULT),
            window_grew: false,
            unsent_bytes: 0,
            shutdown: ShutdownState::Open,
            is_ping_outstanding: false,
            out,
        }
    }

    /// Processes the complete frames at the start of `bytes`, and returns the number of bytes consumed.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<usize, (ErrorCode, &'static str)> {
        let mut rest = bytes;
        loop {
            let error = match Frame::parse(rest) {
                Ok(None) => return Ok(bytes.len() - rest.len()),
                Ok(Some((frame, tail))) => {
                    rest = tail;
                    self.handle_frame(&frame).err()
                }
                Err(error) => Some(error),
            };
            match error {
                None => {}
                Some(ProtocolError::Stream(stream, reason)) => self.reset(stream, reason),
                Some(ProtocolError::Connection(reason, message)) => return Err((reason, message)),
            }
        }
    }

    fn handle_frame(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        let protocol_error = |message| Err(ProtocolError::Connection(ErrorCode::Protocol, message));
        if self.block.is_some() && frame.kind != CONTINUATION {
            return protocol_error("a header block was interrupted by another frame");
        }
        if !std::mem::replace(&mut self.received_settings, true) && (frame.kind != SETTINGS || frame.has(ACK))
        {
            return protocol_error("the first frame is not SETTINGS");
        }
        match (frame.kind, frame.stream) {
            (DATA | HEADERS | RST_STREAM | CONTINUATION, 0) => {
                protocol_error("stream-level frame on stream 0")
            }
            (SETTINGS | PING | GOAWAY, 1..) => protocol_error("connection-level frame on a nonzero stream"),
            (DATA, _) => self.handle_data(frame),
            (HEADERS, _) => {
                let (ends_stream, block) = (frame.has(END_STREAM), frame.header_block()?);
                if frame.has(END_HEADERS) {
                    return self.handle_headers(frame.stream, ends_stream, block);
                }
                let bytes = block.to_vec();
                self.block = Some(PartialHeaderBlock { stream: frame.stream, ends_stream, bytes, frames: 1 });
                Ok(())
            }
            (CONTINUATION, _) => self.handle_continuation(frame),
            (PRIORITY, _) => frame.check_priority(),
            (RST_STREAM, stream) => {
                frame.u32_payload()?;
                if stream > self.last_stream_id {
                    return protocol_error("RST_STREAM on an idle stream");
                }
                self.draining.retain(|id| *id != stream);
                self.remove(stream);
                Ok(())
            }
            (SETTINGS, _) => self.handle_settings(frame),
            (PUSH_PROMISE, _) => protocol_error("a client must not send PUSH_PROMISE"),
            (PING, _) => self.handle_ping(frame),
            (WINDOW_UPDATE, stream) => self.handle_window_update(stream, frame.u32_payload()?),
            // Ignore unknown frame types, and GOAWAY, after which the client closes the connection once it
            // has its responses.
            _ => Ok(()),
        }
    }

    fn handle_data(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        let len = frame.payload.len() as u32;
        let data = frame.unpadded()?;
        self.received_bytes += len;
        if self.received_bytes > CONNECTION_WINDOW_BYTES {
            return Err(ProtocolError::Connection(
                ErrorCode::FlowControl,
                "DATA exceeds the connection window",
            ));
        }
        // Replenish the connection window immediately. Memory is bounded by other means, and a call that
        // reads slowly must not block the others.
        if self.received_bytes >= CONNECTION_WINDOW_BYTES / 2 {
            frames::put_window_update(&mut self.out, 0, std::mem::take(&mut self.received_bytes));
        }
        let Some(stream) = self.streams.get_mut(&frame.stream) else {
            if frame.stream > self.last_stream_id {
                return Err(ProtocolError::Connection(ErrorCode::Protocol, "DATA on an idle stream"));
            }
            let index = self.draining.iter().position(|id| *id == frame.stream);
            let index = index.ok_or(ProtocolError::Stream(frame.stream, ErrorCode::StreamClosed))?;
            if frame.has(END_STREAM) {
                self.draining.remove(index);
            }
            return Ok(());
        };
        if !stream.is_receiving {
            return Err(ProtocolError::Stream(frame.stream, ErrorCode::StreamClosed));
        }
        stream.window_in -= i64::from(len);
        if stream.window_in < 0 {
            return Err(ProtocolError::Stream(frame.stream, ErrorCode::FlowControl));
        }
        if let Some(remaining) = &mut stream.remaining_bytes {
            let rest = remaining.checked_sub(data.len() as u64);
            *remaining = rest.ok_or(ProtocolError::Stream(frame.stream, ErrorCode::Protocol))?;
        }
        let reserve = |bytes| self.service.config.bodies.try_reserve(self.service.client.address, bytes);
        if len > 0 && !stream.shared.push(data, len - data.len() as u32, reserve) {
            return Err(ProtocolError::Stream(frame.stream, ErrorCode::EnhanceYourCalm));
        }
        if frame.has(END_STREAM) { self.end_request(frame.stream) } else { Ok(()) }
    }

    /// Handles the end of a request's body.
    fn end_request(&mut self, id: u32) -> Result<(), ProtocolError> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        if stream.remaining_bytes.is_some_and(|remaining| remaining > 0) {
            return Err(ProtocolError::Stream(id, ErrorCode::Protocol));
        }
        stream.is_receiving = false;
        if stream.reservation.take().is_some() {
            self.unfinished -= 1;
        }
        stream.shared.end(Ok(()));
        Ok(())
    }

    fn handle_continuation(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        let block = self.block.take().filter(|block| block.stream == frame.stream);
        let Some(mut block) = block else {
            return Err(ProtocolError::Connection(
                ErrorCode::Protocol,
                "CONTINUATION without a header block",
            ));
        };
        block.bytes.extend_from_slice(frame.payload);
        block.frames += 1;
        if frame.has(END_HEADERS) {
            return self.handle_headers(block.stream, block.ends_stream, &block.bytes);
        }
        if block.bytes.len() > self.service.config.header_bytes_max || block.frames > HEADER_FRAMES_MAX {
            return Err(ProtocolError::Connection(
                ErrorCode::EnhanceYourCalm,
                "the header block is too large",
            ));
        }
        self.block = Some(block);
        Ok(())
    }

    /// Handles a complete header block, which either starts a request or contains its trailers.
    fn handle_headers(&mut self, id: u32, ends_stream: bool, block: &[u8]) -> Result<(), ProtocolError> {
        let mut head = RequestHeadBuilder::new(self.service.config.header_bytes_max);
        // Always decode the block, because the HPACK tables of both sides must stay in sync.
        self.decoder.decode(block, |field, bytes| head.add_field(field, bytes)).map_err(|_| {
            ProtocolError::Connection(ErrorCode::Compression, "cannot decode the header block")
        })?;
        if let Some(stream) = self.streams.get(&id) {
            if !stream.is_receiving {
                return Err(ProtocolError::Stream(id, ErrorCode::StreamClosed));
            }
            if !ends_stream || !head.is_trailers() {
                return Err(ProtocolError::Stream(id, ErrorCode::Protocol));
            }
            return self.end_request(id);
        }
        if id == self.last_stream_id {
            return Err(ProtocolError::Connection(ErrorCode::StreamClosed, "HEADERS on a closed stream"));
        }
        if id < self.last_stream_id || id.is_multiple_of(2) {
            return Err(ProtocolError::Connection(
                ErrorCode::Protocol,
                "invalid stream ID for a new request",
            ));
        }
        self.last_stream_id = id;
        if matches!(self.shutdown, ShutdownState::After(last_stream_id) if id > last_stream_id)
            || self.streams.len() >= self.service.config.streams_max as usize
        {
            return Err(ProtocolError::Stream(id, ErrorCode::RefusedStream));
        }
        self.open_stream(id, ends_stream, head)
    }

    fn open_stream(
        &mut self,
        id: u32,
        ends_stream: bool,
        head: RequestHeadBuilder,
    ) -> Result<(), ProtocolError> {
        let remaining_bytes =
            head.content_length().map_err(|_| ProtocolError::Stream(id, ErrorCode::Protocol))?;
        if ends_stream && remaining_bytes.is_some_and(|remaining| remaining > 0) {
            return Err(ProtocolError::Stream(id, ErrorCode::Protocol));
        }
        let shared = StreamShared::new(id, Arc::clone(&self.ready));
        if ends_stream {
            shared.end(Ok(()));
        }
        let body = RequestBody::Http2(Http2Body { shared: Arc::clone(&shared) });
        let mut head_only = false;
        let state = match head.build(body) {
            Ok(request) => {
                head_only = request.method() == Method::HEAD;
                StreamPhase::Received(Some(Box::new(request)))
            }
            Err(RequestHeadError::Malformed) => return Err(ProtocolError::Stream(id, ErrorCode::Protocol)),
            Err(RequestHeadError::TooLarge) => {
                let mut response = Response::new(Body::full("the request has too many headers\n".into()));
                *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                StreamPhase::Handling(Box::pin(std::future::ready(response)))
            }
        };
        let stream = Http2Stream {
            shared,
            state,
            head_only,
            is_receiving: !ends_stream,
            remaining_bytes,
            window_in: i64::from(STREAM_WINDOW_BYTES),
            credit: 0,
            is_queued: false,
            reservation: None,
        };
        self.streams.insert(id, stream);
        self.unstarted.push_back(id);
        Ok(())
    }

    fn handle_settings(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        for (name, value) in frame.settings()? {
            match (name, value) {
                (frames::SETTING_TABLE_BYTES, bytes_max) => self.encoder.set_table_bytes_max(bytes_max),
                (frames::SETTING_PUSH, 2..) => {
                    return Err(ProtocolError::Connection(
                        ErrorCode::Protocol,
                        "SETTINGS_ENABLE_PUSH must be 0 or 1",
                    ));
                }
                (frames::SETTING_WINDOW_BYTES, bytes) => {
                    if i64::from(bytes) > WINDOW_BYTES_MAX {
                        return Err(ProtocolError::Connection(
                            ErrorCode::FlowControl,
                            "the initial window size is too large",
                        ));
                    }
                    self.window_grew |= i64::from(bytes) > self.stream_window_out;
                    self.stream_window_out = i64::from(bytes);
                }
                (frames::SETTING_PAYLOAD_BYTES, ..=0x3fff | 0x100_0000..) => {
                    return Err(ProtocolError::Connection(
                        ErrorCode::Protocol,
                        "SETTINGS_MAX_FRAME_SIZE is out of range",
                    ));
                }
                _ => {}
            }
        }
        if !frame.has(ACK) {
            frames::put_frame_header(&mut self.out, 0, SETTINGS, ACK, 0);
        }
        Ok(())
    }

    fn handle_ping(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        let payload: &[u8; 8] = frame.payload.try_into().map_err(|_| {
            ProtocolError::Connection(ErrorCode::FrameSize, "PING frame has an invalid length")
        })?;
        if !frame.has(ACK) {
            frames::put_ping(&mut self.out, ACK, payload);
        } else if *payload == SHUTDOWN_PING && self.shutdown == ShutdownState::Announced {
            self.shutdown = ShutdownState::After(self.last_stream_id);
            frames::put_go_away(&mut self.out, self.last_stream_id, ErrorCode::NoError, "");
        }
        Ok(())
    }

    fn handle_window_update(&mut self, id: u32, bytes: u32) -> Result<(), ProtocolError> {
        let bytes = i64::from(bytes & 0x7fff_ffff);
        if id == 0 {
            self.window_out += bytes;
            return match bytes {
                0 => Err(ProtocolError::Connection(
                    ErrorCode::Protocol,
                    "WINDOW_UPDATE with an increment of 0",
                )),
                _ if self.window_out > WINDOW_BYTES_MAX => Err(ProtocolError::Connection(
                    ErrorCode::FlowControl,
                    "the connection window is too large",
                )),
                _ => Ok(()),
            };
        }
        if id > self.last_stream_id {
            return Err(ProtocolError::Connection(ErrorCode::Protocol, "WINDOW_UPDATE on an idle stream"));
        }
        if bytes == 0 {
            return Err(ProtocolError::Stream(id, ErrorCode::Protocol));
        }
        // A closed stream has nothing left to send, so validate its update against the initial window.
        let mut closed = 0;
        let credit = self.streams.get_mut(&id).map_or(&mut closed, |stream| &mut stream.credit);
        *credit += bytes;
        if *credit + self.stream_window_out > WINDOW_BYTES_MAX {
            return Err(ProtocolError::Stream(id, ErrorCode::FlowControl));
        }
        self.schedule_send(id);
        Ok(())
    }

    fn schedule_send(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && matches!(stream.state, StreamPhase::Sending(_))
            && !std::mem::replace(&mut stream.is_queued, true)
        {
            self.senders.push_back(id);
        }
    }

    fn reset(&mut self, id: u32, reason: ErrorCode) {
        self.remove(id);
        frames::put_reset(&mut self.out, id, reason);
    }

    /// Removes a stream, and drops its call if that is still running.
    fn remove(&mut self, id: u32) {
        let Some(stream) = self.streams.remove(&id) else { return };
        if stream.reservation.is_some() {
            self.unfinished -= 1;
        }
        if let StreamPhase::Sending(sending) = &stream.state {
            self.unsent_bytes -= sending.buffered_bytes();
        }
    }

    /// Polls each stream that can make progress, and produces the frames that can be sent.
    pub(super) fn run(&mut self) {
        let mut woken = std::mem::take(&mut self.woken);
        self.ready.drain_into(&mut woken);
        for id in woken.drain(..) {
            self.poll_stream(id);
        }
        self.woken = woken;
        while self.unsent_bytes <= UNSENT_BYTES_MAX
            && let Some(id) = self.unstarted.pop_front()
        {
            self.poll_stream(id);
            self.charge_unfinished(id);
        }
        if std::mem::take(&mut self.window_grew) {
            let waiting =
                self.streams.iter().filter(|(_, stream)| matches!(stream.state, StreamPhase::Sending(_)));
            let mut waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
            waiting.sort_unstable();
            waiting.into_iter().for_each(|id| self.schedule_send(id));
        }
        self.send();
    }

    /// Charges a request that is still arriving and has no response yet to the body budget. Refuses the
    /// stream if the budget is exhausted.
    fn charge_unfinished(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if !stream.is_receiving || matches!(stream.state, StreamPhase::Sending(_)) {
            return;
        }
        let bytes = if self.unfinished < UNFINISHED_FREE { 0 } else { UNFINISHED_BYTES };
        match self.service.config.bodies.try_reserve(self.service.client.address, bytes) {
            Some(reservation) => {
                stream.reservation = Some(reservation);
                self.unfinished += 1;
            }
            None => self.reset(id, ErrorCode::RefusedStream),
        }
    }

    fn poll_stream(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.shared.mark_dequeued();
        if stream.is_receiving
            && let Some(bytes) = stream.shared.take_window_increment()
        {
            stream.window_in += i64::from(bytes);
            frames::put_window_update(&mut self.out, id, bytes);
        }
        if let StreamPhase::Received(request) = &mut stream.state {
            let Some(request) = request.take() else { return };
            stream.state = StreamPhase::Handling(self.service.call(*request));
        }
        match &mut stream.state {
            StreamPhase::Handling(response_future) => {
                if let Poll::Ready(response) = poll_on(&stream.shared, response_future.as_mut()) {
                    self.respond(id, response);
                }
            }
            _ => self.schedule_send(id),
        }
    }

    /// Writes a response's headers. Its body follows as flow control allows.
    fn respond(&mut self, id: u32, response: Response<Body>) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.reservation.take().is_some() {
            self.unfinished -= 1;
        }
        match ResponseWriter::begin(id, response, stream.head_only, &mut self.encoder, &mut self.out) {
            Some(sending) => {
                self.unsent_bytes += sending.buffered_bytes();
                stream.state = StreamPhase::Sending(sending);
                self.schedule_send(id);
            }
            None => self.finish(id),
        }
    }

    /// Finishes a stream whose response is complete.
    fn finish(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(&id).filter(|stream| stream.is_receiving) {
            // The rest of the request is not needed. But curl 7.88 discards the response if the stream is
            // reset, so avoid the reset if the client can finish within its window.
            let can_end =
                stream.remaining_bytes.is_some_and(|bytes| i128::from(bytes) <= i128::from(stream.window_in));
            if can_end && self.draining.len() < DRAINING_MAX {
                self.draining.push_back(id);
            } else {
                frames::put_reset(&mut self.out, id, ErrorCode::NoError);
            }
        }
        self.remove(id);
    }

    /// Sends one frame per ready stream in round-robin order, while flow control and the output buffer allow.
    fn send(&mut self) {
        while self.out.len() < OUT_BYTES_MAX {
            let Some(id) = self.senders.pop_front() else { return };
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let StreamPhase::Sending(sending) = &mut stream.state else { continue };
            let window = self.window_out.min(self.stream_window_out + stream.credit);
            let before = sending.buffered_bytes();
            let sent = sending.step(&stream.shared, window, &mut self.encoder, &mut self.out);
            self.unsent_bytes -= before - sending.buffered_bytes();
            match sent {
                SendProgress::Data(bytes) => {
                    self.window_out -= bytes as i64;
                    stream.credit -= bytes as i64;
                    self.senders.push_back(id);
                }
                SendProgress::LastData(bytes) => {
                    self.window_out -= bytes as i64;
                    self.finish(id);
                }
                SendProgress::Pending => stream.is_queued = false,
                SendProgress::NoWindow if self.window_out <= 0 => {
                    self.senders.push_front(id);
                    return;
                }
                SendProgress::NoWindow => stream.is_queued = false,
                SendProgress::Aborted => self.reset(id, ErrorCode::Internal),
            }
        }
    }

    /// Returns whether more output could be produced immediately.
    pub(super) fn has_more(&self) -> bool {
        (!self.senders.is_empty() && self.window_out > 0)
            || (!self.unstarted.is_empty() && self.unsent_bytes <= UNSENT_BYTES_MAX)
    }

    /// Registers `waker` to be woken by any stream, and releases spare memory. Returns `false` if a stream
    /// has already been woken.
    pub(super) fn park(&mut self, waker: &Waker) -> bool {
        if self.streams.is_empty() {
            self.streams.shrink_to(IDLE_CAPACITY);
            self.unstarted.shrink_to(IDLE_CAPACITY);
            self.senders.shrink_to(IDLE_CAPACITY);
            self.woken.shrink_to(IDLE_CAPACITY);
        }
        self.ready.park(waker)
    }

    /// Sends a keep-alive ping. Returns `false` if nothing has been received since the previous one.
    pub(super) fn send_keepalive_ping(&mut self) -> bool {
        if std::mem::replace(&mut self.is_ping_outstanding, true) {
            return false;
        }
        frames::put_ping(&mut self.out, 0, &KEEPALIVE_PING);
        true
    }

    /// Records that data was received from the client.
    pub(super) fn record_activity(&mut self) {
        self.is_ping_outstanding = false;
    }

    /// Starts a graceful shutdown. New requests are refused, and those already in flight are completed.
    pub(super) fn start_shutdown(&mut self) {
        if self.shutdown == ShutdownState::Open {
            self.shutdown = ShutdownState::Announced;
            frames::put_go_away(&mut self.out, WINDOW_BYTES_MAX as u32, ErrorCode::NoError, "");
            frames::put_ping(&mut self.out, 0, &SHUTDOWN_PING);
        }
    }

    /// Returns whether all requests accepted before the shutdown have been completed.
    pub(super) fn is_shutdown_complete(&self) -> bool {
        matches!(self.shutdown, ShutdownState::After(_)) && self.streams.is_empty()
    }

    /// Fails the connection after a protocol error: drops all streams and sends a final GOAWAY.
    pub(super) fn fail(&mut self, reason: ErrorCode, message: &str) {
        self.streams.clear();
        frames::put_go_away(&mut self.out, self.last_stream_id, reason, message);
    }
}
