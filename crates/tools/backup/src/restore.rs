//! `quorate restore`: a snapshot, or the data folder of a stopped etcd 3, becomes a folder that a member starts from.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Parser;
use quorate_api_etcd3::migrate::{
    BACKUP_MAGIC, Backup, NewMember, RestoreStats, RevisionOptions, etcd3, restore, restore_backup, restore_in_place,
};
use quorate_command::{command_line, print};

/// Make a data folder from a backup, a snapshot, or that of a stopped etcd 3.
///
/// Of what 'quorate backup' wrote it takes everything: keys, tree, jobs, streams, subscription groups, users.
///
/// It takes what 'etcdctl snapshot save' wrote, of an etcd or of Quorate, and the data folder of an etcd 3 that was stopped:
/// keys with their revisions, versions, leases and history, users and roles. Members and alarms stay behind.
///
/// Without --initial-cluster the new folder is that of a cluster of one: start it, add the other members with 'quorate ctl
/// member add', and start those with empty folders. With --initial-cluster, restore the same backup on the machine of each
/// member, with the same --initial-cluster and --initial-cluster-token, then start all of them.
///
/// A folder that holds something already is not written to, but for that of the stopped etcd itself: where --data-dir names it,
/// too, the new data lies beside the etcd's own files, which stay as they are.
#[derive(Debug, Parser)]
#[command(
    name = "quorate-restore",
    bin_name = "quorate restore",
    after_help = "Example:\n  \
    etcdctl snapshot save backup.db\n  \
    quorate restore backup.db --name m1 --data-dir /var/lib/quorate --initial-advertise-peer-urls http://10.0.0.1:2380\n  \
    quorate server --name m1 --data-dir /var/lib/quorate --initial-advertise-peer-urls http://10.0.0.1:2380 \\\n    \
    --listen-peer-urls http://10.0.0.1:2380\n\n\
    Example: three machines; on each with its own name and address\n  \
    quorate restore backup.db --name m1 --data-dir /var/lib/quorate --initial-advertise-peer-urls http://10.0.0.1:2380 \\\n    \
    --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"
)]
pub struct Restore {
    /// The backup, the snapshot, or the data folder of the stopped etcd
    from: PathBuf,
    /// The folder to make; NAME.etcd if not given
    #[arg(long, value_name = "FOLDER")]
    data_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, value_name = "TEXT", default_value = "default")]
    name: String,
    /// Where the member's peers will reach it
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// The members of the new cluster, NAME=URL,NAME=URL; this one alone if not given
    #[arg(long, value_name = "TEXT")]
    initial_cluster: Option<String>,
    /// Keeps clusters apart that have the same members; the same on all machines
    #[arg(long, value_name = "TEXT", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Where the stopped etcd kept its log, if it had a folder of its own
    #[arg(long, value_name = "FOLDER")]
    wal_dir: Option<PathBuf>,
    /// Take a snapshot without a checksum, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    /// Leave out so many revisions, more than were made since the snapshot: clients then never see one go back
    #[arg(long, value_name = "N", default_value = "0", requires = "mark_compacted")]
    bump_revision: u64,
    /// Count everything before the new cluster's revision as compacted, so that watches start over
    #[arg(long)]
    mark_compacted: bool,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::command("quorate restore", arguments, |restore| run(&restore))
}

/// Makes the folder, and says how to start a member with it.
pub fn run(asked: &Restore) -> anyhow::Result<ExitCode> {
    let place = NewMember {
        data_dir: asked.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", asked.name).into()),
        name: asked.name.clone(),
        peer_url: asked.initial_advertise_peer_urls.clone(),
        initial_cluster: asked.initial_cluster.clone(),
        initial_cluster_token: asked.initial_cluster_token.clone(),
    };
    let from = &asked.from;
    let is_folder = std::fs::metadata(from).with_context(|| format!("{}", from.display()))?.is_dir();
    let is_within = is_folder && from.canonicalize().ok() == place.data_dir.canonicalize().ok();
    if !is_within {
        place.check()?;
    }
    if is_backup(from) {
        return of_backup(asked, &place);
    }
    let keys = if is_folder {
        etcd3::folder(from, asked.wal_dir.as_deref())?
    } else {
        ensure!(asked.wal_dir.is_none(), "--wal-dir belongs to a data folder; {} is a file", from.display());
        etcd3::snapshot(from, !asked.skip_hash_check)?
    };
    let notes = keys.notes.clone();
    let revisions = RevisionOptions { bump: asked.bump_revision, mark_compacted: asked.mark_compacted };
    let restored = if is_within {
        restore_in_place(keys, &place, asked.wal_dir.as_deref(), revisions)?
    } else {
        restore(keys, &place, revisions)?
    };
    print::write(told(&place, restored, &notes).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

pub fn is_backup(path: &Path) -> bool {
    let mut magic = [0; BACKUP_MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *BACKUP_MAGIC
}

fn of_backup(asked: &Restore, place: &NewMember) -> anyhow::Result<ExitCode> {
    let Restore { from, wal_dir, skip_hash_check, mark_compacted, .. } = asked;
    ensure!(
        wal_dir.is_none() && !skip_hash_check && !mark_compacted,
        "--wal-dir, --skip-hash-check, --bump-revision and --mark-compacted are for files of etcd; a backup is restored as it is"
    );
    let backup = Backup::open(File::open(from)?).with_context(|| from.display().to_string())?;
    let index = backup.meta().applied_index;
    restore_backup(backup, place)?;
    let (folder, peer_url) = (place.data_dir.display(), &place.peer_url);
    let text = format!(
        "wrote    all that the cluster had at entry {index} of its log into {folder}\n\
         start it as its members were, with this folder, so that its peers reach it at {peer_url}\n\
         note     for another address, restore it again with --initial-advertise-peer-urls\n"
    );
    print::write(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn told(place: &NewMember, restored: RestoreStats, notes: &[String]) -> String {
    let NewMember { data_dir, name, peer_url, .. } = place;
    let folder = data_dir.display();
    let mut text = format!(
        "wrote    {} changes of keys and {} leases into {folder}; it is at revision {}, compacted at {}\n",
        restored.changes, restored.leases, restored.revision, restored.compacted
    );
    if restored.users + restored.roles > 0 {
        let asked =
            if restored.auth_enabled { "clients are asked who they are" } else { "nobody is asked who it is" };
        text += &format!("         and {} users and {} roles; {asked}\n", restored.users, restored.roles);
    }
    notes.iter().for_each(|note| text += &format!("note     {note}\n"));
    text + &format!(
        "start it quorate server --data-dir {folder} --name {name} --initial-advertise-peer-urls {peer_url}\n"
    )
}
