//! JSON as servers in Go read it: the case of a field's name does not matter, and `null` is as good as nothing.
//!
//! What users put into maps and lists of their own is left as it is.

use serde_json::Value;

/// Fields whose content is the user's own.
const FREE: [&str; 10] =
    ["projects", "args", "kwargs", "env", "in", "out", "status", "labels", "annotations", "schema"];

/// A message in which each field has its name in small letters, and no field is `null`. `free` names further fields with
/// content that is the user's own.
#[must_use]
pub fn folded(mut message: Value, free: &[&str]) -> Value {
    fold(&mut message, free);
    message
}

fn fold(value: &mut Value, free: &[&str]) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            // SDKs write small letters, so most maps stay where they are.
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
                if !FREE.contains(&name.as_str()) && !free.contains(&name.as_str()) {
                    fold(value, free);
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| fold(value, free)),
        _ => {}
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
