//! A JSON document whose keys do not tell upper from lower case, read field by field.
//!
//! Invariants: whatever is wrong is noted with its field and the reading goes on, so that all of it is told at once; a
//! field of a section that nobody reads is told as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use strsim::levenshtein;

use super::duration;

/// A setting that can't be used: which, why, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct Problem {
    pub field: String,
    pub reason: String,
}

/// All settings that can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct SettingsError {
    pub problems: Vec<Problem>,
}

/// What a reading has found out besides the settings.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub problems: Vec<Problem>,
    /// What is worth a line in the log and stops nothing.
    pub notices: Vec<String>,
}

impl Findings {
    /// What was found, where that is anything.
    pub fn problems(self) -> Result<(), SettingsError> {
        let Self { problems, .. } = self;
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    pub fn problem(&mut self, field: impl Into<String>, reason: impl Into<String>) {
        let problem = Problem { field: field.into(), reason: reason.into() };
        // The client's and the server's checks may find the same.
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// Some JSON, with all keys in lower case.
pub(super) fn parse(what: &str, text: &str, findings: &mut Findings) -> BTreeMap<String, Value> {
    match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(map)) => return lower(what, map, findings),
        Ok(_) => findings.problem(what, "it is no JSON object: it has to begin with {"),
        Err(error) => findings.problem(what, format!("it is no JSON: {error}")),
    }
    BTreeMap::new()
}

fn lower(
    what: &str,
    map: serde_json::Map<String, Value>,
    findings: &mut Findings,
) -> BTreeMap<String, Value> {
    let mut lowered = BTreeMap::new();
    for (key, value) in map {
        let key = key.to_lowercase();
        if lowered.contains_key(&key) {
            findings.problem(
                what,
                format!("the key {key:?} is given twice, in upper and in lower case: keep one"),
            );
            continue;
        }
        lowered.insert(key, value);
    }
    lowered
}

/// A section: its fields, and what the environment says instead of them.
pub(super) struct Section<'a> {
    path: String,
    fields: BTreeMap<String, Value>,
    variables: &'a BTreeMap<String, String>,
    read: BTreeSet<String>,
}

impl<'a> Section<'a> {
    /// The whole document. `variables` are those whose names begin with `SNET_`.
    pub fn root(fields: BTreeMap<String, Value>, variables: &'a BTreeMap<String, String>) -> Self {
        Self { path: String::new(), fields, variables, read: BTreeSet::new() }
    }

    /// A document that no variable changes.
    pub fn apart(path: impl Into<String>, fields: BTreeMap<String, Value>) -> Section<'static> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        Section { path: path.into(), fields, variables: &NONE, read: BTreeSet::new() }
    }

    /// A section of this one, and whether the document has it.
    pub fn section(&mut self, name: &str, findings: &mut Findings) -> (Self, bool) {
        let path = self.name_of(name);
        self.read.insert(name.to_owned());
        let (fields, there) = match self.fields.get(name) {
            None | Some(Value::Null) => (BTreeMap::new(), false),
            Some(Value::Object(map)) => (lower(&path, map.clone(), findings), true),
            Some(other) => {
                findings.problem(&path, format!("{other} is no section: write it in braces"));
                (BTreeMap::new(), true)
            }
        };
        (Self { path, fields, variables: self.variables, read: BTreeSet::new() }, there)
    }

    /// The field's full name.
    pub fn name_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// The field, from the environment if that has it.
    fn take(&mut self, name: &str) -> Option<Value> {
        self.read.insert(name.to_owned());
        let path = self.name_of(name).to_uppercase();
        let variable = |path: &str| self.variables.get(&format!("SNET_{path}"));
        if let Some(text) = variable(&path).or_else(|| variable(&path.replace('.', "_"))) {
            return Some(Value::String(text.clone()));
        }
        self.fields.get(name).filter(|value| !value.is_null()).cloned()
    }

    /// The field as `convert` understands it; what that has against its value is noted.
    fn field<T>(
        &mut self,
        name: &str,
        findings: &mut Findings,
        convert: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Option<T> {
        let value = self.take(name)?;
        convert(&value).map_err(|why| findings.problem(self.name_of(name), format!("{value} is {why}"))).ok()
    }

    /// A text; the empty one counts as not given.
    pub fn text(&mut self, name: &str, findings: &mut Findings) -> Option<String> {
        let text = self.field(name, findings, |value| match value {
            Value::String(text) => Ok(text.trim().to_owned()),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err("no text: write it in quotes".to_owned()),
        });
        text.filter(|text| !text.is_empty())
    }

    pub fn flag(&mut self, name: &str, findings: &mut Findings) -> Option<bool> {
        self.field(name, findings, |value| match value {
            Value::Bool(flag) => Ok(*flag),
            Value::String(text) if matches!(text.to_lowercase().as_str(), "true" | "t" | "1") => Ok(true),
            Value::String(text) if matches!(text.to_lowercase().as_str(), "false" | "f" | "0") => Ok(false),
            _ => Err("neither true nor false".to_owned()),
        })
    }

    pub fn port(&mut self, name: &str, findings: &mut Findings) -> Option<u16> {
        self.field(name, findings, |value| {
            let number = value.as_u64().and_then(|port| u16::try_from(port).ok());
            let port = number.or_else(|| value.as_str()?.trim().parse().ok());
            port.ok_or_else(|| "no port: write a number from 0 to 65535".to_owned())
        })
    }

    /// A length of time; zero counts as not given, as the daemon has it.
    pub fn duration(&mut self, name: &str, findings: &mut Findings) -> Option<Duration> {
        let duration = self.field(name, findings, |value| match value {
            Value::String(text) => duration::parse(text).map_err(|why| format!("no length of time: {why}")),
            Value::Number(number) if number.as_u64() == Some(0) => Ok(Duration::ZERO),
            _ => Err("no length of time: a length of time is a text with a unit, such as \"5s\"".to_owned()),
        });
        duration.filter(|duration| !duration.is_zero())
    }

    /// A list, or a text that stands for one; empty counts as not given.
    pub fn list(&mut self, name: &str, findings: &mut Findings) -> Option<Vec<String>> {
        let items = self.field(name, findings, |value| {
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
            items.ok_or_else(|| "no list of texts: write [\"...\", \"...\"]".to_owned())
        });
        items.filter(|items| !items.is_empty())
    }

    /// Notes the fields that nobody has read; of the whole document those that `ours` says are meant for us.
    pub fn report_unknown(&self, findings: &mut Findings, ours: impl Fn(&str) -> bool) {
        for name in self.fields.keys().filter(|name| !self.read.contains(*name) && ours(name)) {
            let known = self.read.iter().min_by_key(|known| levenshtein(known, name));
            let hint = known.filter(|known| levenshtein(known, name) <= TYPO_LETTERS_MAX);
            let hint = hint.map(|known| format!("; is {known} meant?")).unwrap_or_default();
            findings
                .notices
                .push(format!("{}: this key is not known and has no effect{hint}", self.name_of(name)));
        }
    }
}

/// Letters by which a misspelt name may differ.
pub(super) const TYPO_LETTERS_MAX: usize = 2;
