//! Who a client is, and whether it may do what it asks for: the one place that says so for all calls.
//!
//! Invariants: while clients are not asked who they are, one load from memory is all that it costs; what is allowed names
//! the revision of the records that allowed it, and the log refuses a command that names an older one; nobody is turned
//! away for records that this member has not caught up with.

mod jwt;
mod rights;
mod tokens;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::http::header::AUTHORIZATION;
use ::http::request::Parts;
use bytes::Bytes;
use quorate_member::MemberHandle;
use quorate_models::accounts::users_state;
use quorate_models::keys::{self, Command, Keys, RangeEnd, Txn, lease_keys};
use quorate_models::{AuthRevision, Authorization};
use quorate_net::listener::ClientNames;
use quorate_net::passwords::{COST_DEFAULT, Passwords};
use quorate_replica::RequestError;

use self::tokens::Tokens;
use super::errors::{
    AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION_DENIED, Status, TIMED_OUT, USER_EMPTY,
};
use super::{Shared, Thread};

pub use self::jwt::{Algorithm as JwtAlgorithm, Jwt, JwtError, JwtSettings};
pub(super) use self::rights::{ROOT, Rights};

/// How often records that change while they are looked at are looked at again.
pub(super) const TRIES_MAX: usize = 16;
/// Users whose rights are kept ready.
const READY_MAX: usize = 10_000;
/// Keys of a lease looked at under one hold of the store's lock.
const SLICE: usize = 256;

/// What may be set.
#[derive(Clone, Debug)]
pub struct Config {
    /// How long a token lives after its last use.
    pub token_time_to_live: Duration,
    /// Of the hashes of passwords: each step doubles the time that one takes.
    pub bcrypt_cost: u32,
    /// A certificate's common name is its client's user, where the client shows no token.
    pub client_cert_auth: bool,
    /// Tokens are of this kind, and not members' own.
    pub jwt: Option<Arc<Jwt>>,
}

impl Default for Config {
    fn default() -> Self {
        let token_time_to_live = Duration::from_secs(300);
        Self { token_time_to_live, bcrypt_cost: COST_DEFAULT, client_cert_auth: false, jwt: None }
    }
}

/// What one member knows of users, made ready.
pub(super) struct Access {
    config: Config,
    pub passwords: Passwords,
    tokens: Tokens,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    revision: AuthRevision,
    secret: Bytes,
    users: HashMap<String, Arc<Rights>>,
}

/// A client that said who it is, by the records of one revision.
pub(super) struct Who {
    pub revision: AuthRevision,
    pub name: String,
    pub rights: Arc<Rights>,
}

/// What a client wants to do.
pub(super) enum Need<'a> {
    /// Nothing that only some may do.
    AnyUser,
    Root,
    /// To look at the records of a user, or a role: its own ones anybody may.
    User(&'a str),
    Role(&'a str),
    Read(&'a [u8], &'a RangeEnd),
    ReadKeys(&'a [Bytes]),
    /// To keep a lease alive, and its keys with it.
    RenewLease(i64),
    ReadTxn(&'a Txn),
    Command(&'a Command),
}

impl Access {
    pub fn new(config: Config) -> Self {
        Self {
            passwords: Passwords::new(config.bcrypt_cost),
            tokens: Tokens::new(config.token_time_to_live),
            known: Mutex::default(),
            config,
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The rights of a user, and what tokens are signed with. `None`: nobody is asked; `Some(Err)`: there is no such user.
    pub fn rights(&self, handle: &MemberHandle, name: &str) -> Option<Result<(Who, Bytes), AuthRevision>> {
        let at = handle.feed().enforced_auth_revision();
        if at == AuthRevision(0) {
            return None;
        }
        let mut known = self.known();
        let who = |revision, rights: &Arc<Rights>| Who {
            revision,
            name: name.to_owned(),
            rights: Arc::clone(rights),
        };
        if known.revision == at
            && let Some(rights) = known.users.get(name)
        {
            return Some(Ok((who(at, rights), known.secret.clone())));
        }
        let tables = handle.store().read();
        let state = users_state(&tables);
        if !state.enabled {
            return None;
        }
        if known.revision != state.revision || known.users.len() >= READY_MAX {
            *known = Known { revision: state.revision, secret: state.secret, users: HashMap::new() };
        }
        let Some(rights) = Rights::of(&tables, name).map(Arc::new) else { return Some(Err(known.revision)) };
        known.users.insert(name.to_owned(), Arc::clone(&rights));
        Some(Ok((who(known.revision, &rights), known.secret.clone())))
    }

    /// What gives tokens, if they are not members' own.
    pub fn jwt(&self) -> Option<&Jwt> {
        self.config.jwt.as_deref()
    }

    /// A token for a user who has proven its password.
    pub fn token(&self, secret: &[u8], who: &Who) -> Option<String> {
        who.rights.password.as_deref().map(|password| self.tokens.give(secret, &who.name, password))
    }

    /// Who this token was given to. `None`: nobody is asked.
    fn holder(&self, handle: &MemberHandle, token: &str) -> Result<Option<Who>, Status> {
        if let Some(jwt) = self.jwt() {
            let holder = jwt.holder(token).ok_or(INVALID_AUTH_TOKEN)?;
            return match self.rights(handle, &holder.user) {
                None => Ok(None),
                // Nothing else ends a token where a password changed, or a user went and another came by its name.
                Some(Ok((who, _))) if holder.revision < who.revision.0 => Err(AUTH_OLD_REVISION),
                Some(Ok((who, _))) => Ok(Some(who)),
                Some(Err(_)) => Err(INVALID_AUTH_TOKEN),
            };
        }
        let seen = self.tokens.user(token, handle.feed().enforced_auth_revision());
        let is_seen = seen.is_some();
        let Some(name) = seen.or_else(|| Tokens::claimed(token)) else { return Err(INVALID_AUTH_TOKEN) };
        match self.rights(handle, &name) {
            None => Ok(None),
            Some(Err(_)) => Err(INVALID_AUTH_TOKEN),
            Some(Ok((who, secret))) => {
                let password = who.rights.password.as_deref();
                let good = is_seen
                    || password.is_some_and(|kept| self.tokens.check(token, who.revision, &secret, kept));
                if good { Ok(Some(who)) } else { Err(INVALID_AUTH_TOKEN) }
            }
        }
    }

    /// Who made a call, by what its headers say. `None`: nobody is asked.
    fn caller(&self, handle: &MemberHandle, head: &Parts) -> Result<Option<Who>, Status> {
        if handle.feed().enforced_auth_revision() == AuthRevision(0) {
            return Ok(None);
        }
        if let Some(token) = head.headers.get("token").or_else(|| head.headers.get(AUTHORIZATION)) {
            let token = token.to_str().map_err(|_| INVALID_AUTH_TOKEN)?;
            return self.holder(handle, token.strip_prefix("Bearer ").unwrap_or(token));
        }
        let names = head.extensions.get::<ClientNames>().filter(|_| self.config.client_cert_auth);
        let Some(name) = names.and_then(|names| names.0.first()) else { return Err(USER_EMPTY) };
        match self.rights(handle, name) {
            None => Ok(None),
            Some(Ok((who, _))) => Ok(Some(who)),
            Some(Err(_)) => Err(PERMISSION_DENIED),
        }
    }

    /// Whether a user may read a range now. Who is not asked may.
    pub fn may_still_read(&self, handle: &MemberHandle, user: &str, key: &[u8], end: &RangeEnd) -> bool {
        match self.rights(handle, user) {
            None => true,
            Some(found) => found.is_ok_and(|(who, _)| who.rights.may_read(key, end)),
        }
    }
}

impl Need<'_> {
    fn is_met(&self, handle: &MemberHandle, who: &Who) -> bool {
        let rights = &who.rights;
        match self {
            Self::AnyUser => true,
            Self::Root => rights.is_root,
            Self::User(name) => rights.is_root || who.name == *name,
            Self::Role(name) => rights.is_root || rights.roles.iter().any(|role| role == name),
            Self::Read(key, end) => rights.may_read(key, end),
            Self::ReadKeys(keys) => keys.iter().all(|key| rights.may_read(key, &RangeEnd::Single)),
            Self::RenewLease(id) => rights.is_root || may_end(handle, rights, *id),
            Self::ReadTxn(txn) => rights.may_txn(txn),
            Self::Command(command) => {
                rights.may_propose(command)
                    && (rights.is_root
                        || rights::leases_of(command).into_iter().all(|id| may_end(handle, rights, id)))
            }
        }
    }

    /// The keys of leases may have been attached through other members.
    fn depends_on_leases(&self) -> bool {
        matches!(self, Self::Command(command) if !rights::leases_of(command).is_empty())
    }
}

/// Whether a user may write all keys of a lease: they go with it.
fn may_end(handle: &MemberHandle, rights: &Rights, id: i64) -> bool {
    let mut last: Option<Bytes> = None;
    loop {
        let keys = lease_keys(&handle.store().read(), id, last.as_deref(), SLICE);
        if !keys.iter().all(|key| rights.may_write(key, &RangeEnd::Single)) {
            return false;
        }
        if keys.len() < SLICE {
            return true;
        }
        last = keys.last().cloned();
    }
}

/// What a net thread does for one call.
pub(super) struct Call<'a> {
    pub thread: &'a Thread,
    /// What came before the call's messages.
    pub head: &'a Parts,
}

impl std::ops::Deref for Call<'_> {
    type Target = Thread;

    fn deref(&self) -> &Thread {
        self.thread
    }
}

impl Call<'_> {
    fn judge(&self, need: &Need<'_>) -> Result<Option<Who>, Status> {
        let Some(who) = self.shared.access.caller(self.handle(), self.head)? else { return Ok(None) };
        if need.is_met(self.handle(), &who) { Ok(Some(who)) } else { Err(PERMISSION_DENIED) }
    }

    /// Whether the caller may do this, and who it is. `None`: nobody is asked.
    pub async fn authorise(&self, need: &Need<'_>) -> Result<Option<Who>, Status> {
        let asks_at = || self.handle().feed().enforced_auth_revision();
        if asks_at() == AuthRevision(0) {
            return Ok(None);
        }
        if need.depends_on_leases() {
            self.handle().read_index().await?;
        }
        for _ in 0..TRIES_MAX {
            let at = asks_at();
            let refusal = match self.judge(need) {
                Ok(who) => return Ok(who),
                Err(refusal) => refusal,
            };
            // Others may know of a user or a right that this member has not heard of yet.
            if self.handle().read_index().await.is_err() || asks_at() == at {
                return Err(refusal);
            }
        }
        Err(PERMISSION_DENIED)
    }

    /// Has a command carried out on the caller's behalf, judged by what it does; a refusal of the model is an error.
    pub async fn propose(&self, command: &Command) -> Result<keys::KeysResult, Status> {
        for _ in 0..TRIES_MAX {
            let who = self.authorise(&Need::Command(command)).await?;
            let authority = who.map(|who| Authorization { revision: who.revision, user: Some(who.name) });
            match self.shared.propose_as(authority.as_ref(), command).await? {
                keys::KeysResult::StaleAuth { .. } => {}
                keys::KeysResult::Rejected { error, .. } => return Err(error.into()),
                reply => return Ok(reply),
            }
        }
        Err(TIMED_OUT)
    }
}

impl Shared {
    pub(super) async fn propose_as(
        &self,
        authority: Option<&Authorization>,
        command: &Command,
    ) -> Result<keys::KeysResult, Status> {
        let command = keys::encode_for(authority, command);
        if command.len() > self.config.request_bytes_max {
            return Err(super::errors::REQUEST_TOO_LARGE);
        }
        Ok(self.handle.propose::<Keys>(command).await?.reply)
    }

    /// Has a command of the member itself carried out.
    pub(super) async fn propose_own(&self, command: &Command) -> Result<keys::KeysResult, RequestError> {
        for _ in 0..TRIES_MAX {
            let revision = self.handle.feed().enforced_auth_revision();
            let authority = (revision != AuthRevision(0)).then_some(Authorization { revision, user: None });
            let command = keys::encode_for(authority.as_ref(), command);
            match self.handle.propose::<Keys>(command).await?.reply {
                keys::KeysResult::StaleAuth { .. } => {}
                reply => return Ok(reply),
            }
        }
        Err(RequestError::TimedOut)
    }
}
