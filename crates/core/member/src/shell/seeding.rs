//! Making the data folder of a founder that begins with data; see `opening/seeding.rs`.

use bytes::Bytes;
use quorate_ids::{ClusterId, Incarnation, MemberId};
use quorate_models::ModelId;
use quorate_replica::MemberIdentity;
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::opening::{Founding, SeedError, seed, seed_from};
use quorate_store::Backup;

use super::start::{Disks, StartError, disks, holds_data, open_config, random_u64};
use crate::config::Config;

/// Who founds a cluster, as each of the founders has to be told alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founders {
    pub cluster: ClusterId,
    /// The one whose folder is made.
    pub me: MemberId,
    pub members: Vec<Member>,
}

impl Founders {
    pub(super) fn founding(self) -> Founding {
        let Self { cluster, me, mut members } = self;
        let incarnation = Incarnation(random_u64());
        if let [alone] = &mut members[..] {
            // Several founders do not know each other's, and all must begin with the same list.
            alone.incarnation = incarnation;
        }
        let identity = MemberIdentity { cluster, member: me, incarnation };
        Founding::Found { identity, members: MemberList::founded_by(members) }
    }
}

/// Why a folder was not made. What is in it then is of no use.
#[derive(Debug, thiserror::Error)]
pub enum FoundError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Seed(#[from] SeedError),
    #[error("the folder holds the data of a member already")]
    Taken,
}

/// Makes the data folder of `config` that of a founder that begins with what `commands` make. Of `config` only counts where
/// and how data is kept. Blocks until it is durable; nothing is listened on.
pub fn found_with<E: From<FoundError>>(
    config: &Config,
    founders: Founders,
    commands: &mut dyn Iterator<Item = Result<(ModelId, Bytes), E>>,
) -> Result<(), E> {
    let disks = empty_disks(config)?;
    let founding = founders.founding();
    let mut refused = None;
    // What ends the commands is told as it is.
    let mut commands = commands.map_while(|command| command.map_err(|error| refused = Some(error)).ok());
    let seeded = seed(&disks.wal, &disks.data, &open_config(config), &founding, &mut commands);
    match refused {
        Some(error) => Err(error),
        None => seeded.map_err(|error| FoundError::from(error).into()),
    }
}

/// As [`found_with`], for a founder that begins with all that a backup has.
pub fn found_from(config: &Config, founders: Founders, backup: Backup) -> Result<(), FoundError> {
    let disks = empty_disks(config)?;
    Ok(seed_from(&disks.wal, &disks.data, &open_config(config), &founders.founding(), backup)?)
}

fn empty_disks(config: &Config) -> Result<Disks, FoundError> {
    let disks = disks(config)?;
    if holds_data(config, &disks)? { Err(FoundError::Taken) } else { Ok(disks) }
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;
    use quorate_models::{Feeds, keys, table_hashes};

    use super::*;
    use quorate_replica::opening::open;
    use quorate_replica::pipeline::Now;

    /// As many puts as take several checkpoints, or a command that the model refuses.
    fn commands(count: u32, refused: bool) -> impl Iterator<Item = Result<(ModelId, Bytes), FoundError>> {
        let put = move |number: u32| {
            keys::Op::Put(keys::Put {
                key: number.to_be_bytes().to_vec().into(),
                value: vec![7; 10_000].into(),
                lease: i64::from(refused),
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

    fn founders(me: u64) -> Founders {
        let member = |id| Member { id: MemberId(id), name: format!("m{id}"), ..Member::default() };
        Founders { cluster: ClusterId(9), me: MemberId(me), members: [1, 2, 3].map(member).into() }
    }

    fn config() -> Config {
        let mut config = Config::new("m");
        config.memory = Some(MemoryDisk::new());
        config.reserve_bytes = 0;
        config.store.front_bytes_max = 1 << 20;
        config
    }

    #[test]
    fn founders_that_are_given_the_same_begin_at_the_same_place_with_the_same() {
        let begun = [1, 2, 3].map(|me| {
            let config = config();
            found_with(&config, founders(me), &mut commands(300, false)).expect("founded");
            let disks = disks(&config).expect("in memory");
            let (feeds, now) = (Feeds::new(1 << 20), Now::default());
            let stages =
                open(&disks.wal, &disks.data, open_config(&config), None, feeds, now).expect("it opens");
            assert_eq!(stages.identity.member, MemberId(me));
            let hashes: Vec<u128> = table_hashes(&stages.store.read(), |_| true).collect();
            let apply = &stages.apply;
            (apply.applied_index(), apply.revision(), apply.chain(), apply.members().clone(), hashes)
        });
        assert_eq!((begun[0].0.0, begun[0].1.0), (301, 301));
        assert!(begun.iter().all(|other| *other == begun[0]));
        let again = found_with(&config(), founders(1), &mut commands(1, true));
        assert!(matches!(again, Err(FoundError::Seed(SeedError::Refused { .. }))), "{again:?}");
    }
}
