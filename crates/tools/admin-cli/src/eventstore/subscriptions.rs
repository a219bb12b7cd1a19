//! Recreates the persistent subscriptions of another server from its subscription list.

use anyhow::bail;
use quorate::client::Channel;
use quorate_api_eventstore::is_importable;
use quorate_command::remote::RemoteCluster;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::all_options::{
    AllOption, FilterOption,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::stream_options::RevisionOption;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::{
    AllOptions, StreamOption, StreamOptions,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::list_req::options::ListOption;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::persistent_subscriptions_client::PersistentSubscriptionsClient as Client;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::settings::{
    CheckpointAfter, MessageTimeout,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    CreateReq, GroupOptions, ListReq, Settings, SubscriptionInfo, list_req,
};
use quorate_eventstore_wire::eventstore::streams::read_req::options::FilterOptions;
use quorate_eventstore_wire::eventstore::streams::read_req::options::filter_options::{Expression, Filter};
use quorate_eventstore_wire::eventstore::streams::read_req::options::stream_options::RevisionOption as ReadRevision;
use quorate_eventstore_wire::eventstore::{AllStreamPosition, Empty, StreamIdentifier};
use serde_json::Value;
use tonic::Code;

use super::migrate::MigrationRpcError;
use super::virtual_streams::{read_event, read_link};

const ALL: &str = "$all";
/// The stream in which a server stores the settings of its subscriptions. Its list omits their filters.
const CONFIG_STREAM: &str = "$persistentSubscriptionConfig";

/// Where a subscription continues in the target, or why it cannot be migrated.
enum Continuation {
    From { source: StreamOption, description: String },
    LeftOut(&'static str),
}

/// Creates each subscription that can be migrated, and returns one report line per subscription.
pub(super) async fn migrate_subscriptions(
    from: &mut RemoteCluster,
    target: Channel,
) -> anyhow::Result<String> {
    let subscriptions = list_subscriptions(from).await?;
    let (source, mut report) = (from.connect().await?, String::new());
    let config = match subscriptions.iter().any(|subscription| subscription.event_source == ALL) {
        true => read_config(&source).await?,
        false => Value::Null,
    };
    for subscription in subscriptions {
        let name = format!("{}::{}", subscription.event_source, subscription.group_name);
        let continuation = match subscription.event_source.as_str() {
            ALL => continue_in_all(&subscription, &config),
            _ => continue_in_stream(&subscription, &source, &target).await?,
        };
        report += &match continuation {
            Continuation::LeftOut(reason) => format!("left out {name}: {reason}, so recreate it manually\n"),
            Continuation::From { source, description } => {
                let request = CreateReq { options: Some(options(subscription, source)) };
                match Client::new(target.clone()).create(request).await {
                    Ok(_) => format!("group    {name} begins at {description}\n"),
                    Err(status) if status.code() == Code::AlreadyExists => {
                        format!("group    {name} already exists and was not changed\n")
                    }
                    // For example, its filter uses a .NET construct that has no equivalent.
                    Err(status) if status.code() == Code::InvalidArgument => {
                        format!("left out {name}: {}\n", status.message())
                    }
                    Err(status) => return Err(MigrationRpcError::from_target(status).into()),
                }
            }
        };
    }
    Ok(report)
}

/// Returns the first revision or position to deliver, or `None` for the end. `parse` reads one of either.
fn first_undelivered(subscription: &SubscriptionInfo, parse: fn(&str) -> Option<u64>) -> Option<u64> {
    let checkpoint = parse(&subscription.last_checkpointed_event_position);
    checkpoint.map(|last| last.saturating_add(1)).or_else(|| parse(&subscription.start_from))
}

/// Parses the commit position in `C:123/P:123`.
fn parse_position(text: &str) -> Option<u64> {
    text.strip_prefix("C:")?.split('/').next()?.parse().ok()
}

async fn continue_in_stream(
    subscription: &SubscriptionInfo,
    source: &Channel,
    target: &Channel,
) -> anyhow::Result<Continuation> {
    let stream = &subscription.event_source;
    let start = first_undelivered(subscription, |text| text.parse().ok());
    // The revisions of a virtual stream are usable if the one before the start links to the same event.
    if !is_importable(stream)
        && let Some(last) = start.and_then(|start| start.checked_sub(1))
    {
        let original = read_link(source, stream, last).await.map_err(MigrationRpcError::from_source)?;
        let imported = read_link(target, stream, last).await.map_err(MigrationRpcError::from_target)?;
        if original.is_none() || original != imported {
            return Ok(Continuation::LeftOut("its stream has other revisions here"));
        }
    }
    let source = StreamOption::Stream(StreamOptions {
        stream_identifier: Some(StreamIdentifier { stream_name: stream.clone().into() }),
        revision_option: Some(start.map_or(RevisionOption::End(Empty {}), RevisionOption::Revision)),
    });
    let description = start.map_or("the end".to_owned(), |revision| format!("revision {revision}"));
    Ok(Continuation::From { source, description })
}

fn continue_in_all(subscription: &SubscriptionInfo, config: &Value) -> Continuation {
    let Some(filter) = find_filter(config, &subscription.group_name) else {
        return Continuation::LeftOut("the source does not reveal its filter");
    };
    let start = first_undelivered(subscription, parse_position);
    let at = |position| {
        AllOption::Position(AllStreamPosition { commit_position: position, prepare_position: position })
    };
    let all_option = Some(start.map_or(AllOption::End(Empty {}), at));
    let source = StreamOption::All(AllOptions { all_option, filter_option: Some(filter) });
    let description = start.map_or("the end".to_owned(), |position| format!("position {position}"));
    Continuation::From { source, description }
}

/// Reads the source's current subscription settings. They are `Null` if the user may not read them.
async fn read_config(source: &Channel) -> anyhow::Result<Value> {
    match read_event(source, CONFIG_STREAM, ReadRevision::End(Empty {})).await {
        Ok(event) => Ok(event.and_then(|event| serde_json::from_slice(&event.data).ok()).unwrap_or_default()),
        Err(status) if status.code() == Code::PermissionDenied => Ok(Value::Null),
        Err(status) => Err(MigrationRpcError::from_source(status).into()),
    }
}

/// Returns the filter of the subscription to `$all` called `group`, or `None` if `config` does not describe it.
fn find_filter(config: &Value, group: &str) -> Option<FilterOption> {
    fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
        object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
    fn text<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
        field(object, name)?.as_str()
    }
    let is_wanted =
        |entry: &&Value| text(entry, "stream") == Some(ALL) && text(entry, "group") == Some(group);
    let entry = field(config, "entries")?.as_array()?.iter().find(is_wanted)?;
    let Some(filter) = field(entry, "filter").filter(|filter| !filter.is_null()) else {
        return Some(FilterOption::NoFilter(Empty {}));
    };
    let data = text(filter, "data")?;
    let expression = match text(filter, "type")?.to_lowercase().as_str() {
        "regex" => Expression { regex: data.to_owned(), prefix: Vec::new() },
        "prefix" => Expression { regex: String::new(), prefix: data.split(',').map(str::to_owned).collect() },
        _ => return None,
    };
    let filter = match text(filter, "context")?.to_lowercase().as_str() {
        "streamid" => Filter::StreamIdentifier(expression),
        "eventtype" => Filter::EventType(expression),
        _ => return None,
    };
    Some(FilterOption::Filter(FilterOptions {
        filter: Some(filter),
        window: None,
        checkpoint_interval_multiplier: 1,
    }))
}

/// Lists the subscriptions of the source cluster. Only its leader knows them.
async fn list_subscriptions(from: &mut RemoteCluster) -> anyhow::Result<Vec<SubscriptionInfo>> {
    for _ in 0..from.hosts().len() {
        let options = list_req::Options { list_option: Some(ListOption::ListAllSubscriptions(Empty {})) };
        match Client::new(from.connect().await?).list(ListReq { options: Some(options) }).await {
            Err(status) if status.metadata().contains_key("leader-endpoint-host") => from.rotate_host(),
            listed => return Ok(listed.map_err(MigrationRpcError::from_source)?.into_inner().subscriptions),
        }
    }
    bail!(
        "the events were imported, but the persistent subscriptions were not: --from must include the \
         leader node"
    )
}

fn options(subscription: SubscriptionInfo, source: StreamOption) -> GroupOptions {
    let settings = Settings {
        resolve_links: subscription.resolve_link_tos,
        extra_statistics: subscription.extra_statistics,
        message_timeout: Some(MessageTimeout::MessageTimeoutMs(subscription.message_timeout_milliseconds)),
        checkpoint_after: Some(CheckpointAfter::CheckpointAfterMs(
            subscription.check_point_after_milliseconds,
        )),
        max_retry_count: subscription.max_retry_count,
        min_checkpoint_count: subscription.min_check_point_count,
        max_checkpoint_count: subscription.max_check_point_count,
        max_subscriber_count: subscription.max_subscriber_count,
        live_buffer_size: subscription.live_buffer_size,
        read_batch_size: subscription.read_batch_size,
        history_buffer_size: subscription.buffer_size,
        consumer_strategy: subscription.named_consumer_strategy,
        ..Settings::default()
    };
    GroupOptions {
        stream_identifier: None,
        group_name: subscription.group_name,
        settings: Some(settings),
        stream_option: Some(source),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn filter_comes_from_the_sources_settings_and_is_never_guessed() {
        let config = json!({ "entries": [
            { "stream": "$all", "group": "all", "filter": null },
            { "Stream": "$all", "Group": "orders", "Filter": { "Context": "streamid", "Type": "prefix", "Data": "a,b" } },
            { "stream": "$all", "group": "odd", "filter": { "context": "other", "type": "regex", "data": "a" } },
        ] });
        assert_eq!(find_filter(&config, "all"), Some(FilterOption::NoFilter(Empty {})));
        let Some(FilterOption::Filter(orders)) = find_filter(&config, "orders") else {
            panic!("it has a filter")
        };
        let prefixes = Expression { regex: String::new(), prefix: vec!["a".to_owned(), "b".to_owned()] };
        assert_eq!(orders.filter, Some(Filter::StreamIdentifier(prefixes)));
        assert_eq!((find_filter(&config, "odd"), find_filter(&config, "missing")), (None, None));
        assert_eq!((parse_position("C:12/P:11"), parse_position("C:-1/P:-1")), (Some(12), None));
    }
}
