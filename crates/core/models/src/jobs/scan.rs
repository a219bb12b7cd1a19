//! Reads long key ranges in pages, so that a reader can unlock the tables in between.
//!
//! A scan is not a snapshot: it sees each page as it is when the page is read.

use std::ops::ControlFlow;

use quorate_store::{RowRef, TableId, Tables};

use super::rows;

/// The maximum number of rows that one page examines, whether or not they match.
const PAGE_ROWS_MAX: usize = 1024;

/// The keys from `from` up to but excluding `end`. An `end` of `None` means the end of the table.
pub(super) struct KeyRange {
    pub table: TableId,
    pub from: Vec<u8>,
    pub end: Option<Vec<u8>>,
    pub is_reversed: bool,
}

/// The progress of a paged scan. Pass it to the same query until it [is finished](Self::is_finished).
#[derive(Clone, Debug, Default)]
pub struct ScanCursor {
    last_key: Option<Vec<u8>>,
    is_finished: bool,
}

impl ScanCursor {
    /// Returns whether the scan has reached the end of its range or was stopped by its visitor.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    pub(super) fn next_page(
        &mut self,
        tables: &Tables,
        mut range: KeyRange,
        mut visit: impl FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>,
    ) {
        match self.last_key.take() {
            _ if self.is_finished => return,
            Some(key) if range.is_reversed => range.end = Some(key),
            Some(key) => range.from = rows::successor(key),
            None => {}
        }
        let mut examined = 0;
        let mut visit_row = |key: &[u8], entry: RowRef<'_>| {
            visit(key, entry)?;
            examined += 1;
            if examined < PAGE_ROWS_MAX {
                return ControlFlow::Continue(());
            }
            self.last_key = Some(key.to_vec());
            ControlFlow::Break(())
        };
        if range.is_reversed {
            tables.scan_reverse(range.table, &range.from, range.end.as_deref(), &mut visit_row);
        } else {
            tables.scan(range.table, &range.from, range.end.as_deref(), &mut visit_row);
        }
        self.is_finished = self.last_key.is_none();
    }
}
