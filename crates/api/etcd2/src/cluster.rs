//! Looks up the leader and the addresses of the machines.
//!
//! In etcd 0.4, machines are listed in the key tree under `/_etcd/machines`, where clients also read them. A
//! machine that is not listed there yet, and every member in the 2.x dialect, is looked up in the member
//! list.

use std::sync::{Mutex, PoisonError};
use std::time::{Instant, SystemTime};

use quorate_ids::MemberId;
use quorate_models::tree;
use quorate_replica::Member;

use super::errors::{DURING_ELECTION, Error, ErrorCode, RAFT_INTERNAL};
use super::form::Form;
use super::{Dialect, Etcd2Thread, HandlerResult, keys, text_response};

/// The tree directory that lists the machines.
const MACHINES: &[u8] = b"/_etcd/machines";
/// The size limit for reading the machine directory. Anything larger is not a valid list of machines.
const MACHINES_BYTES_MAX: usize = 256 * 1024;

/// A machine of the cluster, as reported to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MachineInfo {
    pub name: String,
    pub client_url: String,
    pub peer_url: String,
}

impl MachineInfo {
    fn from_member(member: &Member) -> Self {
        let first = |urls: &[String]| urls.first().cloned().unwrap_or_default();
        Self {
            name: member.name.clone(),
            client_url: quorate_server::advertised::api_url(&member.client_urls, "etcd2")
                .map_or_else(|| first(&member.client_urls), str::to_owned),
            peer_url: first(&member.peer_urls),
        }
    }

    /// Parses a machine's entry in the tree: `etcd=<client URL>&raft=<peer URL>`, percent-encoded.
    fn from_tree_entry(name: &str, value: &[u8]) -> Option<Self> {
        let mut form = Form::default();
        form.read(value).ok()?;
        let url = |key| String::from_utf8(form.bytes(key)?.to_vec()).ok();
        Some(Self { name: name.to_owned(), client_url: url("etcd")?, peer_url: url("raft")? })
    }
}

/// The current leader, and the time at which this machine first observed it.
#[derive(Default)]
pub(super) struct LeaderTracker(Mutex<Option<(MemberId, Instant, SystemTime)>>);

impl LeaderTracker {
    /// Records the current leader, and returns the time at which it was first observed.
    pub(super) fn observe(&self, leader: MemberId) -> (Instant, SystemTime) {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match *current {
            Some((id, since, wall)) if id == leader => (since, wall),
            _ => {
                let now = (Instant::now(), SystemTime::now());
                *current = Some((leader, now.0, now.1));
                now
            }
        }
    }
}

impl Etcd2Thread {
    /// Returns the leader, if this machine knows one.
    pub(super) async fn leader(&self) -> Option<MachineInfo> {
        let leader = self.handle().status().leader?;
        self.shared.leadership.observe(leader);
        let members = self.handle().members();
        let member = members.iter().find(|member| member.id == leader)?;
        Some(self.machine(member).await)
    }

    /// Returns a member's name and addresses, preferring its entry in the tree.
    async fn machine(&self, member: &Member) -> MachineInfo {
        if self.dialect() == Dialect::V04 && !member.name.is_empty() {
            let key = [MACHINES, b"/", member.name.as_bytes()].concat();
            if let Some(machine) = self.registered_machines(&key).await.into_iter().next() {
                return machine;
            }
        }
        MachineInfo::from_member(member)
    }

    /// Returns the machine stored at `key`, or the machines in the directory `key`.
    async fn registered_machines(&self, key: &[u8]) -> Vec<MachineInfo> {
        let Ok(path) = keys::parse_path(key) else { return Vec::new() };
        let get = tree::GetQuery { path, recursive: false, bytes_max: MACHINES_BYTES_MAX };
        // The directory is small, and everything except its values is read from memory.
        let Ok(reply) = tree::get(self.handle().store(), &get) else { return Vec::new() };
        let mut machines = Vec::new();
        for node in std::iter::once(&reply.node).chain(&reply.descendants) {
            let name = String::from_utf8_lossy(node.path.name()).into_owned();
            if let Ok(Some(value)) = self.value(&node.value).await {
                machines.extend(MachineInfo::from_tree_entry(&name, &value));
            }
        }
        machines
    }

    /// Returns the leader's client URL.
    pub(super) async fn leader_client_url(&self, code_without_leader: ErrorCode) -> Result<String, Error> {
        let leader = self.leader().await.ok_or_else(|| Error::new(code_without_leader, ""))?;
        if leader.client_url.is_empty() {
            return Err(Error::new(RAFT_INTERNAL, "the leader has not published its client address yet"));
        }
        Ok(leader.client_url)
    }

    /// Returns all machines. In the 0.4 dialect, the leader comes first.
    async fn machines(&self) -> Vec<MachineInfo> {
        let leader = self.leader().await;
        let mut machines = match self.dialect() {
            Dialect::V04 => self.registered_machines(MACHINES).await,
            Dialect::V2 => Vec::new(),
        };
        if machines.is_empty() {
            machines = self.handle().members().iter().map(MachineInfo::from_member).collect();
            machines.sort_by(|a, b| a.name.cmp(&b.name));
        }
        if self.dialect() == Dialect::V04
            && let Some(leader) = leader
        {
            // The sort is stable, so the other machines keep their order.
            machines.sort_by_key(|machine| machine.name != leader.name);
        }
        machines
    }

    pub(super) async fn leader_text(&self) -> HandlerResult {
        let leader = self.leader().await;
        let leader = leader.ok_or_else(|| Error::new(DURING_ELECTION, "").at_index(self.index()))?;
        Ok(text_response(leader.peer_url))
    }

    pub(super) async fn machines_text(&self) -> http::Response<quorate_net::listener::Body> {
        let machines = self.machines().await.into_iter().map(|machine| machine.client_url);
        text_response(machines.filter(|url| !url.is_empty()).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_is_parsed_from_its_tree_entry() {
        let machine = MachineInfo {
            name: "m1".to_owned(),
            client_url: "http://127.0.0.1:4001".to_owned(),
            peer_url: "http://127.0.0.1:7001".to_owned(),
        };
        for value in [
            "etcd=http%3A%2F%2F127.0.0.1%3A4001&raft=http%3A%2F%2F127.0.0.1%3A7001",
            "raft=http://127.0.0.1:7001&etcd=http://127.0.0.1:4001",
        ] {
            assert_eq!(MachineInfo::from_tree_entry("m1", value.as_bytes()), Some(machine.clone()));
        }
        for malformed in ["", "etcd=http://a", "etcd=%zz&raft=b"] {
            assert_eq!(MachineInfo::from_tree_entry("m1", malformed.as_bytes()), None, "{malformed}");
        }
    }
}
