//! Reads the first rows of a key range in an in-memory table.

use std::ops::ControlFlow;

use quorate_store::{RowRef, TableId, Tables};

/// A half-open key range. An end of `None` means the end of the table.
type KeyBounds<'a> = (&'a [u8], Option<&'a [u8]>);

/// Returns the first row of the range, converted by `read`.
pub(crate) fn first<T>(
    tables: &Tables,
    table: TableId,
    (from, to): KeyBounds<'_>,
    read: impl Fn(&[u8], RowRef<'_>) -> T,
) -> Option<T> {
    let mut row = None;
    tables.scan(table, from, to, &mut |key, entry| {
        row = Some(read(key, entry));
        ControlFlow::Break(())
    });
    row
}

/// Returns the first `rows_max` rows of the range, converted by `read`.
pub(crate) fn take<T>(
    tables: &Tables,
    table: TableId,
    (from, to): KeyBounds<'_>,
    rows_max: usize,
    read: impl Fn(&[u8], RowRef<'_>) -> T,
) -> Vec<T> {
    let mut rows = Vec::new();
    tables.scan(table, from, to, &mut |key, entry| {
        if rows.len() == rows_max {
            return ControlFlow::Break(());
        }
        rows.push(read(key, entry));
        ControlFlow::Continue(())
    });
    rows
}
