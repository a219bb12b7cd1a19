//! The wire format of HTTP/2 frames (RFC 9113, sections 4, 6 and 7).

/// The size of a frame header, which holds the length, type, flags and stream ID.
pub(super) const FRAME_HEADER_BYTES: usize = 9;
/// The default maximum payload size. This server never advertises a larger one.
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

/// A flag of DATA and HEADERS frames.
pub(super) const END_STREAM: u8 = 0x1;
/// A flag of SETTINGS and PING frames.
pub(super) const ACK: u8 = 0x1;
/// A flag of HEADERS and CONTINUATION frames.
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

/// The HTTP/2 error code with which a stream or connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    /// The request was not processed, so the client may retry it.
    RefusedStream = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// A client's protocol violation, which ends either one stream or the whole connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProtocolError {
    Stream(u32, ErrorCode),
    Connection(ErrorCode, &'static str),
}

/// A complete frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the frame at the start of `bytes`, and returns it with the remaining bytes. Returns `None` if
    /// the frame is incomplete.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Option<(Self, &'a [u8])>, ProtocolError> {
        let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        if len > PAYLOAD_BYTES_MAX {
            return Err(ProtocolError::Connection(
                ErrorCode::FrameSize,
                "frame exceeds the maximum frame size",
            ));
        }
        let Some((payload, rest)) = rest.split_at_checked(len) else { return Ok(None) };
        let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]) & 0x7fff_ffff;
        Ok(Some((Self { kind: header[3], flags: header[4], stream, payload }, rest)))
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of a DATA or HEADERS frame without its padding.
    pub(super) fn unpadded(&self) -> Result<&'a [u8], ProtocolError> {
        const EXCESS_PADDING: ProtocolError =
            ProtocolError::Connection(ErrorCode::Protocol, "padding is longer than the payload");
        if !self.has(PADDED) {
            return Ok(self.payload);
        }
        let (padding, rest) = self.payload.split_first().ok_or(EXCESS_PADDING)?;
        let len = rest.len().checked_sub(usize::from(*padding)).ok_or(EXCESS_PADDING)?;
        Ok(&rest[..len])
    }

    /// Returns the header block fragment of a HEADERS frame.
    pub(super) fn header_block(&self) -> Result<&'a [u8], ProtocolError> {
        let payload = self.unpadded()?;
        if !self.has(WITH_PRIORITY) {
            return Ok(payload);
        }
        let (priority, block) =
            payload.split_first_chunk::<PRIORITY_BYTES>().ok_or(ProtocolError::Connection(
                ErrorCode::FrameSize,
                "HEADERS frame is too short for its priority fields",
            ))?;
        check_priority(self.stream, priority)?;
        Ok(block)
    }

    /// Validates a PRIORITY frame. Its contents are otherwise ignored.
    pub(super) fn check_priority(&self) -> Result<(), ProtocolError> {
        if self.stream == 0 {
            return Err(ProtocolError::Connection(ErrorCode::Protocol, "PRIORITY frame on stream 0"));
        }
        let priority = self.payload.try_into();
        let priority = priority.map_err(|_| {
            ProtocolError::Connection(ErrorCode::FrameSize, "PRIORITY frame has an invalid length")
        })?;
        check_priority(self.stream, priority)
    }

    /// Returns the 32-bit payload of an RST_STREAM or WINDOW_UPDATE frame.
    pub(super) fn u32_payload(&self) -> Result<u32, ProtocolError> {
        let bytes = self.payload.try_into();
        bytes.map(u32::from_be_bytes).map_err(|_| {
            ProtocolError::Connection(ErrorCode::FrameSize, "frame has an invalid length for its type")
        })
    }

    /// Returns the identifier-value pairs of a SETTINGS frame.
    pub(super) fn settings(&self) -> Result<impl Iterator<Item = (u16, u32)> + use<'a>, ProtocolError> {
        const SETTING_BYTES: usize = 6;
        let (settings, rest) = self.payload.as_chunks::<SETTING_BYTES>();
        if !rest.is_empty() || (self.has(ACK) && !settings.is_empty()) {
            return Err(ProtocolError::Connection(
                ErrorCode::FrameSize,
                "SETTINGS frame has an invalid length",
            ));
        }
        Ok(settings
            .iter()
            .map(|[a, b, value @ ..]| (u16::from_be_bytes([*a, *b]), u32::from_be_bytes(*value))))
    }
}

fn check_priority(stream: u32, priority: &[u8; PRIORITY_BYTES]) -> Result<(), ProtocolError> {
    let [a, b, c, d, _weight] = *priority;
    let depends_on = u32::from_be_bytes([a, b, c, d]) & 0x7fff_ffff;
    if depends_on == stream {
        return Err(ProtocolError::Connection(ErrorCode::Protocol, "a stream depends on itself"));
    }
    Ok(())
}

/// Appends a frame header.
pub(super) fn put_frame_header(out: &mut Vec<u8>, len: usize, kind: u8, flags: u8, stream: u32) {
    debug_assert!(len <= PAYLOAD_BYTES_MAX, "a frame of {len} bytes");
    let [_, a, b, c] = (len as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

pub(super) fn put_reset(out: &mut Vec<u8>, stream: u32, reason: ErrorCode) {
    put_frame_header(out, 4, RST_STREAM, 0, stream);
    out.extend_from_slice(&(reason as u32).to_be_bytes());
}

pub(super) fn put_window_update(out: &mut Vec<u8>, stream: u32, bytes: u32) {
    put_frame_header(out, 4, WINDOW_UPDATE, 0, stream);
    out.extend_from_slice(&bytes.to_be_bytes());
}

pub(super) fn put_ping(out: &mut Vec<u8>, flags: u8, payload: &[u8; 8]) {
    put_frame_header(out, payload.len(), PING, flags, 0);
    out.extend_from_slice(payload);
}

pub(super) fn put_go_away(out: &mut Vec<u8>, last: u32, reason: ErrorCode, debug_data: &str) {
    put_frame_header(out, 8 + debug_data.len(), GOAWAY, 0, 0);
    out.extend_from_slice(&last.to_be_bytes());
    out.extend_from_slice(&(reason as u32).to_be_bytes());
    out.extend_from_slice(debug_data.as_bytes());
}

pub(super) fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    put_frame_header(out, settings.len() * 6, SETTINGS, 0, 0);
    for (name, value) in settings {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}
