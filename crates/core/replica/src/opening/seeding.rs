//! Founders that begin with data: a backup is restored on each machine by itself, before any of them has met another.
//!
//! Each founder is given the same commands, and carries them out as if they had been committed in the term of the founding;
//! then its log begins behind them. So all founders stand at the same place of one log with equal tables, and nothing needs to
//! be sent when they meet.
//!
//! Invariants: the outcome depends on the commands alone, for their entries name no asker and no time; the folder is of use
//! only once [`seed`] has returned: who makes it throws it away where that was cut short.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{Entry, EntryKind};
use quorate_disk::Disk;
use quorate_ids::{ClusterTime, MemberIdentity, Incarnation, MemberId, RequestOrigin, WallTime};
use quorate_models::{ChangeFeeds, ModelId, keys, tree};
use quorate_store::{Backup, BackupError, CheckpointMeta, Unpaced};

use super::{
    FIRST_GENERATION, FOUNDING_TERM, Founding, OpenConfig, OpenError, note_founding, open_log, open_store,
};
use crate::envelope::Envelope;
use crate::frame::SnapshotPoint;
use crate::kinds::Kinds;
use crate::pipeline::apply::ApplyConfig;
use crate::pipeline::reserve::Reserve;
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::pipeline::{
    ApplyInput, ApplyStage, CheckpointInput, CheckpointStage, Committed, Effect, Input, LogInput, Now, Output,
};
use crate::request::Reply;

/// Memory for watchers, of whom there are none.
const FEED_BYTES: usize = 1 << 20;

/// Why a founder can't begin with these commands.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the disk is full")]
    NoSpace,
    /// A model refused a command.
    #[error("{reason}")]
    Refused { reason: String },
    #[error("{reason}")]
    Failed { reason: String },
}

/// Makes the founder of `founding`, on disks that hold nothing yet, with what `commands` make. Blocks until it is durable.
pub fn seed(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    founding: &Founding,
    commands: &mut dyn Iterator<Item = (ModelId, Bytes)>,
) -> Result<(), SeedError> {
    let mut seeding = Seeding::begin(wal_disk, disk, config, founding)?;
    for (model, command) in commands {
        seeding.take(model, command)?;
    }
    seeding.complete()
}

/// The same with the tables of a backup. Indexes, terms and times go on from where they were, for the tables name them; the members
/// are those of `founding`.
pub fn seed_from(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    founding: &Founding,
    backup: Backup,
) -> Result<(), SeedError> {
    let (meta, identity) = (backup.meta().clone(), founding.identity());
    let point = SnapshotPoint { index: meta.applied_index, term: meta.applied_term };
    let SnapshotMeta { members, membership, .. } = founding.start().0;
    let before = SnapshotMeta::decode(&meta.metadata).map_err(OpenError::from)?;
    let meta = CheckpointMeta { metadata: SnapshotMeta { members, membership, ..before }.encode(), ..meta };
    backup.install(disk.clone(), identity, FIRST_GENERATION, meta)?;
    let wal = quorate_wal::Wal::create(wal_disk.clone(), config.wal.clone(), identity, FIRST_GENERATION);
    Ok(note_founding(&mut wal.map_err(OpenError::from)?, point)?)
}

struct Seeding {
    wal: quorate_wal::Wal,
    apply: ApplyStage,
    checkpoint: CheckpointStage,
}

impl Seeding {
    fn begin(
        wal_disk: &Arc<dyn Disk>,
        disk: &Arc<dyn Disk>,
        config: &OpenConfig,
        founding: &Founding,
    ) -> Result<Self, SeedError> {
        let (wal, recovered, founding) = open_log(wal_disk, config, Some(founding))?;
        let identity = recovered.identity;
        let (store, meta) = open_store(disk, config, identity, &recovered, founding.as_ref())?;
        let snapshot_meta = SnapshotMeta::decode(&meta.metadata).map_err(OpenError::from)?;
        let point = SnapshotPoint { index: meta.applied_index, term: meta.applied_term };
        // What is asked in nobody's name is answered to this stage.
        let nobody = MemberIdentity { member: MemberId::ZERO, incarnation: Incarnation::ZERO, ..identity };
        let feeds = ChangeFeeds::new(FEED_BYTES);
        let of_apply = ApplyConfig {
            identity: nobody,
            start: 0,
            checkpoint: config.checkpoint,
            kinds: Kinds::default(),
        };
        let apply = ApplyStage::new(of_apply, store.clone(), feeds, snapshot_meta, point);
        let none = Reserve::open(disk.clone(), 0, config.wal.segment_size_bytes, 0);
        Ok(Self { wal, apply, checkpoint: CheckpointStage::new(store, none.clone(), none) })
    }

    fn take(&mut self, model: ModelId, command: Bytes) -> Result<(), SeedError> {
        let envelope = Envelope {
            model,
            origin: RequestOrigin::default(),
            cluster_time: ClusterTime::default(),
            wall_time: WallTime::default(),
            command,
        };
        let entry = Entry {
            index: self.apply.applied_index().next(),
            term: FOUNDING_TERM,
            kind: EntryKind::Command,
            data: envelope.encode(),
        };
        self.work(ApplyInput::Entries(vec![Committed { entry, verdict: None }]))
    }

    /// Does all that `input` brings with it.
    fn work(&mut self, input: ApplyInput) -> Result<(), SeedError> {
        self.apply.step(input);
        while self.apply.has_work() {
            for output in self.apply.work(Now::default()) {
                self.carry_on(output)?;
            }
        }
        Ok(())
    }

    fn carry_on(&mut self, output: Output) -> Result<(), SeedError> {
        match output {
            Output::Out(Effect::Answer { outcome: Ok(applied), .. }) => refusal(&applied.reply),
            Output::Out(Effect::Answer { outcome: Err(error), .. }) => {
                Err(SeedError::Failed { reason: error.to_string() })
            }
            Output::Hand(Input::Checkpoint(input)) => self.write(input),
            Output::Hand(Input::Apply(input)) => {
                self.apply.step(input);
                Ok(())
            }
            Output::Hand(Input::Log(LogInput::Failed { reason })) => Err(SeedError::Failed { reason }),
            Output::Hand(Input::Log(LogInput::StoreNoSpace(true))) => Err(SeedError::NoSpace),
            // For watchers, readers and peers, of whom there are none.
            _ => Ok(()),
        }
    }

    fn write(&mut self, input: CheckpointInput) -> Result<(), SeedError> {
        let mut outputs = Vec::new();
        self.checkpoint.step(input, &mut Unpaced, &mut outputs);
        while outputs.iter().all(|output| !stops(output))
            && self.checkpoint.background(&mut Unpaced, &mut outputs)
        {}
        outputs.into_iter().try_for_each(|output| self.carry_on(output))
    }

    /// Writes what is left, and has the log begin behind it.
    fn complete(mut self) -> Result<(), SeedError> {
        self.work(ApplyInput::CheckpointNow)?;
        let index = self.apply.applied_index();
        assert_eq!(self.checkpoint.durable_index(), index, "everything is in the last checkpoint");
        Ok(note_founding(&mut self.wal, SnapshotPoint { index, term: FOUNDING_TERM })?)
    }
}

/// Whether nothing more is to be done after this.
fn stops(output: &Output) -> bool {
    matches!(output, Output::Hand(Input::Log(LogInput::Failed { .. } | LogInput::StoreNoSpace(true))))
}

fn refusal(reply: &Reply) -> Result<(), SeedError> {
    let reason = match reply {
        Reply::Model(quorate_models::CommandResult::Tree(tree::TreeResult::Rejected { error, .. })) => error.to_string(),
        Reply::Model(quorate_models::CommandResult::Keys(keys::KeysResult::Rejected { error, .. })) => format!("{error:?}"),
        Reply::Model(quorate_models::CommandResult::Keys(keys::KeysResult::StaleAuth { .. })) => {
            "users and roles changed meanwhile".to_owned()
        }
        _ => return Ok(()),
    };
    Err(SeedError::Refused { reason })
}
