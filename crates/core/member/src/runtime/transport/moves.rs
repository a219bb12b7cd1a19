//! Serves the requests of members that have changed their address. `locating` is the other side.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_replica::joining::{JoinResponse, LocationReport, MoveRequest};
use quorate_replica::membership::limits::check_attributes;
use quorate_replica::membership::{MembershipRequest, MoveKind};
use quorate_replica::peering::handshake::check_incarnation;

use super::requests::call_back;
use super::{TransportState, dial_all};
use crate::locks::locked;

impl TransportState {
    pub(super) fn location_report(&self) -> LocationReport {
        let log_end = self.locator.log_end;
        let is_unchanged =
            self.handle.get().is_some_and(|handle| handle.status().last_index == log_end.index);
        let is_copy = is_unchanged && !self.has_had_leader.load(Ordering::Acquire);
        LocationReport {
            identity: self.identity,
            process: self.process,
            peer_urls: self.advertised_urls.clone(),
            copy_log_end: is_copy.then_some(log_end),
            members: locked(&self.members).clone(),
        }
    }

    /// Records that this member has a cluster, so that it never bootstraps another one in this run.
    pub(super) fn end_copy_agreement(&self) {
        self.has_had_leader.store(true, Ordering::Release);
    }
}

/// Returns whether two lists have a URL in common. A member that only switches to TLS needs a move too, because its
/// peers must dial it differently.
pub(super) fn shares_url(left: &[String], right: &[String]) -> bool {
    left.iter().any(|url| right.iter().any(|other| url.trim_end_matches('/') == other.trim_end_matches('/')))
}

pub(super) async fn serve_move(state: &Arc<TransportState>, request: MoveRequest) -> JoinResponse {
    match accept_move(state, request).await {
        Ok(()) => JoinResponse::Moved,
        Err(reason) => JoinResponse::RetryLater { reason },
    }
}

async fn accept_move(state: &Arc<TransportState>, request: MoveRequest) -> Result<(), String> {
    let MoveRequest { identity, peer_urls, token, is_confirmed } = request;
    let id = identity.member;
    let handle = state.handle.get().ok_or("the member is starting")?;
    let is_peer = identity.cluster == state.identity.cluster && id != state.identity.member;
    let member =
        state.route_to(id).filter(|_| is_peer).ok_or("the sender is not a member of this cluster")?;
    check_attributes("", &peer_urls, &[]).map_err(|rejection| rejection.to_string())?;
    check_incarnation(&locked(&state.members), &locked(&state.provisional_peers), id, identity.incarnation)
        .map_err(|rejection| rejection.to_string())?;
    if shares_url(&member.peer_urls, &peer_urls) {
        return Ok(());
    }
    let key = call_back(state, id, &peer_urls, token).await.map_err(|rejection| rejection.to_string())?;
    if !locked(&state.directory_keys).is_key_of(id, key) {
        return Err(format!(
            "the sender cannot prove that it has the data directory of member {id}, or has never connected to \
             this member. Move it with 'member update {id} --peer-urls={}'",
            peer_urls.join(",")
        ));
    }
    if handle.status().leader.is_some() {
        let request = MembershipRequest::Move { id, peer_urls, kind: MoveKind::Voter };
        return handle.change_membership(request).await.map(drop).map_err(|error| error.to_string());
    }
    if !is_confirmed {
        return Err("no quorum".to_owned());
    }
    let listed = locked(&state.members).get(id).cloned().ok_or("the sender is not in the member list yet")?;
    tracing::warn!(member = %id, urls = peer_urls.join(","), "accepting a new address that an operator has confirmed");
    locked(&state.addresses).accept_confirmed(&listed, peer_urls);
    dial_all(state);
    Ok(())
}
