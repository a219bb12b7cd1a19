//! The node that leads runs the projections, on a thread of their own: no client waits for a batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::listener::Stopping;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::kept::{CATALOG, Catalog};
use super::running::Run;
use super::{Halt, Projections};
use crate::{Call, Shared};

/// Between two looks at who leads and at what there is to run, while the log moves and while it does not.
const LOOK_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Before a projection is begun again, at first and at most.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(15));

/// Dropped, it ends.
struct Task {
    /// As the catalog has it.
    definition: u64,
    handle: JoinHandle<()>,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Shared {
    /// Goes on until the node stops.
    pub(crate) fn run_projections(self: Arc<Self>, stopping: Stopping) {
        let Some(config) = self.config.projections.clone() else { return };
        let node = Call { shared: self, caller: Arc::default() }.of_node();
        let complain =
            |error| tracing::error!(%error, "no projection runs while this node leads: start it again");
        let work = async move {
            tokio::select! {
                () = supervise(node, config) => {}
                () = stopping.begun() => {}
            }
        };
        let thread = std::thread::Builder::new().name("quorate-project".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_or_else(complain, |runtime| runtime.block_on(work));
        });
        thread.map_or_else(complain, drop);
    }
}

async fn supervise(node: Call, config: Projections) {
    let turns = Arc::new(Semaphore::new(config.at_a_time.max(1).into()));
    let (mut tasks, mut seen) = (BTreeMap::<String, Task>::new(), 0);
    let mut visible = node.handle.visible();
    while node.handle.status().failed.is_none() {
        if !node.handle.status().is_leader {
            (tasks, seen) = (BTreeMap::new(), 0);
        } else if node.row(CATALOG).count != seen
            && let Ok(catalog) = node.kept::<Catalog>(CATALOG).await
        {
            seen = catalog.count;
            tasks.retain(|name, task| catalog.value.get(name) == Some(&task.definition));
            for (name, definition) in catalog.value {
                let running = run(node.clone(), config.clone(), name.clone(), Arc::clone(&turns));
                tasks.entry(name).or_insert_with(|| Task { definition, handle: tokio::spawn(running) });
            }
        }
        tokio::time::sleep(LOOK_PAUSE.0).await;
        if let Ok(Err(_)) = tokio::time::timeout(LOOK_PAUSE.1, visible.changed()).await {
            return;
        }
    }
}

async fn run(node: Call, config: Projections, name: String, turns: Arc<Semaphore>) {
    let mut pause = RETRY_PAUSE.0;
    loop {
        let began = std::time::Instant::now();
        match async { Run::load(&node, &name, &turns).await?.finish(&config).await }.await {
            Ok(()) => return,
            Err(Halt::Overtaken) => pause = RETRY_PAUSE.0,
            Err(Halt::Interrupted(reason) | Halt::Fault(reason)) => {
                tracing::warn!(projection = name, reason, "a projection begins again at its checkpoint");
                pause = if began.elapsed() > RETRY_PAUSE.1 {
                    RETRY_PAUSE.0
                } else {
                    RETRY_PAUSE.1.min(2 * pause)
                };
            }
        }
        tokio::time::sleep(pause).await;
    }
}
