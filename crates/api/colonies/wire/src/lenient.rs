//! Parses JSON as leniently as Go servers do: field names are case-insensitive, and `null` is the same as a
//! missing field.
//!
//! User-defined maps and lists are left unchanged.

use serde_json::Value;

/// The fields whose content is user-defined.
const USER_DEFINED_FIELDS: [&str; 10] =
    ["projects", "args", "kwargs", "env", "in", "out", "status", "labels", "annotations", "schema"];

/// Returns the message with its field names in lowercase and its `null` fields removed. `user_defined` lists
/// additional fields with user-defined content.
#[must_use]
pub fn normalize_json(mut message: Value, user_defined: &[&str]) -> Value {
    normalize_in_place(&mut message, user_defined);
    message
}

fn normalize_in_place(value: &mut Value, user_defined: &[&str]) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            // The SDKs send lowercase names, so most maps need not be rebuilt.
            if fields
                .keys()
                .flat_map(|name| name.bytes())
                .any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii())
            {
                *fields = std::mem::take(fields)
                    .into_iter()
                    .map(|(name, value)| (name.to_lowercase(), value))
                    .collect();
            }
            for (name, value) in fields {
                if !USER_DEFINED_FIELDS.contains(&name.as_str()) && !user_defined.contains(&name.as_str()) {
                    normalize_in_place(value, user_defined);
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| normalize_in_place(value, user_defined)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_names_are_lowercased_and_user_data_is_unchanged() {
        let message =
            json!({ "ColonyName": "c", "x": null, "Spec": { "KwArgs": { "Aa": null }, "A": [{ "B": 1 }] } });
        let expected = json!({ "colonyname": "c", "spec": { "kwargs": { "Aa": null }, "a": [{ "b": 1 }] } });
        assert_eq!(normalize_json(message, &[]), expected);
        assert_eq!(
            normalize_json(json!({ "Spec": { "A": null } }), &["spec"]),
            json!({ "spec": { "A": null } })
        );
    }
}
