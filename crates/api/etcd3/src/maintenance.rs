//! Service Maintenance.

use std::time::Instant;

use quorate_admin::alarms::alarm_name;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd3_wire::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_ids::{MemberId, Revision};
use quorate_models::keys::{self, Command, KeysHash, KeysResult};
use quorate_replica::MembershipRejection;

use super::access::{Call, Need};
use super::call::Answer;
use super::errors::{BAD_DOWNGRADE_TARGET, BAD_DOWNGRADE_VERSION, Code, NO_DOWNGRADE, Status};
use super::kv::unexpected;
use super::{ETCD_CLUSTER_VERSION, ETCD_VERSION};

/// What etcd hashes before any key, so that the hash of none is not 0, which JSON leaves away.
const HASHED_FIRST: &[u8] = b"key";
const NEVER_COMPACTED: i64 = -1;

impl Call<'_> {
    pub(super) fn status(&self, _request: &pb::StatusRequest) -> Result<Answer, Status> {
        let status = self.handle().status();
        let (alarms, data_bytes, revision) = {
            let tables = self.handle().store().read();
            (keys::alarms(&tables), keys::data_bytes(&tables), keys::current_revision(&tables))
        };
        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        errors.extend(status.failed);
        if status.no_space {
            errors.push("the disk is full".to_owned());
        }
        for (member, alarm) in alarms {
            errors.push(format!("memberID:{member} alarm:{} ", alarm_name(alarm)));
        }
        let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(Answer::message(&pb::StatusResponse {
            header: Some(self.header(revision)),
            version: ETCD_VERSION.to_owned(),
            db_size: size(data_bytes),
            leader: status.leader.map_or(0, |leader| leader.0),
            raft_index: status.committed.0,
            raft_term: status.term.0,
            raft_applied_index: status.applied.0,
            errors,
            // What the quota counts, too: nothing is held that a defragmentation would give back.
            db_size_in_use: size(data_bytes),
            is_learner: status.is_learner,
            storage_version: ETCD_CLUSTER_VERSION.to_owned(),
            db_size_quota: size(self.shared.config.quota_bytes),
            downgrade_info: Some(pb::DowngradeInfo { enabled: false, target_version: String::new() }),
        }))
    }

    /// There is nothing to defragment: space comes back by itself.
    pub(super) fn defragment(&self, _request: &pb::DefragmentRequest) -> Result<Answer, Status> {
        let response = pb::DefragmentResponse { header: None };
        Ok(self.shared.metrics.requests.defragment(|| Answer::message(&response)))
    }

    /// Hashes the whole key space, on a thread that may wait for the disk; the net thread goes on.
    async fn scan(&self, revision: Revision) -> Result<KeysHash, Status> {
        let store = self.handle().store().clone();
        let scan =
            tokio::task::spawn_blocking(move || keys::hash_kv(&store, revision, std::thread::yield_now));
        let joined = scan.await.map_err(|error| {
            Status::with(Code::Internal, format!("etcdserver: hashing the keys failed: {error}"))
        })?;
        let mut scanned = joined?;
        if scanned.hash == 0 {
            scanned.hash = crc32c::crc32c(HASHED_FIRST);
        }
        Ok(scanned)
    }

    pub(super) async fn hash(&self, _request: &pb::HashRequest) -> Result<Answer, Status> {
        let since = Instant::now();
        let scanned = self.scan(Revision::ZERO).await?;
        self.shared.metrics.requests.hash_seconds.observe(since.elapsed().as_secs_f64());
        let header = Some(self.header(scanned.revision));
        Ok(Answer::message(&pb::HashResponse { header, hash: scanned.hash }))
    }

    pub(super) async fn hash_kv(&self, request: &pb::HashKvRequest) -> Result<Answer, Status> {
        let revision = Revision(u64::try_from(request.revision).unwrap_or(0));
        let since = Instant::now();
        let scanned = self.scan(revision).await?;
        self.shared.metrics.requests.hash_kv_seconds.observe(since.elapsed().as_secs_f64());
        Ok(Answer::message(&pb::HashKvResponse {
            header: Some(self.header(scanned.revision)),
            hash: scanned.hash,
            compact_revision: match scanned.compact_revision {
                Revision::ZERO => NEVER_COMPACTED,
                compacted => super::answers::signed(compacted),
            },
            hash_revision: super::answers::signed(scanned.hash_revision),
        }))
    }

    /// Whether the cluster could go one minor version down, as etcd judges it. Going is another matter: an older etcd can't
    /// read what lies on a disk here.
    pub(super) async fn downgrade(&self, request: &pb::DowngradeRequest) -> Result<Answer, Status> {
        let action = DowngradeAction::try_from(request.action)
            .map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
        if action != DowngradeAction::Cancel {
            let target = minor_of(&request.version).ok_or(BAD_DOWNGRADE_VERSION)?;
            self.handle().read_index().await?;
            let (major, minor) = minor_of(ETCD_CLUSTER_VERSION).expect("the cluster's version is one");
            if target != (major, minor - 1) {
                return Err(BAD_DOWNGRADE_TARGET);
            }
        }
        if action == DowngradeAction::Enable {
            return Err(NO_DOWNGRADE);
        }
        // Major and minor alone, here.
        let (version, _patch) =
            ETCD_CLUSTER_VERSION.rsplit_once('.').expect("the cluster's version has a patch");
        Ok(Answer::message(&pb::DowngradeResponse {
            header: Some(self.header_now()),
            version: version.to_owned(),
        }))
    }

    pub(super) async fn move_leader(&self, request: &pb::MoveLeaderRequest) -> Result<Answer, Status> {
        // etcd's clients ask the leader alone, and look for it first.
        if !self.handle().status().is_leader {
            return Err(MembershipRejection::NotLeader.into());
        }
        self.handle().transfer_leadership(MemberId(request.target_id)).await?;
        Ok(Answer::message(&pb::MoveLeaderResponse { header: None }))
    }

    pub(super) async fn alarm(&self, request: &pb::AlarmRequest) -> Result<Answer, Status> {
        let invalid =
            |what: &str| Status::with(Code::InvalidArgument, format!("etcdserver: unknown alarm {what}"));
        let action = AlarmAction::try_from(request.action).map_err(|_| invalid("action"))?;
        let alarm = pb::AlarmType::try_from(request.alarm).map_err(|_| invalid("type"))?;
        if action != AlarmAction::Get {
            self.authorise(&Need::Root).await?;
        }
        // The log has the numbers that messages have. `None`: of any kind.
        let kind = (alarm != pb::AlarmType::None).then_some(alarm as u8);
        let mut alarms = keys::alarms(&self.handle().store().read());
        alarms.retain(|(_, raised)| kind.is_none_or(|kind| kind == *raised));
        match action {
            AlarmAction::Get => {}
            AlarmAction::Activate => {
                alarms = Vec::from_iter(kind.map(|kind| (request.member_id, kind)));
                self.change_alarms(&alarms, true).await?;
            }
            AlarmAction::Deactivate => {
                alarms.retain(|(member, _)| request.member_id == 0 || request.member_id == *member);
                self.change_alarms(&alarms, false).await?;
            }
        }
        let alarms = alarms
            .into_iter()
            .map(|(member_id, alarm)| pb::AlarmMember { member_id, alarm: i32::from(alarm) })
            .collect();
        Ok(Answer::message(&pb::AlarmResponse { header: Some(self.header_now()), alarms }))
    }

    async fn change_alarms(&self, alarms: &[(u64, u8)], activate: bool) -> Result<(), Status> {
        for (member, alarm) in alarms {
            let command = Command::Alarm { activate, member: *member, alarm: *alarm };
            let reply = self.propose(&command).await;
            self.shared.alarms.forget();
            match reply? {
                KeysResult::Alarm { .. } => {}
                other => return Err(unexpected(&other)),
            }
        }
        Ok(())
    }
}

/// Major and minor of a version that is written in two or three numbers.
fn minor_of(version: &str) -> Option<(u64, u64)> {
    let numbers = version.split('.').map(|number| {
        let is_plain = number.bytes().all(|digit| digit.is_ascii_digit());
        number.parse::<u64>().ok().filter(|_| is_plain)
    });
    match numbers.collect::<Option<Vec<_>>>()?[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_two_or_three_numbers() {
        for (text, version) in [("3.6", Some((3, 6))), ("3.6.14", Some((3, 6))), ("3", None), ("v3.6", None)]
        {
            assert_eq!(minor_of(text), version, "{text}");
        }
        for text in ["", "3.", "3.6.1.2", "+3.6", "3.x"] {
            assert_eq!(minor_of(text), None, "{text}");
        }
    }
}
