//! `/metrics`: the metrics of the member and its process, and the progress of streams, persistent
//! subscriptions and projections.

use ::http::{Response, StatusCode};
use prometheus::{IntGaugeVec, Opts, TextEncoder};
use quorate_admin::metrics::add;
use quorate_admin::process_metrics::ProcessMetrics;
use quorate_net::listener::{Body, reply};

use super::CallContext;
use super::error::EventStoreError;
use super::operations::OPERATOR_REQUIREMENTS;
use super::subscriptions::metrics;

/// The subscription metrics, in the order of the values that [`metrics`] returns.
const SUBSCRIPTION_METRICS: [(&str, &str); 4] = [
    (
        "quorate_persistent_subscription_consumers",
        "Number of consumers connected to a persistent subscription.",
    ),
    (
        "quorate_persistent_subscription_events_in_flight",
        "Number of events delivered to consumers and not yet acknowledged.",
    ),
    (
        "quorate_persistent_subscription_events_behind",
        "Number of events in the stream that the subscription has not reached yet.",
    ),
    ("quorate_persistent_subscription_events_parked", "Number of events that the subscription has parked."),
];

const PROJECTION_METRICS: [(&str, &str); 4] = [
    ("quorate_projection_running", "1 if the projection is enabled and running."),
    ("quorate_projection_faulted", "1 if the projection is faulted and needs an operator's attention."),
    (
        "quorate_projection_events_behind",
        "Number of source events that the projection has not processed yet.",
    ),
    (
        "quorate_projection_events_processed",
        "Number of events processed since the projection was created or reset.",
    ),
];

impl CallContext {
    /// Serves `/metrics` without contacting other nodes, because it is needed most when they are unreachable.
    pub(super) async fn metrics_page(&self) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let registry = quorate_admin::overview::summary_metrics(&self.handle).await;
        ProcessMetrics::new(&registry).refresh();
        let subscriptions = metrics(self).await?;
        for (index, (name, help)) in SUBSCRIPTION_METRICS.into_iter().enumerate() {
            let gauges = add(&registry, IntGaugeVec::new(Opts::new(name, help), &["stream", "group"]));
            for (subscription, values) in &subscriptions {
                gauges
                    .with_label_values(&[&subscription.source, &subscription.name])
                    .set(values[index].cast_signed());
            }
        }
        let gauges = PROJECTION_METRICS
            .map(|(name, help)| add(&registry, IntGaugeVec::new(Opts::new(name, help), &["projection"])));
        for projection in self.local_projection_statistics().await.unwrap_or_default() {
            let has_status = |status| i64::from(projection.status == status);
            let values = [
                has_status("Running"),
                has_status("Faulted"),
                projection.buffered_events,
                projection.events_processed_after_restart,
            ];
            gauges
                .iter()
                .zip(values)
                .for_each(|(gauge, value)| gauge.with_label_values(&[&projection.name]).set(value));
        }
        let api_metrics = TextEncoder::new().encode_to_string(&registry.gather()).unwrap_or_default();
        Ok(reply(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            self.handle.metrics().text() + &api_metrics,
        ))
    }
}
