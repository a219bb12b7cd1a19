//! Reads stream rows and events from the paged tables, loading leaves and bodies off the network thread.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use futures_util::stream::{self, Stream, StreamExt as _};
use quorate_models::streams::{self, AppendCommand, ExpectedState, StoredEvent, StreamRow};
use quorate_store::{BodyError, BodyLocation, MissingLeaf, Tables};

use super::EventStoreState;
use super::error::{EventStoreError, STOPPED};
use super::record::EventContent;

/// The maximum number of disk reads that one request has outstanding.
const CONCURRENT_READS_MAX: usize = 8;
/// Events above this size are loaded one at a time, so that reading ahead holds little memory.
const READ_AHEAD_EVENT_BYTES_MAX: usize = 32 << 10;
/// The maximum number of stream rows that are looked up under one acquisition of the tables' lock.
const ROWS_PER_LOCK_MAX: usize = 256;
/// The maximum number of events that one query looks up. A query starts again if a leaf is missing, so it
/// would never finish if its leaves did not fit in the cache together.
const EVENTS_PER_QUERY_MAX: u64 = 256;

/// The revisions that one query of a longer read covers.
#[derive(Debug, PartialEq, Eq)]
struct QueryPart {
    first: u64,
    count: u64,
}

/// Splits a read of a stream with `stream_count` revisions into queries.
fn query_parts(
    stream_count: u64,
    revision: u64,
    max: u64,
    backwards: bool,
) -> impl Iterator<Item = QueryPart> {
    let available = if backwards && revision < stream_count {
        revision + 1
    } else {
        stream_count.saturating_sub(revision)
    };
    let total = max.min(available);
    (0..total).step_by(EVENTS_PER_QUERY_MAX as usize).map(move |done| QueryPart {
        first: if backwards { revision - done } else { revision + done },
        count: EVENTS_PER_QUERY_MAX.min(total - done),
    })
}

/// An event with its content.
pub(super) struct LoadedEvent<'a> {
    pub stored: &'a StoredEvent,
    /// The name of the stream that the event was appended to.
    pub stream: bytes::Bytes,
    pub content: EventContent,
}

impl EventStoreState {
    /// Runs a query against the tables, loading missing leaves and retrying until it succeeds.
    pub(super) async fn query_tables<T>(
        &self,
        query: impl Fn(&Tables) -> Result<T, MissingLeaf>,
    ) -> Result<T, EventStoreError> {
        loop {
            let attempt = query(&self.handle.store().read());
            match attempt {
                Ok(value) => return Ok(value),
                // Boxed, so that it does not enlarge the future of every request.
                Err(MissingLeaf(leaf)) => Box::pin(self.load_leaf(leaf)).await?,
            }
        }
    }

    async fn load_leaf(&self, location: BodyLocation) -> Result<(), EventStoreError> {
        match self.handle.blocking(move |store| store.load(location)).await {
            // If the leaf has been rewritten in the meantime, the retry requests its new location.
            Some(Ok(_) | Err(BodyError::SegmentDeleted { .. })) => Ok(()),
            // The local copy is unreadable, so fetch it from the other members.
            Some(Err(_)) => Ok(self.handle.load(location).await.map(drop)?),
            None => Err(STOPPED.into()),
        }
    }

    async fn load_leaves(&self, leaves: BTreeSet<BodyLocation>) -> Result<(), EventStoreError> {
        let mut leaves = Vec::from_iter(leaves);
        while !leaves.is_empty() {
            let batch = leaves.split_off(leaves.len().saturating_sub(CONCURRENT_READS_MAX));
            let loads: Vec<_> = batch.into_iter().map(|leaf| self.load_leaf(leaf)).collect();
            join_all(loads).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Returns the row of a stream or virtual stream, or `None` if it has never had events or metadata.
    pub(super) async fn stream_row(&self, name: &str) -> Result<Option<StreamRow>, EventStoreError> {
        self.query_tables(|tables| streams::stream(tables, name.as_bytes())).await
    }

    /// Loads the leaves of the streams that an append writes to. On this member, the append then does not make
    /// other commands wait for the disk, and a corrupt leaf fails the request instead of stopping the member.
    pub(super) async fn prefetch_streams(&self, append: &AppendCommand) -> Result<(), EventStoreError> {
        let may_be_new =
            append.writes.iter().filter(|write| !matches!(write.expected, ExpectedState::Revision(_)));
        let of_new_streams = may_be_new.flat_map(|write| &write.virtual_streams_if_new);
        let mut names: Vec<_> =
            append.validated_streams().chain(append.virtual_streams()).chain(of_new_streams).collect();
        names.sort_unstable();
        names.dedup();
        for start in (0..names.len()).step_by(ROWS_PER_LOCK_MAX) {
            let missing: BTreeSet<_> = {
                let tables = self.handle.store().read();
                let batch = names[start..].iter().take(ROWS_PER_LOCK_MAX);
                batch.filter_map(|name| Some(streams::stream(&tables, name).err()?.0)).collect()
            };
            if !missing.is_empty() {
                Box::pin(self.load_leaves(missing)).await?;
            }
        }
        Ok(())
    }

    /// Runs [`streams::read_stream`], loading the leaves of the events concurrently. The caller must hold a
    /// pin until it has loaded their content.
    pub(super) async fn read_events(
        &self,
        row: &StreamRow,
        revision: u64,
        max: u64,
        backwards: bool,
    ) -> Result<Vec<StoredEvent>, EventStoreError> {
        if max <= EVENTS_PER_QUERY_MAX {
            return self.read_events_at_once(row, revision, max, backwards).await;
        }
        let mut events = Vec::new();
        for part in query_parts(row.count, revision, max, backwards) {
            events.extend(self.read_events_at_once(row, part.first, part.count, backwards).await?);
        }
        Ok(events)
    }

    async fn read_events_at_once(
        &self,
        row: &StreamRow,
        revision: u64,
        max: u64,
        backwards: bool,
    ) -> Result<Vec<StoredEvent>, EventStoreError> {
        let read = |tables: &Tables| streams::read_stream(tables, row, revision, max, backwards);
        let attempt = read(&self.handle.store().read());
        if let Ok(events) = attempt {
            return Ok(events);
        }
        let missing = |tables: &Tables| streams::missing_event_leaves(tables, row, revision, max, backwards);
        let missing = self.query_tables(missing).await?;
        Box::pin(self.load_leaves(missing)).await?;
        self.query_tables(read).await
    }

    /// Loads the content of events concurrently, and yields them in order.
    pub(super) fn load_events<'a>(
        &'a self,
        events: &'a [StoredEvent],
    ) -> impl Stream<Item = Result<LoadedEvent<'a>, EventStoreError>> + Send + Unpin + 'a {
        let are_small = events.iter().all(|stored| stored.content_bytes() <= READ_AHEAD_EVENT_BYTES_MAX);
        let loads: Vec<_> = events.iter().map(|stored| self.load_event(stored)).collect();
        stream::iter(loads).buffered(if are_small { CONCURRENT_READS_MAX } else { 1 }).boxed()
    }

    async fn load_event<'a>(&self, stored: &'a StoredEvent) -> Result<LoadedEvent<'a>, EventStoreError> {
        let (stream, content) = self.content(stored).await?;
        Ok(LoadedEvent { stored, stream, content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reads_are_split_and_stay_within_the_stream() {
        let parts = |revision, max, backwards| -> Vec<[u64; 2]> {
            query_parts(1000, revision, max, backwards).map(|part| [part.first, part.count]).collect()
        };
        assert_eq!(parts(10, 300, false), [[10, 256], [266, 44]]);
        assert_eq!(parts(700, u64::MAX, false), [[700, 256], [956, 44]]);
        assert_eq!(parts(299, 4096, true), [[299, 256], [43, 44]]);
        assert!(parts(1000, 4096, true).is_empty() && parts(u64::MAX, 4096, false).is_empty());
    }
}
