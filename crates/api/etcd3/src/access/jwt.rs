//! JSON Web Tokens (RFC 7519) with etcd's claims: `username`, `revision` (the auth revision) and `exp`.
//!
//! Anyone who has the private key can issue tokens. A member that has only the public key verifies tokens but
//! issues none.
//!
//! Invariant: a token is verified only with the configured algorithm, regardless of what its header claims.

mod keys;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::{Header, Validation};
use serde::Deserialize;
use serde_json::json;

use self::keys::JwtKeys;

/// The maximum number of verified tokens that are cached. Verifying a signature takes longer than most
/// requests.
const CACHED_TOKENS_MAX: usize = 1 << 14;

/// A JWT signature algorithm, as named in RFC 7518 and RFC 8037.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    EdDsa,
}

impl Algorithm {
    const ALL: [(&'static str, Self); 12] = [
        ("HS256", Self::Hs256),
        ("HS384", Self::Hs384),
        ("HS512", Self::Hs512),
        ("RS256", Self::Rs256),
        ("RS384", Self::Rs384),
        ("RS512", Self::Rs512),
        ("PS256", Self::Ps256),
        ("PS384", Self::Ps384),
        ("PS512", Self::Ps512),
        ("ES256", Self::Es256),
        ("ES384", Self::Es384),
        ("EdDSA", Self::EdDsa),
    ];

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(candidate, _)| *candidate == name).map(|(_, algorithm)| *algorithm)
    }

    /// Returns the name that [`Self::from_name`] accepts.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, algorithm)| *algorithm == self).map_or("", |(name, _)| name)
    }

    fn to_library(self) -> jsonwebtoken::Algorithm {
        self.name().parse().expect("jsonwebtoken supports every algorithm in ALL")
    }
}

/// The settings for issuing and verifying JSON Web Tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    /// The signature algorithm.
    pub algorithm: Algorithm,
    /// The private key file. For the HMAC algorithms, the file's contents are the shared secret.
    pub private_key: Option<PathBuf>,
    /// The public key or certificate file, in PEM. Without a private key, tokens can only be verified.
    pub public_key: Option<PathBuf>,
    /// How long a token is valid after it is issued.
    pub time_to_live: Duration,
}

/// The reason why the JWT settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error("reading {path}: {source}", path = .path.display())]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{path} contains no key for {algorithm}: {expected}", path = .path.display())]
    Key { path: PathBuf, algorithm: &'static str, expected: &'static str },
    #[error("a key is required: set priv-key, or pub-key to only verify tokens")]
    NoKey,
    #[error("{0} needs priv-key, a file with the secret that all members share")]
    NoSecret(&'static str),
    #[error("pub-key does not match priv-key")]
    Mismatch,
}

/// Signs and verifies JSON Web Tokens.
pub struct Jwt {
    algorithm: Algorithm,
    keys: JwtKeys,
    validation: Validation,
    time_to_live: Duration,
    verified: Mutex<HashMap<String, VerifiedToken>>,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

/// A token's claims. Tokens issued elsewhere may have fractional numbers and no expiry.
#[derive(Deserialize)]
struct Claims {
    /// The expiry time in seconds since the Unix epoch. `nbf` uses the same unit.
    exp: Option<f64>,
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

/// The verified claims of a token: its user, the auth revision at which it was issued, and its expiry.
#[derive(Clone, Debug, PartialEq)]
pub struct VerifiedToken {
    pub user: String,
    pub revision: u64,
    expires_at: f64,
}

fn seconds_now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64())
}

impl Jwt {
    /// Loads the keys.
    pub fn new(settings: &JwtSettings) -> Result<Self, JwtError> {
        let keys = keys::load(settings)?;
        let JwtSettings { algorithm, time_to_live, .. } = *settings;
        // The library checks only the algorithm and the signature. `exp` and `nbf` are checked here, because
        // they are optional, may have fractions of a second, and `exp` also applies to cached tokens. The
        // audience is ignored.
        let mut validation = Validation::new(algorithm.to_library());
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        Ok(Self { algorithm, keys, validation, time_to_live, verified: Mutex::default() })
    }

    /// Issues a token for a user. Returns `None` if this member can only verify tokens.
    pub fn issue(&self, user: &str, revision: u64) -> Option<String> {
        let signing = self.keys.signing.as_ref()?;
        let exp = (seconds_now() + self.time_to_live.as_secs_f64()) as u64;
        let claims = json!({ "exp": exp, "revision": revision, "username": user });
        jsonwebtoken::encode(&Header::new(self.algorithm.to_library()), &claims, signing).ok()
    }

    /// Verifies a token. Returns `None` if it is invalid or has expired.
    pub fn verify(&self, token: &str) -> Option<VerifiedToken> {
        let now = seconds_now();
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = verified.get(token) {
            return Some(cached.clone()).filter(|cached| now < cached.expires_at);
        }
        drop(verified);
        let verified_token = self.verify_uncached(token, now)?;
        verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if verified.len() >= CACHED_TOKENS_MAX {
            verified.retain(|_, cached| now < cached.expires_at);
        }
        if verified.len() < CACHED_TOKENS_MAX {
            verified.insert(token.to_owned(), verified_token.clone());
        }
        Some(verified_token)
    }

    fn verify_uncached(&self, token: &str, now: f64) -> Option<VerifiedToken> {
        let claims: Claims = jsonwebtoken::decode(token, &self.keys.verifying, &self.validation).ok()?.claims;
        let expires_at = claims.exp.unwrap_or(f64::INFINITY);
        let is_valid = now < expires_at
            && claims.nbf.is_none_or(|not_before| not_before <= now)
            && claims.revision >= 0.0;
        is_valid.then_some(VerifiedToken {
            user: claims.username,
            revision: claims.revision as u64,
            expires_at,
        })
    }
}

#[cfg(test)]
#[path = "jwt_tests.rs"]
mod tests;
