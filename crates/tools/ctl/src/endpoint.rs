//! The state of the members at the endpoints, each asked by itself and all at the same time.

use std::time::Instant;

use anyhow::ensure;
use clap::{Args, Subcommand};
use quorate::client::{Client, Error, ErrorKind, HashKvResponse, StatusResponse};
use serde_json::json;

use super::json::{self, Object};
use super::printer::{Output, Printer};

/// A key to read for its own sake.
const KEY_OF_HEALTH: &str = "health";

#[derive(Debug, Subcommand)]
pub enum Endpoint {
    /// Version, size, role and place in the log.
    Status(All),
    /// Whether each can serve a linearizable read, and how long that takes.
    Health(All),
    /// Hash of the keys: at equal revisions all members have the same.
    Hashkv {
        /// As of this revision; 0: the newest.
        #[arg(long, default_value_t = 0)]
        rev: i64,
        #[command(flatten)]
        all: All,
    },
}

#[derive(Debug, Args)]
pub struct All {
    /// Ask all members of the cluster, at the client URLs that they announce.
    #[arg(long)]
    cluster: bool,
}

impl All {
    /// The endpoints to ask.
    async fn endpoints(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        if !self.cluster {
            return Ok(client.endpoints());
        }
        let members = client.member_list().await?.members;
        let urls: Vec<String> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        ensure!(!urls.is_empty(), "the members announce no client URLs");
        Ok(urls)
    }

    /// Asks all of them at once; each endpoint with its answer.
    pub async fn ask<T>(
        &self,
        client: &Client,
        ask: impl AsyncFn(&str) -> T,
    ) -> anyhow::Result<Vec<(String, T)>> {
        let endpoints = self.endpoints(client).await?;
        let answers = each(&endpoints, |endpoint| ask(endpoint)).await;
        Ok(endpoints.into_iter().zip(answers).collect())
    }

    /// Asks all of them, says of those that failed to do `what` why, and prints what the others answered.
    pub async fn show<T>(
        &self,
        client: &Client,
        what: impl Fn(&str) -> String,
        ask: impl AsyncFn(&str) -> Result<T, Error>,
        print: impl FnOnce(&[(String, T)]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let answers = self.ask(client, ask).await?;
        let (asked, mut found) = (answers.len(), Vec::new());
        for (endpoint, answer) in answers {
            match answer {
                Ok(answer) => found.push((endpoint, answer)),
                Err(error) => eprintln!("Failed to {} ({})", what(&endpoint), error.message()),
            }
        }
        print(&found)?;
        ensure!(found.len() == asked, "{} of {asked} endpoints did not answer", asked - found.len());
        Ok(())
    }
}

/// Asks all at the same time; the answers are in the order of those asked.
pub async fn each<W, F: Future>(whom: impl IntoIterator<Item = W>, ask: impl Fn(W) -> F) -> Vec<F::Output> {
    futures_util::future::join_all(whom.into_iter().map(ask)).await
}

impl Endpoint {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Status(all) => {
                let what = |at: &str| format!("get the status of endpoint {at}");
                all.show(client, what, async |at| client.status(at).await, |found| print_status(found, out))
                    .await
            }
            Self::Health(all) => health(&all, client, out).await,
            Self::Hashkv { rev, all } => {
                let what = |at: &str| format!("get the hash of endpoint {at}");
                let ask = async |at: &str| client.hash_kv(at, rev).await;
                all.show(client, what, ask, |found| print_hashes(found, out)).await
            }
        }
    }
}

/// A number of bytes for people: three digits, decimal units.
pub fn human(bytes: i64) -> String {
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

/// The part of a member's store that would be free after defragmentation, in percent.
fn not_in_use(status: &StatusResponse) -> i64 {
    match status.db_size {
        // Older members say so of an empty store.
        0 => 0,
        size => 100 - status.db_size_in_use.saturating_mul(100) / size,
    }
}

fn print_status(answers: &[(String, StatusResponse)], out: &mut Printer) -> anyhow::Result<()> {
    let columns = |(endpoint, status): &(String, StatusResponse)| {
        let id = status.header.map_or(0, |header| header.member_id);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        [
            endpoint.clone(),
            format!("{id:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            human(status.db_size),
            human(status.db_size_in_use),
            format!("{}%", not_in_use(status)),
            human(status.db_size_quota),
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
        Output::Json => {
            let all = answers.iter().map(|(at, of)| json!({ "Endpoint": at, "Status": json::status(of) }));
            out.json(&all.collect())
        }
        Output::Table | Output::Simple => {
            let heads = [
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
            out.rows(heads, answers.iter().map(columns))
        }
        Output::Fields => {
            out.fields(|fields| answers.iter().for_each(|(endpoint, status)| fields.status(endpoint, status)))
        }
    }
}

fn print_hashes(answers: &[(String, HashKvResponse)], out: &mut Printer) -> anyhow::Result<()> {
    match out.output() {
        Output::Json => {
            let one = |(endpoint, answer): &(String, HashKvResponse)| {
                let hash = json::with_header(answer.header.as_ref())
                    .some("hash", answer.hash)
                    .some("compact_revision", answer.compact_revision)
                    .some("hash_revision", answer.hash_revision)
                    .end();
                json!({ "Endpoint": endpoint, "HashKV": hash })
            };
            out.json(&answers.iter().map(one).collect())
        }
        Output::Table | Output::Simple => {
            let rows = answers.iter().map(|(endpoint, answer)| {
                [endpoint.clone(), answer.hash.to_string(), answer.hash_revision.to_string()]
            });
            out.rows(["ENDPOINT", "HASH", "HASH REVISION"], rows)
        }
        Output::Fields => {
            out.fields(|fields| answers.iter().for_each(|(endpoint, answer)| fields.hash(endpoint, answer)))
        }
    }
}

/// Reads a key, and looks for alarms.
async fn probe(client: &Client, endpoint: &str) -> Result<(), String> {
    let alone = client.at(endpoint).map_err(|error| error.message().to_owned())?;
    match alone.get(KEY_OF_HEALTH).await {
        Ok(_) => {}
        // Who is told that the key is not theirs has been answered by a quorum.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(error) => return Err(error.message().to_owned()),
    }
    let alarms = alone.alarm_list().await.map_err(|error| error.message().to_owned())?;
    if alarms.alarms.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = alarms.alarms.iter().map(super::maintenance::alarm_name).collect();
    Err(format!("Active Alarm(s): {}", names.join(", ")))
}

async fn health(all: &All, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    let ask = async |endpoint: &str| {
        let start = Instant::now();
        (probe(client, endpoint).await, start.elapsed())
    };
    let answers = all.ask(client, ask).await?;
    match out.output() {
        Output::Json => {
            let one = |(endpoint, (outcome, took)): &(String, (Result<(), String>, _))| {
                Object::default()
                    .always("endpoint", endpoint.as_str())
                    .always("health", outcome.is_ok())
                    .always("took", format!("{took:?}"))
                    .some("error", outcome.as_ref().err().cloned())
                    .end()
            };
            out.json(&answers.iter().map(one).collect())?;
        }
        Output::Table => {
            let rows = answers.iter().map(|(endpoint, (outcome, took))| {
                let why = outcome.clone().err().unwrap_or_default();
                [endpoint.clone(), outcome.is_ok().to_string(), format!("{took:?}"), why]
            });
            out.rows(["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows)?;
        }
        Output::Fields => out.fields(|fields| {
            for (endpoint, (outcome, took)) in &answers {
                fields.quoted("Endpoint", endpoint);
                fields.field("Health", outcome.is_ok());
                fields.field("Took", format_args!("{took:?}"));
                fields.field("Error", outcome.as_ref().err().map_or("", String::as_str));
                fields.gap();
            }
        })?,
        Output::Simple => {
            for (endpoint, (outcome, took)) in &answers {
                match outcome {
                    Ok(()) => out.line(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took:?}"
                    ))?,
                    Err(why) => eprintln!("{endpoint} is unhealthy: failed to commit proposal: {why}"),
                }
            }
        }
    }
    ensure!(answers.iter().all(|(_, (outcome, _))| outcome.is_ok()), "unhealthy cluster");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_units() {
        for (bytes, shown) in
            [(0, "0 B"), (999, "999 B"), (1000, "1.0 kB"), (20_480, "20 kB"), (2_500_000, "2.5 MB")]
        {
            assert_eq!(human(bytes), shown);
        }
    }
}
