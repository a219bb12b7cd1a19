//! Appending to several streams at once, all of it or nothing: the calls of KurrentDB 25.1 and later.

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
    StreamCheck, EVENTS_PER_APPEND_MAX, ExpectedState, AppendPart, AppendRejection, StreamRow, StreamWrite, stream, check_expected_state,
};
use quorate_net::grpc::{self, Code};
use quorate_net::listener::Share;
use serde_json::Value;

use super::access::{Need, Right};
use super::appending::{Batch, check_name, expected_of, number_of, number_of_revision};
use super::record::{Proposed, id_text};
use super::refused::Refused;
use super::write_result::{CommittedWrite, WriteError};
use super::{Call, Incoming, Shared, only};

pub(super) const SERVICE: &str = "/kurrentdb.protocol.v2.streams.StreamsService/";

const DELETED: i64 = -5;
const TOMBSTONED: i64 = -6;

/// How often an append is tried whose checks did not hold, and do a moment later.
const TRIES: usize = 8;
/// Clients take 8 KiB of trailers.
const VIOLATIONS_BYTES_MAX: usize = 3500;

/// What a check takes a stream to be.
struct Wanted {
    stream: String,
    state: i64,
}

impl Wanted {
    fn read(check: ConsistencyCheck) -> Result<Self, Refused> {
        let Some(consistency_check::Type::StreamState(check)) = check.r#type else {
            return Err(Refused::invalid("a check says nothing"));
        };
        check_name(&check.stream)?;
        let state = check.expected_state;
        if expected_of(state).is_none() && !matches!(state, DELETED | TOMBSTONED) {
            return Err(Refused::invalid(format!("a check expects the state {state}, which is none")));
        }
        Ok(Self { stream: check.stream, state })
    }
}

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

fn conflict(stream: &str, expected: ExpectedState, actual: i64) -> Refused {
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
    writes: Vec<StreamWrite>,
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
        expected: ExpectedState,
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
        if self.events > EVENTS_PER_APPEND_MAX || self.writes.len() == EVENTS_PER_APPEND_MAX {
            return Err(about_sizes(Refused::too_many_events(shared.config.append_bytes_max), stream));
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
        let mut seen = HashSet::new();
        while let Some(message) = messages.next().await? {
            let AppendRequest { stream, records, expected_revision } = grpc::decode(message)?;
            if !seen.insert(stream.to_ascii_lowercase()) {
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
        let CommittedWrite { position, revisions } = self.append_session_of(session).await?;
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
        if request.checks.len() > EVENTS_PER_APPEND_MAX {
            return Err(Refused::invalid(format!(
                "the request has more than {EVENTS_PER_APPEND_MAX} checks"
            )));
        }
        let checks = request.checks.into_iter().map(Wanted::read).collect::<Result<Vec<_>, _>>()?;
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
            session.add(self, &stream, ExpectedState::Any, records)?;
        }
        let CommittedWrite { position, revisions } = self.append_checked(session.writes, &checks).await?;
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

    async fn append_session_of(&self, session: Session) -> Result<CommittedWrite, Refused> {
        let wanted: Vec<(Bytes, ExpectedState)> =
            session.writes.iter().map(|write| (write.stream.clone(), write.expected)).collect();
        self.append_all(session.writes, Vec::new()).await.map_err(|error| match error {
            WriteError::Conflict { place: AppendPart::Write(at) | AppendPart::Check(at), refusal } => {
                let (stream, expected) = &wanted[at];
                self.conflict_error(stream, *expected, refusal)
            }
            WriteError::Request(refused) => refused,
        })
    }

    /// Builds the error for a write whose stream was not in the expected state.
    fn conflict_error(&self, stream: &[u8], expected: ExpectedState, refusal: AppendRejection) -> Refused {
        let name = String::from_utf8_lossy(stream);
        match refusal {
            AppendRejection::Tombstoned => tombstoned(&name),
            _ => conflict(&name, expected, state_of(self.row(&name).as_ref())),
        }
    }

    fn row(&self, name: &str) -> Option<StreamRow> {
        stream(&self.handle.store().read(), name.as_bytes())
    }

    /// Appends where all checks hold; else tells all that do not.
    async fn append_checked(
        &self,
        mut writes: Vec<StreamWrite>,
        wanted: &[Wanted],
    ) -> Result<CommittedWrite, Refused> {
        let mut firsts = BTreeMap::new();
        for (at, write) in writes.iter().enumerate().rev() {
            firsts.insert(write.stream.clone(), at);
        }
        let mut apart = Vec::new();
        for one in wanted {
            // Judged with its write, events that are sent again are found again.
            match expected_of(one.state).zip(firsts.remove(one.stream.as_bytes())) {
                Some((expected, at)) => writes[at].expected = expected,
                None => apart.push(one),
            }
        }
        let needs: Vec<Need> =
            wanted.iter().map(|one| Need::Stream(Right::Read, one.stream.clone())).collect();
        self.allow(&needs).await?;
        if apart.iter().any(|one| expected_of(one.state).is_none()) {
            self.fresh().await?;
        }
        for _ in 0..TRIES {
            let mut refused = None;
            if let Some(checks) = self.checks_of(&apart) {
                match self.append_all(writes.clone(), checks).await {
                    Ok(written) => return Ok(written),
                    Err(WriteError::Conflict { place, refusal }) => refused = Some((place, refusal)),
                    Err(WriteError::Request(error)) => return Err(error),
                }
            }
            self.hold(wanted)?;
            if let Some((AppendPart::Write(at), refusal)) = refused {
                return Err(self.conflict_error(&writes[at].stream, writes[at].expected, refusal));
            }
        }
        Err(super::refused::TOO_BUSY.into())
    }

    /// What the log has to check; `None`: a stream is not deleted as it is taken to be.
    fn checks_of(&self, wanted: &[&Wanted]) -> Option<Vec<StreamCheck>> {
        let mut checks = Vec::new();
        for Wanted { stream, state } in wanted {
            if let Some(expected) = expected_of(*state) {
                checks.push(StreamCheck { stream: stream.clone().into(), expected });
                continue;
            }
            // Tombstoned is for ever; deleted, until a tombstone or the next metadata.
            let metadata = format!("$${stream}");
            let last = self.row(&metadata).and_then(|row| row.count.checked_sub(1));
            if state_of(self.row(stream).as_ref()) != *state {
                return None;
            }
            if *state == DELETED {
                checks.push(StreamCheck { stream: stream.clone().into(), expected: ExpectedState::NoStream });
                checks.push(StreamCheck { stream: metadata.into(), expected: ExpectedState::Revision(last?) });
            }
        }
        Some(checks)
    }

    /// Refuses with all checks that do not hold now.
    fn hold(&self, wanted: &[Wanted]) -> Result<(), Refused> {
        let (mut violations, mut bytes) = (Vec::new(), 0);
        for (check_index, Wanted { stream, state }) in (0..).zip(wanted) {
            let row = self.row(stream);
            let actual_state = state_of(row.as_ref());
            let holds = expected_of(*state)
                .map_or(actual_state == *state, |expected| check_expected_state(row.as_ref(), expected).is_none());
            if !holds && bytes < VIOLATIONS_BYTES_MAX {
                let violation = consistency_violation::StreamStateViolation {
                    stream: stream.clone(),
                    expected_state: *state,
                    actual_state,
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
        Err(detailed(Code::FailedPrecondition, message, "AppendConsistencyViolationErrorDetails", &details))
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
        let proposed = proposed(record).expect("it has a type");
        let expected = br#"{"$schema.format":"Protobuf","$schema.id":"7","$schema.name":"T","n":3,"s":"x"}"#;
        assert_eq!(proposed.custom, expected[..]);
        assert_eq!(proposed.metadata["content-type"], "application/octet-stream");
    }
}
