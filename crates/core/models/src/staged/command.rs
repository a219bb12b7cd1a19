//! What stages a command, as bytes of the log, and how a command is cut into it. `docs/formats/staged.md` is the specification.

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::LogIndex;

use super::PIECE_BYTES;
use crate::ModelId;
use crate::parts::{self, put_bytes};

const VERSION: u8 = 1;
/// So much of a command's beginning stands in its commit: beyond kind, version, and on whose behalf it is.
const HEAD_BYTES: usize = 512;

pub(super) mod kind {
    pub const BEGIN: u8 = 1;
    pub const PIECE: u8 = 2;
    pub const COMMIT: u8 = 3;
    pub const EXPIRE: u8 = 4;
}

#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Reserves room for a command of `bytes`. The index of this entry is the name of its blob.
    Begin {
        bytes: u64,
    },
    Piece {
        blob: LogIndex,
        number: u32,
        bytes: Bytes,
    },
    /// The staged command takes effect here.
    Commit(Commit),
    /// Ends a blob whose last piece is long ago, by this entry's stamp. Only a leader asks for it.
    Expire,
}

/// What a staged command must be, once its pieces are put together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub blob: LogIndex,
    pub model: ModelId,
    pub bytes: u64,
    /// CRC32C of the whole command.
    pub crc: u32,
    /// How the command begins: by this it is known who can apply it.
    pub head: Bytes,
}

parts::decode_error!("staging", {});

/// Encodes a command.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let payload = if let Command::Piece { bytes, .. } = command { bytes.len() } else { HEAD_BYTES };
    let mut out = Vec::with_capacity(32 + payload);
    match command {
        Command::Begin { bytes } => {
            out.extend_from_slice(&[kind::BEGIN, VERSION]);
            put_varint(&mut out, *bytes);
        }
        Command::Piece { blob, number, bytes } => {
            out.extend_from_slice(&[kind::PIECE, VERSION]);
            put_varint(&mut out, blob.0);
            put_varint(&mut out, u64::from(*number));
            out.extend_from_slice(bytes);
        }
        Command::Commit(Commit { blob, model, bytes, crc, head }) => {
            out.extend_from_slice(&[kind::COMMIT, VERSION]);
            put_varint(&mut out, blob.0);
            put_varint(&mut out, u64::from(model.0));
            put_varint(&mut out, *bytes);
            put_varint(&mut out, u64::from(*crc));
            put_bytes(&mut out, head);
        }
        Command::Expire => out.extend_from_slice(&[kind::EXPIRE, VERSION]),
    }
    out.into()
}

/// Decodes a command; what is long is a slice of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = parts::Input::<DecodeError>::new(bytes);
    let (kind, version) = (input.byte("its kind")?, input.byte("its version")?);
    if version != VERSION {
        return Err(DecodeError::Unknown { kind, version });
    }
    let command = match kind {
        kind::BEGIN => Command::Begin { bytes: input.varint("a length")? },
        kind::PIECE => {
            let blob = LogIndex(input.varint("a blob")?);
            let number = narrow(input.varint("a number")?, "a number")?;
            return Ok(Command::Piece { blob, number, bytes: input.rest() });
        }
        kind::COMMIT => {
            let blob = LogIndex(input.varint("a blob")?);
            let model = ModelId(narrow(input.varint("a model")?, "a model")?);
            // Neither the members' own requests nor a commit come in pieces.
            if model == ModelId::MEMBER || model == ModelId::STAGED {
                return Err(DecodeError::Meaningless { what: "a model", value: model.0.into() });
            }
            let bytes = input.varint("a length")?;
            let crc = narrow(input.varint("a checksum")?, "a checksum")?;
            Command::Commit(Commit { blob, model, bytes, crc, head: input.bounded(HEAD_BYTES, "a head")? })
        }
        kind::EXPIRE => Command::Expire,
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.left() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

fn narrow<T: TryFrom<u64>>(value: u64, what: &'static str) -> Result<T, DecodeError> {
    T::try_from(value).map_err(|_| DecodeError::Meaningless { what, value })
}

/// Model and beginning of the command that takes effect with this one, if one does.
#[must_use]
pub fn head(command: &Bytes) -> Option<(ModelId, Bytes)> {
    match decode(command) {
        Ok(Command::Commit(Commit { model, head, .. })) => Some((model, head)),
        _ => None,
    }
}

/// A command that is to be staged, and what has to be proposed for it: the beginning, each piece, the commit.
#[derive(Clone, Debug)]
pub struct Cut {
    model: ModelId,
    command: Bytes,
    piece_bytes: usize,
}

impl Cut {
    #[must_use]
    pub fn new(model: ModelId, command: Bytes) -> Self {
        Self::into_pieces_of(PIECE_BYTES, model, command)
    }

    /// The same in pieces of another size.
    #[must_use]
    pub fn into_pieces_of(piece_bytes: usize, model: ModelId, command: Bytes) -> Self {
        assert!(piece_bytes > 0, "a piece holds something");
        Self { model, command, piece_bytes }
    }

    #[must_use]
    pub fn begin(&self) -> Bytes {
        encode(&Command::Begin { bytes: self.command.len() as u64 })
    }

    /// How many pieces there are.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        u32::try_from(self.command.len().div_ceil(self.piece_bytes)).expect("commands are bounded")
    }

    /// Piece `number`, counted from 0, of a command that was begun at `blob`.
    #[must_use]
    pub fn piece(&self, blob: LogIndex, number: u32) -> Bytes {
        let from = number as usize * self.piece_bytes;
        let to = self.command.len().min(from + self.piece_bytes);
        encode(&Command::Piece { blob, number, bytes: self.command.slice(from..to) })
    }

    #[must_use]
    pub fn commit(&self, blob: LogIndex) -> Bytes {
        self.end(blob, self.command.len() as u64, crc32c::crc32c(&self.command))
    }

    /// Ends the blob with no effect: a commit that no pieces fit, since the checksum of no bytes is 0.
    #[must_use]
    pub fn abort(&self, blob: LogIndex) -> Bytes {
        self.end(blob, 0, 1)
    }

    fn end(&self, blob: LogIndex, bytes: u64, crc: u32) -> Bytes {
        let head = self.command.slice(..self.command.len().min(HEAD_BYTES));
        encode(&Command::Commit(Commit { blob, model: self.model, bytes, crc, head }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_reads_back_as_written_and_a_cut_one_is_refused() {
        let cut = Cut::into_pieces_of(4, ModelId::KEYS, Bytes::from_static(b"0123456789"));
        assert_eq!(cut.pieces(), 3);
        let blob = LogIndex(300);
        assert_eq!(
            decode(&cut.piece(blob, 2)),
            Ok(Command::Piece { blob, number: 2, bytes: Bytes::from_static(b"89") })
        );
        for bytes in [cut.begin(), cut.commit(blob), encode(&Command::Expire)] {
            let command = decode(&bytes).expect("as written");
            assert_eq!(encode(&command), bytes);
            for keep in 0..bytes.len() {
                assert!(decode(&bytes.slice(..keep)).is_err());
            }
        }
        assert_eq!(head(&cut.commit(blob)), Some((ModelId::KEYS, Bytes::from_static(b"0123456789"))));
        assert_eq!(head(&cut.begin()), None);
    }

    #[test]
    fn neither_a_commit_nor_a_change_of_the_members_is_staged() {
        for model in [ModelId::STAGED, ModelId::MEMBER] {
            let commit = Cut::new(model, Bytes::from_static(b"x")).commit(LogIndex(2));
            assert!(matches!(decode(&commit), Err(DecodeError::Meaningless { .. })));
        }
    }
}
