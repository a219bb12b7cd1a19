//! Stream metadata. The metadata of a stream `x` is the JSON in the last event of the stream `$$x`.

use bytes::Bytes;
use quorate_models::streams::{
    DELETED, ExpectedState, LimitsUpdate, NewEvent, StreamLimits, StreamRow, StreamWrite,
};
use quorate_net::json;
use serde_json::value::to_raw_value;

use super::EventStoreState;
use super::access::has_acl;
use super::error::EventStoreError;
use super::record::EventContent;

pub(super) const METADATA_EVENT_TYPE: &str = "$metadata";
const TRUNCATE_BEFORE: &str = "$tb";

/// If `name` is a metadata stream, returns the stream that it describes.
pub(super) fn metadata_target(name: &str) -> Option<&str> {
    name.strip_prefix("$$").filter(|rest| !rest.is_empty())
}

/// Extracts the limits from a metadata event. Invalid values impose no limit.
pub(super) fn limits(content: &EventContent) -> StreamLimits {
    let names = [TRUNCATE_BEFORE, "$maxCount", "$maxAge"];
    let fields = json::selected_fields(&content.data, &names).unwrap_or_default();
    let number = |name: &str| fields.get(name).and_then(|number| number.get().parse().ok()).unwrap_or(0);
    StreamLimits {
        truncate_before: number(TRUNCATE_BEFORE).min(DELETED),
        max_count: number("$maxCount"),
        max_age_secs: number("$maxAge"),
    }
}

impl EventStoreState {
    /// Returns the content of a stream's last event, or `None` if there is none.
    pub(super) async fn last_content(
        &self,
        row: &StreamRow,
    ) -> Result<Option<EventContent>, EventStoreError> {
        let Some(last) = row.count.checked_sub(1) else { return Ok(None) };
        let _pin = self.handle.store().pin();
        let events = self.read_events(row, last, 1, false).await?;
        match events.first() {
            Some(events) => Ok(Some(self.content(events).await?.1)),
            None => Ok(None),
        }
    }

    /// Returns the metadata write that truncates a stream below a revision and preserves all other metadata.
    /// The write fails if the metadata changes concurrently.
    pub(super) async fn truncation_write(
        &self,
        name: &str,
        truncate_before: u64,
    ) -> Result<StreamWrite, EventStoreError> {
        self.metadata_write(name, truncate_before, |_| true).await
    }

    /// Returns the metadata write that soft-deletes a stream. As in Event Store, a recreated stream does not
    /// inherit limits or custom metadata. It does keep its ACL, so that a deletion cannot open it to others.
    pub(super) async fn deletion_write(&self, name: &str) -> Result<StreamWrite, EventStoreError> {
        self.metadata_write(name, DELETED, |property| property == "$acl").await
    }

    async fn metadata_write(
        &self,
        name: &str,
        truncate_before: u64,
        is_preserved: fn(&str) -> bool,
    ) -> Result<StreamWrite, EventStoreError> {
        let meta_name = format!("$${name}");
        let metadata_row = self.stream_row(&meta_name).await?;
        let last = metadata_row.as_ref().and_then(|metadata_row| metadata_row.count.checked_sub(1));
        let content = match &metadata_row {
            Some(metadata_row) => self.last_content(metadata_row).await?,
            None => None,
        };
        let truncate_before = to_raw_value(&truncate_before).expect("a number is serializable");
        let mut fields = content.as_ref().and_then(|content| json::fields(&content.data)).unwrap_or_default();
        fields.retain(|property, _| is_preserved(property));
        fields.insert(TRUNCATE_BEFORE.to_owned(), &truncate_before);
        // If the old metadata had an unparsable ACL, keep denying access: an ACL that is not an object has
        // that effect.
        let deny_all = to_raw_value("unreadable").expect("a string is serializable");
        if content.as_ref().is_some_and(|content| has_acl(&content.data)) {
            fields.entry("$acl".to_owned()).or_insert(&deny_all);
        }
        let data = Bytes::from(serde_json::to_vec(&fields).expect("parsed JSON is serializable"));
        let content =
            EventContent { is_json: true, kind: METADATA_EVENT_TYPE.into(), custom: Bytes::new(), data };
        let id = quorate_tls::random().to_be_bytes();
        Ok(StreamWrite {
            stream: meta_name.into(),
            expected: last.map_or(ExpectedState::NoStream, ExpectedState::Revision),
            events: vec![NewEvent { id, virtual_streams: Vec::new(), record: content.encode() }],
            virtual_streams_if_new: Vec::new(),
            metadata_for: Some(LimitsUpdate {
                stream: Bytes::copy_from_slice(name.as_bytes()),
                limits: limits(&content),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_parsed_from_metadata() {
        let limits_of = |data: &'static str| {
            limits(&EventContent { data: Bytes::from_static(data.as_bytes()), ..EventContent::default() })
        };
        let expected = StreamLimits { truncate_before: 5, max_count: 2, max_age_secs: 60 };
        assert_eq!(limits_of(r#"{"$tb": 5, "$maxCount": 2, "$maxAge": 60, "own": 1}"#), expected);
        assert_eq!(limits_of(r#"{"$tb": 9223372036854775807}"#).truncate_before, DELETED);
        for invalid in ["", "[]", r#"{"$maxCount": -1, "$tb": "x"}"#] {
            assert_eq!(limits_of(invalid), StreamLimits::default(), "{invalid}");
        }
        assert_eq!(
            (metadata_target("$$a"), metadata_target("$$$a"), metadata_target("$a"), metadata_target("$$")),
            (Some("a"), Some("$a"), None, None)
        );
    }
}
