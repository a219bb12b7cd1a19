//! One-off requests between members that may belong to different clusters: member list queries and the join
//! protocol.
//!
//! Each connection carries one request and its response, and none of it is passed to Raft.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_ids::{ClusterId, MemberId, MemberIdentity};
use quorate_replica::frame::{Frame, Hello, Priority};
use quorate_replica::joining::{JoinRequest, JoinResponse, JoiningMember};
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::peering::handshake::HandshakeRejection;
use quorate_replica::peering::{DirectoryKey, PeerToken};
use quorate_replica::pipeline::LogInput;
use quorate_tls::{MaybeTlsStream, TlsConnector};
use tokio::sync::oneshot;

use super::link::{
    HANDSHAKE_TIMEOUT, LinkError, connect, explain_tls_error, read_frame, with_handshake_timeout, write,
};
use super::{TransportState, learn_addresses, moves};
use crate::locks::locked;
use crate::socket::Socket;

/// The timeout for a response. It is long because an admission can require several proposals.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a request to the member at `url` and returns its response. Requires a Tokio runtime with timers and
/// I/O enabled.
pub async fn send_request(
    url: &str,
    tls: Option<&TlsConnector>,
    request: &JoinRequest,
) -> Result<JoinResponse, LinkError> {
    match exchange(url, tls, Frame::JoinRequest(request.encode())).await? {
        Frame::JoinResponse(reply) => {
            JoinResponse::decode(&reply).map_err(|error| LinkError::Rejected(error.to_string()))
        }
        Frame::Rejected { reason } => Err(LinkError::RejectedByPeer(reason)),
        _ => Err(LinkError::Rejected("the peer sent an unexpected response".to_owned())),
    }
}

/// Sends one frame to `url` and reads one frame in response.
async fn exchange(url: &str, tls: Option<&TlsConnector>, frame: Frame) -> Result<Frame, LinkError> {
    let round_trip = async {
        let mut stream = connect(&[url.to_owned()], tls).await?;
        write(&mut stream, &frame.encode()).await?;
        Ok(Frame::decode(read_frame(&mut stream, &mut BytesMut::new()).await?)?)
    };
    let result = tokio::time::timeout(RESPONSE_TIMEOUT, round_trip).await;
    result.unwrap_or(Err(LinkError::Timeout(RESPONSE_TIMEOUT))).map_err(|error| explain_tls_error(tls, error))
}

/// Serves a connection that starts with a request instead of a handshake.
pub(super) async fn serve_request(
    state: &Arc<TransportState>,
    mut stream: MaybeTlsStream<Socket>,
    request: &Bytes,
) -> Result<(), LinkError> {
    let reply = match JoinRequest::decode(request) {
        Ok(JoinRequest::Admit(joining_member)) => admit(state, &joining_member).await,
        Ok(JoinRequest::VerifyToken { requester: by, token }) => {
            let is_own = locked(&state.peer_tokens).is_own(by, token);
            JoinResponse::TokenVerified(is_own.then(|| locked(&state.directory_keys).issued_for(by)))
        }
        Ok(JoinRequest::Locate) => JoinResponse::Location(state.location_report()),
        Ok(JoinRequest::Move(request)) => moves::serve_move(state, request).await,
        Ok(JoinRequest::Status { requester: by, token }) => member_status(state, by, token).await,
        Ok(request) => forward_to_log_loop(state, request).await?,
        Err(error) => {
            let rejection = Frame::Rejected { reason: error.to_string() };
            with_handshake_timeout(write(&mut stream, &rejection.encode())).await?;
            return Err(LinkError::Rejected(error.to_string()));
        }
    };
    with_handshake_timeout(write(&mut stream, &Frame::JoinResponse(reply.encode()).encode())).await
}

/// Asks the process at `urls` whether `token` is the one that it presents to this member as `member`, and
/// returns its directory key.
pub(super) async fn call_back(
    state: &TransportState,
    member: MemberId,
    urls: &[String],
    token: PeerToken,
) -> Result<DirectoryKey, HandshakeRejection> {
    let mut failure = "it has no peer URL".to_owned();
    for url in urls {
        let request = JoinRequest::VerifyToken { requester: state.identity.member, token };
        match with_handshake_timeout(send_request(url, state.tls.as_deref(), &request)).await {
            Ok(JoinResponse::TokenVerified(key)) => {
                return key.ok_or(HandshakeRejection::Impostor { member });
            }
            Ok(_) => failure = format!("{url}: unexpected response"),
            Err(error) => failure = format!("{url}: {error}"),
        }
    }
    Err(HandshakeRejection::Unverified { member, reason: failure })
}

/// Returns this member's status, but only to an authenticated member.
async fn member_status(state: &TransportState, requester: MemberId, token: PeerToken) -> JoinResponse {
    let is_member = locked(&state.peer_tokens).is_verified(requester, token);
    match state.handle.get().filter(|_| is_member) {
        Some(handle) => JoinResponse::Status(handle.status_report().await),
        None => JoinResponse::RetryLater { reason: "the requester has not connected as a member".to_owned() },
    }
}

async fn admit(state: &TransportState, joining_member: &JoiningMember) -> JoinResponse {
    let Some(handle) = state.handle.get() else {
        return JoinResponse::RetryLater { reason: "the member is starting".to_owned() };
    };
    handle.join(joining_member).await.into()
}

async fn forward_to_log_loop(
    state: &TransportState,
    request: JoinRequest,
) -> Result<JoinResponse, LinkError> {
    let is_admitting =
        state.handle.get().is_some_and(|handle| handle.shared.active_admissions.load(Ordering::Acquire) > 0);
    let request_id = state.next_request_id.fetch_add(1, Ordering::Relaxed);
    let (sender, receiver) = oneshot::channel();
    locked(&state.pending_requests).insert(request_id, sender);
    state.log.inbox.force_push(LogInput::JoinRequest { request_id, request, is_admitting });
    let outcome = tokio::time::timeout(RESPONSE_TIMEOUT, receiver).await;
    locked(&state.pending_requests).remove(&request_id);
    match outcome {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(_)) => Err(LinkError::Closed),
        Err(_) => Err(LinkError::Timeout(RESPONSE_TIMEOUT)),
    }
}

/// Requests the persisted member list from a member of this cluster, and forwards it to the log loop.
pub(super) async fn request_member_list(state: &Arc<TransportState>, peer: Member) {
    let peer = state.route_to(peer.id).unwrap_or(peer);
    for url in &peer.peer_urls {
        let round_trip = send_request(url, state.tls.as_deref(), &JoinRequest::Members);
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, round_trip).await {
            Ok(Ok(JoinResponse::Members(response)))
                if response.cluster == state.identity.cluster && response.reporter == peer.id =>
            {
                learn_addresses(state, &response.members);
                state.log.inbox.force_push(LogInput::MembersReported {
                    reporter: response.reporter,
                    members: response.members,
                });
                return;
            }
            Ok(Ok(_)) => tracing::debug!(member = %peer.id, url, "a different member responded at this URL"),
            Ok(Err(error)) => {
                tracing::debug!(member = %peer.id, url, %error, "cannot get the member list from a member")
            }
            Err(_) => tracing::debug!(member = %peer.id, url, "the member list request timed out"),
        }
    }
}

/// Sends the member list to a joining member that has no cluster yet. It is not allowed to do anything else.
pub(super) async fn send_member_list(
    state: &TransportState,
    mut stream: MaybeTlsStream<Socket>,
) -> Result<(), LinkError> {
    let list = locked(&state.members).encode();
    let response = Frame::Members { cluster: state.identity.cluster, list };
    with_handshake_timeout(write(&mut stream, &response.encode())).await
}

/// Requests the cluster ID and member list from the peer at `url`, which a joining member needs before it
/// belongs to a cluster.
pub async fn fetch_members(url: &str, tls: Option<&TlsConnector>) -> Option<(ClusterId, MemberList)> {
    let anonymous = Hello::new(MemberIdentity::default(), Priority::Control, MemberId::ZERO);
    match exchange(url, tls, Frame::Hello(anonymous)).await.ok()? {
        Frame::Members { cluster, list } => Some((cluster, MemberList::decode(&list).ok()?)),
        _ => None,
    }
}
