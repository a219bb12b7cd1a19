//! Encodes and decodes member lists and membership requests. See `docs/formats/entry.md`.

use bytes::Bytes;
use quorate_ids::{Incarnation, LogIndex};

use super::{Member, MemberList, MembershipDecodeError, MembershipRequest, MoveKind};
use crate::fields::{FieldDecoder, FieldWriter};

const LIST_VERSION: u8 = 2;
const LEARNER: u8 = 1;
const AUTO_PROMOTE: u8 = 2;
const JOINING: u8 = 4;
/// The member's address version follows its incarnation. Otherwise it is zero.
const MOVED: u8 = 8;

impl MemberList {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        let mut w = FieldWriter::default();
        w.u8(LIST_VERSION).list(self.members.values(), |w, member| {
            let flags = flag(member.is_learner, LEARNER)
                | flag(member.auto_promote, AUTO_PROMOTE)
                | flag(member.is_joining, JOINING)
                | flag(member.address_version > 0, MOVED);
            w.u64(member.id.0).u8(flags).u64(member.incarnation.0);
            if member.address_version > 0 {
                w.u64(member.address_version);
            }
            w.bytes(&member.name).strings(&member.peer_urls).strings(&member.client_urls)
        });
        w.list(&self.removed, |w, id| w.u64(id.0)).finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipDecodeError> {
        let mut r = FieldDecoder::new(bytes, MembershipDecodeError);
        if r.u8()? != LIST_VERSION {
            return Err(MembershipDecodeError);
        }
        let mut list = Self::default();
        for _ in 0..r.u32()? {
            let (id, flags) = (r.id()?, r.u8()?);
            if flags & !(LEARNER | AUTO_PROMOTE | JOINING | MOVED) != 0 {
                return Err(MembershipDecodeError);
            }
            let incarnation = Incarnation(r.u64()?);
            let address_version = if flags & MOVED == 0 { 0 } else { r.u64()? };
            if flags & MOVED != 0 && address_version == 0 {
                return Err(MembershipDecodeError);
            }
            let (name, peer_urls, client_urls) = (r.string()?, r.strings()?, r.strings()?);
            let member = Member {
                id,
                name,
                peer_urls,
                client_urls,
                is_learner: flags & LEARNER != 0,
                incarnation,
                auto_promote: flags & AUTO_PROMOTE != 0,
                is_joining: flags & JOINING != 0,
                address_version,
            };
            list.members.insert(id, member);
        }
        list.removed.extend(r.list(FieldDecoder::id)?);
        list.check_limits().map_err(|_| MembershipDecodeError)?;
        r.finish(list)
    }
}

impl MembershipRequest {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = FieldWriter::default();
        w.u8(1);
        match self {
            Self::Add { id, name, peer_urls, is_learner } => {
                w.u8(1).u64(id.0).bytes(name).strings(peer_urls).flag(*is_learner)
            }
            Self::Remove { id } => w.u8(2).u64(id.0),
            Self::Update { id, peer_urls } => w.u8(3).u64(id.0).strings(peer_urls),
            Self::Promote { id } => w.u8(4).u64(id.0),
            Self::Publish { id, name, client_urls } => w.u8(5).u64(id.0).bytes(name).strings(client_urls),
            Self::Join { id, name, incarnation, peer_urls, client_urls, auto_promote } => {
                w.u8(6).u64(id.0).bytes(name).u64(incarnation.0);
                w.strings(peer_urls).strings(client_urls).flag(*auto_promote)
            }
            Self::Demote { id, unresponsive_for_nanos } => w.u8(7).u64(id.0).u64(*unresponsive_for_nanos),
            Self::RecordIncarnation { id, incarnation } => w.u8(8).u64(id.0).u64(incarnation.0),
            Self::SkipEntry { index } => w.u8(9).u64(index.0),
            Self::Move { id, peer_urls, kind } => w.u8(10).u64(id.0).strings(peer_urls).u8(*kind as u8),
        }
        .finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipDecodeError> {
        let mut r = FieldDecoder::new(bytes, MembershipDecodeError);
        if r.u8()? != 1 {
            return Err(MembershipDecodeError);
        }
        let request = match r.u8()? {
            1 => Self::Add {
                id: r.id()?,
                name: r.string()?,
                peer_urls: r.strings()?,
                is_learner: r.u8()? != 0,
            },
            2 => Self::Remove { id: r.id()? },
            3 => Self::Update { id: r.id()?, peer_urls: r.strings()? },
            4 => Self::Promote { id: r.id()? },
            5 => Self::Publish { id: r.id()?, name: r.string()?, client_urls: r.strings()? },
            6 => Self::Join {
                id: r.id()?,
                name: r.string()?,
                incarnation: Incarnation(r.u64()?),
                peer_urls: r.strings()?,
                client_urls: r.strings()?,
                auto_promote: r.u8()? != 0,
            },
            7 => Self::Demote { id: r.id()?, unresponsive_for_nanos: r.u64()? },
            8 => Self::RecordIncarnation { id: r.id()?, incarnation: Incarnation(r.u64()?) },
            9 => Self::SkipEntry { index: LogIndex(r.u64()?) },
            10 => Self::Move {
                id: r.id()?,
                peer_urls: r.strings()?,
                kind: match r.u8()? {
                    0 => MoveKind::Voter,
                    1 => MoveKind::Learner,
                    2 => MoveKind::Confirmed,
                    _ => return Err(MembershipDecodeError),
                },
            },
            _ => return Err(MembershipDecodeError),
        };
        r.finish(request)
    }
}
