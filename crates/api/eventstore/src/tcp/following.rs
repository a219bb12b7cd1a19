//! Subscriptions and consumers of groups. What they do is the same as for today's clients: their messages are turned into those of
//! gRPC's calls, and the answers back.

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
use quorate_models::streams::subscriptions::SubscriptionName;
use quorate_models::streams::{last_position, stream};
use quorate_net::grpc::{self, Code, Messages};
use quorate_net::listener::{Body, RequestBody};
use tokio::sync::{mpsc, oneshot};

use super::packages::{Id, event_id, package};
use super::reading::{filter_options, indexed, resolved};
use super::{Talk, command, read};
use crate::filter::Filter;
use crate::groups::settings;
use crate::record::shown_id;
use crate::refused::Refused;
use crate::{Call, Incoming, Shared};

/// Messages of a client that wait for its subscription.
const SAID_MAX: usize = 64;
const NAK_ACTIONS: [group_req::nack::Action; 5] = [
    group_req::nack::Action::Unknown,
    group_req::nack::Action::Park,
    group_req::nack::Action::Retry,
    group_req::nack::Action::Skip,
    group_req::nack::Action::Stop,
];

/// A subscription under way. Dropped, it ends.
pub(super) struct Follower {
    /// What the client says to it.
    said: mpsc::Sender<Bytes>,
    _ends: oneshot::Sender<()>,
}

fn identifier(name: &str) -> StreamIdentifier {
    StreamIdentifier { stream_name: name.to_owned().into() }
}

/// The same subscription as today's clients ask for it.
fn subscription(request: tcp::SubscribeToStream) -> Result<ReadReq, Refused> {
    use read_req::options::{
        AllOptions, CountOption, FilterOption, StreamOption, StreamOptions, SubscriptionOptions, UuidOption,
        all_options, stream_options, uuid_option,
    };
    let stream_option = match request.event_stream_id.as_str() {
        "" => StreamOption::All(AllOptions { all_option: Some(all_options::AllOption::End(Empty {})) }),
        _ if request.filter.is_some() => {
            return Err(Refused::invalid("a filter is for all events, not for a stream"));
        }
        name => StreamOption::Stream(StreamOptions {
            stream_identifier: Some(identifier(name)),
            revision_option: Some(stream_options::RevisionOption::End(Empty {})),
        }),
    };
    let window = u32::try_from(request.checkpoint_interval()).ok().filter(|window| *window > 0);
    let filter =
        request.filter.map(|filter| filter_options(filter, window.unwrap_or(u32::MAX))).transpose()?;
    // Here the client can still be told what is wrong with it.
    filter.clone().map(Filter::read).transpose()?;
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

impl Shared {
    fn is_tombstoned(&self, name: &str) -> bool {
        stream(&self.handle.store().read(), name.as_bytes()).is_some_and(|row| row.is_tombstoned)
    }
}

impl Talk {
    fn following(&self) -> std::sync::MutexGuard<'_, std::collections::HashMap<Id, Follower>> {
        self.following.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The messages of a call that begins with this one, and goes on with what the client says; and what comes to an end where
    /// the subscription is to.
    fn begin(&self, id: &Id, first: Bytes) -> (Incoming, oneshot::Receiver<()>) {
        let (said, hears) = mpsc::channel(SAID_MAX);
        // There is room for the first.
        let _ = said.try_send(first);
        let (ends, ended) = oneshot::channel();
        self.following().insert(*id, Follower { said, _ends: ends });
        let config = &self.shared.config;
        let messages =
            Messages::new(RequestBody::Handed(hears), config.append_bytes_max, config.bodies.share());
        (messages, ended)
    }

    async fn dropped(&self, id: &Id, reason: SubscriptionDropReason) {
        self.following().remove(id);
        self.tell(command::SUBSCRIPTION_DROPPED, id, &SubscriptionDropped { reason: reason as i32 }).await;
    }

    /// Passes on what a call answers, each message as the package that `told` makes of it, until the client leaves; or until the
    /// call ends, for a `reason`. The client asks again where the node was not ready for it.
    async fn relay<M: prost::Message + Default>(
        &self,
        id: &Id,
        (answer, ended): (Response<Body>, oneshot::Receiver<()>),
        told: impl Fn(M) -> Option<Bytes>,
        reason: impl FnOnce() -> SubscriptionDropReason,
    ) -> Result<(), Refused> {
        if let Some(Err(status)) = grpc::status_of(answer.headers())
            && status.code == Code::Unavailable
        {
            self.following().remove(id);
            return Err(status.into());
        }
        let config = &self.shared.config;
        let bytes_max = config.append_bytes_max.saturating_mul(2);
        let mut answers = Messages::new(answer.into_body(), bytes_max, config.bodies.share());
        let telling = async {
            while let Ok(Some(answer)) = answers.next().await {
                let Some(package) = told(grpc::decode(answer)?) else { continue };
                // Where the connection is gone, nobody waits for it.
                let _ = self.out.send(package).await;
            }
            Ok::<(), Refused>(())
        };
        tokio::select! {
            biased;
            // The client left, and was told so.
            _ = ended => return Ok(()),
            done = telling => done?,
        }
        self.dropped(id, reason()).await;
        Ok(())
    }

    pub(super) async fn unsubscribe(&self, id: &Id) {
        if self.following().contains_key(id) {
            self.dropped(id, SubscriptionDropReason::Unsubscribed).await;
        }
    }

    pub(super) async fn subscribe(&self, call: Call, id: &Id, body: Bytes) -> Result<(), Refused> {
        let mut request: tcp::SubscribeToStream = read(body)?;
        request.filter.take_if(|_| call.may_do_nothing());
        let (name, wants_checkpoints) = (request.event_stream_id.clone(), request.checkpoint_interval() > 0);
        let (messages, ended) = self.begin(id, grpc::framed(&subscription(request)?));
        let answer = call.read(messages, self.stopping.clone()).await;
        let told = |answer: ReadResp| match answer.content? {
            read_resp::Content::Confirmation(_) => {
                let tables = self.shared.handle.store().read();
                let row = stream(&tables, name.as_bytes());
                let confirmation = SubscriptionConfirmation {
                    last_commit_position: last_position(&tables).cast_signed(),
                    last_event_number: Some(row.map_or(-1, |row| row.count.cast_signed() - 1)),
                };
                Some(package(command::SUBSCRIBE + 1, id, &confirmation))
            }
            read_resp::Content::Event(event) => {
                Some(package(command::EVENT_APPEARED, id, &StreamEventAppeared { event: resolved(event) }))
            }
            read_resp::Content::Checkpoint(checkpoint) if wants_checkpoints => {
                let at = checkpoint.commit_position.cast_signed();
                let reached = tcp::CheckpointReached { commit_position: at, prepare_position: at };
                Some(package(command::CHECKPOINT_REACHED, id, &reached))
            }
            _ => None,
        };
        let reason = || match self.shared.is_tombstoned(&name) {
            true => SubscriptionDropReason::NotFound,
            false => SubscriptionDropReason::AccessDenied,
        };
        self.relay(id, (answer, ended), told, reason).await
    }

    pub(super) async fn consume(&self, call: Call, id: &Id, body: Bytes) -> Result<(), Refused> {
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
        let (messages, ended) = self.begin(id, grpc::framed(&first));
        let answer =
            call.consume(messages, self.name.get().map_or("", String::as_str), self.stopping.clone()).await;
        let reason = match answer.headers().get("exception").and_then(|name| name.to_str().ok()) {
            Some("access-denied") => SubscriptionDropReason::AccessDenied,
            Some("persistent-subscription-does-not-exist") => SubscriptionDropReason::NotFound,
            Some("maximum-subscribers-reached") => SubscriptionDropReason::SubscriberMaxCountReached,
            _ => SubscriptionDropReason::PersistentSubscriptionDeleted,
        };
        let told = |answer: groups::ReadResp| match answer.content? {
            group_resp::Content::SubscriptionConfirmation(confirmation) => {
                let confirmation = GroupConfirmation {
                    last_commit_position: 0,
                    subscription_id: confirmation.subscription_id,
                    last_event_number: None,
                };
                Some(package(command::CONNECT_TO_GROUP + 1, id, &confirmation))
            }
            group_resp::Content::Event(event) => {
                let retry_count = match event.count {
                    Some(group_resp::read_event::Count::RetryCount(count)) => Some(count),
                    _ => None,
                };
                let appeared = GroupEventAppeared { event: indexed(event.event, event.link), retry_count };
                Some(package(command::GROUP_EVENT_APPEARED, id, &appeared))
            }
        };
        self.relay(id, (answer, ended), told, || reason).await
    }

    /// What became of events of a group.
    pub(super) async fn settle(&self, command: u8, id: &Id, body: Bytes) {
        let ids = |ids: Vec<Bytes>| {
            ids.iter().filter_map(|id| event_id(id)).map(|id| shown_id(&id, true)).collect::<Vec<_>>()
        };
        let content = match command {
            command::ACK => read::<tcp::AckEvents>(body).map(|ack| {
                group_req::Content::Ack(group_req::Ack {
                    ids: ids(ack.processed_event_ids),
                    ..group_req::Ack::default()
                })
            }),
            _ => read::<tcp::NakEvents>(body).map(|nak| {
                let action = usize::try_from(nak.action).ok().and_then(|at| NAK_ACTIONS.get(at));
                group_req::Content::Nack(group_req::Nack {
                    ids: ids(nak.processed_event_ids),
                    action: action.copied().unwrap_or(NAK_ACTIONS[0]) as i32,
                    reason: nak.message.unwrap_or_default(),
                    ..group_req::Nack::default()
                })
            }),
        };
        let follower = self.following().get(id).map(|follower| follower.said.clone());
        match (content, follower) {
            (Ok(content), Some(follower)) => {
                let message = grpc::framed(&groups::ReadReq { content: Some(content) });
                // Where it has ended, the events are given to others.
                let _ = follower.send(message).await;
            }
            (Err(refused), _) => self.refuse(id, &refused).await,
            (_, None) => {}
        }
    }

    pub(super) async fn change_group(
        &self,
        call: &Call,
        command: u8,
        id: &Id,
        body: Bytes,
    ) -> Result<(), Refused> {
        let changed = if command == command::DELETE_GROUP {
            let tcp::DeleteGroup { event_stream_id: source, subscription_group_name: name } = read(body)?;
            call.delete_group(SubscriptionName { source, name }).await
        } else {
            let options = settings::of_change(read(body)?);
            match command {
                command::CREATE_GROUP => call.create_group(options).await,
                _ => call.update_group(options).await,
            }
        };
        let done = match changed {
            Ok(()) => GroupChanged { result: group_changed::Result::Success as i32, reason: None },
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => {
                let result = match refused.status.code {
                    Code::AlreadyExists | Code::NotFound => group_changed::Result::Conflict,
                    Code::PermissionDenied => group_changed::Result::AccessDenied,
                    _ => group_changed::Result::Fail,
                };
                GroupChanged { result: result as i32, reason: Some(refused.status.message.into_owned()) }
            }
        };
        self.tell(command + 1, id, &done).await;
        Ok(())
    }
}
