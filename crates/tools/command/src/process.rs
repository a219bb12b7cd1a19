//! Process handling shared by all server commands: signals, resource limits, readiness notification and
//! graceful shutdown.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{debug, error, info, warn};

use crate::exit_deadline::ExitDeadline;

/// The time after which a server that is shutting down exits regardless. It is shorter than the 30 s after
/// which Kubernetes sends SIGKILL by default.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// Listeners for the signals that request shutdown.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    deadline: Option<ExitDeadline>,
}

impl StopSignals {
    /// Installs the signal handlers. Must be called within a tokio runtime.
    pub fn install() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?,
            deadline: None,
        })
    }

    /// Like [`Self::install`], but a signal also ends the process within a bounded time, even if no other
    /// thread ever runs again.
    pub fn install_for_server() -> anyhow::Result<Self> {
        let signals = Self::install()?;
        Ok(Self { deadline: Some(ExitDeadline::start(SHUTDOWN_TIMEOUT)?), ..signals })
    }

    /// Waits for the next signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Runs the graceful shutdown `stop` to completion. A further signal exits the process immediately.
    pub async fn stop_with(&mut self, stop: impl Future<Output = ()>) -> ExitCode {
        if let Some(deadline) = &self.deadline {
            deadline.begin_shutdown();
        }
        tokio::select! {
            () = stop => ExitCode::SUCCESS,
            name = self.next() => {
                warn!("received {name} during shutdown; exiting immediately");
                std::process::exit(1);
            }
        }
    }
}

/// Builds the main thread's runtime. Members start their own threads.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the main runtime")
}

/// Prepares the process for serving, and runs `work` on the main thread.
pub fn serve(
    work: impl AsyncFnOnce(&mut StopSignals) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    raise_open_file_limit();
    crate::memory::start_trimming();
    runtime()?.block_on(async { work(&mut StopSignals::install_for_server()?).await })
}

/// Logs why a member stopped on its own, and returns the exit status. As in etcd, a removed member exits
/// successfully, so that a supervisor does not restart it.
pub fn report_stopped(stopped: &quorate::MemberStopped) -> ExitCode {
    if stopped.removed {
        info!("{stopped}");
        return ExitCode::SUCCESS;
    }
    error!(fatal = true, "{stopped}");
    ExitCode::FAILURE
}

/// Raises the soft limit on open files to the hard limit, as etcd's Go runtime does. The usual default exists
/// to protect programs that use `select`, and is too low for a server with many clients.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        debug!(open_files = format_limit(limit.maximum), "the open file limit is already at its maximum");
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => debug!(
            from = format_limit(limit.current),
            to = format_limit(limit.maximum),
            "raised the open file limit to the hard limit"
        ),
        Err(error) => debug!(
            open_files = format_limit(limit.current),
            hard = format_limit(limit.maximum),
            %error,
            "cannot raise the open file limit"
        ),
    }
}

/// The number of the Linux capability that permits locking memory.
const CAP_IPC_LOCK: u32 = 14;

fn has_capability(number: u32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    effective & (1 << number) != 0
}

/// Prevents all memory that this process touches, currently or later, from being swapped out.
pub fn lock_memory() -> anyhow::Result<()> {
    let has_ipc_lock = has_capability(CAP_IPC_LOCK);
    let limit = getrlimit(Resource::Memlock).current;
    // With a finite limit, every allocation would fail once the limit is reached, which would kill the
    // process.
    anyhow::ensure!(
        has_ipc_lock || limit.is_none(),
        "memory-mlock: this process may lock only {} bytes of memory; grant it CAP_IPC_LOCK or remove \
         the limit (ulimit -l unlimited, LimitMEMLOCK=infinity)",
        format_limit(limit)
    );
    quorate_disk::lock_memory().context("memory-mlock: cannot lock the process memory")?;
    info!("locked the process memory against swapping");
    Ok(())
}

fn format_limit(limit: Option<u64>) -> String {
    limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string())
}

/// Notifies systemd that the service is ready, if `NOTIFY_SOCKET` is set.
pub fn notify_ready() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    match send_ready(&path) {
        Ok(()) => info!("notified systemd that the member is ready"),
        Err(error) => warn!("cannot notify systemd at {}: {error}", path.display()),
    }
}

fn send_ready(path: &std::ffi::OsStr) -> std::io::Result<()> {
    let address = match path.to_str().and_then(|path| path.strip_prefix('@')) {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

/// Returns the environment variables, skipping those that are not valid UTF-8.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
}
