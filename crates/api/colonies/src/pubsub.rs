//! Subscriptions over WebSocket. Each client message is a signed request, and each response is one message.
//!
//! If this server has lost events, it rereads the tables, so a client that waits for a process's state does
//! not miss it.
//!
//! A subscription lasts until its timeout, which drops the connection without a close frame, as Colonies does.
//! The Python SDK's `wait()` takes any frame as the news that its process has succeeded, so a subscription to
//! one process also ends in this way if the server cannot continue it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_models::jobs::{self, JobsEvent, JobsEventKind, Name, ObjectNumber, ProcessState};
use quorate_net::fairness;
use quorate_net::listener::websocket::{ClientDisconnected, WebSocketReceiver, WebSocketSender};
use serde::Serialize;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ColoniesState;
use super::dispatch::SignedCall;
use super::envelope::{self, ResponsePayload};
use super::error::ColoniesError;
use super::processes::state_of;
use super::response_budget::{self, with_accounting};

/// The maximum size of a subscription request, which contains only a few names.
pub(super) const MESSAGE_BYTES_MAX: usize = 8 << 10;
/// The maximum number of subscriptions per socket.
const SUBSCRIPTIONS_MAX: usize = 100;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The payload type of the responses to both kinds of process subscription.
const PROCESS_PAYLOAD_TYPE: &str = "subscribeprocessmsg";
/// The maximum number of channel entries in one message.
const ENTRIES_MAX: usize = 1000;

/// The reason why a subscription ended.
enum SubscriptionEnd {
    /// It timed out or the client disconnected. The socket is closed.
    Closed,
    /// It failed. The error is sent to the client, and the socket stays open.
    Failed(ColoniesError),
}

impl From<ClientDisconnected> for SubscriptionEnd {
    fn from(_: ClientDisconnected) -> Self {
        Self::Closed
    }
}

impl From<ColoniesError> for SubscriptionEnd {
    fn from(error: ColoniesError) -> Self {
        Self::Failed(error)
    }
}

/// Serves a socket until either side closes it.
pub(super) async fn serve(shared: Arc<ColoniesState>, mut from: WebSocketReceiver, to: WebSocketSender) {
    let (sender, mut messages) = mpsc::channel::<Bytes>(1);
    let reading = async {
        while let Some(message) = from.next().await {
            if sender.send(message).await.is_err() {
                return;
            }
        }
    };
    let responding = async {
        let mut subscriptions = JoinSet::new();
        loop {
            let error = tokio::select! {
                Some(message) = messages.recv() => match admit(&shared, &message, subscriptions.len()).await {
                    Ok(call) => {
                        let subscription = subscribe(Arc::clone(&shared), call, to.clone());
                        subscriptions.spawn(fairness::for_current_client(subscription));
                        continue;
                    }
                    Err(error) if error.status >= 500 => return,
                    Err(error) => error,
                },
                Some(ended) = subscriptions.join_next() => match ended {
                    Ok(Err(SubscriptionEnd::Failed(error))) => error,
                    _ => return,
                },
            };
            // This provides backpressure: no further requests are read until the client accepts the error.
            if to.send_text(envelope::serialize(&Err(error)).as_bytes()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = reading => {}
        () = responding => {}
    }
}

async fn admit(
    shared: &ColoniesState,
    message: &Bytes,
    open_subscriptions: usize,
) -> Result<SignedCall, ColoniesError> {
    let call = shared.admit(message, &shared.config.bodies.reservation()).await?;
    if open_subscriptions >= SUBSCRIPTIONS_MAX {
        return Err(ColoniesError::new(
            429,
            format!("a socket may have at most {SUBSCRIPTIONS_MAX} subscriptions"),
        ));
    }
    Ok(call)
}

async fn subscribe(
    shared: Arc<ColoniesState>,
    call: SignedCall,
    to: WebSocketSender,
) -> Result<(), SubscriptionEnd> {
    with_accounting(async {
        match call.kind.as_str() {
            PROCESS_PAYLOAD_TYPE => match shared.follow_process(&call, &to).await {
                Err(SubscriptionEnd::Failed(error)) if error.status >= 500 => Err(SubscriptionEnd::Closed),
                ended => ended,
            },
            "subscribeprocessesmsg" => shared.follow_processes(&call, &to).await,
            "subscribechannelmsg" => shared.follow_channel(&call, &to).await,
            other => Err(ColoniesError::new(403, format!("{other:?} is not a subscription type")).into()),
        }
    })
    .await
}

/// The events of one subscription, until its deadline.
struct EventSubscription<'a> {
    shared: &'a ColoniesState,
    colony: ObjectNumber,
    events: broadcast::Receiver<Arc<JobsEvent>>,
    deadline: Instant,
}

impl<'a> EventSubscription<'a> {
    /// Subscribes to the colony that this member's tables suggest, if any. A client gets no acknowledgement,
    /// so it could miss its own next write if the subscription waited for the read index that authorizes it.
    fn new(
        shared: &'a ColoniesState,
        call: &SignedCall,
        colony: Option<ObjectNumber>,
    ) -> Result<Self, ColoniesError> {
        let secs = u64::try_from(call.message.number("timeout")?).unwrap_or(0);
        let timeout = if secs == 0 { TIMEOUT_DEFAULT } else { Duration::from_secs(secs).min(TIMEOUT_MAX) };
        let colony = colony.unwrap_or_default();
        let events = shared.waiters.subscribe(shared, colony);
        Ok(Self { shared, colony, events, deadline: Instant::now() + timeout })
    }

    /// Switches to the colony in which the request was authorized. It differs if this member was lagging.
    fn confirm_colony(&mut self, colony: ObjectNumber) {
        if colony != self.colony {
            (self.colony, self.events) = (colony, self.shared.waiters.subscribe(self.shared, colony));
        }
    }

    /// Returns the next event, or `None` if events may have been missed and the tables must be reread.
    async fn next(&mut self) -> Result<Option<Arc<JobsEvent>>, SubscriptionEnd> {
        match tokio::time::timeout_at(self.deadline, self.events.recv()).await {
            Ok(Ok(event)) => Ok(Some(event)),
            Ok(Err(_)) => {
                self.events = self.shared.waiters.subscribe(self.shared, self.colony);
                Ok(None)
            }
            Err(_) => Err(SubscriptionEnd::Closed),
        }
    }
}

impl ColoniesState {
    /// Returns the colony of the process that a request names, if this member knows it.
    fn colony_of_process(&self, call: &SignedCall) -> Option<ObjectNumber> {
        let number = self.resolve_id(call.message.text("processid"));
        jobs::get_process(&self.handle.store().read(), number).map(|process| process.colony)
    }

    /// Checks that the subscriber is still a member of the process's colony.
    fn check_still_authorized(&self, call: &SignedCall, process: ObjectNumber) -> Result<(), ColoniesError> {
        let process = jobs::get_process(&self.handle.store().read(), process);
        process.map_or(Ok(()), |process| {
            self.check_member(call.signer, &self.colony_name(process.colony), true).map(drop)
        })
    }

    async fn send_process(
        &self,
        call: &SignedCall,
        process: ObjectNumber,
        to: &WebSocketSender,
    ) -> Result<(), SubscriptionEnd> {
        self.check_still_authorized(call, process)?;
        let Some(process) = self.render_process(process).await? else { return Ok(()) };
        self.send(process, PROCESS_PAYLOAD_TYPE, to).await
    }

    /// Sends a message. It counts against the response budget while it waits for a slow subscriber.
    async fn send(
        &self,
        payload: impl Serialize,
        kind: &str,
        to: &WebSocketSender,
    ) -> Result<(), SubscriptionEnd> {
        let text =
            envelope::serialize(&Ok(ResponsePayload::json(&payload).with_default_kind(kind.to_owned())));
        drop(payload);
        Ok(to.send_text(&self.hand_over_reservation(text)?).await?)
    }

    /// Sends the process if it is in the requested state, and again each time that it enters that state.
    async fn follow_process(&self, call: &SignedCall, to: &WebSocketSender) -> Result<(), SubscriptionEnd> {
        let missing =
            ColoniesError::new(403, format!("Invalid process with Id {}", call.message.text("processid")));
        let mut subscription = EventSubscription::new(self, call, self.colony_of_process(call))?;
        let target = requested_state(call)?;
        let (number, process) = self.authorized_process(call, missing).await?;
        subscription.confirm_colony(process.colony);
        let is_in_state = || {
            let process = jobs::visible_process(&self.handle.store().read(), number);
            process.map(|process| process.state == target).ok_or(SubscriptionEnd::Closed)
        };
        let mut was_sent = is_in_state()?;
        if was_sent {
            self.send_process(call, number, to).await?;
        }
        loop {
            let is_in_state =
                match subscription.next().await?.as_deref() {
                    None => is_in_state()?,
                    Some(JobsEvent {
                        kind: JobsEventKind::ProcessChanged { process, state, .. }, ..
                    }) if *process == number => *state == target,
                    Some(_) => continue,
                };
            if is_in_state && !was_sent {
                self.send_process(call, number, to).await?;
            }
            was_sent = is_in_state;
        }
    }

    /// Sends each process of an executor type that enters the requested state from now on.
    async fn follow_processes(&self, call: &SignedCall, to: &WebSocketSender) -> Result<(), SubscriptionEnd> {
        let (name, executor_type) = (call.message.name("colonyname")?, call.message.name("executortype")?);
        let known = self.find_object::<jobs::Colony>(ObjectNumber(0), &name).map(|colony| colony.number);
        let mut subscription = EventSubscription::new(self, call, known)?;
        let target = requested_state(call)?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &name, true)?;
        subscription.confirm_colony(colony);
        loop {
            let missed = || {
                ColoniesError::new(
                    503,
                    "the subscription has fallen behind and missed processes; subscribe again",
                )
            };
            let event = subscription.next().await?.ok_or_else(missed)?;
            if let JobsEventKind::ProcessChanged {
                process,
                executor_type: event_executor_type,
                state,
                is_ready,
                ..
            } = &event.kind
                && *event_executor_type == executor_type
                && *state == target
                && (*is_ready || target != ProcessState::Waiting)
            {
                self.send_process(call, *process, to).await?;
            }
        }
    }

    /// Sends a channel's existing entries, and then each new one.
    async fn follow_channel(&self, call: &SignedCall, to: &WebSocketSender) -> Result<(), SubscriptionEnd> {
        let mut subscription = EventSubscription::new(self, call, self.colony_of_process(call))?;
        let (process, channel) = self.readable_channel(call).await?;
        subscription.confirm_colony(self.colony_of_process(call).unwrap_or_default());
        response_budget::reset_account();
        let mut after = u64::try_from(call.message.number("afterseq")?).unwrap_or(0);
        loop {
            after += self.send_entries(call, process, &channel, after, to).await?;
            let is_append = |event: &JobsEvent| matches!(event.kind, JobsEventKind::ChannelAppended { process: event_process } if event_process == process);
            loop {
                match subscription.next().await {
                    Ok(Some(event)) if !is_append(&event) => {}
                    Ok(_) => break,
                    Err(end) => {
                        self.send([0_u8; 0], &call.kind, to).await?;
                        return Err(end);
                    }
                }
            }
        }
    }

    /// Sends the entries after the first `after`, and returns how many were sent.
    async fn send_entries(
        &self,
        call: &SignedCall,
        process: ObjectNumber,
        channel: &Name,
        after: u64,
        to: &WebSocketSender,
    ) -> Result<u64, SubscriptionEnd> {
        let mut sent = 0;
        loop {
            self.check_still_authorized(call, process)?;
            let entries = self
                .render_entries(process, channel, after + sent, ENTRIES_MAX, super::channels::PAGE_BYTES_MAX)
                .await?;
            if entries.is_empty() {
                return Ok(sent);
            }
            sent += entries.len() as u64;
            self.send(entries, &call.kind, to).await?;
        }
    }
}

fn requested_state(call: &SignedCall) -> Result<ProcessState, ColoniesError> {
    state_of(call.message.number("state")?).ok_or_else(|| ColoniesError::bad_request("invalid process state"))
}
