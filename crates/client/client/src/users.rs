//! Users, roles, and whether the cluster asks its clients who they are.

use bytes::Bytes;
use quorate_etcd3_wire::authpb::permission::Type;
use quorate_etcd3_wire::etcdserverpb::auth_client::AuthClient;
use quorate_etcd3_wire::{authpb, etcdserverpb as pb};

use crate::call::Plan;
use crate::error::Error;
use crate::{Client, Keys, ResponseHeader};

pub use quorate_etcd3_wire::etcdserverpb::{
    AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
};

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// Access to some keys. `range_end` is as etcd has it: empty is the key alone, a zero byte all from the key on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub key: Bytes,
    pub range_end: Bytes,
}

impl From<authpb::Permission> for Permission {
    fn from(permission: authpb::Permission) -> Self {
        let access = match permission.perm_type() {
            Type::Read => Access::Read,
            Type::Write => Access::Write,
            Type::Readwrite => Access::ReadWrite,
        };
        Self { access, key: permission.key, range_end: permission.range_end }
    }
}

/// What a role allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleGetResponse {
    pub header: Option<ResponseHeader>,
    pub permissions: Vec<Permission>,
}

/// What a change answers: nothing but its header.
type Changed = Result<Option<ResponseHeader>, Error>;

/// Makes a call of which only the header says anything.
macro_rules! change {
    ($self:expr, $method:ident, $request:expr) => {
        unary!($self, Plan::Write, AuthClient, $method, $request).map(|answer| answer.header)
    };
}

impl Client {
    /// From now on the cluster asks its clients who they are. There has to be a user `root` with the role `root`.
    pub async fn auth_enable(&self) -> Changed {
        change!(self, auth_enable, pb::AuthEnableRequest {})
    }

    pub async fn auth_disable(&self) -> Changed {
        change!(self, auth_disable, pb::AuthDisableRequest {})
    }

    /// Whether clients are asked who they are, and how often users and roles have changed.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, Error> {
        unary!(self, Plan::Read, AuthClient, auth_status, pb::AuthStatusRequest {})
    }

    /// Adds a user. One without a password gets in by its certificate alone.
    pub async fn user_add(&self, name: &str, password: Option<&str>) -> Changed {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(authpb::UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        change!(self, user_add, request)
    }

    pub async fn user_delete(&self, name: &str) -> Changed {
        change!(self, user_delete, pb::AuthUserDeleteRequest { name: name.to_owned() })
    }

    /// The roles of a user.
    pub async fn user_get(&self, name: &str) -> Result<AuthUserGetResponse, Error> {
        unary!(self, Plan::Read, AuthClient, user_get, pb::AuthUserGetRequest { name: name.to_owned() })
    }

    pub async fn user_list(&self) -> Result<AuthUserListResponse, Error> {
        unary!(self, Plan::Read, AuthClient, user_list, pb::AuthUserListRequest {})
    }

    pub async fn user_change_password(&self, name: &str, password: &str) -> Changed {
        let (name, password) = (name.to_owned(), password.to_owned());
        let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
        change!(self, user_change_password, request)
    }

    pub async fn user_grant_role(&self, user: &str, role: &str) -> Changed {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        change!(self, user_grant_role, request)
    }

    pub async fn user_revoke_role(&self, user: &str, role: &str) -> Changed {
        let request = pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        change!(self, user_revoke_role, request)
    }

    pub async fn role_add(&self, name: &str) -> Changed {
        change!(self, role_add, pb::AuthRoleAddRequest { name: name.to_owned() })
    }

    pub async fn role_delete(&self, role: &str) -> Changed {
        change!(self, role_delete, pb::AuthRoleDeleteRequest { role: role.to_owned() })
    }

    /// What a role allows.
    pub async fn role_get(&self, role: &str) -> Result<RoleGetResponse, Error> {
        let request = pb::AuthRoleGetRequest { role: role.to_owned() };
        let role = unary!(self, Plan::Read, AuthClient, role_get, request)?;
        let permissions = role.perm.into_iter().map(Permission::from).collect();
        Ok(RoleGetResponse { header: role.header, permissions })
    }

    pub async fn role_list(&self) -> Result<AuthRoleListResponse, Error> {
        unary!(self, Plan::Read, AuthClient, role_list, pb::AuthRoleListRequest {})
    }

    /// Allows a role access to some keys; the last word about the same keys counts.
    pub async fn role_grant_permission(&self, role: &str, access: Access, keys: Keys) -> Changed {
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

    /// Takes back what was granted for exactly these keys.
    pub async fn role_revoke_permission(&self, role: &str, keys: Keys) -> Changed {
        let Keys { key, range_end } = keys;
        let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        change!(self, role_revoke_permission, request)
    }
}
