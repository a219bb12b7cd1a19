//! Checks the metering of commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::ApplyRejection;
use quorate_replica::pipeline::EntryWork;

use super::{CheckResult, ensure};

/// The work of a command as the first member to apply it counted it.
struct FirstCount {
    member: usize,
    entry: EntryWork,
}

/// Checks that all members count the same work for a command, in replay too. The reference models do not
/// count work, so a scenario declares which commands exceed the budget.
#[derive(Default)]
pub struct BudgetOracle {
    counts: BTreeMap<LogIndex, FirstCount>,
    rejections: BTreeMap<Bytes, ApplyRejection>,
    pub allows_overruns: bool,
    /// The number of commands that exceeded the budget without being rejected.
    pub overruns: u64,
}

impl BudgetOracle {
    pub fn expect_rejection(&mut self, command: Bytes, rejection: ApplyRejection) {
        self.rejections.insert(command, rejection);
    }

    pub(super) fn expected_rejection(&self, command: &Bytes) -> Option<ApplyRejection> {
        self.rejections.get(command).copied()
    }

    /// Checks the work that `member` counted for a command.
    pub fn check_work(&mut self, member: usize, entry: &EntryWork) -> CheckResult {
        let first = self.counts.entry(entry.index).or_insert_with(|| {
            self.overruns += u64::from(entry.has_overrun);
            FirstCount { member, entry: *entry }
        });
        ensure!(
            first.entry == *entry,
            "member {member} counted {entry:?}, but member {} counted {:?}",
            first.member,
            first.entry
        );
        ensure!(!entry.has_overrun || self.allows_overruns, "a command overran its budget: {entry:?}");
        Ok(())
    }
}
