//! What is kept of projections: the last events of streams that no client can write to. See `docs/formats/projections.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_models::streams::{
    StreamCheck, NewEvent, ExpectedState, StreamLimits, LimitsUpdate, StreamRow, StreamWrite, read_stream, stream,
};
use quorate_net::grpc::{Code, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Shared;
use crate::record::Content;
use crate::refused::Refused;

/// What the names of these streams begin with.
pub(crate) const PREFIX: &str = "$projections-$";
pub(super) const CATALOG: &str = "$projections-$all";

/// After so much was written to one of these streams, the leader is reminded that its space can come back.
const OUTDATED_BYTES_MAX: u64 = 16 << 20;

/// A partition's name, or its hash where a stream's name has no room for it beside a projection's.
fn fitting(partition: &str) -> String {
    use sha2::{Digest as _, Sha256};
    const BYTES_MAX: usize = 768;
    if partition.len() <= BYTES_MAX {
        partition.to_owned()
    } else {
        format!("${:x}", Sha256::digest(partition))
    }
}

pub(super) fn definition_stream(name: &str) -> String {
    format!("{PREFIX}definition/{name}")
}

pub(super) fn checkpoint_stream(name: &str) -> String {
    format!("{PREFIX}checkpoint/{name}")
}

pub(super) fn state_stream(name: &str, partition: &str) -> String {
    format!("{PREFIX}state/{name}/{}", fitting(partition))
}

/// The list of all states, results and emitted events that a projection wrote.
pub(super) fn written_list(name: &str) -> String {
    format!("{PREFIX}written/{name}")
}

/// Where results go unless the script says otherwise.
pub(super) fn result_stream(name: &str, partition: &str) -> String {
    match partition {
        "" => format!("$projections-{name}-result"),
        _ => format!("$projections-{name}-{}-result", fitting(partition)),
    }
}

pub(super) fn tracking_stream(name: &str) -> String {
    format!("$projections-{name}-emittedstreams")
}

/// The projections that there are, each with the number of events in the stream of its definition.
pub(super) type Catalog = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Mode {
    #[default]
    Continuous,
    /// It ends with the events that there were at its beginning.
    OneTime,
    /// The same, and it is deleted some time later.
    Transient,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Running,
    Stopped,
    Aborted,
    Completed,
    Faulted(String),
    Deleting {
        emitted: bool,
    },
    #[default]
    Absent,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Definition {
    pub query: String,
    pub mode: Mode,
    pub phase: Phase,
    /// Whose rights it has; `None`: nobody was asked who he is when its query was set.
    pub owner: Option<String>,
    pub emits: bool,
    pub tracks: bool,
    /// Counts its queries.
    pub version: u64,
    /// Another one after each reset.
    pub epoch: u64,
    /// The last position that it reads.
    pub until: Option<u64>,
    /// So much of [`written_list`] is of former projections of this name.
    pub inherited: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub epoch: u64,
    /// Everything up to here has counted.
    pub position: u64,
    /// The next revision of each stream or list that is read; none where all events are.
    pub next: BTreeMap<String, u64>,
    /// There was nothing more to read.
    pub is_at_end: bool,
    /// Events that the script was given.
    pub events: u64,
    /// What it took for them.
    pub time_us: u64,
    /// Where this epoch begins in [`written_list`].
    pub written_from: u64,
}

/// What a stream said when it had `count` events.
pub(super) struct Kept<T> {
    pub value: T,
    pub count: u64,
}

/// That a stream still has so many events.
pub(super) fn unchanged(stream: &str, count: u64) -> StreamCheck {
    let expected = count.checked_sub(1).map_or(ExpectedState::NoStream, ExpectedState::Revision);
    StreamCheck { stream: stream.to_owned().into(), expected }
}

/// A write without events, by which one of these streams has its last event alone, and none below `before`.
pub(super) fn limiting(stream: &str, before: u64) -> StreamWrite {
    let stream = Bytes::from(stream.to_owned());
    let governs = Some(LimitsUpdate {
        stream: stream.clone(),
        limits: StreamLimits { truncate_before: before, max_count: 1, max_age_secs: 0 },
    });
    StreamWrite { stream, expected: ExpectedState::Any, events: Vec::new(), virtual_streams_if_new: Vec::new(), metadata_for: governs }
}

/// A write that takes the place of what a stream with `count` events said.
pub(super) fn replacing(stream: &str, count: u64, content: &Content) -> StreamWrite {
    let (mut write, record) = (limiting(stream, count), content.written());
    // Each time that limits are said, the leader looks at all streams.
    let every = (OUTDATED_BYTES_MAX / (record.len() as u64).next_power_of_two()).max(1);
    write.metadata_for.take_if(|_| !count.is_multiple_of(every));
    write.events.push(NewEvent { id: quorate_tls::random().to_be_bytes(), virtual_streams: Vec::new(), record });
    write
}

pub(super) fn as_json(kind: &'static str, value: &impl Serialize) -> Content {
    let data = serde_json::to_vec(value).expect("its keys are texts").into();
    Content { is_json: true, kind: kind.into(), custom: Bytes::new(), data }
}

impl Shared {
    pub(super) fn row(&self, name: &str) -> StreamRow {
        stream(&self.handle.store().read(), name.as_bytes()).unwrap_or_default()
    }

    /// The last event of a stream, if it can be read.
    pub(super) async fn latest(&self, name: &str) -> Result<Kept<Option<Content>>, Refused> {
        let _pin = self.handle.store().pin();
        // In one look: the next event frees this one.
        let looked = self.ask(|tables| {
            let row = stream(tables, name.as_bytes()).unwrap_or_default();
            let last = row.visible().next_back().unwrap_or(row.count);
            Ok((row.count, read_stream(tables, &row, last, 1, false)?.pop()))
        });
        Ok(match looked.await? {
            (count, Some(found)) => Kept { value: Some(self.content(&found).await?.1), count },
            (count, None) => Kept { value: None, count },
        })
    }

    pub(super) async fn kept<T: DeserializeOwned + Default>(&self, name: &str) -> Result<Kept<T>, Refused> {
        let Kept { value, count } = self.latest(name).await?;
        let value =
            value.map(|content| serde_json::from_slice(&content.data)).transpose().map_err(|error| {
                Status::with(
                    Code::DataLoss,
                    format!("this version can't read the last event of {name}: {error}"),
                )
            })?;
        Ok(Kept { value: value.unwrap_or_default(), count })
    }
}
