//! `quorate backup`: all that a running cluster has, as one file.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::Parser;
use http_body_util::{BodyExt as _, Limited};
use quorate_admin::backup::PATH;
use quorate_command::remote::{self, Remote};
use quorate_command::{command_line, print, process};

/// Of the words with which a member refuses.
const REFUSAL_BYTES_MAX: usize = 4096;

/// Write all that a running cluster has into a file: keys, tree, jobs, streams, subscription groups, users.
///
/// It has all that was acknowledged when the command began; the cluster goes on serving. 'quorate restore' makes a data folder of
/// it. Keep the file as secret as a member's own folder.
#[derive(Debug, Parser)]
#[command(name = "quorate-backup", bin_name = "quorate backup", after_help = remote::HELP)]
pub struct Backup {
    /// Made anew; one of that name is replaced once the backup is whole and checked
    file: PathBuf,
    /// A member's port for clients of etcd v3 or of Event Store; where there are users, with one who may do everything
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:2379")]
    #[arg(env = "QUORATE_BACKUP_FROM", hide_env_values = true)]
    from: String,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::command("quorate backup", arguments, |asked: Backup| {
        let mut part = asked.file.clone().into_os_string();
        part.push(".part");
        let saved = save(&asked, part.as_ref());
        if saved.is_err() {
            let _ = std::fs::remove_file(&part);
        }
        saved
    })
}

fn save(asked: &Backup, part: &Path) -> anyhow::Result<ExitCode> {
    let (mut from, shown) = (Remote::parse(&asked.from).context("--from")?, asked.file.display());
    let mut file = private_file(part).with_context(|| format!("making {}", part.display()))?;
    let fetched = process::runtime()?.block_on(fetch(&mut from, &mut file));
    fetched.with_context(|| format!("no backup of {} in {shown}", from.host()))?;
    let backup = quorate_api_etcd3::migrate::Backup::open(File::open(part)?)?;
    let (index, bytes) = (backup.meta().applied_index, file.metadata()?.len());
    backup.verify()?;
    std::fs::rename(part, &asked.file).with_context(|| format!("naming {shown}"))?;
    File::open(asked.file.with_file_name("."))?.sync_all()?;
    print::write(
        format!("wrote    {shown}: {bytes} bytes, all up to entry {index} of the log\n").as_bytes(),
    )?;
    Ok(ExitCode::SUCCESS)
}

async fn fetch(from: &mut Remote, file: &mut File) -> anyhow::Result<()> {
    let mut channel = from.connect().await?;
    let (head, mut body) = channel.post(PATH).await.map_err(|error| anyhow!(error))?.into_parts();
    if !head.status.is_success() {
        let words = Limited::new(body, REFUSAL_BYTES_MAX).collect().await.unwrap_or_default().to_bytes();
        bail!("{}: {}", head.status, String::from_utf8_lossy(&words).trim());
    }
    while let Some(frame) = body.frame().await {
        let frame = frame.context("it was broken off, and the member's log says why")?;
        file.write_all(&frame.into_data().unwrap_or_default())?;
    }
    Ok(file.sync_all()?)
}

/// A new file that its owner alone may read: a snapshot has all values, and what is kept of passwords.
pub fn private_file(path: &Path) -> std::io::Result<File> {
    // What an earlier try left may be open to others.
    if let Err(error) = std::fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error);
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}
