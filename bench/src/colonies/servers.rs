//! Three servers of Colonies on this machine, and signed calls to them.
//!
//! Invariant: a process that was started here is dead when its [`Servers`] are dropped.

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

use super::postgres::{Postgres, succeed};
use crate::cluster::free_addresses;
use crate::usage;

const SERVERS: usize = 3;
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const START_MAX: Duration = Duration::from_secs(120);
const THEIR_SETTINGS: [(&str, &str); 6] = [
    ("TZ", "UTC"),
    ("COLONIES_TLS", "false"),
    ("COLONIES_SERVER_HOST", "localhost"),
    ("COLONIES_DB_HOST", "localhost"),
    ("COLONIES_DB_USER", "postgres"),
    ("COLONIES_DB_PASSWORD", "unused"),
];

pub struct Servers {
    children: Vec<Child>,
    data: PathBuf,
    apis: Vec<String>,
    database: Option<Postgres>,
}

impl Servers {
    /// Founds a cluster in `folder`, and waits until all serve. With a database, `program` is Colonies' own.
    pub async fn start(
        program: &Path,
        folder: &Path,
        owner: &PrivateKey,
        database: Option<Postgres>,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let addresses = free_addresses(4 * SERVERS)?;
        let port = |kind: usize, server: usize| {
            addresses[kind * SERVERS + server].rsplit(':').next().unwrap_or_default()
        };
        let all: Vec<_> = (0..SERVERS)
            .map(|at| format!("s{at}=127.0.0.1:{}:{}:{}", port(1, at), port(3, at), port(0, at)))
            .collect();
        let mut servers = Self {
            children: Vec::new(),
            data: folder.join("data"),
            apis: addresses[..SERVERS].to_vec(),
            database,
        };
        let command = |at| {
            let mut command = Command::new(program);
            command.env_clear().env("COLONIES_SERVER_ID", hex::encode(owner.identity()));
            match &servers.database {
                Some(database) => command.envs(THEIR_SETTINGS).env("COLONIES_DB_PORT", &database.port).envs(
                    ["COLONIES_SERVER_PORT", "COLONIES_SERVER_HTTP_PORT"].map(|name| (name, port(0, at))),
                ),
                None => command.arg("colonies"),
            };
            command
        };
        if servers.database.is_some() {
            succeed(command(0).args(["database", "create"]))?;
        }
        for at in 0..SERVERS {
            let mut command = command(at);
            command.args(["server", "start", "--insecure", "--etcdhost", "127.0.0.1"]);
            for (kind, flag) in
                ["--port", "--etcdpeerport", "--etcdclientport", "--relayport"].into_iter().enumerate()
            {
                command.args([flag, port(kind, at)]);
            }
            command.args(["--etcdname", &format!("s{at}"), "--initial-cluster", &all.join(",")]);
            command.arg("--etcddatadir").arg(&servers.data);
            let log = std::fs::File::create(folder.join(format!("s{at}.log")))?;
            command.stdout(log.try_clone()?).stderr(log);
            servers
                .children
                .push(command.spawn().with_context(|| format!("cannot start {}", program.display()))?);
        }
        let deadline = Instant::now() + START_MAX;
        for at in 0..SERVERS {
            let ask =
                async || servers.caller(at, owner.clone()).await?.tell("getcoloniesmsg", json!({})).await;
            while let Err(error) = ask().await {
                ensure!(Instant::now() < deadline, "{error}; the logs are in {}", folder.display());
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(servers)
    }

    /// Callers are spread over the servers by their numbers.
    pub async fn caller(&self, number: usize, key: PrivateKey) -> anyhow::Result<Caller> {
        let stream = TcpStream::connect(&self.apis[number % SERVERS])
            .await
            .context("no connection (see ulimit -n)")?;
        stream.set_nodelay(true)?;
        Ok(Caller { connection: HttpConnection::new(stream).await?, key })
    }

    /// Of all servers and their database together.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.children
            .iter()
            .map(|child| usage::cpu_time(child.id()))
            .chain(self.database.as_ref().map(Postgres::cpu_time))
            .sum()
    }

    /// Memory and disk of a server, on average, in MiB.
    pub fn footprint_mib(&self) -> anyhow::Result<[u64; 2]> {
        let memory: anyhow::Result<u64> =
            self.children.iter().map(|child| usage::resident_bytes(child.id())).sum();
        Ok([memory?, usage::allocated_bytes(&self.data)?].map(|bytes| (bytes / SERVERS as u64) >> 20))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // An error means that it is dead already.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}

/// Somebody with a key and a connection.
pub struct Caller {
    connection: HttpConnection,
    key: PrivateKey,
}

impl Caller {
    pub async fn ask<T: DeserializeOwned>(&mut self, kind: &str, mut message: Value) -> anyhow::Result<T> {
        #[derive(Deserialize)]
        struct Answer<'a> {
            payload: &'a str,
            error: bool,
        }
        message["msgtype"] = kind.into();
        let payload = STANDARD.encode(message.to_string());
        let body = json!({ "payloadtype": kind, "signature": self.key.sign(&payload), "payload": payload });
        let request =
            http::Request::post("/api").header("host", "localhost").body(body.to_string().into())?;
        let body = read_body(self.connection.send(request).await?.into_body(), RESPONSE_BYTES_MAX).await?;
        let answer: Answer<'_> = serde_json::from_slice(&body)?;
        let payload = STANDARD.decode(answer.payload)?;
        ensure!(!answer.error, "{kind}: {}", String::from_utf8_lossy(&payload));
        Ok(serde_json::from_slice(&payload)?)
    }

    pub async fn tell(&mut self, kind: &str, message: Value) -> anyhow::Result<()> {
        self.ask::<IgnoredAny>(kind, message).await.map(drop)
    }
}
