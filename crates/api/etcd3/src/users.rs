//! Service Auth: users, roles, and whether clients are asked who they are.
//!
//! Invariants: a change is judged by the records of one revision and takes effect on those alone; passwords are hashed
//! before they go into the log, and none comes back in an answer.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_models::accounts::{self, Access, Permission, Role, User, UsersChange, UsersState, users_state};
use quorate_models::keys::{Command, KeysResult};
use quorate_models::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX};
use quorate_net::passwords::{Busy, PASSWORD_BYTES_MAX};
use quorate_store::Tables;

use super::access::{Call, Need, ROOT, TRIES_MAX, Who};
use super::call::Answer;
use super::errors::{
    AUTH_FAILED, AUTH_NOT_ENABLED, Code, INVALID_AUTH_MANAGEMENT, JWT_VERIFY_ONLY, PERMISSION_NOT_GIVEN,
    PERMISSION_NOT_GRANTED, ROLE_EMPTY, ROLE_EXISTS, ROLE_NOT_FOUND, ROLE_NOT_GRANTED, ROOT_ROLE_MISSING,
    ROOT_USER_MISSING, Status, TIMED_OUT, TOO_MANY_REQUESTS, USER_EMPTY, USER_EXISTS, USER_NOT_FOUND,
};
use super::methods::Method;
use super::{grpc, user_records};

impl From<Busy> for Status {
    fn from(_: Busy) -> Self {
        TOO_MANY_REQUESTS
    }
}

/// A change that a request comes to with the records as they are; `None`: all is as it asks for.
type Wished = Result<Option<UsersChange>, Status>;

fn user_of(tables: &Tables, name: &str) -> Result<User, Status> {
    accounts::user(tables, name).ok_or(USER_NOT_FOUND)
}

fn role_of(tables: &Tables, name: &str) -> Result<Role, Status> {
    accounts::role(tables, name).ok_or(ROLE_NOT_FOUND)
}

fn check_name(name: &str, empty: Status) -> Result<(), Status> {
    if name.is_empty() {
        return Err(empty);
    }
    if name.len() > AUTH_NAME_BYTES_MAX {
        let text = format!("etcdserver: a name has at most {AUTH_NAME_BYTES_MAX} bytes");
        return Err(Status::with(Code::InvalidArgument, text));
    }
    Ok(())
}

fn check_list(len: usize, what: &str) -> Result<(), Status> {
    if len > AUTH_LIST_MAX {
        let text = format!("etcdserver: at most {AUTH_LIST_MAX} {what} are possible");
        return Err(Status::with(Code::InvalidArgument, text));
    }
    Ok(())
}

macro_rules! only_header {
    ($self:ident, $response:ident) => {
        Ok(Answer::message(&pb::$response { header: Some($self.header_now()) }))
    };
}

impl Call<'_> {
    /// Carries out a call of the service.
    pub(super) async fn users(&self, method: Method, message: Bytes) -> Result<Answer, Status> {
        match method {
            Method::AuthEnable => {
                self.enable().await?;
                only_header!(self, AuthEnableResponse)
            }
            Method::AuthDisable => {
                self.change(|_, state| Ok(state.enabled.then_some(UsersChange::Disable))).await?;
                only_header!(self, AuthDisableResponse)
            }
            Method::AuthStatus => {
                self.handle().read_index().await?;
                let state = users_state(&self.handle().store().read());
                Ok(Answer::message(&pb::AuthStatusResponse {
                    header: Some(self.header_now()),
                    enabled: state.enabled,
                    auth_revision: state.revision.0,
                }))
            }
            Method::Authenticate => self.authenticate(&grpc::decode(message)?).await,
            Method::UserAdd
            | Method::UserGet
            | Method::UserList
            | Method::UserDelete
            | Method::UserChangePassword
            | Method::UserGrantRole
            | Method::UserRevokeRole => self.of_users(method, message).await,
            _ => self.of_roles(method, message).await,
        }
    }

    /// Has the records changed by who may do so.
    async fn change(&self, wish: impl Fn(&Tables, &UsersState) -> Wished) -> Result<(), Status> {
        for _ in 0..TRIES_MAX {
            // Judged by all that was acknowledged before, and refused unchanged by anything later.
            self.handle().read_index().await?;
            let who = self.authorise(&Need::Root).await?;
            let (at, change) = {
                let tables = self.handle().store().read();
                let state = users_state(&tables);
                if state.enabled != who.is_some() || who.is_some_and(|who| who.revision != state.revision) {
                    continue;
                }
                (state.revision, wish(&tables, &state)?)
            };
            let Some(change) = change else { return Ok(()) };
            match self.shared.propose_as(None, &Command::ChangeUsers { auth_revision: at, change }).await? {
                KeysResult::UsersChanged { current, .. } => {
                    tracing::info!(revision = current.0, "users or roles changed");
                    return Ok(());
                }
                KeysResult::StaleAuth { .. } => {}
                KeysResult::Rejected { error, .. } => return Err(error.into()),
                other => return Err(super::kv::unexpected(&other)),
            }
        }
        Err(TIMED_OUT)
    }

    async fn enable(&self) -> Result<(), Status> {
        let secret = user_records::secret()?;
        self.change(|tables, state| {
            if state.enabled {
                return Ok(None);
            }
            let root = accounts::user(tables, ROOT).ok_or(ROOT_USER_MISSING)?;
            if !root.roles.iter().any(|role| role == ROOT) {
                return Err(ROOT_ROLE_MISSING);
            }
            Ok(Some(UsersChange::Enable { secret: secret.clone() }))
        })
        .await
    }

    async fn authenticate(&self, request: &pb::AuthenticateRequest) -> Result<Answer, Status> {
        self.handle().read_index().await?;
        let access = &self.shared.access;
        let Some(found) = access.rights(self.handle(), &request.name) else { return Err(AUTH_NOT_ENABLED) };
        if !found.as_ref().is_ok_and(|(who, _)| who.rights.password.is_some()) {
            access.passwords.check_in_vain(&request.name).await?;
        }
        let Ok((who, secret)) = found else { return Err(AUTH_FAILED) };
        let Some(kept) = &who.rights.password else { return Err(AUTH_FAILED) };
        let given = request.password.as_bytes();
        if !access.passwords.check(who.revision, &who.name, given, kept).await? {
            return Err(AUTH_FAILED);
        }
        if let Some(jwt) = access.jwt() {
            let token = jwt.give(&who.name, who.revision.0).ok_or(JWT_VERIFY_ONLY)?;
            return Ok(Answer::message(&pb::AuthenticateResponse { header: Some(self.header_now()), token }));
        }
        let (who, secret) = if secret.is_empty() { self.draw_secret(who).await? } else { (who, secret) };
        let token = access.token(&secret, &who).ok_or(AUTH_FAILED)?;
        Ok(Answer::message(&pb::AuthenticateResponse { header: Some(self.header_now()), token }))
    }

    /// A cluster that was made of a backup has nothing to sign tokens with before the first is asked for.
    async fn draw_secret(&self, mut who: Who) -> Result<(Who, Bytes), Status> {
        for _ in 0..TRIES_MAX {
            let change = UsersChange::Enable { secret: user_records::secret()? };
            let command = Command::ChangeUsers { auth_revision: who.revision, change };
            if let KeysResult::Rejected { error, .. } = self.shared.propose_as(None, &command).await? {
                return Err(error.into());
            }
            // Another member may have drawn it meanwhile.
            let found = self.shared.access.rights(self.handle(), &who.name).ok_or(AUTH_NOT_ENABLED)?;
            let (known, secret) = found.map_err(|_| AUTH_FAILED)?;
            if !secret.is_empty() {
                return Ok((known, secret));
            }
            who = known;
        }
        Err(TIMED_OUT)
    }

    /// What is kept of a password: the hash that came with the request, or one that is made here, for root alone: it takes long.
    async fn hashed(&self, password: &str, hashed: &str) -> Result<String, Status> {
        self.authorise(&Need::Root).await?;
        let invalid = |text: &'static str| Status::new(Code::InvalidArgument, text);
        if password.is_empty() && !hashed.is_empty() {
            let hash = STANDARD.decode(hashed).ok().and_then(|hash| String::from_utf8(hash).ok());
            return hash
                .filter(|hash| hash.starts_with("$2") && hash.len() == BCRYPT_BYTES)
                .ok_or(invalid("etcdserver: hashedPassword is not the base64 form of a bcrypt hash"));
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(invalid("bcrypt: password length exceeds 72 bytes"));
        }
        let hash = self.shared.access.passwords.hash(password.to_owned()).await?;
        hash.ok_or(invalid("etcdserver: the password can't be hashed; take one without zero bytes"))
    }

    async fn of_users(&self, method: Method, message: Bytes) -> Result<Answer, Status> {
        match method {
            Method::UserAdd => {
                let request: pb::AuthUserAddRequest = grpc::decode(message)?;
                check_name(&request.name, USER_EMPTY)?;
                let password = if request.options.is_some_and(|options| options.no_password) {
                    None
                } else {
                    Some(self.hashed(&request.password, &request.hashed_password).await?)
                };
                self.change(|tables, _| add_user(tables, &request.name, password.as_deref())).await?;
                only_header!(self, AuthUserAddResponse)
            }
            Method::UserGet => {
                let request: pb::AuthUserGetRequest = grpc::decode(message)?;
                self.handle().read_index().await?;
                self.authorise(&Need::User(&request.name)).await?;
                let roles = user_of(&self.handle().store().read(), &request.name)?.roles;
                Ok(Answer::message(&pb::AuthUserGetResponse { header: Some(self.header_now()), roles }))
            }
            Method::UserList => {
                self.handle().read_index().await?;
                let users = accounts::user_names(&self.handle().store().read());
                Ok(Answer::message(&pb::AuthUserListResponse { header: Some(self.header_now()), users }))
            }
            Method::UserDelete => {
                let request: pb::AuthUserDeleteRequest = grpc::decode(message)?;
                self.change(|tables, state| delete_user(tables, state, &request.name)).await?;
                only_header!(self, AuthUserDeleteResponse)
            }
            Method::UserChangePassword => {
                let request: pb::AuthUserChangePasswordRequest = grpc::decode(message)?;
                let hash = self.hashed(&request.password, &request.hashed_password).await?;
                self.change(|tables, _| change_password(tables, &request.name, &hash)).await?;
                only_header!(self, AuthUserChangePasswordResponse)
            }
            Method::UserGrantRole => {
                let request: pb::AuthUserGrantRoleRequest = grpc::decode(message)?;
                self.change(|tables, _| grant_role(tables, &request)).await?;
                only_header!(self, AuthUserGrantRoleResponse)
            }
            _ => {
                let request: pb::AuthUserRevokeRoleRequest = grpc::decode(message)?;
                self.change(|tables, state| revoke_role(tables, state, &request)).await?;
                only_header!(self, AuthUserRevokeRoleResponse)
            }
        }
    }

    async fn of_roles(&self, method: Method, message: Bytes) -> Result<Answer, Status> {
        match method {
            Method::RoleAdd => {
                let request: pb::AuthRoleAddRequest = grpc::decode(message)?;
                check_name(&request.name, ROLE_EMPTY)?;
                self.change(|tables, _| add_role(tables, &request.name)).await?;
                only_header!(self, AuthRoleAddResponse)
            }
            Method::RoleGet => {
                let request: pb::AuthRoleGetRequest = grpc::decode(message)?;
                self.handle().read_index().await?;
                self.authorise(&Need::Role(&request.role)).await?;
                let mut role = role_of(&self.handle().store().read(), &request.role)?;
                if role.name == ROOT {
                    let all = Permission { access: Access::ReadWrite, key: Bytes::new(), end: "\0".into() };
                    role.permissions = vec![all];
                }
                let perm = role.permissions.into_iter().map(user_records::permission_message).collect();
                Ok(Answer::message(&pb::AuthRoleGetResponse { header: Some(self.header_now()), perm }))
            }
            Method::RoleList => {
                self.handle().read_index().await?;
                let roles = accounts::role_names(&self.handle().store().read());
                Ok(Answer::message(&pb::AuthRoleListResponse { header: Some(self.header_now()), roles }))
            }
            Method::RoleDelete => {
                let request: pb::AuthRoleDeleteRequest = grpc::decode(message)?;
                self.change(|tables, state| delete_role(tables, state, &request.role)).await?;
                only_header!(self, AuthRoleDeleteResponse)
            }
            Method::RoleGrantPermission => {
                let request: pb::AuthRoleGrantPermissionRequest = grpc::decode(message)?;
                let permission = user_records::permission(request.perm.ok_or(PERMISSION_NOT_GIVEN)?)?;
                // Nobody is to believe that a right was given where no key has it.
                if !permission.covers_keys() {
                    return Err(INVALID_AUTH_MANAGEMENT);
                }
                self.change(|tables, _| grant_permission(tables, &request.name, &permission)).await?;
                only_header!(self, AuthRoleGrantPermissionResponse)
            }
            Method::RoleRevokePermission => {
                let request: pb::AuthRoleRevokePermissionRequest = grpc::decode(message)?;
                self.change(|tables, _| revoke_permission(tables, &request)).await?;
                only_header!(self, AuthRoleRevokePermissionResponse)
            }
            other => Err(super::errors::not_supported(other.entry().path)),
        }
    }
}

/// The length of every bcrypt hash.
const BCRYPT_BYTES: usize = 60;

fn add_user(tables: &Tables, name: &str, password: Option<&str>) -> Wished {
    if accounts::user(tables, name).is_some() {
        return Err(USER_EXISTS);
    }
    let (name, password) = (name.to_owned(), password.map(str::to_owned));
    Ok(Some(UsersChange::PutUser(User { name, password, ..User::default() })))
}

fn delete_user(tables: &Tables, state: &UsersState, name: &str) -> Wished {
    if state.enabled && name == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    user_of(tables, name)?;
    Ok(Some(UsersChange::RemoveUser(name.to_owned())))
}

fn change_password(tables: &Tables, name: &str, hash: &str) -> Wished {
    let user = user_of(tables, name)?;
    // Who was made without a password stays so.
    let password = user.password.is_some().then(|| hash.to_owned());
    Ok(Some(UsersChange::PutUser(User { password, ..user })))
}

fn grant_role(tables: &Tables, request: &pb::AuthUserGrantRoleRequest) -> Wished {
    let mut user = user_of(tables, &request.user)?;
    // The role that may do everything needs no record.
    if request.role != ROOT {
        role_of(tables, &request.role)?;
    }
    if user.roles.contains(&request.role) {
        return Ok(None);
    }
    user.roles.push(request.role.clone());
    check_list(user.roles.len(), "roles of a user")?;
    Ok(Some(UsersChange::PutUser(user)))
}

fn revoke_role(tables: &Tables, state: &UsersState, request: &pb::AuthUserRevokeRoleRequest) -> Wished {
    if state.enabled && request.name == ROOT && request.role == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    let mut user = user_of(tables, &request.name)?;
    let at = user.roles.iter().position(|role| *role == request.role);
    user.roles.remove(at.ok_or(ROLE_NOT_GRANTED)?);
    Ok(Some(UsersChange::PutUser(user)))
}

fn add_role(tables: &Tables, name: &str) -> Wished {
    if accounts::role(tables, name).is_some() {
        return Err(ROLE_EXISTS);
    }
    Ok(Some(UsersChange::PutRole(Role { name: name.to_owned(), permissions: Vec::new() })))
}

fn delete_role(tables: &Tables, state: &UsersState, name: &str) -> Wished {
    if state.enabled && name == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    role_of(tables, name)?;
    Ok(Some(UsersChange::RemoveRole(name.to_owned())))
}

fn grant_permission(tables: &Tables, name: &str, permission: &Permission) -> Wished {
    let mut role = role_of(tables, name)?;
    role.permissions.retain(|old| old.key != permission.key || old.end != permission.end);
    role.permissions.push(permission.clone());
    check_list(role.permissions.len(), "permissions of a role")?;
    Ok(Some(UsersChange::PutRole(role)))
}

fn revoke_permission(tables: &Tables, request: &pb::AuthRoleRevokePermissionRequest) -> Wished {
    let mut role = role_of(tables, &request.role)?;
    let is_it = |old: &Permission| old.key == request.key && old.end == request.range_end;
    let at = role.permissions.iter().position(is_it);
    role.permissions.remove(at.ok_or(PERMISSION_NOT_GRANTED)?);
    Ok(Some(UsersChange::PutRole(role)))
}
