//! Parses and validates the subscription settings that clients send.

use prost::Message as _;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::{
    StreamOption, StreamOptions, all_options, stream_options,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::settings::{
    CheckpointAfter, MessageTimeout,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{GroupOptions, Settings};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier, tcp};
use quorate_models::streams::subscriptions::{
    PersistentSubscription, SUBSCRIPTION_BYTES_MAX, SubscriptionName, SubscriptionSettings, SubscriptionStart,
};
use quorate_net::grpc::Code;

use super::name;
use crate::error::EventStoreError;
use crate::filter::EventFilter;
use crate::virtual_streams::indexes::check_not_index;

const TICKS_PER_MS: i64 = 10_000;
const NANOS_PER_MS: u64 = 1_000_000;
/// The minimum message timeout. Clients batch their acknowledgements, and the servers they were written for
/// check timeouts only once per second.
const TIMEOUT_MIN_MS: u64 = 1000;

/// The strategy for choosing the consumer of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsumerStrategy {
    DispatchToSingle,
    RoundRobin,
    /// All events of a stream go to the same consumer.
    Pinned,
    PinnedByCorrelation,
}

impl ConsumerStrategy {
    const NAMES: [(&'static str, Self); 4] = [
        ("DispatchToSingle", Self::DispatchToSingle),
        ("RoundRobin", Self::RoundRobin),
        ("Pinned", Self::Pinned),
        ("PinnedByCorrelation", Self::PinnedByCorrelation),
    ];

    /// Returns the strategy in `settings`, or `None` if it is unknown.
    fn from_settings(settings: &Settings) -> Option<Self> {
        let text = settings.consumer_strategy.as_str();
        if text.is_empty() {
            let number = usize::try_from(settings.named_consumer_strategy).ok()?;
            return Self::NAMES.get(number).map(|(_, strategy)| *strategy);
        }
        Self::NAMES.iter().find(|(name, _)| *name == text).map(|(_, strategy)| *strategy)
    }

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, strategy)| *strategy == self).map_or("", |(name, _)| name)
    }
}

/// A validated request to create or update a subscription.
#[derive(Debug)]
pub(super) struct SubscriptionSpec {
    pub subscription: SubscriptionName,
    pub limits: SubscriptionSettings,
    pub start: SubscriptionStart,
}

fn start_at(number: u64) -> SubscriptionStart {
    if number == u64::MAX { SubscriptionStart::End } else { SubscriptionStart::At(number) }
}

pub(super) fn timeout_ms(settings: &Settings) -> i64 {
    match settings.message_timeout {
        Some(MessageTimeout::MessageTimeoutMs(ms)) => ms.into(),
        Some(MessageTimeout::MessageTimeoutTicks(ticks)) => ticks / TICKS_PER_MS,
        None => 0,
    }
}

pub(super) fn checkpoint_after_ms(settings: &Settings) -> i64 {
    match settings.checkpoint_after {
        Some(CheckpointAfter::CheckpointAfterMs(ms)) => ms.into(),
        Some(CheckpointAfter::CheckpointAfterTicks(ticks)) => ticks / TICKS_PER_MS,
        None => 0,
    }
}

impl SubscriptionSpec {
    pub fn from_options(options: GroupOptions) -> Result<Self, EventStoreError> {
        let document = options.encode_to_vec();
        let settings = options.settings.unwrap_or_default();
        let (stream, start) = match options.stream_option {
            Some(StreamOption::Stream(stream)) => {
                let start = match stream.revision_option {
                    Some(stream_options::RevisionOption::Revision(revision)) => start_at(revision),
                    Some(stream_options::RevisionOption::End(_)) => SubscriptionStart::End,
                    Some(stream_options::RevisionOption::Start(_)) | None => SubscriptionStart::At(0),
                };
                (stream.stream_identifier.or(options.stream_identifier), start)
            }
            Some(StreamOption::All(all)) => {
                if let Some(all_options::FilterOption::Filter(filter)) = all.filter_option {
                    EventFilter::from_options(filter)?;
                }
                let start = match all.all_option {
                    Some(all_options::AllOption::Position(position)) => start_at(position.commit_position),
                    Some(all_options::AllOption::End(_)) => SubscriptionStart::End,
                    Some(all_options::AllOption::Start(_)) | None => SubscriptionStart::At(0),
                };
                (None, start)
            }
            // Older clients specify the stream and start in these fields.
            None if options.stream_identifier.is_some() => {
                (options.stream_identifier, start_at(settings.revision))
            }
            None => return Err(EventStoreError::invalid("the request does not specify a stream")),
        };
        let subscription = name(stream, options.group_name)?;
        check_not_index(&subscription.source)?;
        let failed = |reason: &str| EventStoreError::subscription_failed(&subscription, reason);
        if ConsumerStrategy::from_settings(&settings).is_none() {
            return Err(failed(&format!("Consumer strategy {} does not exist.", settings.consumer_strategy)));
        }
        if settings.read_batch_size >= settings.history_buffer_size {
            return Err(failed("the history buffer size must be larger than the read batch size"));
        }
        if subscription.source.len() + subscription.name.len() + document.len() > SUBSCRIPTION_BYTES_MAX {
            return Err(EventStoreError::invalid(format!(
                "the group name, stream name and settings together exceed {SUBSCRIPTION_BYTES_MAX} bytes"
            )));
        }
        if subscription.name.is_empty() {
            return Err(EventStoreError::invalid("the group name is empty"));
        }
        let limits = SubscriptionSettings {
            timeout_nanos: match u64::try_from(timeout_ms(&settings)).unwrap_or(0) {
                0 => 0,
                ms => ms.max(TIMEOUT_MIN_MS).saturating_mul(NANOS_PER_MS),
            },
            retries_max: u32::try_from(settings.max_retry_count).unwrap_or(0),
            consumers_max: u32::try_from(settings.max_subscriber_count).unwrap_or(0),
            document,
        };
        Ok(Self { subscription, limits, start })
    }
}

/// Converts a request of the legacy TCP protocol to gRPC options.
pub(crate) fn options_from_tcp(request: tcp::ChangeGroup) -> GroupOptions {
    let strategy = match request.named_consumer_strategy.filter(|name| !name.is_empty()) {
        Some(name) => name,
        None if request.prefer_round_robin => "RoundRobin".to_owned(),
        None => "DispatchToSingle".to_owned(),
    };
    let settings = Settings {
        resolve_links: request.resolve_link_tos,
        extra_statistics: request.record_statistics,
        max_retry_count: request.max_retry_count,
        min_checkpoint_count: request.checkpoint_min_count,
        max_checkpoint_count: request.checkpoint_max_count,
        max_subscriber_count: request.subscriber_max_count,
        live_buffer_size: request.live_buffer_size,
        read_batch_size: request.read_batch_size,
        history_buffer_size: request.buffer_size,
        message_timeout: Some(MessageTimeout::MessageTimeoutMs(request.message_timeout_milliseconds)),
        checkpoint_after: Some(CheckpointAfter::CheckpointAfterMs(request.checkpoint_after_time)),
        consumer_strategy: strategy,
        ..Settings::default()
    };
    let start = match u64::try_from(request.start_from) {
        Ok(revision) => stream_options::RevisionOption::Revision(revision),
        Err(_) => stream_options::RevisionOption::End(Empty {}),
    };
    GroupOptions {
        settings: Some(settings),
        group_name: request.subscription_group_name,
        stream_option: Some(StreamOption::Stream(StreamOptions {
            stream_identifier: Some(StreamIdentifier { stream_name: request.event_stream_id.into() }),
            revision_option: Some(start),
        })),
        ..GroupOptions::default()
    }
}

/// Returns the options that a subscription was created with.
pub(super) fn options(subscription: &PersistentSubscription) -> GroupOptions {
    GroupOptions::decode(subscription.settings.document.as_slice()).unwrap_or_default()
}

/// Copies the filter from the existing subscription, because an update does not repeat it.
pub(super) fn keep_filter(options: &mut GroupOptions, existing: Option<&PersistentSubscription>) {
    let existing = existing.and_then(|subscription| self::options(subscription).stream_option);
    if let (Some(StreamOption::All(all)), Some(StreamOption::All(existing))) =
        (&mut options.stream_option, existing)
    {
        all.filter_option = existing.filter_option;
    }
}

pub(super) fn strategy(settings: &Settings) -> ConsumerStrategy {
    ConsumerStrategy::from_settings(settings).unwrap_or(ConsumerStrategy::RoundRobin)
}

/// Describes the filter of a subscription to `$all` as Event Store stores it. Returns null if it has none.
pub(super) fn describe_filter(options: &GroupOptions) -> serde_json::Value {
    use quorate_eventstore_wire::eventstore::streams::read_req::options::filter_options::Filter;
    let Some(StreamOption::All(all)) = &options.stream_option else { return serde_json::Value::Null };
    let Some(all_options::FilterOption::Filter(filter)) = &all.filter_option else {
        return serde_json::Value::Null;
    };
    let (context, expression) = match &filter.filter {
        Some(Filter::StreamIdentifier(expression)) => ("streamid", expression),
        Some(Filter::EventType(expression)) => ("eventtype", expression),
        None => return serde_json::Value::Null,
    };
    let (kind, data) = if expression.prefix.is_empty() {
        ("regex", expression.regex.clone())
    } else {
        ("prefix", expression.prefix.join(","))
    };
    serde_json::json!({ "context": context, "type": kind, "data": data, "isAllStream": true })
}

pub(super) fn filter(options: GroupOptions) -> EventFilter {
    let filter_option = match options.stream_option {
        Some(StreamOption::All(all)) => all.filter_option,
        _ => None,
    };
    match filter_option {
        Some(all_options::FilterOption::Filter(filter)) => {
            EventFilter::from_options(filter).unwrap_or_else(|_| EventFilter::none())
        }
        _ => EventFilter::none(),
    }
}

impl EventStoreError {
    pub(super) fn subscription_error(
        exception: &'static str,
        code: Code,
        detail: &str,
        subscription: &SubscriptionName,
    ) -> Self {
        let SubscriptionName { source, name } = subscription;
        let message = format!("Subscription group {name} on stream {source} {detail}.");
        Self::with_exception(exception, code, message)
            .with_trailer("stream-name", source)
            .with_trailer("group-name", name)
    }

    fn subscription_failed(subscription: &SubscriptionName, reason: &str) -> Self {
        let detail = format!("failed: {reason}");
        Self::subscription_error("persistent-subscription-failed", Code::Internal, &detail, subscription)
            .with_trailer("reason", reason)
    }

    /// Returns the error for too many subscribers. Clients match the start of the message.
    pub(super) fn max_subscribers_reached(subscription: &SubscriptionName) -> Self {
        let SubscriptionName { source, name } = subscription;
        let message =
            format!("Maximum subscriptions reached for subscription group {name} on stream {source}");
        Self::with_exception("maximum-subscribers-reached", Code::FailedPrecondition, message)
            .with_trailer("stream-name", source)
            .with_trailer("group-name", name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_fields_specify_stream_and_start() {
        let settings = Settings {
            revision: u64::MAX,
            history_buffer_size: 500,
            read_batch_size: 20,
            ..Settings::default()
        };
        let options = GroupOptions {
            stream_identifier: Some(StreamIdentifier { stream_name: "a".into() }),
            group_name: "g".to_owned(),
            settings: Some(settings.clone()),
            stream_option: None,
        };
        let spec = SubscriptionSpec::from_options(options.clone()).expect("the options are valid");
        assert_eq!((spec.subscription.source.as_str(), spec.start), ("a", SubscriptionStart::End));
        let bad = Settings { consumer_strategy: "Nobody".to_owned(), ..settings };
        let error = SubscriptionSpec::from_options(GroupOptions { settings: Some(bad), ..options })
            .expect_err("the strategy is unknown");
        assert_eq!(error.status.code, Code::Internal);
    }
}
