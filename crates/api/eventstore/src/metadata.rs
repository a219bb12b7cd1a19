//! What is known of a stream `x` beside its events: the last event of the stream `$$x`, in JSON.

use bytes::Bytes;
use quorate_models::streams::{
    DELETED, NewEvent, ExpectedState, StreamLimits, LimitsUpdate, StreamRow, StreamWrite, read_stream, stream,
};
use quorate_net::json;
use serde_json::value::to_raw_value;

use super::Shared;
use super::access::has_acl;
use super::record::Content;
use super::refused::Refused;

const TYPE: &str = "$metadata";
const BEFORE: &str = "$tb";

/// The stream that events of this one are about.
pub(super) fn governed(name: &str) -> Option<&str> {
    name.strip_prefix("$$").filter(|rest| !rest.is_empty())
}

/// What an event says of the stream that it is about. What makes no sense limits nothing.
pub(super) fn limits(content: &Content) -> StreamLimits {
    let said = json::fields(&content.data).unwrap_or_default();
    let number = |name: &str| said.get(name).and_then(|number| number.get().parse().ok()).unwrap_or(0);
    StreamLimits {
        truncate_before: number(BEFORE).min(DELETED),
        max_count: number("$maxCount"),
        max_age_secs: number("$maxAge"),
    }
}

impl Shared {
    /// What the last event of a stream says; `None`: there is none.
    pub(super) async fn last_content(&self, row: &StreamRow) -> Result<Option<Content>, Refused> {
        let Some(last) = row.count.checked_sub(1) else { return Ok(None) };
        let _pin = self.handle.store().pin();
        let found = self.ask(|tables| read_stream(tables, row, last, 1, false)).await?;
        match found.first() {
            Some(found) => Ok(Some(self.content(found).await?.1)),
            None => Ok(None),
        }
    }

    /// The write that cuts a stream off below a revision, and leaves all else as it is. It fails where something else was said
    /// meanwhile.
    pub(super) async fn cut_off(&self, name: &str, before: u64) -> Result<StreamWrite, Refused> {
        let meta_name = format!("$${name}");
        let known: Option<StreamRow> = stream(&self.handle.store().read(), meta_name.as_bytes());
        let last = known.as_ref().and_then(|known| known.count.checked_sub(1));
        let content = match &known {
            Some(known) => self.last_content(known).await?,
            None => None,
        };
        let before = to_raw_value(&before).expect("a number can be written");
        let mut said = content.as_ref().and_then(|content| json::fields(&content.data)).unwrap_or_default();
        said.insert(BEFORE.to_owned(), &before);
        // A list of rights that is no object lets nobody in, as one does that can't be read at all.
        let closed = to_raw_value("unreadable").expect("a text can be written");
        if content.as_ref().is_some_and(|content| has_acl(&content.data)) {
            said.entry("$acl".to_owned()).or_insert(&closed);
        }
        let data = Bytes::from(serde_json::to_vec(&said).expect("what was read can be written"));
        let content = Content { is_json: true, kind: TYPE.into(), custom: Bytes::new(), data };
        let id = quorate_tls::random().to_be_bytes();
        Ok(StreamWrite {
            stream: meta_name.into(),
            expected: last.map_or(ExpectedState::NoStream, ExpectedState::Revision),
            events: vec![NewEvent { id, virtual_streams: Vec::new(), record: content.written() }],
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
    fn limits_are_read_from_what_is_said() {
        let of = |data: &'static str| {
            limits(&Content { data: Bytes::from_static(data.as_bytes()), ..Content::default() })
        };
        let expected = StreamLimits { truncate_before: 5, max_count: 2, max_age_secs: 60 };
        assert_eq!(of(r#"{"$tb": 5, "$maxCount": 2, "$maxAge": 60, "own": 1}"#), expected);
        assert_eq!(of(r#"{"$tb": 9223372036854775807}"#).truncate_before, DELETED);
        for nothing in ["", "[]", r#"{"$maxCount": -1, "$tb": "x"}"#] {
            assert_eq!(of(nothing), StreamLimits::default(), "{nothing}");
        }
        assert_eq!(
            (governed("$$a"), governed("$$$a"), governed("$a"), governed("$$")),
            (Some("a"), Some("$a"), None, None)
        );
    }
}
