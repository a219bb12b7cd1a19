//! What clients of the first generations speak: packages over TCP, each with an id that its answer repeats.
//!
//! Facts: the packages `node-eventstore-client` (npm) and `photon-pump` (PyPI). Any node answers everything, so nobody is sent to the
//! leader. Requests of a connection begin in the order in which they came, and are answered as they are done.
//!
//! Invariants: what a connection holds is bounded, in packages that are not whole, requests under way and answers that wait; one that is silent
//! for long ends.

mod following;
mod packages;
mod reading;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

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
use quorate_net::listener::{Connection, Protocol, ServingConnection, Share, Stopping};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::access::{ADMINS, Claim, Need, Right};
use super::appending::{Appended, Batch, check_name, expected_of, number_of_revision};
use super::record::{Proposed, shown_id};
use super::refused::Refused;
use super::{Call, Shared};
use following::Follower;
use packages::{Id, Package, event_id, package, take};

/// Requests of one connection that are under way, its subscriptions among them.
const JOBS_MAX: usize = 1000;
/// Answers that wait for a slow client.
const ANSWERS_MAX: usize = 256;
/// A client is asked for a sign of life so often, and may be silent for so long.
const HEARTBEAT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Beside the events of a package.
const BESIDE_EVENTS_BYTES: usize = 64 << 10;
const TRANSACTIONS_MAX: usize = 100;
/// As many as a number of JavaScript tells apart.
const TRANSACTION_IDS: u128 = 1 << 53;
/// Of a message that brings no events.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The commands, by their numbers. An answer has the next one.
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
    /// The one answer that is not the number behind its request's.
    pub const READ_FILTERED_BACKWARD_COMPLETED: u8 = 0xBE;
    pub const SUBSCRIBE: u8 = 0xC0;
    pub const EVENT_APPEARED: u8 = 0xC2;
    pub const UNSUBSCRIBE: u8 = 0xC3;
    pub const SUBSCRIPTION_DROPPED: u8 = 0xC4;
    pub const CONNECT_TO_GROUP: u8 = 0xC5;
    pub const GROUP_EVENT_APPEARED: u8 = 0xC7;
    pub const CREATE_GROUP: u8 = 0xC8;
    pub const DELETE_GROUP: u8 = 0xCA;
    pub const ACK: u8 = 0xCC;
    pub const NAK: u8 = 0xCD;
    pub const UPDATE_GROUP: u8 = 0xCE;
    pub const SUBSCRIBE_FILTERED: u8 = 0xD2;
    pub const CHECKPOINT_REACHED: u8 = 0xD3;
    pub const BAD_REQUEST: u8 = 0xF0;
    pub const NOT_HANDLED: u8 = 0xF1;
    pub const AUTHENTICATE: u8 = 0xF2;
    pub const NOT_AUTHENTICATED: u8 = 0xF4;
    pub const IDENTIFY: u8 = 0xF5;

    /// Of a request, in traces.
    pub fn name(command: u8) -> &'static str {
        match command {
            AUTHENTICATE => "Authenticate",
            WRITE_EVENTS => "WriteEvents",
            DELETE_STREAM => "DeleteStream",
            TRANSACTION_START..=TRANSACTION_COMMIT => "Transaction",
            READ_EVENT..=READ_FILTERED_BACKWARD => "Read",
            SUBSCRIBE | SUBSCRIBE_FILTERED | CONNECT_TO_GROUP => "Subscribe",
            CREATE_GROUP | UPDATE_GROUP | DELETE_GROUP => "ChangeGroup",
            _ => "Unknown",
        }
    }
}

pub(super) struct Tcp(pub Arc<Shared>);

impl Protocol for Tcp {
    fn serve(&self, connection: Box<dyn Connection>, stopping: Stopping) -> ServingConnection {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let (out, waiting) = mpsc::channel(ANSWERS_MAX);
            let talk = Talk {
                shared,
                stopping,
                out,
                following: Mutex::default(),
                transactions: Mutex::default(),
                name: OnceLock::new(),
            };
            if let Err(error) = talk.run(connection, waiting).await {
                tracing::debug!(%error, "a connection of the older protocol ended");
            }
        })
    }
}

/// Of a connection's name.
const NAME_CHARS_MAX: usize = 200;

/// Events that a client gathers before it has them appended.
struct Transaction {
    stream: String,
    expected: ExpectedState,
    batch: Batch,
    /// The memory for its events, of what all clients share.
    shares: Vec<Share>,
}

/// One connection.
struct Talk {
    shared: Arc<Shared>,
    stopping: Stopping,
    out: mpsc::Sender<Bytes>,
    /// Subscriptions, by the ids of the packages that began them.
    following: Mutex<HashMap<Id, Follower>>,
    transactions: Mutex<HashMap<i64, Transaction>>,
    /// What the client calls this connection.
    name: OnceLock<String>,
}

/// What a stream is taken to be.
fn expected(number: i64) -> Result<ExpectedState, Refused> {
    expected_of(number).ok_or_else(|| Refused::invalid(format!("the expected version {number} is none")))
}

fn read<M: Message + Default>(body: Bytes) -> Result<M, Refused> {
    quorate_net::grpc::decode(body)
        .map_err(|status| Refused::invalid(format!("the message can't be read: {}", status.message)))
}

/// What became of a write that was refused.
fn result_of(refused: &Refused) -> OperationResult {
    match (refused.exception(), refused.status.code) {
        (Some("stream-deleted"), _) => OperationResult::StreamDeleted,
        (Some("wrong-expected-version"), _) => OperationResult::WrongExpectedVersion,
        (_, Code::PermissionDenied) => OperationResult::AccessDenied,
        (_, Code::Aborted | Code::DeadlineExceeded) => OperationResult::CommitTimeout,
        _ => OperationResult::InvalidTransaction,
    }
}

impl Talk {
    async fn run(
        &self,
        connection: Box<dyn Connection>,
        mut waiting: mpsc::Receiver<Bytes>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let (mut reader, mut writer) = tokio::io::split(connection);
        let writing = async {
            while let Some(answer) = waiting.recv().await {
                writer.write_all(&answer).await?;
            }
            Ok(())
        };
        let reading = async {
            let bytes_max = self.shared.config.append_bytes_max.saturating_add(BESIDE_EVENTS_BYTES);
            let share = self.shared.config.bodies.share();
            let (mut buffer, mut jobs) = (BytesMut::new(), FuturesUnordered::new());
            // Of the packages that are being answered.
            let mut held_bytes = 0;
            let (mut heartbeat, mut heard) = (tokio::time::interval(HEARTBEAT), tokio::time::Instant::now());
            loop {
                tokio::select! {
                    read = reader.read_buf(&mut buffer), if jobs.len() < JOBS_MAX && held_bytes < bytes_max => {
                        if read? == 0 {
                            return Ok(());
                        }
                        heard = tokio::time::Instant::now();
                        while let Some(package) = take(&mut buffer, bytes_max)? {
                            let bytes = package.body.len();
                            held_bytes += bytes;
                            jobs.push(self.answer(package).map(move |()| bytes));
                        }
                        share.grow_to(held_bytes + buffer.len()).await?;
                    }
                    Some(bytes) = jobs.next(), if !jobs.is_empty() => {
                        held_bytes -= bytes;
                        share.shrink_to(held_bytes + buffer.len());
                    }
                    _ = heartbeat.tick() => {
                        if heard.elapsed() > SILENCE_MAX {
                            return Err("it was silent for too long".into());
                        }
                        // Where answers wait for the client, it is not asked for more.
                        let id = quorate_tls::random().to_be_bytes();
                        let _ = self.out.try_send(package(command::HEARTBEAT_REQUEST, &id, &()));
                    }
                }
            }
        };
        tokio::select! {
            ended = writing => ended,
            ended = reading => ended,
            () = self.stopping.begun() => Ok(()),
        }
    }

    async fn tell(&self, command: u8, id: &Id, message: &impl Message) {
        // Where the connection is gone, nobody waits for it.
        let _ = self.out.send(package(command, id, message)).await;
    }

    async fn answer(&self, package: Package) {
        let Package { command, id, login, body } = package;
        if body.len() > MESSAGE_BYTES_MAX
            && !matches!(command, command::WRITE_EVENTS | command::TRANSACTION_WRITE)
        {
            let why = format!("a message without events has {MESSAGE_BYTES_MAX} bytes at most");
            return self.refuse(&id, &Refused::invalid(why)).await;
        }
        match command {
            command::HEARTBEAT_REQUEST | command::PING => return self.tell(command + 1, &id, &()).await,
            command::IDENTIFY => {
                let name = read::<quorate_eventstore_wire::eventstore::tcp::IdentifyClient>(body)
                    .unwrap_or_default();
                self.name.get_or_init(|| {
                    name.connection_name()
                        .chars()
                        .filter(|char| !char.is_control())
                        .take(NAME_CHARS_MAX)
                        .collect()
                });
                return self.tell(command + 1, &id, &()).await;
            }
            command::HEARTBEAT_RESPONSE => return,
            command::UNSUBSCRIBE => return self.unsubscribe(&id).await,
            command::ACK | command::NAK => return self.settle(command, &id, body).await,
            _ => {}
        }
        let mut span =
            self.shared.config.traces.as_ref().and_then(|traces| traces.begin(&http::HeaderMap::new()));
        if let Some(span) = &mut span {
            span.set_text("quorate.face", "eventstore");
            span.calls("eventstore_tcp", "tcp", command::name(command));
        }
        if let Err(refused) = self.carry_out(Package { command, id, login, body }).await {
            if let Some(span) = &mut span {
                span.fail(refused.status.code.name());
            }
            self.refuse(&id, &refused).await;
        }
    }

    async fn carry_out(&self, package: Package) -> Result<(), Refused> {
        let Package { command, id, login, body } = package;
        let claim = login.map_or(Claim::Nothing, |(name, password)| Claim::Password(name, password));
        let caller = self.shared.caller(&claim).await?;
        let call = Call { shared: Arc::clone(&self.shared), caller: Arc::new(caller) };
        match command {
            // Where nobody is asked, anybody is let in.
            command::AUTHENTICATE if call.caller.name.is_none() && !call.caller.is_in(ADMINS) => {
                self.tell(command::NOT_AUTHENTICATED, &id, &()).await;
                Ok(())
            }
            command::AUTHENTICATE => {
                self.tell(command + 1, &id, &()).await;
                Ok(())
            }
            command::WRITE_EVENTS => self.write(&call, &id, body).await,
            command::DELETE_STREAM => self.delete(&call, &id, body).await,
            command::TRANSACTION_START | command::TRANSACTION_WRITE | command::TRANSACTION_COMMIT => {
                self.transact(&call, command, &id, body).await
            }
            command::READ_EVENT
            | command::READ_STREAM_FORWARD
            | command::READ_STREAM_BACKWARD
            | command::READ_FILTERED_FORWARD
            | command::READ_FILTERED_BACKWARD
            | command::READ_ALL_FORWARD
            | command::READ_ALL_BACKWARD => self.read(&call, command, &id, body).await,
            command::SUBSCRIBE | command::SUBSCRIBE_FILTERED => self.subscribe(call, &id, body).await,
            command::CONNECT_TO_GROUP => self.consume(call, &id, body).await,
            command::CREATE_GROUP | command::UPDATE_GROUP | command::DELETE_GROUP => {
                self.change_group(&call, command, &id, body).await
            }
            other => Err(Refused::invalid(format!("the command {other:#04x} is not known here"))),
        }
    }

    /// What has no place in the answer to a command.
    async fn refuse(&self, id: &Id, refused: &Refused) {
        let not_handled = |reason| NotHandled { reason: reason as i32, additional_info: None };
        match refused.status.code {
            Code::Unauthenticated => self.tell(command::NOT_AUTHENTICATED, id, &()).await,
            Code::Unavailable if refused.status.message.contains("Busy") => {
                self.tell(command::NOT_HANDLED, id, &not_handled(NotHandledReason::TooBusy)).await;
            }
            Code::Unavailable => {
                self.tell(command::NOT_HANDLED, id, &not_handled(NotHandledReason::NotReady)).await;
            }
            _ => {
                let why = Bytes::copy_from_slice(refused.status.message.as_bytes());
                let _ = self.out.send(packages::text(command::BAD_REQUEST, id, &why)).await;
            }
        }
    }

    fn add(&self, batch: &mut Batch, stream: &str, events: Vec<tcp::NewEvent>) -> Result<(), Refused> {
        for event in events {
            let id = event_id(&event.event_id)
                .ok_or_else(|| Refused::invalid("an event has no id that is a UUID"))?;
            let custom = event.metadata.unwrap_or_default();
            let is_json = event.data_content_type == 1;
            let proposed = Proposed::new(shown_id(&id, true), &event.event_type, is_json, custom, event.data);
            batch.add(&self.shared, stream, proposed)?;
        }
        Ok(())
    }

    async fn append(
        &self,
        call: &Call,
        stream: &str,
        expected: ExpectedState,
        batch: Batch,
    ) -> Result<WriteEventsCompleted, Refused> {
        let count = i64::try_from(batch.len()).unwrap_or(i64::MAX);
        let done = match call.append_to(stream, expected, batch).await {
            Ok(done) => done,
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => {
                return Ok(WriteEventsCompleted {
                    result: result_of(&refused) as i32,
                    message: Some(refused.status.message.into_owned()),
                    first_event_number: -1,
                    last_event_number: -1,
                    ..WriteEventsCompleted::default()
                });
            }
        };
        Ok(match done {
            Appended::Done { revision, position } => {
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
            Appended::Unexpected(actual) => WriteEventsCompleted {
                result: OperationResult::WrongExpectedVersion as i32,
                message: Some("Wrong expected version.".to_owned()),
                first_event_number: -1,
                last_event_number: -1,
                current_version: Some(number_of_revision(actual)),
                ..WriteEventsCompleted::default()
            },
        })
    }

    async fn write(&self, call: &Call, id: &Id, body: Bytes) -> Result<(), Refused> {
        let request: tcp::WriteEvents = read(body)?;
        let stream = request.event_stream_id;
        check_name(&stream)?;
        let mut batch = Batch::default();
        self.add(&mut batch, &stream, request.events)?;
        batch.find_room(&self.shared).await?;
        let done = self.append(call, &stream, expected(request.expected_version)?, batch).await?;
        self.tell(command::WRITE_EVENTS + 1, id, &done).await;
        Ok(())
    }

    async fn delete(&self, call: &Call, id: &Id, body: Bytes) -> Result<(), Refused> {
        let request: tcp::DeleteStream = read(body)?;
        let (stream, expected) = (&request.event_stream_id, expected(request.expected_version)?);
        check_name(stream)?;
        let deleted = match request.hard_delete() {
            true => call.end(stream, expected).await,
            false => call.remove(stream, expected).await,
        };
        let done = match deleted {
            Ok(position) => DeleteStreamCompleted {
                result: OperationResult::Success as i32,
                prepare_position: Some(position.cast_signed()),
                commit_position: Some(position.cast_signed()),
                ..DeleteStreamCompleted::default()
            },
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => DeleteStreamCompleted {
                result: result_of(&refused) as i32,
                message: Some(refused.status.message.into_owned()),
                ..DeleteStreamCompleted::default()
            },
        };
        self.tell(command::DELETE_STREAM + 1, id, &done).await;
        Ok(())
    }

    fn transactions(&self) -> MutexGuard<'_, HashMap<i64, Transaction>> {
        self.transactions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Transactions live as long as the connection that began them.
    async fn transact(&self, call: &Call, command: u8, id: &Id, body: Bytes) -> Result<(), Refused> {
        let missing = || Refused::invalid("there is no such transaction on this connection");
        let result = OperationResult::Success as i32;
        match command {
            command::TRANSACTION_START => {
                let request: tcp::TransactionStart = read(body)?;
                check_name(&request.event_stream_id)?;
                let expected = expected(request.expected_version)?;
                let stream = request.event_stream_id;
                // Before it may have anything held.
                if let Err(refused) = call.allow(&[Need::Stream(Right::Write, stream.clone())]).await {
                    if refused.status.code != Code::PermissionDenied {
                        return Err(refused);
                    }
                    let (result, message) =
                        (result_of(&refused) as i32, Some(refused.status.message.into_owned()));
                    self.tell(
                        command + 1,
                        id,
                        &TransactionStartCompleted { transaction_id: -1, result, message },
                    )
                    .await;
                    return Ok(());
                }
                let transaction =
                    Transaction { stream, expected, batch: Batch::default(), shares: Vec::new() };
                // Not counted: a client that has reconnected goes on with the ids that another node, or an earlier run, gave it.
                let transaction_id = (quorate_tls::random() % TRANSACTION_IDS) as i64;
                {
                    let mut transactions = self.transactions();
                    if transactions.len() == TRANSACTIONS_MAX {
                        return Err(Refused::invalid("too many transactions are open on this connection"));
                    }
                    transactions.insert(transaction_id, transaction);
                }
                let done = TransactionStartCompleted { transaction_id, result, message: None };
                self.tell(command + 1, id, &done).await;
            }
            command::TRANSACTION_WRITE => {
                let share = self.shared.config.bodies.share();
                share.grow_to(body.len()).await.map_err(Status::from)?;
                let request: tcp::TransactionWrite = read(body)?;
                let transaction_id = request.transaction_id;
                {
                    let mut transactions = self.transactions();
                    let held: usize = transactions.values().map(|open| open.batch.bytes()).sum();
                    if held > self.shared.config.append_bytes_max {
                        return Err(Refused::append_too_large(self.shared.config.append_bytes_max));
                    }
                    let transaction = transactions.get_mut(&transaction_id).ok_or_else(missing)?;
                    let Transaction { stream, batch, shares, .. } = transaction;
                    self.add(batch, stream, request.events)?;
                    shares.push(share);
                }
                let done = TransactionWriteCompleted { transaction_id, result, message: None };
                self.tell(command + 1, id, &done).await;
            }
            _ => {
                let request: tcp::TransactionCommit = read(body)?;
                let transaction = self.transactions().remove(&request.transaction_id).ok_or_else(missing)?;
                // The shares are held until it is done.
                let Transaction { stream, expected, batch, shares: _shares } = transaction;
                let done = self.append(call, &stream, expected, batch).await?;
                let done = TransactionCommitCompleted {
                    transaction_id: request.transaction_id,
                    result: done.result,
                    message: done.message,
                    first_event_number: done.first_event_number,
                    last_event_number: done.last_event_number,
                    prepare_position: done.prepare_position,
                    commit_position: done.commit_position,
                };
                self.tell(command + 1, id, &done).await;
            }
        }
        Ok(())
    }
}
