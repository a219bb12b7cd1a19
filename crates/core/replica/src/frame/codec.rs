//! Encodes and decodes frames. `docs/formats/peer-frames.md` describes the body of each kind.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_ids::{ClusterId, Incarnation, LogIndex, Term};
use quorate_models::keys::{LeaseQuery, LeaseStatus};
use quorate_models::{BudgetShare, ModelId, Query, QueryResult};

use super::{
    ApplyFailure, ApplyStatus, DiskSpace, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, ForwardRejection,
    ForwardedBody, ForwardedRequest, Frame, FrameError, Hello, Priority, SnapshotId,
};
use crate::command_kinds::FeatureVersion;
use crate::fields::{FieldDecoder, FieldWriter};
use crate::peering::PeerToken;

const MAGIC: u32 = 0x5155_4f52; // "QUOR"
const RAFT: u8 = 3;
const TOKEN: u8 = 25;
const APPLY_STATUS: u8 = 30;

impl FieldDecoder<'_, FrameError> {
    fn point(&mut self) -> Result<SnapshotId, FrameError> {
        Ok(SnapshotId { index: LogIndex(self.u64()?), term: Term(self.u64()?) })
    }

    fn apply_status(&mut self) -> Result<ApplyStatus, FrameError> {
        let (applied, checkpoint) = (LogIndex(self.u64()?), self.point()?);
        let failure = (self.u8()? == 1).then(|| {
            let (index, fingerprint) = (LogIndex(self.u64()?), self.u32()?);
            Ok(ApplyFailure { index, fingerprint, is_first_attempt: self.u8()? == 1 })
        });
        Ok(ApplyStatus { applied, checkpoint, failure: failure.transpose()? })
    }
}

impl FieldWriter {
    /// Writes the header, with placeholders for the length and checksum.
    fn header(&mut self, kind: u8) -> &mut Self {
        self.u64(0).u8(kind).u8(0)
    }

    fn point(&mut self, point: &SnapshotId) -> &mut Self {
        self.u64(point.index.0).u64(point.term.0)
    }

    fn apply_status(&mut self, status: &ApplyStatus) -> &mut Self {
        self.u64(status.applied.0).point(&status.checkpoint).flag(status.failure.is_some());
        let Some(failure) = status.failure else { return self };
        self.u64(failure.index.0).u32(failure.fingerprint).flag(failure.is_first_attempt)
    }
}

impl Frame {
    /// Encodes the frame, including its header.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = FieldWriter(BytesMut::with_capacity(64));
        Self::finish_header(&mut self.write(&mut w).0);
        w.finish()
    }

    /// Encodes `message` as a [`Self::Raft`] frame, copying its entries only once.
    #[must_use]
    pub fn encode_raft(message: &quorate_consensus::Message) -> Bytes {
        let mut out = Vec::with_capacity(96 + 16 * message.entries_count() + message.entries_bytes());
        out.put_u64_le(0);
        out.put_u8(RAFT);
        out.put_u8(0);
        message.encode(&mut out);
        Self::finish_header(&mut out);
        out.into()
    }

    /// Fills in the length and checksum.
    fn finish_header(frame: &mut [u8]) {
        let rest = u32::try_from(frame.len() - 4).expect("a frame is smaller than the limit");
        let crc = crc32c::crc32c(&frame[8..]);
        frame[0..4].copy_from_slice(&rest.to_le_bytes());
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    fn write<'a>(&self, w: &'a mut FieldWriter) -> &'a mut FieldWriter {
        match self {
            Self::Hello(Hello { version, cluster, member, incarnation, priority, to }) => {
                w.header(1).u32(MAGIC).u16(*version);
                w.u64(cluster.0).u64(member.0).u64(incarnation.0).u8(*priority as u8).u64(to.0)
            }
            Self::Rejected { reason } => w.header(2).bytes(reason),
            Self::Raft(message) => w.header(RAFT).raw(message),
            Self::Forward { term, requests } => w.header(4).u64(term.0).list(requests, |w, request| {
                w.u64(request.run_id).u64(request.seq);
                match &request.body {
                    ForwardedBody::Command { model, share, command } => {
                        w.u8(0).u16(model.0).u8(share.halvings()).bytes(command)
                    }
                    ForwardedBody::Membership { request } => w.u8(1).bytes(request),
                }
            }),
            Self::ForwardRejected { run_id, term, seqs, reason } => {
                w.header(5).u64(*run_id).u64(term.0).u8(reason.code()).list(seqs, |w, seq| w.u64(*seq))
            }
            Self::SnapshotOpen { point } => w.header(6).point(point),
            Self::SnapshotManifest { point, manifest } => w.header(7).point(point).bytes(manifest),
            Self::SnapshotGone { point } => w.header(8).point(point),
            Self::ChunkRequest { point, file, offset, len } => {
                w.header(9).point(point).bytes(file).u64(*offset).u32(*len)
            }
            Self::Chunk { point, file, offset, bytes } => {
                w.header(10).point(point).bytes(file).u64(*offset).bytes(bytes)
            }
            Self::SnapshotStatus { point, installed } => w.header(11).point(point).flag(*installed),
            Self::RecordRequest { request, table, key, index, ordinal } => {
                w.header(12).u64(*request).u8(*table).bytes(key).u64(index.0).u32(*ordinal)
            }
            Self::Record { request, record } => {
                w.header(13).u64(*request).flag(record.is_some()).bytes(record.as_deref().unwrap_or_default())
            }
            Self::Hashes { index, hash } => w.header(14).u64(index.0).u64(*hash),
            Self::Members { cluster, list } => w.header(15).u64(cluster.0).bytes(list),
            // These two frames carry only lease queries. Another model with queries would need its own
            // frames.
            Self::Queries { queries } => w.header(16).list(queries, |w, &(run_id, seq, query)| {
                let Query::Keys(LeaseQuery { lease, renew }) = query;
                w.u64(run_id).u64(seq).u64(lease as u64).flag(renew)
            }),
            Self::QueryResults { run_id, results } => {
                w.header(17).u64(*run_id).list(results, |w, &(seq, result)| match result {
                    QueryResult::Keys(LeaseStatus::Alive { ttl_seconds, remaining_nanos }) => {
                        w.u64(seq).flag(true).u64(ttl_seconds as u64).u64(remaining_nanos)
                    }
                    QueryResult::Keys(LeaseStatus::NotFound) => w.u64(seq).flag(false).u64(0).u64(0),
                })
            }
            Self::JoinRequest(query) => w.header(18).raw(query),
            Self::JoinResponse(result) => w.header(19).raw(result),
            Self::TransferLeadership { term, to } => w.header(20).u64(term.0).u64(to.0),
            Self::FeatureVersion(feature_version) => w.header(21).u16(feature_version.0),
            Self::DiskSpace(space) => w.header(22).u8(*space as u8),
            Self::NotNeededForQuorum { term } => w.header(23).u64(term.0),
            Self::Stalled(is_stalled) => w.header(24).flag(*is_stalled),
            Self::Token(token) => w.header(TOKEN).u128(token.0),
            Self::ApplyStatus(status) => w.header(APPLY_STATUS).apply_status(status),
        }
    }

    /// Returns the length of the frame that starts with `header`, or `None` if the length field is
    /// incomplete.
    pub fn len_of(header: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(len) = header.get(0..4) else { return Ok(None) };
        let len = u32::from_le_bytes(len.try_into().expect("the slice has four bytes")) as usize + 4;
        if len > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong(len));
        }
        if len < FRAME_HEADER_BYTES {
            return Err(FrameError::TooShort(len));
        }
        Ok(Some(len))
    }

    /// Decodes one complete frame, including its header.
    pub fn decode(mut frame: Bytes) -> Result<Self, FrameError> {
        if Self::len_of(&frame)? != Some(frame.len()) || frame.len() < FRAME_HEADER_BYTES {
            return Err(FrameError::TooShort(frame.len()));
        }
        let crc = u32::from_le_bytes(frame[4..8].try_into().expect("the slice has four bytes"));
        if crc32c::crc32c(&frame[8..]) != crc {
            return Err(FrameError::Checksum);
        }
        let (kind, group) = (frame[8], frame[9]);
        if group != 0 {
            return Err(FrameError::Group(group));
        }
        frame.advance(FRAME_HEADER_BYTES);
        let mut r = FieldDecoder::shared(&frame, FrameError::Body(kind));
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
                    priority: Priority::from_byte(r.u8()?).ok_or(FrameError::Body(kind))?,
                    to: r.id()?,
                })
            }
            2 => Self::Rejected { reason: r.string()? },
            RAFT => return Ok(Self::Raft(r.rest())),
            18 => return Ok(Self::JoinRequest(r.rest())),
            19 => return Ok(Self::JoinResponse(r.rest())),
            4 => {
                let term = Term(r.u64()?);
                let requests = r.list(|r| {
                    let (run_id, seq) = (r.u64()?, r.u64()?);
                    let body = match r.u8()? {
                        0 => ForwardedBody::Command {
                            model: ModelId(r.u16()?),
                            share: BudgetShare::from_halvings(r.u8()?).ok_or(FrameError::Body(kind))?,
                            command: r.bytes()?,
                        },
                        1 => ForwardedBody::Membership { request: r.bytes()? },
                        _ => return Err(FrameError::Body(kind)),
                    };
                    Ok(ForwardedRequest { run_id, seq, body })
                })?;
                Self::Forward { term, requests }
            }
            5 => {
                let (run_id, term) = (r.u64()?, Term(r.u64()?));
                let reason = ForwardRejection::from_code(r.u8()?).ok_or(FrameError::Body(kind))?;
                Self::ForwardRejected { run_id, term, seqs: r.list(FieldDecoder::u64)?, reason }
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
                ordinal: r.u32()?,
            },
            13 => {
                let (request, present) = (r.u64()?, r.u8()? == 1);
                let record = r.bytes()?;
                Self::Record { request, record: present.then_some(record) }
            }
            14 => Self::Hashes { index: LogIndex(r.u64()?), hash: r.u64()? },
            15 => Self::Members { cluster: ClusterId(r.u64()?), list: r.bytes()? },
            16 => {
                let queries = r.list(|r| {
                    let (run_id, seq) = (r.u64()?, r.u64()?);
                    let query = LeaseQuery { lease: r.u64()? as i64, renew: r.u8()? == 1 };
                    Ok((run_id, seq, Query::Keys(query)))
                })?;
                Self::Queries { queries }
            }
            17 => {
                let run_id = r.u64()?;
                let results = r.list(|r| {
                    let (seq, is_alive) = (r.u64()?, r.u8()? == 1);
                    let alive =
                        LeaseStatus::Alive { ttl_seconds: r.u64()? as i64, remaining_nanos: r.u64()? };
                    Ok((seq, QueryResult::Keys(if is_alive { alive } else { LeaseStatus::NotFound })))
                })?;
                Self::QueryResults { run_id, results }
            }
            20 => Self::TransferLeadership { term: Term(r.u64()?), to: r.id()? },
            21 => Self::FeatureVersion(FeatureVersion(r.u16()?)),
            22 => Self::DiskSpace(DiskSpace::from_byte(r.u8()?).ok_or(FrameError::Body(kind))?),
            23 => Self::NotNeededForQuorum { term: Term(r.u64()?) },
            24 => Self::Stalled(r.u8()? == 1),
            TOKEN => Self::Token(PeerToken(r.u128()?)),
            APPLY_STATUS => Self::ApplyStatus(r.apply_status()?),
            _ => return Err(FrameError::Kind(kind)),
        };
        r.finish(decoded)
    }
}
