//! Questions between members that need not be of one cluster: who the members are, and all that joining takes.
//!
//! A connection carries one question and its answer, and nothing of it reaches consensus.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_ids::{ClusterId, MemberIdentity, MemberId};
use quorate_replica::frame::{Frame, Hello, Lane};
use quorate_replica::joining::{Newcomer, Question, Reply};
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::pipeline::LogInput;
use quorate_replica::roster::Pass;
use quorate_replica::roster::gate::Shut;
use quorate_tls::{Connector, Stream};
use tokio::sync::oneshot;

use super::State;
use super::link::{HANDSHAKE_TIMEOUT, LinkError, connect, explained, in_time, read_frame, write};
use crate::locks::locked;
use crate::socket::Socket;

/// A host may take the time of several requests for an admission.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Asks the member at `url`. Needs a tokio runtime with its timer and sockets.
pub async fn ask(url: &str, tls: Option<&Connector>, question: &Question) -> Result<Reply, LinkError> {
    match exchange(url, tls, Frame::JoinQuestion(question.encode())).await? {
        Frame::JoinAnswer(reply) => {
            Reply::decode(&reply).map_err(|error| LinkError::Refusing(error.to_string()))
        }
        Frame::Refused { reason } => Err(LinkError::Refused(reason)),
        _ => Err(LinkError::Refusing("the peer answered with something else".to_owned())),
    }
}

/// One frame to `url`, and one back.
async fn exchange(url: &str, tls: Option<&Connector>, frame: Frame) -> Result<Frame, LinkError> {
    let asking = async {
        let mut stream = connect(&[url.to_owned()], tls).await?;
        write(&mut stream, &frame.encode()).await?;
        Ok(Frame::decode(read_frame(&mut stream, &mut BytesMut::new()).await?)?)
    };
    let answered = tokio::time::timeout(ANSWER_TIMEOUT, asking).await;
    answered.unwrap_or(Err(LinkError::Timeout(ANSWER_TIMEOUT))).map_err(|error| explained(tls, error))
}

/// Answers a connection that begins with a question.
pub(super) async fn answer(
    state: &State,
    mut stream: Stream<Socket>,
    question: &Bytes,
) -> Result<(), LinkError> {
    let reply = match Question::decode(question) {
        Ok(Question::Admit(newcomer)) => admit(state, &newcomer).await,
        Ok(Question::IsItYou { by, pass }) => Reply::ItIs(locked(&state.passes).is_own(by, pass)),
        Ok(Question::HowAreYou { by, pass }) => vitals(state, by, pass).await,
        Ok(question) => ask_log_loop(state, question).await?,
        Err(error) => {
            let refused = Frame::Refused { reason: error.to_string() };
            in_time(write(&mut stream, &refused.encode())).await?;
            return Err(LinkError::Refusing(error.to_string()));
        }
    };
    in_time(write(&mut stream, &Frame::JoinAnswer(reply.encode()).encode())).await
}

/// Asks the member itself, at the addresses that the member list has of it, whether it shows this pass here.
pub(super) async fn is_it_you(state: &State, member: MemberId, pass: Pass) -> Result<(), Shut> {
    let known = locked(&state.members).get(member).cloned();
    let known = known.or_else(|| locked(&state.guests).get(&member).cloned());
    let mut why = "it has none".to_owned();
    for url in known.iter().flat_map(|member| &member.peer_urls) {
        let question = Question::IsItYou { by: state.identity.member, pass };
        match in_time(ask(url, state.tls.as_deref(), &question)).await {
            Ok(Reply::ItIs(true)) => return Ok(()),
            Ok(Reply::ItIs(false)) => return Err(Shut::Impostor { member }),
            Ok(_) => why = format!("{url}: it answered something else"),
            Err(error) => why = format!("{url}: {error}"),
        }
    }
    Err(Shut::Unasked { member, why })
}

/// For members alone.
async fn vitals(state: &State, by: MemberId, pass: Pass) -> Reply {
    let is_member = locked(&state.passes).is_known(by, pass);
    match state.handle.get().filter(|_| is_member) {
        Some(handle) => Reply::Vitals(handle.vitals().await),
        None => Reply::Later { reason: "who asks has not connected as a member".to_owned() },
    }
}

async fn admit(state: &State, newcomer: &Newcomer) -> Reply {
    let Some(handle) = state.handle.get() else {
        return Reply::Later { reason: "the member is starting".to_owned() };
    };
    handle.join(newcomer).await.into()
}

async fn ask_log_loop(state: &State, question: Question) -> Result<Reply, LinkError> {
    let hosts = state.handle.get().is_some_and(|handle| handle.shared.hosting.load(Ordering::Acquire) > 0);
    let ask = state.next_ask.fetch_add(1, Ordering::Relaxed);
    let (answer, answered) = oneshot::channel();
    locked(&state.asks).insert(ask, answer);
    state.log.inbox.report(LogInput::JoinQuestion { ask, question, hosts });
    let outcome = tokio::time::timeout(ANSWER_TIMEOUT, answered).await;
    locked(&state.asks).remove(&ask);
    match outcome {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(_)) => Err(LinkError::Closed),
        Err(_) => Err(LinkError::Timeout(ANSWER_TIMEOUT)),
    }
}

/// Asks a member of this cluster who the members are, and passes on what it durably knows.
pub(super) async fn ask_of_members(state: &State, of: Member) {
    for url in &of.peer_urls {
        let asking = ask(url, state.tls.as_deref(), &Question::Members);
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, asking).await {
            Ok(Ok(Reply::Members(told))) if told.cluster == state.identity.cluster && told.by == of.id => {
                state.log.inbox.report(LogInput::MembersTold { by: told.by, members: told.members });
                return;
            }
            Ok(Ok(_)) => tracing::debug!(member = %of.id, url, "another member answers there"),
            Ok(Err(error)) => tracing::debug!(member = %of.id, url, %error, "a member does not answer"),
            Err(_) => tracing::debug!(member = %of.id, url, "a member does not answer in time"),
        }
    }
}

/// A joiner that has no cluster yet may ask who the members are, and nothing else.
pub(super) async fn tell_members(state: &State, mut stream: Stream<Socket>) -> Result<(), LinkError> {
    let list = locked(&state.members).encode();
    let answer = Frame::Members { cluster: state.identity.cluster, list };
    in_time(write(&mut stream, &answer.encode())).await
}

/// Asks the peer at `url` who the members of its cluster are: what a joiner needs to know before it has one.
pub async fn ask_members(url: &str, tls: Option<&Connector>) -> Option<(ClusterId, MemberList)> {
    let nobody = Hello::new(MemberIdentity::default(), Lane::Control, MemberId::ZERO);
    match exchange(url, tls, Frame::Hello(nobody)).await.ok()? {
        Frame::Members { cluster, list } => Some((cluster, MemberList::decode(&list).ok()?)),
        _ => None,
    }
}
