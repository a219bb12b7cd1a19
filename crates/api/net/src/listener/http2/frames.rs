//! Frames of HTTP/2 as bytes (RFC 9113, sections 4, 6 and 7).

/// What stands before each frame's payload: its length, kind, flags and stream.
pub(super) const HEAD_BYTES: usize = 9;
/// The largest payload that either side may send where nothing else was agreed on; we never ask for more.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16_384;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

/// Of DATA and HEADERS.
pub(super) const END_STREAM: u8 = 0x1;
/// Of SETTINGS and PING.
pub(super) const ACK: u8 = 0x1;
/// Of HEADERS and CONTINUATION.
pub(super) const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const WITH_PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

pub(super) const SETTING_TABLE_BYTES: u16 = 1;
pub(super) const SETTING_PUSH: u16 = 2;
pub(super) const SETTING_STREAMS_MAX: u16 = 3;
pub(super) const SETTING_WINDOW_BYTES: u16 = 4;
pub(super) const SETTING_PAYLOAD_BYTES: u16 = 5;
pub(super) const SETTING_HEADER_BYTES: u16 = 6;

/// Why a stream or a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    None = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    /// Nothing was done: the client may ask again.
    Refused = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// What a client did wrong, and what it costs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Stream(u32, Reason),
    Connection(Reason, &'static str),
}

/// One frame that came whole.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame at the start of `bytes`, and what is behind it. `None`: it is not whole yet.
    pub(super) fn first(bytes: &'a [u8]) -> Result<Option<(Self, &'a [u8])>, Fault> {
        let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        if len > PAYLOAD_BYTES_MAX {
            return Err(Fault::Connection(Reason::FrameSize, "a frame is larger than was agreed on"));
        }
        let Some((payload, rest)) = rest.split_at_checked(len) else { return Ok(None) };
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & 0x7fff_ffff;
        Ok(Some((Self { kind: head[3], flags: head[4], stream, payload }, rest)))
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of DATA and HEADERS without what pads it.
    pub(super) fn unpadded(&self) -> Result<&'a [u8], Fault> {
        const TOO_MUCH: Fault = Fault::Connection(Reason::Protocol, "a frame has more padding than payload");
        if !self.has(PADDED) {
            return Ok(self.payload);
        }
        let (padding, rest) = self.payload.split_first().ok_or(TOO_MUCH)?;
        let len = rest.len().checked_sub(usize::from(*padding)).ok_or(TOO_MUCH)?;
        Ok(&rest[..len])
    }

    /// The part of a header block in HEADERS.
    pub(super) fn header_block(&self) -> Result<&'a [u8], Fault> {
        let payload = self.unpadded()?;
        if !self.has(WITH_PRIORITY) {
            return Ok(payload);
        }
        let (priority, block) = payload
            .split_first_chunk::<PRIORITY_BYTES>()
            .ok_or(Fault::Connection(Reason::FrameSize, "HEADERS is too short for its priority"))?;
        check_priority(self.stream, priority)?;
        Ok(block)
    }

    /// A PRIORITY frame says nothing that we follow, but it has to be one.
    pub(super) fn check_priority(&self) -> Result<(), Fault> {
        if self.stream == 0 {
            return Err(Fault::Connection(Reason::Protocol, "PRIORITY is for no stream"));
        }
        let priority = self.payload.try_into();
        let priority = priority
            .map_err(|_| Fault::Connection(Reason::FrameSize, "PRIORITY does not have its length"))?;
        check_priority(self.stream, priority)
    }

    /// The number that RST_STREAM and WINDOW_UPDATE carry.
    pub(super) fn number(&self) -> Result<u32, Fault> {
        let bytes = self.payload.try_into();
        bytes
            .map(u32::from_be_bytes)
            .map_err(|_| Fault::Connection(Reason::FrameSize, "a frame does not have the length of its kind"))
    }

    /// The settings in SETTINGS.
    pub(super) fn settings(&self) -> Result<impl Iterator<Item = (u16, u32)> + use<'a>, Fault> {
        const SETTING_BYTES: usize = 6;
        let (settings, rest) = self.payload.as_chunks::<SETTING_BYTES>();
        if !rest.is_empty() || (self.has(ACK) && !settings.is_empty()) {
            return Err(Fault::Connection(Reason::FrameSize, "SETTINGS has a length that it can't have"));
        }
        Ok(settings
            .iter()
            .map(|[a, b, value @ ..]| (u16::from_be_bytes([*a, *b]), u32::from_be_bytes(*value))))
    }
}

fn check_priority(stream: u32, priority: &[u8; PRIORITY_BYTES]) -> Result<(), Fault> {
    let [a, b, c, d, _weight] = *priority;
    let depends_on = u32::from_be_bytes([a, b, c, d]) & 0x7fff_ffff;
    if depends_on == stream {
        return Err(Fault::Connection(Reason::Protocol, "a stream depends on itself"));
    }
    Ok(())
}

/// Puts the head of a frame.
pub(super) fn put_head(out: &mut Vec<u8>, len: usize, kind: u8, flags: u8, stream: u32) {
    debug_assert!(len <= PAYLOAD_BYTES_MAX, "a frame of {len} bytes");
    let [_, a, b, c] = (len as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

pub(super) fn put_reset(out: &mut Vec<u8>, stream: u32, reason: Reason) {
    put_head(out, 4, RST_STREAM, 0, stream);
    out.extend_from_slice(&(reason as u32).to_be_bytes());
}

pub(super) fn put_window_update(out: &mut Vec<u8>, stream: u32, bytes: u32) {
    put_head(out, 4, WINDOW_UPDATE, 0, stream);
    out.extend_from_slice(&bytes.to_be_bytes());
}

pub(super) fn put_ping(out: &mut Vec<u8>, flags: u8, payload: &[u8; 8]) {
    put_head(out, payload.len(), PING, flags, 0);
    out.extend_from_slice(payload);
}

pub(super) fn put_go_away(out: &mut Vec<u8>, last: u32, reason: Reason, why: &str) {
    put_head(out, 8 + why.len(), GOAWAY, 0, 0);
    out.extend_from_slice(&last.to_be_bytes());
    out.extend_from_slice(&(reason as u32).to_be_bytes());
    out.extend_from_slice(why.as_bytes());
}

pub(super) fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    put_head(out, settings.len() * 6, SETTINGS, 0, 0);
    for (name, value) in settings {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}
