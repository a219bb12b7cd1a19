//! Serializes responses as JSON, with the same field order and escapes as etcd's Go server.

use bytes::Bytes;

use super::Dialect;
use super::go_time::rfc3339_nano;

/// Appends a JSON string. Invalid UTF-8 becomes U+FFFD, as in Go.
pub fn write_string(out: &mut String, text: &[u8]) {
    out.push('"');
    for part in text.utf8_chunks() {
        for ch in part.valid().chars() {
            match ch {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    out.push_str(&format!("\\u{:04x}", u32::from(ch)));
                }
                other => out.push(other),
            }
        }
        out.extend(part.invalid().iter().map(|_| "\\ufffd"));
    }
    out.push('"');
}

/// Returns `text` as a JSON string; see [`write_string`].
pub fn quoted(text: impl AsRef<str>) -> String {
    let mut out = String::new();
    write_string(&mut out, text.as_ref().as_bytes());
    out
}

/// Joins already serialized items into a JSON array.
pub fn array(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(","))
}

/// A tree node as it appears in a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeJson {
    pub key: Bytes,
    /// A file's value. A node that the event deleted has none.
    pub value: Option<Bytes>,
    pub dir: bool,
    pub lifetime: Option<Lifetime>,
    /// The children of a listed directory.
    pub nodes: Vec<Self>,
    pub modified: u64,
    pub created: u64,
}

/// A node's expiration time and remaining TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The expiration time, in nanoseconds since the Unix epoch.
    pub expiration: u64,
    /// The remaining seconds, rounded up. The value is negative after the expiration.
    pub ttl: i64,
}

impl Lifetime {
    /// Computes the lifetime at time `now`. Both arguments are in nanoseconds since the Unix epoch.
    #[must_use]
    pub fn at(expiration: u64, now: u64) -> Self {
        const NANOS_PER_SECOND: i128 = 1_000_000_000;
        let remaining = i128::from(expiration) - i128::from(now);
        // Division truncates toward zero, so add one if a positive fraction remains.
        let ttl = remaining / NANOS_PER_SECOND + i128::from(remaining % NANOS_PER_SECOND > 0);
        Self { expiration, ttl: i64::try_from(ttl).unwrap_or(i64::MAX) }
    }
}

/// An event, or the response to a get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventJson {
    pub action: &'static str,
    pub node: Option<NodeJson>,
    pub previous: Option<NodeJson>,
}

impl EventJson {
    /// Returns whether the event created a new node, which determines the HTTP status.
    #[must_use]
    pub fn is_creation(&self) -> bool {
        self.action == "create" || self.action == "set" && self.previous.is_none()
    }

    /// Serializes the event. The 2.x dialect adds a trailing newline.
    #[must_use]
    pub fn to_json(&self, dialect: Dialect) -> String {
        let mut out = String::with_capacity(256);
        out.push_str("{\"action\":");
        write_string(&mut out, self.action.as_bytes());
        for (name, node) in [("node", &self.node), ("prevNode", &self.previous)] {
            if let Some(node) = node {
                out.push_str(",\"");
                out.push_str(name);
                out.push_str("\":");
                node.write(&mut out, dialect);
            }
        }
        out.push('}');
        if dialect == Dialect::V2 {
            out.push('\n');
        }
        out
    }
}

/// Writes the comma-separated fields of a JSON object.
struct ObjectWriter<'a> {
    out: &'a mut String,
    first: bool,
}

impl ObjectWriter<'_> {
    fn name(&mut self, name: &str) -> &mut String {
        if !std::mem::replace(&mut self.first, false) {
            self.out.push(',');
        }
        self.out.push('"');
        self.out.push_str(name);
        self.out.push_str("\":");
        self.out
    }

    fn number(&mut self, name: &str, number: impl Into<i128>) {
        let number = number.into();
        if number != 0 {
            self.name(name).push_str(&number.to_string());
        }
    }

    fn lifetime(&mut self, lifetime: Option<Lifetime>) {
        if let Some(lifetime) = lifetime {
            write_string(self.name("expiration"), rfc3339_nano(lifetime.expiration).as_bytes());
            self.number("ttl", lifetime.ttl);
        }
    }
}

impl NodeJson {
    /// Appends the node. The recursion is bounded by the maximum depth of a path.
    fn write(&self, out: &mut String, dialect: Dialect) {
        out.push('{');
        let mut fields = ObjectWriter { out, first: true };
        // etcd 2.x omits the key of the root.
        if dialect == Dialect::V04 || &self.key[..] != b"/" {
            write_string(fields.name("key"), &self.key);
        }
        if let Some(value) = &self.value {
            write_string(fields.name("value"), value);
        }
        if self.dir {
            fields.name("dir").push_str("true");
        }
        fields.lifetime(self.lifetime);
        if !self.nodes.is_empty() {
            let out = fields.name("nodes");
            out.push('[');
            for (position, node) in self.nodes.iter().enumerate() {
                if position > 0 {
                    out.push(',');
                }
                node.write(out, dialect);
            }
            out.push(']');
        }
        fields.number("modifiedIndex", self.modified);
        fields.number("createdIndex", self.created);
        out.push('}');
    }
}

/// Serializes an event in the v1 format, in which a directory is an array. `index` is reported for every
/// node; without it, each node reports its modification index.
#[must_use]
pub fn to_v1_json(event: &EventJson, index: Option<u64>) -> String {
    let mut out = String::with_capacity(128);
    let Some(node) = &event.node else { return "null".to_owned() };
    if node.dir {
        out.push('[');
        for (position, child) in node.nodes.iter().enumerate() {
            if position > 0 {
                out.push(',');
            }
            out.push('{');
            let mut fields = ObjectWriter { out: &mut out, first: true };
            write_string(fields.name("action"), event.action.as_bytes());
            write_string(fields.name("key"), &child.key);
            if child.dir {
                fields.name("dir").push_str("true");
            }
            if let Some(value) = &child.value {
                write_string(fields.name("value"), value);
            }
            fields.name("index").push_str(&index.unwrap_or(child.modified).to_string());
            out.push('}');
        }
        out.push(']');
        return out;
    }
    let previous = event.previous.as_ref().and_then(|previous| previous.value.as_ref());
    let action = match event.action {
        "compareAndSwap" | "create" => "testAndSet",
        other => other,
    };
    out.push('{');
    let mut fields = ObjectWriter { out: &mut out, first: true };
    write_string(fields.name("action"), action.as_bytes());
    write_string(fields.name("key"), &node.key);
    if let Some(previous) = previous {
        write_string(fields.name("prevValue"), previous);
    }
    if let Some(value) = &node.value {
        write_string(fields.name("value"), value);
    }
    if action == "set" && previous.is_none() {
        fields.name("newKey").push_str("true");
    }
    fields.lifetime(node.lifetime);
    fields.name("index").push_str(&index.unwrap_or(node.modified).to_string());
    out.push('}');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(key: &'static str, value: &'static str, modified: u64, created: u64) -> NodeJson {
        NodeJson {
            key: Bytes::from_static(key.as_bytes()),
            value: Some(Bytes::from_static(value.as_bytes())),
            modified,
            created,
            ..NodeJson::default()
        }
    }

    #[test]
    fn strings_are_escaped_as_go_escapes_them() {
        for (text, written) in [
            (&b"plain"[..], "\"plain\""),
            (b"<a&b>", "\"\\u003ca\\u0026b\\u003e\""),
            (b"\"\\/", "\"\\\"\\\\/\""),
            (b"\n\r\t\x01\x1f\x7f", "\"\\n\\r\\t\\u0001\\u001f\x7f\""),
            ("\u{2028}\u{2029}é".as_bytes(), "\"\\u2028\\u2029é\""),
            (b"a\xffb\xc3(", "\"a\\ufffdb\\ufffd(\""),
        ] {
            let mut out = String::new();
            write_string(&mut out, text);
            assert_eq!(out, written);
        }
    }

    #[test]
    fn event_is_serialized_in_protocol_field_order() {
        let set = EventJson { action: "set", node: Some(file("/foo", "bar", 4, 4)), previous: None };
        let text =
            r#"{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":4,"createdIndex":4}}"#;
        assert_eq!(set.to_json(Dialect::V04), text);
        assert_eq!(set.to_json(Dialect::V2), format!("{text}\n"));
        assert!(set.is_creation());
        let overwrite = EventJson { previous: Some(file("/foo", "", 4, 4)), ..set };
        assert!(!overwrite.is_creation());
        assert!(
            overwrite
                .to_json(Dialect::V04)
                .ends_with(r#""prevNode":{"key":"/foo","value":"","modifiedIndex":4,"createdIndex":4}}"#)
        );
    }

    #[test]
    fn directory_lifetime_precedes_its_children() {
        let lifetime = Lifetime::at(1_386_455_652_500_000_000, 1_386_455_650_400_000_000);
        let dir = NodeJson {
            key: Bytes::from_static(b"/d"),
            dir: true,
            lifetime: Some(lifetime),
            nodes: vec![file("/d/x", "1", 5, 5)],
            modified: 4,
            created: 4,
            ..NodeJson::default()
        };
        let get = EventJson { action: "get", node: Some(dir), previous: None };
        assert_eq!(
            get.to_json(Dialect::V04),
            r#"{"action":"get","node":{"key":"/d","dir":true,"expiration":"2013-12-07T22:34:12.5Z","ttl":3,"nodes":[{"key":"/d/x","value":"1","modifiedIndex":5,"createdIndex":5}],"modifiedIndex":4,"createdIndex":4}}"#
        );
    }

    #[test]
    fn root_has_a_key_only_in_0_4_and_never_an_index() {
        let root = NodeJson { key: Bytes::from_static(b"/"), dir: true, ..NodeJson::default() };
        let get = EventJson { action: "get", node: Some(root), previous: None };
        assert_eq!(get.to_json(Dialect::V04), r#"{"action":"get","node":{"key":"/","dir":true}}"#);
        assert_eq!(get.to_json(Dialect::V2), "{\"action\":\"get\",\"node\":{\"dir\":true}}\n");
    }

    #[test]
    fn remaining_ttl_is_rounded_up_and_can_be_negative() {
        const SECOND: u64 = 1_000_000_000;
        for (expiration, now, ttl) in [
            (10 * SECOND, 5 * SECOND, 5),
            (10 * SECOND, 5 * SECOND + 1, 5),
            (10 * SECOND, 5 * SECOND - 1, 6),
            (10 * SECOND, 10 * SECOND, 0),
            (5 * SECOND, 10 * SECOND, -5),
        ] {
            assert_eq!(Lifetime::at(expiration, now).ttl, ttl);
        }
    }

    #[test]
    fn v1_uses_its_own_field_and_action_names() {
        let set = EventJson { action: "set", node: Some(file("/foo", "1", 7, 7)), previous: None };
        assert_eq!(
            to_v1_json(&set, None),
            r#"{"action":"set","key":"/foo","value":"1","newKey":true,"index":7}"#
        );
        let swap = EventJson {
            action: "compareAndSwap",
            node: Some(file("/foo", "3", 8, 7)),
            previous: Some(file("/foo", "2", 7, 7)),
        };
        assert_eq!(
            to_v1_json(&swap, None),
            r#"{"action":"testAndSet","key":"/foo","prevValue":"2","value":"3","index":8}"#
        );
        let sub = NodeJson {
            key: Bytes::from_static(b"/d/s"),
            dir: true,
            modified: 3,
            created: 3,
            ..NodeJson::default()
        };
        let dir = NodeJson {
            key: Bytes::from_static(b"/d"),
            dir: true,
            nodes: vec![file("/d/a", "3", 2, 2), sub],
            ..NodeJson::default()
        };
        let list = EventJson { action: "get", node: Some(dir), previous: None };
        assert_eq!(
            to_v1_json(&list, Some(41)),
            r#"[{"action":"get","key":"/d/a","value":"3","index":41},{"action":"get","key":"/d/s","dir":true,"index":41}]"#
        );
    }
}
