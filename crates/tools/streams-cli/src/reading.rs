//! Reads streams, and follows them across failures of members.

use std::time::Duration;

use quorate_command::process::StopSignals;
use quorate_command::{AdminError, ErrorCode};
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::streams::read_req::options::all_options::AllOption;
use quorate_eventstore_wire::eventstore::streams::read_req::options::stream_options::RevisionOption;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    AllOptions, CountOption, FilterOption, Position, ReadDirection, StreamOption, StreamOptions,
    SubscriptionOptions, UuidOption, uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::{ReadReq, ReadResp, read_req, read_resp};
use tonic::Streaming;

use crate::event::{ALL, EventFormatArgs, ReadEvent, identifier};
use crate::session::{Access, Session, is_transient};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// A place in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamPlace {
    Start,
    End,
    /// A revision, or a position in `$all`.
    At(u64),
}

impl std::str::FromStr for StreamPlace {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "start" => Ok(Self::Start),
            "end" => Ok(Self::End),
            number => number.parse().map(Self::At).map_err(|_| "expected start, end or a number"),
        }
    }
}

impl StreamPlace {
    /// Returns the place after which a subscription must begin so that it includes this one.
    pub fn exclusive(self) -> Self {
        match self {
            Self::At(number) => number.checked_sub(1).map_or(Self::Start, Self::At),
            other => other,
        }
    }
}

/// What to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadOptions<'a> {
    pub stream: &'a str,
    pub from: StreamPlace,
    pub backwards: bool,
    /// The maximum number of events. With `None`, the read is a subscription that begins after `from`.
    pub count: Option<u64>,
    pub resolve_links: bool,
}

pub(crate) fn ids_as_text() -> UuidOption {
    UuidOption { content: Some(uuid_option::Content::String(Empty {})) }
}

impl ReadOptions<'_> {
    fn request(self) -> ReadReq {
        let source = if self.stream == ALL {
            let from = match self.from {
                StreamPlace::Start => AllOption::Start(Empty {}),
                StreamPlace::End => AllOption::End(Empty {}),
                StreamPlace::At(position) => {
                    // A backward read of `$all` begins before its position.
                    let position = position.saturating_add(self.backwards.into());
                    AllOption::Position(Position { commit_position: position, prepare_position: position })
                }
            };
            StreamOption::All(AllOptions { all_option: Some(from) })
        } else {
            let from = match self.from {
                StreamPlace::Start => RevisionOption::Start(Empty {}),
                StreamPlace::End => RevisionOption::End(Empty {}),
                StreamPlace::At(revision) => RevisionOption::Revision(revision),
            };
            let stream_identifier = Some(identifier(self.stream));
            StreamOption::Stream(StreamOptions { stream_identifier, revision_option: Some(from) })
        };
        let direction = if self.backwards { ReadDirection::Backwards } else { ReadDirection::Forwards };
        let options = read_req::Options {
            stream_option: Some(source),
            read_direction: direction.into(),
            resolve_links: self.resolve_links,
            count_option: Some(
                self.count.map_or(CountOption::Subscription(SubscriptionOptions {}), CountOption::Count),
            ),
            filter_option: Some(FilterOption::NoFilter(Empty {})),
            uuid_option: Some(ids_as_text()),
            control_option: None,
        };
        ReadReq { options: Some(options) }
    }
}

/// A read in progress.
pub(crate) struct EventReader<'a> {
    session: &'a Session,
    options: ReadOptions<'a>,
    responses: Streaming<ReadResp>,
}

impl<'a> EventReader<'a> {
    pub async fn open(session: &'a Session, options: ReadOptions<'a>) -> Result<Self, AdminError> {
        let responses = session.call(Access::Read, session.streams().read(options.request())).await?;
        Ok(Self { session, options, responses: responses.into_inner() })
    }

    /// Returns the next event, or `None` at the end. A subscription waits indefinitely.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::NotFound`] if the stream does not exist or was deleted.
    pub async fn next(&mut self) -> Result<Option<ReadEvent>, AdminError> {
        loop {
            let message = self.responses.message();
            let response = match self.options.count {
                Some(_) => self.session.call(Access::Read, message).await?,
                None => message.await.map_err(|status| self.session.explain(Access::Read, &status))?,
            };
            let Some(response) = response else { return Ok(None) };
            match response.content {
                Some(read_resp::Content::Event(read)) => {
                    if let Some(event) = ReadEvent::new(read.event, read.link) {
                        return Ok(Some(event));
                    }
                }
                Some(read_resp::Content::StreamNotFound(_)) => return Err(not_found(self.options.stream)),
                _ => {}
            }
        }
    }
}

pub(crate) fn not_found(stream: &str) -> AdminError {
    ErrorCode::NotFound.error(format!("the stream {stream:?} does not exist"))
}

/// Returns the event that has `later` events after it, or the first one if there are fewer.
/// The result is `None` if the stream has no events or does not exist.
async fn event_before_end(
    session: &Session,
    stream: &str,
    later: u64,
) -> Result<Option<ReadEvent>, AdminError> {
    let count = Some(later.saturating_add(1));
    let options =
        ReadOptions { stream, from: StreamPlace::End, backwards: true, count, resolve_links: false };
    let read = async {
        let (mut reader, mut oldest) = (EventReader::open(session, options).await?, None);
        while let Some(event) = reader.next().await? {
            oldest = Some(event);
        }
        Ok(oldest)
    };
    match read.await {
        Err(AdminError { code: ErrorCode::NotFound, .. }) => Ok(None),
        other => other,
    }
}

/// Returns the newest event of a stream, or `None` if it has no events or does not exist.
pub(crate) async fn last_event(session: &Session, stream: &str) -> Result<Option<ReadEvent>, AdminError> {
    event_before_end(session, stream, 0).await
}

/// Returns the place after which a stream has only its last `count` events. It is never [`StreamPlace::End`],
/// which would skip the events that arrive while a subscription reconnects.
pub(crate) async fn place_before_last(
    session: &Session,
    stream: &str,
    count: u64,
) -> Result<StreamPlace, AdminError> {
    let Some(event) = event_before_end(session, stream, count.saturating_sub(1)).await? else {
        return Ok(StreamPlace::Start);
    };
    let place = StreamPlace::At(event.number_in(stream));
    Ok(if count == 0 { place } else { place.exclusive() })
}

/// Prints the events of `options.stream` after `options.from` as they arrive, until `limit` or a signal. After
/// a member fails, it continues on another one without gaps or repeats.
pub(crate) async fn follow(
    session: &mut Session,
    mut options: ReadOptions<'_>,
    format: EventFormatArgs,
    limit: Option<u64>,
) -> anyhow::Result<()> {
    let (mut signals, mut remaining) = (StopSignals::install()?, limit.unwrap_or(u64::MAX));
    let following = async {
        loop {
            let error = match print_events(session, &mut options, format, &mut remaining).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if !error.downcast_ref().is_some_and(is_transient) {
                return Err(error);
            }
            eprintln!("reconnecting: {error}");
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            while let Err(error) = session.reconnect().await {
                if !is_transient(&error) {
                    return Err(error.into());
                }
            }
        }
    };
    tokio::select! {
        result = following => result,
        _ = signals.next() => Ok(()),
    }
}

/// Runs one subscription, and keeps `options.from` and `remaining` up to date for the next.
async fn print_events(
    session: &Session,
    options: &mut ReadOptions<'_>,
    format: EventFormatArgs,
    remaining: &mut u64,
) -> anyhow::Result<()> {
    let mut reader = EventReader::open(session, *options).await?;
    while *remaining > 0 {
        let ended = || ErrorCode::Unreachable.error("the member ended the subscription");
        let event = reader.next().await?.ok_or_else(ended)?;
        format.print(session.output, options.stream, &event)?;
        options.from = StreamPlace::At(event.number_in(options.stream));
        *remaining -= 1;
    }
    Ok(())
}
