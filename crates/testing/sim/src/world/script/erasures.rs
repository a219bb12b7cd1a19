//! Script operations for erasures.

use quorate_models::{CommandResult, erasure};

use super::*;

impl Script {
    /// Executes a command of any model through `member`, retrying until it has been applied.
    pub fn execute_encoded(
        &mut self,
        member: usize,
        model: ModelId,
        command: &Bytes,
    ) -> CheckResult<(LogIndex, CommandResult)> {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.now() < deadline {
            self.wait_until("the member is running", |script| {
                script.world.serving_clients(member).is_some()
            })?;
            let request = self.send_model_command(member, model, command.clone())?;
            if let RequestOutcome::Applied { index, reply: Replied::Model(reply) } =
                self.wait_for_outcome(request)?
            {
                return Ok((index, reply));
            }
            self.advance(RETRY_NANOS)?;
        }
        Err(Violation(format!("member {member} never executed a command of the {} model", model.name())))
    }

    /// Requests an erasure, after which no member that reports it may hold any of `secrets`.
    pub fn erase(&mut self, member: usize, secrets: &[&'static str]) -> CheckResult {
        secrets.iter().for_each(|secret| self.world.oracle.erasures.expect_erased(secret));
        self.execute_encoded(member, ModelId::ERASURE, &erasure::encode(&erasure::Command::Request)).map(drop)
    }

    /// Returns whether a member has reported all erasures.
    #[must_use]
    pub fn has_erased(&self, member: usize) -> bool {
        self.oracle().erasures.is_complete_on(self.world.id_of(member))
    }

    /// Returns whether any file of a member contains `secret`.
    #[must_use]
    pub fn disk_holds(&self, member: usize, secret: &str) -> bool {
        self.copy_disk(member).find(secret.as_bytes()).is_some()
    }
}
