//! Metrics of the whole that every `/metrics` has, whichever clients its port is for.
//!
//! Invariant: they are sums without the names of streams, groups or colonies, because some ports show them to anybody.

use std::ops::ControlFlow;

use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};
use quorate_member::MemberHandle;
use quorate_models::{jobs, keys, streams};
use quorate_store::Tables;

use crate::metrics::add;

/// In the order of [`jobs::Counts`].
const STATES: [&str; 5] = ["waiting", "running", "successful", "failed", "cancelled"];

/// A registry with what holds now. Nobody but this member is asked.
pub fn overview(handle: &MemberHandle) -> Registry {
    let gauges = Gauges(Registry::new());
    gauges.by("quorate_build_info", "The version of Quorate.", "version", [(env!("CARGO_PKG_VERSION"), 1)]);
    gauges.one(
        "quorate_disk_full",
        "Whether this member's disk is full: 1 or 0.",
        handle.status().no_space.into(),
    );
    let members = handle.members();
    let learners = members.iter().filter(|member| member.is_learner).count() as u64;
    let roles = [("voter", members.len() as u64 - learners), ("learner", learners)];
    gauges.by("quorate_members", "Members in the list, up or not.", "role", roles);
    let bytes = keys::data_bytes(&handle.store().read());
    gauges.one("quorate_store_live_bytes", "Bytes of data that are still needed, of all models.", bytes);
    gauges.of_streams(&handle.store().read());
    gauges.of_jobs(&handle.store().read());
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

struct Gauges(Registry);

impl Gauges {
    fn one(&self, name: &str, help: &str, value: u64) {
        add(&self.0, IntGauge::new(name, help)).set(value.cast_signed());
    }

    fn by(&self, name: &str, help: &str, label: &str, values: impl IntoIterator<Item = (&'static str, u64)>) {
        let gauges = add(&self.0, IntGaugeVec::new(Opts::new(name, help), &[label]));
        for (of, value) in values {
            gauges.with_label_values(&[of]).set(value.cast_signed());
        }
    }

    fn of_streams(&self, tables: &Tables) {
        self.one(
            "quorate_events_last_position",
            "Events that were ever appended.",
            streams::last_position(tables),
        );
        self.one("quorate_streams", "Streams and lists.", tables.len(streams::tables::STREAMS));
    }

    fn of_jobs(&self, tables: &Tables) {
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
        self.one("quorate_colonies_executors", "Executors of all colonies, whatever their state.", executors);
        self.by("quorate_colonies_processes", "Processes that all colonies keep.", "state", processes);
        self.by("quorate_colonies_workflows", "Workflows that all colonies keep.", "state", workflows);
    }
}
