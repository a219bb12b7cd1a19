//! Outbound peer connections, on which this member only sends.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_replica::frame::{Frame, Hello, Priority};
use quorate_replica::membership::Member;
use quorate_replica::peering::{PeerToken, handshake};
use quorate_replica::pipeline::LogInput;
use quorate_tls::MaybeTlsStream;
use tokio::sync::watch;

use super::TransportState;
use super::link::{LinkError, connect, explain_tls_error, read_frame, with_handshake_timeout, write};
use super::listening::{record_incarnation, report_rejection};
use super::outgoing::FrameReceiver;
use crate::locks::locked;
use crate::runtime::reachability::Reachability;
use crate::socket::Socket;

/// The interval between two measurements of a peer's round-trip time.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(50);
pub(super) const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn keep_connected(
    state: Arc<TransportState>,
    reachability: Arc<Reachability>,
    peer: Member,
    priority: Priority,
    mut frames: FrameReceiver,
    mut inbound_watch: watch::Receiver<u64>,
) {
    let mut pause = REDIAL_PAUSE_MIN;
    while !frames.is_closed() {
        match dial_once(&state, &peer, priority).await {
            Ok((stream, _)) => {
                reachability.record_connected();
                if priority == Priority::Control {
                    state.metrics.peer_connected(state.identity.member, peer.id);
                }
                state.log.inbox.force_push(LogInput::Reachable { peer: peer.id });
                pause = REDIAL_PAUSE_MIN;
                let ended = frames.pump(stream).await;
                if priority == Priority::Control {
                    state.metrics.peer_lost(state.identity.member, peer.id);
                }
                if ended.is_none() {
                    return;
                }
                reachability.record_lost();
            }
            Err(error) => {
                if priority == Priority::Control && matches!(error, LinkError::RejectedByPeer(_)) {
                    state.log.inbox.force_push(LogInput::RejectedByPeer { peer: peer.id });
                }
                let is_unreachable =
                    matches!(error, LinkError::Io(_) | LinkError::Closed | LinkError::Timeout(_));
                // A peer that is shutting down may also close the connection during the TLS handshake.
                let hung_up = matches!(error, LinkError::Tls(quorate_tls::HandshakeError::Closed));
                reachability.record_failure(
                    &error.to_string(),
                    is_unreachable || (hung_up && reachability.was_connected()),
                );
            }
        }
        // Frames that were queued for the lost connection are stale. Raft retransmits whatever is still
        // needed.
        frames.clear();
        state.log.inbox.force_push(LogInput::Unreachable { to: peer.id });
        tokio::select! {
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(REDIAL_PAUSE_MAX),
            // A peer that has connected to this member is probably reachable, so redial it without waiting.
            Ok(()) = inbound_watch.changed() => pause = REDIAL_PAUSE_MIN,
        }
    }
}

/// Periodically measures a peer's round-trip time until the peer is removed, which closes `inbound_watch`. A
/// frozen or partitioned peer does not close its connections, so it counts as disconnected from the first
/// probe that times out until a probe succeeds.
pub(super) async fn keep_probing(
    state: Arc<TransportState>,
    reachability: Arc<Reachability>,
    peer: Member,
    mut inbound_watch: watch::Receiver<u64>,
) {
    let removed = async { while inbound_watch.changed().await.is_ok() {} };
    let probing = async {
        let (local_id, mut is_silent) = (state.identity.member, false);
        loop {
            // An unreachable peer has no round-trip time. The connection tasks report that it is down.
            let pause = match dial_once(&state, &peer, Priority::Control).await {
                Ok((_, round_trip)) => {
                    state.metrics.observe_round_trip(peer.id, round_trip);
                    if std::mem::take(&mut is_silent) {
                        state.metrics.peer_connected(local_id, peer.id);
                        reachability.record_connected();
                    }
                    PROBE_INTERVAL
                }
                Err(LinkError::Timeout(_)) if state.metrics.is_peer_connected(local_id, peer.id) => {
                    is_silent = true;
                    state.metrics.peer_lost(local_id, peer.id);
                    reachability.record_lost();
                    REDIAL_PAUSE_MAX
                }
                Err(_) => REDIAL_PAUSE_MAX,
            };
            tokio::time::sleep(pause).await;
        }
    };
    tokio::select! {
        () = removed => {}
        () = probing => {}
    }
}

/// Opens a connection and returns it with the round-trip time of the handshake.
async fn dial_once(
    state: &TransportState,
    peer: &Member,
    priority: Priority,
) -> Result<(MaybeTlsStream<Socket>, Duration), LinkError> {
    let tls = state.tls.as_deref();
    let mut stream = connect(&peer.peer_urls, tls).await?;
    let hello = Hello::new(state.identity, priority, peer.id);
    let round_trip = with_handshake_timeout(async {
        // Send both frames in one write, because the receiver only waits briefly for the second.
        let token = locked(&state.peer_tokens).issued_for(peer.id, || PeerToken(quorate_tls::random()));
        let opening_frames = [Frame::Hello(hello).encode(), Frame::Token(token).encode()].concat();
        let sent_at = tokio::time::Instant::now();
        write(&mut stream, &opening_frames).await?;
        let mut buffer = BytesMut::new();
        let response = read_frame(&mut stream, &mut buffer).await?;
        let round_trip = sent_at.elapsed();
        match Frame::decode(response)? {
            Frame::Hello(response) => {
                handshake::validate_response(
                    state.identity,
                    &locked(&state.members),
                    &locked(&state.provisional_peers),
                    &response,
                )
                .map_err(|rejection| report_rejection(state, rejection))?;
                if response.member != peer.id {
                    let text =
                        format!("member {} responded at the address of member {}", response.member, peer.id);
                    return Err(LinkError::Rejected(text));
                }
                record_incarnation(state, &response)?;
                Ok(round_trip)
            }
            Frame::Rejected { reason } => Err(LinkError::RejectedByPeer(reason)),
            _ => Err(LinkError::Rejected(
                "the peer sent an unexpected frame in response to the handshake".to_owned(),
            )),
        }
    })
    .await
    .map_err(|error| explain_tls_error(tls, error))?;
    Ok((stream, round_trip))
}
