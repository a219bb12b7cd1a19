//! JSON as servers in Go read it: the case of a field's name does not matter, and `null` is as good as nothing.
//!
//! What users put into maps and lists of their own is left as it is.

use serde_json::{Map, Value};

/// Fields whose content is the user's own.
const FREE: [&str; 10] =
    ["projects", "args", "kwargs", "env", "in", "out", "status", "labels", "annotations", "schema"];

/// A message in which each field has its name in small letters, and no field is `null`. `free` names further fields with
/// content that is the user's own.
#[must_use]
pub fn folded(message: Value, free: &[&str]) -> Value {
    match message {
        Value::Object(fields) => Value::Object(
            fields
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(name, value)| {
                    let name = name.to_lowercase();
                    let is_free = FREE.contains(&name.as_str()) || free.contains(&name.as_str());
                    (name, if is_free { value } else { folded(value, free) })
                })
                .collect::<Map<_, _>>(),
        ),
        Value::Array(values) => Value::Array(values.into_iter().map(|value| folded(value, free)).collect()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_found_in_any_case_and_users_data_stays() {
        let message =
            json!({ "ColonyName": "c", "x": null, "Spec": { "KwArgs": { "Aa": null }, "A": [{ "B": 1 }] } });
        let expected = json!({ "colonyname": "c", "spec": { "kwargs": { "Aa": null }, "a": [{ "b": 1 }] } });
        assert_eq!(folded(message, &[]), expected);
        assert_eq!(folded(json!({ "Spec": { "A": null } }), &["spec"]), json!({ "spec": { "A": null } }));
    }
}
