//! `quorate restore`: creates a data directory from a backup, a snapshot, or the data directory of a stopped
//! etcd 3.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Parser;
use quorate_api_etcd3::migrate::{
    BACKUP_MAGIC, Backup, NewMember, RestoreStats, RevisionOptions, etcd3, restore, restore_backup,
    restore_in_place,
};
use quorate_command::{command_line, print};
use quorate_server::marker::{ETCD2_PROTOCOL, ProtocolMarker};

/// Create a data directory from a backup, a snapshot, or the data directory of a stopped etcd 3.
///
/// A file written by 'quorate backup' restores everything: keys, tree, jobs, streams, persistent
/// subscriptions, users.
///
/// A file written by 'etcdctl snapshot save' (from etcd or Quorate), or the data directory of a stopped etcd
/// 3, restores keys with their revisions, versions, leases and history, as well as users and roles. Members
/// and alarms are not restored.
///
/// Without --initial-cluster, the new directory belongs to a single-member cluster: start it, add the other
/// members with 'quorate ctl member add', and start those with empty directories. With --initial-cluster,
/// restore the same backup on each member's host, using the same --initial-cluster and
/// --initial-cluster-token, and then start all members.
///
/// The target directory must be empty or absent, unless it is the stopped etcd's own directory. In that case
/// the new data is written next to etcd's files, which are not modified.
#[derive(Debug, Parser)]
#[command(
    name = "quorate-restore",
    bin_name = "quorate restore",
    after_help = "Example:\n  etcdctl snapshot save backup.db\n  quorate restore backup.db --name m1 --data-dir \
         /var/lib/quorate --initial-advertise-peer-urls http://10.0.0.1:2380\n  quorate server --name m1 \
         --data-dir /var/lib/quorate --initial-advertise-peer-urls http://10.0.0.1:2380 \\\n    \
         --listen-peer-urls http://10.0.0.1:2380\n\nExample: three members; run this on each host with \
         its own name and address\n  quorate restore backup.db --name m1 --data-dir /var/lib/quorate \
         --initial-advertise-peer-urls http://10.0.0.1:2380 \\\n    --initial-cluster \
         m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"
)]
pub struct RestoreArgs {
    /// Backup file, snapshot file, or data directory of the stopped etcd
    from: PathBuf,
    /// Data directory to create; defaults to NAME.etcd
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Member name
    #[arg(long, value_name = "TEXT", default_value = "default")]
    name: String,
    /// Peer URLs to advertise to the other members
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Members of the new cluster, as NAME=URL,NAME=URL; defaults to this member only
    #[arg(long, value_name = "TEXT")]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same members; must be the same for all members
    #[arg(long, value_name = "TEXT", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// WAL directory of the stopped etcd, if it used a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Accept a snapshot without a checksum, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    /// Increase the revision by N; choose more than the number of revisions since the snapshot, so that
    /// clients never see the revision decrease
    #[arg(long, value_name = "N", default_value = "0", requires = "mark_compacted")]
    bump_revision: u64,
    /// Mark all revisions before the new cluster's revision as compacted, so that watchers resynchronize
    #[arg(long)]
    mark_compacted: bool,
    /// Create the directory for 'quorate etcd2', which refuses the directories of other commands
    #[arg(long)]
    etcd2: bool,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate restore", arguments, |restore| run(&restore))
}

/// Creates the data directory and prints how to start a member with it.
pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let target = NewMember {
        data_dir: args.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", args.name).into()),
        name: args.name.clone(),
        peer_url: args.initial_advertise_peer_urls.clone(),
        initial_cluster: args.initial_cluster.clone(),
        initial_cluster_token: args.initial_cluster_token.clone(),
    };
    let from = &args.from;
    let is_dir = std::fs::metadata(from).with_context(|| format!("{}", from.display()))?.is_dir();
    let is_in_place = is_dir && from.canonicalize().ok() == target.data_dir.canonicalize().ok();
    if !is_in_place {
        target.check()?;
    }
    if is_backup(from) {
        return restore_from_backup(args, &target);
    }
    ensure!(!args.etcd2, "--etcd2 applies only to a file written by 'quorate backup'");
    let keys = if is_dir {
        etcd3::open_data_dir(from, args.wal_dir.as_deref())?
    } else {
        ensure!(
            args.wal_dir.is_none(),
            "--wal-dir applies only to a data directory, but {} is a file",
            from.display()
        );
        etcd3::snapshot(from, !args.skip_hash_check)?
    };
    let notes = keys.notes.clone();
    let revisions = RevisionOptions { bump: args.bump_revision, mark_compacted: args.mark_compacted };
    let restored = if is_in_place {
        restore_in_place(keys, &target, args.wal_dir.as_deref(), revisions)?
    } else {
        restore(keys, &target, revisions)?
    };
    print::write(describe_result(&target, restored, &notes).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn is_backup(path: &Path) -> bool {
    let mut magic = [0; BACKUP_MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *BACKUP_MAGIC
}

/// Returns whether `path` has the header of a backup that this version can restore.
#[must_use]
pub fn is_restorable_backup(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| Backup::open(file).is_ok())
}

fn restore_from_backup(args: &RestoreArgs, target: &NewMember) -> anyhow::Result<ExitCode> {
    let RestoreArgs { from, wal_dir, skip_hash_check, mark_compacted, .. } = args;
    ensure!(
        wal_dir.is_none() && !skip_hash_check && !mark_compacted,
        "--wal-dir, --skip-hash-check, --bump-revision and --mark-compacted apply only to etcd files; a \
         backup is restored unchanged"
    );
    let backup = Backup::open(File::open(from)?).with_context(|| from.display().to_string())?;
    let index = backup.meta().applied_index;
    restore_backup(backup, target, 0)?;
    if args.etcd2 {
        ProtocolMarker::new(ETCD2_PROTOCOL).write(&target.data_dir)?;
    }
    let (dir, peer_url) = (target.data_dir.display(), &target.peer_url);
    let text = format!(
        "wrote    the cluster's state at log index {index} into {dir}\nstart it with the original \
         members' command and this directory; its peers must reach it at {peer_url}\nnote     to use \
         another address, restore again with --initial-advertise-peer-urls\n"
    );
    print::write(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn describe_result(target: &NewMember, restored: RestoreStats, notes: &[String]) -> String {
    let NewMember { data_dir, name, peer_url, .. } = target;
    let dir = data_dir.display();
    let mut text = format!(
        "wrote    {} key changes and {} leases into {dir}; it is at revision {}, compacted at {}\n",
        restored.changes, restored.leases, restored.revision, restored.compacted
    );
    if restored.users + restored.roles > 0 {
        let auth_state =
            if restored.auth_enabled { "authentication is enabled" } else { "authentication is disabled" };
        text +=
            &format!("         and {} users and {} roles; {auth_state}\n", restored.users, restored.roles);
    }
    notes.iter().for_each(|note| text += &format!("note     {note}\n"));
    text + &format!(
        "start it quorate server --data-dir {dir} --name {name} --initial-advertise-peer-urls {peer_url}\n"
    )
}
