//! The apply stage: runs committed commands against the tables, in order, and says what became of them.
//!
//! Invariants:
//!
//! - Commands are applied once, in log order. One visible index is published after whole commands, before any answer
//!   that depends on it leaves.
//! - Only a cold body that a command compares is waited for; nothing else here blocks.
//! - A checkpoint is cut between commands, so it stands for exactly one applied index, for all models.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::{MemberIdentity, LogIndex, MemberId, Monotonic, RequestOrigin, Revision, Term, WallTime};
use quorate_models::keys::tables::HISTORY;
use quorate_models::{QueryResult, ApplyCursor, ChangeFeeds, LeaderStates, Models, CommandResult as ModelReply, EntryTimestamps, ApplyStep, staged};
use quorate_store::{BodyError, CheckpointMeta, Location, Pin, Store, Tables};

use super::divergence::COMPARE_EVERY;
use super::mending::{JOB_NANOS_MAX, Mended};
use super::running::Running;
use super::snapshot_meta::SnapshotMeta;
use super::tally::Tally;
use super::{Asked, Now};
use crate::frame::{Frame, Lane, SnapshotPoint};
use crate::kinds::{Kinds, filled_tables};
use crate::membership::MemberList;
use crate::mutants::planted;
use crate::pipeline::{ApplyInput, CheckpointInput, Effect, Input, LogInput, Output, TransferInput};
use crate::request::{Applied, Reply, RequestError, Visible};

/// Commands that run under one hold of the tables' lock.
const COMMANDS_PER_HOLD_MAX: usize = 64;
/// Entries, and their bytes together, that are brief work: for more, waking a thread is worth what it costs.
const BRIEF_ENTRIES_MAX: usize = 32;
const BRIEF_BYTES_MAX: usize = 32 * 1024;
/// Records that one slice of the models' background work touches: few, since commands wait for it, but enough to keep up
/// with what they write.
const BACKGROUND_RECORDS_MIN: usize = 192;
const BACKGROUND_RECORDS_MAX: usize = 1024;
const BYTES_PER_BACKGROUND_RECORD: usize = 8;

/// How long a command waits for records that are being mended: longer than peers are asked for one.
const MEND_NANOS_MAX: u64 = JOB_NANOS_MAX + 10_000_000_000;
/// A record that waits for its mending is handed over again after this long: it may have been refused, as one too many.
const MEND_AGAIN_NANOS: u64 = 1_000_000_000;
/// A command waits this often for damaged records.
const MEND_TIMES_MAX: u32 = 16;

/// When a checkpoint is cut.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointRule {
    /// After this many bytes of changes.
    pub front_bytes: u64,
    /// After this many entries.
    pub entries: u64,
    /// After this many bytes of entries, whatever they changed: the log is kept from the last checkpoint on.
    pub log_bytes: u64,
    /// With less room than this in the fronts nothing more is admitted.
    pub front_room_min: u64,
}

/// What an apply stage is made with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyConfig {
    pub identity: MemberIdentity,
    /// Of this run: see [`Origin`].
    pub start: u64,
    pub checkpoint: CheckpointRule,
    /// What this program knows.
    pub kinds: Kinds,
}

/// What a turn may take.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    Brief,
    Any,
}

/// What a command waits for whose records are damaged.
struct Mending {
    left: BTreeSet<Location>,
    /// One of them is lost, or it took too long.
    lost: Option<Location>,
    until: Monotonic,
    again: Monotonic,
}

/// What this member keeps while it leads a term.
struct Leading {
    term: Term,
    /// An entry of the term is applied.
    has_begun: bool,
    of_models: LeaderStates,
}

/// The stage that applies committed commands.
pub struct ApplyStage {
    config: ApplyConfig,
    store: Store,
    models: Models,
    snapshot_meta: SnapshotMeta,
    applied: LogIndex,
    term: Term,
    queue: VecDeque<ApplyInput>,
    entries: VecDeque<super::Committed>,
    running: Option<Running>,
    reads: BTreeMap<LogIndex, Vec<u64>>,
    checkpointed: LogIndex,
    /// Bytes of the entries that were applied since the last checkpoint was cut.
    uncut_bytes: u64,
    bytes_since_background: usize,
    checkpoint_in_flight: bool,
    checkpoint_wanted: bool,
    leading: Option<Leading>,
    /// Questions that wait until an index is applied.
    asked: BTreeMap<LogIndex, Vec<Asked>>,
    now: Monotonic,
    wall: WallTime,
    /// Records that the running command needs are being mended.
    mending: Option<Mending>,
    tight: bool,
    failed: bool,
    tally: Tally,
}

impl ApplyStage {
    pub(crate) fn new(
        config: ApplyConfig,
        store: Store,
        feeds: ChangeFeeds,
        snapshot_meta: SnapshotMeta,
        point: SnapshotPoint,
    ) -> Self {
        let models = Models::open(&store.read(), feeds);
        Self {
            config,
            store,
            models,
            snapshot_meta,
            applied: point.index,
            term: point.term,
            queue: VecDeque::new(),
            entries: VecDeque::new(),
            running: None,
            reads: BTreeMap::new(),
            checkpointed: point.index,
            uncut_bytes: 0,
            bytes_since_background: 0,
            checkpoint_in_flight: false,
            checkpoint_wanted: false,
            leading: None,
            asked: BTreeMap::new(),
            now: Monotonic::ZERO,
            wall: WallTime::ZERO,
            mending: None,
            tight: false,
            failed: false,
            tally: Tally::default(),
        }
    }

    /// Takes work in; it is done in [`Self::work`], in order. What a command or a checkpoint waits for counts at once.
    pub fn step(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::CheckpointDone(durable) => {
                self.checkpoint_in_flight = false;
                match durable {
                    Some(index) => self.checkpointed = self.checkpointed.max(index),
                    // It was given up, and is asked for again.
                    None => self.checkpoint_wanted = true,
                }
            }
            ApplyInput::Mended(at, outcome) => self.mended(at, outcome),
            input => self.queue.push_back(input),
        }
    }

    /// True while [`Self::work`] has something to do at once.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.failed
            && self.mending.as_ref().is_none_or(|mending| mending.lost.is_some())
            && (!self.queue.is_empty() || !self.entries.is_empty() || self.running.is_some())
    }

    /// True where what comes next is little, and nobody holds the tables: work for a thread that has other things to do.
    #[must_use]
    pub fn has_brief_work(&self) -> bool {
        // A leader begins by reading all deadlines.
        let begins_to_lead = self.leading.as_ref().is_some_and(|leading| !leading.has_begun);
        if self.failed || begins_to_lead || self.running.is_some() || !self.entries.is_empty() {
            return false;
        }
        match self.queue.front() {
            Some(ApplyInput::Reads { .. } | ApplyInput::Questions { .. }) => true,
            Some(ApplyInput::Entries(entries)) => {
                entries.len() <= BRIEF_ENTRIES_MAX
                    && entries.iter().map(|committed| committed.entry.data.len()).sum::<usize>()
                        <= BRIEF_BYTES_MAX
                    && self.store.is_unlocked()
            }
            _ => false,
        }
    }

    /// True while there is background work for when nothing else is to be done.
    #[must_use]
    pub fn has_background_work(&self) -> bool {
        !self.failed && self.models.has_background_work()
    }

    /// True while nothing is admitted for want of room in the store. Only a turn finds that there is some again.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.tight
    }

    /// True while a command is begun and not done.
    #[must_use]
    pub fn is_applying(&self) -> bool {
        self.running.is_some()
    }

    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    #[must_use]
    pub fn revision(&self) -> Revision {
        self.models.revision()
    }

    /// The members as of the applied index.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.snapshot_meta.membership
    }

    /// The member list as of the applied index.
    #[must_use]
    pub fn members(&self) -> &MemberList {
        &self.snapshot_meta.members
    }

    /// A hash over all commands ever applied.
    #[must_use]
    pub fn chain(&self) -> u64 {
        self.snapshot_meta.chain
    }

    /// What is visible at the start, before any input.
    #[must_use]
    pub fn visible(&self) -> Visible {
        Visible { index: self.applied, revision: self.models.revision(), term: self.term }
    }

    /// A slice of the models' work in the background: forgets what was compacted. Tells how many changes of keys it forgot.
    pub fn background(&mut self) -> u64 {
        if self.failed {
            return 0;
        }
        let mut tables = self.store.write();
        let before = tables.len(HISTORY);
        let records = std::mem::take(&mut self.bytes_since_background) / BYTES_PER_BACKGROUND_RECORD;
        self.models.run_background_work(&mut tables, records.clamp(BACKGROUND_RECORDS_MIN, BACKGROUND_RECORDS_MAX));
        before.saturating_sub(tables.len(HISTORY))
    }

    /// When the stage wants to work even if nothing arrives.
    #[must_use]
    pub fn next_work(&self) -> Option<Monotonic> {
        if self.failed {
            return None;
        }
        if let Some(mending) = &self.mending {
            return Some(mending.until.min(mending.again));
        }
        self.leading.as_ref()?.of_models.next_deadline(&self.models)
    }

    /// What the last [`Self::work`] applied.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Does a bounded amount of work.
    pub fn work(&mut self, now: Now) -> Vec<Output> {
        self.turn(now, Effort::Any)
    }

    /// The same where there is [brief work](Self::has_brief_work). It waits for no disk: a command that would, or that turns out
    /// to be long, is left to [`Self::work`].
    pub fn work_briefly(&mut self, now: Now) -> Vec<Output> {
        self.turn(now, Effort::Brief)
    }

    fn turn(&mut self, now: Now, effort: Effort) -> Vec<Output> {
        let mut out = Vec::new();
        self.tally.clear();
        self.now = self.now.max(now.monotonic);
        self.wall = now.wall;
        if self.failed || self.waits_for_mending(&mut out) {
            return out;
        }
        if self.entries.is_empty() && self.running.is_none() {
            match self.queue.pop_front() {
                Some(ApplyInput::Entries(entries)) => self.entries.extend(entries),
                Some(ApplyInput::Reads { seqs, index }) => self.read(seqs, index, &mut out),
                Some(ApplyInput::Questions { asked, index, term }) => {
                    let leads = self.leading.as_ref().is_some_and(|leading| leading.term == term);
                    if leads {
                        self.asked.entry(index).or_default().extend(asked);
                        self.answer_questions(&mut out);
                    }
                }
                Some(ApplyInput::Lead { term }) => self.lead(term),
                Some(ApplyInput::Follow) => {
                    if !planted!(KeepLeaseClock) {
                        self.leading = None;
                    }
                    self.asked.clear();
                }
                Some(ApplyInput::CheckpointNow) => self.checkpoint_wanted = true,
                Some(ApplyInput::Install { point, generation }) => self.install(point, generation, &mut out),
                Some(ApplyInput::CheckpointDone(_) | ApplyInput::Mended(..)) => {
                    unreachable!("taken in at once")
                }
                None => {}
            }
        }
        let applies = self.running.is_some() || !self.entries.is_empty();
        if !applies && effort == Effort::Brief {
            return out;
        }
        if applies && let Err(reason) = self.apply_some(effort, &mut out) {
            self.fail(reason, &mut out);
        }
        self.expire(&mut out);
        self.cut_checkpoint(&mut out);
        self.say_room(&mut out);
        self.assert_invariants();
        out
    }

    fn fail(&mut self, reason: String, out: &mut Vec<Output>) {
        self.failed = true;
        out.push(LogInput::Failed { reason }.into());
    }

    /// What holds between turns, for as long as the stage works.
    fn assert_invariants(&self) {
        if self.failed {
            return;
        }
        assert!(self.checkpointed <= self.applied, "a checkpoint holds only what is applied");
        assert!(self.mending.is_none() || self.running.is_some(), "only a command waits for mending");
        if let Some(next) = self.running.as_ref().map(|running| &running.committed).or(self.entries.front()) {
            assert_eq!(next.entry.index, self.applied.next(), "entries are applied without a gap");
        }
        if let Some(index) = self.reads.keys().next() {
            assert!(*index > self.applied, "no read waits for what is applied");
        }
        assert!(self.asked.is_empty() || self.leading.is_some(), "only a leader holds questions");
    }

    /// Admission stops while the fronts still have room for what is in flight.
    fn say_room(&mut self, out: &mut Vec<Output>) {
        let tight = self.store.front_room() < self.config.checkpoint.front_room_min;
        if tight != self.tight {
            self.tight = tight;
            out.push(LogInput::FrontTight(tight).into());
        }
    }

    // ---- what only a leader does ----

    fn lead(&mut self, term: Term) {
        if planted!(KeepLeaseClock)
            && let Some(leading) = &mut self.leading
        {
            leading.term = term;
            return;
        }
        self.leading = Some(Leading { term, has_begun: false, of_models: LeaderStates::default() });
        self.tell_leaders();
    }

    /// The models hear how far the cluster's time is, from the first entry of the led term on.
    fn tell_leaders(&mut self) {
        if let Some(leading) = &mut self.leading
            && leading.term == self.term
        {
            leading.has_begun = true;
            leading.of_models.on_log_applied(&self.store, self.snapshot_meta.cluster_time, self.now);
        }
    }

    fn answer_questions(&mut self, out: &mut Vec<Output>) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.has_begun) else { return };
        let mut answers = Vec::new();
        while let Some(first) = self.asked.first_entry().filter(|first| *first.key() <= self.applied) {
            for Asked { asker, question } in first.remove() {
                let Some(answer) = leading.of_models.query(asker, question, self.now) else { continue };
                self.tally.answered(question, answer);
                answers.push((asker, answer));
            }
        }
        out.extend(to_askers(self.config.identity, self.config.start, answers));
    }

    fn expire(&mut self, out: &mut Vec<Output>) {
        let Some(Leading { term, of_models, .. }) = &mut self.leading else { return };
        while let Some((model, command)) = of_models.next_due_command(&self.models, *term, self.now, self.wall) {
            out.push(LogInput::Expire { term: *term, model, command }.into());
        }
    }

    fn read(&mut self, seqs: Vec<u64>, index: LogIndex, out: &mut Vec<Output>) {
        if index <= self.applied || planted!(ReadBeforeApply) {
            out.extend(may_read(seqs, self.applied));
        } else {
            self.reads.entry(index).or_default().extend(seqs);
        }
    }

    /// Reads that waited for what is visible now.
    fn answer_reads(&mut self, out: &mut Vec<Output>) {
        while let Some(first) = self.reads.first_entry().filter(|first| *first.key() <= self.applied) {
            out.extend(may_read(first.remove(), self.applied));
        }
    }

    // ---- applying ----

    fn apply_some(&mut self, effort: Effort, out: &mut Vec<Output>) -> Result<(), String> {
        let before = self.applied;
        let pin = Arc::new(self.store.pin());
        let mut answers = Vec::new();
        let (mut needed, mut whole) = (Vec::new(), None);
        {
            let store = self.store.clone();
            let mut tables = store.write();
            for _ in 0..COMMANDS_PER_HOLD_MAX {
                if self.running.is_none() {
                    let Some(committed) = self.entries.pop_front() else { break };
                    self.running = Some(Running::start(committed)?);
                    tables.begin(self.applied.next());
                }
                if effort == Effort::Brief && self.running.as_ref().is_some_and(Running::is_staged) {
                    break;
                }
                match self.advance(&mut tables)? {
                    ApplyStep::Done(Some(Reply::Model(ModelReply::Staged(staged::StagedResult::Assembled(found))))) => {
                        whole = Some(found);
                        break;
                    }
                    ApplyStep::Done(reply) => {
                        self.finish(reply, &pin, &mut answers);
                        if self.applied.0.is_multiple_of(COMPARE_EVERY) {
                            let hash = hash_of(self.config.kinds, &tables, self.snapshot_meta.chain);
                            out.push(LogInput::Hashed { index: self.applied, hash }.into());
                        }
                    }
                    ApplyStep::More => break,
                    ApplyStep::NeedBodies(locations) => {
                        assert!(!locations.is_empty(), "a command that waits says for what");
                        needed = locations;
                        break;
                    }
                }
            }
        }
        // Else the command asks again, having changed nothing.
        if effort == Effort::Any {
            self.load(&needed, out)?;
        }
        if let Some(whole) = whole {
            // Without the lock: it may be long.
            self.running.as_mut().expect("a running command").goes_on_as(whole)?;
        }
        if self.applied == before {
            return Ok(());
        }
        if planted!(AnswerBeforeVisible) {
            out.append(&mut answers);
        }
        out.push(Effect::Visible(self.visible()).into());
        out.append(&mut answers);
        self.answer_reads(out);
        out.push(LogInput::Applied { index: self.applied }.into());
        self.tell_leaders();
        self.answer_questions(out);
        Ok(())
    }

    fn advance(&mut self, tables: &mut quorate_store::Tables) -> Result<ApplyStep<Option<Reply>>, String> {
        let running = self.running.as_mut().expect("a running command");
        let Some(envelope) = &running.envelope else { return Ok(ApplyStep::Done(None)) };
        let Some(command) = &running.command else {
            let verdict = running.committed.verdict.as_ref().expect("a membership request was judged");
            self.snapshot_meta.members = verdict.members.clone();
            self.snapshot_meta.membership = verdict.membership.clone();
            return Ok(ApplyStep::Done(Some(Reply::Members(verdict.members.to_vec()))));
        };
        let stamps = EntryTimestamps {
            index: running.committed.entry.index,
            term: running.committed.entry.term,
            cluster_time: envelope.cluster_time,
            wall_time: envelope.wall_time,
        };
        let differs = planted!(ApplyDifferently) && self.config.identity.member == MemberId(2);
        let step = self.models.apply(tables, command, &stamps, &mut running.cursor);
        if (planted!(ApplyTwice) || differs)
            && matches!(step, ApplyStep::Done(_))
            && stamps.index.0.is_multiple_of(64)
        {
            let mut again = ApplyCursor { loaded: running.cursor.loaded.clone(), ..ApplyCursor::default() };
            self.models.apply(tables, command, &stamps, &mut again);
        }
        if let ApplyStep::Done(reply) = &step {
            self.models.publish(reply);
        }
        Ok(step.map(|reply| Some(Reply::Model(reply))))
    }

    fn finish(&mut self, reply: Option<Reply>, pin: &Arc<Pin>, answers: &mut Vec<Output>) {
        let Running { committed, envelope, command, .. } = self.running.take().expect("a running command");
        let entry = &committed.entry;
        assert_eq!(entry.index, self.applied.next(), "entries are applied without a gap");
        self.applied = entry.index;
        self.term = entry.term;
        self.bytes_since_background += entry.data.len();
        self.uncut_bytes += entry.data.len() as u64;
        self.snapshot_meta.chain = chained(self.snapshot_meta.chain, &entry.data);
        let Some(envelope) = envelope else { return };
        self.snapshot_meta.cluster_time = self.snapshot_meta.cluster_time.max(envelope.cluster_time);
        self.snapshot_meta.wall_time = self.snapshot_meta.wall_time.max(envelope.wall_time);
        if let (Some(command), Some(Reply::Model(reply))) = (&command, &reply) {
            self.tally.count(command, reply);
            if let Some(Leading { term, of_models, .. }) = &mut self.leading {
                let decided = of_models.on_command_applied(command, reply, (*term, envelope.cluster_time), self.now);
                answers.extend(to_askers(self.config.identity, self.config.start, decided));
            }
        }
        let RequestOrigin { member, start, seq } = envelope.origin;
        if member == self.config.identity.member
            && start == self.config.start
            && let Some(reply) = reply
        {
            let refusal = committed.verdict.and_then(|verdict| verdict.outcome.err());
            let outcome = match refusal {
                Some(reason) => Err(RequestError::Refused { reason }),
                None => Ok(Applied { index: self.applied, term: self.term, reply, pin: pin.clone() }),
            };
            answers.push(Effect::Answer { seq, outcome }.into());
        }
    }

    /// Reads the bodies that the running command asked for. Damaged ones are mended first, where a peer has them; then
    /// the command asks anew, for what it needs lies elsewhere.
    fn load(&mut self, needed: &[Location], out: &mut Vec<Output>) -> Result<(), String> {
        let mut damaged = BTreeSet::new();
        for &at in needed {
            let running = self.running.as_mut().expect("a running command");
            match self.store.load(at) {
                Ok(body) => {
                    running.cursor.loaded.insert(at, body);
                }
                Err(BodyError::Corrupt { .. }) if running.mended < MEND_TIMES_MAX => {
                    damaged.insert(at);
                }
                Err(error) => return Err(self.needs_unreadable(&error)),
            }
        }
        if damaged.is_empty() {
            return Ok(());
        }
        self.running.as_mut().expect("a running command").mended += 1;
        out.extend(damaged.iter().map(|&at| Output::Hand(Input::Transfer(TransferInput::Mend(at)))));
        let (until, again) = (self.now.plus(MEND_NANOS_MAX), self.now.plus(MEND_AGAIN_NANOS));
        self.mending = Some(Mending { left: damaged, lost: None, until, again });
        Ok(())
    }

    fn needs_unreadable(&self, why: &dyn std::fmt::Display) -> String {
        let index = self.applied.next();
        format!("log entry {index} needs a record that can't be read or mended: {why}")
    }

    /// A damaged record was mended, or is lost: a command that waits for it goes on at once.
    fn mended(&mut self, at: Location, outcome: Mended) {
        let Some(mending) = &mut self.mending else { return };
        match outcome {
            Mended::Busy => {}
            Mended::Done => {
                mending.left.remove(&at);
            }
            Mended::Lost if mending.left.contains(&at) => mending.lost = Some(at),
            Mended::Lost => {}
        }
        if mending.left.is_empty() {
            self.mending = None;
        }
    }

    /// True while the running command waits for damaged records. Fails where one is lost.
    fn waits_for_mending(&mut self, out: &mut Vec<Output>) -> bool {
        let Some(mending) = &mut self.mending else { return false };
        if self.now >= mending.until {
            mending.lost = mending.lost.or(mending.left.first().copied());
        }
        if let Some(at) = mending.lost {
            let why = format!("segment {:08x} at offset {}: no other member has it", at.segment, at.offset);
            self.fail(self.needs_unreadable(&why), out);
        } else if self.now >= mending.again {
            mending.again = self.now.plus(MEND_AGAIN_NANOS);
            out.extend(mending.left.iter().map(|&at| Output::Hand(Input::Transfer(TransferInput::Mend(at)))));
        }
        true
    }

    // ---- checkpoints and snapshots ----

    fn cut_checkpoint(&mut self, out: &mut Vec<Output>) {
        if self.failed
            || self.checkpoint_in_flight
            || self.running.is_some()
            || self.applied == LogIndex::ZERO
        {
            return;
        }
        let due = self.checkpoint_wanted
            || self.applied.0 - self.checkpointed.0 >= self.config.checkpoint.entries
            || self.uncut_bytes >= self.config.checkpoint.log_bytes
            || self.store.front_bytes() >= self.config.checkpoint.front_bytes;
        if !due {
            return;
        }
        let point = SnapshotPoint { index: self.applied, term: self.term };
        let meta = CheckpointMeta {
            applied_index: point.index,
            applied_term: point.term,
            metadata: self.snapshot_meta.encode(),
        };
        let Some(frozen) = self.store.write().freeze(meta) else { return };
        self.checkpoint_wanted = false;
        self.checkpoint_in_flight = true;
        self.uncut_bytes = 0;
        out.push(CheckpointInput { frozen, point, membership: self.snapshot_meta.membership.clone() }.into());
    }

    fn install(&mut self, point: SnapshotPoint, generation: u64, out: &mut Vec<Output>) {
        assert!(self.running.is_none() && self.entries.is_empty(), "a snapshot comes between commands");
        assert!(point.index > self.applied, "a snapshot takes nothing back");
        match self.switch_to(point, generation) {
            Ok(snapshot_meta) => self.snapshot_meta = snapshot_meta,
            Err(reason) => return self.fail(format!("a snapshot can't be installed: {reason}"), out),
        }
        self.models = Models::open(&self.store.read(), self.models.feeds());
        self.applied = point.index;
        self.term = point.term;
        self.checkpointed = point.index;
        self.uncut_bytes = 0;
        self.checkpoint_in_flight = false;
        out.push(Effect::Visible(self.visible()).into());
        let stamps = (self.snapshot_meta.cluster_time, self.snapshot_meta.wall_time);
        let filled = filled_tables(&self.store.read());
        out.push(
            LogInput::Installed { point, members: self.snapshot_meta.members.clone(), stamps, filled }.into(),
        );
        self.answer_reads(out);
    }

    fn switch_to(&self, point: SnapshotPoint, generation: u64) -> Result<SnapshotMeta, String> {
        let meta = self.store.replace_with(generation).map_err(|error| error.to_string())?.meta;
        let snapshot_meta = SnapshotMeta::decode(&meta.metadata).map_err(|error| error.to_string())?;
        if meta.applied_index != point.index || meta.applied_term != point.term {
            return Err(format!("the snapshot stands for index {}, not {}", meta.applied_index, point.index));
        }
        Ok(snapshot_meta)
    }
}

/// What the tables hold, and every command that made them: equal members have equal hashes at equal indexes.
fn hash_of(kinds: Kinds, tables: &Tables, chain: u64) -> u64 {
    kinds.table_hashes(tables).fold(chain, |hash, of_table| {
        (hash ^ of_table as u64 ^ (of_table >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31)
    })
}

fn may_read(seqs: Vec<u64>, index: LogIndex) -> impl Iterator<Item = Output> {
    seqs.into_iter().map(move |seq| Effect::AnswerRead { seq, outcome: Ok(index) }.into())
}

/// Answers on their way to the clients, or to the members that asked for their clients: one frame for each member.
fn to_askers(identity: MemberIdentity, start: u64, answers: Vec<(RequestOrigin, QueryResult)>) -> impl Iterator<Item = Output> {
    let mut own = Vec::new();
    let mut others: BTreeMap<(MemberId, u64), Vec<_>> = BTreeMap::new();
    for (RequestOrigin { member, start: asker_start, seq }, answer) in answers {
        if member == identity.member && asker_start == start {
            own.push(Effect::AnswerQuestion { seq, outcome: Ok(answer) }.into());
        } else {
            others.entry((member, asker_start)).or_default().push((seq, answer));
        }
    }
    let sent = others.into_iter().map(|((to, start), answers)| {
        let frame = Frame::Answers { start, answers }.encode();
        Output::Out(Effect::Send { to, lane: Lane::Control, frame })
    });
    own.into_iter().chain(sent)
}

/// A running hash over all commands ever applied: equal logs have equal hashes.
fn chained(chain: u64, data: &[u8]) -> u64 {
    let low = crc32c::crc32c_append(chain as u32, data);
    let high = crc32c::crc32c_append((chain >> 32) as u32 ^ data.len() as u32, data);
    (u64::from(high) << 32 | u64::from(low)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}
