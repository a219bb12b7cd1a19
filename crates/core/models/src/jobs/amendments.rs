//! Rules that older programs apply in another way. They hold from a command on that only goes into the log once every member knows it,
//! so members of two versions come to the same tables.
//!
//! - A slice never ends within a process or a workflow that goes: only their logs, attributes and channels go ahead of them.
//! - What a blueprint starts counts against the colony's bound of open processes.
//! - Crons and generators hand on no more than [`COPIED_BYTES_MAX`](super::rows::COPIED_BYTES_MAX).

use quorate_store::Tables;

use super::reply::Reply;
use super::tables::JOBS_AMENDMENTS;
use super::turn::{Done, Turn};

/// Whether they hold.
#[must_use]
pub fn is_amended(tables: &Tables) -> bool {
    tables.len(JOBS_AMENDMENTS) > 0
}

impl Turn<'_> {
    pub(super) fn amend(&mut self) -> Done {
        self.tables.put(JOBS_AMENDMENTS, b"", b"", None);
        Ok(Reply::Done)
    }
}
