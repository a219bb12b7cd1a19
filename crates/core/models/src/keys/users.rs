//! The accounts lie with the keys: their changes are commands of this model.

use quorate_store::Tables;

use super::Keys;
use super::command::Command;
use super::reply::{KeysError, Reply};
use crate::AUTH_RECORDS_MAX;
use crate::accounts::{self, Asked, UsersChange, Warrant};

pub(super) fn warrant(command: &Command) -> Warrant {
    match command {
        Command::Authorised { authority, .. } => Warrant::At(authority.revision),
        Command::ChangeUsers { at, .. } => Warrant::At(*at),
        Command::LeaseExpire { .. } => Warrant::Needless,
        _ => Warrant::Missing,
    }
}

impl Keys {
    pub(super) fn change_users(&mut self, tables: &mut Tables, wanted: &UsersChange) -> Reply {
        let revision = self.revision;
        match accounts::change(tables, wanted) {
            Some(state) => {
                self.asked = Asked::of(&state);
                Reply::UsersChanged { revision, current: state.revision }
            }
            None => Reply::Refused { revision, error: KeysError::TooManyUsers { max: AUTH_RECORDS_MAX } },
        }
    }
}
