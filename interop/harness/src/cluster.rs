//! A cluster of `quorate server` processes on the local host.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::Context as _;

use crate::ca::Ca;
use crate::http;
use crate::ports::free_port;
use crate::process::{Process, WAIT_MAX, wait_until};

const READY_MESSAGE: &str = "ready to serve client requests";

/// A member's launch configuration, and its process while it is running.
#[derive(Debug)]
pub struct Member {
    pub name: String,
    /// The client address, as `host:port`.
    pub client: String,
    /// The advertised peer address, as `host:port`.
    pub peer: String,
    /// The address that serves health and metrics without TLS. It is usually the client address.
    pub monitoring_address: String,
    peer_listen: String,
    is_secure: bool,
    pub data_dir: PathBuf,
    /// The binary to run. It can be replaced between restarts.
    pub binary: PathBuf,
    /// The environment variables of the process, in addition to `PATH`.
    pub environment: Vec<(String, String)>,
    /// A wrapper command and its arguments that run the binary, or empty to run it directly.
    launcher: Vec<String>,
    arguments: Vec<String>,
    log: PathBuf,
    process: Option<Process>,
}

/// The addresses, data directory and wrapper command of a member.
#[derive(Clone, Debug)]
pub struct MemberPlacement {
    /// The client address, as `host:port`.
    pub client: String,
    /// The `host:port` at which the other members reach this member.
    pub peer: String,
    /// The `host:port` on which the member listens for peers. It differs from `peer` if a proxy is in
    /// between.
    pub peer_listen: String,
    pub data_dir: PathBuf,
    /// A wrapper command and its arguments that run the binary, or empty to run it directly.
    pub launcher: Vec<String>,
}

impl MemberPlacement {
    /// Places a member on free local ports, with its data in `data_dir`.
    #[must_use]
    pub fn on_free_ports(data_dir: PathBuf) -> Self {
        let peer = format!("127.0.0.1:{}", free_port());
        Self {
            client: format!("127.0.0.1:{}", free_port()),
            peer_listen: peer.clone(),
            peer,
            data_dir,
            launcher: Vec::new(),
        }
    }
}

impl Member {
    /// Starts the member without waiting.
    pub fn start(&mut self) -> anyhow::Result<&mut Process> {
        anyhow::ensure!(self.process.is_none(), "{} is already running", self.name);
        let process = Process::start(self.command().args(&self.arguments), &self.log)?;
        Ok(self.process.insert(process))
    }

    fn command(&self) -> Command {
        let mut command = match self.launcher.split_first() {
            Some((launcher, arguments)) => {
                let mut command = Command::new(launcher);
                command.args(arguments).arg(&self.binary);
                command
            }
            None => Command::new(&self.binary),
        };
        command.arg("server").env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the member with extra arguments after its own. If a flag is repeated, the last value wins.
    pub fn start_with(&mut self, extra_args: &[&str]) -> anyhow::Result<&mut Process> {
        anyhow::ensure!(self.process.is_none(), "{} is already running", self.name);
        let process = Process::start(self.command().args(&self.arguments).args(extra_args), &self.log)?;
        Ok(self.process.insert(process))
    }

    /// Waits until the member logs that it is ready to serve.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let name = self.name.clone();
        self.process().wait_for_output(READY_MESSAGE).with_context(|| format!("member {name}"))
    }

    /// Returns the member's process.
    ///
    /// # Panics
    /// Panics if the member is stopped.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member was started")
    }

    /// Kills the member with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Stops the member with SIGTERM and waits for it to exit.
    pub fn terminate(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let mut process = self.process.take().context("the member is not running")?;
        process.signal("TERM")?;
        process.wait(timeout)
    }

    /// Waits until the member's `/health` endpoint reports that it is healthy.
    pub fn wait_healthy(&mut self) -> anyhow::Result<()> {
        let mut last_body = String::new();
        wait_until(&format!("member {} is healthy", self.name), || {
            match http::get(&self.monitoring_address, "/health") {
                Ok((200, body)) => body.contains("\"health\":\"true\""),
                Ok((_, body)) => {
                    last_body = body;
                    false
                }
                Err(_) => false,
            }
        })
        .with_context(|| last_body)
    }

    /// Returns the process ID, if the member has been started.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Returns everything that the member has logged so far, across restarts.
    #[must_use]
    pub fn read_log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Returns the flags that switch this member's URLs, and those of `initial_members`, to `https://`.
    #[must_use]
    pub fn https_flags(&self, initial_members: &[Self]) -> Vec<String> {
        let (client, peer) = (format!("https://{}", self.client), format!("https://{}", self.peer));
        let listen = format!("https://{}", self.peer_listen);
        let initial_members: Vec<String> =
            initial_members.iter().map(|member| format!("{}=https://{}", member.name, member.peer)).collect();
        let flags = [
            ("--listen-client-urls", client.clone()),
            ("--advertise-client-urls", client),
            ("--listen-peer-urls", listen),
            ("--initial-advertise-peer-urls", peer),
            ("--initial-cluster", initial_members.join(",")),
        ];
        flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }

    /// Returns the URL at which the other members reach this member.
    #[must_use]
    pub fn peer_url(&self) -> String {
        format!("{}://{}", if self.is_secure { "https" } else { "http" }, self.peer)
    }

    /// Returns the value of a metric that has no labels.
    #[must_use]
    pub fn metric(&self, name: &str) -> Option<f64> {
        let (status, page) = http::get(&self.monitoring_address, "/metrics").ok()?;
        let line =
            page.lines().find(|line| line.split(' ').next() == Some(name)).filter(|_| status == 200)?;
        line.split(' ').nth(1)?.parse().ok()
    }
}

/// A set of members that bootstrap a cluster together.
#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
}

impl Cluster {
    /// Configures `size` members on free ports, with their data under `dir`, without starting them.
    pub fn configure(binary: &Path, dir: &Path, size: usize, flags: &[&str]) -> anyhow::Result<Self> {
        let placements: Vec<MemberPlacement> =
            (1..=size).map(|number| MemberPlacement::on_free_ports(dir.join(format!("m{number}")))).collect();
        Self::configure_at(binary, dir, &placements, flags)
    }

    /// Configures one member for each placement, without starting them. The logs are written to `dir`.
    pub fn configure_at(
        binary: &Path,
        dir: &Path,
        placements: &[MemberPlacement],
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let names: Vec<String> = (1..=placements.len()).map(|number| format!("m{number}")).collect();
        let initial_members: Vec<String> = names
            .iter()
            .zip(placements)
            .map(|(name, placement)| format!("{name}=http://{}", placement.peer))
            .collect();
        let members = names
            .iter()
            .zip(placements)
            .map(|(name, placement)| {
                let mut arguments: Vec<String> = [
                    ("--name", name.clone()),
                    ("--data-dir", placement.data_dir.display().to_string()),
                    ("--listen-peer-urls", format!("http://{}", placement.peer_listen)),
                    ("--initial-advertise-peer-urls", format!("http://{}", placement.peer)),
                    ("--listen-client-urls", format!("http://{}", placement.client)),
                    ("--advertise-client-urls", format!("http://{}", placement.client)),
                    ("--initial-cluster", initial_members.join(",")),
                ]
                .into_iter()
                .flat_map(|(flag, value)| [flag.to_owned(), value])
                .collect();
                arguments.extend(flags.iter().map(|&flag| flag.to_owned()));
                Member {
                    name: name.clone(),
                    client: placement.client.clone(),
                    peer: placement.peer.clone(),
                    monitoring_address: placement.client.clone(),
                    peer_listen: placement.peer_listen.clone(),
                    is_secure: false,
                    data_dir: placement.data_dir.clone(),
                    binary: binary.to_owned(),
                    environment: Vec::new(),
                    launcher: placement.launcher.clone(),
                    arguments,
                    log: dir.join(format!("{name}.log")),
                    process: None,
                }
            })
            .collect();
        Ok(Self { members })
    }

    /// Configures `size` members through snet-daemon configuration files.
    pub fn configure_snet(binary: &Path, dir: &Path, size: usize) -> anyhow::Result<Self> {
        let mut cluster = Self::configure(binary, dir, size, &[])?;
        let initial_members: Vec<String> =
            cluster.members.iter().map(|member| format!("{}={}", member.name, member.peer)).collect();
        for member in &mut cluster.members {
            let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
            let text = format!(
                r#"{{"payment_channel_storage_server": {{
                    "id": "{}", "schema": "http", "host": "127.0.0.1", "client_port": {}, "peer_port": {},
                    "token": "unique-token", "cluster": "{}", "startup_timeout": "1m", "data_dir": {:?},
                    "log_level": "info", "enabled": true
                }}}}"#,
                member.name,
                port(&member.client),
                port(&member.peer),
                initial_members.join(","),
                member.data_dir
            );
            let file = dir.join(format!("{}.json", member.name));
            std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            member.arguments = vec!["--snet-config".to_owned(), file.display().to_string()];
        }
        Ok(cluster)
    }

    /// Configures and starts `size` members, and waits until all are ready.
    pub fn start(binary: &Path, dir: &Path, size: usize) -> anyhow::Result<Self> {
        let mut cluster = Self::configure(binary, dir, size, &[])?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Makes all members require TLS and a client certificate from `ca` on both ports, starting with their
    /// next start.
    pub fn secure(&mut self, ca: &Ca, dir: &Path) {
        let urls: Vec<Vec<String>> =
            self.members.iter().map(|member| member.https_flags(&self.members)).collect();
        for (member, urls) in self.members.iter_mut().zip(urls) {
            let host = member.client.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
            let (cert, key) = ca.sign_for_host(dir, &format!("{}-server", member.name), host);
            member.is_secure = true;
            member.arguments.extend(urls);
            for prefix in ["", "peer-"] {
                member.arguments.extend([
                    format!("--{prefix}cert-file={}", cert.display()),
                    format!("--{prefix}key-file={}", key.display()),
                    format!("--{prefix}trusted-ca-file={}", ca.file.display()),
                    format!("--{prefix}client-cert-auth"),
                ]);
            }
        }
    }

    /// Like [`Self::secure`], but also serves health and metrics on a plaintext port.
    pub fn secure_with_plaintext_monitoring(&mut self, ca: &Ca, dir: &Path) {
        self.secure(ca, dir);
        for member in &mut self.members {
            let host = member.client.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
            member.monitoring_address = format!("{host}:{}", free_port());
            let urls = format!("https://{},http://{}", member.client, member.monitoring_address);
            member.arguments.extend(["--listen-client-urls".to_owned(), urls]);
        }
    }

    /// Starts the members that are not running, and waits until all are ready.
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        for member in &mut self.members {
            if member.process.is_none() {
                member.start()?;
            }
        }
        self.members.iter_mut().try_for_each(Member::wait_ready)
    }

    /// Returns all client addresses, separated by commas.
    #[must_use]
    pub fn endpoints(&self) -> String {
        self.members.iter().map(|member| member.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns all client addresses as `https://` URLs, separated by commas.
    #[must_use]
    pub fn secured_endpoints(&self) -> String {
        let urls: Vec<String> =
            self.members.iter().map(|member| format!("https://{}", member.client)).collect();
        urls.join(",")
    }

    /// Waits for a leader and returns its index in `members`.
    pub fn leader(&self) -> anyhow::Result<usize> {
        let mut leader = None;
        wait_until("the cluster has a leader", || {
            leader = self.members.iter().position(|member| {
                member.process.is_some()
                    && member.metric("etcd_server_is_leader").is_some_and(|value| value > 0.0)
            });
            leader.is_some()
        })?;
        leader.context("the cluster has no leader")
    }

    /// Stops all members with SIGTERM.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        for member in self.members.iter_mut().filter(|member| member.process.is_some()) {
            let status = member.terminate(WAIT_MAX)?;
            anyhow::ensure!(status.success(), "{} exited with {status}", member.name);
        }
        Ok(())
    }
}
