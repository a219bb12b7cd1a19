//! Creates the data directory of an initial member whose state is built from a sequence of commands.
//!
//! The data is written to a staging directory and renamed into place once it is complete. The staging
//! directory is next to the target, or inside it if the target contains etcd's files (see `in_place`).
//!
//! Invariant: whenever the machine crashes, a member finds either a complete directory or none.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_ids::{ClusterId, MemberId};
use quorate_member::{InitialMembers, RestoredData, bootstrap_from_commands, create_private_dir};
use quorate_models::ModelId;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_replica::Member;
use quorate_replica::membership::{cluster_id, cluster_id_with_data, member_id};
use quorate_server::initial_cluster;
use quorate_server::url::Url;
use sha2::{Digest as _, Sha256};

use super::MigrateError;

/// The data directory and identity of the member to bootstrap.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The data directory to create.
    pub data_dir: PathBuf,
    /// The member's name.
    pub name: String,
    /// The URLs at which the member's peers will reach it, separated by commas.
    pub peer_url: String,
    /// All initial members including this one, in the format of `initial-cluster`. With `None`, a restored member
    /// takes them from its settings at its first start, and a migrated member is alone.
    pub initial_cluster: Option<String>,
    /// The token that distinguishes clusters bootstrapped with the same names and URLs.
    pub initial_cluster_token: String,
}

/// The encoded commands that build the member's state, in order.
pub(super) type CommandStream<'a> = dyn Iterator<Item = Result<(ModelId, Bytes), MigrateError>> + 'a;

/// The source of the cluster ID and member IDs.
#[derive(Clone, Copy, Debug)]
pub(super) enum IdSource {
    /// The IDs are derived from the names, URLs and token, as in an ordinary bootstrap.
    Settings,
    /// The cluster ID also depends on the initial data, so members restored from different data never form
    /// one cluster.
    WithData { digest: [u8; 32] },
    /// The member keeps the IDs of the etcd member that it replaces.
    Preserved { cluster: u64, member: u64 },
}

/// The file that marks a staging directory. The process that fills the directory holds a lock on it.
pub(super) const IN_PROGRESS_FILE: &str = "migrating";

/// Checks that an item of `bytes` bytes fits in one command. It need not fit in a log entry, because the log
/// starts after the bootstrap data.
pub(super) fn check_command_size(bytes: usize) -> Result<(), String> {
    if bytes > COMMAND_BYTES_MAX {
        return Err(format!("its size is {bytes} bytes, and the limit is {COMMAND_BYTES_MAX}"));
    }
    Ok(())
}

impl NewMember {
    /// Returns the settings for the only member of a cluster, with the default cluster token.
    #[must_use]
    pub fn single_member(data_dir: PathBuf, name: String, peer_url: String) -> Self {
        let initial_cluster_token = quorate_member::CLUSTER_TOKEN_DEFAULT.to_owned();
        Self { data_dir, name, peer_url, initial_cluster: None, initial_cluster_token }
    }

    /// Validates the settings and checks that the data directory is empty or absent. Writes nothing.
    ///
    /// # Errors
    /// - [`MigrateError::NotEmpty`]: choose a directory that does not exist.
    /// - [`MigrateError::Io`]: check the directory's permissions.
    /// - Any other error: correct the name, peer URL or initial members.
    pub fn check(&self) -> Result<(), MigrateError> {
        self.check_settings()?;
        super::restored_dir::check_available(&self.data_dir)
    }

    /// Returns the description of restored data with the hash `data_digest`.
    pub(super) fn restored_data(&self, data_digest: [u8; 32]) -> Result<RestoredData, MigrateError> {
        self.check_settings()?;
        let digest = Sha256::new().chain_update(data_digest).chain_update(&self.initial_cluster_token);
        let listed = if self.initial_cluster.is_some() { self.members()? } else { Vec::new() };
        let pairs = listed
            .iter()
            .flat_map(|member| member.peer_urls.iter().map(|url| (member.name.clone(), url.clone())));
        Ok(RestoredData {
            digest: digest.finalize().into(),
            members: pairs.collect(),
            former_peers: Vec::new(),
        })
    }

    pub(super) fn check_settings(&self) -> Result<(), MigrateError> {
        if self.name.is_empty() || self.name.contains(['/', ',', '=']) {
            return Err(MigrateError::Name(self.name.clone()));
        }
        self.members().map(|_| ())
    }

    fn own_urls(&self) -> Result<Vec<String>, MigrateError> {
        let parse = |url: &str| {
            let invalid_url = |reason: String| MigrateError::PeerUrl { url: url.to_owned(), reason };
            Url::parse(url).map(|url| url.to_string()).map_err(|error| invalid_url(error.to_string()))
        };
        self.peer_url.split(',').map(|url| parse(url.trim())).collect()
    }

    /// Returns all initial members. The result is the same on each of their machines.
    fn members(&self) -> Result<Vec<Member>, MigrateError> {
        let member = |name: &str, peer_urls: Vec<String>| Member {
            id: member_id(&peer_urls, &self.initial_cluster_token, None),
            name: name.to_owned(),
            peer_urls,
            ..Member::default()
        };
        let mut own_urls = self.own_urls()?;
        let Some(text) = &self.initial_cluster else { return Ok(vec![member(&self.name, own_urls)]) };
        let initial_members = initial_cluster::parse(text)?.into_iter();
        let members: Vec<Member> = initial_members
            .map(|initial| member(&initial.name, initial.peer_urls.iter().map(Url::to_string).collect()))
            .collect();
        let listed = members.iter().find(|member| member.name == self.name);
        let mut listed = listed.map(|member| member.peer_urls.clone()).unwrap_or_default();
        own_urls.sort();
        listed.sort();
        if listed != own_urls {
            let (name, own_urls) = (self.name.clone(), own_urls.join(","));
            return Err(MigrateError::NotInCluster { name, own_urls, cluster: text.clone() });
        }
        Ok(members)
    }

    fn initial_members(&self, ids: IdSource) -> Result<InitialMembers, MigrateError> {
        let mut members = self.members()?;
        let all = members.iter().map(|member| member.id);
        let cluster = match ids {
            IdSource::Settings => cluster_id(all),
            IdSource::WithData { digest } => cluster_id_with_data(all, &digest),
            IdSource::Preserved { cluster, member } => {
                if let [single_member] = &mut members[..] {
                    single_member.id = MemberId(member);
                }
                ClusterId(cluster)
            }
        };
        let me = members.iter().find(|member| member.name == self.name);
        let me = me.expect("the initial members were validated to include this member").id;
        Ok(InitialMembers { cluster, me, members })
    }
}

/// Creates the data directory from `commands`. `finish` writes any additional files. Blocks until the
/// directory is durable.
pub(super) fn create_data_dir(
    new_member: &NewMember,
    ids: IdSource,
    commands: &mut CommandStream<'_>,
    finish: &dyn Fn(&Path) -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    create_atomically(new_member, |dir| {
        bootstrap_in(dir, None, new_member, ids, commands)?;
        finish(dir)
    })
}

/// Lets `fill` populate a staging directory, then renames it to the data directory.
fn create_atomically(
    new_member: &NewMember,
    fill: impl FnOnce(&Path) -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    let staging = staging_path(&new_member.data_dir)?;
    let lock = create_staging_dir(&staging)?;
    fill(&staging)?;
    std::fs::remove_file(staging.join(IN_PROGRESS_FILE)).map_err(MigrateError::io("finishing", &staging))?;
    sync_path(&staging)?;
    std::fs::rename(&staging, &new_member.data_dir)
        .map_err(MigrateError::io("renaming to", &new_member.data_dir))?;
    sync_path(parent(&new_member.data_dir))?;
    drop(lock);
    Ok(())
}

pub(super) fn parent(dir: &Path) -> &Path {
    dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn sync_path(dir: &Path) -> Result<(), MigrateError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(MigrateError::io("syncing", dir))
}

/// Returns the path of the staging directory for `dir`, creating the parent directory if necessary.
fn staging_path(dir: &Path) -> Result<PathBuf, MigrateError> {
    let Some(name) = dir.file_name() else {
        let error = io::Error::new(io::ErrorKind::InvalidInput, "the path has no final component");
        return Err(MigrateError::io("creating", dir)(error));
    };
    let mut name = name.to_owned();
    name.push(".migrating");
    create_private_dir(parent(dir)).map_err(MigrateError::io("creating", parent(dir)))?;
    Ok(parent(dir).join(name))
}

/// Creates an empty staging directory that only its owner can read, replacing the remains of an interrupted
/// migration. Returns a lock file that excludes other migrations while it is open.
pub(super) fn create_staging_dir(dir: &Path) -> Result<File, MigrateError> {
    let io = |action| MigrateError::io(action, dir);
    let lock_path = dir.join(IN_PROGRESS_FILE);
    if dir.exists() && !lock_path.is_file() {
        return Err(MigrateError::PathOccupied(dir.to_owned()));
    }
    create_private_dir(dir).map_err(io("creating"))?;
    let file = File::create(&lock_path).map_err(io("marking"))?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Err(MigrateError::InProgress(dir.to_owned()));
    }
    for entry in std::fs::read_dir(dir).map_err(io("clearing"))? {
        let path = entry.map_err(io("clearing"))?.path();
        if path != lock_path {
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) }
                .map_err(io("clearing"))?;
        }
    }
    Ok(file)
}

/// Bootstraps the member in `dir`. Its log goes to `wal_dir`, if that is given.
pub(super) fn bootstrap_in(
    dir: &Path,
    wal_dir: Option<&Path>,
    new_member: &NewMember,
    ids: IdSource,
    commands: &mut CommandStream<'_>,
) -> Result<(), MigrateError> {
    bootstrap_from_commands(
        &member_config(dir, wal_dir, new_member),
        new_member.initial_members(ids)?,
        commands,
    )
}

fn member_config(dir: &Path, wal_dir: Option<&Path>, new_member: &NewMember) -> quorate_member::Config {
    let mut config = quorate_member::Config::new(new_member.name.clone());
    config.data_dir = Some(dir.to_owned());
    config.wal_dir = wal_dir.map(Path::to_owned);
    // The member allocates its disk reserve when it first runs.
    config.reserve_bytes = 0;
    config
}
