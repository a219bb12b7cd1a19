//! The event handlers of running replicas: ticks, frames, writes and commits.

use quorate_consensus::StepError;

use super::*;

impl LogWorld {
    pub(super) fn tick(&mut self, member: usize, epoch: u64) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        if node.epoch != epoch {
            return Ok(());
        }
        if node.paused_until > now {
            let at = node.paused_until;
            self.events.schedule_at(at, LogWorldEvent::Tick { member, epoch });
            return Ok(());
        }
        node.disk.settle(now);
        let Some(replica) = &mut node.replica else { return Ok(()) };
        replica.consensus.tick();
        if replica.waits_for_space {
            replica.waits_for_space = false;
        }
        self.events.schedule_after(TICK_NANOS, LogWorldEvent::Tick { member, epoch });
        self.process_ready(member)
    }

    pub(super) fn on_frame(&mut self, from: usize, to: usize, to_epoch: u64, bytes: Bytes) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[to];
        self.hash.add_bytes(&bytes);
        if node.paused_until > now {
            let at = node.paused_until;
            self.events.schedule_at(at, LogWorldEvent::Frame { from, to, to_epoch, bytes });
            return Ok(());
        }
        let Some(replica) = &mut node.replica else { return Ok(()) };
        // Only intact frames arrive here, because the frame checksum would catch a flipped bit that the
        // decoder accepts.
        let Ok(message) = Message::decode(&bytes) else {
            return Err(Violation("an intact message failed to decode".to_owned()));
        };
        if let Err(error @ StepError::CommitBeyondLog { .. }) = replica.consensus.step(message) {
            return self.on_lost_entries(to, &error);
        }
        self.process_ready(to)
    }

    pub(super) fn on_written(
        &mut self,
        member: usize,
        epoch: u64,
        ready: u64,
        (term, end): (Term, Option<LogEnd>),
        messages: Vec<Message>,
    ) -> CheckResult {
        if self.nodes[member].epoch != epoch {
            return Ok(());
        }
        let now = self.events.now();
        if self.nodes[member].paused_until > now {
            let at = self.nodes[member].paused_until;
            self.events.schedule_at(at, LogWorldEvent::Written { member, epoch, ready, term, end, messages });
            return Ok(());
        }
        let Some(replica) = &mut self.nodes[member].replica else { return Ok(()) };
        replica.writing = false;
        replica.consensus.report_persisted(ready);
        let node = &mut self.nodes[member];
        node.durable_term = node.durable_term.max(term);
        node.durable_end = node.durable_end.max(end.unwrap_or_default());
        self.send(member, messages);
        self.process_ready(member)
    }

    pub(super) fn process_ready(&mut self, member: usize) -> CheckResult {
        loop {
            let Some(replica) = &mut self.nodes[member].replica else { return Ok(()) };
            let Some(ready) = replica.consensus.ready() else { break };
            assert!(ready.snapshot.is_none(), "this simulation never creates snapshots");
            for entry in &ready.entries {
                replica.next_batch.records.push(WalRecord::Entry {
                    index: entry.index,
                    term: entry.term,
                    tag: None,
                    payload: encode_entry(entry),
                });
            }
            if ready.hard_state.is_some() {
                replica.next_batch.hard_state = ready.hard_state;
            }
            if let Some(change) = ready.role_change.filter(|change| change.role == Role::Leader) {
                let first = *self.leaders.entry(change.term).or_insert(member);
                ensure!(
                    first == member,
                    "members {first} and {member} are both leader in term {}",
                    change.term
                );
            }
            replica.next_batch.ready = Some(ready.number);
            replica.next_batch.must_sync |= ready.must_sync;
            replica.next_batch.messages.extend(ready.persisted_messages);
            self.send(member, ready.messages);
            self.apply_committed(member, ready.committed)?;
        }
        self.write_batch(member)
    }

    pub(super) fn write_batch(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let Some(replica) = &mut node.replica else { return Ok(()) };
        if replica.writing || replica.waits_for_space {
            return Ok(());
        }
        let Some(ready) = replica.next_batch.ready else { return Ok(()) };
        let mut batch = std::mem::replace(&mut replica.next_batch, PendingBatch::new());
        if !batch.must_sync && batch.records.is_empty() {
            replica.consensus.report_persisted(ready);
            replica.next_batch.hard_state = batch.hard_state;
            let messages = batch.messages;
            self.send(member, messages);
            return self.process_ready(member);
        }
        let mut records = std::mem::take(&mut batch.records);
        if let Some(HardState { term, vote, commit }) = batch.hard_state {
            let vote = vote.unwrap_or(MemberId::ZERO);
            records.push(WalRecord::HardState(quorate_wal::HardState { term, vote, commit }));
        }
        let end = records.iter().rev().find_map(|record| match record {
            WalRecord::Entry { index, term, .. } => Some((*term, *index)),
            _ => None,
        });
        node.disk.begin_step(now);
        match replica.wal.append(&records) {
            // As in a member, a failure to prepare the next segment is reported by the append that needs it.
            Ok(_) => drop(replica.wal.prepare_spare_incrementally()),
            Err(WalError::NoSpace { .. }) => {
                // Nothing was written, so retry the same batch at the next tick.
                *self.counts.entry("member: batch waits for space").or_default() += 1;
                if batch.hard_state.is_some() {
                    records.pop();
                }
                records.append(&mut replica.next_batch.records);
                batch.records = records;
                replica.next_batch = batch;
                replica.waits_for_space = true;
                return Ok(());
            }
            Err(error) => {
                ensure!(node.has_io_errors || node.is_corrupted, "member {member}: the log failed: {error}");
                *self.counts.entry("member: stopped after a failed write").or_default() += 1;
                self.crash(member, CrashKind::Process, 200_000_000);
                return Ok(());
            }
        }
        replica.writing = true;
        let done = node.disk.busy_until();
        let epoch = node.epoch;
        if let Some((kind, down_nanos)) = node.crash_on_write.take() {
            let at = self.rng.between(now, done);
            self.events.schedule_at(at, LogWorldEvent::Crash { member, epoch, kind, down_nanos });
        }
        if let Some(fault) = node.disk.take_injected_fault() {
            self.schedule_crash_after_silent_fault(member, done, fault);
        }
        let node = &mut self.nodes[member];
        let term = batch.hard_state.map_or(Term::ZERO, |state| state.term);
        // Treat a new term like a vote, since it usually comes with one.
        if term > node.durable_term {
            let race = node.vote_race.filter(|(_, until)| now < *until);
            let race = race.map(|(kind, _)| (kind, 1_000_000 + self.rng.below(10_000_000)));
            if let Some((kind, down_nanos)) = race.or_else(|| node.crash_on_vote.take()) {
                let at = done + self.rng.below(3_000_000);
                self.events.schedule_at(at, LogWorldEvent::Crash { member, epoch, kind, down_nanos });
            }
        }
        self.events.schedule_at(
            done,
            LogWorldEvent::Written { member, epoch, ready, term, end, messages: batch.messages },
        );
        Ok(())
    }

    pub(super) fn send(&mut self, from: usize, messages: Vec<Message>) {
        let now = self.events.now();
        for message in messages {
            let to = message.to().0 as usize - 1;
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let bytes = Bytes::from(bytes);
            let to_epoch = self.nodes[to].epoch;
            match self.network.send(now, from, to, 0, false, bytes.len()) {
                FrameOutcome::Arrives { at, duplicate_at: again_at } => {
                    for at in [Some(at), again_at].into_iter().flatten() {
                        self.events.schedule_at(
                            at,
                            LogWorldEvent::Frame { from, to, to_epoch, bytes: bytes.clone() },
                        );
                    }
                }
                FrameOutcome::Corrupt { .. } | FrameOutcome::Lost | FrameOutcome::Broken { .. } => {}
            }
        }
    }

    pub(super) fn apply_committed(&mut self, member: usize, entries: Vec<Entry>) -> CheckResult {
        for entry in entries {
            let node = &mut self.nodes[member];
            let Some(replica) = &mut node.replica else { return Ok(()) };
            ensure!(
                entry.index == replica.applied.next(),
                "member {member} committed index {} after index {}",
                entry.index,
                replica.applied
            );
            replica.applied = entry.index;
            replica.consensus.report_applied(entry.index);
            let previous =
                self.committed.entry(entry.index).or_insert_with(|| (entry.term, entry.data.clone()));
            ensure!(
                *previous == (entry.term, entry.data.clone()),
                "committed prefixes disagree: member {member} has an entry at index {} (term {}) that \
                 differs from the one committed earlier (term {})",
                entry.index,
                entry.term,
                previous.0
            );
            if entry.kind != EntryKind::Command {
                continue;
            }
            let value = u64::from_le_bytes(entry.data[..8].try_into().expect("the slice is 8 bytes long"));
            // Assume that the proposer is acknowledged as soon as any member commits the entry, which is the
            // strictest case.
            if let Some((index, term)) = self.proposed.get(&value) {
                ensure!(
                    (*index, *term) == (entry.index, entry.term),
                    "value {value} was proposed at index {index} in term {term} but committed at index \
                     {} in term {}",
                    entry.index,
                    entry.term
                );
                self.acknowledged.insert(value);
            }
        }
        Ok(())
    }
}
