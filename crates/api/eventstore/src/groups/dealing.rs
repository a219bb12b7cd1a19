//! Dealing: which events a group's consumers get next. One consumer's call does it for all of them.
//!
//! Invariant: what is chosen here is a proposal. The log takes it where nobody was quicker; so two that deal at once, or one that knows
//! too little, do no harm.

use quorate_models::streams::subscriptions::{
    self, Consumer, Dispatch, Delivery, PersistentSubscription, SubscriptionCommand, SubscriptionResult, DeliverySource, DeliveryPosition, WaitingEvent,
};
use quorate_models::streams::{ExpectedState, StoredEvent, event, read_stream, stream};
use quorate_store::Tables;
use sha2::{Digest as _, Sha256};

use super::by_http::is_by_http;
use super::settings::{Strategy, filter, options, strategy};
use super::{ALL, parked_stream};
use crate::Call;
use crate::appending::Batch;
use crate::filter::Filter;
use crate::reading::is_too_old;
use crate::record::{Content, LINK, Proposed, id_text, shown_id};
use crate::refused::Refused;

/// Events that are looked at in one go.
const PAGE: usize = 256;
/// Pages of events that a filter leaves out, in one go.
const PAGES: usize = 16;
/// So many events that nobody wants are passed over before the log is told.
const PASSED_OVER: u64 = 4096;
/// Streams are spread over so many buckets, and these over consumers.
const BUCKETS: u64 = 1024;
const CORRELATION: &str = "$correlationId";

/// Deals for one group.
pub(super) struct Dealer {
    group: u64,
    strategy: Strategy,
    filter: Filter,
    /// Events of the source below are of no interest to the group.
    looked_at: u64,
    /// Whose turn it is.
    turn: usize,
}

/// What a group's consumers have room for.
struct Table {
    consumers: Vec<(u64, Consumer)>,
    given: Vec<Delivery>,
}

impl Table {
    fn has_room(&self) -> bool {
        self.consumers.iter().any(|(_, consumer)| consumer.has_capacity())
    }
}

pub(super) fn hashed(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = Sha256::new();
    parts.iter().for_each(|part| {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    });
    let mut id = [0; 16];
    id.copy_from_slice(&hasher.finalize()[..16]);
    id
}

impl Dealer {
    pub fn new(number: u64, group: &PersistentSubscription) -> Self {
        let options = options(group);
        let strategy = strategy(&options.settings.clone().unwrap_or_default());
        Self { group: number, strategy, filter: filter(options), looked_at: 0, turn: 0 }
    }

    /// Gives an event to a consumer; false: nobody has room who may have it.
    fn give(&mut self, table: &mut Table, place: DeliveryPosition, pin: &[u8]) -> bool {
        let count = table.consumers.len();
        let with_room = |at: &usize| table.consumers[*at].1.has_capacity();
        let chosen = match self.strategy {
            Strategy::DispatchToSingle => (0..count).find(with_room),
            Strategy::RoundRobin => {
                let found = (0..count).map(|step| (self.turn + step) % count).find(with_room);
                self.turn = found.map_or(self.turn, |at| at + 1);
                found
            }
            Strategy::Pinned | Strategy::PinnedByCorrelation => {
                let bucket = crc32c::crc32c(pin) as u64 % BUCKETS;
                // The one that comes first for this bucket: few buckets move when a consumer comes or leaves.
                let rank =
                    |at: &usize| hashed(&[&bucket.to_be_bytes(), &table.consumers[*at].0.to_be_bytes()]);
                (0..count).min_by_key(rank).filter(with_room)
            }
        };
        let Some(at) = chosen else { return false };
        let (consumer, row) = &mut table.consumers[at];
        row.in_flight.push(subscriptions::InFlightEvent { position, retries: 0, deadline: 0 });
        table.given.push(Delivery { position, consumer: *consumer });
        true
    }

    fn pins(&self) -> bool {
        matches!(self.strategy, Strategy::Pinned | Strategy::PinnedByCorrelation)
    }
}

/// What events are pinned by.
fn pin(strategy: Strategy, own: &[u8], content: &Content) -> Vec<u8> {
    if strategy == Strategy::PinnedByCorrelation
        && let Some(correlation) = quorate_net::json::field::<String>(&content.custom, CORRELATION)
    {
        return correlation.into_bytes();
    }
    own.to_vec()
}

/// Whose call deals for all: the consumer's that is there longest. Whoever asks by HTTP deals for himself alone.
fn is_dealer(tables: &Tables, group: u64, consumer: u64) -> bool {
    let Some(first) = subscriptions::first_consumer(tables, group) else { return false };
    let asks = |consumer: &Consumer| is_by_http(consumer);
    if first == consumer || !subscriptions::consumer(tables, group, first).as_ref().is_some_and(asks) {
        return first == consumer;
    }
    let consumers = subscriptions::consumers(tables, group);
    consumers.iter().find(|(_, row)| !asks(row)).is_some_and(|(number, _)| *number == consumer)
}

impl Call {
    /// Deals once for `consumer`'s group, if that is whose call deals. True: something was dealt, or somebody else did.
    pub(super) async fn deal(&self, dealer: &mut Dealer, consumer: u64) -> Result<bool, Refused> {
        let consumers = {
            let tables = self.handle.store().read();
            if !is_dealer(&tables, dealer.group, consumer) {
                return Ok(false);
            }
            let mut consumers = subscriptions::consumers(&tables, dealer.group);
            consumers.retain(|(_, row)| !is_by_http(row));
            consumers
        };
        self.deal_to(dealer, consumers).await
    }

    /// Deals once to these consumers. False: there is nothing to do.
    pub(super) async fn deal_to(
        &self,
        dealer: &mut Dealer,
        consumers: Vec<(u64, Consumer)>,
    ) -> Result<bool, Refused> {
        let number = dealer.group;
        let (group, waiting) = {
            let tables = self.handle.store().read();
            let Some(group) = subscriptions::get_subscription(&tables, number) else { return Ok(false) };
            (group, subscriptions::waiting(&tables, number, PAGE))
        };
        let (parking, again): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(_, waiting): &(DeliveryPosition, WaitingEvent)| waiting.park_reason.is_some());
        if !parking.is_empty() {
            self.park(number, &group, parking).await?;
            return Ok(true);
        }
        let mut table = Table { consumers, given: Vec::new() };
        let _pin = self.handle.store().pin();
        for (place, _) in again {
            if !table.has_room() {
                break;
            }
            let pinned =
                if dealer.pins() { self.pin_of(dealer.strategy, &group, place).await? } else { Vec::new() };
            dealer.give(&mut table, place, &pinned);
        }
        let mut next = group.next;
        while next[1] < group.replayed && table.has_room() {
            let place = DeliveryPosition { source: DeliverySource::Parked, offset: next[1] };
            let pinned =
                if dealer.pins() { self.pin_of(dealer.strategy, &group, place).await? } else { Vec::new() };
            if !dealer.give(&mut table, place, &pinned) {
                break;
            }
            next[1] += 1;
        }
        if table.has_room() {
            next[0] = self.deal_new(dealer, &group, &mut table).await?;
        }
        if table.given.is_empty() && next[0] < group.next[0] + PASSED_OVER {
            return Ok(false);
        }
        let deal = Dispatch { subscription: number, from: group.next, next, deliveries: table.given };
        let reply = self.tell_group(SubscriptionCommand::Dispatch(deal)).await?;
        Ok(reply != SubscriptionResult::NotFound)
    }

    /// Gives events that nobody had yet; the first one that is left.
    async fn deal_new(&self, dealer: &mut Dealer, group: &PersistentSubscription, table: &mut Table) -> Result<u64, Refused> {
        let mut next = group.next[0].max(dealer.looked_at);
        for _ in 0..PAGES {
            let page = self.page_from(group, next).await?;
            for (at, found, is_kept) in &page.events {
                let place = DeliveryPosition { source: DeliverySource::Subscribed, offset: *at };
                let looks_into = group.name.source == ALL || dealer.pins();
                let mut pinned = Vec::new();
                let mut is_wanted = *is_kept;
                if is_wanted && looks_into {
                    let (own, content) = self.content(found).await?;
                    is_wanted = group.name.source != ALL || dealer.filter.takes(&own, content.kind());
                    pinned = pin(dealer.strategy, &own, &content);
                }
                if is_wanted && !dealer.give(table, place, &pinned) {
                    return Ok(*at);
                }
                next = at + 1;
                if table.given.is_empty() {
                    dealer.looked_at = next;
                }
            }
            next = next.max(page.next);
            if page.is_end || !table.has_room() {
                break;
            }
        }
        Ok(next)
    }

    async fn page_from(&self, group: &PersistentSubscription, next: u64) -> Result<Page, Refused> {
        if group.name.source == ALL {
            let page = self.page_of_all(next, PAGE, false).await?;
            let is_end = page.events.is_empty();
            let events = page.events.into_iter().map(|found| (found.position, found, true)).collect();
            return Ok(Page { events, next: page.next, is_end });
        }
        let row = stream(&self.handle.store().read(), group.name.source.as_bytes());
        let Some(row) = row.filter(|row| !row.is_tombstoned) else {
            return Ok(Page { events: Vec::new(), next, is_end: true });
        };
        let next = next.max(row.visible().start);
        let found = self.ask(|tables| read_stream(tables, &row, next, PAGE as u64, false)).await?;
        let events = found.into_iter().map(|found| {
            let is_kept = !is_too_old(&row, found.row.created);
            (found.revision, found, is_kept)
        });
        let behind = next.max(row.count.min(next.saturating_add(PAGE as u64)));
        Ok(Page { events: events.collect(), next: behind, is_end: behind >= row.count })
    }

    /// An event of a group, if it can still be read.
    pub(super) async fn found(&self, group: &PersistentSubscription, place: DeliveryPosition) -> Result<Option<StoredEvent>, Refused> {
        let source = match place.source {
            DeliverySource::Subscribed if group.name.source == ALL => {
                return self.ask(|tables: &Tables| event(tables, place.offset)).await;
            }
            DeliverySource::Subscribed => group.name.source.clone(),
            DeliverySource::Parked => parked_stream(&group.name),
        };
        let row = stream(&self.handle.store().read(), source.as_bytes());
        let row = row.filter(|row| !row.is_tombstoned && row.visible().contains(&place.offset));
        let Some(row) = row else { return Ok(None) };
        Ok(self.ask(|tables| read_stream(tables, &row, place.offset, 1, false)).await?.pop())
    }

    async fn pin_of(&self, strategy: Strategy, group: &PersistentSubscription, place: DeliveryPosition) -> Result<Vec<u8>, Refused> {
        let Some(found) = self.found(group, place).await? else { return Ok(Vec::new()) };
        let (own, content) = self.content(&found).await?;
        Ok(pin(strategy, &own, &content))
    }

    /// Puts events where the group's parked ones lie. Done twice, it is done once.
    async fn park(&self, number: u64, group: &PersistentSubscription, parking: Vec<(DeliveryPosition, WaitingEvent)>) -> Result<(), Refused> {
        let parked = parked_stream(&group.name);
        let resolves = options(group).settings.is_some_and(|settings| settings.resolve_links);
        let mut places = Vec::with_capacity(parking.len());
        for (place, WaitingEvent { park_reason: parks, since, .. }) in parking {
            places.push(place);
            let Some(found) = self.found(group, place).await? else { continue };
            let (own, content) = self.content(&found).await?;
            // One link is followed when it is replayed: that has to lead to what the consumer saw.
            let link = if place.source == DeliverySource::Parked || (resolves && content.kind() == LINK) {
                content.data
            } else {
                format!("{}@{}", found.row.revision(), String::from_utf8_lossy(&own)).into()
            };
            let custom = serde_json::json!({
                "added": jiff::Timestamp::now().to_string(),
                "reason": parks.unwrap_or_default(),
                "subscriptionEventNumber": place.offset,
            });
            // The same for a second attempt at this parking, another for a later one of the same event.
            let this = [number, place.offset, since].map(u64::to_be_bytes);
            let id = hashed(&[this.as_flattened(), &[place.source as u8]]);
            let proposed = Proposed::new(shown_id(&id, true), LINK, false, custom.to_string().into(), link);
            let mut batch = Batch::default();
            batch.add(self, &parked, proposed)?;
            self.of_node().append_to(&parked, ExpectedState::Any, batch).await?;
            tracing::debug!(group = group.name.name, event = id_text(&found.row.id), "parked an event");
        }
        self.tell_group(SubscriptionCommand::Parked { subscription: number, positions }).await.map(drop)
    }
}

struct Page {
    /// Each with its place, and whether it is kept still.
    events: Vec<(u64, StoredEvent, bool)>,
    /// Where to go on.
    next: u64,
    /// There is nothing more yet.
    is_end: bool,
}
