//! Roles and their permissions on etcd v3 keys. For Event Store, a role is a group that stream ACLs can name.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_admin_wire::{AdminError, ErrorCode, KeyAccess, KeyPermission, RoleInfo, RoleUpdate};
use quorate_models::AUTH_LIST_MAX;
use quorate_models::accounts::{self, Access, PERMISSION_KEY_BYTES_MAX, Permission, Role, UsersChange};
use quorate_net::listener::ApiKind;
use quorate_store::Tables;

use crate::access::{Caller, OPERATORS, ROOT};
use crate::accounts::{all_users, check_name, stored_role};
use crate::api::AdminState;
use crate::error::invalid;

/// The smallest key. As the end of a range, it means that there is none.
const NUL: &[u8] = b"\0";

/// Returns the end of the range of all keys that start with `prefix`.
fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => NUL.into(),
    }
}

fn to_stored(permission: &KeyPermission) -> Result<Permission, AdminError> {
    let access = match permission.access {
        KeyAccess::Read => Access::Read,
        KeyAccess::Write => Access::Write,
        KeyAccess::ReadWrite => Access::ReadWrite,
    };
    let key = Bytes::from(permission.key.clone());
    let (key, end) = match (&permission.range_end, permission.is_prefix) {
        (Some(_), true) => return Err(invalid("a permission has either a range end or a prefix, not both")),
        (None, true) if key.is_empty() => (NUL.into(), NUL.into()),
        (None, true) => (key.clone(), prefix_end(&key)),
        (end, false) => (key, end.clone().unwrap_or_default().into()),
    };
    let stored = Permission { access, key, end };
    if !stored.covers_keys() || stored.key.len().max(stored.end.len()) > PERMISSION_KEY_BYTES_MAX {
        let rule = format!(
            "a permission must cover at least one key, with bounds of at most {PERMISSION_KEY_BYTES_MAX} bytes"
        );
        return Err(invalid(rule));
    }
    Ok(stored)
}

fn to_wire(Permission { access, key, end }: &Permission) -> KeyPermission {
    let access = match access {
        Access::Read => KeyAccess::Read,
        Access::Write => KeyAccess::Write,
        Access::ReadWrite => KeyAccess::ReadWrite,
    };
    let key: &[u8] = if *key == NUL && *end == NUL { b"" } else { key };
    let is_prefix = *end == prefix_end(key);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    KeyPermission {
        access,
        key: text(key),
        is_prefix,
        range_end: (!is_prefix && !end.is_empty()).then(|| text(end)),
    }
}

fn grant(role: &mut Role, permissions: &[KeyPermission]) -> Result<(), AdminError> {
    for permission in permissions {
        let permission = to_stored(permission)?;
        role.permissions.retain(|old| (&old.key, &old.end) != (&permission.key, &permission.end));
        role.permissions.push(permission);
        if role.permissions.len() > AUTH_LIST_MAX {
            return Err(invalid(format!("a role can have at most {AUTH_LIST_MAX} permissions")));
        }
    }
    role.permissions.sort_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    Ok(())
}

fn check_not_root(name: &str) -> Result<(), AdminError> {
    if stored_role(name) == ROOT {
        return Err(ErrorCode::Rejected.error(format!("the role {name} is built in and cannot be changed")));
    }
    Ok(())
}

impl AdminState {
    /// Returns the roles that have a record, those that are built in, and the groups that users belong to.
    fn role_names(&self, tables: &Tables) -> BTreeSet<String> {
        let built_in = [ROOT].into_iter().chain(self.serves(ApiKind::EventStore).then_some(OPERATORS));
        let groups = all_users(tables).flat_map(|user| user.roles);
        accounts::role_names(tables).into_iter().chain(built_in.map(str::to_owned)).chain(groups).collect()
    }

    fn find_role(&self, name: &str) -> Result<Role, AdminError> {
        let (tables, name) = (self.handle.store().read(), stored_role(name));
        let implicit =
            || self.role_names(&tables).take(name).map(|name| Role { name, permissions: Vec::new() });
        let found = accounts::role(&tables, name).or_else(implicit);
        found.ok_or_else(|| ErrorCode::NotFound.error(format!("no role is named {name:?}")))
    }

    fn role_info(&self, role: &Role) -> RoleInfo {
        let everything =
            KeyPermission { access: KeyAccess::ReadWrite, is_prefix: true, ..KeyPermission::default() };
        let permissions =
            if role.name == ROOT { vec![everything] } else { role.permissions.iter().map(to_wire).collect() };
        RoleInfo { name: self.displayed_role(&role.name), permissions }
    }

    pub(crate) fn roles(&self) -> Vec<RoleInfo> {
        let tables = self.handle.store().read();
        let role =
            |name: String| accounts::role(&tables, &name).unwrap_or(Role { name, permissions: Vec::new() });
        self.role_names(&tables).into_iter().map(|name| self.role_info(&role(name))).collect()
    }

    pub(crate) fn role(&self, name: &str) -> Result<RoleInfo, AdminError> {
        Ok(self.role_info(&self.find_role(name)?))
    }

    async fn put_role(&self, caller: &Caller, role: Role) -> Result<RoleInfo, AdminError> {
        let serves_keys = self.serves(ApiKind::Etcd3) || role.permissions.is_empty();
        if !serves_keys {
            return Err(ErrorCode::Rejected.error(
                "permissions apply to etcd v3 keys, which this member does not serve; for Event Store, name the \
                 role in the stream's $acl",
            ));
        }
        let info = self.role_info(&role);
        self.change_accounts(caller, UsersChange::PutRole(role)).await.map(|()| info)
    }

    pub(crate) async fn add_role(&self, caller: &Caller, new: RoleInfo) -> Result<RoleInfo, AdminError> {
        check_name(&new.name)?;
        if stored_role(&new.name) == ROOT || accounts::role(&self.handle.store().read(), &new.name).is_some()
        {
            return Err(ErrorCode::AlreadyExists.error(format!("the role {:?} already exists", new.name)));
        }
        let mut role = Role { name: new.name, permissions: Vec::new() };
        grant(&mut role, &new.permissions)?;
        self.put_role(caller, role).await
    }

    pub(crate) async fn update_role(
        &self,
        caller: &Caller,
        name: &str,
        update: RoleUpdate,
    ) -> Result<RoleInfo, AdminError> {
        check_not_root(name)?;
        let mut role = self.find_role(name)?;
        grant(&mut role, &update.grant)?;
        for revoked in &update.revoke {
            let Permission { key, end, .. } = to_stored(revoked)?;
            let index = role.permissions.iter().position(|old| old.key == key && old.end == end);
            let missing = || {
                ErrorCode::NotFound
                    .error(format!("the role {name:?} has no permission for exactly these keys"))
            };
            role.permissions.remove(index.ok_or_else(missing)?);
        }
        self.put_role(caller, role).await
    }

    pub(crate) async fn remove_role(&self, caller: &Caller, name: &str) -> Result<RoleInfo, AdminError> {
        check_not_root(name)?;
        let role = self.role(name)?;
        self.change_accounts(caller, UsersChange::RemoveRole(name.to_owned())).await.map(|()| role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_listed_as_they_were_granted() {
        for (key, is_prefix, range_end) in
            [("a", false, None), ("a/", true, None), ("", true, None), ("a", false, Some("c"))]
        {
            let range_end = range_end.map(str::to_owned);
            let granted =
                KeyPermission { access: KeyAccess::Write, key: key.to_owned(), is_prefix, range_end };
            assert_eq!(to_wire(&to_stored(&granted).expect("the permission is valid")), granted);
        }
        assert!(to_stored(&KeyPermission::default()).is_err(), "the empty key does not exist");
    }
}
