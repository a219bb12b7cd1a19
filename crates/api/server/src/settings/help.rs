//! Text formatting shared by the help pages.

use std::fmt::Write as _;

const WIDTH: usize = 110;
const INDENT: usize = 6;

/// Appends `text` to `page`, indented and wrapped to the page width.
pub fn append_wrapped(page: &mut String, text: &str) {
    let mut length = 0;
    for word in text.split_whitespace() {
        if length > 0 && INDENT + length + 1 + word.len() > WIDTH {
            page.push('\n');
            length = 0;
        }
        let padding = if length == 0 { INDENT } else { 1 };
        let _ = write!(page, "{:padding$}{word}", "");
        length += word.len() + usize::from(length > 0);
    }
    page.push('\n');
}
