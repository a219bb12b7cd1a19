//! What a client wants of a group, read and checked.

use prost::Message as _;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::{
    StreamOption, StreamOptions, all_options, stream_options,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::settings::{
    CheckpointAfter, MessageTimeout,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{GroupOptions, Settings};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier, tcp};
use quorate_models::streams::subscriptions::{SubscriptionStart, SUBSCRIPTION_BYTES_MAX, PersistentSubscription, SubscriptionName, SubscriptionSettings};
use quorate_net::grpc::Code;

use super::name;
use crate::filter::Filter;
use crate::refused::Refused;

const TICKS_PER_MS: i64 = 10_000;
const NANOS_PER_MS: u64 = 1_000_000;
/// Clients gather what they have done with before they say so, and their servers look once in a second.
const TIMEOUT_MIN_MS: u64 = 1000;

/// Which consumer gets an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    DispatchToSingle,
    RoundRobin,
    /// Events of one stream go to one consumer.
    Pinned,
    PinnedByCorrelation,
}

impl Strategy {
    const NAMES: [(&'static str, Self); 4] = [
        ("DispatchToSingle", Self::DispatchToSingle),
        ("RoundRobin", Self::RoundRobin),
        ("Pinned", Self::Pinned),
        ("PinnedByCorrelation", Self::PinnedByCorrelation),
    ];

    /// `None`: there is none of this name.
    fn read(settings: &Settings) -> Option<Self> {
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

/// A request to make or change a group.
#[derive(Debug)]
pub(super) struct Wanted {
    pub group: SubscriptionName,
    pub rules: SubscriptionSettings,
    pub begin: SubscriptionStart,
}

fn begin_at(number: u64) -> SubscriptionStart {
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

impl Wanted {
    pub fn read(options: GroupOptions) -> Result<Self, Refused> {
        let document = options.encode_to_vec();
        let settings = options.settings.unwrap_or_default();
        let (stream, begin) = match options.stream_option {
            Some(StreamOption::Stream(stream)) => {
                let begin = match stream.revision_option {
                    Some(stream_options::RevisionOption::Revision(revision)) => begin_at(revision),
                    Some(stream_options::RevisionOption::End(_)) => SubscriptionStart::End,
                    Some(stream_options::RevisionOption::Start(_)) | None => SubscriptionStart::At(0),
                };
                (stream.stream_identifier.or(options.stream_identifier), begin)
            }
            Some(StreamOption::All(all)) => {
                if let Some(all_options::FilterOption::Filter(filter)) = all.filter_option {
                    Filter::read(filter)?;
                }
                let begin = match all.all_option {
                    Some(all_options::AllOption::Position(at)) => begin_at(at.commit_position),
                    Some(all_options::AllOption::End(_)) => SubscriptionStart::End,
                    Some(all_options::AllOption::Start(_)) | None => SubscriptionStart::At(0),
                };
                (None, begin)
            }
            // As clients of older versions say it.
            None if options.stream_identifier.is_some() => {
                (options.stream_identifier, begin_at(settings.revision))
            }
            None => return Err(Refused::invalid("the request names no stream")),
        };
        let group = name(stream, options.group_name)?;
        let failed = |reason: &str| Refused::group_failed(&group, reason);
        if Strategy::read(&settings).is_none() {
            return Err(failed(&format!("Consumer strategy {} does not exist.", settings.consumer_strategy)));
        }
        if settings.read_batch_size >= settings.history_buffer_size {
            return Err(failed("the history buffer has to be larger than what is read at a time"));
        }
        if group.source.len() + group.name.len() + document.len() > SUBSCRIPTION_BYTES_MAX {
            return Err(Refused::invalid(format!(
                "the group's name, its stream and its settings have more than {GROUP_BYTES_MAX} bytes together"
            )));
        }
        if group.name.is_empty() {
            return Err(Refused::invalid("the group has no name"));
        }
        let rules = SubscriptionSettings {
            timeout_nanos: match u64::try_from(timeout_ms(&settings)).unwrap_or(0) {
                0 => 0,
                ms => ms.max(TIMEOUT_MIN_MS).saturating_mul(NANOS_PER_MS),
            },
            retries_max: u32::try_from(settings.max_retry_count).unwrap_or(0),
            consumers_max: u32::try_from(settings.max_subscriber_count).unwrap_or(0),
            document,
        };
        Ok(Self { group, rules, begin })
    }
}

/// The same as clients of the first generations say it.
pub(crate) fn of_change(request: tcp::ChangeGroup) -> GroupOptions {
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
    let begin = match u64::try_from(request.start_from) {
        Ok(revision) => stream_options::RevisionOption::Revision(revision),
        Err(_) => stream_options::RevisionOption::End(Empty {}),
    };
    GroupOptions {
        settings: Some(settings),
        group_name: request.subscription_group_name,
        stream_option: Some(StreamOption::Stream(StreamOptions {
            stream_identifier: Some(StreamIdentifier { stream_name: request.event_stream_id.into() }),
            revision_option: Some(begin),
        })),
        ..GroupOptions::default()
    }
}

/// What a group was made with.
pub(super) fn options(group: &PersistentSubscription) -> GroupOptions {
    GroupOptions::decode(group.settings.document.as_slice()).unwrap_or_default()
}

/// What was not said again stays.
pub(super) fn keep_filter(options: &mut GroupOptions, before: Option<&PersistentSubscription>) {
    let before = before.and_then(|group| self::options(group).stream_option);
    if let (Some(StreamOption::All(all)), Some(StreamOption::All(before))) =
        (&mut options.stream_option, before)
    {
        all.filter_option = before.filter_option;
    }
}

pub(super) fn strategy(settings: &Settings) -> Strategy {
    Strategy::read(settings).unwrap_or(Strategy::RoundRobin)
}

pub(super) fn filter(options: GroupOptions) -> Filter {
    let given = match options.stream_option {
        Some(StreamOption::All(all)) => all.filter_option,
        _ => None,
    };
    match given {
        Some(all_options::FilterOption::Filter(filter)) => {
            Filter::read(filter).unwrap_or_else(|_| Filter::none())
        }
        _ => Filter::none(),
    }
}

impl Refused {
    pub(super) fn group(exception: &'static str, code: Code, what: &str, group: &SubscriptionName) -> Self {
        let SubscriptionName { source, name } = group;
        let message = format!("Subscription group {name} on stream {source} {what}.");
        Self::told(exception, code, message).and("stream-name", source).and("group-name", name)
    }

    fn group_failed(group: &SubscriptionName, reason: &str) -> Self {
        let what = format!("failed: {reason}");
        Self::group("persistent-subscription-failed", Code::Internal, &what, group).and("reason", reason)
    }

    /// Clients look for how it begins.
    pub(super) fn subscribers(group: &SubscriptionName) -> Self {
        let SubscriptionName { source, name } = group;
        let message =
            format!("Maximum subscriptions reached for subscription group {name} on stream {source}");
        Self::told("maximum-subscribers-reached", Code::FailedPrecondition, message)
            .and("stream-name", source)
            .and("group-name", name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_clients_say_the_stream_and_its_begin_elsewhere() {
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
        let wanted = Wanted::read(options.clone()).expect("it is understood");
        assert_eq!((wanted.group.source.as_str(), wanted.begin), ("a", SubscriptionStart::End));
        let bad = Settings { consumer_strategy: "Nobody".to_owned(), ..settings };
        let refused = Wanted::read(GroupOptions { settings: Some(bad), ..options }).expect_err("no strategy");
        assert_eq!(refused.status.code, Code::Internal);
    }
}
