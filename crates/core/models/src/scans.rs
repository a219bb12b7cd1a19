//! The first rows of a range of a table that is in memory.

use std::ops::ControlFlow;

use quorate_store::{Entry, TableId, Tables};

/// From a key up to another, which is left out; `None`: to the table's end.
type Range<'a> = (&'a [u8], Option<&'a [u8]>);

/// What `read` makes of the first row.
pub(crate) fn first<T>(
    tables: &Tables,
    table: TableId,
    (from, to): Range<'_>,
    read: impl Fn(&[u8], Entry<'_>) -> T,
) -> Option<T> {
    let mut found = None;
    tables.scan(table, from, to, &mut |key, entry| {
        found = Some(read(key, entry));
        ControlFlow::Break(())
    });
    found
}

/// What `read` makes of the first `rows_max` rows.
pub(crate) fn take<T>(
    tables: &Tables,
    table: TableId,
    (from, to): Range<'_>,
    rows_max: usize,
    read: impl Fn(&[u8], Entry<'_>) -> T,
) -> Vec<T> {
    let mut found = Vec::new();
    tables.scan(table, from, to, &mut |key, entry| {
        if found.len() == rows_max {
            return ControlFlow::Break(());
        }
        found.push(read(key, entry));
        ControlFlow::Continue(())
    });
    found
}
