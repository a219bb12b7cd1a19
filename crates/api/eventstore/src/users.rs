//! User management over gRPC and HTTP. The users are shared by all of the cluster's APIs, and this protocol's
//! groups are their roles.
//!
//! Invariants:
//!
//! - Only administrators can view or change other users.
//! - Passwords are hashed before they enter the log, and are never returned.
//! - While authentication is enabled, at least one enabled administrator remains.

use std::time::Duration;

use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::users::{
    ChangePasswordReq, CreateReq, DetailsResp, LoginReq, ResetPasswordReq, UpdateReq, details_resp,
};
use quorate_member::MemberHandle;
use quorate_models::accounts::{self, User, UsersChange, UsersState, users_state};
use quorate_models::keys::{self, Keys};
use quorate_models::streams::ExpectedState;
use quorate_models::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AuthRevision};
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, RequestBody, TEXT, not_allowed, read_full_body, reply};
use quorate_net::passwords::PASSWORD_BYTES_MAX;
use quorate_store::Tables;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::{ADMINS, Caller, Credentials, OPERATORS, groups_of, roles_of};
use super::appending::AppendBatch;
use super::error::{EventStoreError, TOO_BUSY};
use super::http::{json_page, segments_after_first};
use super::record::{ProposedEvent, id_to_wire};
use super::{CallContext, Config, EventStore, EventStoreState, RequestMessages, read_unary};

pub(super) const SERVICE: &str = "/event_store.client.users.Users/";
/// The stream in which clients expect users to be listed.
const USERS: &str = "$users";
const ATTEMPTS_MAX: usize = 16;
/// The maximum size of an HTTP request body that describes a user.
const REQUEST_BYTES_MAX: usize = 1 << 20;

fn not_found(login: &str) -> EventStoreError {
    EventStoreError::with_exception("user-not-found", Code::NotFound, format!("User '{login}' is not found."))
        .with_trailer("login-name", login)
}

fn conflict(login: &str) -> EventStoreError {
    EventStoreError::with_exception(
        "user-conflict",
        Code::FailedPrecondition,
        format!("User '{login}' already exists."),
    )
    .with_trailer("login-name", login)
}

fn find_user(tables: &Tables, login: &str) -> Result<User, EventStoreError> {
    accounts::user(tables, login).ok_or_else(|| not_found(login))
}

/// The user details in a create or update request.
struct UserDetails {
    login: String,
    full_name: String,
    groups: Vec<String>,
}

impl UserDetails {
    fn check(&self) -> Result<(), EventStoreError> {
        let names = || self.groups.iter().chain([&self.login]);
        if names().any(|name| name.is_empty() || name.len() > AUTH_NAME_BYTES_MAX) {
            return Err(EventStoreError::invalid(format!(
                "login names and group names must be between 1 and {AUTH_NAME_BYTES_MAX} bytes long"
            )));
        }
        if self.full_name.len() > accounts::FULL_NAME_BYTES_MAX || self.groups.len() > AUTH_LIST_MAX {
            return Err(EventStoreError::invalid(format!(
                "a full name may have at most {} bytes, and a user at most {AUTH_LIST_MAX} groups",
                accounts::FULL_NAME_BYTES_MAX
            )));
        }
        Ok(())
    }
}

/// Checks that an enabled administrator other than `login` exists, if authentication is enabled.
fn check_other_admin_exists(tables: &Tables, state: &UsersState, login: &str) -> Result<(), EventStoreError> {
    let others = accounts::user_names(tables).into_iter().filter(|name| name != login);
    let mut others = others.filter_map(|name| accounts::user(tables, &name));
    let is_enabled_admin =
        |user: User| !user.is_disabled && groups_of(&user.roles).iter().any(|group| group == ADMINS);
    if !state.enabled || others.any(is_enabled_admin) {
        return Ok(());
    }
    let message = format!("'{login}' is the only enabled administrator; create another one first");
    Err(grpc::Status::with(Code::FailedPrecondition, message).into())
}

/// Proposes a change to users. Returns false if the auth revision is no longer `auth_revision`.
async fn propose_users_change(
    handle: &MemberHandle,
    user: Option<&str>,
    auth_revision: AuthRevision,
    change: UsersChange,
) -> Result<bool, EventStoreError> {
    let command = keys::Command::ChangeUsers { auth_revision, change };
    let record = quorate_admin::audit::KeysAudit::begin(handle, "eventstore", user, &command);
    let result = handle.propose::<Keys>(keys::encode(&command)).await;
    record.finish(&result);
    match result?.reply {
        keys::KeysResult::UsersChanged { .. } => Ok(true),
        keys::KeysResult::Rejected { error, .. } => Err(EventStoreError::invalid(error.to_string())),
        _ => Ok(false),
    }
}

/// Appends a user whom the admin API created to the `$users` stream.
pub(super) async fn list_new_user(shared: std::sync::Arc<EventStoreState>, login: String) {
    let call = CallContext { caller: Caller::default().into(), shared };
    if let Err(error) = call.append_to_users_stream(&login).await {
        tracing::warn!(login, error = %error.status.message, "the user exists, but is not listed in the stream $users");
    }
}

fn has_valid_length(password: &str) -> bool {
    (1..=PASSWORD_BYTES_MAX).contains(&password.len())
}

impl EventStoreState {
    async fn hash_password(&self, password: &str) -> Result<String, EventStoreError> {
        if !has_valid_length(password) {
            return Err(EventStoreError::invalid(format!(
                "a password must be between 1 and {PASSWORD_BYTES_MAX} bytes long"
            )));
        }
        let hash = self.passwords.hash(password.to_owned()).await.map_err(|_| TOO_BUSY)?;
        hash.ok_or_else(|| {
            EventStoreError::invalid("cannot hash the password; it must not contain zero bytes")
        })
    }
}

impl CallContext {
    fn require(&self, is_allowed: bool) -> Result<(), EventStoreError> {
        if is_allowed { Ok(()) } else { Err(EventStoreError::access_denied()) }
    }

    fn is_self(&self, login: &str) -> bool {
        self.caller.name.as_deref() == Some(login)
    }

    /// Authorizes, builds and proposes a change against the current users, retrying if they change
    /// concurrently.
    async fn change_users(
        &self,
        is_allowed: impl Fn(&Caller) -> bool,
        build_change: impl Fn(&Tables, &UsersState) -> Result<UsersChange, EventStoreError>,
    ) -> Result<(), EventStoreError> {
        for _ in 0..ATTEMPTS_MAX {
            self.read_index().await?;
            let caller = self.refresh_caller(&self.caller)?;
            self.require(is_allowed(&caller))?;
            let (auth_revision, change) = {
                let tables = self.handle.store().read();
                let state = users_state(&tables);
                if caller.revision() != state.revision {
                    continue;
                }
                (state.revision, build_change(&tables, &state)?)
            };
            if propose_users_change(&self.handle, caller.name.as_deref(), auth_revision, change).await? {
                return Ok(());
            }
        }
        Err(TOO_BUSY.into())
    }

    async fn create_user(&self, requested: UserDetails, password: &str) -> Result<(), EventStoreError> {
        self.require(self.caller.is_in(ADMINS))?;
        requested.check()?;
        let password = Some(self.hash_password(password).await?);
        let UserDetails { login, full_name, groups } = requested;
        let user = User { name: login, password, roles: roles_of(&groups), full_name, is_disabled: false };
        self.change_users(is_admin, |tables, _| match accounts::user(tables, &user.name) {
            Some(_) => Err(conflict(&user.name)),
            None => Ok(UsersChange::PutUser(user.clone())),
        })
        .await?;
        self.append_to_users_stream(&user.name).await
    }

    /// Appends the user to the `$users` stream, where client programs look for users.
    async fn append_to_users_stream(&self, login: &str) -> Result<(), EventStoreError> {
        let id = quorate_tls::random().to_be_bytes();
        let data = Bytes::copy_from_slice(login.as_bytes());
        let proposed = ProposedEvent::new(id_to_wire(&id, true), "$User", false, Bytes::new(), data);
        let mut batch = AppendBatch::default();
        batch.add(self, proposed)?;
        self.as_node().append_to(USERS, ExpectedState::Any, batch).await.map(drop)
    }

    async fn update_user(&self, requested: UserDetails, password: &str) -> Result<(), EventStoreError> {
        self.require(self.caller.is_in(ADMINS))?;
        requested.check()?;
        let password = if password.is_empty() { None } else { Some(self.hash_password(password).await?) };
        let roles = roles_of(&requested.groups);
        self.change_users(is_admin, |tables, state| {
            let user = find_user(tables, &requested.login)?;
            if !requested.groups.iter().any(|group| group == ADMINS) {
                check_other_admin_exists(tables, state, &requested.login)?;
            }
            let password = password.clone().or(user.password.clone());
            let full_name = requested.full_name.clone();
            Ok(UsersChange::PutUser(User { password, full_name, roles: roles.clone(), ..user }))
        })
        .await
    }

    async fn remove_user(&self, login: &str) -> Result<(), EventStoreError> {
        self.change_users(is_admin, |tables, state| {
            find_user(tables, login)?;
            check_other_admin_exists(tables, state, login)?;
            Ok(UsersChange::RemoveUser(login.to_owned()))
        })
        .await
    }

    async fn set_enabled(&self, login: &str, enabled: bool) -> Result<(), EventStoreError> {
        self.change_users(is_admin, |tables, state| {
            let user = find_user(tables, login)?;
            if !enabled {
                check_other_admin_exists(tables, state, login)?;
            }
            Ok(UsersChange::PutUser(User { is_disabled: !enabled, ..user }))
        })
        .await
    }

    /// Sets a user's password. Users who change their own must supply the old one in `current`.
    async fn set_password(
        &self,
        login: &str,
        current: Option<&str>,
        new: &str,
    ) -> Result<(), EventStoreError> {
        let is_own = self.is_self(login) && current.is_some();
        self.require(self.caller.is_in(ADMINS) || is_own)?;
        if let Some(current) = current {
            let stored_hash = find_user(&self.handle.store().read(), login)?.password.unwrap_or_default();
            let is_correct = self.passwords.verify(login, current.as_bytes(), &stored_hash).await;
            self.require(is_correct.map_err(|_| TOO_BUSY)?)?;
        }
        let hash = self.hash_password(new).await?;
        self.change_users(
            |caller| caller.is_in(ADMINS) || is_own,
            |tables, _| {
                Ok(UsersChange::PutUser(User { password: Some(hash.clone()), ..find_user(tables, login)? }))
            },
        )
        .await
    }

    /// Returns one user, or all users if `login` is empty.
    async fn users(&self, login: &str) -> Result<Vec<User>, EventStoreError> {
        self.read_index().await?;
        self.require(self.caller.is_in(ADMINS) || self.is_self(login))?;
        let tables = self.handle.store().read();
        if !login.is_empty() {
            return Ok(vec![find_user(&tables, login)?]);
        }
        let names = accounts::user_names(&tables).into_iter();
        Ok(names.filter_map(|name| accounts::user(&tables, &name)).collect())
    }

    pub(super) async fn users_call(
        &self,
        method: &str,
        messages: &mut RequestMessages,
    ) -> Result<Bytes, EventStoreError> {
        let lacks_options = || EventStoreError::invalid("the request has no options");
        match method {
            "Create" => {
                let requested = read_unary::<CreateReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let (login, full_name, groups) =
                    (requested.login_name, requested.full_name, requested.groups);
                self.create_user(UserDetails { login, full_name, groups }, &requested.password).await?;
            }
            "Update" => {
                let requested = read_unary::<UpdateReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let (login, full_name, groups) =
                    (requested.login_name, requested.full_name, requested.groups);
                self.update_user(UserDetails { login, full_name, groups }, &requested.password).await?;
            }
            "ChangePassword" => {
                let requested =
                    read_unary::<ChangePasswordReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let current = Some(requested.current_password.as_str());
                self.set_password(&requested.login_name, current, &requested.new_password).await?;
            }
            "ResetPassword" => {
                let requested =
                    read_unary::<ResetPasswordReq>(messages).await?.options.ok_or_else(lacks_options)?;
                self.set_password(&requested.login_name, None, &requested.new_password).await?;
            }
            "Delete" | "Disable" | "Enable" | "Details" => {
                let requested = read_unary::<LoginReq>(messages).await?.options.unwrap_or_default();
                let login = requested.login_name.as_str();
                match method {
                    "Delete" => self.remove_user(login).await?,
                    "Details" => return Ok(details(self.users(login).await?)),
                    _ => self.set_enabled(login, method == "Enable").await?,
                }
            }
            _ => return Err(super::error::UNIMPLEMENTED.into()),
        }
        Ok(grpc::framed(&Empty {}))
    }

    /// Serves `/users` and its subpaths.
    pub(super) async fn users_page(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, EventStoreError> {
        let (head, body) = request.into_parts();
        let parts = segments_after_first(head.uri.path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let parsed_body = async || -> Result<UserRequestBody, EventStoreError> {
            let body = read_full_body(body, REQUEST_BYTES_MAX, &self.config.bodies.reservation()).await;
            let body = body.map_err(|body_error| EventStoreError::invalid(body_error.to_string()))?;
            if body.is_empty() {
                return Ok(UserRequestBody::default());
            }
            quorate_net::json::from_slice_case_insensitive(&body).map_err(|error| {
                EventStoreError::invalid(format!("the body is not a valid JSON user: {error}"))
            })
        };
        let requested = |login: String, parsed_body: &UserRequestBody| UserDetails {
            login,
            full_name: parsed_body.full_name.clone(),
            groups: parsed_body.groups.clone(),
        };
        match (&head.method, &parts[..]) {
            (&Method::GET, []) => {
                let users: Vec<Value> = self.users("").await?.iter().map(user_json).collect();
                return Ok(json_page(&json!({ "success": true, "error": "Success", "data": users })));
            }
            (&Method::GET, [login]) => {
                let caller_name = self.caller.name.as_deref();
                let login =
                    if *login == "$current" { caller_name.ok_or_else(|| not_found(login))? } else { login };
                let user = self.users(login).await?.pop().ok_or_else(|| not_found(login))?;
                return Ok(json_page(
                    &json!({ "success": true, "error": "Success", "data": user_json(&user) }),
                ));
            }
            (&Method::POST, []) => {
                let parsed_body = parsed_body().await?;
                self.create_user(
                    requested(parsed_body.login_name.clone(), &parsed_body),
                    &parsed_body.password,
                )
                .await?;
                return Ok(reply(StatusCode::CREATED, TEXT, ""));
            }
            (&Method::PUT, [login]) => {
                let parsed_body = parsed_body().await?;
                self.update_user(requested((*login).to_owned(), &parsed_body), &parsed_body.password).await?;
            }
            (&Method::DELETE, [login]) => {
                self.remove_user(login).await?;
                return Ok(reply(StatusCode::NO_CONTENT, TEXT, ""));
            }
            (&Method::POST, [login, "command", "enable"]) => self.set_enabled(login, true).await?,
            (&Method::POST, [login, "command", "disable"]) => self.set_enabled(login, false).await?,
            (&Method::POST, [login, "command", "reset-password"]) => {
                self.set_password(login, None, &parsed_body().await?.new_password).await?;
            }
            (&Method::POST, [login, "command", "change-password"]) => {
                let parsed_body = parsed_body().await?;
                self.set_password(login, Some(&parsed_body.current_password), &parsed_body.new_password)
                    .await?;
            }
            _ => return Ok(not_allowed("GET, POST, PUT, DELETE")),
        }
        Ok(reply(StatusCode::OK, TEXT, ""))
    }
}

fn is_admin(caller: &Caller) -> bool {
    caller.is_in(ADMINS)
}

/// The body of an HTTP request about a user.
#[derive(Default, Deserialize)]
#[serde(default)]
struct UserRequestBody {
    #[serde(rename = "loginname")]
    login_name: String,
    #[serde(rename = "fullname")]
    full_name: String,
    groups: Vec<String>,
    password: String,
    #[serde(rename = "currentpassword")]
    current_password: String,
    #[serde(rename = "newpassword")]
    new_password: String,
}

fn user_json(user: &User) -> Value {
    json!({
        "loginName": user.name,
        "fullName": user.full_name,
        "groups": groups_of(&user.roles),
        "disabled": user.is_disabled,
    })
}

fn details(users: Vec<User>) -> Bytes {
    let message = |user: User| {
        let details = details_resp::UserDetails {
            groups: groups_of(&user.roles),
            login_name: user.name,
            full_name: user.full_name,
            last_updated: None,
            disabled: user.is_disabled,
        };
        grpc::framed(&DetailsResp { user_details: Some(details) })
    };
    users.into_iter().map(message).collect::<Vec<_>>().concat().into()
}

/// The passwords of the initial accounts of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialAccounts {
    /// The password of `admin`.
    pub admin: String,
    /// The password of `ops`.
    pub operator: String,
}

impl InitialAccounts {
    /// Returns whether both passwords are valid.
    #[must_use]
    pub fn are_valid(&self) -> bool {
        [&self.admin, &self.operator]
            .iter()
            .all(|password| has_valid_length(password) && !password.contains('\0'))
    }
}

/// Creates the accounts `admin` and `ops` and enables authentication, unless it is already enabled. All nodes
/// may run this concurrently. Returns when authentication is enabled or the node has stopped.
pub async fn bootstrap_accounts(handle: MemberHandle, passwords: InitialAccounts) {
    const PAUSE: Duration = Duration::from_millis(200);
    let shared = EventStore::new(handle, Config::default()).shared;
    let call = CallContext { caller: Caller::default().into(), shared }.as_node();
    while call.handle.status().failed.is_none() {
        match call.bootstrap_step(&passwords).await {
            Ok(true) => return call.warn_about_default_passwords().await,
            Ok(false) => {}
            Err(step_error) => {
                tracing::debug!(error = %step_error.status.message, "cannot create the initial accounts yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

impl CallContext {
    /// Warns if an account still has the default password, regardless of this node's configuration.
    async fn warn_about_default_passwords(&self) {
        for name in ["admin", "ops"] {
            if self.authenticate(&Credentials::Password(name.to_owned(), b"changeit".to_vec())).await.is_ok()
            {
                tracing::warn!(
                    "{name} still has the default password; change it with POST \
                     /users/{name}/command/reset-password"
                );
            }
        }
    }

    /// Performs the next step of creating the initial accounts. Returns true once authentication is enabled.
    async fn bootstrap_step(&self, passwords: &InitialAccounts) -> Result<bool, EventStoreError> {
        self.read_index().await?;
        let (state, exists) = {
            let tables = self.handle.store().read();
            (users_state(&tables), ["ops", "admin"].map(|name| accounts::user(&tables, name).is_some()))
        };
        if state.enabled {
            return Ok(true);
        }
        // `admin` is created last, so if it exists, `ops` has already been created.
        let missing = match exists {
            [_, true] => None,
            [false, false] => Some(("ops", OPERATORS, &passwords.operator)),
            [true, false] => Some(("admin", ADMINS, &passwords.admin)),
        };
        let change = match missing {
            Some((name, group, password)) => UsersChange::PutUser(User {
                name: name.to_owned(),
                password: Some(self.hash_password(password).await?),
                roles: roles_of(&[group.to_owned()]),
                ..User::default()
            }),
            None => {
                let secret = [quorate_tls::random().to_be_bytes(), quorate_tls::random().to_be_bytes()];
                UsersChange::Enable { secret: Bytes::copy_from_slice(secret.as_flattened()) }
            }
        };
        if propose_users_change(&self.handle, None, state.revision, change).await? {
            match missing {
                Some((name, ..)) => self.append_to_users_stream(name).await?,
                None => {
                    tracing::info!("authentication is enabled; the initial users are admin and ops")
                }
            }
        }
        Ok(false)
    }
}
