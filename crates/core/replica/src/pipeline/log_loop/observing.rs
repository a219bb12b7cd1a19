//! Events for whoever follows this member, and the log for whoever reads it.

use super::*;
use crate::event::Peer;
use crate::log_view::{LogContent, LogEntry, LogView};

/// Bytes of entries in one answer about the log, about.
const LOG_VIEW_BYTES_MAX: usize = 1 << 20;

impl LogLoop {
    fn tell(&mut self, event: Event) {
        self.out.push(Effect::Event(event).into());
    }

    fn peer(&self, id: MemberId) -> Peer {
        self.roster.members.get(id).map_or_else(|| Peer { id, ..Peer::default() }, Peer::of)
    }

    /// Tells what consensus observed since the last call.
    pub(super) fn tell_observations(&mut self) {
        if !self.consensus.is_observed() {
            return;
        }
        for observation in self.consensus.take_observations() {
            let leads = matches!(observation, Observation::Leader { .. });
            let event = self.event(observation);
            self.tell(event);
            if leads {
                // A new leader sends to everybody else.
                let added = self.roster.others().map(|member| Event::AddedPeer { peer: Peer::of(member) });
                self.out.extend(added.map(|event| Output::Out(Effect::Event(event))));
            }
        }
    }

    fn event(&self, observation: Observation) -> Event {
        use Observation::*;
        let named = |id| self.peer(id);
        Event::Consensus(match observation {
            ElectionTimeout { last_leader, again } => {
                ElectionTimeout { last_leader: last_leader.map(named), again }
            }
            Candidate { term } => Candidate { term },
            VotesNeeded { needed } => VotesNeeded { needed },
            VoteGranted { from, term, tally } => VoteGranted { from: named(from), term, tally },
            VoteRefused { from, term } => VoteRefused { from: named(from), term },
            ElectionWon { tally } => ElectionWon { tally },
            Leader { term } => Leader { term },
            Follower { leader } => Follower { leader: leader.map(named) },
            AppendRejected { peer, next } => AppendRejected { peer: named(peer), next },
            Pipelining { peer } => Pipelining { peer: named(peer) },
            PreviousMissing { previous, last } => PreviousMissing { previous, last },
            PreviousDiffers { previous, ours, theirs } => PreviousDiffers { previous, ours, theirs },
            Lost { count } => return Event::Lost { count },
        })
    }

    /// As leader: this change is in the log now.
    pub(super) fn tell_proposed(&mut self, request: &MembershipRequest) {
        if !self.consensus.is_observed() {
            return;
        }
        let Some(change) = change_of(request) else { return };
        let id = change.member();
        let mut after = self.roster.members.clone();
        if after.judge(request).is_err() {
            return;
        }
        let server = after.get(id).map_or_else(|| self.peer(id), Peer::of);
        let servers = after.iter().map(Peer::of).collect();
        self.tell_observations();
        self.tell(Event::UpdatingConfiguration { change, server, servers });
    }

    /// This change counts now; `before` is the member that it is about, as it was.
    pub(super) fn tell_judged(&mut self, request: &MembershipRequest, before: Option<Peer>) {
        if !self.consensus.is_observed() || !self.leads() {
            return;
        }
        let me = self.config.identity.member;
        match request {
            MembershipRequest::Add { id, .. } | MembershipRequest::Join { id, .. } if *id != me => {
                let peer = self.peer(*id);
                self.tell(Event::AddedPeer { peer });
            }
            MembershipRequest::Remove { id } if *id != me => {
                let peer = before.unwrap_or_else(|| self.peer(*id));
                self.tell(Event::RemovedPeer { peer, last: self.last_index });
            }
            _ => {}
        }
    }

    /// The member that a request is about, as long as events may tell of it.
    pub(super) fn peer_of(&self, request: &MembershipRequest) -> Option<Peer> {
        match request {
            MembershipRequest::Remove { id } if self.consensus.is_observed() => Some(self.peer(*id)),
            _ => None,
        }
    }

    pub(super) fn read_log(&mut self, seq: u64, from: LogIndex, entries_max: usize) {
        let entries = self.consensus.entries_from(from, entries_max, LOG_VIEW_BYTES_MAX);
        let view = LogView {
            first: self.consensus.status().first_index,
            last: self.last_index,
            committed: self.committed,
            entries: entries.iter().map(log_entry).collect(),
        };
        self.out.push(Effect::AnswerLog { seq, view }.into());
    }
}

fn log_entry(entry: &Entry) -> LogEntry {
    let content = match envelope_of(entry) {
        None => LogContent::NewTerm,
        Some(Err(reason)) => LogContent::Unknown { reason },
        Some(Ok(envelope)) if envelope.model == ModelId::MEMBER => {
            match MembershipRequest::decode(&envelope.command) {
                Ok(request) => LogContent::Membership(request),
                Err(error) => LogContent::Unknown { reason: error.to_string() },
            }
        }
        Some(Ok(envelope)) => LogContent::Command { model: envelope.model, command: envelope.command },
    };
    LogEntry { index: entry.index, term: entry.term, content }
}
