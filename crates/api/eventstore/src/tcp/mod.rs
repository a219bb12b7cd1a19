//! The legacy TCP protocol. Clients exchange packages, each with a correlation ID that the response repeats.
//!
//! The protocol follows the packages `node-eventstore-client` (npm) and `photon-pump` (PyPI). Every node
//! serves every request, so clients are never redirected to the leader. The requests of a connection start in
//! arrival order and are answered in completion order.
//!
//! Invariants: a connection's memory use is limited, for incomplete packages, requests in progress and queued
//! responses alike. A connection that stays silent for too long is closed.

mod packages;
mod reading;
mod subscriptions;
mod traffic;

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use prost::Message;
use quorate_eventstore_wire::eventstore::tcp::not_handled::NotHandledReason;
use quorate_eventstore_wire::eventstore::tcp::{
    self, DeleteStreamCompleted, NotHandled, OperationResult, TransactionCommitCompleted,
    TransactionStartCompleted, TransactionWriteCompleted, WriteEventsCompleted,
};
use quorate_models::streams::ExpectedState;
use quorate_net::grpc::{Code, Status};
use quorate_net::listener::{
    BodyReservation, Connection, ConnectionOrigin, Protocol, ServingConnection, ShutdownSignal,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc};

use super::access::{ADMINS, Credentials, Requirement, StreamPermission};
use super::appending::{AppendBatch, AppendOutcome, check_name, expected_from_number, number_of_revision};
use super::error::{EventStoreError, UNAUTHENTICATED};
use super::record::{ProposedEvent, id_to_wire};
use super::{CallContext, EventStoreState};
use packages::{CorrelationId, Package, decode_packages, package, swap_event_id_byte_order};
use subscriptions::TcpSubscription;
use traffic::ConnectionTraffic;
pub(super) use traffic::TcpConnections;

/// The maximum number of requests in progress per connection, including subscriptions.
const IN_FLIGHT_REQUESTS_MAX: usize = 1000;
/// The maximum number of responses queued for a slow client.
const QUEUED_RESPONSES_MAX: usize = 256;
/// The allowance for the bytes of a package other than its events.
const PACKAGE_OVERHEAD_BYTES: usize = 64 << 10;
const TRANSACTIONS_MAX: usize = 100;
/// The number of transaction IDs, limited to the integers that a JavaScript number represents exactly.
const TRANSACTION_IDS: u128 = 1 << 53;
/// The maximum size of a message that carries no events.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The largest message that is decoded for an anonymous client without any rights. Decoding is needed to
/// respond with the command's own "access denied".
const ANONYMOUS_MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The command codes. A response has the code of its request plus one.
mod command {
    pub const HEARTBEAT_REQUEST: u8 = 0x01;
    pub const HEARTBEAT_RESPONSE: u8 = 0x02;
    pub const PING: u8 = 0x03;
    pub const WRITE_EVENTS: u8 = 0x82;
    pub const TRANSACTION_START: u8 = 0x84;
    pub const TRANSACTION_WRITE: u8 = 0x86;
    pub const TRANSACTION_COMMIT: u8 = 0x88;
    pub const DELETE_STREAM: u8 = 0x8A;
    pub const READ_EVENT: u8 = 0xB0;
    pub const READ_STREAM_FORWARD: u8 = 0xB2;
    pub const READ_STREAM_BACKWARD: u8 = 0xB4;
    pub const READ_ALL_FORWARD: u8 = 0xB6;
    pub const READ_ALL_BACKWARD: u8 = 0xB8;
    pub const READ_FILTERED_FORWARD: u8 = 0xBA;
    pub const READ_FILTERED_BACKWARD: u8 = 0xBC;
    /// The only response whose code is not that of its request plus one.
    pub const READ_FILTERED_BACKWARD_COMPLETED: u8 = 0xBE;
    pub const SUBSCRIBE: u8 = 0xC0;
    pub const EVENT_APPEARED: u8 = 0xC2;
    pub const UNSUBSCRIBE: u8 = 0xC3;
    pub const SUBSCRIPTION_DROPPED: u8 = 0xC4;
    pub const CONNECT_TO_PERSISTENT_SUBSCRIPTION: u8 = 0xC5;
    pub const PERSISTENT_EVENT_APPEARED: u8 = 0xC7;
    pub const CREATE_PERSISTENT_SUBSCRIPTION: u8 = 0xC8;
    pub const DELETE_PERSISTENT_SUBSCRIPTION: u8 = 0xCA;
    pub const ACK: u8 = 0xCC;
    pub const NAK: u8 = 0xCD;
    pub const UPDATE_PERSISTENT_SUBSCRIPTION: u8 = 0xCE;
    pub const SUBSCRIBE_FILTERED: u8 = 0xD2;
    pub const CHECKPOINT_REACHED: u8 = 0xD3;
    pub const BAD_REQUEST: u8 = 0xF0;
    pub const NOT_HANDLED: u8 = 0xF1;
    pub const AUTHENTICATE: u8 = 0xF2;
    pub const NOT_AUTHENTICATED: u8 = 0xF4;
    pub const IDENTIFY: u8 = 0xF5;

    /// Returns the name of a request for use in traces.
    pub fn name(command: u8) -> &'static str {
        match command {
            AUTHENTICATE => "Authenticate",
            WRITE_EVENTS => "WriteEvents",
            DELETE_STREAM => "DeleteStream",
            TRANSACTION_START..=TRANSACTION_COMMIT => "Transaction",
            READ_EVENT..=READ_FILTERED_BACKWARD => "Read",
            SUBSCRIBE | SUBSCRIBE_FILTERED | CONNECT_TO_PERSISTENT_SUBSCRIPTION => "Subscribe",
            CREATE_PERSISTENT_SUBSCRIPTION
            | UPDATE_PERSISTENT_SUBSCRIPTION
            | DELETE_PERSISTENT_SUBSCRIPTION => "ChangeGroup",
            _ => "Unknown",
        }
    }
}

pub(super) struct TcpProtocol(pub Arc<EventStoreState>);

impl Protocol for TcpProtocol {
    fn serve(
        &self,
        connection: Box<dyn Connection>,
        origin: ConnectionOrigin,
        stopping: ShutdownSignal,
    ) -> ServingConnection {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let (outgoing, responses) = mpsc::channel(QUEUED_RESPONSES_MAX);
            let session = TcpSession {
                traffic: shared.tcp_connections.insert(origin),
                shared,
                stopping,
                outgoing,
                subscriptions: Mutex::default(),
                transactions: Mutex::default(),
                overloaded: Notify::new(),
            };
            if let Err(error) = session.run(connection, responses).await {
                tracing::debug!(%error, "a legacy TCP connection ended");
            }
        })
    }
}

/// The maximum length of a connection name.
const NAME_CHARS_MAX: usize = 200;

/// The events that a client has collected in a transaction that is not yet committed.
struct TcpTransaction {
    stream: String,
    expected: ExpectedState,
    batch: AppendBatch,
    /// The reservations for these events in the memory budget that all clients share.
    reservations: Vec<BodyReservation>,
}

/// The state of one client connection.
struct TcpSession {
    shared: Arc<EventStoreState>,
    stopping: ShutdownSignal,
    outgoing: mpsc::Sender<Bytes>,
    /// The subscriptions, by the correlation ID of the package that started them.
    subscriptions: Mutex<HashMap<CorrelationId, TcpSubscription>>,
    transactions: Mutex<HashMap<i64, TcpTransaction>>,
    traffic: Arc<ConnectionTraffic>,
    /// Notified to close the connection if a subscription cannot continue for lack of memory. Clients
    /// subscribe again after they reconnect, whereas every reason for dropping a subscription is final.
    overloaded: Notify,
}

impl Drop for TcpSession {
    fn drop(&mut self) {
        self.shared.tcp_connections.remove(&self.traffic);
    }
}

/// Parses an expected version.
fn expected(number: i64) -> Result<ExpectedState, EventStoreError> {
    expected_from_number(number)
        .ok_or_else(|| EventStoreError::invalid(format!("invalid expected version {number}")))
}

fn read<M: Message + Default>(body: Bytes) -> Result<M, EventStoreError> {
    quorate_net::grpc::decode(body)
        .map_err(|status| EventStoreError::invalid(format!("cannot decode the message: {}", status.message)))
}

fn is_too_busy(status: &Status) -> bool {
    status.code == Code::Unavailable && status.message.contains("Busy")
}

/// Converts the error of a rejected write to a result code.
fn operation_result(error: &EventStoreError) -> OperationResult {
    match (error.exception(), error.status.code) {
        (Some("stream-deleted"), _) => OperationResult::StreamDeleted,
        (Some("wrong-expected-version"), _) => OperationResult::WrongExpectedVersion,
        (_, Code::PermissionDenied) => OperationResult::AccessDenied,
        (_, Code::Aborted | Code::DeadlineExceeded) => OperationResult::CommitTimeout,
        _ => OperationResult::InvalidTransaction,
    }
}

impl TcpSession {
    async fn run(
        &self,
        connection: Box<dyn Connection>,
        mut responses: mpsc::Receiver<Bytes>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let (mut reader, mut writer) = tokio::io::split(connection);
        let writing = async {
            while let Some(response) = responses.recv().await {
                self.traffic.sending.store(response.len() as u64, Relaxed);
                writer.write_all(&response).await?;
                self.traffic.sent.fetch_add(self.traffic.sending.swap(0, Relaxed), Relaxed);
            }
            Ok(())
        };
        let reading = async {
            let bytes_max = self.shared.config.append_bytes_max.saturating_add(PACKAGE_OVERHEAD_BYTES);
            let reservation = self.shared.config.bodies.reservation();
            let (mut buffer, mut jobs) = (BytesMut::new(), FuturesUnordered::new());
            // The total size of the packages that are being handled.
            let mut in_flight_bytes = 0;
            let keepalive = self.shared.config.clients.tcp_keepalive;
            let mut heartbeat = tokio::time::interval(keepalive.interval);
            // When the oldest heartbeat request was sent, if nothing has been received since.
            let mut unanswered_since: Option<tokio::time::Instant> = None;
            loop {
                for package in decode_packages(&mut buffer, bytes_max, IN_FLIGHT_REQUESTS_MAX - jobs.len())? {
                    let bytes = package.body.len();
                    in_flight_bytes += bytes;
                    jobs.push(self.handle_package(package).map(move |()| bytes));
                }
                let is_reading = jobs.len() < IN_FLIGHT_REQUESTS_MAX && in_flight_bytes < bytes_max;
                self.traffic.unanswered.store((in_flight_bytes + buffer.len()) as u64, Relaxed);
                tokio::select! {
                    read = reader.read_buf(&mut buffer), if is_reading => {
                        let bytes = read?;
                        if bytes == 0 {
                            return Ok(());
                        }
                        self.traffic.received.fetch_add(bytes as u64, Relaxed);
                        unanswered_since = None;
                        reservation.grow_to(in_flight_bytes + buffer.len()).await?;
                    }
                    Some(bytes) = jobs.next(), if !jobs.is_empty() => {
                        in_flight_bytes -= bytes;
                        reservation.shrink_to(in_flight_bytes + buffer.len());
                    }
                    _ = heartbeat.tick() => {
                        // While this node does not read, only a client that does not read either is at fault.
                        if !is_reading && self.outgoing.capacity() > 0 {
                            unanswered_since = None;
                        }
                        if unanswered_since.get_or_insert_with(tokio::time::Instant::now).elapsed() > keepalive.timeout {
                            return Err("the client missed its heartbeat timeout".into());
                        }
                        // Skip the heartbeat if the response queue is full.
                        let id = quorate_tls::random().to_be_bytes();
                        let _ = self.outgoing.try_send(package(command::HEARTBEAT_REQUEST, &id, &()));
                    }
                }
            }
        };
        tokio::select! {
            result = writing => result,
            result = reading => result,
            () = self.overloaded.notified() => Err("a subscription exceeded the response budget".into()),
            () = self.stopping.wait() => Ok(()),
        }
    }

    async fn send(&self, command: u8, id: &CorrelationId, message: &impl Message) {
        // If the connection is closed, the response is not needed.
        let _ = self.outgoing.send(package(command, id, message)).await;
    }

    async fn handle_package(&self, package: Package) {
        let Package { command, id, login, body } = package;
        if body.len() > MESSAGE_BYTES_MAX
            && !matches!(command, command::WRITE_EVENTS | command::TRANSACTION_WRITE)
        {
            let message = format!("a message without events must not exceed {MESSAGE_BYTES_MAX} bytes");
            return self.send_error(&id, &EventStoreError::invalid(message)).await;
        }
        match command {
            command::HEARTBEAT_REQUEST | command::PING => return self.send(command + 1, &id, &()).await,
            command::IDENTIFY => {
                let name = read::<quorate_eventstore_wire::eventstore::tcp::IdentifyClient>(body)
                    .unwrap_or_default();
                self.traffic.name.get_or_init(|| {
                    name.connection_name()
                        .chars()
                        .filter(|char| !char.is_control())
                        .take(NAME_CHARS_MAX)
                        .collect()
                });
                return self.send(command + 1, &id, &()).await;
            }
            command::HEARTBEAT_RESPONSE => return,
            command::UNSUBSCRIBE => return self.unsubscribe(&id).await,
            command::ACK | command::NAK => return self.settle(command, &id, body).await,
            _ => {}
        }
        let mut span =
            self.shared.config.traces.as_ref().and_then(|traces| traces.start_span(&http::HeaderMap::new()));
        if let Some(span) = &mut span {
            span.set_text("quorate.api", "eventstore");
            span.set_rpc("eventstore_tcp", "tcp", command::name(command));
        }
        if let Err(error) = self.execute(Package { command, id, login, body }).await {
            if let Some(span) = &mut span {
                span.fail(error.status.code.name());
            }
            self.send_error(&id, &error).await;
        }
    }

    async fn execute(&self, package: Package) -> Result<(), EventStoreError> {
        let Package { command, id, login, body } = package;
        let credentials =
            login.map_or(Credentials::Anonymous, |(name, password)| Credentials::Password(name, password));
        let caller = self.shared.authenticate(&credentials).await?;
        let call = CallContext { shared: Arc::clone(&self.shared), caller: Arc::new(caller) };
        if body.len() > ANONYMOUS_MESSAGE_BYTES_MAX && call.is_denied_everything() {
            return Err(UNAUTHENTICATED.into());
        }
        match command {
            // With authentication disabled, every client is accepted.
            command::AUTHENTICATE if call.caller.name.is_none() && !call.caller.is_in(ADMINS) => {
                self.send(command::NOT_AUTHENTICATED, &id, &()).await;
                Ok(())
            }
            command::AUTHENTICATE => {
                self.send(command + 1, &id, &()).await;
                Ok(())
            }
            command::WRITE_EVENTS => self.write(&call, &id, body).await,
            command::DELETE_STREAM => self.delete(&call, &id, body).await,
            command::TRANSACTION_START | command::TRANSACTION_WRITE | command::TRANSACTION_COMMIT => {
                self.handle_transaction(&call, command, &id, body).await
            }
            command::READ_EVENT
            | command::READ_STREAM_FORWARD
            | command::READ_STREAM_BACKWARD
            | command::READ_FILTERED_FORWARD
            | command::READ_FILTERED_BACKWARD
            | command::READ_ALL_FORWARD
            | command::READ_ALL_BACKWARD => self.read(&call, command, &id, body).await,
            command::SUBSCRIBE | command::SUBSCRIBE_FILTERED => self.subscribe(call, &id, body).await,
            command::CONNECT_TO_PERSISTENT_SUBSCRIPTION => self.consume(call, &id, body).await,
            command::CREATE_PERSISTENT_SUBSCRIPTION
            | command::UPDATE_PERSISTENT_SUBSCRIPTION
            | command::DELETE_PERSISTENT_SUBSCRIPTION => {
                self.change_persistent_subscription(&call, command, &id, body).await
            }
            other => Err(EventStoreError::invalid(format!("unknown command {other:#04x}"))),
        }
    }

    /// Reports an error that the command's own response cannot express.
    async fn send_error(&self, id: &CorrelationId, error: &EventStoreError) {
        let not_handled = |reason| NotHandled { reason: reason as i32, additional_info: None };
        match error.status.code {
            Code::Unauthenticated => self.send(command::NOT_AUTHENTICATED, id, &()).await,
            _ if is_too_busy(&error.status) => {
                self.send(command::NOT_HANDLED, id, &not_handled(NotHandledReason::TooBusy)).await;
            }
            Code::Unavailable => {
                self.send(command::NOT_HANDLED, id, &not_handled(NotHandledReason::NotReady)).await;
            }
            _ => {
                let message = Bytes::copy_from_slice(error.status.message.as_bytes());
                let _ = self.outgoing.send(packages::text(command::BAD_REQUEST, id, &message)).await;
            }
        }
    }

    fn add_events(&self, batch: &mut AppendBatch, events: Vec<tcp::NewEvent>) -> Result<(), EventStoreError> {
        for event in events {
            let id = swap_event_id_byte_order(&event.event_id)
                .ok_or_else(|| EventStoreError::invalid("an event ID is not a valid UUID"))?;
            let custom = event.metadata.unwrap_or_default();
            let is_json = event.data_content_type == 1;
            let proposed =
                ProposedEvent::new(id_to_wire(&id, true), &event.event_type, is_json, custom, event.data);
            batch.add(&self.shared, proposed)?;
        }
        Ok(())
    }

    async fn append(
        &self,
        call: &CallContext,
        stream: &str,
        expected: ExpectedState,
        batch: AppendBatch,
    ) -> Result<WriteEventsCompleted, EventStoreError> {
        let count = i64::try_from(batch.len()).unwrap_or(i64::MAX);
        let appended = match call.append_to(stream, expected, batch).await {
            Ok(appended) => appended,
            Err(error) if error.status.code == Code::Unavailable => return Err(error),
            Err(error) => {
                return Ok(WriteEventsCompleted {
                    result: operation_result(&error) as i32,
                    message: Some(error.status.message.into_owned()),
                    first_event_number: -1,
                    last_event_number: -1,
                    ..WriteEventsCompleted::default()
                });
            }
        };
        Ok(match appended {
            AppendOutcome::Done { revision, position } => {
                let last = number_of_revision(revision);
                let position = Some(position.cast_signed());
                WriteEventsCompleted {
                    result: OperationResult::Success as i32,
                    first_event_number: last + 1 - count,
                    last_event_number: last,
                    prepare_position: position,
                    commit_position: position,
                    ..WriteEventsCompleted::default()
                }
            }
            AppendOutcome::WrongExpectedVersion(actual) => WriteEventsCompleted {
                result: OperationResult::WrongExpectedVersion as i32,
                message: Some("Wrong expected version.".to_owned()),
                first_event_number: -1,
                last_event_number: -1,
                current_version: Some(number_of_revision(actual)),
                ..WriteEventsCompleted::default()
            },
        })
    }

    async fn write(
        &self,
        call: &CallContext,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let request: tcp::WriteEvents = read(body)?;
        let stream = request.event_stream_id;
        check_name(&stream)?;
        let mut batch = AppendBatch::default();
        self.add_events(&mut batch, request.events)?;
        batch.reserve_memory(&self.shared).await?;
        let completed = self.append(call, &stream, expected(request.expected_version)?, batch).await?;
        self.send(command::WRITE_EVENTS + 1, id, &completed).await;
        Ok(())
    }

    async fn delete(
        &self,
        call: &CallContext,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let request: tcp::DeleteStream = read(body)?;
        let (stream, expected) = (&request.event_stream_id, expected(request.expected_version)?);
        check_name(stream)?;
        let deleted = match request.hard_delete() {
            true => call.hard_delete(stream, expected).await,
            false => call.soft_delete(stream, expected).await,
        };
        let completed = match deleted {
            Ok(position) => DeleteStreamCompleted {
                result: OperationResult::Success as i32,
                prepare_position: Some(position.cast_signed()),
                commit_position: Some(position.cast_signed()),
                ..DeleteStreamCompleted::default()
            },
            Err(error) if error.status.code == Code::Unavailable => return Err(error),
            Err(error) => DeleteStreamCompleted {
                result: operation_result(&error) as i32,
                message: Some(error.status.message.into_owned()),
                ..DeleteStreamCompleted::default()
            },
        };
        self.send(command::DELETE_STREAM + 1, id, &completed).await;
        Ok(())
    }

    fn transactions(&self) -> MutexGuard<'_, HashMap<i64, TcpTransaction>> {
        self.transactions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a transaction command. A transaction lives only as long as the connection that started it.
    async fn handle_transaction(
        &self,
        call: &CallContext,
        command: u8,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        let not_found = || EventStoreError::invalid("the transaction does not exist on this connection");
        let result = OperationResult::Success as i32;
        match command {
            command::TRANSACTION_START => {
                let request: tcp::TransactionStart = read(body)?;
                check_name(&request.event_stream_id)?;
                let expected = expected(request.expected_version)?;
                let stream = request.event_stream_id;
                // Authorize before the client can make the server buffer anything.
                if let Err(error) =
                    call.authorize(&[Requirement::Stream(StreamPermission::Write, stream.clone())]).await
                {
                    if error.status.code != Code::PermissionDenied {
                        return Err(error);
                    }
                    let (result, message) =
                        (operation_result(&error) as i32, Some(error.status.message.into_owned()));
                    self.send(
                        command + 1,
                        id,
                        &TransactionStartCompleted { transaction_id: -1, result, message },
                    )
                    .await;
                    return Ok(());
                }
                let transaction = TcpTransaction {
                    stream,
                    expected,
                    batch: AppendBatch::default(),
                    reservations: Vec::new(),
                };
                // Use a random ID rather than a counter, because a client that reconnects keeps using IDs
                // that it got from another node or before a restart.
                let transaction_id = (quorate_tls::random() % TRANSACTION_IDS) as i64;
                {
                    let mut transactions = self.transactions();
                    if transactions.len() == TRANSACTIONS_MAX {
                        return Err(EventStoreError::invalid(
                            "too many transactions are open on this connection",
                        ));
                    }
                    transactions.insert(transaction_id, transaction);
                }
                let completed = TransactionStartCompleted { transaction_id, result, message: None };
                self.send(command + 1, id, &completed).await;
            }
            command::TRANSACTION_WRITE => {
                let reservation = self.shared.config.bodies.reservation();
                reservation.grow_to(body.len()).await.map_err(Status::from)?;
                let request: tcp::TransactionWrite = read(body)?;
                let transaction_id = request.transaction_id;
                {
                    let mut transactions = self.transactions();
                    let buffered_bytes: usize = transactions.values().map(|open| open.batch.bytes()).sum();
                    if buffered_bytes > self.shared.config.append_bytes_max {
                        return Err(EventStoreError::append_too_large(self.shared.config.append_bytes_max));
                    }
                    let transaction = transactions.get_mut(&transaction_id).ok_or_else(not_found)?;
                    let TcpTransaction { batch, reservations, .. } = transaction;
                    self.add_events(batch, request.events)?;
                    reservations.push(reservation);
                }
                let completed = TransactionWriteCompleted { transaction_id, result, message: None };
                self.send(command + 1, id, &completed).await;
            }
            _ => {
                let request: tcp::TransactionCommit = read(body)?;
                let transaction =
                    self.transactions().remove(&request.transaction_id).ok_or_else(not_found)?;
                // Hold the memory reservations until the append completes.
                let TcpTransaction { stream, expected, batch, reservations: _reservations } = transaction;
                let completed = self.append(call, &stream, expected, batch).await?;
                let completed = TransactionCommitCompleted {
                    transaction_id: request.transaction_id,
                    result: completed.result,
                    message: completed.message,
                    first_event_number: completed.first_event_number,
                    last_event_number: completed.last_event_number,
                    prepare_position: completed.prepare_position,
                    commit_position: completed.commit_position,
                };
                self.send(command + 1, id, &completed).await;
            }
        }
        Ok(())
    }
}
