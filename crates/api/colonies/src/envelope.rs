//! What stands around each call and each answer.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE,
    HeaderValue,
};
use http::{Response, StatusCode};
use quorate_colonies_wire::{folded, recover};
use quorate_models::jobs::Identity;
use quorate_net::json::tree_bytes;
use quorate_net::listener::{Body, Share};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::Call;
use super::message::Message;
use super::refused::Refused;
use super::signers::Signers;

/// Calls that anybody may make.
const UNSIGNED: [&str; 2] = ["versionmsg", "getserverinfomsg"];
/// In these, `spec` is the user's own.
const OWN_SPEC: [&str; 2] = ["addblueprintmsg", "updateblueprintmsg"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Envelope {
    payloadtype: String,
    payload: String,
    signature: String,
}

#[derive(Serialize)]
struct Sent<'a> {
    payloadtype: &'a str,
    payload: String,
    error: bool,
}

/// What goes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    kind: String,
    json: String,
}

impl Reply {
    pub fn json(value: &impl Serialize) -> Self {
        let json = serde_json::to_string(value).expect("what is shown can be written");
        Self { kind: String::new(), json }
    }

    /// For calls that are answered with no more than that it was done.
    pub fn done() -> Self {
        Self { kind: String::new(), json: "{}".to_owned() }
    }

    /// Answers are of the kind of their call, but for those that say another.
    pub fn of_kind(self, kind: String) -> Self {
        if self.kind.is_empty() { Self { kind, ..self } } else { self }
    }

    fn sent(&self, error: bool) -> String {
        let sent = Sent { payloadtype: &self.kind, payload: STANDARD.encode(&self.json), error };
        serde_json::to_string(&sent).expect("texts can be written")
    }
}

/// An answer as text.
pub(super) fn text(outcome: &Result<Reply, Refused>) -> String {
    match outcome {
        Ok(reply) => reply.sent(false),
        Err(Refused { status, message }) => Reply::json(&json!({ "status": status, "message": message }))
            .of_kind("error".to_owned())
            .sent(true),
    }
}

/// Anybody can sign, so what is made of a text counts in the memory for bodies before it is made.
async fn make_room(text: &[u8], share: &Share) -> Result<(), Refused> {
    const WAITED_FOR_BYTES_MAX: usize = 1 << 20;
    let bytes = tree_bytes(text);
    let made =
        if bytes > WAITED_FOR_BYTES_MAX { share.try_grow_to(bytes) } else { share.grow_to(bytes).await };
    made.map_err(|fault| Refused::new(503, fault.to_string()))
}

/// A call out of its envelope, with who signed it. Its memory is counted in `share`.
pub(super) async fn open(body: &[u8], signers: &Signers, share: &Share) -> Result<Call, Refused> {
    make_room(body, share).await?;
    let unreadable =
        |error: serde_json::Error| Refused::bad_request(format!("the request is no JSON: {error}"));
    let envelope: Value = serde_json::from_slice(body).map_err(unreadable)?;
    let Envelope { payloadtype: kind, payload, signature } =
        serde_json::from_value(folded(envelope, &[])).map_err(unreadable)?;
    let by = if UNSIGNED.contains(&kind.as_str()) {
        Identity::default()
    } else {
        let signer = if kind == "assignprocessmsg" {
            signers.recover(&payload, &signature)
        } else {
            recover(&payload, &signature)
        };
        signer.map(Identity).map_err(|error| Refused::new(403, error.to_string()))?
    };
    let payload = STANDARD
        .decode(payload.trim())
        .map_err(|error| Refused::bad_request(format!("the payload is no base64: {error}")))?;
    make_room(&payload, share).await?;
    let message: Value = serde_json::from_slice(&payload)
        .map_err(|error| Refused::bad_request(format!("the payload is no JSON: {error}")))?;
    let free: &[&str] = match kind.as_str() {
        "importmsg" => &["records"],
        kind if OWN_SPEC.contains(&kind) => &["spec"],
        _ => &[],
    };
    let message = Message::new(folded(message, free));
    if message.text("msgtype") != kind {
        return Err(Refused::bad_request(format!(
            "Failed to handle {kind}, msg.MsgType does not match payloadType"
        )));
    }
    Ok(Call { kind, by, message })
}

pub(super) fn answer(text: Bytes) -> Response<Body> {
    plain(StatusCode::OK, text)
}

pub(super) fn refusal(refused: &Refused) -> Response<Body> {
    let status = StatusCode::from_u16(refused.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    plain(status, text(&Err(refused.clone())))
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::whole(text.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // Each call is signed: a page of anybody can do no more than its user's key can.
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    response
}

pub(super) fn healthy() -> Response<Body> {
    plain(StatusCode::OK, String::new())
}

pub(super) fn not_found() -> Response<Body> {
    plain(StatusCode::NOT_FOUND, "404 page not found".to_owned())
}

pub(super) fn allowed() -> Response<Body> {
    let mut response = plain(StatusCode::NO_CONTENT, String::new());
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, OPTIONS"));
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("*"));
    response
}
