//! The erasure commands and their log encoding. Each may appear in the log any number of times.

use bytes::Bytes;
use quorate_codec::put_varints;
use quorate_ids::MemberId;

use crate::encoding;

const VERSION: u8 = 1;

pub(super) mod kind {
    pub const REQUEST: u8 = 1;
    pub const BEGIN: u8 = 2;
    pub const REPORT: u8 = 3;
}

/// A command of the erasure model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Requests the erasure of everything that earlier entries have removed.
    Request,
    /// Tells all members to carry out a requested erasure. Only the leader proposes this.
    Begin { number: u64 },
    /// Records that a member has carried out an erasure.
    Report { member: MemberId, number: u64 },
}

encoding::decode_error!("data erasure", {});

/// Encodes a command.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let mut out = Vec::new();
    match *command {
        Command::Request => out.extend([kind::REQUEST, VERSION]),
        Command::Begin { number } => {
            put_varints(encoding::put_tag(&mut out, [kind::BEGIN, VERSION]), [number])
        }
        Command::Report { member, number } => {
            put_varints(encoding::put_tag(&mut out, [kind::REPORT, VERSION]), [member.0, number])
        }
    }
    out.into()
}

/// Decodes a command.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = encoding::CommandReader::<DecodeError>::new(bytes);
    let command = match (input.byte("its kind")?, input.byte("its version")?) {
        (kind::REQUEST, VERSION) => Command::Request,
        (kind::BEGIN, VERSION) => Command::Begin { number: input.varint("an erasure number")? },
        (kind::REPORT, VERSION) => Command::Report {
            member: MemberId(input.varint("a member ID")?),
            number: input.varint("an erasure number")?,
        },
        (kind, version) => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.remaining() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}
