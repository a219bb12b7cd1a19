//! Restored data that no member has started on yet.
//!
//! A restore writes a store and the file [`RESTORED_FILE`], but no WAL. The directory thus has data and no
//! identity. The first start gives it the identity of an initial member of a new cluster, whose members come
//! from the server's settings exactly as they would for an empty directory. See
//! `docs/decisions/0055-restored-data-has-no-identity.md`.
//!
//! Invariants:
//!
//! - While the file exists, the member has made no promises, so an interrupted first start is repeated.
//! - The store is assigned to the new member before its WAL is created. A WAL with another identity therefore
//!   belongs to an earlier member, and is never removed.

use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::{ClusterId, MemberIdentity};
use quorate_models::bump::{Counters, bump_counters};
use quorate_models::tables_larger_than_memory;
use quorate_store::{Backup, BackupError, CheckpointMeta, Store, StoreConfig, Unpaced};
use quorate_wal::{Wal, WalError};

use super::{BootstrapSpec, FIRST_GENERATION, OpenConfig, OpenError, SeedError, record_bootstrap};
use crate::frame::SnapshotId;
use crate::membership::{Member, was_bootstrapped_with};
use crate::pipeline::snapshot_meta::SnapshotMeta;
use crate::small_file;

/// The file that marks a data directory as restored and not yet started.
pub const RESTORED_FILE: &str = "restored-data";

/// The contents of [`RESTORED_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredData {
    /// A hash of the data and of the restore options. Only members with the same digest form a cluster.
    pub digest: [u8; 32],
    /// The name and peer URL of each initial member, if the restore named them. A name may be repeated.
    pub members: Vec<(String, String)>,
    /// One peer URL of each member of the cluster that was backed up.
    pub former_peers: Vec<String>,
}

impl RestoredData {
    /// Returns whether `cluster` was bootstrapped from the same data.
    #[must_use]
    pub fn is_origin_of(&self, cluster: ClusterId) -> bool {
        was_bootstrapped_with(cluster, &self.digest)
    }

    /// Returns the digest in hexadecimal.
    #[must_use]
    pub fn digest_hex(&self) -> String {
        self.digest.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Writes the file atomically and durably.
    pub fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut text = format!("digest {}\n", self.digest_hex());
        for (name, url) in &self.members {
            let _ = writeln!(text, "member {name}={url}");
        }
        for url in &self.former_peers {
            let _ = writeln!(text, "former-peer {url}");
        }
        small_file::replace(disk, RESTORED_FILE, text.as_bytes())
    }

    /// Parses the contents of the file. Returns `None` if they are malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let hex = lines.next()?.strip_prefix("digest ").filter(|hex| hex.len() == 64)?;
        let mut restored = Self::default();
        for (index, byte) in restored.digest.iter_mut().enumerate() {
            *byte = u8::from_str_radix(hex.get(2 * index..2 * index + 2)?, 16).ok()?;
        }
        for line in lines {
            match line.split_once(' ')? {
                ("member", pair) => {
                    let (name, url) = pair.split_once('=')?;
                    restored.members.push((name.to_owned(), url.to_owned()));
                }
                ("former-peer", url) => restored.former_peers.push(url.to_owned()),
                _ => return None,
            }
        }
        Some(restored)
    }
}

/// Removes the mark, because the store now belongs to a member or is about to be replaced.
pub(super) fn clear(disk: &dyn Disk) -> Result<(), OpenError> {
    small_file::remove(disk, RESTORED_FILE).map_err(OpenError::RestoredFile)
}

/// Returns the members of the cluster from which `backup` was taken, sorted by name.
pub fn backed_up_members(backup: &Backup) -> Result<Vec<Member>, BackupError> {
    let meta = SnapshotMeta::decode(&backup.meta().metadata);
    let mut members = meta.map_err(|error| BackupError::Corrupt(error.to_string()))?.members.to_vec();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// Writes the tables of `backup` to an empty disk, as a store that belongs to no member. Log index, term and
/// timestamps continue from the backup's values, because the tables refer to them.
///
/// With `bump` above 0, the counters are increased by that amount, and their new values are returned.
pub fn install_backup(
    disk: &Arc<dyn Disk>,
    config: &OpenConfig,
    backup: Backup,
    bump: u64,
) -> Result<Option<Counters>, SeedError> {
    let (meta, nobody) = (backup.meta().clone(), MemberIdentity::default());
    SnapshotMeta::decode(&meta.metadata).map_err(OpenError::from)?;
    backup.install(disk.clone(), nobody, FIRST_GENERATION, meta.clone())?;
    if bump == 0 {
        return Ok(None);
    }
    let store_config = StoreConfig { paged: tables_larger_than_memory(), ..config.store.clone() };
    let (store, _) =
        Store::open(disk.clone(), store_config, nobody, FIRST_GENERATION).map_err(OpenError::from)?;
    let counters = bump_counters(&mut store.write(), bump)?;
    // The change counts as a log entry, so that one index never denotes two states.
    let meta = CheckpointMeta { applied_index: meta.applied_index.next(), ..meta };
    let frozen = store.write().freeze(meta).expect("a store that was just opened has no frozen memtable");
    store.checkpoint(&frozen, &mut Unpaced).map_err(OpenError::from)?;
    Ok(Some(counters))
}

/// Removes the WAL that an interrupted first start left next to restored data.
///
/// # Errors
/// Returns [`OpenError::WalOfEarlierMember`] for any other WAL, and leaves it unchanged.
pub fn remove_unused_wal(
    wal_disk: &Arc<dyn Disk>,
    disk: &dyn Disk,
    config: &quorate_wal::Config,
) -> Result<(), OpenError> {
    let (identity, _) = Store::read_checkpoint(disk, FIRST_GENERATION)?;
    match Wal::open(wal_disk.clone(), config.clone(), Some(identity)) {
        Ok(_) | Err(WalError::Missing { .. }) => {}
        Err(WalError::WrongIdentity { .. }) => return Err(OpenError::WalOfEarlierMember),
        Err(error) => return Err(error.into()),
    }
    Ok(Wal::remove(wal_disk.clone(), config.clone())?)
}

/// Turns restored data into that of the initial member `bootstrap`. [`super::open`] then opens it like any
/// other.
pub fn bootstrap_restored(
    wal_disk: &Arc<dyn Disk>,
    disk: &dyn Disk,
    config: &quorate_wal::Config,
    bootstrap: &BootstrapSpec,
) -> Result<(), OpenError> {
    remove_unused_wal(wal_disk, disk, config)?;
    let (_, meta) = Store::read_checkpoint(disk, FIRST_GENERATION)?;
    let SnapshotMeta { members, membership, .. } = bootstrap.initial_state().0;
    let metadata = SnapshotMeta { members, membership, ..SnapshotMeta::decode(&meta.metadata)? }.encode();
    Store::reassign(disk, FIRST_GENERATION, bootstrap.identity(), metadata)?;
    let mut wal = Wal::create(wal_disk.clone(), config.clone(), bootstrap.identity(), FIRST_GENERATION)?;
    record_bootstrap(&mut wal, SnapshotId { index: meta.applied_index, term: meta.applied_term })?;
    clear(disk)
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;
    use quorate_ids::MemberId;

    use super::*;
    use crate::membership::{cluster_id, cluster_id_with_data};

    #[test]
    fn file_round_trips_and_malformed_text_is_rejected() {
        let restored = RestoredData {
            digest: [0xab; 32],
            members: vec![("m 1".to_owned(), "http://a:1".to_owned())],
            former_peers: vec!["http://b:2".to_owned()],
        };
        let disk = MemoryDisk::new();
        restored.write(&disk).expect("the file can be written");
        let bytes = small_file::read(&disk, RESTORED_FILE).expect("the file is readable");
        let text = String::from_utf8(bytes.expect("the file exists")).expect("the file is text");
        assert_eq!(RestoredData::parse(&text), Some(restored));
        for malformed in ["", &text[..40], &text.replace("ab", "xy"), &format!("{text}other 1\n")] {
            assert_eq!(RestoredData::parse(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn cluster_id_reveals_its_data_whatever_the_members_are() {
        let restored = RestoredData { digest: [7; 32], ..RestoredData::default() };
        let (one, two) = ([MemberId(1)], [MemberId(1), MemberId(2)]);
        let ids = [cluster_id_with_data(one, &restored.digest), cluster_id_with_data(two, &restored.digest)];
        assert!(ids[0] != ids[1] && ids.iter().all(|id| restored.is_origin_of(*id)));
        assert!(!restored.is_origin_of(cluster_id(one)));
        assert!(!restored.is_origin_of(cluster_id_with_data(one, &[8; 32])));
    }
}
