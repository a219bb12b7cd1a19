//! Maintenance calls: member status, hashes, snapshots, alarms and leadership transfer.

use std::fmt;

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::{Error, ErrorKind};
use crate::response::FromWire;

pub use crate::response::{AlarmMember, AlarmResponse, DowngradeInfo, HashKvResponse, StatusResponse};

/// A type of alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// The store has reached its quota. Only reads, deletes and compactions are accepted.
    NoSpace,
    /// A member's data differs from that of the other members.
    Corrupt,
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        })
    }
}

/// A snapshot being downloaded from a member: an etcd 3 database file followed by its SHA-256 hash.
#[derive(Debug)]
pub struct Snapshot {
    responses: tonic::Streaming<pb::SnapshotResponse>,
    version: String,
}

impl Snapshot {
    /// Returns the next chunk of the file, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the transfer is interrupted. Discard the partial file and request a new snapshot.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let response = self.responses.message().await.map_err(Error::from_status)?;
        Ok(response.map(|response| {
            self.version = response.version;
            response.blob
        }))
    }

    /// Returns the storage version of the file. It is empty before the first chunk, or if the member does not
    /// report it.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }
}

impl Client {
    /// Starts downloading a snapshot of all keys. The member ensures that it includes every acknowledged
    /// write.
    ///
    /// # Errors
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let responses =
            unary!(self, CallPolicy::LocalRead, MaintenanceClient, snapshot, pb::SnapshotRequest {})?;
        Ok(Snapshot { responses, version: String::new() })
    }

    /// Returns the status of the member at `endpoint`, which need not be one of the client's endpoints.
    ///
    /// # Errors
    /// - `Config`: the endpoint is invalid; correct it.
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn status(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        let client = self.at(endpoint)?;
        unary!(client, CallPolicy::LocalRead, MaintenanceClient, status, pb::StatusRequest {})
            .map(FromWire::from_wire)
    }

    /// Returns the hash of one member's keys at `revision` (0 means the latest). All members have the same
    /// hash at the same revision.
    ///
    /// # Errors
    /// - `Config`: the endpoint is invalid; correct it.
    /// - `Compacted`, `FutureRevision`: the revision is not available on this member; choose another one.
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn hash_kv(&self, endpoint: &str, revision: i64) -> Result<HashKvResponse, Error> {
        let client = self.at(endpoint)?;
        unary!(client, CallPolicy::LocalRead, MaintenanceClient, hash_kv, pb::HashKvRequest { revision })
            .map(FromWire::from_wire)
    }

    /// Defragments the store of the member at `endpoint`. Quorate erases compacted values from the files of all
    /// members, and responds when the reachable ones have finished.
    ///
    /// # Errors
    /// - `Config`: the endpoint is invalid; correct it.
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn defragment(&self, endpoint: &str) -> Result<(), Error> {
        let client = self.at(endpoint)?;
        unary!(client, CallPolicy::LocalRead, MaintenanceClient, defragment, pb::DefragmentRequest {})
            .map(drop)
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Get, 0, pb::AlarmType::None).await
    }

    /// Disarms one alarm of one member, and returns the alarms that were disarmed. The call is idempotent, so
    /// it is retried if a member fails.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn alarm_disarm(&self, member_id: u64, alarm: Alarm) -> Result<AlarmResponse, Error> {
        let kind = match alarm {
            Alarm::NoSpace => pb::AlarmType::Nospace,
            Alarm::Corrupt => pb::AlarmType::Corrupt,
        };
        self.alarm(AlarmAction::Deactivate, member_id, kind).await
    }

    async fn alarm(&self, action: AlarmAction, id: u64, kind: pb::AlarmType) -> Result<AlarmResponse, Error> {
        let request = pb::AlarmRequest { action: action.into(), member_id: id, alarm: kind.into() };
        let policy = if action == AlarmAction::Get { CallPolicy::Read } else { CallPolicy::IdempotentWrite };
        unary!(self, policy, MaintenanceClient, alarm, request).map(FromWire::from_wire)
    }

    /// Transfers leadership to the member `to`. The current leader is located as in
    /// [`Client::leader_endpoint`].
    ///
    /// # Errors
    /// - `BadLeaderTransferee`: the target cannot become the leader; choose a voting member.
    /// - `NotLeader`: the leader changed concurrently; retry.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        let leader = self.leader_endpoint().await?;
        let client = self.at(&leader)?;
        let request = pb::MoveLeaderRequest { target_id: to };
        unary!(client, CallPolicy::Write, MaintenanceClient, move_leader, request).map(drop)
    }

    /// Returns an endpoint of the leader. It tries the client's endpoints first, and then the client URLs
    /// that the members advertise.
    ///
    /// # Errors
    /// - `NoLeader`: none of these endpoints is the leader; retry later.
    /// - `Unreachable`, `Timeout`: no response arrived within the request timeout; it is safe to retry.
    pub async fn leader_endpoint(&self) -> Result<String, Error> {
        let mut tried = self.endpoints();
        if let Some(leader) = self.find_leader_among(&tried).await {
            return Ok(leader);
        }
        let members = self.member_list_local().await?.members;
        let mut advertised: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        advertised.retain(|url| !tried.contains(url));
        if let Some(leader) = self.find_leader_among(&advertised).await {
            return Ok(leader);
        }
        tried.append(&mut advertised);
        Err(Error::new(
            ErrorKind::NoLeader,
            format!("none of these endpoints is the leader: {}", tried.join(", ")),
        ))
    }

    async fn find_leader_among(&self, endpoints: &[String]) -> Option<String> {
        // Give each endpoint only the connect timeout.
        let attempt_timeout = self.pool.settings.connect_timeout;
        for endpoint in endpoints {
            if let Ok(Ok(status)) = tokio::time::timeout(attempt_timeout, self.status(endpoint)).await
                && status.header.is_some_and(|header| header.member_id == status.leader)
            {
                return Some(endpoint.clone());
            }
        }
        None
    }
}
