//! Founding a member's data, and finding it again after a restart.
//!
//! The order of a founding: the log (it names the store's generation), an empty store, a first checkpoint that holds
//! the founding members. A crash in between leaves a log without entries; the next start goes on from there, with the
//! incarnation that the log noted.

mod absorption;
#[cfg(test)]
mod absorption_tests;
mod seeding;
mod survivor;

use std::sync::Arc;

use quorate_consensus::{Consensus, Entry, HardState, Membership, RestoredState};
use quorate_disk::Disk;
use quorate_ids::{MemberIdentity, Incarnation, LogIndex, MemberId, Term};
use quorate_models::{ChangeFeeds, tables_larger_than_memory};
use quorate_store::{CheckpointMeta, Store, StoreConfig, Unpaced};
use quorate_wal::{Record, Recovered, TailPlace, Wal};

use crate::frame::SnapshotPoint;
use crate::kinds::{UnknownTable, filled_tables};
use crate::membership::MemberList;
use crate::pipeline::apply::{ApplyConfig, CheckpointRule};
use crate::pipeline::checkpoint::CheckpointStage;
use crate::pipeline::log_writer::entry_of;
use crate::pipeline::reserve::Reserve;
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::pipeline::transfer::TransferStage;
use crate::pipeline::{ApplyStage, LogLoop, LogLoopConfig, LogWriter, Now};
use crate::roster::levels::Levels;

pub use absorption::{complete as complete_move, move_to, pending as pending_move, reply_to_offer};
pub use seeding::{SeedError, seed, seed_from};

/// The generation of a store that was founded, not installed.
pub(crate) const FIRST_GENERATION: u64 = 1;
/// The log index that a founding stands for, and its term.
pub(crate) const FOUNDING_INDEX: LogIndex = LogIndex(1);
pub(crate) const FOUNDING_TERM: Term = Term(1);

/// What an empty data folder becomes.
#[derive(Clone, Debug)]
pub enum Founding {
    /// A member of a new cluster, whose voters are these.
    Found { identity: MemberIdentity, members: MemberList },
    /// A member that a running cluster has added; these are its members, itself among them.
    Join { identity: MemberIdentity, members: MemberList },
}

impl Founding {
    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        match self {
            Self::Found { identity, .. } | Self::Join { identity, .. } => *identity,
        }
    }

    /// Whether it is that of the member whose log this is, in whatever incarnation.
    fn is_of(&self, owner: MemberIdentity) -> bool {
        (self.identity().cluster, self.identity().member) == (owner.cluster, owner.member)
    }

    /// This founding, as the one that the log of `owner` was made for: each start draws a new one, and a crash may have
    /// come after the log was made.
    fn under(&self, owner: MemberIdentity) -> Self {
        match self {
            Self::Found { identity, members } if identity.member == owner.member => {
                let incarnation = owner.incarnation;
                let members = members.iter().cloned().map(|mut member| {
                    if member.id == owner.member && member.incarnation != Incarnation::ZERO {
                        member.incarnation = incarnation;
                    }
                    member
                });
                Self::Found {
                    identity: MemberIdentity { incarnation, ..*identity },
                    members: MemberList::founded_by(members),
                }
            }
            other => other.clone(),
        }
    }

    /// The members before any log entry, who of them takes part in consensus, and the log index that this stands for.
    fn start(&self) -> (SnapshotMeta, SnapshotPoint) {
        match self {
            Self::Found { members, .. } => {
                let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id);
                let learners = members.iter().filter(|member| member.is_learner).map(|member| member.id);
                let membership =
                    Membership::new(voters, learners).expect("a founding list names each member once");
                let point = SnapshotPoint { index: FOUNDING_INDEX, term: FOUNDING_TERM };
                (SnapshotMeta { members: members.clone(), membership, ..SnapshotMeta::default() }, point)
            }
            Self::Join { members, .. } => (
                SnapshotMeta { members: members.clone(), ..SnapshotMeta::default() },
                SnapshotPoint::default(),
            ),
        }
    }
}

/// Everything that opening needs to know besides the disk.
#[derive(Clone, Debug)]
pub struct OpenConfig {
    pub wal: quorate_wal::Config,
    pub store: StoreConfig,
    /// Its `id` is replaced by the folder's own.
    pub consensus: quorate_consensus::Config,
    /// Its `identity` is replaced by the folder's own.
    pub log_loop: LogLoopConfig,
    pub checkpoint: CheckpointRule,
    /// Held on the disk of the store, to be given free when it is full. 0: nothing is.
    pub reserve_bytes: u64,
    /// On the operator's word: what the folder holds is a cluster of one from now on. See `opening/survivor.rs`.
    pub force_new_cluster: bool,
}

/// Why a member's data can't be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the log can't be used: {0}")]
    Wal(#[from] quorate_wal::WalError),
    #[error("the store can't be used: {0}{cure}", cure = cure(.0))]
    Store(#[from] quorate_store::OpenError),
    #[error("the store can't be written: {0}")]
    StoreWrite(#[from] quorate_store::StoreError),
    #[error("the log and the store do not fit each other: {0}")]
    Consensus(#[from] quorate_consensus::StartError),
    #[error("log entry {0} was written by a newer version of Quorate; start that version")]
    Entry(LogIndex),
    #[error("the store has {0}")]
    Table(UnknownTable),
    #[error(transparent)]
    SnapshotMeta(#[from] crate::pipeline::snapshot_meta::SnapshotMetaError),
    #[error(
        "the store of this log is missing, and the log does not hold everything from the start; restore the member from its peers with --give-up-data"
    )]
    StoreMissing,
    /// An earlier run of this member found out, and noted it.
    #[error("{0}")]
    Amnesia(String),
    #[error("reading whether this member may start failed: {0}")]
    AmnesiaFile(std::io::Error),
    #[error("the record of a move to another cluster can't be used: {0}")]
    Joining(std::io::Error),
    #[error("the note that this member goes on without the others can't be used: {0}")]
    Survivor(std::io::Error),
    #[error("the data folder is empty, and nothing says which cluster to found or join")]
    Empty,
    #[error(
        "this member was removed from its cluster: a new cluster can be made of the data of a member that is left"
    )]
    Removed,
}

/// A member's stages, ready to run.
pub struct Stages {
    pub identity: MemberIdentity,
    pub log_loop: LogLoop,
    pub log_writer: LogWriter,
    pub apply: ApplyStage,
    pub checkpoint: CheckpointStage,
    pub transfer: TransferStage,
    pub store: Store,
    pub members: MemberList,
    /// Where recovery cut the log's end off.
    pub cut_tail: Option<TailPlace>,
    /// Where records near the log's end were mended.
    pub mended_tail: Option<TailPlace>,
}

/// Opens the data on `disk` (the log on `wal_disk`), or founds it. `founding` is asked only where there is no log yet,
/// or one whose founding a crash cut short. A move to another cluster that is noted there is carried out first.
pub fn open(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    mut config: OpenConfig,
    founding: Option<&Founding>,
    feeds: ChangeFeeds,
    now: Now,
) -> Result<Stages, OpenError> {
    if let Some(reason) = crate::roster::amnesia::noted(disk.as_ref()).map_err(OpenError::AmnesiaFile)? {
        return Err(OpenError::Amnesia(reason));
    }
    let moved = absorption::begin(wal_disk, disk, &config.wal)?;
    let founding = moved.as_ref().or(founding);
    let (mut wal, mut recovered, founding) = open_log(wal_disk, &config, founding)?;
    let founding = founding.as_ref();
    let identity = recovered.identity;
    let (store, meta) = open_store(disk, &config, identity, &recovered, founding)?;
    if moved.is_some() {
        absorption::complete(disk.as_ref()).map_err(OpenError::Joining)?;
    }
    let snapshot_meta = SnapshotMeta::decode(&meta.metadata)?;
    let point = SnapshotPoint { index: meta.applied_index, term: meta.applied_term };
    config.consensus.id = identity.member;
    let is_begun = survivor::is_begun(disk.as_ref(), recovered.identity).map_err(OpenError::Survivor)?;
    if config.force_new_cluster || is_begun {
        // Nothing is written to a log that does not fit its store.
        Consensus::new(config.consensus.clone(), restored(&recovered, &snapshot_meta, point)?)?;
        let applied = (&snapshot_meta, point.index);
        survivor::remove_all_others(disk.as_ref(), &mut wal, &mut recovered, applied, identity.member)?;
    }
    let restored = restored(&recovered, &snapshot_meta, point)?;
    // What the log holds beyond may still lose its place there.
    let stamps = (snapshot_meta.cluster_time, snapshot_meta.wall_time);
    config.log_loop.identity = identity;
    let start = config.log_loop.start;
    let mut consensus = Consensus::new(config.consensus, restored)?;
    offer_checkpoint(&mut consensus, point, &snapshot_meta.membership);
    let members = snapshot_meta.members.clone();
    let shown = config.log_loop.kinds.shown_by(&filled_tables(&store.read())).map_err(OpenError::Table)?;
    let levels = Levels::new(crate::roster::levels::noted(disk.as_ref()), shown);
    let generation = recovered.store_generation;
    let segment_bytes = config.wal.segment_size_bytes;
    let reserve = Reserve::open(disk.clone(), config.reserve_bytes, segment_bytes, store.data_bytes());
    let log_reserve = if Arc::ptr_eq(wal_disk, disk) {
        reserve.clone()
    } else {
        Reserve::open(wal_disk.clone(), config.reserve_bytes.min(segment_bytes), segment_bytes, 0)
    };
    let (checkpoint, kinds) = (config.checkpoint, config.log_loop.kinds);
    let of_apply = ApplyConfig { identity, start, checkpoint, kinds };
    let log_loop = LogLoop::new(
        config.log_loop,
        consensus,
        members.clone(),
        snapshot_meta.membership.clone(),
        levels,
        stamps,
        now,
    );
    Ok(Stages {
        identity,
        log_loop,
        log_writer: LogWriter::new(wal, log_reserve.clone()),
        apply: ApplyStage::new(of_apply, store.clone(), feeds, snapshot_meta, point),
        checkpoint: CheckpointStage::new(store.clone(), reserve.clone(), log_reserve),
        transfer: TransferStage::new(disk.clone(), store.clone(), identity, generation, reserve.clone()),
        store,
        members,
        cut_tail: recovered.cut_tail,
        mended_tail: recovered.mended_tail,
    })
}

/// Opens the log, or founds it; a founding that a crash cut short goes on under the identity that the log was begun with.
pub(crate) fn open_log(
    wal_disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    founding: Option<&Founding>,
) -> Result<(Wal, Recovered, Option<Founding>), OpenError> {
    let exists = Wal::exists(wal_disk.as_ref(), &config.wal).map_err(|source| quorate_wal::WalError::Io {
        file: config.wal.folder.clone(),
        action: "listing",
        source,
    })?;
    if !exists {
        let founding = founding.ok_or(OpenError::Empty)?;
        let mut wal =
            Wal::create(wal_disk.clone(), config.wal.clone(), founding.identity(), FIRST_GENERATION)?;
        note_founding(&mut wal, founding.start().1)?;
    }
    let (mut wal, mut recovered) = Wal::open(wal_disk.clone(), config.wal.clone(), None)?;
    let founding = founding.map(|founding| founding.under(recovered.identity));
    if let Some(founding) = &founding {
        go_on_founding(&mut wal, &mut recovered, founding)?;
    }
    Ok((wal, recovered, founding))
}

/// A follower that lags gets the checkpoint where the entries before it are gone.
fn offer_checkpoint(consensus: &mut Consensus, point: SnapshotPoint, membership: &Membership) {
    if point.index == LogIndex::ZERO {
        return;
    }
    let membership = membership.clone();
    let offered = quorate_consensus::SnapshotPoint { index: point.index, term: point.term, membership };
    if let Err(error) = consensus.set_snapshot_point(Some(offered)) {
        tracing::debug!(%error, "the checkpoint is not offered to followers");
    }
}

/// Writes the point that the founding stands for. Does nothing for a member that joins: it is sent one.
pub(crate) fn note_founding(wal: &mut Wal, point: SnapshotPoint) -> Result<(), OpenError> {
    if point.index > LogIndex::ZERO {
        let SnapshotPoint { index, term } = point;
        let hard_state = quorate_wal::HardState { term, vote: MemberId::ZERO, commit: index };
        let restart = Record::Restart { index, term, store_generation: FIRST_GENERATION };
        wal.append(&[restart, Record::HardState(hard_state)])?;
        wal.mark()?;
    }
    Ok(())
}

/// A crash may have come after the log was made and before the founding was noted in it, in part or whole. Nothing
/// was promised to anybody yet, so the founding just goes on.
fn go_on_founding(wal: &mut Wal, recovered: &mut Recovered, founding: &Founding) -> Result<(), OpenError> {
    let (_, point) = founding.start();
    let founds = founding.is_of(recovered.identity) && point.index > LogIndex::ZERO;
    let cut_short = recovered.hard_state == quorate_wal::HardState::default()
        && recovered.entries.is_empty()
        && recovered.last_index <= point.index;
    if !founds || !cut_short {
        return Ok(());
    }
    note_founding(wal, point)?;
    recovered.restart = quorate_wal::RestartPoint { index: point.index, term: point.term };
    recovered.hard_state =
        quorate_wal::HardState { term: point.term, vote: MemberId::ZERO, commit: point.index };
    recovered.last_index = point.index;
    recovered.last_term = point.term;
    Ok(())
}

/// What to do about a store whose files are damaged.
fn cure(error: &quorate_store::OpenError) -> &'static str {
    use quorate_store::{OpenError, StoreError};
    match error {
        OpenError::Store(StoreError::Corrupt { .. }) | OpenError::Hash { .. } => {
            ". Bring the folder back from a disk that has it, or, if there are other members, start this one once with \
             --give-up-data, so that it gives up its log and store and returns as a new incarnation. A member that is alone would \
             give up everything so: make a new folder from a backup (quorate restore)"
        }
        _ => "",
    }
}

pub(crate) fn open_store(
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    identity: MemberIdentity,
    recovered: &Recovered,
    founding: Option<&Founding>,
) -> Result<(Store, CheckpointMeta), OpenError> {
    let generation = recovered.store_generation;
    let store_config = StoreConfig { paged: tables_larger_than_memory(), ..config.store.clone() };
    let opened = Store::open(disk.clone(), store_config.clone(), identity, generation);
    let store = match opened {
        Ok((store, opened)) => {
            if let Some(damaged) = &opened.repaired {
                tracing::warn!("{damaged}; its copy was sound, and it was written anew");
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
    // The founding was cut short, or has just begun. It may go on only while the log holds nothing else.
    let founding = founding.ok_or(OpenError::StoreMissing)?;
    let (snapshot_meta, point) = founding.start();
    let complete = recovered.restart.index == point.index
        && recovered.entries.first().is_none_or(|(first, _, _)| *first == point.index.next());
    if !founding.is_of(identity) || !complete {
        return Err(OpenError::StoreMissing);
    }
    let meta = CheckpointMeta {
        applied_index: point.index,
        applied_term: point.term,
        metadata: snapshot_meta.encode(),
    };
    let frozen =
        store.write().freeze(meta.clone()).expect("an empty store has no other checkpoint under way");
    store.checkpoint(&frozen, &mut Unpaced)?;
    Ok((store, meta))
}

/// What consensus starts from: the log's entries as far as they go on from what the store holds.
fn restored(
    recovered: &Recovered,
    snapshot_meta: &SnapshotMeta,
    applied: SnapshotPoint,
) -> Result<RestoredState, OpenError> {
    let mut entries = Vec::with_capacity(recovered.entries.len());
    for (index, term, payload) in &recovered.entries {
        entries.push(entry_of(*index, *term, payload.clone()).ok_or(OpenError::Entry(*index))?);
    }
    let compacted = match entries.first() {
        Some(first) if first.index == recovered.restart.index.next() => {
            (recovered.restart.index, recovered.restart.term)
        }
        // The first entry that is left stands in for the one before it, whose term is gone.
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
    // A batch that a crash cut short may have left entries, or a restart point, of a term whose hard state came after
    // them and is gone. That batch was never reported written, so nothing was promised in that term.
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
