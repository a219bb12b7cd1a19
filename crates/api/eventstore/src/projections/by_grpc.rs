//! The service `Projections`.

use bytes::Bytes;
use prost::Message as _;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::projections::{
    CommandReq, CreateReq, DeleteReq, StateReq, StateResp, StatisticsReq, StatisticsResp, UpdateReq,
    create_req, statistics_req,
};
use quorate_eventstore_wire::kurrentdb::value::Kind;
use quorate_eventstore_wire::kurrentdb::{self, ListValue, Struct};
use quorate_net::grpc::{self, Code, Status};
use serde_json::Value;

use super::kept::Mode;
use super::managing::{Change, Wanted};
use super::told::View;
use crate::operations::OPERATES;
use crate::refused::{Refused, UNIMPLEMENTED};
use crate::{Call, Incoming, only};

pub(crate) const SERVICE: &str = "/event_store.client.projections.Projections/";
/// As clients look for them among a server's features.
pub(crate) const METHODS: [&str; 10] = [
    "create",
    "update",
    "delete",
    "statistics",
    "disable",
    "enable",
    "reset",
    "state",
    "result",
    "restartsubsystem",
];

/// Of a state that is sent as a message: each takes some hundred bytes on its way.
const VALUES_MAX: usize = 500_000;

/// The options of a call's only message.
macro_rules! options {
    ($request:ty, $messages:expr) => {
        only::<$request>($messages)
            .await?
            .options
            .ok_or_else(|| Refused::invalid("the request has no options"))?
    };
}

fn wanted(options: create_req::Options) -> Result<Wanted, Refused> {
    use create_req::options::Mode as Said;
    let wanted = Wanted { query: options.query, ..Wanted::default() };
    Ok(
        match options
            .mode
            .ok_or_else(|| Refused::invalid("the request does not say the projection's mode"))?
        {
            Said::OneTime(_) => Wanted { mode: Mode::OneTime, ..wanted },
            Said::Transient(said) => Wanted { mode: Mode::Transient, name: said.name, ..wanted },
            Said::Continuous(said) => Wanted {
                name: said.name,
                emits: said.emit_enabled,
                tracks: said.track_emitted_streams,
                ..wanted
            },
        },
    )
}

/// Its depth is bounded by who read the JSON.
fn value(json: Value) -> kurrentdb::Value {
    let kind = match json {
        Value::Null => Kind::NullValue(0),
        Value::Bool(truth) => Kind::BoolValue(truth),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text),
        Value::Array(items) => Kind::ListValue(ListValue { values: items.into_iter().map(value).collect() }),
        Value::Object(fields) => Kind::StructValue(Struct {
            fields: fields.into_iter().map(|(name, field)| (name, value(field))).collect(),
        }),
    };
    kurrentdb::Value { kind: Some(kind) }
}

fn state_answer(json: Option<Bytes>) -> Result<Bytes, Refused> {
    let refused = |why: &dyn std::fmt::Display| {
        Status::with(Code::FailedPrecondition, format!("gRPC can't carry this state ({why}): get it by HTTP"))
    };
    let json = json.as_deref().unwrap_or(b"{}");
    if json.iter().filter(|byte| b",[{".contains(byte)).count() > VALUES_MAX {
        return Err(refused(&format!("it has more than {VALUES_MAX} values")).into());
    }
    let json = serde_json::from_slice(json).map_err(|error| refused(&error))?;
    Ok(grpc::framed(&StateResp { value: value(json).encode_to_vec().into() }))
}

/// Clients know by these words that a projection is in no state for a change.
fn as_failed_operation(refused: Refused) -> Refused {
    const WORDS: &str = "Envelope callback expected Updated, received OperationFailed instead";
    match refused.status.code {
        Code::FailedPrecondition => {
            Status::with(Code::Unknown, format!("{} ({WORDS})", refused.status.message)).into()
        }
        _ => refused,
    }
}

impl Call {
    pub(crate) async fn projections_call(
        &self,
        method: &str,
        messages: &mut Incoming,
    ) -> Result<Bytes, Refused> {
        self.projections()?;
        let done = grpc::framed(&Empty {});
        let (name, change) = match method {
            "Create" => {
                return self.create_projection(wanted(options!(CreateReq, messages))?).await.map(|_| done);
            }
            "Statistics" => return self.statistics_call(options!(StatisticsReq, messages)).await,
            "State" | "Result" => {
                let options = options!(StateReq, messages);
                let view = if method == "State" { View::State } else { View::Result };
                let json = self.state(&options.name, &options.partition, view).await?;
                // A large one takes long, and many times its memory.
                let _turn = self.converting.lock().await;
                let answer = tokio::task::spawn_blocking(|| state_answer(json)).await;
                return answer.map_err(|_| crate::refused::STOPPED)?;
            }
            // What is interrupted begins again by itself.
            "RestartSubsystem" => return self.allow(&OPERATES).await.map(|()| done),
            "Update" => {
                let options = options!(UpdateReq, messages);
                (
                    options.name,
                    Change::Update { query: Some(options.query), emits: options.emit_enabled, tracks: None },
                )
            }
            "Delete" => {
                let options = options!(DeleteReq, messages);
                (options.name, Change::Delete { emitted: options.delete_emitted_streams })
            }
            "Disable" => {
                let options = options!(CommandReq, messages);
                (options.name, if options.write_checkpoint { Change::Disable } else { Change::Abort })
            }
            "Enable" => (options!(CommandReq, messages).name, Change::Enable),
            "Reset" => (options!(CommandReq, messages).name, Change::Reset),
            _ => return Err(UNIMPLEMENTED.into()),
        };
        self.change_projection(&name, change).await.map(|()| done).map_err(as_failed_operation)
    }

    async fn statistics_call(&self, options: statistics_req::Options) -> Result<Bytes, Refused> {
        use statistics_req::options::Mode as Said;
        let of = |wanted: Option<Mode>| {
            self.all_statistics(move |mode| wanted.is_none_or(|wanted| wanted == mode))
        };
        let all = match options.mode {
            Some(Said::Name(name)) => vec![self.statistics(&name).await?],
            Some(Said::All(_)) | None => of(None).await?,
            Some(Said::Transient(_)) => of(Some(Mode::Transient)).await?,
            Some(Said::Continuous(_)) => of(Some(Mode::Continuous)).await?,
            Some(Said::OneTime(_)) => of(Some(Mode::OneTime)).await?,
        };
        Ok(all
            .into_iter()
            .flat_map(|details| grpc::framed(&StatisticsResp { details: Some(details) }))
            .collect())
    }
}
