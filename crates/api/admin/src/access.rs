//! Authenticates and authorizes the requests of the admin API.
//!
//! Invariants:
//!
//! - Only this member's own state is read, so that status works without a quorum. Before any other request, the
//!   router catches up with the cluster.
//! - While users must authenticate, a balsa token or a Colonies key does not give access to their data.
//! - A signed request is accepted once, and only by the member that issued its challenge.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::header::AUTHORIZATION;
use http::request::Parts;
use quorate_admin_wire::{AdminError, ErrorCode, Mode, SIGNATURE_SCHEME, signed_text};
use quorate_models::accounts::{self, users_state};
use quorate_models::{AuthRevision, tree};
use quorate_net::fairness::{self, ClientId};
use quorate_net::listener::{ApiKind, ClientCertNames};
use quorate_net::passwords::basic_auth;

use crate::api::AdminState;
use crate::error::{hasher_overloaded, tables_locked};

/// The role with full access. Event Store calls it `$admins`.
pub(crate) const ROOT: &str = "root";
/// Event Store's group of operators.
pub(crate) const OPERATORS: &str = "$ops";
const CHALLENGE_LIFETIME: Duration = Duration::from_secs(60);
/// The number of signed requests that a member accepts within [`CHALLENGE_LIFETIME`].
const USED_CHALLENGES_MAX: usize = 10_000;

/// What a request needs. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Privilege {
    Status,
    Manage,
    Backup,
}

/// What a port allows without credentials, while no API requires authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnonymousAccess {
    Nothing,
    Status,
    /// Everything for clients on this host, and status for others.
    AllIfLocal,
    AllButBackup,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PortPolicy {
    pub anonymous: AnonymousAccess,
    /// Whether the port's own API requires a token, which then also protects the metrics.
    pub requires_token: bool,
    /// Whether the common name of a client certificate identifies the user.
    pub accepts_certificates: bool,
    /// Whether every user may see the status, as in etcd. Otherwise it takes `root` or `$ops`.
    pub any_user_sees_status: bool,
}

/// The authorized sender of a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The name for the audit log. `None` if the request needed no credentials.
    pub name: Option<String>,
    /// The auth revision from before the credentials were checked.
    pub auth_revision: AuthRevision,
}

/// Valid credentials and what they allow.
struct Principal {
    name: String,
    privilege: Option<Privilege>,
}

/// Which user databases require authentication.
#[derive(Clone, Copy)]
struct AuthSwitches {
    accounts: bool,
    v2: bool,
}

/// The challenges that signed requests include.
pub(crate) struct Challenges {
    /// Distinguishes this run of this member from all others.
    run_id: u128,
    started: Instant,
    /// The challenges that were used and have not expired, with their time of issue since `started`.
    used: Mutex<BTreeMap<String, Duration>>,
}

impl Challenges {
    pub fn new() -> Self {
        Self { run_id: quorate_tls::random(), started: Instant::now(), used: Mutex::default() }
    }

    /// Returns a new challenge. Nothing is stored, because anyone may ask for one.
    pub fn issue(&self) -> String {
        format!("{:x}-{}-{:x}", self.run_id, self.started.elapsed().as_millis(), quorate_tls::random())
    }

    /// Marks a challenge as used. Returns `false` if it is foreign, expired or used already.
    fn redeem(&self, challenge: &str) -> bool {
        let rest = challenge.strip_prefix(&format!("{:x}-", self.run_id));
        let issued_at = rest.and_then(|rest| rest.split('-').next()?.parse().ok()).map(Duration::from_millis);
        let now = self.started.elapsed();
        let is_current =
            |issued_at: Duration| now.checked_sub(issued_at).is_some_and(|age| age < CHALLENGE_LIFETIME);
        let Some(issued_at) = issued_at.filter(|issued_at| is_current(*issued_at)) else { return false };
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.retain(|_, issued_at| now.saturating_sub(*issued_at) < CHALLENGE_LIFETIME);
        used.len() < USED_CHALLENGES_MAX && used.insert(challenge.to_owned(), issued_at).is_none()
    }
}

/// Returns whether the client is on this host, and does not say that it is a proxy for another.
fn is_local_client(head: &Parts) -> bool {
    let is_proxied =
        ["forwarded", "x-forwarded-for", "via"].iter().any(|name| head.headers.contains_key(*name));
    !is_proxied
        && quorate_net::audit::client_address().is_some_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Compares in constant time, so that timing does not reveal how much of a secret is correct.
fn constant_time_eq(presented: &[u8], secret: &[u8]) -> bool {
    presented.len() == secret.len()
        && presented.iter().zip(secret).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

fn failed(message: &str) -> AdminError {
    ErrorCode::AuthenticationFailed.error(format!("authentication failed: {message}"))
}

impl AdminState {
    /// Checks that the sender of a request has `needed`.
    pub(crate) async fn authorize(
        &self,
        policy: PortPolicy,
        head: &Parts,
        body: &[u8],
        needed: Privilege,
    ) -> Result<Caller, AdminError> {
        let read =
            self.handle.try_read_tables(|tables| (users_state(tables), tree::auth_state(tables).enabled));
        let (state, v2) = read.await.ok_or_else(tables_locked)?;
        let switches = AuthSwitches { accounts: state.enabled || self.config.requires_auth, v2 };
        let auth_revision = state.revision;
        if self.anonymous_privilege(policy, head, switches) >= Some(needed) {
            return Ok(Caller { name: None, auth_revision });
        }
        let Principal { name, privilege } = match self.authenticate(policy, head, body, switches).await {
            Err(_) if self.config.requires_auth && !state.enabled => {
                return Err(ErrorCode::Unavailable
                    .error("the first users have not been created yet, which requires a quorum"));
            }
            result => result?.ok_or_else(|| self.credentials_required(policy, switches))?,
        };
        if privilege < Some(needed) {
            let roles = if needed == Privilege::Status { "root ($admins) or $ops" } else { "root ($admins)" };
            let message =
                format!("permission denied for {name}: this request needs a user with the role {roles}");
            return Err(ErrorCode::PermissionDenied.error(message));
        }
        fairness::identify(ClientId::user(&name));
        Ok(Caller { name: Some(name), auth_revision })
    }

    fn anonymous_privilege(
        &self,
        policy: PortPolicy,
        head: &Parts,
        switches: AuthSwitches,
    ) -> Option<Privilege> {
        match policy.anonymous {
            _ if switches.accounts => None,
            AnonymousAccess::Nothing => None,
            // The v2 API lists the members and their statistics to anyone.
            _ if switches.v2 => Some(Privilege::Status),
            AnonymousAccess::AllIfLocal if is_local_client(head) => Some(Privilege::Backup),
            AnonymousAccess::Status | AnonymousAccess::AllIfLocal => Some(Privilege::Status),
            AnonymousAccess::AllButBackup => Some(Privilege::Manage),
            AnonymousAccess::All => Some(Privilege::Backup),
        }
    }

    fn credentials_required(&self, policy: PortPolicy, switches: AuthSwitches) -> AdminError {
        let credentials = match self.config.mode {
            _ if switches.accounts || switches.v2 => "a user (--user)",
            _ if policy.requires_token => "the cluster's token (QUORATE_TOKEN or --token-file) or a user",
            _ if self.serves(ApiKind::Colonies) => {
                "the key of the Colonies server's owner (COLONIES_SERVER_PRVKEY or --server-key-file) or a user"
            }
            Mode::Etcd2 => {
                "a user with the role root (--user); 'quorate user add' creates one when it runs on the host of \
                 a machine that has neither -closed nor -peer-ca-file"
            }
            _ => "a user with the role root (--user); 'quorate user add' creates one",
        };
        ErrorCode::AuthenticationRequired
            .error(format!("authentication is required: this request needs {credentials}"))
    }

    /// Verifies the request's credentials. Returns `None` if it has none that this member understands.
    async fn authenticate(
        &self,
        policy: PortPolicy,
        head: &Parts,
        body: &[u8],
        switches: AuthSwitches,
    ) -> Result<Option<Principal>, AdminError> {
        if let Some((name, password)) = basic_auth(&head.headers) {
            return self.check_password(policy, name, &password, switches).await.map(Some);
        }
        let header =
            head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let privilege =
            Some(if switches.accounts || switches.v2 { Privilege::Status } else { Privilege::Backup });
        match (header.split_once(' '), self.apis.iter().find_map(|api| api.bearer_token())) {
            (Some(("Bearer", presented)), Some(token)) => {
                if !constant_time_eq(presented.as_bytes(), token.as_bytes()) {
                    return Err(failed("the token is wrong"));
                }
                return Ok(Some(Principal { name: "(token)".to_owned(), privilege }));
            }
            (Some((SIGNATURE_SCHEME, signed)), _) if self.serves(ApiKind::Colonies) => {
                return Ok(Some(Principal { name: self.check_signature(head, body, signed)?, privilege }));
            }
            _ => {}
        }
        let names = head.extensions.get::<ClientCertNames>().filter(|_| policy.accepts_certificates);
        let Some(name) = names.and_then(|names| names.0.first()) else { return Ok(None) };
        let user = self.handle.try_read_tables(|tables| accounts::user(tables, name)).await;
        let user = user.ok_or_else(tables_locked)?.filter(|user| !user.is_disabled);
        Ok(user.map(|user| Principal { privilege: privilege_of(&user.roles, policy), name: user.name }))
    }

    async fn check_password(
        &self,
        policy: PortPolicy,
        name: String,
        password: &[u8],
        switches: AuthSwitches,
    ) -> Result<Principal, AdminError> {
        let read = self.handle.try_read_tables(|tables| {
            let account = accounts::user(tables, &name).filter(|user| !user.is_disabled);
            let account = account.and_then(|user| Some((user.password?, privilege_of(&user.roles, policy))));
            // Anyone can create v2 users until that API requires authentication, and they never outrank v3's.
            let v2_user =
                tree::user(tables, &name).filter(|_| switches.v2 && !switches.accounts).map(|user| {
                    let is_root = user.name == ROOT || user.roles.iter().flatten().any(|role| role == ROOT);
                    (user.password, Some(if is_root { Privilege::Backup } else { Privilege::Status }))
                });
            // While only the v2 API requires authentication, anyone can create v3 users.
            if switches.v2 && !switches.accounts { v2_user } else { account }
        });
        let Some((hash, privilege)) = read.await.ok_or_else(tables_locked)? else {
            self.passwords.verify_dummy(&name, password).await.map_err(hasher_overloaded)?;
            return Err(failed("the user name or the password is wrong"));
        };
        if !self.passwords.verify(&name, password, &hash).await.map_err(hasher_overloaded)? {
            return Err(failed("the user name or the password is wrong"));
        }
        Ok(Principal { name, privilege })
    }

    /// Checks that the owner of the Colonies server signed the request, and returns the owner's ID.
    fn check_signature(&self, head: &Parts, body: &[u8], signed: &str) -> Result<String, AdminError> {
        let (challenge, signature) = signed.split_once(' ').unwrap_or_default();
        let target = head.uri.path_and_query().map_or("", |target| target.as_str());
        let text = signed_text(challenge, head.method.as_str(), target, body);
        let owner = self.apis.iter().find_map(|api| api.signing_owner(&text, signature));
        let owner = owner.ok_or_else(|| failed("the key is not that of the Colonies server's owner"))?;
        if owner.is_key_published && !is_local_client(head) {
            return Err(ErrorCode::PermissionDenied.error(
                "the server's key is published in the documentation of Colonies, so it is accepted only from the \
                 server's own host; replace it with 'colonies server chid'",
            ));
        }
        if !self.challenges.redeem(challenge) {
            return Err(failed("the challenge has expired, was used before, or is from another member"));
        }
        Ok(owner.id)
    }
}

fn privilege_of(roles: &[String], policy: PortPolicy) -> Option<Privilege> {
    let has = |name: &str| roles.iter().any(|role| role == name);
    if has(ROOT) {
        return Some(Privilege::Backup);
    }
    (has(OPERATORS) || policy.any_user_sees_status).then_some(Privilege::Status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_is_redeemed_once_and_only_by_its_issuer() {
        let (issuer, other) = (Challenges::new(), Challenges::new());
        let challenge = issuer.issue();
        assert!(!other.redeem(&challenge));
        assert!(issuer.redeem(&challenge));
        assert!(!issuer.redeem(&challenge));
        assert!(!issuer.redeem(&format!("{:x}-{}-0", issuer.run_id, u32::MAX)), "it is from the future");
    }
}
