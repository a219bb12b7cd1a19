//! Ends a server's process if its graceful shutdown does not finish.
//!
//! Invariant: the exit depends on no other thread and on no lock, not even that of the log output.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::process::{StopSignals, runtime};

/// How long the main thread gets to react to a second signal, and the log output to accept the last line.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A thread that exits the process with status 1 once a shutdown has taken too long. The shutdown begins with
/// SIGTERM, SIGINT or [`Self::begin_shutdown`].
pub(crate) struct ExitDeadline {
    shutdown_began: Arc<Notify>,
}

impl ExitDeadline {
    /// Starts the thread. It is already listening for signals when this returns.
    pub fn start(shutdown_timeout: Duration) -> anyhow::Result<Self> {
        let shutdown_began = Arc::new(Notify::new());
        let began = shutdown_began.clone();
        let (report, listening) = mpsc::channel();
        let run = move || {
            let started = runtime().and_then(|runtime| {
                let signals = runtime.block_on(async { StopSignals::install() })?;
                Ok((runtime, signals))
            });
            match started {
                Ok((runtime, signals)) => {
                    let _ = report.send(Ok(()));
                    runtime.block_on(wait_for_deadline(signals, &began, shutdown_timeout));
                    force_exit();
                }
                Err(error) => drop(report.send(Err(error))),
            }
        };
        let thread = std::thread::Builder::new().name("quorate-exit".to_owned());
        thread.spawn(run).context("cannot start the thread that limits the shutdown time")?;
        listening.recv()??;
        Ok(Self { shutdown_began })
    }

    pub fn begin_shutdown(&self) {
        self.shutdown_began.notify_one();
    }
}

async fn wait_for_deadline(mut signals: StopSignals, began: &Notify, shutdown_timeout: Duration) {
    tokio::select! {
        // If both are ready, the signal is the one that began the shutdown and not a second one.
        biased;
        _ = signals.next() => {}
        () = began.notified() => {}
    }
    if timeout(shutdown_timeout, signals.next()).await.is_ok() {
        sleep(GRACE_PERIOD).await;
    }
}

fn force_exit() -> ! {
    let (logged, is_logged) = mpsc::channel();
    let _ = std::thread::Builder::new().spawn(move || {
        tracing::error!("the shutdown did not finish in time; exiting. No acknowledged write is lost");
        let _ = logged.send(());
    });
    let _ = is_logged.recv_timeout(GRACE_PERIOD);
    // SAFETY: `_exit` has no preconditions. Unlike `exit`, it runs no handlers, which could wait for a lock.
    unsafe { libc::_exit(1) }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    /// Set in the child process in which the test runs itself.
    const CHILD_VARIABLE: &str = "QUORATE_TEST_DEADLOCK";

    #[test]
    fn sigterm_ends_a_process_whose_threads_are_stuck() {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            let _deadline = ExitDeadline::start(Duration::from_millis(10)).expect("the thread starts");
            let _outputs = (std::io::stdout().lock(), std::io::stderr().lock());
            kill_process(getpid(), Signal::TERM).expect("the signal can be sent");
            // If the deadline fails, the test passes in the child, which then exits with status 0.
            return std::thread::sleep(Duration::from_secs(120));
        }
        let status = Command::new(std::env::current_exe().expect("the test binary has a path"))
            .arg("sigterm_ends_a_process_whose_threads_are_stuck")
            .env(CHILD_VARIABLE, "1")
            .stdout(Stdio::null())
            .status();
        assert_eq!(status.expect("the child runs").code(), Some(1));
    }
}
