//! `ctl snapshot`: saves all keys to a file that both etcd and `quorate restore` can restore.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Subcommand;
use quorate::client::Client;
use quorate_bolt::snapshot::{self, SnapshotStatus};
use quorate_command::output::JsonArgs;
use serde_json::json;

use super::printer::{OutputFormat, Printer};
use quorate_backup::backup::create_private_file;
use quorate_backup::restore::{self, RestoreArgs};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the current state of all keys to a file.
    Save {
        /// The file to write; an existing file is replaced only after the snapshot is complete.
        file: PathBuf,
    },
    /// Verify a snapshot file, and print its hash, revision, entry count and size.
    Status { file: PathBuf },
    /// Create a data directory from a file, like 'quorate restore'. This does not contact any member.
    Restore(RestoreArgs),
}

impl SnapshotCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Save { file } => {
                let mut temp_path = file.clone().into_os_string();
                temp_path.push(".part");
                let temp_path = PathBuf::from(temp_path);
                let saved = save(client, &temp_path, &file).await;
                if saved.is_err() {
                    let _ = std::fs::remove_file(&temp_path);
                }
                let version = saved?;
                let mut line = format!("Snapshot saved at {}", file.display());
                if !version.is_empty() {
                    line += &format!("\nServer version {version}");
                }
                out.line_or_json(line, &json!({ "file": file, "version": version }))
            }
            Self::Status { file } => {
                let database = snapshot::open(&file, true).with_context(|| file.display().to_string())?;
                print(snapshot::status(&database).with_context(|| file.display().to_string())?, out)
            }
            Self::Restore(args) => {
                restore::run(&args, JsonArgs { json: matches!(out.output(), OutputFormat::Json) }).map(drop)
            }
        }
    }
}

/// Downloads a snapshot, and renames it to `file` once it is complete, verified and durable. Returns the
/// snapshot's storage version.
async fn save(client: &Client, temp_path: &Path, file: &Path) -> anyhow::Result<String> {
    let write_context = || format!("cannot write {}", temp_path.display());
    let mut snapshot = client.snapshot().await?;
    let mut out = BufWriter::new(create_private_file(temp_path).with_context(write_context)?);
    while let Some(bytes) = snapshot.next().await? {
        out.write_all(&bytes).with_context(write_context)?;
    }
    out.into_inner()
        .map_err(std::io::IntoInnerError::into_error)
        .and_then(|out| out.sync_all())
        .with_context(write_context)?;
    snapshot::open(temp_path, true).context("the member sent an invalid snapshot")?;
    std::fs::rename(temp_path, file)
        .with_context(|| format!("cannot rename the snapshot to {}", file.display()))?;
    Ok(snapshot.version().to_owned())
}

fn print(status: SnapshotStatus, out: &mut Printer) -> anyhow::Result<()> {
    let SnapshotStatus { hash, revision, keys, bytes } = status;
    let row = [format!("{hash:x}"), revision.to_string(), keys.to_string(), format_size(bytes)];
    match out.output() {
        OutputFormat::Json => {
            out.json(&json!({ "hash": hash, "revision": revision, "totalKey": keys, "totalSize": bytes }))
        }
        _ => out.rows(["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"], [row]),
    }
}

/// Formats a byte count as etcdctl does: at least two digits, in powers of 1000.
fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 {
        value /= 1000.0;
        unit += 1;
    }
    let value = (value * 10.0).round() / 10.0;
    let digits = usize::from(value < 10.0 && unit > 0);
    format!("{value:.digits$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::format_size;

    #[test]
    fn sizes_are_formatted_as_in_etcdctl() {
        for (bytes, expected) in
            [(9, "9 B"), (20_560, "21 kB"), (5_300_000, "5.3 MB"), (82_000_000_000, "82 GB")]
        {
            assert_eq!(format_size(bytes), expected);
        }
    }
}
