//! JSON of clients, looked at without making a tree of it: a tree may take a hundred times the memory of its text.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

/// What an object with a field takes as a [`serde_json::Value`], and what each further value does.
const OBJECT_BYTES: usize = 640;
const VALUE_BYTES: usize = 96;

/// Follows a text byte by byte, and knows how deep it is in objects and lists. It finds no fault.
#[derive(Debug, Default)]
pub struct Nesting {
    depth: usize,
    in_text: bool,
    is_escaped: bool,
}

impl Nesting {
    /// Takes the next byte; true unless it is a part of a text in quotes.
    fn is_outside(&mut self, byte: u8) -> bool {
        let was_outside = !self.in_text;
        match byte {
            _ if std::mem::take(&mut self.is_escaped) => {}
            b'"' => self.in_text = !self.in_text,
            _ if self.in_text => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        was_outside && !self.in_text
    }

    /// Takes the next bytes, up to where the outermost value may end; false where it does not in them.
    pub fn may_end_in(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|&byte| {
            self.is_outside(byte);
            self.depth == 0 && !self.in_text && !byte.is_ascii_whitespace()
        })
    }
}

/// About how many bytes of memory `text` takes as a [`serde_json::Value`].
pub fn tree_bytes(text: &[u8]) -> usize {
    let mut nesting = Nesting::default();
    let of = |&byte: &u8| match (nesting.is_outside(byte), byte) {
        (true, b'{') => OBJECT_BYTES,
        (true, b'[' | b',') => VALUE_BYTES,
        _ => 1,
    };
    text.iter().map(of).sum()
}

/// The fields of an object, each as it was written: what is odd about one does not hide the others. `None`: it is no object.
pub fn fields(text: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    // Programs of .NET begin their texts so.
    serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)).ok()
}

/// One field of an object; `None`: it has none of that name and kind.
pub fn field<T: DeserializeOwned>(text: &[u8], name: &str) -> Option<T> {
    serde_json::from_str(fields(text)?.get(name)?.get()).ok()
}

/// Reads an object whose fields `T` knows in small letters, however they are written.
pub fn in_any_case<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    let given: BTreeMap<String, &RawValue> = serde_json::from_slice(text)?;
    let small: BTreeMap<String, &RawValue> =
        given.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    serde_json::from_str(&serde_json::to_string(&small)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_may_end_where_its_last_bracket_is_and_no_sooner() {
        let text = br#" {"a": ["}]\"}", {"b": "\\"}]}"#;
        let mut nesting = Nesting::default();
        let ends: Vec<bool> = text.chunks(1).map(|byte| nesting.may_end_in(byte)).collect();
        assert_eq!(ends.iter().position(|ends| *ends), Some(text.len() - 1));
    }

    #[test]
    fn objects_weigh_much_and_brackets_within_texts_do_not() {
        assert!(tree_bytes(br#"[{"":0},{"":0}]"#) > 2 * OBJECT_BYTES);
        assert_eq!(tree_bytes(br#""{[,\"{""#), 8);
    }

    #[test]
    fn a_field_is_found_beside_others_that_no_tree_can_hold() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for odd in [r#""\ud83d""#, "1e999", &deep] {
            let text = format!("\u{feff}{{\"odd\": {odd}, \"n\": 7}}");
            assert_eq!(field(text.as_bytes(), "n"), Some(7), "{odd}");
        }
    }
}
