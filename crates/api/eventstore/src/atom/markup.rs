//! XML as JSON, and back: an element is a field, several of one name are a list, an attribute is a field that begins with `@`.

use std::fmt::Write as _;

use serde_json::{Map, Value};
use xml::reader::{EventReader, XmlEvent};

use crate::refused::Refused;

/// Reading XML takes many times the time and memory of JSON.
const BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 64;
/// A longer name of a list stands once, around its items: else a small event would make a huge document.
const REPEATED_BYTES_MAX: usize = 16;
/// The text of an element that has more than that.
const TEXT: &str = "#text";

pub(super) const XML: &str = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n";

pub(super) fn escaped(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut out = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // XML has no way to write others.
            '\t' | '\n' | '\r' => out.push(char),
            char if char.is_control() => out.push('\u{fffd}'),
            char => out.push(char),
        }
    }
    out
}

/// What the root of a document holds.
pub(super) fn read(body: &[u8]) -> Result<Value, Refused> {
    let refused = |why: &str| Refused::invalid(format!("the body is no XML that is taken here: {why}"));
    if body.len() > BYTES_MAX {
        return Err(refused("it has more than 4 MiB"));
    }
    let (mut open, mut root) = (Vec::<(Map<String, Value>, String)>::new(), None);
    for event in EventReader::new(body) {
        match event.map_err(|error| refused(&error.to_string()))? {
            XmlEvent::Doctype { .. } => return Err(refused("it declares a type of document")),
            XmlEvent::StartElement { .. } if root.is_some() => return Err(refused("it has several roots")),
            XmlEvent::StartElement { .. } if open.len() == DEPTH_MAX => {
                return Err(refused("it is nested too deeply"));
            }
            XmlEvent::StartElement { attributes, .. } => {
                let fields =
                    attributes.into_iter().map(|one| (format!("@{}", one.name.local_name), one.value.into()));
                open.push((fields.collect(), String::new()));
            }
            XmlEvent::Characters(more) | XmlEvent::CData(more) => {
                if let Some((_, text)) = open.last_mut() {
                    text.push_str(&more);
                }
            }
            XmlEvent::EndElement { name } => {
                let (mut fields, text) = open.pop().unwrap_or_default();
                let value = if fields.is_empty() {
                    text.into()
                } else {
                    fields.extend((!text.is_empty()).then(|| (TEXT.to_owned(), text.into())));
                    fields.into()
                };
                match open.last_mut().map(|(fields, _)| fields.entry(name.local_name).or_insert(Value::Null))
                {
                    None => root = Some(value),
                    Some(field @ Value::Null) => *field = value,
                    Some(Value::Array(all)) => all.push(value),
                    Some(field) => *field = vec![field.take(), value].into(),
                }
            }
            _ => {}
        }
    }
    root.ok_or_else(|| refused("it has no root"))
}

/// What no name in XML may hold is written as its number, as in `_x0024_`.
fn name_of(field: &str) -> String {
    let mut name = String::new();
    for char in field.chars() {
        match char {
            'a'..='z' | 'A'..='Z' | '_' => name.push(char),
            '0'..='9' | '-' | '.' if !name.is_empty() => name.push(char),
            _ => name += &format!("_x{:04X}_", u32::from(char)),
        }
    }
    if name.is_empty() { "_".to_owned() } else { name }
}

/// Writes one element.
pub(super) fn element(out: &mut String, name: &str, value: &Value) {
    let name = name_of(name);
    let _ = write!(out, "<{name}");
    let fields = || value.as_object().into_iter().flatten();
    for (attribute, value) in fields().filter_map(|(field, value)| Some((field.strip_prefix('@')?, value))) {
        let _ = write!(out, " {}=\"{}\"", name_of(attribute), escaped(value));
    }
    out.push('>');
    for (field, value) in fields().filter(|(field, _)| !field.starts_with('@')) {
        match value {
            _ if field == TEXT => out.push_str(&escaped(value)),
            Value::Array(all) if name_of(field).len() <= REPEATED_BYTES_MAX => {
                all.iter().for_each(|one| element(out, field, one))
            }
            _ => element(out, field, value),
        }
    }
    match value {
        Value::Null | Value::Object(_) => {}
        Value::Array(all) => all.iter().for_each(|one| element(out, "item", one)),
        _ => out.push_str(&escaped(value)),
    }
    let _ = write!(out, "</{name}>");
}

/// A whole document with this root.
pub(super) fn document(root: &str, value: &Value) -> String {
    let mut out = XML.to_owned();
    element(&mut out, root, value);
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_come_back_and_hostile_ones_are_refused() {
        let value = json!({ "@id": "\"7\"", "line": ["a<b", { "@n": "2", "#text": "c" }], "note": "" });
        assert_eq!(read(document("order", &value).as_bytes()), Ok(value));
        let odd = document("a", &json!({ "$1 <": 1 }));
        assert_eq!(read(odd.as_bytes()), Ok(json!({ "_x0024_1_x0020__x003C_": "1" })));
        assert!(document("a", &json!({ "k".repeat(5000): vec![0; 3000] })).len() < 60_000);
        let deep = "<a>".repeat(100_000) + &"</a>".repeat(100_000);
        for bad in ["", "<a>", "<a></b>", "<a/><b/>", "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>", &deep] {
            assert!(read(bad.as_bytes()).is_err(), "{bad:.40}");
        }
    }
}
