//! What clients show instead of a password once they have given one.
//!
//! A token names its user and when it was given, signed with a secret that all members share and with what is kept of the
//! password. So each member can check each token, without anything to remember, and a changed password ends them all.
//! Each use on a member makes it live on there for the whole time to live.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_models::AuthRevision;
use ring::hmac;

/// Tokens in use that are remembered; beyond these, a token ends its time to live after it was given.
const REMEMBERED_MAX: usize = 1 << 16;

struct Use {
    user: String,
    /// The records by which the signature was right.
    revision: AuthRevision,
    until: Instant,
}

/// Signs and verifies members' own tokens.
pub struct Tokens {
    time_to_live: Duration,
    in_use: Mutex<HashMap<String, Use>>,
}

/// Whose token it is and when it was given, as it says itself.
struct Said<'a> {
    signature: &'a str,
    given: u64,
    user: String,
}

impl<'a> Said<'a> {
    fn read(token: &'a str) -> Option<Self> {
        let mut parts = token.split('.');
        let (signature, given, user) = (parts.next()?, parts.next()?.parse().ok()?, parts.next()?);
        let user = String::from_utf8(URL_SAFE_NO_PAD.decode(user).ok()?).ok()?;
        parts.next().is_none().then_some(Self { signature, given, user })
    }
}

fn signed_part(user: &str, given: u64, password: &str) -> Vec<u8> {
    let mut part = given.to_be_bytes().to_vec();
    for text in [user, password] {
        part.extend_from_slice(&(text.len() as u64).to_be_bytes());
        part.extend_from_slice(text.as_bytes());
    }
    part
}

fn seconds_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

impl Tokens {
    pub fn new(time_to_live: Duration) -> Self {
        Self { time_to_live, in_use: Mutex::default() }
    }

    /// A token for a user of whom this is kept as password.
    pub fn give(&self, secret: &[u8], user: &str, password: &str) -> String {
        let given = seconds_now();
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let signature = hmac::sign(&key, &signed_part(user, given, password));
        format!("{}.{given}.{}", URL_SAFE_NO_PAD.encode(signature), URL_SAFE_NO_PAD.encode(user))
    }

    /// Whose token this is, if it was in use by the records of this revision.
    pub fn user(&self, token: &str, revision: AuthRevision) -> Option<String> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let known = in_use.get_mut(token).filter(|known| known.revision == revision && known.until > now)?;
        known.until = now + self.time_to_live;
        Some(known.user.clone())
    }

    /// Who a token says that it was given to.
    pub fn claimed(token: &str) -> Option<String> {
        Said::read(token).map(|said| said.user)
    }

    /// Whether a token is good for a user of whom this is kept as password; it is in use then.
    pub fn check(&self, token: &str, revision: AuthRevision, secret: &[u8], password: &str) -> bool {
        // Who has no secret has given no tokens.
        let Some(said) = Said::read(token).filter(|_| !secret.is_empty()) else { return false };
        let Ok(signature) = URL_SAFE_NO_PAD.decode(said.signature) else { return false };
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        if hmac::verify(&key, &signed_part(&said.user, said.given, password), &signature).is_err() {
            return false;
        }
        let now = Instant::now();
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        let good = match in_use.get(token) {
            Some(known) => known.until > now,
            None => seconds_now() < said.given.saturating_add(self.time_to_live.as_secs()),
        };
        if in_use.len() >= REMEMBERED_MAX {
            in_use.retain(|_, known| known.until > now);
        }
        if good && (in_use.len() < REMEMBERED_MAX || in_use.contains_key(token)) {
            let known = Use { user: said.user, revision, until: now + self.time_to_live };
            in_use.insert(token.to_owned(), known);
        }
        good
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &[u8] = b"secret";

    #[test]
    fn a_token_is_good_on_every_member_until_the_password_or_the_secret_changes() {
        let (here, there) = (Tokens::new(Duration::from_secs(300)), Tokens::new(Duration::from_secs(300)));
        let token = here.give(SECRET, "u.v", "hash");
        assert_eq!(Tokens::claimed(&token).as_deref(), Some("u.v"));
        assert_eq!(there.user(&token, AuthRevision(3)), None, "not seen yet");
        assert!(there.check(&token, AuthRevision(3), SECRET, "hash"));
        assert_eq!(there.user(&token, AuthRevision(3)).as_deref(), Some("u.v"));
        assert_eq!(there.user(&token, AuthRevision(4)), None, "users changed: looked at again");
        assert!(!there.check(&token, AuthRevision(4), SECRET, "another"));
        assert!(!there.check(&token, AuthRevision(4), b"another", "hash"));
        let other = here.give(SECRET, "w", "hash");
        let forged = [token.split('.').next(), other.split('.').nth(1), other.split('.').nth(2)];
        let forged = forged.map(|part| part.expect("a part")).join(".");
        assert!(!there.check(&forged, AuthRevision(4), SECRET, "hash"));
    }

    #[test]
    fn what_is_no_token_is_nobodys() {
        let tokens = Tokens::new(Duration::from_secs(300));
        for text in ["", ".", "..", "a.b.c", "a.1.!", "a.1.dQ.x", "a.-1.dQ"] {
            assert_eq!(Tokens::claimed(text), None, "{text}");
            assert!(!tokens.check(text, AuthRevision(1), SECRET, ""), "{text}");
        }
        assert!(
            !tokens.check(&tokens.give(b"", "u", "h"), AuthRevision(1), b"", "h"),
            "anybody could sign it"
        );
        let ended = Tokens::new(Duration::ZERO);
        assert!(
            !ended.check(&tokens.give(SECRET, "u", "h"), AuthRevision(1), SECRET, "h"),
            "its time is over"
        );
    }
}
