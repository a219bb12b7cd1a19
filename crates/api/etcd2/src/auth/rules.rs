//! Pure functions that compute a change to a user or role, or the reason for rejecting it.
//!
//! The statuses, messages and order of the checks match etcd 2.3 and 3.4.

use std::collections::BTreeSet;

use http::StatusCode;
use quorate_models::tree::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PATTERN_BYTES_MAX, AuthState, Role, User,
};

use super::document::{Permissions, RoleDocument, UserDocument};

/// The role with full access. It is built in and cannot be modified.
pub const ROOT: &str = "root";
/// The role of unauthenticated clients.
pub const GUEST: &str = "guest";
pub use quorate_net::passwords::PASSWORD_BYTES_MAX;

/// A rejected request: an HTTP status and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusError(pub StatusCode, pub String);

impl StatusError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self(status, message.into())
    }

    fn conflict(message: String) -> Self {
        Self(StatusCode::CONFLICT, message)
    }
}

/// Returns the pattern list that matches all keys.
fn all_keys() -> Option<Vec<String>> {
    Some(vec!["/*".to_owned()])
}

pub fn root_role() -> Role {
    Role { name: ROOT.to_owned(), read: all_keys(), write: all_keys() }
}

/// Returns the default guest role, which is created if none exists when authentication is enabled.
pub fn guest_role() -> Role {
    Role { name: GUEST.to_owned(), read: all_keys(), write: all_keys() }
}

/// Returns the effective user: the user named root always has the root role.
pub fn with_root_role(mut user: User) -> User {
    if user.name == ROOT {
        let roles = user.roles.get_or_insert_default();
        if !roles.iter().any(|role| role == ROOT) {
            roles.push(ROOT.to_owned());
        }
    }
    user
}

/// Applies a request to the existing user, if any, and returns the new user and the HTTP status. `old` must
/// already include the implicit root role. `hash` is the hash of the new password, if one was given.
pub fn apply_user_request(
    old: Option<User>,
    request: &UserDocument,
    hash: Option<&str>,
) -> Result<(User, StatusCode), StatusError> {
    let name = &request.user;
    let has_roles = request.roles.as_ref().is_some_and(|roles| !roles.is_empty());
    if !request.grant.is_empty() || !request.revoke.is_empty() {
        if has_roles {
            let message = "User JSON contains both roles and grant/revoke";
            return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
        }
        let missing =
            || StatusError::new(StatusCode::NOT_FOUND, format!("auth: User {name} does not exist."));
        return Ok((updated_user(old.ok_or_else(missing)?, request, hash)?, StatusCode::OK));
    }
    match old {
        Some(old) if !has_roles => Ok((updated_user(old, request, hash)?, StatusCode::OK)),
        old => {
            let Some(hash) = hash else {
                let message = format!("auth: Cannot create user {name} with an empty password");
                return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
            };
            if old.is_some() {
                return Err(StatusError::conflict(format!("auth: User {name} already exists.")));
            }
            let created =
                User { name: name.clone(), password: hash.to_owned(), roles: request.roles.clone() };
            // Creating a user with roles returns 200, as if the user had existed.
            let status = if has_roles { StatusCode::OK } else { StatusCode::CREATED };
            Ok((with_root_role(created), status))
        }
    }
}

fn updated_user(old: User, request: &UserDocument, hash: Option<&str>) -> Result<User, StatusError> {
    let name = &request.user;
    let mut roles: BTreeSet<String> = old.roles.iter().flatten().cloned().collect();
    for role in &request.grant {
        if !roles.insert(role.clone()) {
            return Err(StatusError::conflict(format!(
                "auth: Granting duplicate role {role} for user {name}"
            )));
        }
    }
    for role in &request.revoke {
        if !roles.remove(role) {
            return Err(StatusError::conflict(format!(
                "auth: Revoking ungranted role {role} for user {name}"
            )));
        }
    }
    let password = hash.map_or_else(|| old.password.clone(), str::to_owned);
    let new = User { name: old.name.clone(), password, roles: Some(roles.into_iter().collect()) };
    if new == old {
        let message = "auth: User not updated. Use grant/revoke/password to update the user.";
        return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
    }
    Ok(new)
}

/// Applies a request to the existing role, if any, and returns the new role and the HTTP status.
pub fn apply_role_request(
    old: Option<Role>,
    request: &RoleDocument,
) -> Result<(Role, StatusCode), StatusError> {
    let name = &request.role;
    let empty = |request: &Option<Permissions>| request.as_ref().is_none_or(Permissions::is_empty);
    if empty(&request.grant) && empty(&request.revoke) {
        check_not_root(name)?;
        if old.is_some() {
            return Err(StatusError::conflict(format!("auth: Role {name} already exists.")));
        }
        let Permissions { read, write } = request.permissions.clone();
        return Ok((Role { name: name.clone(), read, write }, StatusCode::CREATED));
    }
    if !request.permissions.is_empty() {
        let message = "Role JSON contains both permissions and grant/revoke";
        return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
    }
    check_not_root(name)?;
    let missing = || StatusError::new(StatusCode::NOT_FOUND, format!("auth: Role {name} does not exist."));
    let old = old.ok_or_else(missing)?;
    let mut new = old.clone();
    if let Some(grant) = &request.grant {
        new.read = Some(granted(new.read, grant.read.as_deref(), "read")?);
        new.write = Some(granted(new.write, grant.write.as_deref(), "write")?);
    }
    if let Some(revoke) = &request.revoke {
        new.read = Some(revoked(new.read, revoke.read.as_deref()));
        new.write = Some(revoked(new.write, revoke.write.as_deref()));
    }
    if new == old {
        let message = "auth: Role not updated. Use grant/revoke to update the role.";
        return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
    }
    Ok((new, StatusCode::OK))
}

pub fn check_not_root(name: &str) -> Result<(), StatusError> {
    if name == ROOT {
        let message = format!("auth: Cannot modify role {name}: is root role.");
        return Err(StatusError::new(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}

fn granted(
    list: Option<Vec<String>>,
    added: Option<&[String]>,
    kind: &str,
) -> Result<Vec<String>, StatusError> {
    let mut list: BTreeSet<String> = list.into_iter().flatten().collect();
    for pattern in added.unwrap_or_default() {
        if !list.insert(pattern.clone()) {
            return Err(StatusError::conflict(format!(
                "auth: Granting duplicate {kind} permission {pattern}"
            )));
        }
    }
    Ok(list.into_iter().collect())
}

/// Removes patterns from a list. Revoking a pattern that was not granted is not an error.
fn revoked(list: Option<Vec<String>>, removed: Option<&[String]>) -> Vec<String> {
    let mut list: BTreeSet<String> = list.into_iter().flatten().collect();
    for pattern in removed.unwrap_or_default() {
        list.remove(pattern);
    }
    list.into_iter().collect()
}

/// Checks that authentication can be enabled.
pub fn check_can_enable(state: AuthState, has_root: bool) -> Result<(), StatusError> {
    if state.enabled {
        return Err(StatusError::conflict("auth: already enabled".to_owned()));
    }
    if !has_root {
        return Err(StatusError::conflict("auth: No root user available, please create one".to_owned()));
    }
    Ok(())
}

/// Checks a user against the storage limits.
pub fn check_user(user: &User) -> Result<(), StatusError> {
    check_name(&user.name)?;
    check_list(user.roles.as_deref(), AUTH_NAME_BYTES_MAX, "role")
}

/// Checks a role against the storage limits.
pub fn check_role(role: &Role) -> Result<(), StatusError> {
    check_name(&role.name)?;
    check_list(role.read.as_deref(), AUTH_PATTERN_BYTES_MAX, "pattern")?;
    check_list(role.write.as_deref(), AUTH_PATTERN_BYTES_MAX, "pattern")
}

fn check_name(name: &str) -> Result<(), StatusError> {
    check_limit(name.len(), AUTH_NAME_BYTES_MAX, "the name", "byte")
}

fn check_list(list: Option<&[String]>, bytes_max: usize, subject: &str) -> Result<(), StatusError> {
    let list = list.unwrap_or_default();
    check_limit(list.len(), AUTH_LIST_MAX, "a list", subject)?;
    let item = format!("a {subject}");
    list.iter().try_for_each(|text| check_limit(text.len(), bytes_max, &item, "byte"))
}

fn check_limit(count: usize, max: usize, subject: &str, unit: &str) -> Result<(), StatusError> {
    if count > max {
        let message = format!("auth: {subject} has {count} {unit}s; at most {max} are allowed");
        return Err(StatusError::new(StatusCode::BAD_REQUEST, message));
    }
    Ok(())
}

/// Returns whether `pattern` matches `key`. A pattern that ends in `*` matches all keys with the preceding
/// prefix.
fn matches(pattern: &str, key: &[u8], recursive: bool) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix.as_bytes()),
        // Only a pattern with `*` grants recursive access.
        None => !recursive && key == pattern.as_bytes(),
    }
}

/// Returns whether a role may read or write a key or, if `recursive` is set, its subtree.
pub fn allows(role: &Role, key: &[u8], write: bool, recursive: bool) -> bool {
    let patterns = if write { &role.write } else { &role.read };
    role.name == ROOT || patterns.iter().flatten().any(|pattern| matches(pattern, key, recursive))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(items: &[&str]) -> Option<Vec<String>> {
        Some(items.iter().map(|&item| item.to_owned()).collect())
    }

    fn request(name: &str) -> UserDocument {
        UserDocument { user: name.to_owned(), ..UserDocument::default() }
    }

    fn stored_user(name: &str, roles: Option<Vec<String>>) -> User {
        User { name: name.to_owned(), password: "h".to_owned(), roles }
    }

    #[test]
    fn user_requires_a_password_and_cannot_be_created_twice() {
        let error = apply_user_request(None, &request("u"), None).expect_err("a password is required");
        assert_eq!(
            error,
            StatusError::new(StatusCode::BAD_REQUEST, "auth: Cannot create user u with an empty password")
        );
        let created = apply_user_request(None, &request("u"), Some("h")).expect("the user is created");
        assert_eq!(created, (stored_user("u", None), StatusCode::CREATED));
        let with_roles = UserDocument { roles: texts(&["b", "a"]), ..request("u") };
        let created = apply_user_request(None, &with_roles, Some("h")).expect("the user is created");
        assert_eq!(created, (stored_user("u", texts(&["b", "a"])), StatusCode::OK));
        let again = apply_user_request(Some(stored_user("u", None)), &with_roles, Some("h"))
            .expect_err("the user already exists");
        assert_eq!(again, StatusError::new(StatusCode::CONFLICT, "auth: User u already exists."));
        let root = apply_user_request(None, &request("root"), Some("h")).expect("the user is created").0;
        assert_eq!(root.roles, texts(&["root"]));
    }

    #[test]
    fn roles_of_a_user_are_granted_and_revoked_as_sets() {
        let old = stored_user("u", texts(&["b"]));
        let grant = UserDocument { grant: vec!["a".to_owned()], ..request("u") };
        assert_eq!(
            apply_user_request(Some(old.clone()), &grant, None).expect("the role is granted").0.roles,
            texts(&["a", "b"])
        );
        let twice = UserDocument { grant: vec!["b".to_owned()], ..request("u") };
        assert_eq!(
            apply_user_request(Some(old.clone()), &twice, None).expect_err("the role is already granted").0,
            StatusCode::CONFLICT
        );
        let revoke = UserDocument { revoke: vec!["x".to_owned()], ..request("u") };
        assert_eq!(
            apply_user_request(Some(old.clone()), &revoke, None).expect_err("the role was not granted").1,
            "auth: Revoking ungranted role x for user u"
        );
        assert_eq!(
            apply_user_request(None, &grant, None).expect_err("the user does not exist").0,
            StatusCode::NOT_FOUND
        );
        let nothing = apply_user_request(Some(old.clone()), &request("u"), None)
            .expect_err("the request changes nothing");
        assert_eq!(nothing.0, StatusCode::BAD_REQUEST);
        let both = UserDocument { roles: texts(&["c"]), ..grant };
        assert_eq!(
            apply_user_request(Some(old), &both, None).expect_err("roles and grant cannot be combined").0,
            StatusCode::BAD_REQUEST
        );
    }

    #[test]
    fn roles_can_be_created_granted_and_revoked_except_root() {
        let request = |name: &str| RoleDocument { role: name.to_owned(), ..RoleDocument::default() };
        let some = |read: &[&str]| Some(Permissions { read: texts(read), write: None });
        let (created, status) = apply_role_request(None, &request("r")).expect("the role is created");
        assert_eq!((status, &created.read), (StatusCode::CREATED, &None));
        assert_eq!(
            apply_role_request(Some(created.clone()), &request("r")).expect_err("the role already exists").0,
            StatusCode::CONFLICT
        );
        let grant = RoleDocument { grant: some(&["/b", "/a"]), ..request("r") };
        let (granted, status) = apply_role_request(Some(created), &grant).expect("the patterns are granted");
        assert_eq!(
            (status, &granted.read, &granted.write),
            (StatusCode::OK, &texts(&["/a", "/b"]), &texts(&[]))
        );
        let again =
            apply_role_request(Some(granted.clone()), &grant).expect_err("the pattern is already granted");
        assert_eq!(again, StatusError::conflict("auth: Granting duplicate read permission /b".to_owned()));
        let revoke = RoleDocument { revoke: some(&["/x", "/a"]), ..request("r") };
        assert_eq!(
            apply_role_request(Some(granted.clone()), &revoke).expect("the patterns are revoked").0.read,
            texts(&["/b"])
        );
        let nothing = RoleDocument { revoke: some(&["/x"]), ..request("r") };
        assert_eq!(
            apply_role_request(Some(granted), &nothing).expect_err("the request changes nothing").0,
            StatusCode::BAD_REQUEST
        );
        assert_eq!(
            apply_role_request(None, &grant).expect_err("the role does not exist").0,
            StatusCode::NOT_FOUND
        );
        for document in [request(ROOT), RoleDocument { grant: some(&["/"]), ..request(ROOT) }] {
            assert_eq!(
                apply_role_request(None, &document).expect_err("the root role cannot be modified").0,
                StatusCode::FORBIDDEN
            );
        }
    }

    #[test]
    fn pattern_matches_one_key_or_a_prefix() {
        for (pattern, key, allows_key, allows_subtree) in [
            ("/a", "/a", true, false),
            ("/a", "/a/b", false, false),
            ("/a*", "/a", true, true),
            ("/a*", "/ab/c", true, true),
            ("/a/*", "/a/", true, true),
            ("/a/*", "/a", false, false),
            ("/a/*", "/b/a/", false, false),
            ("*", "", true, true),
            ("/*", "", false, false),
            ("", "", true, false),
            ("/*a", "/*a", true, false),
            ("/*a", "/xa", false, false),
        ] {
            let role = Role { name: "r".to_owned(), read: texts(&[pattern]), write: None };
            assert_eq!(allows(&role, key.as_bytes(), false, false), allows_key, "{pattern} {key}");
            assert_eq!(
                allows(&role, key.as_bytes(), false, true),
                allows_subtree,
                "{pattern} {key}, recursively"
            );
            assert!(
                !allows(&role, key.as_bytes(), true, false),
                "{pattern} {key}: read access does not imply write access"
            );
        }
        let root = Role { name: ROOT.to_owned(), ..Role::default() };
        assert!(allows(&root, b"/any", true, true));
    }

    #[test]
    fn oversized_record_is_rejected_with_its_limit() {
        let long = User { name: "n".repeat(AUTH_NAME_BYTES_MAX + 1), ..User::default() };
        assert!(check_user(&long).expect_err("the name is too long").1.contains("at most 255"));
        let many = Role { read: Some(vec!["/".to_owned(); AUTH_LIST_MAX + 1]), ..Role::default() };
        assert!(check_role(&many).expect_err("the list is too long").1.contains("at most 1000"));
    }
}
