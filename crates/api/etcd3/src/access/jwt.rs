//! JSON Web Tokens (RFC 7519), as etcd gives and takes them: `username`, `revision` (of users and roles) and `exp`.
//!
//! Who has the key can make them elsewhere: a member with a public key alone gives none and takes them. Invariant: a token counts
//! only with the one algorithm that is set, whatever it says itself.

mod keys;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::{Header, Validation};
use serde::Deserialize;
use serde_json::json;

use self::keys::JwtKeys;

/// Tokens that were found good are remembered: a signature takes longer to check than most calls to answer.
const REMEMBERED_MAX: usize = 1 << 14;

/// How a signature is made: names of RFC 7518 and RFC 8037.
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
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, algorithm)| *algorithm)
    }

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, algorithm)| *algorithm == self).map_or("", |(name, _)| name)
    }

    fn to_library(self) -> jsonwebtoken::Algorithm {
        self.name().parse().expect("jsonwebtoken supports every algorithm in ALL")
    }
}

/// What tokens are made with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    pub algorithm: Algorithm,
    /// Of HS: the secret, as the file has it.
    pub private_key: Option<PathBuf>,
    pub public_key: Option<PathBuf>,
    pub time_to_live: Duration,
}

/// Why no tokens can be made or checked with these settings.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error("reading {path}: {source}", path = .path.display())]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{path} has no key for {algorithm}: {wanted}", path = .path.display())]
    Key { path: PathBuf, algorithm: &'static str, wanted: &'static str },
    #[error("a key is needed: priv-key, or pub-key to check tokens alone")]
    NoKey,
    #[error("{0} needs priv-key: the secret that all members share")]
    NoSecret(&'static str),
    #[error("pub-key is not that of priv-key")]
    Mismatch,
}

/// Signs and verifies JSON Web Tokens.
pub struct Jwt {
    algorithm: Algorithm,
    keys: JwtKeys,
    validation: Validation,
    time_to_live: Duration,
    good: Mutex<HashMap<String, Holder>>,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

/// What others say may have fractions, and no end.
#[derive(Deserialize)]
struct Claims {
    /// Seconds since 1970, as is the next.
    exp: Option<f64>,
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

/// Whom a token was given to, by which revision of users and roles, and until when it is good.
#[derive(Clone, Debug, PartialEq)]
pub struct Holder {
    pub user: String,
    pub revision: u64,
    until: f64,
}

fn seconds_now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64())
}

impl Jwt {
    /// Reads the keys.
    pub fn new(settings: &JwtSettings) -> Result<Self, JwtError> {
        let keys = keys::read(settings)?;
        let JwtSettings { algorithm, time_to_live, .. } = *settings;
        // The library checks only the algorithm and the signature. `exp` and `nbf` are checked here, because they are optional,
        // may have fractions of a second, and `exp` also applies to cached tokens. The audience is ignored.
        let mut validation = Validation::new(algorithm.to_library());
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        Ok(Self { algorithm, keys, validation, time_to_live, good: Mutex::default() })
    }

    /// A token for a user; `None`: this member can only check them.
    pub fn give(&self, user: &str, revision: u64) -> Option<String> {
        let signing = self.keys.signing.as_ref()?;
        let exp = (seconds_now() + self.time_to_live.as_secs_f64()) as u64;
        let claims = json!({ "exp": exp, "revision": revision, "username": user });
        jsonwebtoken::encode(&Header::new(self.algorithm.to_library()), &claims, signing).ok()
    }

    /// Whom a token was given to; `None`: it is not good, or not any more.
    pub fn holder(&self, token: &str) -> Option<Holder> {
        let now = seconds_now();
        let mut good = self.good.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = good.get(token) {
            return Some(known.clone()).filter(|known| now < known.until);
        }
        drop(good);
        let holder = self.check(token, now)?;
        good = self.good.lock().unwrap_or_else(PoisonError::into_inner);
        if good.len() >= REMEMBERED_MAX {
            good.retain(|_, known| now < known.until);
        }
        if good.len() < REMEMBERED_MAX {
            good.insert(token.to_owned(), holder.clone());
        }
        Some(holder)
    }

    fn check(&self, token: &str, now: f64) -> Option<Holder> {
        let claims: Claims = jsonwebtoken::decode(token, &self.keys.verifying, &self.validation).ok()?.claims;
        let until = claims.exp.unwrap_or(f64::INFINITY);
        let is_good = now < until && claims.nbf.is_none_or(|from| from <= now) && claims.revision >= 0.0;
        is_good.then_some(Holder { user: claims.username, revision: claims.revision as u64, until })
    }
}

#[cfg(test)]
#[path = "jwt_tests.rs"]
mod tests;
