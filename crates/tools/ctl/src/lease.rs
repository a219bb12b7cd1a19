//! The `ctl lease` commands.

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate::client::{Client, ErrorKind, LeaseKeepAliveResponse, LeaseLost};
use serde_json::json;

use super::json;
use super::printer::{OutputFormat, Printer};

/// Parses a hexadecimal lease ID.
pub fn id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    i64::from_str_radix(digits, 16).map_err(|_| "must be a lease ID in hexadecimal".to_owned())
}

/// Formats a lease ID as 16 hexadecimal digits.
pub fn format_id(id: i64) -> String {
    format!("{id:016x}")
}

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Grant a lease.
    Grant {
        /// Time to live, in seconds.
        ttl: i64,
    },
    /// Revoke a lease and delete its keys.
    Revoke {
        #[arg(value_parser = id)]
        id: i64,
    },
    /// Show the remaining time to live of a lease.
    Timetolive {
        #[arg(value_parser = id)]
        id: i64,
        /// Also list the attached keys.
        #[arg(long)]
        keys: bool,
    },
    /// List all leases.
    List,
    /// Keep a lease alive until interrupted.
    KeepAlive(KeepAliveArgs),
}

#[derive(Debug, Args)]
pub struct KeepAliveArgs {
    #[arg(value_parser = id)]
    id: i64,
    /// Renew the lease once and exit.
    #[arg(long)]
    once: bool,
}

impl LeaseCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Grant { ttl } => {
                let response = client.lease_grant(ttl).await?;
                if out.output() == OutputFormat::Fields {
                    return out.fields(|fields| {
                        fields.lease_with_ttl(response.header.as_ref(), response.id, response.ttl)
                    });
                }
                let json = json::with_header_fields(response.header.as_ref())
                    .field("ID", response.id)
                    .field("TTL", response.ttl)
                    .field("Error", response.error)
                    .finish();
                out.line_or_json(
                    format!("lease {} granted with TTL({}s)", format_id(response.id), response.ttl),
                    &json,
                )
            }
            Self::Revoke { id } => {
                let response = client.lease_revoke(id).await?;
                out.acknowledge(format!("lease {} revoked", format_id(id)), response.header.as_ref())
            }
            Self::Timetolive { id, keys } => time_to_live(id, keys, client, out).await,
            Self::List => list(client, out).await,
            Self::KeepAlive(keep_alive) => keep_alive.run(client, out).await,
        }
    }
}

async fn time_to_live(id: i64, with_keys: bool, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    let remaining = client.lease_time_to_live_response(id, with_keys).await?;
    if out.output() == OutputFormat::Fields {
        return out.fields(|fields| fields.time_to_live(&remaining));
    }
    // Like etcdctl, print null instead of an empty list.
    let keys: Vec<String> = remaining.keys.iter().map(|key| json::base64(key)).collect();
    let json = json::with_header_fields(remaining.header.as_ref())
        .field("id", id)
        .field("ttl", remaining.ttl)
        .field("granted-ttl", remaining.granted_ttl)
        .field("keys", (!keys.is_empty()).then_some(keys))
        .finish();
    if remaining.ttl < 0 {
        return out.line_or_json(format!("lease {} already expired", format_id(id)), &json);
    }
    let mut line = format!(
        "lease {} granted with TTL({}s), remaining({}s)",
        format_id(id),
        remaining.granted_ttl,
        remaining.ttl
    );
    if with_keys {
        let keys: Vec<_> = remaining.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        line.push_str(&format!(", attached keys([{}])", keys.join(" ")));
    }
    out.line_or_json(line, &json)
}

async fn list(client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    let response = client.lease_list().await?;
    match out.output() {
        OutputFormat::Json => {
            let leases: Vec<_> = response.leases.iter().map(|lease| json!({ "id": lease.id })).collect();
            out.json(&json::with_header_fields(response.header.as_ref()).field("leases", leases).finish())
        }
        OutputFormat::Fields => out.fields(|fields| fields.leases(&response)),
        OutputFormat::Table => out.rows(["LEASE"], response.leases.iter().map(|lease| [format_id(lease.id)])),
        OutputFormat::Simple => {
            out.line(format!("found {} leases", response.leases.len()))?;
            response.leases.iter().try_for_each(|lease| out.line(format_id(lease.id)))
        }
    }
}

impl KeepAliveArgs {
    async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let id = self.id;
        if self.once {
            // With `--once`, a missing lease is an error, reported with etcd's message.
            return print_renewal(
                &client.lease_keep_alive_once_response(id).await.map_err(to_etcd_error)?,
                out,
            );
        }
        let mut keep_alive = match client.lease_keep_alive(id).await {
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => return print_expired(id, out),
            keep_alive => keep_alive?,
        };
        loop {
            if let Some(renewal) = keep_alive.last_renewal() {
                print_renewal(&renewal, out)?;
            }
            match keep_alive.renewed().await {
                Ok(_) => {}
                Err(LeaseLost::Gone) => return print_expired(id, out),
                Err(reason @ LeaseLost::NotRenewed) => bail!("lease {}: {reason}", format_id(id)),
            }
        }
    }
}

/// Prints a lease renewal.
fn print_renewal(renewal: &LeaseKeepAliveResponse, out: &mut Printer) -> anyhow::Result<()> {
    if out.output() == OutputFormat::Fields {
        return out.fields(|fields| fields.lease_with_ttl(renewal.header.as_ref(), renewal.id, renewal.ttl));
    }
    let json = json::with_header_fields(renewal.header.as_ref())
        .field("ID", renewal.id)
        .field("TTL", renewal.ttl)
        .finish();
    out.line_or_json(format!("lease {} keepalived with TTL({})", format_id(renewal.id), renewal.ttl), &json)
}

/// Reports that the lease has expired or was revoked. As in etcdctl, this is not a failure and has no JSON
/// form.
fn print_expired(id: i64, out: &mut Printer) -> anyhow::Result<()> {
    if matches!(out.output(), OutputFormat::Json | OutputFormat::Fields) {
        return Ok(());
    }
    out.line(format!("lease {} expired or revoked.", format_id(id)))
}

/// Maps a missing lease to the error message of etcd's clients. The server reports it only as a renewal with
/// a TTL of 0.
fn to_etcd_error(error: quorate::client::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::LeaseNotFound {
        anyhow::anyhow!("etcdserver: requested lease not found")
    } else {
        error.into()
    }
}
