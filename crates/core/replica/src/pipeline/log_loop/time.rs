//! Ticks, stalled disks, and handing leadership on.

use super::*;

impl LogLoop {
    pub(super) fn tick(&mut self, now: Now) {
        const TICKS_CAUGHT_UP_MAX: u64 = 3;
        let mut ticks = 0;
        while now.monotonic >= self.next_tick {
            self.next_tick = self.next_tick.plus(self.config.tick_nanos);
            ticks += 1;
            self.idle_ticks = self.idle_ticks.saturating_add(1);
            if ticks > TICKS_CAUGHT_UP_MAX + self.resting_ticks {
                // The member itself was held up: time that it slept through proves nothing about its peers.
                self.next_tick = now.monotonic.plus(self.config.tick_nanos);
                break;
            }
            if self.roster.founding.is_none() && (self.leads() || !self.disk_is_stalled(now)) {
                self.consensus.tick();
            }
        }
        if ticks > 0 {
            (self.beats, self.ticks_ride) = (true, false);
            self.leader_is_full = false;
            self.look_at_founders(now);
            self.expire_requests(now);
            self.renew_offers(now);
            self.look_after_learners(now);
            self.note_incarnations(now);
            self.ask_to_leave(now);
            self.ask_whether_removed(now);
            self.tell_level(now);
            self.look_at_space(now);
        }
    }

    /// An idle leader beats less often, but three times in an election timeout at least. A follower rests only right after a
    /// heartbeat, so it is awake again long before an election is due.
    pub(super) fn plan_rest(&mut self) {
        const TICKS_PER_BEAT_MAX: u64 = 3;
        const BEATS_PER_TIMEOUT_MIN: u64 = 3;
        let is_idle = self.idle_ticks >= self.config.rest_after_ticks && self.committed == self.last_index;
        let ticks_per_beat =
            self.config.election_timeout_nanos / self.config.tick_nanos / BEATS_PER_TIMEOUT_MIN;
        let rests = is_idle && (self.leads() || self.ticks_ride);
        self.resting_ticks = if rests { ticks_per_beat.clamp(1, TICKS_PER_BEAT_MAX) - 1 } else { 0 };
    }

    pub(super) fn wakes_at(&self) -> Monotonic {
        self.next_tick.plus(self.resting_ticks * self.config.tick_nanos)
    }

    /// The leader is heard: a tick that is due is taken first, so that it does not count against the leader.
    pub(super) fn tick_with_leader(&mut self, now: Now) {
        /// With shorter timeouts a late tick would matter.
        const ELECTION_TICKS_MIN: u64 = 8;
        if self.ticks_ride {
            self.tick(now);
        }
        self.ticks_ride = self.config.election_timeout_nanos >= ELECTION_TICKS_MIN * self.config.tick_nanos;
    }

    /// A connection to `peer` stands. While this member has just started it counts those it reaches.
    pub(super) fn reachable(&mut self, peer: MemberId, now: Now) {
        self.tell_level_to(peer);
        self.introduce_to(peer);
        self.consensus.ping();
        self.beats = true;
        if self.consensus.leadership().1 == Some(peer) {
            // What was asked before may have been lost with a connection.
            self.reads.give_up_round(None);
        }
        if let Some(asks) = &mut self.roster.founding {
            asks.let_in(peer);
            self.look_at_founders(now);
        }
        if let Some(reached) = &mut self.starting {
            reached.insert(peer);
            self.start_early();
        }
    }

    /// A start is not made to wait a whole election timeout: where a majority is reached and no leader is heard of, there
    /// most likely is none. Asking for votes tentatively first keeps this from disturbing one that there is.
    pub(super) fn start_early(&mut self) {
        let Some(reached) = self.starting.as_ref().filter(|_| self.roster.founding.is_none()) else { return };
        let me = self.config.identity.member;
        let voters = &self.roster.membership.voters;
        let is_first = voters.iter().all(|id| *id >= me || !reached.contains(id));
        let reached = voters.iter().filter(|id| **id == me || reached.contains(id)).count();
        if self.roster.membership.is_voter(me) && reached >= quorum(voters.len()) {
            self.starting = None;
            if self.config.hasten_start {
                self.consensus.hasten_election(is_first);
            }
        }
    }

    pub(super) fn renew_offers(&mut self, now: Now) {
        if !self.leads() {
            return;
        }
        let status = self.consensus.status();
        let open =
            status.progress.iter().filter(|(_, follower)| follower.state == ReplicationState::Snapshot);
        for silent in self.offers.silent(open.map(|(id, _)| *id), now.monotonic) {
            tracing::info!(to = %silent, "a follower does not fetch its snapshot; it is offered one anew");
            self.consensus.report_snapshot(silent, false);
        }
    }

    pub(super) fn disk_is_stalled(&self, now: Now) -> bool {
        let patience = self.config.election_timeout_nanos / 2;
        self.in_flight.as_ref().is_some_and(|write| now.monotonic.since(write.since) > patience)
    }

    /// A leader whose disk stalls, or is full while a majority's are not, or that is to stop, hands leadership to the
    /// follower that is furthest.
    pub(super) fn watch_the_disk(&mut self, now: Now) {
        if !self.leads() {
            self.transfer_since = None;
            if self.stopping {
                self.out.push(Effect::MayStop.into());
            }
            return;
        }
        let full = self.others_have_space();
        if !self.stopping && !self.disk_is_stalled(now) && !full {
            return;
        }
        let recently = self
            .transfer_since
            .is_some_and(|since| now.monotonic.since(since) < self.config.election_timeout_nanos);
        if recently {
            return;
        }
        let status = self.consensus.status();
        let candidates = status.progress.iter().filter(|(id, follower)| {
            **id != self.config.identity.member
                && self.roster.membership.is_voter(**id)
                && follower.recent_active
                && (!full || self.has_enough_space(**id))
        });
        match candidates.max_by_key(|(_, follower)| follower.matched).map(|(id, _)| *id) {
            Some(to) => {
                tracing::info!(%to, stopping = self.stopping, full, "handing leadership on");
                self.hand_over_to(to, now);
            }
            None if self.stopping => self.out.push(Effect::MayStop.into()),
            None => {}
        }
    }

    /// Somebody wants `to` to lead: a leader hands over to it, a follower asks its leader to.
    pub(super) fn transfer(&mut self, to: MemberId, now: Now) {
        match self.consensus.leadership() {
            (Role::Leader, _, _) => self.hand_over_to(to, now),
            (Role::Follower, Some(leader), term) => {
                self.send(leader, Lane::Control, &Frame::Transfer { term, to });
            }
            _ => {}
        }
    }

    pub(super) fn hand_over_to(&mut self, to: MemberId, now: Now) {
        self.transfer_since = Some(now.monotonic);
        if let Err(error) = self.consensus.transfer_leadership(to) {
            tracing::debug!(%to, %error, "leadership was not handed on");
        }
    }
}
