//! Reading: a number of events, of one stream or of all.

use ::http::Response;
use quorate_eventstore_wire::eventstore::StreamIdentifier;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    AllOptions, CountOption, FilterOption, ReadDirection, StreamOption, all_options, stream_options,
    uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::{ReadReq, ReadResp, read_req, read_resp};
use quorate_models::streams::{StoredEvent, StreamRow, TOMBSTONE, read_all, read_stream, stream};
use quorate_net::grpc;
use quorate_net::listener::{Body, Outgoing, Stopping, outgoing};

use super::access::{Need, Right};
use super::appending::name_of;
use super::filter::Filter;
use super::metadata::governed;
use super::refused::Refused;
use super::shown::Form;
use super::{Call, Incoming, only};

/// Events that are looked up at a time.
pub(super) const PAGE: usize = 128;
/// What all events together are called.
pub(super) const ALL: &str = "$all";
/// Bytes that wait for a client before more is read.
pub(super) const QUEUED_BYTES_MAX: usize = 256 << 10;

/// Where to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begin {
    Start,
    End,
    At(u64),
}

impl Begin {
    /// The greatest number stands for the end.
    fn at(number: u64) -> Self {
        if number == u64::MAX { Self::End } else { Self::At(number) }
    }
}

pub(super) enum Source {
    Stream(String),
    All(Filter),
}

/// Events of all streams, and where those that follow begin.
pub(super) struct PageOfAll {
    pub events: Vec<StoredEvent>,
    pub next: u64,
}

/// What a client asks for.
pub(super) struct Reading {
    pub source: Source,
    pub from: Begin,
    pub form: Form,
    /// `None`: it subscribes.
    count: Option<u64>,
    backwards: bool,
    /// It wants to hear where the stream begins and ends.
    tells_ends: bool,
}

impl Reading {
    fn new(request: ReadReq) -> Result<Self, Refused> {
        let impossible = || Refused::invalid("The combination of options is invalid");
        let options: read_req::Options = request.options.ok_or_else(impossible)?;
        let backwards = options.read_direction == ReadDirection::Backwards as i32;
        let filter = match options.filter_option {
            Some(FilterOption::Filter(filter)) => Some(Filter::read(filter)?),
            Some(FilterOption::NoFilter(_)) | None => None,
        };
        let count = match options.count_option {
            Some(CountOption::Count(count)) => Some(count),
            Some(CountOption::Subscription(_)) if !backwards => None,
            _ => return Err(impossible()),
        };
        let (source, from) = match options.stream_option {
            Some(StreamOption::Stream(options)) if filter.is_none() => {
                let from = match options.revision_option {
                    Some(stream_options::RevisionOption::Revision(revision)) => Begin::at(revision),
                    Some(stream_options::RevisionOption::End(_)) => Begin::End,
                    Some(stream_options::RevisionOption::Start(_)) | None => Begin::Start,
                };
                (Source::Stream(name_of(options.stream_identifier)?), from)
            }
            Some(StreamOption::All(AllOptions { all_option })) => {
                let from = match all_option {
                    Some(all_options::AllOption::Position(at)) => Begin::at(at.commit_position),
                    Some(all_options::AllOption::End(_)) => Begin::End,
                    Some(all_options::AllOption::Start(_)) | None => Begin::Start,
                };
                if count.is_none() && filter.as_ref().is_some_and(|filter| filter.checkpoint_every == 0) {
                    return Err(Refused::invalid("checkpointIntervalMultiplier must be greater than 0"));
                }
                (Source::All(filter.unwrap_or_else(Filter::none)), from)
            }
            _ => return Err(impossible()),
        };
        let structured_ids = match options.uuid_option.and_then(|option| option.content) {
            Some(uuid_option::Content::Structured(_)) => true,
            Some(uuid_option::Content::String(_)) => false,
            None => return Err(impossible()),
        };
        let form = Form { structured_ids, resolves: options.resolve_links };
        let tells_ends = options.control_option.is_some_and(|control| control.compatibility >= 1);
        Ok(Self { source, from, form, count, backwards, tells_ends })
    }

    /// What whoever asks for it has to be allowed.
    pub fn needs(&self) -> [Need; 1] {
        let stream = match &self.source {
            Source::Stream(name) => name,
            Source::All(_) => ALL,
        };
        [Need::Stream(Right::Read, stream.to_owned())]
    }
}

pub(super) fn message(content: read_resp::Content) -> bytes::Bytes {
    grpc::framed(&ReadResp { content: Some(content) })
}

/// Whether a page ends here: a slow client is not waited for with a pin, which would keep space from coming back.
pub(super) fn is_full(outgoing: &Outgoing) -> bool {
    outgoing.queued_bytes() > 2 * QUEUED_BYTES_MAX
}

/// Before each page: waits for a slow client, and lets other calls of the thread have their turn.
pub(super) async fn next_turn(outgoing: &Outgoing) {
    outgoing.below(QUEUED_BYTES_MAX).await;
    tokio::task::consume_budget().await;
}

impl Call {
    pub(super) async fn read(self, mut messages: Incoming, stopping: Stopping) -> Response<Body> {
        let reading = match only(&mut messages).await.map_err(Refused::from).and_then(Reading::new) {
            Ok(reading) => reading,
            Err(refused) => return refused.response(),
        };
        // Clients expect to be refused before an answer begins, not at its end.
        let begun = async {
            self.fresh().await?;
            self.allow(&reading.needs()).await?;
            match &reading.source {
                Source::Stream(name) => self.readable(name).map(drop),
                Source::All(_) => Ok(()),
            }
        };
        if let Err(refused) = begun.await {
            return refused.response();
        }
        let (outgoing, body) = outgoing();
        let mut sending = Box::pin(async move {
            let answering = async {
                match reading.count {
                    Some(count) => self.send(&reading, count, &outgoing).await,
                    None => self.subscribe(&reading, &outgoing).await,
                }
            };
            let ended = tokio::select! {
                ended = answering => ended,
                () = stopping.begun() => Err(super::refused::STOPPED.into()),
                () = outgoing.gone() => return,
            };
            outgoing.finish(ended.map_or_else(|refused| refused.trailers(), |()| grpc::trailers_ok()));
        });
        // A short answer is whole at once, and goes with its headers.
        if futures_util::FutureExt::now_or_never(&mut sending).is_none() {
            tokio::spawn(sending);
        }
        grpc::response(body)
    }

    async fn send(&self, reading: &Reading, count: u64, outgoing: &Outgoing) -> Result<(), Refused> {
        match &reading.source {
            Source::Stream(name) => self.send_stream(reading, name, count, outgoing).await,
            Source::All(filter) => self.send_all(reading, filter, count, outgoing).await,
        }
    }

    /// The stream, if it can be read; `None`: there is no such stream, or not any more.
    pub(super) fn readable(&self, name: &str) -> Result<Option<StreamRow>, Refused> {
        let row = stream(&self.handle.store().read(), name.as_bytes());
        let about = governed(name).and_then(|about| stream(&self.handle.store().read(), about.as_bytes()));
        if about.is_some_and(|about| about.is_tombstoned) {
            return Err(Refused::deleted(name));
        }
        match row {
            Some(row) if row.is_tombstoned => Err(Refused::deleted(name)),
            row => Ok(row.filter(|row| row.count > 0 && !row.is_deleted())),
        }
    }

    async fn send_stream(
        &self,
        reading: &Reading,
        name: &str,
        count: u64,
        outgoing: &Outgoing,
    ) -> Result<(), Refused> {
        let Some(row) = self.readable(name)? else {
            let stream_identifier = Some(StreamIdentifier { stream_name: name.to_owned().into() });
            let missing = read_resp::StreamNotFound { stream_identifier };
            outgoing.push(message(read_resp::Content::StreamNotFound(missing)));
            return Ok(());
        };
        let visible = row.visible();
        let list = row.is_virtual.then_some(name);
        let (mut next, mut left, mut sent) = (first_of(reading, &visible), count, 0_u64);
        while let Some(at) = next.filter(|at| left > 0 && visible.contains(at)) {
            // Some of these revisions may have been given up since the stream was looked at.
            let there = if reading.backwards { at - visible.start + 1 } else { visible.end - at };
            let page = left.min(PAGE as u64).min(there);
            next = if reading.backwards { at.checked_sub(page) } else { Some(at + page) };
            next_turn(outgoing).await;
            let _pin = self.handle.store().pin();
            let found = self.ask(|tables| read_stream(tables, &row, at, page, reading.backwards)).await?;
            for found in &found {
                if is_too_old(&row, found.row.created) {
                    continue;
                }
                let event = self.show(found, list, reading.form).await?;
                outgoing.push(message(read_resp::Content::Event(event)));
                (left, sent) = (left - 1, sent + 1);
                if is_full(outgoing) {
                    next = if reading.backwards {
                        found.revision.checked_sub(1)
                    } else {
                        Some(found.revision + 1)
                    };
                    break;
                }
            }
        }
        if reading.tells_ends {
            if sent == 0 && reading.from != Begin::Start {
                outgoing.push(message(read_resp::Content::FirstStreamPosition(visible.start)));
            }
            outgoing.push(message(read_resp::Content::LastStreamPosition(row.count - 1)));
        }
        Ok(())
    }

    /// Events of all streams; none where there are no more in this direction.
    pub(super) async fn page_of_all(
        &self,
        from: u64,
        max: usize,
        backwards: bool,
    ) -> Result<PageOfAll, Refused> {
        let mut next = from;
        loop {
            let page = self.ask(|tables| read_all(tables, next, max, backwards)).await?;
            match (page.events.last(), page.next) {
                // All of it was given up.
                (None, Some(further)) => next = further,
                (None, None) => return Ok(PageOfAll { events: Vec::new(), next }),
                (Some(last), further) => {
                    let behind = if backwards { last.position } else { last.position + 1 };
                    return Ok(PageOfAll { next: further.unwrap_or(behind), events: page.events });
                }
            }
        }
    }

    async fn send_all(
        &self,
        reading: &Reading,
        filter: &Filter,
        count: u64,
        outgoing: &Outgoing,
    ) -> Result<(), Refused> {
        let mut next = match (reading.from, reading.backwards) {
            (Begin::Start, false) => 0,
            (Begin::At(position), _) => position,
            (Begin::End, true) => u64::MAX,
            (Begin::Start, true) | (Begin::End, false) => return Ok(()),
        };
        let mut left = count;
        while left > 0 {
            next_turn(outgoing).await;
            let _pin = self.handle.store().pin();
            let page = self.page_of_all(next, PAGE, reading.backwards).await?;
            if page.events.is_empty() {
                break;
            }
            next = page.next;
            for found in page.events {
                let (own, content) = self.content(&found).await?;
                if !filter.takes(&own, content.kind()) {
                    continue;
                }
                let event = self.show_content(&found, own, content, None, reading.form).await?;
                outgoing.push(message(read_resp::Content::Event(event)));
                left -= 1;
                if left == 0 || is_full(outgoing) {
                    next = found.position + u64::from(!reading.backwards);
                    break;
                }
            }
        }
        Ok(())
    }
}

/// The revision to begin with; `None`: there is nothing to read in that direction.
fn first_of(reading: &Reading, visible: &std::ops::Range<u64>) -> Option<u64> {
    match (reading.from, reading.backwards) {
        (Begin::Start, false) => Some(visible.start),
        (Begin::At(revision), false) => Some(revision.max(visible.start)),
        (Begin::At(revision), true) => Some(revision.min(visible.end.checked_sub(1)?)),
        (Begin::End, true) => visible.end.checked_sub(1),
        (Begin::Start, true) => Some(visible.start),
        (Begin::End, false) => None,
    }
}

/// Whether an event is older than its stream lets it be.
pub(super) fn is_too_old(row: &StreamRow, created: u64) -> bool {
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    let age = row.limits.max_age_secs.saturating_mul(NANOS_PER_SECOND);
    age > 0 && created.saturating_add(age) < now()
}

pub(super) fn now() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

const _: () = assert!(TOMBSTONE < u64::MAX, "a revision is never the number that stands for the end");
