//! What a serving process does whatever it serves: it waits for signals, says when it is ready, and stops cleanly.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::ExitCode;

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{debug, error, info, warn};

/// The signals that ask the process to end.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Takes the signals over. Needs a tokio runtime.
    pub fn install() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?,
        })
    }

    /// Waits for the next of them, and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Runs a clean stop to its end; another signal ends the process at once.
    pub async fn stop_with(&mut self, stop: impl Future<Output = ()>) -> ExitCode {
        tokio::select! {
            () = stop => ExitCode::SUCCESS,
            name = self.next() => {
                warn!("received {name} again; leaving at once");
                std::process::exit(1);
            }
        }
    }
}

/// The runtime of the main thread; members bring their own threads.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the main runtime")
}

/// Readies the process for serving, and runs `work` on the main thread.
pub fn serve(
    work: impl AsyncFnOnce(&mut StopSignals) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    raise_open_files();
    crate::memory::give_back();
    runtime()?.block_on(async { work(&mut StopSignals::install()?).await })
}

/// The exit status of a member that stopped by itself, which is logged. As etcd's: who restarts what failed must not restart a
/// member that was removed.
pub fn status_of(stopped: &quorate::MemberStopped) -> ExitCode {
    if stopped.removed {
        info!("{stopped}");
        return ExitCode::SUCCESS;
    }
    error!("{stopped}");
    ExitCode::FAILURE
}

/// Lifts this process's limit on open files to what it may have, as etcd's runtime does: what a shell gives by default is
/// for programs that fear `select`, and too little for a server's clients.
pub fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        debug!(open_files = shown(limit.maximum), "the limit on open files is what it may be");
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => debug!(
            from = shown(limit.current),
            to = shown(limit.maximum),
            "raised the limit on open files to the hard one"
        ),
        Err(error) => debug!(
            open_files = shown(limit.current),
            hard = shown(limit.maximum),
            %error,
            "the limit on open files stays as it was"
        ),
    }
}

/// The right to lock memory: its number in Linux.
const CAP_IPC_LOCK: u32 = 14;

fn has_capability(number: u32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    effective & (1 << number) != 0
}

/// Keeps what this process touches in memory, now and later, from being swapped out.
pub fn lock_memory() -> anyhow::Result<()> {
    let may = has_capability(CAP_IPC_LOCK);
    let limit = getrlimit(Resource::Memlock).current;
    // Beyond a limit the system gives no memory at all any more, which no program survives.
    anyhow::ensure!(
        may || limit.is_none(),
        "memory-mlock: this process may lock {} bytes of memory alone: give it CAP_IPC_LOCK, or no limit (ulimit -l unlimited, \
         LimitMEMLOCK=infinity)",
        shown(limit)
    );
    quorate_disk::lock_memory().context("memory-mlock: the system does not lock this process's memory")?;
    info!("this process's memory is not swapped out");
    Ok(())
}

fn shown(limit: Option<u64>) -> String {
    limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string())
}

/// Tells systemd that the service is up, if it asked to be told.
pub fn notify_ready() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    match send_ready(&path) {
        Ok(()) => info!("told systemd that the member is ready"),
        Err(error) => warn!("cannot tell systemd at {}: {error}", path.display()),
    }
}

fn send_ready(path: &std::ffi::OsStr) -> std::io::Result<()> {
    let address = match path.to_str().and_then(|path| path.strip_prefix('@')) {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

/// The environment, without what is not UTF-8.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
}
