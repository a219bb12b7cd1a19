//! Who the others are: their incarnations in the log, unknown peers, and leaving the cluster.

use super::*;

impl LogLoop {
    /// Says who the members are: to the outside, and to the stage that exchanges snapshots with them.
    pub(super) fn say_members(&mut self, members: Arc<MemberList>) {
        let me = self.config.identity.member;
        let peers = members.iter().map(|member| member.id).filter(|id| *id != me).collect();
        self.out.push(Effect::Members(members).into());
        self.out.push(TransferInput::Peers(peers).into());
    }

    /// This list is durable here as committed: what it says of removed members is true after any crash.
    pub(super) fn keep(&mut self, members: Arc<MemberList>) {
        self.roster.kept = members.clone();
        let me = self.config.identity.member;
        members.iter().filter(|member| member.id != me).for_each(|member| self.introduce_to(member.id));
        self.out.push(Effect::MembersKept(members).into());
    }

    /// As the leader: puts the incarnations of members that were met into the log, for those that never met them.
    pub(super) fn note_incarnations(&mut self, now: Now) {
        if !self.leads() {
            return;
        }
        let unknown = self.roster.to_note();
        if unknown.is_empty() || !self.consensus.status().committed_in_term {
            return;
        }
        for (id, incarnation) in unknown {
            // Once in a term is enough: what is in the log of a leader stays there for as long as it leads.
            if self.change_unasked(MembershipRequest::Meet { id, incarnation }, now) {
                self.roster.noted.insert(id);
            }
        }
    }

    // ---- unknown peers ----

    pub(super) fn knocked(&mut self, member: MemberId, incarnation: Incarnation, now: Now) {
        let known = self.roster.members.get(member).is_some() || self.roster.members.was_removed(member);
        let pause = self.config.election_timeout_nanos / 2;
        if known || !self.roster.unknown_peers.knocked(member, incarnation, now.monotonic, pause) {
            return;
        }
        tracing::info!(%member, "a member that is not known here yet; asking those that are");
        self.out.push(Effect::AskMembers(self.roster.others().cloned().collect()).into());
    }

    pub(super) fn members_told(&mut self, by: MemberId, members: &MemberList) {
        let me = self.config.identity.member;
        if self.roster.members.get(by).is_none() && self.roster.leaving.is_none() {
            return;
        }
        if self.failed.is_some() || self.stops_as_younger(by, members) {
            return;
        }
        if self.roster.members.get(by).is_some() && self.roster.unknown_peers.told(members) {
            self.tell_guests();
        }
        if self.roster.leaving.is_none() && members.was_removed(me) {
            tracing::info!(%by, "another member says that this one was removed from the cluster");
            self.leave(members.clone());
        }
        if let Some(leaving) = &mut self.roster.leaving {
            leaving.told(me, by, members);
            self.end_if_others_know();
        }
    }

    /// Guests that the own list knows now are guests no more.
    pub(super) fn look_at_guests(&mut self) {
        if self.roster.unknown_peers.listed(&self.roster.members) {
            self.tell_guests();
        }
    }

    pub(super) fn tell_guests(&mut self) {
        let guests = self.roster.unknown_peers.guests();
        tracing::info!(guests = ?guests.iter().map(|guest| guest.id).collect::<Vec<_>>(), "let in before the list names them");
        self.out.push(Effect::Guests(guests).into());
    }

    // ---- leaving ----

    /// From the moment that its removal is applied a member serves nobody; it goes on answering consensus.
    pub(super) fn leave_if_removed(&mut self) {
        let gone = self.roster.members.was_removed(self.config.identity.member);
        if gone && self.roster.leaving.is_none() && !self.roster.removed {
            self.leave(self.roster.members.clone());
        }
    }

    /// `members` is a list that no longer has this member.
    fn leave(&mut self, members: MemberList) {
        self.give_up_requests(&RequestError::Stopped {
            reason: "this member was removed from the cluster".to_owned(),
        });
        self.roster.leaving = Some(Leaving::new(members));
        self.end_if_others_know();
    }

    pub(super) fn ask_to_leave(&mut self, now: Now) {
        let Some(leaving) = &mut self.roster.leaving else { return };
        let others = leaving.ask(now.monotonic, self.config.election_timeout_nanos / 2);
        if !others.is_empty() {
            self.out.push(Effect::AskMembers(others).into());
        }
    }

    /// Nobody speaks to a member that was removed, so one that hears of no leader may be one.
    pub(super) fn ask_whether_removed(&mut self, now: Now) {
        let has_leader = self.consensus.leadership().1.is_some() || self.roster.leaving.is_some();
        if !self.roster.unheard.asks(has_leader, now.monotonic, self.config.election_timeout_nanos) {
            return;
        }
        let others: Vec<_> = self.roster.others().cloned().collect();
        if !others.is_empty() {
            self.out.push(Effect::AskMembers(others).into());
        }
    }

    fn end_if_others_know(&mut self) {
        let over = self.roster.leaving.as_ref().is_some_and(Leaving::is_over);
        if (over || planted!(LeaveAtOnce)) && !self.roster.removed {
            self.roster.removed = true;
            self.out.push(Effect::Removed.into());
        }
    }
}
