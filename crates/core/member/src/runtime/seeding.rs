//! Creates the data directory of an initial member that starts with existing data. See `opening/seeding.rs`.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::MemoryDisk;
use quorate_ids::{ClusterId, Incarnation, MemberId};
use quorate_models::ModelId;
use quorate_models::bump::Counters;
use quorate_replica::MemberIdentity;
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::opening::{self, BootstrapSpec, SeedError, seed};
use quorate_store::Backup;

use super::start::{Disks, StartError, disks, holds_data, open_config, random_u64};
use crate::config::Config;

/// The initial members of a cluster. Every initial member must be given the same cluster ID and member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMembers {
    pub cluster: ClusterId,
    /// The member whose data directory is being created.
    pub me: MemberId,
    pub members: Vec<Member>,
}

impl InitialMembers {
    pub(super) fn bootstrap_spec(self) -> Result<BootstrapSpec, StartError> {
        let Self { cluster, me, mut members } = self;
        let incarnation = Incarnation(random_u64());
        if let [sole_member] = &mut members[..] {
            // Only a single initial member records its incarnation. Several do not know each other's, and all
            // must start with the same list.
            sole_member.incarnation = incarnation;
        }
        let identity = MemberIdentity { cluster, member: me, incarnation };
        let members = MemberList::from_initial_members(members);
        members.check_limits().map_err(StartError::MemberLimit)?;
        Ok(BootstrapSpec::NewCluster { identity, members })
    }
}

/// An error in creating the data directory. Anything that was written to it is unusable.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Seed(#[from] SeedError),
    #[error("the data directory already contains a member's data")]
    NotEmpty,
}

/// Initializes the data directory in `config` for an initial member whose starting state is the result of
/// `commands`. Only the storage settings of `config` are used. Blocks until the data is durable, and opens no
/// ports.
pub fn bootstrap_from_commands<E: From<BootstrapError>>(
    config: &Config,
    initial_members: InitialMembers,
    commands: &mut dyn Iterator<Item = Result<(ModelId, Bytes), E>>,
) -> Result<(), E> {
    seed_disks(config, &empty_disks(config)?, initial_members, commands)
}

fn seed_disks<E: From<BootstrapError>>(
    config: &Config,
    disks: &Disks,
    initial_members: InitialMembers,
    commands: &mut dyn Iterator<Item = Result<(ModelId, Bytes), E>>,
) -> Result<(), E> {
    let bootstrap_spec = initial_members.bootstrap_spec().map_err(BootstrapError::from)?;
    let mut command_error = None;
    // An error from the command iterator is returned unchanged.
    let mut commands =
        commands.map_while(|command| command.map_err(|error| command_error = Some(error)).ok());
    let seeded = seed(&disks.wal, &disks.data, &open_config(config), &bootstrap_spec, &mut commands);
    match command_error {
        Some(error) => Err(error),
        None => seeded.map_err(|error| BootstrapError::from(error).into()),
    }
}

/// Like [`bootstrap_from_commands`], but the starting state is the contents of a backup.
pub fn bootstrap_from_backup(
    config: &Config,
    initial_members: InitialMembers,
    backup: Backup,
) -> Result<(), BootstrapError> {
    let (disks, open_config) = (empty_disks(config)?, open_config(config));
    opening::install_backup(&disks.data, &open_config, backup, 0)?;
    let bootstrap = initial_members.bootstrap_spec()?;
    let bootstrapped =
        opening::bootstrap_restored(&disks.wal, disks.data.as_ref(), &open_config.wal, &bootstrap);
    Ok(bootstrapped.map_err(SeedError::from)?)
}

/// Writes the store that results from `commands` into the empty directory `dir`. The store belongs to no
/// member until the directory is marked with [`super::write_restored_data`] and a member starts on it.
pub fn install_commands<E: From<BootstrapError>>(
    dir: &Path,
    commands: &mut dyn Iterator<Item = Result<(ModelId, Bytes), E>>,
) -> Result<(), E> {
    let config = install_config(dir);
    let mut disks = empty_disks(&config)?;
    disks.wal = Arc::new(MemoryDisk::new());
    let placeholder = Member { id: MemberId(1), ..Member::default() };
    let members = InitialMembers { cluster: ClusterId(1), me: placeholder.id, members: vec![placeholder] };
    seed_disks(&config, &disks, members, commands)
}

/// Like [`install_commands`], but with the contents of a backup. With `bump` above 0, the counters that clients
/// observe are increased by that amount, and their new values are returned.
pub fn install_backup(dir: &Path, backup: Backup, bump: u64) -> Result<Option<Counters>, BootstrapError> {
    let config = install_config(dir);
    let disks = empty_disks(&config)?;
    Ok(opening::install_backup(&disks.data, &open_config(&config), backup, bump)?)
}

fn install_config(dir: &Path) -> Config {
    // The member allocates its disk reserve when it first runs.
    Config { data_dir: Some(dir.to_owned()), reserve_bytes: 0, ..Config::new("restored") }
}

fn empty_disks(config: &Config) -> Result<Disks, BootstrapError> {
    let disks = disks(config)?;
    if holds_data(config, &disks)? { Err(BootstrapError::NotEmpty) } else { Ok(disks) }
}

#[cfg(test)]
mod tests {
    use quorate_models::{ChangeFeeds, keys, table_hashes};

    use super::*;
    use quorate_replica::opening::open;
    use quorate_replica::pipeline::CurrentTime;

    /// Returns `count` puts, large enough to need several checkpoints. With `rejected`, the model rejects
    /// them.
    fn commands(
        count: u32,
        rejected: bool,
    ) -> impl Iterator<Item = Result<(ModelId, Bytes), BootstrapError>> {
        let put = move |number: u32| {
            keys::Op::Put(keys::Put {
                key: number.to_be_bytes().to_vec().into(),
                value: vec![7; 10_000].into(),
                lease: i64::from(rejected),
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            })
        };
        (0..count).map(move |number| {
            let txn = keys::Txn { compare: Vec::new(), success: vec![put(number)], failure: Vec::new() };
            Ok((ModelId::KEYS, keys::encode(&keys::Command::Txn(txn))))
        })
    }

    fn initial_members(me: u64) -> InitialMembers {
        let member = |id| Member { id: MemberId(id), name: format!("m{id}"), ..Member::default() };
        InitialMembers { cluster: ClusterId(9), me: MemberId(me), members: [1, 2, 3].map(member).into() }
    }

    fn config() -> Config {
        let mut config = Config::new("m");
        config.memory_disk = Some(MemoryDisk::new());
        config.reserve_bytes = 0;
        config.store.memtable_bytes_max = 1 << 20;
        config
    }

    #[test]
    fn initial_members_with_the_same_input_start_in_the_same_state() {
        let states = [1, 2, 3].map(|me| {
            let config = config();
            bootstrap_from_commands(&config, initial_members(me), &mut commands(300, false))
                .expect("the bootstrap succeeds");
            let disks = disks(&config).expect("in-memory disks open");
            let (feeds, now) = (ChangeFeeds::new(1 << 20), CurrentTime::default());
            let stages = open(&disks.wal, &disks.data, open_config(&config), None, feeds, now)
                .expect("the member opens");
            assert_eq!(stages.identity.member, MemberId(me));
            let hashes: Vec<u128> = table_hashes(&stages.store.read(), |_| true).collect();
            let apply = &stages.apply;
            (apply.applied_index(), apply.revision(), apply.chain(), apply.members().clone(), hashes)
        });
        assert_eq!((states[0].0.0, states[0].1.0), (301, 301));
        assert!(states.iter().all(|other| *other == states[0]));
        let result = bootstrap_from_commands(&config(), initial_members(1), &mut commands(1, true));
        assert!(matches!(result, Err(BootstrapError::Seed(SeedError::Rejected { .. }))), "{result:?}");
    }
}
