//! What goes over a connection: packages of a length (4 bytes, little-endian), a command, flags, an id of 16 bytes that an answer repeats,
//! a name and a password where the flags say so, and a message.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message;
use quorate_models::streams::EventId;

const LENGTH_BYTES: usize = 4;
const HEAD_BYTES: usize = 1 + 1 + 16;
const HAS_LOGIN: u8 = 1;

/// What an answer repeats.
pub type Id = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Package {
    pub command: u8,
    pub id: Id,
    pub login: Option<(String, Vec<u8>)>,
    pub body: Bytes,
}

/// Why bytes are no package.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadPackage {
    #[error("a package of {0} bytes is too long")]
    Long(usize),
    #[error("a package ends too early")]
    Short,
}

/// The first package, once it is whole.
pub fn take(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Package>, BadPackage> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max {
        return Err(BadPackage::Long(length));
    }
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    let mut rest = buffer.split_to(length).freeze();
    if rest.len() < HEAD_BYTES {
        return Err(BadPackage::Short);
    }
    let (command, flags) = (rest.get_u8(), rest.get_u8());
    let mut id = [0; 16];
    rest.copy_to_slice(&mut id);
    let login = if flags & HAS_LOGIN == 0 {
        None
    } else {
        let mut part = || {
            let len = if rest.is_empty() { 0 } else { usize::from(rest.get_u8()) };
            if len > rest.len() { Err(BadPackage::Short) } else { Ok(rest.split_to(len)) }
        };
        let (name, password) = (part()?, part()?);
        Some((String::from_utf8_lossy(&name).into_owned(), password.to_vec()))
    };
    Ok(Some(Package { command, id, login, body: rest }))
}

/// A package of a command, about what `id` names.
pub fn package(command: u8, id: &Id, message: &impl Message) -> Bytes {
    let length = HEAD_BYTES + message.encoded_len();
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + length);
    out.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
    out.put_slice(&[command, 0]);
    out.put_slice(id);
    message.encode_raw(&mut out);
    out.freeze()
}

/// The same with a text in place of a message.
pub fn text(command: u8, id: &Id, text: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + HEAD_BYTES + text.len());
    out.put_u32_le(u32::try_from(HEAD_BYTES + text.len()).unwrap_or(u32::MAX));
    out.put_slice(&[command, 0]);
    out.put_slice(id);
    out.put_slice(text);
    out.freeze()
}

/// Ids of events have their first three parts the other way round here. `None`: it has not 16 bytes.
pub fn event_id(bytes: &[u8]) -> Option<EventId> {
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
    fn packages_are_taken_one_by_one_and_bad_ones_refused() {
        let mut buffer = BytesMut::from(&package(0x03, &[7; 16], &())[..]);
        let with_login = [&[0xB0, 1][..], &[8; 16], b"\x03ann\x01x", b"rest"].concat();
        buffer.put_u32_le(with_login.len() as u32);
        buffer.put_slice(&with_login);
        let ping = Package { command: 0x03, id: [7; 16], login: None, body: Bytes::new() };
        assert_eq!(take(&mut buffer, 100), Ok(Some(ping)));
        let read = take(&mut buffer, 100).expect("fine").expect("whole");
        assert_eq!(read.login, Some(("ann".to_owned(), b"x".to_vec())));
        assert_eq!((read.body, take(&mut buffer, 100)), ("rest".into(), Ok(None)));
        let of = |bytes: &[u8]| take(&mut BytesMut::from(bytes), 100);
        assert_eq!(of(&[101, 0, 0, 0]), Err(BadPackage::Long(101)));
        assert_eq!(of(&[1, 0, 0, 0, 3]), Err(BadPackage::Short));
        let cut = [&[19, 0, 0, 0, 0xB0, 1][..], &[8; 16], &[9]].concat();
        assert_eq!(of(&cut), Err(BadPackage::Short));
    }

    #[test]
    fn ids_are_turned_round_and_back() {
        let id = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];
        let turned = event_id(&id).expect("16 bytes");
        assert_eq!(turned[..8], [3, 2, 1, 0, 5, 4, 7, 6]);
        assert_eq!((event_id(&turned), event_id(&id[1..])), (Some(id), None));
    }
}
