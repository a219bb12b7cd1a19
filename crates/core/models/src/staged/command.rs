//! The staging commands, their log encoding, and the splitting of a large command into them.
//! `docs/formats/staged.md` is the specification.

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::LogIndex;

use super::CHUNK_BYTES;
use crate::ModelId;
use crate::encoding::{self, put_bytes};

const VERSION: u8 = 1;
/// The length of the command prefix that is copied into the commit. It is enough for the kind, the version
/// and the authorization.
const HEAD_BYTES: usize = 512;

pub(super) mod kind {
    pub const BEGIN: u8 = 1;
    pub const CHUNK: u8 = 2;
    pub const COMMIT: u8 = 3;
    pub const EXPIRE: u8 = 4;
}

/// A step in staging a command that is too large for one log entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Reserves space for a command of `bytes` bytes. The index of this entry becomes the blob's ID.
    Begin {
        bytes: u64,
    },
    Chunk {
        blob: LogIndex,
        number: u32,
        bytes: Bytes,
    },
    /// Applies the staged command.
    Commit(StagedCommit),
    /// Discards a blob that has been idle for too long according to this entry's timestamp. Only the leader
    /// proposes this.
    Expire,
}

/// The description that a staged command must match once its chunks are assembled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedCommit {
    pub blob: LogIndex,
    pub model: ModelId,
    pub bytes: u64,
    /// The CRC32C of the complete command.
    pub crc: u32,
    /// The first bytes of the command, which determine the feature version required to apply it.
    pub head: Bytes,
}

encoding::decode_error!("staging", {});

/// Encodes a command.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let payload = if let Command::Chunk { bytes, .. } = command { bytes.len() } else { HEAD_BYTES };
    let mut out = Vec::with_capacity(32 + payload);
    match command {
        Command::Begin { bytes } => {
            out.extend_from_slice(&[kind::BEGIN, VERSION]);
            put_varint(&mut out, *bytes);
        }
        Command::Chunk { blob, number, bytes } => {
            out.extend_from_slice(&[kind::CHUNK, VERSION]);
            put_varint(&mut out, blob.0);
            put_varint(&mut out, u64::from(*number));
            out.extend_from_slice(bytes);
        }
        Command::Commit(StagedCommit { blob, model, bytes, crc, head }) => {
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

/// Decodes a command. Long fields are slices of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = encoding::CommandReader::<DecodeError>::new(bytes);
    let (kind, version) = (input.byte("its kind")?, input.byte("its version")?);
    if version != VERSION {
        return Err(DecodeError::Unknown { kind, version });
    }
    let command = match kind {
        kind::BEGIN => Command::Begin { bytes: input.varint("a length")? },
        kind::CHUNK => {
            let blob = LogIndex(input.varint("a blob")?);
            let number = narrow(input.varint("a chunk number")?, "a chunk number")?;
            return Ok(Command::Chunk { blob, number, bytes: input.rest() });
        }
        kind::COMMIT => {
            let blob = LogIndex(input.varint("a blob")?);
            let model = ModelId(narrow(input.varint("a model")?, "a model")?);
            // Membership commands and staging commands cannot themselves be staged.
            if model == ModelId::MEMBER || model == ModelId::STAGED {
                return Err(DecodeError::InvalidValue { what: "a model", value: model.0.into() });
            }
            let bytes = input.varint("a length")?;
            let crc = narrow(input.varint("a checksum")?, "a checksum")?;
            Command::Commit(StagedCommit {
                blob,
                model,
                bytes,
                crc,
                head: input.bounded_slice(HEAD_BYTES, "a command prefix")?,
            })
        }
        kind::EXPIRE => Command::Expire,
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.remaining() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

fn narrow<T: TryFrom<u64>>(value: u64, what: &'static str) -> Result<T, DecodeError> {
    T::try_from(value).map_err(|_| DecodeError::InvalidValue { what, value })
}

/// If `command` is a commit, returns the model and the first bytes of the command that it applies.
#[must_use]
pub fn head(command: &Bytes) -> Option<(ModelId, Bytes)> {
    match decode(command) {
        Ok(Command::Commit(StagedCommit { model, head, .. })) => Some((model, head)),
        _ => None,
    }
}

/// A large command split for staging. It produces the entries to propose: the begin, each chunk and the
/// commit.
#[derive(Clone, Debug)]
pub struct ChunkedCommand {
    model: ModelId,
    command: Bytes,
    chunk_bytes: usize,
}

impl ChunkedCommand {
    #[must_use]
    pub fn new(model: ModelId, command: Bytes) -> Self {
        Self::with_chunk_size(CHUNK_BYTES, model, command)
    }

    /// Like `new`, with a custom chunk size.
    #[must_use]
    pub fn with_chunk_size(chunk_bytes: usize, model: ModelId, command: Bytes) -> Self {
        assert!(chunk_bytes > 0, "the chunk size must be positive");
        Self { model, command, chunk_bytes }
    }

    #[must_use]
    pub fn begin(&self) -> Bytes {
        encode(&Command::Begin { bytes: self.command.len() as u64 })
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> u32 {
        u32::try_from(self.command.len().div_ceil(self.chunk_bytes)).expect("command sizes are limited")
    }

    /// Encodes chunk `number` (counted from 0) of the blob that began at log index `blob`.
    #[must_use]
    pub fn chunk(&self, blob: LogIndex, number: u32) -> Bytes {
        let from = number as usize * self.chunk_bytes;
        let to = self.command.len().min(from + self.chunk_bytes);
        encode(&Command::Chunk { blob, number, bytes: self.command.slice(from..to) })
    }

    #[must_use]
    pub fn commit(&self, blob: LogIndex) -> Bytes {
        self.encode_commit(blob, self.command.len() as u64, crc32c::crc32c(&self.command))
    }

    /// Encodes a commit that discards the blob. It can never match, because it claims checksum 1 for zero
    /// bytes, whose checksum is 0.
    #[must_use]
    pub fn abort(&self, blob: LogIndex) -> Bytes {
        self.encode_commit(blob, 0, 1)
    }

    fn encode_commit(&self, blob: LogIndex, bytes: u64, crc: u32) -> Bytes {
        let head = self.command.slice(..self.command.len().min(HEAD_BYTES));
        encode(&Command::Commit(StagedCommit { blob, model: self.model, bytes, crc, head }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_and_truncated_ones_are_rejected() {
        let chunked = ChunkedCommand::with_chunk_size(4, ModelId::KEYS, Bytes::from_static(b"0123456789"));
        assert_eq!(chunked.chunk_count(), 3);
        let blob = LogIndex(300);
        assert_eq!(
            decode(&chunked.chunk(blob, 2)),
            Ok(Command::Chunk { blob, number: 2, bytes: Bytes::from_static(b"89") })
        );
        for bytes in [chunked.begin(), chunked.commit(blob), encode(&Command::Expire)] {
            let command = decode(&bytes).expect("an encoded command decodes");
            assert_eq!(encode(&command), bytes);
            for len in 0..bytes.len() {
                assert!(decode(&bytes.slice(..len)).is_err());
            }
        }
        assert_eq!(head(&chunked.commit(blob)), Some((ModelId::KEYS, Bytes::from_static(b"0123456789"))));
        assert_eq!(head(&chunked.begin()), None);
    }

    #[test]
    fn staging_and_membership_commands_cannot_be_staged() {
        for model in [ModelId::STAGED, ModelId::MEMBER] {
            let commit = ChunkedCommand::new(model, Bytes::from_static(b"x")).commit(LogIndex(2));
            assert!(matches!(decode(&commit), Err(DecodeError::InvalidValue { .. })));
        }
    }
}
