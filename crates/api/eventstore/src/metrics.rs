//! `/metrics`: the metrics of the member and its process, and the progress of streams, persistent
//! subscriptions and projections.

use ::http::{Response, StatusCode};
use prometheus::{GaugeVec, IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};
use quorate_admin::metrics::add;
use quorate_admin::process_metrics::ProcessMetrics;
use quorate_eventstore_wire::eventstore::projections::statistics_resp::Details;
use quorate_net::listener::{Body, reply};

use super::CallContext;
use super::error::EventStoreError;
use super::operations::OPERATOR_REQUIREMENTS;
use super::reading::ALL;
use super::subscriptions::{SubscriptionMetrics, metrics};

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

/// Adds the subscription metrics under the names that KurrentDB's dashboards and alerts use.
fn add_kurrentdb_subscription_metrics(registry: &Registry, subscriptions: &[SubscriptionMetrics]) {
    let labels = ["event_stream_id", "group_name"];
    let opts = |name: &str, help: &str| Opts::new(format!("kurrentdb_persistent_sub_{name}"), help);
    let [
        consumers,
        in_flight,
        parked,
        oldest_parked,
        last_number,
        settled_number,
        last_position,
        settled_position,
    ] = [
        ("connections", "Number of connected consumers."),
        ("in_flight_messages", "Number of events delivered and not yet acknowledged."),
        ("parked_messages", "Number of parked events."),
        ("oldest_parked_message_seconds", "Time since the oldest parked event was parked."),
        ("last_known_event_number", "Revision of the stream's newest event."),
        ("checkpointed_event_number", "Revision up to which all events are acknowledged or parked."),
        ("last_known_event_commit_position", "Position of the newest event in $all."),
        ("checkpointed_event_commit_position", "Position up to which all events are acknowledged or parked."),
    ]
    .map(|(name, help)| add(registry, IntGaugeVec::new(opts(name, help), &labels)));
    let settled = opts("items_processed_total", "Number of events that consumers have settled.");
    let settled = add(registry, IntCounterVec::new(settled, &labels));
    for values in subscriptions {
        let labels = [&values.name.source, &values.name.name];
        let is_all = values.name.source == ALL;
        for (gauge, value) in [
            (&consumers, values.consumers),
            (&in_flight, values.in_flight),
            (&parked, values.parked),
            (&oldest_parked, values.oldest_parked_secs),
            (if is_all { &last_position } else { &last_number }, values.last_known),
            (if is_all { &settled_position } else { &settled_number }, values.checkpoint),
        ] {
            gauge.with_label_values(&labels).set(value);
        }
        settled.with_label_values(&labels).inc_by(values.settled.cast_unsigned());
    }
}

/// Adds the projection metrics under the names that KurrentDB's dashboards and alerts use.
fn add_kurrentdb_projection_metrics(registry: &Registry, projections: &[Details]) {
    let opts = |name: &str, help: &str| Opts::new(format!("kurrentdb_projection_{name}"), help);
    let gauge = |name, help, labels: &[&str]| add(registry, GaugeVec::new(opts(name, help), labels));
    let running = gauge("running", "1 if the projection is running.", &["projection"]);
    let progress =
        gauge("progress", "Share of its source that the projection has processed.", &["projection"]);
    let status = gauge("status", "1 if the projection has this status.", &["projection", "status"]);
    let processed =
        opts("events_processed_after_restart_total", "Number of events processed since the last reset.");
    let processed = add(registry, IntCounterVec::new(processed, &["projection"]));
    for projection in projections {
        let name = projection.name.as_str();
        let has_status = |status| f64::from(projection.status.contains(status));
        running.with_label_values(&[name]).set(has_status("Running"));
        progress.with_label_values(&[name]).set(f64::from(projection.progress) / 100.0);
        processed
            .with_label_values(&[name])
            .inc_by(projection.events_processed_after_restart.cast_unsigned());
        for label in ["Running", "Faulted", "Stopped"] {
            status.with_label_values(&[name, label]).set(has_status(label));
        }
    }
}

impl CallContext {
    /// Serves `/metrics` without contacting other nodes, because it is needed most when they are unreachable.
    pub(super) async fn metrics_page(&self) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let registry = quorate_admin::overview::summary_metrics(&self.handle).await;
        ProcessMetrics::new(&registry).refresh();
        let subscriptions = metrics(self).await?;
        for (index, (name, help)) in SUBSCRIPTION_METRICS.into_iter().enumerate() {
            let gauges = add(&registry, IntGaugeVec::new(Opts::new(name, help), &["stream", "group"]));
            for SubscriptionMetrics { name, consumers, in_flight, undelivered, parked, .. } in &subscriptions
            {
                let values = [consumers, in_flight, undelivered, parked];
                gauges.with_label_values(&[&name.source, &name.name]).set(*values[index]);
            }
        }
        let gauges = PROJECTION_METRICS
            .map(|(name, help)| add(&registry, IntGaugeVec::new(Opts::new(name, help), &["projection"])));
        let projections = self.local_projection_statistics().await.unwrap_or_default();
        add_kurrentdb_subscription_metrics(&registry, &subscriptions);
        add_kurrentdb_projection_metrics(&registry, &projections);
        for projection in projections {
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
