//! Signing keys. A client signs requests with its private key, and is identified by the hash of its public
//! key.
//!
//! The curve is secp256k1 and the hash is SHA3-256. The signed message is a string. A signature is 65 bytes
//! (r, s and the recovery ID), written as hexadecimal digits.
//!
//! Invariant: private keys never appear in `Debug` output or errors.

use std::fmt;
use std::str::FromStr;

use secp256k1::ecdsa::{RecoverableSignature, RecoveryId};
use secp256k1::{Message, PublicKey, SecretKey};
use sha3::{Digest, Sha3_256};

const SIGNATURE_BYTES: usize = 65;
/// The length of a signature in hexadecimal digits.
pub const SIGNATURE_DIGITS: usize = 2 * SIGNATURE_BYTES;

/// A private key.
#[derive(Clone)]
pub struct PrivateKey(SecretKey);

/// The error for a string that is not a private key. It deliberately omits the string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a private key must have 64 hexadecimal digits")]
pub struct KeyError;

/// The reason why no signer can be recovered from a signature.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SignatureError {
    #[error("Invalid signature: {0}")]
    NotHex(hex::FromHexError),
    #[error("Invalid signature length")]
    Length,
    #[error("Failed to recover public key: the signature matches no key")]
    Unrecoverable,
    #[error("Failed verify signature: Signature s value is over half the order")]
    Malleable,
}

/// Returns the SHA3-256 hash, from which Colonies derives IDs.
#[must_use]
pub fn hash(text: &[u8]) -> [u8; 32] {
    Sha3_256::digest(text).into()
}

fn digest(text: &str) -> Message {
    Message::from_digest(hash(text.as_bytes()))
}

/// Returns the identity of a public key: the hash of its hexadecimal digits, not of its bytes.
fn identity(public: &PublicKey) -> [u8; 32] {
    hash(hex::encode(public.serialize_uncompressed()).as_bytes())
}

impl PrivateKey {
    /// Generates a key from the operating system's random number generator.
    pub fn generate() -> Result<Self, getrandom::Error> {
        loop {
            let mut bytes = [0; 32];
            getrandom::fill(&mut bytes)?;
            // About one in 2^128 values is not a valid key.
            if let Ok(key) = SecretKey::from_secret_bytes(bytes) {
                return Ok(Self(key));
            }
        }
    }

    /// Returns the private key as hexadecimal digits, so that its owner can store it.
    #[must_use]
    pub fn reveal(&self) -> String {
        hex::encode(self.0.to_secret_bytes())
    }

    /// Returns the identity of the key's owner.
    #[must_use]
    pub fn identity(&self) -> [u8; 32] {
        identity(&PublicKey::from_secret_key(&self.0))
    }

    #[must_use]
    pub fn sign(&self, text: &str) -> String {
        let (id, compact) =
            RecoverableSignature::sign_ecdsa_recoverable(digest(text), &self.0).serialize_compact();
        let mut signature = [0; SIGNATURE_BYTES];
        signature[..64].copy_from_slice(&compact);
        signature[64] = id.to_u8();
        hex::encode(signature)
    }
}

impl FromStr for PrivateKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| KeyError)?;
        SecretKey::from_secret_bytes(bytes).map(Self).map_err(|_| KeyError)
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key of {}", hex::encode(self.identity()))
    }
}

/// Recovers the identity that signed `text`.
pub fn recover(text: &str, signature: &str) -> Result<[u8; 32], SignatureError> {
    if signature.len() != SIGNATURE_DIGITS {
        return Err(SignatureError::Length);
    }
    let mut bytes = [0; SIGNATURE_BYTES];
    hex::decode_to_slice(signature, &mut bytes).map_err(SignatureError::NotHex)?;
    let id = RecoveryId::from_u8_masked(bytes[64]);
    if id.to_u8() != bytes[64] {
        return Err(SignatureError::Unrecoverable);
    }
    let signature =
        RecoverableSignature::from_compact(&bytes[..64], id).map_err(|_| SignatureError::Unrecoverable)?;
    // Anyone can derive a second valid signature by negating s, so only the low-s form is accepted.
    let standard = signature.to_standard();
    let mut lower = standard;
    lower.normalize_s();
    if lower != standard {
        return Err(SignatureError::Malleable);
    }
    let public = signature.recover_ecdsa(digest(text)).map_err(|_| SignatureError::Unrecoverable)?;
    Ok(identity(&public))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys and their IDs, taken from the documentation of other implementations.
    const KEYS: [(&str, &str); 4] = [
        (
            "fcc79953d8a751bf41db661592dc34d30004b1a651ffa0725b03ac227641499d",
            "039231c7644e04b6895471dd5335cf332681c54e27f81fac54f9067b3f2c0103",
        ),
        (
            "ba949fa134981372d6da62b6a56f336ab4d843b22c02a4257dcf7d0d73097514",
            "4787a5071856a4acf702b2ffcea422e3237a679c681314113d86139461290cf4",
        ),
        (
            "ddf7f7791208083b6a9ed975a72684f6406a269cfa36f1b1c32045c0a71fff05",
            "3fc05cf3df4b494e95d6a3d297a34f19938f7daa7422ab0d4f794454133341ac",
        ),
        (
            "6d2fb6f546bacfd98c68769e61e0b44a697a30596c018a50e28200aa59b01c0a",
            "4fef2b5a82d134d058c1883c72d6d9caf77cd59ca82d73105017590dea3dcb87",
        ),
    ];
    const HELLO: &str = "887d6a2291487951e99ea07c3a15a37e29971856c85ff732d8d6cd087c525a5a1019ef841dc4880f8a592e5d45cbddfcd94b3ca2c9651b4c990f2b959793adc701";

    #[test]
    fn identities_match_other_implementations() {
        for (key, id) in KEYS {
            let key: PrivateKey = key.parse().expect("the key is valid");
            assert_eq!(hex::encode(key.identity()), id);
            assert_eq!(recover("text", &key.sign("text")), Ok(key.identity()));
            assert!(!format!("{key:?}").contains(&key.reveal()), "Debug must not reveal the key");
        }
        assert_eq!(
            hex::encode(hash(b"hello world")),
            "644bcc7e564373040999aac89e7622f3ca71fba1d972fd94a31c3bfbf24e3938"
        );
    }

    #[test]
    fn signatures_match_other_implementations() {
        let key: PrivateKey = KEYS[2].0.parse().expect("the key is valid");
        assert_eq!(key.sign("hello"), HELLO);
        assert_eq!(recover("hello", HELLO), Ok(key.identity()));
    }

    #[test]
    fn forged_signatures_fail_or_recover_another_identity() {
        let key: PrivateKey = KEYS[2].0.parse().expect("the key is valid");
        assert_ne!(recover("hallo", HELLO), Ok(key.identity()));
        assert_eq!(recover("hello", &HELLO[2..]), Err(SignatureError::Length));
        assert!(matches!(recover("hello", &HELLO.replace('8', "x")), Err(SignatureError::NotHex(_))));
        assert_eq!(recover("hello", &"0".repeat(130)), Err(SignatureError::Unrecoverable));
        assert_eq!(recover("hello", &format!("{}09", &HELLO[..128])), Err(SignatureError::Unrecoverable));
        // The same signature with s subtracted from the order of the curve.
        let high_s = "887d6a2291487951e99ea07c3a15a37e29971856c85ff732d8d6cd087c525a5aefe6107be23b77f075a6d1a2ba342031e16338b3e55c52c4265c3ae9a92a937a00";
        assert_eq!(recover("hello", high_s), Err(SignatureError::Malleable));
    }
}
