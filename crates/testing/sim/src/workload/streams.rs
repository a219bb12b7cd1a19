//! What clients append to streams: few streams for all of them, so that they expect what is not so any more; and what went
//! unanswered is said again, as clients do.

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::streams::groups::{
    self, Begin, Deal, Given, GroupCommand, GroupName, GroupReply, Lane, Outcome, Place, Rules, Settled,
};
use quorate_models::streams::{
    Append, Check, Command, DELETED, Event, Expected, Import, Imported, Limits, LimitsUpdate, Reply, Upload,
    UploadReply, Write, import_progress,
};
use quorate_store::Tables;

use crate::rng::Rng;

/// Streams that all clients write to.
const STREAMS: u64 = 4;
const RECORD_BYTES_MAX: u64 = 3000;
const PIECE_BYTES: usize = 2000;

/// Draws what one client appends.
pub struct StreamsWishes {
    rng: Rng,
    /// Of a thousand requests; 0: the seed has no streams.
    per_mille: u64,
    client: u64,
    /// Counts its events, for ids that nobody else gives.
    events: u64,
    /// Said again until it is answered.
    unanswered: Option<Command>,
    /// The revision that it heard of last.
    heard: u64,
    /// Imports that it knows to be done.
    imports: u64,
    consumer: Option<Consumer>,
    /// What it has asked for an upload for.
    to_upload: Option<Append>,
    /// What is left to say of an upload, from the last command back.
    uploading: Vec<Upload>,
}

/// A client as a consumer of the group that all of them are in. It deals for itself, by what a member's tables say.
struct Consumer {
    group: u64,
    number: u64,
    next: u64,
    held: Vec<Place>,
    /// What nobody holds any more.
    waiting: Vec<Place>,
}

impl StreamsWishes {
    /// For a client that asks nothing of the streams.
    #[must_use]
    pub fn none() -> Self {
        Self {
            rng: Rng::new(0),
            per_mille: 0,
            client: 0,
            events: 0,
            unanswered: None,
            heard: 0,
            imports: 0,
            consumer: None,
            to_upload: None,
            uploading: Vec::new(),
        }
    }

    /// Drawn from the seed itself, apart from all else: a seed without streams is what it was before there were any.
    #[must_use]
    pub fn new(seed: u64, client: usize) -> Self {
        let per_mille = *Rng::new(seed ^ 0x7374_7265).pick(&[0, 0, 300, 600]);
        let rng = Rng::new(seed ^ 0x616d_7321).fork(client as u64);
        Self { rng, per_mille, client: client as u64, ..Self::none() }
    }

    /// What this client asks next, where that is to be about streams.
    pub fn draw(&mut self) -> Option<Command> {
        if self.per_mille == 0 || self.rng.below(1000) >= self.per_mille {
            return None;
        }
        let command = match self.unanswered.take() {
            Some(command) if !self.rng.one_in(5) => command,
            _ => self.command(),
        };
        self.unanswered = Some(command.clone());
        Some(command)
    }

    pub fn heard(&mut self, reply: &Reply) {
        if matches!(reply, Reply::Outdated { .. }) {
            // It was not carried out: it is said again, by the accounts of then.
            return;
        }
        self.unanswered = None;
        match reply {
            Reply::Done { revisions, .. } => self.heard = revisions.last().copied().flatten().unwrap_or(0),
            Reply::Refused { .. } | Reply::Reclaimed { .. } | Reply::Outdated { .. } => {}
            Reply::Upload(UploadReply::Begun(upload)) => self.plan_upload(*upload),
            Reply::Upload(_) => {}
            Reply::Group(reply) => self.heard_of_group(*reply),
        }
    }

    /// Now and then a command is left out, or said twice.
    fn plan_upload(&mut self, upload: LogIndex) {
        let Some(mut append) = self.to_upload.take() else { return };
        let pieces =
            append.take_pieces(PIECE_BYTES).into_iter().map(|pieces| Upload::Pieces { upload, pieces });
        for command in std::iter::once(Upload::Append { upload, append }).chain(pieces) {
            let times = *self.rng.pick(&[0, 1, 1, 1, 1, 1, 1, 1, 1, 2]);
            self.uploading.extend(std::iter::repeat_n(command, times));
        }
    }

    fn name(&mut self) -> Bytes {
        Bytes::from(format!("s-{}", self.rng.below(STREAMS)))
    }

    fn event(&mut self) -> Event {
        self.events += 1;
        let id = (u128::from(self.client) << 64) | u128::from(self.events);
        let len = self.rng.below(RECORD_BYTES_MAX) as usize;
        let lists = vec![Bytes::from(format!("$et-t{}", self.rng.below(2))), Bytes::from_static(b"$ce-s")];
        Event { id: id.to_be_bytes(), lists, record: Bytes::from(vec![self.events as u8; len]) }
    }

    fn expected(&mut self) -> Expected {
        match self.rng.below(8) {
            0 => Expected::NoStream,
            1 => Expected::StreamExists,
            2 | 3 => Expected::Revision(self.heard),
            _ => Expected::Any,
        }
    }

    fn write(&mut self) -> Write {
        let count = self.rng.between(1, 4);
        Write {
            stream: self.name(),
            expected: self.expected(),
            events: (0..count).map(|_| self.event()).collect(),
            lists_when_new: vec![Bytes::from_static(b"$streams")],
            governs: None,
        }
    }

    /// What is known of a stream changes: it is cut off somewhere, or deleted.
    fn governing(&mut self) -> Write {
        let stream = self.name();
        let before = if self.rng.one_in(3) { DELETED } else { self.heard };
        let limits = Limits { before, max_count: self.rng.below(3) * 10, max_age_secs: 0 };
        Write {
            stream: [b"$$", &stream[..]].concat().into(),
            expected: Expected::Any,
            events: vec![self.event()],
            lists_when_new: Vec::new(),
            governs: Some(LimitsUpdate { stream, limits }),
        }
    }

    /// Events of another server, of streams that lack some there. Several clients bring them at once.
    fn import(&mut self) -> Import {
        let (number, stream) = (self.imports, Bytes::from(format!("i-{}", self.rng.below(2))));
        let first = 2 * number + self.rng.below(2);
        let limits = Limits { max_count: self.rng.below(3), ..Limits::default() };
        let events = (first..first + 2).map(|revision| Imported {
            stream: stream.clone(),
            revision,
            created: revision,
            event: self.event(),
            lists_when_new: vec![Bytes::from_static(b"$streams")],
            governs: Some(LimitsUpdate { stream: stream.clone(), limits }),
        });
        let events = events.collect();
        Import { number, bookmark: Bytes::new(), is_last: !self.rng.one_in(4), events }
    }

    /// As the call of a consumer does, before it asks for anything.
    pub fn look(&mut self, tables: &Tables) {
        self.imports = import_progress(tables).number;
        let Some(consumer) = &mut self.consumer else { return };
        let (Some(group), Some(row)) = (
            groups::group(tables, consumer.group),
            groups::consumer(tables, consumer.group, consumer.number),
        ) else {
            self.consumer = None;
            return;
        };
        consumer.next = group.next[0];
        consumer.held = row.held.iter().map(|held| held.place).collect();
        let waiting = groups::waiting(tables, consumer.group, 8).into_iter();
        consumer.waiting =
            waiting.filter(|(_, waiting)| waiting.parks.is_none()).map(|(place, _)| place).collect();
    }

    fn heard_of_group(&mut self, reply: GroupReply) {
        if let GroupReply::Connected { group, consumer: number } = reply {
            self.consumer = Some(Consumer { group, number, next: 0, held: Vec::new(), waiting: Vec::new() });
        }
    }

    fn of_group(&mut self) -> GroupCommand {
        let name = GroupName { source: "$ce-s".to_owned(), name: "workers".to_owned() };
        let timeout_nanos = self.rng.below(3) * 2_000_000_000;
        let rules = Rules { timeout_nanos, tries_max: 3, ..Rules::default() };
        let session = [self.client as u8; 16];
        let Some(consumer) = &mut self.consumer else {
            return match self.rng.below(3) {
                0 => GroupCommand::Create { group: name, rules, begin: Begin::At(0) },
                _ => GroupCommand::Connect { group: name, session, room: 3, about: String::new() },
            };
        };
        let (group, number, next) = (consumer.group, consumer.number, consumer.next);
        let deal = |place, to| {
            let given = vec![Given { place, consumer: number }];
            GroupCommand::Deal(Deal { group, from: [next, 0], next: [to, 0], given })
        };
        match self.rng.below(40) {
            0 => GroupCommand::Update { group: name, rules, begin: Begin::At(0) },
            1 => GroupCommand::Leave { consumers: vec![(group, number)] },
            2..6 => GroupCommand::Renew { session },
            6..26 if !consumer.held.is_empty() => {
                let place = *self.rng.pick(&consumer.held);
                let outcome = if self.rng.one_in(4) { Outcome::Again } else { Outcome::Done };
                GroupCommand::Settle { group, consumer: number, settled: vec![Settled { place, outcome }] }
            }
            26..32 if !consumer.waiting.is_empty() => deal(*self.rng.pick(&consumer.waiting), next),
            _ => deal(Place { lane: Lane::Source, at: next }, next + 1),
        }
    }

    fn command(&mut self) -> Command {
        if let Some(next) = self.uploading.pop() {
            return Command::Upload(next);
        }
        if self.rng.one_in(3) {
            return Command::Group(self.of_group());
        }
        let append = |writes, checks| Command::Append(Append { writes, checks });
        match self.rng.below(40) {
            0 => Command::Tombstone {
                // One of many, or soon there would be none left to write to.
                stream: Bytes::from(format!("t-{}", self.rng.below(50))),
                expected: Expected::Any,
                event: self.event(),
            },
            1..4 => append(vec![self.governing()], Vec::new()),
            4..8 => append(vec![self.write(), self.write()], Vec::new()),
            8..10 => {
                let check = Check { stream: self.name(), expected: self.expected() };
                append(vec![self.write()], vec![check])
            }
            10..13 => Command::Import(self.import()),
            13..17 => {
                let append = Append { writes: vec![self.write()], checks: Vec::new() };
                Command::Upload(Upload::Begin { bytes: self.to_upload.insert(append).record_bytes() as u64 })
            }
            _ => append(vec![self.write()], Vec::new()),
        }
    }
}
