//! A cluster of one out of what a member has left: the way on where a majority is lost for good.
//!
//! The log gets entries that remove every other member, and all of it counts as committed. So the others' ids are removed
//! for good: none of them is let in again, and one that comes back with its data is told, and ends.
//!
//! Invariants: nothing that the log holds is given up, for an acknowledged write may be in an entry that this member never
//! heard to be committed. The new entries are of a term of this member's own, in which nobody else writes any.
//!
//! Crashes: the wish is noted first, in the file `survivor`, and the next start carries it out whether it is asked for again or
//! not. One batch holds the entries, then the hard state that commits them; a crash may keep the former alone. They are of a
//! newer term than anything that the others have: a member that went on with them, uncommitted, could lead a majority that is
//! not lost after all, without what that committed meanwhile.

use std::io;

use quorate_consensus::{Entry, EntryKind, MembershipChange, MembershipEntry};
use quorate_disk::Disk;
use quorate_ids::{ClusterTime, LogIndex, MemberId, RequestOrigin, WallTime};
use quorate_models::ModelId;
use quorate_wal::{HardState, MemberIdentity, Record, Recovered, Wal};

use crate::envelope::Envelope;
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::opening::OpenError;
use crate::pipeline::log_loop::envelope_of;
use crate::pipeline::log_writer::{entry_of, payload_of};
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::small_file;

const FILE: &str = "survivor";

/// Whether an earlier start of this very log was to make a cluster of one, and was cut short.
pub(crate) fn is_begun(disk: &dyn Disk, log: MemberIdentity) -> io::Result<bool> {
    match small_file::read(disk, FILE)? {
        Some(noted) if noted == log.to_string().as_bytes() => Ok(true),
        // Log and store were given up since.
        Some(_) => small_file::remove(disk, FILE).map(|()| false),
        None => Ok(false),
    }
}

/// Notes the wish; durable when this returns.
fn begin(disk: &dyn Disk, log: MemberIdentity) -> Result<(), OpenError> {
    if planted!(ForgetTheSurvivor) {
        return Ok(());
    }
    match small_file::replace(disk, FILE, log.to_string().as_bytes()) {
        // The log has room for what follows, and only who goes on can make some elsewhere.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!("the disk is full: should this start be cut short, ask for a new cluster again");
            Ok(())
        }
        noted => noted.map_err(OpenError::Survivor),
    }
}

/// Makes `me` the only member that the log ends with. `applied` is what the store holds, with `snapshot_meta`.
pub(crate) fn remove_all_others(
    disk: &dyn Disk,
    wal: &mut Wal,
    recovered: &mut Recovered,
    (snapshot_meta, applied): (&SnapshotMeta, LogIndex),
    me: MemberId,
) -> Result<(), OpenError> {
    let (members, stamps) = at_the_end(recovered, snapshot_meta, applied)?;
    if members.get(me).is_none() {
        return Err(OpenError::Removed);
    }
    let changes = changes_to_one(&members, me);
    if !changes.is_empty() || recovered.hard_state.commit < recovered.last_index {
        begin(disk, recovered.identity)?;
        commit_all(wal, recovered, changes, stamps, me)?;
    }
    // Before anybody can be added.
    small_file::remove(disk, FILE).map_err(OpenError::Survivor)
}

/// Appends these changes to the log, and commits all of it.
fn commit_all(
    wal: &mut Wal,
    recovered: &mut Recovered,
    changes: Vec<(MembershipRequest, MembershipChange)>,
    stamps: (ClusterTime, WallTime),
    me: MemberId,
) -> Result<(), OpenError> {
    let term = recovered.hard_state.term.max(recovered.last_term).next();
    let mut records = Vec::with_capacity(changes.len() + 1);
    for (request, change) in changes {
        tracing::warn!(?request, "as asked, this member goes on without the others");
        let envelope = Envelope {
            model: ModelId::MEMBER,
            origin: RequestOrigin { member: me, start: 0, seq: 0 },
            cluster_time: stamps.0,
            wall_time: stamps.1,
            command: request.encode(),
        };
        let data = MembershipEntry { change, context: envelope.encode() }.encode();
        let index = recovered.last_index.next();
        let payload = payload_of(&Entry { index, term, kind: EntryKind::Membership, data });
        records.push(Record::Entry { index, term, tag: None, payload: payload.clone() });
        recovered.entries.push((index, term, payload));
        (recovered.last_index, recovered.last_term) = (index, term);
    }
    recovered.hard_state = HardState { term, vote: me, commit: recovered.last_index };
    records.push(Record::HardState(recovered.hard_state));
    if planted!(CommitBeforeEntries) {
        wal.append(&records.split_off(records.len() - 1))?;
    }
    wal.append(&records)?;
    wal.mark()?;
    Ok(())
}

/// The members after everything in the log, and the greatest stamps there.
fn at_the_end(
    recovered: &Recovered,
    snapshot_meta: &SnapshotMeta,
    applied: LogIndex,
) -> Result<(MemberList, (ClusterTime, WallTime)), OpenError> {
    let (mut members, mut stamps) =
        (snapshot_meta.members.clone(), (snapshot_meta.cluster_time, snapshot_meta.wall_time));
    for (index, term, payload) in recovered.entries.iter().filter(|(index, _, _)| *index > applied) {
        let entry = entry_of(*index, *term, payload.clone()).ok_or(OpenError::Entry(*index))?;
        let Some(envelope) = envelope_of(&entry) else { continue };
        let envelope = envelope.map_err(|_| OpenError::Entry(*index))?;
        stamps = (stamps.0.max(envelope.cluster_time), stamps.1.max(envelope.wall_time));
        if envelope.model == ModelId::MEMBER {
            let request =
                MembershipRequest::decode(&envelope.command).map_err(|_| OpenError::Entry(*index))?;
            // What is refused changes nothing, here as where it is applied.
            let _ = members.judge(&request);
        }
    }
    Ok((members, stamps))
}

/// A learner gets its vote first: there is always a voter.
fn changes_to_one(members: &MemberList, me: MemberId) -> Vec<(MembershipRequest, MembershipChange)> {
    let promoted = members.get(me).is_some_and(|member| member.is_learner);
    let promotion =
        promoted.then_some((MembershipRequest::Promote { id: me }, MembershipChange::Promote(me)));
    let others = members.iter().map(|member| member.id).filter(|id| *id != me);
    let removals = others.map(|id| (MembershipRequest::Remove { id }, MembershipChange::Remove(id)));
    promotion.into_iter().chain(removals).collect()
}
