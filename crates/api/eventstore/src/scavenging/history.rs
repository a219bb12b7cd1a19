//! The history of scavenges, in the form in which Event Store writes it: a stream `$scavenges-<ID>` for each
//! scavenge, and links to all of their events in `$scavenges`.
//!
//! Invariant: the history is derived from the replicated state, and each event has a fixed ID. Any node can
//! therefore add what is missing, and no event is written twice.

use std::time::Duration;

use bytes::Bytes;
use quorate_models::streams::{
    AppendCommand, Command, EndedScavenge, EventId, ExpectedState, LimitsUpdate, NewEvent, RunningScavenge,
    ScavengeId, ScavengePhase, ScavengeRequest, StreamWrite,
};
use serde_json::{Value, json};

use super::{error_of, result_name};
use crate::CallContext;
use crate::metadata::{METADATA_EVENT_TYPE, limits};
use crate::reading::now_nanos;
use crate::record::{EventContent, LINK, id_text};
use crate::write_result::WriteError;

const INDEX_STREAM: &str = "$scavenges";

/// An event of the stream of one scavenge.
struct HistoryEvent {
    id: EventId,
    kind: &'static str,
    data: Value,
}

impl HistoryEvent {
    /// `variant` distinguishes the event from the others of its scavenge.
    fn new(scavenge: &ScavengeId, variant: u128, kind: &'static str, mut data: Value) -> Self {
        data["scavengeId"] = id_text(scavenge).into();
        Self { id: (u128::from_be_bytes(*scavenge) ^ variant).to_be_bytes(), kind, data }
    }

    fn started(request: &ScavengeRequest) -> Self {
        Self::new(&request.id, 1, "$scavengeStarted", json!({ "nodeEndpoint": request.node }))
    }

    fn completed(ended: &EndedScavenge) -> Self {
        let data = json!({
            "nodeEndpoint": ended.request.node,
            "result": result_name(ended.outcome),
            "error": error_of(ended.outcome),
            "timeTaken": time_span(ended.duration_nanos),
            "spaceSaved": ended.removed_bytes,
            "maxChunkScavenged": 0,
            "eventsRemoved": ended.removed_events,
        });
        Self::new(&ended.request.id, 2, "$scavengeCompleted", data)
    }
}

/// Formats a duration as a .NET `TimeSpan`.
fn time_span(nanos: u64) -> String {
    let duration = Duration::from_nanos(nanos);
    let (secs, ticks) = (duration.as_secs(), duration.subsec_nanos() / 100);
    let days = if secs >= 86_400 { format!("{}.", secs / 86_400) } else { String::new() };
    format!("{days}{:02}:{:02}:{:02}.{ticks:07}", secs / 3600 % 24, secs / 60 % 60, secs % 60)
}

fn write_of(stream: &str, expected: ExpectedState, id: EventId, content: &EventContent) -> StreamWrite {
    StreamWrite {
        stream: stream.to_owned().into(),
        expected,
        events: vec![NewEvent { id, virtual_streams: Vec::new(), record: content.encode() }],
        virtual_streams_if_new: Vec::new(),
        metadata_for: None,
    }
}

fn json_content(kind: &'static str, data: &Value) -> EventContent {
    EventContent { is_json: true, kind: kind.into(), custom: Bytes::new(), data: data.to_string().into() }
}

impl CallContext {
    /// Adds the missing events to the history, and returns whether that succeeded. A scavenge does not depend
    /// on it, because it must work when the disk is too full for new events.
    pub(super) async fn try_record_scavenges(&self) -> bool {
        let (node, state) = (self.as_node(), self.scavenge_state());
        let mut scavenges = Vec::new();
        if let Some(ended) = &state.last {
            scavenges.push((
                ended.request.id,
                vec![HistoryEvent::started(&ended.request), HistoryEvent::completed(ended)],
            ));
        }
        if let Some(running) = state.running.filter(RunningScavenge::is_reported) {
            scavenges.push((running.request.id, self.events_so_far(&running)));
        }
        let mut is_recorded = true;
        for (id, events) in scavenges {
            let stream = format!("{INDEX_STREAM}-{}", id_text(&id));
            for event in events {
                // A conflict means that another node has just written an event.
                let mut written = node.record_once(&stream, &event).await;
                if matches!(written, Err(WriteError::Conflict { .. })) {
                    written = node.record_once(&stream, &event).await;
                }
                if let Err(error) = written {
                    tracing::debug!(stream, ?error, "cannot write the history of a scavenge");
                    is_recorded = false;
                    break;
                }
            }
        }
        is_recorded
    }

    /// Returns the start of a scavenge, and an event for each node that has completed its erasure.
    fn events_so_far(&self, running: &RunningScavenge) -> Vec<HistoryEvent> {
        let mut events = vec![HistoryEvent::started(&running.request)];
        let ScavengePhase::Erasing { erasure: number } = running.phase else { return events };
        for erasure in self.handle.erasure_reports().into_iter().filter(|erasure| erasure.reported >= number)
        {
            let data = json!({
                "nodeEndpoint": self.endpoint_of(&erasure.member),
                "chunkStartNumber": 0,
                "chunkEndNumber": 0,
                "timeTaken": time_span(now_nanos().saturating_sub(running.started_at)),
                "wasScavenged": true,
                "spaceSaved": running.removed_bytes,
                "errorMessage": "",
            });
            let variant = u128::from(erasure.member.id.0) << 8;
            events.push(HistoryEvent::new(&running.request.id, variant, "$scavengeChunksCompleted", data));
        }
        events
    }

    /// Appends an event and its link, unless the stream has it or has begun to expire.
    async fn record_once(&self, stream: &str, event: &HistoryEvent) -> Result<(), WriteError> {
        let row = self.stream_row(stream).await?.unwrap_or_default();
        let stored = self.read_events(&row, 0, row.count, false).await?;
        let is_closed = (stored.len() as u64) < row.count || row.is_deleted() || row.is_tombstoned;
        if is_closed || stored.iter().any(|stored| stored.row.id == event.id) {
            return Ok(());
        }
        let mut writes = Vec::new();
        if row.count == 0 {
            writes.push(self.history_metadata(stream, 0));
        }
        let expected = row.count.checked_sub(1).map_or(ExpectedState::NoStream, ExpectedState::Revision);
        writes.push(write_of(stream, expected, event.id, &json_content(event.kind, &event.data)));
        let index = self.stream_row(INDEX_STREAM).await?.unwrap_or_default();
        if !index.is_tombstoned {
            if index.is_deleted()
                || index.limits.max_age_secs != self.config.scavenge.history_max_age.as_secs()
            {
                writes.push(self.history_metadata(INDEX_STREAM, index.visible().start));
            }
            let data = format!("{}@{stream}", row.count).into();
            let link = EventContent { kind: LINK.into(), data, ..EventContent::default() };
            writes.push(write_of(
                INDEX_STREAM,
                ExpectedState::Any,
                quorate_tls::random().to_be_bytes(),
                &link,
            ));
        }
        self.write(&[], &Command::Append(AppendCommand { writes, checks: Vec::new() })).await.map(drop)
    }

    /// Returns the write that lets operators read a stream of the history, and makes its events expire.
    fn history_metadata(&self, stream: &str, truncate_before: u64) -> StreamWrite {
        let max_age_secs = self.config.scavenge.history_max_age.as_secs();
        let data = json!({ "$maxAge": max_age_secs, "$tb": truncate_before, "$acl": { "$r": "$ops" } });
        let (id, content) = (quorate_tls::random().to_be_bytes(), json_content(METADATA_EVENT_TYPE, &data));
        StreamWrite {
            metadata_for: Some(LimitsUpdate { stream: stream.to_owned().into(), limits: limits(&content) }),
            ..write_of(&format!("$${stream}"), ExpectedState::Any, id, &content)
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations_are_formatted_as_time_spans() {
        assert_eq!(super::time_span(1_234_000_000), "00:00:01.2340000");
        assert_eq!(super::time_span(90_061_000_000_000), "1.01:01:01.0000000");
    }
}
