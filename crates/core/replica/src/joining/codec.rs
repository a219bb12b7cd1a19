//! Encodes and decodes join requests and responses. `docs/formats/peer-frames.md` describes the layouts.

use bytes::Bytes;
use quorate_ids::{ClusterId, Incarnation};

use super::{
    JoinDecodeError, JoinRejection, JoinRequest, JoinResponse, JoiningMember, LocationReport,
    MemberDescription, MemberListReport, MembershipOffer, MergeRejection, MoveRequest, PeerStatus,
};
use crate::fields::{self, FieldWriter};
use crate::membership::MemberList;
use crate::peering::{DirectoryKey, PeerToken};
use crate::request::MembershipRejection;

const MAGIC: u32 = 0x514a_4f49;
const VERSION: u8 = 2;

pub(super) type FieldDecoder<'a> = fields::FieldDecoder<'a, JoinDecodeError>;
type DecodeResult<T> = Result<T, JoinDecodeError>;

fn write_header(kind: u8) -> FieldWriter {
    let mut w = FieldWriter::default();
    w.u32(MAGIC).u8(VERSION).u8(kind);
    w
}

fn read_header<'a>(bytes: &'a [u8]) -> DecodeResult<(FieldDecoder<'a>, u8)> {
    let mut r = FieldDecoder::new(bytes, JoinDecodeError);
    if r.u32()? != MAGIC || r.u8()? != VERSION {
        return Err(JoinDecodeError);
    }
    let kind = r.u8()?;
    Ok((r, kind))
}

pub(super) fn read_member_list(r: &mut FieldDecoder<'_>) -> DecodeResult<MemberList> {
    MemberList::decode(&r.bytes()?).map_err(|_| JoinDecodeError)
}

impl MembershipOffer {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self { cluster, member, incarnation, members } = self;
        FieldWriter::default()
            .u64(cluster.0)
            .u64(member.0)
            .u64(incarnation.0)
            .bytes(members.encode())
            .finish()
    }

    pub fn decode(bytes: &[u8]) -> DecodeResult<Self> {
        let mut r = FieldDecoder::new(bytes, JoinDecodeError);
        let (cluster, member, incarnation) = (ClusterId(r.u64()?), r.id()?, Incarnation(r.u64()?));
        let members = read_member_list(&mut r)?;
        r.finish(Self { cluster, member, incarnation, members })
    }
}

impl JoinRequest {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Identify => write_header(1).finish(),
            Self::Admit(JoiningMember { name, incarnation, peer_urls, client_urls, auto_promote }) => {
                let mut w = write_header(2);
                w.bytes(name)
                    .u64(incarnation.0)
                    .strings(peer_urls)
                    .strings(client_urls)
                    .flag(*auto_promote)
                    .finish()
            }
            Self::Merge(offer) => write_header(3).raw(&offer.encode()).finish(),
            Self::Members => write_header(4).finish(),
            Self::VerifyToken { requester: by, token } => write_header(5).u64(by.0).u128(token.0).finish(),
            Self::Status { requester: by, token } => write_header(6).u64(by.0).u128(token.0).finish(),
            Self::Locate => write_header(20).finish(),
            Self::Move(request) => request.write(&mut write_header(21)).finish(),
        }
    }

    pub fn decode(bytes: &[u8]) -> DecodeResult<Self> {
        let (mut r, kind) = read_header(bytes)?;
        let request = match kind {
            1 => Self::Identify,
            2 => Self::Admit(JoiningMember {
                name: r.string()?,
                incarnation: Incarnation(r.u64()?),
                peer_urls: r.strings()?,
                client_urls: r.strings()?,
                auto_promote: r.u8()? != 0,
            }),
            3 => return MembershipOffer::decode(&r.rest()).map(Self::Merge),
            4 => Self::Members,
            5 => Self::VerifyToken { requester: r.id()?, token: PeerToken(r.u128()?) },
            6 => Self::Status { requester: r.id()?, token: PeerToken(r.u128()?) },
            20 => Self::Locate,
            21 => Self::Move(MoveRequest::read(&mut r)?),
            _ => return Err(JoinDecodeError),
        };
        r.finish(request)
    }
}

fn write_rejection<'a>(w: &'a mut FieldWriter, rejection: &JoinRejection) -> &'a mut FieldWriter {
    match rejection {
        JoinRejection::MissingNameOrUrl => w.u8(1),
        JoinRejection::WrongName { expected, found } => w.u8(2).bytes(expected).bytes(found),
        JoinRejection::SelfJoin => w.u8(3),
        JoinRejection::Cluster(rejection) => w.u8(4).u8(rejection.code()),
        JoinRejection::Merge(rejection) => w.u8(5).u8(*rejection as u8),
    }
}

fn rejection(r: &mut FieldDecoder<'_>) -> DecodeResult<JoinRejection> {
    Ok(match r.u8()? {
        1 => JoinRejection::MissingNameOrUrl,
        2 => JoinRejection::WrongName { expected: r.string()?, found: r.string()? },
        3 => JoinRejection::SelfJoin,
        4 => JoinRejection::Cluster(MembershipRejection::from_code(r.u8()?).ok_or(JoinDecodeError)?),
        5 => JoinRejection::Merge(MergeRejection::from_code(r.u8()?).ok_or(JoinDecodeError)?),
        _ => return Err(JoinDecodeError),
    })
}

impl JoinResponse {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Identity(description) => {
                let mut w = write_header(1);
                w.u64(description.cluster.0).u64(description.member.0).u64(description.incarnation.0);
                w.bytes(&description.name).strings(&description.peer_urls).strings(&description.client_urls);
                w.u8(description.merge_rejection.map_or(0, |rejection| rejection as u8 + 1)).finish()
            }
            Self::Admitted { cluster, member, members } => {
                write_header(2).u64(cluster.0).u64(member.0).bytes(members.encode()).finish()
            }
            Self::Merged => write_header(3).finish(),
            Self::Rejected(rejection) => write_rejection(&mut write_header(4), rejection).finish(),
            Self::RetryLater { reason } => write_header(5).bytes(reason).finish(),
            Self::Members(MemberListReport { cluster, reporter: by, members }) => {
                write_header(6).u64(cluster.0).u64(by.0).bytes(members.encode()).finish()
            }
            Self::TokenVerified(None) => write_header(7).flag(false).finish(),
            Self::TokenVerified(Some(key)) => write_header(7).flag(true).u128(key.0).finish(),
            Self::Location(report) => report.write(&mut write_header(20)).finish(),
            Self::Moved => write_header(21).finish(),
            Self::Status(status) => status.write(&mut write_header(8)).finish(),
        }
    }

    pub fn decode(bytes: &[u8]) -> DecodeResult<Self> {
        let (mut r, kind) = read_header(bytes)?;
        let response = match kind {
            1 => Self::Identity(MemberDescription {
                cluster: ClusterId(r.u64()?),
                member: r.id()?,
                incarnation: Incarnation(r.u64()?),
                name: r.string()?,
                peer_urls: r.strings()?,
                client_urls: r.strings()?,
                merge_rejection: match r.u8()? {
                    0 => None,
                    code => Some(MergeRejection::from_code(code - 1).ok_or(JoinDecodeError)?),
                },
            }),
            2 => Self::Admitted {
                cluster: ClusterId(r.u64()?),
                member: r.id()?,
                members: read_member_list(&mut r)?,
            },
            3 => Self::Merged,
            4 => Self::Rejected(rejection(&mut r)?),
            5 => Self::RetryLater { reason: r.string()? },
            6 => Self::Members(MemberListReport {
                cluster: ClusterId(r.u64()?),
                reporter: r.id()?,
                members: read_member_list(&mut r)?,
            }),
            7 => Self::TokenVerified(if r.u8()? == 0 { None } else { Some(DirectoryKey(r.u128()?)) }),
            8 => Self::Status(PeerStatus::read(&mut r)?),
            20 => Self::Location(LocationReport::read(&mut r)?),
            21 => Self::Moved,
            _ => return Err(JoinDecodeError),
        };
        r.finish(response)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::MemberId;

    use super::*;
    use crate::membership::Member;

    fn members() -> MemberList {
        let member = |id| Member { id: MemberId(id), name: format!("n{id}"), ..Member::default() };
        MemberList::from_initial_members([member(1), member(2)])
    }

    fn requests() -> Vec<JoinRequest> {
        let joining_member = JoiningMember {
            name: "n2".to_owned(),
            incarnation: Incarnation(7),
            peer_urls: vec!["http://127.0.0.1:9001".to_owned()],
            client_urls: Vec::new(),
            auto_promote: true,
        };
        let offer = MembershipOffer {
            cluster: ClusterId(1),
            member: MemberId(2),
            incarnation: Incarnation(7),
            members: members(),
        };
        let verify_token = JoinRequest::VerifyToken { requester: MemberId(3), token: PeerToken(1 << 90 | 5) };
        vec![
            JoinRequest::Identify,
            JoinRequest::Admit(joining_member),
            JoinRequest::Merge(offer),
            JoinRequest::Members,
            verify_token,
            JoinRequest::Locate,
            JoinRequest::Move(MoveRequest {
                identity: quorate_ids::MemberIdentity::default(),
                peer_urls: vec!["http://new:1".to_owned()],
                token: PeerToken(5),
                is_confirmed: true,
            }),
        ]
    }

    fn responses() -> Vec<JoinResponse> {
        let description = |merge_rejection| {
            JoinResponse::Identity(MemberDescription {
                cluster: ClusterId(1),
                member: MemberId(2),
                incarnation: Incarnation(3),
                name: "n2".to_owned(),
                peer_urls: vec!["http://p".to_owned()],
                client_urls: vec!["http://c".to_owned()],
                merge_rejection,
            })
        };
        let mut responses = vec![
            description(None),
            JoinResponse::Admitted { cluster: ClusterId(1), member: MemberId(2), members: members() },
            JoinResponse::Members(MemberListReport {
                cluster: ClusterId(1),
                reporter: MemberId(2),
                members: members(),
            }),
            JoinResponse::Merged,
            JoinResponse::TokenVerified(Some(DirectoryKey(1 << 100))),
            JoinResponse::TokenVerified(None),
            JoinResponse::Moved,
            JoinResponse::Location(LocationReport {
                process: 4,
                members: members(),
                ..LocationReport::default()
            }),
            JoinResponse::Status(PeerStatus {
                version: "1".into(),
                applied: 2,
                syncs: 3,
                ..PeerStatus::default()
            }),
            JoinResponse::RetryLater { reason: "no leader".to_owned() },
            JoinResponse::Rejected(JoinRejection::MissingNameOrUrl),
            JoinResponse::Rejected(JoinRejection::WrongName {
                expected: "a".to_owned(),
                found: "b".to_owned(),
            }),
            JoinResponse::Rejected(JoinRejection::SelfJoin),
            JoinResponse::Rejected(JoinRejection::Cluster(MembershipRejection::NameHolderIsAlive)),
        ];
        for rejection in MergeRejection::ALL {
            responses.push(description(Some(rejection)));
            responses.push(JoinResponse::Rejected(JoinRejection::Merge(rejection)));
        }
        responses
    }

    #[test]
    fn requests_and_responses_round_trip_and_truncation_is_rejected() {
        for request in requests() {
            let bytes = request.encode();
            for keep in 0..bytes.len() {
                assert!(JoinRequest::decode(&bytes[..keep]).is_err());
            }
            assert_eq!(JoinRequest::decode(&bytes), Ok(request));
        }
        for response in responses() {
            let bytes = response.encode();
            for keep in 0..bytes.len() {
                assert!(JoinResponse::decode(&bytes[..keep]).is_err());
            }
            assert_eq!(JoinResponse::decode(&bytes), Ok(response));
        }
    }
}
