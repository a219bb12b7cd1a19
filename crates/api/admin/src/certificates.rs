//! The metric that tells when the certificates of a member's ports end.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGaugeVec, Opts};
use quorate_member::MemberHandle;
use quorate_tls::Acceptor;

/// Asks the ports at each scrape, so that a renewed certificate counts once it is in use.
#[derive(Clone)]
pub struct Expiries {
    gauges: IntGaugeVec,
    ports: [(&'static str, Vec<Arc<Acceptor>>); 2],
}

impl Expiries {
    #[must_use]
    pub fn new(clients: Vec<Arc<Acceptor>>, peers: Option<Arc<Acceptor>>) -> Self {
        let opts = Opts::new(
            "quorate_certificate_expiry_timestamp_seconds",
            "When the first certificate ends that these ports show.",
        );
        let gauges = IntGaugeVec::new(opts, &["port"]).expect("the names are valid");
        Self { gauges, ports: [("client", clients), ("peer", Vec::from_iter(peers))] }
    }

    /// Adds it to the metrics of a member, unless they have it.
    pub fn register(&self, handle: &MemberHandle) {
        let _ = handle.metrics().registry.register(Box::new(self.clone()));
    }
}

impl Collector for Expiries {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for (port, acceptors) in &self.ports {
            if let Some(first) = acceptors.iter().filter_map(|acceptor| acceptor.expiry()).min() {
                let seconds = first.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
                self.gauges.with_label_values(&[port]).set(seconds.cast_signed());
            }
        }
        self.gauges.collect()
    }
}
