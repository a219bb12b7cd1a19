//! Who is in the cluster, and what its nodes can do.

use quorate_eventstore_wire::eventstore::gossip::member_info::VNodeState;
use quorate_eventstore_wire::eventstore::gossip::{ClusterInfo, EndPoint, MemberInfo};
use quorate_eventstore_wire::eventstore::server_features::{SupportedMethod, SupportedMethods};
use quorate_ids::{LogIndex, MemberId};
use quorate_replica::Member;

use super::founding::Known;
use super::leading::priority_of;
use super::reading::now;
use super::record::shown_id;
use super::shown::NANOS_PER_TICK;
use super::{Shared, VERSION};

/// The entry that every cluster begins with.
const FOUNDING: LogIndex = LogIndex(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    pub host: String,
    pub port: u16,
}

/// A node, as clients choose among them.
pub(super) struct Seen {
    pub id: MemberId,
    pub state: VNodeState,
    /// This node has a connection to it, or is it.
    pub is_alive: bool,
    /// Where clients reach it.
    pub clients: Place,
    /// The same on the network of the nodes, where that is another.
    pub inner: Place,
    /// Where the other nodes reach it.
    pub peers: Place,
    /// Where clients of the first generations do.
    pub tcp: Option<Place>,
    pub has_tls: bool,
    pub priority: i32,
}

/// How a node that serves the older protocol says where, among the URLs for its clients: others leave such a URL alone.
pub const TCP_URL: &str = "unix://tcp/";

impl Seen {
    /// Always the same for a member.
    pub fn instance(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.id.0.to_be_bytes());
        id[8..].copy_from_slice(&(!self.id.0).to_be_bytes());
        id
    }
}

/// Host and port of a URL.
fn place(url: &str) -> Option<Place> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (host, port) = rest.trim_end_matches('/').rsplit_once(':')?;
    Some(Place { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
}

impl Shared {
    pub(super) fn nodes(&self) -> Vec<Seen> {
        let status = self.handle.status();
        let seen = |member: &Member| {
            let given = self.config.nodes.iter().find(|node| node.name == member.name);
            let clients = match given {
                Some(node) => Place { host: node.host.clone(), port: node.port },
                None => place(member.client_urls.first()?)?,
            };
            let tcp = member.client_urls.iter().find_map(|url| place(url.strip_prefix(TCP_URL)?));
            let has_tls = member.client_urls.first().is_some_and(|url| url.starts_with("https://"));
            let further =
                member.client_urls.get(1).filter(|url| given.is_none() && !url.starts_with(TCP_URL));
            let inner = further.and_then(|url| place(url)).unwrap_or_else(|| clients.clone());
            let peers = member.peer_urls.first().and_then(|url| place(url)).unwrap_or_default();
            let state = match () {
                () if status.leader == Some(member.id) => VNodeState::Leader,
                () if member.is_learner && member.auto_promote => VNodeState::CatchingUp,
                () if member.is_learner => VNodeState::ReadOnlyReplica,
                () if status.leader.is_some() => VNodeState::Follower,
                () => VNodeState::Unknown,
            };
            let is_alive = self.handle.is_connected(member.id);
            Some(Seen {
                id: member.id,
                state,
                is_alive,
                clients,
                inner,
                peers,
                tcp,
                has_tls,
                priority: priority_of(member),
            })
        };
        self.handle.members().iter().filter_map(seen).collect()
    }

    pub(super) fn gossip(&self) -> ClusterInfo {
        let member = |node: &Seen| MemberInfo {
            instance_id: Some(shown_id(&node.instance(), true)),
            time_stamp: (now() / NANOS_PER_TICK).cast_signed(),
            state: node.state.into(),
            is_alive: node.is_alive,
            http_end_point: Some(EndPoint {
                address: node.clients.host.clone(),
                port: node.clients.port.into(),
            }),
        };
        ClusterInfo { members: self.nodes().iter().map(member).collect() }
    }

    /// For nodes that look for their cluster.
    pub(super) fn known(&self) -> Known {
        let (members, status, identity) =
            (self.handle.members(), self.handle.status(), self.handle.identity());
        let url = |member: &Member| member.peer_urls.first().cloned();
        Known {
            own: members.iter().find(|member| member.id == identity.member).and_then(url).unwrap_or_default(),
            peers: members.iter().filter_map(url).collect(),
            cluster: Some(identity.cluster.to_string()),
            serves: status.leader.is_some() || status.committed > FOUNDING,
            ..Known::default()
        }
    }
}

/// Clients leave alone what is not named here.
pub(super) fn supported_methods() -> SupportedMethods {
    const STREAMS: &str = "event_store.client.streams.streams";
    const GROUPS: &str = "event_store.client.persistent_subscriptions.persistentsubscriptions";
    let of_streams: [(&str, &str, &[&str]); 7] = [
        ("read", STREAMS, &["position", "events"]),
        ("append", STREAMS, &[]),
        ("batchappend", STREAMS, &["deadline_duration"]),
        ("delete", STREAMS, &[]),
        ("tombstone", STREAMS, &[]),
        ("read", "event_store.client.gossip.gossip", &[]),
        ("getsupportedmethods", "event_store.client.server_features.serverfeatures", &[]),
    ];
    let method = |(method, service, features): (&str, &str, &[&str])| SupportedMethod {
        method_name: method.to_owned(),
        service_name: service.to_owned(),
        features: features.iter().map(|&feature| feature.to_owned()).collect(),
    };
    let of_groups: [&str; 9] = [
        "create",
        "update",
        "delete",
        "read",
        "getinfo",
        "replayparked",
        "truncateparked",
        "list",
        "restartsubsystem",
    ];
    let of_groups = of_groups.map(|name| (name, GROUPS, &["stream", "all"][..]));
    const SESSIONS: &str = "kurrentdb.protocol.v2.streams.streamsservice";
    let of_sessions = ["appendsession", "appendrecords"].map(|name| (name, SESSIONS, &[][..]));
    const PROJECTIONS: &str = "event_store.client.projections.projections";
    let of_projections = super::projections::METHODS
        .map(|name| (name, PROJECTIONS, if name == "create" { &["track_emitted_streams"][..] } else { &[] }));
    SupportedMethods {
        methods: of_streams
            .into_iter()
            .chain(of_groups)
            .chain(of_sessions)
            .chain(of_projections)
            .map(method)
            .collect(),
        event_store_server_version: VERSION.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_where_their_urls_say() {
        let at = |host: &str| Some(Place { host: host.to_owned(), port: 2113 });
        assert_eq!(place("http://10.0.0.1:2113"), at("10.0.0.1"));
        assert_eq!(place("https://[::1]:2113/"), at("::1"));
        assert_eq!(place("unix://here"), None);
    }
}
