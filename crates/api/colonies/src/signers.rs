//! An executor asks for work with the same bytes each time: who signed them is worked out once.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use quorate_colonies_wire::{SignatureError, recover};

/// Beyond so many all are forgotten.
const KNOWN_MAX: usize = 4096;
/// A longer payload is not kept.
const PAYLOAD_BYTES_MAX: usize = 512;

/// Payload and signer, by signature.
#[derive(Default)]
pub(super) struct Signers(Mutex<HashMap<String, (String, [u8; 32])>>);

impl Signers {
    /// Always what [`recover`] says.
    pub fn recover(&self, payload: &str, signature: &str) -> Result<[u8; 32], SignatureError> {
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, signer)) = known().get(signature).filter(|(signed, _)| signed == payload) {
            return Ok(*signer);
        }
        let signer = recover(payload, signature)?;
        if payload.len() <= PAYLOAD_BYTES_MAX {
            let mut known = known();
            if known.len() == KNOWN_MAX {
                known.clear();
            }
            known.insert(signature.to_owned(), (payload.to_owned(), signer));
        }
        Ok(signer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_signature_vouches_for_no_other_payload() {
        let (key, signers) = (quorate_colonies_wire::Key::generate().unwrap(), Signers::default());
        let signature = key.sign("mine");
        for payload in ["mine", "mine", "forged", "forged", "mine"] {
            assert_eq!(signers.recover(payload, &signature) == Ok(key.identity()), payload == "mine");
        }
    }
}
