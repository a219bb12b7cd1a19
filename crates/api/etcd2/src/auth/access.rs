//! Authentication and authorization for the etcd v2 API.
//!
//! Invariants:
//!
//! - The records are read under one acquisition of the tables' lock, and a successful result carries their
//!   auth revision.
//! - A client is never rejected because this member has not caught up with the records.
//! - While authentication is disabled, only the revision is read.

use http::header::AUTHORIZATION;
use http::request;
use quorate_models::tree::{self, AuthRevision, Authorization, Role, User};
use quorate_net::fairness::{self, ClientId};
use quorate_net::listener::ClientCertNames;
use quorate_net::passwords::{HasherOverloaded, basic_auth};

use super::super::errors::{Error, RAFT_INTERNAL, UNAUTHORISED};
use super::super::{Etcd2Thread, is_read};
use super::{find_role, rules};

/// The maximum number of attempts when the records change during authorization.
pub const AUTH_ATTEMPTS_MAX: usize = 16;

/// The permission that a request requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequiredPermission {
    /// The root role.
    Root,
    Key {
        key: Vec<u8>,
        write: bool,
        recursive: bool,
    },
}

impl RequiredPermission {
    /// Returns the permission that a key request requires. `key` is the path as requested, and `path` is its
    /// normalized form. A trailing slash is preserved, because all servers of this protocol treat it as
    /// significant when matching patterns.
    pub fn for_key(head: &request::Parts, key: &[u8], path: &tree::Path, recursive: bool) -> Self {
        let mut match_key = if key.is_empty() { Vec::new() } else { path.as_bytes().to_vec() };
        if key.ends_with(b"/") && !path.is_root() {
            match_key.push(b'/');
        }
        Self::Key { key: match_key, write: !is_read(&head.method), recursive }
    }
}

/// The reason why a client is denied access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessDenied {
    Unauthorized,
    Busy,
}

impl From<HasherOverloaded> for AccessDenied {
    fn from(_: HasherOverloaded) -> Self {
        Self::Busy
    }
}

impl From<AccessDenied> for Error {
    fn from(denied: AccessDenied) -> Self {
        match denied {
            AccessDenied::Unauthorized => Self::new(UNAUTHORISED, "Insufficient credentials"),
            AccessDenied::Busy => Self::new(RAFT_INTERNAL, "too many passwords are being checked; try again"),
        }
    }
}

/// The credentials that a client presents.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Credentials {
    Anonymous,
    Password {
        user: String,
        password: Vec<u8>,
    },
    /// The names in its certificate, which was verified when it connected.
    Certificate(Vec<String>),
    /// The `Authorization` header is malformed.
    Malformed,
}

impl Credentials {
    fn from_request(head: &request::Parts, accepts_certificates: bool) -> Self {
        if head.headers.get(AUTHORIZATION).is_some_and(|value| !value.is_empty()) {
            return match basic_auth(&head.headers) {
                Some((user, password)) => Self::Password { user, password },
                None => Self::Malformed,
            };
        }
        match head.extensions.get::<ClientCertNames>().filter(|_| accepts_certificates) {
            Some(names) => Self::Certificate(names.0.to_vec()),
            None => Self::Anonymous,
        }
    }
}

/// The identity that a client's credentials resolve to.
enum Principal {
    /// Authentication is disabled.
    Unrestricted,
    Unknown,
    Guest(Option<Role>),
    User {
        user: User,
        roles: Vec<Role>,
        is_verified: bool,
    },
}

impl Etcd2Thread {
    /// Resolves credentials against the records, and returns the result with their auth revision.
    fn resolve_principal(&self, credentials: &Credentials) -> (AuthRevision, Principal) {
        let tables = self.handle().store().read();
        let state = tree::auth_state(&tables);
        let find_user = |name: &str, is_verified| {
            let user = rules::with_root_role(tree::user(&tables, name)?);
            let roles = user.roles.iter().flatten().filter_map(|name| find_role(&tables, name));
            Some(Principal::User { roles: roles.collect(), user, is_verified })
        };
        let guest = || Principal::Guest(tree::role(&tables, rules::GUEST));
        let principal = match credentials {
            _ if !state.enabled => Principal::Unrestricted,
            Credentials::Anonymous => guest(),
            Credentials::Malformed => Principal::Unknown,
            Credentials::Password { user, .. } => find_user(user, false).unwrap_or(Principal::Unknown),
            Credentials::Certificate(names) => {
                names.iter().find_map(|name| find_user(name, true)).unwrap_or_else(guest)
            }
        };
        (state.revision, principal)
    }

    async fn check_access(
        &self,
        credentials: &Credentials,
        permission: &RequiredPermission,
    ) -> (AuthRevision, Result<Option<String>, AccessDenied>) {
        let (revision, principal) = self.resolve_principal(credentials);
        if let (Principal::Unknown, Credentials::Password { user, password }) = (&principal, credentials)
            && let Err(busy) = self.shared.passwords.verify_dummy(user, password).await
        {
            return (revision, Err(busy.into()));
        }
        let allowed = |role: &Role| match permission {
            RequiredPermission::Root => role.name == rules::ROOT,
            RequiredPermission::Key { key, write, recursive } => rules::allows(role, key, *write, *recursive),
        };
        let result = match principal {
            Principal::Unrestricted => Ok(None),
            Principal::Unknown | Principal::Guest(None) => Err(AccessDenied::Unauthorized),
            // For guests, access to a key also covers its subtree.
            Principal::Guest(Some(role)) => match permission {
                RequiredPermission::Key { key, write, .. } if rules::allows(&role, key, *write, false) => {
                    Ok(None)
                }
                _ => Err(AccessDenied::Unauthorized),
            },
            Principal::User { user, roles, is_verified } => {
                let is_verified = match credentials {
                    Credentials::Password { password, .. } if !is_verified => {
                        let passwords = &self.shared.passwords;
                        passwords.verify(&user.name, password, &user.password).await
                    }
                    _ => Ok(is_verified),
                };
                match is_verified {
                    Err(busy) => Err(busy.into()),
                    Ok(true) if roles.iter().any(allowed) => Ok(Some(user.name)),
                    Ok(_) => Err(AccessDenied::Unauthorized),
                }
            }
        };
        (revision, result)
    }

    /// Authorizes a request. Returns the user and the auth revision at which it was authorized.
    pub async fn authorize(
        &self,
        head: &request::Parts,
        permission: &RequiredPermission,
    ) -> Result<Authorization, AccessDenied> {
        let credentials = Credentials::from_request(head, self.shared.config.client_cert_auth);
        let mut rejected_at = None;
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let (revision, result) = self.check_access(&credentials, permission).await;
            match result {
                Ok(user) => {
                    if let Some(name) = &user {
                        fairness::identify(ClientId::user(name));
                    }
                    return Ok(Authorization { revision, user });
                }
                Err(AccessDenied::Unauthorized) if rejected_at != Some(revision) => {
                    // This member may lag behind a recent change to the users, so catch up before rejecting.
                    if self.handle().read_index().await.is_err() {
                        return Err(AccessDenied::Unauthorized);
                    }
                    rejected_at = Some(revision);
                    if tree::auth_state(&self.handle().store().read()).revision == revision {
                        return Err(AccessDenied::Unauthorized);
                    }
                }
                Err(denied) => return Err(denied),
            }
        }
        Err(AccessDenied::Unauthorized)
    }

    /// Works like [`Self::authorize`], but first catches up with all previously acknowledged writes.
    pub async fn authorize_linearizable(
        &self,
        head: &request::Parts,
        permission: &RequiredPermission,
    ) -> Result<Authorization, Error> {
        self.handle().read_index().await?;
        Ok(self.authorize(head, permission).await?)
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    fn head(authorization: Option<&str>) -> request::Parts {
        let mut builder = http::Request::builder().method(Method::PUT).uri("/v2/keys/a");
        if let Some(value) = authorization {
            builder = builder.header(AUTHORIZATION, value);
        }
        builder.body(()).expect("the request is valid").into_parts().0
    }

    #[test]
    fn credentials_are_parsed_from_the_authorization_header() {
        let password_of = |user: &str, password: &str| Credentials::Password {
            user: user.to_owned(),
            password: password.as_bytes().to_vec(),
        };
        for (value, credentials) in [
            ("Basic dTpwOnE=", password_of("u", "p:q")),
            ("basic Og==", password_of("", "")),
            ("Basic dQ==", Credentials::Malformed),
            ("Basic !", Credentials::Malformed),
            ("Basic", Credentials::Malformed),
            ("Bearer dTpw", Credentials::Malformed),
            ("Basic /zpw", Credentials::Malformed),
        ] {
            assert_eq!(Credentials::from_request(&head(Some(value)), false), credentials, "{value}");
        }
        assert_eq!(Credentials::from_request(&head(None), true), Credentials::Anonymous);
        assert_eq!(Credentials::from_request(&head(Some("")), true), Credentials::Anonymous);
    }

    #[test]
    fn certificate_names_are_used_only_if_enabled_and_no_header_is_sent() {
        let mut request = head(None);
        request.extensions.insert(ClientCertNames(vec!["u".to_owned()].into()));
        assert_eq!(Credentials::from_request(&request, true), Credentials::Certificate(vec!["u".to_owned()]));
        assert_eq!(Credentials::from_request(&request, false), Credentials::Anonymous);
        request.headers.insert(AUTHORIZATION, "Basic !".parse().expect("the header value is valid"));
        assert_eq!(Credentials::from_request(&request, true), Credentials::Malformed);
    }

    #[test]
    fn key_is_normalized_but_keeps_its_trailing_slash() {
        for (requested, match_key) in [
            ("", ""),
            ("/", "/"),
            ("/a", "/a"),
            ("/a/", "/a/"),
            ("/a/../b//", "/b/"),
            ("/a/..", "/"),
            ("/a/.", "/a"),
        ] {
            let path = tree::Path::clean(requested.as_bytes()).expect("the path is valid");
            let permission = RequiredPermission::for_key(&head(None), requested.as_bytes(), &path, true);
            assert_eq!(
                permission,
                RequiredPermission::Key { key: match_key.as_bytes().to_vec(), write: true, recursive: true },
                "{requested}"
            );
        }
    }
}
