//! Subscriptions and persistent subscription consumers over TCP. They reuse the gRPC implementation: requests
//! are translated to gRPC messages, and responses are translated back.

use ::http::Response;
use bytes::Bytes;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_req::{
    self as group_req, options as group_options,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    self as groups, read_resp as group_resp,
};
use quorate_eventstore_wire::eventstore::streams::{ReadReq, ReadResp, read_req, read_resp};
use quorate_eventstore_wire::eventstore::tcp::subscription_dropped::SubscriptionDropReason;
use quorate_eventstore_wire::eventstore::tcp::{
    self, GroupChanged, GroupConfirmation, GroupEventAppeared, StreamEventAppeared, SubscriptionConfirmation,
    SubscriptionDropped, group_changed,
};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use quorate_models::streams::last_position;
use quorate_models::streams::subscriptions::SubscriptionName;
use quorate_net::grpc::{self, Code, MessageReader};
use quorate_net::listener::{Body, RequestBody};
use tokio::sync::{mpsc, oneshot};

use super::packages::{CorrelationId, package, swap_event_id_byte_order};
use super::reading::{filter_options, to_indexed_event, to_resolved_event};
use super::{TcpSession, command, is_too_busy, read};
use crate::consistency::ReadConsistency;
use crate::error::EventStoreError;
use crate::filter::EventFilter;
use crate::reading::ALL;
use crate::record::id_to_wire;
use crate::subscriptions::settings;
use crate::{CallContext, EventStoreState, RequestMessages};

/// The maximum number of client messages queued for one subscription.
const QUEUED_REQUESTS_MAX: usize = 64;
const NAK_ACTIONS: [group_req::nack::Action; 5] = [
    group_req::nack::Action::Unknown,
    group_req::nack::Action::Park,
    group_req::nack::Action::Retry,
    group_req::nack::Action::Skip,
    group_req::nack::Action::Stop,
];

/// An active subscription. Dropping it ends the subscription.
pub(super) struct TcpSubscription {
    /// The channel for the client's messages to the subscription.
    requests: mpsc::Sender<Bytes>,
    _cancel: oneshot::Sender<()>,
}

fn identifier(name: &str) -> StreamIdentifier {
    StreamIdentifier { stream_name: name.to_owned().into() }
}

/// Translates a subscription request to its gRPC form.
fn to_grpc_subscription(
    request: tcp::SubscribeToStream,
    validates_filter: bool,
) -> Result<ReadReq, EventStoreError> {
    use read_req::options::{
        AllOptions, CountOption, FilterOption, StreamOption, StreamOptions, SubscriptionOptions, UuidOption,
        all_options, stream_options, uuid_option,
    };
    let stream_option = match request.event_stream_id.as_str() {
        "" => StreamOption::All(AllOptions { all_option: Some(all_options::AllOption::End(Empty {})) }),
        _ if request.filter.is_some() => {
            return Err(EventStoreError::invalid("a filter can be used only with $all, not with a stream"));
        }
        name => StreamOption::Stream(StreamOptions {
            stream_identifier: Some(identifier(name)),
            revision_option: Some(stream_options::RevisionOption::End(Empty {})),
        }),
    };
    let window = u32::try_from(request.checkpoint_interval()).ok().filter(|window| *window > 0);
    let filter =
        request.filter.map(|filter| filter_options(filter, window.unwrap_or(u32::MAX))).transpose()?;
    // Validate the filter now, while the error can still be reported to the client.
    filter.clone().filter(|_| validates_filter).map(EventFilter::from_options).transpose()?;
    let options = read_req::Options {
        resolve_links: request.resolve_link_tos,
        stream_option: Some(stream_option),
        count_option: Some(CountOption::Subscription(SubscriptionOptions {})),
        filter_option: filter.map(FilterOption::Filter),
        uuid_option: Some(UuidOption { content: Some(uuid_option::Content::Structured(Empty {})) }),
        ..read_req::Options::default()
    };
    Ok(ReadReq { options: Some(options) })
}

impl EventStoreState {
    /// Returns why a catch-up subscription to a stream has ended.
    async fn drop_reason(&self, name: &str) -> SubscriptionDropReason {
        match self.stream_row(name).await {
            Ok(Some(row)) if row.is_tombstoned => SubscriptionDropReason::NotFound,
            _ => SubscriptionDropReason::AccessDenied,
        }
    }
}

impl TcpSession {
    fn lock_subscriptions(
        &self,
    ) -> std::sync::MutexGuard<'_, std::collections::HashMap<CorrelationId, TcpSubscription>> {
        self.subscriptions.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Registers a subscription. Returns its request stream, which yields `first` and then the client's
    /// further messages, and a receiver that completes when the subscription is removed.
    fn register_subscription(
        &self,
        id: &CorrelationId,
        first: Bytes,
    ) -> (RequestMessages, oneshot::Receiver<()>) {
        let (requests, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        // The new channel has capacity for the first message.
        let _ = requests.try_send(first);
        let (cancel, cancelled) = oneshot::channel();
        self.lock_subscriptions().insert(*id, TcpSubscription { requests, _cancel: cancel });
        let config = &self.shared.config;
        let messages = MessageReader::new(
            RequestBody::InProcess(receiver),
            config.append_bytes_max,
            config.bodies.reservation(),
        );
        (messages, cancelled)
    }

    async fn drop_subscription(&self, id: &CorrelationId, reason: SubscriptionDropReason) {
        self.lock_subscriptions().remove(id);
        self.send(command::SUBSCRIPTION_DROPPED, id, &SubscriptionDropped { reason: reason as i32 }).await;
    }

    /// Forwards the responses of a gRPC call, converting each to a package with `to_package`, until the
    /// client unsubscribes or the call ends. In the second case the client is sent the drop `reason`. If the
    /// node was not ready, the error is returned so that the client retries.
    async fn relay<M: prost::Message + Default>(
        &self,
        id: &CorrelationId,
        (response, cancelled): (Response<Body>, oneshot::Receiver<()>),
        to_package: impl Fn(M) -> Option<Bytes>,
        reason: impl Future<Output = SubscriptionDropReason>,
    ) -> Result<(), EventStoreError> {
        if let Some(Err(status)) = grpc::status_of(response.headers())
            && status.code == Code::Unavailable
        {
            self.lock_subscriptions().remove(id);
            return Err(status.into());
        }
        let config = &self.shared.config;
        let bytes_max = config.append_bytes_max.saturating_mul(2);
        let mut responses = MessageReader::new(response.into_body(), bytes_max, config.bodies.reservation());
        let forwarding = async {
            while let Ok(Some(response)) = responses.next().await {
                let Some(package) = to_package(grpc::decode(response)?) else { continue };
                // The subscription cannot continue without this event.
                let Ok(package) = self.shared.responses.count(package) else { return Ok(true) };
                // If the connection is closed, the response is not needed.
                let _ = self.outgoing.send(package).await;
            }
            Ok::<_, EventStoreError>(responses.failure().is_some_and(is_too_busy))
        };
        let is_overloaded = tokio::select! {
            biased;
            // The client unsubscribed and has already been notified.
            _ = cancelled => return Ok(()),
            is_overloaded = forwarding => is_overloaded?,
        };
        if is_overloaded {
            self.overloaded.notify_one();
        } else {
            self.drop_subscription(id, reason.await).await;
        }
        Ok(())
    }

    pub(super) async fn unsubscribe(&self, id: &CorrelationId) {
        if self.lock_subscriptions().contains_key(id) {
            self.drop_subscription(id, SubscriptionDropReason::Unsubscribed).await;
        }
    }

    pub(super) async fn subscribe(
        &self,
        call: CallContext,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let request: tcp::SubscribeToStream = read(body)?;
        // The read compiles the filter after it has checked the permission, and reports a denial.
        let validates_filter = request.filter.is_some() && call.may_read(ALL).await?;
        let (name, wants_checkpoints) = (request.event_stream_id.clone(), request.checkpoint_interval() > 0);
        let (messages, cancelled) =
            self.register_subscription(id, grpc::framed(&to_grpc_subscription(request, validates_filter)?));
        let response = call.read(messages, ReadConsistency::LocalWithoutQuorum, self.stopping.clone()).await;
        // Read the stream after the subscription has started, so that it covers all later events.
        let last_event_number = match self.shared.stream_row(&name).await {
            Ok(row) => row.map_or(-1, |row| row.count.cast_signed() - 1),
            Err(error) => {
                self.lock_subscriptions().remove(id);
                return Err(error);
            }
        };
        let to_package = |response: ReadResp| match response.content? {
            read_resp::Content::Confirmation(_) => {
                let confirmation = SubscriptionConfirmation {
                    last_commit_position: last_position(&self.shared.handle.store().read()).cast_signed(),
                    last_event_number: Some(last_event_number),
                };
                Some(package(command::SUBSCRIBE + 1, id, &confirmation))
            }
            read_resp::Content::Event(event) => Some(package(
                command::EVENT_APPEARED,
                id,
                &StreamEventAppeared { event: to_resolved_event(event) },
            )),
            read_resp::Content::Checkpoint(checkpoint) if wants_checkpoints => {
                let position = checkpoint.commit_position.cast_signed();
                let reached =
                    tcp::CheckpointReached { commit_position: position, prepare_position: position };
                Some(package(command::CHECKPOINT_REACHED, id, &reached))
            }
            _ => None,
        };
        let reason = self.shared.drop_reason(&name);
        self.relay(id, (response, cancelled), to_package, reason).await
    }

    pub(super) async fn consume(
        &self,
        call: CallContext,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let request: tcp::ConnectToGroup = read(body)?;
        let options = group_req::Options {
            stream_option: Some(group_options::StreamOption::StreamIdentifier(identifier(
                &request.event_stream_id,
            ))),
            group_name: request.subscription_id.clone(),
            buffer_size: request.allowed_in_flight_messages,
            ..group_req::Options::default()
        };
        let first = groups::ReadReq { content: Some(group_req::Content::Options(options)) };
        let (messages, cancelled) = self.register_subscription(id, grpc::framed(&first));
        let response = call
            .consume(messages, self.traffic.name.get().map_or("", String::as_str), self.stopping.clone())
            .await;
        let reason = match response.headers().get("exception").and_then(|name| name.to_str().ok()) {
            Some("access-denied") => SubscriptionDropReason::AccessDenied,
            Some("persistent-subscription-does-not-exist") => SubscriptionDropReason::NotFound,
            Some("maximum-subscribers-reached") => SubscriptionDropReason::SubscriberMaxCountReached,
            _ => SubscriptionDropReason::PersistentSubscriptionDeleted,
        };
        let to_package = |response: groups::ReadResp| match response.content? {
            group_resp::Content::SubscriptionConfirmation(confirmation) => {
                let confirmation = GroupConfirmation {
                    last_commit_position: 0,
                    subscription_id: confirmation.subscription_id,
                    last_event_number: None,
                };
                Some(package(command::CONNECT_TO_PERSISTENT_SUBSCRIPTION + 1, id, &confirmation))
            }
            group_resp::Content::Event(event) => {
                let retry_count = match event.count {
                    Some(group_resp::read_event::Count::RetryCount(count)) => Some(count),
                    _ => None,
                };
                let appeared =
                    GroupEventAppeared { event: to_indexed_event(event.event, event.link), retry_count };
                Some(package(command::PERSISTENT_EVENT_APPEARED, id, &appeared))
            }
        };
        self.relay(id, (response, cancelled), to_package, std::future::ready(reason)).await
    }

    /// Forwards an acknowledgement or negative acknowledgement to its persistent subscription.
    pub(super) async fn settle(&self, command: u8, id: &CorrelationId, body: Bytes) {
        let ids = |ids: Vec<Bytes>| {
            ids.iter()
                .filter_map(|id| swap_event_id_byte_order(id))
                .map(|id| id_to_wire(&id, true))
                .collect::<Vec<_>>()
        };
        let content = match command {
            command::ACK => read::<tcp::AckEvents>(body).map(|ack| {
                group_req::Content::Ack(group_req::Ack {
                    ids: ids(ack.processed_event_ids),
                    ..group_req::Ack::default()
                })
            }),
            _ => read::<tcp::NakEvents>(body).map(|nak| {
                let action = usize::try_from(nak.action).ok().and_then(|index| NAK_ACTIONS.get(index));
                group_req::Content::Nack(group_req::Nack {
                    ids: ids(nak.processed_event_ids),
                    action: action.copied().unwrap_or(NAK_ACTIONS[0]) as i32,
                    reason: nak.message.unwrap_or_default(),
                    ..group_req::Nack::default()
                })
            }),
        };
        let subscription =
            self.lock_subscriptions().get(id).map(|subscription| subscription.requests.clone());
        match (content, subscription) {
            (Ok(content), Some(subscription)) => {
                let message = grpc::framed(&groups::ReadReq { content: Some(content) });
                // If the subscription has ended, the events are redelivered to other consumers.
                let _ = subscription.send(message).await;
            }
            (Err(error), _) => self.send_error(id, &error).await,
            (_, None) => {}
        }
    }

    pub(super) async fn change_persistent_subscription(
        &self,
        call: &CallContext,
        command: u8,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let changed = if command == command::DELETE_PERSISTENT_SUBSCRIPTION {
            let tcp::DeleteGroup { event_stream_id: source, subscription_group_name: name } = read(body)?;
            call.delete_subscription(SubscriptionName { source, name }).await
        } else {
            let options = settings::options_from_tcp(read(body)?);
            match command {
                command::CREATE_PERSISTENT_SUBSCRIPTION => call.create_subscription(options).await,
                _ => call.update_subscription(options).await,
            }
        };
        let done = match changed {
            Ok(()) => GroupChanged { result: group_changed::Result::Success as i32, reason: None },
            Err(error) if error.status.code == Code::Unavailable => return Err(error),
            Err(error) => {
                let result = match error.status.code {
                    Code::AlreadyExists | Code::NotFound => group_changed::Result::Conflict,
                    Code::PermissionDenied => group_changed::Result::AccessDenied,
                    _ => group_changed::Result::Fail,
                };
                GroupChanged { result: result as i32, reason: Some(error.status.message.into_owned()) }
            }
        };
        self.send(command + 1, id, &done).await;
        Ok(())
    }
}
