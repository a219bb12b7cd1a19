//! Which events of all a client wants.

use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::streams::read_req::options::FilterOptions;
use quorate_eventstore_wire::eventstore::streams::read_req::options::filter_options::{
    Expression, Filter as By, Window,
};
use regex::{Regex, RegexBuilder};

use super::http::of_query;
use super::refused::Refused;

/// Events that are looked at between two checkpoints, where a client does not say.
const WINDOW_DEFAULT: u32 = 32;
/// Memory that one expression may take.
const REGEX_BYTES_MAX: usize = 1 << 20;
/// Its text: reading it may take thousands of times as much, before that bound is looked at.
const REGEX_TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
enum Text {
    Any,
    Prefixes(Vec<String>),
    Matches(Regex),
    /// What .NET writes as `^(?!...)`: everything that does not begin so.
    Excludes(Regex),
}

#[derive(Debug)]
pub(super) struct Filter {
    by_type: bool,
    text: Text,
    /// So many events are looked at from one checkpoint to the next.
    pub checkpoint_every: u64,
}

impl Filter {
    /// Takes everything.
    pub fn none() -> Self {
        Self { by_type: false, text: Text::Any, checkpoint_every: u64::MAX }
    }

    pub fn read(options: FilterOptions) -> Result<Self, Refused> {
        let (by_type, expression) = match options.filter {
            Some(By::StreamIdentifier(expression)) => (false, expression),
            Some(By::EventType(expression)) => (true, expression),
            None => {
                return Err(Refused::invalid(
                    "a filter says whether it is for streams or for types of events",
                ));
            }
        };
        let window = match options.window {
            Some(Window::Max(0)) => return Err(Refused::invalid("a filter's window has to hold an event")),
            Some(Window::Max(max)) => max,
            Some(Window::Count(_)) | None => WINDOW_DEFAULT,
        };
        let multiplier = options.checkpoint_interval_multiplier;
        Ok(Self {
            by_type,
            text: Text::read(expression)?,
            checkpoint_every: u64::from(window) * u64::from(multiplier),
        })
    }

    /// As the query of `/streams/$all/filtered` says it.
    pub fn of_query(query: &str) -> Result<Self, Refused> {
        let said = |name| percent_decode_str(of_query(query, name).unwrap_or_default()).decode_utf8_lossy();
        let is = |name, value| said(name).eq_ignore_ascii_case(value);
        let regex = |regex: &str| Expression { regex: regex.to_owned(), prefix: Vec::new() };
        let (by_type, data) = (is("context", "eventtype"), said("data"));
        let is_whole = (by_type || is("context", "streamid")) && !data.is_empty();
        let (by_type, expression) = match () {
            () if is("exclude-system-events", "true") => (true, regex("^[^$]")),
            () if is_whole && is("type", "regex") => (by_type, regex(&data)),
            () if is_whole && is("type", "prefix") => {
                (by_type, Expression { prefix: data.split(',').map(str::to_owned).collect(), ..regex("") })
            }
            () => {
                return Err(Refused::invalid(
                    "a filter has context=streamid|eventtype, type=regex|prefix and data",
                ));
            }
        };
        Ok(Self { by_type, text: Text::read(expression)?, ..Self::none() })
    }

    pub fn takes(&self, stream: &[u8], kind: &str) -> bool {
        let stream = std::str::from_utf8(stream).unwrap_or_default();
        let text = if self.by_type { kind } else { stream };
        match &self.text {
            Text::Any => true,
            Text::Prefixes(prefixes) => prefixes.iter().any(|prefix| text.starts_with(prefix)),
            Text::Matches(regex) => regex.is_match(text),
            Text::Excludes(regex) => !regex.is_match(text),
        }
    }
}

impl Text {
    fn read(expression: Expression) -> Result<Self, Refused> {
        if !expression.prefix.is_empty() {
            return Ok(Self::Prefixes(expression.prefix));
        }
        if expression.regex.len() > REGEX_TEXT_BYTES_MAX {
            let why = format!(
                "a filter's expression has {REGEX_TEXT_BYTES_MAX} bytes at most; a list of prefixes may be longer"
            );
            return Err(Refused::invalid(why));
        }
        let compiled = |text: &str| {
            let regex = RegexBuilder::new(text).size_limit(REGEX_BYTES_MAX).build();
            regex.map_err(|error| {
                Refused::invalid(format!("the filter {:?} can't be used: {error}", expression.regex))
            })
        };
        match excluded(&expression.regex) {
            Some(excluded) => Ok(Self::Excludes(compiled(&format!("^(?:{excluded})"))?)),
            None => Ok(Self::Matches(compiled(&expression.regex)?)),
        }
    }
}

/// What an expression excludes that is a negative look-ahead and nothing else.
fn excluded(regex: &str) -> Option<&str> {
    let inner = regex.strip_prefix("^(?!")?;
    let inner =
        inner.strip_suffix(".*$").or_else(|| inner.strip_suffix(".*")).unwrap_or(inner).strip_suffix(')')?;
    // The bracket at the end has to be the one that was opened first.
    let (mut depth, mut escaped) = (0_i32, false);
    for char in inner.chars() {
        match char {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        if depth < 0 {
            return None;
        }
    }
    (depth == 0).then_some(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(regex: &str) -> Result<Filter, Refused> {
        let expression = Expression { regex: regex.to_owned(), prefix: Vec::new() };
        Filter::read(FilterOptions {
            filter: Some(By::EventType(expression)),
            window: Some(Window::Max(10)),
            checkpoint_interval_multiplier: 5,
        })
    }

    #[test]
    fn what_clients_exclude_by_default_is_excluded() {
        let filter = filter(r"^(?!(\$.+$|PersistentConfig\d+$|Result$))").expect("it is understood");
        assert_eq!(filter.checkpoint_every, 50);
        for (kind, taken) in [
            ("OrderPlaced", true),
            ("$metadata", false),
            ("PersistentConfig1", false),
            ("Results", true),
            ("Result", false),
        ] {
            assert_eq!(filter.takes(b"any", kind), taken, "{kind}");
        }
    }

    #[test]
    fn other_expressions_are_as_they_are_and_absurd_ones_refused() {
        let plain = filter(r"^[^\$].*").expect("it is understood");
        assert!(plain.takes(b"", "a") && !plain.takes(b"", "$a"));
        for bad in ["(", "a(?!b)", r"(\w{1000}){1000}", &"()".repeat(REGEX_TEXT_BYTES_MAX)] {
            assert!(filter(bad).is_err(), "{bad}");
        }
    }
}
