//! `quorate stream`: lists, writes, reads and deletes event streams.

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use futures_util::future::try_join_all;
use quorate_command::prompt::ConfirmArgs;
use quorate_command::{AdminError, ErrorCode, command_line};
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::streams::{DeleteReq, TombstoneReq, delete_req, tombstone_req};
use serde_json::json;

use crate::append::AppendArgs;
use crate::event::{EventFormatArgs, ReadEvent, identifier, printable};
use crate::metadata::MetadataArgs;
use crate::reading::{self, EventReader, ReadOptions, StreamPlace, last_event};
use crate::session::{Access, Session, SessionArgs};

/// The number of streams whose last events are read concurrently.
const LIST_BATCH: usize = 32;
/// The count that stands for "all events". Servers treat counts as signed.
const COUNT_UNLIMITED: u64 = i64::MAX.unsigned_abs();

/// List, write, read and delete event streams.
///
/// With --json, commands that print events or streams print one JSON object per line.
#[derive(Debug, Parser)]
#[command(name = "quorate-stream", bin_name = "quorate stream")]
#[command(
    after_help = "Example:\n  quorate stream append order-1 Placed '{\"total\": 20}'\n  quorate stream read \
    order-1\n  quorate stream tail '$ce-order'"
)]
pub struct StreamArgs {
    #[command(subcommand)]
    command: StreamCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum StreamCommand {
    /// List the streams that have events, oldest first.
    #[command(alias = "ls")]
    List(ListArgs),
    /// Append one event, or all events on standard input.
    Append(AppendArgs),
    /// Print the events of a stream.
    Read(ReadArgs),
    /// Print the last events of a stream, and then new ones as they arrive.
    Tail(TailArgs),
    /// Delete a stream.
    Delete(DeleteArgs),
    /// Show or change the metadata of a stream.
    Metadata(MetadataArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    /// List only the streams of this category, which is the part of a name before the first -
    #[arg(long)]
    category: Option<String>,
    /// Also list system streams, whose names begin with $
    #[arg(long)]
    system: bool,
    /// Stop after N streams
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// The stream, such as order-1, '$ce-order' or '$all'
    stream: String,
    /// Stop after N events
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Print link events themselves instead of the events that they point to
    #[arg(long)]
    links: bool,
    #[command(flatten)]
    format: EventFormatArgs,
}

#[derive(Debug, Args)]
struct ReadArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Begin at this revision, or at this position of $all
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Read from the newest event to the oldest
    #[arg(long)]
    backwards: bool,
}

#[derive(Debug, Args)]
struct TailArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Begin with the last N events
    #[arg(long, short = 'n', value_name = "N", default_value_t = 10)]
    last: u64,
    /// Begin at this revision, or at this position of $all
    #[arg(long, value_name = "N", conflicts_with = "last")]
    from: Option<u64>,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    stream: String,
    /// Write a tombstone, so that the name can never be used again
    #[arg(long)]
    hard: bool,
    /// Delete only if this is the stream's last revision
    #[arg(long, value_name = "REVISION")]
    expect: Option<u64>,
    #[command(flatten)]
    confirmation: ConfirmArgs,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate stream", arguments, |args: StreamArgs| {
        args.session.run(async |session| match &args.command {
            StreamCommand::List(list) => list.run(session).await,
            StreamCommand::Append(append) => append.run(session).await,
            StreamCommand::Read(read) => read.run(session).await,
            StreamCommand::Tail(tail) => tail.run(session).await,
            StreamCommand::Delete(delete) => delete.run(session).await,
            StreamCommand::Metadata(metadata) => metadata.run(session).await,
        })
    })
}

/// Returns the stream that an event of `$streams` or `$category-...` refers to.
fn listed_name(read: &ReadEvent) -> String {
    let data = String::from_utf8_lossy(&read.event.data);
    match data.split_once('@') {
        Some((_, name)) if read.event_type() == "$>" => name.to_owned(),
        _ => data.into_owned(),
    }
}

impl ListArgs {
    async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let index = self.category.as_ref().map_or("$streams".to_owned(), |name| format!("$category-{name}"));
        let count = Some(COUNT_UNLIMITED);
        let options = ReadOptions {
            stream: &index,
            from: StreamPlace::Start,
            backwards: false,
            count,
            resolve_links: false,
        };
        let (mut reader, mut remaining) =
            (EventReader::open(session, options).await?, self.limit.unwrap_or(u64::MAX));
        loop {
            let mut names = Vec::new();
            while names.len() < LIST_BATCH {
                match reader.next().await {
                    Ok(Some(read)) => {
                        names.extend(
                            Some(listed_name(&read)).filter(|name| self.system || !name.starts_with('$')),
                        );
                    }
                    Ok(None) | Err(AdminError { code: ErrorCode::NotFound, .. }) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            let is_last_batch = names.len() < LIST_BATCH;
            // The index also lists metadata streams, and deleted streams, which have no last event.
            names.retain(|name| !name.starts_with("$$"));
            let last_events = try_join_all(names.iter().map(|name| last_event(session, name))).await?;
            for (name, last) in names.iter().zip(last_events).filter_map(|(name, last)| Some((name, last?))) {
                let Some(fewer) = remaining.checked_sub(1) else { return Ok(()) };
                remaining = fewer;
                let stream = json!({ "stream": name, "revision": last.event.stream_revision, "updated": last.created() });
                session.output.print(&stream, || printable(name))?;
            }
            if is_last_batch {
                return Ok(());
            }
        }
    }
}

impl ReadArgs {
    async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let SourceArgs { stream, limit, links, format } = &self.source;
        let edge = if self.backwards { StreamPlace::End } else { StreamPlace::Start };
        let options = ReadOptions {
            stream,
            from: self.from.map_or(edge, StreamPlace::At),
            backwards: self.backwards,
            count: Some(limit.unwrap_or(COUNT_UNLIMITED).min(COUNT_UNLIMITED)),
            resolve_links: !links,
        };
        let mut reader = EventReader::open(session, options).await?;
        while let Some(event) = reader.next().await? {
            format.print(session.output, stream, &event)?;
        }
        Ok(())
    }
}

impl TailArgs {
    async fn run(&self, session: &mut Session) -> anyhow::Result<()> {
        let SourceArgs { stream, limit, links, format } = &self.source;
        let from = match self.from {
            Some(number) => StreamPlace::At(number).exclusive(),
            None => reading::place_before_last(session, stream, self.last).await?,
        };
        let options = ReadOptions { stream, from, backwards: false, count: None, resolve_links: !links };
        reading::follow(session, options, *format, *limit).await
    }
}

impl DeleteArgs {
    async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let stream = &self.stream;
        // Metadata without events remains after a soft deletion, which a tombstone may follow.
        let exists = last_event(session, stream).await?.is_some()
            || last_event(session, &format!("$${stream}")).await?.is_some();
        if !exists {
            return Err(reading::not_found(stream).into());
        }
        let permanence = if self.hard { ", and forbid its name forever" } else { "" };
        self.confirmation.confirm(&format!("delete all events of the stream {stream}{permanence}"))?;
        let stream_identifier = Some(identifier(stream));
        if self.hard {
            use tombstone_req::options::ExpectedStreamRevision::{Any, Revision};
            let expected_stream_revision = Some(self.expect.map_or(Any(Empty {}), Revision));
            let options = Some(tombstone_req::Options { stream_identifier, expected_stream_revision });
            session.call(Access::Write, session.streams().tombstone(TombstoneReq { options })).await?;
        } else {
            use delete_req::options::ExpectedStreamRevision::{Any, Revision};
            let expected_stream_revision = Some(self.expect.map_or(Any(Empty {}), Revision));
            let options = Some(delete_req::Options { stream_identifier, expected_stream_revision });
            session.call(Access::Write, session.streams().delete(DeleteReq { options })).await?;
        }
        session
            .output
            .print(&json!({ "stream": stream, "hard": self.hard }), || format!("deleted the stream {stream}"))
    }
}
