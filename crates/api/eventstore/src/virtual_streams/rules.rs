//! The rules by which events are listed in virtual streams, and the settings of the system projections that
//! change them.
//!
//! Invariant: an event that is appended after a change of the settings was acknowledged is listed by the new
//! settings, whichever node receives it.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use quorate_models::streams::{Command, NAME_BYTES_MAX, NewEvent};
use quorate_net::json;
use serde::{Deserialize, Serialize};

use super::{
    ALL_STREAMS, CATEGORY_EVENTS, CATEGORY_STREAMS, CORRELATION, CORRELATION_PROPERTY, DELETIONS, EVENT_TYPE,
    indexes, is_deletion, json_syntax,
};
use crate::EventStoreState;
use crate::error::EventStoreError;
use crate::metadata::metadata_target;
use crate::projections::storage::{VersionedValue, check_unchanged};
use crate::record::{EventContent, LINK};

/// The stream whose last event holds the [`SystemSettings`].
pub(crate) const SETTINGS_STREAM: &str = "$projections-$system";

const BY_CATEGORY: &str = "$by_category";
const BY_CORRELATION_ID: &str = "$by_correlation_id";
const STREAM_BY_CATEGORY: &str = "$stream_by_category";
/// The system projections, whose virtual streams always exist.
pub(crate) const SYSTEM_PROJECTIONS: [&str; 5] =
    [BY_CATEGORY, BY_CORRELATION_ID, "$by_event_type", STREAM_BY_CATEGORY, ALL_STREAMS];

/// The system projections whose query was updated, by name.
pub(crate) type SystemSettings = BTreeMap<String, SystemQuery>;

/// The query of a system projection, which is a setting and not a script.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SystemQuery {
    pub query: String,
    /// The number of times that the query was updated.
    pub version: u64,
    /// Whether events exist that were listed by another rule.
    pub has_older_events: bool,
}

/// Returns the query that a system projection has until it is updated.
pub(crate) fn default_query(name: &str) -> &'static str {
    match name {
        BY_CATEGORY | STREAM_BY_CATEGORY => "first\r\n-",
        BY_CORRELATION_ID => r#"{"correlationIdProperty":"$correlationId"}"#,
        _ => "",
    }
}

/// Where a stream's name is split to get its category.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CategorySeparator {
    First(char),
    Last(char),
}

impl CategorySeparator {
    fn parse(query: &str) -> Option<Self> {
        let (direction, separator) = query.trim().split_once('\n').unwrap_or(("last", query.trim()));
        let separator = separator.parse().ok()?;
        match direction.trim().to_ascii_lowercase().as_str() {
            "first" => Some(Self::First(separator)),
            "last" => Some(Self::Last(separator)),
            _ => None,
        }
    }

    fn category(self, stream: &str) -> Option<&str> {
        let (category, _) = match self {
            Self::First(separator) => stream.split_once(separator)?,
            Self::Last(separator) => stream.rsplit_once(separator)?,
        };
        (!category.is_empty()).then_some(category)
    }
}

/// Returns the value of a metadata property as the text that names its `$bc-` stream.
pub(crate) fn correlation_id(metadata: &[u8], property: &str) -> Option<String> {
    if metadata.is_empty() {
        return None;
    }
    match json::selected_fields(metadata, &[property])?.get(property)?.get() {
        "true" => Some("True".to_owned()),
        "false" => Some("False".to_owned()),
        number if number.parse::<f64>().is_ok() => Some(number.to_owned()),
        other => serde_json::from_str(other).ok(),
    }
}

/// The parsed settings of the system projections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListingRules {
    /// The number of events in [`SETTINGS_STREAM`] when it had these settings.
    version: u64,
    event_categories: CategorySeparator,
    stream_categories: CategorySeparator,
    pub correlation_property: String,
}

impl Default for ListingRules {
    fn default() -> Self {
        Self {
            version: 0,
            event_categories: CategorySeparator::First('-'),
            stream_categories: CategorySeparator::First('-'),
            correlation_property: CORRELATION_PROPERTY.to_owned(),
        }
    }
}

impl ListingRules {
    /// Parses the settings. Fails with a description of the expected format if a query is invalid.
    pub fn new(settings: &VersionedValue<SystemSettings>) -> Result<Self, EventStoreError> {
        let mut rules = Self { version: settings.count, ..Self::default() };
        for (name, SystemQuery { query, .. }) in &settings.value {
            let invalid = |format| EventStoreError::invalid(format!("the query of {name} must be {format}"));
            let separator = || {
                CategorySeparator::parse(query).ok_or_else(|| {
                    invalid("'first' or 'last', then one separator character on a second line")
                })
            };
            match name.as_str() {
                BY_CATEGORY => rules.event_categories = separator()?,
                STREAM_BY_CATEGORY => rules.stream_categories = separator()?,
                _ if query.trim().is_empty() => {}
                BY_CORRELATION_ID => {
                    rules.correlation_property = json::field(query.as_bytes(), "correlationIdProperty")
                        .ok_or_else(|| invalid(r#"like {"correlationIdProperty": "NAME"}"#))?;
                }
                _ => return Err(invalid("empty, because it has no settings")),
            }
        }
        Ok(rules)
    }

    /// Adds the virtual streams to the events of a command. If that depended on the settings and the command
    /// is an append, also adds a check that they are still current, and returns its index.
    pub fn list_events(&self, command: &mut Command) -> Option<usize> {
        match command {
            Command::Append(append) => {
                let mut has_listed_events = false;
                for write in &mut append.writes {
                    let Some(stream) = listed_stream(&write.stream) else { continue };
                    for (index, event) in write.events.iter_mut().enumerate() {
                        if self.list_event(stream, event) && index == 0 {
                            write.virtual_streams_if_new = self.streams_of_first_event(stream);
                        }
                    }
                    has_listed_events = true;
                }
                if has_listed_events {
                    append.checks.push(check_unchanged(SETTINGS_STREAM, self.version));
                    return Some(append.checks.len() - 1);
                }
            }
            Command::Tombstone { stream, event, .. } => {
                self.list_event(listed_stream(stream)?, event);
            }
            Command::Import(import) => {
                for imported in &mut import.events {
                    let Some(stream) = listed_stream(&imported.stream) else { continue };
                    if self.list_event(stream, &mut imported.event) {
                        imported.virtual_streams_if_new = self.streams_of_first_event(stream);
                    }
                }
            }
            _ => {}
        }
        None
    }

    /// Adds the virtual streams to an event. Returns false if the system projections skip it, which they do
    /// if it is marked as JSON and is not. The indexes still cover such an event.
    fn list_event(&self, stream: &str, event: &mut NewEvent) -> bool {
        let Some(content) = EventContent::decode(event.record.clone()) else { return false };
        let (target, kind) = (metadata_target(stream), content.kind());
        let names = &mut event.virtual_streams;
        if content.is_json && !json_syntax::is_valid(&content.data) {
            if indexes::is_indexed(stream, kind) {
                names.extend(stream_name(indexes::CATEGORY_PREFIX, indexes::category(stream)));
                names.extend(stream_name(indexes::EVENT_TYPE_PREFIX, kind));
            }
            return false;
        }
        let is_deletion = is_deletion(stream, &content);
        let category = match target {
            Some(target) => self.event_categories.category(target).filter(|_| is_deletion),
            None => self.event_categories.category(stream),
        };
        names.extend(category.and_then(|category| stream_name(CATEGORY_EVENTS, category)));
        if is_deletion {
            names.push(DELETIONS.into());
        } else if kind != LINK {
            names.extend(stream_name(EVENT_TYPE, kind));
        }
        if kind != LINK {
            let correlation = correlation_id(&content.custom, &self.correlation_property);
            names.extend(correlation.and_then(|id| stream_name(CORRELATION, &id)));
        }
        if indexes::is_indexed(stream, kind) && category != Some(indexes::category(stream)) {
            names.extend(stream_name(indexes::CATEGORY_PREFIX, indexes::category(stream)));
        }
        true
    }

    fn streams_of_first_event(&self, stream: &str) -> Vec<Bytes> {
        let category = self.stream_categories.category(stream).filter(|_| metadata_target(stream).is_none());
        let of_category = category.and_then(|category| stream_name(CATEGORY_STREAMS, category));
        std::iter::once(ALL_STREAMS.into()).chain(of_category).collect()
    }
}

/// Returns the name if the stream's events are listed, which holds for user streams and their metadata.
fn listed_stream(name: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(name).ok()?;
    (!metadata_target(name).unwrap_or(name).starts_with('$')).then_some(name)
}

/// Joins a name, unless it would be too long for any client to request.
fn stream_name(prefix: &str, rest: &str) -> Option<Bytes> {
    (prefix.len() + rest.len() <= NAME_BYTES_MAX).then(|| [prefix, rest].concat().into())
}

/// The rules that this node read last. They may be out of date.
#[derive(Default)]
pub(crate) struct CachedRules(RwLock<Arc<ListingRules>>);

impl CachedRules {
    pub fn get(&self) -> Arc<ListingRules> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl EventStoreState {
    /// Returns the rules in this node's tables, and updates the cache.
    pub(crate) async fn load_rules(&self) -> Result<Arc<ListingRules>, EventStoreError> {
        let cached = self.rules.get();
        if self.stream_row(SETTINGS_STREAM).await?.map_or(0, |row| row.count) == cached.version {
            return Ok(cached);
        }
        let rules = Arc::new(ListingRules::new(&self.load_value(SETTINGS_STREAM).await?)?);
        *self.rules.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&rules);
        Ok(rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(name: &str, query: &str) -> Result<ListingRules, EventStoreError> {
        let query = SystemQuery { query: query.to_owned(), ..SystemQuery::default() };
        ListingRules::new(&VersionedValue { value: [(name.to_owned(), query)].into(), count: 0 })
    }

    fn listed(rules: &ListingRules, stream: &str, [kind, custom, data]: [&'static str; 3]) -> Vec<Bytes> {
        let is_json = data.starts_with('{');
        let content = EventContent { is_json, kind: kind.into(), custom: custom.into(), data: data.into() };
        let mut event = NewEvent { id: [0; 16], virtual_streams: Vec::new(), record: content.encode() };
        if let Some(stream) = listed_stream(stream.as_bytes()) {
            rules.list_event(stream, &mut event);
        }
        event.virtual_streams
    }

    #[test]
    fn events_are_listed_as_the_system_projections_would() {
        let (correlated, deleting) = (r#"{"$correlationId": 7}"#, r#"{"$tb": 9223372036854775807}"#);
        for (stream, event, expected) in [
            ("a-b-1", ["T", correlated, ""], &["$ce-a", "$et-T", "$bc-7"][..]),
            ("a-1", ["$>", correlated, "0@b"], &["$ce-a"]),
            ("a-1", ["T", correlated, "{"], &["$idx-ce-a", "$idx-et-T"]),
            ("a", ["T", "", ""], &["$et-T", "$idx-ce-a"]),
            ("-a", ["T", r#"{"$correlationId": null}"#, ""], &["$et-T", "$idx-ce-"]),
            ("a-1", ["$streamDeleted", "", ""], &["$ce-a", "$et-$deleted"]),
            ("$$a-1", ["$metadata", "", deleting], &["$ce-a", "$et-$deleted"]),
            ("$$a-1", ["$metadata", "", r#"{"$tb": 3}"#], &["$et-$metadata"]),
            ("$$$ce-a", ["$metadata", "", deleting], &[]),
            ("$own-1", ["T", correlated, ""], &[]),
        ] {
            assert_eq!(listed(&ListingRules::default(), stream, event), expected, "{stream} {event:?}");
        }
    }

    #[test]
    fn queries_set_the_separator_and_the_correlation_property() {
        let with = |name, query| rules(name, query).expect("the query is valid");
        for query in ["last\r\n-", " LAST\n-\n", "-"] {
            assert_eq!(
                listed(&with(BY_CATEGORY, query), "a-b-1", ["T", "", ""]),
                ["$ce-a-b", "$et-T", "$idx-ce-a"]
            );
        }
        let first_events = with(STREAM_BY_CATEGORY, "first\n.").streams_of_first_event("a-b.c.d");
        assert_eq!(first_events, ["$streams", "$category-a-b"]);
        let by_trace = with(BY_CORRELATION_ID, r#"{"correlationIdProperty": "trace"}"#);
        assert_eq!(listed(&by_trace, "a-1", ["T", r#"{"trace": "x"}"#, ""]), ["$ce-a", "$et-T", "$bc-x"]);
        for name in SYSTEM_PROJECTIONS {
            assert_eq!(with(name, default_query(name)), ListingRules::default());
            assert!(rules(name, "middle\n-").is_err(), "{name}");
        }
    }
}
