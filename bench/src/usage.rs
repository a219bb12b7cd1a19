//! The resource use of server processes: CPU time and memory from `/proc`, and the disk blocks of their
//! directories.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

/// The clock ticks per second in `/proc/<pid>/stat`, which Linux fixes at 100.
const TICKS_PER_SECOND: u64 = 100;
/// The unit of `st_blocks`, regardless of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// Returns the user and system time of a process since it started, with 10 ms resolution.
pub fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("process {pid} does not exist"))?;
    parse_cpu_time(&stat).with_context(|| format!("cannot parse /proc/{pid}/stat"))
}

fn parse_cpu_time(stat: &str) -> Option<Duration> {
    // The program name may contain any character. Field 3 is the first one after the last parenthesis.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// Returns the CPU time of a process and all its descendants, including those that have exited.
pub fn process_tree_cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let parent_and_ticks = |entry: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some((entry.file_name().to_str()?.parse().ok()?, (fields[1].parse().ok()?, ticks)))
    };
    let all: std::collections::HashMap<u32, (u32, u64)> =
        std::fs::read_dir("/proc")?.flatten().filter_map(parent_and_ticks).collect();
    let descends = |from: u32| {
        std::iter::successors(Some(from), |current| Some(all.get(current)?.0)).any(|current| current == pid)
    };
    let ticks: u64 =
        all.iter().filter(|(candidate, _)| descends(**candidate)).map(|(_, (_, ticks))| ticks).sum();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// Kernel counters for a set of processes. On a shared host they vary less than timings do.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelCounters {
    /// The number of times that live threads were scheduled on a CPU. `running` is their total run time, with
    /// nanosecond resolution.
    pub switches: u64,
    pub running: Duration,
    /// The bytes written to block devices.
    pub written_bytes: u64,
}

impl KernelCounters {
    /// Adds the counters of another process.
    pub fn add_process(mut self, pid: u32) -> anyhow::Result<Self> {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            // The thread may have exited since it was listed.
            let Ok(text) = std::fs::read_to_string(thread?.path().join("schedstat")) else { continue };
            let numbers: Vec<u64> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            let [running_nanos, _, switches] = numbers[..] else {
                anyhow::bail!("cannot parse schedstat: {text:?}")
            };
            self.running += Duration::from_nanos(running_nanos);
            self.switches += switches;
        }
        let io =
            std::fs::read_to_string(format!("/proc/{pid}/io")).context("the kernel has no I/O accounting")?;
        let written =
            io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).context("no write_bytes")?;
        self.written_bytes += written.parse::<u64>()?;
        Ok(self)
    }
}

/// Counts the system calls that the processes make during `work`.
pub fn count_system_calls<T>(
    pids: impl Iterator<Item = u32>,
    work: impl FnOnce() -> T,
) -> anyhow::Result<(u64, T)> {
    let pids = pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(",");
    // perf counts while its command runs. That command prints a line when it starts, and exits when its stdin
    // is closed.
    let mut perf = Command::new("perf")
        .args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &pids, "--", "sh", "-c", "echo; cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run perf, which counts system calls: install linux-perf")?;
    let started = perf.stdout.as_mut().context("no pipe")?.read_exact(&mut [0]);
    let result = started.ok().map(|()| work());
    let stderr = String::from_utf8_lossy(&perf.wait_with_output()?.stderr).into_owned();
    let calls = stderr.lines().find_map(|line| line.split(',').next()?.parse().ok());
    calls.zip(result).with_context(|| format!("perf counted no system calls: {stderr}"))
}

/// Returns the resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid} does not exist"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}

/// Returns the disk space allocated under `dir`, in bytes. Files deleted during the scan are not counted.
pub fn allocated_bytes(dir: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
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
    fn cpu_time_is_parsed_after_any_program_name() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0";
        assert_eq!(parse_cpu_time(stat), Some(Duration::from_secs(2)));
    }

    #[test]
    fn this_process_uses_memory() {
        assert!(resident_bytes(std::process::id()).expect("read the resident memory") > 100_000);
        assert!(cpu_time(std::process::id()).is_ok());
    }
}
