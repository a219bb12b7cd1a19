//! A user's name and password, and the auth token obtained for them.
//!
//! Invariant: the password is sent only to request a token. A token that a member rejects is discarded, so
//! the next request obtains a new one.

use std::sync::{Mutex, PoisonError};

use http::{HeaderMap, HeaderValue};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::auth_client::AuthClient;

use crate::connection::Connection;
use crate::error::{Error, ErrorKind};

/// The cached result of authenticating.
#[derive(Clone, Default)]
enum TokenState {
    #[default]
    Unknown,
    /// Authentication is disabled on the cluster.
    NotNeeded,
    Issued(HeaderValue),
}

/// A client's credentials and its cached token.
pub(crate) struct Credentials {
    user: String,
    password: String,
    token: Mutex<TokenState>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    pub fn new(user: String, password: String) -> Self {
        Self { user, password, token: Mutex::default() }
    }

    fn set_token(&self, token: TokenState) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
    }

    /// Returns the cached token, or authenticates over `connection`. Returns `None` if authentication is
    /// disabled.
    pub async fn token(&self, connection: &Connection) -> Result<Option<HeaderValue>, Error> {
        let cached = self.token.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match cached {
            TokenState::NotNeeded => return Ok(None),
            TokenState::Issued(token) => return Ok(Some(token)),
            TokenState::Unknown => {}
        }
        let request = pb::AuthenticateRequest { name: self.user.clone(), password: self.password.clone() };
        let mut client = AuthClient::with_origin(connection.clone(), connection.origin.clone());
        match client.authenticate(request).await {
            Ok(response) => {
                let token = HeaderValue::from_str(&response.into_inner().token).map_err(|_| {
                    Error::new(
                        ErrorKind::Other,
                        "the member returned a token that is not a valid header value",
                    )
                })?;
                self.set_token(TokenState::Issued(token.clone()));
                Ok(Some(token))
            }
            Err(status) => match Error::from_status(status) {
                error if error.kind() == ErrorKind::AuthNotEnabled => {
                    self.set_token(TokenState::NotNeeded);
                    Ok(None)
                }
                error => Err(error),
            },
        }
    }

    /// Discards the token if the response headers report an authentication failure.
    pub fn inspect_response(&self, headers: &HeaderMap) {
        const UNAUTHENTICATED: &[u8] = b"16";
        let has_header =
            |name: &str, expected: &[u8]| headers.get(name).is_some_and(|value| value.as_bytes() == expected);
        if has_header("grpc-status", UNAUTHENTICATED)
            || has_header("grpc-message", b"etcdserver: user name is empty")
            || has_header("grpc-message", b"etcdserver:%20user%20name%20is%20empty")
            || has_header("grpc-message", b"etcdserver: revision of auth store is old")
            || has_header("grpc-message", b"etcdserver:%20revision%20of%20auth%20store%20is%20old")
        {
            self.set_token(TokenState::Unknown);
        }
    }
}
