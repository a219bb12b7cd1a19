//! KurrentDB's default secondary indexes. A client selects one with a stream prefix filter on `$all`.
//!
//! An index costs an ordinary append nothing, because it is read from the `$ce-` or `$et-` stream. Its
//! category does not depend on the settings, so the events that `$ce-NAME` lacks are listed in a virtual
//! stream `$idx-ce-NAME`, and a read merges the two. Likewise, `$idx-et-NAME` lists the events with invalid
//! JSON, which `$et-NAME` lacks.

use quorate_models::streams::{StoredEvent, last_position, revision_at_position, stream};
use quorate_net::grpc::Code;
use quorate_store::Tables;

use super::{CATEGORY_EVENTS, EVENT_TYPE};
use crate::CallContext;
use crate::appending::check_name;
use crate::error::EventStoreError;
use crate::reading::{AllStreamPage, PAGE_EVENTS};

pub(crate) const PREFIX: &str = "$idx-";
pub(super) const CATEGORY_PREFIX: &str = "$idx-ce-";
pub(super) const EVENT_TYPE_PREFIX: &str = "$idx-et-";

/// Returns whether the indexes cover an event. A reclaimed event has an empty type.
pub(super) fn is_indexed(stream: &str, kind: &str) -> bool {
    !stream.starts_with('$') && !kind.starts_with('$') && !kind.is_empty()
}

/// Returns the category under which a stream's events are indexed.
pub(super) fn category(stream: &str) -> &str {
    stream.split_once('-').map_or(stream, |(category, _)| category)
}

/// Fails if a client uses the name of an index as that of a stream, which would return only a part of it.
pub(crate) fn check_not_index(name: &str) -> Result<(), EventStoreError> {
    if !name.starts_with(PREFIX) {
        return Ok(());
    }
    Err(EventStoreError::invalid(format!(
        "'{name}' is an index, not a stream; use it as the stream prefix of a filter on $all"
    )))
}

#[derive(Debug)]
pub(crate) enum SecondaryIndex {
    All,
    Category(String),
    EventType(String),
}

impl SecondaryIndex {
    pub fn from_name(name: &str) -> Result<Self, EventStoreError> {
        check_name(name)?;
        if let Some(category) = name.strip_prefix(CATEGORY_PREFIX) {
            Ok(Self::Category(category.to_owned()))
        } else if let Some(kind) = name.strip_prefix(EVENT_TYPE_PREFIX) {
            Ok(Self::EventType(kind.to_owned()))
        } else if name == "$idx-all" {
            Ok(Self::All)
        } else {
            let message = format!("Index '{name}' not found.");
            Err(EventStoreError::with_exception("index-not-found", Code::NotFound, message)
                .with_trailer("index-name", name))
        }
    }

    pub fn contains(&self, stream: &str, kind: &str) -> bool {
        is_indexed(stream, kind)
            && match self {
                Self::All => true,
                Self::Category(name) => category(stream) == name,
                Self::EventType(name) => kind == name,
            }
    }
}

impl CallContext {
    /// Like [`Self::page_of_all`], but skips most events that the index does not contain.
    pub(crate) async fn page_of_index(
        &self,
        index: &SecondaryIndex,
        from: u64,
        backwards: bool,
    ) -> Result<AllStreamPage, EventStoreError> {
        let sources = match index {
            SecondaryIndex::All => return self.page_of_all(from, PAGE_EVENTS, backwards).await,
            SecondaryIndex::Category(name) => {
                vec![format!("{CATEGORY_EVENTS}{name}"), format!("{CATEGORY_PREFIX}{name}")]
            }
            SecondaryIndex::EventType(name) => {
                vec![format!("{EVENT_TYPE}{name}"), format!("{EVENT_TYPE_PREFIX}{name}")]
            }
        };
        // One query reads all rows, so that they show the same state.
        let snapshot = self.query_tables(|tables: &Tables| {
            let mut starts = Vec::new();
            for name in &sources {
                let row = stream(tables, name.as_bytes())?.unwrap_or_default();
                starts.push((revision_at_position(tables, &row, from)?, row));
            }
            Ok((starts, last_position(tables)))
        });
        let (starts, last) = snapshot.await?;
        let order =
            |stored: &StoredEvent| if backwards { u64::MAX - stored.position } else { stored.position };
        // The merged events are complete up to the earliest point at which a source has more.
        let (mut events, mut complete_until) = (Vec::new(), u64::MAX);
        for (mut boundary, row) in starts {
            let mut page = Vec::new();
            let end = if backwards { 0 } else { row.count };
            while page.is_empty() && boundary != end {
                let count = boundary.abs_diff(end).min(PAGE_EVENTS as u64);
                page = self.read_events(&row, boundary - u64::from(backwards), count, backwards).await?;
                boundary = if backwards { boundary - count } else { boundary + count };
            }
            if let Some(furthest) = page.last().filter(|_| boundary != end) {
                complete_until = complete_until.min(order(furthest));
            }
            events.extend(page);
        }
        events.retain(|stored| order(stored) <= complete_until);
        events.sort_unstable_by_key(order);
        events.iter_mut().for_each(|stored| stored.revision = stored.row.revision());
        let next = match events.last() {
            Some(furthest) => furthest.position + u64::from(!backwards),
            None if backwards => from,
            None => from.max(last + 1),
        };
        Ok(AllStreamPage { events, next })
    }
}
