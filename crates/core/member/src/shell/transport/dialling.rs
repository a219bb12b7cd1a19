//! The connections that this member opens to its peers, and only sends on.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_replica::frame::{Frame, Hello, Lane};
use quorate_replica::membership::Member;
use quorate_replica::pipeline::LogInput;
use quorate_replica::roster::{Pass, gate};
use quorate_tls::Stream;
use tokio::sync::watch;

use super::State;
use super::link::{LinkError, connect, explained, in_time, read_frame, write};
use super::listening::{meet, refusing};
use super::outgoing::Waiting;
use crate::locks::locked;
use crate::shell::reachability::Reachability;
use crate::socket::Socket;

/// Between two looks at how long a peer takes to answer.
const PROBE_PAUSE: Duration = Duration::from_secs(10);
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(50);
pub(super) const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn keep_connected(
    state: Arc<State>,
    news: Arc<Reachability>,
    peer: Member,
    lane: Lane,
    mut frames: Waiting,
    mut back: watch::Receiver<u64>,
) {
    let mut pause = REDIAL_PAUSE_MIN;
    while !frames.is_closed() {
        match dial_once(&state, &peer, lane).await {
            Ok((stream, _)) => {
                news.connected();
                if lane == Lane::Control {
                    state.metrics.peer_connected(state.identity.member, peer.id);
                }
                state.log.inbox.report(LogInput::Reachable { peer: peer.id });
                pause = REDIAL_PAUSE_MIN;
                let ended = frames.pump(stream).await;
                if lane == Lane::Control {
                    state.metrics.peer_lost(state.identity.member, peer.id);
                }
                if ended.is_none() {
                    return;
                }
                news.lost();
            }
            Err(error) => {
                if lane == Lane::Control && matches!(error, LinkError::Refused(_)) {
                    state.log.inbox.report(LogInput::ShutOut { by: peer.id });
                }
                let absent = matches!(error, LinkError::Io(_) | LinkError::Closed | LinkError::Timeout(_));
                // A peer that stops hangs up in the middle of a handshake, too.
                let hung_up = matches!(error, LinkError::Tls(quorate_tls::HandshakeError::Closed));
                news.failed(&error.to_string(), absent || (hung_up && news.was_there()));
            }
        }
        // What waited for the lost connection is stale: consensus sends again what still matters.
        frames.clear();
        state.log.inbox.report(LogInput::Unreachable { to: peer.id });
        tokio::select! {
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(REDIAL_PAUSE_MAX),
            // A peer that reaches us can be reached, most likely: one that comes back is not made to wait.
            Ok(()) = back.changed() => pause = REDIAL_PAUSE_MIN,
        }
    }
}

/// Measures now and then how long the peer takes to answer, until it is no peer any more: then `peer_is_there` is closed.
/// One that is frozen or cut off closes no connection: it counts as lost from when it does not answer until it does.
pub(super) async fn keep_probing(
    state: Arc<State>,
    news: Arc<Reachability>,
    peer: Member,
    mut peer_is_there: watch::Receiver<u64>,
) {
    let gone = async { while peer_is_there.changed().await.is_ok() {} };
    let probing = async {
        let (me, mut is_silent) = (state.identity.member, false);
        loop {
            // A peer that is not there has no time to answer in; others say that it is missing.
            let pause = match dial_once(&state, &peer, Lane::Control).await {
                Ok((_, took)) => {
                    state.metrics.peer_answered(peer.id, took);
                    if std::mem::take(&mut is_silent) {
                        state.metrics.peer_connected(me, peer.id);
                        news.connected();
                    }
                    PROBE_PAUSE
                }
                Err(LinkError::Timeout(_)) if state.metrics.is_peer_connected(me, peer.id) => {
                    is_silent = true;
                    state.metrics.peer_lost(me, peer.id);
                    news.lost();
                    REDIAL_PAUSE_MAX
                }
                Err(_) => REDIAL_PAUSE_MAX,
            };
            tokio::time::sleep(pause).await;
        }
    };
    tokio::select! {
        () = gone => {}
        () = probing => {}
    }
}

/// Opens a connection; tells how long the peer took to answer the handshake on it.
async fn dial_once(
    state: &State,
    peer: &Member,
    lane: Lane,
) -> Result<(Stream<Socket>, Duration), LinkError> {
    let tls = state.tls.as_deref();
    let mut stream = connect(&peer.peer_urls, tls).await?;
    let hello = Hello::new(state.identity, lane, peer.id);
    let took = in_time(async {
        // In one piece: who reads the one looks for the other.
        let pass = locked(&state.passes).shown_to(peer.id, || Pass(quorate_tls::random()));
        let begin = [Frame::Hello(hello).encode(), Frame::Pass(pass).encode()].concat();
        let asked = tokio::time::Instant::now();
        write(&mut stream, &begin).await?;
        let mut buffer = BytesMut::new();
        let answer = read_frame(&mut stream, &mut buffer).await?;
        let took = asked.elapsed();
        match Frame::decode(answer)? {
            Frame::Hello(answer) => {
                gate::judge_answer(state.identity, &locked(&state.members), &locked(&state.guests), &answer)
                    .map_err(|shut| refusing(state, shut))?;
                if answer.member != peer.id {
                    let text = format!("{} answers at the address of member {}", answer.member, peer.id);
                    return Err(LinkError::Refusing(text));
                }
                meet(state, &answer)?;
                Ok(took)
            }
            Frame::Refused { reason } => Err(LinkError::Refused(reason)),
            _ => Err(LinkError::Refusing("the peer answered a handshake with something else".to_owned())),
        }
    })
    .await
    .map_err(|error| explained(tls, error))?;
    Ok((stream, took))
}
