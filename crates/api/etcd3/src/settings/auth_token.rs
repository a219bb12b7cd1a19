//! Parses `--auth-token`, which selects the type of authentication token: `simple`, or
//! `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`.

use std::path::PathBuf;
use std::time::Duration;

use quorate_server::settings::go_values;

use crate::{JwtAlgorithm, JwtSettings};

/// etcd's default time to live for a JWT.
const TIME_TO_LIVE_DEFAULT: Duration = Duration::from_secs(300);

/// An invalid `--auth-token` value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("auth-token: {0}")]
pub struct AuthTokenError(String);

/// Parses the flag. Returns `None` for the members' built-in (`simple`) tokens.
pub fn parse(text: &str) -> Result<Option<JwtSettings>, AuthTokenError> {
    let invalid = |reason: String| Err(AuthTokenError(reason));
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match kind {
        "" | "simple" if options.is_empty() => return Ok(None),
        "jwt" => {}
        _ => return invalid(format!("{text:?} is neither simple nor jwt,sign-method=...")),
    }
    let (mut algorithm, mut private_key, mut public_key) = (None, None, None);
    let mut time_to_live = TIME_TO_LIVE_DEFAULT;
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let Some((name, value)) = option.split_once('=') else {
            return invalid(format!("{option:?} must have the form name=value"));
        };
        match name {
            "sign-method" => match JwtAlgorithm::from_name(value) {
                Some(method) => algorithm = Some(method),
                None => {
                    return invalid(format!(
                        "sign-method {value:?} is not one of HS256, HS384, HS512, RS256, RS384, RS512, \
                         PS256, PS384, PS512, ES256, ES384, EdDSA"
                    ));
                }
            },
            "priv-key" => private_key = Some(PathBuf::from(value)),
            "pub-key" => public_key = Some(PathBuf::from(value)),
            "ttl" => match go_values::duration(value).map(u64::try_from) {
                Ok(Ok(nanos)) if nanos > 0 => time_to_live = Duration::from_nanos(nanos),
                _ => return invalid(format!("ttl {value:?} must be a positive duration such as 5m")),
            },
            _ => return invalid(format!("{name:?} is not one of sign-method, priv-key, pub-key, ttl")),
        }
    }
    let Some(algorithm) = algorithm else {
        return invalid("jwt needs a sign-method, such as RS256".to_owned());
    };
    Ok(Some(JwtSettings { algorithm, private_key, public_key, time_to_live }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_simple_or_jwt_with_options() {
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse("simple"), Ok(None));
        let settings = parse("jwt,pub-key=a.pub,priv-key=a.key,sign-method=PS512,ttl=10m")
            .expect("the options are valid");
        let expected = JwtSettings {
            algorithm: JwtAlgorithm::Ps512,
            private_key: Some("a.key".into()),
            public_key: Some("a.pub".into()),
            time_to_live: Duration::from_secs(600),
        };
        assert_eq!(settings, Some(expected));
        for (text, expected) in [
            ("jwt", "jwt needs a sign-method"),
            ("jwt,sign-method=none", "sign-method \"none\" is not one of"),
            ("jwt,sign-method=HS256,ttl=5", "ttl \"5\" must be a positive duration"),
            ("jwt,sign-method=HS256,key=a", "\"key\" is not one of"),
            ("simple,ttl=5m", "neither simple nor jwt"),
            ("other", "neither simple nor jwt"),
        ] {
            let message = parse(text).expect_err(text).to_string();
            assert!(message.starts_with("auth-token: ") && message.contains(expected), "{message}");
        }
    }
}
