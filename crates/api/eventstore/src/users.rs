//! Users, by gRPC and by HTTP: those that all APIs of the cluster share. Groups of this protocol are their roles.
//!
//! Invariants: only administrators change others, and see them; passwords are hashed before they go into the log, and none comes back;
//! while clients are asked who they are, one administrator is left who can come in.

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
use quorate_net::listener::{Body, RequestBody, TEXT, not_allowed, reply, whole};
use quorate_net::passwords::PASSWORD_BYTES_MAX;
use quorate_store::Tables;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::{ADMINS, Caller, Claim, OPERATORS, groups_of, roles_of};
use super::appending::Batch;
use super::http::{below, json_page};
use super::record::{Proposed, shown_id};
use super::refused::{Refused, TOO_BUSY};
use super::{Call, Config, EventStore, Incoming, Shared, only};

pub(super) const SERVICE: &str = "/event_store.client.users.Users/";
/// The stream that lists users, as clients know it.
const USERS: &str = "$users";
const TRIES: usize = 16;
/// A user in a request is at most this long.
const REQUEST_BYTES_MAX: usize = 1 << 20;

fn not_found(login: &str) -> Refused {
    Refused::told("user-not-found", Code::NotFound, format!("User '{login}' is not found."))
        .and("login-name", login)
}

fn conflict(login: &str) -> Refused {
    Refused::told("user-conflict", Code::FailedPrecondition, format!("User '{login}' already exists."))
        .and("login-name", login)
}

fn find(tables: &Tables, login: &str) -> Result<User, Refused> {
    accounts::user(tables, login).ok_or_else(|| not_found(login))
}

/// What a client says of a user.
struct Wanted {
    login: String,
    full_name: String,
    groups: Vec<String>,
}

impl Wanted {
    fn check(&self) -> Result<(), Refused> {
        let names = || self.groups.iter().chain([&self.login]);
        if names().any(|name| name.is_empty() || name.len() > AUTH_NAME_BYTES_MAX) {
            return Err(Refused::invalid(format!(
                "a login name, and that of a group, has from 1 to {AUTH_NAME_BYTES_MAX} bytes"
            )));
        }
        if self.full_name.len() > accounts::FULL_NAME_BYTES_MAX || self.groups.len() > AUTH_LIST_MAX {
            return Err(Refused::invalid(format!(
                "a full name has at most {} bytes, and a user at most {AUTH_LIST_MAX} groups",
                accounts::FULL_NAME_BYTES_MAX
            )));
        }
        Ok(())
    }
}

/// Whether somebody else can do everything if this user can't.
fn leaves_an_administrator(tables: &Tables, state: &UsersState, login: &str) -> Result<(), Refused> {
    let others = accounts::user_names(tables).into_iter().filter(|name| name != login);
    let mut others = others.filter_map(|name| accounts::user(tables, &name));
    let is_one = |user: User| !user.is_disabled && groups_of(&user.roles).iter().any(|group| group == ADMINS);
    if !state.enabled || others.any(is_one) {
        return Ok(());
    }
    let message = format!("'{login}' is the only administrator who can come in: make another one first");
    Err(grpc::Status::with(Code::FailedPrecondition, message).into())
}

/// Has the log take a change of the accounts. False: they are others by now.
async fn tell(handle: &MemberHandle, at: AuthRevision, change: UsersChange) -> Result<bool, Refused> {
    let command = keys::encode(&keys::Command::ChangeUsers { auth_revision, change });
    match handle.propose::<Keys>(command).await?.reply {
        keys::KeysResult::UsersChanged { .. } => Ok(true),
        keys::KeysResult::Rejected { error, .. } => Err(Refused::invalid(error.to_string())),
        _ => Ok(false),
    }
}

fn has_a_length(password: &str) -> bool {
    (1..=PASSWORD_BYTES_MAX).contains(&password.len())
}

impl Shared {
    async fn hashed(&self, password: &str) -> Result<String, Refused> {
        if !has_a_length(password) {
            return Err(Refused::invalid(format!("a password has from 1 to {PASSWORD_BYTES_MAX} bytes")));
        }
        let hash = self.passwords.hash(password.to_owned()).await.map_err(|_| TOO_BUSY)?;
        hash.ok_or_else(|| Refused::invalid("the password can't be hashed: take one without zero bytes"))
    }
}

impl Call {
    fn require(&self, may: bool) -> Result<(), Refused> {
        if may { Ok(()) } else { Err(Refused::access_denied()) }
    }

    fn is_self(&self, login: &str) -> bool {
        self.caller.name.as_deref() == Some(login)
    }

    /// Has accounts changed by who may do so, as they are then.
    async fn change(
        &self,
        may: impl Fn(&Caller) -> bool,
        wish: impl Fn(&Tables, &UsersState) -> Result<UsersChange, Refused>,
    ) -> Result<(), Refused> {
        for _ in 0..TRIES {
            self.fresh().await?;
            let caller = self.renewed(&self.caller)?;
            self.require(may(&caller))?;
            let (at, change) = {
                let tables = self.handle.store().read();
                let state = users_state(&tables);
                if caller.revision() != state.revision {
                    continue;
                }
                (state.revision, wish(&tables, &state)?)
            };
            if tell(&self.handle, at, change).await? {
                return Ok(());
            }
        }
        Err(TOO_BUSY.into())
    }

    async fn create_user(&self, wanted: Wanted, password: &str) -> Result<(), Refused> {
        self.require(self.caller.is_in(ADMINS))?;
        wanted.check()?;
        let password = Some(self.hashed(password).await?);
        let Wanted { login, full_name, groups } = wanted;
        let user = User { name: login, password, roles: roles_of(&groups), full_name, is_disabled: false };
        self.change(is_admin, |tables, _| match accounts::user(tables, &user.name) {
            Some(_) => Err(conflict(&user.name)),
            None => Ok(UsersChange::PutUser(user.clone())),
        })
        .await?;
        self.list_user(&user.name).await
    }

    /// Programs look for users in the stream of that name.
    async fn list_user(&self, login: &str) -> Result<(), Refused> {
        let id = quorate_tls::random().to_be_bytes();
        let data = Bytes::copy_from_slice(login.as_bytes());
        let proposed = Proposed::new(shown_id(&id, true), "$User", false, Bytes::new(), data);
        let mut batch = Batch::default();
        batch.add(self, USERS, proposed)?;
        self.of_node().append_to(USERS, ExpectedState::Any, batch).await.map(drop)
    }

    async fn update_user(&self, wanted: Wanted, password: &str) -> Result<(), Refused> {
        self.require(self.caller.is_in(ADMINS))?;
        wanted.check()?;
        let password = if password.is_empty() { None } else { Some(self.hashed(password).await?) };
        let roles = roles_of(&wanted.groups);
        self.change(is_admin, |tables, state| {
            let user = find(tables, &wanted.login)?;
            if !wanted.groups.iter().any(|group| group == ADMINS) {
                leaves_an_administrator(tables, state, &wanted.login)?;
            }
            let password = password.clone().or(user.password.clone());
            let full_name = wanted.full_name.clone();
            Ok(UsersChange::PutUser(User { password, full_name, roles: roles.clone(), ..user }))
        })
        .await
    }

    async fn remove_user(&self, login: &str) -> Result<(), Refused> {
        self.change(is_admin, |tables, state| {
            find(tables, login)?;
            leaves_an_administrator(tables, state, login)?;
            Ok(UsersChange::RemoveUser(login.to_owned()))
        })
        .await
    }

    async fn let_in(&self, login: &str, may_come: bool) -> Result<(), Refused> {
        self.change(is_admin, |tables, state| {
            let user = find(tables, login)?;
            if !may_come {
                leaves_an_administrator(tables, state, login)?;
            }
            Ok(UsersChange::PutUser(User { is_disabled: !may_come, ..user }))
        })
        .await
    }

    /// `current`: whoever changes its own password shows the old one.
    async fn set_password(&self, login: &str, current: Option<&str>, new: &str) -> Result<(), Refused> {
        let is_own = self.is_self(login) && current.is_some();
        self.require(self.caller.is_in(ADMINS) || is_own)?;
        if let Some(current) = current {
            let kept = find(&self.handle.store().read(), login)?.password.unwrap_or_default();
            let at = self.handle.feed().auth_check().revision;
            let is_right = self.passwords.check(at, login, current.as_bytes(), &kept).await;
            self.require(is_right.map_err(|_| TOO_BUSY)?)?;
        }
        let hash = self.hashed(new).await?;
        self.change(
            |caller| caller.is_in(ADMINS) || is_own,
            |tables, _| {
                Ok(UsersChange::PutUser(User { password: Some(hash.clone()), ..find(tables, login)? }))
            },
        )
        .await
    }

    /// One user, or all.
    async fn users(&self, login: &str) -> Result<Vec<User>, Refused> {
        self.fresh().await?;
        self.require(self.caller.is_in(ADMINS) || self.is_self(login))?;
        let tables = self.handle.store().read();
        if !login.is_empty() {
            return Ok(vec![find(&tables, login)?]);
        }
        let names = accounts::user_names(&tables).into_iter();
        Ok(names.filter_map(|name| accounts::user(&tables, &name)).collect())
    }

    pub(super) async fn users_call(&self, method: &str, messages: &mut Incoming) -> Result<Bytes, Refused> {
        let lacks_options = || Refused::invalid("the request has no options");
        match method {
            "Create" => {
                let wanted = only::<CreateReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let (login, full_name, groups) = (wanted.login_name, wanted.full_name, wanted.groups);
                self.create_user(Wanted { login, full_name, groups }, &wanted.password).await?;
            }
            "Update" => {
                let wanted = only::<UpdateReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let (login, full_name, groups) = (wanted.login_name, wanted.full_name, wanted.groups);
                self.update_user(Wanted { login, full_name, groups }, &wanted.password).await?;
            }
            "ChangePassword" => {
                let wanted = only::<ChangePasswordReq>(messages).await?.options.ok_or_else(lacks_options)?;
                let current = Some(wanted.current_password.as_str());
                self.set_password(&wanted.login_name, current, &wanted.new_password).await?;
            }
            "ResetPassword" => {
                let wanted = only::<ResetPasswordReq>(messages).await?.options.ok_or_else(lacks_options)?;
                self.set_password(&wanted.login_name, None, &wanted.new_password).await?;
            }
            "Delete" | "Disable" | "Enable" | "Details" => {
                let wanted = only::<LoginReq>(messages).await?.options.unwrap_or_default();
                let login = wanted.login_name.as_str();
                match method {
                    "Delete" => self.remove_user(login).await?,
                    "Details" => return Ok(details(self.users(login).await?)),
                    _ => self.let_in(login, method == "Enable").await?,
                }
            }
            _ => return Err(super::refused::UNIMPLEMENTED.into()),
        }
        Ok(grpc::framed(&Empty {}))
    }

    /// `/users` and what is below it.
    pub(super) async fn users_page(&self, request: Request<RequestBody>) -> Result<Response<Body>, Refused> {
        let (head, body) = request.into_parts();
        let parts = below(head.uri.path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let asked = async || -> Result<Asked, Refused> {
            let body = whole(body, REQUEST_BYTES_MAX, &self.config.bodies.share()).await;
            let body = body.map_err(|fault| Refused::invalid(fault.to_string()))?;
            if body.is_empty() {
                return Ok(Asked::default());
            }
            quorate_net::json::in_any_case(&body)
                .map_err(|error| Refused::invalid(format!("the body is no user in JSON: {error}")))
        };
        let wanted = |login: String, asked: &Asked| Wanted {
            login,
            full_name: asked.full_name.clone(),
            groups: asked.groups.clone(),
        };
        match (&head.method, &parts[..]) {
            (&Method::GET, []) => {
                let users: Vec<Value> = self.users("").await?.iter().map(shown).collect();
                return Ok(json_page(&json!({ "success": true, "error": "Success", "data": users })));
            }
            (&Method::GET, [login]) => {
                let own = self.caller.name.as_deref();
                let login = if *login == "$current" { own.ok_or_else(|| not_found(login))? } else { login };
                let user = self.users(login).await?.pop().ok_or_else(|| not_found(login))?;
                return Ok(json_page(&json!({ "success": true, "error": "Success", "data": shown(&user) })));
            }
            (&Method::POST, []) => {
                let asked = asked().await?;
                self.create_user(wanted(asked.login_name.clone(), &asked), &asked.password).await?;
                return Ok(reply(StatusCode::CREATED, TEXT, ""));
            }
            (&Method::PUT, [login]) => {
                let asked = asked().await?;
                self.update_user(wanted((*login).to_owned(), &asked), &asked.password).await?;
            }
            (&Method::DELETE, [login]) => {
                self.remove_user(login).await?;
                return Ok(reply(StatusCode::NO_CONTENT, TEXT, ""));
            }
            (&Method::POST, [login, "command", "enable"]) => self.let_in(login, true).await?,
            (&Method::POST, [login, "command", "disable"]) => self.let_in(login, false).await?,
            (&Method::POST, [login, "command", "reset-password"]) => {
                self.set_password(login, None, &asked().await?.new_password).await?;
            }
            (&Method::POST, [login, "command", "change-password"]) => {
                let asked = asked().await?;
                self.set_password(login, Some(&asked.current_password), &asked.new_password).await?;
            }
            _ => return Ok(not_allowed("GET, POST, PUT, DELETE")),
        }
        Ok(reply(StatusCode::OK, TEXT, ""))
    }
}

fn is_admin(caller: &Caller) -> bool {
    caller.is_in(ADMINS)
}

/// What a request of HTTP says of a user.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Asked {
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

fn shown(user: &User) -> Value {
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

/// The passwords of the accounts that a new cluster begins with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstAccounts {
    pub admin: String,
    /// Of `ops`.
    pub operator: String,
}

impl FirstAccounts {
    /// Whether users may have these passwords.
    #[must_use]
    pub fn are_possible(&self) -> bool {
        [&self.admin, &self.operator]
            .iter()
            .all(|password| has_a_length(password) && !password.contains('\0'))
    }
}

/// Makes the accounts `admin` and `ops` where a cluster has no accounts in force yet, and has clients asked who they are. All nodes may
/// do so at once. Returns once it is so, or the node has stopped.
pub async fn found_accounts(handle: MemberHandle, passwords: FirstAccounts) {
    const PAUSE: Duration = Duration::from_millis(200);
    let shared = EventStore::new(handle, Config::default()).shared;
    let call = Call { caller: Caller::default().into(), shared }.of_node();
    while call.handle.status().failed.is_none() {
        match call.found_next(&passwords).await {
            Ok(true) => return call.warn_of_known_passwords().await,
            Ok(false) => {}
            Err(refused) => {
                tracing::debug!(why = %refused.status.message, "the first accounts can't be made yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

impl Call {
    /// Says so for as long as it is true, whatever the node was started with.
    async fn warn_of_known_passwords(&self) {
        for name in ["admin", "ops"] {
            if self.caller(&Claim::Password(name.to_owned(), b"changeit".to_vec())).await.is_ok() {
                tracing::warn!(
                    "{name} has the password that everybody knows: POST /users/{name}/command/reset-password changes it"
                );
            }
        }
    }

    /// True: clients are asked who they are.
    async fn found_next(&self, passwords: &FirstAccounts) -> Result<bool, Refused> {
        self.fresh().await?;
        let (state, has) = {
            let tables = self.handle.store().read();
            (users_state(&tables), ["ops", "admin"].map(|name| accounts::user(&tables, name).is_some()))
        };
        if state.enabled {
            return Ok(true);
        }
        // The one who may do everything comes last: where he is, the other one was made.
        let missing = match has {
            [_, true] => None,
            [false, false] => Some(("ops", OPERATORS, &passwords.operator)),
            [true, false] => Some(("admin", ADMINS, &passwords.admin)),
        };
        let change = match missing {
            Some((name, group, password)) => UsersChange::PutUser(User {
                name: name.to_owned(),
                password: Some(self.hashed(password).await?),
                roles: roles_of(&[group.to_owned()]),
                ..User::default()
            }),
            None => {
                let secret = [quorate_tls::random().to_be_bytes(), quorate_tls::random().to_be_bytes()];
                UsersChange::Enable { secret: Bytes::copy_from_slice(secret.as_flattened()) }
            }
        };
        if tell(&self.handle, state.revision, change).await? {
            match missing {
                Some((name, ..)) => self.list_user(name).await?,
                None => {
                    tracing::info!("clients are asked who they are from now on; admin and ops can come in")
                }
            }
        }
        Ok(false)
    }
}
