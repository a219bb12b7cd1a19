//! Builds Event Store requests as the framed bytes of complete calls.

use std::ops::Range;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::streams::append_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    AllOptions, CountOption, StreamOption, StreamOptions, SubscriptionOptions, UuidOption, all_options,
    stream_options, uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::{AppendReq, ReadReq, append_req, read_req};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier, Uuid, uuid};
use rand::Rng as _;
use rand::rngs::SmallRng;

use crate::client::encode_frame;

fn stream_identifier(stream: &str) -> Option<StreamIdentifier> {
    Some(StreamIdentifier { stream_name: stream.to_owned().into() })
}

/// Builds an append of the events at `revisions`, each with `bytes` bytes of data, that expects the preceding
/// revision.
pub fn append(stream: &str, revisions: Range<u64>, bytes: usize, random: &mut SmallRng) -> Bytes {
    let before = revisions.start.checked_sub(1);
    let expected =
        before.map_or(ExpectedStreamRevision::NoStream(Empty {}), ExpectedStreamRevision::Revision);
    let options = append_req::Options {
        stream_identifier: stream_identifier(stream),
        expected_stream_revision: Some(expected),
    };
    let data = Bytes::from(vec![b'x'; bytes]);
    let events = revisions.map(|_| {
        let id = uuid::Structured {
            most_significant_bits: random.random(),
            least_significant_bits: random.random(),
        };
        let metadata = [("type", "Measured"), ("content-type", "application/octet-stream")];
        append_req::Content::ProposedMessage(append_req::ProposedMessage {
            id: Some(Uuid { value: Some(uuid::Value::Structured(id)) }),
            metadata: metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            custom_metadata: Bytes::new(),
            data: data.clone(),
        })
    });
    let all = std::iter::once(append_req::Content::Options(options)).chain(events);
    all.map(|content| encode_frame(&AppendReq { content: Some(content) })).collect::<Vec<_>>().concat().into()
}

fn read_request(source: StreamOption, count: CountOption) -> Bytes {
    let options = read_req::Options {
        stream_option: Some(source),
        count_option: Some(count),
        uuid_option: Some(UuidOption { content: Some(uuid_option::Content::Structured(Empty {})) }),
        ..read_req::Options::default()
    };
    encode_frame(&ReadReq { options: Some(options) })
}

/// Builds a read of one event.
pub fn read(stream: &str, revision: u64) -> Bytes {
    let revision_option = Some(stream_options::RevisionOption::Revision(revision));
    read_request(
        StreamOption::Stream(StreamOptions { stream_identifier: stream_identifier(stream), revision_option }),
        CountOption::Count(1),
    )
}

/// Builds a subscription to all events.
pub fn subscribe(from: all_options::AllOption) -> Bytes {
    read_request(
        StreamOption::All(AllOptions { all_option: Some(from) }),
        CountOption::Subscription(SubscriptionOptions {}),
    )
}
