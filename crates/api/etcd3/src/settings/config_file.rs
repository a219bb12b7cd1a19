//! Parses the configuration file: YAML or JSON with etcd's keys, which are the flag names.
//!
//! TLS settings are in the sections `client-transport-security` and `peer-transport-security`, and discovery
//! settings in `discovery-config`. A duration is in nanoseconds unless it has a unit. As in etcd, keys are
//! case-insensitive, the last of two equal keys wins, and a key without a value keeps its default. etcd
//! ignores unknown keys, so they only produce a warning.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_saphyr::{DuplicateKeyPolicy, Options};

use super::values::{FlagValues, ValueSource};
use super::{Flag, ValueKind, find};

/// An error in the configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is not valid YAML: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("invalid value for {key:?} in the configuration file {path}: {reason}")]
    BadValue { path: PathBuf, key: String, reason: String },
}

/// A YAML node.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum YamlNode {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Float(f64),
    Text(String),
    List(Vec<YamlNode>),
    Map(BTreeMap<String, YamlNode>),
}

/// Keys in etcd's sample file that belong to its removed v2 proxy.
const REMOVED_PROXY_KEYS: [&str; 6] = [
    "proxy",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "proxy-dial-timeout",
    "proxy-write-timeout",
    "proxy-read-timeout",
];

/// The top-level sections. [`section_flag`] maps their keys to flags.
const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";
const DISCOVERY_SECTION: &str = "discovery-config";
const SOCKET_SECTION: &str = "socket-options";
const SECTIONS: [&str; 4] = [CLIENT_SECTION, PEER_SECTION, DISCOVERY_SECTION, SOCKET_SECTION];
/// The sections nested in `discovery-config`.
const NESTED_SECTIONS: [&str; 3] =
    ["discovery-config.client", "discovery-config.client.secure", "discovery-config.client.auth"];

/// Reads and parses the file at `path`.
pub fn read(path: &Path) -> Result<FlagValues, ConfigFileError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| ConfigFileError::Unreadable { path: path.to_owned(), source })?;
    parse(&text, path)
}

/// Parses the text of a file. `path` identifies it in error messages.
pub fn parse(text: &str, path: &Path) -> Result<FlagValues, ConfigFileError> {
    let root: BTreeMap<String, YamlNode> = if text.trim().is_empty() {
        BTreeMap::new()
    } else {
        let options = Options { duplicate_keys: DuplicateKeyPolicy::LastWins, ..Options::default() };
        serde_saphyr::from_str_with_options(text, options).map_err(|error| ConfigFileError::Malformed {
            path: path.to_owned(),
            reason: error.to_string(),
        })?
    };
    let mut values = FlagValues::default();
    for (key, node) in &root {
        let key = &key.to_ascii_lowercase();
        let bad_value =
            |reason| ConfigFileError::BadValue { path: path.to_owned(), key: key.clone(), reason };
        match (key.as_str(), node) {
            (section, YamlNode::Null) if SECTIONS.contains(&section) => {}
            (section, YamlNode::Map(inner)) if SECTIONS.contains(&section) => {
                for (full_key, inner_key, inner_node) in flatten_section(section, inner) {
                    // etcd accepts this key in both sections, but uses it only in the peer section.
                    if (section, inner_key) == (CLIENT_SECTION, "skip-client-san-verification") {
                        values.warn(format!("{full_key} is accepted but ignored for clients"));
                        continue;
                    }
                    let flag = section_flag(section, &inner_key.to_ascii_lowercase());
                    set_from_node(&mut values, flag, &full_key, inner_node, path)?;
                }
            }
            (section, _) if SECTIONS.contains(&section) => {
                return Err(bad_value("must be a section that contains keys and values".to_owned()));
            }
            (removed, _) if REMOVED_PROXY_KEYS.contains(&removed) => {
                values.warn(format!(
                    "{removed} in the configuration file is ignored: etcd's v2 proxy has been removed"
                ));
            }
            ("feature-gates", YamlNode::Map(gates)) => {
                let gates = gates.iter().map(|(gate, enabled)| {
                    to_flag_text(enabled, ValueKind::Text).map(|enabled| format!("{gate}={enabled}"))
                });
                let gates = gates.collect::<Result<Vec<_>, _>>().map_err(bad_value)?;
                set_from_node(&mut values, find(key), key, &YamlNode::Text(gates.join(",")), path)?;
            }
            // etcd spells this key differently from its flag.
            ("experimental-snapshot-catch-up-entries", _) => {
                set_from_node(&mut values, find("snapshot-catchup-entries"), key, node, path)?;
            }
            _ => set_from_node(&mut values, find(key), key, node, path)?,
        }
    }
    Ok(values)
}

/// Flattens a section into its keys, descending into the nested discovery sections. Returns each key's full
/// path, its last component and its value.
fn flatten_section<'a>(
    path: &str,
    section: &'a BTreeMap<String, YamlNode>,
) -> Vec<(String, &'a str, &'a YamlNode)> {
    let mut entries = Vec::new();
    for (key, node) in section {
        let full_key = format!("{path}.{key}");
        match node {
            YamlNode::Map(inner) if NESTED_SECTIONS.contains(&full_key.as_str()) => {
                entries.extend(flatten_section(&full_key, inner))
            }
            _ => entries.push((full_key, key.as_str(), node)),
        }
    }
    entries
}

/// Returns the flag that corresponds to a key in a section.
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
        (SOCKET_SECTION, key) => format!("socket-{key}"),
        (_, "username") => "discovery-user".to_owned(),
        (_, key) => format!("discovery-{key}"),
    };
    find(&name)
}

fn set_from_node(
    values: &mut FlagValues,
    flag: Option<&'static Flag>,
    key: &str,
    node: &YamlNode,
    path: &Path,
) -> Result<(), ConfigFileError> {
    let Some(flag) = flag.filter(|flag| !matches!(flag.name, "config-file" | "version")) else {
        values.warn(format!("unknown key {key:?} in the configuration file {} is ignored", path.display()));
        return Ok(());
    };
    if matches!(node, YamlNode::Null) || matches!(node, YamlNode::Text(text) if text.is_empty()) {
        return Ok(());
    }
    to_flag_text(node, flag.kind)
        .and_then(|text| values.set(flag, &text, ValueSource::File))
        .map_err(|reason| ConfigFileError::BadValue { path: path.to_owned(), key: key.to_owned(), reason })
}

/// Converts a node to command-line notation.
fn to_flag_text(node: &YamlNode, kind: ValueKind) -> Result<String, String> {
    match (node, kind) {
        (YamlNode::Int(nanoseconds), ValueKind::Duration) => Ok(format!("{nanoseconds}ns")),
        // Tools that pass the file through JSON write large numbers with an exponent, such as `8e+09`.
        (YamlNode::Float(value), ValueKind::Duration) if value.fract() == 0.0 => Ok(format!("{value}ns")),
        (YamlNode::Bool(value), _) => Ok(value.to_string()),
        (YamlNode::Int(value), _) => Ok(value.to_string()),
        (YamlNode::Uint(value), _) => Ok(value.to_string()),
        (YamlNode::Float(value), _) => Ok(value.to_string()),
        (YamlNode::Text(value), _) => Ok(value.clone()),
        (YamlNode::List(items), ValueKind::List) => {
            let items: Result<Vec<String>, String> =
                items.iter().map(|item| to_flag_text(item, ValueKind::Text)).collect();
            Ok(items?.join(","))
        }
        (YamlNode::Null, _) => Ok(String::new()),
        (YamlNode::List(_) | YamlNode::Map(_), _) => Err("must be a single value".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<FlagValues, ConfigFileError> {
        parse(text, Path::new("q.yaml"))
    }

    #[test]
    fn keys_are_flag_names_and_lists_may_be_lists() {
        let values = file(
            "name: 'a'\ndata-dir:\nheartbeat-interval: 50\nlisten-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n\
             pre-vote: false\nlog-outputs: [stderr]\nwarning-apply-duration: 100000000\n",
        )
        .expect("the file is valid");
        assert_eq!(values.text("name"), "a");
        assert!(!values.is_set("data-dir"));
        assert_eq!(values.uint("heartbeat-interval"), 50);
        assert_eq!(values.list("listen-client-urls"), ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
        assert!(!values.bool("pre-vote"));
        assert_eq!(values.duration("warning-apply-duration"), std::time::Duration::from_millis(100));
        assert_eq!(values.check_support().map(|notices| notices.len()), Ok(0));
    }

    #[test]
    fn sections_hold_the_tls_settings() {
        let values = file(
            "peer-transport-security:\n  cert-file: p.pem\nclient-transport-security:\n  crl-file: revoked.pem\n",
        )
        .expect("the file is valid");
        assert_eq!(values.text("peer-cert-file"), "p.pem");
        assert_eq!(values.text("client-crl-file"), "revoked.pem");
    }

    #[test]
    fn discovery_client_settings_are_read_from_nested_sections() {
        let values = file(
            "discovery-config:\n  token: t\n  client:\n    endpoints: [a:1, b:1]\n    dial-timeout: 1000000000\n    \
             secure: {cacert: ca.pem, insecure-transport: false}\n    auth: {username: u, password: p}\n",
        )
        .expect("the file is valid");
        assert_eq!(
            (values.text("discovery-token"), values.list("discovery-endpoints").len()),
            ("t".into(), 2)
        );
        assert_eq!(
            (values.text("discovery-user"), values.text("discovery-cacert")),
            ("u".into(), "ca.pem".into())
        );
        assert!(!values.bool("discovery-insecure-transport"));
    }

    #[test]
    fn unknown_keys_are_reported_and_ignored() {
        for (text, key) in [
            ("nmae: a\n", "nmae"),
            ("peer-transport-security: {cert: x}\n", "peer-transport-security.cert"),
            ("discovery-config: {client: {secure: {ca: x}}}\n", "discovery-config.client.secure.ca"),
        ] {
            let expected = format!("unknown key {key:?} in the configuration file q.yaml is ignored");
            assert_eq!(file(text).expect(text).notices[0].text, expected);
        }
    }

    #[test]
    fn generated_files_are_read_as_leniently_as_etcd_reads_them() {
        let values = file(
            "name: a\nname: b\nData-Dir: d\nlisten-peer-urls: ''\nsnapshot-count: 0\nquota-backend-bytes: 8e+09\n\
             watch-progress-notify-interval: 5s\nsocket-options: {reuse-port: true}\n",
        )
        .expect("the file is valid");
        assert_eq!((values.text("name"), values.text("data-dir")), ("b".into(), "d".into()));
        assert!(!values.is_set("listen-peer-urls") && values.bool("socket-reuse-port"));
        assert_eq!(
            (values.uint("snapshot-count"), values.int("quota-backend-bytes")),
            (100_000, 8_000_000_000)
        );
        assert_eq!(values.duration("watch-progress-notify-interval").as_secs(), 5);
    }

    #[test]
    fn errors_name_the_key() {
        for (text, expected) in [
            (
                "heartbeat-interval: soon\n",
                "invalid value for \"heartbeat-interval\" in the configuration file q.yaml: must be an \
                 integer",
            ),
            (
                "name: [a]\n",
                "invalid value for \"name\" in the configuration file q.yaml: must be a single value",
            ),
        ] {
            assert_eq!(file(text).expect_err(text).to_string(), expected);
        }
        for malformed in ["name: 'a\n", "- a\n- b\n", "{"] {
            assert!(matches!(file(malformed), Err(ConfigFileError::Malformed { .. })), "{malformed:?}");
        }
    }

    #[test]
    fn an_empty_file_means_the_defaults() {
        assert_eq!(file("").expect("an empty file is valid").text("name"), "default");
        assert_eq!(file("# nothing\n").expect("a file with only a comment is valid").text("name"), "default");
    }
}
