//! Attributes: what executors and users note on a process.
//!
//! Clients work out the id of an attribute themselves, so a table maps each ID to its process.

use quorate_store::Tables;
use sha3::{Digest as _, Sha3_256};

use super::aliases::id_of;
use super::ids::{Id, Number};
use super::reply::Reply;
use super::rows::{self, Name};
use super::tables::{JOBS_ATTRIBUTE_IDS, JOBS_ATTRIBUTES};
use super::turn::{Done, Stop, Turn};

/// The id that clients give an attribute of the process with this id.
#[must_use]
pub fn attribute_id(process: impl std::fmt::Display, key: &str, kind: i64) -> Id {
    Id(Sha3_256::digest(format!("{process}{key}{kind}")).into())
}

/// The process that has an attribute.
#[must_use]
pub fn process_with(tables: &Tables, attribute: Id) -> Option<Number> {
    tables.get(JOBS_ATTRIBUTE_IDS, &attribute.0).map(|entry| Number::of_key(entry.row))
}

impl Turn<'_> {
    /// The executor that runs a process sets one, in place of what it was before.
    pub(super) fn add_attribute(&mut self, process: Number, (kind, key): (u8, &Name), value: &str) -> Done {
        self.running_process(process)?;
        self.put_attribute(process, (kind, key), value);
        Ok(Reply::Done)
    }

    pub(super) fn put_attribute(&mut self, process: Number, (kind, key): (u8, &Name), value: &str) {
        let key = [&process.key()[..], &[kind], key.as_str().as_bytes()].concat();
        rows::put_with_body(self.tables, JOBS_ATTRIBUTES, &key, &[], value.as_bytes());
        let id = self.id_of_attribute(&key);
        self.tables.put(JOBS_ATTRIBUTE_IDS, &id.0, &process.key(), None);
    }

    /// Of the row with this key: process, kind, name.
    fn id_of_attribute(&self, key: &[u8]) -> Id {
        attribute_id(
            id_of(self.tables, self.meta.salt, Number::of_key(key)),
            &String::from_utf8_lossy(&key[9..]),
            key[8].into(),
        )
    }

    pub(super) fn forget_attributes(&mut self, process: Number) -> Result<(), Stop> {
        while let Some(key) = rows::keys_below(self.tables, JOBS_ATTRIBUTES, &process.key(), 1).pop() {
            self.spend()?;
            let id = self.id_of_attribute(&key);
            if process_with(self.tables, id).is_some() {
                self.tables.remove(JOBS_ATTRIBUTE_IDS, &id.0);
            }
            rows::remove(self.tables, JOBS_ATTRIBUTES, &key);
        }
        Ok(())
    }
}
