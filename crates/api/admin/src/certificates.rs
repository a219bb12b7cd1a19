//! The metric that reports when the certificates of a member's ports expire.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGaugeVec, Opts};
use quorate_member::MemberHandle;
use quorate_tls::TlsAcceptor;

/// A collector that queries the ports on each scrape, so that a renewed certificate is reported as soon as it
/// is in use.
#[derive(Clone)]
pub struct CertificateExpiryCollector {
    gauges: IntGaugeVec,
    ports: [(&'static str, Vec<Arc<TlsAcceptor>>); 2],
}

impl CertificateExpiryCollector {
    #[must_use]
    pub fn new(clients: Vec<Arc<TlsAcceptor>>, peers: Option<Arc<TlsAcceptor>>) -> Self {
        let opts = Opts::new(
            "quorate_certificate_expiry_timestamp_seconds",
            "Earliest expiry of the certificates served on these ports, in seconds since the Unix epoch.",
        );
        let gauges = IntGaugeVec::new(opts, &["port"]).expect("the metric and label names are valid");
        Self { gauges, ports: [("client", clients), ("peer", Vec::from_iter(peers))] }
    }

    /// Registers the collector with a member's metrics, unless it is already registered.
    pub fn register(&self, handle: &MemberHandle) {
        let _ = handle.metrics().registry.register(Box::new(self.clone()));
    }
}

impl Collector for CertificateExpiryCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for (port, acceptors) in &self.ports {
            if let Some(earliest) = acceptors.iter().filter_map(|acceptor| acceptor.expiry()).min() {
                let seconds = earliest.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
                self.gauges.with_label_values(&[port]).set(seconds.cast_signed());
            }
        }
        self.gauges.collect()
    }
}
