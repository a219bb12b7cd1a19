//! The `Auth` service: users, roles, and enabling or disabling authentication.
//!
//! Invariants:
//!
//! - A change is validated against the records of one auth revision, and takes effect only if that revision
//!   is still current.
//! - Passwords are hashed before they enter the log, and no response contains one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_models::accounts::{self, Access, Permission, Role, User, UsersChange, UsersState, users_state};
use quorate_models::keys::{Command, KeysResult};
use quorate_models::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX};
use quorate_net::passwords::{HasherOverloaded, PASSWORD_BYTES_MAX};
use quorate_store::Tables;

use super::access::{AUTH_ATTEMPTS_MAX, AuthenticatedUser, CallContext, ROOT, RequiredPermission};
use super::call::UnaryResponse;
use super::errors::{
    AUTH_FAILED, AUTH_NOT_ENABLED, Code, INVALID_AUTH_MANAGEMENT, JWT_VERIFY_ONLY, PERMISSION_NOT_GIVEN,
    PERMISSION_NOT_GRANTED, ROLE_EMPTY, ROLE_EXISTS, ROLE_NOT_FOUND, ROLE_NOT_GRANTED, ROOT_ROLE_MISSING,
    ROOT_USER_MISSING, Status, TIMED_OUT, TOO_MANY_REQUESTS, USER_EMPTY, USER_EXISTS, USER_NOT_FOUND,
};
use super::methods::Method;
use super::{grpc, user_records};

impl From<HasherOverloaded> for Status {
    fn from(_: HasherOverloaded) -> Self {
        TOO_MANY_REQUESTS
    }
}

/// The change that a request requires, given the current records. `None` means that nothing needs to change.
type PlannedChange = Result<Option<UsersChange>, Status>;

fn find_user(tables: &Tables, name: &str) -> Result<User, Status> {
    accounts::user(tables, name).ok_or(USER_NOT_FOUND)
}

fn find_role(tables: &Tables, name: &str) -> Result<Role, Status> {
    accounts::role(tables, name).ok_or(ROLE_NOT_FOUND)
}

fn check_name(name: &str, empty_error: Status) -> Result<(), Status> {
    if name.is_empty() {
        return Err(empty_error);
    }
    if name.len() > AUTH_NAME_BYTES_MAX {
        let text = format!("etcdserver: a name must not be longer than {AUTH_NAME_BYTES_MAX} bytes");
        return Err(Status::with(Code::InvalidArgument, text));
    }
    Ok(())
}

fn check_list_len(len: usize, items: &str) -> Result<(), Status> {
    if len > AUTH_LIST_MAX {
        let text = format!("etcdserver: at most {AUTH_LIST_MAX} {items} are allowed");
        return Err(Status::with(Code::InvalidArgument, text));
    }
    Ok(())
}

macro_rules! only_header {
    ($self:ident, $response:ident) => {
        Ok(UnaryResponse::message(&pb::$response { header: Some($self.current_header()) }))
    };
}

impl CallContext<'_> {
    /// Executes a call of the `Auth` service.
    pub(super) async fn handle_auth_call(
        &self,
        method: Method,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        match method {
            Method::AuthEnable => {
                self.enable_auth().await?;
                only_header!(self, AuthEnableResponse)
            }
            Method::AuthDisable => {
                self.change_users(|_, state| Ok(state.enabled.then_some(UsersChange::Disable))).await?;
                only_header!(self, AuthDisableResponse)
            }
            Method::AuthStatus => {
                self.handle().read_index().await?;
                let state = users_state(&self.handle().store().read());
                Ok(UnaryResponse::message(&pb::AuthStatusResponse {
                    header: Some(self.current_header()),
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
            | Method::UserRevokeRole => self.handle_user_call(method, message).await,
            _ => self.handle_role_call(method, message).await,
        }
    }

    /// Checks that the caller is root, and applies the change that `plan` derives from the current records.
    async fn change_users(&self, plan: impl Fn(&Tables, &UsersState) -> PlannedChange) -> Result<(), Status> {
        for _ in 0..AUTH_ATTEMPTS_MAX {
            // Validate against all previously acknowledged writes. If the records change later, the command
            // has no effect and the loop retries.
            self.handle().read_index().await?;
            let caller = self.authorize(&RequiredPermission::Root).await?;
            let (auth_revision, change) = {
                let tables = self.handle().store().read();
                let state = users_state(&tables);
                if state.enabled != caller.is_some()
                    || caller.as_ref().is_some_and(|caller| caller.revision != state.revision)
                {
                    continue;
                }
                (state.revision, plan(&tables, &state)?)
            };
            let Some(change) = change else { return Ok(()) };
            let user = caller.as_ref().map(|caller| caller.name.as_str());
            match self.shared.propose_as(None, user, &Command::ChangeUsers { auth_revision, change }).await? {
                KeysResult::UsersChanged { .. } => return Ok(()),
                KeysResult::StaleAuth { .. } => {}
                KeysResult::Rejected { error, .. } => return Err(error.into()),
                other => return Err(super::kv::unexpected_result(&other)),
            }
        }
        Err(TIMED_OUT)
    }

    async fn enable_auth(&self) -> Result<(), Status> {
        let secret = user_records::secret()?;
        self.change_users(|tables, state| {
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

    /// Exchanges a password for a token.
    ///
    /// Without a quorum, the password is checked against this member's own records, so that an operator can still
    /// diagnose it. If the password has been changed elsewhere, the token stops working once this member learns
    /// of that, exactly as a token that was issued earlier does.
    async fn authenticate(&self, request: &pb::AuthenticateRequest) -> Result<UnaryResponse, Status> {
        if quorate_admin::health::confirm_quorum(self.handle()).await.is_ok() {
            return self.issue_token(request).await;
        }
        match self.issue_token(request).await {
            // This member may merely lag behind the creation of the user, so an election gets time to finish.
            Err(rejection) if rejection == AUTH_FAILED => {
                match tokio::time::timeout(
                    2 * self.shared.config.election_timeout,
                    self.handle().read_index(),
                )
                .await
                {
                    Ok(Ok(_)) => self.issue_token(request).await,
                    _ => Err(super::errors::NO_LEADER),
                }
            }
            result => result,
        }
    }

    async fn issue_token(&self, request: &pb::AuthenticateRequest) -> Result<UnaryResponse, Status> {
        let access = &self.shared.access;
        let Some(lookup) = access.lookup_user(self.handle(), &request.name) else {
            return Err(AUTH_NOT_ENABLED);
        };
        if !lookup.as_ref().is_ok_and(|(caller, _)| caller.permissions.password.is_some()) {
            access.passwords.verify_dummy(&request.name, request.password.as_bytes()).await?;
        }
        let Ok((caller, secret)) = lookup else { return Err(AUTH_FAILED) };
        let Some(stored_hash) = &caller.permissions.password else { return Err(AUTH_FAILED) };
        let password = request.password.as_bytes();
        if !access.passwords.verify(&caller.name, password, stored_hash).await? {
            return Err(AUTH_FAILED);
        }
        if let Some(jwt) = access.jwt() {
            let token = jwt.issue(&caller.name, caller.revision.0).ok_or(JWT_VERIFY_ONLY)?;
            return Ok(UnaryResponse::message(&pb::AuthenticateResponse {
                header: Some(self.current_header()),
                token,
            }));
        }
        let (caller, secret) =
            if secret.is_empty() { self.generate_secret(caller).await? } else { (caller, secret) };
        let token = access.issue_token(&secret, &caller).ok_or(AUTH_FAILED)?;
        Ok(UnaryResponse::message(&pb::AuthenticateResponse { header: Some(self.current_header()), token }))
    }

    /// Generates the token signing secret. A cluster restored from a backup has none until the first token is
    /// requested.
    async fn generate_secret(
        &self,
        mut caller: AuthenticatedUser,
    ) -> Result<(AuthenticatedUser, Bytes), Status> {
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let change = UsersChange::Enable { secret: user_records::secret()? };
            let command = Command::ChangeUsers { auth_revision: caller.revision, change };
            if let KeysResult::Rejected { error, .. } =
                self.shared.propose_as(None, Some(&caller.name), &command).await?
            {
                return Err(error.into());
            }
            // Another member may have generated the secret concurrently, so read the one that took effect.
            let lookup =
                self.shared.access.lookup_user(self.handle(), &caller.name).ok_or(AUTH_NOT_ENABLED)?;
            let (refreshed, secret) = lookup.map_err(|_| AUTH_FAILED)?;
            if !secret.is_empty() {
                return Ok((refreshed, secret));
            }
            caller = refreshed;
        }
        Err(TIMED_OUT)
    }

    /// Returns the password hash to store: the one in the request, or a new one. Only root may call this,
    /// because hashing is expensive.
    async fn password_hash(&self, password: &str, encoded_hash: &str) -> Result<String, Status> {
        self.authorize(&RequiredPermission::Root).await?;
        let invalid = |text: &'static str| Status::new(Code::InvalidArgument, text);
        if password.is_empty() && !encoded_hash.is_empty() {
            let hash = STANDARD.decode(encoded_hash).ok().and_then(|hash| String::from_utf8(hash).ok());
            return hash
                .filter(|hash| hash.starts_with("$2") && hash.len() == BCRYPT_BYTES)
                .ok_or(invalid("etcdserver: hashedPassword is not the base64 form of a bcrypt hash"));
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(invalid("bcrypt: password length exceeds 72 bytes"));
        }
        let hash = self.shared.access.passwords.hash(password.to_owned()).await?;
        hash.ok_or(invalid("etcdserver: cannot hash the password; it must not contain NUL bytes"))
    }

    async fn handle_user_call(&self, method: Method, message: Bytes) -> Result<UnaryResponse, Status> {
        match method {
            Method::UserAdd => {
                let request: pb::AuthUserAddRequest = grpc::decode(message)?;
                check_name(&request.name, USER_EMPTY)?;
                let password = if request.options.is_some_and(|options| options.no_password) {
                    None
                } else {
                    Some(self.password_hash(&request.password, &request.hashed_password).await?)
                };
                self.change_users(|tables, _| add_user(tables, &request.name, password.as_deref())).await?;
                only_header!(self, AuthUserAddResponse)
            }
            Method::UserGet => {
                let request: pb::AuthUserGetRequest = grpc::decode(message)?;
                self.handle().read_index().await?;
                self.authorize(&RequiredPermission::User(&request.name)).await?;
                let roles = find_user(&self.handle().store().read(), &request.name)?.roles;
                Ok(UnaryResponse::message(&pb::AuthUserGetResponse {
                    header: Some(self.current_header()),
                    roles,
                }))
            }
            Method::UserList => {
                self.handle().read_index().await?;
                let users = accounts::user_names(&self.handle().store().read());
                Ok(UnaryResponse::message(&pb::AuthUserListResponse {
                    header: Some(self.current_header()),
                    users,
                }))
            }
            Method::UserDelete => {
                let request: pb::AuthUserDeleteRequest = grpc::decode(message)?;
                self.change_users(|tables, state| delete_user(tables, state, &request.name)).await?;
                only_header!(self, AuthUserDeleteResponse)
            }
            Method::UserChangePassword => {
                let request: pb::AuthUserChangePasswordRequest = grpc::decode(message)?;
                let hash = self.password_hash(&request.password, &request.hashed_password).await?;
                self.change_users(|tables, _| change_password(tables, &request.name, &hash)).await?;
                only_header!(self, AuthUserChangePasswordResponse)
            }
            Method::UserGrantRole => {
                let request: pb::AuthUserGrantRoleRequest = grpc::decode(message)?;
                self.change_users(|tables, _| grant_role(tables, &request)).await?;
                only_header!(self, AuthUserGrantRoleResponse)
            }
            _ => {
                let request: pb::AuthUserRevokeRoleRequest = grpc::decode(message)?;
                self.change_users(|tables, state| revoke_role(tables, state, &request)).await?;
                only_header!(self, AuthUserRevokeRoleResponse)
            }
        }
    }

    async fn handle_role_call(&self, method: Method, message: Bytes) -> Result<UnaryResponse, Status> {
        match method {
            Method::RoleAdd => {
                let request: pb::AuthRoleAddRequest = grpc::decode(message)?;
                check_name(&request.name, ROLE_EMPTY)?;
                self.change_users(|tables, _| add_role(tables, &request.name)).await?;
                only_header!(self, AuthRoleAddResponse)
            }
            Method::RoleGet => {
                let request: pb::AuthRoleGetRequest = grpc::decode(message)?;
                self.handle().read_index().await?;
                self.authorize(&RequiredPermission::Role(&request.role)).await?;
                let mut role = find_role(&self.handle().store().read(), &request.role)?;
                if role.name == ROOT {
                    let all = Permission { access: Access::ReadWrite, key: Bytes::new(), end: "\0".into() };
                    role.permissions = vec![all];
                }
                let perm = role.permissions.into_iter().map(user_records::permission_message).collect();
                Ok(UnaryResponse::message(&pb::AuthRoleGetResponse {
                    header: Some(self.current_header()),
                    perm,
                }))
            }
            Method::RoleList => {
                self.handle().read_index().await?;
                let roles = accounts::role_names(&self.handle().store().read());
                Ok(UnaryResponse::message(&pb::AuthRoleListResponse {
                    header: Some(self.current_header()),
                    roles,
                }))
            }
            Method::RoleDelete => {
                let request: pb::AuthRoleDeleteRequest = grpc::decode(message)?;
                self.change_users(|tables, state| delete_role(tables, state, &request.role)).await?;
                only_header!(self, AuthRoleDeleteResponse)
            }
            Method::RoleGrantPermission => {
                let request: pb::AuthRoleGrantPermissionRequest = grpc::decode(message)?;
                let permission = user_records::permission(request.perm.ok_or(PERMISSION_NOT_GIVEN)?)?;
                // Reject a permission that covers no key, so that the client does not assume that it granted
                // access.
                if !permission.covers_keys() {
                    return Err(INVALID_AUTH_MANAGEMENT);
                }
                self.change_users(|tables, _| grant_permission(tables, &request.name, &permission)).await?;
                only_header!(self, AuthRoleGrantPermissionResponse)
            }
            Method::RoleRevokePermission => {
                let request: pb::AuthRoleRevokePermissionRequest = grpc::decode(message)?;
                self.change_users(|tables, _| revoke_permission(tables, &request)).await?;
                only_header!(self, AuthRoleRevokePermissionResponse)
            }
            other => Err(super::errors::not_supported(other.entry().path)),
        }
    }
}

/// The length of every bcrypt hash.
const BCRYPT_BYTES: usize = 60;

fn add_user(tables: &Tables, name: &str, password: Option<&str>) -> PlannedChange {
    if accounts::user(tables, name).is_some() {
        return Err(USER_EXISTS);
    }
    let (name, password) = (name.to_owned(), password.map(str::to_owned));
    Ok(Some(UsersChange::PutUser(User { name, password, ..User::default() })))
}

fn delete_user(tables: &Tables, state: &UsersState, name: &str) -> PlannedChange {
    if state.enabled && name == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    find_user(tables, name)?;
    Ok(Some(UsersChange::RemoveUser(name.to_owned())))
}

fn change_password(tables: &Tables, name: &str, hash: &str) -> PlannedChange {
    let user = find_user(tables, name)?;
    // A user who was created without a password never gets one.
    let password = user.password.is_some().then(|| hash.to_owned());
    Ok(Some(UsersChange::PutUser(User { password, ..user })))
}

fn grant_role(tables: &Tables, request: &pb::AuthUserGrantRoleRequest) -> PlannedChange {
    let mut user = find_user(tables, &request.user)?;
    // The root role is built in and needs no record.
    if request.role != ROOT {
        find_role(tables, &request.role)?;
    }
    if user.roles.contains(&request.role) {
        return Ok(None);
    }
    user.roles.push(request.role.clone());
    check_list_len(user.roles.len(), "roles per user")?;
    Ok(Some(UsersChange::PutUser(user)))
}

fn revoke_role(
    tables: &Tables,
    state: &UsersState,
    request: &pb::AuthUserRevokeRoleRequest,
) -> PlannedChange {
    if state.enabled && request.name == ROOT && request.role == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    let mut user = find_user(tables, &request.name)?;
    let index = user.roles.iter().position(|role| *role == request.role);
    user.roles.remove(index.ok_or(ROLE_NOT_GRANTED)?);
    Ok(Some(UsersChange::PutUser(user)))
}

fn add_role(tables: &Tables, name: &str) -> PlannedChange {
    if accounts::role(tables, name).is_some() {
        return Err(ROLE_EXISTS);
    }
    Ok(Some(UsersChange::PutRole(Role { name: name.to_owned(), permissions: Vec::new() })))
}

fn delete_role(tables: &Tables, state: &UsersState, name: &str) -> PlannedChange {
    if state.enabled && name == ROOT {
        return Err(INVALID_AUTH_MANAGEMENT);
    }
    find_role(tables, name)?;
    Ok(Some(UsersChange::RemoveRole(name.to_owned())))
}

fn grant_permission(tables: &Tables, name: &str, permission: &Permission) -> PlannedChange {
    let mut role = find_role(tables, name)?;
    role.permissions.retain(|old| old.key != permission.key || old.end != permission.end);
    role.permissions.push(permission.clone());
    check_list_len(role.permissions.len(), "permissions per role")?;
    Ok(Some(UsersChange::PutRole(role)))
}

fn revoke_permission(tables: &Tables, request: &pb::AuthRoleRevokePermissionRequest) -> PlannedChange {
    let mut role = find_role(tables, &request.role)?;
    let is_match = |old: &Permission| old.key == request.key && old.end == request.range_end;
    let index = role.permissions.iter().position(is_match);
    role.permissions.remove(index.ok_or(PERMISSION_NOT_GRANTED)?);
    Ok(Some(UsersChange::PutRole(role)))
}
