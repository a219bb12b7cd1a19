//! Whether a blueprint has what its definition asks for.

use serde_json::{Map, Value};

/// What is looked at within each other.
const DEPTH_MAX: usize = 32;
/// Values that are compared and bytes of names that are put together, in all: long lists times long enums would hold a thread up.
const STEPS_MAX: usize = 4_000_000;

/// Checks the fields that a schema names; others may be anything.
pub(super) fn check(spec: &Map<String, Value>, schema: &Value) -> Result<(), String> {
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for field in required {
        if !spec.contains_key(field) {
            return Err(format!("required field '{field}' is missing"));
        }
    }
    fields(spec, &schema["properties"], "", 0, &mut 0)
}

fn fields(
    spec: &Map<String, Value>,
    properties: &Value,
    above: &str,
    depth: usize,
    steps: &mut usize,
) -> Result<(), String> {
    for (field, value) in spec {
        if let Some(property) = properties.get(field) {
            check_field(&format!("{above}{field}"), value, property, depth, steps)?;
        }
    }
    Ok(())
}

/// The steps of comparing another value with it, at most.
fn size(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / 64,
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() / 64 + size(value)).sum(),
        _ => 0,
    }
}

fn check_field(
    field: &str,
    value: &Value,
    property: &Value,
    depth: usize,
    steps: &mut usize,
) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!("field '{field}' lies too deep"));
    }
    *steps += field.len() + property["enum"].as_array().map_or(0, |values| values.len().max(1) * size(value));
    if *steps > STEPS_MAX {
        return Err("the blueprint is too large to be checked by its definition".to_owned());
    }
    let (article, kind) = match property["type"].as_str() {
        Some("string") if !value.is_string() => ("a", "string"),
        Some("number") if !value.is_number() => ("a", "number"),
        Some("boolean") if !value.is_boolean() => ("a", "boolean"),
        Some("object") if !value.is_object() => ("an", "object"),
        Some("array") if !value.is_array() => ("an", "array"),
        _ => ("", ""),
    };
    if !kind.is_empty() {
        return Err(format!("field '{field}' must be {article} {kind}"));
    }
    if let Some(values) = property["enum"].as_array().filter(|values| !values.is_empty())
        && !values.contains(value)
    {
        return Err(format!("field '{field}' must be one of {}, got {value}", property["enum"]));
    }
    for (place, item) in value.as_array().into_iter().flatten().enumerate() {
        check_field(&format!("{field}[{place}]"), item, &property["items"], depth + 1, steps)?;
    }
    match value.as_object() {
        Some(object) => fields(object, &property["properties"], &format!("{field}."), depth + 1, steps),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_definition_asks_for_has_to_be_there() {
        let schema = json!({
            "required": ["image"],
            "properties": {
                "image": { "type": "string" },
                "mode": { "enum": ["a", "b"] },
                "ports": { "type": "array", "items": { "type": "number" } },
                "in": { "type": "object", "properties": { "x": { "type": "boolean" } } },
            },
        });
        let fault =
            |spec: Value| check(spec.as_object().expect("an object"), &schema).err().unwrap_or_default();
        assert_eq!(fault(json!({ "image": "i", "other": 1, "ports": [80], "in": { "x": true } })), "");
        assert_eq!(fault(json!({})), "required field 'image' is missing");
        assert_eq!(fault(json!({ "image": 1 })), "field 'image' must be a string");
        assert_eq!(fault(json!({ "image": "", "ports": [1, "x"] })), "field 'ports[1]' must be a number");
        assert_eq!(fault(json!({ "image": "", "in": { "x": 1 } })), "field 'in.x' must be a boolean");
        assert!(fault(json!({ "image": "", "mode": "c" })).starts_with("field 'mode' must be one of"));
    }

    #[test]
    fn a_long_list_is_not_compared_with_a_long_enum() {
        let many = vec![1; 3000];
        for list in [json!(many), json!(vec![&many; 50])] {
            let schema = json!({ "properties": { "list": { "items": { "enum": list } } } });
            let checked = check(json!({ "list": list }).as_object().expect("an object"), &schema);
            assert!(checked.is_err_and(|why| why.contains("too large")));
        }
    }
}
