//! The keys that tokens are signed and checked with, from the files that openssl makes.

use std::path::Path;

use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _, RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use super::{Algorithm, JwtError, JwtSettings};

/// What signs tokens.
pub(super) enum Signing {
    Hmac(hmac::Key),
    Rsa(Box<RsaKeyPair>, &'static dyn signature::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// What checks them.
pub(super) enum Verifying {
    Hmac(hmac::Key),
    Public(UnparsedPublicKey<Vec<u8>>),
}

impl Signing {
    /// `None`: there are no random numbers.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::Hmac(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            Self::Ecdsa(key) => key.sign(&random, message).ok().map(|signature| signature.as_ref().to_vec()),
            Self::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }

    fn public_key(&self) -> &[u8] {
        match self {
            Self::Hmac(_) => &[],
            Self::Rsa(key, _) => key.public_key().as_ref(),
            Self::Ecdsa(key) => key.public_key().as_ref(),
            Self::Ed25519(key) => key.public_key().as_ref(),
        }
    }
}

impl Verifying {
    pub fn check(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Public(key) => key.verify(message, signature).is_ok(),
        }
    }
}

/// How signatures of an algorithm are checked; `None`: by the secret that made them.
fn verification(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match algorithm {
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => return None,
        Algorithm::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::Rs384 => &signature::RSA_PKCS1_2048_8192_SHA384,
        Algorithm::Rs512 => &signature::RSA_PKCS1_2048_8192_SHA512,
        Algorithm::Ps256 => &signature::RSA_PSS_2048_8192_SHA256,
        Algorithm::Ps384 => &signature::RSA_PSS_2048_8192_SHA384,
        Algorithm::Ps512 => &signature::RSA_PSS_2048_8192_SHA512,
        Algorithm::Es256 => &signature::ECDSA_P256_SHA256_FIXED,
        Algorithm::Es384 => &signature::ECDSA_P384_SHA384_FIXED,
        Algorithm::EdDsa => &signature::ED25519,
    })
}

fn file(path: &Path) -> Result<Vec<u8>, JwtError> {
    std::fs::read(path).map_err(|source| JwtError::Io { path: path.to_owned(), source })
}

/// The keys of these settings. Without a private one, tokens can only be checked.
pub(super) fn read(settings: &JwtSettings) -> Result<(Option<Signing>, Verifying), JwtError> {
    let algorithm = settings.algorithm;
    let Some(verification) = verification(algorithm) else {
        let secret = settings.private_key.as_deref().ok_or(JwtError::NoSecret(algorithm.name()))?;
        let hash = match algorithm {
            Algorithm::Hs384 => hmac::HMAC_SHA384,
            Algorithm::Hs512 => hmac::HMAC_SHA512,
            _ => hmac::HMAC_SHA256,
        };
        let bytes = file(secret)?;
        if bytes.is_empty() {
            return Err(JwtError::NoSecret(algorithm.name()));
        }
        let key = hmac::Key::new(hash, &bytes);
        return Ok((Some(Signing::Hmac(key.clone())), Verifying::Hmac(key)));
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
        (Some(signing), Some(public)) if signing.public_key() != public => return Err(JwtError::Mismatch),
        (Some(signing), _) => signing.public_key().to_vec(),
        (None, Some(public)) => public,
    };
    Ok((signing, Verifying::Public(UnparsedPublicKey::new(verification, key))))
}

fn private(algorithm: Algorithm, pem: &[u8]) -> Option<Signing> {
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let rsa = |encoding| {
        let pair = match &key {
            PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()).ok()?,
            PrivateKeyDer::Pkcs8(key) => RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok()?,
            _ => return None,
        };
        Some(Signing::Rsa(Box::new(pair), encoding))
    };
    let ecdsa = |curve: &'static signature::EcdsaSigningAlgorithm, oid: &[u8]| {
        let pkcs8 = match &key {
            PrivateKeyDer::Pkcs8(key) => key.secret_pkcs8_der().to_vec(),
            PrivateKeyDer::Sec1(key) => pkcs8_of(key.secret_sec1_der(), oid),
            _ => return None,
        };
        EcdsaKeyPair::from_pkcs8(curve, &pkcs8, &SystemRandom::new()).ok().map(Signing::Ecdsa)
    };
    match algorithm {
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => None,
        Algorithm::Rs256 => rsa(&signature::RSA_PKCS1_SHA256),
        Algorithm::Rs384 => rsa(&signature::RSA_PKCS1_SHA384),
        Algorithm::Rs512 => rsa(&signature::RSA_PKCS1_SHA512),
        Algorithm::Ps256 => rsa(&signature::RSA_PSS_SHA256),
        Algorithm::Ps384 => rsa(&signature::RSA_PSS_SHA384),
        Algorithm::Ps512 => rsa(&signature::RSA_PSS_SHA512),
        Algorithm::Es256 => ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, OID_P256),
        Algorithm::Es384 => ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, OID_P384),
        Algorithm::EdDsa => match &key {
            PrivateKeyDer::Pkcs8(key) => {
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.secret_pkcs8_der()).ok().map(Signing::Ed25519)
            }
            _ => None,
        },
    }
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
