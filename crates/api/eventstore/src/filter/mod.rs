//! Server-side filters for reads and subscriptions of `$all`.

mod pattern;

use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::streams::read_req::options::FilterOptions;
use quorate_eventstore_wire::eventstore::streams::read_req::options::filter_options::{
    Expression, Filter as By, Window,
};

use self::pattern::Pattern;
use super::error::EventStoreError;
use super::http::query_parameter;
use super::virtual_streams::indexes::{self, SecondaryIndex};

/// The default number of events examined between two checkpoints.
const WINDOW_DEFAULT: u32 = 32;

#[derive(Debug)]
enum TextMatcher {
    Any,
    Prefixes(Vec<String>),
    Matches(Pattern),
    Index(SecondaryIndex),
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
    /// Returns the filter of a request that has none.
    pub fn none() -> Self {
        Self { by_type: false, text: TextMatcher::Any, checkpoint_every: u64::MAX }
    }

    /// Compiles a filter. That can take milliseconds, so the caller must have been authorized.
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
        let text = TextMatcher::from_expression(expression, by_type)?;
        let checkpoint_every = match text {
            TextMatcher::Index(_) => u64::MAX,
            _ => u64::from(window) * u64::from(options.checkpoint_interval_multiplier),
        };
        Ok(Self { by_type, text, checkpoint_every })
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
        Ok(Self { by_type, text: TextMatcher::from_expression(expression, by_type)?, ..Self::none() })
    }

    /// Returns the secondary index that the filter selects, if any.
    pub fn index(&self) -> Option<&SecondaryIndex> {
        if let TextMatcher::Index(index) = &self.text { Some(index) } else { None }
    }

    pub fn matches(&self, stream: &[u8], kind: &str) -> bool {
        let stream = std::str::from_utf8(stream).unwrap_or_default();
        // A persistent subscription to `$all` would otherwise receive the events that it has parked.
        if stream.starts_with("$persistentsubscription-$all::") && stream.ends_with("-parked") {
            return false;
        }
        let text = if self.by_type { kind } else { stream };
        match &self.text {
            TextMatcher::Any => true,
            TextMatcher::Prefixes(prefixes) => prefixes.iter().any(|prefix| text.starts_with(prefix)),
            TextMatcher::Matches(pattern) => pattern.is_match(text),
            TextMatcher::Index(index) => index.contains(stream, kind),
        }
    }
}

impl TextMatcher {
    fn from_expression(expression: Expression, by_type: bool) -> Result<Self, EventStoreError> {
        let has_index =
            !by_type && expression.prefix.iter().any(|prefix| prefix.starts_with(indexes::PREFIX));
        match &expression.prefix[..] {
            [] => Pattern::new(&expression.regex).map(Self::Matches).map_err(|error| {
                EventStoreError::invalid(format!("the filter's regular expression is invalid: {error}"))
            }),
            [name] if has_index => SecondaryIndex::from_name(name).map(Self::Index),
            _ if has_index => Err(EventStoreError::invalid(
                "Index reads only work with one index name and cannot be combined with stream prefixes or \
                 other indexes",
            )),
            _ => Ok(Self::Prefixes(expression.prefix)),
        }
    }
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
        for bad in ["(", "a(?!b)", r"(\w{1000}){1000}", &"()".repeat(pattern::TEXT_BYTES_MAX)] {
            assert!(filter(bad).is_err(), "{bad}");
        }
    }
}
