//! Members: who they are, and changing them.

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::cluster_client::ClusterClient;

use crate::Client;
use crate::call::Plan;
use crate::error::Error;
use crate::kv::ResponseHeader;

pub use quorate_etcd3_wire::etcdserverpb::{MemberAddResponse, MemberListResponse};

/// The members after a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberUpdated {
    pub header: Option<ResponseHeader>,
    pub members: Vec<pb::Member>,
}

impl Client {
    /// The members, as the newest state has them.
    pub async fn member_list(&self) -> Result<MemberListResponse, Error> {
        unary!(self, Plan::Read, ClusterClient, member_list, pb::MemberListRequest { linearizable: true })
    }

    /// The members as the asked member knows them, answered without a leader too.
    pub async fn member_list_local(&self) -> Result<MemberListResponse, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        unary!(self, Plan::LocalRead, ClusterClient, member_list, request)
    }

    /// Adds a member that will be reached at these peer URLs, as a voter or, to catch up first, as a learner. Start it
    /// afterwards.
    pub async fn member_add(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
        as_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: as_learner };
        unary!(self, Plan::Write, ClusterClient, member_add, request)
    }

    /// Removes a member for good.
    pub async fn member_remove(&self, id: u64) -> Result<MemberUpdated, Error> {
        let answer = unary!(self, Plan::Write, ClusterClient, member_remove, pb::MemberRemoveRequest { id })?;
        Ok(MemberUpdated { header: answer.header, members: answer.members })
    }

    /// Changes the peer URLs of a member.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberUpdated, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = pb::MemberUpdateRequest { id, peer_ur_ls };
        let answer = unary!(self, Plan::Write, ClusterClient, member_update, request)?;
        Ok(MemberUpdated { header: answer.header, members: answer.members })
    }

    /// Makes a learner that has caught up a voter.
    pub async fn member_promote(&self, id: u64) -> Result<MemberUpdated, Error> {
        let request = pb::MemberPromoteRequest { id };
        let answer = unary!(self, Plan::Write, ClusterClient, member_promote, request)?;
        Ok(MemberUpdated { header: answer.header, members: answer.members })
    }
}
