//! Inspects client JSON without building a tree, which can take a hundred times as much memory as the text.

use std::collections::BTreeMap;

use serde::Deserializer as _;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The approximate memory of a [`serde_json::Value`] object with one field. The next constant is the memory
/// of each additional value.
const OBJECT_BYTES: usize = 640;
const VALUE_BYTES: usize = 96;

/// An incremental scanner that tracks the nesting depth of objects and arrays. It does not validate the JSON.
#[derive(Debug, Default)]
pub struct JsonDepthScanner {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
}

impl JsonDepthScanner {
    /// Consumes one byte. Returns `true` unless the byte is part of a quoted string.
    fn advance(&mut self, byte: u8) -> bool {
        let was_outside = !self.in_string;
        match byte {
            _ if std::mem::take(&mut self.is_escaped) => {}
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        was_outside && !self.in_string
    }

    /// Consumes bytes up to the point where the top-level value may end. Returns `false` if it does not end
    /// within `bytes`.
    pub fn may_end_in(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|&byte| {
            self.advance(byte);
            self.depth == 0 && !self.in_string && !byte.is_ascii_whitespace()
        })
    }
}

/// Estimates the memory, in bytes, that `text` would take as a [`serde_json::Value`].
pub fn estimated_tree_bytes(text: &[u8]) -> usize {
    let mut scanner = JsonDepthScanner::default();
    let byte_cost = |&byte: &u8| match (scanner.advance(byte), byte) {
        (true, b'{') => OBJECT_BYTES,
        (true, b'[' | b',') => VALUE_BYTES,
        _ => 1,
    };
    text.iter().map(byte_cost).sum()
}

/// Estimates the memory, in bytes, that the objects and arrays of `text` would allocate. Unlike that of its
/// other values, it can be a hundred times the size of the text, and it dominates the time to parse it.
pub fn estimated_container_bytes(text: &[u8]) -> usize {
    let mut scanner = JsonDepthScanner::default();
    let byte_cost = |&byte: &u8| match (scanner.advance(byte), byte) {
        (true, b'{') => OBJECT_BYTES,
        (true, b'[') => OBJECT_BYTES / 4,
        _ => 0,
    };
    text.iter().map(byte_cost).sum()
}

/// Returns whether `text` has more than about `values_max` values, at any depth. It stops reading at the
/// limit.
pub fn has_more_values_than(text: &[u8], values_max: usize) -> bool {
    let mut scanner = JsonDepthScanner::default();
    // Each value in an object or array follows an opening bracket or a comma.
    let mut separators = text.iter().filter(|&&byte| scanner.advance(byte) && b"{[,".contains(&byte));
    text.len() > values_max && separators.nth(values_max).is_some()
}

/// Returns the fields of an object as raw JSON, so that a value that cannot be parsed does not hide the other
/// fields. Returns `None` if `text` is not an object.
pub fn fields(text: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(without_byte_order_mark(text)).ok()
}

/// .NET programs prefix their output with a byte order mark.
fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Like [`fields`], but returns only the fields in `names`. The other ones, of which a client may send
/// millions, are not stored.
pub fn selected_fields<'a>(text: &'a [u8], names: &[&str]) -> Option<BTreeMap<String, &'a RawValue>> {
    let mut deserializer = serde_json::Deserializer::from_slice(without_byte_order_mark(text));
    let selected = deserializer.deserialize_map(FieldSelector(names)).ok()?;
    deserializer.end().ok().map(|()| selected)
}

struct FieldSelector<'a>(&'a [&'a str]);

impl<'de> Visitor<'de> for FieldSelector<'_> {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut selected = BTreeMap::new();
        while let Some((name, value)) = object.next_entry::<String, &RawValue>()? {
            if self.0.contains(&name.as_str()) {
                selected.insert(name, value);
            }
        }
        Ok(selected)
    }
}

/// Returns one field of an object, or `None` if it is missing or has another type.
pub fn field<T: DeserializeOwned>(text: &[u8], name: &str) -> Option<T> {
    serde_json::from_str(selected_fields(text, &[name])?.get(name)?.get()).ok()
}

/// Deserializes an object with case-insensitive field names. `T` must declare its fields in lower case.
pub fn from_slice_case_insensitive<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    let original: BTreeMap<String, &RawValue> = serde_json::from_slice(text)?;
    let lowercased: BTreeMap<String, &RawValue> =
        original.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    serde_json::from_str(&serde_json::to_string(&lowercased)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_ends_at_its_last_bracket() {
        let text = br#" {"a": ["}]\"}", {"b": "\\"}]}"#;
        let mut scanner = JsonDepthScanner::default();
        let ends: Vec<bool> = text.chunks(1).map(|byte| scanner.may_end_in(byte)).collect();
        assert_eq!(ends.iter().position(|ends| *ends), Some(text.len() - 1));
    }

    #[test]
    fn estimate_counts_objects_and_ignores_brackets_in_strings() {
        assert!(estimated_tree_bytes(br#"[{"":0},{"":0}]"#) > 2 * OBJECT_BYTES);
        assert_eq!(estimated_tree_bytes(br#""{[,\"{""#), 8);
    }

    #[test]
    fn field_is_found_next_to_unparsable_fields() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for unparsable in [r#""\ud83d""#, "1e999", &deep] {
            let text = format!("\u{feff}{{\"odd\": {unparsable}, \"n\": 7}}");
            assert_eq!(field(text.as_bytes(), "n"), Some(7), "{unparsable}");
        }
    }

    #[test]
    fn only_selected_fields_are_returned_and_the_last_duplicate_wins() {
        let selected = selected_fields(br#"{"a": 1, "b": 2, "\u0061": 3}"#, &["a", "c"]).expect("an object");
        assert_eq!((selected.len(), selected["a"].get()), (1, "3"));
        for malformed in ["[]", r#"{"a": 1} x"#, r#"{"a": 1, "b": }"#] {
            assert!(selected_fields(malformed.as_bytes(), &["a"]).is_none(), "{malformed}");
        }
    }

    #[test]
    fn values_are_counted_at_any_depth_but_not_in_strings() {
        let text = br#"{"a":[1,2,"{[,,,"]}"#;
        assert!(has_more_values_than(text, 3) && !has_more_values_than(text, 4));
    }
}
