//! Listing and changing the members of a cluster.

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::cluster_client::ClusterClient;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::Error;
use crate::kv::ResponseHeader;
use crate::response::FromWire;

pub use crate::response::{Member, MemberAddResponse, MemberListResponse};

/// The response to a membership change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberUpdated {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// All members after the change.
    pub members: Vec<Member>,
}

impl Client {
    /// Lists the members with a linearizable read.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn member_list(&self) -> Result<MemberListResponse, Error> {
        unary!(
            self,
            CallPolicy::Read,
            ClusterClient,
            member_list,
            pb::MemberListRequest { linearizable: true }
        )
        .map(FromWire::from_wire)
    }

    /// Lists the members as known to the responding member. The list may be stale, but is available without a
    /// leader.
    ///
    /// # Errors
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn member_list_local(&self) -> Result<MemberListResponse, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        unary!(self, CallPolicy::LocalRead, ClusterClient, member_list, request).map(FromWire::from_wire)
    }

    /// Adds a member with the given peer URLs. Start the new member afterwards.
    ///
    /// With `as_learner`, the member does not vote until it has caught up and is promoted with
    /// [`Client::member_promote`].
    ///
    /// # Errors
    /// - `InvalidMemberUrls`, `PeerUrlExists`: the URLs are invalid or already in use; correct them.
    /// - `NotEnoughStartedMembers`, `UnhealthyCluster`: the change would endanger the quorum; start the
    ///   members that are down first.
    /// - `TooManyLearners`: promote or remove a learner first.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn member_add(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
        as_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: as_learner };
        unary!(self, CallPolicy::Write, ClusterClient, member_add, request).map(FromWire::from_wire)
    }

    /// Permanently removes a member.
    ///
    /// # Errors
    /// - `MemberNotFound`: no member has this ID; it may already have been removed.
    /// - `NotEnoughStartedMembers`, `UnhealthyCluster`: the change would endanger the quorum; start the
    ///   members that are down first.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn member_remove(&self, id: u64) -> Result<MemberUpdated, Error> {
        let response =
            unary!(self, CallPolicy::Write, ClusterClient, member_remove, pb::MemberRemoveRequest { id })?;
        Ok(MemberUpdated {
            header: FromWire::from_wire(response.header),
            members: FromWire::from_wire(response.members),
        })
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// - `MemberNotFound`: no member has this ID.
    /// - `InvalidMemberUrls`, `PeerUrlExists`: the URLs are invalid or already in use; correct them.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberUpdated, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = pb::MemberUpdateRequest { id, peer_ur_ls };
        let response = unary!(self, CallPolicy::Write, ClusterClient, member_update, request)?;
        Ok(MemberUpdated {
            header: FromWire::from_wire(response.header),
            members: FromWire::from_wire(response.members),
        })
    }

    /// Promotes a learner that has caught up to a voter.
    ///
    /// # Errors
    /// - `LearnerNotReady`: the learner has not caught up yet; retry later.
    /// - `MemberNotFound`, `NotLearner`: the ID is not that of a learner.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn member_promote(&self, id: u64) -> Result<MemberUpdated, Error> {
        let request = pb::MemberPromoteRequest { id };
        let response = unary!(self, CallPolicy::Write, ClusterClient, member_promote, request)?;
        Ok(MemberUpdated {
            header: FromWire::from_wire(response.header),
            members: FromWire::from_wire(response.members),
        })
    }
}
