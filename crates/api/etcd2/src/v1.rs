//! The `/v1` API, which old clients still use.

use http::{Method, request};
use quorate_models::tree::{self, Conditions};
use quorate_net::listener::not_found;

use super::errors::{Error, INDEX_NOT_A_NUMBER, RAFT_INTERNAL, VALUE_REQUIRED};
use super::form::Form;
use super::json::to_v1_json;
use super::params::{NodeContents, WriteOperation, parse_ttl_04, parse_unsigned};
use super::{Dialect, Etcd2Thread, HandlerResult, is_read, keys, text_response};

/// Parses the change that a form requests.
fn parse_change(method: &Method, form: &Form) -> Result<WriteOperation, Error> {
    if method == Method::DELETE {
        return Ok(WriteOperation::Delete { dir: false, recursive: false });
    }
    let value = form.bytes("value").unwrap_or_default().to_vec();
    if value.is_empty() {
        return Err(Error::new(VALUE_REQUIRED, "Set"));
    }
    let new = NodeContents { value, ttl_seconds: parse_ttl_04(form, "Set")?, ..NodeContents::default() };
    Ok(match form.bytes("prevValue") {
        None => WriteOperation::Set(new),
        Some(b"") => WriteOperation::Create(new),
        Some(value) => WriteOperation::CompareAndSwap(
            new,
            Conditions { value: Some(value.to_vec().into()), index: None },
        ),
    })
}

impl Etcd2Thread {
    pub(super) async fn v1_keys(
        &self,
        head: &request::Parts,
        path: tree::Path,
        form: &Form,
    ) -> HandlerResult {
        if is_read(&head.method) {
            let read = self.read(path, false).await?;
            return Ok(text_response(to_v1_json(&read.event, Some(read.index.0))));
        }
        if ![Method::PUT, Method::POST, Method::DELETE].contains(&head.method) {
            return Ok(not_found());
        }
        let change = parse_change(&head.method, form).map_err(|error| error.at_index(self.index()))?;
        if let Some(redirect) = self.redirect_to_leader(head, RAFT_INTERNAL).await? {
            return Ok(redirect);
        }
        let event = self.propose_change(&keys::command(Dialect::V04, path, change)).await?.reply;
        let mut response = text_response(to_v1_json(&keys::to_event_json(Dialect::V04, &event), None));
        self.add_leader_headers(response.headers_mut()).await;
        Ok(response)
    }

    pub(super) async fn v1_watch(
        self: &std::sync::Arc<Self>,
        method: &Method,
        path: tree::Path,
        form: &Form,
    ) -> HandlerResult {
        let mut index = 0;
        if method == Method::POST {
            index = parse_unsigned(&form.text("index"))
                .ok_or_else(|| Error::new(INDEX_NOT_A_NUMBER, "Watch From Index").at_index(self.index()))?;
        } else if !is_read(method) {
            return Ok(not_found());
        }
        let event = self.await_event(tree::Watch { path, recursive: false }, index).await?;
        Ok(text_response(to_v1_json(&keys::to_event_json(Dialect::V04, &event), Some(self.index()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_post(text: &str) -> Result<WriteOperation, Error> {
        let mut form = Form::default();
        form.read(text.as_bytes()).expect("the form is valid");
        parse_change(&Method::POST, &form)
    }

    #[test]
    fn prev_value_selects_the_operation() {
        let new = NodeContents { value: b"3".to_vec(), ..NodeContents::default() };
        assert_eq!(parse_post("value=3"), Ok(WriteOperation::Set(new.clone())));
        assert_eq!(parse_post("value=3&prevValue="), Ok(WriteOperation::Create(new.clone())));
        let conditions = Conditions { value: Some("2".into()), index: None };
        assert_eq!(parse_post("value=3&prevValue=2"), Ok(WriteOperation::CompareAndSwap(new, conditions)));
        assert_eq!(parse_post("ttl=3").expect_err("a value is required").code, VALUE_REQUIRED);
        assert_eq!(parse_post("value=1&ttl=x").expect_err("the TTL is not a number").cause, "Set");
    }
}
