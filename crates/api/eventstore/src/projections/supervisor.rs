//! Runs the projections on the leader. They have a dedicated thread, so that clients never wait for a batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::listener::ShutdownSignal;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::runner::ProjectionRunner;
use super::storage::{CATALOG, ProjectionCatalog};
use super::{ProjectionHalt, ProjectionsConfig};
use crate::{CallContext, EventStoreState};

/// The interval between checks of leadership and of the catalog: while the log advances, and while it is
/// idle.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The initial and the maximum delay before a projection is restarted.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(15));

/// The task of one projection. Dropping it aborts the task.
struct ProjectionTask {
    /// The definition's event count, as recorded in the catalog.
    definition_count: u64,
    handle: JoinHandle<()>,
}

impl Drop for ProjectionTask {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl EventStoreState {
    /// Starts the thread that supervises projections until the node stops.
    pub(crate) fn run_projections(self: Arc<Self>, stopping: ShutdownSignal) {
        let Some(config) = self.config.projections.clone() else { return };
        let node = CallContext { shared: self, caller: Arc::default() }.as_node();
        let log_failure = |error| {
            tracing::error!(%error, "cannot start the projection thread, so no projections will run while this node is the \
                 leader; restart the node")
        };
        let work = async move {
            tokio::select! {
                () = supervise(node, config) => {}
                () = stopping.wait() => {}
            }
        };
        let thread = std::thread::Builder::new().name("quorate-project".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_or_else(log_failure, |runtime| runtime.block_on(work));
        });
        thread.map_or_else(log_failure, drop);
    }
}

async fn supervise(node: CallContext, config: ProjectionsConfig) {
    let permits = Arc::new(Semaphore::new(config.concurrency.max(1).into()));
    let (mut tasks, mut catalog_count) = (BTreeMap::<String, ProjectionTask>::new(), 0);
    let mut visible = node.handle.visible();
    while node.handle.status().failed.is_none() {
        if !node.handle.status().is_leader {
            (tasks, catalog_count) = (BTreeMap::new(), 0);
        } else if node.stream_row_or_default(CATALOG).await.is_ok_and(|row| row.count != catalog_count)
            && let Ok(catalog) = node.load_value::<ProjectionCatalog>(CATALOG).await
        {
            catalog_count = catalog.count;
            tasks.retain(|name, task| catalog.value.get(name) == Some(&task.definition_count));
            for (name, definition_count) in catalog.value {
                let running =
                    run_with_retries(node.clone(), config.clone(), name.clone(), Arc::clone(&permits));
                tasks
                    .entry(name)
                    .or_insert_with(|| ProjectionTask { definition_count, handle: tokio::spawn(running) });
            }
        }
        tokio::time::sleep(POLL_INTERVAL.0).await;
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL.1, visible.changed()).await {
            return;
        }
    }
}

async fn run_with_retries(
    node: CallContext,
    config: ProjectionsConfig,
    name: String,
    permits: Arc<Semaphore>,
) {
    let mut delay = RETRY_DELAY.0;
    loop {
        let started = std::time::Instant::now();
        match async { ProjectionRunner::load(&node, &name, &permits).await?.run_to_completion(&config).await }
            .await
        {
            Ok(()) => return,
            Err(ProjectionHalt::Conflict) => delay = RETRY_DELAY.0,
            Err(ProjectionHalt::Interrupted(reason) | ProjectionHalt::Fault(reason)) => {
                tracing::warn!(projection = name, reason, "restarting a projection from its checkpoint");
                delay = if started.elapsed() > RETRY_DELAY.1 {
                    RETRY_DELAY.0
                } else {
                    RETRY_DELAY.1.min(2 * delay)
                };
            }
        }
        tokio::time::sleep(delay).await;
    }
}
