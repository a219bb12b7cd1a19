//! Bootstraps initial members with data. A backup is restored on each host independently, before the members
//! have any contact.
//!
//! Each initial member receives the same commands and applies them as if they had been committed in the
//! bootstrap term; its log then starts after them. All initial members are thus at the same log position with
//! equal tables, and nothing has to be transferred when they connect.
//!
//! Invariants: the result depends only on the commands, because their entries carry no origin and no
//! timestamp. The data directory is usable only once [`seed`] has returned; the caller must discard it after
//! an interruption.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{Entry, EntryKind};
use quorate_disk::Disk;
use quorate_ids::{ClusterTime, Incarnation, MemberId, MemberIdentity, RequestOrigin, WallTime};
use quorate_models::{BudgetShare, ChangeFeeds, ModelId, keys, tree};
use quorate_store::{BackupError, Unpaced};

use super::{BOOTSTRAP_TERM, BootstrapSpec, OpenConfig, OpenError, open_log, open_store, record_bootstrap};
use crate::command_kinds::CommandKinds;
use crate::envelope::Envelope;
use crate::frame::SnapshotId;
use crate::pipeline::apply::ApplyConfig;
use crate::pipeline::reserve::DiskReserve;
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::pipeline::{
    ApplyInput, ApplyStage, CheckpointInput, CheckpointStage, CommittedEntry, CurrentTime, Effect, LogInput,
    StageInput, StageOutput,
};
use crate::request::ProposalResult;

/// The memory budget of the change feeds, which have no watchers during seeding.
const FEED_BYTES: usize = 1 << 20;

/// An error from seeding an initial member.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Bump(#[from] quorate_models::bump::BumpError),
    #[error("the disk is full")]
    NoSpace,
    /// A model rejected a command.
    #[error("{reason}")]
    Rejected { reason: String },
    #[error("{reason}")]
    Failed { reason: String },
}

/// Creates the initial member `bootstrap` on empty disks and applies `commands`. Blocks until the result is
/// durable.
pub fn seed(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    bootstrap: &BootstrapSpec,
    commands: &mut dyn Iterator<Item = (ModelId, Bytes)>,
) -> Result<(), SeedError> {
    let mut seeder = Seeder::begin(wal_disk, disk, config, bootstrap)?;
    for (model, command) in commands {
        seeder.apply_command(model, command)?;
    }
    seeder.complete()
}

/// Applies the seed commands to a new data directory, running the apply and checkpoint stages on the caller's
/// thread.
struct Seeder {
    wal: quorate_wal::Wal,
    apply: ApplyStage,
    checkpoint: CheckpointStage,
}

impl Seeder {
    fn begin(
        wal_disk: &Arc<dyn Disk>,
        disk: &Arc<dyn Disk>,
        config: &OpenConfig,
        bootstrap: &BootstrapSpec,
    ) -> Result<Self, SeedError> {
        let (wal, recovered, bootstrap) = open_log(wal_disk, config, Some(bootstrap))?;
        let identity = recovered.identity;
        let (store, meta) = open_store(disk, config, identity, &recovered, bootstrap.as_ref())?;
        let snapshot_meta = SnapshotMeta::decode(&meta.metadata).map_err(OpenError::from)?;
        let point = SnapshotId { index: meta.applied_index, term: meta.applied_term };
        // The entries have a zero origin. Giving the stage the same identity makes it return their results.
        let zero_identity =
            MemberIdentity { member: MemberId::ZERO, incarnation: Incarnation::ZERO, ..identity };
        let feeds = ChangeFeeds::new(FEED_BYTES);
        let apply_config = ApplyConfig {
            identity: zero_identity,
            run_id: 0,
            checkpoint: config.checkpoint,
            kinds: CommandKinds::default(),
        };
        let apply = ApplyStage::new(apply_config, store.clone(), feeds, snapshot_meta, point);
        let no_reserve = DiskReserve::open(disk.clone(), 0, config.wal.segment_size_bytes, 0);
        Ok(Self { wal, apply, checkpoint: CheckpointStage::new(store, no_reserve.clone(), no_reserve) })
    }

    fn apply_command(&mut self, model: ModelId, command: Bytes) -> Result<(), SeedError> {
        let envelope = Envelope {
            model,
            share: BudgetShare::FULL,
            origin: RequestOrigin::default(),
            cluster_time: ClusterTime::default(),
            wall_time: WallTime::default(),
            command,
        };
        let entry = Entry {
            index: self.apply.applied_index().next(),
            term: BOOTSTRAP_TERM,
            kind: EntryKind::Command,
            data: envelope.encode(),
        };
        self.process(ApplyInput::Entries(vec![CommittedEntry { entry, decision: None }]))
    }

    /// Processes `input` and all work that results from it.
    fn process(&mut self, input: ApplyInput) -> Result<(), SeedError> {
        self.apply.step(input);
        while self.apply.has_work() {
            for output in self.apply.work(CurrentTime::default()) {
                self.route_output(output)?;
            }
        }
        Ok(())
    }

    fn route_output(&mut self, output: StageOutput) -> Result<(), SeedError> {
        match output {
            StageOutput::Effect(Effect::Respond { outcome: Ok(applied), .. }) => check_result(&applied.reply),
            StageOutput::Effect(Effect::Respond { outcome: Err(error), .. }) => {
                Err(SeedError::Failed { reason: error.to_string() })
            }
            StageOutput::ToStage(StageInput::Checkpoint(input)) => self.run_checkpoint(input),
            StageOutput::ToStage(StageInput::Apply(input)) => {
                self.apply.step(input);
                Ok(())
            }
            StageOutput::ToStage(StageInput::Log(LogInput::Failed { reason })) => {
                Err(SeedError::Failed { reason })
            }
            StageOutput::ToStage(StageInput::Log(LogInput::StoreNoSpace(true))) => Err(SeedError::NoSpace),
            // The other outputs are for watchers, readers and peers, and there are none.
            _ => Ok(()),
        }
    }

    fn run_checkpoint(&mut self, input: CheckpointInput) -> Result<(), SeedError> {
        let mut outputs = Vec::new();
        self.checkpoint.step(input, &mut Unpaced, &mut outputs);
        while outputs.iter().all(|output| !is_failure(output))
            && self.checkpoint.run_background_work(&mut Unpaced, &mut outputs)
        {}
        outputs.into_iter().try_for_each(|output| self.route_output(output))
    }

    /// Writes the final checkpoint and makes the log start after it.
    fn complete(mut self) -> Result<(), SeedError> {
        self.process(ApplyInput::CheckpointNow)?;
        let index = self.apply.applied_index();
        assert_eq!(
            self.checkpoint.durable_index(),
            index,
            "the last checkpoint must cover all applied entries"
        );
        Ok(record_bootstrap(&mut self.wal, SnapshotId { index, term: BOOTSTRAP_TERM })?)
    }
}

/// Returns whether `output` reports a failure that ends the seeding.
fn is_failure(output: &StageOutput) -> bool {
    matches!(
        output,
        StageOutput::ToStage(StageInput::Log(LogInput::Failed { .. } | LogInput::StoreNoSpace(true)))
    )
}

fn check_result(reply: &ProposalResult) -> Result<(), SeedError> {
    let reason = match reply {
        ProposalResult::Model(quorate_models::CommandResult::Tree(tree::TreeResult::Rejected {
            error,
            ..
        })) => error.to_string(),
        ProposalResult::Model(quorate_models::CommandResult::Keys(keys::KeysResult::Rejected {
            error,
            ..
        })) => format!("{error:?}"),
        ProposalResult::Model(quorate_models::CommandResult::Keys(keys::KeysResult::StaleAuth {
            ..
        })) => "users or roles changed concurrently".to_owned(),
        _ => return Ok(()),
    };
    Err(SeedError::Rejected { reason })
}
