//! The `Maintenance` service.

use std::time::Instant;

use quorate_admin::alarms::{alarm_name, local_alarms};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd3_wire::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_ids::{MemberId, Revision};
use quorate_models::keys::{self, Command, KeysHash, KeysResult};
use quorate_replica::MembershipRejection;

use super::access::{CallContext, RequiredPermission};
use super::call::UnaryResponse;
use super::errors::{BAD_DOWNGRADE_TARGET, BAD_DOWNGRADE_VERSION, Code, NO_DOWNGRADE, Status};
use super::kv::unexpected_result;
use super::{ETCD_CLUSTER_VERSION, ETCD_VERSION};

/// The bytes that etcd hashes before any key. They keep the hash of an empty store from being 0, which JSON
/// would omit.
const HASH_SEED: &[u8] = b"key";
const NEVER_COMPACTED: i64 = -1;

impl CallContext<'_> {
    pub(super) async fn status(&self, _request: &pb::StatusRequest) -> Result<UnaryResponse, Status> {
        let status = self.handle().status_after_replay().await?;
        let (alarms, data_bytes, revision) = {
            let tables = self.handle().store().read();
            (keys::alarms(&tables), keys::data_bytes(&tables), keys::current_revision(&tables))
        };
        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        for alarm in local_alarms(&status) {
            let member = self.handle().identity().member.0;
            errors.push(format!("memberID:{member} alarm:{} {}", alarm.name, alarm.description));
        }
        errors.extend(status.failed);
        errors.extend(self.handle().check_progress().err().map(|stall| stall.to_string()));
        if status.no_space {
            errors.push("the disk is full".to_owned());
        }
        for (member, alarm) in alarms {
            errors.push(format!("memberID:{member} alarm:{} ", alarm_name(alarm)));
        }
        let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(UnaryResponse::message(&pb::StatusResponse {
            header: Some(self.header(revision)),
            version: ETCD_VERSION.to_owned(),
            db_size: size(data_bytes),
            leader: status.leader.map_or(0, |leader| leader.0),
            raft_index: status.committed.0,
            raft_term: status.term.0,
            raft_applied_index: status.applied.0,
            errors,
            // Both sizes equal the live data that the quota counts, because there is nothing for a
            // defragmentation to reclaim.
            db_size_in_use: size(data_bytes),
            is_learner: status.is_learner,
            storage_version: ETCD_CLUSTER_VERSION.to_owned(),
            db_size_quota: size(self.shared.config.quota_bytes),
            downgrade_info: Some(pb::DowngradeInfo { enabled: false, target_version: String::new() }),
        }))
    }

    /// Erases compacted versions from the files of all members, which keep serving meanwhile. It waits for the
    /// members that are reachable; the others follow when they return.
    pub(super) async fn defragment(&self, _request: &pb::DefragmentRequest) -> Result<UnaryResponse, Status> {
        let erasure = async {
            let record =
                quorate_net::audit::change("etcd3", self.user_name().as_deref(), "data.erase", String::new());
            let number = record.finish(self.handle().request_erasure().await)?;
            self.handle().wait_for_erasure(number).await
        };
        for member in self.shared.metrics.requests.measure_defragment(erasure).await? {
            tracing::warn!(
                member = %member.id,
                name = member.name,
                "a member is unreachable; it keeps compacted values on its disk until it returns"
            );
        }
        Ok(UnaryResponse::message(&pb::DefragmentResponse { header: None }))
    }

    /// Hashes the whole key space on a blocking thread, so that disk reads do not stall the network thread.
    async fn hash_keys(&self, revision: Revision) -> Result<KeysHash, Status> {
        let store = self.handle().store().clone();
        let hash_keys =
            tokio::task::spawn_blocking(move || keys::hash_kv(&store, revision, std::thread::yield_now));
        let joined = hash_keys.await.map_err(|error| {
            Status::with(Code::Internal, format!("etcdserver: hashing the keys failed: {error}"))
        })?;
        let mut hashed = joined?;
        if hashed.hash == 0 {
            hashed.hash = crc32c::crc32c(HASH_SEED);
        }
        Ok(hashed)
    }

    pub(super) async fn hash(&self, _request: &pb::HashRequest) -> Result<UnaryResponse, Status> {
        let started_at = Instant::now();
        let hashed = self.hash_keys(Revision::ZERO).await?;
        self.shared.metrics.requests.hash_seconds.observe(started_at.elapsed().as_secs_f64());
        let header = Some(self.header(hashed.revision));
        Ok(UnaryResponse::message(&pb::HashResponse { header, hash: hashed.hash }))
    }

    pub(super) async fn hash_kv(&self, request: &pb::HashKvRequest) -> Result<UnaryResponse, Status> {
        let revision = Revision(u64::try_from(request.revision).unwrap_or(0));
        let started_at = Instant::now();
        let hashed = self.hash_keys(revision).await?;
        self.shared.metrics.requests.hash_kv_seconds.observe(started_at.elapsed().as_secs_f64());
        Ok(UnaryResponse::message(&pb::HashKvResponse {
            header: Some(self.header(hashed.revision)),
            hash: hashed.hash,
            compact_revision: match hashed.compact_revision {
                Revision::ZERO => NEVER_COMPACTED,
                compacted => super::responses::wire_revision(compacted),
            },
            hash_revision: super::responses::wire_revision(hashed.hash_revision),
        }))
    }

    /// Validates a downgrade by one minor version as etcd does. Enabling it always fails, because an older
    /// etcd cannot read Quorate's data files.
    pub(super) async fn downgrade(&self, request: &pb::DowngradeRequest) -> Result<UnaryResponse, Status> {
        let action = DowngradeAction::try_from(request.action)
            .map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
        if action != DowngradeAction::Cancel {
            let target = parse_major_minor(&request.version).ok_or(BAD_DOWNGRADE_VERSION)?;
            self.handle().read_index().await?;
            let (major, minor) =
                parse_major_minor(ETCD_CLUSTER_VERSION).expect("ETCD_CLUSTER_VERSION is a valid version");
            if target != (major, minor - 1) {
                return Err(BAD_DOWNGRADE_TARGET);
            }
        }
        if action == DowngradeAction::Enable {
            return Err(NO_DOWNGRADE);
        }
        // This response has only the major and minor version.
        let (version, _patch) =
            ETCD_CLUSTER_VERSION.rsplit_once('.').expect("ETCD_CLUSTER_VERSION has a patch number");
        Ok(UnaryResponse::message(&pb::DowngradeResponse {
            header: Some(self.current_header()),
            version: version.to_owned(),
        }))
    }

    pub(super) async fn move_leader(&self, request: &pb::MoveLeaderRequest) -> Result<UnaryResponse, Status> {
        // etcd's clients find the leader first and send this request only to it.
        if !self.handle().status().is_leader {
            return Err(MembershipRejection::NotLeader.into());
        }
        let to = MemberId(request.target_id);
        let record = quorate_net::audit::change(
            "etcd3",
            self.user_name().as_deref(),
            "leader.transfer",
            to.to_string(),
        );
        record.finish(self.handle().transfer_leadership(to).await)?;
        Ok(UnaryResponse::message(&pb::MoveLeaderResponse { header: None }))
    }

    pub(super) async fn alarm(&self, request: &pb::AlarmRequest) -> Result<UnaryResponse, Status> {
        let invalid =
            |field: &str| Status::with(Code::InvalidArgument, format!("etcdserver: unknown alarm {field}"));
        let action = AlarmAction::try_from(request.action).map_err(|_| invalid("action"))?;
        let alarm = pb::AlarmType::try_from(request.alarm).map_err(|_| invalid("type"))?;
        if action != AlarmAction::Get {
            self.authorize(&RequiredPermission::Root).await?;
        }
        // The log uses the same alarm numbers as the messages. `None` means any type.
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
        Ok(UnaryResponse::message(&pb::AlarmResponse { header: Some(self.current_header()), alarms }))
    }

    async fn change_alarms(&self, alarms: &[(u64, u8)], activate: bool) -> Result<(), Status> {
        for (member, alarm) in alarms {
            let command = Command::Alarm { activate, member: *member, alarm: *alarm };
            let reply = self.propose(&command).await;
            self.shared.alarms.invalidate();
            match reply? {
                KeysResult::Alarm { .. } => {}
                other => return Err(unexpected_result(&other)),
            }
        }
        Ok(())
    }
}

/// Parses the major and minor number of a version with two or three components.
fn parse_major_minor(version: &str) -> Option<(u64, u64)> {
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
            assert_eq!(parse_major_minor(text), version, "{text}");
        }
        for text in ["", "3.", "3.6.1.2", "+3.6", "3.x"] {
            assert_eq!(parse_major_minor(text), None, "{text}");
        }
    }
}
