//! The fields of a call. What is missing is empty, as in all messages of this protocol; what is of the wrong kind is an error.

use quorate_models::jobs::{Identity, Name};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::refused::Refused;

pub(super) struct Message(Value);

impl Message {
    pub fn new(fields: Value) -> Self {
        Self(fields)
    }

    /// Empty where there is no such text.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn number(&self, field: &str) -> Result<i64, Refused> {
        match self.0.get(field) {
            None => Ok(0),
            Some(value) => {
                value.as_i64().ok_or_else(|| Refused::bad_request(format!("{field} is no whole number")))
            }
        }
    }

    pub fn flag(&self, field: &str) -> bool {
        self.0.get(field).and_then(Value::as_bool).unwrap_or_default()
    }

    pub fn name(&self, field: &str) -> Result<Name, Refused> {
        name(field, self.text(field))
    }

    /// `None`: the field is missing.
    pub fn object<T: DeserializeOwned>(&self, field: &str) -> Result<Option<T>, Refused> {
        let Some(value) = self.0.get(field) else { return Ok(None) };
        let object = T::deserialize(value);
        object.map(Some).map_err(|error| Refused::bad_request(format!("{field} can't be read: {error}")))
    }

    /// A value as JSON; empty where it is missing.
    pub fn json(&self, field: &str) -> String {
        self.0.get(field).map(Value::to_string).unwrap_or_default()
    }

    pub fn value(&self, field: &str) -> Option<&Value> {
        self.0.get(field)
    }
}

/// A name of a field that may have some other kind of value around it.
pub(super) fn name(field: &str, text: &str) -> Result<Name, Refused> {
    text.try_into().map_err(|error| Refused::bad_request(format!("{field}: {error}")))
}

/// Somebody's id; `what` is said where it is none.
pub(super) fn identity(text: &str, what: &str) -> Result<Identity, Refused> {
    text.parse().map_err(|_| Refused::bad_request(what))
}
