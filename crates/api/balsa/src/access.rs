//! Decides who may use the balsa API, which has a token but no users of its own.
//!
//! Invariant: while the cluster requires authentication, a client without credentials reaches no key.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use quorate_models::keys::{self, Command};
use quorate_models::{Authorization, accounts};
use quorate_net::passwords::basic_auth;

use super::parameters::Parameters;
use super::{BalsaResponse, BalsaState};

const ROOT_ROLE: &str = "root";

impl BalsaState {
    /// Returns whether the request has the password of a user with the root role, and such users are accepted.
    pub(super) async fn is_administrator(&self, headers: &HeaderMap) -> bool {
        let is_accepted = self.config.serves_authenticated_cluster && self.handle.feed().auth_check().enabled;
        let Some((name, password)) = basic_auth(headers).filter(|_| is_accepted) else { return false };
        let user = accounts::user(&self.handle.store().read(), &name);
        let user = user.filter(|user| !user.is_disabled && user.roles.iter().any(|role| role == ROOT_ROLE));
        match user.and_then(|user| user.password) {
            Some(hash) => self.passwords.verify(&name, &password, &hash).await == Ok(true),
            None => {
                let _ = self.passwords.verify_dummy(&name, &password).await;
                false
            }
        }
    }

    pub(super) fn authorize(
        &self,
        is_administrator: bool,
        headers: &HeaderMap,
        parameters: &Parameters,
    ) -> Result<(), BalsaResponse> {
        if is_administrator {
            return Ok(());
        }
        if !self.has_valid_token(headers, parameters) {
            return Err(BalsaResponse::unauthorized());
        }
        let reason = match (self.config.serves_authenticated_cluster, &self.config.token) {
            _ if !self.handle.feed().auth_check().enabled => return Ok(()),
            (true, Some(_)) => return Ok(()),
            (true, None) => "this cluster requires authentication; send the name and password of a root user",
            // The token was not meant to expose keys that etcd's users protect.
            (false, _) => "this cluster requires authentication; use an etcd v3 client with a user",
        };
        Err(BalsaResponse::error(StatusCode::FORBIDDEN, reason))
    }

    /// Encodes the command of a request that [`Self::authorize`] has admitted.
    pub(super) fn encode(&self, command: &Command) -> Bytes {
        let check = self.handle.feed().auth_check();
        let authorization = Authorization { revision: check.revision, user: None };
        let is_needed = check.enabled && self.config.serves_authenticated_cluster;
        keys::encode_authorized(is_needed.then_some(&authorization), command)
    }
}
