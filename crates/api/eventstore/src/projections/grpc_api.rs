//! The `Projections` gRPC service.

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

use super::management::{ProjectionChange, ProjectionSpec};
use super::status::StateView;
use super::storage::ProjectionMode;
use crate::error::{EventStoreError, UNIMPLEMENTED};
use crate::operations::OPERATOR_REQUIREMENTS;
use crate::{CallContext, RequestMessages, read_unary};

pub(crate) const SERVICE: &str = "/event_store.client.projections.Projections/";
/// The method names, in the form that clients look for in the server's feature list.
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

/// The maximum number of values in a state that is sent over gRPC. Each value takes a few hundred bytes
/// during conversion.
const VALUES_MAX: usize = 500_000;

/// Reads the single request message of a call and returns its options.
macro_rules! options {
    ($request:ty, $messages:expr) => {
        read_unary::<$request>($messages)
            .await?
            .options
            .ok_or_else(|| EventStoreError::invalid("the request has no options"))?
    };
}

fn spec_from_options(options: create_req::Options) -> Result<ProjectionSpec, EventStoreError> {
    use create_req::options::Mode as ModeOption;
    let spec = ProjectionSpec { query: options.query, ..ProjectionSpec::default() };
    Ok(
        match options
            .mode
            .ok_or_else(|| EventStoreError::invalid("the request does not specify the projection mode"))?
        {
            ModeOption::OneTime(_) => ProjectionSpec { mode: ProjectionMode::OneTime, ..spec },
            ModeOption::Transient(settings) => {
                ProjectionSpec { mode: ProjectionMode::Transient, name: settings.name, ..spec }
            }
            ModeOption::Continuous(settings) => ProjectionSpec {
                name: settings.name,
                emits: settings.emit_enabled,
                tracks: settings.track_emitted_streams,
                ..spec
            },
        },
    )
}

/// Converts JSON to a protobuf value. The JSON parser has already limited the recursion depth.
fn to_proto_value(json: Value) -> kurrentdb::Value {
    let kind = match json {
        Value::Null => Kind::NullValue(0),
        Value::Bool(flag) => Kind::BoolValue(flag),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text),
        Value::Array(items) => {
            Kind::ListValue(ListValue { values: items.into_iter().map(to_proto_value).collect() })
        }
        Value::Object(fields) => Kind::StructValue(Struct {
            fields: fields.into_iter().map(|(name, field)| (name, to_proto_value(field))).collect(),
        }),
    };
    kurrentdb::Value { kind: Some(kind) }
}

fn state_response(json: Option<Bytes>) -> Result<Bytes, EventStoreError> {
    let unsupported = |reason: &dyn std::fmt::Display| {
        Status::with(
            Code::FailedPrecondition,
            format!("cannot send this state over gRPC ({reason}); fetch it over HTTP instead"),
        )
    };
    let json = json.as_deref().unwrap_or(b"{}");
    if json.iter().filter(|byte| b",[{".contains(byte)).count() > VALUES_MAX {
        return Err(unsupported(&format!("it has more than {VALUES_MAX} values")).into());
    }
    let json = serde_json::from_slice(json).map_err(|error| unsupported(&error))?;
    Ok(grpc::framed(&StateResp { value: to_proto_value(json).encode_to_vec().into() }))
}

/// Adds the text by which clients recognize that a projection's state does not allow a change.
fn as_failed_operation(error: EventStoreError) -> EventStoreError {
    const CLIENT_MARKER: &str = "Envelope callback expected Updated, received OperationFailed instead";
    match error.status.code {
        Code::FailedPrecondition => {
            Status::with(Code::Unknown, format!("{} ({CLIENT_MARKER})", error.status.message)).into()
        }
        _ => error,
    }
}

impl CallContext {
    pub(crate) async fn handle_projections_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        let done = grpc::framed(&Empty {});
        let (name, change) = match method {
            "Create" => {
                return self
                    .create_projection(spec_from_options(options!(CreateReq, messages))?)
                    .await
                    .map(|_| done);
            }
            "Statistics" => return self.handle_statistics_call(options!(StatisticsReq, messages)).await,
            "State" | "Result" => {
                let options = options!(StateReq, messages);
                let view = if method == "State" { StateView::State } else { StateView::Result };
                let json = self.state(&options.name, &options.partition, view).await?;
                // Converting a large state is slow and takes many times its size in memory.
                let _guard = self.state_conversion_lock.lock().await;
                let response = tokio::task::spawn_blocking(|| state_response(json)).await;
                return response.map_err(|_| crate::error::STOPPED)?;
            }
            // Interrupted projections restart automatically.
            "RestartSubsystem" => return self.authorize(&OPERATOR_REQUIREMENTS).await.map(|()| done),
            "Update" => {
                let options = options!(UpdateReq, messages);
                (
                    options.name,
                    ProjectionChange::Update {
                        query: Some(options.query),
                        emits: options.emit_enabled,
                        tracks: None,
                    },
                )
            }
            "Delete" => {
                let options = options!(DeleteReq, messages);
                (options.name, ProjectionChange::Delete { emitted: options.delete_emitted_streams })
            }
            "Disable" => {
                let options = options!(CommandReq, messages);
                (
                    options.name,
                    if options.write_checkpoint {
                        ProjectionChange::Disable
                    } else {
                        ProjectionChange::Abort
                    },
                )
            }
            "Enable" => (options!(CommandReq, messages).name, ProjectionChange::Enable),
            "Reset" => (options!(CommandReq, messages).name, ProjectionChange::Reset),
            _ => return Err(UNIMPLEMENTED.into()),
        };
        self.change_projection(&name, change).await.map(|()| done).map_err(as_failed_operation)
    }

    async fn handle_statistics_call(
        &self,
        options: statistics_req::Options,
    ) -> Result<Bytes, EventStoreError> {
        use statistics_req::options::Mode as ModeOption;
        let with_mode = |filter: Option<ProjectionMode>| {
            self.all_statistics(move |mode| filter.is_none_or(|filter| filter == mode))
        };
        let all = match options.mode {
            Some(ModeOption::Name(name)) => vec![self.statistics(&name).await?],
            Some(ModeOption::All(_)) | None => with_mode(None).await?,
            Some(ModeOption::Transient(_)) => with_mode(Some(ProjectionMode::Transient)).await?,
            Some(ModeOption::Continuous(_)) => with_mode(Some(ProjectionMode::Continuous)).await?,
            Some(ModeOption::OneTime(_)) => with_mode(Some(ProjectionMode::OneTime)).await?,
        };
        Ok(all
            .into_iter()
            .flat_map(|details| grpc::framed(&StatisticsResp { details: Some(details) }))
            .collect())
    }
}
