//! The system streams in which Event Store records its own state, and which tools read.
//!
//! Quorate keeps that state elsewhere, so each of these streams has one event, which is computed when it is
//! read. It behaves like a stream with a maximum count of 1: the revision grows when the content changes.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_eventstore_wire::eventstore::StreamIdentifier;
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::{Position, RecordedEvent};
use quorate_models::streams::last_position;
use serde_json::{Value, json};

use super::CallContext;
use super::error::EventStoreError;
use super::http::state_name;
use super::reading::now_nanos;
use super::record::{id_text, id_to_wire};
use super::render::{EventFormat, NANOS_PER_TICK};
use super::statistics::flatten;
use super::subscriptions::{self, hash_parts};

/// The interval at which a subscription to such a stream checks for a new event.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the events of `$stats-HOST:PORT`.
const STATS_PERIOD_NANOS: u64 = 30_000_000_000;

const NODE_STATE: &str = "$mem-node-state";
const GOSSIP: &str = "$mem-gossip";
const SUBSCRIPTION_CONFIG: &str = "$persistentSubscriptionConfig";

/// The current event of a computed stream.
pub(super) struct ComputedContent {
    pub revision: u64,
    pub kind: &'static str,
    /// JSON text.
    pub data: String,
    pub metadata: Option<Value>,
}

/// A computed event in the form that clients receive.
pub(super) struct ComputedEvent {
    pub revision: u64,
    pub event: ReadEvent,
}

/// The revisions of the streams whose content has no version of its own, with a hash of that content. They
/// are local to the node and restart at 0, like those of Event Store's `$mem-` streams.
#[derive(Default)]
pub(super) struct ComputedRevisions(Mutex<HashMap<&'static str, ([u8; 16], u64)>>);

impl ComputedRevisions {
    fn revision(&self, stream: &'static str, content: &str) -> u64 {
        let hash = hash_parts(&[content.as_bytes()]);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (last_hash, revision) = all.entry(stream).or_insert((hash, 0));
        *revision += u64::from(std::mem::replace(last_hash, hash) != hash);
        *revision
    }
}

/// Returns whether a write to this stream would hide its computed event.
pub(super) fn is_always_computed(stream: &str) -> bool {
    [NODE_STATE, GOSSIP, SUBSCRIPTION_CONFIG].contains(&stream)
}

impl CallContext {
    /// Returns the event of a stream that has no stored events, if it is a computed stream.
    pub(super) async fn computed_event(
        &self,
        name: &str,
        format: EventFormat,
    ) -> Result<Option<ComputedEvent>, EventStoreError> {
        let content = if name.starts_with('$') { Box::pin(self.computed_content(name)).await? } else { None };
        let Some(ComputedContent { revision, kind, data, metadata }) = content else { return Ok(None) };
        let position = last_position(&self.handle.store().read());
        let created = (now_nanos() / NANOS_PER_TICK).to_string();
        let properties = [("type", kind), ("content-type", "application/json"), ("created", &created)];
        let event = RecordedEvent {
            id: Some(id_to_wire(
                &hash_parts(&[name.as_bytes(), &revision.to_be_bytes()]),
                format.structured_ids,
            )),
            stream_identifier: Some(StreamIdentifier { stream_name: name.to_owned().into() }),
            stream_revision: revision,
            prepare_position: position,
            commit_position: position,
            metadata: properties.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            custom_metadata: metadata.map(|metadata| metadata.to_string()).unwrap_or_default().into(),
            data: data.into(),
        };
        let event =
            ReadEvent { event: Some(event), link: None, position: Some(Position::CommitPosition(position)) };
        Ok(Some(ComputedEvent { revision, event }))
    }

    async fn computed_content(&self, name: &str) -> Result<Option<ComputedContent>, EventStoreError> {
        if let Some(rest) = name.strip_prefix("$projections-") {
            return self.computed_projection_event(rest).await;
        }
        if let Some(rest) = name.strip_prefix("$persistentsubscription-") {
            return Ok(subscriptions::checkpoint_event(&self.handle.store().read(), rest));
        }
        if !is_always_computed(name) && !name.starts_with("$stats-") {
            return Ok(None);
        }
        let nodes = self.nodes();
        let Some(own) = nodes.iter().find(|node| node.id == self.handle.identity().member) else {
            return Ok(None);
        };
        let (revision, kind, data) = match name {
            NODE_STATE => {
                let state = state_name(own.state, false);
                (
                    self.computed_revisions.revision(NODE_STATE, state),
                    "$NodeStateChanged",
                    json!({ "State": state }),
                )
            }
            GOSSIP => {
                let states: Vec<_> = nodes.iter().map(|node| (node.id, node.state, node.is_alive)).collect();
                let Value::Array(members) = self.gossip_page(false)["members"].take() else {
                    return Ok(None);
                };
                let members: Value = members.into_iter().map(capitalize_names).collect();
                let data = json!({ "NodeId": id_text(&own.instance_id()), "Members": members });
                (self.computed_revisions.revision(GOSSIP, &format!("{states:?}")), "$GossipUpdated", data)
            }
            SUBSCRIPTION_CONFIG => {
                let entries = subscriptions::config_entries(self);
                let revision = self.computed_revisions.revision(SUBSCRIPTION_CONFIG, &entries.to_string());
                (revision, "$PersistentConfig", json!({ "version": "2", "entries": entries }))
            }
            _ if name == format!("$stats-{}:{}", own.clients.host, own.clients.port) => (
                now_nanos() / STATS_PERIOD_NANOS,
                "$statsCollected",
                flatten(self.node_statistics().await).into(),
            ),
            _ => return Ok(None),
        };
        Ok(Some(ComputedContent { revision, kind, data: data.to_string(), metadata: None }))
    }
}

fn capitalize_names(object: Value) -> Value {
    let Value::Object(fields) = object else { return object };
    fields.into_iter().map(|(name, value)| (name[..1].to_uppercase() + &name[1..], value)).collect()
}
