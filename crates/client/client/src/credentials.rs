//! A user's name and password, and what members gave for them.
//!
//! Invariant: the password goes over a connection only to ask for a token; a token that a member does not take is
//! forgotten, so the next connection asks for another.

use std::sync::{Mutex, PoisonError};

use http::{HeaderMap, HeaderValue};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::auth_client::AuthClient;

use crate::connection::Connection;
use crate::error::{Error, ErrorKind};

#[derive(Clone, Default)]
enum Token {
    #[default]
    Unknown,
    /// The cluster asks nobody who they are.
    NotNeeded,
    Given(HeaderValue),
}

/// The credentials of a client, with the tokens that it got for them.
pub(crate) struct Credentials {
    user: String,
    password: String,
    token: Mutex<Token>,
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

    fn set(&self, token: Token) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
    }

    /// A token for a connection; `None`: there is no need for one.
    pub async fn token(&self, connection: &Connection) -> Result<Option<HeaderValue>, Error> {
        let known = self.token.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match known {
            Token::NotNeeded => return Ok(None),
            Token::Given(token) => return Ok(Some(token)),
            Token::Unknown => {}
        }
        let request = pb::AuthenticateRequest { name: self.user.clone(), password: self.password.clone() };
        let mut client = AuthClient::with_origin(connection.clone(), connection.origin.clone());
        match client.authenticate(request).await {
            Ok(response) => {
                let token = HeaderValue::from_str(&response.into_inner().token)
                    .map_err(|_| Error::new(ErrorKind::Other, "the member gave a token that is no text"))?;
                self.set(Token::Given(token.clone()));
                Ok(Some(token))
            }
            Err(status) => match Error::from_status(status) {
                error if error.kind() == ErrorKind::AuthNotEnabled => {
                    self.set(Token::NotNeeded);
                    Ok(None)
                }
                error => Err(error),
            },
        }
    }

    /// Looks at how a call ended: where it was for who asked, the next connection asks for a token again.
    pub fn look(&self, headers: &HeaderMap) {
        const UNAUTHENTICATED: &[u8] = b"16";
        let is =
            |name: &str, wanted: &[u8]| headers.get(name).is_some_and(|value| value.as_bytes() == wanted);
        if is("grpc-status", UNAUTHENTICATED)
            || is("grpc-message", b"etcdserver: user name is empty")
            || is("grpc-message", b"etcdserver:%20user%20name%20is%20empty")
            || is("grpc-message", b"etcdserver: revision of auth store is old")
            || is("grpc-message", b"etcdserver:%20revision%20of%20auth%20store%20is%20old")
        {
            self.set(Token::Unknown);
        }
    }
}
