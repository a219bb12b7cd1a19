//! Force-new-cluster recovery: turns one member's data into a single-member cluster after the quorum has been
//! lost permanently.
//!
//! Entries that remove every other member are appended to the log, and the entire log is marked as committed.
//! The other IDs are thus removed permanently: they are never admitted again, and a member that returns with
//! its data is notified and exits.
//!
//! Invariants: no entry of the log is discarded, because an acknowledged write may be in an entry that this
//! member never learned was committed. The new entries use a new term of this member's own, in which no other
//! member writes.
//!
//! Crash safety: the request is first recorded in the file `force-new-cluster`, and the next start completes the
//! recovery whether or not it is requested again. One batch holds the entries followed by the hard state that
//! commits them, so a crash may preserve only the entries. Their term is newer than anything that the other
//! members have. If the quorum was not lost after all, a member that kept running with these uncommitted
//! entries could become its leader while lacking entries that it had committed in the meantime.

use std::io;

use quorate_consensus::{Entry, EntryKind, MembershipChange, MembershipEntry};
use quorate_disk::Disk;
use quorate_ids::{ClusterTime, LogIndex, MemberId, RequestOrigin, WallTime};
use quorate_models::{BudgetShare, ModelId};
use quorate_wal::{HardState, MemberIdentity, RecoveredWal, Wal, WalRecord};

use crate::envelope::Envelope;
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::opening::OpenError;
use crate::pipeline::log_loop::envelope_of;
use crate::pipeline::log_writer::{decode_entry, encode_entry};
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::small_file;

const FILE: &str = "force-new-cluster";

/// Returns whether an earlier start with this same WAL began a recovery and was interrupted.
pub(crate) fn is_pending(disk: &dyn Disk, wal_identity: MemberIdentity) -> io::Result<bool> {
    match small_file::read(disk, FILE)? {
        Some(recorded) if recorded == wal_identity.to_string().as_bytes() => Ok(true),
        // The record is stale: the WAL and store have been discarded since.
        Some(_) => small_file::remove(disk, FILE).map(|()| false),
        None => Ok(false),
    }
}

/// Records that a recovery has begun. The record is durable when this returns.
fn begin(disk: &dyn Disk, wal_identity: MemberIdentity) -> Result<(), OpenError> {
    if planted!(ForgetForceNewCluster) {
        return Ok(());
    }
    match small_file::replace(disk, FILE, wal_identity.to_string().as_bytes()) {
        // Continue on a full disk: the WAL has space for the entries, and only a running member can free
        // more.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(
                "cannot record the force-new-cluster request because the disk is full; if this start is \
                 interrupted, request it again"
            );
            Ok(())
        }
        recorded => recorded.map_err(OpenError::ForceNewClusterRecord),
    }
}

/// Appends and commits entries that leave `member_id` as the only member. `applied` is the store's index, and
/// `snapshot_meta` its metadata.
pub(crate) fn remove_all_others(
    disk: &dyn Disk,
    wal: &mut Wal,
    recovered: &mut RecoveredWal,
    (snapshot_meta, applied): (&SnapshotMeta, LogIndex),
    member_id: MemberId,
) -> Result<(), OpenError> {
    let (members, timestamps) = state_at(recovered, snapshot_meta, applied, recovered.last_index)?;
    if members.get(member_id).is_none() {
        return Err(OpenError::Removed);
    }
    let changes = changes_to_single_member(&members, member_id);
    if !changes.is_empty() || recovered.hard_state.commit < recovered.last_index {
        begin(disk, recovered.identity)?;
        commit_all(wal, recovered, changes, timestamps, member_id)?;
    }
    // Delete the record before any member can be added.
    small_file::remove(disk, FILE).map_err(OpenError::ForceNewClusterRecord)
}

/// Appends `changes` to the log and commits the entire log.
fn commit_all(
    wal: &mut Wal,
    recovered: &mut RecoveredWal,
    changes: Vec<(MembershipRequest, MembershipChange)>,
    timestamps: (ClusterTime, WallTime),
    member_id: MemberId,
) -> Result<(), OpenError> {
    let term = recovered.hard_state.term.max(recovered.last_term).next();
    let mut records = Vec::with_capacity(changes.len() + 1);
    for (request, change) in changes {
        tracing::warn!(
            ?request,
            "forcing a new cluster as requested; this member continues without the others"
        );
        let envelope = Envelope {
            model: ModelId::MEMBER,
            share: BudgetShare::FULL,
            origin: RequestOrigin { member: member_id, run_id: 0, seq: 0 },
            cluster_time: timestamps.0,
            wall_time: timestamps.1,
            command: request.encode(),
        };
        let data = MembershipEntry { change, context: envelope.encode() }.encode();
        let index = recovered.last_index.next();
        let payload = encode_entry(&Entry { index, term, kind: EntryKind::Membership, data });
        records.push(WalRecord::Entry { index, term, tag: None, payload: payload.clone() });
        recovered.entries.push((index, term, payload));
        (recovered.last_index, recovered.last_term) = (index, term);
    }
    recovered.hard_state = HardState { term, vote: member_id, commit: recovered.last_index };
    records.push(WalRecord::HardState(recovered.hard_state));
    if planted!(CommitBeforeEntries) {
        wal.append(&records.split_off(records.len() - 1))?;
    }
    wal.append(&records)?;
    wal.write_mark()?;
    Ok(())
}

/// Returns the member list after applying the log up to `last`, and the highest timestamps up to there.
pub(super) fn state_at(
    recovered: &RecoveredWal,
    snapshot_meta: &SnapshotMeta,
    applied: LogIndex,
    last: LogIndex,
) -> Result<(MemberList, (ClusterTime, WallTime)), OpenError> {
    let (mut members, mut timestamps) =
        (snapshot_meta.members.clone(), (snapshot_meta.cluster_time, snapshot_meta.wall_time));
    for (index, term, payload) in
        recovered.entries.iter().filter(|(index, _, _)| *index > applied && *index <= last)
    {
        let entry = decode_entry(*index, *term, payload.clone()).ok_or(OpenError::Entry(*index))?;
        let Some(envelope) = envelope_of(&entry) else { continue };
        let envelope = envelope.map_err(|_| OpenError::Entry(*index))?;
        timestamps = (timestamps.0.max(envelope.cluster_time), timestamps.1.max(envelope.wall_time));
        if envelope.model == ModelId::MEMBER {
            let request =
                MembershipRequest::decode(&envelope.command).map_err(|_| OpenError::Entry(*index))?;
            // A rejected request changes nothing, here as in the apply stage.
            let _ = members.apply(&request);
        }
    }
    Ok((members, timestamps))
}

/// Returns the changes that leave only `member_id`. If it is a learner it is promoted first, so that there is
/// always a voter.
fn changes_to_single_member(
    members: &MemberList,
    member_id: MemberId,
) -> Vec<(MembershipRequest, MembershipChange)> {
    let needs_promotion = members.get(member_id).is_some_and(|member| member.is_learner);
    let promotion = needs_promotion
        .then_some((MembershipRequest::Promote { id: member_id }, MembershipChange::Promote(member_id)));
    let others = members.iter().map(|member| member.id).filter(|id| *id != member_id);
    let removals = others.map(|id| (MembershipRequest::Remove { id }, MembershipChange::Remove(id)));
    promotion.into_iter().chain(removals).collect()
}
