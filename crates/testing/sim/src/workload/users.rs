//! Clients of keys that say who they are, and changes of the users and roles that allow what they ask for.

use bytes::Bytes;
use quorate_models::accounts::{Access, Permission, Role, User, UsersChange};
use quorate_models::keys::Command;
use quorate_models::{AuthRevision, Authorization};

use crate::rng::Rng;

/// Draws on whose behalf one client asks.
pub struct UserWishes {
    rng: Rng,
    /// Of a thousand commands: those that become changes of users and roles.
    changes_per_mille: u64,
    /// The auth revision that this client was told of last.
    told: AuthRevision,
}

impl UserWishes {
    /// For all clients of a world, or none.
    #[must_use]
    pub fn draw(seed: u64, clients: usize) -> Option<Vec<Self>> {
        let mut rng = Rng::new(seed ^ 0x7773_6572);
        let changes_per_mille = *rng.pick(&[0, 0, 10, 100]);
        let wishes = |client| Self { rng: rng.fork(client as u64), changes_per_mille, told: AuthRevision(1) };
        (changes_per_mille > 0).then(|| (0..clients).map(wishes).collect())
    }

    /// A member told the client of this revision.
    pub fn heard(&mut self, revision: AuthRevision) {
        self.told = revision;
    }

    /// The command as a face would carry it that found `current` in its member's tables; now and then as one that looked
    /// long ago. Some become changes of users and roles.
    pub fn carried(&mut self, command: Command, current: AuthRevision) -> Command {
        let revision = if self.rng.one_in(12) { self.told } else { current };
        if self.rng.below(1000) < self.changes_per_mille {
            return Command::ChangeUsers { auth_revision: revision, change: self.change() };
        }
        let user = self.rng.one_in(2).then(|| self.name());
        Command::Authorized { authority: Authorization { revision, user }, command: Box::new(command) }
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
