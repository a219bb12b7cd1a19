//! Recreates the persistent subscriptions of another server from its subscription list.

use anyhow::bail;
use quorate::client::Channel;
use quorate_api_eventstore::is_importable;
use quorate_command::remote::RemoteCluster;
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

use super::migrate::MigrationRpcError;

/// Creates each subscription that can be migrated, and returns one report line per subscription.
pub(super) async fn migrate_subscriptions(
    from: &mut RemoteCluster,
    target: Channel,
) -> anyhow::Result<String> {
    let (mut target, mut report) = (Client::new(target), String::new());
    for subscription in list_subscriptions(from).await? {
        let name = format!("{}::{}", subscription.event_source, subscription.group_name);
        if !is_importable(&subscription.event_source) {
            report += &format!(
                "left out {name}: positions in $all and in virtual streams differ here, so recreate \
                     it manually\n"
            );
            continue;
        }
        let checkpoint = subscription.last_checkpointed_event_position.parse::<u64>().ok();
        let start_revision =
            checkpoint.map(|last| last.saturating_add(1)).or(subscription.start_from.parse().ok());
        let result =
            match target.create(CreateReq { options: Some(options(subscription, start_revision)) }).await {
                Ok(_) => start_revision.map_or("begins at the end".to_owned(), |start_revision| {
                    format!("begins at revision {start_revision}")
                }),
                Err(status) if status.code() == Code::AlreadyExists => {
                    "already exists and was not changed".to_owned()
                }
                Err(status) => return Err(MigrationRpcError::from_target(status).into()),
            };
        report += &format!("group    {name} {result}\n");
    }
    Ok(report)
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

fn options(subscription: SubscriptionInfo, start_revision: Option<u64>) -> GroupOptions {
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
    let stream = StreamOptions {
        stream_identifier: Some(StreamIdentifier { stream_name: subscription.event_source.into() }),
        revision_option: Some(start_revision.map_or(RevisionOption::End(Empty {}), RevisionOption::Revision)),
    };
    GroupOptions {
        stream_identifier: None,
        group_name: subscription.group_name,
        settings: Some(settings),
        stream_option: Some(StreamOption::Stream(stream)),
    }
}
