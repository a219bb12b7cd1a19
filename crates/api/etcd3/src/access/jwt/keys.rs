//! The keys that tokens are signed and checked with, from the files that openssl makes.
//!
//! `jsonwebtoken` cannot read SEC 1 keys, derive a public key from a private key, or validate a key before its first use. This
//! module does those things, and passes the keys to the library as DER.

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
    /// `None`: tokens are made elsewhere.
    pub signing: Option<EncodingKey>,
    pub verifying: DecodingKey,
}

/// A validated private key and the public key that belongs to it.
struct SigningKeyPair {
    private: EncodingKey,
    public: Vec<u8>,
}

fn file(path: &Path) -> Result<Vec<u8>, JwtError> {
    std::fs::read(path).map_err(|source| JwtError::Io { path: path.to_owned(), source })
}

/// The keys of these settings. Without a private one, tokens can only be checked.
pub(super) fn read(settings: &JwtSettings) -> Result<JwtKeys, JwtError> {
    let algorithm = settings.algorithm;
    let decoding_key = match algorithm {
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => return read_secret(settings),
        Algorithm::Es256 | Algorithm::Es384 => DecodingKey::from_ec_der,
        Algorithm::EdDsa => DecodingKey::from_ed_der,
        _ => DecodingKey::from_rsa_der,
    };
    let refused =
        |path: &Path, wanted| JwtError::Key { path: path.to_owned(), algorithm: algorithm.name(), wanted };
    let signing = match settings.private_key.as_deref() {
        None => None,
        Some(path) => {
            let wanted = match algorithm {
                Algorithm::Es256 => "a private key of the curve P-256 is needed, in PEM",
                Algorithm::Es384 => "a private key of the curve P-384 is needed, in PEM",
                Algorithm::EdDsa => "a private key of Ed25519 is needed, in PEM",
                _ => "a private RSA key of 2048 to 4096 bits is needed, in PEM",
            };
            Some(private(algorithm, &file(path)?).ok_or_else(|| refused(path, wanted))?)
        }
    };
    let public = match settings.public_key.as_deref() {
        None => None,
        Some(path) => {
            let wanted = "a public key or a certificate is needed, in PEM";
            Some(public(&file(path)?).ok_or_else(|| refused(path, wanted))?)
        }
    };
    let key = match (&signing, public) {
        (None, None) => return Err(JwtError::NoKey),
        (Some(signing), Some(public)) if signing.public != public => return Err(JwtError::Mismatch),
        (Some(signing), _) => signing.public.clone(),
        (None, Some(public)) => public,
    };
    Ok(JwtKeys { signing: signing.map(|pair| pair.private), verifying: decoding_key(&key) })
}

/// Reads the shared secret of an HMAC algorithm.
fn read_secret(settings: &JwtSettings) -> Result<JwtKeys, JwtError> {
    let secret = settings.private_key.as_deref().map(file).transpose()?;
    let secret =
        secret.filter(|bytes| !bytes.is_empty()).ok_or(JwtError::NoSecret(settings.algorithm.name()))?;
    Ok(JwtKeys {
        signing: Some(EncodingKey::from_secret(&secret)),
        verifying: DecodingKey::from_secret(&secret),
    })
}

/// Parses the private key of an asymmetric algorithm. Returns `None` if `pem` holds no key that suits the algorithm.
fn private(algorithm: Algorithm, pem: &[u8]) -> Option<SigningKeyPair> {
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let ecdsa = |curve, oid| {
        let pkcs8 = match &key {
            PrivateKeyDer::Sec1(key) => pkcs8_of(key.secret_sec1_der(), oid),
            key => key.secret_der().to_vec(),
        };
        let pair = EcdsaKeyPair::from_pkcs8(curve, &pkcs8, &SystemRandom::new()).ok()?;
        Some(SigningKeyPair {
            private: EncodingKey::from_ec_der(&pkcs8),
            public: pair.public_key().as_ref().to_vec(),
        })
    };
    match algorithm {
        Algorithm::Es256 => ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, OID_P256),
        Algorithm::Es384 => ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, OID_P384),
        Algorithm::EdDsa => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.secret_der()).ok()?;
            let private = EncodingKey::from_ed_der(key.secret_der());
            Some(SigningKeyPair { private, public: pair.public_key().as_ref().to_vec() })
        }
        _ => {
            let pkcs1 = match &key {
                PrivateKeyDer::Pkcs8(key) => unwrap_pkcs8(key.secret_pkcs8_der())?,
                key => key.secret_der(),
            };
            let pair = RsaKeyPair::from_der(pkcs1).ok()?;
            Some(SigningKeyPair {
                private: EncodingKey::from_rsa_der(pkcs1),
                public: pair.public_key().as_ref().to_vec(),
            })
        }
    }
}

/// Returns the `privateKey` field of a PKCS #8 document (RFC 5958), which follows the version and the algorithm.
fn unwrap_pkcs8(pkcs8: &[u8]) -> Option<&[u8]> {
    let (_, document) = parse_der(pkcs8).ok()?;
    document.as_sequence().ok()?.get(2)?.as_slice().ok()
}

const OID_EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const OID_P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const OID_P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];

/// A key as `openssl ecparam -genkey` writes it (RFC 5915), in the form that ring takes (RFC 5958).
fn pkcs8_of(sec1: &[u8], curve: &[u8]) -> Vec<u8> {
    const INTEGER: u8 = 0x02;
    const OCTETS: u8 = 0x04;
    const OID: u8 = 0x06;
    const SEQUENCE: u8 = 0x30;
    let algorithm = [der(OID, OID_EC_PUBLIC_KEY), der(OID, curve)].concat();
    der(SEQUENCE, &[der(INTEGER, &[0]), der(SEQUENCE, &algorithm), der(OCTETS, sec1)].concat())
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len();
    let head = match (u8::try_from(len), u16::try_from(len)) {
        (Ok(len), _) if len < 0x80 => vec![tag, len],
        (Ok(len), _) => vec![tag, 0x81, len],
        // An elliptic key is far shorter; a longer one is refused by whoever reads this.
        (_, len) => [&[tag, 0x82][..], &len.unwrap_or(u16::MAX).to_be_bytes()].concat(),
    };
    [head, content.to_vec()].concat()
}

/// The bits of a public key, as ring takes them.
fn public(pem: &[u8]) -> Option<Vec<u8>> {
    if let Ok(info) = SubjectPublicKeyInfoDer::from_pem_slice(pem) {
        let (_, info) = SubjectPublicKeyInfo::from_der(&info).ok()?;
        return Some(info.subject_public_key.data.to_vec());
    }
    let certificate = CertificateDer::from_pem_slice(pem).ok()?;
    let (_, certificate) = X509Certificate::from_der(&certificate).ok()?;
    Some(certificate.public_key().subject_public_key.data.to_vec())
}
