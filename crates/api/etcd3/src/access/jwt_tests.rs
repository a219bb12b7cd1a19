use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

/// Keys generated with openssl: `genrsa -traditional`, `genpkey` and `ecparam -genkey`.
const RSA_PKCS1: &str = include_str!("jwt/testdata/rsa.pem");
const RSA_PKCS8: &str = include_str!("jwt/testdata/rsa.pkcs8.pem");
const RSA_PUBLIC: &str = include_str!("jwt/testdata/rsa.pub.pem");
const P256_SEC1: &str = include_str!("jwt/testdata/p256.pem");
const P256_PUBLIC: &str = include_str!("jwt/testdata/p256.pub.pem");
const P384_PKCS8: &str = include_str!("jwt/testdata/p384.pem");
const ED25519: &str = include_str!("jwt/testdata/ed25519.pem");

fn jwt(name: &str, private: Option<&str>, public: Option<&str>) -> Result<Jwt, JwtError> {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("the key file can be written");
        path
    };
    Jwt::new(&JwtSettings {
        algorithm: Algorithm::from_name(name).expect("the algorithm is supported"),
        private_key: private.map(|text| write("private", text)),
        public_key: public.map(|text| write("public", text)),
        time_to_live: Duration::from_secs(300),
    })
}

#[test]
fn token_is_valid_only_with_its_own_algorithm_and_key() {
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
        let token = jwt.issue("u.v", 7).expect("a token can be issued");
        let claims = jwt.verify(&token).unwrap_or_else(|| panic!("{name}: {token}"));
        assert_eq!((&claims.user[..], claims.revision), ("u.v", 7));
        assert_eq!(jwt.verify(&token), Some(claims), "the second verification is served from the cache");
        assert!(
            tokens.iter().all(|other: &String| jwt.verify(other).is_none()),
            "{name} accepted a token of another algorithm"
        );
        let (signed, _) = token.rsplit_once('.').expect("the token has three parts");
        assert_eq!(jwt.verify(&format!("{signed}.")), None, "unsigned");
        tokens.push(token);
    }
}

#[test]
fn public_key_verifies_but_cannot_issue_tokens() {
    let token = jwt("ES256", Some(P256_SEC1), None)
        .expect("the key is valid")
        .issue("u", 3)
        .expect("a token can be issued");
    let verifier = jwt("ES256", None, Some(P256_PUBLIC)).expect("the key is valid");
    assert_eq!(verifier.verify(&token).map(|claims| claims.user).as_deref(), Some("u"));
    assert_eq!(verifier.issue("u", 3), None);
}

#[test]
fn expiry_is_enforced_but_optional() {
    let secret = jwt("HS256", Some("s"), None).expect("the key is valid");
    let signed = |claims: &str| {
        let part = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let signed = format!("{}.{}", part("{\"alg\":\"HS256\"}"), part(claims));
        let key = secret.keys.signing.as_ref().expect("there is a signing key");
        let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), key, jsonwebtoken::Algorithm::HS256);
        format!("{signed}.{}", signature.expect("the claims can be signed"))
    };
    for (claims, is_valid) in [
        ("{\"username\":\"u\",\"revision\":3}", true),
        ("{\"username\":\"u\",\"revision\":3,\"exp\":99999999999}", true),
        ("{\"username\":\"u\",\"revision\":3.0,\"exp\":99999999999.5,\"aud\":\"other\",\"sub\":7}", true),
        ("{\"username\":\"u\",\"revision\":3,\"exp\":1000}", false),
        ("{\"username\":\"u\",\"revision\":3,\"nbf\":99999999999}", false),
        ("{\"username\":\"u\"}", false),
        ("{\"revision\":3}", false),
        ("[]", false),
    ] {
        assert_eq!(secret.verify(&signed(claims)).is_some(), is_valid, "{claims}");
    }
    for text in ["", ".", "..", "a.b.c", "a.1.!"] {
        assert_eq!(secret.verify(text), None, "{text}");
    }
}

#[test]
fn unsuitable_key_error_says_what_is_required() {
    let error =
        |name, private, public| jwt(name, private, public).expect_err("the key is rejected").to_string();
    assert!(error("RS256", Some(P256_SEC1), None).contains("a private RSA key of 2048 to 4096 bits"));
    assert!(error("ES256", Some(P384_PKCS8), None).contains("a P-256 private key"));
    assert!(error("RS256", Some(RSA_PKCS1), Some(P256_PUBLIC)).contains("does not match priv-key"));
    assert!(error("RS256", None, None).contains("a key is required"));
    assert!(error("HS256", None, Some(RSA_PUBLIC)).contains("needs priv-key"));
    assert!(error("ES256", None, Some("nothing")).contains("a public key or a certificate"));
}
