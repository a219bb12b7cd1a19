//! The encoding of authorized commands and of changes to users and roles.

use quorate_codec::put_varint;

use super::{DecodeError, KeysReader, kind};
use crate::accounts::{
    Access, FULL_NAME_BYTES_MAX, PERMISSION_KEY_BYTES_MAX, Permission, Role, SECRET_BYTES_MAX, User,
    UsersChange,
};
use crate::encoding::{put_bytes, put_optional, put_tag, put_text};
use crate::keys::command::Command;
use crate::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AuthRevision};

const PUT_USER: u8 = 1;
const REMOVE_USER: u8 = 2;
const PUT_ROLE: u8 = 3;
const REMOVE_ROLE: u8 = 4;
const ENABLE: u8 = 5;
const DISABLE: u8 = 6;

pub(super) fn encode_change(out: &mut Vec<u8>, change: &UsersChange) {
    match change {
        UsersChange::PutUser(user) => {
            put_text(put_tag(out, [PUT_USER]), &user.name);
            put_optional(out, user.password.as_deref(), put_text);
            put_varint(out, user.roles.len() as u64);
            user.roles.iter().for_each(|role| put_text(out, role));
            out.push(u8::from(user.is_disabled));
            put_text(out, &user.full_name);
        }
        UsersChange::RemoveUser(name) => put_text(put_tag(out, [REMOVE_USER]), name),
        UsersChange::PutRole(role) => {
            put_text(put_tag(out, [PUT_ROLE]), &role.name);
            put_varint(out, role.permissions.len() as u64);
            for permission in &role.permissions {
                out.push(permission.access as u8);
                put_bytes(out, &permission.key);
                put_bytes(out, &permission.end);
            }
        }
        UsersChange::RemoveRole(name) => put_text(put_tag(out, [REMOVE_ROLE]), name),
        UsersChange::Enable { secret } => put_bytes(put_tag(out, [ENABLE]), secret),
        UsersChange::Disable => out.push(DISABLE),
    }
}

impl KeysReader<'_> {
    /// Decodes an authorization, followed by the command that it wraps.
    pub(super) fn authorized(&mut self) -> Result<Command, DecodeError> {
        let authorization = self.authorization()?;
        let rest = self.rest();
        let what = "the inner command of an authorized command";
        let kind = *rest.first().ok_or(DecodeError::Truncated { what })?;
        // Check the kind before decoding. Otherwise wrappers could nest as deeply as the input length allows.
        if matches!(kind, kind::AUTHORIZED | kind::CHANGE_USERS | kind::LEASE_EXPIRE) {
            return Err(DecodeError::InvalidValue { what, value: u64::from(kind) });
        }
        Ok(Command::Authorized { authorization, command: Box::new(super::decode(&rest)?) })
    }

    pub(super) fn change_users(&mut self) -> Result<Command, DecodeError> {
        let auth_revision = AuthRevision(self.varint("an auth revision")?);
        let what = "a change to users or roles";
        let change = match self.byte(what)? {
            PUT_USER => UsersChange::PutUser(User {
                name: self.text(AUTH_NAME_BYTES_MAX, "a user")?,
                password: self
                    .optional("a password", |input| input.text(AUTH_PASSWORD_BYTES_MAX, "a password"))?,
                roles: self.items("roles", |input| input.text(AUTH_NAME_BYTES_MAX, "a role"))?,
                is_disabled: self.flags(1, "a user's disabled flag")? != 0,
                full_name: self.text(FULL_NAME_BYTES_MAX, "a full name")?,
            }),
            REMOVE_USER => UsersChange::RemoveUser(self.text(AUTH_NAME_BYTES_MAX, "a user")?),
            PUT_ROLE => UsersChange::PutRole(Role {
                name: self.text(AUTH_NAME_BYTES_MAX, "a role")?,
                permissions: self.items("permissions", Self::permission)?,
            }),
            REMOVE_ROLE => UsersChange::RemoveRole(self.text(AUTH_NAME_BYTES_MAX, "a role")?),
            ENABLE => UsersChange::Enable { secret: self.bounded_slice(SECRET_BYTES_MAX, "a secret")? },
            DISABLE => UsersChange::Disable,
            value => return Err(DecodeError::InvalidValue { what, value: u64::from(value) }),
        };
        Ok(Command::ChangeUsers { auth_revision, change })
    }

    fn permission(&mut self) -> Result<Permission, DecodeError> {
        let what = "a permission";
        let access = self.one_of(&[Access::Read, Access::Write, Access::ReadWrite], what)?;
        let key = self.bounded_slice(PERMISSION_KEY_BYTES_MAX, what)?;
        Ok(Permission { access, key, end: self.bounded_slice(PERMISSION_KEY_BYTES_MAX, what)? })
    }

    fn items<T>(
        &mut self,
        what: &'static str,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(what)?;
        if count > AUTH_LIST_MAX {
            return Err(DecodeError::InvalidValue { what, value: count as u64 });
        }
        (0..count).map(|_| read(self)).collect()
    }
}
