//! Which kinds of commands may be proposed: what is in the log already, and what the members said that they know.

use super::*;
use crate::roster::levels::{Fitness, TOO_OLD};

/// How often a member says its level to the others, in election timeouts.
const TELL_TIMEOUTS: u64 = 1;

impl LogLoop {
    pub(super) fn level_told(&mut self, by: MemberId, level: Level) {
        let news = self.levels.told(by, level);
        self.keep_levels(news);
    }

    fn keep_levels(&mut self, news: bool) {
        if news {
            let told = self.levels.told_by_all().clone();
            self.out.push(TransferInput::NoteLevels(told).into());
        }
    }

    /// The member list is another one.
    pub(super) fn keep_levels_of_members(&mut self) {
        let members = &self.roster.members;
        let news = self.levels.keep_only(|member| members.get(member).is_some());
        self.keep_levels(news);
    }

    /// Says this member's level to a peer that can be reached now.
    pub(super) fn tell_level_to(&mut self, to: MemberId) {
        self.send(to, Lane::Control, &Frame::Level(self.config.kinds.own));
    }

    pub(super) fn tell_level(&mut self, now: Now) {
        if now.monotonic < self.next_tell {
            return;
        }
        self.next_tell = now.monotonic.plus(TELL_TIMEOUTS * self.config.election_timeout_nanos);
        let others: Vec<MemberId> = self.roster.others().map(|member| member.id).collect();
        others.into_iter().for_each(|to| self.tell_level_to(to));
    }

    /// Whether a command may go into the log; where not, nothing was done.
    pub(super) fn may_be_logged(&mut self, model: ModelId, command: &Bytes) -> Result<(), ForwardRefusal> {
        let Some(level) = self.config.kinds.needs(model, command) else { return Err(ForwardRefusal::TooNew) };
        match self.levels.judge(level, self.roster.others().map(|member| member.id)) {
            _ if planted!(IgnoreLevels) => Ok(()),
            Fitness::Known => Ok(()),
            // It is asked again in a moment.
            Fitness::NotYetTold => Err(ForwardRefusal::Overloaded),
            Fitness::TooNewFor(member) => {
                if self.levels.blames(member) {
                    let name = self.roster.members.get(member).map_or("", |member| &member.name);
                    tracing::warn!(
                        %member, name,
                        "requests are refused: this member runs an older version of Quorate, which does not know their \
                         kind. Upgrade it, or remove it"
                    );
                }
                Err(ForwardRefusal::TooNew)
            }
        }
    }

    /// Whether the leader would know it: one that does not could not refuse it either.
    pub(super) fn is_known_to(&self, leader: MemberId, request: &Request) -> Fitness {
        let needs = match request {
            Request::Command { model, command } => self.config.kinds.needs(*model, command),
            Request::Membership(request) => self.config.kinds.needs(ModelId::MEMBER, &request.encode()),
        };
        match needs {
            _ if planted!(IgnoreLevels) => Fitness::Known,
            Some(level) => self.levels.judge(level, std::iter::once(leader)),
            None => Fitness::TooNewFor(self.config.identity.member),
        }
    }

    /// A command is committed: the program must know its kind.
    pub(super) fn is_known_here(&mut self, index: LogIndex, envelope: &Envelope) -> Result<(), String> {
        match self.config.kinds.needs(envelope.model, &envelope.command) {
            Some(level) => {
                self.levels.logged(level);
                Ok(())
            }
            None if planted!(IgnoreLevels) => Ok(()),
            None => Err(format!(
                "log entry {index} {TOO_OLD}: the other members run a newer one. Start that version here; nothing is lost"
            )),
        }
    }

    /// As if the member had been started with another program.
    #[cfg(test)]
    pub(crate) fn runs(&mut self, kinds: Kinds) {
        self.config.kinds = kinds;
    }
}
