//! `quorate audit`: merges the audit logs of all members.
//!
//! Invariant: the output names every member whose records are missing.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Parser;
use quorate_admin_wire::{AdminError, AuditPage, AuditRecord, ErrorCode, MemberStatus};
use quorate_command::admin_client::path_segment;
use quorate_ctl::query_concurrently;
use serde_json::json;

use crate::session::{self, SessionArgs, query_views};
use crate::status;

/// Show who changed members, users and settings, and who deleted what.
///
/// Each member records the requests that it received. This merges the records of all members that respond, and
/// works without a quorum.
#[derive(Debug, Parser)]
#[command(name = "quorate-audit", bin_name = "quorate audit")]
pub struct AuditArgs {
    /// Show only records whose user, address, action or object contains this text.
    text: Option<String>,
    /// The number of most recent records to show.
    #[arg(long, short = 'n', default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
    #[command(flatten)]
    session: SessionArgs,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    session::run("quorate audit", arguments, run)
}

async fn run(AuditArgs { text, limit, session }: AuditArgs) -> anyhow::Result<()> {
    let client = session.client()?;
    let status = status::fetch(&client).await?;
    // The given endpoints are known to be reachable from here, and the advertised URLs may not be.
    let views = query_views(&client, &client.settings().endpoints).await;
    let given: BTreeMap<String, String> =
        views.into_iter().filter_map(|view| Some((view.status.ok()?.member_id, view.endpoint))).collect();
    let path = format!("audit?limit={limit}&match={}", path_segment(text.as_deref().unwrap_or_default()));
    let fetch = async |member: &MemberStatus| -> Result<AuditPage, AdminError> {
        let endpoint = given.get(&member.id).or(member.client_urls.first());
        client
            .only(endpoint.ok_or_else(|| ErrorCode::Unreachable.error("it has not started"))?)
            .get(&path)
            .await
    };
    let (mut records, mut missing) = (Vec::new(), Vec::new());
    for (member, page) in status.members.iter().zip(query_concurrently(&status.members, &fetch).await) {
        match page {
            Ok(page) => records.extend(page.records),
            Err(error) => missing.push((member.label(), error)),
        }
    }
    if missing.len() == status.members.len()
        && let Some((_, error)) = missing.iter().min_by_key(|(_, error)| error.code == ErrorCode::Unreachable)
    {
        return Err(error.clone().into());
    }
    for (name, error) in &missing {
        eprintln!("warning: the records of {name} are missing: {error}");
    }
    records.sort_by(|a, b| a.time.cmp(&b.time));
    let records = &records[records.len().saturating_sub(limit.into())..];
    let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
    session.output.print(&json!({ "records": records, "missing_members": names }), || to_table(records))
}

fn to_table(records: &[AuditRecord]) -> String {
    let row = |record: &AuditRecord| {
        let AuditRecord { time, member, user, certificate, address, api, action, object, outcome } =
            record.clone();
        let who =
            user.or(certificate.map(|name| format!("certificate {name}"))).unwrap_or_else(|| "-".to_owned());
        let action = if outcome == "unknown" { format!("{action} (outcome unknown)") } else { action };
        [time, member, who, address, api, action, object]
    };
    session::table(["TIME", "MEMBER", "USER", "ADDRESS", "API", "ACTION", "OBJECT"], records.iter().map(row))
}
