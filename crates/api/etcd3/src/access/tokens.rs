//! The built-in tokens that clients use after authenticating with a password.
//!
//! A token contains its user and its issue time. It is signed with a secret that all members share, and the
//! signature also covers the user's password hash. Any member can therefore verify any token without stored
//! state, and a password change invalidates all of the user's tokens. Each use on a member extends the
//! token's life on that member by the full time to live.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_models::AuthRevision;
use ring::hmac;

/// The maximum number of tokens whose last use is tracked. An untracked token expires one time to live after
/// it was issued.
const TRACKED_TOKENS_MAX: usize = 1 << 16;

/// A verified token whose last use is tracked.
struct ActiveToken {
    user: String,
    /// The auth revision at which the signature was verified.
    revision: AuthRevision,
    expires_at: Instant,
}

/// Signs and verifies the members' built-in tokens.
pub struct SimpleTokens {
    time_to_live: Duration,
    in_use: Mutex<HashMap<String, ActiveToken>>,
}

/// The unverified contents of a token.
struct TokenParts<'a> {
    signature: &'a str,
    issued_at: u64,
    user: String,
}

impl<'a> TokenParts<'a> {
    fn parse(token: &'a str) -> Option<Self> {
        let mut parts = token.split('.');
        let (signature, issued_at, user) = (parts.next()?, parts.next()?.parse().ok()?, parts.next()?);
        let user = String::from_utf8(URL_SAFE_NO_PAD.decode(user).ok()?).ok()?;
        parts.next().is_none().then_some(Self { signature, issued_at, user })
    }
}

fn signed_part(user: &str, issued_at: u64, password_hash: &str) -> Vec<u8> {
    let mut part = issued_at.to_be_bytes().to_vec();
    for text in [user, password_hash] {
        part.extend_from_slice(&(text.len() as u64).to_be_bytes());
        part.extend_from_slice(text.as_bytes());
    }
    part
}

fn seconds_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

impl SimpleTokens {
    pub fn new(time_to_live: Duration) -> Self {
        Self { time_to_live, in_use: Mutex::default() }
    }

    /// Issues a token for a user. `password_hash` is the user's stored password hash.
    pub fn issue(&self, secret: &[u8], user: &str, password_hash: &str) -> String {
        let issued_at = seconds_now();
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let signature = hmac::sign(&key, &signed_part(user, issued_at, password_hash));
        format!("{}.{issued_at}.{}", URL_SAFE_NO_PAD.encode(signature), URL_SAFE_NO_PAD.encode(user))
    }

    /// Returns the token's user if the token was already verified at this auth revision and has not expired,
    /// and extends its life.
    pub fn cached_user(&self, token: &str, revision: AuthRevision) -> Option<String> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let active =
            in_use.get_mut(token).filter(|active| active.revision == revision && active.expires_at > now)?;
        active.expires_at = now + self.time_to_live;
        Some(active.user.clone())
    }

    /// Returns the user that a token names, without verifying it.
    pub fn claimed_user(token: &str) -> Option<String> {
        TokenParts::parse(token).map(|parts| parts.user)
    }

    /// Verifies a token against a user's stored password hash. A valid token is then tracked as in use.
    pub fn verify(&self, token: &str, revision: AuthRevision, secret: &[u8], password_hash: &str) -> bool {
        // Without a secret, no token can have been issued.
        let Some(parts) = TokenParts::parse(token).filter(|_| !secret.is_empty()) else { return false };
        let Ok(signature) = URL_SAFE_NO_PAD.decode(parts.signature) else { return false };
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        if hmac::verify(&key, &signed_part(&parts.user, parts.issued_at, password_hash), &signature).is_err()
        {
            return false;
        }
        let now = Instant::now();
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        let is_valid = match in_use.get(token) {
            Some(active) => active.expires_at > now,
            None => seconds_now() < parts.issued_at.saturating_add(self.time_to_live.as_secs()),
        };
        if in_use.len() >= TRACKED_TOKENS_MAX {
            in_use.retain(|_, active| active.expires_at > now);
        }
        if is_valid && (in_use.len() < TRACKED_TOKENS_MAX || in_use.contains_key(token)) {
            let active = ActiveToken { user: parts.user, revision, expires_at: now + self.time_to_live };
            in_use.insert(token.to_owned(), active);
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &[u8] = b"secret";

    #[test]
    fn token_is_valid_on_every_member_until_the_password_or_secret_changes() {
        let (issuer, verifier) =
            (SimpleTokens::new(Duration::from_secs(300)), SimpleTokens::new(Duration::from_secs(300)));
        let token = issuer.issue(SECRET, "u.v", "hash");
        assert_eq!(SimpleTokens::claimed_user(&token).as_deref(), Some("u.v"));
        assert_eq!(verifier.cached_user(&token, AuthRevision(3)), None, "the token is not cached yet");
        assert!(verifier.verify(&token, AuthRevision(3), SECRET, "hash"));
        assert_eq!(verifier.cached_user(&token, AuthRevision(3)).as_deref(), Some("u.v"));
        assert_eq!(
            verifier.cached_user(&token, AuthRevision(4)),
            None,
            "a new auth revision requires verifying again"
        );
        assert!(!verifier.verify(&token, AuthRevision(4), SECRET, "another"));
        assert!(!verifier.verify(&token, AuthRevision(4), b"another", "hash"));
        let other = issuer.issue(SECRET, "w", "hash");
        let forged = [token.split('.').next(), other.split('.').nth(1), other.split('.').nth(2)];
        let forged = forged.map(|part| part.expect("the token has three parts")).join(".");
        assert!(!verifier.verify(&forged, AuthRevision(4), SECRET, "hash"));
    }

    #[test]
    fn malformed_unsigned_and_expired_tokens_are_rejected() {
        let tokens = SimpleTokens::new(Duration::from_secs(300));
        for text in ["", ".", "..", "a.b.c", "a.1.!", "a.1.dQ.x", "a.-1.dQ"] {
            assert_eq!(SimpleTokens::claimed_user(text), None, "{text}");
            assert!(!tokens.verify(text, AuthRevision(1), SECRET, ""), "{text}");
        }
        assert!(
            !tokens.verify(&tokens.issue(b"", "u", "h"), AuthRevision(1), b"", "h"),
            "an empty secret would let anyone sign tokens"
        );
        let expired = SimpleTokens::new(Duration::ZERO);
        assert!(
            !expired.verify(&tokens.issue(SECRET, "u", "h"), AuthRevision(1), SECRET, "h"),
            "the token has expired"
        );
    }
}
