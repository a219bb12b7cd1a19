//! Catch-up subscriptions: existing events followed by live ones, each delivered once and in order.

use futures_util::StreamExt as _;
use quorate_eventstore_wire::eventstore::Timestamp;
use quorate_eventstore_wire::eventstore::streams::read_resp;
use quorate_models::streams::last_position;
use quorate_net::listener::BodySender;

use super::CallContext;
use super::computed_streams::{ComputedEvent, POLL_INTERVAL};
use super::error::{EventStoreError, STOPPED};
use super::filter::EventFilter;
use super::loading::LoadedEvent;
use super::reading::{PAGE_EVENTS, ReadRequest, ReadSource, ReadStart, is_too_old, now_nanos, read_response};
use super::record::id_text;

/// A caught-up subscription is reported as behind once this many events are waiting for it.
const BEHIND_EVENTS: u64 = 1024;

/// The position that a subscription has reached.
enum SubscriptionPosition {
    Revision(Option<u64>),
    Position(u64),
}

fn timestamp() -> Timestamp {
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    let now = now_nanos();
    Timestamp { seconds: (now / NANOS_PER_SECOND).cast_signed(), nanos: (now % NANOS_PER_SECOND) as i32 }
}

fn position_marker(reached: &SubscriptionPosition) -> read_resp::CaughtUp {
    let mut marker = read_resp::CaughtUp { timestamp: Some(timestamp()), ..read_resp::CaughtUp::default() };
    match reached {
        SubscriptionPosition::Revision(revision) => marker.stream_revision = revision.map(u64::cast_signed),
        SubscriptionPosition::Position(position) => {
            marker.position =
                Some(read_resp::Position { commit_position: *position, prepare_position: *position });
        }
    }
    marker
}

/// Returns the message that reports that the subscription has caught up.
fn caught_up(reached: &SubscriptionPosition) -> bytes::Bytes {
    read_response(read_resp::Content::CaughtUp(position_marker(reached)))
}

/// Returns the message that reports that the subscription is no longer live.
fn fell_behind(reached: &SubscriptionPosition) -> bytes::Bytes {
    let read_resp::CaughtUp { timestamp, stream_revision, position } = position_marker(reached);
    read_response(read_resp::Content::FellBehind(read_resp::FellBehind {
        timestamp,
        stream_revision,
        position,
    }))
}

/// Returns a checkpoint message, which reports that all events up to this position were examined.
fn checkpoint(position: u64) -> bytes::Bytes {
    read_response(read_resp::Content::Checkpoint(read_resp::Checkpoint {
        commit_position: position,
        prepare_position: position,
        timestamp: Some(timestamp()),
    }))
}

impl CallContext {
    /// Runs a subscription until the client disconnects or the stream is permanently deleted.
    pub(super) async fn subscribe(
        &self,
        read: &ReadRequest,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let subscription_id = id_text(&quorate_tls::random().to_be_bytes());
        let confirmation = read_resp::SubscriptionConfirmation { subscription_id };
        let confirmation = read_response(read_resp::Content::Confirmation(confirmation));
        match &read.source {
            ReadSource::Stream(name) => {
                // Find the end before confirming, because the client may append as soon as it is confirmed.
                let next = match read.from {
                    ReadStart::Start => 0,
                    ReadStart::At(revision) => revision.saturating_add(1),
                    ReadStart::End => match self.stream_row(name).await?.filter(|row| row.count > 0) {
                        Some(row) => row.count,
                        None => {
                            self.computed_event(name, read.format).await?.map_or(0, |last| last.revision + 1)
                        }
                    },
                };
                outgoing.push(confirmation);
                self.follow_stream(read, name, next, outgoing).await
            }
            ReadSource::All(filter) => {
                outgoing.push(confirmation);
                self.follow_all(read, filter, outgoing).await
            }
        }
    }

    async fn follow_stream(
        &self,
        read: &ReadRequest,
        name: &str,
        mut next: u64,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let mut visible = self.handle.visible();
        let mut is_caught_up = false;
        let (mut call, requirements) = (self.clone(), read.requirements());
        loop {
            self.responses.apply_backpressure(outgoing).await;
            // Mark the notification as seen before reading, so that no event is missed in between.
            visible.borrow_and_update();
            call = call.reauthorize(&requirements).await?;
            let row = self.stream_row(name).await?.unwrap_or_default();
            if row.is_tombstoned {
                return Err(EventStoreError::deleted(name));
            }
            let computed = if row.count == 0 { call.computed_event(name, read.format).await? } else { None };
            let is_computed = computed.is_some();
            if let Some(ComputedEvent { revision, event }) =
                computed.filter(|computed| computed.revision >= next)
            {
                self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                next = revision + 1;
            }
            next = next.max(row.visible().start.min(row.count));
            if row.count.saturating_sub(next) > BEHIND_EVENTS && std::mem::take(&mut is_caught_up) {
                outgoing.push(fell_behind(&SubscriptionPosition::Revision(next.checked_sub(1))));
            }
            let pin = self.handle.store().pin();
            let mut stored = self.read_events(&row, next, PAGE_EVENTS as u64, false).await?;
            let is_at_end = next >= row.count;
            // Some of these revisions may have been reclaimed.
            next = next.max(row.count.min(next.saturating_add(PAGE_EVENTS as u64)));
            stored.retain(|stored| !is_too_old(&row, stored.row.created));
            let mut events = self.load_events(&stored);
            while let Some(loaded) = events.next().await {
                let LoadedEvent { stored, stream, content } = loaded?;
                let virtual_stream = row.is_virtual.then_some(name);
                let event = call.render_content(stored, stream, content, virtual_stream, read.format).await?;
                self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                if self.responses.is_full(outgoing) {
                    next = stored.revision + 1;
                    break;
                }
            }
            if is_at_end {
                if !std::mem::replace(&mut is_caught_up, true) {
                    outgoing.push(caught_up(&SubscriptionPosition::Revision(next.checked_sub(1))));
                }
                drop(pin);
                if is_computed {
                    tokio::time::sleep(POLL_INTERVAL).await;
                } else {
                    visible.changed().await.map_err(|_| STOPPED)?;
                }
            }
        }
    }

    async fn follow_all(
        &self,
        read: &ReadRequest,
        filter: &EventFilter,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let mut visible = self.handle.visible();
        let mut next = match read.from {
            ReadStart::Start => 0,
            ReadStart::At(position) => position.saturating_add(1),
            ReadStart::End => last_position(&self.handle.store().read()) + 1,
        };
        let (mut is_caught_up, mut examined) = (false, 0_u64);
        let has_checkpoints = filter.checkpoint_every < u64::MAX;
        let (mut call, requirements) = (self.clone(), read.requirements());
        loop {
            self.responses.apply_backpressure(outgoing).await;
            visible.borrow_and_update();
            call = call.reauthorize(&requirements).await?;
            let waiting = last_position(&self.handle.store().read()).saturating_sub(next);
            if waiting > BEHIND_EVENTS && std::mem::take(&mut is_caught_up) {
                outgoing.push(fell_behind(&SubscriptionPosition::Position(next.saturating_sub(1))));
            }
            let pin = self.handle.store().pin();
            let page = self.page_for_filter(filter, next, false).await?;
            let is_empty = page.events.is_empty();
            next = page.next;
            for stored in page.events {
                let (stream_name, content) = self.content(&stored).await?;
                if filter.matches(&stream_name, content.kind()) {
                    let event = call.render_content(&stored, stream_name, content, None, read.format).await?;
                    self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                }
                examined += 1;
                if has_checkpoints && examined.is_multiple_of(filter.checkpoint_every) {
                    self.responses.push(outgoing, checkpoint(stored.position))?;
                }
                if self.responses.is_full(outgoing) {
                    next = stored.position + 1;
                    break;
                }
            }
            drop(pin);
            if is_empty {
                if !std::mem::replace(&mut is_caught_up, true) {
                    if has_checkpoints {
                        outgoing.push(checkpoint(next.saturating_sub(1)));
                    }
                    outgoing.push(caught_up(&SubscriptionPosition::Position(next.saturating_sub(1))));
                }
                visible.changed().await.map_err(|_| STOPPED)?;
            }
        }
    }
}
