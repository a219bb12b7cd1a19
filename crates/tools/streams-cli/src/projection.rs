//! `quorate projection`: manages JavaScript projections.
//!
//! It uses the HTTP API, because the gRPC API cannot return a projection's source, and converts all numbers in a
//! state to floating point.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Parser, Subcommand};
use hyper::Method;
use quorate_command::admin_client::path_segment;
use quorate_command::prompt::ConfirmArgs;
use quorate_command::table::TextTable;
use quorate_command::{ErrorCode, command_line};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::event::{one_line_json, printable};
use crate::session::{Session, SessionArgs, read_input};

/// Manage projections, which are JavaScript programs that fold events into state.
#[derive(Debug, Parser)]
#[command(name = "quorate-projection", bin_name = "quorate projection")]
#[command(
    after_help = "Example:\n  quorate projection create totals totals.js\n  quorate projection state totals"
)]
pub struct ProjectionArgs {
    #[command(subcommand)]
    command: ProjectionCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum ProjectionCommand {
    /// List the projections, with their status and progress.
    #[command(alias = "ls")]
    List,
    /// Create a continuous projection and start it.
    Create {
        name: String,
        /// The JavaScript source, or - for standard input
        file: PathBuf,
        /// Allow the projection to write events, with emit and linkTo
        #[arg(long)]
        emit: bool,
        /// Record the streams that it writes to, so that they can be deleted with it
        #[arg(long, requires = "emit")]
        track_emitted_streams: bool,
        /// Do not start it
        #[arg(long)]
        disabled: bool,
    },
    /// Replace the source of a projection. It continues with its state; use 'reset' to start over.
    Update {
        name: String,
        /// The JavaScript source, or - for standard input
        file: PathBuf,
    },
    /// Show the status, settings and source of a projection.
    Show { name: String },
    /// Print the state of a projection as JSON.
    State {
        name: String,
        /// The partition, such as a stream name, if the projection has a state for each
        #[arg(long, default_value = "", hide_default_value = true)]
        partition: String,
        /// Print the result, which is the state after transformBy and filterBy
        #[arg(long)]
        result: bool,
    },
    /// Start a projection, or resume it after a fault.
    Enable { name: String },
    /// Stop a projection. It keeps its state.
    Disable { name: String },
    /// Discard the state of a projection, and process all events again.
    Reset {
        name: String,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
    /// Stop a projection, and delete it with its state.
    Delete {
        name: String,
        /// Also delete the streams that it wrote to, if it tracked them
        #[arg(long)]
        emitted_streams: bool,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all(deserialize = "camelCase"))]
struct ProjectionStatus {
    name: String,
    mode: String,
    status: String,
    /// The fault, if there is one.
    state_reason: String,
    position: String,
    /// In percent.
    progress: f64,
}

#[derive(Debug, Deserialize)]
struct ProjectionList {
    projections: Vec<ProjectionStatus>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all(deserialize = "camelCase"))]
struct ProjectionSource {
    query: String,
    emit_enabled: bool,
    track_emitted_streams: bool,
}

#[derive(Debug, Serialize)]
struct ProjectionDetails {
    #[serde(flatten)]
    status: ProjectionStatus,
    #[serde(flatten)]
    source: ProjectionSource,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate projection", arguments, |args: ProjectionArgs| {
        args.session.run(async |session| args.command.run(session).await)
    })
}

impl ProjectionCommand {
    async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let (name, verb) = match self {
            Self::List => return list(session).await,
            Self::Show { name } => return show(session, name).await,
            Self::State { name, partition, result } => return state(session, name, partition, *result).await,
            Self::Create { name, file, emit, track_emitted_streams, disabled } => {
                let target = format!(
                    "/projections/continuous?name={}&emit={emit}&trackEmittedStreams={track_emitted_streams}&enabled={}",
                    path_segment(name),
                    !disabled
                );
                upload(session, name, Method::POST, &target, file).await?;
                (name, "created")
            }
            Self::Update { name, file } => {
                upload(session, name, Method::PUT, &path(name, "/query"), file).await?;
                (name, "updated")
            }
            Self::Enable { name } => {
                send_command(session, name, "enable").await.map(|()| (name, "enabled"))?
            }
            Self::Disable { name } => {
                send_command(session, name, "disable").await.map(|()| (name, "disabled"))?
            }
            Self::Reset { name, confirmation } => {
                details(session, name).await?;
                confirmation.confirm(&format!("discard the state of the projection {name}"))?;
                send_command(session, name, "reset").await.map(|()| (name, "reset"))?
            }
            Self::Delete { name, emitted_streams, confirmation } => {
                delete(session, name, *emitted_streams, *confirmation).await.map(|()| (name, "deleted"))?
            }
        };
        session.output.print(&json!({ "name": name }), || format!("{verb} the projection {name}"))
    }
}

fn path(name: &str, rest: &str) -> String {
    format!("/projection/{}{rest}", path_segment(name))
}

async fn get<T: DeserializeOwned>(session: &Session, target: &str) -> anyhow::Result<T> {
    let body = session.http(Method::GET, target, Bytes::new()).await?;
    serde_json::from_slice(&body)
        .with_context(|| format!("the response to {target} is not the expected JSON"))
}

async fn send_command(session: &Session, name: &str, command: &str) -> anyhow::Result<()> {
    session.http(Method::POST, &path(name, &format!("/command/{command}")), Bytes::new()).await?;
    Ok(())
}

/// Sends a projection's source. The API accepts source that does not compile, and marks the projection as faulted.
async fn upload(
    session: &Session,
    name: &str,
    method: Method,
    target: &str,
    file: &Path,
) -> anyhow::Result<()> {
    session.http(method, target, read_input(file)?.into()).await?;
    let status: ProjectionStatus = get(session, &path(name, "")).await?;
    if status.status.starts_with("Faulted") {
        let reason = status.state_reason;
        let message = format!(
            "the projection {name} was stored, but is faulted: {reason}; fix it with 'quorate projection update'"
        );
        return Err(ErrorCode::Rejected.error(message).into());
    }
    Ok(())
}

async fn details(session: &Session, name: &str) -> anyhow::Result<ProjectionDetails> {
    let status = get(session, &path(name, "")).await?;
    // The built-in projections have no source.
    let source = if name.starts_with('$') {
        ProjectionSource::default()
    } else {
        get(session, &path(name, "/config")).await?
    };
    Ok(ProjectionDetails { status, source })
}

async fn list(session: &Session) -> anyhow::Result<()> {
    let ProjectionList { projections } = get(session, "/projections/any").await?;
    session.output.print(&projections, || {
        let mut table = TextTable::new(&["NAME", "MODE", "STATUS", "PROGRESS", "FAULT"]);
        for ProjectionStatus { name, mode, status, state_reason, progress, .. } in &projections {
            table.add_row([
                name.clone(),
                mode.clone(),
                status.clone(),
                format!("{progress:.0}%"),
                state_reason.clone(),
            ]);
        }
        table.to_string()
    })
}

async fn show(session: &Session, name: &str) -> anyhow::Result<()> {
    let details = details(session, name).await?;
    let ProjectionDetails { status, source } = &details;
    session.output.print(&details, || {
        let lines = [
            ("name", status.name.clone()),
            ("mode", status.mode.clone()),
            ("status", status.status.clone()),
            ("fault", status.state_reason.clone()),
            ("position", status.position.clone()),
            ("progress", format!("{:.0}%", status.progress)),
            ("emits", source.emit_enabled.to_string()),
        ];
        let lines = lines.iter().filter(|(_, value)| !value.is_empty());
        let heading: String =
            lines.map(|(label, value)| format!("{label:<9} {}\n", printable(value))).collect();
        let query: Vec<String> =
            source.query.lines().map(|line| printable(&line.replace('\t', "    "))).collect();
        format!("{heading}\n{}", query.join("\n"))
    })
}

async fn state(session: &Session, name: &str, partition: &str, is_result: bool) -> anyhow::Result<()> {
    let resource =
        format!("/{}?partition={}", if is_result { "result" } else { "state" }, path_segment(partition));
    let body = session.http(Method::GET, &path(name, &resource), Bytes::new()).await?;
    // A projection that has not processed an event of the partition has no state.
    let state = one_line_json(&body);
    session.output.print(&state, || state.as_ref().map_or("null", |state| state.get()).to_owned())
}

async fn delete(
    session: &Session,
    name: &str,
    emitted_streams: bool,
    confirmation: ConfirmArgs,
) -> anyhow::Result<()> {
    let ProjectionDetails { source, .. } = details(session, name).await?;
    if emitted_streams && !source.track_emitted_streams {
        let message = format!(
            "the projection {name} has not tracked the streams that it wrote to; omit --emitted-streams"
        );
        return Err(ErrorCode::Rejected.error(message).into());
    }
    let streams = if emitted_streams { " and the streams that it wrote to" } else { "" };
    confirmation.confirm(&format!("delete the projection {name} with its state{streams}"))?;
    send_command(session, name, "disable").await?;
    session
        .http(Method::DELETE, &path(name, &format!("?deleteEmittedStreams={emitted_streams}")), Bytes::new())
        .await?;
    Ok(())
}
