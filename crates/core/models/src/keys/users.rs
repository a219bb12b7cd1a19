//! Applies changes to users and roles, which are commands of the keys model.

use quorate_store::Tables;

use super::Keys;
use super::command::Command;
use super::result::{KeysError, KeysResult};
use crate::AUTH_RECORDS_MAX;
use crate::accounts::{self, AuthCheck, AuthorizedAt, UsersChange};

pub(super) fn authorized_at(command: &Command) -> AuthorizedAt {
    match command {
        Command::Authorized { authorization: authority, .. } => AuthorizedAt::Revision(authority.revision),
        Command::ChangeUsers { auth_revision: at, .. } => AuthorizedAt::Revision(*at),
        Command::LeaseExpire { .. } => AuthorizedAt::NotRequired,
        _ => AuthorizedAt::Unauthenticated,
    }
}

impl Keys {
    pub(super) fn change_users(&mut self, tables: &mut Tables, change: &UsersChange) -> KeysResult {
        let revision = self.revision;
        match accounts::apply_users_change(tables, change) {
            Some(state) => {
                self.auth_check = AuthCheck::from_state(&state);
                KeysResult::UsersChanged { revision, current: state.revision }
            }
            None => {
                KeysResult::Rejected { revision, error: KeysError::TooManyUsers { max: AUTH_RECORDS_MAX } }
            }
        }
    }
}
