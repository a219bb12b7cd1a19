//! Looking after members: their state, hashes, alarms and leadership.

use std::fmt;

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::Client;
use crate::call::Plan;
use crate::error::{Error, ErrorKind};

pub use quorate_etcd3_wire::etcdserverpb::{
    AlarmMember, AlarmResponse, DowngradeInfo, HashKvResponse, StatusResponse,
};

/// Kinds of alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// The store has reached its quota: nothing but reads, deletes and compaction.
    NoSpace,
    /// A member's data differs from the others'.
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

/// A snapshot on its way from a member: a database file of etcd 3, with its SHA-256 at the end.
#[derive(Debug)]
pub struct Snapshot {
    answers: tonic::Streaming<pb::SnapshotResponse>,
    version: String,
}

impl Snapshot {
    /// The next bytes of the file. `None`: that was all of it.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let answer = self.answers.message().await.map_err(Error::from_status)?;
        Ok(answer.map(|answer| {
            self.version = answer.version;
            answer.blob
        }))
    }

    /// The version whose form the file has, once something of it came; empty where the member does not say so.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }
}

impl Client {
    /// Asks a member for all keys as they are now. The member checks that it has everything that was acknowledged.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let answers = unary!(self, Plan::LocalRead, MaintenanceClient, snapshot, pb::SnapshotRequest {})?;
        Ok(Snapshot { answers, version: String::new() })
    }

    /// The state of the member at one endpoint. The endpoint need not be one of the client's.
    pub async fn status(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        let client = self.at(endpoint)?;
        unary!(client, Plan::LocalRead, MaintenanceClient, status, pb::StatusRequest {})
    }

    /// The hash of one member's keys as of a revision (0: the newest). Equal revisions have equal hashes on all
    /// members.
    pub async fn hash_kv(&self, endpoint: &str, revision: i64) -> Result<HashKvResponse, Error> {
        let client = self.at(endpoint)?;
        unary!(client, Plan::LocalRead, MaintenanceClient, hash_kv, pb::HashKvRequest { revision })
    }

    /// Asks the member at one endpoint to defragment its store. Quorate's members have no need to, and do nothing.
    pub async fn defragment(&self, endpoint: &str) -> Result<(), Error> {
        let client = self.at(endpoint)?;
        unary!(client, Plan::LocalRead, MaintenanceClient, defragment, pb::DefragmentRequest {}).map(drop)
    }

    /// The alarms that are on.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmAction::Get, 0, pb::AlarmType::None).await
    }

    /// Turns one alarm of one member off. Off twice is off, so it is repeated where a member fails. Answers what was
    /// turned off.
    pub async fn alarm_disarm(&self, member_id: u64, alarm: Alarm) -> Result<AlarmResponse, Error> {
        let kind = match alarm {
            Alarm::NoSpace => pb::AlarmType::Nospace,
            Alarm::Corrupt => pb::AlarmType::Corrupt,
        };
        self.alarm(AlarmAction::Deactivate, member_id, kind).await
    }

    async fn alarm(&self, action: AlarmAction, id: u64, kind: pb::AlarmType) -> Result<AlarmResponse, Error> {
        let request = pb::AlarmRequest { action: action.into(), member_id: id, alarm: kind.into() };
        unary!(self, Plan::Read, MaintenanceClient, timer, request)
    }

    /// Moves leadership to a member. The leader is looked for among the endpoints, then among the members' client URLs.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        let leader = self.leader_endpoint().await?;
        let client = self.at(&leader)?;
        let request = pb::MoveLeaderRequest { target_id: to };
        unary!(client, Plan::Write, MaintenanceClient, move_leader, request).map(drop)
    }

    /// An endpoint at which the leader answers.
    pub async fn leader_endpoint(&self) -> Result<String, Error> {
        let mut asked = self.endpoints();
        if let Some(found) = self.leader_among(&asked).await {
            return Ok(found);
        }
        let members = self.member_list_local().await?.members;
        let mut announced: Vec<String> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        announced.retain(|url| !asked.contains(url));
        if let Some(found) = self.leader_among(&announced).await {
            return Ok(found);
        }
        asked.append(&mut announced);
        Err(Error::new(ErrorKind::NoLeader, format!("no leader answers at any of {}", asked.join(", "))))
    }

    async fn leader_among(&self, endpoints: &[String]) -> Option<String> {
        // One attempt only, within the time for a connection.
        let patience = self.pool.settings.connect_timeout;
        for endpoint in endpoints {
            if let Ok(Ok(status)) = tokio::time::timeout(patience, self.status(endpoint)).await
                && status.header.is_some_and(|header| header.member_id == status.leader)
            {
                return Some(endpoint.clone());
            }
        }
        None
    }
}
