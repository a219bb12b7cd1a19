//! `quorate erase`: erases removed data from the files of all members (see `docs/erasure.md`).

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use hyper::Method;
use quorate_admin_wire::{ErasureState, ErasureStatus, ErrorCode};
use quorate_command::admin_client::{AdminClient, AdminRequest};
use quorate_command::progress::Progress;

use crate::session::{self, SessionArgs};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Erase data that has been removed from the files of all members.
///
/// The members keep serving, and a member that is down erases when it returns. Backups that were taken earlier
/// keep the data. This command removes nothing by itself: Event Store's events need a scavenge, and old etcd
/// revisions a compaction.
///
/// Unless --no-wait is given, the exit status is 0 only if all members have finished.
#[derive(Debug, Parser)]
#[command(name = "quorate-erase", bin_name = "quorate erase")]
pub struct EraseArgs {
    /// Show the state of the last erasure instead of requesting one.
    #[arg(long)]
    status: bool,
    /// Return as soon as the cluster has accepted the request.
    #[arg(long, conflicts_with = "status")]
    no_wait: bool,
    #[command(flatten)]
    session: SessionArgs,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    session::run("quorate erase", arguments, async |args: EraseArgs| {
        let status = fetch_status(&args, &args.session.client()?).await?;
        args.session.output.print(&status, || describe(&status))?;
        if status.is_complete || args.no_wait {
            return Ok(());
        }
        let advice = if is_in_progress(&status) {
            "it continues in the background"
        } else {
            "start the unreachable members, or remove them and destroy their data"
        };
        Err(ErrorCode::Failed.error(format!("erasure {} is not complete; {advice}", status.number)).into())
    })
}

fn is_in_progress(status: &ErasureStatus) -> bool {
    status.members.iter().any(|member| member.state == ErasureState::InProgress)
}

async fn fetch_status(args: &EraseArgs, client: &AdminClient) -> anyhow::Result<ErasureStatus> {
    if args.status {
        return Ok(client.get("erasures/latest").await?);
    }
    let mut status: ErasureStatus = client.call(&AdminRequest::new(Method::POST, "erasures")).await?;
    let (number, progress) = (status.number, Progress::spinner("Erasing"));
    while !args.no_wait && is_in_progress(&status) {
        let done = status.members.iter().filter(|member| member.state == ErasureState::Complete).count();
        progress.set_label(&format!("Erasing: {done} of {} members have finished", status.members.len()));
        tokio::time::sleep(POLL_INTERVAL).await;
        let polled = client.get(&format!("erasures/{number}")).await;
        status = polled.with_context(|| format!("erasure {number} continues; follow it with --status"))?;
    }
    Ok(status)
}

fn describe(status: &ErasureStatus) -> String {
    if status.number == 0 {
        return "No erasure has been requested.".to_owned();
    }
    let rows = status.members.iter().map(|member| {
        let state = match member.state {
            ErasureState::Complete => "complete",
            ErasureState::InProgress => "in progress",
            ErasureState::Unreachable => "unreachable",
        };
        [member.name.clone(), member.id.clone(), state.to_owned()]
    });
    let table = session::table(["NAME", "ID", "STATE"], rows);
    let summary = if status.is_complete { "is complete on all members" } else { "has been requested" };
    format!("Erasure {} {summary}.\n{table}", status.number)
}
