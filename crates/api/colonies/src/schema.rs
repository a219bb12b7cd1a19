//! Validates a blueprint against the schema in its definition.

use serde_json::{Map, Value};

/// The maximum nesting depth that is validated.
const DEPTH_MAX: usize = 32;
/// The maximum work for one validation, counted as values compared plus bytes of field paths built. Without
/// it, a long list checked against a long enum could block a thread.
const STEPS_MAX: usize = 4_000_000;

/// Validates the fields that the schema names. Other fields may have any value.
pub(super) fn check(spec: &Map<String, Value>, schema: &Value) -> Result<(), String> {
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for field in required {
        if !spec.contains_key(field) {
            return Err(format!("required field '{field}' is missing"));
        }
    }
    check_fields(spec, &schema["properties"], "", 0, &mut 0)
}

fn check_fields(
    spec: &Map<String, Value>,
    properties: &Value,
    path_prefix: &str,
    depth: usize,
    steps: &mut usize,
) -> Result<(), String> {
    for (field, value) in spec {
        if let Some(property) = properties.get(field) {
            check_field(&format!("{path_prefix}{field}"), value, property, depth, steps)?;
        }
    }
    Ok(())
}

/// Returns an upper bound on the steps needed to compare another value with this one.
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
        return Err(format!("field '{field}' is nested too deeply"));
    }
    *steps += field.len() + property["enum"].as_array().map_or(0, |values| values.len().max(1) * size(value));
    if *steps > STEPS_MAX {
        return Err("the blueprint is too large to validate against its definition".to_owned());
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
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        check_field(&format!("{field}[{index}]"), item, &property["items"], depth + 1, steps)?;
    }
    match value.as_object() {
        Some(object) => check_fields(object, &property["properties"], &format!("{field}."), depth + 1, steps),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn required_fields_types_and_enums_are_enforced() {
        let schema = json!({
            "required": ["image"],
            "properties": {
                "image": { "type": "string" },
                "mode": { "enum": ["a", "b"] },
                "ports": { "type": "array", "items": { "type": "number" } },
                "in": { "type": "object", "properties": { "x": { "type": "boolean" } } },
            },
        });
        let error_of = |spec: Value| {
            check(spec.as_object().expect("the value is an object"), &schema).err().unwrap_or_default()
        };
        assert_eq!(error_of(json!({ "image": "i", "other": 1, "ports": [80], "in": { "x": true } })), "");
        assert_eq!(error_of(json!({})), "required field 'image' is missing");
        assert_eq!(error_of(json!({ "image": 1 })), "field 'image' must be a string");
        assert_eq!(error_of(json!({ "image": "", "ports": [1, "x"] })), "field 'ports[1]' must be a number");
        assert_eq!(error_of(json!({ "image": "", "in": { "x": 1 } })), "field 'in.x' must be a boolean");
        assert!(error_of(json!({ "image": "", "mode": "c" })).starts_with("field 'mode' must be one of"));
    }

    #[test]
    fn a_long_list_is_not_compared_with_a_long_enum() {
        let many = vec![1; 3000];
        for list in [json!(many), json!(vec![&many; 50])] {
            let schema = json!({ "properties": { "list": { "items": { "enum": list } } } });
            let checked =
                check(json!({ "list": list }).as_object().expect("the value is an object"), &schema);
            assert!(checked.is_err_and(|error| error.contains("too large")));
        }
    }
}
