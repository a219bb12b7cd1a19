//! Whether a connection is of the member that it says it is of. No input or output of its own.
//!
//! Nothing that a hello says is a secret: who reaches a peer port learns it by asking who the members are. So each member draws
//! a *pass* for each other one when it starts, and shows it behind its hello. Whoever does not know the pass yet asks the member
//! itself, at its address in the member list, whether it is its own. Invariant: nobody speaks for a member who cannot answer at
//! its address. With certificates between members the address is proven by them; without, it is what the network makes of it.

use std::collections::BTreeMap;

use quorate_ids::MemberId;

use crate::membership::MemberList;

/// What proves one member to one other. Drawn at random.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Pass(pub u128);

impl std::fmt::Debug for Pass {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Pass")
    }
}

/// The passes of this run of a member, and those of others that it knows.
#[derive(Debug, Default)]
pub struct Passes {
    shown_to: BTreeMap<MemberId, Pass>,
    known_of: BTreeMap<MemberId, Pass>,
}

impl Passes {
    /// What this member shows to `peer`: one pass for as long as it runs.
    pub fn shown_to(&mut self, peer: MemberId, draw: impl FnOnce() -> Pass) -> Pass {
        *self.shown_to.entry(peer).or_insert_with(draw)
    }

    /// Whether this member shows `pass` to `asker`.
    #[must_use]
    pub fn is_own(&self, asker: MemberId, pass: Pass) -> bool {
        self.shown_to.get(&asker) == Some(&pass)
    }

    /// Whether `member` said that this pass is its own.
    #[must_use]
    pub fn is_known(&self, member: MemberId, pass: Pass) -> bool {
        self.known_of.get(&member) == Some(&pass)
    }

    pub fn learn(&mut self, member: MemberId, pass: Pass) {
        self.known_of.insert(member, pass);
    }

    /// Forgets the passes of members that were removed.
    pub fn listed(&mut self, members: &MemberList) {
        self.shown_to.retain(|member, _| !members.was_removed(*member));
        self.known_of.retain(|member, _| !members.was_removed(*member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_for_one_member_alone_and_counts_once_its_owner_said_so() {
        let (me, peer, other) = (MemberId(1), MemberId(2), MemberId(3));
        let (mut mine, mut theirs) = (Passes::default(), Passes::default());
        let pass = mine.shown_to(peer, || Pass(7));
        assert_eq!(mine.shown_to(peer, || Pass(8)), pass, "it stays for as long as the member runs");
        assert!(!theirs.is_known(me, pass) && mine.is_own(peer, pass));
        theirs.learn(me, pass);
        assert!(theirs.is_known(me, pass) && !theirs.is_known(me, Pass(8)) && !theirs.is_known(other, pass));
        assert!(!mine.is_own(other, pass), "one that got it cannot show it to others");
    }
}
