//! Runs the lines of a script.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies_wire::PrivateKey;
use tokio::net::TcpStream;

use crate::{split_at_first, take_word};

/// The limit on the calls of one script, which bounds the time that a fuzzer's input takes.
const CALLS_MAX: usize = 200;

/// The addresses of one member's APIs. A call to an API without an address fails.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// The port for etcd v3 and balsa.
    pub etcd3: Option<SocketAddr>,
    pub etcd2: Option<SocketAddr>,
    pub colonies: Option<SocketAddr>,
    /// The private key of the Colonies server's owner, in hexadecimal. Scripts call this signer `server`.
    pub colonies_server_key: String,
    pub eventstore: Option<SocketAddr>,
    pub eventstore_tcp: Option<SocketAddr>,
}

/// The state of one run of a script. Dropping it closes its connections.
pub struct Session<'a> {
    pub(crate) endpoints: &'a Endpoints,
    namespace: String,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) tcp: Option<TcpStream>,
    /// The calls that stay open until the session ends.
    pub(crate) open_calls: Vec<Box<dyn Any>>,
}

impl<'a> Session<'a> {
    /// Creates a session. Sessions with the same namespace use the same colony, streams and keys.
    #[must_use]
    pub fn new(endpoints: &'a Endpoints, namespace: u64) -> Self {
        // The length is a multiple of three, so that scripts can append to the base64 form.
        let namespace = format!("n{namespace:017x}");
        let variables =
            [("ns64".to_owned(), STANDARD.encode(&namespace)), ("ns".to_owned(), namespace.clone())];
        Self { endpoints, namespace, variables: variables.into(), tcp: None, open_calls: Vec::new() }
    }

    /// Runs a script up to its first call that fails or takes longer than `timeout`.
    ///
    /// # Errors
    /// Returns that call's line and the reason.
    pub async fn run(mut self, script: &[u8], timeout: Duration) -> anyhow::Result<()> {
        for line in calls(script) {
            self.call_within(line, timeout).await?;
        }
        Ok(())
    }

    /// Runs all calls of a script, and abandons each one after `timeout`. Returns whether all succeeded.
    pub async fn run_past_errors(mut self, script: &[u8], timeout: Duration) -> bool {
        let mut all_succeeded = true;
        for line in calls(script) {
            all_succeeded &= self.call_within(line, timeout).await.is_ok();
        }
        all_succeeded
    }

    async fn call_within(&mut self, line: &[u8], timeout: Duration) -> anyhow::Result<()> {
        let optional = line.strip_prefix(b"try ");
        let expanded = self.expand(optional.unwrap_or(line));
        let describe = || String::from_utf8_lossy(line).into_owned();
        match tokio::time::timeout(timeout, self.call(&expanded)).await {
            Ok(_) if optional.is_some() => Ok(()),
            Ok(result) => result.with_context(describe),
            Err(elapsed) => {
                // The connection may be in the middle of a package.
                self.tcp = None;
                Err(elapsed).with_context(describe)
            }
        }
    }

    async fn call(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let open = line.strip_prefix(b"open ");
        let mut rest = open.unwrap_or(line);
        match take_word(&mut rest).as_str() {
            "colonies" => self.call_colonies(rest).await,
            "pubsub" => self.subscribe_to_colonies(rest).await,
            "http" => self.call_http(rest, open.is_some()).await,
            "grpc" => self.call_grpc(rest, open.is_some()).await,
            "tcp" => self.call_tcp(rest).await,
            "tcp-bytes" => self.send_tcp_bytes(rest).await,
            other => bail!("unknown kind of call {other:?}"),
        }
    }

    /// Replaces the variables in a line. An unknown variable is empty.
    fn expand(&self, mut line: &[u8]) -> Vec<u8> {
        let mut expanded = Vec::new();
        while let Some(start) = line.windows(2).position(|pair| pair == b"${") {
            let (name, rest) = split_at_first(&line[start + 2..], b'}');
            let name = String::from_utf8_lossy(name);
            let value = match name.strip_prefix("id:") {
                Some(signer) => self.key(signer).map(|key| hex::encode(key.identity())).ok(),
                None => self.variables.get(&*name).cloned(),
            };
            expanded.extend_from_slice(&line[..start]);
            expanded.extend_from_slice(value.unwrap_or_default().as_bytes());
            line = rest;
        }
        expanded.extend_from_slice(line);
        expanded
    }

    /// Returns the key of a signer. All keys except the server's are derived from the namespace.
    pub(crate) fn key(&self, signer: &str) -> anyhow::Result<PrivateKey> {
        if signer == "server" {
            return Ok(self.endpoints.colonies_server_key.parse()?);
        }
        let secret = quorate_colonies_wire::hash(format!("{}/{signer}", self.namespace).as_bytes());
        Ok(hex::encode(secret).parse()?)
    }
}

fn calls(script: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = script.split(|byte| *byte == b'\n');
    lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")).take(CALLS_MAX)
}

pub(crate) async fn connect(addr: Option<SocketAddr>) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(addr.context("the member does not serve this API")?).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
