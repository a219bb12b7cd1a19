//! Registration of Prometheus metrics.

use prometheus::Registry;

/// Registers a metric and returns it.
///
/// # Panics
/// Panics if the name or labels are invalid, or if the registry already has the name.
pub fn add<M: prometheus::core::Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<M>,
) -> M {
    let metric = metric.expect("metric names and labels are valid constants");
    registry.register(Box::new(metric.clone())).expect("each metric name is registered only once");
    metric
}
