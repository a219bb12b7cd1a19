//! Questions and answers about joining, as bytes; `docs/formats/peer-frames.md` has the layouts.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_ids::{ClusterId, Incarnation};

use super::{
    AbsorbRefusal, Introduction, JoinDecodeError, JoinRefusal, Newcomer, Offer, Question, Reply, Told, Vitals,
};
use crate::fields::{self, put_bytes, put_string, put_strings};
use crate::membership::MemberList;
use crate::request::MembershipRefusal;
use crate::roster::Pass;

const MAGIC: u32 = 0x514a_4f49;
const VERSION: u8 = 1;

pub(super) type Reader<'a> = fields::Reader<&'a [u8], JoinDecodeError>;
type Decoded<T> = Result<T, JoinDecodeError>;

fn begin(kind: u8) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u32_le(MAGIC);
    out.put_u8(VERSION);
    out.put_u8(kind);
    out
}

fn open<'a>(bytes: &'a [u8]) -> Decoded<(Reader<'a>, u8)> {
    let mut r = Reader { rest: bytes, error: JoinDecodeError };
    if r.u32()? != MAGIC || r.u8()? != VERSION {
        return Err(JoinDecodeError);
    }
    let kind = r.u8()?;
    Ok((r, kind))
}

fn list(r: &mut Reader<'_>) -> Decoded<MemberList> {
    MemberList::decode(&r.bytes()?).map_err(|_| JoinDecodeError)
}

fn put_offer(out: &mut BytesMut, offer: &Offer) {
    out.put_u64_le(offer.cluster.0);
    out.put_u64_le(offer.member.0);
    out.put_u64_le(offer.incarnation.0);
    put_bytes(out, &offer.members.encode());
}

fn offer(r: &mut Reader<'_>) -> Decoded<Offer> {
    Ok(Offer {
        cluster: ClusterId(r.u64()?),
        member: r.id()?,
        incarnation: Incarnation(r.u64()?),
        members: list(r)?,
    })
}

impl Offer {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_offer(&mut out, self);
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let mut r = Reader { rest: bytes, error: JoinDecodeError };
        let offer = offer(&mut r)?;
        r.end(offer)
    }
}

impl Question {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Who => begin(1),
            Self::Admit(newcomer) => {
                let mut out = begin(2);
                put_string(&mut out, &newcomer.name);
                out.put_u64_le(newcomer.incarnation.0);
                put_strings(&mut out, &newcomer.peer_urls);
                put_strings(&mut out, &newcomer.client_urls);
                out.put_u8(u8::from(newcomer.wants_vote));
                out
            }
            Self::Absorb(offer) => {
                let mut out = begin(3);
                put_offer(&mut out, offer);
                out
            }
            Self::Members => begin(4),
            Self::IsItYou { by, pass } | Self::HowAreYou { by, pass } => {
                let mut out = begin(if matches!(self, Self::IsItYou { .. }) { 5 } else { 6 });
                out.put_u64_le(by.0);
                out.put_u128_le(pass.0);
                out
            }
        }
        .freeze()
    }

    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let (mut r, kind) = open(bytes)?;
        let question = match kind {
            1 => Self::Who,
            2 => Self::Admit(Newcomer {
                name: r.string()?,
                incarnation: Incarnation(r.u64()?),
                peer_urls: r.strings()?,
                client_urls: r.strings()?,
                wants_vote: r.u8()? != 0,
            }),
            3 => Self::Absorb(offer(&mut r)?),
            4 => Self::Members,
            5 => Self::IsItYou { by: r.id()?, pass: Pass(r.u128()?) },
            6 => Self::HowAreYou { by: r.id()?, pass: Pass(r.u128()?) },
            _ => return Err(JoinDecodeError),
        };
        r.end(question)
    }
}

fn put_refusal(out: &mut BytesMut, refusal: &JoinRefusal) {
    match refusal {
        JoinRefusal::Nameless => out.put_u8(1),
        JoinRefusal::WrongName { expected, found } => {
            out.put_u8(2);
            put_string(out, expected);
            put_string(out, found);
        }
        JoinRefusal::Itself => out.put_u8(3),
        JoinRefusal::Cluster(refusal) => {
            out.put_u8(4);
            out.put_u8(refusal.code());
        }
        JoinRefusal::Newcomer(refusal) => {
            out.put_u8(5);
            out.put_u8(*refusal as u8);
        }
    }
}

fn refusal(r: &mut Reader<'_>) -> Decoded<JoinRefusal> {
    Ok(match r.u8()? {
        1 => JoinRefusal::Nameless,
        2 => JoinRefusal::WrongName { expected: r.string()?, found: r.string()? },
        3 => JoinRefusal::Itself,
        4 => JoinRefusal::Cluster(MembershipRefusal::from_code(r.u8()?).ok_or(JoinDecodeError)?),
        5 => JoinRefusal::Newcomer(AbsorbRefusal::from_code(r.u8()?).ok_or(JoinDecodeError)?),
        _ => return Err(JoinDecodeError),
    })
}

impl Reply {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Me(me) => {
                let mut out = begin(1);
                out.put_u64_le(me.cluster.0);
                out.put_u64_le(me.member.0);
                out.put_u64_le(me.incarnation.0);
                put_string(&mut out, &me.name);
                put_strings(&mut out, &me.peer_urls);
                put_strings(&mut out, &me.client_urls);
                out.put_u8(me.refuses.map_or(0, |refusal| refusal as u8 + 1));
                out
            }
            Self::Admitted { cluster, member, members } => {
                let mut out = begin(2);
                out.put_u64_le(cluster.0);
                out.put_u64_le(member.0);
                put_bytes(&mut out, &members.encode());
                out
            }
            Self::Absorbed => begin(3),
            Self::Refused(refusal) => {
                let mut out = begin(4);
                put_refusal(&mut out, refusal);
                out
            }
            Self::Later { reason } => {
                let mut out = begin(5);
                put_string(&mut out, reason);
                out
            }
            Self::ItIs(it_is) => {
                let mut out = begin(7);
                out.put_u8(u8::from(*it_is));
                out
            }
            Self::Vitals(vitals) => {
                let mut out = begin(8);
                vitals.put(&mut out);
                out
            }
            Self::Members(told) => {
                let mut out = begin(6);
                out.put_u64_le(told.cluster.0);
                out.put_u64_le(told.by.0);
                put_bytes(&mut out, &told.members.encode());
                out
            }
        }
        .freeze()
    }

    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let (mut r, kind) = open(bytes)?;
        let reply = match kind {
            1 => Self::Me(Introduction {
                cluster: ClusterId(r.u64()?),
                member: r.id()?,
                incarnation: Incarnation(r.u64()?),
                name: r.string()?,
                peer_urls: r.strings()?,
                client_urls: r.strings()?,
                refuses: match r.u8()? {
                    0 => None,
                    code => Some(AbsorbRefusal::from_code(code - 1).ok_or(JoinDecodeError)?),
                },
            }),
            2 => Self::Admitted { cluster: ClusterId(r.u64()?), member: r.id()?, members: list(&mut r)? },
            3 => Self::Absorbed,
            4 => Self::Refused(refusal(&mut r)?),
            5 => Self::Later { reason: r.string()? },
            6 => Self::Members(Told { cluster: ClusterId(r.u64()?), by: r.id()?, members: list(&mut r)? }),
            7 => Self::ItIs(r.u8()? != 0),
            8 => Self::Vitals(Vitals::read(&mut r)?),
            _ => return Err(JoinDecodeError),
        };
        r.end(reply)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::MemberId;

    use super::*;
    use crate::membership::Member;

    fn members() -> MemberList {
        let member = |id| Member { id: MemberId(id), name: format!("n{id}"), ..Member::default() };
        MemberList::founded_by([member(1), member(2)])
    }

    fn questions() -> Vec<Question> {
        let newcomer = Newcomer {
            name: "n2".to_owned(),
            incarnation: Incarnation(7),
            peer_urls: vec!["http://127.0.0.1:9001".to_owned()],
            client_urls: Vec::new(),
            wants_vote: true,
        };
        let offer = Offer {
            cluster: ClusterId(1),
            member: MemberId(2),
            incarnation: Incarnation(7),
            members: members(),
        };
        let asked = Question::IsItYou { by: MemberId(3), pass: Pass(1 << 90 | 5) };
        vec![Question::Who, Question::Admit(newcomer), Question::Absorb(offer), Question::Members, asked]
    }

    fn replies() -> Vec<Reply> {
        let me = |refuses| {
            Reply::Me(Introduction {
                cluster: ClusterId(1),
                member: MemberId(2),
                incarnation: Incarnation(3),
                name: "n2".to_owned(),
                peer_urls: vec!["http://p".to_owned()],
                client_urls: vec!["http://c".to_owned()],
                refuses,
            })
        };
        let mut replies = vec![
            me(None),
            Reply::Admitted { cluster: ClusterId(1), member: MemberId(2), members: members() },
            Reply::Members(Told { cluster: ClusterId(1), by: MemberId(2), members: members() }),
            Reply::Absorbed,
            Reply::ItIs(true),
            Reply::ItIs(false),
            Reply::Vitals(Vitals { version: "1".into(), applied: 2, syncs: 3, ..Vitals::default() }),
            Reply::Later { reason: "no leader".to_owned() },
            Reply::Refused(JoinRefusal::Nameless),
            Reply::Refused(JoinRefusal::WrongName { expected: "a".to_owned(), found: "b".to_owned() }),
            Reply::Refused(JoinRefusal::Itself),
            Reply::Refused(JoinRefusal::Cluster(MembershipRefusal::NameAnswers)),
        ];
        for refusal in AbsorbRefusal::ALL {
            replies.push(me(Some(refusal)));
            replies.push(Reply::Refused(JoinRefusal::Newcomer(refusal)));
        }
        replies
    }

    #[test]
    fn questions_and_answers_read_back_as_written_and_cut_ones_are_refused() {
        for question in questions() {
            let bytes = question.encode();
            for keep in 0..bytes.len() {
                assert!(Question::decode(&bytes[..keep]).is_err());
            }
            assert_eq!(Question::decode(&bytes), Ok(question));
        }
        for reply in replies() {
            let bytes = reply.encode();
            for keep in 0..bytes.len() {
                assert!(Reply::decode(&bytes[..keep]).is_err());
            }
            assert_eq!(Reply::decode(&bytes), Ok(reply));
        }
    }
}
