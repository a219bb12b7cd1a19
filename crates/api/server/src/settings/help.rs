//! What the help pages share.

use std::fmt::Write as _;

const WIDTH: usize = 110;
const INDENT: usize = 6;

/// Adds a text to a page, indented, in lines that fit.
pub fn wrapped(page: &mut String, text: &str) {
    let mut length = 0;
    for word in text.split_whitespace() {
        if length > 0 && INDENT + length + 1 + word.len() > WIDTH {
            page.push('\n');
            length = 0;
        }
        let before = if length == 0 { INDENT } else { 1 };
        let _ = write!(page, "{:before$}{word}", "");
        length += word.len() + usize::from(length > 0);
    }
    page.push('\n');
}
