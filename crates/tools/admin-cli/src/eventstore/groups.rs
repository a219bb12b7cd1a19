//! The subscription groups of another server are made anew, by what it tells of them.

use anyhow::bail;
use quorate::client::Channel;
use quorate_api_eventstore::is_importable;
use quorate_command::remote::Remote;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::stream_options::RevisionOption;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::{
    StreamOption, StreamOptions,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::list_req::options::ListOption;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::persistent_subscriptions_client::PersistentSubscriptionsClient as Client;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::settings::{
    CheckpointAfter, MessageTimeout,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    CreateReq, GroupOptions, ListReq, Settings, SubscriptionInfo, list_req,
};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use tonic::Code;

use super::migrate::Failed;

/// Makes those that can be; a line for each.
pub(super) async fn bring(from: &mut Remote, target: Channel) -> anyhow::Result<String> {
    let (mut target, mut told) = (Client::new(target), String::new());
    for group in list(from).await? {
        let name = format!("{}::{}", group.event_source, group.group_name);
        if !is_importable(&group.event_source) {
            told +=
                &format!("left out {name}: places in $all and in lists are others here, so make it anew\n");
            continue;
        }
        let checkpoint = group.last_checkpointed_event_position.parse::<u64>().ok();
        let first = checkpoint.map(|last| last.saturating_add(1)).or(group.start_from.parse().ok());
        let what = match target.create(CreateReq { options: Some(options(group, first)) }).await {
            Ok(_) => {
                first.map_or("begins at the end".to_owned(), |first| format!("begins at revision {first}"))
            }
            Err(status) if status.code() == Code::AlreadyExists => {
                "is here already, and stays as it is".to_owned()
            }
            Err(status) => return Err(Failed::here(status).into()),
        };
        told += &format!("group    {name} {what}\n");
    }
    Ok(told)
}

/// There, the leader alone knows them.
async fn list(from: &mut Remote) -> anyhow::Result<Vec<SubscriptionInfo>> {
    for _ in 0..from.hosts().len() {
        let options = list_req::Options { list_option: Some(ListOption::ListAllSubscriptions(Empty {})) };
        match Client::new(from.connect().await?).list(ListReq { options: Some(options) }).await {
            Err(status) if status.metadata().contains_key("leader-endpoint-host") => from.move_on(),
            listed => return Ok(listed.map_err(Failed::there)?.into_inner().subscriptions),
        }
    }
    bail!("the events are here, the groups are not: --from has to name the node that leads")
}

fn options(group: SubscriptionInfo, first: Option<u64>) -> GroupOptions {
    let settings = Settings {
        resolve_links: group.resolve_link_tos,
        extra_statistics: group.extra_statistics,
        message_timeout: Some(MessageTimeout::MessageTimeoutMs(group.message_timeout_milliseconds)),
        checkpoint_after: Some(CheckpointAfter::CheckpointAfterMs(group.check_point_after_milliseconds)),
        max_retry_count: group.max_retry_count,
        min_checkpoint_count: group.min_check_point_count,
        max_checkpoint_count: group.max_check_point_count,
        max_subscriber_count: group.max_subscriber_count,
        live_buffer_size: group.live_buffer_size,
        read_batch_size: group.read_batch_size,
        history_buffer_size: group.buffer_size,
        consumer_strategy: group.named_consumer_strategy,
        ..Settings::default()
    };
    let stream = StreamOptions {
        stream_identifier: Some(StreamIdentifier { stream_name: group.event_source.into() }),
        revision_option: Some(first.map_or(RevisionOption::End(Empty {}), RevisionOption::Revision)),
    };
    GroupOptions {
        stream_identifier: None,
        group_name: group.group_name,
        settings: Some(settings),
        stream_option: Some(StreamOption::Stream(stream)),
    }
}
