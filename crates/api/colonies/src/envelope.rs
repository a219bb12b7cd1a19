//! The envelope that wraps every request and response.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE,
    HeaderValue,
};
use http::{Response, StatusCode};
use quorate_colonies_wire::{normalize_json, recover};
use quorate_models::jobs::Identity;
use quorate_net::json::{estimated_container_bytes, estimated_tree_bytes, has_more_values_than};
use quorate_net::listener::{Body, BodyReservation};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::dispatch::SignedCall;
use super::error::ColoniesError;
use super::message::RequestMessage;
use super::signers::{self, SignerCache};

/// The message types that need no signature.
const UNSIGNED: [&str; 2] = ["versionmsg", "getserverinfomsg"];
/// The message types in which `spec` is user-defined.
const USER_DEFINED_SPEC: [&str; 2] = ["addblueprintmsg", "updateblueprintmsg"];
/// The maximum number of JSON values in an envelope, which needs three.
const ENVELOPE_VALUES_MAX: usize = 64;
/// The memory that the objects and arrays of one JSON text may take: about 50,000 objects.
const CONTAINER_BYTES_MAX: usize = 32 << 20;
/// In a larger text, they may take this multiple of the text's size instead.
const CONTAINER_BYTES_PER_BYTE_MAX: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default)]
struct RequestEnvelope {
    payloadtype: String,
    payload: String,
    signature: String,
}

/// The payload of a successful response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResponsePayload {
    kind: String,
    json: String,
}

impl ResponsePayload {
    pub fn json(value: &impl Serialize) -> Self {
        let json = serde_json::to_string(value).expect("the response is serializable");
        Self { kind: String::new(), json }
    }

    /// Returns the empty payload that only acknowledges a request.
    pub fn done() -> Self {
        Self { kind: String::new(), json: "{}".to_owned() }
    }

    /// Sets the payload type, unless one is already set. By default a response has the type of its request.
    pub fn with_default_kind(self, kind: String) -> Self {
        if self.kind.is_empty() { Self { kind, ..self } } else { self }
    }

    fn to_envelope(&self, error: bool) -> String {
        // The payload is encoded in place, because it can be large and base64 needs no escaping.
        let mut envelope = format!(r#"{{"payloadtype":{},"payload":""#, Value::from(self.kind.as_str()));
        let end = format!(r#"","error":{error}}}"#);
        envelope.reserve_exact(self.json.len().div_ceil(3) * 4 + end.len());
        STANDARD.encode_string(&self.json, &mut envelope);
        envelope + &end
    }
}

/// Serializes a response or an error in its envelope.
pub(super) fn serialize(outcome: &Result<ResponsePayload, ColoniesError>) -> String {
    match outcome {
        Ok(payload) => payload.to_envelope(false),
        Err(ColoniesError { status, message }) => {
            ResponsePayload::json(&json!({ "status": status, "message": message }))
                .with_default_kind("error".to_owned())
                .to_envelope(true)
        }
    }
}

/// Rejects a JSON text that would occupy a network thread for long. `subject` names it in the error.
pub(super) fn check_parsing_cost(subject: &str, json: &[u8]) -> Result<(), ColoniesError> {
    let bytes_max = CONTAINER_BYTES_MAX.max(json.len() * CONTAINER_BYTES_PER_BYTE_MAX);
    if estimated_container_bytes(json) <= bytes_max {
        return Ok(());
    }
    let reason = format!(
        "{subject} has too many JSON objects and arrays: they would take more than {} MiB when parsed; pass \
         such data as a string or a file",
        bytes_max >> 20
    );
    Err(ColoniesError::new(413, reason))
}

/// Reserves memory for the parsed form of a JSON text before parsing it.
async fn reserve_for_parsing(json: &[u8], reservation: &BodyReservation) -> Result<(), ColoniesError> {
    const WAITED_FOR_BYTES_MAX: usize = 1 << 20;
    let bytes = estimated_tree_bytes(json);
    let reserved = if bytes > WAITED_FOR_BYTES_MAX {
        reservation.try_grow_to(bytes)
    } else {
        reservation.grow_to(bytes).await
    };
    reserved.map_err(|error| ColoniesError::new(503, error.to_string()))
}

/// Runs work that takes time in proportion to `bytes`. Much work runs on another thread, because it would
/// delay all connections of this one. The work holds on to `reservation` even if the client disconnects.
async fn run_sized<T: Send + 'static>(
    bytes: usize,
    reservation: &BodyReservation,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ColoniesError> {
    const IN_PLACE_BYTES_MAX: usize = 1 << 20;
    if bytes <= IN_PLACE_BYTES_MAX {
        return Ok(work());
    }
    let reservation = reservation.clone();
    let done = tokio::task::spawn_blocking(move || (work(), reservation)).await;
    done.map(|(value, _)| value)
        .map_err(|error| ColoniesError::new(503, format!("cannot parse the request: {error}")))
}

/// A request whose signer has been recovered, and whose payload has not been decoded yet.
pub(super) struct SignedPayload {
    kind: String,
    pub signer: Identity,
    pub base64: String,
}

/// Unwraps a request and recovers its signer. The memory used is counted in `reservation`.
pub(super) async fn open(
    body: &Bytes,
    signers: &SignerCache,
    reservation: &BodyReservation,
) -> Result<SignedPayload, ColoniesError> {
    if has_more_values_than(body, ENVELOPE_VALUES_MAX) {
        let reason =
            format!("the request has more than {ENVELOPE_VALUES_MAX} JSON values outside its payload");
        return Err(ColoniesError::bad_request(reason));
    }
    reserve_for_parsing(body, reservation).await?;
    let invalid_json = |error: serde_json::Error| {
        ColoniesError::bad_request(format!("the request is not valid JSON: {error}"))
    };
    let text = body.clone();
    let parse = move || serde_json::from_value(normalize_json(serde_json::from_slice(&text)?, &[]));
    let RequestEnvelope { payloadtype: kind, payload, signature } =
        run_sized(body.len(), reservation, parse).await?.map_err(invalid_json)?;
    if UNSIGNED.contains(&kind.as_str()) {
        return Ok(SignedPayload { kind, signer: Identity::default(), base64: payload });
    }
    let (signer, base64) = if kind == "assignprocessmsg" && payload.len() <= signers::PAYLOAD_BYTES_MAX {
        (signers.recover(&payload, &signature), payload)
    } else {
        run_sized(payload.len(), reservation, move || (recover(&payload, &signature), payload)).await?
    };
    let signer = signer.map(Identity).map_err(|error| ColoniesError::new(403, error.to_string()))?;
    Ok(SignedPayload { kind, signer, base64 })
}

/// Decodes and parses a payload. The memory used is counted in `reservation`. Nothing else limits the server
/// owner, whose imports must not lose data.
pub(super) async fn parse_payload(
    SignedPayload { kind, signer, base64: payload }: SignedPayload,
    is_server_owner: bool,
    reservation: &BodyReservation,
) -> Result<SignedCall, ColoniesError> {
    let payload = STANDARD
        .decode(payload.trim())
        .map_err(|error| ColoniesError::bad_request(format!("the payload is not valid base64: {error}")))?;
    if !is_server_owner {
        check_parsing_cost("the payload", &payload)?;
    }
    reserve_for_parsing(&payload, reservation).await?;

    let user_defined: &'static [&str] = match kind.as_str() {
        "importmsg" => &["records"],
        kind if USER_DEFINED_SPEC.contains(&kind) => &["spec"],
        _ => &[],
    };
    let bytes = payload.len();
    let parse = move || serde_json::from_slice(&payload).map(|message| normalize_json(message, user_defined));
    let message = run_sized(bytes, reservation, parse)
        .await?
        .map(RequestMessage::new)
        .map_err(|error| ColoniesError::bad_request(format!("the payload is not valid JSON: {error}")))?;
    if message.text("msgtype") != kind {
        return Err(ColoniesError::bad_request(format!(
            "Failed to handle {kind}, msg.MsgType does not match payloadType"
        )));
    }
    Ok(SignedCall { kind, signer, message })
}

pub(super) fn ok_response(body: Bytes) -> Response<Body> {
    text_response(StatusCode::OK, body)
}

pub(super) fn error_response(error: &ColoniesError) -> Response<Body> {
    let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    text_response(status, serialize(&Err(error.clone())))
}

fn text_response(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::full(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // Any origin is allowed because every request is signed. A web page can do only what its user's key
    // permits. The listener rejects other origins while a published key is in use.
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    response
}

pub(super) fn healthy() -> Response<Body> {
    text_response(StatusCode::OK, String::new())
}

pub(super) fn not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "404 page not found".to_owned())
}

pub(super) fn preflight_response() -> Response<Body> {
    let mut response = text_response(StatusCode::NO_CONTENT, String::new());
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, OPTIONS"));
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("*"));
    response
}
