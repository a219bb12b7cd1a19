//! Replicas start, crash and come back.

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

    /// Opens the log; the replica is up once the disk calls for that are complete.
    pub(super) fn start(&mut self, member: usize) {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        if machine.replica.is_some() || machine.opening.is_some() {
            return;
        }
        if machine.disk.quiet_at() > now {
            let at = machine.disk.quiet_at();
            self.events.at(at, Event::Restart { member });
            return;
        }
        machine.epoch += 1;
        machine.up = true;
        machine.disk.begin(now);
        let opened = self.open(member);
        let machine = &mut self.machines[member];
        machine.opening = Some(opened);
        let (at, epoch) = (machine.disk.busy_until(), machine.epoch);
        self.events.at(at, Event::Opened { member, epoch });
    }

    pub(super) fn opened(&mut self, member: usize, epoch: u64) -> Checked {
        let machine = &mut self.machines[member];
        if machine.epoch != epoch {
            return Ok(());
        }
        match machine.opening.take().expect("an opening that was not cut short") {
            Ok((consensus, wal)) => {
                let term = consensus.status().term;
                // Where bits rot, those that were written last may have.
                let rotten = machine.damaged && !machine.lies;
                ensure!(
                    term >= machine.durable_term || rotten,
                    "member {member} restarts in term {term} after {} was durable",
                    machine.durable_term
                );
                ensure!(
                    machine.found_end >= machine.durable_end || rotten,
                    "member {member} restarts with a log that ends at {:?} after {:?} was durable",
                    machine.found_end,
                    machine.durable_end
                );
                machine.replica = Some(Replica {
                    consensus,
                    wal,
                    next: Batch::new(),
                    writing: false,
                    applied: LogIndex(1),
                    retry: false,
                });
                self.trace(|| format!("m{member} up in term {term}"));
                self.events.after(0, Event::Tick { member, epoch });
                Ok(())
            }
            Err(error) => self.refused_to_start(member, &error),
        }
    }

    /// A log that does not open must have a reason that the simulator knows of.
    fn refused_to_start(&mut self, member: usize, error: &WalError) -> Checked {
        self.trace(|| format!("m{member} does not start: {error}"));
        let machine = &mut self.machines[member];
        machine.up = false;
        let names_damage = matches!(
            error,
            WalError::Corrupt { .. }
                | WalError::UnknownFile { .. }
                | WalError::WrongIdentity { .. }
                | WalError::NewerFormat { .. }
        );
        if machine.damaged && names_damage {
            *self.counts.entry("member: damage found and named").or_default() += 1;
            return Ok(());
        }
        let unsteady = machine.lies && matches!(error, WalError::InconsistentRead { .. });
        if unsteady {
            *self.counts.entry("member: a read that lied was noticed").or_default() += 1;
        }
        let excused = machine.errors || unsteady || matches!(error, WalError::NoSpace { .. });
        ensure!(excused, "member {member} does not start: {error}");
        self.events.after(500_000_000, Event::Restart { member });
        Ok(())
    }

    fn open(&mut self, member: usize) -> Result<(Consensus, Wal), WalError> {
        let disk: Arc<dyn quorate_disk::Disk> = Arc::new(self.machines[member].disk.clone());
        let identity =
            MemberIdentity { cluster: ClusterId(7), member: member_id(member), incarnation: Incarnation(9) };
        let voters: Vec<MemberId> = (0..self.plan.members).map(member_id).collect();
        let membership = Membership::new(voters, Vec::new()).expect("a membership of few voters");
        let mut restored = RestoredState::bootstrap(membership);
        let wal_config = self.wal_config();
        let exists = Wal::exists(&*disk, &wal_config)
            .map_err(|error| WalError::InvalidConfig { reason: error.to_string() })?;
        let (mut wal, found) = if exists {
            let (wal, recovered) = Wal::open(disk, wal_config, Some(identity))?;
            (wal, Some(recovered).filter(|recovered| recovered.hard_state.term > Term::ZERO))
        } else {
            (Wal::create(disk, wal_config, identity, 0)?, None)
        };
        match found {
            Some(recovered) => {
                self.machines[member].found_end = (recovered.last_term, recovered.last_index);
                let quorate_wal::HardState { term, vote, commit } = recovered.hard_state;
                restored.hard_state = HardState { term, vote: (vote.0 != 0).then_some(vote), commit };
                restored.compacted = (recovered.restart.index, recovered.restart.term);
                // A batch that a crash cut short may have left entries of a term whose hard state is gone. Nothing
                // was promised in that term yet.
                if recovered.last_term > restored.hard_state.term {
                    restored.hard_state.term = recovered.last_term;
                    restored.hard_state.vote = None;
                }
                let entries = recovered.entries.into_iter();
                restored.entries =
                    entries.map(|(index, term, payload)| unpack(index, term, &payload)).collect();
            }
            // New, or a crash came before the founding was durable: nothing was promised to anybody yet.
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

    /// The leader knows that this member had more than it has. It stays down, and with it what it has forgotten.
    pub(super) fn forgot(&mut self, member: usize, error: &quorate_consensus::StepError) -> Checked {
        let now = self.events.now();
        self.trace(|| format!("m{member} has forgotten what it acknowledged: {error}"));
        let machine = &mut self.machines[member];
        ensure!(machine.damaged && !machine.lies, "member {member}: {error}");
        (machine.replica, machine.up) = (None, false);
        machine.epoch += 1;
        machine.disk.crash(now, CrashKind::Process);
        *self.counts.entry("member: had forgotten what it acknowledged").or_default() += 1;
        Ok(())
    }

    pub(super) fn crash(&mut self, member: usize, kind: CrashKind, down_nanos: u64) {
        let now = self.events.now();
        self.trace(|| format!("m{member} crashes ({kind:?})"));
        let twice = self.stands_twice(member);
        let machine = &mut self.machines[member];
        machine.replica = None;
        machine.opening = None;
        machine.up = false;
        machine.epoch += 1;
        machine.paused_until = 0;
        machine.disk.crash(now, kind);
        if let Some((path, bytes, mut rng)) = twice
            && machine.disk.rot_within(&path, bytes, &mut rng).is_some()
        {
            self.trace(|| format!("m{member}: a bit flips in what its log had last"));
            *self.counts.entry("disk: a bit of the log's end flipped").or_default() += 1;
        }
        self.events.after(down_nanos, Event::Restart { member });
    }

    /// Now and then, where the log has its last records twice and nothing else is wrong with the disk: where they are. A bit may
    /// flip there, and no excuse follows from it.
    fn stands_twice(&self, member: usize) -> Option<(String, Range<u64>, Rng)> {
        let now = self.events.now();
        let machine = &self.machines[member];
        let (path, bytes) = machine.replica.as_ref()?.wal.tail_copy_range()?;
        // Its own chance: what else a seed does stays the same.
        let mut rng = Rng::new(self.options.seed ^ now ^ member as u64);
        let is_quiet = machine.disk.writes_under_way().iter().all(|(_, durable_at)| *durable_at <= now);
        let is_sound = !machine.damaged && !machine.errors && is_quiet;
        (is_sound && rng.one_in(3)).then(|| (path.to_owned(), bytes, rng))
    }
}
