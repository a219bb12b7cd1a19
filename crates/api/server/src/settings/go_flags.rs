//! Reads a command line in the syntax of Go's `flag` package.
//!
//! `-x` and `--x` are the same; a value follows after `=` or as the next argument; a boolean stands alone or has
//! `=value`; the last of repeated flags wins; reading stops at the first argument that is no flag, and at `--`.

/// Why a command line can't be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("invalid value {text:?} for flag -{name}: {reason}")]
    BadValue { name: String, text: String, reason: String },
    /// An argument that is no flag, where none is expected.
    #[error("{0:?} is not a valid flag")]
    Extra(String),
}

impl ReadError {
    /// The process's exit status: 2 for a misused flag, as Go's flag package has it, else 1.
    #[must_use]
    pub const fn exit_status(&self) -> u8 {
        match self {
            Self::Extra(_) => 1,
            _ => 2,
        }
    }
}

/// Walks over `arguments`, which come after the subcommand, and hands each flag with its name and text to `take`, in order; that
/// says why it refuses a text. `find` knows a table's flags, and which of them are booleans. Returns false where help is asked for
/// by a flag that the table does not have.
pub fn walk<F>(
    arguments: &[String],
    find: impl Fn(&str) -> Option<(F, bool)>,
    mut take: impl FnMut(F, &str, &str) -> Result<(), String>,
) -> Result<bool, ReadError> {
    let mut rest = arguments.iter().peekable();
    while let Some(argument) = rest.next() {
        let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Err(ReadError::Extra(argument.clone()));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.is_empty() {
            return rest.next().map_or(Ok(true), |extra| Err(ReadError::Extra(extra.clone())));
        }
        if body.starts_with('-') || body.starts_with('=') {
            return Err(ReadError::Syntax(argument.clone()));
        }
        let (name, inline) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        let Some((flag, is_bool)) = find(name) else {
            return if matches!(name, "h" | "help") {
                Ok(false)
            } else {
                Err(ReadError::Unknown(name.to_owned()))
            };
        };
        let text = match inline {
            Some(value) => value,
            None if is_bool => "true",
            // It may stand alone, or before a value.
            None if name == "console" => {
                rest.next_if(|next| !next.starts_with('-')).map_or("true", |next| next)
            }
            None => rest.next().ok_or_else(|| ReadError::NoValue(name.to_owned()))?,
        };
        let bad = |reason| ReadError::BadValue { name: name.to_owned(), text: text.to_owned(), reason };
        take(flag, name, text).map_err(bad)?;
    }
    Ok(true)
}
