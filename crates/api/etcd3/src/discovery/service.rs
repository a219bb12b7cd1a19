//! Founding members that register with a running cluster of etcd v3, or of Quorate.
//!
//! The keys are etcd's: `/_etcd/registry/TOKEN/_config/size` holds how many found the cluster, and each registers at
//! `/_etcd/registry/TOKEN/members/ID`; the first to come count.

use std::time::Duration;

use quorate_client::{Client, ClientTls, Error, ErrorKind, Keys, RangeOptions, WatchOptions};

use super::{DiscoveryError, Registered, first, size};

/// Between two tries while the service does not answer.
const RETRY: Duration = Duration::from_secs(2);

/// How the service is reached.
#[derive(Clone, Debug)]
pub struct Service {
    pub endpoints: Vec<String>,
    /// What the founders share; goes into their ids, too.
    pub token: String,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
    /// For `https://` endpoints, and for those without a scheme.
    pub tls: Option<ClientTls>,
    /// Name and password.
    pub user: Option<(String, String)>,
}

impl Service {
    /// Registers this member, and waits for the others.
    pub(super) async fn founders(&self, me: &Registered) -> Result<String, DiscoveryError> {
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
        let kv = answered(|| client.get(&size_key)).await?;
        let kv = kv.ok_or_else(|| DiscoveryError::NoSize(size_key.clone()))?;
        let size = size(&size_key, &String::from_utf8_lossy(&kv.value))?;
        let members = format!("{registry}/members/");
        let all = || async { answered(|| client.range(Keys::prefix(&members), RangeOptions::new())).await };
        let of = |response: quorate_client::RangeResponse| -> Vec<(i64, String, String)> {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            let of_key = |key: &[u8]| text(key).strip_prefix(&members).unwrap_or_default().to_owned();
            let kvs = response.kvs.iter();
            kvs.map(|kv| (kv.create_revision, of_key(&kv.key), text(&kv.value))).collect()
        };
        // Whoever comes too late leaves no trace.
        let registered = of(all().await?);
        if !registered.iter().any(|(_, id, _)| *id == me.id) {
            if registered.len() >= size {
                return Err(DiscoveryError::Full { size });
            }
            answered(|| client.put(format!("{members}{}", me.id), &me.text)).await?;
        }
        loop {
            let response = all().await?;
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            let found = of(response);
            let there = found.len();
            if let Some(founders) = first(size, me, found)? {
                return Ok(founders);
            }
            tracing::info!(there, size, "waiting for the other founding members to register");
            let options = WatchOptions::new().start_revision(revision + 1).no_deletes();
            let mut watch = answered(|| client.watch(Keys::prefix(&members), options.clone())).await?;
            // Whatever comes, and be it the watch's end: a look at all of them says what is so.
            let _ = watch.next().await;
        }
    }
}

/// Asks until somebody answers: a service that is away for a while does not end a start.
async fn answered<T, F: Future<Output = Result<T, Error>>>(ask: impl Fn() -> F) -> Result<T, Error> {
    use ErrorKind::{ConnectionLost, NoLeader, Timeout, Unreachable};
    loop {
        match ask().await {
            Err(error) if matches!(error.kind(), Unreachable | ConnectionLost | Timeout | NoLeader) => {
                tracing::warn!(%error, "the discovery service does not answer; trying again");
                tokio::time::sleep(RETRY).await;
            }
            answer => return answer,
        }
    }
}
