//! The values of etcd 0.4's flags, merged from all sources.
//!
//! Invariant: a later source always overrides an earlier one, in this order: `/etc/etcd/etcd.conf`, the file
//! named by `-config`, the environment, the flags. `-peers-file` comes last and is read when the peers are
//! needed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_server::settings::go_flags::{FlagError, parse_flags};
use quorate_server::settings::{Notice, go_values};

use super::table::{FLAGS, Flag, ValueKind, find};

/// The system-wide configuration file, which is read if it exists.
pub const SYSTEM_FILE: &str = "/etc/etcd/etcd.conf";

/// An error from reading the settings.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error(transparent)]
    Flags(#[from] FlagError),
    #[error("invalid value {text:?} for {variable}: {reason}")]
    Variable { variable: String, text: String, reason: String },
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is not valid TOML: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("invalid value for {key:?} in the configuration file {path}: {reason}")]
    FileValue { path: PathBuf, key: String, reason: String },
}

/// The validated values by flag name, stored as text. Flags that were not set have their defaults.
#[derive(Clone, Debug, Default)]
pub struct FlagValues {
    explicit: BTreeMap<&'static str, String>,
    notices: Vec<Notice>,
    deprecation_warnings: Vec<String>,
}

impl FlagValues {
    /// Reads and merges all sources.
    pub fn gather(
        arguments: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
        system_file: &Path,
    ) -> Result<Self, ValueError> {
        let mut values = Self::default();
        // Flags have the highest precedence, but are parsed first because `-config` names a file to read.
        let flags = values.read_flags(arguments)?;
        if matches!(system_file.try_exists(), Ok(true)) {
            values.read_file(system_file)?;
        }
        if let Some((_, path)) =
            flags.iter().rev().find(|(flag, path)| flag.name == "config" && !path.is_empty())
        {
            values.read_file(Path::new(path))?;
        }
        values.read_environment(variables)?;
        values.explicit.extend(flags.into_iter().map(|(flag, text)| (flag.name, text)));
        values.warn_about_ignored_flags();
        Ok(values)
    }

    /// Parses the text of a configuration file. `path` identifies it in error messages.
    pub fn from_file_text(text: &str, path: &Path) -> Result<Self, ValueError> {
        let mut values = Self::default();
        values.read_file_text(text, path)?;
        values.warn_about_ignored_flags();
        Ok(values)
    }

    fn read_flags(&mut self, arguments: &[String]) -> Result<Vec<(&'static Flag, String)>, ValueError> {
        let mut parsed = Vec::new();
        let lookup = |name: &str| find(name).map(|flag| (flag, flag.kind == ValueKind::Bool));
        parse_flags(arguments, lookup, |flag, name, text| {
            if name != flag.name {
                self.deprecation_warnings.push(format!("[deprecated] use -{}, not -{name}", flag.name));
            }
            parsed.push((flag, canonicalize(flag.kind, text)?));
            Ok(())
        })?;
        Ok(parsed)
    }

    fn read_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), ValueError> {
        let variables: BTreeMap<String, String> = variables
            .into_iter()
            .filter(|(name, text)| name.starts_with("ETCD_") && !text.is_empty())
            .collect();
        for flag in FLAGS {
            for variable in flag.variables() {
                let Some(text) = variables.get(&variable) else { continue };
                // For a boolean variable, any value other than "0" and "false" is true.
                let text = match flag.kind {
                    ValueKind::Bool => (!matches!(text.as_str(), "0" | "false")).to_string(),
                    kind => canonicalize(kind, text).map_err(|reason| ValueError::Variable {
                        variable,
                        text: text.clone(),
                        reason,
                    })?,
                };
                self.explicit.insert(flag.name, text);
            }
        }
        let is_known = |name: &String| FLAGS.iter().any(|flag| flag.variables().contains(name));
        for unknown in variables.keys().filter(|name| !is_known(name)) {
            self.warn(format!("unrecognized environment variable {unknown}"));
        }
        Ok(())
    }

    fn read_file(&mut self, path: &Path) -> Result<(), ValueError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ValueError::Unreadable { path: path.to_owned(), source })?;
        self.read_file_text(&text, path)
    }

    fn read_file_text(&mut self, text: &str, path: &Path) -> Result<(), ValueError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| ValueError::Malformed {
            path: path.to_owned(),
            reason: error.to_string().trim_end().to_owned(),
        })?;
        self.read_section(path, "", &table)
    }

    fn read_section(&mut self, path: &Path, prefix: &str, table: &toml::Table) -> Result<(), ValueError> {
        for (name, value) in table {
            let key = format!("{prefix}{name}");
            if let toml::Value::Table(inner) = value
                && prefix.is_empty()
                && matches!(name.as_str(), "peer" | "cluster")
            {
                self.read_section(path, &format!("{name}."), inner)?;
                continue;
            }
            let Some(flag) = FLAGS.iter().find(|flag| flag.key().as_ref() == Some(&key)) else {
                self.warn(format!("unknown key {key:?} in the configuration file {}", path.display()));
                continue;
            };
            let text = toml_to_text(flag.kind, value).and_then(|text| canonicalize(flag.kind, &text));
            let text = text.map_err(|reason| ValueError::FileValue { path: path.to_owned(), key, reason })?;
            self.explicit.insert(flag.name, text);
        }
        Ok(())
    }

    fn warn_about_ignored_flags(&mut self) {
        for flag in FLAGS {
            if let Some(reason) = flag.ignored
                && self.text(flag.name) != flag.default
            {
                self.warn(format!("-{} is accepted but ignored: {reason}", flag.name));
            }
        }
    }

    fn warn(&mut self, text: String) {
        self.notices.push(Notice::warning(text));
    }

    /// Returns the warnings about deprecated flag names, which etcd 0.4 prints to standard error before
    /// logging starts.
    #[must_use]
    pub fn deprecation_warnings(&self) -> &[String] {
        &self.deprecation_warnings
    }

    #[must_use]
    pub fn notices(&self) -> &[Notice] {
        &self.notices
    }

    /// Returns a flag's value, or its default.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.explicit.get(name).map_or_else(|| find(name).map_or("", |flag| flag.default), String::as_str)
    }

    /// Returns a flag's value if it is not empty.
    #[must_use]
    pub fn non_empty_text(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    #[must_use]
    pub fn list(&self, name: &str) -> Vec<String> {
        split_list(self.text(name))
    }

    #[must_use]
    pub fn bool(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// Returns a count. A value that does not fit saturates at `u64::MAX`.
    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(u64::MAX)
    }

    #[must_use]
    pub fn seconds(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or(0.0)
    }
}

/// Splits a list at commas and newlines, and drops empty items.
#[must_use]
pub fn split_list(text: &str) -> Vec<String> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Validates a value and returns its canonical text, or the reason why it is invalid.
fn canonicalize(kind: ValueKind, text: &str) -> Result<String, String> {
    /// Ten years. A larger value is a mistake and would overflow time arithmetic.
    const SECONDS_MAX: f64 = 315_360_000.0;
    match kind {
        ValueKind::Text | ValueKind::List => Ok(text.to_owned()),
        ValueKind::Bool => go_values::bool(text).map(|value| value.to_string()),
        ValueKind::Count => match go_values::int(text)? {
            value if value < 0 => Err("must not be negative".to_owned()),
            value => Ok(value.to_string()),
        },
        ValueKind::Seconds => match text.parse::<f64>() {
            Ok(value) if (0.0..=SECONDS_MAX).contains(&value) => Ok(value.to_string()),
            Ok(_) => Err(format!("must be a number of seconds between 0 and {SECONDS_MAX}")),
            Err(_) => Err("must be a number of seconds".to_owned()),
        },
    }
}

fn toml_to_text(kind: ValueKind, value: &toml::Value) -> Result<String, String> {
    match (kind, value) {
        (ValueKind::Text | ValueKind::List, toml::Value::String(text)) => Ok(text.clone()),
        (ValueKind::List, toml::Value::Array(items)) => {
            let items: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            Ok(items.ok_or("must be a list of strings")?.join(","))
        }
        (ValueKind::Text, _) => Err("must be a string".to_owned()),
        (ValueKind::List, _) => Err("must be a list of strings".to_owned()),
        (ValueKind::Bool, toml::Value::Boolean(value)) => Ok(value.to_string()),
        (ValueKind::Bool, _) => Err("must be true or false".to_owned()),
        (ValueKind::Count | ValueKind::Seconds, toml::Value::Integer(value)) => Ok(value.to_string()),
        (ValueKind::Seconds, toml::Value::Float(value)) => Ok(value.to_string()),
        (ValueKind::Count, _) => Err("must be an integer".to_owned()),
        (ValueKind::Seconds, _) => Err("must be a number of seconds".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gather(
        arguments: &[&str],
        variables: &[(&str, &str)],
        files: &[&str],
    ) -> Result<FlagValues, ValueError> {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let mut arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let system = dir.path().join("etcd.conf");
        if let Some(text) = files.first() {
            std::fs::write(&system, text).expect("the configuration file can be written");
        }
        if let Some(text) = files.get(1) {
            let custom = dir.path().join("own.toml");
            std::fs::write(&custom, text).expect("the configuration file can be written");
            arguments.extend(["-config".to_owned(), custom.display().to_string()]);
        }
        let variables = variables.iter().map(|&(name, text)| (name.to_owned(), text.to_owned()));
        FlagValues::gather(&arguments, variables, &system)
    }

    #[test]
    fn each_source_overrides_the_previous_one() {
        let files = [
            "name = 'system'\naddr = 'system'\ndata_dir = 'system'",
            "addr = 'own'\ndata_dir = 'own'\n[peer]\naddr = 'own'",
        ];
        let values = gather(
            &["-data-dir", "flag"],
            &[("ETCD_DATA_DIR", "variable"), ("ETCD_PEER_ADDR", "variable")],
            &files,
        )
        .expect("the settings are valid");
        assert_eq!(values.text("name"), "system");
        assert_eq!(values.text("addr"), "own");
        assert_eq!(values.text("peer-addr"), "variable");
        assert_eq!(values.text("data-dir"), "flag");
        assert_eq!(values.text("peer-election-timeout"), "500", "an unset flag has its default");
        assert!(values.notices().is_empty());
    }

    #[test]
    fn deprecated_aliases_set_the_same_flags() {
        let values = gather(
            &["-s", "h:1", "-c=h:2", "-C", "a:1, b:2", "-d", "x", "-n", "m", "-maxsize", "3"],
            &[],
            &[],
        )
        .expect("the settings are valid");
        assert_eq!((values.text("peer-addr"), values.text("addr"), values.text("name")), ("h:1", "h:2", "m"));
        assert_eq!(values.list("peers"), ["a:1", "b:2"]);
        assert_eq!(values.count("cluster-active-size"), 3);
    }

    #[test]
    fn boolean_variable_is_false_only_for_0_and_false() {
        for (text, value) in [("0", false), ("false", false), ("no", true), ("1", true)] {
            let values = gather(&[], &[("ETCD_VERBOSE", text)], &[]).expect("the settings are valid");
            assert_eq!(values.bool("v"), value, "{text}");
        }
    }

    #[test]
    fn ignored_and_unknown_settings_are_reported() {
        let values = gather(
            &["-trace=*", "-snapshot=false", "-max-result-buffer", "1024"],
            &[("ETCD_NO_SUCH", "1")],
            &["nmae = 'x'\n[cluster]\nactive_size = 5\n"],
        )
        .expect("the settings are valid");
        let texts: Vec<&str> = values.notices().iter().map(|notice| notice.text.as_str()).collect();
        assert!(texts.iter().any(|text| text.starts_with("-trace is accepted but ignored")));
        assert!(texts.iter().any(|text| text.starts_with("-snapshot is accepted")));
        assert!(texts.contains(&"unrecognized environment variable ETCD_NO_SUCH"));
        assert!(texts.iter().any(|text| text.starts_with("unknown key \"nmae\"")));
        assert_eq!(texts.len(), 4, "setting a flag to its default produces no notice: {texts:?}");
        assert_eq!(values.count("cluster-active-size"), 5);
    }

    #[test]
    fn errors_name_the_setting_and_the_reason() {
        for (arguments, expected) in [
            (&["-no-such"][..], "flag provided but not defined: -no-such"),
            (&["-name"], "flag needs an argument: -name"),
            (
                &["-snapshot-count", "many"],
                "invalid value \"many\" for flag -snapshot-count: must be an integer",
            ),
            (
                &["-retry-interval=-1"],
                "invalid value \"-1\" for flag -retry-interval: must be a number of seconds between 0 \
                 and 315360000",
            ),
            (&["-r", "-2"], "invalid value \"-2\" for flag -r: must not be negative"),
            (&["-snapshot", "true"], "\"true\" is not a valid flag"),
        ] {
            assert_eq!(
                gather(arguments, &[], &[]).expect_err("the arguments are rejected").to_string(),
                expected
            );
        }
        let bad = gather(&[], &[("ETCD_RETRY_INTERVAL", "soon")], &[]).expect_err("the variable is rejected");
        assert_eq!(
            bad.to_string(),
            "invalid value \"soon\" for ETCD_RETRY_INTERVAL: must be a number of seconds"
        );
        let bad = gather(&[], &[], &["peers = 'a'\nname = 3"]).expect_err("the file is rejected").to_string();
        assert!(
            bad.starts_with("invalid value for \"name\" in the configuration file")
                && bad.ends_with("must be a string"),
            "{bad}"
        );
        assert!(matches!(gather(&[], &[], &["name = "]), Err(ValueError::Malformed { .. })));
        let missing = gather(&["-config", "/no/such/file"], &[], &[]);
        assert!(matches!(missing, Err(ValueError::Unreadable { .. })));
    }
}
