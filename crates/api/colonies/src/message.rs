//! Access to the fields of a request. As everywhere in this protocol, a missing field is empty. A field of
//! the wrong type is an error.

use quorate_models::jobs::{Identity, Name};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::ColoniesError;

/// The JSON fields of a request's payload.
pub(super) struct RequestMessage(Value);

impl RequestMessage {
    pub fn new(fields: Value) -> Self {
        Self(fields)
    }

    /// Returns a string field, or an empty string if there is none.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns a nested string field by its JSON pointer, or an empty string if there is none.
    pub fn text_at(&self, pointer: &str) -> &str {
        self.0.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the field `count`, which limits the length of a list.
    pub fn count(&self) -> Result<usize, ColoniesError> {
        usize::try_from(self.number("count")?)
            .map_err(|_| ColoniesError::bad_request("count must not be negative"))
    }

    pub fn number(&self, field: &str) -> Result<i64, ColoniesError> {
        match self.0.get(field) {
            None => Ok(0),
            Some(value) => value
                .as_i64()
                .ok_or_else(|| ColoniesError::bad_request(format!("{field} must be an integer"))),
        }
    }

    pub fn flag(&self, field: &str) -> bool {
        self.0.get(field).and_then(Value::as_bool).unwrap_or_default()
    }

    pub fn name(&self, field: &str) -> Result<Name, ColoniesError> {
        name(field, self.text(field))
    }

    /// Parses a field. Returns `None` if it is missing.
    pub fn object<T: DeserializeOwned>(&self, field: &str) -> Result<Option<T>, ColoniesError> {
        let Some(value) = self.0.get(field) else { return Ok(None) };
        let object = T::deserialize(value);
        object.map(Some).map_err(|error| ColoniesError::bad_request(format!("cannot parse {field}: {error}")))
    }

    /// Returns a field as JSON, or an empty string if it is missing.
    pub fn json(&self, field: &str) -> String {
        self.0.get(field).map(Value::to_string).unwrap_or_default()
    }

    pub fn value(&self, field: &str) -> Option<&Value> {
        self.0.get(field)
    }
}

/// Converts `text` to a name. `field` identifies it in the error.
pub(super) fn name(field: &str, text: &str) -> Result<Name, ColoniesError> {
    text.try_into().map_err(|error| ColoniesError::bad_request(format!("{field}: {error}")))
}

/// Parses an identity. `error_message` is the error message if it is invalid.
pub(super) fn identity(text: &str, error_message: &str) -> Result<Identity, ColoniesError> {
    text.parse().map_err(|_| ColoniesError::bad_request(error_message))
}
