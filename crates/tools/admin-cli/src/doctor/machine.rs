//! `doctor machine`: checks whether this host is suitable for running a member.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_disk::{AlignedBuf, DIRECT_ALIGN_BYTES, Disk as _, OpenMode, RealDisk};
use rustix::process::{Resource, getrlimit};

use super::Severity::{Problem, Warning};
use super::{DAY, DoctorReport};
use quorate_backup::restore::is_restorable_backup;

const SYNC_SAMPLES: usize = 200;
const SYNC_TEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Twice the default quota, which leaves space for data that is waiting to be rewritten.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// A member's disk reserve, plus the quarter of it that must be free in addition.
const FULL_BELOW_BYTES: u64 = 100 << 20;
const OPEN_FILES_MIN: u64 = 16 * 1024;

#[derive(Debug, Args)]
pub struct MachineArgs {
    /// A directory on the disk that will hold the data. A member may be running there; a small temporary file
    /// is written and removed.
    #[arg(long, value_name = "DIR", default_value = ".")]
    data_dir: PathBuf,
    /// Addresses that a member will listen on.
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',')]
    listen: Vec<SocketAddr>,
    /// PEM certificate files to check: client port, peer port or CA certificates.
    #[arg(long, value_name = "FILE,...", value_delimiter = ',')]
    certificates: Vec<PathBuf>,
    /// A backup file, or a directory of backups; the newest must be less than a day old.
    #[arg(long, value_name = "PATH")]
    backups: Option<PathBuf>,
}

impl MachineArgs {
    pub(super) fn examine(&self) -> DoctorReport {
        let mut findings = DoctorReport::default();
        if let Err(error) = check_disk(&self.data_dir, &mut findings) {
            let observed = format!("{}: {error}", self.data_dir.display());
            let advice = match error.kind() {
                io::ErrorKind::StorageFull => super::FULL_DISK_ADVICE,
                _ => "--data-dir must be a directory that this user can write to",
            };
            findings.add(Problem, "disk", observed, advice);
        }
        let open_files_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        let advice =
            "each client connection needs a file descriptor: raise the limit (ulimit -n, LimitNOFILE)";
        findings.add(
            Warning.when(open_files_limit < OPEN_FILES_MIN),
            "open files",
            format!("up to {open_files_limit}"),
            advice,
        );
        for address in &self.listen {
            let error = TcpListener::bind(address).err();
            let observed =
                error.as_ref().map_or(format!("{address} is free"), |error| format!("{address}: {error}"));
            let advice = "stop the process that listens there, or choose another address on this host";
            findings.add(Problem.when(error.is_some()), "port", observed, advice);
        }
        for file in &self.certificates {
            match quorate_tls::file_expiry("--certificates", file) {
                Ok(expires_at) => findings.check_certificate(&file.display().to_string(), expires_at),
                Err(error) => {
                    findings.add(Problem, "certificate", error.to_string(), "specify PEM certificate files")
                }
            }
        }
        if let Some(dir) = &self.backups {
            let (severity, observed) = match newest_backup(dir) {
                Ok(Some((age, file))) => (
                    Warning.when(age > DAY),
                    format!("{} is {} hours old", file.display(), age.as_secs() / 3600),
                ),
                Ok(None) => (Problem, format!("{}: no backup and no snapshot", dir.display())),
                Err(error) => (Problem, format!("{}: {error}", dir.display())),
            };
            findings.add(
                severity,
                "backup",
                observed,
                "take a backup now, and then daily: see docs/backup-restore.md",
            );
        }
        findings
    }
}

fn check_disk(dir: &Path, findings: &mut DoctorReport) -> io::Result<()> {
    let name = dir.display().to_string();
    if i128::from(rustix::fs::statfs(dir)?.f_type) == i128::from(libc::TMPFS_MAGIC) {
        let advice = "a power failure would lose all data: choose a directory on a disk";
        findings.add(Warning, "disk", format!("{name} is in memory"), advice);
    }
    let disk = RealDisk::new(dir)?;
    let free = disk.free_bytes()?;
    let observed = format!("{name}: {} MiB are free", free >> 20);
    findings.add(
        if free < FULL_BELOW_BYTES { Problem } else { Warning.when(free < FREE_BYTES_MIN) },
        "space",
        observed,
        "keep twice the quota free",
    );
    findings.check_sync_latency(&name, measure_sync_p99(&disk)?);
    Ok(())
}

/// Measures the p99 sync latency by writing as the WAL does: block by block, into a preallocated file.
fn measure_sync_p99(disk: &RealDisk) -> io::Result<Duration> {
    let path = format!(".quorate-doctor-{}", std::process::id());
    let file =
        disk.open(&path, OpenMode { create_new: true, direct: true, sync: true, ..OpenMode::default() })?;
    // Unlink the file immediately, so that it disappears however this process exits.
    disk.remove(&path)?;
    let mut blocks = AlignedBuf::zeroed(SYNC_SAMPLES * DIRECT_ALIGN_BYTES);
    file.write_at(&blocks, 0)?;
    blocks.fill(0xa5);
    let mut latencies = Vec::new();
    while latencies.len() < SYNC_SAMPLES && latencies.iter().sum::<Duration>() < SYNC_TEST_TIME_MAX {
        let started = Instant::now();
        file.write_at(&blocks[..DIRECT_ALIGN_BYTES], (latencies.len() * DIRECT_ALIGN_BYTES) as u64)?;
        latencies.push(started.elapsed());
    }
    latencies.sort();
    Ok(latencies[(latencies.len() - 1) * 99 / 100])
}

/// Returns the age and path of the newest backup or snapshot at `location`, which is a directory or a single
/// file.
fn newest_backup(location: &Path) -> io::Result<Option<(Duration, PathBuf)>> {
    let mut paths = vec![location.to_owned()];
    if !location.is_file() {
        paths = std::fs::read_dir(location)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    }
    let mut backups = Vec::new();
    for path in paths {
        let is_complete = path.is_file() && path.extension().is_none_or(|extension| extension != "part");
        if is_complete && (is_restorable_backup(&path) || quorate_bolt::snapshot::open(&path, false).is_ok())
        {
            backups.push((path.metadata()?.modified()?.elapsed().unwrap_or_default(), path));
        }
    }
    Ok(backups.into_iter().min())
}
