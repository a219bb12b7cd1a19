//! What commands share: where the servers are, who asks, and how answers are shown.

use std::fmt::Display;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use clap::Args;
use quorate::client::ClientTls;
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::Log;
use quorate_command::print::write;
use quorate_command::table::Table;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{Address, Client};

const PORT_DEFAULT: u16 = 50080;
const SHARED: &str = "Options of all commands";

/// Where the servers are.
#[derive(Clone, Debug, Default, Args)]
pub struct At {
    /// Server, or several separated by commas, each with a port of its own if need be; the first that can be reached is asked.
    #[arg(long, global = true, help_heading = SHARED, value_name = "HOST[:PORT],...")]
    pub host: Option<String>,
    /// Port of the server's API.
    #[arg(long, global = true, help_heading = SHARED, allow_negative_numbers = true)]
    pub port: Option<i32>,
}

/// How commands answer, and whether they use TLS.
#[derive(Clone, Debug, Default, Args)]
pub struct Ways {
    /// Say more on standard error.
    #[arg(short, long, global = true, help_heading = SHARED)]
    pub verbose: bool,
    /// Without TLS.
    #[arg(long, global = true, help_heading = SHARED)]
    pub insecure: bool,
    /// With TLS, trust whoever answers.
    #[arg(long = "skip-tls-verify", global = true, help_heading = SHARED)]
    pub skip_tls_verify: bool,
    /// Print what is asked for, or was made, as JSON; logs that are followed, one line of it each.
    #[arg(long, global = true, help_heading = SHARED)]
    pub json: bool,
}

/// A variable that is set to something.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// A variable that is `true` or `false`. Anything else is an error: what was meant to turn TLS on must not leave it off.
pub fn switch(name: &str) -> anyhow::Result<Option<bool>> {
    let read = |text: String| text.parse().map_err(|_| anyhow!("{name}: {text:?} is neither true nor false"));
    variable(name).map(read).transpose()
}

/// TLS that trusts anyone, or else the CAs of `SSL_CERT_FILE` or of the system.
pub fn trusting(anyone: bool) -> anyhow::Result<ClientTls> {
    Ok(match variable("SSL_CERT_FILE") {
        _ if anyone => ClientTls::new().insecure_trust_anyone(),
        Some(file) => ClientTls::new().ca_file(file),
        None => {
            ClientTls::new().ca_file(quorate_api_etcd3::discovery::system_cas().context("set SSL_CERT_FILE")?)
        }
    })
}

fn first_of(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| variable(name))
}

/// Whose key signs.
#[derive(Clone, Copy, Debug)]
pub enum Signer {
    Server,
    Colony,
    Member,
}

impl Signer {
    /// The newer name first.
    fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Server => &["COLONIES_SERVER_PRVKEY"],
            Self::Colony => &["COLONIES_COLONY_PRVKEY"],
            Self::Member => &["COLONIES_PRVKEY", "COLONIES_EXECUTOR_PRVKEY"],
        }
    }
}

/// Ready to ask.
pub struct Session {
    pub client: Client,
    pub json: bool,
}

impl Session {
    pub fn new(at: &At, ways: &Ways) -> anyhow::Result<Self> {
        let port = match at.port.filter(|port| *port >= 0) {
            Some(port) => Some(port.to_string()),
            None => first_of(&["COLONIES_SERVER_PORT", "COLONIES_SERVER_HTTP_PORT"]),
        };
        let port =
            port.map(|text| text.parse().with_context(|| format!("{text:?} is no port"))).transpose()?;
        let host =
            at.host.clone().or_else(|| first_of(&["COLONIES_SERVER_HOST", "COLONIES_SERVER_HTTP_HOST"]));
        let host = host.unwrap_or_else(|| "localhost".to_owned());
        let servers = host.split(',').map(|one| address(one, port.unwrap_or(PORT_DEFAULT))).collect();
        let tls = switch("COLONIES_TLS")?.or(switch("COLONIES_SERVER_TLS")?);
        let has_tls = !ways.insecure && tls.unwrap_or(false);
        Ok(Self {
            client: Client::new(servers, has_tls.then(|| trusting(ways.skip_tls_verify)).transpose()?),
            json: ways.json,
        })
    }

    /// The key that was given, or that of the environment.
    pub fn key(&self, given: Option<&str>, signer: Signer) -> anyhow::Result<PrivateKey> {
        let variables = signer.variables();
        let text = given.map(str::to_owned).or_else(|| first_of(variables));
        let text = text.with_context(|| format!("whose key signs this? Set {}", variables.join(" or ")))?;
        let from = variables.iter().find(|name| given.is_none() && variable(name).is_some());
        text.trim()
            .parse()
            .map_err(|error| anyhow!("{}: {error}", from.unwrap_or(&"the key on the command line")))
    }

    /// Calls as somebody, and reads what comes back.
    pub async fn ask<T: DeserializeOwned>(&self, kind: &str, key: &PrivateKey, message: Value) -> anyhow::Result<T> {
        let answer = self.client.call(kind, Some(key), message).await?;
        // Lists that are empty may come as null.
        let answer = if answer.is_null() { Value::Array(Vec::new()) } else { answer };
        serde_json::from_value(answer).context("the server's answer makes no sense")
    }

    /// The same for a call that makes something, which `--json` prints.
    pub async fn make<T: DeserializeOwned + Serialize>(
        &self,
        kind: &str,
        key: &PrivateKey,
        message: Value,
    ) -> anyhow::Result<T> {
        let made = self.ask(kind, key, message).await?;
        self.either(&made, "")?;
        Ok(made)
    }

    /// Calls as somebody where no more than the success matters.
    pub async fn tell(&self, kind: &str, key: &PrivateKey, message: Value) -> anyhow::Result<()> {
        self.client.call(kind, Some(key), message).await.map(drop)
    }

    /// Prints rows as a table, or what they are of as JSON.
    pub fn rows<T: Serialize>(
        &self,
        all: &[T],
        heads: &[&str],
        row: impl Fn(&T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        let mut table = Table::new(heads);
        all.iter().for_each(|one| table.row(row(one)));
        self.either(&all, table)
    }

    /// Prints the fields of one thing below each other, or JSON.
    pub fn one<T: Serialize>(&self, thing: &T) -> anyhow::Result<()> {
        self.either(thing, fields_of(&serde_json::to_value(thing)?))
    }

    /// The same, and people see its `state` by that name.
    pub fn one_in_state<T: Serialize>(&self, thing: &T, state: String) -> anyhow::Result<()> {
        let mut value = serde_json::to_value(thing)?;
        value["state"] = state.into();
        self.either(thing, fields_of(&value))
    }

    /// Prints `thing` as JSON, or `text`.
    pub fn either<T: Serialize>(&self, thing: &T, text: impl Display) -> anyhow::Result<()> {
        either(self.json, thing, text)
    }

    /// Prints logs that come bit by bit, a line each.
    pub fn logs(&self, logs: &[Log], line: impl Fn(&Log) -> String) -> anyhow::Result<()> {
        logs.iter().try_for_each(|log| {
            let line = if self.json { serde_json::to_string(log)? } else { line(log) };
            write(format!("{line}\n").as_bytes())
        })
    }
}

/// Prints `thing` as JSON where that is asked for, or else `text`.
pub fn either<T: Serialize>(json: bool, thing: &T, text: impl Display) -> anyhow::Result<()> {
    let text = if json { serde_json::to_string_pretty(thing)? + "\n" } else { text.to_string() };
    write(text.as_bytes())
}

fn fields_of(value: &Value) -> Table {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    fields("", value, &mut table);
    table
}

/// What is within an object gets its name before its own.
fn fields(above: &str, value: &Value, table: &mut Table) {
    match value {
        Value::Object(all) if !all.is_empty() => {
            for (name, value) in all {
                let name = if above.is_empty() { name.clone() } else { format!("{above}.{name}") };
                fields(&name, value, table);
            }
        }
        Value::String(text) => table.row([above.to_owned(), text.clone()]),
        other => table.row([above.to_owned(), other.to_string()]),
    }
}

fn address(text: &str, port: u16) -> Address {
    let whole = || Address { host: text.trim().to_owned(), port };
    match text.trim().rsplit_once(':') {
        Some((host, own)) if !host.contains(':') || host.ends_with(']') => own
            .parse()
            .map(|port| Address { host: host.trim_matches(['[', ']']).to_owned(), port })
            .unwrap_or_else(|_| whole()),
        _ => whole(),
    }
}

/// The colony that a command is about.
pub fn colony(given: Option<&str>) -> anyhow::Result<String> {
    let name = given.map(str::to_owned).or_else(|| variable("COLONIES_COLONY_NAME"));
    name.context("which colony? Set COLONIES_COLONY_NAME")
}

/// A file with JSON.
pub fn read_json(path: &Path) -> anyhow::Result<Value> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} is no JSON", path.display()))
}

pub fn state_text(state: i64) -> String {
    ["Waiting", "Running", "Successful", "Failed", "Cancelled"]
        .get(usize::try_from(state).unwrap_or(usize::MAX))
        .map_or_else(|| state.to_string(), |&text| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_named_with_and_without_ports() {
        let read = |text| (address(text, 1).host, address(text, 1).port);
        assert_eq!(read("localhost"), ("localhost".to_owned(), 1));
        assert_eq!(read("h:7"), ("h".to_owned(), 7));
        assert_eq!(read("::1"), ("::1".to_owned(), 1));
        assert_eq!(read("[::1]:7"), ("::1".to_owned(), 7));
    }
}
