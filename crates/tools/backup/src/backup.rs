//! `quorate backup`: saves all data of a running cluster or of a stopped member to a single file.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::Parser;
use http_body_util::{BodyExt as _, Limited};
use quorate_admin::backup::{PATH, PAUSED_HEADER};
use quorate_command::remote::{self, RemoteCluster};
use quorate_command::{command_line, print, process};

use crate::offline::{self, OfflineSource};

/// The maximum length of an error response body that is read.
const ERROR_BODY_BYTES_MAX: usize = 4096;

/// Back up a running cluster to a file: keys, tree, jobs, streams, persistent subscriptions, users.
///
/// The backup contains every write that was acknowledged before the command started. The cluster continues to
/// serve requests. Use 'quorate restore' to create a data directory from the backup. Protect the file as you
/// would a member's data directory.
///
/// With --data-dir, the backup is taken from the directory of a stopped member, which is not modified. It
/// contains that member's last checkpoint and every later entry of its log, committed or not. It lacks the
/// writes that the member had not received.
#[derive(Debug, Parser)]
#[command(name = "quorate-backup", bin_name = "quorate backup", after_help = remote::HELP)]
pub struct BackupArgs {
    /// The file to write; an existing file is replaced only after the backup is complete and verified
    file: PathBuf,
    /// URL of a member's etcd v3 or Event Store client port; if authentication is enabled, include the
    /// credentials of a user with full access
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:2379")]
    #[arg(env = "QUORATE_BACKUP_FROM", hide_env_values = true)]
    from: String,
    /// Back up the stopped member with this data directory, instead of a running cluster
    #[arg(long, value_name = "DIR", conflicts_with = "from")]
    data_dir: Option<PathBuf>,
    /// The stopped member's WAL directory, if it has a separate one
    #[arg(long, value_name = "DIR", requires = "data_dir", conflicts_with = "from")]
    wal_dir: Option<PathBuf>,
    /// Leave out the log entry with this index and all later ones; see 'quorate dump-log'
    #[arg(long, value_name = "INDEX", requires = "data_dir", conflicts_with = "from")]
    before_index: Option<u64>,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate backup", arguments, |args: BackupArgs| {
        let mut temp_path = args.file.clone().into_os_string();
        temp_path.push(".part");
        let saved = save(&args, temp_path.as_ref());
        if saved.is_err() {
            let _ = std::fs::remove_file(&temp_path);
        }
        saved
    })
}

fn save(args: &BackupArgs, temp_path: &Path) -> anyhow::Result<ExitCode> {
    let target = args.file.display();
    let mut file =
        create_private_file(temp_path).with_context(|| format!("cannot create {}", temp_path.display()))?;
    let notes = if let Some(data_dir) = &args.data_dir {
        process::raise_open_file_limit();
        let source =
            OfflineSource { data_dir, wal_dir: args.wal_dir.as_deref(), before_index: args.before_index };
        let written = offline::write_backup(&source, &mut file);
        written.with_context(|| format!("cannot back up {} to {target}", data_dir.display()))?
    } else {
        let mut from = RemoteCluster::parse(&args.from).context("--from")?;
        let fetched = process::runtime()?.block_on(download_backup(&mut from, &mut file));
        fetched.with_context(|| format!("cannot back up {} to {target}", from.host()))?;
        Vec::new()
    };
    let backup = quorate_api_etcd3::migrate::Backup::open(File::open(temp_path)?)?;
    let (index, bytes) = (backup.meta().applied_index, file.metadata()?.len());
    backup.verify()?;
    std::fs::rename(temp_path, &args.file)
        .with_context(|| format!("cannot rename the backup to {target}"))?;
    File::open(args.file.with_file_name("."))?.sync_all()?;
    print::write(format!("wrote    {target}: {bytes} bytes, up to log index {index}\n").as_bytes())?;
    notes.iter().try_for_each(|note| print::write(format!("note     {note}\n").as_bytes()))?;
    Ok(ExitCode::SUCCESS)
}

async fn download_backup(from: &mut RemoteCluster, file: &mut File) -> anyhow::Result<()> {
    let mut channel = from.connect().await?;
    let (head, mut body) = channel.post(PATH).await.map_err(|error| anyhow!(error))?.into_parts();
    if !head.status.is_success() {
        let message = Limited::new(body, ERROR_BODY_BYTES_MAX).collect().await.unwrap_or_default().to_bytes();
        bail!("{}: {}", head.status, String::from_utf8_lossy(&message).trim());
    }
    if let Some(index) = head.headers.get(PAUSED_HEADER).and_then(|index| index.to_str().ok()) {
        eprintln!(
            "warning: apply is paused on this member, so the backup lacks log entry {index} and all later ones"
        );
    }
    while let Some(frame) = body.frame().await {
        let frame = frame.context("the transfer was interrupted; see the member's log for the cause")?;
        file.write_all(&frame.into_data().unwrap_or_default())?;
    }
    Ok(file.sync_all()?)
}

/// Creates a file that only its owner can read, because a snapshot contains all values and the password
/// hashes.
pub fn create_private_file(path: &Path) -> std::io::Result<File> {
    // A file left by an earlier attempt may have wider permissions.
    if let Err(error) = std::fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error);
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}
