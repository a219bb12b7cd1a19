//! `/metrics`: those of the member and its process, and how far streams, groups and projections are.

use ::http::{Response, StatusCode};
use prometheus::{IntGaugeVec, Opts, TextEncoder};
use quorate_admin::metrics::add;
use quorate_admin::process_metrics::ProcessMetrics;
use quorate_net::listener::{Body, reply};

use super::Call;
use super::groups::figures;
use super::operations::OPERATES;
use super::refused::Refused;

/// In the order of [`figures`].
const OF_GROUPS: [(&str, &str); 4] = [
    ("quorate_group_consumers", "Consumers of a subscription group."),
    ("quorate_group_events_in_flight", "Events that its consumers hold."),
    ("quorate_group_events_behind", "Events of its stream that it has not come to."),
    ("quorate_group_events_parked", "Events that it has parked."),
];

const OF_PROJECTIONS: [(&str, &str); 4] = [
    ("quorate_projection_running", "1 where a projection is to run."),
    ("quorate_projection_faulted", "1 where it rests until somebody sees to it."),
    ("quorate_projection_events_behind", "Events of its sources that it has not come to."),
    ("quorate_projection_events_processed", "Events that it was given since it was made or reset."),
];

impl Call {
    /// Answered without the other nodes: it is needed most where they are gone.
    pub(super) async fn metrics_page(&self) -> Result<Response<Body>, Refused> {
        self.allow(&OPERATES).await?;
        let registry = quorate_admin::overview::summary_metrics(&self.handle);
        ProcessMetrics::new(&registry).refresh();
        let groups = figures(&self.handle.store().read());
        for (at, (name, help)) in OF_GROUPS.into_iter().enumerate() {
            let gauges = add(&registry, IntGaugeVec::new(Opts::new(name, help), &["stream", "group"]));
            for (group, values) in &groups {
                gauges.with_label_values(&[&group.source, &group.name]).set(values[at].cast_signed());
            }
        }
        let gauges = OF_PROJECTIONS
            .map(|(name, help)| add(&registry, IntGaugeVec::new(Opts::new(name, help), &["projection"])));
        for one in self.known_projections().await.unwrap_or_default() {
            let is = |status| i64::from(one.status == status);
            let values =
                [is("Running"), is("Faulted"), one.buffered_events, one.events_processed_after_restart];
            gauges
                .iter()
                .zip(values)
                .for_each(|(gauge, value)| gauge.with_label_values(&[&one.name]).set(value));
        }
        let own = TextEncoder::new().encode_to_string(&registry.gather()).unwrap_or_default();
        Ok(reply(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            self.handle.metrics().text() + &own,
        ))
    }
}
