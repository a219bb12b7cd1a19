//! Caches recovered signers. An executor sends identical bytes each time it requests work, so the signer
//! needs to be recovered only once.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use quorate_colonies_wire::{SignatureError, recover};

/// The cache is cleared when it reaches this many entries.
const ENTRIES_MAX: usize = 4096;
/// Longer payloads are not cached.
pub(super) const PAYLOAD_BYTES_MAX: usize = 512;

/// A cache from signature to payload and signer.
#[derive(Default)]
pub(super) struct SignerCache(Mutex<HashMap<String, (String, [u8; 32])>>);

impl SignerCache {
    /// Returns the same result as [`recover`].
    pub fn recover(&self, payload: &str, signature: &str) -> Result<[u8; 32], SignatureError> {
        let cache = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, signer)) = cache().get(signature).filter(|(signed, _)| signed == payload) {
            return Ok(*signer);
        }
        let signer = recover(payload, signature)?;
        if payload.len() <= PAYLOAD_BYTES_MAX {
            let mut cache = cache();
            if cache.len() == ENTRIES_MAX {
                cache.clear();
            }
            cache.insert(signature.to_owned(), (payload.to_owned(), signer));
        }
        Ok(signer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_signature_does_not_validate_another_payload() {
        let (key, signers) = (quorate_colonies_wire::PrivateKey::generate().unwrap(), SignerCache::default());
        let signature = key.sign("mine");
        for payload in ["mine", "mine", "forged", "forged", "mine"] {
            assert_eq!(signers.recover(payload, &signature) == Ok(key.identity()), payload == "mine");
        }
    }
}
