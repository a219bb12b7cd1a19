//! Discovery through a running etcd v3 or Quorate cluster, with which the initial members register.
//!
//! The keys are the same as etcd's. `/_etcd/registry/TOKEN/_config/size` holds the number of initial members,
//! and each member registers at `/_etcd/registry/TOKEN/members/ID`. The first members to register form the
//! cluster.

use std::time::Duration;

use quorate_client::{Client, ClientTls, Error, ErrorKind, Keys, RangeOptions, WatchOptions};

use super::{DiscoveryError, Registration, parse_size, select_initial_members};

/// The delay between attempts while the service is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The connection settings of an etcd v3 discovery service.
#[derive(Clone, Debug)]
pub struct DiscoveryService {
    /// The client endpoints of the service.
    pub endpoints: Vec<String>,
    /// The discovery token that the initial members share. It is also an input to their member IDs.
    pub token: String,
    /// The timeout for connecting to an endpoint.
    pub connect_timeout: Duration,
    /// The timeout for each request.
    pub request_timeout: Duration,
    /// TLS settings for `https://` endpoints and for endpoints without a scheme.
    pub tls: Option<ClientTls>,
    /// The user name and password, if the service requires authentication.
    pub user: Option<(String, String)>,
}

impl DiscoveryService {
    /// Registers this member, waits for the others, and returns the `initial-cluster` string.
    pub(super) async fn register_and_wait(
        &self,
        registration: &Registration,
    ) -> Result<String, DiscoveryError> {
        let mut builder = Client::builder(&self.endpoints)
            .connect_timeout(self.connect_timeout)
            .request_timeout(self.request_timeout);
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some((name, password)) = &self.user {
            builder = builder.user(name, password);
        }
        let client = builder.build()?;
        let registry = format!("/_etcd/registry/{}", self.token);
        let size_key = format!("{registry}/_config/size");
        let kv = retry_while_unavailable(|| client.get(&size_key)).await?;
        let kv = kv.ok_or_else(|| DiscoveryError::NoSize(size_key.clone()))?;
        let size = parse_size(&size_key, &String::from_utf8_lossy(&kv.value))?;
        let members = format!("{registry}/members/");
        let read_all = || async {
            retry_while_unavailable(|| client.range(Keys::prefix(&members), RangeOptions::new())).await
        };
        let to_registrations = |response: quorate_client::RangeResponse| -> Vec<(i64, String, String)> {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            let id_from_key = |key: &[u8]| text(key).strip_prefix(&members).unwrap_or_default().to_owned();
            let kvs = response.kvs.iter();
            kvs.map(|kv| (kv.create_revision, id_from_key(&kv.key), text(&kv.value))).collect()
        };
        // A member that arrives after the cluster is full does not register.
        let registered = to_registrations(read_all().await?);
        if !registered.iter().any(|(_, id, _)| *id == registration.id) {
            if registered.len() >= size {
                return Err(DiscoveryError::Full { size });
            }
            retry_while_unavailable(|| {
                client.put(format!("{members}{}", registration.id), &registration.peer_urls)
            })
            .await?;
        }
        loop {
            let response = read_all().await?;
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            let registrations = to_registrations(response);
            let registered_count = registrations.len();
            if let Some(initial_cluster) = select_initial_members(size, registration, registrations)? {
                return Ok(initial_cluster);
            }
            tracing::info!(registered_count, size, "waiting for the other initial members to register");
            let options = WatchOptions::new().start_revision(revision + 1).no_deletes();
            let mut watch =
                retry_while_unavailable(|| client.watch(Keys::prefix(&members), options.clone())).await?;
            // Any event, or the end of the watch, triggers another full read of the registrations.
            let _ = watch.next().await;
        }
    }
}

/// Retries `request` while the service is unavailable, so that a temporary outage does not abort startup.
async fn retry_while_unavailable<T, F: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> F,
) -> Result<T, Error> {
    use ErrorKind::{ConnectionLost, NoLeader, Timeout, Unreachable};
    loop {
        match request().await {
            Err(error) if matches!(error.kind(), Unreachable | ConnectionLost | Timeout | NoLeader) => {
                tracing::warn!(%error, "the discovery service is unavailable; retrying");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}
