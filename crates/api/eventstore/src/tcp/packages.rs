//! The framing of the TCP protocol. A package consists of a length (4 bytes, little-endian), a command,
//! flags, a 16-byte correlation ID, a user name and password if the flags say so, and a message.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message;
use quorate_models::streams::EventId;

const LENGTH_BYTES: usize = 4;
const HEADER_BYTES: usize = 1 + 1 + 16;
const HAS_LOGIN: u8 = 1;

/// The correlation ID, which a response copies from its request.
pub type CorrelationId = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Package {
    pub command: u8,
    pub id: CorrelationId,
    pub login: Option<(String, Vec<u8>)>,
    pub body: Bytes,
}

/// An error in the framing of a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackageError {
    #[error("a package of {0} bytes is too long")]
    TooLong(usize),
    #[error("a package is truncated")]
    Truncated,
}

/// Removes and returns up to `count_max` complete packages. One read can bring in hundreds of thousands, and
/// each takes far more memory while it is handled than in the buffer.
pub fn decode_packages(
    buffer: &mut BytesMut,
    bytes_max: usize,
    count_max: usize,
) -> Result<Vec<Package>, PackageError> {
    std::iter::from_fn(|| decode_package(buffer, bytes_max).transpose()).take(count_max).collect()
}

/// Removes and returns the first package in `buffer`, or `None` if it is still incomplete.
fn decode_package(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Package>, PackageError> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max {
        return Err(PackageError::TooLong(length));
    }
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    let mut rest = buffer.split_to(length).freeze();
    if rest.len() < HEADER_BYTES {
        return Err(PackageError::Truncated);
    }
    let (command, flags) = (rest.get_u8(), rest.get_u8());
    let mut id = [0; 16];
    rest.copy_to_slice(&mut id);
    let login = if flags & HAS_LOGIN == 0 {
        None
    } else {
        let mut part = || {
            let len = if rest.is_empty() { 0 } else { usize::from(rest.get_u8()) };
            if len > rest.len() { Err(PackageError::Truncated) } else { Ok(rest.split_to(len)) }
        };
        let (name, password) = (part()?, part()?);
        Some((String::from_utf8_lossy(&name).into_owned(), password.to_vec()))
    };
    Ok(Some(Package { command, id, login, body: rest }))
}

/// Encodes a package with the given command, correlation ID and message.
pub fn package(command: u8, id: &CorrelationId, message: &impl Message) -> Bytes {
    let length = HEADER_BYTES + message.encoded_len();
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + length);
    out.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
    out.put_slice(&[command, 0]);
    out.put_slice(id);
    message.encode_raw(&mut out);
    out.freeze()
}

/// Encodes a package whose body is plain text instead of a message.
pub fn text(command: u8, id: &CorrelationId, text: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + HEADER_BYTES + text.len());
    out.put_u32_le(u32::try_from(HEADER_BYTES + text.len()).unwrap_or(u32::MAX));
    out.put_slice(&[command, 0]);
    out.put_slice(id);
    out.put_slice(text);
    out.freeze()
}

/// Converts an event ID to or from this protocol's byte order, in which the first three UUID fields are
/// reversed. Returns `None` if it is not 16 bytes long.
pub fn swap_event_id_byte_order(bytes: &[u8]) -> Option<EventId> {
    let mut id: EventId = bytes.try_into().ok()?;
    id[..4].reverse();
    id[4..6].reverse();
    id[6..8].reverse();
    Some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_decode_in_order_and_invalid_ones_are_rejected() {
        let mut buffer = BytesMut::from(&package(0x03, &[7; 16], &())[..]);
        let with_login = [&[0xB0, 1][..], &[8; 16], b"\x03ann\x01x", b"rest"].concat();
        buffer.put_u32_le(with_login.len() as u32);
        buffer.put_slice(&with_login);
        let ping = Package { command: 0x03, id: [7; 16], login: None, body: Bytes::new() };
        assert_eq!(decode_package(&mut buffer, 100), Ok(Some(ping)));
        let read =
            decode_package(&mut buffer, 100).expect("the package is valid").expect("the package is complete");
        assert_eq!(read.login, Some(("ann".to_owned(), b"x".to_vec())));
        assert_eq!((read.body, decode_package(&mut buffer, 100)), ("rest".into(), Ok(None)));
        let decode = |bytes: &[u8]| decode_package(&mut BytesMut::from(bytes), 100);
        assert_eq!(decode(&[101, 0, 0, 0]), Err(PackageError::TooLong(101)));
        assert_eq!(decode(&[1, 0, 0, 0, 3]), Err(PackageError::Truncated));
        let truncated = [&[19, 0, 0, 0, 0xB0, 1][..], &[8; 16], &[9]].concat();
        assert_eq!(decode(&truncated), Err(PackageError::Truncated));
    }

    #[test]
    fn packages_beyond_the_limit_stay_in_the_buffer() {
        let mut buffer = BytesMut::from(&package(0x03, &[7; 16], &()).repeat(5)[..]);
        let counts = [0, 3, 3, 3].map(|max| decode_packages(&mut buffer, 100, max).map(|all| all.len()));
        assert_eq!(counts, [0, 3, 2, 0].map(Ok));
    }

    #[test]
    fn event_id_byte_order_round_trips() {
        let id = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];
        let swapped = swap_event_id_byte_order(&id).expect("the ID has 16 bytes");
        assert_eq!(swapped[..8], [3, 2, 1, 0, 5, 4, 7, 6]);
        assert_eq!(
            (swap_event_id_byte_order(&swapped), swap_event_id_byte_order(&id[1..])),
            (Some(id), None)
        );
    }
}
