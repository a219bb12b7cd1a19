//! The authentication workload for the keys model: commands on behalf of users, and changes to users and
//! roles.

use bytes::Bytes;
use quorate_models::accounts::{Access, Permission, Role, User, UsersChange};
use quorate_models::keys::Command;
use quorate_models::{AuthRevision, Authorization};

use crate::rng::Rng;

/// Chooses the user on whose behalf one client sends each command.
pub struct UsersWorkload {
    rng: Rng,
    /// The number of commands per thousand that are replaced by changes to users and roles.
    changes_per_mille: u64,
    /// The last auth revision that this client received.
    last_revision: AuthRevision,
}

impl UsersWorkload {
    /// Creates the workload for all clients of a world, or returns `None` if the seed has no users.
    #[must_use]
    pub fn generate(seed: u64, clients: usize) -> Option<Vec<Self>> {
        let mut rng = Rng::new(seed ^ 0x7773_6572);
        let changes_per_mille = *rng.pick(&[0, 0, 10, 100]);
        let workload =
            |client| Self { rng: rng.fork(client as u64), changes_per_mille, last_revision: AuthRevision(1) };
        (changes_per_mille > 0).then(|| (0..clients).map(workload).collect())
    }

    /// Records an auth revision that a member returned to the client.
    pub fn on_auth_revision(&mut self, revision: AuthRevision) {
        self.last_revision = revision;
    }

    /// Wraps a command as an API would that read the auth revision `current` from its member's tables.
    /// Occasionally it uses a stale revision instead. Some commands are replaced by changes to users and
    /// roles.
    pub fn with_auth(&mut self, command: Command, current: AuthRevision) -> Command {
        let revision = if self.rng.one_in(12) { self.last_revision } else { current };
        if self.rng.below(1000) < self.changes_per_mille {
            return Command::ChangeUsers { auth_revision: revision, change: self.change() };
        }
        let user = self.rng.one_in(2).then(|| self.name());
        Command::Authorized { authorization: Authorization { revision, user }, command: Box::new(command) }
    }

    fn name(&mut self) -> String {
        format!("n{}", self.rng.below(4))
    }

    fn change(&mut self) -> UsersChange {
        let name = self.name();
        match self.rng.below(8) {
            0..2 => {
                let password = self.rng.one_in(2).then(|| "$2b$04$hash".to_owned());
                let roles = if self.rng.one_in(2) { vec![self.name()] } else { Vec::new() };
                // Some users have a full name or are disabled.
                let full_name = if password.is_some() { "A user".to_owned() } else { String::new() };
                UsersChange::PutUser(User { name, password, roles, full_name, is_disabled: false })
            }
            2 => UsersChange::RemoveUser(name),
            3..5 => {
                let key = Bytes::from(format!("k{}", self.rng.below(3)));
                let access = *self.rng.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
                let permissions = vec![Permission { access, key, end: Bytes::from_static(b"l") }];
                UsersChange::PutRole(Role { name, permissions })
            }
            5 => UsersChange::RemoveRole(name),
            6 => UsersChange::Enable { secret: Bytes::from(format!("secret of {name}")) },
            _ => UsersChange::Disable,
        }
    }
}
