//! Subscriptions: what was, then what comes, each event once and in order.

use quorate_eventstore_wire::eventstore::Timestamp;
use quorate_eventstore_wire::eventstore::streams::read_resp;
use quorate_models::streams::{StreamRow, last_position, read_stream, stream};
use quorate_net::listener::Outgoing;

use super::Call;
use super::filter::Filter;
use super::reading::{Begin, PAGE, Reading, Source, is_full, is_too_old, message, next_turn, now};
use super::record::id_text;
use super::refused::{Refused, STOPPED};

/// A subscription that had caught up has fallen behind once so many events wait for it.
const BEHIND_EVENTS: u64 = 1024;

/// How far a subscription has come.
enum Place {
    Revision(Option<u64>),
    Position(u64),
}

fn timestamp() -> Timestamp {
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    let now = now();
    Timestamp { seconds: (now / NANOS_PER_SECOND).cast_signed(), nanos: (now % NANOS_PER_SECOND) as i32 }
}

fn mark(place: &Place) -> read_resp::CaughtUp {
    let mut told = read_resp::CaughtUp { timestamp: Some(timestamp()), ..read_resp::CaughtUp::default() };
    match place {
        Place::Revision(revision) => told.stream_revision = revision.map(u64::cast_signed),
        Place::Position(at) => {
            told.position = Some(read_resp::Position { commit_position: *at, prepare_position: *at });
        }
    }
    told
}

/// It has seen everything that there is.
fn caught_up(place: &Place) -> bytes::Bytes {
    message(read_resp::Content::CaughtUp(mark(place)))
}

/// What it sees from here on is no longer the newest.
fn fell_behind(place: &Place) -> bytes::Bytes {
    let read_resp::CaughtUp { timestamp, stream_revision, position } = mark(place);
    message(read_resp::Content::FellBehind(read_resp::FellBehind { timestamp, stream_revision, position }))
}

/// Everything up to there was looked at.
fn checkpoint(at: u64) -> bytes::Bytes {
    message(read_resp::Content::Checkpoint(read_resp::Checkpoint {
        commit_position: at,
        prepare_position: at,
        timestamp: Some(timestamp()),
    }))
}

impl Call {
    /// Ends where the client leaves, or the stream does.
    pub(super) async fn subscribe(&self, reading: &Reading, outgoing: &Outgoing) -> Result<(), Refused> {
        let subscription_id = id_text(&quorate_tls::random().to_be_bytes());
        let confirmation = read_resp::SubscriptionConfirmation { subscription_id };
        outgoing.push(message(read_resp::Content::Confirmation(confirmation)));
        match &reading.source {
            Source::Stream(name) => self.follow_stream(reading, name, outgoing).await,
            Source::All(filter) => self.follow_all(reading, filter, outgoing).await,
        }
    }

    async fn follow_stream(&self, reading: &Reading, name: &str, outgoing: &Outgoing) -> Result<(), Refused> {
        let mut visible = self.handle.visible();
        let row = || -> Option<StreamRow> { stream(&self.handle.store().read(), name.as_bytes()) };
        let mut next = match reading.from {
            Begin::Start => 0,
            Begin::At(revision) => revision.saturating_add(1),
            Begin::End => row().map_or(0, |row| row.count),
        };
        let mut is_caught_up = false;
        let (mut call, needs) = (self.clone(), reading.needs());
        loop {
            next_turn(outgoing).await;
            // Seen before the look, so that nothing is missed in between.
            visible.borrow_and_update();
            call = call.still(&needs).await?;
            let row = row().unwrap_or_default();
            if row.is_tombstoned {
                return Err(Refused::deleted(name));
            }
            next = next.max(row.visible().start.min(row.count));
            if row.count.saturating_sub(next) > BEHIND_EVENTS && std::mem::take(&mut is_caught_up) {
                outgoing.push(fell_behind(&Place::Revision(next.checked_sub(1))));
            }
            let pin = self.handle.store().pin();
            let found = self.ask(|tables| read_stream(tables, &row, next, PAGE as u64, false)).await?;
            let is_at_end = next >= row.count;
            // Some of these revisions may have been given up.
            next = next.max(row.count.min(next.saturating_add(PAGE as u64)));
            for found in &found {
                if !is_too_old(&row, found.row.created) {
                    let event = call.show(found, row.is_virtual.then_some(name), reading.form).await?;
                    outgoing.push(message(read_resp::Content::Event(event)));
                }
                if is_full(outgoing) {
                    next = found.revision + 1;
                    break;
                }
            }
            if is_at_end {
                if !std::mem::replace(&mut is_caught_up, true) {
                    outgoing.push(caught_up(&Place::Revision(next.checked_sub(1))));
                }
                drop(pin);
                visible.changed().await.map_err(|_| STOPPED)?;
            }
        }
    }

    async fn follow_all(
        &self,
        reading: &Reading,
        filter: &Filter,
        outgoing: &Outgoing,
    ) -> Result<(), Refused> {
        let mut visible = self.handle.visible();
        let mut next = match reading.from {
            Begin::Start => 0,
            Begin::At(position) => position.saturating_add(1),
            Begin::End => last_position(&self.handle.store().read()) + 1,
        };
        let (mut is_caught_up, mut looked_at) = (false, 0_u64);
        let has_checkpoints = filter.checkpoint_every < u64::MAX;
        let (mut call, needs) = (self.clone(), reading.needs());
        loop {
            next_turn(outgoing).await;
            visible.borrow_and_update();
            call = call.still(&needs).await?;
            let waiting = last_position(&self.handle.store().read()).saturating_sub(next);
            if waiting > BEHIND_EVENTS && std::mem::take(&mut is_caught_up) {
                outgoing.push(fell_behind(&Place::Position(next.saturating_sub(1))));
            }
            let pin = self.handle.store().pin();
            let page = self.page_of_all(next, PAGE, false).await?;
            let is_empty = page.events.is_empty();
            next = page.next;
            for found in page.events {
                let (own, content) = self.content(&found).await?;
                if filter.takes(&own, content.kind()) {
                    let event = call.show_content(&found, own, content, None, reading.form).await?;
                    outgoing.push(message(read_resp::Content::Event(event)));
                }
                looked_at += 1;
                if has_checkpoints && looked_at.is_multiple_of(filter.checkpoint_every) {
                    outgoing.push(checkpoint(found.position));
                }
                if is_full(outgoing) {
                    next = found.position + 1;
                    break;
                }
            }
            drop(pin);
            if is_empty {
                if !std::mem::replace(&mut is_caught_up, true) {
                    if has_checkpoints {
                        outgoing.push(checkpoint(next.saturating_sub(1)));
                    }
                    outgoing.push(caught_up(&Place::Position(next.saturating_sub(1))));
                }
                visible.changed().await.map_err(|_| STOPPED)?;
            }
        }
    }
}
