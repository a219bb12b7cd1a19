//! Founding members that register in a directory of etcd's v2 API, as `https://discovery.etcd.io` was.
//!
//! `_config/size` in it holds how many found the cluster; each creates a key with its id; the first to come count.

use std::time::Duration;

use quorate_http::{Answer, Ask, system_connector};
use quorate_tls::Connector;
use serde_json::Value;

use super::{DiscoveryError, Registered, first, size};

/// Between two looks at who has registered.
const LOOK: Duration = Duration::from_secs(1);

/// The directory.
pub(super) struct Directory {
    base: String,
    proxy: String,
    tls: Option<Connector>,
}

impl Directory {
    pub fn new(url: &str, proxy: &str) -> Result<Self, DiscoveryError> {
        let base = url.trim_end_matches('/').to_owned();
        let tls = match base.split_once("://") {
            Some(("http", rest)) if rest.contains('/') => None,
            Some(("https", rest)) if rest.contains('/') => Some(system_connector()?),
            _ => return Err(DiscoveryError::NoUrl(url.to_owned())),
        };
        Ok(Self { base, proxy: proxy.to_owned(), tls })
    }

    /// Registers this member, and waits for the others.
    pub async fn founders(&self, me: &Registered) -> Result<String, DiscoveryError> {
        let size_key = format!("{}/_config/size", self.base);
        let answer = self.send(Ask::get(&size_key)).await?;
        if answer.status == 404 {
            return Err(DiscoveryError::NoSize(size_key));
        }
        let node = node_of(&size_key, &answer)?;
        let size = size(&size_key, node["value"].as_str().unwrap_or_default())?;
        let registered = self.registered().await?;
        // One that was cut short here before comes back.
        if !registered.iter().any(|(_, id, text)| *id == me.id && *text == me.text) {
            if registered.len() >= size {
                return Err(DiscoveryError::Full { size });
            }
            let own = format!("{}/{}?prevExist=false", self.base, me.id);
            let answer = self.send(Ask::put_form(&own, "value", &me.text)).await?;
            node_of(&own, &answer)?;
        }
        let mut told = 0;
        loop {
            let registered = self.registered().await?;
            let there = registered.len();
            if let Some(founders) = first(size, me, registered)? {
                return Ok(founders);
            }
            if there != told {
                tracing::info!(there, size, "waiting for the other founding members to register");
                told = there;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Who has: (when, id, text).
    async fn registered(&self) -> Result<Vec<(i64, String, String)>, DiscoveryError> {
        let answer = self.send(Ask::get(&self.base)).await?;
        let node = node_of(&self.base, &answer)?;
        let nodes = node["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let entry = |node: &Value| {
            let id = node["key"].as_str()?.rsplit('/').next()?.to_owned();
            let text = node["value"].as_str()?.to_owned();
            (!id.starts_with('_')).then_some((node["createdIndex"].as_i64()?, id, text))
        };
        Ok(nodes.iter().filter_map(entry).collect())
    }

    async fn send(&self, ask: Ask) -> Result<Answer, DiscoveryError> {
        Ok(ask.through(&self.proxy).send(self.tls.as_ref()).await?)
    }
}

fn node_of(url: &str, answer: &Answer) -> Result<Value, DiscoveryError> {
    if !matches!(answer.status, 200 | 201) {
        return Err(DiscoveryError::Status {
            url: url.to_owned(),
            status: answer.status,
            text: answer.text(),
        });
    }
    let answer: Option<Value> = serde_json::from_slice(&answer.body).ok();
    let node = answer.and_then(|mut answer| answer.get_mut("node").map(Value::take));
    node.ok_or_else(|| DiscoveryError::NoJson(url.to_owned()))
}
