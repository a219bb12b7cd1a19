//! Handles a server that is started on an etcd data directory. An operator who replaces the etcd binary with
//! Quorate either finds the keys migrated or gets instructions.
//!
//! The directory of a single-member etcd is migrated automatically at startup. That of a multi-member cluster
//! is not, because the members' data may differ slightly and the operator must decide which is authoritative.
//! The exception is a directory that etcd's tools have just restored: all its members have the same data.

use std::path::Path;

use quorate_migrate::etcd3::{self, Etcd3Data, Etcd3Member};
use quorate_server::data_dir::{DataDirContents, DataDirError, detect_contents, etcd_data_error};
use quorate_server::url::Url;

use super::bootstrap::{IdSource, NewMember, bootstrap_in};
use super::commands::ImportCommands;
use super::in_place::{self, LeftoverEtcd};
use super::restore::{RestoreStats, RevisionOptions, import};
use super::{ImportForm, MigrateError, now_unix_nanos, read};
use crate::server::ValidatedConfig;

/// The reason why a server cannot start on a data directory. Nothing in the directory was changed.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The directory contains etcd data that cannot be migrated.
    #[error(
        "data-dir: {dir} contains etcd data, and its keys cannot be migrated: {source}. To start without \
         them, use an empty directory"
    )]
    Unusable { dir: String, source: Box<MigrateError> },
    /// The directory belongs to a member of a multi-member etcd cluster. `commands` lists what to run on each
    /// machine.
    #[error(
        "data-dir: {dir} belongs to one of {count} members of an etcd cluster. Stop all members, migrate \
         the keys on each machine, and then start each member as before: {commands}"
    )]
    MultiMemberCluster { dir: String, count: usize, commands: String },
    /// The directory belongs to a member that was removed from its etcd cluster.
    #[error(
        "data-dir: {dir} belongs to a member that was removed from its etcd cluster; use an empty \
         directory, or migrate the keys of a remaining member"
    )]
    Removed { dir: String },
    /// etcd has run on the directory since its keys were migrated, so the two copies have diverged.
    #[error(
        "data-dir: etcd has run again since its keys were migrated from {dir}/member: it is at revision \
         {revision}, and was at {migrated_revision}. To continue with Quorate's data, move {dir}/member \
         away; to migrate etcd's keys again, move everything else in {dir} away"
    )]
    EtcdRanAgain { dir: String, migrated_revision: u64, revision: u64 },
}

fn unusable(dir: &Path, source: MigrateError) -> TakeoverError {
    TakeoverError::Unusable { dir: dir.display().to_string(), source: Box::new(source) }
}

/// Ensures that the configured data directory contains either a Quorate member's data or nothing. Blocks
/// while etcd's keys are migrated.
pub(crate) fn take_over(validated: &ValidatedConfig) -> Result<(), TakeoverError> {
    let member = &validated.server.config.member;
    let Some(data_dir) = &member.data_dir else { return Ok(()) };
    let wal_dir = member.wal_dir.as_deref();
    let unusable = |source| unusable(data_dir, source);
    detect_contents(data_dir).map_err(|source| DataDirError::Closed { source })?;
    in_place::move_committed_data(data_dir, wal_dir).map_err(unusable)?;
    match detect_contents(data_dir).map_err(|error| unusable(error.into()))? {
        DataDirContents::Nothing => Ok(()),
        DataDirContents::Quorate => check_leftover_etcd_files(data_dir),
        // The operator asked to discard the data.
        _ if member.discard_data => Ok(()),
        DataDirContents::Etcd3 => migrate_etcd3(validated, data_dir, wal_dir),
        DataDirContents::Etcd2 => Err(etcd_data_error(data_dir, "etcd 2", "server").into()),
        DataDirContents::Etcd04 => Err(etcd_data_error(data_dir, "etcd 0.4", "server").into()),
    }
}

/// Checks etcd files that remain next to the member's own data. etcd may have run again since the migration,
/// or its keys may never have been migrated.
fn check_leftover_etcd_files(data_dir: &Path) -> Result<(), TakeoverError> {
    let dir = data_dir.display();
    match in_place::leftover_etcd(data_dir) {
        Ok(LeftoverEtcd::Unchanged) => Ok(()),
        Ok(LeftoverEtcd::RanAgain { migrated: migrated_revision, revision }) => {
            Err(TakeoverError::EtcdRanAgain { dir: dir.to_string(), migrated_revision, revision })
        }
        Ok(LeftoverEtcd::NotMigrated { revision }) => {
            tracing::warn!(
                revision,
                "{dir} also contains etcd keys in {dir}/member that were never migrated; this member \
                 continues with its own data. To migrate them into a new directory, run 'quorate restore \
                 {dir} --data-dir NEW'"
            );
            Ok(())
        }
        // The member does not need etcd's files.
        Err(error) => {
            tracing::warn!(%error, "cannot read the etcd files in {dir}/member; this member continues with its own data");
            Ok(())
        }
    }
}

fn migrate_etcd3(
    validated: &ValidatedConfig,
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Result<(), TakeoverError> {
    let dir = || data_dir.display().to_string();
    let unusable = |source| unusable(data_dir, source);
    // `--wal-dir` may have been added for Quorate, in which case etcd's log is in its default location.
    let etcd_wal_dir = wal_dir.filter(|wal_dir| etcd3::has_log(wal_dir));
    let keys = etcd3::open_data_dir(data_dir, etcd_wal_dir).map_err(|error| unusable(error.into()))?;
    let owner = keys.owner.unwrap_or_default();
    let Some(etcd_member) = keys.members.iter().find(|member| member.id == owner.member).cloned() else {
        return Err(TakeoverError::Removed { dir: dir() });
    };
    let is_single_member = keys.members.len() == 1;
    let keeps_others = !is_single_member && !validated.server.config.member.force_new_cluster;
    if keeps_others && !keys.is_unstarted {
        let (count, commands) =
            (keys.members.len(), restore_command_lines(&keys.members, validated, data_dir, wal_dir));
        return Err(TakeoverError::MultiMemberCluster { dir: dir(), count, commands });
    }
    tracing::info!(
        member = etcd_member.name,
        "{} contains etcd 3 data; migrating its keys and leaving etcd's files unchanged",
        data_dir.display()
    );
    let mut new_member = NewMember {
        initial_cluster_token: validated.server.config.member.initial_cluster_token.clone(),
        ..NewMember::single_member(
            data_dir.to_owned(),
            validated.server.config.member.name.clone(),
            peer_urls(validated, &etcd_member),
        )
    };
    if keeps_others {
        // Everything comes from etcd's files, so that all members agree whatever their flags are.
        new_member.name.clone_from(&etcd_member.name);
        new_member.initial_cluster = Some(initial_cluster(&keys.members));
        new_member.initial_cluster_token = format!("{:x}", owner.cluster);
    }
    // Keep etcd's IDs only for a single-member cluster. Otherwise, the other members may still be running
    // under that cluster ID.
    let preserved_ids =
        is_single_member.then_some(IdSource::Preserved { cluster: owner.cluster, member: owner.member });
    let stats =
        import_keys(validated, keys, &new_member, wal_dir, etcd_wal_dir, preserved_ids).map_err(unusable)?;
    tracing::info!(
        revision = stats.revision,
        changes = stats.changes,
        leases = stats.leases,
        users = stats.users,
        "migrated the keys; {}/member is no longer used and can be removed",
        data_dir.display()
    );
    Ok(())
}

fn import_keys(
    validated: &ValidatedConfig,
    keys: Etcd3Data,
    new_member: &NewMember,
    wal_dir: Option<&Path>,
    etcd_wal_dir: Option<&Path>,
    preserved_ids: Option<IdSource>,
) -> Result<RestoreStats, MigrateError> {
    new_member.check_settings()?;
    in_place::check_no_quorate_data(&new_member.data_dir, wal_dir)?;
    let tree = if validated.config.enable_v2 {
        Some(ImportCommands::new(
            &read(&new_member.data_dir, etcd_wal_dir)?,
            &ImportForm::Tree,
            now_unix_nanos(),
        )?)
    } else {
        None
    };
    import(keys, RevisionOptions::default(), |digest, commands| {
        let tree_commands = tree.iter().flat_map(|tree| tree.commands().map(Ok));
        let ids = preserved_ids.unwrap_or(IdSource::WithData { digest });
        in_place::create(&new_member.data_dir, wal_dir, |dir, log_dir| {
            bootstrap_in(dir, log_dir, new_member, ids, &mut commands.chain(tree_commands))
        })
    })
}

/// Returns the members that have started, in the format of `initial-cluster`.
fn initial_cluster(members: &[Etcd3Member]) -> String {
    let started = members.iter().filter(|member| !member.name.is_empty());
    let pairs =
        started.flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    pairs.collect::<Vec<_>>().join(",")
}

/// Returns the peer URLs recorded in etcd's member list, so that they need not be repeated in the flags.
/// Falls back to the advertised URLs.
fn peer_urls(validated: &ValidatedConfig, etcd_member: &Etcd3Member) -> String {
    let is_usable = |url: &String| matches!(Url::parse(url), Ok(Url::Tcp { .. }));
    if !etcd_member.peer_urls.is_empty() && etcd_member.peer_urls.iter().all(is_usable) {
        return etcd_member.peer_urls.join(",");
    }
    let advertised = validated.server.advertise_peer.as_deref().unwrap_or_default();
    advertised.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Returns the `quorate restore` commands to run on each machine of a cluster.
fn restore_command_lines(
    members: &[Etcd3Member],
    validated: &ValidatedConfig,
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> String {
    let dir = data_dir.display();
    let started = || members.iter().filter(|member| !member.name.is_empty());
    let cluster = initial_cluster(members);
    let wal_dir = wal_dir.map(|wal_dir| format!(" --wal-dir {}", wal_dir.display())).unwrap_or_default();
    let command = |member: &Etcd3Member| {
        let (name, urls) = (&member.name, member.peer_urls.join(","));
        format!(
            "on {name}: quorate restore {dir} --data-dir {dir}{wal_dir} --name {name} --initial-cluster {cluster} \
             --initial-cluster-token {} --initial-advertise-peer-urls {urls}",
            validated.server.config.member.initial_cluster_token
        )
    };
    started().map(command).collect::<Vec<_>>().join("; ")
}
