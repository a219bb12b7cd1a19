//! `quorate migrate eventstore`: reads `$all` from another server and imports it into a running cluster.
//!
//! Invariant: this command stores no state. The cluster stores the bookmark together with the events, and
//! each attempt starts by fetching it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use prost::Message as _;
use quorate::client::Channel;
use quorate_api_eventstore::is_importable;
use quorate_command::remote::{self, RemoteCluster};
use quorate_command::{print, process};
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::quorate::imports_client::ImportsClient;
use quorate_eventstore_wire::eventstore::quorate::{Bookmark, ImportReq};
use quorate_eventstore_wire::eventstore::streams::read_req::options::all_options::AllOption;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    AllOptions, CountOption, FilterOption, Position, ReadDirection, StreamOption, UuidOption, uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::streams::streams_client::StreamsClient;
use quorate_eventstore_wire::eventstore::streams::{ReadReq, ReadResp, read_req, read_resp};
use tonic::{Code, Streaming};

use super::virtual_streams::NewestLinks;

/// A request is sent when it reaches this number of events, this size, or this age.
const REQUEST_EVENTS_MAX: usize = 1000;
const REQUEST_BYTES_MAX: usize = 1 << 20;
const REQUEST_AGE_MAX: Duration = Duration::from_secs(2);
const EVENT_BYTES_MAX: usize = 256 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of consecutive attempts without progress, and the pause between attempts.
const ATTEMPTS_MAX: u32 = 30;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

/// Import the events of a running EventStoreDB (20 or later) or KurrentDB into a new, running cluster.
///
/// Events keep their positions in $all, IDs, revisions and timestamps; metadata, deletions and tombstones are
/// imported too. The report lists any $ce- or $et- stream whose revisions change. The source is only read. Running the command again resumes the
/// import. To migrate, run it while clients still write to the source, stop the clients, run it once more
/// with --groups, and then point the clients at the new cluster. Users are not imported.
#[derive(Debug, Args)]
#[command(after_help = remote::HELP)]
pub struct EventStoreMigrateArgs {
    /// URL of the source server, with a user who may read $all
    #[arg(long, value_name = "URL", env = "QUORATE_MIGRATE_FROM", hide_env_values = true)]
    from: String,
    /// URL of the 'quorate eventstore' nodes, with a user in $admins
    #[arg(long, value_name = "URL", env = "QUORATE_MIGRATE_TO", hide_env_values = true)]
    to: String,
    /// Afterwards, recreate the persistent subscriptions, each starting after its checkpoint
    #[arg(long)]
    groups: bool,
}

/// A failed gRPC call to the source or the target.
#[derive(Debug, thiserror::Error)]
#[error("{flag}: {} ({:?})", .status.message(), .status.code())]
pub(super) struct MigrationRpcError {
    flag: &'static str,
    status: tonic::Status,
}

impl MigrationRpcError {
    pub fn from_source(status: tonic::Status) -> Self {
        Self { flag: "--from", status }
    }

    pub fn from_target(status: tonic::Status) -> Self {
        Self { flag: "--to", status }
    }
}

/// Returns whether a retry may succeed.
fn is_retryable(error: &anyhow::Error) -> bool {
    let Some(MigrationRpcError { status, .. }) = error.downcast_ref() else {
        return error.is::<quorate::client::Error>();
    };
    matches!(
        status.code(),
        Code::Unavailable
            | Code::Aborted
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
    )
}

impl EventStoreMigrateArgs {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (from, to) = (
            RemoteCluster::parse(&self.from).context("--from")?,
            RemoteCluster::parse(&self.to).context("--to")?,
        );
        let mut migration = Migration {
            from,
            to,
            attempts_left: 0,
            last_report_at: Instant::now(),
            links: NewestLinks::default(),
            displaced_events: 0,
        };
        let runtime = process::runtime()?;
        loop {
            match runtime.block_on(migration.attempt(self.groups)) {
                Ok(report) => return print::write(report.as_bytes()).map(|()| ExitCode::SUCCESS),
                Err(error) if migration.attempts_left == 0 || !is_retryable(&error) => return Err(error),
                Err(error) => eprintln!("retrying {}", print::error_chain(&error)),
            }
            migration.attempts_left -= 1;
            migration.from.rotate_host();
            migration.to.rotate_host();
            std::thread::sleep(ATTEMPT_PAUSE);
        }
    }
}

/// The state of a migration across attempts.
struct Migration {
    from: RemoteCluster,
    to: RemoteCluster,
    /// The number of retries left. It is zero until the first batch is imported, because an error before that
    /// is unlikely to be transient.
    attempts_left: u32,
    last_report_at: Instant,
    links: NewestLinks,
    /// The number of events in this run whose position was already taken in the target.
    displaced_events: u64,
}

impl Migration {
    /// Imports all remaining events, and returns the report to print.
    async fn attempt(&mut self, with_subscriptions: bool) -> anyhow::Result<String> {
        let source = self.from.connect().await.context("--from")?;
        let target = self.to.connect().await.context("--to")?;
        let Bookmark { brought, left_out, commit_position, .. } =
            self.import_events(&source, &target).await?;
        let mut report = format!(
            "done     imported {brought} events, up to source position {commit_position}; skipped \
             {left_out} of the source's internal events\n"
        );
        if self.displaced_events > 0 {
            report += &format!(
                "warning  {} events have a later position than in the source, because they share a commit \
                 position or the cluster was written to; a subscriber to $all may receive them again\n",
                self.displaced_events
            );
        }
        report += &self.links.report_differences(&target).await?;
        if with_subscriptions {
            report += &super::subscriptions::migrate_subscriptions(&mut self.from, target).await?;
        }
        Ok(report)
    }

    async fn import_events(&mut self, source: &Channel, target: &Channel) -> anyhow::Result<Bookmark> {
        let mut imports = ImportsClient::new(target.clone());
        let progress = match imports.get_progress(Empty {}).await {
            Err(status) if status.code() == Code::Unimplemented => {
                bail!("--to: the server is not a 'quorate eventstore' node")
            }
            progress => progress.map_err(MigrationRpcError::from_target)?.into_inner(),
        };
        // The target has the source's positions and IDs, so the bookmark alone cannot tell the two apart.
        if progress.number > 0
            && let Ok(at_source) = ImportsClient::new(source.clone()).get_progress(Empty {}).await
        {
            let is_target = at_source.get_ref().bookmark == progress.bookmark;
            ensure!(!is_target, "--from: this is the target cluster or a copy of it; name the source server");
        }
        let (mut number, mut bookmark) = (progress.number, progress.bookmark.unwrap_or_default());
        let mut last_position = progress.last_position;
        if number == 0 {
            super::system_projections::copy_settings(source, target).await?;
            let progress = imports.get_progress(Empty {}).await.map_err(MigrationRpcError::from_target)?;
            last_position = progress.into_inner().last_position;
        }
        let end = AllStreamReader::read(source, AllOption::End(Empty {})).await?.next().await?;
        let end = end.map_or(1, |last| last.commit_position.max(1));
        let (mut reader, mut next) = self.resume_after(source, &bookmark).await?;
        bookmark.source = self.from.host().to_owned();
        let (started, imported_before) = (Instant::now(), bookmark.brought);
        loop {
            let (mut events, mut bytes, batch_started_at) = (Vec::new(), 0, Instant::now());
            while events.len() < REQUEST_EVENTS_MAX
                && bytes < REQUEST_BYTES_MAX
                && batch_started_at.elapsed() < REQUEST_AGE_MAX
            {
                let Some(event) = next.take() else { break };
                self.links.record(&event);
                if advance_bookmark(&mut bookmark, &event) {
                    bytes += event.encoded_len();
                    events.push(event);
                }
                next = reader.next().await?;
            }
            let displaced_events = count_displaced(&events, &mut last_position);
            let request =
                ImportReq { number, bookmark: Some(bookmark.clone()), is_last: next.is_none(), events };
            imports.import(request).await.map_err(MigrationRpcError::from_target)?;
            self.displaced_events += displaced_events;
            if next.is_none() {
                return Ok(bookmark);
            }
            (number, self.attempts_left) = (number + 1, ATTEMPTS_MAX);
            if self.last_report_at.elapsed() >= PROGRESS_INTERVAL {
                self.last_report_at = Instant::now();
                let percent = (100.0 * bookmark.commit_position as f64 / end as f64).min(99.0);
                let rate = (bookmark.brought - imported_before) as f64 / started.elapsed().as_secs_f64();
                eprintln!("{percent:3.0} %    {} events, {rate:.0} per second", bookmark.brought);
            }
        }
    }

    /// Opens a reader after `bookmark`, and returns it with the first event.
    async fn resume_after(
        &self,
        source: &Channel,
        bookmark: &Bookmark,
    ) -> anyhow::Result<(AllStreamReader, Option<RecordedEvent>)> {
        let Bookmark { commit_position, prepare_position, .. } = *bookmark;
        let position = AllOption::Position(Position { commit_position, prepare_position });
        let is_resuming = bookmark.id.is_some();
        let mut events =
            AllStreamReader::read(source, if is_resuming { position } else { AllOption::Start(Empty {}) })
                .await?;
        let mut first = events.next().await?;
        if is_resuming {
            let bookmarked = first.take_if(|first| {
                (first.commit_position, first.prepare_position) == (commit_position, prepare_position)
            });
            // If the bookmarked event has been scavenged, accept the source if its address matches and it has
            // later events.
            let is_same_source = bookmarked
                .as_ref()
                .map_or(first.is_some() && self.from.hosts().contains(&bookmark.source), |bookmarked| {
                    bookmarked.id == bookmark.id
                });
            ensure!(
                is_same_source,
                "--from: the cluster holds events imported from {}, but this server has different events",
                bookmark.source
            );
            eprintln!(
                "resuming after position {commit_position}: {} events already imported",
                bookmark.brought
            );
            if bookmarked.is_some() {
                first = events.next().await?;
            }
        }
        Ok((events, first))
    }
}

/// Returns how many of `events` cannot keep their position in a cluster whose newest event is at `last_position`,
/// and advances that past them.
fn count_displaced(events: &[RecordedEvent], last_position: &mut u64) -> u64 {
    let mut displaced = 0;
    for event in events {
        *last_position = event.commit_position.max(*last_position + 1);
        displaced += u64::from(*last_position > event.commit_position);
    }
    displaced
}

/// Advances the bookmark to `event`, and returns whether the event should be imported.
fn advance_bookmark(bookmark: &mut Bookmark, event: &RecordedEvent) -> bool {
    (bookmark.commit_position, bookmark.prepare_position) = (event.commit_position, event.prepare_position);
    bookmark.id.clone_from(&event.id);
    let stream = event.stream_identifier.as_ref();
    let should_import =
        stream.is_none_or(|stream| is_importable(&String::from_utf8_lossy(&stream.stream_name)));
    bookmark.brought += u64::from(should_import);
    bookmark.left_out += u64::from(!should_import);
    should_import
}

/// A reader of the source server's `$all` stream.
struct AllStreamReader(Streaming<ReadResp>);

impl AllStreamReader {
    /// Reads forward from `from`. Reading from the end returns only the last event.
    async fn read(source: &Channel, from: AllOption) -> anyhow::Result<Self> {
        let (direction, count) = match from {
            AllOption::End(_) => (ReadDirection::Backwards, 1),
            _ => (ReadDirection::Forwards, i64::MAX.cast_unsigned()),
        };
        let options = read_req::Options {
            stream_option: Some(StreamOption::All(AllOptions { all_option: Some(from) })),
            read_direction: direction.into(),
            count_option: Some(CountOption::Count(count)),
            filter_option: Some(FilterOption::NoFilter(Empty {})),
            uuid_option: Some(UuidOption { content: Some(uuid_option::Content::Structured(Empty {})) }),
            ..read_req::Options::default()
        };
        let mut client = StreamsClient::new(source.clone()).max_decoding_message_size(EVENT_BYTES_MAX);
        Ok(Self(
            client
                .read(ReadReq { options: Some(options) })
                .await
                .map_err(MigrationRpcError::from_source)?
                .into_inner(),
        ))
    }

    async fn next(&mut self) -> anyhow::Result<Option<RecordedEvent>> {
        while let Some(response) = self.0.message().await.map_err(MigrationRpcError::from_source)? {
            if let Some(read_resp::Content::Event(read)) = response.content {
                return read.event.context("--from: the server sent an event without content").map(Some);
            }
        }
        Ok(None)
    }
}
