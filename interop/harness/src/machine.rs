//! A local `quorate etcd2` process, which etcd 0.4 calls a machine.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::Context as _;

use crate::http;
use crate::ports::free_port;
use crate::process::Process;

const READY_MESSAGE: &str = "ready to serve client requests";

/// A machine's launch configuration, and its process while it is running.
#[derive(Debug)]
pub struct Machine {
    pub name: String,
    /// The client address, as `host:port`.
    pub client: String,
    /// The advertised peer address, as `host:port`.
    pub peer: String,
    /// The address on which the machine listens for peers.
    pub peer_listen: String,
    pub data_dir: PathBuf,
    binary: PathBuf,
    log: PathBuf,
    process: Option<Process>,
}

impl Machine {
    /// Configures a machine on free ports, with its data under `dir`, without starting it.
    #[must_use]
    pub fn new(binary: &Path, dir: &Path, name: &str) -> Self {
        let peer = format!("127.0.0.1:{}", free_port());
        Self {
            name: name.to_owned(),
            client: format!("127.0.0.1:{}", free_port()),
            peer_listen: peer.clone(),
            peer,
            data_dir: dir.join(name),
            binary: binary.to_owned(),
            log: dir.join(format!("{name}.log")),
            process: None,
        }
    }

    /// Starts the machine without waiting for it to be ready.
    pub fn start(&mut self, flags: &[&str]) -> anyhow::Result<&mut Process> {
        anyhow::ensure!(self.process.is_none(), "{} is already running", self.name);
        let mut command = Command::new(&self.binary);
        command.env_clear().args(["etcd2", "-name", &self.name, "-addr", &self.client]);
        command.args(["-bind-addr", "127.0.0.1", "-peer-addr", &self.peer]);
        command.args(["-peer-bind-addr", &self.peer_listen, "-data-dir"]).arg(&self.data_dir).args(flags);
        Ok(self.process.insert(Process::start(&mut command, &self.log)?))
    }

    /// Starts the machine and waits until it is ready.
    pub fn run(&mut self, flags: &[&str]) -> anyhow::Result<()> {
        self.start(flags)?;
        self.wait_ready()
    }

    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let name = self.name.clone();
        self.process().wait_for_output(READY_MESSAGE).with_context(|| format!("machine {name}"))
    }

    /// Returns the machine's process.
    ///
    /// # Panics
    /// Panics if the machine is stopped.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the machine was started")
    }

    #[must_use]
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Kills the machine with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Stops the machine with SIGINT and waits for it to exit.
    pub fn stop(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let mut process = self.process.take().context("the machine is not running")?;
        process.signal("INT")?;
        process.wait(timeout)
    }

    /// Sets a key and returns the status and body of the response.
    pub fn put(&self, key: &str, value: &str) -> anyhow::Result<(u16, String)> {
        http::send(&self.client, "PUT", &format!("/v2/keys{key}"), &format!("value={value}"))
    }

    /// Sends a GET request to the client port.
    pub fn get(&self, path: &str) -> anyhow::Result<(u16, String)> {
        http::get(&self.client, path)
    }

    /// Sends a GET request to the peer port.
    pub fn get_peer(&self, path: &str) -> anyhow::Result<(u16, String)> {
        http::get(&self.peer, path)
    }

    /// Returns whether `key` has `value` on this machine.
    #[must_use]
    pub fn has_value(&self, key: &str, value: &str) -> bool {
        self.get(&format!("/v2/keys{key}"))
            .is_ok_and(|(status, body)| status == 200 && body.contains(&format!("\"value\":\"{value}\"")))
    }
}
