use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

/// Keys that openssl made: `genrsa -traditional`, `genpkey` and `ecparam -genkey`.
const RSA_PKCS1: &str = include_str!("jwt/testdata/rsa.pem");
const RSA_PKCS8: &str = include_str!("jwt/testdata/rsa.pkcs8.pem");
const RSA_PUBLIC: &str = include_str!("jwt/testdata/rsa.pub.pem");
const P256_SEC1: &str = include_str!("jwt/testdata/p256.pem");
const P256_PUBLIC: &str = include_str!("jwt/testdata/p256.pub.pem");
const P384_PKCS8: &str = include_str!("jwt/testdata/p384.pem");
const ED25519: &str = include_str!("jwt/testdata/ed25519.pem");

fn jwt(name: &str, private: Option<&str>, public: Option<&str>) -> Result<Jwt, JwtError> {
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("written");
        path
    };
    Jwt::new(&JwtSettings {
        algorithm: Algorithm::named(name).expect("known"),
        private_key: private.map(|text| write("private", text)),
        public_key: public.map(|text| write("public", text)),
        time_to_live: Duration::from_secs(300),
    })
}

#[test]
fn tokens_are_good_with_each_algorithm_and_its_key_alone() {
    let mut tokens = Vec::new();
    for (name, private, public) in [
        ("HS256", "a secret", None),
        ("HS384", "a secret", None),
        ("HS512", "a secret", None),
        ("RS256", RSA_PKCS1, Some(RSA_PUBLIC)),
        ("RS384", RSA_PKCS8, Some(RSA_PUBLIC)),
        ("RS512", RSA_PKCS1, None),
        ("PS256", RSA_PKCS8, None),
        ("PS384", RSA_PKCS1, None),
        ("PS512", RSA_PKCS1, None),
        ("ES256", P256_SEC1, Some(P256_PUBLIC)),
        ("ES384", P384_PKCS8, None),
        ("EdDSA", ED25519, None),
    ] {
        let jwt = jwt(name, Some(private), public).unwrap_or_else(|error| panic!("{name}: {error}"));
        let token = jwt.give("u.v", 7).expect("signed");
        let holder = jwt.holder(&token).unwrap_or_else(|| panic!("{name}: {token}"));
        assert_eq!((&holder.user[..], holder.revision), ("u.v", 7));
        assert_eq!(jwt.holder(&token), Some(holder), "once more, from memory");
        assert!(tokens.iter().all(|other: &String| jwt.holder(other).is_none()), "{name} takes another's");
        let (signed, _) = token.rsplit_once('.').expect("three parts");
        assert_eq!(jwt.holder(&format!("{signed}.")), None, "unsigned");
        tokens.push(token);
    }
}

#[test]
fn a_public_key_takes_what_others_made_and_gives_nothing() {
    let made = jwt("ES256", Some(P256_SEC1), None).expect("a key").give("u", 3).expect("signed");
    let checks = jwt("ES256", None, Some(P256_PUBLIC)).expect("a key");
    assert_eq!(checks.holder(&made).map(|holder| holder.user).as_deref(), Some("u"));
    assert_eq!(checks.give("u", 3), None);
}

#[test]
fn tokens_end_and_others_may_make_them_without_an_end() {
    let secret = jwt("HS256", Some("s"), None).expect("a key");
    let signed = |claims: &str| {
        let part = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let signed = format!("{}.{}", part("{\"alg\":\"HS256\"}"), part(claims));
        let key = secret.keys.signing.as_ref().expect("a key");
        let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), key, jsonwebtoken::Algorithm::HS256);
        format!("{signed}.{}", signature.expect("signed"))
    };
    for (claims, is_good) in [
        ("{\"username\":\"u\",\"revision\":3}", true),
        ("{\"username\":\"u\",\"revision\":3,\"exp\":99999999999}", true),
        ("{\"username\":\"u\",\"revision\":3.0,\"exp\":99999999999.5,\"aud\":\"other\",\"sub\":7}", true),
        ("{\"username\":\"u\",\"revision\":3,\"exp\":1000}", false),
        ("{\"username\":\"u\",\"revision\":3,\"nbf\":99999999999}", false),
        ("{\"username\":\"u\"}", false),
        ("{\"revision\":3}", false),
        ("[]", false),
    ] {
        assert_eq!(secret.holder(&signed(claims)).is_some(), is_good, "{claims}");
    }
    for text in ["", ".", "..", "a.b.c", "a.1.!"] {
        assert_eq!(secret.holder(text), None, "{text}");
    }
}

#[test]
fn keys_that_do_not_fit_are_refused_with_what_is_needed() {
    let told = |name, private, public| jwt(name, private, public).expect_err("refused").to_string();
    assert!(told("RS256", Some(P256_SEC1), None).contains("a private RSA key of 2048 to 4096 bits"));
    assert!(told("ES256", Some(P384_PKCS8), None).contains("of the curve P-256"));
    assert!(told("RS256", Some(RSA_PKCS1), Some(P256_PUBLIC)).contains("not that of priv-key"));
    assert!(told("RS256", None, None).contains("a key is needed"));
    assert!(told("HS256", None, Some(RSA_PUBLIC)).contains("needs priv-key"));
    assert!(told("ES256", None, Some("nothing")).contains("a public key or a certificate"));
}
