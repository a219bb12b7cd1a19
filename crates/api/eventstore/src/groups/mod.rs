//! Subscription groups: consumers that share the events of a stream, or of all.
//!
//! Who consumes, what was given to whom and what became of it are in the log (`quorate_models::streams::groups`); any node serves any
//! consumer. The consumer of a group that is there longest deals for all: its call looks for what can be given, and to whom.

mod by_http;
mod consuming;
mod dealing;
mod rates;
pub(super) mod settings;
mod told;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{
    CreateReq, CreateResp, DeleteReq, DeleteResp, GetInfoReq, GetInfoResp, GroupOptions, ListReq, ListResp,
    ReplayParkedReq, ReplayParkedResp, SubscriptionInfo, UpdateReq, UpdateResp, delete_req, get_info_req,
    list_req, replay_parked_req,
};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use quorate_models::streams::subscriptions::{self, SubscriptionCommand, SubscriptionName, SubscriptionResult};
use quorate_models::streams::{AppendCommand, Command, NAME_BYTES_MAX, StreamsResult, stream};
use quorate_net::grpc::{self, Code};

use super::access::{Need, OPERATORS};
use super::appending::name_of;
use super::reading::ALL;
use super::refused::Refused;
use super::write_result::WriteError;
use super::{Call, Incoming, Shared, only};
use settings::Wanted;

pub(super) use by_http::ByHttp;
pub(super) use consuming::Renewal;
pub(super) use rates::Rates;
pub(super) use told::figures;

/// Who makes, changes and deletes groups.
const MANAGES: [Need; 1] = [Need::Group(OPERATORS)];
pub(super) const SERVICE: &str = "/event_store.client.persistent_subscriptions.PersistentSubscriptions/";

/// Where a group's parked events lie.
fn parked_stream(group: &SubscriptionName) -> String {
    let name = format!("$persistentsubscription-{}::{}-parked", group.source, group.name);
    // Its metadata need a name, too.
    if "$$".len() + name.len() <= NAME_BYTES_MAX {
        return name;
    }
    format!("$persistentsubscription-{}-parked", super::record::id_text(&dealing::hashed(&[name.as_bytes()])))
}

/// `stream`: `None` stands for all events.
fn name(stream: Option<StreamIdentifier>, group: String) -> Result<SubscriptionName, Refused> {
    let source = match stream {
        Some(stream) => name_of(Some(stream))?,
        None => ALL.to_owned(),
    };
    Ok(SubscriptionName { source, name: group })
}

fn lacks_options() -> Refused {
    Refused::invalid("the request has no options")
}

/// What a group's refusal is called.
fn refused(reply: SubscriptionResult, group: &SubscriptionName) -> Refused {
    match reply {
        SubscriptionResult::Exists => {
            Refused::group("persistent-subscription-exists", Code::AlreadyExists, "already exists", group)
        }
        SubscriptionResult::Full => Refused::subscribers(group),
        _ => missing(group),
    }
}

fn missing(group: &SubscriptionName) -> Refused {
    Refused::group("persistent-subscription-does-not-exist", Code::NotFound, "does not exist", group)
}

/// The group that the options of a request name.
macro_rules! group_of {
    ($options:expr, $request:ident) => {{
        let options = $options.ok_or_else(lacks_options)?;
        let stream = match options.stream_option {
            Some($request::options::StreamOption::StreamIdentifier(stream)) => Some(stream),
            Some($request::options::StreamOption::All(_)) => None,
            None => return Err(lacks_options()),
        };
        name(stream, options.group_name)?
    }};
}

impl Call {
    /// The calls that have one answer.
    pub(super) async fn group_call(&self, method: &str, messages: &mut Incoming) -> Result<Bytes, Refused> {
        match method {
            "Create" => {
                let request: CreateReq = only(messages).await?;
                self.create_group(request.options.ok_or_else(lacks_options)?).await?;
                Ok(grpc::framed(&CreateResp {}))
            }
            "Update" => {
                let request: UpdateReq = only(messages).await?;
                self.update_group(request.options.ok_or_else(lacks_options)?).await?;
                Ok(grpc::framed(&UpdateResp {}))
            }
            "Delete" => {
                let request: DeleteReq = only(messages).await?;
                self.delete_group(group_of!(request.options, delete_req)).await?;
                Ok(grpc::framed(&DeleteResp {}))
            }
            "GetInfo" => {
                let request: GetInfoReq = only(messages).await?;
                let subscription_info =
                    Some(self.group_info(&group_of!(request.options, get_info_req)).await?);
                Ok(grpc::framed(&GetInfoResp { subscription_info }))
            }
            "List" => self.list_groups(only(messages).await?).await,
            "ReplayParked" | "TruncateParked" => {
                use replay_parked_req::options::StopAtOption;
                let request: ReplayParkedReq = only(messages).await?;
                let until = match request.options.as_ref().and_then(|options| options.stop_at_option.as_ref())
                {
                    Some(StopAtOption::StopAt(at)) => Some(
                        u64::try_from(*at)
                            .map_err(|_| Refused::invalid("where to stop is a number from 0 on"))?,
                    ),
                    Some(StopAtOption::NoLimit(_)) | None => None,
                };
                let group = group_of!(request.options, replay_parked_req);
                match method {
                    "ReplayParked" => self.replay_parked(group, until).await?,
                    _ => self.truncate_parked(group, until).await?,
                }
                Ok(grpc::framed(&ReplayParkedResp {}))
            }
            "RestartSubsystem" => {
                self.allow(&MANAGES).await?;
                // There is nothing that could hang: groups are in the log.
                Ok(grpc::framed(&Empty {}))
            }
            _ => Err(super::refused::UNIMPLEMENTED.into()),
        }
    }

    async fn ask_group(&self, needs: &[Need], command: SubscriptionCommand) -> Result<SubscriptionResult, Refused> {
        match self.propose(needs, &Command::Subscription(command)).await? {
            StreamsResult::Subscription(reply) => Ok(reply),
            _ => unreachable!("a group's command has a group's answer"),
        }
    }

    /// What the node does for the consumers that it serves.
    async fn tell_group(&self, command: SubscriptionCommand) -> Result<SubscriptionResult, Refused> {
        self.of_node().ask_group(&[], command).await
    }

    /// A command that makes, changes or deletes a group.
    async fn manage_group(&self, group: &SubscriptionName, command: SubscriptionCommand) -> Result<(), Refused> {
        match self.ask_group(&MANAGES, command).await? {
            SubscriptionResult::Done => Ok(()),
            reply => Err(refused(reply, group)),
        }
    }

    pub(super) async fn create_group(&self, options: GroupOptions) -> Result<(), Refused> {
        let Wanted { group, rules, begin } = Wanted::read(options)?;
        self.manage_group(&group, SubscriptionCommand::Create { subscription: group.clone(), settings, start }).await
    }

    pub(super) async fn update_group(&self, mut options: GroupOptions) -> Result<(), Refused> {
        let wanted = Wanted::read(options.clone())?;
        // Its filter can't be changed, and is not said again.
        let before = subscriptions::find(&self.handle.store().read(), &wanted.group);
        settings::keep_filter(&mut options, before.as_ref().map(|(_, group)| group));
        let Wanted { group, rules, begin } = Wanted::read(options)?;
        self.manage_group(&group, SubscriptionCommand::Update { subscription: group.clone(), settings, start }).await
    }

    pub(super) async fn delete_group(&self, group: SubscriptionName) -> Result<(), Refused> {
        self.manage_group(&group, SubscriptionCommand::Delete { subscription: group.clone() }).await
    }

    /// Gives events again that were parked; all of them, or those before a revision of where they lie.
    async fn replay_parked(&self, group: SubscriptionName, until: Option<u64>) -> Result<(), Refused> {
        self.fresh().await?;
        let parked = stream_count(self, &parked_stream(&group));
        let until = until.map_or(parked, |until| until.min(parked));
        self.manage_group(&group, SubscriptionCommand::Replay { subscription: group.clone(), until }).await
    }

    /// Gives up events that were parked, as [`Self::replay_parked`] chooses them.
    async fn truncate_parked(&self, group: SubscriptionName, until: Option<u64>) -> Result<(), Refused> {
        self.group_info(&group).await?;
        let name = parked_stream(&group);
        let parked = stream(&self.handle.store().read(), name.as_bytes()).unwrap_or_default().visible();
        let until = until.unwrap_or(u64::MAX).min(parked.end);
        if until <= parked.start {
            return Ok(());
        }
        let append = AppendCommand { writes: vec![self.cut_off(&name, until).await?], checks: Vec::new() };
        match self.write(&MANAGES, &Command::Append(append)).await {
            Ok(_) => Ok(()),
            Err(WriteError::Conflict { .. }) => Err(super::refused::TOO_BUSY.into()),
            Err(WriteError::Request(refused)) => Err(refused),
        }
    }

    async fn group_info(&self, wanted: &SubscriptionName) -> Result<SubscriptionInfo, Refused> {
        self.fresh().await?;
        self.allow(&MANAGES).await?;
        let tables = self.handle.store().read();
        let (number, group) = subscriptions::find(&tables, wanted).ok_or_else(|| missing(wanted))?;
        Ok(told::info(&tables, &self.rates, number, &group))
    }

    /// The groups of a stream, which has some, or all.
    async fn groups_info(&self, source: Option<&str>) -> Result<Vec<SubscriptionInfo>, Refused> {
        self.fresh().await?;
        self.allow(&MANAGES).await?;
        let tables = self.handle.store().read();
        let groups = subscriptions::list_subscriptions(&tables).into_iter();
        let groups = groups.filter(|(_, group)| source.is_none_or(|source| group.name.source == source));
        let found: Vec<_> =
            groups.map(|(number, group)| told::info(&tables, &self.rates, number, &group)).collect();
        match source {
            Some(source) if found.is_empty() => {
                Err(missing(&SubscriptionName { source: source.to_owned(), name: String::new() }))
            }
            _ => Ok(found),
        }
    }

    async fn list_groups(&self, request: ListReq) -> Result<Bytes, Refused> {
        use list_req::options::ListOption;
        use list_req::stream_option::StreamOption;
        let options = request.options.ok_or_else(lacks_options)?;
        let source = match options.list_option {
            Some(ListOption::ListForStream(wanted)) => match wanted.stream_option {
                Some(StreamOption::Stream(stream)) => Some(name_of(Some(stream))?),
                Some(StreamOption::All(_)) | None => Some(ALL.to_owned()),
            },
            Some(ListOption::ListAllSubscriptions(_)) | None => None,
        };
        let subscriptions = self.groups_info(source.as_deref()).await?;
        Ok(grpc::framed(&ListResp { subscriptions }))
    }
}

/// Events that a stream ever had.
fn stream_count(shared: &Shared, name: &str) -> u64 {
    stream(&shared.handle.store().read(), name.as_bytes()).map_or(0, |row| row.count)
}
