//! `quorate subscription`: manages and consumes persistent subscriptions.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use quorate::client::Channel;
use quorate_command::connection::duration;
use quorate_command::process::StopSignals;
use quorate_command::prompt::ConfirmArgs;
use quorate_command::table::TextTable;
use quorate_command::{AdminError, ErrorCode, command_line};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::group_options::{
    self, AllOptions, StreamOptions, all_options, stream_options,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::persistent_subscriptions_client::PersistentSubscriptionsClient;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::settings::{
    CheckpointAfter, MessageTimeout,
};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    CreateReq, DeleteReq, GetInfoReq, GroupOptions, ListReq, ReadReq, ReadResp, ReplayParkedReq, Settings,
    SubscriptionInfo, delete_req, get_info_req, list_req, read_req, read_resp, replay_parked_req,
};
use quorate_eventstore_wire::eventstore::{AllStreamPosition, Empty};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::event::{ALL, EventFormatArgs, ReadEvent, identifier, printable};
use crate::reading::{self, ReadOptions, StreamPlace, ids_as_text};
use crate::session::{Access, EVENT_BYTES_MAX, Session, SessionArgs};

/// The maximum number of events that `consume` has received and not yet acknowledged.
const IN_FLIGHT_MAX: u16 = 64;

/// Manage and consume persistent subscriptions.
#[derive(Debug, Parser)]
#[command(name = "quorate-subscription", bin_name = "quorate subscription")]
#[command(
    after_help = "Example:\n  quorate subscription create '$ce-order' billing\n  quorate subscription \
    consume '$ce-order' billing --json"
)]
pub struct SubscriptionArgs {
    #[command(subcommand)]
    command: SubscriptionCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum SubscriptionCommand {
    /// List the subscriptions, with their checkpoints and parked events.
    #[command(alias = "ls")]
    List {
        /// List only the subscriptions to this stream
        stream: Option<String>,
    },
    /// Create a subscription.
    Create(CreateArgs),
    /// Show the settings, progress and consumers of a subscription.
    Show(SubscriptionName),
    /// Follow the subscribed stream from the checkpoint on, without taking events from the consumers.
    Tail {
        #[command(flatten)]
        events: EventsArgs,
        /// Follow the parked events instead
        #[arg(long)]
        parked: bool,
    },
    /// Join as a consumer: print each event and acknowledge it, so that no other consumer receives it.
    Consume(EventsArgs),
    /// Deliver the parked events again.
    Replay {
        #[command(flatten)]
        name: SubscriptionName,
        /// Replay only the parked events before this revision of the parked stream; see 'tail --parked'
        #[arg(long, value_name = "REVISION")]
        stop_at: Option<u32>,
    },
    /// Delete a subscription with its checkpoint and parked events.
    Delete {
        #[command(flatten)]
        name: SubscriptionName,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
struct SubscriptionName {
    /// The subscribed stream, such as order-1, '$ce-order' or '$all'
    stream: String,
    /// The subscription's name, which clients call its group name
    name: String,
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    name: SubscriptionName,
    /// Where to begin: start, end, a revision, or a position of $all
    #[arg(long, value_name = "PLACE", default_value = "start")]
    from: StreamPlace,
    /// Deliver link events themselves instead of the events that they point to
    #[arg(long)]
    links: bool,
    /// Deliver an event again if it is not acknowledged within this time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    message_timeout: Duration,
    /// Park an event after this many retries
    #[arg(long, value_name = "N", default_value_t = 10)]
    max_retries: u16,
    /// The maximum number of consumers; 0 means unlimited
    #[arg(long, value_name = "N", default_value_t = 0)]
    max_consumers: u16,
    /// How events are distributed among the consumers
    #[arg(long, default_value = "RoundRobin")]
    #[arg(value_parser = ["RoundRobin", "DispatchToSingle", "Pinned", "PinnedByCorrelation"])]
    strategy: String,
}

#[derive(Debug, Args)]
struct EventsArgs {
    #[command(flatten)]
    name: SubscriptionName,
    /// Stop after N events
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    format: EventFormatArgs,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate subscription", arguments, |args: SubscriptionArgs| {
        args.session.run(async |session| match &args.command {
            SubscriptionCommand::List { stream } => list(session, stream.as_deref()).await,
            SubscriptionCommand::Create(create) => create.run(session).await,
            SubscriptionCommand::Show(name) => {
                let info = name.info(session).await?;
                session.output.print(&to_json(&info), || to_text(&info))
            }
            SubscriptionCommand::Tail { events, parked } => events.tail(session, *parked).await,
            SubscriptionCommand::Consume(events) => events.consume(session).await,
            SubscriptionCommand::Replay { name, stop_at } => name.replay(session, *stop_at).await,
            SubscriptionCommand::Delete { name, confirmation } => name.delete(session, *confirmation).await,
        })
    })
}

fn client(session: &Session) -> PersistentSubscriptionsClient<Channel> {
    PersistentSubscriptionsClient::new(session.channel.clone()).max_decoding_message_size(EVENT_BYTES_MAX)
}

/// Parses a revision, or a position of the form `C:1/P:1`. Returns `None` for "no event".
fn parse_place(text: &str) -> Option<u64> {
    text.trim_start_matches("C:").split('/').next()?.parse().ok()
}

fn to_json(info: &SubscriptionInfo) -> Value {
    let consumers = info.connections.iter().map(|consumer| {
        json!({
            "name": consumer.connection_name, "user": consumer.username, "from": consumer.from,
            "in_flight": consumer.in_flight_messages,
        })
    });
    json!({
        "stream": info.event_source, "name": info.group_name, "status": info.status,
        "checkpoint": parse_place(&info.last_checkpointed_event_position),
        "last_event": parse_place(&info.last_known_event_position),
        "in_flight": info.total_in_flight_messages, "retrying": info.retry_buffer_count,
        "parked": info.parked_message_count, "consumers": consumers.collect::<Vec<_>>(),
        "from": parse_place(&info.start_from), "resolve_links": info.resolve_link_tos,
        "message_timeout_ms": info.message_timeout_milliseconds, "max_retries": info.max_retry_count,
        "max_consumers": info.max_subscriber_count, "strategy": info.named_consumer_strategy,
    })
}

fn place_text(text: &str) -> String {
    parse_place(text).map_or("-".to_owned(), |number| number.to_string())
}

fn to_text(info: &SubscriptionInfo) -> String {
    let mut lines = vec![
        ("stream", info.event_source.clone()),
        ("name", info.group_name.clone()),
        ("status", info.status.clone()),
        ("checkpoint", place_text(&info.last_checkpointed_event_position)),
        ("last event", place_text(&info.last_known_event_position)),
        ("in flight", info.total_in_flight_messages.to_string()),
        ("retrying", info.retry_buffer_count.to_string()),
        ("parked", info.parked_message_count.to_string()),
        ("strategy", info.named_consumer_strategy.clone()),
        ("message timeout", format!("{} ms", info.message_timeout_milliseconds)),
        ("max retries", info.max_retry_count.to_string()),
    ];
    lines.extend(info.connections.iter().map(|consumer| {
        let (name, from) = (&consumer.connection_name, &consumer.from);
        ("consumer", format!("{name} at {from}, {} in flight", consumer.in_flight_messages))
    }));
    lines.iter().map(|(label, value)| format!("{label:<16} {}\n", printable(value.trim()))).collect()
}

async fn list(session: &Session, stream: Option<&str>) -> anyhow::Result<()> {
    let list_option = Some(list_req::options::ListOption::ListAllSubscriptions(Empty {}));
    let request = ListReq { options: Some(list_req::Options { list_option }) };
    let mut subscriptions = match session.call(Access::Read, client(session).list(request)).await {
        Err(AdminError { code: ErrorCode::NotFound, .. }) => Vec::new(),
        listed => listed?.into_inner().subscriptions,
    };
    subscriptions.retain(|info| stream.is_none_or(|stream| info.event_source == stream));
    session.output.print(&subscriptions.iter().map(to_json).collect::<Vec<_>>(), || {
        let mut table = TextTable::new(&[
            "STREAM",
            "NAME",
            "CONSUMERS",
            "CHECKPOINT",
            "LAST EVENT",
            "IN FLIGHT",
            "PARKED",
        ]);
        for info in &subscriptions {
            table.add_row([
                info.event_source.clone(),
                info.group_name.clone(),
                info.connections.len().to_string(),
                place_text(&info.last_checkpointed_event_position),
                place_text(&info.last_known_event_position),
                info.total_in_flight_messages.to_string(),
                info.parked_message_count.to_string(),
            ]);
        }
        table.to_string()
    })
}

/// Builds the field that names the subscribed stream. Each request has a type of its own for it.
macro_rules! source {
    ($name:expr, $request:ident) => {
        Some(match $name.stream.as_str() {
            ALL => $request::options::StreamOption::All(Empty {}),
            stream => $request::options::StreamOption::StreamIdentifier(identifier(stream)),
        })
    };
}

impl SubscriptionName {
    async fn info(&self, session: &Session) -> Result<SubscriptionInfo, AdminError> {
        let options = get_info_req::Options {
            stream_option: source!(self, get_info_req),
            group_name: self.name.clone(),
        };
        let response = session
            .call(Access::Read, client(session).get_info(GetInfoReq { options: Some(options) }))
            .await?;
        Ok(response.into_inner().subscription_info.unwrap_or_default())
    }

    fn report(&self, session: &Session, verb: &str) -> anyhow::Result<()> {
        let Self { stream, name } = self;
        session.output.print(&json!({ "stream": stream, "name": name }), || {
            format!("{verb} the subscription {name} to {stream}")
        })
    }

    async fn replay(&self, session: &Session, stop_at: Option<u32>) -> anyhow::Result<()> {
        use replay_parked_req::options::StopAtOption::{NoLimit, StopAt};
        let options = replay_parked_req::Options {
            stream_option: source!(self, replay_parked_req),
            group_name: self.name.clone(),
            stop_at_option: Some(stop_at.map_or(NoLimit(Empty {}), |revision| StopAt(revision.into()))),
        };
        session
            .call(Access::Write, client(session).replay_parked(ReplayParkedReq { options: Some(options) }))
            .await?;
        self.report(session, "replaying the parked events of")
    }

    async fn delete(&self, session: &Session, confirmation: ConfirmArgs) -> anyhow::Result<()> {
        let info = self.info(session).await?;
        confirmation.confirm(&format!(
            "delete the subscription {} to {}, with its checkpoint and {} parked events",
            self.name, self.stream, info.parked_message_count
        ))?;
        let options =
            delete_req::Options { stream_option: source!(self, delete_req), group_name: self.name.clone() };
        session.call(Access::Write, client(session).delete(DeleteReq { options: Some(options) })).await?;
        self.report(session, "deleted")
    }
}

impl CreateArgs {
    fn source(&self) -> group_options::StreamOption {
        if self.name.stream == ALL {
            let from = match self.from {
                StreamPlace::Start => all_options::AllOption::Start(Empty {}),
                StreamPlace::End => all_options::AllOption::End(Empty {}),
                StreamPlace::At(position) => all_options::AllOption::Position(AllStreamPosition {
                    commit_position: position,
                    prepare_position: position,
                }),
            };
            let filter_option = Some(all_options::FilterOption::NoFilter(Empty {}));
            return group_options::StreamOption::All(AllOptions { all_option: Some(from), filter_option });
        }
        let from = match self.from {
            StreamPlace::Start => stream_options::RevisionOption::Start(Empty {}),
            StreamPlace::End => stream_options::RevisionOption::End(Empty {}),
            StreamPlace::At(revision) => stream_options::RevisionOption::Revision(revision),
        };
        let stream_identifier = Some(identifier(&self.name.stream));
        group_options::StreamOption::Stream(StreamOptions { stream_identifier, revision_option: Some(from) })
    }

    async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let timeout_ms = i32::try_from(self.message_timeout.as_millis()).unwrap_or(i32::MAX);
        // The remaining values are the defaults of the official clients.
        let settings = Settings {
            resolve_links: !self.links,
            message_timeout: Some(MessageTimeout::MessageTimeoutMs(timeout_ms)),
            max_retry_count: self.max_retries.into(),
            max_subscriber_count: self.max_consumers.into(),
            consumer_strategy: self.strategy.clone(),
            checkpoint_after: Some(CheckpointAfter::CheckpointAfterMs(2000)),
            min_checkpoint_count: 10,
            max_checkpoint_count: 1000,
            live_buffer_size: 500,
            read_batch_size: 20,
            history_buffer_size: 500,
            ..Settings::default()
        };
        let options = GroupOptions {
            stream_identifier: None,
            group_name: self.name.name.clone(),
            settings: Some(settings),
            stream_option: Some(self.source()),
        };
        session.call(Access::Write, client(session).create(CreateReq { options: Some(options) })).await?;
        self.name.report(session, "created")
    }
}

impl EventsArgs {
    async fn tail(&self, session: &mut Session, parked: bool) -> anyhow::Result<()> {
        let SubscriptionName { stream, name } = &self.name;
        let info = self.name.info(session).await?;
        let parked_stream = format!("$persistentsubscription-{stream}::{name}-parked");
        let (stream, from) =
            match (parse_place(&info.last_checkpointed_event_position), parse_place(&info.start_from)) {
                _ if parked => (&parked_stream, StreamPlace::Start),
                (Some(checkpoint), _) => (stream, StreamPlace::At(checkpoint)),
                (None, Some(start)) => (stream, StreamPlace::At(start).exclusive()),
                (None, None) => (stream, reading::place_before_last(session, stream, 0).await?),
            };
        let options = ReadOptions { stream, from, backwards: false, count: None, resolve_links: true };
        reading::follow(session, options, self.format, self.limit).await
    }

    /// Invariant: an event is acknowledged only after it has been written to standard output.
    async fn consume(&self, session: &Session) -> anyhow::Result<()> {
        // Events that are in flight when the limit is reached count as retried, so keep them few.
        let in_flight = self.limit.map_or(u64::MAX, |limit| limit / 100).clamp(1, IN_FLIGHT_MAX.into());
        let options = read_req::Options {
            stream_option: source!(self.name, read_req),
            group_name: self.name.name.clone(),
            buffer_size: i32::try_from(in_flight)?,
            uuid_option: Some(ids_as_text()),
        };
        let (requests, outgoing) = mpsc::channel(IN_FLIGHT_MAX.into());
        requests.send(ReadReq { content: Some(read_req::Content::Options(options)) }).await?;
        let mut signals = StopSignals::install()?;
        let mut responses = session
            .call(Access::Read, client(session).read(ReceiverStream::new(outgoing)))
            .await?
            .into_inner();
        let printed = self.print_and_acknowledge(session, &mut responses, requests, &mut signals).await;
        // The member ends the call once it has committed the acknowledgements that precede the end of the requests.
        let drained = session.call(Access::Write, async {
            while responses.message().await?.is_some() {}
            Ok(())
        });
        let drained = drained.await;
        printed.and(drained.map_err(Into::into))
    }

    async fn print_and_acknowledge(
        &self,
        session: &Session,
        responses: &mut Streaming<ReadResp>,
        requests: mpsc::Sender<ReadReq>,
        signals: &mut StopSignals,
    ) -> anyhow::Result<()> {
        let mut remaining = self.limit.unwrap_or(u64::MAX);
        while remaining > 0 {
            let response = tokio::select! {
                response = responses.message() => response.map_err(|status| session.explain(Access::Read, &status))?,
                _ = signals.next() => break,
            };
            let response =
                response.ok_or_else(|| ErrorCode::Unreachable.error("the member ended the subscription"))?;
            let Some(read_resp::Content::Event(read)) = response.content else { continue };
            let Some(event) = ReadEvent::new(read.event, read.link) else { continue };
            self.format.print(session.output, &self.name.stream, &event)?;
            let ack = read_req::Ack {
                ids: event.original().id.iter().cloned().collect(),
                ..read_req::Ack::default()
            };
            // If the call has failed, the next response says why.
            let _ = requests.send(ReadReq { content: Some(read_req::Content::Ack(ack)) }).await;
            remaining -= 1;
        }
        Ok(())
    }
}
