//! Authentication, users and roles.

use bytes::Bytes;
use quorate_etcd3_wire::authpb::permission::Type;
use quorate_etcd3_wire::etcdserverpb::auth_client::AuthClient;
use quorate_etcd3_wire::{authpb, etcdserverpb as pb};

use crate::call::CallPolicy;
use crate::error::Error;
use crate::response::FromWire;
use crate::{Client, Keys, ResponseHeader};

pub use crate::response::{
    AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
};

/// The type of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The keys may be read.
    Read,
    /// The keys may be written.
    Write,
    /// The keys may be read and written.
    ReadWrite,
}

/// A permission to access a key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The type of access.
    pub access: Access,
    /// The key, or the start of the range.
    pub key: Bytes,
    /// The exclusive end of the range. As in etcd, an empty value means only `key`, and a single zero byte
    /// means all keys from `key` on.
    pub range_end: Bytes,
}

impl FromWire<authpb::Permission> for Permission {
    fn from_wire(permission: authpb::Permission) -> Self {
        let access = match permission.perm_type() {
            Type::Read => Access::Read,
            Type::Write => Access::Write,
            Type::Readwrite => Access::ReadWrite,
        };
        Self { access, key: permission.key, range_end: permission.range_end }
    }
}

/// The permissions of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleGetResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The permissions granted to the role.
    pub permissions: Vec<Permission>,
}

/// The result of a change whose response contains only a header.
type HeaderResult = Result<Option<ResponseHeader>, Error>;

/// Makes a write call and returns only the response header.
macro_rules! change {
    ($self:expr, $method:ident, $request:expr) => {
        unary!($self, CallPolicy::Write, AuthClient, $method, $request)
            .map(|response| FromWire::from_wire(response.header))
    };
}

impl Client {
    /// Enables authentication.
    ///
    /// # Errors
    /// - `RootUserMissing`, `RootRoleMissing`: create the user `root` and grant it the role `root` first.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn auth_enable(&self) -> HeaderResult {
        change!(self, auth_enable, pb::AuthEnableRequest {})
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn auth_disable(&self) -> HeaderResult {
        change!(self, auth_disable, pb::AuthDisableRequest {})
    }

    /// Returns whether authentication is enabled, and the auth revision, which counts changes to users and
    /// roles.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, Error> {
        unary!(self, CallPolicy::Read, AuthClient, auth_status, pb::AuthStatusRequest {})
            .map(FromWire::from_wire)
    }

    /// Adds a user. A user without a password can authenticate only with a client certificate.
    ///
    /// # Errors
    /// - `UserExists`, `UserNameEmpty`: choose another name.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_add(&self, name: &str, password: Option<&str>) -> HeaderResult {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(authpb::UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        change!(self, user_add, request)
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// - `UserNotFound`: the user does not exist.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_delete(&self, name: &str) -> HeaderResult {
        change!(self, user_delete, pb::AuthUserDeleteRequest { name: name.to_owned() })
    }

    /// Returns the roles of a user.
    ///
    /// # Errors
    /// - `UserNotFound`: the user does not exist.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_get(&self, name: &str) -> Result<AuthUserGetResponse, Error> {
        unary!(self, CallPolicy::Read, AuthClient, user_get, pb::AuthUserGetRequest { name: name.to_owned() })
            .map(FromWire::from_wire)
    }

    /// Lists the names of all users.
    ///
    /// # Errors
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_list(&self) -> Result<AuthUserListResponse, Error> {
        unary!(self, CallPolicy::Read, AuthClient, user_list, pb::AuthUserListRequest {})
            .map(FromWire::from_wire)
    }

    /// Changes the password of a user.
    ///
    /// # Errors
    /// - `UserNotFound`: the user does not exist.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_change_password(&self, name: &str, password: &str) -> HeaderResult {
        let (name, password) = (name.to_owned(), password.to_owned());
        let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
        change!(self, user_change_password, request)
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// - `UserNotFound`, `RoleNotFound`: create the user or role first.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_grant_role(&self, user: &str, role: &str) -> HeaderResult {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        change!(self, user_grant_role, request)
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// - `UserNotFound`, `RoleNotGranted`: the user does not exist or does not have the role.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn user_revoke_role(&self, user: &str, role: &str) -> HeaderResult {
        let request = pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        change!(self, user_revoke_role, request)
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// - `RoleExists`, `RoleNameEmpty`: choose another name.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_add(&self, name: &str) -> HeaderResult {
        change!(self, role_add, pb::AuthRoleAddRequest { name: name.to_owned() })
    }

    /// Deletes a role, and revokes it from all users.
    ///
    /// # Errors
    /// - `RoleNotFound`: the role does not exist.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_delete(&self, role: &str) -> HeaderResult {
        change!(self, role_delete, pb::AuthRoleDeleteRequest { role: role.to_owned() })
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    /// - `RoleNotFound`: the role does not exist.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_get(&self, role: &str) -> Result<RoleGetResponse, Error> {
        let request = pb::AuthRoleGetRequest { role: role.to_owned() };
        let role = unary!(self, CallPolicy::Read, AuthClient, role_get, request)?;
        let permissions = role.perm.into_iter().map(Permission::from_wire).collect();
        Ok(RoleGetResponse { header: FromWire::from_wire(role.header), permissions })
    }

    /// Lists the names of all roles.
    ///
    /// # Errors
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_list(&self) -> Result<AuthRoleListResponse, Error> {
        unary!(self, CallPolicy::Read, AuthClient, role_list, pb::AuthRoleListRequest {})
            .map(FromWire::from_wire)
    }

    /// Grants a role access to keys, replacing any earlier permission for exactly these keys.
    ///
    /// # Errors
    /// - `RoleNotFound`: create the role first.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_grant_permission(&self, role: &str, access: Access, keys: Keys) -> HeaderResult {
        let perm_type = match access {
            Access::Read => Type::Read,
            Access::Write => Type::Write,
            Access::ReadWrite => Type::Readwrite,
        };
        let Keys { key, range_end } = keys;
        let perm = Some(authpb::Permission { perm_type: perm_type.into(), key, range_end });
        let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
        change!(self, role_grant_permission, request)
    }

    /// Revokes the permission that a role has for exactly these keys.
    ///
    /// # Errors
    /// - `RoleNotFound`, `PermissionNotGranted`: the role does not exist or has no permission for exactly
    ///   these keys.
    /// - `PermissionDenied`: authentication is enabled and the user does not have the `root` role.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn role_revoke_permission(&self, role: &str, keys: Keys) -> HeaderResult {
        let Keys { key, range_end } = keys;
        let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        change!(self, role_revoke_permission, request)
    }
}
