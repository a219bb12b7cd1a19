//! Backups: all keys as one file, which etcd and 'quorate restore' take.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Subcommand;
use quorate::client::Client;
use quorate_bolt::snapshot::{self, SnapshotStatus};
use serde_json::json;

use super::printer::{Output, Printer};
use quorate_backup::backup::private_file;
use quorate_backup::restore::{self, RestoreArgs};

#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Write all keys as they are now into a file.
    Save {
        /// Made anew; one of that name is replaced once the snapshot is whole.
        file: PathBuf,
    },
    /// Check a file, and print its hash, revision, number of entries and size.
    Status { file: PathBuf },
    /// The same as 'quorate restore': make a data folder from a file. No member is asked.
    Restore(RestoreArgs),
}

impl Snapshot {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Save { file } => {
                let mut part = file.clone().into_os_string();
                part.push(".part");
                let part = PathBuf::from(part);
                let saved = save(client, &part, &file).await;
                if saved.is_err() {
                    let _ = std::fs::remove_file(&part);
                }
                let version = saved?;
                let mut line = format!("Snapshot saved at {}", file.display());
                if !version.is_empty() {
                    line += &format!("\nServer version {version}");
                }
                out.either(line, &json!({ "file": file, "version": version }))
            }
            Self::Status { file } => {
                let database = snapshot::open(&file, true).with_context(|| file.display().to_string())?;
                print(snapshot::status(&database).with_context(|| file.display().to_string())?, out)
            }
            Self::Restore(asked) => restore::run(&asked).map(drop),
        }
    }
}

/// The file gets its name once it is whole, checked and durable. Gives the version whose form it has.
async fn save(client: &Client, part: &Path, file: &Path) -> anyhow::Result<String> {
    let writing = || format!("writing {}", part.display());
    let mut snapshot = client.snapshot().await?;
    let mut out = BufWriter::new(private_file(part).with_context(writing)?);
    while let Some(bytes) = snapshot.next().await? {
        out.write_all(&bytes).with_context(writing)?;
    }
    out.into_inner()
        .map_err(std::io::IntoInnerError::into_error)
        .and_then(|out| out.sync_all())
        .with_context(writing)?;
    snapshot::open(part, true).context("what the member sent")?;
    std::fs::rename(part, file).with_context(|| format!("naming {}", file.display()))?;
    Ok(snapshot.version().to_owned())
}

fn print(status: SnapshotStatus, out: &mut Printer) -> anyhow::Result<()> {
    let SnapshotStatus { hash, revision, keys, bytes } = status;
    let row = [format!("{hash:x}"), revision.to_string(), keys.to_string(), size(bytes)];
    match out.output() {
        Output::Json => {
            out.json(&json!({ "hash": hash, "revision": revision, "totalKey": keys, "totalSize": bytes }))
        }
        _ => out.rows(["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"], [row]),
    }
}

/// As etcdctl shows a number of bytes: two digits at least, in powers of 1000.
fn size(bytes: u64) -> String {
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
    use super::size;

    #[test]
    fn sizes_are_shown_as_etcdctl_shows_them() {
        for (bytes, shown) in
            [(9, "9 B"), (20_560, "21 kB"), (5_300_000, "5.3 MB"), (82_000_000_000, "82 GB")]
        {
            assert_eq!(size(bytes), shown);
        }
    }
}
