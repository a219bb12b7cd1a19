//! The merged option values, and the warnings about those that have no effect.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_server::settings::Notice;

use super::sources::GivenValue;
use super::table::{
    OptionSpec, OptionSupport, ValueKind, all_options, is_version_5_name, is_version_20_name,
};
use super::{flag_name, normalize_name, parse_bool};

/// The option values that were set explicitly, by canonical name, and the warnings collected so far.
#[derive(Default)]
pub(super) struct OptionValues {
    pub explicit: BTreeMap<&'static str, String>,
    pub notices: Vec<Notice>,
    /// Whether an option has a name that only version 5 and earlier know.
    pub has_version_5_option: bool,
    /// Whether an option has a name that was introduced in version 20 or later.
    pub has_version_20_option: bool,
}

impl OptionValues {
    /// Merges values that are listed in ascending order of precedence. Only the last value of an option counts.
    pub fn merge(given: &[GivenValue]) -> Result<Self, String> {
        let (mut values, mut unknown) = (Self::default(), Vec::new());
        for (index, value) in given.iter().enumerate() {
            let name = normalize_name(&value.name);
            let is_same = |later: &GivenValue| match (value.option(), later.option()) {
                (Some(row), Some(other)) if row.support == OptionSupport::Supported => {
                    row.names == other.names
                }
                _ => normalize_name(&later.name) == name,
            };
            let Some(row) = value.option() else {
                // KurrentDB ignores the sections of plugins that it lacks. Kubernetes defines variables that
                // begin with the name of each service.
                match (value.name.contains(':'), value.is_variable) {
                    (true, _) => {
                        values.warn(format!("{} has no effect: Quorate has no such plugin", value.origin))
                    }
                    (_, true) => values.warn(format!("{} is unknown, and is ignored", value.origin)),
                    _ => unknown.push(value.origin.as_str()),
                }
                continue;
            };
            values.has_version_5_option |= is_version_5_name(&name);
            values.has_version_20_option |= is_version_20_name(&name) || value.origin.contains("KURRENTDB_");
            if !given[index + 1..].iter().any(is_same) {
                values.set(row, value)?;
            }
        }
        if !unknown.is_empty() {
            let text = format!("unknown options: {}", unknown.join(", "));
            if !values.bool("AllowUnknownOptions") {
                return Err(format!("{text}. Pass --allow-unknown-options to ignore them"));
            }
            values.warn(text);
        }
        Ok(values)
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        self.notices.push(Notice::warning(text));
    }

    fn set(&mut self, row: &'static OptionSpec, given: &GivenValue) -> Result<(), String> {
        let GivenValue { value, origin, .. } = given;
        let is_valid = match row.kind {
            ValueKind::Bool => parse_bool(value).is_some(),
            ValueKind::Number => value.trim().parse::<i128>().is_ok(),
            ValueKind::Text => true,
        };
        if !is_valid && !value.is_empty() {
            let expected = if row.kind == ValueKind::Bool { "true or false" } else { "a number" };
            return Err(format!("{origin}: {value:?} is not {expected}"));
        }
        match row.support {
            _ if value.is_empty() => {}
            OptionSupport::Supported => {
                self.explicit.insert(row.names[0], value.clone());
            }
            OptionSupport::DefaultOnly(_) if value.trim().eq_ignore_ascii_case(row.default) => {}
            OptionSupport::DefaultOnly(reason) => return Err(format!("{origin}: {reason}")),
            // Disabling an unsupported feature changes nothing, so it needs no message.
            _ if parse_bool(value) == Some(false) => {}
            OptionSupport::Ignored(reason) => self.warn(format!("{origin} has no effect: {reason}")),
            OptionSupport::Rejected(reason) => return Err(format!("{origin}: {reason}")),
        }
        Ok(())
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    /// Gives an option a value, unless it already has one.
    pub fn set_default(&mut self, name: &'static str, value: impl ToString) {
        self.explicit.entry(name).or_insert_with(|| value.to_string());
    }

    pub fn text(&self, name: &str) -> &str {
        let default = || all_options().find(|row| row.names[0] == name).map_or("", |row| row.default);
        self.explicit.get(name).map_or_else(default, String::as_str).trim()
    }

    /// Returns a path option. Windows-style backslashes are accepted.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.explicit(name).map(|path| path.replace('\\', "/").into())
    }

    pub fn explicit(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(str::to_owned)
    }

    pub fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or(false)
    }

    pub fn number<T: TryFrom<i128>>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(text) = self.explicit(name) else { return Ok(None) };
        let number = text.parse::<i128>().ok().and_then(|number| T::try_from(number).ok());
        let direction = if text.starts_with('-') { "small" } else { "large" };
        number.map(Some).ok_or_else(|| format!("{}: {text} is too {direction}", flag_name(name)))
    }

    /// Returns an optional port. As in Event Store, 0 means that it is not set.
    pub fn port(&self, name: &str) -> Result<Option<u16>, String> {
        Ok(self.number(name)?.filter(|port| *port != 0))
    }

    /// Returns a duration in milliseconds that must be at least 1.
    pub fn millis(&self, name: &str) -> Result<Duration, String> {
        let millis = self.number::<u32>(name)?.filter(|millis| *millis > 0);
        let millis = millis.ok_or_else(|| format!("{} must be at least 1", flag_name(name)))?;
        Ok(Duration::from_millis(millis.into()))
    }

    /// Returns the `--what-if` output: each supported option with its value.
    pub fn what_if_page(&self) -> String {
        let used = all_options().filter(|row| {
            row.support == OptionSupport::Supported
                && !matches!(row.names[0], "WhatIf" | "Config" | "HealthCheck")
        });
        let mut page = String::new();
        for row in used {
            let default_marker = if self.explicit.contains_key(row.names[0]) { "" } else { "  (default)" };
            let is_secret = row.names[0].ends_with("Password") || row.names[0].ends_with("Secret");
            let value = if is_secret { "******" } else { self.text(row.names[0]) };
            page.push_str(&format!("{:<23} {value}{default_marker}\n", row.names[0]));
        }
        for notice in &self.notices {
            page.push_str(&format!("{}\n", notice.text));
        }
        page
    }
}
