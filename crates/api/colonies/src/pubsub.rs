//! Subscriptions by WebSocket: each message of a client is a signed call, each answer a message.
//!
//! A subscription goes on until its time is over, which ends the socket. What happened is looked up in the tables where this
//! server could not follow, so nobody who waits for a state misses it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_models::jobs::{self, JobsEvent, JobsEventKind, Name, ObjectNumber, ProcessState};
use quorate_net::listener::websocket::{ClientGone, FromClient, ToClient};
use serde::Serialize;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Shared;
use super::answers::counting;
use super::call::Call;
use super::envelope::{self, Reply};
use super::processes::state_of;
use super::refused::Refused;

/// A message names a few things, and no more.
pub(super) const MESSAGE_BYTES_MAX: usize = 8 << 10;
/// Subscriptions of one socket.
const SUBSCRIPTIONS_MAX: usize = 100;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Both kinds of subscriptions for processes are answered under this name.
const OF_PROCESS: &str = "subscribeprocessmsg";
/// Entries of a channel in one message.
const ENTRIES_MAX: usize = 1000;

/// Why a subscription goes no further.
enum End {
    /// Its time is over, or the client gone: the socket ends.
    Over,
    /// The client is told, and may ask for something else.
    Refused(Refused),
}

impl From<ClientGone> for End {
    fn from(_: ClientGone) -> Self {
        Self::Over
    }
}

impl From<Refused> for End {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

/// Serves a socket until either side ends it.
pub(super) async fn serve(shared: Arc<Shared>, mut from: FromClient, to: ToClient) {
    let (sender, mut messages) = mpsc::channel::<Bytes>(1);
    let reading = async {
        while let Some(message) = from.next().await {
            if sender.send(message).await.is_err() {
                return;
            }
        }
    };
    let answering = async {
        let mut subscriptions = JoinSet::new();
        loop {
            let refused = tokio::select! {
                Some(message) = messages.recv() => match admit(&shared, &message, subscriptions.len()).await {
                    Ok(call) => {
                        subscriptions.spawn(subscribe(Arc::clone(&shared), call, to.clone()));
                        continue;
                    }
                    Err(refused) => refused,
                },
                Some(ended) = subscriptions.join_next() => match ended {
                    Ok(Err(End::Refused(refused))) => refused,
                    _ => return,
                },
            };
            // Who does not take his refusals is not read on.
            if to.text(envelope::text(&Err(refused)).as_bytes()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = reading => {}
        () = answering => to.close().await,
    }
}

async fn admit(shared: &Shared, message: &[u8], open: usize) -> Result<Call, Refused> {
    let call = shared.admit(message, &shared.config.bodies.share()).await?;
    if open >= SUBSCRIPTIONS_MAX {
        return Err(Refused::new(429, format!("at most {SUBSCRIPTIONS_MAX} subscriptions are possible")));
    }
    Ok(call)
}

async fn subscribe(shared: Arc<Shared>, call: Call, to: ToClient) -> Result<(), End> {
    match call.kind.as_str() {
        OF_PROCESS => shared.follow_process(&call, &to).await,
        "subscribeprocessesmsg" => shared.follow_processes(&call, &to).await,
        "subscribechannelmsg" => shared.follow_channel(&call, &to).await,
        other => Err(Refused::new(403, format!("{other:?} is no subscription")).into()),
    }
}

/// What happens, until a subscription's time is over.
struct Following<'a> {
    shared: &'a Shared,
    events: broadcast::Receiver<Arc<JobsEvent>>,
    deadline: Instant,
}

impl<'a> Following<'a> {
    fn new(shared: &'a Shared, call: &Call) -> Result<Self, Refused> {
        let secs = u64::try_from(call.message.number("timeout")?).unwrap_or(0);
        let timeout = if secs == 0 { TIMEOUT_DEFAULT } else { Duration::from_secs(secs).min(TIMEOUT_MAX) };
        Ok(Self { shared, events: shared.lobby.subscribe(shared), deadline: Instant::now() + timeout })
    }

    /// `None`: something may have been missed, so the tables have to be looked at.
    async fn next(&mut self) -> Result<Option<Arc<JobsEvent>>, End> {
        match tokio::time::timeout_at(self.deadline, self.events.recv()).await {
            Ok(Ok(event)) => Ok(Some(event)),
            Ok(Err(_)) => {
                self.events = self.shared.lobby.subscribe(self.shared);
                Ok(None)
            }
            Err(_) => Err(End::Over),
        }
    }
}

impl Shared {
    /// A subscriber may have lost its place in the colony since it subscribed.
    fn may_still_see(&self, call: &Call, process: ObjectNumber) -> Result<(), Refused> {
        let process = jobs::get_process(&self.handle.store().read(), process);
        process.map_or(Ok(()), |process| self.member(call.by, &self.name_of(process.colony), true).map(drop))
    }

    async fn send_process(&self, call: &Call, process: ObjectNumber, to: &ToClient) -> Result<(), End> {
        self.may_still_see(call, process)?;
        let Some(process) = counting(self.show_process(process)).await? else { return Ok(()) };
        self.send(process, OF_PROCESS, to).await
    }

    /// What waits for a slow subscriber counts among the answers.
    async fn send(&self, shown: impl Serialize, kind: &str, to: &ToClient) -> Result<(), End> {
        let text = envelope::text(&Ok(Reply::json(&shown).of_kind(kind.to_owned())));
        drop(shown);
        let _held = self.answers.take(text.len()).map_err(Refused::from)?;
        Ok(to.text(text.as_bytes()).await?)
    }

    /// Tells when a process is in a state, and each time that it comes to it again.
    async fn follow_process(&self, call: &Call, to: &ToClient) -> Result<(), End> {
        let missing = || Refused::not_found("Failed to get process, process not found");
        let mut following = Following::new(self, call)?;
        let wanted = wanted_state(call)?;
        let (number, _) = self.members_process(call, missing()).await?;
        let is_there = || {
            let process = jobs::get_process(&self.handle.store().read(), number);
            process.map(|process| process.state == wanted).ok_or_else(missing)
        };
        let mut told = is_there()?;
        if told {
            self.send_process(call, number, to).await?;
        }
        loop {
            let is_there = match following.next().await?.as_deref() {
                None => is_there()?,
                Some(JobsEvent { kind: JobsEventKind::ProcessChanged { process, state, .. }, .. })
                    if *process == number =>
                {
                    *state == wanted
                }
                Some(_) => continue,
            };
            if is_there && !told {
                self.send_process(call, number, to).await?;
            }
            told = is_there;
        }
    }

    /// Tells of each process for a type of executors that comes to a state from now on.
    async fn follow_processes(&self, call: &Call, to: &ToClient) -> Result<(), End> {
        let mut following = Following::new(self, call)?;
        let (name, executor_type) = (call.message.name("colonyname")?, call.message.name("executortype")?);
        let wanted = wanted_state(call)?;
        self.fresh().await?;
        let (colony, _) = self.member(call.by, &name, true)?;
        loop {
            let Some(event) = following.next().await? else { continue };
            if let JobsEventKind::ProcessChanged { process, executor_type: of, state, .. } = &event.kind
                && event.colony == colony
                && *of == executor_type
                && *state == wanted
            {
                self.send_process(call, *process, to).await?;
            }
        }
    }

    /// Sends what was said on a channel, and all that is said from now on.
    async fn follow_channel(&self, call: &Call, to: &ToClient) -> Result<(), End> {
        let mut following = Following::new(self, call)?;
        let (process, channel) = self.readable_channel(call).await?;
        let mut after = u64::try_from(call.message.number("afterseq")?).unwrap_or(0);
        loop {
            after += self.send_entries(call, process, &channel, after, to).await?;
            let is_said =
                |event: &JobsEvent| matches!(event.kind, JobsEventKind::ChannelAppended { process: of } if of == process);
            loop {
                match following.next().await {
                    Ok(Some(event)) if !is_said(&event) => {}
                    Ok(_) => break,
                    Err(end) => {
                        self.send([0_u8; 0], &call.kind, to).await?;
                        return Err(end);
                    }
                }
            }
        }
    }

    /// Sends the entries after so many; how many there were.
    async fn send_entries(
        &self,
        call: &Call,
        process: ObjectNumber,
        channel: &Name,
        after: u64,
        to: &ToClient,
    ) -> Result<u64, End> {
        let mut sent = 0;
        loop {
            self.may_still_see(call, process)?;
            let entries = counting(self.show_entries(process, channel, after + sent, ENTRIES_MAX)).await?;
            if entries.is_empty() {
                return Ok(sent);
            }
            sent += entries.len() as u64;
            self.send(entries, &call.kind, to).await?;
        }
    }
}

fn wanted_state(call: &Call) -> Result<ProcessState, Refused> {
    state_of(call.message.number("state")?).ok_or_else(|| Refused::bad_request("there is no such state"))
}
