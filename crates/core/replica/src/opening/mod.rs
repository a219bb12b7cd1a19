//! Bootstraps a member's data directory, and opens it after a restart.
//!
//! Bootstrapping creates, in this order: the WAL, which names the store's generation; an empty store; and a
//! first checkpoint with the initial members. A crash in between leaves a WAL without entries. The next start
//! resumes from there, with the incarnation that the WAL recorded.

mod cluster_switch;
mod force_new_cluster;
#[cfg(test)]
mod merge_tests;
mod offline;
mod restored;
mod seeding;

use std::sync::Arc;

use quorate_consensus::{Consensus, Entry, HardState, Membership, RestoredState};
use quorate_disk::Disk;
use quorate_ids::{Incarnation, LogIndex, MemberId, MemberIdentity, Term};
use quorate_models::{ChangeFeeds, tables_larger_than_memory};
use quorate_store::{CheckpointMeta, Store, StoreConfig, Unpaced};
use quorate_wal::{RecoveredWal, TailLocation, Wal, WalRecord};

use crate::command_kinds::{UnknownTableError, non_empty_tables};
use crate::frame::SnapshotId;
use crate::membership::MemberList;
use crate::peering::feature_versions::FeatureVersions;
use crate::pipeline::apply::{ApplyConfig, CheckpointThresholds, PauseFiles};
use crate::pipeline::checkpoint::CheckpointStage;
use crate::pipeline::containment::{ContainmentConfig, FailureRecord, ReplayProgress};
use crate::pipeline::log_writer::decode_entry;
use crate::pipeline::reserve::DiskReserve;
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::pipeline::transfer::TransferStage;
use crate::pipeline::{ApplyStage, CurrentTime, LogLoop, LogLoopConfig, LogWriter};

pub use cluster_switch::{
    complete as complete_cluster_switch, pending as pending_cluster_switch, record_cluster_switch,
    respond_to_offer,
};
pub use offline::{ReplayError, StoredLog, read_log, replay_to_checkpoint};
pub use restored::{
    RESTORED_FILE, RestoredData, backed_up_members, bootstrap_restored, install_backup, remove_unused_wal,
};
pub use seeding::{SeedError, seed};

/// The generation of a store that was bootstrapped rather than installed from a snapshot.
pub(crate) const FIRST_GENERATION: u64 = 1;
/// The log index of the bootstrap state. Its term is [`BOOTSTRAP_TERM`].
pub(crate) const BOOTSTRAP_INDEX: LogIndex = LogIndex(1);
pub(crate) const BOOTSTRAP_TERM: Term = Term(1);

/// Specifies how to initialize an empty data directory.
#[derive(Clone, Debug)]
pub enum BootstrapSpec {
    /// As an initial member of a new cluster with these members.
    NewCluster { identity: MemberIdentity, members: MemberList },
    /// As a member that a running cluster has added. `members` is that cluster's list, including this member.
    Join { identity: MemberIdentity, members: MemberList },
}

impl BootstrapSpec {
    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        match self {
            Self::NewCluster { identity, .. } | Self::Join { identity, .. } => *identity,
        }
    }

    /// Returns whether this spec is for the member `owner`, regardless of incarnation.
    fn is_for(&self, owner: MemberIdentity) -> bool {
        (self.identity().cluster, self.identity().member) == (owner.cluster, owner.member)
    }

    /// Returns this spec with the incarnation of `owner`. Every start draws a new incarnation, but a crash
    /// may have happened after the WAL was created with an earlier one.
    fn with_incarnation_of(&self, owner: MemberIdentity) -> Self {
        match self {
            Self::NewCluster { identity, members } if identity.member == owner.member => {
                let incarnation = owner.incarnation;
                let members = members.iter().cloned().map(|mut member| {
                    if member.id == owner.member && member.incarnation != Incarnation::ZERO {
                        member.incarnation = incarnation;
                    }
                    member
                });
                Self::NewCluster {
                    identity: MemberIdentity { incarnation, ..*identity },
                    members: MemberList::from_initial_members(members),
                }
            }
            other => other.clone(),
        }
    }

    /// Returns the initial snapshot metadata, with the member list and Raft membership, and the log position
    /// that it represents.
    fn initial_state(&self) -> (SnapshotMeta, SnapshotId) {
        match self {
            Self::NewCluster { members, .. } => {
                let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id);
                let learners = members.iter().filter(|member| member.is_learner).map(|member| member.id);
                let membership =
                    Membership::new(voters, learners).expect("the initial member list has no duplicates");
                let point = SnapshotId { index: BOOTSTRAP_INDEX, term: BOOTSTRAP_TERM };
                (SnapshotMeta { members: members.clone(), membership, ..SnapshotMeta::default() }, point)
            }
            Self::Join { members, .. } => {
                (SnapshotMeta { members: members.clone(), ..SnapshotMeta::default() }, SnapshotId::default())
            }
        }
    }
}

/// The configuration for opening a member's data.
#[derive(Clone, Debug)]
pub struct OpenConfig {
    pub wal: quorate_wal::Config,
    pub store: StoreConfig,
    /// The consensus configuration. Its `id` is replaced by the one stored in the data directory.
    pub consensus: quorate_consensus::Config,
    /// The log loop's configuration. Its `identity` is replaced by the one stored in the data directory.
    pub log_loop: LogLoopConfig,
    pub checkpoint: CheckpointThresholds,
    /// The space to reserve on the store's disk, which is released when the disk fills up. 0 disables the
    /// reserve.
    pub reserve_bytes: u64,
    /// Whether the operator requested to turn this member's data into a single-member cluster. See
    /// `opening/force_new_cluster.rs`.
    pub force_new_cluster: bool,
    /// With `None`, a command that panics stops the member.
    pub containment: Option<ContainmentConfig>,
}

/// An error from opening a member's data.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the WAL: {0}")]
    Wal(#[from] quorate_wal::WalError),
    #[error("cannot open the store: {0}{advice}", advice = recovery_advice(.0))]
    Store(#[from] quorate_store::OpenError),
    #[error("cannot write to the store: {0}")]
    StoreWrite(#[from] quorate_store::StoreError),
    #[error("the WAL and the store are inconsistent: {0}")]
    Consensus(#[from] quorate_consensus::StartError),
    #[error("log entry {0} was written by a newer version of Quorate; start that version")]
    Entry(LogIndex),
    #[error("the store contains {0}")]
    Table(UnknownTableError),
    #[error(transparent)]
    SnapshotMeta(#[from] crate::pipeline::snapshot_meta::SnapshotMetaError),
    #[error(
        "the store is missing, and the WAL does not contain all entries from the beginning; restore the \
         member from its peers with --discard-data"
    )]
    StoreMissing,
    /// An earlier run of this member detected that it had lost acknowledged entries, and recorded that.
    #[error("{0}")]
    LostLog(String),
    #[error("cannot read the file that records whether this member has lost log entries: {0}")]
    LostLogFile(std::io::Error),
    #[error("cannot use the record of a pending merge into another cluster: {0}")]
    ClusterSwitchRecord(std::io::Error),
    #[error("cannot use the record of a pending force-new-cluster recovery: {0}")]
    ForceNewClusterRecord(std::io::Error),
    #[error("cannot read the record of a log entry that this member failed to apply: {0}")]
    FailureRecord(std::io::Error),
    #[error("cannot remove the file that marks the data as restored: {0}")]
    RestoredFile(std::io::Error),
    #[error(
        "the data directory was restored, but the WAL directory still contains the log of an earlier member; \
         move that log away and start the member again"
    )]
    WalOfEarlierMember,
    #[error("the data directory is empty, and no cluster to bootstrap or join is configured")]
    Empty,
    #[error(
        "this member was removed from its cluster; force a new cluster from the data of a remaining \
         member instead"
    )]
    Removed,
}

/// The pipeline stages of a member, ready to run.
pub struct ReplicaStages {
    pub identity: MemberIdentity,
    pub log_loop: LogLoop,
    pub log_writer: LogWriter,
    pub apply: ApplyStage,
    pub checkpoint: CheckpointStage,
    pub transfer: TransferStage,
    pub store: Store,
    /// The member list of the store's checkpoint.
    pub members: MemberList,
    /// The member list after the entries that are known to be committed.
    pub committed_members: MemberList,
    /// The last entry of the log.
    pub log_end: SnapshotId,
    /// The location at which recovery truncated the WAL, if it did.
    pub truncated_tail: Option<TailLocation>,
    /// The location at which recovery repaired records near the end of the WAL, if it did.
    pub repaired_tail: Option<TailLocation>,
}

/// Opens the data on `disk` and the WAL on `wal_disk`, or bootstraps them. `bootstrap` is used only if there
/// is no WAL yet, or if a crash interrupted an earlier bootstrap. A pending merge into another cluster is
/// carried out first.
pub fn open(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    mut config: OpenConfig,
    bootstrap: Option<&BootstrapSpec>,
    feeds: ChangeFeeds,
    now: CurrentTime,
) -> Result<ReplicaStages, OpenError> {
    if let Some(reason) =
        crate::peering::lost_log::read_recorded(disk.as_ref()).map_err(OpenError::LostLogFile)?
    {
        return Err(OpenError::LostLog(reason));
    }
    let merge_bootstrap = cluster_switch::begin(wal_disk, disk, &config.wal)?;
    let bootstrap = merge_bootstrap.as_ref().or(bootstrap);
    let (mut wal, mut recovered, bootstrap) = open_log(wal_disk, &config, bootstrap)?;
    let bootstrap = bootstrap.as_ref();
    let identity = recovered.identity;
    let (store, meta) = open_store(disk, &config, identity, &recovered, bootstrap)?;
    if merge_bootstrap.is_some() {
        cluster_switch::complete(disk.as_ref()).map_err(OpenError::ClusterSwitchRecord)?;
    }
    let snapshot_meta = SnapshotMeta::decode(&meta.metadata)?;
    let point = SnapshotId { index: meta.applied_index, term: meta.applied_term };
    config.consensus.id = identity.member;
    let recovery_is_pending = force_new_cluster::is_pending(disk.as_ref(), recovered.identity)
        .map_err(OpenError::ForceNewClusterRecord)?;
    if config.force_new_cluster || recovery_is_pending {
        // Check that the WAL and the store are consistent before writing to the WAL.
        Consensus::new(config.consensus.clone(), restored(&recovered, &snapshot_meta, point)?)?;
        let applied = (&snapshot_meta, point.index);
        force_new_cluster::remove_all_others(
            disk.as_ref(),
            &mut wal,
            &mut recovered,
            applied,
            identity.member,
        )?;
    }
    let restored = restored(&recovered, &snapshot_meta, point)?;
    // Use the checkpoint's timestamps, because later entries may still be overwritten.
    let timestamps = (snapshot_meta.cluster_time, snapshot_meta.wall_time);
    config.log_loop.identity = identity;
    let run_id = config.log_loop.run_id;
    let mut consensus = Consensus::new(config.consensus, restored)?;
    offer_checkpoint(&mut consensus, point, &snapshot_meta.membership);
    let members = snapshot_meta.members.clone();
    let committed = recovered.hard_state.commit;
    // An entry that cannot be decoded is reported when it is applied.
    let committed_members = force_new_cluster::state_at(&recovered, &snapshot_meta, point.index, committed)
        .map_or_else(|_| members.clone(), |(members, _)| members);
    let implied_version = config
        .log_loop
        .kinds
        .version_implied_by(&non_empty_tables(&store.read()))
        .map_err(OpenError::Table)?;
    let feature_versions =
        FeatureVersions::new(crate::peering::feature_versions::load(disk.as_ref()), implied_version);
    let generation = recovered.store_generation;
    let segment_bytes = config.wal.segment_size_bytes;
    let reserve = DiskReserve::open(disk.clone(), config.reserve_bytes, segment_bytes, store.data_bytes());
    let log_reserve = if Arc::ptr_eq(wal_disk, disk) {
        reserve.clone()
    } else {
        DiskReserve::open(wal_disk.clone(), config.reserve_bytes.min(segment_bytes), segment_bytes, 0)
    };
    let (checkpoint, kinds) = (config.checkpoint, config.log_loop.kinds);
    let apply_config = ApplyConfig { identity, run_id, checkpoint, kinds };
    let log_loop = LogLoop::new(
        config.log_loop,
        consensus,
        members.clone(),
        snapshot_meta.membership.clone(),
        feature_versions,
        timestamps,
        now,
    );
    let mut stages = ReplicaStages {
        identity,
        log_loop,
        log_writer: LogWriter::new(wal, log_reserve.clone()),
        apply: ApplyStage::new(apply_config, store.clone(), feeds, snapshot_meta, point),
        checkpoint: CheckpointStage::new(store.clone(), reserve.clone(), log_reserve),
        transfer: TransferStage::new(disk.clone(), store.clone(), identity, generation, reserve.clone()),
        store,
        members,
        committed_members,
        log_end: SnapshotId { index: recovered.last_index, term: recovered.last_term },
        truncated_tail: recovered.truncated_tail,
        repaired_tail: recovered.repaired_tail,
    };
    if let Some(containment) = config.containment {
        enable_containment(&mut stages, containment, disk, recovered.last_index)?;
    }
    Ok(stages)
}

/// Lets the stages pause at an entry. `log_end` is the last entry that an earlier run may have applied.
fn enable_containment(
    stages: &mut ReplicaStages,
    config: ContainmentConfig,
    disk: &Arc<dyn Disk>,
    log_end: LogIndex,
) -> Result<(), OpenError> {
    let failure = FailureRecord::open(disk.clone(), stages.identity.incarnation, log_end <= BOOTSTRAP_INDEX);
    let replay = ReplayProgress::open(disk.clone(), stages.apply.applied_index(), log_end);
    let files = PauseFiles { failure: failure.map_err(OpenError::FailureRecord)?, replay };
    stages.apply.enable_pausing(files, config.fault_hook.clone());
    stages.checkpoint.set_fault_hook(config.fault_hook);
    Ok(())
}

/// Opens the WAL, or creates it. An interrupted bootstrap resumes with the identity with which the WAL was
/// created.
pub(crate) fn open_log(
    wal_disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    bootstrap: Option<&BootstrapSpec>,
) -> Result<(Wal, RecoveredWal, Option<BootstrapSpec>), OpenError> {
    let exists = Wal::exists(wal_disk.as_ref(), &config.wal).map_err(|source| quorate_wal::WalError::Io {
        file: config.wal.dir.clone(),
        action: "listing",
        source,
    })?;
    if !exists {
        let bootstrap = bootstrap.ok_or(OpenError::Empty)?;
        let mut wal =
            Wal::create(wal_disk.clone(), config.wal.clone(), bootstrap.identity(), FIRST_GENERATION)?;
        record_bootstrap(&mut wal, bootstrap.initial_state().1)?;
    }
    let (mut wal, mut recovered) = Wal::open(wal_disk.clone(), config.wal.clone(), None)?;
    let bootstrap = bootstrap.map(|bootstrap| bootstrap.with_incarnation_of(recovered.identity));
    if let Some(bootstrap) = &bootstrap {
        resume_bootstrap(&mut wal, &mut recovered, bootstrap)?;
    }
    Ok((wal, recovered, bootstrap))
}

/// Offers the checkpoint as a snapshot to followers that need compacted entries.
fn offer_checkpoint(consensus: &mut Consensus, point: SnapshotId, membership: &Membership) {
    if point.index == LogIndex::ZERO {
        return;
    }
    let membership = membership.clone();
    let offered = quorate_consensus::SnapshotPoint { index: point.index, term: point.term, membership };
    if let Err(error) = consensus.set_snapshot_point(Some(offered)) {
        tracing::debug!(%error, "cannot offer the checkpoint as a snapshot to followers");
    }
}

/// Writes the bootstrap position to the WAL. Does nothing for a joining member, which receives a snapshot
/// instead.
pub(crate) fn record_bootstrap(wal: &mut Wal, point: SnapshotId) -> Result<(), OpenError> {
    if point.index > LogIndex::ZERO {
        let SnapshotId { index, term } = point;
        let hard_state = quorate_wal::HardState { term, vote: MemberId::ZERO, commit: index };
        let restart = WalRecord::Restart { index, term, store_generation: FIRST_GENERATION };
        wal.append(&[restart, WalRecord::HardState(hard_state)])?;
        wal.write_mark()?;
    }
    Ok(())
}

/// Resumes a bootstrap that crashed after the WAL was created but before its position was completely
/// recorded. That is safe because the member has not made any promises yet.
fn resume_bootstrap(
    wal: &mut Wal,
    recovered: &mut RecoveredWal,
    bootstrap: &BootstrapSpec,
) -> Result<(), OpenError> {
    let (_, point) = bootstrap.initial_state();
    let is_initial_member = bootstrap.is_for(recovered.identity) && point.index > LogIndex::ZERO;
    let is_interrupted = recovered.hard_state == quorate_wal::HardState::default()
        && recovered.entries.is_empty()
        && recovered.last_index <= point.index;
    if !is_initial_member || !is_interrupted {
        return Ok(());
    }
    record_bootstrap(wal, point)?;
    recovered.restart = quorate_wal::RestartPoint { index: point.index, term: point.term };
    recovered.hard_state =
        quorate_wal::HardState { term: point.term, vote: MemberId::ZERO, commit: point.index };
    recovered.last_index = point.index;
    recovered.last_term = point.term;
    Ok(())
}

/// Returns advice for a store with corrupt files, or an empty string for other errors.
fn recovery_advice(error: &quorate_store::OpenError) -> &'static str {
    use quorate_store::{OpenError, StoreError};
    match error {
        OpenError::Store(StoreError::Corrupt { .. }) | OpenError::Hash { .. } => {
            ". Restore the data directory from a copy or, if the cluster has other members, start this \
             member once with --discard-data to discard its WAL and store and rejoin as a new \
             incarnation. Do not do this in a single-member cluster, which would lose all data; instead, \
             create a new data directory from a backup (quorate restore)"
        }
        _ => "",
    }
}

pub(crate) fn open_store(
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    identity: MemberIdentity,
    recovered: &RecoveredWal,
    bootstrap: Option<&BootstrapSpec>,
) -> Result<(Store, CheckpointMeta), OpenError> {
    let generation = recovered.store_generation;
    let store_config = StoreConfig { paged: tables_larger_than_memory(), ..config.store.clone() };
    let opened = Store::open(disk.clone(), store_config.clone(), identity, generation);
    let store = match opened {
        Ok((store, opened)) => {
            if let Some(corruption) = &opened.repaired {
                tracing::warn!("{corruption}; the manifest was restored from its intact copy");
            }
            if !opened.meta.metadata.is_empty() {
                return Ok((store, opened.meta));
            }
            store
        }
        Err(quorate_store::OpenError::Missing { .. }) if generation == FIRST_GENERATION => {
            Store::create(disk.clone(), store_config, identity, generation)?
        }
        Err(error) => return Err(error.into()),
    };
    // The bootstrap was interrupted or has just begun. It may continue only if the WAL is complete from the
    // bootstrap position on.
    let bootstrap = bootstrap.ok_or(OpenError::StoreMissing)?;
    let (snapshot_meta, point) = bootstrap.initial_state();
    let complete = recovered.restart.index == point.index
        && recovered.entries.first().is_none_or(|(first, _, _)| *first == point.index.next());
    if !bootstrap.is_for(identity) || !complete {
        return Err(OpenError::StoreMissing);
    }
    let meta = CheckpointMeta {
        applied_index: point.index,
        applied_term: point.term,
        metadata: snapshot_meta.encode(),
    };
    let frozen = store.write().freeze(meta.clone()).expect("an empty store has no checkpoint in progress");
    store.checkpoint(&frozen, &mut Unpaced)?;
    Ok((store, meta))
}

/// Builds the initial state of consensus from the WAL entries that continue from the store's checkpoint.
fn restored(
    recovered: &RecoveredWal,
    snapshot_meta: &SnapshotMeta,
    applied: SnapshotId,
) -> Result<RestoredState, OpenError> {
    let mut entries = Vec::with_capacity(recovered.entries.len());
    for (index, term, payload) in &recovered.entries {
        entries.push(decode_entry(*index, *term, payload.clone()).ok_or(OpenError::Entry(*index))?);
    }
    let compacted = match entries.first() {
        Some(first) if first.index == recovered.restart.index.next() => {
            (recovered.restart.index, recovered.restart.term)
        }
        // The term of the preceding entry is unknown, so use the first remaining entry as the compaction
        // point.
        Some(first) if first.index <= applied.index => {
            let first: Entry = entries.remove(0);
            (first.index, first.term)
        }
        Some(first) if first.index == applied.index.next() => (applied.index, applied.term),
        None if recovered.last_index <= applied.index => (applied.index, applied.term),
        Some(_) | None => return Err(OpenError::StoreMissing),
    };
    let mut hard_state = HardState {
        term: recovered.hard_state.term,
        vote: (recovered.hard_state.vote != MemberId::ZERO).then_some(recovered.hard_state.vote),
        commit: recovered.hard_state.commit,
    };
    // A torn batch may have left entries or a restart point of a term whose hard state came later in the
    // batch and was lost. That batch was never reported as durable, so nothing was promised in that term.
    let last_term = entries.last().map_or(compacted.1, |last| last.term);
    if last_term > hard_state.term {
        hard_state.term = last_term;
        hard_state.vote = None;
    }
    Ok(RestoredState {
        hard_state,
        membership: snapshot_meta.membership.clone(),
        compacted,
        entries,
        applied: applied.index,
    })
}
