//! The `Cluster` service, which lists and changes the members. Its response headers carry no revision.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::{MemberId, Revision};
use quorate_replica::membership::member_id;
use quorate_replica::{Member, MembershipRequest};

use super::access::CallContext;
use super::call::UnaryResponse;
use super::errors::{BAD_MEMBER_URLS, Status};

fn member_message(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: quorate_server::advertised::without_attributes(&member.client_urls),
        is_learner: member.is_learner,
    }
}

fn member_messages(members: &[Member]) -> Vec<pb::Member> {
    members.iter().map(member_message).collect()
}

/// Validates peer URLs as etcd does: there must be at least one, and each needs a known scheme, a host and a
/// port, with no path.
fn check_urls(urls: &[String]) -> Result<(), Status> {
    let is_valid = |url: &String| {
        let Some((scheme, rest)) = url.split_once("://") else { return false };
        match scheme {
            "http" | "https" => rest.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains('/') && !port.is_empty() && port.parse::<u16>().is_ok()
            }),
            "unix" | "unixs" => !rest.is_empty(),
            _ => false,
        }
    };
    if urls.is_empty() || !urls.iter().all(is_valid) { Err(BAD_MEMBER_URLS) } else { Ok(()) }
}

impl CallContext<'_> {
    pub(super) async fn member_list(&self, request: &pb::MemberListRequest) -> Result<UnaryResponse, Status> {
        if request.linearizable {
            self.handle().read_index().await?;
        }
        let header = Some(self.header(Revision::ZERO));
        Ok(UnaryResponse::message(&pb::MemberListResponse {
            header,
            members: member_messages(&self.handle().members()),
        }))
    }

    pub(super) async fn member_add(&self, request: pb::MemberAddRequest) -> Result<UnaryResponse, Status> {
        check_urls(&request.peer_ur_ls)?;
        // Use nanoseconds instead of etcd's seconds, so that adding the same URLs twice within a second is
        // rejected as a duplicate URL and not as a duplicate ID.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64);
        let id = member_id(&request.peer_ur_ls, &self.shared.config.initial_cluster_token, Some(now));
        let add = MembershipRequest::Add {
            id,
            name: String::new(),
            peer_urls: request.peer_ur_ls,
            is_learner: request.is_learner,
        };
        let members = self.change_members(add).await?;
        let member = members.iter().find(|member| member.id == id.0).cloned();
        let header = Some(self.header(Revision::ZERO));
        Ok(UnaryResponse::message(&pb::MemberAddResponse { header, member, members }))
    }

    pub(super) async fn member_remove(
        &self,
        request: &pb::MemberRemoveRequest,
    ) -> Result<UnaryResponse, Status> {
        let members = self.change_members(MembershipRequest::Remove { id: MemberId(request.id) }).await?;
        let header = Some(self.header(Revision::ZERO));
        Ok(UnaryResponse::message(&pb::MemberRemoveResponse { header, members }))
    }

    pub(super) async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<UnaryResponse, Status> {
        check_urls(&request.peer_ur_ls)?;
        let update = MembershipRequest::Update { id: MemberId(request.id), peer_urls: request.peer_ur_ls };
        let members = self.change_members(update).await?;
        let header = Some(self.header(Revision::ZERO));
        Ok(UnaryResponse::message(&pb::MemberUpdateResponse { header, members }))
    }

    pub(super) async fn member_promote(
        &self,
        request: &pb::MemberPromoteRequest,
    ) -> Result<UnaryResponse, Status> {
        let result = self.change_members(MembershipRequest::Promote { id: MemberId(request.id) }).await;
        let rejection = result.as_ref().err().map(|status| &*status.message);
        self.shared.metrics.requests.record_promotion(rejection);
        let members = result?;
        let header = Some(self.header(Revision::ZERO));
        Ok(UnaryResponse::message(&pb::MemberPromoteResponse { header, members }))
    }

    async fn change_members(&self, request: MembershipRequest) -> Result<Vec<pb::Member>, Status> {
        let user = self.user_name();
        Ok(member_messages(
            &quorate_admin::audit::change_membership(self.handle(), "etcd3", user.as_deref(), request)
                .await?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_without_scheme_host_or_port_are_rejected() {
        let check = |url: &str| check_urls(&[url.to_owned()]);
        for good in ["http://10.0.0.1:2380", "https://node.example:2380", "http://[::1]:2380", "unix://sock"]
        {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "10.0.0.1:2380",
            "http://10.0.0.1",
            "ftp://a:1",
            "http://:2380",
            "http://a:x",
            "http://a:1/b",
        ] {
            assert_eq!(check(bad), Err(BAD_MEMBER_URLS), "{bad}");
        }
        assert_eq!(check_urls(&[]), Err(BAD_MEMBER_URLS));
    }
}
