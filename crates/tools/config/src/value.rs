//! The types of settings, and how each is read from a file or from text and written back.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_server::settings::go_values;
use toml::Value as Toml;
use tracing::level_filters::LevelFilter;

/// A value as it was written.
#[derive(Clone, Copy)]
pub(crate) enum Input<'a> {
    /// A value in a file. Paths in it are relative to `dir`, the file's directory.
    Toml { value: &'a Toml, dir: &'a Path },
    /// The value of a flag or a variable.
    Text(&'a str),
}

impl<'a> Input<'a> {
    fn mismatch(self, expected: &str) -> String {
        match self {
            Self::Toml { value: Toml::Integer(_), .. } => format!("expected {expected}, found an integer"),
            Self::Toml { value: Toml::Array(_), .. } => format!("expected {expected}, found a list"),
            Self::Toml { value: Toml::String(text), .. } => {
                format!("expected {expected}, found the string {text:?}")
            }
            Self::Toml { value, .. } => format!("expected {expected}, found a {}", value.type_str()),
            Self::Text(text) => format!("expected {expected}, found {text:?}"),
        }
    }

    fn as_str(self) -> Option<&'a str> {
        match self {
            Self::Toml { value, .. } => value.as_str(),
            Self::Text(text) => Some(text),
        }
    }

    /// Parses a string. `expected` describes the strings that `parse` accepts.
    pub fn parse<T>(self, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<T, String> {
        self.as_str().and_then(parse).ok_or_else(|| self.mismatch(expected))
    }

    fn resolve_path(self, path: &str) -> PathBuf {
        match self {
            Self::Toml { dir, .. } => dir.join(path),
            Self::Text(_) => path.into(),
        }
    }
}

/// The type of a setting.
pub(crate) trait Value: Sized {
    const IS_SECRET: bool = false;

    /// Returns the placeholder for the value in help text. It is empty for a switch.
    fn placeholder() -> String;
    fn read(input: Input<'_>) -> Result<Self, String>;
    /// Returns the value as it is written in a file, or `None` if it is not set.
    fn write(&self) -> Option<Toml>;

    fn secret(&mut self) -> Option<&mut Secret> {
        None
    }
}

/// A setting of any type.
pub(crate) trait Setting {
    fn is_secret(&self) -> bool;
    fn placeholder(&self) -> String;
    fn assign(&mut self, input: Input<'_>) -> Result<(), String>;
    fn to_toml(&self) -> Option<Toml>;
    fn as_secret(&mut self) -> Option<&mut Secret>;
}

impl<T: Value> Setting for T {
    fn is_secret(&self) -> bool {
        T::IS_SECRET
    }

    fn placeholder(&self) -> String {
        <T as Value>::placeholder()
    }

    fn assign(&mut self, input: Input<'_>) -> Result<(), String> {
        T::read(input).map(|value| *self = value)
    }

    fn to_toml(&self) -> Option<Toml> {
        self.write()
    }

    fn as_secret(&mut self) -> Option<&mut Secret> {
        self.secret()
    }
}

/// A function that receives the key, the help text and the value of a setting.
pub(crate) type Visitor<'a> = dyn FnMut(&str, &'static str, &mut dyn Setting) + 'a;

/// A setting, or a section of settings.
pub(crate) trait Node {
    fn visit(&mut self, key: &str, help: &'static str, visitor: &mut Visitor<'_>);
}

impl<T: Value> Node for T {
    fn visit(&mut self, key: &str, help: &'static str, visitor: &mut Visitor<'_>) {
        visitor(key, help, self);
    }
}

impl Value for bool {
    fn placeholder() -> String {
        String::new()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        match input {
            Input::Toml { value, .. } => value.as_bool(),
            Input::Text(text) => go_values::bool(text).ok(),
        }
        .ok_or_else(|| input.mismatch("true or false"))
    }

    fn write(&self) -> Option<Toml> {
        Some(Toml::Boolean(*self))
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Value for $integer {
            fn placeholder() -> String {
                "N".to_owned()
            }

            fn read(input: Input<'_>) -> Result<Self, String> {
                let number = match input {
                    Input::Toml { value, .. } => value.as_integer().map(i128::from),
                    Input::Text(text) => text.parse().ok(),
                };
                let number: i128 = number.ok_or_else(|| input.mismatch("an integer"))?;
                number.try_into().map_err(|_| format!("must be between {} and {}", Self::MIN, Self::MAX))
            }

            fn write(&self) -> Option<Toml> {
                Some(Toml::Integer(i64::try_from(*self as i128).unwrap_or(i64::MAX)))
            }
        }
    )*};
}
integers!(u16, u32, u64, usize, i32);

impl Value for String {
    fn placeholder() -> String {
        "TEXT".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        input.parse("a string", |text| Some(text.to_owned()))
    }

    fn write(&self) -> Option<Toml> {
        Some(Toml::String(self.clone()))
    }
}

impl Value for PathBuf {
    fn placeholder() -> String {
        "PATH".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        input.parse("a path", |text| (!text.is_empty()).then(|| input.resolve_path(text)))
    }

    /// The path is made absolute, so that a printed configuration can be stored in any directory.
    fn write(&self) -> Option<Toml> {
        Some(Toml::String(std::path::absolute(self).as_ref().unwrap_or(self).display().to_string()))
    }
}

impl Value for Duration {
    fn placeholder() -> String {
        "DURATION".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        input.parse(
            "a duration with a unit, such as \"500ms\", \"10s\", \"1h30m\" or \"7d\"",
            go_values::duration_or_days,
        )
    }

    fn write(&self) -> Option<Toml> {
        const SECOND: u128 = 1_000_000_000;
        let units = [("h", 3600 * SECOND), ("m", 60 * SECOND), ("s", SECOND), ("ms", 1_000_000), ("ns", 1)];
        let nanos = self.as_nanos().min(u128::from(i64::MAX.unsigned_abs()));
        Some(Toml::String(if nanos == 0 { "0s".to_owned() } else { with_largest_unit(nanos, &units) }))
    }
}

/// Formats a number with the first unit that divides it.
fn with_largest_unit(number: u128, units: &[(&str, u128)]) -> String {
    let unit = units.iter().find(|(_, factor)| number.is_multiple_of(*factor));
    unit.map_or_else(|| number.to_string(), |(name, factor)| format!("{}{name}", number / factor))
}

/// A number of bytes. It is written as an integer, or as a string with a unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl ByteSize {
    const BINARY_UNITS: [(&str, u128); 4] =
        [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    const DECIMAL_UNITS: [(&str, u128); 6] = [
        ("TB", 1_000_000_000_000),
        ("GB", 1_000_000_000),
        ("MB", 1_000_000),
        ("KB", 1000),
        ("B", 1),
        ("", 1),
    ];

    pub(crate) fn of(bytes: usize) -> Self {
        Self(bytes as u64)
    }

    pub(crate) fn as_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl Value for ByteSize {
    fn placeholder() -> String {
        "SIZE".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        if let Input::Toml { value: Toml::Integer(_), .. } = input {
            return u64::read(input).map(Self);
        }
        input.parse("a whole number of bytes, or a size such as \"512KiB\" or \"2GiB\"", |text| {
            let (digits, unit) =
                text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
            let mut units = Self::BINARY_UNITS.iter().chain(&Self::DECIMAL_UNITS);
            let (_, factor) = units.find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()))?;
            digits.parse::<u128>().ok()?.checked_mul(*factor)?.try_into().ok().map(Self)
        })
    }

    fn write(&self) -> Option<Toml> {
        match self.0 {
            bytes if bytes == 0 || !bytes.is_multiple_of(1024) => bytes.write(),
            bytes => Some(Toml::String(with_largest_unit(bytes.into(), &Self::BINARY_UNITS))),
        }
    }
}

impl Value for LevelFilter {
    fn placeholder() -> String {
        "debug|info|warn|error".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        input.parse("one of debug, info, warn, error", |text| text.parse().ok().filter(|_| text.len() > 1))
    }

    fn write(&self) -> Option<Toml> {
        Some(Toml::String(self.to_string().to_ascii_lowercase()))
    }
}

/// A destination of the log: a standard stream, the journal, or a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOutput(pub String);

impl LogOutput {
    pub(crate) fn is_file(&self) -> bool {
        !matches!(self.0.as_str(), "default" | "stderr" | "stdout" | "systemd/journal")
    }
}

impl Value for LogOutput {
    fn placeholder() -> String {
        "OUTPUT".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        let output = Self(String::read(input)?);
        Ok(if output.is_file() { Self(PathBuf::read(input)?.display().to_string()) } else { output })
    }

    fn write(&self) -> Option<Toml> {
        if self.is_file() { PathBuf::from(&self.0).write() } else { self.0.write() }
    }
}

impl<T: Value> Value for Option<T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn placeholder() -> String {
        <T as Value>::placeholder()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        T::read(input).map(Some)
    }

    fn write(&self) -> Option<Toml> {
        self.as_ref()?.write()
    }

    fn secret(&mut self) -> Option<&mut Secret> {
        self.as_mut()?.secret()
    }
}

/// In a file, a single item may be written without brackets. In text, commas separate the items.
impl<T: Value> Value for Vec<T> {
    fn placeholder() -> String {
        format!("{},...", <T as Value>::placeholder())
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        match input {
            Input::Toml { value: Toml::Array(items), dir } => {
                items.iter().map(|value| T::read(Input::Toml { value, dir })).collect()
            }
            Input::Toml { .. } => T::read(input).map(|item| vec![item]),
            Input::Text(text) => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                items.map(|item| T::read(Input::Text(item))).collect()
            }
        }
    }

    fn write(&self) -> Option<Toml> {
        Some(Toml::Array(self.iter().filter_map(T::write).collect()))
    }
}

/// A password or a token, with the place that it comes from.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    value: String,
    pub(crate) source: SecretSource,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SecretSource {
    Inline,
    File(PathBuf),
    Variable(String),
}

impl Secret {
    /// Returns a secret that was given directly. A printed configuration refers to the setting's own variable.
    #[must_use]
    pub fn inline(value: String) -> Self {
        Self { value, source: SecretSource::Inline }
    }

    /// Returns a secret that was read from the variable `name`. A printed configuration refers to that variable.
    #[must_use]
    pub fn from_variable(name: &str, value: String) -> Self {
        Self { value, source: SecretSource::Variable(name.to_owned()) }
    }

    pub(crate) fn reveal(&self) -> String {
        self.value.clone()
    }

    /// Reads the value from its file or variable. A line break at the end of a file is not part of it.
    pub(crate) fn load(&mut self, variable: &dyn Fn(&str) -> Option<String>) -> Result<(), String> {
        match &self.source {
            _ if !self.value.is_empty() => return Ok(()),
            SecretSource::Inline => {}
            SecretSource::File(path) => {
                let text = std::fs::read_to_string(path);
                let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
                self.value = text.trim_end_matches(['\r', '\n']).to_owned();
            }
            SecretSource::Variable(name) => {
                self.value = variable(name).ok_or_else(|| format!("the variable {name} is not set"))?;
            }
        }
        if self.value.is_empty() { Err("must not be empty".to_owned()) } else { Ok(()) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Secret").field("source", &self.source).finish_non_exhaustive()
    }
}

impl Value for Secret {
    const IS_SECRET: bool = true;

    fn placeholder() -> String {
        "SECRET".to_owned()
    }

    fn read(input: Input<'_>) -> Result<Self, String> {
        if let Some(text) = input.as_str() {
            return Ok(Self::inline(text.to_owned()));
        }
        let reference = match input {
            Input::Toml { value: Toml::Table(table), .. } if table.len() == 1 => table.iter().next(),
            _ => None,
        };
        let source = match reference.map(|(kind, name)| (kind.as_str(), name.as_str())) {
            Some(("file", Some(path))) => SecretSource::File(input.resolve_path(path)),
            Some(("env", Some(name))) => SecretSource::Variable(name.to_owned()),
            _ => return Err("expected a string, { file = \"PATH\" } or { env = \"VARIABLE\" }".to_owned()),
        };
        Ok(Self { value: String::new(), source })
    }

    fn write(&self) -> Option<Toml> {
        let (kind, name) = match &self.source {
            SecretSource::Inline => return None,
            SecretSource::File(path) => ("file", path.write()?),
            SecretSource::Variable(name) => ("env", name.write()?),
        };
        Some(Toml::Table([(kind.to_owned(), name)].into_iter().collect()))
    }

    fn secret(&mut self) -> Option<&mut Secret> {
        Some(self)
    }
}

/// Implements [`Value`] for an enum whose variants are written as words.
macro_rules! choices {
    ($($type:ty { $($word:literal => $variant:ident),* $(,)? })*) => {$(
        impl $crate::value::Value for $type {
            fn placeholder() -> String {
                [$($word),*].join("|")
            }

            fn read(input: $crate::value::Input<'_>) -> Result<Self, String> {
                input.parse(&format!("one of {}", [$($word),*].join(", ")), |text| match text {
                    $($word => Some(Self::$variant),)*
                    _ => None,
                })
            }

            fn write(&self) -> Option<toml::Value> {
                Some(toml::Value::from(match self { $(Self::$variant => $word,)* }))
            }
        }
    )*};
}

/// Declares sections of settings. A field's name is its key, its documentation is its help text, and its
/// default follows `=`.
macro_rules! sections {
    ($($(#[$meta:meta])* $section:ident {
        $($(#[doc = $help:literal])* $field:ident: $type:ty $(= $default:expr)?,)*
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $section {
            $($(#[doc = $help])* pub $field: $type,)*
        }

        #[allow(clippy::derivable_impls, reason = "only some sections have explicit defaults")]
        impl Default for $section {
            fn default() -> Self {
                Self { $($field: sections!(@default $($default)?),)* }
            }
        }

        impl $crate::value::Node for $section {
            fn visit(&mut self, prefix: &str, _: &'static str, visitor: &mut $crate::value::Visitor<'_>) {
                let dot = if prefix.is_empty() { "" } else { "." };
                $(
                    let key = format!("{prefix}{dot}{}", stringify!($field));
                    $crate::value::Node::visit(&mut self.$field, &key, concat!($($help),*), visitor);
                )*
            }
        }
    )*};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(crate) use {choices, sections};
