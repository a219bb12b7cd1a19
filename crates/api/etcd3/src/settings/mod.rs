//! The flags of `quorate server`. One table drives the command line, the environment and the configuration
//! file.
//!
//! Invariants:
//!
//! - Every flag that etcd 3.4 to 3.7 accepts appears in the table exactly once, with etcd's default.
//! - No setting is silently ignored. It takes effect, is rejected, or produces a notice that it has no
//!   effect.
//! - Values from all sources are parsed in one place, [`ValueKind::parse`].

mod addresses;
mod auth_token;
mod auto_compaction;
mod command_line;
mod config_file;
mod discovery;
mod environment;
mod feature_gates;
mod help;
mod member;
mod table;
mod values;

use quorate_server::settings::go_values;

pub use auth_token::AuthTokenError;
pub use auto_compaction::RetentionError;
pub use command_line::{ParsedCommandLine, read};
pub use config_file::ConfigFileError;
pub use discovery::DiscoverySettingsError;
pub use environment::EnvVariableError;
pub use help::{INTRODUCTION, USAGE_HINT, flag_help, page};
pub use member::{Settings, SettingsError};
pub use table::all;
pub use values::{FlagValues, UnsupportedFlagError, ValueSource};

/// The section of `--help` in which a flag is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagGroup {
    Member,
    Clustering,
    Security,
    Auth,
    Logging,
    Observability,
    Limits,
    Features,
    Unsafe,
    Discovery,
    Quorate,
    Legacy,
}

impl FlagGroup {
    /// All groups with their titles, in the order of the help page.
    const ALL: [(Self, &'static str); 12] = [
        (Self::Member, "Member"),
        (Self::Clustering, "Clustering"),
        (Self::Logging, "Logging"),
        (Self::Limits, "Limits and timeouts"),
        (Self::Quorate, "Quorate-specific (environment: QUORATE_...)"),
        (Self::Security, "Transport security"),
        (Self::Auth, "Authentication"),
        (Self::Observability, "Metrics, profiling and tracing"),
        (Self::Features, "Compaction, checks and feature gates"),
        (Self::Discovery, "Discovery"),
        (Self::Unsafe, "Unsafe"),
        (Self::Legacy, "Legacy flags"),
    ];

    /// Defines a supported flag in this group.
    const fn flag(
        self,
        name: &'static str,
        kind: ValueKind,
        default: &'static str,
        help: &'static str,
    ) -> Flag {
        Flag { group: self, name, kind, default, support: FlagSupport::Supported, help }
    }

    #[must_use]
    pub fn title(self) -> &'static str {
        Self::ALL.iter().find(|(group, _)| *group == self).expect("every group is on the help page").1
    }
}

/// How Quorate treats a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagSupport {
    /// The flag works as its help text describes.
    Supported,
    /// The feature is deliberately absent. Any value other than the default is rejected with this advice.
    Unsupported(&'static str),
    /// The flag is accepted, and a notice with this reason says that it has no effect.
    Ignored(&'static str),
    /// The flag is a deprecated alias. Its value is assigned to the named flag, with a notice.
    Renamed(&'static str),
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Bool,
    /// A signed 64-bit integer.
    Int,
    /// An unsigned 64-bit integer.
    Uint,
    /// A duration in Go's notation, such as `100ms` or `1h30m`. In a configuration file it is an integer
    /// number of nanoseconds.
    Duration,
    Text,
    /// A comma-separated list. A configuration file may also use a YAML list.
    List,
    Choice(&'static [&'static str]),
    /// Feature gates, such as `Name=true,Other=false`. A configuration file may also use a YAML map.
    Gates,
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagValue {
    Bool(bool),
    Int(i64),
    Uint(u64),
    /// Nanoseconds. Go's notation allows negative durations.
    Duration(i64),
    Text(String),
}

impl ValueKind {
    /// Parses `text` as Go's flag package would.
    pub fn parse(self, text: &str) -> Result<FlagValue, String> {
        match self {
            Self::Bool => go_values::bool(text).map(FlagValue::Bool),
            Self::Int => go_values::int(text).map(FlagValue::Int),
            Self::Uint => go_values::uint(text).map(FlagValue::Uint),
            Self::Duration => go_values::duration(text).map(FlagValue::Duration),
            Self::Text | Self::List => Ok(FlagValue::Text(text.to_owned())),
            Self::Gates => feature_gates::check(text).map(|()| FlagValue::Text(text.to_owned())),
            Self::Choice(choices) => match choices.iter().find(|choice| choice.eq_ignore_ascii_case(text)) {
                Some(&choice) => Ok(FlagValue::Text(choice.to_owned())),
                None => Err(format!("must be one of: {}", choices.join(", "))),
            },
        }
    }

    /// Returns the placeholder for a value of this type on the help page.
    #[must_use]
    pub const fn placeholder(self) -> &'static str {
        match self {
            Self::Bool => "",
            Self::Int | Self::Uint => " N",
            Self::Duration => " DURATION",
            Self::Text => " TEXT",
            Self::List => " A,B,...",
            Self::Choice(_) => " CHOICE",
            Self::Gates => " GATE=BOOL,...",
        }
    }
}

/// The definition of one flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub group: FlagGroup,
    pub name: &'static str,
    pub kind: ValueKind,
    /// The default, in command-line notation. An empty string can also mean that there is none.
    pub default: &'static str,
    pub support: FlagSupport,
    pub help: &'static str,
}

impl Flag {
    /// Marks the flag as accepted but ignored, for the given reason.
    const fn ignored(self, reason: &'static str) -> Self {
        Self { support: FlagSupport::Ignored(reason), ..self }
    }

    /// Marks the flag as unsupported, for the given reason.
    const fn unsupported(self, reason: &'static str) -> Self {
        Self { support: FlagSupport::Unsupported(reason), ..self }
    }

    /// Returns the flag's environment variable: `ETCD_...`, or `QUORATE_...` for Quorate's own flags.
    #[must_use]
    pub fn variable(&self) -> String {
        let prefix = if self.group == FlagGroup::Quorate { "QUORATE_" } else { "ETCD_" };
        format!("{prefix}{}", self.name.to_uppercase().replace(['-', '.'], "_"))
    }

    /// Returns the parsed default.
    ///
    /// # Panics
    /// Panics if the default is invalid. A test parses every default in the table.
    #[must_use]
    pub fn default_value(&self) -> FlagValue {
        match (self.kind, self.default) {
            (ValueKind::Choice(_), "") => FlagValue::Text(String::new()),
            (kind, default) => kind.parse(default).expect("every default in the table is valid"),
        }
    }
}

/// Finds a flag by name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}
