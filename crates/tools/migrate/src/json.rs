//! Parses the JSON form of the v2 store, which snapshots of all etcd versions contain.
//!
//! Invariant: the nesting depth is checked before parsing, and parsing runs on a stack that is large enough
//! for that depth.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::error::Corruption;
use crate::replay::V2Store;
use crate::{TreeNode, timestamp};

/// A Quorate path has at most 1024 components, and each takes two levels of JSON objects.
const NESTING_MAX: usize = 4096;
/// A stack size that suffices for the maximum nesting, even in unoptimized builds.
const STACK_BYTES: usize = 256 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreJson {
    root: NodeJson,
    current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    #[serde(default)]
    value: String,
    children: Option<BTreeMap<String, Self>>,
}

/// Parses a store. `fixed` has the same meaning as in [`V2Store::new`].
pub(crate) fn store(json: &[u8], fixed: &[&'static [u8]]) -> Result<V2Store, Corruption> {
    let depth = nesting_depth(json);
    if depth > NESTING_MAX {
        let reason = format!("its nesting depth is {depth}, but the limit is {NESTING_MAX}");
        return Err(Corruption::malformed("the store", reason));
    }
    std::thread::scope(|scope| {
        let parsing = std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, || parse(json, fixed))
            .map_err(|error| {
                Corruption::malformed("the store", format!("cannot start the parser thread: {error}"))
            })?;
        parsing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn parse(json: &[u8], fixed: &[&'static [u8]]) -> Result<V2Store, Corruption> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    reader.disable_recursion_limit();
    let malformed = |error: &dyn std::fmt::Display| Corruption::malformed("the store", error);
    let saved = StoreJson::deserialize(&mut reader).map_err(|error| malformed(&error))?;
    reader.end().map_err(|error| malformed(&error))?;
    let mut store = V2Store::new(fixed);
    let Some(children) = saved.root.children else { return Err(malformed(&"its root is not a directory")) };
    for (name, child) in children {
        restore(&mut store, b"", &name, child)?;
    }
    store.index = saved.current_index;
    Ok(store)
}

fn restore(store: &mut V2Store, parent: &[u8], name: &str, node: NodeJson) -> Result<(), Corruption> {
    if name.is_empty() || name.contains('/') || matches!(name, "." | "..") {
        return Err(Corruption::malformed("the store", format!("{name:?} is not a valid node name")));
    }
    let path = [parent, b"/", name.as_bytes()].concat();
    let expires = timestamp::parse(&node.expire_time)
        .map_err(|reason| Corruption::malformed("an expiration", reason))?;
    let value = node.children.is_none().then(|| node.value.into_bytes());
    let (created, modified) = (node.created_index, node.modified_index);
    store.restore(TreeNode { path: path.clone(), value, created, modified, expires });
    for (name, child) in node.children.into_iter().flatten() {
        restore(store, &path, &name, child)?;
    }
    Ok(())
}

/// Returns the maximum nesting depth of objects and arrays, ignoring the content of strings.
fn nesting_depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0usize, 0);
    let (mut in_string, mut escaped) = (false, false);
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(children: &str) -> String {
        format!(
            "{{\"Path\":\"/\",\"CreatedIndex\":1,\"ModifiedIndex\":2,\"ExpireTime\":\"0001-01-01T00:00:00Z\",\
             \"ACL\":\"\",\"Value\":\"v\",\"Children\":{children}}}"
        )
    }

    fn saved(root: &str) -> String {
        format!("{{\"Root\":{root},\"WatcherHub\":{{\"x\":[1]}},\"CurrentIndex\":7,\"CurrentVersion\":2}}")
    }

    #[test]
    fn deeply_nested_store_is_parsed() {
        let mut text = node("null");
        for _ in 0..1000 {
            text = node(&format!("{{\"d\":{text}}}"));
        }
        let store = store(saved(&text).as_bytes(), &[]).expect("the store can be parsed");
        assert_eq!(store.index, 7);
        assert_eq!(store.nodes(b"", |_| false).len(), 1000);
        assert_eq!(store.value("/d".repeat(1000).as_bytes()), Some(&b"v"[..]));
    }

    #[test]
    fn invalid_store_json_is_reported() {
        let deep = format!("{}{}", "[".repeat(5000), "]".repeat(5000));
        for (json, expected) in [
            (String::new(), "EOF"),
            (saved("3"), "invalid type"),
            (saved(&node("null")), "its root is not a directory"),
            (saved(&node(&format!("{{\"a/b\":{}}}", node("null")))), "\"a/b\" is not a valid node name"),
            (saved(&node("{}")).replace("\"CurrentIndex\":7", "\"CurrentIndex\":-7"), "invalid value"),
            (format!("{}x", saved(&node("{}"))), "trailing characters"),
            (deep, "nesting depth is 5000"),
        ] {
            let message = store(json.as_bytes(), &[]).expect_err("the JSON is rejected").to_string();
            assert!(message.contains(expected), "{json}: {message}");
        }
        assert_eq!(nesting_depth(br#"{"a[[[\"[[":[1,{}]}"#), 3, "brackets in strings do not count");
    }
}
