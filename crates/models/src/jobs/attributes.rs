//! Attributes: what executors and users note on a process.

use super::ids::Number;
use super::reply::Reply;
use super::rows::{self, Name};
use super::tables::JOBS_ATTRIBUTES;
use super::turn::{Done, Turn};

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
    }
}
