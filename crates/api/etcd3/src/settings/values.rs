//! The flag values that were set, their sources, and the notices to log once logging is initialized.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_server::settings::Notice;

use super::{Flag, FlagSupport, FlagValue, ValueKind, find};

/// The flags for which etcd uses its default if they are 0, as they are in generated configuration files.
const ZERO_MEANS_DEFAULT: [&str; 7] = [
    "auth-token-ttl",
    "bcrypt-cost",
    "experimental-watch-progress-notify-interval",
    "max-concurrent-streams",
    "self-signed-cert-validity",
    "snapshot-count",
    "watch-progress-notify-interval",
];

/// The source of a value. Later variants take precedence over earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueSource {
    File,
    Environment,
    Flag,
}

/// The error for an unsupported flag that was set to a non-default value. It holds the flag's name and the
/// reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{0} is not supported: {1}")]
pub struct UnsupportedFlagError(&'static str, &'static str);

/// The values by flag name. Flags that were not set have their defaults.
#[derive(Clone, Debug, Default)]
pub struct FlagValues {
    explicit: BTreeMap<&'static str, (FlagValue, ValueSource)>,
    pub(super) notices: Vec<Notice>,
}

impl FlagValues {
    /// Parses and stores a value for `flag`, unless it already has one from a source with higher precedence.
    pub(super) fn set(&mut self, flag: &'static Flag, text: &str, source: ValueSource) -> Result<(), String> {
        let is_choice = matches!(flag.kind, ValueKind::Choice(_));
        let value =
            if is_choice && text.is_empty() { flag.default_value() } else { flag.kind.parse(text)? };
        let is_zero = matches!(value, FlagValue::Uint(0) | FlagValue::Duration(0));
        let value =
            if is_zero && ZERO_MEANS_DEFAULT.contains(&flag.name) { flag.default_value() } else { value };
        let target = match flag.support {
            FlagSupport::Renamed(target) => {
                self.warn(format!("--{} is a deprecated alias of --{target}", flag.name));
                find(target).expect("a renamed flag's target is in the table").name
            }
            _ => flag.name,
        };
        if self.source(target) <= Some(source) {
            self.explicit.insert(target, (value, source));
        }
        Ok(())
    }

    /// Returns whether the user set this flag in any source.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    /// Returns the source of a flag's value, if it was set.
    #[must_use]
    pub fn source(&self, name: &str) -> Option<ValueSource> {
        self.explicit.get(name).map(|(_, source)| *source)
    }

    #[must_use]
    pub fn text(&self, name: &str) -> String {
        match self.value(name) {
            FlagValue::Text(text) => text,
            other => unreachable!("--{name} is not a text flag: {other:?}"),
        }
    }

    /// Returns a text value if it is not empty.
    #[must_use]
    pub fn non_empty_text(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// Returns the non-empty items of a comma-separated list. As in etcd, a repeated item counts once.
    #[must_use]
    pub fn list(&self, name: &str) -> Vec<String> {
        let (text, mut seen) = (self.text(name), BTreeSet::new());
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty() && seen.insert(*item));
        items.map(str::to_owned).collect()
    }

    #[must_use]
    pub fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            FlagValue::Bool(value) => value,
            other => unreachable!("--{name} is not a boolean flag: {other:?}"),
        }
    }

    #[must_use]
    pub fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            FlagValue::Uint(value) => value,
            other => unreachable!("--{name} is not an unsigned integer flag: {other:?}"),
        }
    }

    #[must_use]
    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            FlagValue::Int(value) => value,
            other => unreachable!("--{name} is not an integer flag: {other:?}"),
        }
    }

    /// Returns a duration. Negative values become zero.
    #[must_use]
    pub fn duration(&self, name: &str) -> Duration {
        match self.value(name) {
            FlagValue::Duration(nanoseconds) => Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0)),
            other => unreachable!("--{name} is not a duration flag: {other:?}"),
        }
    }

    fn value(&self, name: &str) -> FlagValue {
        match self.explicit.get(name) {
            Some((value, _)) => value.clone(),
            None => {
                find(name).unwrap_or_else(|| unreachable!("--{name} is not in the table")).default_value()
            }
        }
    }

    pub(super) fn warn(&mut self, text: String) {
        self.notices.push(Notice::warning(text));
    }

    /// Rejects unsupported flags, and returns the notices to log: deprecated aliases, ignored flags, and
    /// environment variables that were used or unrecognized.
    pub fn check_support(&self) -> Result<Vec<Notice>, UnsupportedFlagError> {
        let mut notices = self.notices.clone();
        for (name, (value, _)) in &self.explicit {
            let flag = find(name).expect("only flags in the table are stored");
            match flag.support {
                FlagSupport::Supported => {}
                FlagSupport::Renamed(_) => unreachable!("an alias's value is stored under its target"),
                FlagSupport::Unsupported(_) if *value == flag.default_value() || is_off(value) => {}
                FlagSupport::Unsupported(reason) => return Err(UnsupportedFlagError(name, reason)),
                FlagSupport::Ignored(reason) => {
                    notices.push(Notice::warning(format!("--{name} is accepted but ignored: {reason}")))
                }
            }
        }
        Ok(notices)
    }
}

/// Returns whether a value leaves its feature disabled.
fn is_off(value: &FlagValue) -> bool {
    matches!(value, FlagValue::Bool(false)) || *value == FlagValue::Text(String::new())
}
