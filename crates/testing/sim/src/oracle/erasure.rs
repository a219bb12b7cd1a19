//! The reference for erasures, and the byte strings that must not survive them.

use std::collections::BTreeMap;

use quorate_ids::{LogIndex, MemberId};
use quorate_models::erasure::{Command, ErasureState};

use super::{CheckResult, ensure};

#[derive(Default)]
pub struct ErasureOracle {
    state: ErasureState,
    reported: BTreeMap<MemberId, u64>,
    /// Each secret, with the first erasure that must remove it.
    secrets: Vec<(u64, &'static str)>,
    /// The members whose disks have not been searched since their last report.
    pub unchecked: Vec<MemberId>,
}

impl ErasureOracle {
    pub fn apply(&mut self, command: Command, index: LogIndex) -> CheckResult<ErasureState> {
        match command {
            Command::Request => {
                (self.state.requested, self.state.requested_at) = (self.state.requested + 1, index.0);
            }
            Command::Begin { number } => {
                ensure!(number <= self.state.requested, "erasure {number} began without a request");
                self.state.begun = self.state.begun.max(number);
            }
            Command::Report { member, number } => {
                ensure!(number <= self.state.begun, "{member} reported an erasure that has not begun");
                let reported = self.reported.entry(member).or_default();
                *reported = number.max(*reported);
                self.unchecked.push(member);
            }
        }
        Ok(self.state)
    }

    /// Declares that `secret` has been removed and is never written again.
    pub fn expect_erased(&mut self, secret: &'static str) {
        self.secrets.push((self.state.requested + 1, secret));
    }

    /// Returns whether `member` has reported every erasure that has been requested.
    #[must_use]
    pub fn is_complete_on(&self, member: MemberId) -> bool {
        self.reported_by(member) >= self.state.requested
    }

    fn reported_by(&self, member: MemberId) -> u64 {
        self.reported.get(&member).copied().unwrap_or(0)
    }

    /// Returns the secrets that `member` claims to have erased.
    pub fn secrets_erased_by(&self, member: MemberId) -> impl Iterator<Item = &'static str> {
        let reported = self.reported_by(member);
        self.secrets.iter().filter(move |(erasure, _)| *erasure <= reported).map(|(_, secret)| *secret)
    }
}
