//! Opens the storage selected by the settings.

use std::sync::Arc;

use quorate_client::{Client, ClientTls};
use quorate_snet_storage::{Cluster, LeaseStorage, Memory};

use super::client::ClientSettings;
use super::settings::{Settings, StorageKind};

/// The reason why the storage cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The client cannot be built from the settings.
    #[error("payment_channel_storage_client: {0}")]
    Client(quorate_client::Error),
    /// No endpoint is reachable and has a leader.
    #[error(
        "etcd not healthy: no endpoint in {endpoints} is serving: {last_error}; check \
         payment_channel_storage_client.endpoints and that the cluster is running"
    )]
    NotHealthy {
        /// The endpoints that were probed, separated by commas.
        endpoints: String,
        /// The reason why the last probe failed.
        last_error: String,
    },
}

/// An opened payment channel storage.
#[derive(Clone, Debug)]
pub enum OpenStorage {
    /// The blockchain is disabled, so nothing is stored.
    Unused,
    /// Storage in this process's memory, which is lost on exit.
    Memory(Memory),
    /// Storage in a Quorate or etcd cluster.
    Cluster(Cluster),
}

impl OpenStorage {
    /// Returns the storage for payment channels, or `None` if nothing is stored.
    #[must_use]
    pub fn storage(&self) -> Option<Arc<dyn LeaseStorage>> {
        match self {
            Self::Unused => None,
            Self::Memory(memory) => Some(Arc::new(memory.clone())),
            Self::Cluster(cluster) => Some(Arc::new(cluster.clone())),
        }
    }

    /// Checks that at least one member of the cluster is serving. All endpoints are probed, not only the
    /// first. Other kinds of storage are always healthy.
    ///
    /// # Errors
    /// Returns [`OpenError::NotHealthy`] if no endpoint is reachable and has a leader. Check the endpoints
    /// and the cluster; it is safe to retry.
    pub async fn check_health(&self) -> Result<(), OpenError> {
        let Self::Cluster(cluster) = self else { return Ok(()) };
        let Err(probes) = cluster.wait_healthy().await else { return Ok(()) };
        let last_error = probes.last().map_or_else(String::new, |probe| match &probe.status {
            Ok(_) => "the member has no leader".to_owned(),
            Err(error) => error.to_string(),
        });
        Err(OpenError::NotHealthy { endpoints: cluster.client().endpoints().join(", "), last_error })
    }
}

impl ClientSettings {
    /// Builds a client with these settings. Certificate files are read again for each new connection.
    ///
    /// # Errors
    /// Returns [`OpenError::Client`] if the endpoints or TLS settings are invalid. Correct them and try
    /// again.
    pub fn client(&self) -> Result<Client, OpenError> {
        let mut builder = Client::builder(&self.endpoints)
            .connect_timeout(self.connection_timeout)
            .request_timeout(self.request_timeout);
        let files = &self.tls;
        // Configure TLS even if no endpoint uses it yet, because the endpoints may change later.
        if let Some(ca) = &files.ca {
            let mut tls = ClientTls::new().ca_file(ca);
            if let (Some(cert), Some(key)) = (&files.cert, &files.key) {
                tls = tls.certificate_files(cert, key);
            }
            builder = builder.tls(tls);
        }
        builder.build().map_err(OpenError::Client)
    }
}

impl Settings {
    /// Opens the storage. The connection to a cluster is made on the first request; use
    /// [`OpenStorage::check_health`] to test it.
    ///
    /// # Errors
    /// Returns [`OpenError::Client`] if the client settings are invalid. Correct them and try again.
    pub fn open(&self) -> Result<OpenStorage, OpenError> {
        Ok(match self.storage {
            StorageKind::Unused => OpenStorage::Unused,
            StorageKind::Memory => OpenStorage::Memory(Memory::new()),
            StorageKind::Etcd => OpenStorage::Cluster(Cluster::new(self.client.client()?)),
        })
    }
}
