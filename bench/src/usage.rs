//! What server processes use: CPU time and memory from `/proc`, disk blocks of their folders.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

/// Clock ticks a second in `/proc/<pid>/stat`: fixed at 100 in Linux's interface.
const TICKS_PER_SECOND: u64 = 100;
/// Unit of `st_blocks`, whatever the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// User and system time of a process since its start, to 10 ms.
pub fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("process {pid} is not there"))?;
    cpu_time_in(&stat).with_context(|| format!("/proc/{pid}/stat is not understood"))
}

fn cpu_time_in(stat: &str) -> Option<Duration> {
    // The program's name may hold anything; what follows the last parenthesis starts with field 3.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// The same with all its descendants, those that have ended among them.
pub fn family_cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let parent_and_ticks = |entry: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some((entry.file_name().to_str()?.parse().ok()?, (fields[1].parse().ok()?, ticks)))
    };
    let all: std::collections::HashMap<u32, (u32, u64)> =
        std::fs::read_dir("/proc")?.flatten().filter_map(parent_and_ticks).collect();
    let descends =
        |from: u32| std::iter::successors(Some(from), |at| Some(all.get(at)?.0)).any(|at| at == pid);
    let ticks: u64 = all.iter().filter(|(one, _)| descends(**one)).map(|(_, (_, ticks))| ticks).sum();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// What the kernel has counted of processes. These move less than times do on a machine that others use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// How often a thread that still lives got a processor, and for how long, to the nanosecond.
    pub switches: u64,
    pub running: Duration,
    /// Sent to block devices.
    pub written_bytes: u64,
}

impl Counts {
    /// These and those of one more process.
    pub fn and(mut self, pid: u32) -> anyhow::Result<Self> {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            // It may have ended since it was listed.
            let Ok(text) = std::fs::read_to_string(thread?.path().join("schedstat")) else { continue };
            let numbers: Vec<u64> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            let [running_nanos, _, switches] = numbers[..] else { anyhow::bail!("schedstat says {text:?}") };
            self.running += Duration::from_nanos(running_nanos);
            self.switches += switches;
        }
        let io =
            std::fs::read_to_string(format!("/proc/{pid}/io")).context("the kernel does not count I/O")?;
        let written =
            io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes")?;
        self.written_bytes += written.parse::<u64>()?;
        Ok(self)
    }
}

/// How many system calls the processes make during `work`.
pub fn system_calls<T>(
    pids: impl Iterator<Item = u32>,
    work: impl FnOnce() -> T,
) -> anyhow::Result<(u64, T)> {
    let pids = pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(",");
    // It counts for as long as its command runs, which says when it has begun and ends with its input.
    let mut perf = Command::new("perf")
        .args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &pids, "--", "sh", "-c", "echo; cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("system calls are counted by perf, which cannot be run: install linux-perf")?;
    let begun = perf.stdout.as_mut().context("no pipe")?.read_exact(&mut [0]);
    let done = begun.ok().map(|()| work());
    let said = String::from_utf8_lossy(&perf.wait_with_output()?.stderr).into_owned();
    let calls = said.lines().find_map(|line| line.split(',').next()?.parse().ok());
    calls.zip(done).with_context(|| format!("perf counted no system calls: {said}"))
}

/// Resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid} is not there"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}

/// Disk blocks allocated below `folder`, in bytes. Files that vanish meanwhile do not count.
pub fn allocated_bytes(folder: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))? {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += metadata.blocks() * STAT_BLOCK_BYTES;
        if metadata.is_dir() {
            bytes += allocated_bytes(&entry.path())?;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_behind_any_program_name() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0";
        assert_eq!(cpu_time_in(stat), Some(Duration::from_secs(2)));
    }

    #[test]
    fn this_process_uses_memory() {
        assert!(resident_bytes(std::process::id()).expect("a figure") > 100_000);
        assert!(cpu_time(std::process::id()).is_ok());
    }
}
