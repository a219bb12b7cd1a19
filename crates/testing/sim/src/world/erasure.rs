//! Searches the disks for erased data.
//!
//! Invariant: once a member's report of an erasure is committed, none of its files holds a secret that was
//! removed before the request. No power loss and no later snapshot brings one back.

use super::World;
use crate::oracle::{CheckResult, Violation};

/// In the seeds that have erasures, a client requests one with every so many operations.
const OPERATIONS_PER_ERASURE: u64 = 17;

impl World {
    /// Returns whether a client's next operation requests an erasure. It draws no random number, so that the
    /// other seeds are unaffected.
    pub(super) fn requests_erasure(&self, operation: u64) -> bool {
        self.options.seed % 5 == 2 && self.faults_active && operation.is_multiple_of(OPERATIONS_PER_ERASURE)
    }

    /// Searches the disks of the members whose reports have just been committed.
    pub(super) fn check_erasure_reports(&mut self) -> CheckResult {
        for id in std::mem::take(&mut self.oracle.erasures.unchecked) {
            self.count("erasure: reported");
            let mut members = (0..self.nodes.len()).filter(|member| self.id_of(*member) == id);
            members.try_for_each(|member| self.check_erased(member))?;
        }
        Ok(())
    }

    pub(super) fn check_erased(&self, member: usize) -> CheckResult {
        let disk = &self.nodes[member].disk;
        for secret in self.oracle.erasures.secrets_erased_by(self.id_of(member)) {
            for files in [disk.snapshot(), disk.snapshot_after_power_loss(self.events.now())] {
                if let Some(path) = files.find(secret.as_bytes()) {
                    return Err(Violation(format!(
                        "member {member} reported an erasure, but {path} still holds {secret:?}"
                    )));
                }
            }
        }
        Ok(())
    }
}
