//! A reader for JSON documents with case-insensitive keys.
//!
//! Invariants:
//!
//! - An invalid field is recorded and reading continues, so that all errors are reported together.
//! - A field of a section that is never read is reported as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use strsim::levenshtein;

use super::duration;

/// One invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct SettingProblem {
    /// The full name of the setting.
    pub field: String,
    /// A description of the error and how to correct it.
    pub reason: String,
}

/// All invalid settings. The message has one line for each.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct SettingsError {
    /// One element for each error.
    pub problems: Vec<SettingProblem>,
}

/// The errors and warnings collected while reading settings.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    pub problems: Vec<SettingProblem>,
    /// Warnings that should be logged but do not prevent startup.
    pub notices: Vec<String>,
}

impl Diagnostics {
    /// Returns an error that lists the recorded problems, if there are any.
    pub fn problems(self) -> Result<(), SettingsError> {
        let Self { problems, .. } = self;
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    pub fn problem(&mut self, field: impl Into<String>, reason: impl Into<String>) {
        let problem = SettingProblem { field: field.into(), reason: reason.into() };
        // The client and server checks may report the same problem.
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// Parses a JSON object and converts its keys to lower case.
pub(super) fn parse(source_name: &str, text: &str, diagnostics: &mut Diagnostics) -> BTreeMap<String, Value> {
    match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(map)) => return lowercase_keys(source_name, map, diagnostics),
        Ok(_) => diagnostics.problem(source_name, "not a JSON object: it must begin with {"),
        Err(error) => diagnostics.problem(source_name, format!("invalid JSON: {error}")),
    }
    BTreeMap::new()
}

fn lowercase_keys(
    source_name: &str,
    map: serde_json::Map<String, Value>,
    diagnostics: &mut Diagnostics,
) -> BTreeMap<String, Value> {
    let mut lowered = BTreeMap::new();
    for (key, value) in map {
        let key = key.to_lowercase();
        if lowered.contains_key(&key) {
            diagnostics.problem(
                source_name,
                format!("the key {key:?} appears twice with different capitalization: remove one"),
            );
            continue;
        }
        lowered.insert(key, value);
    }
    lowered
}

/// A section of the document, together with the environment variables that override its fields.
pub(super) struct Section<'a> {
    path: String,
    fields: BTreeMap<String, Value>,
    variables: &'a BTreeMap<String, String>,
    read_fields: BTreeSet<String>,
}

impl<'a> Section<'a> {
    /// Returns the top-level section. `variables` are the environment variables whose names begin with
    /// `SNET_`.
    pub fn root(fields: BTreeMap<String, Value>, variables: &'a BTreeMap<String, String>) -> Self {
        Self { path: String::new(), fields, variables, read_fields: BTreeSet::new() }
    }

    /// Returns a section that environment variables do not override.
    pub fn without_variables(path: impl Into<String>, fields: BTreeMap<String, Value>) -> Section<'static> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        Section { path: path.into(), fields, variables: &NONE, read_fields: BTreeSet::new() }
    }

    /// Returns the subsection `name`, and whether it is present in the document.
    pub fn section(&mut self, name: &str, diagnostics: &mut Diagnostics) -> (Self, bool) {
        let path = self.full_name(name);
        self.read_fields.insert(name.to_owned());
        let (fields, is_present) = match self.fields.get(name) {
            None | Some(Value::Null) => (BTreeMap::new(), false),
            Some(Value::Object(map)) => (lowercase_keys(&path, map.clone(), diagnostics), true),
            Some(other) => {
                diagnostics.problem(&path, format!("{other} is not a section: use a JSON object in braces"));
                (BTreeMap::new(), true)
            }
        };
        (Self { path, fields, variables: self.variables, read_fields: BTreeSet::new() }, is_present)
    }

    /// Returns the full dotted name of a field.
    pub fn full_name(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// Returns a field's value, preferring the environment, and marks the field as read.
    fn take(&mut self, name: &str) -> Option<Value> {
        self.read_fields.insert(name.to_owned());
        let path = self.full_name(name).to_uppercase();
        let variable = |path: &str| self.variables.get(&format!("SNET_{path}"));
        if let Some(text) = variable(&path).or_else(|| variable(&path.replace('.', "_"))) {
            return Some(Value::String(text.clone()));
        }
        self.fields.get(name).filter(|value| !value.is_null()).cloned()
    }

    /// Returns a field converted by `convert`. A conversion error is recorded as a problem.
    fn field<T>(
        &mut self,
        name: &str,
        diagnostics: &mut Diagnostics,
        convert: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Option<T> {
        let value = self.take(name)?;
        convert(&value)
            .map_err(|reason| diagnostics.problem(self.full_name(name), format!("{value} is {reason}")))
            .ok()
    }

    /// Returns a string field. An empty string counts as unset.
    pub fn text(&mut self, name: &str, diagnostics: &mut Diagnostics) -> Option<String> {
        let text = self.field(name, diagnostics, |value| match value {
            Value::String(text) => Ok(text.trim().to_owned()),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err("not a string: put it in quotes".to_owned()),
        });
        text.filter(|text| !text.is_empty())
    }

    pub fn flag(&mut self, name: &str, diagnostics: &mut Diagnostics) -> Option<bool> {
        self.field(name, diagnostics, |value| match value {
            Value::Bool(flag) => Ok(*flag),
            Value::String(text) if matches!(text.to_lowercase().as_str(), "true" | "t" | "1") => Ok(true),
            Value::String(text) if matches!(text.to_lowercase().as_str(), "false" | "f" | "0") => Ok(false),
            _ => Err("neither true nor false".to_owned()),
        })
    }

    pub fn port(&mut self, name: &str, diagnostics: &mut Diagnostics) -> Option<u16> {
        self.field(name, diagnostics, |value| {
            let number = value.as_u64().and_then(|port| u16::try_from(port).ok());
            let port = number.or_else(|| value.as_str()?.trim().parse().ok());
            port.ok_or_else(|| "not a port: use a number between 0 and 65535".to_owned())
        })
    }

    /// Returns a duration field. Zero counts as unset, as in the daemon.
    pub fn duration(&mut self, name: &str, diagnostics: &mut Diagnostics) -> Option<Duration> {
        let duration = self.field(name, diagnostics, |value| match value {
            Value::String(text) => {
                duration::parse(text).map_err(|reason| format!("not a valid duration: {reason}"))
            }
            Value::Number(number) if number.as_u64() == Some(0) => Ok(Duration::ZERO),
            _ => Err("not a valid duration: use a string with a unit, such as \"5s\"".to_owned()),
        });
        duration.filter(|duration| !duration.is_zero())
    }

    /// Returns a list field, given as an array or as a string separated by commas or whitespace. An empty
    /// list counts as unset.
    pub fn list(&mut self, name: &str, diagnostics: &mut Diagnostics) -> Option<Vec<String>> {
        let items = self.field(name, diagnostics, |value| {
            let items: Option<Vec<String>> = match value {
                Value::String(text) => {
                    let split = text.split(|c: char| c == ',' || c.is_whitespace());
                    Some(split.filter(|item| !item.is_empty()).map(str::to_owned).collect())
                }
                Value::Array(items) => {
                    items.iter().map(|item| Some(item.as_str()?.trim().to_owned())).collect()
                }
                _ => None,
            };
            items.ok_or_else(|| "not a list of strings: use [\"...\", \"...\"]".to_owned())
        });
        items.filter(|items| !items.is_empty())
    }

    /// Warns about fields that were never read. `is_ours` excludes fields meant for other parts of the
    /// daemon.
    pub fn report_unknown(&self, diagnostics: &mut Diagnostics, is_ours: impl Fn(&str) -> bool) {
        for name in self.fields.keys().filter(|name| !self.read_fields.contains(*name) && is_ours(name)) {
            let candidate = self.read_fields.iter().min_by_key(|candidate| levenshtein(candidate, name));
            let hint = candidate.filter(|candidate| levenshtein(candidate, name) <= TYPO_DISTANCE_MAX);
            let hint = hint.map(|candidate| format!("; did you mean {candidate}?")).unwrap_or_default();
            diagnostics.notices.push(format!("{}: unknown key, ignored{hint}", self.full_name(name)));
        }
    }
}

/// The maximum edit distance at which a name is treated as a misspelling.
pub(super) const TYPO_DISTANCE_MAX: usize = 2;
