//! Whether a member would be well on this machine.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_disk::{AlignedBuf, DIRECT_ALIGN_BYTES, Disk as _, OpenMode, RealDisk};
use rustix::process::{Resource, getrlimit};

use super::Severity::{Problem, Warning};
use super::{DAY, Findings};
use quorate_backup::restore::is_backup;

const SYNCS: usize = 200;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(5);
/// The default quota, and as much again for what waits to be rewritten.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// A member's reserve, and the quarter of it that has to be free beside it.
const FULL_BELOW_BYTES: u64 = 100 << 20;
const OPEN_FILES_MIN: u64 = 16 * 1024;

#[derive(Debug, Args)]
pub struct Machine {
    /// A folder on the disk that is to hold the data. A member may run there; a small file is written, and removed.
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    data_dir: PathBuf,
    /// Addresses that a member is to listen on.
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',')]
    listen: Vec<SocketAddr>,
    /// Files of certificates in PEM: for clients, for peers, of CAs.
    #[arg(long, value_name = "FILE,...", value_delimiter = ',')]
    certificates: Vec<PathBuf>,
    /// A backup, or the folder that they go to: the newest is to be less than a day old.
    #[arg(long, value_name = "PATH")]
    backups: Option<PathBuf>,
}

impl Machine {
    pub(super) fn examine(&self) -> Findings {
        let mut findings = Findings::default();
        if let Err(error) = disk(&self.data_dir, &mut findings) {
            let seen = format!("{}: {error}", self.data_dir.display());
            let advice = match error.kind() {
                io::ErrorKind::StorageFull => super::FULL_DISK,
                _ => "--data-dir has to be a folder that this user can write to",
            };
            findings.add(Problem, "disk", seen, advice);
        }
        let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        let advice = "each client takes one: raise the limit (ulimit -n, LimitNOFILE)";
        findings.add(Warning.when(files < OPEN_FILES_MIN), "open files", format!("up to {files}"), advice);
        for address in &self.listen {
            let error = TcpListener::bind(address).err();
            let seen =
                error.as_ref().map_or(format!("{address} is free"), |error| format!("{address}: {error}"));
            let advice = "stop what listens there, or choose another address of this machine";
            findings.add(Problem.when(error.is_some()), "port", seen, advice);
        }
        for file in &self.certificates {
            match quorate_tls::file_expiry("--certificates", file) {
                Ok(ends) => findings.certificate(&file.display().to_string(), ends),
                Err(error) => {
                    findings.add(Problem, "certificate", error.to_string(), "name certificates in PEM")
                }
            }
        }
        if let Some(folder) = &self.backups {
            let (severity, seen) = match newest(folder) {
                Ok(Some((age, file))) => (
                    Warning.when(age > DAY),
                    format!("{} is {} hours old", file.display(), age.as_secs() / 3600),
                ),
                Ok(None) => (Problem, format!("{}: no backup and no snapshot", folder.display())),
                Err(error) => (Problem, format!("{}: {error}", folder.display())),
            };
            findings.add(
                severity,
                "backup",
                seen,
                "take one now, and one each day: docs/operations.md says how",
            );
        }
        findings
    }
}

fn disk(folder: &Path, findings: &mut Findings) -> io::Result<()> {
    let name = folder.display().to_string();
    if i128::from(rustix::fs::statfs(folder)?.f_type) == i128::from(libc::TMPFS_MAGIC) {
        let advice = "all is lost with the power: choose a folder on a disk";
        findings.add(Warning, "disk", format!("{name} is in memory"), advice);
    }
    let disk = RealDisk::new(folder)?;
    let free = disk.free_bytes()?;
    let seen = format!("{name}: {} MiB are free", free >> 20);
    findings.add(
        if free < FULL_BELOW_BYTES { Problem } else { Warning.when(free < FREE_BYTES_MIN) },
        "space",
        seen,
        "keep twice the quota free",
    );
    findings.syncs(&name, sync_p99(&disk)?);
    Ok(())
}

/// Writes as the log does: block by block, into a file that has its size already.
fn sync_p99(disk: &RealDisk) -> io::Result<Duration> {
    let path = format!(".quorate-doctor-{}", std::process::id());
    let file = disk.open(&path, OpenMode { create_new: true, direct: true, sync: true, ..OpenMode::default() })?;
    // Without a name it goes with this process, however that ends.
    disk.remove(&path)?;
    let mut blocks = AlignedBuf::zeroed(SYNCS * DIRECT_ALIGN_BYTES);
    file.write_at(&blocks, 0)?;
    blocks.fill(0xa5);
    let mut times = Vec::new();
    while times.len() < SYNCS && times.iter().sum::<Duration>() < SYNCS_TIME_MAX {
        let begun = Instant::now();
        file.write_at(&blocks[..DIRECT_ALIGN_BYTES], (times.len() * DIRECT_ALIGN_BYTES) as u64)?;
        times.push(begun.elapsed());
    }
    times.sort();
    Ok(times[(times.len() - 1) * 99 / 100])
}

/// The newest backup or snapshot in a folder, or this file if it is one; and its age.
fn newest(place: &Path) -> io::Result<Option<(Duration, PathBuf)>> {
    let mut paths = vec![place.to_owned()];
    if !place.is_file() {
        paths = std::fs::read_dir(place)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    }
    let mut backups = Vec::new();
    for path in paths {
        let is_whole = path.is_file() && path.extension().is_none_or(|end| end != "part");
        if is_whole && (is_backup(&path) || quorate_bolt::snapshot::open(&path, false).is_ok()) {
            backups.push((path.metadata()?.modified()?.elapsed().unwrap_or_default(), path));
        }
    }
    Ok(backups.into_iter().min())
}
