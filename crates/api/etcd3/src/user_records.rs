//! Converts users and roles between the model's types and the protobuf messages that etcd uses on the wire
//! and in its database.

use bytes::Bytes;
use quorate_etcd3_wire::authpb;
use quorate_etcd3_wire::authpb::permission::Type;
use quorate_models::accounts::{Access, PERMISSION_KEY_BYTES_MAX, Permission, Role, User};

use super::errors::{Code, INVALID_AUTH_MANAGEMENT, Status};

/// The length of the secret with which members sign tokens.
const SECRET_BYTES: usize = 32;

/// Generates a token signing secret, for enabling authentication.
pub fn secret() -> Result<Bytes, Status> {
    let mut secret = vec![0; SECRET_BYTES];
    getrandom::fill(&mut secret).map_err(|error| {
        Status::with(Code::Internal, format!("etcdserver: cannot generate random bytes: {error}"))
    })?;
    Ok(secret.into())
}

fn utf8_string(bytes: &[u8]) -> Result<String, Status> {
    let name = std::str::from_utf8(bytes).map(ToOwned::to_owned);
    name.map_err(|_| Status::new(Code::InvalidArgument, "etcdserver: a name or password is not valid UTF-8"))
}

/// Converts a message to the model's user. The password hash is copied unchanged, because both use bcrypt.
pub fn user(message: &authpb::User) -> Result<User, Status> {
    let has_no_password =
        message.options.is_some_and(|options| options.no_password) || message.password.is_empty();
    let password = if has_no_password { None } else { Some(utf8_string(&message.password)?) };
    let mut roles = message.roles.clone();
    roles.sort();
    roles.dedup();
    Ok(User { name: utf8_string(&message.name)?, password, roles, ..User::default() })
}

#[must_use]
pub fn user_message(user: User) -> authpb::User {
    let no_password = user.password.is_none();
    authpb::User {
        name: user.name.into(),
        password: user.password.unwrap_or_default().into(),
        roles: user.roles,
        options: Some(authpb::UserAddOptions { no_password }),
    }
}

/// Converts a message to the model's role.
pub fn role(message: authpb::Role) -> Result<Role, Status> {
    let permissions = message.key_permission.into_iter().map(permission);
    let mut permissions = permissions.collect::<Result<Vec<_>, _>>()?;
    permissions.sort_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    Ok(Role { name: utf8_string(&message.name)?, permissions })
}

#[must_use]
pub fn role_message(role: Role) -> authpb::Role {
    let key_permission = role.permissions.into_iter().map(permission_message).collect();
    authpb::Role { name: role.name.into(), key_permission }
}

/// Converts a message to the model's permission.
pub fn permission(message: authpb::Permission) -> Result<Permission, Status> {
    let access = match Type::try_from(message.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => return Err(INVALID_AUTH_MANAGEMENT),
    };
    if message.key.len().max(message.range_end.len()) > PERMISSION_KEY_BYTES_MAX {
        let text = "etcdserver: the keys of a permission are too long";
        return Err(Status::new(Code::InvalidArgument, text));
    }
    Ok(Permission { access, key: message.key, end: message.range_end })
}

#[must_use]
pub fn permission_message(permission: Permission) -> authpb::Permission {
    let perm_type = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    authpb::Permission { perm_type: perm_type.into(), key: permission.key, range_end: permission.end }
}
