//! Authentication and authorization for all calls of the etcd v3 API.
//!
//! Invariants:
//!
//! - While authentication is disabled, a check costs one memory load.
//! - A successful check carries the auth revision at which it was made, and `apply` rejects a command with an
//!   outdated auth revision.
//! - A client is never rejected because this member has not caught up with the records.

mod jwt;
mod permissions;
mod tokens;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::http::header::AUTHORIZATION;
use ::http::request::Parts;
use bytes::Bytes;
use quorate_admin::audit::KeysAudit;
use quorate_member::MemberHandle;
use quorate_models::accounts::users_state;
use quorate_models::keys::{self, Command, Keys, RangeEnd, Txn, first_lease_key};
use quorate_models::{AuthRevision, Authorization};
use quorate_net::fairness::{self, ClientId};
use quorate_net::listener::ClientCertNames;
use quorate_net::passwords::{COST_DEFAULT, PasswordHasher};
use quorate_replica::RequestError;

use self::tokens::SimpleTokens;
use super::errors::{
    AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION_DENIED, Status, TIMED_OUT, USER_EMPTY,
};
use super::{Etcd3State, Etcd3Thread};

pub use self::jwt::{Algorithm as JwtAlgorithm, Jwt, JwtError, JwtSettings};
pub(super) use self::permissions::{ROOT, UserPermissions};

/// The maximum number of attempts when the records change during authorization.
pub(super) const AUTH_ATTEMPTS_MAX: usize = 16;
/// The maximum number of users whose permissions are cached.
const CACHED_USERS_MAX: usize = 10_000;

/// The authentication settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// How long a token remains valid after its last use.
    pub token_time_to_live: Duration,
    /// The bcrypt cost of password hashes. Each increment doubles the hashing time.
    pub bcrypt_cost: u32,
    /// Whether a client without a token is authenticated as the user named by its certificate's common name.
    pub client_cert_auth: bool,
    /// If set, tokens are JWTs instead of the members' built-in tokens.
    pub jwt: Option<Arc<Jwt>>,
}

impl Default for Config {
    fn default() -> Self {
        let token_time_to_live = Duration::from_secs(300);
        Self { token_time_to_live, bcrypt_cost: COST_DEFAULT, client_cert_auth: false, jwt: None }
    }
}

/// One member's authenticator, with its cache of user permissions.
pub(super) struct Authenticator {
    config: Config,
    pub passwords: PasswordHasher,
    tokens: SimpleTokens,
    cache: Mutex<PermissionCache>,
}

/// The signing secret and the permissions of recently seen users, at one auth revision.
#[derive(Default)]
struct PermissionCache {
    revision: AuthRevision,
    secret: Bytes,
    users: HashMap<String, Arc<UserPermissions>>,
}

/// An authenticated user and their permissions at one auth revision.
pub(super) struct AuthenticatedUser {
    pub revision: AuthRevision,
    pub name: String,
    pub permissions: Arc<UserPermissions>,
}

/// The permission that a request requires.
pub(super) enum RequiredPermission<'a> {
    /// Any authenticated user.
    AnyUser,
    Root,
    /// Reading the record of a user. Users may always read their own record, and those of their own roles.
    User(&'a str),
    Role(&'a str),
    Read(&'a [u8], &'a RangeEnd),
    ReadKeys(&'a [Bytes]),
    /// Renewing a lease, which also keeps its keys alive.
    RenewLease(i64),
    ReadTxn(&'a Txn),
    Command(&'a Command),
}

impl Authenticator {
    pub fn new(config: Config) -> Self {
        Self {
            passwords: PasswordHasher::new(config.bcrypt_cost),
            tokens: SimpleTokens::new(config.token_time_to_live),
            cache: Mutex::default(),
            config,
        }
    }

    fn cache(&self) -> MutexGuard<'_, PermissionCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a user's permissions and the token signing secret. `None` means that authentication is
    /// disabled, and `Some(Err(_))` that the user does not exist.
    pub fn lookup_user(
        &self,
        handle: &MemberHandle,
        name: &str,
    ) -> Option<Result<(AuthenticatedUser, Bytes), AuthRevision>> {
        let auth_revision = handle.feed().enforced_auth_revision();
        if auth_revision == AuthRevision(0) {
            return None;
        }
        let mut cache = self.cache();
        let authenticated = |revision, user_permissions: &Arc<UserPermissions>| AuthenticatedUser {
            revision,
            name: name.to_owned(),
            permissions: Arc::clone(user_permissions),
        };
        if cache.revision == auth_revision
            && let Some(user_permissions) = cache.users.get(name)
        {
            return Some(Ok((authenticated(auth_revision, user_permissions), cache.secret.clone())));
        }
        let tables = handle.store().read();
        let state = users_state(&tables);
        if !state.enabled {
            return None;
        }
        if cache.revision != state.revision || cache.users.len() >= CACHED_USERS_MAX {
            *cache =
                PermissionCache { revision: state.revision, secret: state.secret, users: HashMap::new() };
        }
        let Some(user_permissions) = UserPermissions::load(&tables, name).map(Arc::new) else {
            return Some(Err(cache.revision));
        };
        cache.users.insert(name.to_owned(), Arc::clone(&user_permissions));
        Some(Ok((authenticated(cache.revision, &user_permissions), cache.secret.clone())))
    }

    /// Returns the JWT signer, if JWTs are used instead of built-in tokens.
    pub fn jwt(&self) -> Option<&Jwt> {
        self.config.jwt.as_deref()
    }

    /// Issues a built-in token for a user whose password has been verified.
    pub fn issue_token(&self, secret: &[u8], caller: &AuthenticatedUser) -> Option<String> {
        caller
            .permissions
            .password
            .as_deref()
            .map(|password| self.tokens.issue(secret, &caller.name, password))
    }

    /// Returns the user to whom a token was issued, or `None` if authentication is disabled.
    fn authenticate_token(
        &self,
        handle: &MemberHandle,
        token: &str,
    ) -> Result<Option<AuthenticatedUser>, Status> {
        if let Some(jwt) = self.jwt() {
            let claims = jwt.verify(token).ok_or(INVALID_AUTH_TOKEN)?;
            return match self.lookup_user(handle, &claims.user) {
                None => Ok(None),
                // This check is the only thing that invalidates a JWT after a password change, or after its
                // user was deleted and recreated.
                Some(Ok((caller, _))) if claims.revision < caller.revision.0 => Err(AUTH_OLD_REVISION),
                Some(Ok((caller, _))) => Ok(Some(caller)),
                Some(Err(_)) => Err(INVALID_AUTH_TOKEN),
            };
        }
        let cached_user = self.tokens.cached_user(token, handle.feed().enforced_auth_revision());
        let is_cached = cached_user.is_some();
        let Some(name) = cached_user.or_else(|| SimpleTokens::claimed_user(token)) else {
            return Err(INVALID_AUTH_TOKEN);
        };
        match self.lookup_user(handle, &name) {
            None => Ok(None),
            Some(Err(_)) => Err(INVALID_AUTH_TOKEN),
            Some(Ok((caller, secret))) => {
                let password = caller.permissions.password.as_deref();
                let is_valid = is_cached
                    || password.is_some_and(|hash| self.tokens.verify(token, caller.revision, &secret, hash));
                if is_valid { Ok(Some(caller)) } else { Err(INVALID_AUTH_TOKEN) }
            }
        }
    }

    /// Authenticates a call from its headers or client certificate. Returns `None` if authentication is
    /// disabled.
    fn authenticate(&self, handle: &MemberHandle, head: &Parts) -> Result<Option<AuthenticatedUser>, Status> {
        if handle.feed().enforced_auth_revision() == AuthRevision(0) {
            return Ok(None);
        }
        if let Some(token) = head.headers.get("token").or_else(|| head.headers.get(AUTHORIZATION)) {
            let token = token.to_str().map_err(|_| INVALID_AUTH_TOKEN)?;
            return self.authenticate_token(handle, token.strip_prefix("Bearer ").unwrap_or(token));
        }
        let names = head.extensions.get::<ClientCertNames>().filter(|_| self.config.client_cert_auth);
        let Some(name) = names.and_then(|names| names.0.first()) else { return Err(USER_EMPTY) };
        match self.lookup_user(handle, name) {
            None => Ok(None),
            Some(Ok((caller, _))) => Ok(Some(caller)),
            Some(Err(_)) => Err(PERMISSION_DENIED),
        }
    }

    /// Returns whether a user may currently read a range. It is always `true` while authentication is
    /// disabled.
    pub fn may_still_read(&self, handle: &MemberHandle, user: &str, key: &[u8], end: &RangeEnd) -> bool {
        match self.lookup_user(handle, user) {
            None => true,
            Some(lookup) => lookup.is_ok_and(|(caller, _)| caller.permissions.may_read(key, end)),
        }
    }
}

impl RequiredPermission<'_> {
    fn is_met(&self, handle: &MemberHandle, caller: &AuthenticatedUser) -> bool {
        let permissions = &caller.permissions;
        match self {
            Self::AnyUser => true,
            Self::Root => permissions.is_root,
            Self::User(name) => permissions.is_root || caller.name == *name,
            Self::Role(name) => permissions.is_root || permissions.roles.iter().any(|role| role == name),
            Self::Read(key, end) => permissions.may_read(key, end),
            Self::ReadKeys(keys) => keys.iter().all(|key| permissions.may_read(key, &RangeEnd::Single)),
            Self::RenewLease(id) => permissions.is_root || may_write_lease_keys(handle, permissions, *id),
            Self::ReadTxn(txn) => permissions.may_run_txn(txn),
            Self::Command(command) => {
                permissions.may_propose(command)
                    && (permissions.is_root
                        || permissions::leases_of(command)
                            .into_iter()
                            .all(|id| may_write_lease_keys(handle, permissions, id)))
            }
        }
    }

    /// Returns whether the check reads the keys of leases, which may have been attached through other
    /// members.
    fn depends_on_leases(&self) -> bool {
        matches!(self, Self::Command(command) if !permissions::leases_of(command).is_empty())
    }
}

/// Returns whether a user may write all keys attached to a lease, which are deleted when it ends.
fn may_write_lease_keys(handle: &MemberHandle, permissions: &UserPermissions, id: i64) -> bool {
    permissions.may_write_all(|from| first_lease_key(&handle.store().read(), id, from))
}

/// The context of one call on a network thread.
pub(super) struct CallContext<'a> {
    pub thread: &'a Etcd3Thread,
    /// The request's headers and extensions.
    pub head: &'a Parts,
}

impl std::ops::Deref for CallContext<'_> {
    type Target = Etcd3Thread;

    fn deref(&self) -> &Etcd3Thread {
        self.thread
    }
}

impl CallContext<'_> {
    fn check_permission(
        &self,
        permission: &RequiredPermission<'_>,
    ) -> Result<Option<AuthenticatedUser>, Status> {
        let Some(caller) = self.shared.access.authenticate(self.handle(), self.head)? else {
            return Ok(None);
        };
        fairness::identify(ClientId::user(&caller.name));
        if permission.is_met(self.handle(), &caller) { Ok(Some(caller)) } else { Err(PERMISSION_DENIED) }
    }

    /// Returns the caller's user name, if authentication is enabled and this member accepts its credentials.
    pub fn authenticated_user(&self) -> Option<String> {
        self.check_permission(&RequiredPermission::AnyUser).ok().flatten().map(|caller| caller.name)
    }

    /// Returns whether the caller has valid credentials or needs none, according to this member's state.
    pub fn is_authenticated(&self) -> bool {
        self.check_permission(&RequiredPermission::AnyUser).is_ok()
    }

    /// Returns the name of the authenticated caller, for the audit log.
    pub fn user_name(&self) -> Option<String> {
        Some(self.check_permission(&RequiredPermission::AnyUser).ok()??.name)
    }

    /// Checks that the caller has `permission`, and returns the user. Returns `None` if authentication is
    /// disabled.
    pub async fn authorize(
        &self,
        permission: &RequiredPermission<'_>,
    ) -> Result<Option<AuthenticatedUser>, Status> {
        let current_auth_revision = || self.handle().feed().enforced_auth_revision();
        if current_auth_revision() == AuthRevision(0) {
            return Ok(None);
        }
        if permission.depends_on_leases() {
            self.handle().read_index().await?;
        }
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let auth_revision = current_auth_revision();
            let rejection = match self.check_permission(permission) {
                Ok(caller) => return Ok(caller),
                Err(rejection) => rejection,
            };
            // Without a quorum, waiting would only hide that the client has sent no credentials.
            if rejection == USER_EMPTY && self.handle().status().leader.is_none() {
                return Err(rejection);
            }
            // This member may lag behind a recent change to users or permissions, so catch up before
            // rejecting.
            if self.handle().read_index().await.is_err() || current_auth_revision() == auth_revision {
                return Err(rejection);
            }
        }
        Err(PERMISSION_DENIED)
    }

    /// Authorizes a command for the caller, proposes it, and waits for its result. A rejection by the model
    /// is returned as an error.
    pub async fn propose(&self, command: &Command) -> Result<keys::KeysResult, Status> {
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let caller = self.authorize(&RequiredPermission::Command(command)).await?;
            let authorization =
                caller.map(|caller| Authorization { revision: caller.revision, user: Some(caller.name) });
            let user = authorization.as_ref().and_then(|authorization| authorization.user.as_deref());
            match self.shared.propose_as(authorization.as_ref(), user, command).await? {
                keys::KeysResult::StaleAuth { .. } => {}
                keys::KeysResult::Rejected { error, .. } => return Err(error.into()),
                reply => return Ok(reply),
            }
        }
        Err(TIMED_OUT)
    }
}

impl Etcd3State {
    /// Proposes a command for a client. `user` is the name for the audit log.
    pub(super) async fn propose_as(
        &self,
        authorization: Option<&Authorization>,
        user: Option<&str>,
        command: &Command,
    ) -> Result<keys::KeysResult, Status> {
        let encoded = keys::encode_authorized(authorization, command);
        if encoded.len() > self.config.request_bytes_max {
            return Err(super::errors::REQUEST_TOO_LARGE);
        }
        let record = KeysAudit::begin(&self.handle, "etcd3", user, command);
        let result = fairness::propose::<Keys>(&self.handle, encoded).await;
        record.finish(&result);
        Ok(result?.reply)
    }

    /// Proposes a command on behalf of the member itself.
    pub(super) async fn propose_internal(&self, command: &Command) -> Result<keys::KeysResult, RequestError> {
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let revision = self.handle.feed().enforced_auth_revision();
            let authorization =
                (revision != AuthRevision(0)).then_some(Authorization { revision, user: None });
            let command = keys::encode_authorized(authorization.as_ref(), command);
            match self.handle.propose::<Keys>(command).await?.reply {
                keys::KeysResult::StaleAuth { .. } => {}
                reply => return Ok(reply),
            }
        }
        Err(RequestError::TimedOut)
    }
}
