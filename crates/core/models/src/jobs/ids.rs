//! Who somebody is, and how the things are called that the model makes.
//!
//! Clients know a thing by an id of 64 hexadecimal digits that tells them nothing. The model knows it by a number, counted over
//! all things: an id is its number, hidden behind what a keyed hash makes of it, so that no index from ids to numbers is
//! needed. Invariant: an id that this cluster did not give out names nothing.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha3::{Digest, Sha3_256};

const ID_BYTES: usize = 32;
const NUMBER_BYTES: usize = 8;

/// A thing that the model made, in the order in which they were made. 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Number(pub u64);

impl Number {
    #[must_use]
    pub fn key(self) -> [u8; NUMBER_BYTES] {
        self.0.to_be_bytes()
    }

    /// The number that a key of eight bytes begins with.
    pub(super) fn of_key(key: &[u8]) -> Self {
        Self(u64::from_be_bytes(key[..NUMBER_BYTES].try_into().expect("keys hold whole numbers")))
    }
}

/// Makes the ids of a cluster its own. Random, chosen when the cluster gets its owner.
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
                hex::encode_to_slice(self.0, &mut digits).expect("two digits for each byte");
                f.write_str(std::str::from_utf8(&digits).expect("digits are text"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl FromStr for $name {
            type Err = NotHex;

            fn from_str(text: &str) -> Result<Self, NotHex> {
                let mut bytes = [0; ID_BYTES];
                hex::decode_to_slice(text, &mut bytes).map_err(|_| NotHex)?;
                Ok(Self(bytes))
            }
        }
    };
}

/// A text is no id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id has 64 hexadecimal digits")]
pub struct NotHex;

hex!(
    /// Somebody who signs: the hash of a public key.
    Identity
);
hex!(
    /// What clients call a thing that the model made.
    Id
);

impl Id {
    /// The id of a thing.
    #[must_use]
    pub fn new(salt: Salt, number: Number) -> Self {
        Self::tagged(salt, number, b"")
    }

    /// The id of what a thing has under a name of its own, such as an attribute of a process.
    #[must_use]
    pub fn tagged(salt: Salt, number: Number, tag: &[u8]) -> Self {
        let tail =
            Sha3_256::new().chain_update(salt.0).chain_update(number.key()).chain_update(tag).finalize();
        let mut bytes = [0; ID_BYTES];
        bytes[NUMBER_BYTES..].copy_from_slice(&tail[..ID_BYTES - NUMBER_BYTES]);
        let mask = mask(salt, &bytes[NUMBER_BYTES..]);
        for (at, byte) in number.key().into_iter().enumerate() {
            bytes[at] = byte ^ mask[at];
        }
        Self(bytes)
    }

    /// The number of the thing, or of the one that it belongs to. Not checked: compare with what [`Self::tagged`] makes of it.
    #[must_use]
    pub fn claimed(self, salt: Salt) -> Number {
        let mask = mask(salt, &self.0[NUMBER_BYTES..]);
        let mut key = [0; NUMBER_BYTES];
        for (at, byte) in key.iter_mut().enumerate() {
            *byte = self.0[at] ^ mask[at];
        }
        Number::of_key(&key)
    }

    /// The number of the thing. `None`: this cluster did not give the id out.
    #[must_use]
    pub fn number(self, salt: Salt) -> Option<Number> {
        Some(self.claimed(salt)).filter(|number| Self::new(salt, *number) == self)
    }
}

fn mask(salt: Salt, tail: &[u8]) -> [u8; NUMBER_BYTES] {
    let hash = Sha3_256::new().chain_update(tail).chain_update(salt.0).finalize();
    hash[..NUMBER_BYTES].try_into().expect("a hash is longer")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: Salt = Salt([7; 16]);

    #[test]
    fn an_id_leads_to_its_number_in_its_own_cluster_alone() {
        let ids: Vec<Id> = (0..100).map(|number| Id::new(SALT, Number(number))).collect();
        for (number, id) in ids.iter().enumerate() {
            assert_eq!(id.number(SALT), Some(Number(number as u64)));
            assert_eq!(id.number(Salt([8; 16])), None);
            assert_eq!(id.to_string().parse(), Ok(*id));
            let mut changed = *id;
            changed.0[number % 32] ^= 1;
            assert_eq!(changed.number(SALT), None);
        }
    }

    #[test]
    fn a_tagged_id_leads_to_what_it_belongs_to_and_is_no_id_of_a_thing() {
        let id = Id::tagged(SALT, Number(5), b"name");
        assert_eq!(id.claimed(SALT), Number(5));
        assert_eq!(id.number(SALT), None);
    }

    #[test]
    fn only_64_digits_are_an_id() {
        for text in ["", "12", &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(text.parse::<Identity>(), Err(NotHex), "{text}");
        }
    }
}
