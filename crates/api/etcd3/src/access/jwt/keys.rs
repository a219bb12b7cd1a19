//! Loads the keys that sign and verify tokens, from files in the formats that openssl generates.
//!
//! `jsonwebtoken` cannot read SEC 1 keys, derive a public key from a private key, or validate a key before
//! its first use. This module does those things, and passes the keys to the library as DER.

use std::path::Path;

use jsonwebtoken::{DecodingKey, EncodingKey};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _, RsaKeyPair,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use x509_parser::der_parser::parse_der;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use super::{Algorithm, JwtError, JwtSettings};

/// The keys that sign and verify tokens.
pub(super) struct JwtKeys {
    /// The signing key. `None` means that tokens are issued elsewhere.
    pub signing: Option<EncodingKey>,
    pub verifying: DecodingKey,
}

/// A validated private key and the public key that belongs to it.
struct SigningKeyPair {
    private_key: EncodingKey,
    public_key: Vec<u8>,
}

fn read_key_file(path: &Path) -> Result<Vec<u8>, JwtError> {
    std::fs::read(path).map_err(|source| JwtError::Io { path: path.to_owned(), source })
}

/// Loads the keys named in `settings`. Without a private key, tokens can only be verified.
pub(super) fn load(settings: &JwtSettings) -> Result<JwtKeys, JwtError> {
    let algorithm = settings.algorithm;
    let decoding_key = match algorithm {
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => return read_secret(settings),
        Algorithm::Es256 | Algorithm::Es384 => DecodingKey::from_ec_der,
        Algorithm::EdDsa => DecodingKey::from_ed_der,
        _ => DecodingKey::from_rsa_der,
    };
    let invalid_key = |path: &Path, expected| JwtError::Key {
        path: path.to_owned(),
        algorithm: algorithm.name(),
        expected,
    };
    let signing = match settings.private_key.as_deref() {
        None => None,
        Some(path) => {
            let expected = match algorithm {
                Algorithm::Es256 => "expected a P-256 private key in PEM format",
                Algorithm::Es384 => "expected a P-384 private key in PEM format",
                Algorithm::EdDsa => "expected an Ed25519 private key in PEM format",
                _ => "expected a private RSA key of 2048 to 4096 bits in PEM format",
            };
            Some(
                parse_private_key(algorithm, &read_key_file(path)?)
                    .ok_or_else(|| invalid_key(path, expected))?,
            )
        }
    };
    let public = match settings.public_key.as_deref() {
        None => None,
        Some(path) => {
            let expected = "expected a public key or a certificate in PEM format";
            Some(parse_public_key(&read_key_file(path)?).ok_or_else(|| invalid_key(path, expected))?)
        }
    };
    let key = match (&signing, public) {
        (None, None) => return Err(JwtError::NoKey),
        (Some(signing), Some(public)) if signing.public_key != public => {
            return Err(JwtError::Mismatch);
        }
        (Some(signing), _) => signing.public_key.clone(),
        (None, Some(public)) => public,
    };
    Ok(JwtKeys { signing: signing.map(|pair| pair.private_key), verifying: decoding_key(&key) })
}

/// Reads the shared secret of an HMAC algorithm.
fn read_secret(settings: &JwtSettings) -> Result<JwtKeys, JwtError> {
    let secret = settings.private_key.as_deref().map(read_key_file).transpose()?;
    let secret =
        secret.filter(|bytes| !bytes.is_empty()).ok_or(JwtError::NoSecret(settings.algorithm.name()))?;
    Ok(JwtKeys {
        signing: Some(EncodingKey::from_secret(&secret)),
        verifying: DecodingKey::from_secret(&secret),
    })
}

/// Parses the private key of an asymmetric algorithm. Returns `None` if `pem` holds no key that suits the
/// algorithm.
fn parse_private_key(algorithm: Algorithm, pem: &[u8]) -> Option<SigningKeyPair> {
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let ecdsa = |curve, oid| {
        let pkcs8 = match &key {
            PrivateKeyDer::Sec1(key) => sec1_to_pkcs8(key.secret_sec1_der(), oid),
            key => key.secret_der().to_vec(),
        };
        let pair = EcdsaKeyPair::from_pkcs8(curve, &pkcs8, &SystemRandom::new()).ok()?;
        Some(SigningKeyPair {
            private_key: EncodingKey::from_ec_der(&pkcs8),
            public_key: pair.public_key().as_ref().to_vec(),
        })
    };
    match algorithm {
        Algorithm::Es256 => ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, OID_P256),
        Algorithm::Es384 => ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, OID_P384),
        Algorithm::EdDsa => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.secret_der()).ok()?;
            let private_key = EncodingKey::from_ed_der(key.secret_der());
            Some(SigningKeyPair { private_key, public_key: pair.public_key().as_ref().to_vec() })
        }
        _ => {
            let pkcs1 = match &key {
                PrivateKeyDer::Pkcs8(key) => {
                    // Unwrapping ignores the algorithm of the document, so validate the whole of it first.
                    RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok()?;
                    unwrap_pkcs8(key.secret_pkcs8_der())?
                }
                key => key.secret_der(),
            };
            let pair = RsaKeyPair::from_der(pkcs1).ok()?;
            Some(SigningKeyPair {
                private_key: EncodingKey::from_rsa_der(pkcs1),
                public_key: pair.public_key().as_ref().to_vec(),
            })
        }
    }
}

/// Returns the `privateKey` field of a PKCS #8 document (RFC 5958), which follows the version and the
/// algorithm.
fn unwrap_pkcs8(pkcs8: &[u8]) -> Option<&[u8]> {
    let (_, document) = parse_der(pkcs8).ok()?;
    document.as_sequence().ok()?.get(2)?.as_slice().ok()
}

const OID_EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const OID_P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const OID_P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];

/// Converts a key from the format of `openssl ecparam -genkey` (RFC 5915) to the one that ring accepts (RFC
/// 5958).
fn sec1_to_pkcs8(sec1: &[u8], curve: &[u8]) -> Vec<u8> {
    const INTEGER: u8 = 0x02;
    const OCTETS: u8 = 0x04;
    const OID: u8 = 0x06;
    const SEQUENCE: u8 = 0x30;
    let algorithm = [der(OID, OID_EC_PUBLIC_KEY), der(OID, curve)].concat();
    der(SEQUENCE, &[der(INTEGER, &[0]), der(SEQUENCE, &algorithm), der(OCTETS, sec1)].concat())
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len();
    let header = match (u8::try_from(len), u16::try_from(len)) {
        (Ok(len), _) if len < 0x80 => vec![tag, len],
        (Ok(len), _) => vec![tag, 0x81, len],
        // A valid elliptic curve key is far shorter. The parser rejects a longer one.
        (_, len) => [&[tag, 0x82][..], &len.unwrap_or(u16::MAX).to_be_bytes()].concat(),
    };
    [header, content.to_vec()].concat()
}

/// Extracts the raw public key, in the form that ring accepts, from a PEM public key or certificate.
fn parse_public_key(pem: &[u8]) -> Option<Vec<u8>> {
    if let Ok(info) = SubjectPublicKeyInfoDer::from_pem_slice(pem) {
        let (_, info) = SubjectPublicKeyInfo::from_der(&info).ok()?;
        return Some(info.subject_public_key.data.to_vec());
    }
    let certificate = CertificateDer::from_pem_slice(pem).ok()?;
    let (_, certificate) = X509Certificate::from_der(&certificate).ok()?;
    Some(certificate.public_key().subject_public_key.data.to_vec())
}
