//! The clients that run during a chaos test, and their final checks.
//!
//! One Go clientv3 process reads, writes, compares and watches, and records a history that is checked
//! afterwards. A second one uses locks, elections and leases. etcdctl and Python's etcd3 put keys, and every
//! acknowledged key must exist at the end.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::Cluster;

use crate::tools::{ContentionWorkload, Tools, WriteWorkload};

/// The message that a member logs when it serves its local state without having heard from a leader since it
/// started.
const LEADERLESS_READ_MESSAGE: &str = "serving serializable reads from local state";

/// All client workloads of a chaos run.
pub struct ChaosClients {
    history: HistoryClient,
    contention: ContentionWorkload,
    etcdctl: Option<EtcdctlWorkload>,
    python: Option<WriteWorkload>,
    acknowledged: PathBuf,
}

impl ChaosClients {
    pub fn start(tools: &Tools, scratch: &Path, cluster: &Cluster) -> anyhow::Result<Self> {
        let endpoints = cluster.endpoints();
        let acknowledged = scratch.join("acknowledged");
        let history = HistoryClient::start(tools, &endpoints, &scratch.join("history"))?;
        let contention = tools.start_contention(&endpoints)?;
        let python = match tools.python {
            Some(_) => Some(tools.start_python(&endpoints, &acknowledged)?),
            None => None,
        };
        let etcdctl =
            tools.etcdctl.is_some().then(|| EtcdctlWorkload::start(tools, &endpoints, &acknowledged));
        Ok(Self { history, contention, etcdctl, python, acknowledged })
    }

    /// Returns, for each member, the number of writes that it has acknowledged to clients that connect only
    /// to it.
    pub fn acknowledged_writes(&self) -> Vec<u64> {
        self.history.acknowledged_writes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Fails if the history client has exited.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        match self.history.child.try_wait()? {
            Some(status) => anyhow::bail!("the history client exited with {status}"),
            None => Ok(()),
        }
    }

    /// Stops the clients and returns the violations that they found. A member that restarted without reaching
    /// a leader may have served older data than before, once for each time that it logged
    /// `LEADERLESS_READ_MESSAGE`.
    pub fn finish_and_check(mut self, tools: &Tools, cluster: &Cluster) -> Vec<String> {
        let mut violations = Vec::new();
        if let Some(etcdctl) = self.etcdctl.take() {
            match etcdctl.finish() {
                Ok(summary) => println!("{summary}"),
                Err(error) => violations.push(format!("etcdctl: {error:#}")),
            }
        }
        if let Some(python) = self.python.take() {
            match python.finish() {
                Ok(summary) => println!("{summary}"),
                Err(error) => violations.push(format!("Python: {error:#}")),
            }
        }
        let leaderless_counts: Vec<usize> = cluster
            .members
            .iter()
            .map(|member| member.read_log().matches(LEADERLESS_READ_MESSAGE).count())
            .collect();
        match self.history.finish(&leaderless_counts) {
            Ok(summary) => println!("{}", summary.trim_end()),
            Err(error) => violations.push(format!("{error:#}")),
        }
        match self.contention.finish() {
            Ok(summary) => println!("{}", summary.trim_end()),
            Err(error) => violations.push(format!("locks, leases and elections: {error:#}")),
        }
        let path = self.acknowledged.display().to_string();
        let verify = ["verify", "-endpoints", &cluster.endpoints(), "-in", &path];
        if self.acknowledged.is_file() {
            match tools.go(&verify) {
                Ok(summary) => println!("{}", summary.trim_end()),
                Err(error) => violations.push(format!("{error:#}")),
            }
        }
        violations
    }
}

/// The client that records and checks the history.
struct HistoryClient {
    child: Child,
    acknowledged_writes: Arc<Mutex<Vec<u64>>>,
    reader: Option<JoinHandle<String>>,
}

impl HistoryClient {
    fn start(tools: &Tools, endpoints: &str, history_path: &Path) -> anyhow::Result<Self> {
        let history_path = history_path.display().to_string();
        let mut child = tools
            .go_command(&["chaos", "-endpoints", endpoints, "-out", &history_path])?
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the history client")?;
        let out = BufReader::new(child.stdout.take().context("standard output is not piped")?);
        let acknowledged_writes = Arc::new(Mutex::new(vec![0; endpoints.split(',').count()]));
        let shared_counts = Arc::clone(&acknowledged_writes);
        let reader = std::thread::spawn(move || {
            let mut rest = String::new();
            for line in out.lines().map_while(Result::ok) {
                match line.strip_prefix("answered ") {
                    Some(numbers) => {
                        let numbers = numbers.split(' ').map(|number| number.parse().unwrap_or(0)).collect();
                        *shared_counts.lock().unwrap_or_else(PoisonError::into_inner) = numbers;
                    }
                    None => rest.push_str(&format!("{line}\n")),
                }
            }
            rest
        });
        Ok(Self { child, acknowledged_writes, reader: Some(reader) })
    }

    fn finish(&mut self, leaderless_counts: &[usize]) -> anyhow::Result<String> {
        let mut stdin = self.child.stdin.take().context("the history client was already stopped")?;
        let counts: Vec<String> = leaderless_counts.iter().map(usize::to_string).collect();
        // If the client has already exited, its exit status is more informative than the write error.
        let _ = writeln!(stdin, "alone {}", counts.join(" "));
        drop(stdin);
        let status = self.child.wait()?;
        let reader = self.reader.take().context("the output was already read")?;
        let text = reader.join().map_err(|_| anyhow::anyhow!("the output reader thread panicked"))?;
        ensure!(status.success(), "the history client exited with {status}:\n{text}");
        Ok(text)
    }
}

impl Drop for HistoryClient {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A workload of sequential puts with etcdctl.
struct EtcdctlWorkload {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<String>>,
}

impl EtcdctlWorkload {
    fn start(tools: &Tools, endpoints: &str, acknowledged: &Path) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let (stop_flag, tools) = (Arc::clone(&should_stop), tools.clone());
        let (endpoints, acknowledged) = (endpoints.to_owned(), acknowledged.to_owned());
        let thread = std::thread::spawn(move || run_puts(&tools, &endpoints, &acknowledged, &stop_flag));
        Self { should_stop, thread }
    }

    fn finish(self) -> anyhow::Result<String> {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow::anyhow!("the etcdctl thread panicked"))?
    }
}

fn run_puts(
    tools: &Tools,
    endpoints: &str,
    acknowledged: &Path,
    stop_flag: &AtomicBool,
) -> anyhow::Result<String> {
    const PAUSE: Duration = Duration::from_millis(300);
    let (mut done, mut failed) = (0, 0);
    let mut list = std::fs::OpenOptions::new().create(true).append(true).open(acknowledged)?;
    while !stop_flag.load(Ordering::Relaxed) {
        let key = format!("load/etcdctl/{}", done + failed);
        if tools.etcdctl(endpoints, &["put", &key, &format!("value of {key}")]).is_ok() {
            done += 1;
            // Append each key with a single write, because the Python client appends to the same file.
            list.write_all(format!("{key}\n").as_bytes())?;
        } else {
            failed += 1;
        }
        std::thread::sleep(PAUSE);
    }
    Ok(format!("etcdctl: {done} puts acknowledged, {failed} unacknowledged"))
}
