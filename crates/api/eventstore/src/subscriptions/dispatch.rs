//! Dispatching: decides which events a subscription's consumers receive next. One consumer's call does this
//! for all of them.
//!
//! Invariant: a dispatch is only a proposal, which the state machine accepts only if no other dispatch was
//! applied first. Concurrent dispatchers, or one with stale state, therefore do no harm.

use quorate_models::streams::subscriptions::{
    self, Consumer, Delivery, DeliveryPosition, DeliverySource, Dispatch, PersistentSubscription,
    SubscriptionCommand, SubscriptionResult, WaitingEvent,
};
use quorate_models::streams::{ExpectedState, StoredEvent, event};
use quorate_store::Tables;
use sha2::{Digest as _, Sha256};

use super::http_api::is_http_consumer;
use super::settings::{ConsumerStrategy, filter, options, strategy};
use super::{ALL, parked_stream};
use crate::CallContext;
use crate::appending::AppendBatch;
use crate::error::EventStoreError;
use crate::filter::EventFilter;
use crate::metadata::metadata_target;
use crate::reading::is_too_old;
use crate::record::{EventContent, LINK, ProposedEvent, id_text, id_to_wire, linked_stream};
use crate::virtual_streams::rules::{ListingRules, correlation_id};

/// The number of events that are read at a time.
const PAGE_SIZE: usize = 256;
/// The maximum number of pages scanned per dispatch when the filter excludes events.
const PAGES_MAX: usize = 16;
/// The number of filtered-out events that are skipped before the progress is recorded in the log.
const SKIPPED_EVENTS_MAX: u64 = 4096;
/// The number of hash buckets. Streams map to buckets, and buckets map to consumers.
const BUCKETS: u64 = 1024;

/// The dispatcher of one subscription.
pub(super) struct Dispatcher {
    subscription: u64,
    strategy: ConsumerStrategy,
    filter: EventFilter,
    /// The position below which the source has no events that the subscription wants.
    scanned_to: u64,
    /// The index of the next consumer in round-robin order.
    next_consumer: usize,
}

/// A dispatch under construction: the consumers with their remaining capacity, and the deliveries chosen so
/// far.
struct DispatchPlan {
    consumers: Vec<(u64, Consumer)>,
    deliveries: Vec<Delivery>,
    /// The number of deliveries at which the dispatch is complete.
    deliveries_max: usize,
}

impl DispatchPlan {
    fn has_capacity(&self) -> bool {
        self.deliveries.len() < self.deliveries_max
            && self.consumers.iter().any(|(_, consumer)| consumer.has_capacity())
    }
}

pub(crate) fn hash_parts(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = Sha256::new();
    parts.iter().for_each(|part| {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    });
    let mut id = [0; 16];
    id.copy_from_slice(&hasher.finalize()[..16]);
    id
}

impl Dispatcher {
    pub fn new(number: u64, subscription: &PersistentSubscription) -> Self {
        let options = options(subscription);
        let strategy = strategy(&options.settings.clone().unwrap_or_default());
        Self { subscription: number, strategy, filter: filter(options), scanned_to: 0, next_consumer: 0 }
    }

    /// Assigns an event to a consumer. Returns false if no eligible consumer has capacity.
    fn assign(&mut self, plan: &mut DispatchPlan, position: DeliveryPosition, pin_key: &[u8]) -> bool {
        if plan.deliveries.len() >= plan.deliveries_max {
            return false;
        }
        let count = plan.consumers.len();
        let has_capacity = |index: &usize| plan.consumers[*index].1.has_capacity();
        let chosen = match self.strategy {
            ConsumerStrategy::DispatchToSingle => (0..count).find(has_capacity),
            ConsumerStrategy::RoundRobin => {
                let candidate = (0..count).map(|step| (self.next_consumer + step) % count).find(has_capacity);
                self.next_consumer = candidate.map_or(self.next_consumer, |index| index + 1);
                candidate
            }
            ConsumerStrategy::Pinned | ConsumerStrategy::PinnedByCorrelation => {
                let bucket = crc32c::crc32c(pin_key) as u64 % BUCKETS;
                // Rendezvous hashing, so that few buckets move when a consumer joins or leaves.
                let rank = |index: &usize| {
                    hash_parts(&[&bucket.to_be_bytes(), &plan.consumers[*index].0.to_be_bytes()])
                };
                (0..count).min_by_key(rank).filter(has_capacity)
            }
        };
        let Some(index) = chosen else { return false };
        let (consumer, row) = &mut plan.consumers[index];
        row.in_flight.push(subscriptions::InFlightEvent { position, retries: 0, deadline: 0 });
        plan.deliveries.push(Delivery { position, consumer: *consumer });
        true
    }

    fn is_pinned(&self) -> bool {
        matches!(self.strategy, ConsumerStrategy::Pinned | ConsumerStrategy::PinnedByCorrelation)
    }
}

/// Returns the key by which an event is pinned to a consumer.
fn pinning_key(
    strategy: ConsumerStrategy,
    rules: &ListingRules,
    stream_name: &[u8],
    content: &EventContent,
) -> Vec<u8> {
    if strategy == ConsumerStrategy::PinnedByCorrelation
        && let Some(correlation) = correlation_id(&content.custom, &rules.correlation_property)
    {
        return correlation.into_bytes();
    }
    // A link or a deletion goes to the consumer that has the other events of its stream.
    let stream = std::str::from_utf8(stream_name).unwrap_or_default();
    let stream = linked_stream(content.kind(), &content.data).unwrap_or(stream);
    metadata_target(stream).unwrap_or(stream).into()
}

/// Returns true if `consumer` dispatches for the subscription. That is the oldest consumer, not counting HTTP
/// consumers, which dispatch only to themselves.
fn is_dispatcher(tables: &Tables, subscription: u64, consumer: u64) -> bool {
    let Some(first) = subscriptions::first_consumer(tables, subscription) else { return false };
    let is_http = |consumer: &Consumer| is_http_consumer(consumer);
    if first == consumer
        || !subscriptions::consumer(tables, subscription, first).as_ref().is_some_and(is_http)
    {
        return first == consumer;
    }
    let consumers = subscriptions::consumers(tables, subscription);
    consumers.iter().find(|(_, row)| !is_http(row)).is_some_and(|(number, _)| *number == consumer)
}

impl CallContext {
    /// Runs one dispatch round if `consumer` is the subscription's dispatcher. Returns true if this or a
    /// concurrent dispatch made progress.
    pub(super) async fn run_dispatch(
        &self,
        dispatcher: &mut Dispatcher,
        consumer: u64,
    ) -> Result<bool, EventStoreError> {
        let consumers = {
            let tables = self.handle.store().read();
            if !is_dispatcher(&tables, dispatcher.subscription, consumer) {
                return Ok(false);
            }
            let mut consumers = subscriptions::consumers(&tables, dispatcher.subscription);
            consumers.retain(|(_, row)| !is_http_consumer(row));
            consumers
        };
        self.dispatch_to(dispatcher, consumers).await
    }

    /// Runs one dispatch round for the given consumers. Returns false if there is nothing to do.
    pub(super) async fn dispatch_to(
        &self,
        dispatcher: &mut Dispatcher,
        consumers: Vec<(u64, Consumer)>,
    ) -> Result<bool, EventStoreError> {
        let number = dispatcher.subscription;
        let (subscription, waiting, new_deliveries_max) = {
            let tables = self.handle.store().read();
            let Some(subscription) = subscriptions::get_subscription(&tables, number) else {
                return Ok(false);
            };
            let new_deliveries_max = subscriptions::new_deliveries_max(&tables, &subscription);
            (subscription, subscriptions::waiting(&tables, number, PAGE_SIZE), new_deliveries_max)
        };
        let (parking, to_retry): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .partition(|(_, waiting): &(DeliveryPosition, WaitingEvent)| waiting.park_reason.is_some());
        if !parking.is_empty() {
            self.park(number, &subscription, parking).await?;
            return Ok(true);
        }
        let mut plan = DispatchPlan { consumers, deliveries: Vec::new(), deliveries_max: PAGE_SIZE };
        let _pin = self.handle.store().pin();
        for (position, _) in to_retry {
            if !plan.has_capacity() {
                break;
            }
            let pin_key = if dispatcher.is_pinned() {
                self.pinning_key_at(dispatcher.strategy, &subscription, position).await?
            } else {
                Vec::new()
            };
            dispatcher.assign(&mut plan, position, &pin_key);
        }
        if new_deliveries_max == 0 && plan.has_capacity() {
            self.warn_of_unsettled_limit(&subscription);
        }
        plan.deliveries_max = plan.deliveries.len() + new_deliveries_max as usize;
        let mut next = subscription.next;
        while next[1] < subscription.replayed && plan.has_capacity() {
            let position = DeliveryPosition { source: DeliverySource::Parked, offset: next[1] };
            let pin_key = if dispatcher.is_pinned() {
                self.pinning_key_at(dispatcher.strategy, &subscription, position).await?
            } else {
                Vec::new()
            };
            if !dispatcher.assign(&mut plan, position, &pin_key) {
                break;
            }
            next[1] += 1;
        }
        if plan.has_capacity() {
            next[0] = self.assign_new_events(dispatcher, &subscription, &mut plan).await?;
        }
        if plan.deliveries.is_empty() && next[0] < subscription.next[0] + SKIPPED_EVENTS_MAX {
            return Ok(false);
        }
        let dispatch =
            Dispatch { subscription: number, from: subscription.next, next, deliveries: plan.deliveries };
        let result = self.propose_as_node(SubscriptionCommand::Dispatch(dispatch)).await?;
        Ok(result != SubscriptionResult::NotFound)
    }

    /// Logs why a subscription gets no new events although its consumers have capacity. Clients cannot see
    /// that.
    fn warn_of_unsettled_limit(&self, subscription: &PersistentSubscription) {
        let Some(suppressed) = self.log_limiter.permit("unsettled events") else { return };
        tracing::warn!(
            stream = subscription.name.source,
            subscription = subscription.name.name,
            unsettled = subscription.unsettled,
            suppressed,
            "a persistent subscription gets no new events until it settles some, because it or all \
             subscriptions together have too many unsettled events; delete those that are not consumed"
        );
    }

    /// Assigns events that were never delivered, and returns the position of the first one that remains.
    async fn assign_new_events(
        &self,
        dispatcher: &mut Dispatcher,
        subscription: &PersistentSubscription,
        plan: &mut DispatchPlan,
    ) -> Result<u64, EventStoreError> {
        let mut next = subscription.next[0].max(dispatcher.scanned_to);
        let rules = if dispatcher.is_pinned() { self.load_rules().await? } else { self.rules.get() };
        for _ in 0..PAGES_MAX {
            let page = self.read_source_page(subscription, next).await?;
            for (offset, stored, is_retained) in &page.events {
                let position = DeliveryPosition { source: DeliverySource::Subscribed, offset: *offset };
                let needs_content = subscription.name.source == ALL || dispatcher.is_pinned();
                let mut pin_key = Vec::new();
                let mut is_wanted = *is_retained;
                if is_wanted && needs_content {
                    let (stream_name, content) = self.content(stored).await?;
                    is_wanted = subscription.name.source != ALL
                        || dispatcher.filter.matches(&stream_name, content.kind());
                    pin_key = pinning_key(dispatcher.strategy, &rules, &stream_name, &content);
                }
                if is_wanted && !dispatcher.assign(plan, position, &pin_key) {
                    return Ok(*offset);
                }
                next = offset + 1;
                if plan.deliveries.is_empty() {
                    dispatcher.scanned_to = next;
                }
            }
            next = next.max(page.next);
            if page.is_end || !plan.has_capacity() {
                break;
            }
        }
        Ok(next)
    }

    async fn read_source_page(
        &self,
        subscription: &PersistentSubscription,
        next: u64,
    ) -> Result<SourcePage, EventStoreError> {
        if subscription.name.source == ALL {
            let page = self.page_of_all(next, PAGE_SIZE, false).await?;
            let is_end = page.events.is_empty();
            let events = page.events.into_iter().map(|stored| (stored.position, stored, true)).collect();
            return Ok(SourcePage { events, next: page.next, is_end });
        }
        let row = self.stream_row(&subscription.name.source).await?;
        let Some(row) = row.filter(|row| !row.is_tombstoned) else {
            return Ok(SourcePage { events: Vec::new(), next, is_end: true });
        };
        let next = next.max(row.visible().start);
        let stored = self.read_events(&row, next, PAGE_SIZE as u64, false).await?;
        let events = stored.into_iter().map(|stored| {
            let is_retained = !is_too_old(&row, stored.row.created);
            (stored.revision, stored, is_retained)
        });
        let page_end = next.max(row.count.min(next.saturating_add(PAGE_SIZE as u64)));
        Ok(SourcePage { events: events.collect(), next: page_end, is_end: page_end >= row.count })
    }

    /// Returns the event at a delivery position, if it is still readable.
    pub(super) async fn subscription_event(
        &self,
        subscription: &PersistentSubscription,
        position: DeliveryPosition,
    ) -> Result<Option<StoredEvent>, EventStoreError> {
        let source = match position.source {
            DeliverySource::Subscribed if subscription.name.source == ALL => {
                return self.query_tables(|tables: &Tables| event(tables, position.offset)).await;
            }
            DeliverySource::Subscribed => subscription.name.source.clone(),
            DeliverySource::Parked => parked_stream(&subscription.name),
        };
        let row = self.stream_row(&source).await?;
        let row = row.filter(|row| !row.is_tombstoned && row.visible().contains(&position.offset));
        let Some(row) = row else { return Ok(None) };
        Ok(self.read_events(&row, position.offset, 1, false).await?.pop())
    }

    async fn pinning_key_at(
        &self,
        strategy: ConsumerStrategy,
        subscription: &PersistentSubscription,
        position: DeliveryPosition,
    ) -> Result<Vec<u8>, EventStoreError> {
        let Some(stored) = self.subscription_event(subscription, position).await? else {
            return Ok(Vec::new());
        };
        let (stream_name, content) = self.content(&stored).await?;
        let rules = self.load_rules().await?;
        Ok(pinning_key(strategy, &rules, &stream_name, &content))
    }

    /// Appends events to the subscription's parked stream. This is idempotent.
    async fn park(
        &self,
        number: u64,
        subscription: &PersistentSubscription,
        parking: Vec<(DeliveryPosition, WaitingEvent)>,
    ) -> Result<(), EventStoreError> {
        let parked = parked_stream(&subscription.name);
        let resolves = options(subscription).settings.is_some_and(|settings| settings.resolve_links);
        let mut positions = Vec::with_capacity(parking.len());
        for (position, WaitingEvent { park_reason, since, .. }) in parking {
            positions.push(position);
            let Some(stored) = self.subscription_event(subscription, position).await? else { continue };
            let (stream_name, content) = self.content(&stored).await?;
            // A replay follows only one link, so the link must point to the event that the consumer saw.
            let link = if position.source == DeliverySource::Parked || (resolves && content.kind() == LINK) {
                content.data
            } else {
                format!("{}@{}", stored.row.revision(), String::from_utf8_lossy(&stream_name)).into()
            };
            let custom = serde_json::json!({
                "added": jiff::Timestamp::now().to_string(),
                "reason": park_reason.unwrap_or_default(),
                "subscriptionEventNumber": position.offset,
            });
            // The ID is the same when this append is retried, but differs if the same event is parked again
            // later.
            let key = [number, position.offset, since].map(u64::to_be_bytes);
            let id = hash_parts(&[key.as_flattened(), &[position.source as u8]]);
            let proposed =
                ProposedEvent::new(id_to_wire(&id, true), LINK, false, custom.to_string().into(), link);
            let mut batch = AppendBatch::default();
            batch.add(self, proposed)?;
            self.as_node().append_to(&parked, ExpectedState::Any, batch).await?;
            tracing::debug!(
                subscription = subscription.name.name,
                event = id_text(&stored.row.id),
                "parked an event"
            );
        }
        self.propose_as_node(SubscriptionCommand::Parked { subscription: number, positions }).await.map(drop)
    }
}

/// A page of events from a subscription's source.
struct SourcePage {
    /// Each event with its position and whether it is still within the stream's retention period.
    events: Vec<(u64, StoredEvent, bool)>,
    /// The position at which to continue.
    next: u64,
    /// True if there are currently no more events.
    is_end: bool,
}
