//! Three Colonies servers on this host, and a client that sends signed requests to them.
//!
//! Invariant: dropping [`ColoniesServers`] kills every process that it started.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies_wire::PrivateKey;
use quorate_http::{HttpConnection, read_body};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::postgres::{Postgres, run_checked};
use crate::cluster::free_addresses;
use crate::usage;

const SERVERS: usize = 3;
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const COLONIES_ENVIRONMENT: [(&str, &str); 6] = [
    ("TZ", "UTC"),
    ("COLONIES_TLS", "false"),
    ("COLONIES_SERVER_HOST", "localhost"),
    ("COLONIES_DB_HOST", "localhost"),
    ("COLONIES_DB_USER", "postgres"),
    ("COLONIES_DB_PASSWORD", "unused"),
];

/// Three running Colonies servers, and their database if they are the original implementation.
pub struct ColoniesServers {
    children: Vec<Child>,
    data: PathBuf,
    apis: Vec<String>,
    database: Option<Postgres>,
}

impl ColoniesServers {
    /// Bootstraps a cluster in `dir`, and waits until all servers respond. If `database` is set, `program` is
    /// the original Colonies binary.
    pub async fn start(
        program: &Path,
        dir: &Path,
        owner: &PrivateKey,
        database: Option<Postgres>,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let addresses = free_addresses(4 * SERVERS)?;
        let port = |kind: usize, server: usize| {
            addresses[kind * SERVERS + server].rsplit(':').next().unwrap_or_default()
        };
        let all: Vec<_> = (0..SERVERS)
            .map(|index| {
                format!("s{index}=127.0.0.1:{}:{}:{}", port(1, index), port(3, index), port(0, index))
            })
            .collect();
        let mut servers = Self {
            children: Vec::new(),
            data: dir.join("data"),
            apis: addresses[..SERVERS].to_vec(),
            database,
        };
        let command = |index| {
            let mut command = Command::new(program);
            command.env_clear().env("COLONIES_SERVER_ID", hex::encode(owner.identity()));
            match &servers.database {
                Some(database) => {
                    command.envs(COLONIES_ENVIRONMENT).env("COLONIES_DB_PORT", &database.port).envs(
                        ["COLONIES_SERVER_PORT", "COLONIES_SERVER_HTTP_PORT"]
                            .map(|name| (name, port(0, index))),
                    )
                }
                None => command.arg("colonies"),
            };
            command
        };
        if servers.database.is_some() {
            run_checked(command(0).args(["database", "create"]))?;
        }
        for index in 0..SERVERS {
            let mut command = command(index);
            command.args(["server", "start", "--insecure", "--etcdhost", "127.0.0.1"]);
            for (kind, flag) in
                ["--port", "--etcdpeerport", "--etcdclientport", "--relayport"].into_iter().enumerate()
            {
                command.args([flag, port(kind, index)]);
            }
            command.args(["--etcdname", &format!("s{index}"), "--initial-cluster", &all.join(",")]);
            command.arg("--etcddatadir").arg(&servers.data);
            let log = std::fs::File::create(dir.join(format!("s{index}.log")))?;
            command.stdout(log.try_clone()?).stderr(log);
            servers
                .children
                .push(command.spawn().with_context(|| format!("cannot start {}", program.display()))?);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        for index in 0..SERVERS {
            let probe =
                async || servers.connect(index, owner.clone()).await?.send("getcoloniesmsg", json!({})).await;
            while let Err(error) = probe().await {
                ensure!(Instant::now() < deadline, "{error}; the logs are in {}", dir.display());
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(servers)
    }

    /// Opens a connection to the server selected round-robin by `number`.
    pub async fn connect(&self, number: usize, key: PrivateKey) -> anyhow::Result<SignedClient> {
        let stream = TcpStream::connect(&self.apis[number % SERVERS])
            .await
            .context("cannot connect (check ulimit -n)")?;
        stream.set_nodelay(true)?;
        Ok(SignedClient { connection: HttpConnection::new(stream).await?, key })
    }

    /// Returns the total CPU time of all servers and their database.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.children
            .iter()
            .map(|child| usage::cpu_time(child.id()))
            .chain(self.database.as_ref().map(Postgres::cpu_time))
            .sum()
    }

    /// Returns the average memory and disk use per server, in MiB.
    pub fn footprint_mib(&self) -> anyhow::Result<[u64; 2]> {
        let memory: anyhow::Result<u64> =
            self.children.iter().map(|child| usage::resident_bytes(child.id())).sum();
        Ok([memory?, usage::allocated_bytes(&self.data)?].map(|bytes| (bytes / SERVERS as u64) >> 20))
    }
}

impl Drop for ColoniesServers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // An error means that the process has already exited.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}

/// A connection to one server, with the key that signs its requests.
pub struct SignedClient {
    connection: HttpConnection,
    key: PrivateKey,
}

impl SignedClient {
    pub async fn request<T: DeserializeOwned>(
        &mut self,
        kind: &str,
        mut message: Value,
    ) -> anyhow::Result<T> {
        #[derive(Deserialize)]
        struct ResponseEnvelope<'a> {
            payload: &'a str,
            error: bool,
        }
        message["msgtype"] = kind.into();
        let payload = STANDARD.encode(message.to_string());
        let body = json!({ "payloadtype": kind, "signature": self.key.sign(&payload), "payload": payload });
        let request =
            http::Request::post("/api").header("host", "localhost").body(body.to_string().into())?;
        let body = read_body(self.connection.send(request).await?.into_body(), RESPONSE_BYTES_MAX).await?;
        let response: ResponseEnvelope<'_> = serde_json::from_slice(&body)?;
        let payload = STANDARD.decode(response.payload)?;
        ensure!(!response.error, "{kind}: {}", String::from_utf8_lossy(&payload));
        Ok(serde_json::from_slice(&payload)?)
    }

    pub async fn send(&mut self, kind: &str, message: Value) -> anyhow::Result<()> {
        self.request::<IgnoredAny>(kind, message).await.map(drop)
    }
}
