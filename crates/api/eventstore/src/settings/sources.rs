//! Reads option values from flags, environment variables, and YAML and JSON files.
//!
//! A name with sections is written `TcpPlugin:NodeTcpPort` here, whether it came from nested keys or from a
//! variable such as `KURRENTDB__TCP_PLUGIN__NODE_TCP_PORT`.

use std::collections::BTreeMap;

use serde_saphyr::{DuplicateKeyPolicy, Options};

use super::table::{OptionSpec, OptionSupport, ValueKind};
use super::{find_option, normalize_name, parse_bool};

/// The prefixes of variables. The later one takes precedence.
const PREFIXES: [&str; 2] = ["EVENTSTORE_", "KURRENTDB_"];

/// A value as it was given, before it is validated.
pub(super) struct GivenValue {
    pub name: String,
    pub value: String,
    /// Where it was given, for messages.
    pub origin: String,
    pub is_variable: bool,
}

impl GivenValue {
    pub fn option(&self) -> Option<&'static OptionSpec> {
        find_option(&self.name)
    }

    pub fn is(&self, canonical_name: &str) -> bool {
        self.option().is_some_and(|row| row.names[0] == canonical_name)
    }
}

/// Reads a command line. Unknown flags are included.
pub(super) fn from_arguments(arguments: &[String]) -> Result<Vec<GivenValue>, String> {
    let (mut given, mut rest) = (Vec::new(), arguments.iter().peekable());
    while let Some(argument) = rest.next() {
        let body = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(body) = body.filter(|body| !body.is_empty()) else {
            return Err(format!("{argument:?} is not an option: options begin with --"));
        };
        // `--insecure+` and `--insecure-` are short for true and false.
        let inline = body.split_once('=').or_else(|| Some((body.strip_suffix('+')?, "true")));
        let inline = inline.or_else(|| Some((body.strip_suffix('-')?, "false")));
        let name = inline.map_or(body, |(name, _)| name).replace("__", ":");
        let value = match (inline, find_option(&name)) {
            (Some((_, value)), _) => Some(value),
            (None, Some(row)) if row.kind == ValueKind::Bool => {
                rest.next_if(|next| parse_bool(next).is_some()).map(String::as_str)
            }
            (None, Some(row))
                if row.names[0] != "Console" && !matches!(row.support, OptionSupport::Rejected(_)) =>
            {
                Some(rest.next().ok_or_else(|| format!("{argument} needs a value"))?.as_str())
            }
            (None, _) => rest.next_if(|next| !next.starts_with('-')).map(String::as_str),
        };
        let origin = argument.split('=').next().unwrap_or(argument).to_owned();
        given.push(GivenValue {
            name,
            value: value.unwrap_or("true").to_owned(),
            origin,
            is_variable: false,
        });
    }
    Ok(given)
}

/// Reads the variables of both products, in ascending order of precedence. An empty one counts as unset.
pub(super) fn from_variables(variables: impl IntoIterator<Item = (String, String)>) -> Vec<GivenValue> {
    let mut variables: Vec<(String, String)> = variables.into_iter().collect();
    variables.sort_by_key(|(name, _)| name.to_ascii_uppercase());
    let read = |(variable, value): (String, String)| {
        let upper = variable.to_ascii_uppercase();
        let name = PREFIXES.iter().find_map(|prefix| upper.strip_prefix(prefix))?;
        let name = name.trim_start_matches('_').replace("__", ":");
        let origin = format!("the variable {variable}");
        (!value.is_empty()).then_some(GivenValue { name, value, origin, is_variable: true })
    };
    variables.into_iter().filter_map(read).collect()
}

#[derive(serde::Deserialize)]
#[serde(untagged)]
enum FileNode {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<FileNode>),
    Section(BTreeMap<String, FileNode>),
}

impl FileNode {
    /// Returns the value in command-line notation. A section has none.
    fn text(&self) -> String {
        match self {
            Self::Null | Self::Section(_) => String::new(),
            Self::Bool(value) => value.to_string(),
            Self::Integer(value) => value.to_string(),
            Self::Float(value) => value.to_string(),
            Self::Text(value) => value.clone(),
            Self::List(items) => items.iter().map(Self::text).collect::<Vec<_>>().join(","),
        }
    }
}

fn parse<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    let options = Options { duplicate_keys: DuplicateKeyPolicy::LastWins, ..Options::default() };
    serde_saphyr::from_str_with_options(text.trim_start_matches('\u{feff}'), options)
}

fn flatten(path: &str, prefix: &str, section: BTreeMap<String, FileNode>, given: &mut Vec<GivenValue>) {
    for (key, node) in section {
        let (name, value) = (format!("{prefix}{key}"), node.text());
        if let FileNode::Section(inner) = node {
            flatten(path, &format!("{name}:"), inner, given);
        } else if !value.is_empty() {
            given.push(GivenValue { origin: format!("{name} in {path}"), name, value, is_variable: false });
        }
    }
}

/// Reads the main configuration file.
pub(super) fn from_yaml(path: &str, text: &str) -> Result<Vec<GivenValue>, String> {
    let mut given = Vec::new();
    if text.lines().map(str::trim).any(|line| !(line.is_empty() || line.starts_with('#') || line == "---")) {
        let root =
            parse(text).map_err(|error| format!("{path} is not a valid YAML map of options: {error}"))?;
        flatten(path, "", root, &mut given);
    }
    Ok(given)
}

/// Reads a plugin's JSON file, in which the options are below a key with the product's name.
pub(super) fn from_json(path: &str, text: &str) -> Result<Vec<GivenValue>, String> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let root: BTreeMap<String, FileNode> =
        parse(&lines.join("\n")).map_err(|error| format!("{path} is not a valid JSON object: {error}"))?;
    let mut given = Vec::new();
    for (key, node) in root {
        if let ("eventstore" | "kurrentdb", FileNode::Section(options)) =
            (normalize_name(&key).as_str(), node)
        {
            flatten(path, "", options, &mut given);
        }
    }
    Ok(given)
}
