//! Access to the history backlog for the writer that stores it outside the cluster. Objects are returned in
//! order, in the form that clients see.
//!
//! A writer stores its position together with the data that it wrote, and reports the position to the cluster
//! afterward.

use std::sync::Arc;
use std::time::Duration;

use prometheus::IntGauge;
use quorate_admin::overview::all_colonies;
use quorate_colonies_wire::objects;
use quorate_member::MemberHandle;
use quorate_models::jobs::tables::JOBS_BACKLOG;
use quorate_models::jobs::{
    self, BacklogEntry, HistoryItem, Identity, JobsAction, ObjectId, ObjectNumber, StoredObject,
};
use quorate_net::json::{estimated_tree_bytes, fields};
use serde_json::value::RawValue;

use super::admin::render_colony;
use super::error::ColoniesError;
use super::listing::ObjectQuery;
use super::{Colonies, ColoniesState, Config};

const PAGE_ENTRIES_MAX: usize = 1000;
/// A page ends with the first entry that takes it over this size.
const PAGE_BYTES: usize = 4 << 20;
/// A process counts as at least this fraction of its parsed form, which can be a hundred times its text.
const TREE_BYTES_PER_PAGE_BYTE: usize = 16;
/// A process is written without its input if that would take more memory when parsed. The history has the same
/// data as the outputs of its parents.
const INPUT_TREE_BYTES_MAX: usize = 128 << 20;
/// A census has this many executors of a colony, and this many bytes of their capabilities and allocations.
const CENSUS_EXECUTORS_MAX: usize = 50_000;
const CENSUS_DOCUMENT_BYTES_MAX: u64 = 32 << 20;
/// How long a removal waits for the history to catch up with the objects that it removes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why the backlog cannot currently be read or truncated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HistoryError(String);

impl From<ColoniesError> for HistoryError {
    fn from(error: ColoniesError) -> Self {
        Self(error.message)
    }
}

/// The progress of a history: the last entry that it contains.
///
/// A cluster that is restored from a backup or recovered from a lagging member reuses positions, but with
/// later times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryMark {
    /// The entry's position in the backlog.
    pub position: u64,
    /// Wall clock time in nanoseconds.
    pub time_ns: u64,
}

impl HistoryMark {
    fn covers(self, entry: &BacklogEntry) -> bool {
        (entry.time_ns, entry.position) <= (self.time_ns, self.position)
    }
}

/// A batch of backlog entries. Objects that a client has removed in the meantime are omitted.
#[derive(Clone, Debug, Default)]
pub struct HistoryPage {
    /// The position of the last entry examined.
    pub through: u64,
    /// The history's progress once this page is written.
    pub mark: HistoryMark,
    /// The number of entries before this page that the backlog has dropped.
    pub missed: u64,
    /// The processes to write to the history.
    pub processes: Vec<objects::Process>,
    /// The process graphs to write to the history.
    pub graphs: Vec<objects::ProcessGraph>,
    /// The log entries to write to the history.
    pub logs: Vec<objects::Log>,
}

/// The state of a colony at one point in time.
#[derive(Clone, Debug)]
pub struct ColonyCensus {
    /// The colony.
    pub colony: objects::Colony,
    /// The colony's statistics.
    pub statistics: objects::Statistics,
    /// The colony's executors.
    pub executors: Vec<objects::Executor>,
}

/// A reader of the history backlog on one member.
pub struct HistoryBacklog {
    shared: Arc<ColoniesState>,
    backlog_len: IntGauge,
    backlog_age: IntGauge,
}

impl HistoryBacklog {
    /// Returns the backlog of the member behind `handle`.
    #[must_use]
    pub fn new(handle: MemberHandle) -> Self {
        let [backlog_len, backlog_age] = [
            ("quorate_colonies_history_backlog", "Number of entries waiting to be written to the history."),
            (
                "quorate_colonies_history_backlog_age_seconds",
                "Age of the oldest entry waiting to be written to the history.",
            ),
        ]
        .map(|(name, help)| {
            let gauge = IntGauge::new(name, help).expect("the name is valid");
            // If a member has two readers, only the first one's metrics are exported.
            drop(handle.metrics().registry.register(Box::new(gauge.clone())));
            gauge
        });
        Self { shared: Colonies::new(handle, Config::default()).shared, backlog_len, backlog_age }
    }

    /// Returns an ID that distinguishes this cluster's positions from those of other clusters.
    #[must_use]
    pub fn cluster(&self) -> String {
        ObjectId::new(self.shared.id_salt(), ObjectNumber(0)).to_string()
    }

    /// Returns whether this member is the leader of a cluster that has a history.
    #[must_use]
    pub fn is_writer(&self) -> bool {
        let handle = &self.shared.handle;
        handle.status().is_leader && jobs::policy(&handle.store().read()).backlog_max > 0
    }

    /// Returns the number of waiting entries, and updates the member's backlog metrics.
    pub fn update_metrics(&self) -> u64 {
        let tables = self.shared.handle.store().read();
        let (backlog_len, oldest) = (tables.len(JOBS_BACKLOG), jobs::backlog(&tables, 0, 1).pop());
        let nanos = oldest.map_or(0, |oldest| super::recurring::now_nanos().saturating_sub(oldest.time_ns));
        self.backlog_age.set((nanos / 1_000_000_000).cast_signed());
        self.backlog_len.set(i64::try_from(backlog_len).unwrap_or(i64::MAX));
        backlog_len
    }

    /// Returns the oldest waiting entries, skipping those that the history already has according to `mark`.
    pub async fn page(&self, mark: HistoryMark) -> Result<HistoryPage, HistoryError> {
        self.shared.read_index().await?;
        let (entries, through) = {
            let tables = self.shared.handle.store().read();
            (jobs::backlog(&tables, 0, PAGE_ENTRIES_MAX), jobs::written_position(&tables))
        };
        let missed = entries.first().map_or(0, |_| through.saturating_sub(mark.position));
        let (mut page, mut bytes) = (HistoryPage { through, mark, missed, ..HistoryPage::default() }, 0);
        for entry in entries {
            page.through = entry.position;
            if !mark.covers(&entry) {
                bytes += self.add_to_page(&mut page, entry).await?;
                page.mark = HistoryMark { position: entry.position, time_ns: entry.time_ns };
            }
            if bytes > PAGE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    /// Adds an entry to the page and returns its approximate size in bytes.
    async fn add_to_page(&self, page: &mut HistoryPage, entry: BacklogEntry) -> Result<usize, ColoniesError> {
        let (shared, store) = (&self.shared, self.shared.handle.store());
        match entry.item {
            HistoryItem::Process(number) => {
                let Some(json) = shared.render_process(number).await? else { return Ok(0) };
                let json = without_large_input(json, INPUT_TREE_BYTES_MAX);
                let process = serde_json::from_str(json.get());
                page.processes.push(
                    process.map_err(|error| {
                        ColoniesError::new(500, format!("cannot parse a process: {error}"))
                    })?,
                );
                Ok(json
                    .get()
                    .len()
                    .max(estimated_tree_bytes(json.get().as_bytes()) / TREE_BYTES_PER_PAGE_BYTE))
            }
            HistoryItem::Graph(number) => {
                let Some(graph) = jobs::get_graph(&store.read(), number) else { return Ok(0) };
                let rendered = shared.render_graph(shared.colony_name(graph.colony).as_str(), number).await?;
                let parts = rendered.as_ref().map_or(0, |graph| graph.nodes.len() + graph.edges.len());
                page.graphs.extend(rendered);
                Ok(parts * super::response_budget::PART_BYTES)
            }
            HistoryItem::Log { colony, log_index } => {
                let _pin = store.pin();
                let Some(log) = jobs::log(&store.read(), colony, entry.time_ns, log_index) else {
                    return Ok(0);
                };
                page.logs.push(shared.render_log(colony, &log, shared.load_text(log.message).await?));
                Ok(log.message.len as usize)
            }
        }
    }

    /// Reports that the history has durably stored everything up to this position.
    pub async fn mark_written(&self, through: u64) -> Result<(), HistoryError> {
        self.shared
            .propose(Identity::default(), JobsAction::MarkWritten { through })
            .await
            .map_err(ColoniesError::from)?;
        Ok(())
    }

    /// Returns the current state of all colonies.
    pub async fn census(&self) -> Result<Vec<ColonyCensus>, HistoryError> {
        let (shared, store) = (&self.shared, self.shared.handle.store());
        shared.read_index().await?;
        let _pin = store.pin();
        let (colonies, mut all) = (all_colonies(&store.read()), Vec::new());
        for colony in colonies {
            let (mut statistics, mut executors) = (objects::Statistics::default(), Vec::new());
            shared.add_colony_statistics(colony.number, &mut statistics).await;
            let query = ObjectQuery { max: CENSUS_EXECUTORS_MAX, ..ObjectQuery::all(colony.number, b"") };
            let mut stored = shared.select_objects::<jobs::Executor>(query, |_| true).await?;
            omit_documents_beyond(&mut stored, CENSUS_DOCUMENT_BYTES_MAX);
            for executor in stored {
                executors.push(shared.render_executor(&colony.value.name, &executor).await?);
            }
            all.push(ColonyCensus { colony: render_colony(&colony.value), statistics, executors });
        }
        Ok(all)
    }
}

/// Removes the input of a rendered process if its parsed form would exceed `tree_bytes_max`.
fn without_large_input(process: Box<RawValue>, tree_bytes_max: usize) -> Box<RawValue> {
    let is_large = |json: &RawValue| estimated_tree_bytes(json.get().as_bytes()) > tree_bytes_max;
    if !is_large(&process) {
        return process;
    }
    let mut fields = fields(process.get().as_bytes()).expect("a process is an object");
    fields.retain(|name, value| name != "in" || !is_large(value));
    serde_json::value::to_raw_value(&fields).expect("the process is serializable")
}

/// Drops the references to the documents that do not fit in a total of `bytes_max`.
fn omit_documents_beyond<O>(objects: &mut [StoredObject<O>], bytes_max: u64) {
    let mut free_bytes = bytes_max;
    for object in objects {
        object.body = object.body.filter(|body| u64::from(body.len) <= free_bytes);
        free_bytes -= object.body.map_or(0, |body| u64::from(body.len));
    }
}

impl ColoniesState {
    /// Waits briefly for the history to catch up with everything that has finished so far. The timeout keeps
    /// an unavailable database from blocking the caller.
    pub(super) async fn wait_for_history(&self) {
        let store = self.handle.store();
        if jobs::policy(&store.read()).backlog_max == 0 || self.read_index().await.is_err() {
            return;
        }
        let (last, mut visible) = (jobs::last_position(&store.read()), self.handle.visible());
        let caught_up = async {
            while jobs::written_position(&store.read()) < last && visible.changed().await.is_ok() {}
        };
        drop(tokio::time::timeout(REMOVAL_TIMEOUT, caught_up).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_input_that_is_large_when_parsed_is_omitted() {
        let json = r#"{"in":[{"":0},{"":0},{"":0}],"out":[{"":0},{"":0},{"":0}]}"#;
        let lens = |tree_bytes_max| {
            let raw = RawValue::from_string(json.to_owned()).expect("the text is valid JSON");
            let process: objects::Process =
                serde_json::from_str(without_large_input(raw, tree_bytes_max).get())
                    .expect("the process can be parsed");
            [process.input.len(), process.out.len()]
        };
        assert_eq!([1000, 3000, 10_000].map(lens), [[0, 3], [3, 3], [3, 3]]);
    }

    #[test]
    fn documents_are_loaded_only_while_they_fit() {
        let mut objects = [6, 5, 4, 1].map(|len| StoredObject {
            number: ObjectNumber(1),
            value: (),
            body: Some(quorate_store::BodyLocation { segment: 1, offset: 0, len }),
        });
        omit_documents_beyond(&mut objects, 10);
        assert_eq!(objects.map(|object| object.body.is_some()), [true, false, true, false]);
    }

    #[test]
    fn reused_position_with_later_time_is_not_covered() {
        let entry = |position, time_ns| BacklogEntry {
            position,
            time_ns,
            item: HistoryItem::Process(ObjectNumber(1)),
        };
        let mark = HistoryMark { position: 12, time_ns: 100 };
        assert!(mark.covers(&entry(5, 90)) && mark.covers(&entry(12, 100)));
        assert!(!mark.covers(&entry(13, 100)) && !mark.covers(&entry(6, 101)));
    }
}
