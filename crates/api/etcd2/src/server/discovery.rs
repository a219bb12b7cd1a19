//! etcd 0.4's discovery protocol. The machines of a new cluster register their peer URLs under a shared URL.
//! The first machine bootstraps the cluster and the others join it.
//!
//! Each machine writes its peer URL under its own name and then tries to create the key `_state`. The machine
//! that creates the key is the first. Every other machine lists the registered peers.

use std::time::Duration;

use quorate_http::{HttpError, HttpRequest, HttpResponse, system_connector};
use quorate_tls::{TlsConnector, TlsError};
use serde_json::Value;

use crate::peer::percent_encoded;

/// The time to live of a registration, in seconds (one week).
const REGISTRATION_TTL_SECONDS: u64 = 604_800;
/// The interval at which a registration is renewed.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(REGISTRATION_TTL_SECONDS / 8);

/// The reason why discovery failed to find a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// The discovery URL is malformed.
    #[error("-discovery: {0:?} must be an http:// or https:// URL")]
    Url(String),
    /// A request to the discovery service failed.
    #[error("discovery: {0}")]
    Web(#[from] HttpError),
    /// The service responded with an unexpected HTTP status.
    #[error("discovery: {url} responded with status {status}: {text}")]
    Status { url: String, status: u16, text: String },
    /// The service's response is not a directory listing.
    #[error("discovery: the response from {url} is not a list of machines")]
    InvalidListing { url: String },
    /// The cluster is already bootstrapped, but no other machine is registered.
    #[error("Discovery found an initialized cluster but no reachable peers are registered.")]
    NoPeers,
    /// The system's CA certificates cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The action that discovery selects for a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiscoveryAction {
    /// This machine is the first and must bootstrap the cluster.
    Bootstrap,
    /// This machine must join through one of these peers.
    Join(Vec<String>),
}

/// One machine's client for a discovery URL.
pub(crate) struct DiscoveryClient {
    base: String,
    name: String,
    peer_url: String,
    tls: Option<TlsConnector>,
}

impl DiscoveryClient {
    pub fn new(url: &str, name: &str, peer_url: &str) -> Result<Self, DiscoveryError> {
        let base = url.trim_end_matches('/').to_owned();
        let tls = match base.split_once("://") {
            Some(("http", rest)) if !rest.is_empty() => None,
            Some(("https", rest)) if !rest.is_empty() => Some(system_connector()?),
            _ => return Err(DiscoveryError::Url(url.to_owned())),
        };
        Ok(Self { base, name: name.to_owned(), peer_url: peer_url.to_owned(), tls })
    }

    /// Registers this machine and determines whether it bootstraps or joins.
    pub async fn discover(&self) -> Result<DiscoveryAction, DiscoveryError> {
        self.register().await?;
        let state = format!("{}/_state?prevExist=false", self.base);
        let response = HttpRequest::put_form(&state, "value", "started").send(self.tls.as_ref()).await?;
        match response.status {
            200 | 201 => return Ok(DiscoveryAction::Bootstrap),
            412 => {}
            _ => return Err(self.unexpected_status(&state, &response)),
        }
        let response = HttpRequest::get(&self.base).send(self.tls.as_ref()).await?;
        if response.status != 200 {
            return Err(self.unexpected_status(&self.base, &response));
        }
        let peers = self
            .other_peer_urls(&response)
            .ok_or_else(|| DiscoveryError::InvalidListing { url: self.base.clone() })?;
        if peers.is_empty() { Err(DiscoveryError::NoPeers) } else { Ok(DiscoveryAction::Join(peers)) }
    }

    /// Registers this machine's peer URL. It must be called again every [`RENEWAL_INTERVAL`].
    pub async fn register(&self) -> Result<(), DiscoveryError> {
        let url = format!("{}/{}?ttl={REGISTRATION_TTL_SECONDS}", self.base, percent_encoded(&self.name));
        let response = HttpRequest::put_form(&url, "value", &self.peer_url).send(self.tls.as_ref()).await?;
        match response.status {
            200 | 201 => Ok(()),
            _ => Err(self.unexpected_status(&url, &response)),
        }
    }

    fn unexpected_status(&self, url: &str, response: &HttpResponse) -> DiscoveryError {
        DiscoveryError::Status { url: url.to_owned(), status: response.status, text: response.text() }
    }

    /// Extracts the peer URLs of the other machines from a directory listing.
    fn other_peer_urls(&self, response: &HttpResponse) -> Option<Vec<String>> {
        let response: Value = serde_json::from_slice(&response.body).ok()?;
        let node = response.get("node")?;
        let Some(nodes) = node.get("nodes") else { return Some(Vec::new()) };
        let mut urls = Vec::new();
        for node in nodes.as_array()? {
            let name = node.get("key")?.as_str()?.rsplit('/').next()?;
            if name == self.name || name.starts_with('_') {
                continue;
            }
            urls.push(node.get("value")?.as_str()?.to_owned());
        }
        Some(urls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discovery() -> DiscoveryClient {
        DiscoveryClient::new("http://h:1/v2/keys/_etcd/registry/t/", "m1", "http://127.0.0.1:7001")
            .expect("the URL is valid")
    }

    fn other_peer_urls(body: &str) -> Option<Vec<String>> {
        discovery().other_peer_urls(&HttpResponse { status: 200, body: body.to_owned().into() })
    }

    #[test]
    fn peer_list_excludes_this_machine_and_hidden_keys() {
        let body = r#"{"action":"get","node":{"key":"/_etcd/registry/t","dir":true,"nodes":[
            {"key":"/_etcd/registry/t/m1","value":"http://127.0.0.1:7001"},
            {"key":"/_etcd/registry/t/m2","value":"http://127.0.0.1:7002"},
            {"key":"/_etcd/registry/t/_state","value":"started"}]}}"#;
        assert_eq!(other_peer_urls(body), Some(vec!["http://127.0.0.1:7002".to_owned()]));
        assert_eq!(other_peer_urls(r#"{"action":"get","node":{"key":"/t","dir":true}}"#), Some(Vec::new()));
        for malformed in ["", "[]", r#"{"node":{"nodes":3}}"#, r#"{"node":{"nodes":[{"key":"/a"}]}}"#] {
            assert_eq!(other_peer_urls(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn only_http_urls_are_accepted() {
        for bad in ["", "h:1", "ftp://h/x", "http://"] {
            assert!(matches!(DiscoveryClient::new(bad, "m", "u"), Err(DiscoveryError::Url(_))), "{bad}");
        }
    }
}
