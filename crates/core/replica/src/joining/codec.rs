//! Questions and answers about joining, as bytes; `docs/formats/peer-frames.md` has the layouts.

use bytes::Bytes;
use quorate_ids::{ClusterId, Incarnation};

use super::{
    AbsorbRefusal, Introduction, JoinDecodeError, JoinRefusal, Newcomer, Offer, Question, Reply, Told, Vitals,
};
use crate::fields::{self, Writer};
use crate::membership::MemberList;
use crate::request::MembershipRefusal;
use crate::roster::Pass;

const MAGIC: u32 = 0x514a_4f49;
const VERSION: u8 = 2;

pub(super) type FieldDecoder<'a> = fields::FieldDecoder<'a, JoinDecodeError>;
type Decoded<T> = Result<T, JoinDecodeError>;

fn begin(kind: u8) -> Writer {
    let mut w = Writer::default();
    w.u32(MAGIC).u8(VERSION).u8(kind);
    w
}

fn open<'a>(bytes: &'a [u8]) -> Decoded<(FieldDecoder<'a>, u8)> {
    let mut r = FieldDecoder::new(bytes, JoinDecodeError);
    if r.u32()? != MAGIC || r.u8()? != VERSION {
        return Err(JoinDecodeError);
    }
    let kind = r.u8()?;
    Ok((r, kind))
}

fn list(r: &mut FieldDecoder<'_>) -> Decoded<MemberList> {
    MemberList::decode(&r.bytes()?).map_err(|_| JoinDecodeError)
}

impl Offer {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self { cluster, member, incarnation, members } = self;
        Writer::default().u64(cluster.0).u64(member.0).u64(incarnation.0).bytes(members.encode()).end()
    }

    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let mut r = FieldDecoder::new(bytes, JoinDecodeError);
        let (cluster, member, incarnation) = (ClusterId(r.u64()?), r.id()?, Incarnation(r.u64()?));
        let members = list(&mut r)?;
        r.end(Self { cluster, member, incarnation, members })
    }
}

impl Question {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Who => begin(1).end(),
            Self::Admit(Newcomer { name, incarnation, peer_urls, client_urls, wants_vote }) => {
                let mut w = begin(2);
                w.bytes(name)
                    .u64(incarnation.0)
                    .strings(peer_urls)
                    .strings(client_urls)
                    .flag(*wants_vote)
                    .end()
            }
            Self::Absorb(offer) => begin(3).raw(&offer.encode()).end(),
            Self::Members => begin(4).end(),
            Self::IsItYou { by, pass } => begin(5).u64(by.0).u128(pass.0).end(),
            Self::HowAreYou { by, pass } => begin(6).u64(by.0).u128(pass.0).end(),
        }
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
            3 => return Offer::decode(&r.rest()).map(Self::Absorb),
            4 => Self::Members,
            5 => Self::IsItYou { by: r.id()?, pass: Pass(r.u128()?) },
            6 => Self::HowAreYou { by: r.id()?, pass: Pass(r.u128()?) },
            _ => return Err(JoinDecodeError),
        };
        r.end(question)
    }
}

fn put_refusal<'a>(w: &'a mut Writer, refusal: &JoinRefusal) -> &'a mut Writer {
    match refusal {
        JoinRefusal::Nameless => w.u8(1),
        JoinRefusal::WrongName { expected, found } => w.u8(2).bytes(expected).bytes(found),
        JoinRefusal::Itself => w.u8(3),
        JoinRefusal::Cluster(refusal) => w.u8(4).u8(refusal.code()),
        JoinRefusal::Newcomer(refusal) => w.u8(5).u8(*refusal as u8),
    }
}

fn refusal(r: &mut FieldDecoder<'_>) -> Decoded<JoinRefusal> {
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
                let mut w = begin(1);
                w.u64(me.cluster.0).u64(me.member.0).u64(me.incarnation.0);
                w.bytes(&me.name).strings(&me.peer_urls).strings(&me.client_urls);
                w.u8(me.refuses.map_or(0, |refusal| refusal as u8 + 1)).end()
            }
            Self::Admitted { cluster, member, members } => {
                begin(2).u64(cluster.0).u64(member.0).bytes(members.encode()).end()
            }
            Self::Absorbed => begin(3).end(),
            Self::Refused(refusal) => put_refusal(&mut begin(4), refusal).end(),
            Self::Later { reason } => begin(5).bytes(reason).end(),
            Self::Members(Told { cluster, by, members }) => {
                begin(6).u64(cluster.0).u64(by.0).bytes(members.encode()).end()
            }
            Self::ItIs(it_is) => begin(7).flag(*it_is).end(),
            Self::Vitals(vitals) => vitals.put(&mut begin(8)).end(),
        }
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
