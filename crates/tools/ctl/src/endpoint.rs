//! `ctl endpoint`: queries each endpoint individually, all of them concurrently.

use std::time::Instant;

use anyhow::ensure;
use clap::{Args, Subcommand};
use quorate::client::{Client, Error, ErrorKind, HashKvResponse, StatusResponse};
use serde_json::json;

use super::json::{self, JsonObjectBuilder};
use super::printer::{OutputFormat, Printer};

/// The key that the health check reads. Its value does not matter.
const HEALTH_KEY: &str = "health";

#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Show each endpoint's version, database size, role and log position.
    Status(EndpointSelection),
    /// Check that each endpoint can serve a linearizable read, and show the latency.
    Health(EndpointSelection),
    /// Print a hash of the keys; all members have the same hash at the same revision.
    Hashkv {
        /// Revision to hash at; 0 means the latest.
        #[arg(long, default_value_t = 0)]
        rev: i64,
        #[command(flatten)]
        all: EndpointSelection,
    },
}

#[derive(Debug, Args)]
pub struct EndpointSelection {
    /// Query all members of the cluster at their advertised client URLs.
    #[arg(long)]
    cluster: bool,
}

impl EndpointSelection {
    /// Returns the endpoints to query.
    async fn endpoints(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        if !self.cluster {
            return Ok(client.endpoints());
        }
        let members = client.member_list_local().await?.members;
        let urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        ensure!(!urls.is_empty(), "no member advertises a client URL");
        Ok(urls)
    }

    /// Queries all endpoints concurrently, and returns each endpoint with its response.
    pub async fn query_all<T>(
        &self,
        client: &Client,
        query: impl AsyncFn(&str) -> T,
    ) -> anyhow::Result<Vec<(String, T)>> {
        let endpoints = self.endpoints(client).await?;
        let responses = query_concurrently(&endpoints, |endpoint| query(endpoint)).await;
        Ok(endpoints.into_iter().zip(responses).collect())
    }

    /// Queries all endpoints and prints the responses. Each failure is reported using the description from
    /// `action`.
    pub async fn query_and_print<T>(
        &self,
        client: &Client,
        action: impl Fn(&str) -> String,
        query: impl AsyncFn(&str) -> Result<T, Error>,
        print: impl FnOnce(&[(String, T)]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let responses = self.query_all(client, query).await?;
        let (total, mut succeeded, mut first_error) = (responses.len(), Vec::new(), None);
        for (endpoint, response) in responses {
            match response {
                Ok(response) => succeeded.push((endpoint, response)),
                Err(error) => {
                    eprintln!("Failed to {} ({})", action(&endpoint), error.message());
                    first_error.get_or_insert(error);
                }
            }
        }
        print(&succeeded)?;
        let summary = format!("{} of {total} endpoints did not respond", total - succeeded.len());
        first_error.map_or(Ok(()), |error| Err(anyhow::Error::from(error).context(summary)))
    }
}

/// Runs `query` on all targets concurrently, and returns the results in the order of the targets.
pub async fn query_concurrently<W, F: Future>(
    targets: impl IntoIterator<Item = W>,
    query: impl Fn(W) -> F,
) -> Vec<F::Output> {
    futures_util::future::join_all(targets.into_iter().map(query)).await
}

impl EndpointCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Status(all) => {
                let action = |address: &str| format!("get the status of endpoint {address}");
                all.query_and_print(
                    client,
                    action,
                    async |address| client.status(address).await,
                    |succeeded| print_status(succeeded, out),
                )
                .await
            }
            Self::Health(all) => check_health(&all, client, out).await,
            Self::Hashkv { rev, all } => {
                let action = |address: &str| format!("get the hash of endpoint {address}");
                let query = async |address: &str| client.hash_kv(address, rev).await;
                all.query_and_print(client, action, query, |succeeded| print_hashes(succeeded, out)).await
            }
        }
    }
}

/// Formats a byte count with at most three digits and a decimal unit.
pub fn format_bytes(bytes: i64) -> String {
    const UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= 1000.0 && unit + 1 < UNITS.len() {
        size /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && size < 10.0);
    format!("{size:.digits$} {}", UNITS[unit])
}

/// Returns the percentage of a member's database that defragmentation would free.
fn unused_percent(status: &StatusResponse) -> i64 {
    match status.db_size {
        // Older members report size 0 for an empty store.
        0 => 0,
        size => 100 - status.db_size_in_use.saturating_mul(100) / size,
    }
}

fn print_status(responses: &[(String, StatusResponse)], out: &mut Printer) -> anyhow::Result<()> {
    let columns = |(endpoint, status): &(String, StatusResponse)| {
        let id = status.header.map_or(0, |header| header.member_id);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        [
            endpoint.clone(),
            format!("{id:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            format_bytes(status.db_size),
            format_bytes(status.db_size_in_use),
            format!("{}%", unused_percent(status)),
            format_bytes(status.db_size_quota),
            (status.leader == id).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    match out.output() {
        OutputFormat::Json => {
            let all = responses
                .iter()
                .map(|(address, response)| json!({ "Endpoint": address, "Status": json::status(response) }));
            out.json(&all.collect())
        }
        OutputFormat::Table | OutputFormat::Simple => {
            let headers = [
                "ENDPOINT",
                "ID",
                "VERSION",
                "STORAGE VERSION",
                "DB SIZE",
                "IN USE",
                "PERCENTAGE NOT IN USE",
                "QUOTA",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
                "DOWNGRADE TARGET VERSION",
                "DOWNGRADE ENABLED",
            ];
            out.rows(headers, responses.iter().map(columns))
        }
        OutputFormat::Fields => out
            .fields(|fields| responses.iter().for_each(|(endpoint, status)| fields.status(endpoint, status))),
    }
}

fn print_hashes(responses: &[(String, HashKvResponse)], out: &mut Printer) -> anyhow::Result<()> {
    match out.output() {
        OutputFormat::Json => {
            let to_json = |(endpoint, response): &(String, HashKvResponse)| {
                let hash = json::with_header(response.header.as_ref())
                    .field_if_set("hash", response.hash)
                    .field_if_set("compact_revision", response.compact_revision)
                    .field_if_set("hash_revision", response.hash_revision)
                    .finish();
                json!({ "Endpoint": endpoint, "HashKV": hash })
            };
            out.json(&responses.iter().map(to_json).collect())
        }
        OutputFormat::Table | OutputFormat::Simple => {
            let rows = responses.iter().map(|(endpoint, response)| {
                [endpoint.clone(), response.hash.to_string(), response.hash_revision.to_string()]
            });
            out.rows(["ENDPOINT", "HASH", "HASH REVISION"], rows)
        }
        OutputFormat::Fields => out.fields(|fields| {
            responses.iter().for_each(|(endpoint, response)| fields.hash(endpoint, response))
        }),
    }
}

/// Checks an endpoint's health by reading a key and listing the alarms.
async fn probe(client: &Client, endpoint: &str) -> Result<(), String> {
    let pinned = client.at(endpoint).map_err(|error| error.message().to_owned())?;
    match pinned.get(HEALTH_KEY).await {
        Ok(_) => {}
        // A permission error still shows that a quorum responded.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(error) => return Err(error.message().to_owned()),
    }
    let alarms = pinned.alarm_list().await.map_err(|error| error.message().to_owned())?;
    if alarms.alarms.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = alarms.alarms.iter().map(super::maintenance::alarm_name).collect();
    Err(format!("Active Alarm(s): {}", names.join(", ")))
}

async fn check_health(all: &EndpointSelection, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    let query = async |endpoint: &str| {
        let start = Instant::now();
        (probe(client, endpoint).await, start.elapsed())
    };
    let responses = all.query_all(client, query).await?;
    match out.output() {
        OutputFormat::Json => {
            let to_json = |(endpoint, (result, took)): &(String, (Result<(), String>, _))| {
                JsonObjectBuilder::default()
                    .field("endpoint", endpoint.as_str())
                    .field("health", result.is_ok())
                    .field("took", format!("{took:?}"))
                    .field_if_set("error", result.as_ref().err().cloned())
                    .finish()
            };
            out.json(&responses.iter().map(to_json).collect())?;
        }
        OutputFormat::Table => {
            let rows = responses.iter().map(|(endpoint, (result, took))| {
                let reason = result.clone().err().unwrap_or_default();
                [endpoint.clone(), result.is_ok().to_string(), format!("{took:?}"), reason]
            });
            out.rows(["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows)?;
        }
        OutputFormat::Fields => out.fields(|fields| {
            for (endpoint, (result, took)) in &responses {
                fields.quoted("Endpoint", endpoint);
                fields.field("Health", result.is_ok());
                fields.field("Took", format_args!("{took:?}"));
                fields.field("Error", result.as_ref().err().map_or("", String::as_str));
                fields.blank_line();
            }
        })?,
        OutputFormat::Simple => {
            for (endpoint, (result, took)) in &responses {
                match result {
                    Ok(()) => out.line(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took:?}"
                    ))?,
                    Err(reason) => eprintln!("{endpoint} is unhealthy: failed to commit proposal: {reason}"),
                }
            }
        }
    }
    ensure!(responses.iter().all(|(_, (result, _))| result.is_ok()), "unhealthy cluster");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_units() {
        for (bytes, expected) in
            [(0, "0 B"), (999, "999 B"), (1000, "1.0 kB"), (20_480, "20 kB"), (2_500_000, "2.5 MB")]
        {
            assert_eq!(format_bytes(bytes), expected);
        }
    }
}
