//! The workload for the streams model. All clients share a few streams, so that expected revisions are often
//! out of date. Like real clients, they retry commands that received no response.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::streams::subscriptions::{
    self, Delivery, DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};
use quorate_models::streams::{
    AppendCommand, Command, DELETED, ExpectedState, ImportedEvent, LimitsUpdate, NewEvent, ScavengeCommand,
    ScavengePhase, ScavengeRequest, ScavengeScope, ScavengeState, StreamCheck, StreamLimits, StreamWrite,
    StreamsImport, StreamsResult, UploadCommand, UploadResult, import_progress, last_position,
    scavenge_state,
};
use quorate_store::Tables;

use crate::rng::Rng;

/// The number of streams that all clients write to.
const STREAMS: u64 = 4;
const RECORD_BYTES_MAX: u64 = 3000;
const CHUNK_BYTES: usize = 2000;

/// Generates the streams commands of one client.
pub struct StreamsWorkload {
    rng: Rng,
    /// The number of streams requests per thousand requests. 0 means that the seed does not use streams.
    per_mille: u64,
    client: u64,
    /// The number of events that the client has created, used to make event IDs unique.
    events: u64,
    /// The command that is retried until it receives a response.
    pending_command: Option<Command>,
    /// The last stream revision that the client received.
    last_revision: u64,
    /// The number of import batches that the client knows to be complete.
    imports: u64,
    scavenges: ScavengeState,
    last_position: u64,
    consumer: Option<SubscriptionConsumer>,
    /// The append for which the client has requested an upload.
    to_upload: Option<AppendCommand>,
    /// The remaining commands of an upload, in reverse order.
    uploading: Vec<UploadCommand>,
}

/// A client's state as a consumer of the persistent subscription that all clients share. It assigns events to
/// itself, based on a member's tables.
struct SubscriptionConsumer {
    subscription: u64,
    number: u64,
    next: u64,
    held: Vec<DeliveryPosition>,
    /// The events that no consumer holds any more.
    waiting: Vec<DeliveryPosition>,
}

impl StreamsWorkload {
    /// Returns a workload without streams requests.
    #[must_use]
    pub fn none() -> Self {
        Self {
            rng: Rng::new(0),
            per_mille: 0,
            client: 0,
            events: 0,
            pending_command: None,
            last_revision: 0,
            imports: 0,
            scavenges: ScavengeState::default(),
            last_position: 0,
            consumer: None,
            to_upload: None,
            uploading: Vec::new(),
        }
    }

    /// Derives the workload from the seed with a separate random stream, so that seeds without streams are
    /// unaffected.
    #[must_use]
    pub fn new(seed: u64, client: usize) -> Self {
        let per_mille = *Rng::new(seed ^ 0x7374_7265).pick(&[0, 0, 300, 600]);
        let rng = Rng::new(seed ^ 0x616d_7321).fork(client as u64);
        Self { rng, per_mille, client: client as u64, ..Self::none() }
    }

    /// Returns the client's next command, if its next request is for the streams model.
    pub fn next_command(&mut self) -> Option<Command> {
        if self.per_mille == 0 || self.rng.below(1000) >= self.per_mille {
            return None;
        }
        let command = match self.pending_command.take() {
            Some(command) if !self.rng.one_in(5) => command,
            _ => self.command(),
        };
        self.pending_command = Some(command.clone());
        Some(command)
    }

    pub fn on_result(&mut self, reply: &StreamsResult) {
        if matches!(reply, StreamsResult::StaleAuth { .. }) {
            // The command was not executed. It is retried with the then current auth revision.
            return;
        }
        self.pending_command = None;
        match reply {
            StreamsResult::Done { revisions, .. } => {
                self.last_revision = revisions.last().copied().flatten().unwrap_or(0)
            }
            StreamsResult::Rejected { .. }
            | StreamsResult::Reclaimed { .. }
            | StreamsResult::Scavenge(_)
            | StreamsResult::StaleAuth { .. } => {}
            StreamsResult::Upload(UploadResult::Begun(upload)) => self.plan_upload(*upload),
            StreamsResult::Upload(_) => {}
            StreamsResult::Subscription(reply) => self.on_subscription_result(*reply),
        }
    }

    /// Queues the commands of an upload. Occasionally one is omitted or duplicated.
    fn plan_upload(&mut self, upload: LogIndex) {
        let Some(mut append) = self.to_upload.take() else { return };
        let chunks = append
            .take_chunks(CHUNK_BYTES)
            .into_iter()
            .map(|chunks| UploadCommand::Chunks { upload, chunks });
        for command in std::iter::once(UploadCommand::Append { upload, append }).chain(chunks) {
            let times = *self.rng.pick(&[0, 1, 1, 1, 1, 1, 1, 1, 1, 2]);
            self.uploading.extend(std::iter::repeat_n(command, times));
        }
    }

    fn name(&mut self) -> Bytes {
        Bytes::from(format!("s-{}", self.rng.below(STREAMS)))
    }

    fn event(&mut self) -> NewEvent {
        self.events += 1;
        let id = (u128::from(self.client) << 64) | u128::from(self.events);
        let len = self.rng.below(RECORD_BYTES_MAX) as usize;
        let virtual_streams =
            vec![Bytes::from(format!("$et-t{}", self.rng.below(2))), Bytes::from_static(b"$ce-s")];
        NewEvent { id: id.to_be_bytes(), virtual_streams, record: Bytes::from(vec![self.events as u8; len]) }
    }

    fn expected(&mut self) -> ExpectedState {
        match self.rng.below(8) {
            0 => ExpectedState::NoStream,
            1 => ExpectedState::StreamExists,
            2 | 3 => ExpectedState::Revision(self.last_revision),
            _ => ExpectedState::Any,
        }
    }

    fn write(&mut self) -> StreamWrite {
        let count = self.rng.between(1, 4);
        StreamWrite {
            stream: self.name(),
            expected: self.expected(),
            events: (0..count).map(|_| self.event()).collect(),
            virtual_streams_if_new: vec![Bytes::from_static(b"$streams")],
            metadata_for: None,
        }
    }

    /// Generates a write to a stream's metadata, which truncates or deletes the stream.
    fn metadata_write(&mut self) -> StreamWrite {
        let stream = self.name();
        let before = if self.rng.one_in(3) { DELETED } else { self.last_revision };
        let limits =
            StreamLimits { truncate_before: before, max_count: self.rng.below(3) * 10, max_age_secs: 0 };
        StreamWrite {
            stream: [b"$$", &stream[..]].concat().into(),
            expected: ExpectedState::Any,
            events: vec![self.event()],
            virtual_streams_if_new: Vec::new(),
            metadata_for: Some(LimitsUpdate { stream, limits }),
        }
    }

    /// Generates an import of events from another server, whose streams have gaps. Several clients import
    /// concurrently.
    fn import(&mut self) -> StreamsImport {
        let (number, stream) = (self.imports, Bytes::from(format!("i-{}", self.rng.below(2))));
        let first = 2 * number + self.rng.below(2);
        let limits = StreamLimits { max_count: self.rng.below(3), ..StreamLimits::default() };
        let events = (first..first + 2).map(|revision| ImportedEvent {
            stream: stream.clone(),
            position: 20 * revision,
            revision,
            created: revision,
            event: self.event(),
            virtual_streams_if_new: vec![Bytes::from_static(b"$streams")],
            metadata_for: Some(LimitsUpdate { stream: stream.clone(), limits }),
        });
        let events = events.collect();
        StreamsImport {
            number,
            bookmark: Bytes::new(),
            is_last: !self.rng.one_in(4),
            first_new_position: 20 * first + 30,
            events,
        }
    }

    /// Refreshes the client's state from a member's tables, as a consumer's call does before it sends a
    /// command.
    pub fn refresh(&mut self, tables: &Tables) {
        self.imports = import_progress(tables).number;
        (self.scavenges, self.last_position) = (scavenge_state(tables), last_position(tables));
        let Some(consumer) = &mut self.consumer else { return };
        let (Some(group), Some(row)) = (
            subscriptions::get_subscription(tables, consumer.subscription),
            subscriptions::consumer(tables, consumer.subscription, consumer.number),
        ) else {
            self.consumer = None;
            return;
        };
        consumer.next = group.next[0];
        consumer.held = row.in_flight.iter().map(|held| held.position).collect();
        let waiting = subscriptions::waiting(tables, consumer.subscription, 8).into_iter();
        consumer.waiting = waiting
            .filter(|(_, waiting)| waiting.park_reason.is_none())
            .map(|(position, _)| position)
            .collect();
    }

    fn on_subscription_result(&mut self, reply: SubscriptionResult) {
        if let SubscriptionResult::Connected { subscription: group, consumer: number } = reply {
            self.consumer = Some(SubscriptionConsumer {
                subscription: group,
                number,
                next: 0,
                held: Vec::new(),
                waiting: Vec::new(),
            });
        }
    }

    fn subscription_command(&mut self) -> SubscriptionCommand {
        let name = SubscriptionName { source: "$ce-s".to_owned(), name: "workers".to_owned() };
        let timeout_nanos = self.rng.below(3) * 2_000_000_000;
        let settings =
            SubscriptionSettings { timeout_nanos, retries_max: 3, ..SubscriptionSettings::default() };
        let session = [self.client as u8; 16];
        let Some(consumer) = &mut self.consumer else {
            return match self.rng.below(3) {
                0 => SubscriptionCommand::Create {
                    subscription: name,
                    settings,
                    start: SubscriptionStart::At(0),
                },
                _ => SubscriptionCommand::Connect {
                    subscription: name,
                    session,
                    capacity: 3,
                    description: String::new(),
                },
            };
        };
        let (group, number, next) = (consumer.subscription, consumer.number, consumer.next);
        let assign = |position, to| {
            let assignments = vec![Delivery { position, consumer: number }];
            SubscriptionCommand::Dispatch(Dispatch {
                subscription: group,
                from: [next, 0],
                next: [to, 0],
                deliveries: assignments,
            })
        };
        match self.rng.below(40) {
            0 => {
                SubscriptionCommand::Update { subscription: name, settings, start: SubscriptionStart::At(0) }
            }
            1 => SubscriptionCommand::Leave { consumers: vec![(group, number)] },
            2..6 => SubscriptionCommand::Renew { session },
            6..26 if !consumer.held.is_empty() => {
                let position = *self.rng.pick(&consumer.held);
                let outcome = if self.rng.one_in(4) { DeliveryOutcome::Retry } else { DeliveryOutcome::Ack };
                SubscriptionCommand::Settle {
                    subscription: group,
                    consumer: number,
                    settled: vec![Settlement { position, outcome }],
                }
            }
            26..32 if !consumer.waiting.is_empty() => assign(*self.rng.pick(&consumer.waiting), next),
            _ => assign(DeliveryPosition { source: DeliverySource::Subscribed, offset: next }, next + 1),
        }
    }

    /// Continues the running scavenge as far as the client knows it, or starts one.
    fn scavenge_command(&mut self) -> ScavengeCommand {
        let (version, running) = (self.scavenges.version, self.scavenges.running.clone());
        match running {
            Some(running) if self.rng.one_in(12) => ScavengeCommand::Stop { id: running.request.id },
            Some(running) if !self.rng.one_in(12) => match running.phase {
                ScavengePhase::Removing { .. } => {
                    ScavengeCommand::Step { version, keep_from: self.rng.below(4 * self.last_position + 1) }
                }
                ScavengePhase::Removed => ScavengeCommand::AwaitErasure { version, erasure: 1 },
                ScavengePhase::Erasing { .. } => ScavengeCommand::Complete { version },
            },
            running => {
                let automatic = ScavengeScope::Automatic { grace_secs: 1 };
                let scope = *self.rng.pick(&[ScavengeScope::All, automatic, automatic]);
                let request = ScavengeRequest {
                    id: [self.rng.below(3) as u8; 16],
                    node: String::new(),
                    scope,
                    throttle_percent: 100,
                };
                ScavengeCommand::Start {
                    running: running.map(|running| running.request.id),
                    request,
                    requester: self.client,
                }
            }
        }
    }

    fn command(&mut self) -> Command {
        if let Some(next) = self.uploading.pop() {
            return Command::Upload(next);
        }
        if self.rng.one_in(8) {
            return Command::Scavenge(self.scavenge_command());
        }
        if self.rng.one_in(3) {
            return Command::Subscription(self.subscription_command());
        }
        let append = |writes, checks| Command::Append(AppendCommand { writes, checks });
        match self.rng.below(40) {
            0 => Command::Tombstone {
                // Pick from many streams. Otherwise none would be left to write to.
                stream: Bytes::from(format!("t-{}", self.rng.below(50))),
                expected: ExpectedState::Any,
                event: self.event(),
            },
            1..4 => append(vec![self.metadata_write()], Vec::new()),
            4..8 => append(vec![self.write(), self.write()], Vec::new()),
            8..10 => {
                let check = StreamCheck { stream: self.name(), expected: self.expected() };
                append(vec![self.write()], vec![check])
            }
            10..13 => Command::Import(self.import()),
            13..17 => {
                let append = AppendCommand { writes: vec![self.write()], checks: Vec::new() };
                Command::Upload(UploadCommand::Begin {
                    bytes: self.to_upload.insert(append).record_bytes() as u64,
                })
            }
            _ => append(vec![self.write()], Vec::new()),
        }
    }
}
