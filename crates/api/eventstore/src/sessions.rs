//! Atomic appends to several streams: the v2 calls of KurrentDB 25.1 and later.

use std::collections::{BTreeMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost::Message as _;
use quorate_eventstore_wire::eventstore::{Any, Status as Rich, Uuid, uuid};
use quorate_eventstore_wire::kurrentdb::errors::{
    AppendConsistencyViolationErrorDetails, AppendRecordSizeExceededErrorDetails,
    AppendTransactionSizeExceededErrorDetails, ConsistencyViolation,
    StreamAlreadyInAppendSessionErrorDetails, StreamRevisionConflictErrorDetails,
    StreamTombstonedErrorDetails, consistency_violation,
};
use quorate_eventstore_wire::kurrentdb::value::Kind;
use quorate_eventstore_wire::kurrentdb::{
    AppendRecord, AppendRecordsRequest, AppendRecordsResponse, AppendRequest, AppendResponse,
    AppendSessionResponse, ConsistencyCheck, SchemaFormat, StreamRevision, Value as Property,
    consistency_check,
};
use quorate_models::streams::{
    AppendPart, AppendRejection, EVENTS_PER_APPEND_MAX, ExpectedState, StreamCheck, StreamRow, StreamWrite,
    check_expected_state,
};
use quorate_net::grpc::{self, Code};
use quorate_net::listener::BodyReservation;
use serde_json::Value;

use super::access::{Requirement, StreamPermission};
use super::appending::{
    AppendBatch, check_name, expected_from_number, expected_version_number, number_of_revision,
};
use super::error::EventStoreError;
use super::projections::storage::check_unchanged;
use super::record::{ProposedEvent, id_text};
use super::write_result::{CommittedWrite, WriteError};
use super::{CallContext, EventStoreState, MESSAGE_TIMEOUT, RequestMessages, shapes};

pub(super) const SERVICE: &str = "/kurrentdb.protocol.v2.streams.StreamsService/";

const NO_STREAM: i64 = -1;
const ANY: i64 = -2;
const EXISTS: i64 = -4;
const DELETED: i64 = -5;
const TOMBSTONED: i64 = -6;

/// The maximum number of attempts for an append whose checks failed but hold again a moment later.
const ATTEMPTS_MAX: usize = 8;
/// The maximum size of the reported violations. Clients accept only 8 KiB of trailers.
const VIOLATIONS_BYTES_MAX: usize = 3500;

/// A consistency check: the state that a stream is expected to be in.
struct StreamStateCheck {
    stream: String,
    state: i64,
    /// Whether the append writes to the stream.
    is_written: bool,
}

impl StreamStateCheck {
    fn from_wire(check: ConsistencyCheck) -> Result<Self, EventStoreError> {
        let Some(consistency_check::Type::StreamState(check)) = check.r#type else {
            return Err(EventStoreError::invalid("a consistency check is empty"));
        };
        check_name(&check.stream)?;
        let state = check.expected_state;
        if !matches!(state, 0..|NO_STREAM| EXISTS | DELETED | TOMBSTONED) {
            return Err(EventStoreError::invalid(format!(
                "a consistency check has the invalid expected state {state}"
            )));
        }
        Ok(Self { stream: check.stream, state, is_written: false })
    }

    fn holds(&self, row: Option<&StreamRow>) -> bool {
        if row.is_some_and(|row| row.is_tombstoned) {
            return !self.is_written && matches!(self.state, NO_STREAM | TOMBSTONED);
        }
        match expected_from_number(self.state) {
            Some(expected) => check_expected_state(row, expected).is_none(),
            None => self.state == DELETED && row.is_some_and(StreamRow::is_deleted),
        }
    }

    /// Returns the state that a violation reports. A soft-deleted stream reports its last revision, unless the
    /// deletion is what violates the check.
    fn actual_state(&self, row: Option<&StreamRow>) -> i64 {
        match row {
            Some(row) if row.is_tombstoned => TOMBSTONED,
            Some(row) if row.is_deleted() && self.state == EXISTS => DELETED,
            row => number_of_revision(row.and_then(|row| row.count.checked_sub(1))),
        }
    }
}

/// Returns the client's checks, followed by one that accepts any state for each other stream that is written.
/// Violations are numbered by this list.
fn all_checks(
    requested: Vec<ConsistencyCheck>,
    written: &[String],
) -> Result<Vec<StreamStateCheck>, EventStoreError> {
    let mut checks = requested.into_iter().map(StreamStateCheck::from_wire).collect::<Result<Vec<_>, _>>()?;
    let mut indexes: BTreeMap<String, usize> =
        checks.iter().map(|check| check.stream.clone()).zip(0..).collect();
    if indexes.len() < checks.len() {
        return Err(EventStoreError::invalid("Each stream can only appear once in consistency checks."));
    }
    for stream in written {
        let index = *indexes.entry(stream.clone()).or_insert(checks.len());
        match checks.get_mut(index) {
            Some(check) => check.is_written = true,
            None => checks.push(StreamStateCheck { stream: stream.clone(), state: ANY, is_written: true }),
        }
    }
    Ok(checks)
}

fn json(property: Property) -> Value {
    match property.kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::NumberValue(number)) => {
            // Write whole numbers without a fraction, as the client did.
            let integer = number as i64;
            if integer as f64 == number { integer.into() } else { number.into() }
        }
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::BoolValue(value)) => value.into(),
        Some(Kind::StructValue(fields)) => {
            fields.fields.into_iter().map(|(name, value)| (name, json(value))).collect()
        }
        Some(Kind::ListValue(list)) => list.values.into_iter().map(json).collect(),
    }
}

fn to_proposed_event(record: AppendRecord) -> Result<ProposedEvent, EventStoreError> {
    let schema = record.schema.unwrap_or_default();
    if schema.name.is_empty() {
        return Err(EventStoreError::invalid(
            "a record has no schema name, which is required as the event type",
        ));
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
            return Err(EventStoreError::invalid("a record has no schema format"));
        }
    };
    properties.insert("$schema.name".to_owned(), schema.name.clone().into());
    properties.insert("$schema.format".to_owned(), format.into());
    properties.extend(schema.id.map(|id| ("$schema.id".to_owned(), id.into())));
    let custom = serde_json::to_vec(&properties).unwrap_or_default().into();
    let id = record.record_id.unwrap_or_else(|| id_text(&quorate_tls::random().to_be_bytes()));
    let id = Uuid { value: Some(uuid::Value::String(id)) };
    Ok(ProposedEvent::new(id, &schema.name, is_json, custom, record.data))
}

/// Returns an error with rich details, in the trailer where v2 clients expect them.
fn detailed_error(code: Code, message: String, name: &str, details: &impl prost::Message) -> EventStoreError {
    let details = Any {
        type_url: format!("type.googleapis.com/kurrentdb.protocol.v2.streams.errors.{name}"),
        value: details.encode_to_vec().into(),
    };
    let rich = Rich { code: code as i32, message: message.clone(), details: Some(details) };
    EventStoreError::from(grpc::Status::with(code, message))
        .with_trailer("grpc-status-details-bin", STANDARD_NO_PAD.encode(rich.encode_to_vec()))
}

fn tombstoned(stream: &str) -> EventStoreError {
    let details = StreamTombstonedErrorDetails { stream: stream.to_owned() };
    let message = format!("Stream '{stream}' has been tombstoned.");
    detailed_error(Code::FailedPrecondition, message, "StreamTombstonedErrorDetails", &details)
}

fn conflict(stream: &str, expected: ExpectedState, actual: i64) -> EventStoreError {
    let expected = expected_version_number(expected);
    let details = StreamRevisionConflictErrorDetails {
        stream: stream.to_owned(),
        expected_revision: expected,
        actual_revision: actual,
    };
    let message = format!(
        "Append failed due to a revision conflict on stream '{stream}'. Expected revision: {expected}. Actual revision: {actual}."
    );
    detailed_error(Code::FailedPrecondition, message, "StreamRevisionConflictErrorDetails", &details)
}

fn parse_clamped_size(text: Option<&str>) -> i32 {
    text.and_then(|text| text.parse::<u64>().ok()).map_or(0, |size| i32::try_from(size).unwrap_or(i32::MAX))
}

/// Converts the size errors of single-stream appends to their v2 form.
fn to_v2_size_error(error: EventStoreError, stream: &str) -> EventStoreError {
    let message = error.status.message.to_string();
    match error.exception() {
        Some("maximum-append-event-size-exceeded") => {
            let details = AppendRecordSizeExceededErrorDetails {
                stream: stream.to_owned(),
                record_id: error.trailer("event-id").unwrap_or_default().to_owned(),
                size: parse_clamped_size(error.trailer("proposed-append-event-size")),
                max_size: parse_clamped_size(error.trailer("maximum-append-event-size")),
            };
            detailed_error(Code::InvalidArgument, message, "AppendRecordSizeExceededErrorDetails", &details)
        }
        Some("maximum-append-size-exceeded") => {
            let max_size = parse_clamped_size(error.trailer("maximum-append-size"));
            let details = AppendTransactionSizeExceededErrorDetails { size: max_size, max_size };
            detailed_error(Code::Aborted, message, "AppendTransactionSizeExceededErrorDetails", &details)
        }
        _ => error,
    }
}

/// Builds the error for a write whose stream was not in the expected state.
fn conflict_error(stream: &[u8], expected: ExpectedState, rejection: AppendRejection) -> EventStoreError {
    let name = String::from_utf8_lossy(stream);
    match rejection {
        AppendRejection::Tombstoned | AppendRejection::Deleted => tombstoned(&name),
        AppendRejection::WrongExpectedState(last) | AppendRejection::NeedsUndelete(last) => {
            conflict(&name, expected, number_of_revision(last))
        }
    }
}

/// Returns the last revision of each stream, in the order of the streams' first writes.
fn last_revisions(names: &[String], revisions: &[Option<u64>]) -> Vec<StreamRevision> {
    let mut last = BTreeMap::new();
    last.extend(names.iter().zip(revisions));
    let report = |stream: &String| {
        Some(StreamRevision { revision: number_of_revision(*last.remove(stream)?), stream: stream.clone() })
    };
    names.iter().filter_map(report).collect()
}

/// The writes collected for a multi-stream append.
#[derive(Default)]
struct AppendSession {
    writes: Vec<StreamWrite>,
    bytes: usize,
    events: usize,
    /// The reservation in the shared memory budget for incomplete requests.
    reservation: Option<BodyReservation>,
}

impl AppendSession {
    /// Adds the events for one stream.
    fn add(
        &mut self,
        shared: &EventStoreState,
        stream: &str,
        expected: ExpectedState,
        records: Vec<AppendRecord>,
    ) -> Result<(), EventStoreError> {
        check_name(stream)?;
        let mut batch = AppendBatch::default();
        for record in records {
            batch.add(shared, to_proposed_event(record)?).map_err(|error| to_v2_size_error(error, stream))?;
        }
        self.bytes += batch.bytes();
        self.events += batch.len();
        if self.bytes > shared.config.append_bytes_max {
            return Err(to_v2_size_error(
                EventStoreError::append_too_large(shared.config.append_bytes_max),
                stream,
            ));
        }
        if self.events > EVENTS_PER_APPEND_MAX || self.writes.len() == EVENTS_PER_APPEND_MAX {
            return Err(EventStoreError::too_many_events());
        }
        self.writes.push(batch.into_write(stream, expected)?);
        Ok(())
    }
}

impl CallContext {
    pub(super) async fn session_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        match method {
            "AppendSession" => self.append_session(messages).await,
            "AppendRecords" => {
                let message = messages.single_message_within(MESSAGE_TIMEOUT).await?;
                self.append_records(grpc::decode_nested(message, &shapes::APPEND_RECORDS)?).await
            }
            _ => Err(super::error::UNIMPLEMENTED.into()),
        }
    }

    async fn append_session(&self, messages: &mut RequestMessages) -> Result<Bytes, EventStoreError> {
        let (mut session, mut names) = (AppendSession::default(), Vec::<String>::new());
        let mut seen = HashSet::new();
        while let Some(message) = messages.next().await? {
            let AppendRequest { stream, records, expected_revision } =
                grpc::decode_nested(message, &shapes::SESSION_APPEND)?;
            if !seen.insert(stream.to_ascii_lowercase()) {
                let details = StreamAlreadyInAppendSessionErrorDetails { stream: stream.clone() };
                let message = format!("Stream '{stream}' is already in this append session.");
                return Err(detailed_error(
                    Code::Aborted,
                    message,
                    "StreamAlreadyInAppendSessionErrorDetails",
                    &details,
                ));
            }
            let number = expected_revision.unwrap_or(ANY);
            let expected = expected_from_number(number)
                .ok_or_else(|| EventStoreError::invalid(format!("invalid expected revision {number}")))?;
            // Authorize before accepting more events.
            self.authorize(&[Requirement::Stream(StreamPermission::Write, stream.clone())]).await?;
            session.add(self, &stream, expected, records)?;
            let reservation = session.reservation.get_or_insert_with(|| self.config.bodies.reservation());
            reservation.grow_to(session.bytes).await.map_err(grpc::Status::from)?;
            names.push(stream);
        }
        if session.writes.is_empty() {
            return Err(EventStoreError::invalid("the append session has no requests"));
        }
        let CommittedWrite { position, revisions } = self.commit_session(session).await?;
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

    async fn append_records(&self, request: AppendRecordsRequest) -> Result<Bytes, EventStoreError> {
        if request.checks.len() > EVENTS_PER_APPEND_MAX {
            return Err(EventStoreError::invalid(format!(
                "the request has more than {EVENTS_PER_APPEND_MAX} checks"
            )));
        }
        // Preserve the order, grouping consecutive records of the same stream.
        let mut runs: Vec<(String, Vec<AppendRecord>)> = Vec::new();
        for record in request.records {
            match runs.last_mut() {
                Some((stream, records)) if *stream == record.stream => records.push(record),
                _ => runs.push((record.stream.clone(), vec![record])),
            }
        }
        if runs.is_empty() {
            return Err(EventStoreError::invalid("the request has no records"));
        }
        let mut session = AppendSession::default();
        let names: Vec<String> = runs.iter().map(|(stream, _)| stream.clone()).collect();
        for (stream, records) in runs {
            session.add(self, &stream, ExpectedState::Any, records)?;
        }
        let checks = all_checks(request.checks, &names)?;
        let CommittedWrite { position, revisions } = self.append_checked(session.writes, &checks).await?;
        Ok(grpc::framed(&AppendRecordsResponse {
            revisions: last_revisions(&names, &revisions),
            position: position.cast_signed(),
        }))
    }

    async fn commit_session(&self, session: AppendSession) -> Result<CommittedWrite, EventStoreError> {
        let expectations: Vec<(Bytes, ExpectedState)> =
            session.writes.iter().map(|write| (write.stream.clone(), write.expected)).collect();
        match self.append_all(session.writes, Vec::new()).await {
            Ok(committed) => Ok(committed),
            Err(WriteError::Conflict {
                part: AppendPart::Write(index) | AppendPart::Check(index),
                rejection,
            }) => {
                let (stream, expected) = &expectations[index];
                Err(conflict_error(stream, *expected, rejection))
            }
            Err(WriteError::Request(request_error)) => Err(request_error),
        }
    }

    /// Appends if all checks hold. Otherwise returns an error that lists every violation.
    async fn append_checked(
        &self,
        mut writes: Vec<StreamWrite>,
        expectations: &[StreamStateCheck],
    ) -> Result<CommittedWrite, EventStoreError> {
        let mut first_writes = BTreeMap::new();
        for (index, write) in writes.iter().enumerate().rev() {
            first_writes.insert(write.stream.clone(), index);
        }
        let mut standalone = Vec::new();
        for check in expectations {
            // Attach the check to the stream's first write, so that a retried append is recognized as a
            // duplicate.
            match expected_from_number(check.state).zip(first_writes.remove(check.stream.as_bytes())) {
                Some((expected, index)) => writes[index].expected = expected,
                None => standalone.push(check),
            }
        }
        let requirements: Vec<Requirement> = expectations
            .iter()
            .map(|check| {
                let permission =
                    if check.is_written { StreamPermission::Write } else { StreamPermission::Read };
                Requirement::Stream(permission, check.stream.clone())
            })
            .collect();
        self.authorize(&requirements).await?;
        if standalone.iter().any(|check| expected_from_number(check.state).is_none()) {
            self.read_index().await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            let mut conflict = None;
            if let Some(checks) = self.to_stream_checks(&standalone).await? {
                match self.append_all(writes.clone(), checks).await {
                    Ok(written) => return Ok(written),
                    Err(WriteError::Conflict { part: place, rejection }) => {
                        conflict = Some((place, rejection))
                    }
                    Err(WriteError::Request(error)) => return Err(error),
                }
            }
            self.verify_checks(expectations).await?;
            if let Some((AppendPart::Write(index), rejection)) = conflict {
                return Err(conflict_error(&writes[index].stream, writes[index].expected, rejection));
            }
        }
        Err(super::error::TOO_BUSY.into())
    }

    /// Converts the checks to those that the log evaluates. Returns `None` if a stream is expected to be
    /// deleted or tombstoned but is not.
    async fn to_stream_checks(
        &self,
        expectations: &[&StreamStateCheck],
    ) -> Result<Option<Vec<StreamCheck>>, EventStoreError> {
        let mut checks = Vec::new();
        for check in expectations {
            let stream = &check.stream;
            let metadata = format!("$${stream}");
            // The metadata is read first, so that the log detects a write between the two reads.
            let metadata_row = if check.state == DELETED { self.stream_row(&metadata).await? } else { None };
            let row = self.stream_row(stream).await?;
            let holds = check.holds(row.as_ref());
            match expected_from_number(check.state) {
                // A tombstone is permanent, so the log has nothing to check.
                _ if holds && row.is_some_and(|row| row.is_tombstoned) => {}
                Some(expected) => checks.push(StreamCheck { stream: stream.clone().into(), expected }),
                None if !holds => return Ok(None),
                // A soft deletion lasts only until a tombstone or the next metadata write.
                None => checks.extend([
                    StreamCheck { stream: stream.clone().into(), expected: ExpectedState::EverExisted },
                    check_unchanged(&metadata, metadata_row.map_or(0, |row| row.count)),
                ]),
            }
        }
        Ok(Some(checks))
    }

    /// Returns an error that lists all checks that do not currently hold.
    async fn verify_checks(&self, expectations: &[StreamStateCheck]) -> Result<(), EventStoreError> {
        let (mut violations, mut bytes) = (Vec::new(), 0);
        for (check_index, check) in (0..).zip(expectations) {
            let row = self.stream_row(&check.stream).await?;
            if !check.holds(row.as_ref()) && bytes < VIOLATIONS_BYTES_MAX {
                let violation = consistency_violation::StreamStateViolation {
                    stream: check.stream.clone(),
                    expected_state: check.state,
                    actual_state: check.actual_state(row.as_ref()),
                };
                let violation = ConsistencyViolation {
                    check_index,
                    r#type: Some(consistency_violation::Type::StreamState(violation)),
                };
                bytes += violation.encoded_len();
                violations.push(violation);
            }
        }
        let Some(first) = violations.first().map(|violation| violation.check_index) else { return Ok(()) };
        let message = format!(
            "Append failed due to consistency violations: {}, the first is check {first}.",
            violations.len()
        );
        let details = AppendConsistencyViolationErrorDetails { violations };
        Err(detailed_error(
            Code::FailedPrecondition,
            message,
            "AppendConsistencyViolationErrorDetails",
            &details,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn each_stream_is_reported_once_with_its_last_revision() {
        let reported = last_revisions(&["b", "a", "b"].map(str::to_owned), &[Some(0), Some(7), Some(1)]);
        let reported: Vec<_> = reported.iter().map(|last| (last.stream.as_str(), last.revision)).collect();
        assert_eq!(reported, [("b", 1), ("a", 7)]);
    }

    #[test]
    fn properties_become_json_metadata() {
        let property = |kind| Property { kind: Some(kind) };
        let record = AppendRecord {
            schema: Some(quorate_eventstore_wire::kurrentdb::SchemaInfo {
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
        let event = to_proposed_event(record).expect("the record has a schema name");
        let expected = br#"{"$schema.format":"Protobuf","$schema.id":"7","$schema.name":"T","n":3,"s":"x"}"#;
        assert_eq!(event.custom, expected[..]);
        assert_eq!(event.metadata["content-type"], "application/octet-stream");
    }
}
