//! Summary metrics that every `/metrics` endpoint includes, regardless of which API its port serves.
//!
//! Invariant: the metrics are totals and contain no names of streams, subscriptions or colonies, because some
//! ports serve them without authentication.

use std::ops::ControlFlow;

use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};
use quorate_member::MemberHandle;
use quorate_models::{jobs, keys, streams};
use quorate_store::Tables;

use crate::metrics::add;

/// The state labels, in the order of [`jobs::ColonyCounts`].
const STATES: [&str; 5] = ["waiting", "running", "successful", "failed", "cancelled"];

/// Returns a registry with the current values, read from this member's local state. Those that come from the
/// tables are omitted while their lock is stuck.
pub async fn summary_metrics(handle: &MemberHandle) -> Registry {
    let gauges = GaugeRegistry(Registry::new());
    gauges.add_labeled_gauges(
        "quorate_build_info",
        "The version of Quorate.",
        "version",
        [(env!("CARGO_PKG_VERSION"), 1)],
    );
    gauges.add_gauge(
        "quorate_disk_full",
        "Whether this member's disk is full (1) or not (0).",
        handle.status().no_space.into(),
    );
    let members = handle.members();
    let learners = members.iter().filter(|member| member.is_learner).count() as u64;
    let roles = [("voter", members.len() as u64 - learners), ("learner", learners)];
    gauges.add_labeled_gauges(
        "quorate_members",
        "Number of members in the member list, whether or not they are running.",
        "role",
        roles,
    );
    let add_table_gauges = |tables: &Tables| {
        let bytes = keys::data_bytes(tables);
        gauges.add_gauge("quorate_store_live_bytes", "Bytes of live data across all models.", bytes);
        gauges.add_stream_gauges(tables);
        gauges.add_job_gauges(tables);
    };
    handle.try_read_tables(add_table_gauges).await;
    gauges.0
}

/// Lists all colonies.
pub fn all_colonies(tables: &Tables) -> Vec<jobs::StoredObject<jobs::Colony>> {
    let mut colonies = Vec::new();
    jobs::list::<jobs::Colony>(tables, jobs::ObjectNumber(0), b"", |colony| {
        colonies.push(colony);
        ControlFlow::Continue(())
    });
    colonies
}

struct GaugeRegistry(Registry);

impl GaugeRegistry {
    fn add_gauge(&self, name: &str, help: &str, value: u64) {
        add(&self.0, IntGauge::new(name, help)).set(value.cast_signed());
    }

    fn add_labeled_gauges(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'static str, u64)>,
    ) {
        let gauges = add(&self.0, IntGaugeVec::new(Opts::new(name, help), &[label]));
        for (label_value, value) in values {
            gauges.with_label_values(&[label_value]).set(value.cast_signed());
        }
    }

    fn add_stream_gauges(&self, tables: &Tables) {
        self.add_gauge(
            "quorate_events_last_position",
            "Total number of events ever appended.",
            streams::last_position(tables),
        );
        self.add_gauge(
            "quorate_streams",
            "Number of streams, including virtual streams.",
            tables.len(streams::tables::STREAMS),
        );
    }

    fn add_job_gauges(&self, tables: &Tables) {
        let mut processes = STATES.map(|state| (state, 0));
        let (mut workflows, mut executors) = (processes, 0);
        for colony in all_colonies(tables) {
            executors += jobs::count_objects(tables, jobs::ObjectKind::Executor, colony.number);
            let counts = jobs::counts(tables, colony.number);
            for state in 0..STATES.len() {
                processes[state].1 += counts.processes[state];
                workflows[state].1 += counts.graphs[state];
            }
        }
        self.add_gauge(
            "quorate_colonies_executors",
            "Number of executors in all colonies, in any state.",
            executors,
        );
        self.add_labeled_gauges(
            "quorate_colonies_processes",
            "Number of processes stored in all colonies.",
            "state",
            processes,
        );
        self.add_labeled_gauges(
            "quorate_colonies_workflows",
            "Number of workflows stored in all colonies.",
            "state",
            workflows,
        );
    }
}
