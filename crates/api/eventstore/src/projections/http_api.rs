//! The HTTP API under `/projections` and `/projection`.

use ::http::header::{HOST, LOCATION};
use ::http::request::Parts;
use ::http::{Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quorate_eventstore_wire::eventstore::projections::statistics_resp::Details;
use quorate_net::listener::{Body, RequestBody, TEXT, read_full_body, reply};
use serde::Deserialize;
use serde_json::{Value, json};

use super::management::{ProjectionChange, ProjectionSpec, QUERY_BYTES_MAX};
use super::status::StateView;
use super::storage::ProjectionMode;
use crate::CallContext;
use crate::error::EventStoreError;
use crate::http::{JSON, json_page, segments_after_first};
use crate::operations::OPERATOR_REQUIREMENTS;

const ROUTES_HELP: &str = "\
GET /projections/any|all-non-transient|continuous|onetime|transient
POST /projections/continuous|onetime|transient?name=NAME
GET, DELETE /projection/NAME
GET /projection/NAME/state|result|statistics
GET, PUT /projection/NAME/query|config
POST /projection/NAME/command/enable|disable|abort|reset
";

/// The body of a configuration update. Its other fields tune checkpoints and are ignored, because every batch
/// writes a checkpoint here.
#[derive(Deserialize)]
struct Config {
    #[serde(rename = "emitenabled")]
    emit_enabled: Option<bool>,
    #[serde(rename = "trackemittedstreams")]
    track_emitted_streams: Option<bool>,
}

/// Returns a query parameter. The name is case-insensitive, because clients differ in how they spell it.
fn parameter(head: &Parts, name: &str) -> Option<String> {
    let mut all = head.uri.query()?.split('&').filter_map(|part| part.split_once('='));
    let (_, value) = all.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
}

fn bool_parameter(head: &Parts, name: &str) -> Result<Option<bool>, EventStoreError> {
    match parameter(head, name).unwrap_or_default().to_ascii_lowercase().as_str() {
        // A JavaScript client sends "undefined" when its user did not set the option.
        "" | "undefined" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        other => Err(EventStoreError::invalid(format!("{name} must be true or false, not {other:?}"))),
    }
}

fn parse_mode(name: &str) -> Option<ProjectionMode> {
    match name {
        "continuous" => Some(ProjectionMode::Continuous),
        "onetime" => Some(ProjectionMode::OneTime),
        "transient" => Some(ProjectionMode::Transient),
        _ => None,
    }
}

fn not_found() -> Response<Body> {
    reply(StatusCode::NOT_FOUND, TEXT, ROUTES_HELP)
}

impl CallContext {
    /// Handles requests under `/projections`.
    pub(crate) async fn handle_projections_request(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
        let (head, body) = request.into_parts();
        let selector = segments_after_first(head.uri.path()).join("/").to_ascii_lowercase();
        let all = match (head.method.as_str(), selector.as_str(), parse_mode(&selector)) {
            ("GET", "" | "any", _) => self.all_statistics(|_| true).await?,
            ("GET", "all-non-transient", _) => {
                self.all_statistics(|mode| mode != ProjectionMode::Transient).await?
            }
            ("GET", _, Some(requested)) => self.all_statistics(|mode| mode == requested).await?,
            ("POST", "restart", _) => {
                return self.authorize(&OPERATOR_REQUIREMENTS).await.map(|()| json_page(&json!({})));
            }
            ("POST", _, Some(mode)) => {
                let requested = ProjectionSpec {
                    query: self.read_projection_body(&head, body).await?,
                    name: parameter(&head, "name").unwrap_or_default(),
                    mode,
                    is_stopped: bool_parameter(&head, "enabled")? == Some(false),
                    emits: bool_parameter(&head, "emit")? == Some(true),
                    tracks: bool_parameter(&head, "trackEmittedStreams")? == Some(true),
                };
                let name = self.create_projection(requested).await?;
                let mut page = json_page(&json!({ "name": name }));
                *page.status_mut() = StatusCode::CREATED;
                if let Ok(url) = self.projection_url(&head, &name).try_into() {
                    page.headers_mut().insert(LOCATION, url);
                }
                return Ok(page);
            }
            _ => return Ok(not_found()),
        };
        let all: Vec<Value> = all.iter().map(|details| self.details_json(&head, details)).collect();
        Ok(json_page(&json!({ "projections": all })))
    }

    /// Handles requests under `/projection`.
    pub(crate) async fn handle_projection_request(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
        let (head, body) = request.into_parts();
        let parts = segments_after_first(head.uri.path());
        let Some((name, rest)) = parts.split_first() else { return Ok(not_found()) };
        let change = match (head.method.as_str(), rest.join("/").as_str()) {
            ("GET", resource) => return self.get_projection_resource(&head, name, resource).await,
            ("DELETE", "") => ProjectionChange::Delete {
                emitted: bool_parameter(&head, "deleteEmittedStreams")? == Some(true),
            },
            ("POST", "command/enable") => ProjectionChange::Enable,
            ("POST", "command/disable") => ProjectionChange::Disable,
            ("POST", "command/abort") => ProjectionChange::Abort,
            ("POST", "command/reset") => ProjectionChange::Reset,
            ("PUT", "query") => {
                let query = Some(self.read_projection_body(&head, body).await?);
                ProjectionChange::Update { query, emits: bool_parameter(&head, "emit")?, tracks: None }
            }
            ("PUT", "config") => {
                let config: Config = quorate_net::json::from_slice_case_insensitive(
                    self.read_projection_body(&head, body).await?.as_bytes(),
                )
                .map_err(|error| {
                    EventStoreError::invalid(format!("the body is not a valid JSON configuration: {error}"))
                })?;
                ProjectionChange::Update {
                    query: None,
                    emits: config.emit_enabled,
                    tracks: config.track_emitted_streams,
                }
            }
            _ => return Ok(not_found()),
        };
        self.change_projection(name, change).await?;
        Ok(json_page(&json!({ "name": name })))
    }

    async fn get_projection_resource(
        &self,
        head: &Parts,
        name: &str,
        resource: &str,
    ) -> Result<Response<Body>, EventStoreError> {
        Ok(json_page(&match resource {
            "" => self.details_json(head, &self.statistics(name).await?),
            "statistics" => {
                json!({ "projections": [self.details_json(head, &self.statistics(name).await?)] })
            }
            "state" | "result" => {
                let view = if resource == "state" { StateView::State } else { StateView::Result };
                let json = self.state(name, &parameter(head, "partition").unwrap_or_default(), view).await?;
                return Ok(reply(StatusCode::OK, JSON, json.unwrap_or_default()));
            }
            "query" if bool_parameter(head, "config")? != Some(true) => {
                return Ok(reply(StatusCode::OK, TEXT, self.visible_definition(name).await?.query));
            }
            "query" | "config" => {
                let definition = self.visible_definition(name).await?;
                json!({
                    "name": name, "query": definition.query, "type": "JS", "owner": definition.owner,
                    "emitEnabled": definition.emits, "trackEmittedStreams": definition.tracks,
                })
            }
            _ => return Ok(not_found()),
        }))
    }

    async fn read_projection_body(&self, head: &Parts, body: RequestBody) -> Result<String, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let body = read_full_body(body, QUERY_BYTES_MAX, &self.config.bodies.reservation()).await;
        let body = body.map_err(|error| EventStoreError::invalid(error.to_string()))?;
        // An update of a system projection may repeat its type, which names a class.
        let is_known = |kind: &str| {
            kind.eq_ignore_ascii_case("js") || (head.method == "PUT" && kind.starts_with("native:"))
        };
        if parameter(head, "type").is_some_and(|kind| !is_known(&kind)) {
            return Err(EventStoreError::invalid("the projection type must be JS"));
        }
        String::from_utf8(body.to_vec()).map_err(|_| EventStoreError::invalid("the body is not valid UTF-8"))
    }

    fn projection_url(&self, head: &Parts, name: &str) -> String {
        const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
        let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.or(head.uri.authority().map(|authority| authority.as_str()));
        let scheme = if self.config.has_tls { "https" } else { "http" };
        let site = host.map(|host| format!("{scheme}://{host}")).unwrap_or_default();
        format!("{site}/projection/{}", utf8_percent_encode(name, ESCAPED))
    }

    fn details_json(&self, head: &Parts, details: &Details) -> Value {
        let url = self.projection_url(head, &details.name);
        json!({
            "name": details.name, "effectiveName": details.effective_name, "mode": details.mode,
            "status": details.status, "stateReason": details.state_reason,
            "version": details.version, "epoch": details.epoch,
            "position": details.position, "lastCheckpoint": details.last_checkpoint, "checkpointStatus": "",
            "progress": details.progress, "bufferedEvents": details.buffered_events,
            "eventsProcessedAfterRestart": details.events_processed_after_restart,
            "coreProcessingTime": details.core_processing_time,
            "readsInProgress": 0, "writesInProgress": 0, "partitionsCached": 0,
            "writePendingEventsBeforeCheckpoint": 0, "writePendingEventsAfterCheckpoint": 0,
            "statusUrl": url, "stateUrl": format!("{url}/state"), "resultUrl": format!("{url}/result"),
            "queryUrl": format!("{url}/query?config=yes"),
            "enableCommandUrl": format!("{url}/command/enable"), "disableCommandUrl": format!("{url}/command/disable"),
        })
    }
}
