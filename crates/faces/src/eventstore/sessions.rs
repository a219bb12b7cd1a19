//! Appending to several streams at once, all of it or nothing: the calls of KurrentDB 25.1 and later.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost::Message as _;
use quorate_models::streams::{Check, Expected, Place, Refusal, StreamRow, Write, stream};
use quorate_wire::eventstore::{Any, Status as Rich, Uuid, uuid};
use quorate_wire::kurrentdb::errors::{
    AppendConsistencyViolationErrorDetails, AppendRecordSizeExceededErrorDetails,
    AppendTransactionSizeExceededErrorDetails, ConsistencyViolation,
    StreamAlreadyInAppendSessionErrorDetails, StreamRevisionConflictErrorDetails,
    StreamTombstonedErrorDetails, consistency_violation,
};
use quorate_wire::kurrentdb::{
    AppendRecord, AppendRecordsRequest, AppendRecordsResponse, AppendRequest, AppendResponse,
    AppendSessionResponse, SchemaFormat, StreamRevision, Value as Property, consistency_check, value::Kind,
};
use serde_json::Value;

use super::access::{Need, Right};
use super::appending::{Batch, check_name, expected_of, number_of, number_of_revision};
use super::record::{Proposed, id_text};
use super::refused::Refused;
use super::{Call, Incoming, Shared, only};
use crate::grpc::{self, Code};
use crate::listener::Share;

pub(super) const SERVICE: &str = "/kurrentdb.protocol.v2.streams.StreamsService/";

const DELETED: i64 = -5;
const TOMBSTONED: i64 = -6;

/// A stream's state, as these calls number them.
fn state_of(row: Option<&StreamRow>) -> i64 {
    match row {
        Some(row) if row.is_tombstoned => TOMBSTONED,
        Some(row) if row.is_deleted() => DELETED,
        row => number_of_revision(row.and_then(|row| row.count.checked_sub(1))),
    }
}

fn json(property: Property) -> Value {
    match property.kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::NumberValue(number)) => {
            // What has no fraction was written without one.
            let whole = number as i64;
            if whole as f64 == number { whole.into() } else { number.into() }
        }
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::BoolValue(value)) => value.into(),
        Some(Kind::StructValue(fields)) => {
            fields.fields.into_iter().map(|(name, value)| (name, json(value))).collect()
        }
        Some(Kind::ListValue(list)) => list.values.into_iter().map(json).collect(),
    }
}

fn proposed(record: AppendRecord) -> Result<Proposed, Refused> {
    let schema = record.schema.unwrap_or_default();
    if schema.name.is_empty() {
        return Err(Refused::invalid("a record has no schema name, which is the type of the event"));
    }
    let format = schema.format();
    let is_json = format == SchemaFormat::Json;
    let properties = record.properties.into_iter().map(|(name, value)| (name, json(value)));
    let mut properties: BTreeMap<String, Value> = properties.collect();
    let format = match format {
        SchemaFormat::Json => "Json",
        SchemaFormat::Protobuf => "Protobuf",
        SchemaFormat::Avro => "Avro",
        SchemaFormat::Bytes => "Bytes",
        SchemaFormat::Unspecified => {
            return Err(Refused::invalid("a record does not say the format of its data"));
        }
    };
    properties.insert("$schema.name".to_owned(), schema.name.clone().into());
    properties.insert("$schema.format".to_owned(), format.into());
    properties.extend(schema.id.map(|id| ("$schema.id".to_owned(), id.into())));
    let custom = serde_json::to_vec(&properties).unwrap_or_default().into();
    let id = record.record_id.unwrap_or_else(|| id_text(&quorate_tls::random().to_be_bytes()));
    let id = Uuid { value: Some(uuid::Value::String(id)) };
    Ok(Proposed::new(id, &schema.name, is_json, custom, record.data))
}

/// An error that says more than its code, where these clients look for it.
fn detailed(code: Code, message: String, name: &str, details: &impl prost::Message) -> Refused {
    let details = Any {
        type_url: format!("type.googleapis.com/kurrentdb.protocol.v2.streams.errors.{name}"),
        value: details.encode_to_vec().into(),
    };
    let rich = Rich { code: code as i32, message: message.clone(), details: Some(details) };
    Refused::from(grpc::Status::with(code, message))
        .and("grpc-status-details-bin", STANDARD_NO_PAD.encode(rich.encode_to_vec()))
}

fn tombstoned(stream: &str) -> Refused {
    let details = StreamTombstonedErrorDetails { stream: stream.to_owned() };
    let message = format!("Stream '{stream}' has been tombstoned.");
    detailed(Code::FailedPrecondition, message, "StreamTombstonedErrorDetails", &details)
}

fn conflict(stream: &str, expected: Expected, actual: i64) -> Refused {
    let expected = number_of(expected);
    let details = StreamRevisionConflictErrorDetails {
        stream: stream.to_owned(),
        expected_revision: expected,
        actual_revision: actual,
    };
    let message = format!(
        "Append failed due to a revision conflict on stream '{stream}'. Expected revision: {expected}. Actual revision: {actual}."
    );
    detailed(Code::FailedPrecondition, message, "StreamRevisionConflictErrorDetails", &details)
}

fn clamped(text: Option<&str>) -> i32 {
    text.and_then(|text| text.parse::<u64>().ok()).map_or(0, |size| i32::try_from(size).unwrap_or(i32::MAX))
}

/// What the calls of one stream say of sizes, as these calls say it.
fn about_sizes(refused: Refused, stream: &str) -> Refused {
    let message = refused.status.message.to_string();
    match refused.exception() {
        Some("maximum-append-event-size-exceeded") => {
            let details = AppendRecordSizeExceededErrorDetails {
                stream: stream.to_owned(),
                record_id: refused.text("event-id").unwrap_or_default().to_owned(),
                size: clamped(refused.text("proposed-append-event-size")),
                max_size: clamped(refused.text("maximum-append-event-size")),
            };
            detailed(Code::InvalidArgument, message, "AppendRecordSizeExceededErrorDetails", &details)
        }
        Some("maximum-append-size-exceeded") => {
            let max_size = clamped(refused.text("maximum-append-size"));
            let details = AppendTransactionSizeExceededErrorDetails { size: max_size, max_size };
            detailed(Code::Aborted, message, "AppendTransactionSizeExceededErrorDetails", &details)
        }
        _ => refused,
    }
}

/// Events on their way into several streams.
#[derive(Default)]
struct Session {
    writes: Vec<Write>,
    bytes: usize,
    events: usize,
    /// The memory that all clients share for what has not come whole.
    share: Option<Share>,
}

impl Session {
    /// The events of one stream.
    fn add(
        &mut self,
        shared: &Shared,
        stream: &str,
        expected: Expected,
        records: Vec<AppendRecord>,
    ) -> Result<(), Refused> {
        check_name(stream)?;
        let mut batch = Batch::default();
        for record in records {
            batch.add(shared, stream, proposed(record)?).map_err(|refused| about_sizes(refused, stream))?;
        }
        self.bytes += batch.bytes();
        self.events += batch.len();
        if self.bytes > shared.config.append_bytes_max {
            return Err(about_sizes(Refused::append_too_large(shared.config.append_bytes_max), stream));
        }
        if self.events > quorate_models::streams::EVENTS_PER_APPEND_MAX {
            return Err(Refused::invalid("an append has more than 10000 events: send them in several"));
        }
        self.writes.push(batch.write(stream, expected)?);
        Ok(())
    }
}

impl Call {
    pub(super) async fn session_call(&self, method: &str, messages: &mut Incoming) -> Result<Bytes, Refused> {
        match method {
            "AppendSession" => self.append_session(messages).await,
            "AppendRecords" => self.append_records(only(messages).await?).await,
            _ => Err(super::refused::UNIMPLEMENTED.into()),
        }
    }

    async fn append_session(&self, messages: &mut Incoming) -> Result<Bytes, Refused> {
        let (mut session, mut names) = (Session::default(), Vec::<String>::new());
        while let Some(message) = messages.next().await? {
            let AppendRequest { stream, records, expected_revision } = grpc::decode(message)?;
            if names.iter().any(|name| name.eq_ignore_ascii_case(&stream)) {
                let details = StreamAlreadyInAppendSessionErrorDetails { stream: stream.clone() };
                let message = format!("Stream '{stream}' is in this append session already.");
                return Err(detailed(
                    Code::Aborted,
                    message,
                    "StreamAlreadyInAppendSessionErrorDetails",
                    &details,
                ));
            }
            let number = expected_revision.unwrap_or(-2);
            let expected = expected_of(number)
                .ok_or_else(|| Refused::invalid(format!("the expected revision {number} is none")))?;
            // Before it may send more.
            self.allow(&[Need::Stream(Right::Write, stream.clone())]).await?;
            session.add(self, &stream, expected, records)?;
            let share = session.share.get_or_insert_with(|| self.config.bodies.share());
            share.grow_to(session.bytes).await.map_err(grpc::Status::from)?;
            names.push(stream);
        }
        if session.writes.is_empty() {
            return Err(Refused::invalid("the append session has no requests"));
        }
        let (position, revisions) = self.append_session_of(session, Vec::new()).await?;
        let output = names.into_iter().zip(revisions).map(|(stream, revision)| AppendResponse {
            stream,
            stream_revision: number_of_revision(revision),
            position: Some(position.cast_signed()),
        });
        Ok(grpc::framed(&AppendSessionResponse {
            output: output.collect(),
            position: position.cast_signed(),
        }))
    }

    async fn append_records(&self, request: AppendRecordsRequest) -> Result<Bytes, Refused> {
        let mut checks = Vec::new();
        for (at, check) in request.checks.iter().enumerate() {
            let Some(consistency_check::Type::StreamState(state)) = &check.r#type else {
                return Err(Refused::invalid("a check says nothing"));
            };
            match expected_of(state.expected_state) {
                Some(expected) => {
                    checks.push(Check { stream: Bytes::copy_from_slice(state.stream.as_bytes()), expected });
                }
                None => {
                    return Err(Refused::invalid(format!(
                        "check {at}: the state {} can't be expected; a revision, -1, -2 and -4 can",
                        state.expected_state
                    )));
                }
            }
        }
        // In their order; records of one stream that follow each other go together.
        let mut runs: Vec<(String, Vec<AppendRecord>)> = Vec::new();
        for record in request.records {
            match runs.last_mut() {
                Some((stream, records)) if *stream == record.stream => records.push(record),
                _ => runs.push((record.stream.clone(), vec![record])),
            }
        }
        if runs.is_empty() {
            return Err(Refused::invalid("the request has no records"));
        }
        let mut session = Session::default();
        let names: Vec<String> = runs.iter().map(|(stream, _)| stream.clone()).collect();
        for (stream, records) in runs {
            session.add(self, &stream, Expected::Any, records)?;
        }
        let (position, revisions) = self.append_session_of(session, checks).await?;
        // The last one of each stream.
        let mut told: Vec<StreamRevision> = Vec::new();
        for (stream, revision) in names.into_iter().zip(revisions) {
            let revision = number_of_revision(revision);
            match told.iter_mut().find(|told| told.stream == stream) {
                Some(told) => told.revision = revision,
                None => told.push(StreamRevision { stream, revision }),
            }
        }
        Ok(grpc::framed(&AppendRecordsResponse { revisions: told, position: position.cast_signed() }))
    }

    async fn append_session_of(
        &self,
        session: Session,
        checks: Vec<Check>,
    ) -> Result<(u64, Vec<Option<u64>>), Refused> {
        let wanted: Vec<(Bytes, Expected)> =
            session.writes.iter().map(|write| (write.stream.clone(), write.expected)).collect();
        let state = |name: &Bytes| state_of(stream(&self.handle.store().read(), name).as_ref());
        let refused = match self.append_all(session.writes, checks.clone()).await? {
            Ok(written) => return Ok(written),
            Err(refused) => refused,
        };
        let text = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        match refused {
            (Place::Write(at), Refusal::Tombstoned) => Err(tombstoned(&text(&wanted[at].0))),
            (Place::Write(at), _) => {
                let (name, expected) = &wanted[at];
                Err(conflict(&text(name), *expected, state(name)))
            }
            (Place::Check(at), _) => {
                let Check { stream, expected } = &checks[at];
                let violation = consistency_violation::StreamStateViolation {
                    stream: text(stream),
                    expected_state: number_of(*expected),
                    actual_state: state(stream),
                };
                let details = AppendConsistencyViolationErrorDetails {
                    violations: vec![ConsistencyViolation {
                        check_index: i32::try_from(at).unwrap_or(i32::MAX),
                        r#type: Some(consistency_violation::Type::StreamState(violation)),
                    }],
                };
                let message =
                    format!("Append failed: check {at}, of stream '{}', does not hold.", text(stream));
                let name = "AppendConsistencyViolationErrorDetails";
                Err(detailed(Code::FailedPrecondition, message, name, &details))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn properties_are_metadata_in_json() {
        let property = |kind| Property { kind: Some(kind) };
        let record = AppendRecord {
            schema: Some(quorate_wire::kurrentdb::SchemaInfo {
                format: SchemaFormat::Protobuf.into(),
                name: "T".to_owned(),
                id: Some("7".to_owned()),
            }),
            properties: HashMap::from([
                ("n".to_owned(), property(Kind::NumberValue(3.0))),
                ("s".to_owned(), property(Kind::StringValue("x".to_owned()))),
            ]),
            ..AppendRecord::default()
        };
        let proposed = proposed(record).expect("it has a type");
        let expected = br#"{"$schema.format":"Protobuf","$schema.id":"7","$schema.name":"T","n":3,"s":"x"}"#;
        assert_eq!(proposed.custom, expected[..]);
        assert_eq!(proposed.metadata["content-type"], "application/octet-stream");
    }
}
