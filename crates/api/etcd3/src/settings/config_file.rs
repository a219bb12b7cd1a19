//! The configuration file: YAML (or JSON) with etcd's keys, which are the flags' names.
//!
//! TLS settings stand in the sections `client-transport-security` and `peer-transport-security`, discovery's in
//! `discovery-config`. Lengths of time are integer nanoseconds, as etcd has them. A key without a value keeps its
//! default; an unknown key is an error, because a misspelt one would change nothing in silence.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::values::{Source, Values};
use super::{Flag, Kind, find};

/// Why a configuration file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is no valid YAML: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("unknown key {key:?} in the configuration file {path}")]
    UnknownKey { path: PathBuf, key: String },
    #[error("invalid value for {key:?} in the configuration file {path}: {reason}")]
    BadValue { path: PathBuf, key: String, reason: String },
}

/// A YAML node.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Node {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

/// Keys that etcd's sample file has and that never became flags again.
const GONE: [&str; 6] = [
    "proxy",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "proxy-dial-timeout",
    "proxy-write-timeout",
    "proxy-read-timeout",
];

/// Keys of the transport security sections whose flag has another name than prefix and key together.
const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";
const DISCOVERY_SECTION: &str = "discovery-config";
/// Sections within it.
const NESTED: [&str; 3] =
    ["discovery-config.client", "discovery-config.client.secure", "discovery-config.client.auth"];

/// Reads the file at `path` into values.
pub fn read(path: &Path) -> Result<Values, FileError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| FileError::Unreadable { path: path.to_owned(), source })?;
    parse(&text, path)
}

/// Reads the text of a file; `path` is how errors name it.
pub fn parse(text: &str, path: &Path) -> Result<Values, FileError> {
    let root: BTreeMap<String, Node> = if text.trim().is_empty() {
        BTreeMap::new()
    } else {
        serde_saphyr::from_str(text)
            .map_err(|error| FileError::Malformed { path: path.to_owned(), reason: error.to_string() })?
    };
    let mut values = Values::default();
    for (key, node) in &root {
        let bad = |reason| FileError::BadValue { path: path.to_owned(), key: key.clone(), reason };
        match (key.as_str(), node) {
            (CLIENT_SECTION | PEER_SECTION | DISCOVERY_SECTION, Node::Null) => {}
            (section @ (CLIENT_SECTION | PEER_SECTION | DISCOVERY_SECTION), Node::Map(inner)) => {
                for (shown, inner_key, inner_node) in leaves(section, inner) {
                    // Etcd has it in both sections, and uses it in that of peers.
                    if (section, inner_key) == (CLIENT_SECTION, "skip-client-san-verification") {
                        values.warn(format!("{shown} is accepted, but has no meaning for clients"));
                        continue;
                    }
                    let flag = section_flag(section, inner_key);
                    take(&mut values, flag, &shown, inner_node, path)?;
                }
            }
            (CLIENT_SECTION | PEER_SECTION | DISCOVERY_SECTION, _) => {
                return Err(bad("must be a section: keys with values of their own".to_owned()));
            }
            (gone, _) if GONE.contains(&gone) => {
                values.warn(format!(
                    "{gone} in the configuration file has no meaning: etcd's version 2 proxy is gone"
                ));
            }
            ("feature-gates", Node::Map(gates)) => {
                let gates =
                    gates.iter().map(|(gate, on)| scalar(on, Kind::Text).map(|on| format!("{gate}={on}")));
                let gates = gates.collect::<Result<Vec<_>, _>>().map_err(bad)?;
                take(&mut values, find(key), key, &Node::Text(gates.join(",")), path)?;
            }
            _ => take(&mut values, find(key), key, node, path)?,
        }
    }
    Ok(values)
}

/// The keys of a section: their whole path, the last part of it, and what they hold. What discovery's client needs has sections
/// of its own.
fn leaves<'a>(path: &str, section: &'a BTreeMap<String, Node>) -> Vec<(String, &'a str, &'a Node)> {
    let mut found = Vec::new();
    for (key, node) in section {
        let whole = format!("{path}.{key}");
        match node {
            Node::Map(inner) if NESTED.contains(&whole.as_str()) => found.extend(leaves(&whole, inner)),
            _ => found.push((whole, key.as_str(), node)),
        }
    }
    found
}

/// The flag that a key of a section stands for.
fn section_flag(section: &str, key: &str) -> Option<&'static Flag> {
    let name = match (section, key) {
        (CLIENT_SECTION, "allowed-hostname" | "allowed-hostnames") => {
            "client-cert-allowed-hostname".to_owned()
        }
        (CLIENT_SECTION, "crl-file") => "client-crl-file".to_owned(),
        (CLIENT_SECTION, key) => key.to_owned(),
        (PEER_SECTION, "allowed-cn" | "allowed-cns") => "peer-cert-allowed-cn".to_owned(),
        (PEER_SECTION, "allowed-hostname" | "allowed-hostnames") => "peer-cert-allowed-hostname".to_owned(),
        (PEER_SECTION, key) => format!("peer-{key}"),
        (_, "username") => "discovery-user".to_owned(),
        (_, key) => format!("discovery-{key}"),
    };
    find(&name)
}

fn take(
    values: &mut Values,
    flag: Option<&'static Flag>,
    key: &str,
    node: &Node,
    path: &Path,
) -> Result<(), FileError> {
    let flag = flag
        .filter(|flag| !matches!(flag.name, "config-file" | "version"))
        .ok_or_else(|| FileError::UnknownKey { path: path.to_owned(), key: key.to_owned() })?;
    if matches!(node, Node::Null) {
        return Ok(());
    }
    scalar(node, flag.kind)
        .and_then(|text| values.set(flag, &text, Source::File))
        .map_err(|reason| FileError::BadValue { path: path.to_owned(), key: key.to_owned(), reason })
}

/// A node in the notation of the command line.
fn scalar(node: &Node, kind: Kind) -> Result<String, String> {
    match (node, kind) {
        (Node::Int(nanoseconds), Kind::Duration) => Ok(format!("{nanoseconds}ns")),
        (_, Kind::Duration) => Err("must be a length of time in integer nanoseconds".to_owned()),
        (Node::Bool(value), _) => Ok(value.to_string()),
        (Node::Int(value), _) => Ok(value.to_string()),
        (Node::Uint(value), _) => Ok(value.to_string()),
        (Node::Float(_), Kind::Int | Kind::Uint) => Err("must be a whole number".to_owned()),
        (Node::Float(value), _) => Ok(value.to_string()),
        (Node::Text(value), _) => Ok(value.clone()),
        (Node::List(items), Kind::List) => {
            let items: Result<Vec<String>, String> =
                items.iter().map(|item| scalar(item, Kind::Text)).collect();
            Ok(items?.join(","))
        }
        (Node::Null, _) => Ok(String::new()),
        (Node::List(_) | Node::Map(_), _) => Err("must be a single value".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<Values, FileError> {
        parse(text, Path::new("q.yaml"))
    }

    #[test]
    fn keys_are_flag_names_and_lists_may_be_lists() {
        let values = file(
            "name: 'a'\ndata-dir:\nheartbeat-interval: 50\nlisten-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n\
             pre-vote: false\nlog-outputs: [stderr]\nwarning-apply-duration: 100000000\n",
        )
        .expect("fine");
        assert_eq!(values.text("name"), "a");
        assert!(!values.is_given("data-dir"));
        assert_eq!(values.uint("heartbeat-interval"), 50);
        assert_eq!(values.list("listen-client-urls"), ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
        assert!(!values.bool("pre-vote"));
        assert_eq!(values.duration("warning-apply-duration"), std::time::Duration::from_millis(100));
        assert_eq!(values.review().map(|notices| notices.len()), Ok(0));
    }

    #[test]
    fn sections_hold_the_tls_settings() {
        let values = file(
            "peer-transport-security:\n  cert-file: p.pem\nclient-transport-security:\n  crl-file: revoked.pem\n",
        )
        .expect("fine");
        assert_eq!(values.text("peer-cert-file"), "p.pem");
        assert_eq!(values.text("client-crl-file"), "revoked.pem");
    }

    #[test]
    fn the_client_of_discovery_has_sections_of_its_own() {
        let values = file(
            "discovery-config:\n  token: t\n  client:\n    endpoints: [a:1, b:1]\n    dial-timeout: 1000000000\n    \
             secure: {cacert: ca.pem, insecure-transport: false}\n    auth: {username: u, password: p}\n",
        )
        .expect("fine");
        assert_eq!(
            (values.text("discovery-token"), values.list("discovery-endpoints").len()),
            ("t".into(), 2)
        );
        assert_eq!(
            (values.text("discovery-user"), values.text("discovery-cacert")),
            ("u".into(), "ca.pem".into())
        );
        assert!(!values.bool("discovery-insecure-transport"));
        let error = file("discovery-config: {client: {secure: {ca: x}}}\n").expect_err("unknown").to_string();
        assert!(error.contains("\"discovery-config.client.secure.ca\""), "{error}");
    }

    #[test]
    fn mistakes_name_the_key() {
        for (text, expected) in [
            ("nmae: a\n", "unknown key \"nmae\" in the configuration file q.yaml"),
            (
                "peer-transport-security: {cert: x}\n",
                "unknown key \"peer-transport-security.cert\" in the configuration file q.yaml",
            ),
            (
                "heartbeat-interval: soon\n",
                "invalid value for \"heartbeat-interval\" in the configuration file q.yaml: must be a whole number",
            ),
            (
                "warning-apply-duration: 100ms\n",
                "invalid value for \"warning-apply-duration\" in the configuration file q.yaml: must be a length of time \
                 in integer nanoseconds",
            ),
            (
                "name: [a]\n",
                "invalid value for \"name\" in the configuration file q.yaml: must be a single value",
            ),
        ] {
            assert_eq!(file(text).expect_err(text).to_string(), expected);
        }
        for malformed in ["name: 'a\n", "- a\n- b\n", "name: a\nname: b\n", "{"] {
            assert!(matches!(file(malformed), Err(FileError::Malformed { .. })), "{malformed:?}");
        }
    }

    #[test]
    fn an_empty_file_means_the_defaults() {
        assert_eq!(file("").expect("fine").text("name"), "default");
        assert_eq!(file("# nothing\n").expect("fine").text("name"), "default");
    }
}
