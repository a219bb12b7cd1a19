//! The backlog of the history, for whoever writes it down outside the cluster: things as clients see them, in their order.
//!
//! A writer keeps the position that it has come to together with what it wrote, and tells the cluster afterwards.

use std::sync::Arc;
use std::time::Duration;

use prometheus::IntGauge;
use quorate_admin::overview::all_colonies;
use quorate_colonies_wire::objects;
use quorate_member::MemberHandle;
use quorate_models::jobs::tables::JOBS_BACKLOG;
use quorate_models::jobs::{self, JobsAction, HistoryItem, ObjectId, Identity, ObjectNumber, BacklogEntry};

use super::admin::{count, show_colony};
use super::refused::Refused;
use super::{Colonies, Config, Shared};

const PAGE_ENTRIES_MAX: usize = 1000;
/// A page ends with the entry that makes it longer.
const PAGE_BYTES: usize = 4 << 20;
/// How long a removal waits for the history to have what it removes.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(2);

/// Why the backlog can't be read or shortened now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HistoryError(String);

impl From<Refused> for HistoryError {
    fn from(refused: Refused) -> Self {
        Self(refused.message)
    }
}

/// How far a history is written: the last entry that it has.
///
/// A cluster that is restored, or goes on with a member that lagged, gives positions out again; but at a later time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub position: u64,
    /// Nanoseconds of wall time.
    pub at: u64,
}

impl Mark {
    fn covers(self, entry: &BacklogEntry) -> bool {
        (entry.time_ns, entry.position) <= (self.at, self.position)
    }
}

/// Entries of the backlog. What a client has removed meanwhile is not among them.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The position of the last one that was looked at.
    pub through: u64,
    /// How far the history is with this page.
    pub mark: Mark,
    /// Entries before the first one that the backlog has no more.
    pub missed: u64,
    pub processes: Vec<objects::Process>,
    pub graphs: Vec<objects::ProcessGraph>,
    pub logs: Vec<objects::Log>,
}

/// A colony at one moment.
#[derive(Clone, Debug)]
pub struct Census {
    pub colony: objects::Colony,
    pub statistics: objects::Statistics,
    pub executors: Vec<objects::Executor>,
}

/// The backlog, as one member has it.
pub struct History {
    shared: Arc<Shared>,
    waiting: IntGauge,
    waited: IntGauge,
}

impl History {
    #[must_use]
    pub fn new(handle: MemberHandle) -> Self {
        let [waiting, waited] = [
            ("quorate_colonies_history_backlog", "Entries that wait to be written to the history."),
            ("quorate_colonies_history_backlog_age_seconds", "How long the oldest of them has waited."),
        ]
        .map(|(name, help)| {
            let gauge = IntGauge::new(name, help).expect("the name is valid");
            // Of two readers at one member the first is shown.
            drop(handle.metrics().registry.register(Box::new(gauge.clone())));
            gauge
        });
        Self { shared: Colonies::new(handle, Config::default()).shared, waiting, waited }
    }

    /// What tells this cluster's positions from those of any other.
    #[must_use]
    pub fn cluster(&self) -> String {
        ObjectId::new(self.shared.salt(), ObjectNumber(0)).to_string()
    }

    /// Whether this member leads a cluster that has a history.
    #[must_use]
    pub fn is_writer(&self) -> bool {
        let handle = &self.shared.handle;
        handle.status().is_leader && jobs::policy(&handle.store().read()).backlog_max > 0
    }

    /// How many entries wait; the member's metrics say so from now on.
    pub fn measure(&self) -> u64 {
        let tables = self.shared.handle.store().read();
        let (waiting, oldest) = (tables.len(JOBS_BACKLOG), jobs::backlog(&tables, 0, 1).pop());
        let nanos = oldest.map_or(0, |oldest| super::recurring::now().saturating_sub(oldest.time_ns));
        self.waited.set((nanos / 1_000_000_000).cast_signed());
        self.waiting.set(i64::try_from(waiting).unwrap_or(i64::MAX));
        waiting
    }

    /// The oldest entries that wait, but for those that the history has by `mark`.
    pub async fn page(&self, mark: Mark) -> Result<Page, HistoryError> {
        self.shared.fresh().await?;
        let (entries, through) = {
            let tables = self.shared.handle.store().read();
            (jobs::backlog(&tables, 0, PAGE_ENTRIES_MAX), jobs::written_position(&tables))
        };
        let missed = entries.first().map_or(0, |_| through.saturating_sub(mark.position));
        let (mut page, mut bytes) = (Page { through, mark, missed, ..Page::default() }, 0);
        for entry in entries {
            page.through = entry.position;
            if !mark.covers(&entry) {
                bytes += self.add(&mut page, entry).await?;
                page.mark = Mark { position: entry.position, at: entry.time_ns };
            }
            if bytes > PAGE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    /// Returns about how many bytes the entry has.
    async fn add(&self, page: &mut Page, entry: BacklogEntry) -> Result<usize, Refused> {
        let (shared, store) = (&self.shared, self.shared.handle.store());
        match entry.item {
            HistoryItem::Process(number) => {
                let Some(json) = shared.show_process(number).await? else { return Ok(0) };
                let process = serde_json::from_str(json.get());
                page.processes.push(
                    process
                        .map_err(|error| Refused::new(500, format!("a process can't be read: {error}")))?,
                );
                Ok(json.get().len())
            }
            HistoryItem::Graph(number) => {
                let Some(graph) = jobs::get_graph(&store.read(), number) else { return Ok(0) };
                page.graphs.extend(shared.show_graph(shared.name_of(graph.colony).as_str(), number).await?);
                Ok(0)
            }
            HistoryItem::Log { colony, log_index } => {
                let _pin = store.pin();
                let Some(log) = jobs::log(&store.read(), colony, entry.time_ns, place) else { return Ok(0) };
                let shown = shared.show_log(&log, shared.load_text(log.message).await?);
                page.logs.push(objects::Log { colonyname: shared.name_of(colony).to_string(), ..shown });
                Ok(log.message.len as usize)
            }
        }
    }

    /// The history has everything up to this position for good.
    pub async fn written(&self, through: u64) -> Result<(), HistoryError> {
        self.shared.act(Identity::default(), JobsAction::MarkWritten { through }).await.map_err(Refused::from)?;
        Ok(())
    }

    /// All colonies as they are now.
    pub async fn census(&self) -> Result<Vec<Census>, HistoryError> {
        let (shared, store) = (&self.shared, self.shared.handle.store());
        shared.fresh().await?;
        let _pin = store.pin();
        let (colonies, mut all) = (all_colonies(&store.read()), Vec::new());
        for colony in colonies {
            let (mut statistics, mut executors) = (objects::Statistics::default(), Vec::new());
            count(&store.read(), colony.number, &mut statistics);
            for executor in shared.all::<jobs::Executor>(colony.number, b"") {
                executors.push(shared.show_executor(&colony.value.name, &executor).await?);
            }
            all.push(Census { colony: show_colony(&colony.value), statistics, executors });
        }
        Ok(all)
    }
}

impl Shared {
    /// Gives the history a moment to take what has ended so far. Nobody waits longer for a database that is away.
    pub(super) async fn let_history_follow(&self) {
        let store = self.handle.store();
        if jobs::policy(&store.read()).backlog_max == 0 || self.fresh().await.is_err() {
            return;
        }
        let (last, mut visible) = (jobs::last_position(&store.read()), self.handle.visible());
        let following = async {
            while jobs::written_position(&store.read()) < last && visible.changed().await.is_ok() {}
        };
        drop(tokio::time::timeout(REMOVAL_PATIENCE, following).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_that_is_given_out_again_later_is_not_taken_for_written() {
        let entry = |position, at| BacklogEntry { position, time_ns, item: HistoryItem::Process(ObjectNumber(1)) };
        let mark = Mark { position: 12, at: 100 };
        assert!(mark.covers(&entry(5, 90)) && mark.covers(&entry(12, 100)));
        assert!(!mark.covers(&entry(13, 100)) && !mark.covers(&entry(6, 101)));
    }
}
