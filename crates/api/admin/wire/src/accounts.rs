//! The messages about users and roles. The etcd v3 API, the Event Store API and the admin API share them.

use serde::{Deserialize, Serialize};

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserInfo {
    pub name: String,
    pub full_name: String,
    /// The roles, which Event Store calls groups.
    pub roles: Vec<String>,
    pub has_password: bool,
    pub is_disabled: bool,
    /// In the response to adding a user: what the user cannot do yet, or in this mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The body of a request to add a user.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewUser {
    pub name: String,
    /// Without one, the user can authenticate only with a client certificate.
    pub password: Option<String>,
    pub full_name: String,
    pub roles: Vec<String>,
}

/// The body of a request to change a user. Whatever is left out stays as it is.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserUpdate {
    pub password: Option<String>,
    pub grant: Vec<String>,
    pub revoke: Vec<String>,
    pub is_disabled: Option<bool>,
}

/// A role. It is also the body of a request to add one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleInfo {
    pub name: String,
    pub permissions: Vec<KeyPermission>,
}

/// Access to etcd v3 keys: to `key` alone, to all keys that start with it, or to those up to `range_end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyPermission {
    pub access: KeyAccess,
    pub key: String,
    pub is_prefix: bool,
    /// The end of the range, which is not included.
    pub range_end: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyAccess {
    #[default]
    Read,
    Write,
    ReadWrite,
}

/// The body of a request to change a role. A revoked permission is identified by its keys alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RoleUpdate {
    pub grant: Vec<KeyPermission>,
    pub revoke: Vec<KeyPermission>,
}

/// Whether the etcd v3 and Event Store APIs require authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthSetting {
    pub is_enabled: bool,
}
