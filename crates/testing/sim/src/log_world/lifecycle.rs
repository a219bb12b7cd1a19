//! Starts, crashes and restarts replicas.

use super::*;

impl LogWorld {
    fn wal_config(&self) -> quorate_wal::Config {
        quorate_wal::Config {
            segment_size_bytes: self.segment_size_bytes,
            payload_bytes_max: 16 << 10,
            direct: self.plan.direct,
            ..quorate_wal::Config::default()
        }
    }

    /// Opens the log. The replica is up once the disk calls for that have completed.
    pub(super) fn start(&mut self, member: usize) {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        if node.replica.is_some() || node.opening.is_some() {
            return;
        }
        if node.disk.process_exits_at() > now {
            let at = node.disk.process_exits_at();
            self.events.schedule_at(at, LogWorldEvent::Restart { member });
            return;
        }
        node.epoch += 1;
        node.up = true;
        node.disk.begin_step(now);
        let result = self.open(member);
        let node = &mut self.nodes[member];
        node.opening = Some(result);
        let (at, epoch) = (node.disk.busy_until(), node.epoch);
        self.events.schedule_at(at, LogWorldEvent::Opened { member, epoch });
    }

    pub(super) fn on_opened(&mut self, member: usize, epoch: u64) -> CheckResult {
        let node = &mut self.nodes[member];
        if node.epoch != epoch {
            return Ok(());
        }
        match node.opening.take().expect("the log is being opened") {
            Ok((consensus, wal)) => {
                let term = consensus.status().term;
                // Bit rot may have hit the most recently written records.
                let has_bit_rot = node.is_corrupted && !node.has_silent_fault;
                ensure!(
                    term >= node.durable_term || has_bit_rot,
                    "member {member} restarted in term {term} although term {} was durable",
                    node.durable_term
                );
                ensure!(
                    node.recovered_end >= node.durable_end || has_bit_rot,
                    "member {member} restarted with a log that ends at {:?} although {:?} was durable",
                    node.recovered_end,
                    node.durable_end
                );
                node.replica = Some(Replica {
                    consensus,
                    wal,
                    next_batch: PendingBatch::new(),
                    writing: false,
                    applied: LogIndex(1),
                    waits_for_space: false,
                });
                self.trace(|| format!("m{member} up in term {term}"));
                self.events.schedule_after(0, LogWorldEvent::Tick { member, epoch });
                Ok(())
            }
            Err(error) => self.on_start_failed(member, &error),
        }
    }

    /// Checks that a failure to open the log is explained by an injected fault.
    fn on_start_failed(&mut self, member: usize, error: &WalError) -> CheckResult {
        self.trace(|| format!("m{member} failed to start: {error}"));
        let node = &mut self.nodes[member];
        node.up = false;
        let reports_corruption = matches!(
            error,
            WalError::Corrupt { .. }
                | WalError::UnknownFile { .. }
                | WalError::WrongIdentity { .. }
                | WalError::NewerFormat { .. }
        );
        if node.is_corrupted && reports_corruption {
            *self.counts.entry("member: corruption detected and reported").or_default() += 1;
            return Ok(());
        }
        let is_inconsistent_read =
            node.has_silent_fault && matches!(error, WalError::InconsistentRead { .. });
        if is_inconsistent_read {
            *self.counts.entry("member: inconsistent read detected").or_default() += 1;
        }
        let is_expected =
            node.has_io_errors || is_inconsistent_read || matches!(error, WalError::NoSpace { .. });
        ensure!(is_expected, "member {member} failed to start: {error}");
        self.events.schedule_after(500_000_000, LogWorldEvent::Restart { member });
        Ok(())
    }

    fn open(&mut self, member: usize) -> Result<(Consensus, Wal), WalError> {
        let disk: Arc<dyn quorate_disk::Disk> = Arc::new(self.nodes[member].disk.clone());
        let identity =
            MemberIdentity { cluster: ClusterId(7), member: member_id(member), incarnation: Incarnation(9) };
        let voters: Vec<MemberId> = (0..self.plan.members).map(member_id).collect();
        let membership =
            Membership::new(voters, Vec::new()).expect("the number of voters is within the limit");
        let mut restored = RestoredState::bootstrap(membership);
        let wal_config = self.wal_config();
        let exists = Wal::exists(&*disk, &wal_config)
            .map_err(|error| WalError::InvalidConfig { reason: error.to_string() })?;
        let (mut wal, recovery) = if exists {
            let (wal, recovered) = Wal::open(disk, wal_config, Some(identity))?;
            (wal, Some(recovered).filter(|recovered| recovered.hard_state.term > Term::ZERO))
        } else {
            (Wal::create(disk, wal_config, identity, 0)?, None)
        };
        match recovery {
            Some(recovered) => {
                self.nodes[member].recovered_end = (recovered.last_term, recovered.last_index);
                let quorate_wal::HardState { term, vote, commit } = recovered.hard_state;
                restored.hard_state = HardState { term, vote: (vote.0 != 0).then_some(vote), commit };
                restored.compacted = (recovered.restart.index, recovered.restart.term);
                // A batch that was cut short by a crash may have left entries of a term whose hard state was
                // lost. Nothing was promised in that term yet.
                if recovered.last_term > restored.hard_state.term {
                    restored.hard_state.term = recovered.last_term;
                    restored.hard_state.vote = None;
                }
                let entries = recovered.entries.into_iter();
                restored.entries =
                    entries.map(|(index, term, payload)| decode_entry(index, term, &payload)).collect();
            }
            // The log is new, or a crash happened before the bootstrap was durable. In both cases nothing was
            // promised yet.
            None => {
                let HardState { term, commit, .. } = restored.hard_state;
                let (index, restart_term) = restored.compacted;
                wal.append(&[
                    WalRecord::Restart { index, term: restart_term, store_generation: 0 },
                    WalRecord::HardState(quorate_wal::HardState { term, vote: MemberId::ZERO, commit }),
                ])?;
            }
        }
        let config = Config {
            election_timeout_ticks: ELECTION_TICKS,
            heartbeat_ticks: 2,
            pre_vote: self.plan.pre_vote,
            ..Config::new(member_id(member), self.rng.draw())
        };
        let consensus = Consensus::new(config, restored)
            .map_err(|error| WalError::InvalidConfig { reason: error.to_string() })?;
        Ok((consensus, wal))
    }

    /// Handles a member that has less than the leader knows it acknowledged. The member stays down, so that
    /// the loss cannot affect the cluster.
    pub(super) fn on_lost_entries(
        &mut self,
        member: usize,
        error: &quorate_consensus::StepError,
    ) -> CheckResult {
        let now = self.events.now();
        self.trace(|| format!("m{member} lost acknowledged entries: {error}"));
        let node = &mut self.nodes[member];
        ensure!(node.is_corrupted && !node.has_silent_fault, "member {member}: {error}");
        (node.replica, node.up) = (None, false);
        node.epoch += 1;
        node.disk.crash(now, CrashKind::Process);
        *self.counts.entry("member: lost acknowledged entries").or_default() += 1;
        Ok(())
    }

    pub(super) fn crash(&mut self, member: usize, kind: CrashKind, down_nanos: u64) {
        let now = self.events.now();
        self.trace(|| format!("m{member} crashes ({kind:?})"));
        let tail_copy = self.tail_copy_to_corrupt(member);
        let node = &mut self.nodes[member];
        node.replica = None;
        node.opening = None;
        node.up = false;
        node.epoch += 1;
        node.paused_until = 0;
        node.disk.crash(now, kind);
        if let Some((path, bytes, mut rng)) = tail_copy
            && node.disk.flip_bit_within(&path, bytes, &mut rng).is_some()
        {
            self.trace(|| format!("m{member}: a bit flips in the log tail"));
            *self.counts.entry("disk: bit flipped in the log tail").or_default() += 1;
        }
        self.events.schedule_after(down_nanos, LogWorldEvent::Restart { member });
    }

    /// Occasionally returns the location of the last log records, if they have a tail copy and the disk is
    /// otherwise healthy. Recovery must tolerate a bit flip there.
    fn tail_copy_to_corrupt(&self, member: usize) -> Option<(String, Range<u64>, Rng)> {
        let now = self.events.now();
        let node = &self.nodes[member];
        let (path, bytes) = node.replica.as_ref()?.wal.tail_copy_range()?;
        // Use a separate generator, so that the rest of the run is unaffected.
        let mut rng = Rng::new(self.options.seed ^ now ^ member as u64);
        let is_quiet = node.disk.writes_in_flight().iter().all(|(_, durable_at)| *durable_at <= now);
        let is_healthy = !node.is_corrupted && !node.has_io_errors && is_quiet;
        (is_healthy && rng.one_in(3)).then(|| (path.to_owned(), bytes, rng))
    }
}
