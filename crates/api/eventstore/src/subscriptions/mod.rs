//! Persistent subscriptions: groups of consumers that share the events of a stream or of `$all`.
//!
//! The connected consumers, the deliveries and their outcomes are all recorded in the log (see
//! `quorate_models::streams::subscriptions`), so any node can serve any consumer. The call of a
//! subscription's oldest consumer acts as the dispatcher for all its consumers: it decides which events can
//! be delivered, and to whom.

mod consumer;
mod dispatch;
mod http_api;
mod latencies;
mod parked;
mod rates;
pub(super) mod settings;
mod status;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    CreateReq, CreateResp, DeleteReq, DeleteResp, GetInfoReq, GetInfoResp, GroupOptions, ListReq, ListResp,
    ReplayParkedReq, ReplayParkedResp, SubscriptionInfo, UpdateReq, UpdateResp, delete_req, get_info_req,
    list_req, replay_parked_req,
};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use quorate_models::streams::subscriptions::{
    self, DeliverySource, SubscriptionCommand, SubscriptionName, SubscriptionResult,
};
use quorate_models::streams::{Command, NAME_BYTES_MAX, StreamsResult};
use quorate_net::grpc::{self, Code};

use super::access::{OPERATORS, Requirement};
use super::appending::stream_name_of;
use super::consistency::ReadConsistency;
use super::error::EventStoreError;
use super::reading::ALL;
use super::{CallContext, RequestMessages, read_unary};
use settings::SubscriptionSpec;

pub(super) use consumer::SessionRenewal;
pub(super) use dispatch::hash_parts;
pub(super) use http_api::HttpConsumers;
pub(super) use latencies::AckLatencies;
pub(super) use rates::SettlementRates;
pub(super) use status::{SubscriptionMetrics, checkpoint_event, config_entries, metrics};

/// The requirements for creating, updating and deleting subscriptions.
const MANAGE_REQUIREMENTS: [Requirement; 1] = [Requirement::Group(OPERATORS)];
pub(super) const SERVICE: &str = "/event_store.client.persistent_subscriptions.PersistentSubscriptions/";

/// Returns the name of the stream that holds a subscription's parked events.
fn parked_stream(subscription: &SubscriptionName) -> String {
    let name = format!("$persistentsubscription-{}::{}-parked", subscription.source, subscription.name);
    // The name of its metadata stream must fit within the limit too.
    if "$$".len() + name.len() <= NAME_BYTES_MAX {
        return name;
    }
    format!(
        "$persistentsubscription-{}-parked",
        super::record::id_text(&dispatch::hash_parts(&[name.as_bytes()]))
    )
}

/// Builds a subscription name. A `stream` of `None` means `$all`.
fn name(stream: Option<StreamIdentifier>, group_name: String) -> Result<SubscriptionName, EventStoreError> {
    let source = match stream {
        Some(stream) => stream_name_of(Some(stream))?,
        None => ALL.to_owned(),
    };
    Ok(SubscriptionName { source, name: group_name })
}

fn missing_options() -> EventStoreError {
    EventStoreError::invalid("the request has no options")
}

/// Converts a rejected subscription command to the error that clients expect.
fn rejection_error(result: SubscriptionResult, subscription: &SubscriptionName) -> EventStoreError {
    match result {
        SubscriptionResult::Exists => EventStoreError::subscription_error(
            "persistent-subscription-exists",
            Code::AlreadyExists,
            "already exists",
            subscription,
        ),
        SubscriptionResult::Full => EventStoreError::max_subscribers_reached(subscription),
        SubscriptionResult::TooMany => {
            let message = format!(
                "cannot store the subscription group {}: a cluster may have {} persistent subscriptions, \
                 whose names and settings total {} bytes; delete some first",
                subscription.name,
                subscriptions::SUBSCRIPTIONS_MAX,
                subscriptions::ALL_SUBSCRIPTIONS_BYTES_MAX,
            );
            grpc::Status::with(Code::FailedPrecondition, message).into()
        }
        _ => not_found(subscription),
    }
}

fn not_found(subscription: &SubscriptionName) -> EventStoreError {
    EventStoreError::subscription_error(
        "persistent-subscription-does-not-exist",
        Code::NotFound,
        "does not exist",
        subscription,
    )
}

/// Extracts the subscription name from the options of a request.
macro_rules! subscription_name_of {
    ($options:expr, $request:ident) => {{
        let options = $options.ok_or_else(missing_options)?;
        let stream = match options.stream_option {
            Some($request::options::StreamOption::StreamIdentifier(stream)) => Some(stream),
            Some($request::options::StreamOption::All(_)) => None,
            None => return Err(missing_options()),
        };
        name(stream, options.group_name)?
    }};
}

impl CallContext {
    /// Handles the unary calls of the service.
    pub(super) async fn handle_subscription_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        match method {
            "Create" => {
                let request: CreateReq = read_unary(messages).await?;
                self.create_subscription(request.options.ok_or_else(missing_options)?).await?;
                Ok(grpc::framed(&CreateResp {}))
            }
            "Update" => {
                let request: UpdateReq = read_unary(messages).await?;
                self.update_subscription(request.options.ok_or_else(missing_options)?).await?;
                Ok(grpc::framed(&UpdateResp {}))
            }
            "Delete" => {
                let request: DeleteReq = read_unary(messages).await?;
                self.delete_subscription(subscription_name_of!(request.options, delete_req)).await?;
                Ok(grpc::framed(&DeleteResp {}))
            }
            "GetInfo" => {
                let request: GetInfoReq = read_unary(messages).await?;
                let subscription_info = Some(
                    self.subscription_info(&subscription_name_of!(request.options, get_info_req)).await?,
                );
                self.responses.count(grpc::framed(&GetInfoResp { subscription_info }))
            }
            "List" => self.list_subscriptions(read_unary(messages).await?).await,
            "ReplayParked" | "TruncateParked" => {
                use replay_parked_req::options::StopAtOption;
                let request: ReplayParkedReq = read_unary(messages).await?;
                let until = match request.options.as_ref().and_then(|options| options.stop_at_option.as_ref())
                {
                    Some(StopAtOption::StopAt(revision)) => {
                        Some(u64::try_from(*revision).map_err(|_| {
                            EventStoreError::invalid("the stop position must not be negative")
                        })?)
                    }
                    Some(StopAtOption::NoLimit(_)) | None => None,
                };
                let subscription = subscription_name_of!(request.options, replay_parked_req);
                match method {
                    "ReplayParked" => self.replay_parked(subscription, until).await?,
                    _ => self.truncate_parked(subscription, until).await?,
                }
                Ok(grpc::framed(&ReplayParkedResp {}))
            }
            "RestartSubsystem" => {
                self.authorize(&MANAGE_REQUIREMENTS).await?;
                // There is nothing to restart, because all subscription state is in the log.
                Ok(grpc::framed(&Empty {}))
            }
            _ => Err(super::error::UNIMPLEMENTED.into()),
        }
    }

    async fn propose_subscription_command(
        &self,
        requirements: &[Requirement],
        command: SubscriptionCommand,
    ) -> Result<SubscriptionResult, EventStoreError> {
        match self.propose(requirements, &Command::Subscription(command)).await? {
            StreamsResult::Subscription(result) => Ok(result),
            _ => unreachable!("a subscription command returns a subscription result"),
        }
    }

    /// Proposes a command with the node's own authority, on behalf of the consumers that it serves.
    async fn propose_as_node(
        &self,
        command: SubscriptionCommand,
    ) -> Result<SubscriptionResult, EventStoreError> {
        let is_replayed = |source| source == DeliverySource::Parked;
        let settles_replayed = match &command {
            SubscriptionCommand::Settle { subscription, settled, .. } => {
                settled.iter().any(|event| is_replayed(event.position.source)).then_some(*subscription)
            }
            SubscriptionCommand::Parked { subscription, positions } => {
                positions.iter().any(|position| is_replayed(position.source)).then_some(*subscription)
            }
            _ => None,
        };
        let result = self.as_node().propose_subscription_command(&[], command).await?;
        if let Some(subscription) = settles_replayed {
            self.discard_replayed(subscription).await?;
        }
        Ok(result)
    }

    /// Proposes a command that creates, updates or deletes a subscription.
    async fn manage_subscription(
        &self,
        subscription: &SubscriptionName,
        command: SubscriptionCommand,
    ) -> Result<(), EventStoreError> {
        match self.propose_subscription_command(&MANAGE_REQUIREMENTS, command).await? {
            SubscriptionResult::Done => Ok(()),
            result => Err(rejection_error(result, subscription)),
        }
    }

    pub(super) async fn create_subscription(&self, options: GroupOptions) -> Result<(), EventStoreError> {
        // Validating the options compiles the filter.
        self.authorize(&MANAGE_REQUIREMENTS).await?;
        let SubscriptionSpec { subscription, limits: settings, start } =
            SubscriptionSpec::from_options(options)?;
        self.manage_subscription(
            &subscription,
            SubscriptionCommand::Create { subscription: subscription.clone(), settings, start },
        )
        .await
    }

    pub(super) async fn update_subscription(&self, mut options: GroupOptions) -> Result<(), EventStoreError> {
        self.authorize(&MANAGE_REQUIREMENTS).await?;
        let requested = SubscriptionSpec::from_options(options.clone())?;
        // The filter cannot be changed, and update requests do not repeat it.
        let existing = subscriptions::find(&self.handle.store().read(), &requested.subscription);
        settings::keep_filter(&mut options, existing.as_ref().map(|(_, subscription)| subscription));
        let SubscriptionSpec { subscription, limits: settings, start } =
            SubscriptionSpec::from_options(options)?;
        self.manage_subscription(
            &subscription,
            SubscriptionCommand::Update { subscription: subscription.clone(), settings, start },
        )
        .await
    }

    pub(super) async fn delete_subscription(
        &self,
        subscription: SubscriptionName,
    ) -> Result<(), EventStoreError> {
        self.manage_subscription(
            &subscription,
            SubscriptionCommand::Delete { subscription: subscription.clone() },
        )
        .await?;
        // A new subscription of the same name must not inherit them.
        self.discard_parked(&subscription, u64::MAX).await
    }

    /// Redelivers parked events: all of them, or those before revision `until` of the parked stream.
    async fn replay_parked(
        &self,
        subscription: SubscriptionName,
        until: Option<u64>,
    ) -> Result<(), EventStoreError> {
        self.read_index().await?;
        let parked = self.stream_row(&parked_stream(&subscription)).await?.map_or(0, |row| row.count);
        let until = until.map_or(parked, |until| until.min(parked));
        self.manage_subscription(
            &subscription,
            SubscriptionCommand::Replay { subscription: subscription.clone(), until },
        )
        .await
    }

    /// Discards parked events, selected as in [`Self::replay_parked`].
    async fn truncate_parked(
        &self,
        subscription: SubscriptionName,
        until: Option<u64>,
    ) -> Result<(), EventStoreError> {
        self.subscription_info(&subscription).await?;
        self.discard_parked(&subscription, until.unwrap_or(u64::MAX)).await
    }

    async fn subscription_info(&self, name: &SubscriptionName) -> Result<SubscriptionInfo, EventStoreError> {
        self.read_index().await?;
        self.authorize(&MANAGE_REQUIREMENTS).await?;
        let found = subscriptions::find(&self.handle.store().read(), name);
        let (number, subscription) = found.ok_or_else(|| not_found(name))?;
        self.query_tables(|tables| status::info(tables, self, number, &subscription)).await
    }

    /// Returns information on all subscriptions, or on those of `source`. Fails if `source` has none.
    async fn subscriptions_info(
        &self,
        source: Option<&str>,
    ) -> Result<Vec<SubscriptionInfo>, EventStoreError> {
        self.prepare_read(ReadConsistency::LocalWithoutQuorum).await?;
        self.authorize(&MANAGE_REQUIREMENTS).await?;
        let mut groups = subscriptions::list_subscriptions(&self.handle.store().read());
        groups.retain(|(_, subscription)| source.is_none_or(|source| subscription.name.source == source));
        let (mut infos, mut memory) = (Vec::with_capacity(groups.len()), self.responses.page());
        for (number, subscription) in groups {
            let info = self.query_tables(|tables| status::info(tables, self, number, &subscription)).await?;
            memory.add(&info)?;
            infos.push(info);
        }
        match source {
            Some(source) if infos.is_empty() => {
                Err(not_found(&SubscriptionName { source: source.to_owned(), name: String::new() }))
            }
            _ => Ok(infos),
        }
    }

    async fn list_subscriptions(&self, request: ListReq) -> Result<Bytes, EventStoreError> {
        use list_req::options::ListOption;
        use list_req::stream_option::StreamOption;
        let options = request.options.ok_or_else(missing_options)?;
        let source = match options.list_option {
            Some(ListOption::ListForStream(target)) => match target.stream_option {
                Some(StreamOption::Stream(stream)) => Some(stream_name_of(Some(stream))?),
                Some(StreamOption::All(_)) | None => Some(ALL.to_owned()),
            },
            Some(ListOption::ListAllSubscriptions(_)) | None => None,
        };
        let subscriptions = self.subscriptions_info(source.as_deref()).await?;
        self.responses.count(grpc::framed(&ListResp { subscriptions }))
    }
}
