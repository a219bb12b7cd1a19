//! The `/v2/auth` endpoints of etcd 2.3 and 3.4: users, roles, and enabling or disabling authentication.
//!
//! Invariants:
//!
//! - A change is validated against the records of one auth revision, and takes effect only if that revision
//!   is still current.
//! - Passwords are hashed before they enter the log, and no response contains one.

mod access;
mod document;
mod rules;

use http::{Method, Response, StatusCode, request};
use quorate_models::tree::{self, AuthChange, Role, User};
use quorate_net::listener::{Body, JSON, RequestBody, not_allowed, not_found, reply};

use self::document::{RoleDocument, UserDocument};
use super::errors::Error;
use super::json::array;
use super::routes::message_response;
use super::{Etcd2Thread, form};

pub(super) use self::access::{AUTH_ATTEMPTS_MAX, AccessDenied, RequiredPermission};
pub(super) use self::rules::StatusError;

/// The maximum body size of a request for a user or a role.
const REQUEST_BYTES_MAX: usize = 1 << 20;

impl From<Error> for StatusError {
    fn from(error: Error) -> Self {
        Self(error.status(), error.cause.into_owned())
    }
}

impl From<AccessDenied> for StatusError {
    fn from(denied: AccessDenied) -> Self {
        match denied {
            AccessDenied::Unauthorized => Self::new(StatusCode::UNAUTHORIZED, "Insufficient credentials"),
            AccessDenied::Busy => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "too many passwords are being checked; try again")
            }
        }
    }
}

/// The resource that a path under `/v2/auth` identifies.
enum AuthResource<'a> {
    Enable,
    Users,
    User(&'a str),
    Roles,
    Role(&'a str),
}

/// A validated change, with the status and body to return once it is applied.
type PlannedChange = Result<(AuthChange, StatusCode, String), StatusError>;

/// Looks up a role. The root role is built in and has no record.
fn find_role(tables: &quorate_store::Tables, name: &str) -> Option<Role> {
    if name == rules::ROOT { Some(rules::root_role()) } else { tree::role(tables, name) }
}

impl Etcd2Thread {
    /// Handles `/v2/auth` and the paths under it.
    pub(super) async fn handle_auth(
        &self,
        head: &request::Parts,
        path: &[u8],
        body: RequestBody,
    ) -> Response<Body> {
        let Ok(path) = std::str::from_utf8(path) else { return not_found() };
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let (resource, methods) = match *parts {
            ["enable"] if !path.ends_with('/') => (AuthResource::Enable, "GET,PUT,DELETE"),
            ["users"] => (AuthResource::Users, "GET"),
            ["users", user] => (AuthResource::User(user), "GET,PUT,DELETE"),
            ["roles"] => (AuthResource::Roles, "GET"),
            ["roles", role] => (AuthResource::Role(role), "GET,PUT,DELETE"),
            ["users" | "roles", ..] => return message_response(StatusCode::BAD_REQUEST, "Invalid path"),
            _ => return not_found(),
        };
        if !methods.split(',').any(|method| method == head.method.as_str()) {
            return not_allowed(methods);
        }
        match self.execute_auth_request(head, &resource, body).await {
            // An unauthorized client does not get the cluster ID.
            Err(StatusError(status @ StatusCode::UNAUTHORIZED, message)) => {
                message_response(status, &message)
            }
            Err(StatusError(status, message)) => self.with_cluster_id(message_response(status, &message)),
            Ok((status, body)) => self.with_cluster_id(reply(status, JSON, body)),
        }
    }

    async fn execute_auth_request(
        &self,
        head: &request::Parts,
        resource: &AuthResource<'_>,
        body: RequestBody,
    ) -> Result<(StatusCode, String), StatusError> {
        let is_public = matches!(resource, AuthResource::Enable) && head.method == Method::GET;
        if head.method == Method::GET {
            self.wait_until_readable().await?;
            if !is_public {
                self.authorize(head, &RequiredPermission::Root).await?;
            }
            return self.read_resource(resource).map(|text| (StatusCode::OK, text));
        }
        self.authorize(head, &RequiredPermission::Root).await?;
        let request = self.parse_change(head, resource, body).await?;
        for _ in 0..AUTH_ATTEMPTS_MAX {
            // Validate against all previously acknowledged writes. If the records change later, the command
            // has no effect and the loop retries.
            let authorization = self.authorize_linearizable(head, &RequiredPermission::Root).await?;
            let (change, status, text) = self.plan_change(&request)?;
            let command = tree::Command::ChangeAuth { auth_revision: authorization.revision, change };
            match self.propose_as(authorization.user.as_deref(), &command).await?.reply {
                tree::TreeResult::AuthChanged { .. } => return Ok((status, text)),
                tree::TreeResult::Rejected { error, .. } => {
                    return Err(StatusError::new(StatusCode::FORBIDDEN, format!("auth: {error}")));
                }
                _ => {}
            }
        }
        let message = "auth: users or roles kept changing while the request was being authorized; try again";
        Err(StatusError::new(StatusCode::SERVICE_UNAVAILABLE, message))
    }

    // ---- reads ----

    fn read_resource(&self, resource: &AuthResource<'_>) -> Result<String, StatusError> {
        let tables = self.handle().store().read();
        let stored = |name: &str| find_role(&tables, name);
        let missing = |kind: &str, name: &str| {
            StatusError::new(StatusCode::NOT_FOUND, format!("auth: {kind} {name} does not exist."))
        };
        let json = match resource {
            AuthResource::Enable => format!(r#"{{"enabled":{}}}"#, tree::auth_state(&tables).enabled),
            AuthResource::Role(name) => {
                RoleDocument::from(stored(name).ok_or_else(|| missing("Role", name))?).json()
            }
            AuthResource::Roles => {
                let mut names = tree::role_names(&tables);
                names.push(rules::ROOT.to_owned());
                names.sort();
                let roles = names.iter().filter_map(|name| stored(name)).collect();
                format!(r#"{{"roles":{}}}"#, document::roles_json(roles))
            }
            AuthResource::User(name) => {
                let user = tree::user(&tables, name).ok_or_else(|| missing("User", name))?;
                let names = rules::with_root_role(user).roles.unwrap_or_default();
                let roles: Result<Vec<Role>, StatusError> =
                    names.iter().map(|name| stored(name).ok_or_else(|| missing("Role", name))).collect();
                document::user_json(name, roles?)
            }
            AuthResource::Users => {
                let names = tree::user_names(&tables);
                let users = names.iter().map(|name| {
                    let user = tree::user(&tables, name).map(rules::with_root_role).unwrap_or_default();
                    // A role that does not exist grants nothing and is omitted.
                    let roles = user.roles.iter().flatten().filter_map(|role| stored(role)).collect();
                    document::user_json(name, roles)
                });
                let users = if names.is_empty() { "null".to_owned() } else { array(users) };
                format!(r#"{{"users":{users}}}"#)
            }
        };
        Ok(json + "\n")
    }

    // ---- changes ----

    async fn parse_change<'a>(
        &self,
        head: &request::Parts,
        resource: &AuthResource<'a>,
        body: RequestBody,
    ) -> Result<AuthRequest<'a>, StatusError> {
        let is_delete = head.method == Method::DELETE;
        let bad_request = |message| Err(StatusError::new(StatusCode::BAD_REQUEST, message));
        Ok(match resource {
            AuthResource::Enable => AuthRequest::Enable(!is_delete),
            AuthResource::User(name) if is_delete => AuthRequest::DeleteUser(name),
            AuthResource::Role(name) if is_delete => AuthRequest::DeleteRole(name),
            AuthResource::User(name) => {
                let body = form::read_body(body, REQUEST_BYTES_MAX, &self.body_reservation(head)).await?;
                let Some(request) = UserDocument::read(&body) else {
                    return bad_request("Invalid JSON in request body.");
                };
                if request.user != *name {
                    return bad_request("User JSON name does not match the name in the URL");
                }
                let hash = self.hash_password(&request.password).await?;
                AuthRequest::PutUser(request, hash)
            }
            AuthResource::Role(name) => {
                let body = form::read_body(body, REQUEST_BYTES_MAX, &self.body_reservation(head)).await?;
                let Some(request) = RoleDocument::read(&body) else {
                    return bad_request("Invalid JSON in request body.");
                };
                if request.role != *name {
                    return bad_request("Role JSON name does not match the name in the URL");
                }
                AuthRequest::PutRole(request)
            }
            AuthResource::Users | AuthResource::Roles => {
                unreachable!("the user and role lists accept only GET")
            }
        })
    }

    async fn hash_password(&self, password: &str) -> Result<Option<String>, StatusError> {
        if password.is_empty() {
            return Ok(None);
        }
        let bad_request = |message| Err(StatusError::new(StatusCode::BAD_REQUEST, message));
        if password.len() > rules::PASSWORD_BYTES_MAX {
            return bad_request(format!(
                "auth: the password has {} bytes; the limit is {}",
                password.len(),
                rules::PASSWORD_BYTES_MAX
            ));
        }
        match self.shared.passwords.hash(password.to_owned()).await.map_err(AccessDenied::from)? {
            Some(hash) => Ok(Some(hash)),
            None => bad_request("auth: cannot hash the password; it must not contain NUL bytes".to_owned()),
        }
    }

    /// Validates a request against the current records and returns the resulting change.
    fn plan_change(&self, request: &AuthRequest<'_>) -> PlannedChange {
        let tables = self.handle().store().read();
        let state = tree::auth_state(&tables);
        let user = |name: &str| tree::user(&tables, name);
        let empty_body = String::new;
        Ok(match request {
            AuthRequest::Enable(true) => {
                rules::check_can_enable(state, user(rules::ROOT).is_some())?;
                (AuthChange::Enable { role: Some(rules::guest_role()) }, StatusCode::OK, empty_body())
            }
            AuthRequest::Enable(false) if !state.enabled => {
                return Err(StatusError::new(StatusCode::CONFLICT, "auth: already disabled"));
            }
            AuthRequest::Enable(false) => (AuthChange::Disable, StatusCode::OK, empty_body()),
            AuthRequest::DeleteUser(name) => {
                if state.enabled && *name == rules::ROOT {
                    let message = "auth: Cannot delete root user while auth is enabled.";
                    return Err(StatusError::new(StatusCode::FORBIDDEN, message));
                }
                if user(name).is_none() {
                    let message = format!("auth: User {name} does not exist");
                    return Err(StatusError::new(StatusCode::NOT_FOUND, message));
                }
                (AuthChange::RemoveUser((*name).to_owned()), StatusCode::OK, empty_body())
            }
            AuthRequest::DeleteRole(name) => {
                rules::check_not_root(name)?;
                if tree::role(&tables, name).is_none() {
                    let message = format!("auth: Role {name} doesn't exist.");
                    return Err(StatusError::new(StatusCode::NOT_FOUND, message));
                }
                (AuthChange::RemoveRole((*name).to_owned()), StatusCode::OK, empty_body())
            }
            AuthRequest::PutUser(request, hash) => {
                let old = user(&request.user).map(rules::with_root_role);
                let (new, status): (User, _) = rules::apply_user_request(old, request, hash.as_deref())?;
                rules::check_user(&new)?;
                let text = document::changed_user_json(&new);
                (AuthChange::PutUser(new), status, text)
            }
            AuthRequest::PutRole(request) => {
                let (new, status) = rules::apply_role_request(tree::role(&tables, &request.role), request)?;
                rules::check_role(&new)?;
                let text = if status == StatusCode::CREATED {
                    request.json()
                } else {
                    RoleDocument::from(new.clone()).json()
                };
                (AuthChange::PutRole(new), status, text + "\n")
            }
        })
    }
}

/// A requested change. It is parsed, and its password hashed, only once across retries.
enum AuthRequest<'a> {
    Enable(bool),
    DeleteUser(&'a str),
    DeleteRole(&'a str),
    PutUser(UserDocument, Option<String>),
    PutRole(RoleDocument),
}
