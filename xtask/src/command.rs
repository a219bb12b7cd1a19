//! Runs the commands of a test step: their output goes to the step's log, and they have a time limit.
//!
//! Invariants:
//!
//! - Every command runs in its own process group. No process of that group is left once [`Job::run`] has
//!   returned or xtask has received a termination signal.
//! - Commands write only under the target directory, and that includes their temporary files.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::progress::Progress;
use crate::steps::ServerBuild;

/// The time limit of one step: several times what the slowest step takes on two cores.
const STEP_TIME_MAX: Duration = Duration::from_secs(60 * 60);
const POLL: Duration = Duration::from_millis(50);

/// The process group of the running command, which the signal handler kills.
static RUNNING: Mutex<Option<Pid>> = Mutex::new(None);

/// Returns the root directory of the workspace.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the workspace").to_owned()
}

/// Returns cargo's target directory.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), |path| root().join(path))
}

/// Lists all files under `path` in sorted order. If `path` is a file, it is the only result.
pub fn files_below(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).with_context(|| format!("cannot list {}", path.display()))? {
        files.extend(files_below(&entry?.path())?);
    }
    files.sort();
    Ok(files)
}

/// Writes a file, creating its parent directories.
pub fn write_file(path: &Path, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    created
        .and_then(|()| std::fs::write(path, content))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns whether the `CI` variable marks this as a continuous integration run.
pub fn in_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !matches!(value.as_str(), "" | "0" | "false"))
}

/// Returns a cargo command that runs in the workspace root.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root()).args(arguments);
    // Cargo sets these variables for xtask itself. Some build scripts track them, so passing them on would
    // rebuild those crates whenever one alternates between `cargo` and `cargo xtask`.
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter(|name| is_package_variable(name)).for_each(|name| {
        command.env_remove(name);
    });
    if in_ci() {
        // CI builds everything once, and incremental caches take gigabytes of disk space.
        command.env("CARGO_INCREMENTAL", "0");
    }
    command
}

/// Returns the free space in the target directory's file system, if it is known.
pub fn free_disk_bytes() -> Option<u64> {
    let disk = rustix::fs::statvfs(target()).ok()?;
    Some(disk.f_bavail * disk.f_frsize)
}

/// Returns whether `program` is on the `PATH`.
pub fn is_installed(program: &str) -> bool {
    find_installed(program).is_some()
}

/// Returns the path of `program` on the `PATH`.
pub fn find_installed(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Runs a command and returns its trimmed standard output. A non-zero exit status is an error.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", command_line(command)))?;
    if !output.status.success() {
        bail!(
            "{} failed with {}: {}",
            command_line(command),
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn command_line(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&argument.to_string_lossy());
    }
    text
}

/// Installs a handler that kills the running command when xtask receives a termination signal.
pub fn kill_children_on_signal() -> anyhow::Result<()> {
    use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
    const EXIT_BY_SIGNAL: i32 = 128;
    let mut signals = signal_hook::iterator::Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    std::thread::spawn(move || {
        let Some(signal) = signals.forever().next() else { return };
        // The lock is held until the process exits, so that no further command starts.
        let running = RUNNING.lock().expect("the lock is not poisoned");
        if let Some(group) = *running {
            let _ = kill_process_group(group, Signal::KILL);
        }
        std::process::exit(EXIT_BY_SIGNAL + signal);
    });
    Ok(())
}

/// One run of a test step: its options, log, temporary directory and deadline.
pub struct Job {
    /// The build of the `quorate` binary that the step tests.
    pub server_build: ServerBuild,
    /// The cases to run, for the steps that have named cases. Empty means all of them.
    pub cases: Vec<String>,
    progress: Progress,
    path: PathBuf,
    log: File,
    temp_dir: PathBuf,
    deadline: Instant,
}

impl Job {
    /// Creates the empty log `target/xtask/NAME.log` and the empty temporary directory `NAME.tmp` next to it.
    pub fn open(name: &str) -> anyhow::Result<Self> {
        let dir = target().join("xtask");
        let temp_dir = dir.join(format!("{name}.tmp"));
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        if temp_dir.exists() {
            std::fs::remove_dir_all(&temp_dir)
                .with_context(|| format!("cannot empty {}", temp_dir.display()))?;
        }
        std::fs::create_dir(&temp_dir).with_context(|| format!("cannot create {}", temp_dir.display()))?;
        let path = dir.join(format!("{name}.log"));
        let _ = std::fs::remove_file(&path);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self {
            server_build: ServerBuild::Debug,
            cases: Vec::new(),
            progress: Progress::start(),
            path,
            log,
            temp_dir,
            deadline: Instant::now() + STEP_TIME_MAX,
        })
    }

    /// Returns the directory for the step's temporary files.
    pub fn temp_dir(&self) -> &Path {
        &self.temp_dir
    }

    /// Removes the temporary files. This is not called after a failure, so that they can be inspected.
    pub fn remove_temp_dir(&self) {
        let _ = std::fs::remove_dir_all(&self.temp_dir);
    }

    pub fn log_path(&self) -> &Path {
        &self.path
    }

    /// Returns the contents of the log.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.path).unwrap_or_default()).into_owned()
    }

    /// Returns the last `lines` lines of the log, leaving out cargo's progress messages.
    pub fn tail(&self, lines: usize) -> String {
        const PROGRESS: [&str; 5] =
            ["Compiling ", "Checking ", "Downloaded ", "Downloading ", "Documenting "];
        let text = self.text();
        let all: Vec<&str> = text
            .lines()
            .filter(|line| !PROGRESS.iter().any(|word| line.trim_start().starts_with(word)))
            .collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// Appends a line to the log.
    pub fn note(&mut self, line: &str) -> anyhow::Result<()> {
        writeln!(self.log, "{line}").context("cannot write to the step's log")
    }

    /// Runs a command to completion. It is an error if the command fails or the step's deadline passes.
    pub fn run(&mut self, command: &mut Command) -> anyhow::Result<()> {
        let line = command_line(command);
        self.note(&format!("$ {line}"))?;
        let status = self.run_group(command).with_context(|| line.clone())?;
        anyhow::ensure!(status.success(), "{line} failed with {status}");
        Ok(())
    }

    fn run_group(&mut self, command: &mut Command) -> anyhow::Result<ExitStatus> {
        use std::os::unix::process::CommandExt as _;
        let mut running = RUNNING.lock().expect("the lock is not poisoned");
        let child = command
            .env("TMPDIR", &self.temp_dir)
            .stdin(Stdio::null())
            .stdout(self.log.try_clone()?)
            .stderr(self.log.try_clone()?)
            .process_group(0)
            .spawn()
            .context("cannot start the command")?;
        let group = Pid::from_child(&child);
        *running = Some(group);
        drop(running);
        let status = self.wait(child);
        self.progress.clear();
        // Kill any processes that the command left running.
        let _ = kill_process_group(group, Signal::KILL);
        *RUNNING.lock().expect("the lock is not poisoned") = None;
        status
    }

    /// Waits for `child` to exit while showing progress. At the deadline, kills its process group.
    fn wait(&mut self, mut child: Child) -> anyhow::Result<ExitStatus> {
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > self.deadline {
                let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
                child.wait()?;
                bail!("killed: the step took longer than {} minutes", STEP_TIME_MAX.as_secs() / 60);
            }
            self.progress.report(&self.path);
            std::thread::sleep(POLL);
        }
    }
}

/// Returns the CPU time that all finished commands have used, if it is known.
pub fn cpu_time() -> Option<Duration> {
    // Fields 16 and 17 of proc_pid_stat(5): time of waited-for children in user and kernel mode. The second
    // field is a name in parentheses that may contain spaces.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(13);
    let ticks = fields.next()?.parse::<f64>().ok()? + fields.next()?.parse::<f64>().ok()?;
    Some(Duration::from_secs_f64(ticks / TICKS_PER_SECOND))
}
