//! `quorate migrate eventstore`: reads `$all` of another server, and has a running cluster import it.
//!
//! Invariant: nothing is remembered here. The cluster keeps the bookmark with the events, and each attempt begins by asking for it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use prost::Message as _;
use quorate::client::Channel;
use quorate_api_eventstore::is_importable;
use quorate_command::remote::{self, Remote};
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

/// A request is sent once it has so many events, or bytes, or has gathered for so long.
const REQUEST_EVENTS: usize = 1000;
const REQUEST_BYTES: usize = 1 << 20;
const REQUEST_TIME: Duration = Duration::from_secs(2);
const EVENT_BYTES_MAX: usize = 256 << 20;
const TOLD_EVERY: Duration = Duration::from_secs(2);
/// Attempts in a row that may come to nothing, and the pause between them.
const ATTEMPTS_MAX: u32 = 30;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

/// Bring the events of a running EventStoreDB (20 and later) or KurrentDB into a new, running cluster.
///
/// Events keep their order, ids, revisions and times; metadata, deletions and tombstones come along. Positions in $all are new.
/// The other server is only read. Run again, it goes on where it was: so run it while clients still write there, stop them, run
/// it once more with --groups, and point them here. Users stay behind.
#[derive(Debug, Args)]
#[command(after_help = remote::HELP)]
pub struct Migrate {
    /// The other server, with a user who may read $all
    #[arg(long, value_name = "URL", env = "QUORATE_MIGRATE_FROM", hide_env_values = true)]
    from: String,
    /// Nodes of 'quorate eventstore', with a user in $admins
    #[arg(long, value_name = "URL", env = "QUORATE_MIGRATE_TO", hide_env_values = true)]
    to: String,
    /// Afterwards make the subscription groups of streams, each behind its checkpoint
    #[arg(long)]
    groups: bool,
}

/// A call that failed.
#[derive(Debug, thiserror::Error)]
#[error("{flag}: {} ({:?})", .status.message(), .status.code())]
pub(super) struct Failed {
    flag: &'static str,
    status: tonic::Status,
}

impl Failed {
    pub fn there(status: tonic::Status) -> Self {
        Self { flag: "--from", status }
    }

    pub fn here(status: tonic::Status) -> Self {
        Self { flag: "--to", status }
    }
}

/// Whether another attempt may fare better.
fn may_pass(error: &anyhow::Error) -> bool {
    let Some(Failed { status, .. }) = error.downcast_ref() else {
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

impl Migrate {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (from, to) =
            (Remote::parse(&self.from).context("--from")?, Remote::parse(&self.to).context("--to")?);
        let mut migration = Migration { from, to, attempts_left: 0, told_at: Instant::now() };
        let runtime = process::runtime()?;
        loop {
            match runtime.block_on(migration.attempt(self.groups)) {
                Ok(told) => return print::write(told.as_bytes()).map(|()| ExitCode::SUCCESS),
                Err(error) if migration.attempts_left == 0 || !may_pass(&error) => return Err(error),
                Err(error) => eprintln!("again    {}", print::causes(&error)),
            }
            migration.attempts_left -= 1;
            migration.from.move_on();
            migration.to.move_on();
            std::thread::sleep(ATTEMPT_PAUSE);
        }
    }
}

struct Migration {
    from: Remote,
    to: Remote,
    /// None before anything was brought: what is wrong then is likely to stay so.
    attempts_left: u32,
    told_at: Instant,
}

impl Migration {
    /// Brings all that is not there yet; what is to be told of it.
    async fn attempt(&mut self, with_groups: bool) -> anyhow::Result<String> {
        let source = self.from.connect().await.context("--from")?;
        let target = self.to.connect().await.context("--to")?;
        let Bookmark { brought, left_out, commit_position, .. } = self.bring(&source, &target).await?;
        let told = format!(
            "done     {brought} events are here, all up to position {commit_position} there; {left_out} were that server's own\n"
        );
        Ok(if with_groups { told + &super::groups::bring(&mut self.from, target).await? } else { told })
    }

    async fn bring(&mut self, source: &Channel, target: &Channel) -> anyhow::Result<Bookmark> {
        let mut imports = ImportsClient::new(target.clone());
        let progress = match imports.get_progress(Empty {}).await {
            Err(status) if status.code() == Code::Unimplemented => {
                bail!("--to: it is no node of 'quorate eventstore'")
            }
            progress => progress.map_err(Failed::here)?.into_inner(),
        };
        let (mut number, mut bookmark) = (progress.number, progress.bookmark.unwrap_or_default());
        let end = Events::read(source, AllOption::End(Empty {})).await?.next().await?;
        let end = end.map_or(1, |last| last.commit_position.max(1));
        let (mut reader, mut next) = self.behind(source, &bookmark).await?;
        bookmark.source = self.from.host().to_owned();
        let (begun, before) = (Instant::now(), bookmark.brought);
        loop {
            let (mut events, mut bytes, since) = (Vec::new(), 0, Instant::now());
            while events.len() < REQUEST_EVENTS && bytes < REQUEST_BYTES && since.elapsed() < REQUEST_TIME {
                let Some(event) = next.take() else { break };
                if note(&mut bookmark, &event) {
                    bytes += event.encoded_len();
                    events.push(event);
                }
                next = reader.next().await?;
            }
            let request =
                ImportReq { number, bookmark: Some(bookmark.clone()), is_last: next.is_none(), events };
            imports.import(request).await.map_err(Failed::here)?;
            if next.is_none() {
                return Ok(bookmark);
            }
            (number, self.attempts_left) = (number + 1, ATTEMPTS_MAX);
            if self.told_at.elapsed() >= TOLD_EVERY {
                self.told_at = Instant::now();
                let percent = (100.0 * bookmark.commit_position as f64 / end as f64).min(99.0);
                let rate = (bookmark.brought - before) as f64 / begun.elapsed().as_secs_f64();
                eprintln!("{percent:3.0} %    {} events, {rate:.0} a second", bookmark.brought);
            }
        }
    }

    /// The first event behind a bookmark, and those that follow it.
    async fn behind(
        &self,
        source: &Channel,
        bookmark: &Bookmark,
    ) -> anyhow::Result<(Events, Option<RecordedEvent>)> {
        let Bookmark { commit_position, prepare_position, .. } = *bookmark;
        let at = AllOption::Position(Position { commit_position, prepare_position });
        let is_begun = bookmark.id.is_some();
        let mut events = Events::read(source, if is_begun { at } else { AllOption::Start(Empty {}) }).await?;
        let mut first = events.next().await?;
        if is_begun {
            let marked = first.take_if(|first| {
                (first.commit_position, first.prepare_position) == (commit_position, prepare_position)
            });
            // Where the event was scavenged since, the address has to do, and that there are later ones.
            let is_same = marked
                .as_ref()
                .map_or(first.is_some() && self.from.hosts().contains(&bookmark.source), |marked| {
                    marked.id == bookmark.id
                });
            ensure!(
                is_same,
                "--from: the cluster has the events that {} had, and this server has others",
                bookmark.source
            );
            eprintln!("going on behind position {commit_position}: {} events are here", bookmark.brought);
            if marked.is_some() {
                first = events.next().await?;
            }
        }
        Ok((events, first))
    }
}

/// Moves the bookmark to an event; whether that one is brought.
fn note(bookmark: &mut Bookmark, event: &RecordedEvent) -> bool {
    (bookmark.commit_position, bookmark.prepare_position) = (event.commit_position, event.prepare_position);
    bookmark.id.clone_from(&event.id);
    let stream = event.stream_identifier.as_ref();
    let is_brought = stream.is_none_or(|stream| is_importable(&String::from_utf8_lossy(&stream.stream_name)));
    bookmark.brought += u64::from(is_brought);
    bookmark.left_out += u64::from(!is_brought);
    is_brought
}

/// A read of the other server's `$all`.
struct Events(Streaming<ReadResp>);

impl Events {
    /// All from a place on; from the end, the last one.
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
        Ok(Self(client.read(ReadReq { options: Some(options) }).await.map_err(Failed::there)?.into_inner()))
    }

    async fn next(&mut self) -> anyhow::Result<Option<RecordedEvent>> {
        while let Some(answer) = self.0.message().await.map_err(Failed::there)? {
            if let Some(read_resp::Content::Event(read)) = answer.content {
                return read.event.context("--from: it sends an event without content").map(Some);
            }
        }
        Ok(None)
    }
}
