//! The pages below `/projections` and `/projection`.

use ::http::header::{HOST, LOCATION};
use ::http::request::Parts;
use ::http::{Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quorate_eventstore_wire::eventstore::projections::statistics_resp::Details;
use quorate_net::listener::{Body, RequestBody, TEXT, reply, whole};
use serde::Deserialize;
use serde_json::{Value, json};

use super::kept::Mode;
use super::managing::{Change, QUERY_BYTES_MAX, Wanted};
use super::told::View;
use crate::Call;
use crate::http::{JSON, below, json_page};
use crate::operations::OPERATES;
use crate::refused::Refused;

const PAGES: &str = "\
GET /projections/any|all-non-transient|continuous|onetime|transient
POST /projections/continuous|onetime|transient?name=NAME
GET, DELETE /projection/NAME
GET /projection/NAME/state|result|statistics
GET, PUT /projection/NAME/query|config
POST /projection/NAME/command/enable|disable|abort|reset
";

/// What else is said there tunes checkpoints, of which each batch has one here.
#[derive(Deserialize)]
struct Config {
    #[serde(rename = "emitenabled")]
    emit_enabled: Option<bool>,
    #[serde(rename = "trackemittedstreams")]
    track_emitted_streams: Option<bool>,
}

/// A parameter of the URL. Clients differ in the case of its name.
fn parameter(head: &Parts, name: &str) -> Option<String> {
    let mut all = head.uri.query()?.split('&').filter_map(|part| part.split_once('='));
    let (_, value) = all.find(|(said, _)| said.eq_ignore_ascii_case(name))?;
    Some(percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
}

fn switch(head: &Parts, name: &str) -> Result<Option<bool>, Refused> {
    match parameter(head, name).unwrap_or_default().to_ascii_lowercase().as_str() {
        // The second is what a client in JavaScript sends where its user said nothing.
        "" | "undefined" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        other => Err(Refused::invalid(format!("{name} is true or false, not {other:?}"))),
    }
}

fn mode_of(name: &str) -> Option<Mode> {
    match name {
        "continuous" => Some(Mode::Continuous),
        "onetime" => Some(Mode::OneTime),
        "transient" => Some(Mode::Transient),
        _ => None,
    }
}

fn no_page() -> Response<Body> {
    reply(StatusCode::NOT_FOUND, TEXT, PAGES)
}

impl Call {
    /// Below `/projections`.
    pub(crate) async fn projections_page(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Refused> {
        self.projections()?;
        let (head, body) = request.into_parts();
        let which = below(head.uri.path()).join("/").to_ascii_lowercase();
        let all = match (head.method.as_str(), which.as_str(), mode_of(&which)) {
            ("GET", "" | "any", _) => self.all_statistics(|_| true).await?,
            ("GET", "all-non-transient", _) => self.all_statistics(|mode| mode != Mode::Transient).await?,
            ("GET", _, Some(wanted)) => self.all_statistics(|mode| mode == wanted).await?,
            ("POST", "restart", _) => return self.allow(&OPERATES).await.map(|()| json_page(&json!({}))),
            ("POST", _, Some(mode)) => {
                let wanted = Wanted {
                    query: self.text_of(&head, body).await?,
                    name: parameter(&head, "name").unwrap_or_default(),
                    mode,
                    is_stopped: switch(&head, "enabled")? == Some(false),
                    emits: switch(&head, "emit")? == Some(true),
                    tracks: switch(&head, "trackEmittedStreams")? == Some(true),
                };
                let name = self.create_projection(wanted).await?;
                let mut page = json_page(&json!({ "name": name }));
                *page.status_mut() = StatusCode::CREATED;
                if let Ok(url) = self.projection_url(&head, &name).try_into() {
                    page.headers_mut().insert(LOCATION, url);
                }
                return Ok(page);
            }
            _ => return Ok(no_page()),
        };
        let all: Vec<Value> = all.iter().map(|details| self.details_page(&head, details)).collect();
        Ok(json_page(&json!({ "projections": all })))
    }

    /// Below `/projection`.
    pub(crate) async fn projection_page(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Refused> {
        self.projections()?;
        let (head, body) = request.into_parts();
        let parts = below(head.uri.path());
        let Some((name, rest)) = parts.split_first() else { return Ok(no_page()) };
        let change = match (head.method.as_str(), rest.join("/").as_str()) {
            ("GET", what) => return self.page_about(&head, name, what).await,
            ("DELETE", "") => {
                Change::Delete { emitted: switch(&head, "deleteEmittedStreams")? == Some(true) }
            }
            ("POST", "command/enable") => Change::Enable,
            ("POST", "command/disable") => Change::Disable,
            ("POST", "command/abort") => Change::Abort,
            ("POST", "command/reset") => Change::Reset,
            ("PUT", "query") => {
                let query = Some(self.text_of(&head, body).await?);
                Change::Update { query, emits: switch(&head, "emit")?, tracks: None }
            }
            ("PUT", "config") => {
                let config: Config =
                    quorate_net::json::in_any_case(self.text_of(&head, body).await?.as_bytes()).map_err(
                        |error| Refused::invalid(format!("the body is no configuration in JSON: {error}")),
                    )?;
                Change::Update {
                    query: None,
                    emits: config.emit_enabled,
                    tracks: config.track_emitted_streams,
                }
            }
            _ => return Ok(no_page()),
        };
        self.change_projection(name, change).await?;
        Ok(json_page(&json!({ "name": name })))
    }

    async fn page_about(&self, head: &Parts, name: &str, what: &str) -> Result<Response<Body>, Refused> {
        Ok(json_page(&match what {
            "" => self.details_page(head, &self.statistics(name).await?),
            "statistics" => {
                json!({ "projections": [self.details_page(head, &self.statistics(name).await?)] })
            }
            "state" | "result" => {
                let view = if what == "state" { View::State } else { View::Result };
                let json = self.state(name, &parameter(head, "partition").unwrap_or_default(), view).await?;
                return Ok(reply(StatusCode::OK, JSON, json.unwrap_or_default()));
            }
            "query" if switch(head, "config")? != Some(true) => {
                return Ok(reply(StatusCode::OK, TEXT, self.shown_definition(name).await?.query));
            }
            "query" | "config" => {
                let definition = self.shown_definition(name).await?;
                json!({
                    "name": name, "query": definition.query, "type": "JS", "owner": definition.owner,
                    "emitEnabled": definition.emits, "trackEmittedStreams": definition.tracks,
                })
            }
            _ => return Ok(no_page()),
        }))
    }

    async fn text_of(&self, head: &Parts, body: RequestBody) -> Result<String, Refused> {
        self.allow(&OPERATES).await?;
        let body = whole(body, QUERY_BYTES_MAX, &self.config.bodies.share()).await;
        let body = body.map_err(|fault| Refused::invalid(fault.to_string()))?;
        if parameter(head, "type").is_some_and(|kind| !kind.eq_ignore_ascii_case("js")) {
            return Err(Refused::invalid("projections are of type JS"));
        }
        String::from_utf8(body.to_vec()).map_err(|_| Refused::invalid("the body is not UTF-8"))
    }

    fn projection_url(&self, head: &Parts, name: &str) -> String {
        const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
        let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.or(head.uri.authority().map(|authority| authority.as_str()));
        let scheme = if self.config.has_tls { "https" } else { "http" };
        let site = host.map(|host| format!("{scheme}://{host}")).unwrap_or_default();
        format!("{site}/projection/{}", utf8_percent_encode(name, ESCAPED))
    }

    fn details_page(&self, head: &Parts, details: &Details) -> Value {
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
