//! A start that waits for the other founders, and what is said where disks were lost.

use super::*;
use crate::joining::Offer;
use crate::membership::Member;
use crate::roster::founders::LOST_ITS_DISK;

impl LogLoop {
    /// Waits for those that founded the cluster with this member and that it never met.
    pub(super) fn ask_founders(&mut self, now: Now) {
        let me = self.config.identity.member;
        if !self.config.checks_founding || !self.roster.membership.is_voter(me) {
            return;
        }
        let mut unmet: BTreeSet<MemberId> = self
            .roster
            .members
            .iter()
            .filter(|member| member.id != me && member.incarnation == Incarnation::ZERO)
            .map(|member| member.id)
            .collect();
        if !unmet.is_empty() {
            for entry in self.consensus.log().1 {
                if let Some(Ok(envelope)) = envelope_of(&entry)
                    && envelope.model == ModelId::MEMBER
                    && let Ok(MembershipRequest::Meet { id, .. } | MembershipRequest::Remove { id }) =
                        MembershipRequest::decode(&envelope.command)
                {
                    unmet.remove(&id);
                }
            }
        }
        if !unmet.is_empty() {
            let until = now.monotonic.plus(self.config.election_timeout_nanos);
            self.roster.founding = Some(Inquiry::new(unmet, until));
        }
    }

    /// Goes on with the start where nobody has to be waited for any more.
    pub(super) fn look_at_founders(&mut self, now: Now) {
        if self.failed.is_some()
            || !self.roster.founding.as_ref().is_some_and(|asks| asks.is_over(now.monotonic))
        {
            return;
        }
        let held = self.roster.founding.take().map(Inquiry::into_held).unwrap_or_default();
        for (from, message) in held {
            self.raft_message(from, &message, now);
        }
        self.start_early();
    }

    /// Tells `peer` whom the own log names, before consensus speaks to it. See `roster/introductions.rs`.
    pub(super) fn introduce_to(&mut self, peer: MemberId) {
        if self.config.checks_founding {
            let list = self.roster.kept.encode();
            self.send(peer, Lane::Control, &Frame::Members { cluster: self.config.identity.cluster, list });
        }
    }

    /// The log of `peer` says who the members are.
    pub(super) fn introduced(&mut self, peer: MemberId, told: &MemberList, now: Now) {
        let Some(lost) = self.roster.kept.contradicts(told) else {
            for message in self.roster.introductions.agree(peer) {
                self.raft_message(peer, &message, now);
            }
            return;
        };
        if self.roster.introductions.contradict(peer) {
            tracing::error!(
                %peer, %lost,
                "the cluster was founded twice: the logs of this member and of the peer name the lost member with different \
                 data folders. They do not speak to each other, and each may hold what the other does not. Start the one \
                 whose data is to stay with --force-new-cluster, and add the others to it anew"
            );
        }
    }

    /// A peer does not let this member in: why, its member list tells. It may also have been away while all that it knew
    /// were replaced, and can't ask anybody else: so it is told who the members are.
    pub(super) fn shut_out(&mut self, by: MemberId, now: Now) {
        let pause = self.config.election_timeout_nanos / 4;
        let recently =
            self.roster.asked_why.get(&by).is_some_and(|asked| now.monotonic.since(*asked) < pause);
        let Some(member) = self.roster.members.get(by).filter(|_| !recently).cloned() else { return };
        self.roster.asked_why.insert(by, now.monotonic);
        let me = self.config.identity;
        let is_joined = self.roster.kept.get(me.member).is_some();
        if is_joined && member.incarnation != Incarnation::ZERO && !member.is_joining {
            let members = self.roster.to_tell().members;
            let offer = Offer { cluster: me.cluster, member: by, incarnation: member.incarnation, members };
            self.out.push(Effect::Invite { urls: member.peer_urls.clone(), offer }.into());
        }
        self.out.push(Effect::AskMembers(vec![member]).into());
    }

    /// A member that is not known here says who the members are. Its word is taken where nobody is left who could be asked:
    /// all that were known were removed, by a list that came after the own one. Anybody could say so; so it counts only while
    /// this member has heard of no leader, and of none of those that it knows, for so long that they do seem to be gone.
    pub(super) fn told_by_unknown_peer(&mut self, told: &MemberList, now: Now) {
        let timeout = self.config.election_timeout_nanos;
        let answers = |member: &Member| self.roster.joins.answers(member.id, now.monotonic, 2 * timeout);
        if !self.roster.unheard.is_long(now.monotonic, timeout) || self.roster.others().any(answers) {
            return;
        }
        let me = self.config.identity.member;
        let others_went = self.roster.others().next().is_some()
            && self.roster.others().all(|member| told.was_removed(member.id));
        let follows = told.is_no_older_than(&self.roster.members) && told.get(me).is_some();
        if others_went && follows && self.roster.unknown_peers.told(told) {
            tracing::info!(
                "all members that were known here have been replaced; going by what the new ones say"
            );
            self.tell_guests();
        }
    }

    /// Stops where another member remembers this one with another data folder; true if so.
    pub(super) fn stops_as_younger(&mut self, by: MemberId, told: &MemberList) -> bool {
        let younger = self.roster.is_the_younger(by, told);
        if younger {
            self.fail(format!(
                "{LOST_ITS_DISK}: member {by} knows it with another one, and has data of the cluster. If a majority of the \
                 members still has its data, remove this one, add it again and start it with an empty folder. If not, \
                 bring a lost folder back, or start a member that has data with --force-new-cluster"
            ));
        }
        younger
    }

    /// A peer was refused because it came back with another data folder.
    pub(super) fn came_back_empty(&mut self, member: MemberId) {
        if self.roster.came_back_empty(member) {
            tracing::error!(
                lost = ?self.roster.emptied,
                "a majority of the members lost their data folders, and can't be counted any more. Bring them back; or, if \
                 they are gone for good, start the member that has the newest data with --force-new-cluster and add the \
                 others to it anew"
            );
        }
    }
}
