//! Frames as bytes and back. What follows the header of each kind is in `docs/formats/peer-frames.md`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_ids::{ClusterId, Incarnation, LogIndex, Term};
use quorate_models::keys::{LeaseAnswer, LeaseQuestion};
use quorate_models::{Answer, ModelId, Question};

use super::{
    FRAME_BYTES_MAX, FRAME_HEADER_BYTES, ForwardRefusal, Forwarded, ForwardedBody, Frame, FrameError, Hello,
    SnapshotPoint, Space,
};
use crate::fields::{Reader, put_bytes};
use crate::frame::Lane;
use crate::kinds::Level;
use crate::roster::Pass;

const MAGIC: u32 = 0x5155_4f52; // "QUOR"
const PASS: u8 = 25;

impl Reader<Bytes, FrameError> {
    fn point(&mut self) -> Result<SnapshotPoint, FrameError> {
        Ok(SnapshotPoint { index: LogIndex(self.u64()?), term: Term(self.u64()?) })
    }
}

fn put_point(out: &mut BytesMut, point: SnapshotPoint) {
    out.put_u64_le(point.index.0);
    out.put_u64_le(point.term.0);
}

impl Frame {
    fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => 1,
            Self::Refused { .. } => 2,
            Self::Raft(_) => 3,
            Self::Forward { .. } => 4,
            Self::ForwardRefused { .. } => 5,
            Self::SnapshotOpen { .. } => 6,
            Self::SnapshotManifest { .. } => 7,
            Self::SnapshotGone { .. } => 8,
            Self::ChunkRequest { .. } => 9,
            Self::Chunk { .. } => 10,
            Self::SnapshotStatus { .. } => 11,
            Self::RecordRequest { .. } => 12,
            Self::Record { .. } => 13,
            Self::Hashes { .. } => 14,
            Self::Members { .. } => 15,
            Self::Questions { .. } => 16,
            Self::Answers { .. } => 17,
            Self::JoinQuestion(_) => 18,
            Self::JoinAnswer(_) => 19,
            Self::Transfer { .. } => 20,
            Self::Level(_) => 21,
            Self::Space(_) => 22,
            Self::Spared { .. } => 23,
            Self::Pass(_) => PASS,
        }
    }

    /// The whole frame, header included.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u64_le(0);
        out.put_u8(self.kind());
        out.put_u8(0);
        self.encode_body(&mut out);
        Self::seal(&mut out);
        out.freeze()
    }

    /// What [`Self::Raft`] with the bytes of `message` encodes to, with one copy of its entries.
    #[must_use]
    pub fn encode_raft(message: &quorate_consensus::Message) -> Bytes {
        let mut out = Vec::with_capacity(96 + 16 * message.entries_count() + message.entries_bytes());
        out.put_u64_le(0);
        out.put_u8(Self::Raft(Bytes::new()).kind());
        out.put_u8(0);
        message.encode(&mut out);
        Self::seal(&mut out);
        out.into()
    }

    /// Fills in length and checksum.
    fn seal(frame: &mut [u8]) {
        let rest = u32::try_from(frame.len() - 4).expect("a frame below the limit");
        let crc = crc32c::crc32c(&frame[8..]);
        frame[0..4].copy_from_slice(&rest.to_le_bytes());
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Self::Hello(hello) => {
                out.put_u32_le(MAGIC);
                out.put_u16_le(hello.version);
                out.put_u64_le(hello.cluster.0);
                out.put_u64_le(hello.member.0);
                out.put_u64_le(hello.incarnation.0);
                out.put_u8(hello.lane as u8);
                out.put_u64_le(hello.to.0);
            }
            Self::Refused { reason } => put_bytes(out, reason.as_bytes()),
            Self::Raft(message) | Self::JoinQuestion(message) | Self::JoinAnswer(message) => {
                out.put_slice(message);
            }
            Self::Forward { term, requests } => {
                out.put_u64_le(term.0);
                out.put_u32_le(u32::try_from(requests.len()).expect("a bounded batch"));
                for request in requests {
                    out.put_u64_le(request.start);
                    out.put_u64_le(request.seq);
                    match &request.body {
                        ForwardedBody::Command { model, command } => {
                            out.put_u8(0);
                            out.put_u16_le(model.0);
                            put_bytes(out, command);
                        }
                        ForwardedBody::Membership { request } => {
                            out.put_u8(1);
                            put_bytes(out, request);
                        }
                    }
                }
            }
            Self::ForwardRefused { start, term, seqs, reason } => {
                out.put_u64_le(*start);
                out.put_u64_le(term.0);
                out.put_u8(reason.code());
                out.put_u32_le(u32::try_from(seqs.len()).expect("a bounded batch"));
                seqs.iter().for_each(|seq| out.put_u64_le(*seq));
            }
            Self::SnapshotOpen { point } | Self::SnapshotGone { point } => put_point(out, *point),
            Self::SnapshotManifest { point, manifest } => {
                put_point(out, *point);
                put_bytes(out, manifest);
            }
            Self::ChunkRequest { point, file, offset, len } => {
                put_point(out, *point);
                put_bytes(out, file.as_bytes());
                out.put_u64_le(*offset);
                out.put_u32_le(*len);
            }
            Self::Chunk { point, file, offset, bytes } => {
                put_point(out, *point);
                put_bytes(out, file.as_bytes());
                out.put_u64_le(*offset);
                put_bytes(out, bytes);
            }
            Self::SnapshotStatus { point, installed } => {
                put_point(out, *point);
                out.put_u8(u8::from(*installed));
            }
            Self::RecordRequest { request, table, key, index, place } => {
                out.put_u64_le(*request);
                out.put_u8(*table);
                put_bytes(out, key);
                out.put_u64_le(index.0);
                out.put_u32_le(*place);
            }
            Self::Record { request, record } => {
                out.put_u64_le(*request);
                out.put_u8(u8::from(record.is_some()));
                put_bytes(out, record.as_deref().unwrap_or_default());
            }
            Self::Hashes { index, hash } => {
                out.put_u64_le(index.0);
                out.put_u64_le(*hash);
            }
            // These two are of leases. Another model that can be asked gets frames of its own.
            Self::Questions { asked } => {
                out.put_u32_le(u32::try_from(asked.len()).expect("a bounded batch"));
                for (start, seq, question) in asked {
                    let question: Question = *question;
                    let Question::Keys(LeaseQuestion { lease, renew }) = question;
                    out.put_u64_le(*start);
                    out.put_u64_le(*seq);
                    out.put_i64_le(lease);
                    out.put_u8(u8::from(renew));
                }
            }
            Self::Answers { start, answers } => {
                out.put_u64_le(*start);
                out.put_u32_le(u32::try_from(answers.len()).expect("a bounded batch"));
                for (seq, answer) in answers {
                    let answer: Answer = *answer;
                    let alive = match answer {
                        Answer::Keys(LeaseAnswer::Alive { ttl_seconds, remaining_nanos }) => {
                            Some((ttl_seconds, remaining_nanos))
                        }
                        Answer::Keys(LeaseAnswer::Missing) => None,
                    };
                    out.put_u64_le(*seq);
                    out.put_u8(u8::from(alive.is_some()));
                    let (ttl_seconds, remaining_nanos) = alive.unwrap_or_default();
                    out.put_i64_le(ttl_seconds);
                    out.put_u64_le(remaining_nanos);
                }
            }
            Self::Members { cluster, list } => {
                out.put_u64_le(cluster.0);
                put_bytes(out, list);
            }
            Self::Transfer { term, to } => {
                out.put_u64_le(term.0);
                out.put_u64_le(to.0);
            }
            Self::Level(level) => out.put_u16_le(level.0),
            Self::Space(space) => out.put_u8(*space as u8),
            Self::Spared { term } => out.put_u64_le(term.0),
            Self::Pass(pass) => out.put_u128_le(pass.0),
        }
    }

    /// How long the frame is whose first bytes are `header`; `None` if the length itself is not there yet.
    pub fn len_of(header: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(len) = header.get(0..4) else { return Ok(None) };
        let len = u32::from_le_bytes(len.try_into().expect("four bytes")) as usize + 4;
        if len > FRAME_BYTES_MAX {
            return Err(FrameError::Long(len));
        }
        if len < FRAME_HEADER_BYTES {
            return Err(FrameError::Short(len));
        }
        Ok(Some(len))
    }

    /// Whether the frame that begins so is a pass; `None` if too little of it is there.
    pub fn is_pass(header: &[u8]) -> Option<bool> {
        header.get(..FRAME_HEADER_BYTES).map(|header| header[FRAME_HEADER_BYTES - 2] == PASS)
    }

    /// Reads one whole frame, header included.
    pub fn decode(mut frame: Bytes) -> Result<Self, FrameError> {
        if Self::len_of(&frame)? != Some(frame.len()) || frame.len() < FRAME_HEADER_BYTES {
            return Err(FrameError::Short(frame.len()));
        }
        let crc = u32::from_le_bytes(frame[4..8].try_into().expect("four bytes"));
        if crc32c::crc32c(&frame[8..]) != crc {
            return Err(FrameError::Checksum);
        }
        let (kind, group) = (frame[8], frame[9]);
        if group != 0 {
            return Err(FrameError::Group(group));
        }
        frame.advance(FRAME_HEADER_BYTES);
        let mut r = Reader { rest: frame, error: FrameError::Body(kind) };
        let decoded = match kind {
            1 => {
                if r.u32()? != MAGIC {
                    return Err(FrameError::Magic);
                }
                Self::Hello(Hello {
                    version: r.u16()?,
                    cluster: ClusterId(r.u64()?),
                    member: r.id()?,
                    incarnation: Incarnation(r.u64()?),
                    lane: Lane::from_byte(r.u8()?).ok_or(FrameError::Body(kind))?,
                    to: r.id()?,
                })
            }
            2 => Self::Refused { reason: r.string()? },
            3 => return Ok(Self::Raft(r.rest)),
            18 => return Ok(Self::JoinQuestion(r.rest)),
            19 => return Ok(Self::JoinAnswer(r.rest)),
            4 => {
                let term = Term(r.u64()?);
                let requests = r.list(|r| {
                    let (start, seq) = (r.u64()?, r.u64()?);
                    let body = match r.u8()? {
                        0 => ForwardedBody::Command { model: ModelId(r.u16()?), command: r.bytes()? },
                        1 => ForwardedBody::Membership { request: r.bytes()? },
                        _ => return Err(FrameError::Body(kind)),
                    };
                    Ok(Forwarded { start, seq, body })
                })?;
                Self::Forward { term, requests }
            }
            5 => {
                let (start, term) = (r.u64()?, Term(r.u64()?));
                let reason = ForwardRefusal::from_code(r.u8()?).ok_or(FrameError::Body(kind))?;
                Self::ForwardRefused { start, term, seqs: r.list(Reader::u64)?, reason }
            }
            6 => Self::SnapshotOpen { point: r.point()? },
            7 => Self::SnapshotManifest { point: r.point()?, manifest: r.bytes()? },
            8 => Self::SnapshotGone { point: r.point()? },
            9 => Self::ChunkRequest { point: r.point()?, file: r.string()?, offset: r.u64()?, len: r.u32()? },
            10 => Self::Chunk { point: r.point()?, file: r.string()?, offset: r.u64()?, bytes: r.bytes()? },
            11 => Self::SnapshotStatus { point: r.point()?, installed: r.u8()? == 1 },
            12 => Self::RecordRequest {
                request: r.u64()?,
                table: r.u8()?,
                key: r.bytes()?,
                index: LogIndex(r.u64()?),
                place: r.u32()?,
            },
            13 => {
                let (request, present) = (r.u64()?, r.u8()? == 1);
                let record = r.bytes()?;
                Self::Record { request, record: present.then_some(record) }
            }
            14 => Self::Hashes { index: LogIndex(r.u64()?), hash: r.u64()? },
            15 => Self::Members { cluster: ClusterId(r.u64()?), list: r.bytes()? },
            16 => {
                let asked = r.list(|r| {
                    let (start, seq) = (r.u64()?, r.u64()?);
                    let question = LeaseQuestion { lease: r.u64()? as i64, renew: r.u8()? == 1 };
                    Ok((start, seq, Question::Keys(question)))
                })?;
                Self::Questions { asked }
            }
            17 => {
                let start = r.u64()?;
                let answers = r.list(|r| {
                    let (seq, is_alive) = (r.u64()?, r.u8()? == 1);
                    let alive =
                        LeaseAnswer::Alive { ttl_seconds: r.u64()? as i64, remaining_nanos: r.u64()? };
                    Ok((seq, Answer::Keys(if is_alive { alive } else { LeaseAnswer::Missing })))
                })?;
                Self::Answers { start, answers }
            }
            20 => Self::Transfer { term: Term(r.u64()?), to: r.id()? },
            21 => Self::Level(Level(r.u16()?)),
            22 => Self::Space(Space::from_byte(r.u8()?).ok_or(FrameError::Body(kind))?),
            23 => Self::Spared { term: Term(r.u64()?) },
            PASS => Self::Pass(Pass(r.u128()?)),
            _ => return Err(FrameError::Kind(kind)),
        };
        r.end(decoded)
    }
}
