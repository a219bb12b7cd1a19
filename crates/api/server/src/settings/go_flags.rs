//! Parses a command line with the syntax of Go's `flag` package.
//!
//! - `-x` and `--x` are equivalent.
//! - A value follows `=` or is the next argument. A boolean flag stands alone or takes `=value`.
//! - If a flag is repeated, the last value wins.
//! - Parsing stops at `--` and at the first argument that is not a flag.

/// An error in a command line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("invalid value {text:?} for flag -{name}: {reason}")]
    BadValue { name: String, text: String, reason: String },
    /// An unexpected positional argument.
    #[error("{0:?} is not a valid flag")]
    UnexpectedArgument(String),
}

impl FlagError {
    /// Returns the exit status for this error: 2 for a misused flag, as in Go's `flag` package, and 1
    /// otherwise.
    #[must_use]
    pub const fn exit_status(&self) -> u8 {
        match self {
            Self::UnexpectedArgument(_) => 1,
            _ => 2,
        }
    }
}

/// Parses `arguments`, which follow the subcommand, and calls `accept` with each flag, its name and its
/// value, in order. `accept` returns the reason if it rejects a value.
///
/// `find` looks up a flag and returns whether it is a boolean. The result is `false` if `-h` or `-help` is
/// given and `find` does not know it.
pub fn parse_flags<F>(
    arguments: &[String],
    find: impl Fn(&str) -> Option<(F, bool)>,
    mut accept: impl FnMut(F, &str, &str) -> Result<(), String>,
) -> Result<bool, FlagError> {
    let mut rest = arguments.iter().peekable();
    while let Some(argument) = rest.next() {
        let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Err(FlagError::UnexpectedArgument(argument.clone()));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.is_empty() {
            return rest.next().map_or(Ok(true), |extra| Err(FlagError::UnexpectedArgument(extra.clone())));
        }
        if body.starts_with('-') || body.starts_with('=') {
            return Err(FlagError::Syntax(argument.clone()));
        }
        let (name, inline) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        let Some((flag, is_bool)) = find(name) else {
            return if matches!(name, "h" | "help") {
                Ok(false)
            } else {
                Err(FlagError::Unknown(name.to_owned()))
            };
        };
        let text = match inline {
            Some(value) => value,
            None if is_bool => "true",
            // The value of `--console` is optional.
            None if name == "console" => {
                rest.next_if(|next| !next.starts_with('-')).map_or("true", |next| next)
            }
            None => rest.next().ok_or_else(|| FlagError::NoValue(name.to_owned()))?,
        };
        let bad_value = |reason| FlagError::BadValue { name: name.to_owned(), text: text.to_owned(), reason };
        accept(flag, name, text).map_err(bad_value)?;
    }
    Ok(true)
}
