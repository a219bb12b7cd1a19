//! Converts between XML and JSON. An element maps to a field, repeated elements map to an array, and an
//! attribute maps to a field whose name starts with `@`. Names keep their namespace prefixes, and
//! namespace declarations count as attributes.

use std::fmt::Write as _;

use serde_json::{Map, Value};
use xml::name::OwnedName;
use xml::namespace::Namespace;
use xml::reader::{EventReader, XmlEvent};

use crate::error::EventStoreError;

/// The maximum size of an XML body. Parsing XML takes many times the time and memory that JSON does.
const BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 64;
/// For each element, the parser copies the namespaces of all open elements. This limits the total size of
/// these copies, in which a namespace counts with the next constant more than its prefix and URI.
const NAMESPACE_BYTES_MAX: usize = 512 << 20;
const NAMESPACE_OVERHEAD_BYTES: usize = 64;
/// The longest array field name that is repeated for every item. A longer name is written once, around the
/// items, because otherwise a small event could produce a huge document.
const REPEATED_BYTES_MAX: usize = 16;
/// The field that holds the text of an element that also has attributes or children.
const TEXT_FIELD: &str = "#text";

pub(super) const XML_DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n";

pub(super) fn escape(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut out = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // XML cannot represent any other control characters.
            '\t' | '\n' | '\r' => out.push(char),
            char if char.is_control() => out.push('\u{fffd}'),
            char => out.push(char),
        }
    }
    out
}

/// Parses an XML document and returns the content of its root element.
pub(super) fn parse(body: &[u8]) -> Result<Value, EventStoreError> {
    let invalid =
        |reason: &str| EventStoreError::invalid(format!("the body is not acceptable XML: {reason}"));
    if body.len() > BYTES_MAX {
        return Err(invalid("it is larger than 4 MiB"));
    }
    let (mut open, mut root) = (Vec::<(Map<String, Value>, String)>::new(), None);
    // The size of the namespaces in scope at each open element, and that of all copies so far.
    let (mut scope_bytes, mut namespace_bytes) = (Vec::new(), 0);
    // The namespaces in scope at each open element.
    let mut scopes = Vec::<Namespace>::new();
    for event in EventReader::new(body) {
        match event.map_err(|error| invalid(&error.to_string()))? {
            XmlEvent::Doctype { .. } => return Err(invalid("DOCTYPE declarations are not allowed")),
            XmlEvent::StartElement { .. } if root.is_some() => {
                return Err(invalid("it has more than one root element"));
            }
            XmlEvent::StartElement { .. } if open.len() == DEPTH_MAX => {
                return Err(invalid("it is nested too deeply"));
            }
            XmlEvent::StartElement { attributes, namespace, .. } => {
                let sizes = namespace
                    .0
                    .iter()
                    .map(|(prefix, uri)| NAMESPACE_OVERHEAD_BYTES + prefix.len() + uri.len());
                scope_bytes.truncate(open.len());
                scope_bytes.push(sizes.sum::<usize>());
                namespace_bytes += scope_bytes.iter().sum::<usize>();
                if namespace_bytes > NAMESPACE_BYTES_MAX {
                    return Err(invalid("it has too many elements or namespaces"));
                }
                let fields = attributes
                    .into_iter()
                    .map(|attribute| (format!("@{}", qualified(attribute.name)), attribute.value.into()));
                scopes.truncate(open.len());
                open.push((declarations(&namespace, scopes.last()).chain(fields).collect(), String::new()));
                scopes.push(namespace);
            }
            XmlEvent::Characters(chunk) | XmlEvent::CData(chunk) => {
                if let Some((_, text)) = open.last_mut() {
                    text.push_str(&chunk);
                }
            }
            XmlEvent::EndElement { name } => {
                let (mut fields, text) = open.pop().unwrap_or_default();
                let value = if fields.is_empty() {
                    text.into()
                } else {
                    fields.extend((!text.is_empty()).then(|| (TEXT_FIELD.to_owned(), text.into())));
                    fields.into()
                };
                match open.last_mut().map(|(fields, _)| fields.entry(qualified(name)).or_insert(Value::Null))
                {
                    None => root = Some(value),
                    Some(field @ Value::Null) => *field = value,
                    Some(Value::Array(items)) => items.push(value),
                    Some(field) => *field = vec![field.take(), value].into(),
                }
            }
            _ => {}
        }
    }
    root.ok_or_else(|| invalid("it has no root element"))
}

/// Returns a name with its namespace prefix, if it has one.
fn qualified(name: OwnedName) -> String {
    match name.prefix {
        Some(prefix) => format!("{prefix}:{}", name.local_name),
        None => name.local_name,
    }
}

/// Returns a field for each namespace that is in an element's scope and not in that of its parent.
fn declarations(scope: &Namespace, parent: Option<&Namespace>) -> impl Iterator<Item = (String, Value)> {
    scope.0.iter().filter_map(move |(prefix, uri)| {
        let inherited = parent.and_then(|parent| parent.0.get(prefix)).map_or("", String::as_str);
        if uri == inherited || matches!(prefix.as_str(), "xml" | "xmlns") {
            return None;
        }
        let field = if prefix.is_empty() { "@xmlns".to_owned() } else { format!("@xmlns:{prefix}") };
        Some((field, uri.as_str().into()))
    })
}

/// Converts a field name to an XML name. Characters that XML names do not allow are escaped by code point, as
/// in `_x0024_`.
fn xml_name(field: &str) -> String {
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

/// Appends one element to `out`.
pub(super) fn write_element(out: &mut String, name: &str, value: &Value) {
    let name = xml_name(name);
    let _ = write!(out, "<{name}");
    let fields = || value.as_object().into_iter().flatten();
    for (attribute, value) in fields().filter_map(|(field, value)| Some((field.strip_prefix('@')?, value))) {
        let _ = write!(out, " {}=\"{}\"", xml_name(attribute), escape(value));
    }
    out.push('>');
    for (field, value) in fields().filter(|(field, _)| !field.starts_with('@')) {
        match value {
            _ if field == TEXT_FIELD => out.push_str(&escape(value)),
            Value::Array(items) if xml_name(field).len() <= REPEATED_BYTES_MAX => {
                items.iter().for_each(|item| write_element(out, field, item))
            }
            _ => write_element(out, field, value),
        }
    }
    match value {
        Value::Null | Value::Object(_) => {}
        Value::Array(items) => items.iter().for_each(|item| write_element(out, "item", item)),
        _ => out.push_str(&escape(value)),
    }
    let _ = write!(out, "</{name}>");
}

/// Returns a complete XML document with the given root element.
pub(super) fn document(root: &str, value: &Value) -> String {
    let mut out = XML_DECLARATION.to_owned();
    write_element(&mut out, root, value);
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn work_for_namespaces_is_limited() {
        let document =
            |elements| format!(r#"<r xmlns:n="{}">{}</r>"#, "u".repeat(1 << 16), "<a/>".repeat(elements));
        assert!(parse(document(10).as_bytes()).is_ok());
        assert!(parse(document(5000).as_bytes()).is_err());
    }

    #[test]
    fn prefixes_and_namespace_declarations_are_kept() {
        let body = r#"<r><d xmlns="u" xmlns:a="v" id="1" a:id="2"><n>3</n><a:n>4</a:n></d><e>5</e></r>"#;
        let data = json!({ "@xmlns": "u", "@xmlns:a": "v", "@id": "1", "@a:id": "2", "n": "3", "a:n": "4" });
        assert_eq!(parse(body.as_bytes()), Ok(json!({ "d": data, "e": "5" })));
    }

    #[test]
    fn documents_round_trip_and_malicious_input_is_rejected() {
        let value = json!({ "@id": "\"7\"", "line": ["a<b", { "@n": "2", "#text": "c" }], "note": "" });
        assert_eq!(parse(document("order", &value).as_bytes()), Ok(value));
        let odd = document("a", &json!({ "$1 <": 1 }));
        assert_eq!(parse(odd.as_bytes()), Ok(json!({ "_x0024_1_x0020__x003C_": "1" })));
        assert!(document("a", &json!({ "k".repeat(5000): vec![0; 3000] })).len() < 60_000);
        let deep = "<a>".repeat(100_000) + &"</a>".repeat(100_000);
        for bad in ["", "<a>", "<a></b>", "<a/><b/>", "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>", &deep] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad:.40}");
        }
    }
}
