//! The cluster endpoints: `/join`, `/remove` with a node, `/members`, `/leader`, `/transfer`, `/status`, and
//! the health checks.

use std::time::Duration;

use http::StatusCode;
use quorate_admin::audit::change_membership;
use quorate_api_etcd3::ETCD_VERSION;
use quorate_ids::MemberId;
use quorate_models::keys;
use quorate_net::audit;
use quorate_replica::joining::{JoinError, JoinRejection};
use quorate_replica::{Member, MembershipRejection, MembershipRequest, RequestError};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::console::{servers, suffrage};
use super::parameters::Parameters;
use super::{BalsaResponse, BalsaState};

/// The maximum length of a node's name, in bytes.
const NODE_ID_BYTES_MAX: usize = 256;
/// The source location printed in the join log line. It matches balsa's, for tools that parse its logs.
const JOINING_SOURCE: &str = "handler.go:28";
/// How long `/join` waits for the joining node to become a voter. The promotion continues after the timeout.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a removal is retried while a new leader rejects it because it does not yet know which members are
/// up.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of `/readyz`.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The Raft address of a node that is to join.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RaftAddress {
    host: String,
    port: u16,
}

fn parse_host(text: &str) -> Result<String, BalsaResponse> {
    let has_valid_chars = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':'));
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    match bare {
        Some(bare) if bare.parse::<std::net::Ipv6Addr>().is_ok() => Ok(text.to_owned()),
        None if text.parse::<std::net::Ipv6Addr>().is_ok() => Ok(format!("[{text}]")),
        None if has_valid_chars && !text.contains(':') => Ok(text.to_owned()),
        _ => Err(BalsaResponse::bad_request(&format!("{text:?} is not a host name or an IP address"))),
    }
}

fn parse_port(name: &str, text: &str) -> Result<u16, BalsaResponse> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let port = digits.then(|| text.parse::<u16>().ok()).flatten().filter(|port| *port > 0);
    port.ok_or_else(|| {
        BalsaResponse::bad_request(&format!(
            "{name}: {text:?} is not a port: use a number between 1 and 65535"
        ))
    })
}

/// Parses the Raft address from `raftAddr`, or from `raftPort` and `raftHost`.
pub(super) fn address(parameters: &Parameters) -> Result<RaftAddress, BalsaResponse> {
    if let Some(addr) = parameters.text("raftAddr")? {
        if parameters.has("raftPort") || parameters.has("raftHost") {
            return Err(BalsaResponse::bad_request(
                "set either raftAddr, or raftPort with raftHost, but not both",
            ));
        }
        let split = addr.rsplit_once(':');
        let (host, port) = split.ok_or_else(|| {
            BalsaResponse::bad_request(&format!("raftAddr: {addr:?} does not have the form host:port"))
        })?;
        return Ok(RaftAddress { host: parse_host(host)?, port: parse_port("raftAddr", port)? });
    }
    let port = parse_port("raftPort", parameters.required_text("raftPort")?)?;
    let host = parse_host(parameters.text("raftHost")?.unwrap_or("127.0.0.1"))?;
    Ok(RaftAddress { host, port })
}

/// Parses a node's name, which must fit on one line and in a member list.
pub(super) fn node_id(parameters: &Parameters) -> Result<&str, BalsaResponse> {
    let name = parameters.required_text("nodeId")?;
    if name.len() > NODE_ID_BYTES_MAX {
        return Err(BalsaResponse::bad_request(&format!(
            "nodeId: must not be longer than {NODE_ID_BYTES_MAX} bytes"
        )));
    }
    if name.chars().any(|c| c.is_control() || matches!(c, ',' | '=')) {
        return Err(BalsaResponse::bad_request("nodeId: must not contain ',', '=' or control characters"));
    }
    Ok(name)
}

fn raft_address(member: &Member) -> &str {
    let url = member.peer_urls.first().map_or("", String::as_str);
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns the URL at which a node serves clients. It is empty until the node has published it.
pub(super) fn http_address(member: &Member) -> String {
    let url = quorate_server::advertised::api_url(&member.client_urls, "balsa");
    url.or(member.client_urls.first().map(String::as_str)).unwrap_or_default().to_owned()
}

fn join_error_response(error: JoinError) -> BalsaResponse {
    match error {
        JoinError::Unreachable { .. } => BalsaResponse::error(StatusCode::BAD_GATEWAY, error),
        JoinError::Rejected(JoinRejection::MissingNameOrUrl) => {
            BalsaResponse::bad_request(&error.to_string())
        }
        JoinError::Rejected(
            rejection @ JoinRejection::Cluster(
                MembershipRejection::InProgress
                | MembershipRejection::TooManyJoining
                | MembershipRejection::Unhealthy,
            ),
        ) => BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, format!("{rejection}; try again")),
        JoinError::Rejected(rejection) => BalsaResponse::conflict(rejection),
        JoinError::Request(error) => error.into(),
    }
}

impl BalsaState {
    pub(super) fn leader_member(&self) -> Option<Member> {
        let leader = self.handle.status().leader?;
        self.handle.members().iter().find(|member| member.id == leader).cloned()
    }

    fn member_json(&self, member: &Member, leader: Option<MemberId>) -> Value {
        json!({
            "node_id": member.name,
            "member_id": member.id.to_string(),
            "raft_addr": raft_address(member),
            "http_addr": http_address(member),
            "suffrage": suffrage(!member.is_learner),
            "leader": leader == Some(member.id),
        })
    }

    fn members_json(&self) -> Vec<Value> {
        let leader = self.handle.status().leader;
        let mut members = self.handle.members().to_vec();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members.iter().map(|member| self.member_json(member, leader)).collect()
    }

    fn find_member(&self, name: &str) -> Result<Member, BalsaResponse> {
        let members = self.handle.members();
        let found = members.iter().find(|member| member.name == name);
        let found = found.or_else(|| members.iter().find(|member| member.id.to_string() == name));
        found.cloned().ok_or_else(|| {
            BalsaResponse::error(
                StatusCode::NOT_FOUND,
                format!("node {name:?} is not a member of this cluster"),
            )
        })
    }

    pub(super) async fn join(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        let console = &self.config.console;
        console.print("Join handler called");
        parameters.allow_only(&["nodeId", "raftPort", "raftHost", "raftAddr", "voter"])?;
        let name = node_id(parameters)?;
        let voter = parameters.flag("voter", true)?;
        console.log(&format!("node is {name}"));
        let RaftAddress { host, port } = address(parameters)?;
        console.info(&format!("Joining node {name} on host {host}:{port}"), JOINING_SOURCE);
        if let Some(leader) = self.leader_member().filter(|_| !self.handle.status().is_leader) {
            let address = http_address(&leader);
            console.log(&format!("Not a leader, forwarding to {} at {address}", leader.name));
        }
        let scheme = if self.config.raft_https { "https" } else { "http" };
        let url = format!("{scheme}://{host}:{port}");
        let record = audit::change("balsa", None, "member.add", format!("{name} at {url}"));
        let admitted = self.handle.merge(name, &url, voter).await;
        record.done_if(admitted.is_ok());
        let admitted = admitted.map_err(|error| {
            console.log(&format!("Invalid voter: {error}"));
            join_error_response(error)
        })?;
        let settled = async {
            while !self.handle.has_finished_joining(admitted.member) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let settled = tokio::time::timeout(PROMOTION_TIMEOUT, settled).await.is_ok();
        Ok(BalsaResponse::ok(&json!({
            "cluster_id": admitted.cluster.to_string(),
            "leader": self.leader_member().map(|leader| leader.name),
            "members": self.members_json(),
            "settled": settled,
        })))
    }

    /// Removes a node. If `defaults_to_self` is set and the request names no node, this node is removed.
    pub(super) async fn remove_node(
        &self,
        parameters: &Parameters,
        defaults_to_self: bool,
    ) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["nodeId"])?;
        let id = match defaults_to_self && !parameters.has("nodeId") {
            true => self.handle.identity().member,
            false if !parameters.has("nodeId") => {
                return Err(BalsaResponse::bad_request("the parameter \"key\" or \"nodeId\" is missing"));
            }
            false => {
                // Catch up first, because the member list may be stale on a node that was disconnected.
                self.handle.read_index().await?;
                self.find_member(node_id(parameters)?)?.id
            }
        };
        match self.remove(id).await {
            Ok(()) => {
                Ok(BalsaResponse::ok(&json!({ "removed": id.to_string(), "members": self.members_json() })))
            }
            Err(RequestError::Rejected { reason: MembershipRejection::NotFound }) => Err(
                BalsaResponse::error(StatusCode::NOT_FOUND, "the node is no longer a member of this cluster"),
            ),
            Err(RequestError::Rejected {
                reason: reason @ (MembershipRejection::InProgress | MembershipRejection::Unhealthy),
            }) => Err(BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}; try again"))),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a member, retrying transient rejections. A new leader does not immediately know which members
    /// are up.
    async fn remove(&self, id: MemberId) -> Result<(), RequestError> {
        let deadline = Instant::now() + REMOVE_TIMEOUT;
        loop {
            let rejection = match change_membership(
                &self.handle,
                "balsa",
                None,
                MembershipRequest::Remove { id },
            )
            .await
            {
                Ok(_) => return Ok(()),
                Err(rejection) => rejection,
            };
            let is_transient = matches!(
                rejection,
                RequestError::Rejected {
                    reason: MembershipRejection::NotEnoughStarted
                        | MembershipRejection::Unhealthy
                        | MembershipRejection::InProgress
                }
            );
            if !is_transient || Instant::now() > deadline {
                return Err(rejection);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn members(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&[])?;
        Ok(BalsaResponse::ok(&Value::Array(self.members_json())))
    }

    pub(super) fn leader(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&[])?;
        match self.leader_member() {
            Some(leader) => Ok(BalsaResponse::ok(&self.member_json(&leader, Some(leader.id)))),
            None => Err(BalsaResponse::no_leader()),
        }
    }

    pub(super) async fn transfer(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["to", "forward"])?;
        let to = parameters.required_text("to")?;
        self.check_forwarding(parameters)?;
        // Catch up first, because the member list may be stale on a node that was disconnected.
        self.handle.read_index().await?;
        let to = self.find_member(to)?;
        let record = audit::change("balsa", None, "leader.transfer", to.name.clone());
        record.finish(self.handle.transfer_leadership(to.id).await)?;
        Ok(BalsaResponse::ok(&self.member_json(&to, Some(to.id))))
    }

    pub(super) fn status(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&[])?;
        let (identity, status) = (self.handle.identity(), self.handle.status());
        let members = self.handle.members();
        let me = members.iter().find(|member| member.id == identity.member);
        let state = match () {
            () if status.failed.is_some() => "Shutdown",
            () if status.is_leader => "Leader",
            () if status.leader.is_none() => "Candidate",
            () => "Follower",
        };
        let checkpoint = self.handle.store().durable_index();
        let (revision, keys) = {
            let tables = self.handle.store().read();
            let prefix = self.config.prefix.as_bytes();
            let end = match keys::RangeEnd::for_prefix(prefix) {
                keys::RangeEnd::Before(end) => Some(end),
                _ => None,
            };
            let count = tables.count(quorate_models::keys::tables::KEYS, prefix, end.as_deref());
            (keys::current_revision(&tables).0, count)
        };
        let leader = members.iter().find(|member| Some(member.id) == status.leader);
        Ok(BalsaResponse::ok(&json!({
            "node_id": me.map(|me| me.name.clone()),
            "member_id": identity.member.to_string(),
            "cluster_id": identity.cluster.to_string(),
            "state": state,
            "suffrage": suffrage(!status.is_learner),
            "leader": leader.map(|leader| leader.name.clone()),
            "term": status.term.0,
            "last_log_index": status.last_index.0,
            "commit_index": status.committed.0,
            "applied_index": status.applied.0,
            "fsm_pending": status.committed.0.saturating_sub(status.applied.0),
            "last_snapshot_index": checkpoint.0,
            "latest_configuration": servers(members.iter().map(|member| {
                (!member.is_learner, member.name.as_str(), raft_address(member))
            })),
            "num_peers": members.len().saturating_sub(1),
            "revision": revision,
            "keys": keys,
            "error": status.failed,
            "version": env!("CARGO_PKG_VERSION"),
            "etcd_version": ETCD_VERSION,
        })))
    }

    pub(super) fn healthz(&self) -> Result<BalsaResponse, BalsaResponse> {
        match self.handle.status().failed {
            None => Ok(BalsaResponse::ok(&json!({ "status": "ok" }))),
            Some(reason) => Err(BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, reason)),
        }
    }

    pub(super) async fn readyz(&self) -> Result<BalsaResponse, BalsaResponse> {
        self.handle
            .check_progress()
            .map_err(|stall| BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, stall))?;
        match tokio::time::timeout(READY_TIMEOUT, self.handle.read_index()).await {
            Ok(Ok(_)) => Ok(BalsaResponse::ok(&json!({ "status": "ok" }))),
            Ok(Err(error)) => Err(BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, error)),
            Err(_) => Err(BalsaResponse::no_leader()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(query: &str) -> Option<RaftAddress> {
        let mut parameters = Parameters::default();
        parameters.add(query.as_bytes()).ok()?;
        address(&parameters).ok()
    }

    #[test]
    fn port_without_a_host_means_loopback() {
        let local = |port| Some(RaftAddress { host: "127.0.0.1".to_owned(), port });
        assert_eq!(parsed("raftPort=9001"), local(9001));
        for invalid in ["0", "", "65536", "-1", "9001x", "+9001", "%209001", "9e3"] {
            assert_eq!(parsed(&format!("raftPort={invalid}")), None, "{invalid}");
        }
        assert_eq!(parsed("nodeId=n2"), None);
    }

    #[test]
    fn host_must_be_a_name_or_address_without_url_syntax() {
        let on = |host: &str| Some(RaftAddress { host: host.to_owned(), port: 9001 });
        assert_eq!(parsed("raftAddr=node-2.example:9001"), on("node-2.example"));
        assert_eq!(parsed("raftHost=10.0.0.2&raftPort=9001"), on("10.0.0.2"));
        assert_eq!(parsed("raftAddr=[::1]:9001"), on("[::1]"));
        assert_eq!(parsed("raftHost=::1&raftPort=9001"), on("[::1]"));
        for invalid in ["a/b:9001", "a@b:9001", ":9001", "a:b:9001", "a%20b:9001", "9001", "[x]:9001"] {
            assert_eq!(parsed(&format!("raftAddr={invalid}")), None, "{invalid}");
        }
        assert_eq!(parsed("raftAddr=a:1&raftPort=1"), None);
    }
}
