//! Server-side filters for reads and subscriptions of `$all`.

use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::streams::read_req::options::FilterOptions;
use quorate_eventstore_wire::eventstore::streams::read_req::options::filter_options::{
    Expression, Filter as By, Window,
};
use regex::{Regex, RegexBuilder};

use super::error::EventStoreError;
use super::http::query_parameter;

/// The default number of events examined between two checkpoints.
const WINDOW_DEFAULT: u32 = 32;
/// The maximum memory for one compiled regular expression.
const REGEX_BYTES_MAX: usize = 1 << 20;
/// The maximum length of a regular expression. Parsing can take thousands of times as much memory before the
/// compiled size limit applies.
const REGEX_TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
enum TextMatcher {
    Any,
    Prefixes(Vec<String>),
    Matches(Regex),
    /// Matches everything that does not start with the expression, which .NET writes as `^(?!...)`.
    Excludes(Regex),
}

/// A filter on either the event type or the stream name.
#[derive(Debug)]
pub(super) struct EventFilter {
    by_type: bool,
    text: TextMatcher,
    /// The number of events examined between two checkpoints.
    pub checkpoint_every: u64,
}

impl EventFilter {
    /// Returns a filter that matches every event.
    pub fn none() -> Self {
        Self { by_type: false, text: TextMatcher::Any, checkpoint_every: u64::MAX }
    }

    pub fn from_options(options: FilterOptions) -> Result<Self, EventStoreError> {
        let (by_type, expression) = match options.filter {
            Some(By::StreamIdentifier(expression)) => (false, expression),
            Some(By::EventType(expression)) => (true, expression),
            None => {
                return Err(EventStoreError::invalid(
                    "the filter must apply to either stream names or event types",
                ));
            }
        };
        let window = match options.window {
            Some(Window::Max(0)) => {
                return Err(EventStoreError::invalid("the filter's window must be at least 1"));
            }
            Some(Window::Max(max)) => max,
            Some(Window::Count(_)) | None => WINDOW_DEFAULT,
        };
        let multiplier = options.checkpoint_interval_multiplier;
        Ok(Self {
            by_type,
            text: TextMatcher::from_expression(expression)?,
            checkpoint_every: u64::from(window) * u64::from(multiplier),
        })
    }

    /// Parses the filter in the query string of `/streams/$all/filtered`.
    pub fn from_query(query: &str) -> Result<Self, EventStoreError> {
        let parameter =
            |name| percent_decode_str(query_parameter(query, name).unwrap_or_default()).decode_utf8_lossy();
        let parameter_equals = |name, value| parameter(name).eq_ignore_ascii_case(value);
        let regex = |regex: &str| Expression { regex: regex.to_owned(), prefix: Vec::new() };
        let (by_type, data) = (parameter_equals("context", "eventtype"), parameter("data"));
        let is_complete = (by_type || parameter_equals("context", "streamid")) && !data.is_empty();
        let (by_type, expression) = match () {
            () if parameter_equals("exclude-system-events", "true") => (true, regex("^[^$]")),
            () if is_complete && parameter_equals("type", "regex") => (by_type, regex(&data)),
            () if is_complete && parameter_equals("type", "prefix") => {
                (by_type, Expression { prefix: data.split(',').map(str::to_owned).collect(), ..regex("") })
            }
            () => {
                return Err(EventStoreError::invalid(
                    "a filter requires context=streamid|eventtype, type=regex|prefix and data",
                ));
            }
        };
        Ok(Self { by_type, text: TextMatcher::from_expression(expression)?, ..Self::none() })
    }

    pub fn matches(&self, stream: &[u8], kind: &str) -> bool {
        let stream = std::str::from_utf8(stream).unwrap_or_default();
        let text = if self.by_type { kind } else { stream };
        match &self.text {
            TextMatcher::Any => true,
            TextMatcher::Prefixes(prefixes) => prefixes.iter().any(|prefix| text.starts_with(prefix)),
            TextMatcher::Matches(regex) => regex.is_match(text),
            TextMatcher::Excludes(regex) => !regex.is_match(text),
        }
    }
}

impl TextMatcher {
    fn from_expression(expression: Expression) -> Result<Self, EventStoreError> {
        if !expression.prefix.is_empty() {
            return Ok(Self::Prefixes(expression.prefix));
        }
        if expression.regex.len() > REGEX_TEXT_BYTES_MAX {
            let message = format!(
                "the filter's regular expression exceeds {REGEX_TEXT_BYTES_MAX} bytes; a list of \
                 prefixes may be longer"
            );
            return Err(EventStoreError::invalid(message));
        }
        let compiled = |text: &str| {
            let regex = RegexBuilder::new(text).size_limit(REGEX_BYTES_MAX).build();
            regex.map_err(|error| {
                EventStoreError::invalid(format!("invalid filter expression {:?}: {error}", expression.regex))
            })
        };
        match excluded(&expression.regex) {
            Some(excluded) => Ok(Self::Excludes(compiled(&format!("^(?:{excluded})"))?)),
            None => Ok(Self::Matches(compiled(&expression.regex)?)),
        }
    }
}

/// Returns the excluded pattern if the expression consists of a single negative lookahead.
fn excluded(regex: &str) -> Option<&str> {
    let inner = regex.strip_prefix("^(?!")?;
    let inner =
        inner.strip_suffix(".*$").or_else(|| inner.strip_suffix(".*")).unwrap_or(inner).strip_suffix(')')?;
    // The final parenthesis must close the one that opened the lookahead.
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

    fn filter(regex: &str) -> Result<EventFilter, EventStoreError> {
        let expression = Expression { regex: regex.to_owned(), prefix: Vec::new() };
        EventFilter::from_options(FilterOptions {
            filter: Some(By::EventType(expression)),
            window: Some(Window::Max(10)),
            checkpoint_interval_multiplier: 5,
        })
    }

    #[test]
    fn default_client_exclusion_filter_works() {
        let filter = filter(r"^(?!(\$.+$|PersistentConfig\d+$|Result$))").expect("the filter is valid");
        assert_eq!(filter.checkpoint_every, 50);
        for (kind, is_match) in [
            ("OrderPlaced", true),
            ("$metadata", false),
            ("PersistentConfig1", false),
            ("Results", true),
            ("Result", false),
        ] {
            assert_eq!(filter.matches(b"any", kind), is_match, "{kind}");
        }
    }

    #[test]
    fn plain_expressions_work_and_invalid_ones_are_rejected() {
        let plain = filter(r"^[^\$].*").expect("the filter is valid");
        assert!(plain.matches(b"", "a") && !plain.matches(b"", "$a"));
        for bad in ["(", "a(?!b)", r"(\w{1000}){1000}", &"()".repeat(REGEX_TEXT_BYTES_MAX)] {
            assert!(filter(bad).is_err(), "{bad}");
        }
    }
}
