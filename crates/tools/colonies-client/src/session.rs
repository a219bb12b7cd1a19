//! State shared by the client commands: server addresses, signing keys and output formatting.

use std::fmt::Display;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use clap::Args;
use quorate::client::ClientTls;
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::Log;
use quorate_command::print::write;
use quorate_command::table::TextTable;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{ColoniesClient, ServerAddress};

const PORT_DEFAULT: u16 = 50080;
const GLOBAL_HEADING: &str = "Global options";

/// The flags that select the servers.
#[derive(Clone, Debug, Default, Args)]
pub struct ServerAddressArgs {
    /// Server address, or a comma-separated list, each with an optional port; the first reachable server is
    /// used.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, value_name = "HOST[:PORT],...")]
    pub host: Option<String>,
    /// API port of the server.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, allow_negative_numbers = true)]
    pub port: Option<i32>,
}

/// The global flags for output and TLS.
#[derive(Clone, Debug, Default, Args)]
pub struct GlobalOptions {
    /// Log more detail to standard error.
    #[arg(short, long, global = true, help_heading = GLOBAL_HEADING)]
    pub verbose: bool,
    /// Disable TLS.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub insecure: bool,
    /// Do not verify the server's TLS certificate.
    #[arg(long = "skip-tls-verify", global = true, help_heading = GLOBAL_HEADING)]
    pub skip_tls_verify: bool,
    /// Print results as JSON; followed logs are printed as one JSON object per line.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub json: bool,
}

/// Returns an environment variable if it is set and not empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads a boolean environment variable. Any value other than `true` or `false` is an error, so that a typo
/// cannot leave TLS disabled.
pub fn bool_variable(name: &str) -> anyhow::Result<Option<bool>> {
    let read = |text: String| text.parse().map_err(|_| anyhow!("{name} must be true or false, not {text:?}"));
    variable(name).map(read).transpose()
}

/// Returns TLS settings that skip verification, or that trust the CAs in `SSL_CERT_FILE` or the system's CAs.
pub fn client_tls(skip_verify: bool) -> anyhow::Result<ClientTls> {
    Ok(match variable("SSL_CERT_FILE") {
        _ if skip_verify => ClientTls::new().insecure_trust_anyone(),
        Some(file) => ClientTls::new().ca_file(file),
        None => ClientTls::new().ca_file(
            quorate_api_etcd3::discovery::system_cas()
                .context("cannot find the system's CA certificates; set SSL_CERT_FILE")?,
        ),
    })
}

fn first_variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| variable(name))
}

/// The role whose key signs a request.
#[derive(Clone, Copy, Debug)]
pub enum Signer {
    Server,
    Colony,
    Member,
}

impl Signer {
    /// Returns the environment variables that may hold the key, newest name first.
    fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Server => &["COLONIES_SERVER_PRVKEY"],
            Self::Colony => &["COLONIES_COLONY_PRVKEY"],
            Self::Member => &["COLONIES_PRVKEY", "COLONIES_EXECUTOR_PRVKEY"],
        }
    }
}

/// A configured client and output format.
pub struct ClientSession {
    pub client: ColoniesClient,
    pub json: bool,
}

impl ClientSession {
    pub fn new(server_args: &ServerAddressArgs, options: &GlobalOptions) -> anyhow::Result<Self> {
        let port = match server_args.port.filter(|port| *port >= 0) {
            Some(port) => Some(port.to_string()),
            None => first_variable(&["COLONIES_SERVER_HTTP_PORT", "COLONIES_SERVER_PORT"]),
        };
        let port = port
            .map(|text| text.parse().with_context(|| format!("{text:?} is not a valid port")))
            .transpose()?;
        let host = server_args
            .host
            .clone()
            .or_else(|| first_variable(&["COLONIES_SERVER_HOST", "COLONIES_SERVER_HTTP_HOST"]));
        let host = host.unwrap_or_else(|| "localhost".to_owned());
        let servers =
            host.split(',').map(|entry| parse_address(entry, port.unwrap_or(PORT_DEFAULT))).collect();
        let tls = bool_variable("COLONIES_TLS")?.or(bool_variable("COLONIES_SERVER_TLS")?);
        let has_tls = !options.insecure && tls.unwrap_or(false);
        Ok(Self {
            client: ColoniesClient::new(
                servers,
                has_tls.then(|| client_tls(options.skip_tls_verify)).transpose()?,
            ),
            json: options.json,
        })
    }

    /// Parses the key from the command line, or else from the environment.
    pub fn key(&self, explicit: Option<&str>, signer: Signer) -> anyhow::Result<PrivateKey> {
        let variables = signer.variables();
        let text = explicit.map(str::to_owned).or_else(|| first_variable(variables));
        let text = text.with_context(|| {
            format!("no private key to sign the request with; set {}", variables.join(" or "))
        })?;
        let from = variables.iter().find(|name| explicit.is_none() && variable(name).is_some());
        text.trim()
            .parse()
            .map_err(|error| anyhow!("{}: {error}", from.unwrap_or(&"the key on the command line")))
    }

    /// Sends a signed request and deserializes the response.
    pub async fn request<T: DeserializeOwned>(
        &self,
        kind: &str,
        key: &PrivateKey,
        message: Value,
    ) -> anyhow::Result<T> {
        let response = self.client.call(kind, Some(key), message).await?;
        // Empty lists may be encoded as null.
        let response = if response.is_null() { Value::Array(Vec::new()) } else { response };
        serde_json::from_value(response).context("cannot parse the server's response")
    }

    /// Like `request`, for a request that creates an object. With `--json`, prints that object.
    pub async fn create<T: DeserializeOwned + Serialize>(
        &self,
        kind: &str,
        key: &PrivateKey,
        message: Value,
    ) -> anyhow::Result<T> {
        let created = self.request(kind, key, message).await?;
        self.print_json_or_text(&created, "")?;
        Ok(created)
    }

    /// Sends a signed request and discards the response.
    pub async fn send(&self, kind: &str, key: &PrivateKey, message: Value) -> anyhow::Result<()> {
        self.client.call(kind, Some(key), message).await.map(drop)
    }

    /// Prints `items` as a table, or as JSON.
    pub fn print_rows<T: Serialize>(
        &self,
        items: &[T],
        headers: &[&str],
        row: impl Fn(&T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        let mut table = TextTable::new(headers);
        items.iter().for_each(|item| table.add_row(row(item)));
        self.print_json_or_text(&items, table)
    }

    /// Prints one object with a field per line, or as JSON.
    pub fn print_object<T: Serialize>(&self, object: &T) -> anyhow::Result<()> {
        self.print_json_or_text(object, field_table(&serde_json::to_value(object)?))
    }

    /// Like `ClientSession::print_object`, but the table shows the name `state` in place of the numeric
    /// state.
    pub fn print_object_with_state<T: Serialize>(&self, object: &T, state: String) -> anyhow::Result<()> {
        let mut value = serde_json::to_value(object)?;
        value["state"] = state.into();
        self.print_json_or_text(object, field_table(&value))
    }

    /// Prints `object` as JSON with `--json`, and `text` otherwise.
    pub fn print_json_or_text<T: Serialize>(&self, object: &T, text: impl Display) -> anyhow::Result<()> {
        print_json_or_text(self.json, object, text)
    }

    /// Prints a batch of followed log entries as `text` formats them, or as one JSON object per line.
    pub fn print_logs(&self, entries: &[Log], text: impl Fn(&Log) -> String) -> anyhow::Result<()> {
        entries.iter().try_for_each(|log| {
            let text = if self.json { serde_json::to_string(log)? + "\n" } else { text(log) };
            write(text.as_bytes())
        })
    }
}

/// Prints `object` as JSON if `json` is set, and `text` otherwise.
pub fn print_json_or_text<T: Serialize>(json: bool, object: &T, text: impl Display) -> anyhow::Result<()> {
    let text = if json { serde_json::to_string_pretty(object)? + "\n" } else { text.to_string() };
    write(text.as_bytes())
}

fn field_table(value: &Value) -> TextTable {
    let mut table = TextTable::new(&["FIELD", "VALUE"]);
    add_fields("", value, &mut table);
    table
}

/// Adds the fields of `value` to `table`, naming nested fields by their dotted path.
fn add_fields(prefix: &str, value: &Value, table: &mut TextTable) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                let name = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                add_fields(&name, value, table);
            }
        }
        Value::String(text) => table.add_row([prefix.to_owned(), text.clone()]),
        other => table.add_row([prefix.to_owned(), other.to_string()]),
    }
}

fn parse_address(text: &str, port: u16) -> ServerAddress {
    let without_port = || ServerAddress { host: text.trim().to_owned(), port };
    match text.trim().rsplit_once(':') {
        Some((host, port_text)) if !host.contains(':') || host.ends_with(']') => port_text
            .parse()
            .map(|port| ServerAddress { host: host.trim_matches(['[', ']']).to_owned(), port })
            .unwrap_or_else(|_| without_port()),
        _ => without_port(),
    }
}

/// Returns the colony name from the command line, or else from the environment.
pub fn colony_name(explicit: Option<&str>) -> anyhow::Result<String> {
    let name = explicit.map(str::to_owned).or_else(|| variable("COLONIES_COLONY_NAME"));
    name.context("no colony specified; set COLONIES_COLONY_NAME")
}

/// Reads and parses a JSON file.
pub fn read_json(path: &Path) -> anyhow::Result<Value> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} is not valid JSON", path.display()))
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
    fn addresses_are_parsed_with_and_without_ports() {
        let read = |text| (parse_address(text, 1).host, parse_address(text, 1).port);
        assert_eq!(read("localhost"), ("localhost".to_owned(), 1));
        assert_eq!(read("h:7"), ("h".to_owned(), 7));
        assert_eq!(read("::1"), ("::1".to_owned(), 1));
        assert_eq!(read("[::1]:7"), ("::1".to_owned(), 7));
    }
}
