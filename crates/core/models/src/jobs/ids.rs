//! Client identities and object IDs.
//!
//! Clients refer to an object by an opaque ID of 64 hexadecimal digits. The model refers to it by a number
//! from a counter that all objects share. An ID is that number masked with a keyed hash, so no index from IDs
//! to numbers is needed.
//!
//! Invariant: an ID that this cluster did not issue resolves to no object.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha3::{Digest, Sha3_256};

const ID_BYTES: usize = 32;
const NUMBER_BYTES: usize = 8;

/// The internal number of an object. Numbers increase in creation order, and 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectNumber(pub u64);

impl ObjectNumber {
    #[must_use]
    pub fn key(self) -> [u8; NUMBER_BYTES] {
        self.0.to_be_bytes()
    }

    /// Decodes the number from the first eight bytes of a key.
    pub(super) fn from_key(key: &[u8]) -> Self {
        Self(u64::from_be_bytes(
            key[..NUMBER_BYTES].try_into().expect("the key starts with an 8-byte number"),
        ))
    }
}

/// A random value that makes IDs specific to one cluster. It is chosen when the cluster gets its owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt(pub [u8; 16]);

macro_rules! hex {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; ID_BYTES]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut digits = [0; 2 * ID_BYTES];
                hex::encode_to_slice(self.0, &mut digits).expect("the buffer has two digits per byte");
                f.write_str(std::str::from_utf8(&digits).expect("hexadecimal digits are valid UTF-8"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let mut bytes = [0; ID_BYTES];
                hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseIdError)?;
                Ok(Self(bytes))
            }
        }
    };
}

/// The error for a string that is not a valid ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an ID must have 64 hexadecimal digits")]
pub struct ParseIdError;

hex!(
    /// The identity of a signer: the hash of its public key.
    Identity
);
hex!(
    /// The ID by which clients refer to an object.
    ObjectId
);

impl ObjectId {
    /// Returns the ID of an object.
    #[must_use]
    pub fn new(salt: Salt, number: ObjectNumber) -> Self {
        Self::tagged(salt, number, b"")
    }

    /// Returns the ID of a named part of an object, such as an attribute of a process.
    #[must_use]
    pub fn tagged(salt: Salt, number: ObjectNumber, tag: &[u8]) -> Self {
        let tail =
            Sha3_256::new().chain_update(salt.0).chain_update(number.key()).chain_update(tag).finalize();
        let mut bytes = [0; ID_BYTES];
        bytes[NUMBER_BYTES..].copy_from_slice(&tail[..ID_BYTES - NUMBER_BYTES]);
        let mask = mask(salt, &bytes[NUMBER_BYTES..]);
        for (index, byte) in number.key().into_iter().enumerate() {
            bytes[index] = byte ^ mask[index];
        }
        Self(bytes)
    }

    /// Returns the number of the object, or of the object that the part belongs to. The result is not
    /// verified: compare the ID with the result of [`Self::tagged`].
    #[must_use]
    pub fn unverified_number(self, salt: Salt) -> ObjectNumber {
        let mask = mask(salt, &self.0[NUMBER_BYTES..]);
        let mut key = [0; NUMBER_BYTES];
        for (index, byte) in key.iter_mut().enumerate() {
            *byte = self.0[index] ^ mask[index];
        }
        ObjectNumber::from_key(&key)
    }

    /// Returns the number of the object, or `None` if this cluster did not issue the ID.
    #[must_use]
    pub fn number(self, salt: Salt) -> Option<ObjectNumber> {
        Some(self.unverified_number(salt)).filter(|number| Self::new(salt, *number) == self)
    }
}

fn mask(salt: Salt, tail: &[u8]) -> [u8; NUMBER_BYTES] {
    let hash = Sha3_256::new().chain_update(tail).chain_update(salt.0).finalize();
    hash[..NUMBER_BYTES].try_into().expect("the hash is longer than a number")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: Salt = Salt([7; 16]);

    #[test]
    fn id_resolves_only_in_its_own_cluster() {
        let ids: Vec<ObjectId> = (0..100).map(|number| ObjectId::new(SALT, ObjectNumber(number))).collect();
        for (number, id) in ids.iter().enumerate() {
            assert_eq!(id.number(SALT), Some(ObjectNumber(number as u64)));
            assert_eq!(id.number(Salt([8; 16])), None);
            assert_eq!(id.to_string().parse(), Ok(*id));
            let mut changed = *id;
            changed.0[number % 32] ^= 1;
            assert_eq!(changed.number(SALT), None);
        }
    }

    #[test]
    fn tagged_id_yields_its_owner_but_is_not_an_object_id() {
        let id = ObjectId::tagged(SALT, ObjectNumber(5), b"name");
        assert_eq!(id.unverified_number(SALT), ObjectNumber(5));
        assert_eq!(id.number(SALT), None);
    }

    #[test]
    fn id_must_have_64_hex_digits() {
        for text in ["", "12", &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(text.parse::<Identity>(), Err(ParseIdError), "{text}");
        }
    }
}
