//! Discovery through a directory in the etcd v2 API, as offered by `https://discovery.etcd.io`.
//!
//! The key `_config/size` in the directory holds the number of initial members. Each member creates a key
//! named after its ID, and the first members to register form the cluster.

use std::time::Duration;

use quorate_http::{HttpRequest, HttpResponse, system_connector};
use quorate_tls::TlsConnector;
use serde_json::Value;

use super::{DiscoveryError, Registration, parse_size, select_initial_members};

/// The interval at which the registrations are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A client for the discovery directory.
pub(super) struct DiscoveryDirectory {
    base: String,
    proxy: String,
    tls: Option<TlsConnector>,
}

impl DiscoveryDirectory {
    pub fn new(url: &str, proxy: &str) -> Result<Self, DiscoveryError> {
        let base = url.trim_end_matches('/').to_owned();
        let tls = match base.split_once("://") {
            Some(("http", rest)) if rest.contains('/') => None,
            Some(("https", rest)) if rest.contains('/') => Some(system_connector()?),
            _ => return Err(DiscoveryError::InvalidUrl(url.to_owned())),
        };
        Ok(Self { base, proxy: proxy.to_owned(), tls })
    }

    /// Registers this member, waits for the others, and returns the `initial-cluster` string.
    pub async fn register_and_wait(&self, registration: &Registration) -> Result<String, DiscoveryError> {
        let size_key = format!("{}/_config/size", self.base);
        let response = self.send(HttpRequest::get(&size_key)).await?;
        if response.status == 404 {
            return Err(DiscoveryError::NoSize(size_key));
        }
        let node = parse_node(&size_key, &response)?;
        let size = parse_size(&size_key, node["value"].as_str().unwrap_or_default())?;
        let registrations = self.registrations().await?;
        // A member whose earlier start was interrupted may already be registered.
        if !registrations
            .iter()
            .any(|(_, id, text)| *id == registration.id && *text == registration.peer_urls)
        {
            if registrations.len() >= size {
                return Err(DiscoveryError::Full { size });
            }
            let own_key = format!("{}/{}?prevExist=false", self.base, registration.id);
            let response =
                self.send(HttpRequest::put_form(&own_key, "value", &registration.peer_urls)).await?;
            parse_node(&own_key, &response)?;
        }
        let mut logged_count = 0;
        loop {
            let registrations = self.registrations().await?;
            let registered_count = registrations.len();
            if let Some(initial_cluster) = select_initial_members(size, registration, registrations)? {
                return Ok(initial_cluster);
            }
            if registered_count != logged_count {
                tracing::info!(registered_count, size, "waiting for the other initial members to register");
                logged_count = registered_count;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the current registrations as `(creation index, member ID, peer URLs)`.
    async fn registrations(&self) -> Result<Vec<(i64, String, String)>, DiscoveryError> {
        let response = self.send(HttpRequest::get(&self.base)).await?;
        let node = parse_node(&self.base, &response)?;
        let nodes = node["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let entry = |node: &Value| {
            let id = node["key"].as_str()?.rsplit('/').next()?.to_owned();
            let text = node["value"].as_str()?.to_owned();
            (!id.starts_with('_')).then_some((node["createdIndex"].as_i64()?, id, text))
        };
        Ok(nodes.iter().filter_map(entry).collect())
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, DiscoveryError> {
        Ok(request.via_proxy(&self.proxy).send(self.tls.as_ref()).await?)
    }
}

fn parse_node(url: &str, response: &HttpResponse) -> Result<Value, DiscoveryError> {
    if !matches!(response.status, 200 | 201) {
        return Err(DiscoveryError::Status {
            url: url.to_owned(),
            status: response.status,
            text: response.text(),
        });
    }
    let response: Option<Value> = serde_json::from_slice(&response.body).ok();
    let node = response.and_then(|mut response| response.get_mut("node").map(Value::take));
    node.ok_or_else(|| DiscoveryError::InvalidJson(url.to_owned()))
}
