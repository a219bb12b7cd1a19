//! A new folder, of a founder that begins with what commands make.
//!
//! It is made beside the folder that is asked for, or within it where that holds the files of an etcd ([`super::within`]), and
//! gets its place once it is whole. Invariant: a member finds a whole folder or none, whenever the machine stops.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_ids::{ClusterId, MemberId};
use quorate_member::{Backup, InitialMembers, bootstrap_from_backup, bootstrap_from_commands, create_private_dir};
use quorate_models::ModelId;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_replica::Member;
use quorate_replica::membership::{cluster_id, cluster_id_with_data, member_id};
use quorate_server::cluster;
use quorate_server::url::Url;
use sha2::{Digest as _, Sha256};

use super::MigrateError;

/// The member to found.
#[derive(Clone, Debug)]
pub struct Place {
    pub data_dir: PathBuf,
    pub name: String,
    /// Where the member's peers will reach it; several are separated by commas.
    pub peer_url: String,
    /// All founders, as `initial-cluster` writes them, this one included; `None`: this one alone.
    pub initial_cluster: Option<String>,
    pub initial_cluster_token: String,
}

/// What a member is asked for, one after the other.
pub(super) type Commands<'a> = dyn Iterator<Item = Result<(ModelId, Bytes), MigrateError>> + 'a;

/// Where the ids of the cluster and its members come from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ids {
    /// From names, URLs and the token, as in any founding.
    Settings,
    /// The cluster's also from what it begins with: two that begin with different data never mix.
    WithData { digest: [u8; 32] },
    /// An etcd's, which the member goes on as.
    Kept { cluster: u64, member: u64 },
}

/// A file that says what a half-made folder is; whoever makes it holds a lock on it.
pub(super) const UNDER_WAY: &str = "migrating";

/// Refuses what no command has room for; `bytes` is what it takes in one. The log begins behind what a member is founded with, so
/// it need not fit an entry.
pub(super) fn fits_command(bytes: usize) -> Result<(), String> {
    if bytes > COMMAND_BYTES_MAX {
        return Err(format!("it has {bytes} bytes; at most {COMMAND_BYTES_MAX} are possible"));
    }
    Ok(())
}

impl Place {
    /// A member of a cluster of one.
    #[must_use]
    pub fn alone(data_dir: PathBuf, name: String, peer_url: String) -> Self {
        let initial_cluster_token = quorate_member::CLUSTER_TOKEN_DEFAULT.to_owned();
        Self { data_dir, name, peer_url, initial_cluster: None, initial_cluster_token }
    }

    /// Checks what can be checked without writing.
    pub fn check(&self) -> Result<(), MigrateError> {
        self.check_settings()?;
        match std::fs::read_dir(&self.data_dir) {
            Ok(mut listed) => match listed.next() {
                None => Ok(()),
                Some(_) => Err(MigrateError::NotEmpty(self.data_dir.clone())),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(MigrateError::io("reading", &self.data_dir)(error)),
        }
    }

    pub(super) fn check_settings(&self) -> Result<(), MigrateError> {
        if self.name.is_empty() || self.name.contains(['/', ',', '=']) {
            return Err(MigrateError::Name(self.name.clone()));
        }
        self.members().map(|_| ())
    }

    fn own_urls(&self) -> Result<Vec<String>, MigrateError> {
        let parse = |url: &str| {
            let unusable = |reason: String| MigrateError::PeerUrl { url: url.to_owned(), reason };
            Url::parse(url).map(|url| url.to_string()).map_err(|error| unusable(error.to_string()))
        };
        self.peer_url.split(',').map(|url| parse(url.trim())).collect()
    }

    /// All founders, in the same way on each of their machines.
    fn members(&self) -> Result<Vec<Member>, MigrateError> {
        let member = |name: &str, peer_urls: Vec<String>| Member {
            id: member_id(&peer_urls, &self.initial_cluster_token, None),
            name: name.to_owned(),
            peer_urls,
            ..Member::default()
        };
        let mut own = self.own_urls()?;
        let Some(text) = &self.initial_cluster else { return Ok(vec![member(&self.name, own)]) };
        let founders = cluster::parse(text)?.into_iter();
        let members: Vec<Member> = founders
            .map(|one| member(&one.name, one.peer_urls.iter().map(Url::to_string).collect()))
            .collect();
        let listed = members.iter().find(|member| member.name == self.name);
        let mut listed = listed.map(|member| member.peer_urls.clone()).unwrap_or_default();
        own.sort();
        listed.sort();
        if listed != own {
            let (name, own) = (self.name.clone(), own.join(","));
            return Err(MigrateError::NotInCluster { name, own, cluster: text.clone() });
        }
        Ok(members)
    }

    fn founders(&self, ids: Ids) -> Result<InitialMembers, MigrateError> {
        let mut members = self.members()?;
        let all = members.iter().map(|member| member.id);
        let cluster = match ids {
            Ids::Settings => cluster_id(all),
            Ids::WithData { digest } => cluster_id_with_data(all, &digest),
            Ids::Kept { cluster, member } => {
                if let [alone] = &mut members[..] {
                    alone.id = MemberId(member);
                }
                ClusterId(cluster)
            }
        };
        let me = members.iter().find(|member| member.name == self.name);
        let me = me.expect("the founders were checked to have this one").id;
        Ok(InitialMembers { cluster, me, members })
    }
}

/// Makes the folder; `finish` writes what else belongs into it. Blocks until it is durable.
pub(super) fn found(
    place: &Place,
    ids: Ids,
    commands: &mut Commands<'_>,
    finish: &dyn Fn(&Path) -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    make(place, |folder| {
        fill(folder, None, place, ids, commands)?;
        finish(folder)
    })
}

/// Makes the folder of a founder that has all that a backup has. Founders that are given the same one make one cluster. Blocks until
/// it is durable.
pub fn restore_backup(backup: Backup, place: &Place) -> Result<(), MigrateError> {
    place.check()?;
    let founders = place.founders(Ids::WithData { digest: Sha256::digest(backup.manifest()).into() })?;
    make(place, |folder| Ok(bootstrap_from_backup(&config(folder, None, place), founders, backup)?))
}

/// Has a folder filled, and gives it its place.
fn make(place: &Place, fill: impl FnOnce(&Path) -> Result<(), MigrateError>) -> Result<(), MigrateError> {
    let beside = beside(&place.data_dir)?;
    let under_way = clear(&beside)?;
    fill(&beside)?;
    std::fs::remove_file(beside.join(UNDER_WAY)).map_err(MigrateError::io("finishing", &beside))?;
    sync(&beside)?;
    std::fs::rename(&beside, &place.data_dir).map_err(MigrateError::io("naming", &place.data_dir))?;
    sync(parent(&place.data_dir))?;
    drop(under_way);
    Ok(())
}

fn parent(folder: &Path) -> &Path {
    folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn sync(folder: &Path) -> Result<(), MigrateError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(MigrateError::io("syncing", folder))
}

/// Where the folder is made before it gets its name.
fn beside(folder: &Path) -> Result<PathBuf, MigrateError> {
    let Some(name) = folder.file_name() else {
        let error = io::Error::new(io::ErrorKind::InvalidInput, "it has no name of its own");
        return Err(MigrateError::io("making", folder)(error));
    };
    let mut name = name.to_owned();
    name.push(".migrating");
    create_private_dir(parent(folder)).map_err(MigrateError::io("making", parent(folder)))?;
    Ok(parent(folder).join(name))
}

/// Makes an empty folder that its owner alone may read, in place of what an earlier migration left when it was stopped. As
/// long as the file that this gives is open, nobody else makes it.
pub(super) fn clear(folder: &Path) -> Result<File, MigrateError> {
    let io = |what| MigrateError::io(what, folder);
    let mark = folder.join(UNDER_WAY);
    if folder.exists() && !mark.is_file() {
        return Err(MigrateError::InTheWay(folder.to_owned()));
    }
    create_private_dir(folder).map_err(io("making"))?;
    let file = File::create(&mark).map_err(io("marking"))?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Err(MigrateError::UnderWay(folder.to_owned()));
    }
    for entry in std::fs::read_dir(folder).map_err(io("clearing"))? {
        let path = entry.map_err(io("clearing"))?.path();
        if path != mark {
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) }
                .map_err(io("clearing"))?;
        }
    }
    Ok(file)
}

/// Founds the member in `folder`, with its log elsewhere if that has a folder of its own.
pub(super) fn fill(
    folder: &Path,
    wal_dir: Option<&Path>,
    place: &Place,
    ids: Ids,
    commands: &mut Commands<'_>,
) -> Result<(), MigrateError> {
    bootstrap_from_commands(&config(folder, wal_dir, place), place.founders(ids)?, commands)
}

fn config(folder: &Path, wal_dir: Option<&Path>, place: &Place) -> quorate_member::Config {
    let mut config = quorate_member::Config::new(place.name.clone());
    config.data_dir = Some(folder.to_owned());
    config.wal_dir = wal_dir.map(Path::to_owned);
    // The member takes it once it runs.
    config.reserve_bytes = 0;
    config
}
