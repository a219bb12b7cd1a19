//! Finds out whether `$ce-` and `$et-` streams have the same revisions in both clusters.
//!
//! The source wrote these streams with projections, and the target derives them from the imported events. They
//! differ if, for example, the source has scavenged events that its projections had already linked.

use std::collections::BTreeMap;

use prost::bytes::Bytes;
use quorate::client::Channel;
use quorate_eventstore_wire::eventstore::streams::read_req::options::stream_options::RevisionOption;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    CountOption, FilterOption, ReadDirection, StreamOption, StreamOptions, UuidOption, uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::streams::streams_client::StreamsClient;
use quorate_eventstore_wire::eventstore::streams::{ReadReq, read_req, read_resp};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};

use super::migrate::MigrationRpcError;

/// The number of streams that one run compares.
const STREAMS_MAX: usize = 10_000;

/// Returns the event at `revision` without resolving it, or `None` if the stream has none there.
pub(super) async fn read_event(
    cluster: &Channel,
    stream: &str,
    revision: RevisionOption,
) -> Result<Option<RecordedEvent>, tonic::Status> {
    let stream_identifier = Some(StreamIdentifier { stream_name: stream.to_owned().into() });
    let options = read_req::Options {
        stream_option: Some(StreamOption::Stream(StreamOptions {
            stream_identifier,
            revision_option: Some(revision),
        })),
        read_direction: ReadDirection::Backwards.into(),
        count_option: Some(CountOption::Count(1)),
        filter_option: Some(FilterOption::NoFilter(Empty {})),
        uuid_option: Some(UuidOption { content: Some(uuid_option::Content::Structured(Empty {})) }),
        ..read_req::Options::default()
    };
    let mut client = StreamsClient::new(cluster.clone()).max_decoding_message_size(usize::MAX);
    let mut responses = client.read(ReadReq { options: Some(options) }).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if let Some(read_resp::Content::Event(read)) = response.content {
            let is_wanted = |event: &RecordedEvent| match revision {
                RevisionOption::Revision(wanted) => event.stream_revision == wanted,
                _ => true,
            };
            return Ok(read.event.filter(is_wanted));
        }
    }
    Ok(None)
}

/// Returns the content of the link at `revision`, which names the event that it refers to.
pub(super) async fn read_link(
    cluster: &Channel,
    stream: &str,
    revision: u64,
) -> Result<Option<Bytes>, tonic::Status> {
    Ok(read_event(cluster, stream, RevisionOption::Revision(revision)).await?.map(|link| link.data))
}

/// The newest link that this run has seen in each of the source's category and event-type streams.
#[derive(Default)]
pub(super) struct NewestLinks {
    links: BTreeMap<String, (u64, Bytes)>,
    is_incomplete: bool,
}

impl NewestLinks {
    pub fn record(&mut self, event: &RecordedEvent) {
        let name = event.stream_identifier.as_ref().map_or(&[][..], |stream| &stream.stream_name);
        if !name.starts_with(b"$ce-") && !name.starts_with(b"$et-") {
            return;
        }
        let name = String::from_utf8_lossy(name).into_owned();
        if self.links.len() < STREAMS_MAX || self.links.contains_key(&name) {
            // Copy the bytes, so that they do not retain the whole response.
            self.links.insert(name, (event.stream_revision, Bytes::copy_from_slice(&event.data)));
        } else {
            self.is_incomplete = true;
        }
    }

    /// Returns a report line for each stream whose revisions differ in `target`.
    pub async fn report_differences(&self, target: &Channel) -> anyhow::Result<String> {
        let mut report = String::new();
        for (stream, (revision, link)) in &self.links {
            let imported =
                read_link(target, stream, *revision).await.map_err(MigrationRpcError::from_target)?;
            if imported.as_ref() != Some(link) {
                report += &format!(
                    "changed  {stream} has other revisions here; reset the checkpoints of its subscribers\n"
                );
            }
        }
        if self.is_incomplete {
            report += &format!("warning  only {STREAMS_MAX} of the $ce- and $et- streams were compared\n");
        }
        Ok(report)
    }
}
