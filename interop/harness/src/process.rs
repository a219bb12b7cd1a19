//! A child process whose output goes to a file that can be read while the process runs.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};

/// The timeout for every wait in the harness. It is long enough for a slow, heavily loaded host.
pub const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running child process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// The offset in the log file at which this process's output starts.
    log_start: usize,
}

impl Process {
    /// Starts `command` and appends its output to the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let file =
            OpenOptions::new().create(true).append(true).open(log).context("cannot open the log file")?;
        let log_start = usize::try_from(file.metadata()?.len())?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {:?}", command.get_program()))?;
        Ok(Self { child, log: log.to_owned(), log_start })
    }

    /// Returns the output that this process has written so far.
    #[must_use]
    pub fn output(&self) -> String {
        let all = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(all.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Waits until the output contains `text`. Fails if the process exits first.
    pub fn wait_for_output(&mut self, text: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        while !self.output().contains(text) {
            if let Some(status) = self.child.try_wait()? {
                bail!("the process exited with {status} before it printed {text:?}:\n{}", self.output());
            }
            if Instant::now() > deadline {
                bail!("the process did not print {text:?} within {WAIT_MAX:?}:\n{}", self.output());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns the resident memory of the process, in KiB.
    pub fn memory_kib(&self) -> anyhow::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .context("the process status has no VmRSS line")?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    }

    /// Kills the process with SIGKILL to simulate a crash, and waits for it to exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal by name, such as `TERM`.
    pub fn signal(&self, name: &str) -> anyhow::Result<()> {
        let status =
            Command::new("kill").arg(format!("-{name}")).arg(self.child.id().to_string()).status()?;
        anyhow::ensure!(status.success(), "kill -{name} failed");
        Ok(())
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                bail!("the process is still running after {timeout:?}:\n{}", self.output());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Waits until `condition` is true. On timeout, the error includes `description`.
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    while !condition() {
        if Instant::now() > deadline {
            bail!("condition not met within {WAIT_MAX:?}: {description}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
