//! Text tables with a frame, a header row and data rows.

use std::fmt;

/// A table whose columns are sized to fit their widest cell.
#[derive(Debug)]
pub struct TextTable {
    rows: Vec<Vec<String>>,
}

impl TextTable {
    /// Creates a table with the given column headers.
    #[must_use]
    pub fn new(headers: &[&str]) -> Self {
        Self { rows: vec![headers.iter().map(|&header| header.to_owned()).collect()] }
    }

    /// Adds a row. Control characters are escaped, so that no cell can break the frame.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        let escape_controls = |cell: String| -> String {
            let escape =
                |char: char| if char.is_control() { char.escape_default().to_string() } else { char.into() };
            cell.chars().map(escape).collect()
        };
        self.rows.push(cells.into_iter().map(escape_controls).collect());
    }
}

impl fmt::Display for TextTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows[0].len();
        let width = |column: usize| {
            self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
        };
        let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
        let frame: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect();
        for (number, row) in self.rows.iter().enumerate() {
            if number < 2 {
                writeln!(f, "{frame}+")?;
            }
            for (cell, width) in row.iter().zip(&widths) {
                write!(f, "| {cell:<width$} ")?;
            }
            writeln!(f, "|")?;
        }
        writeln!(f, "{frame}+")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let mut table = TextTable::new(&["NAME", "PORT"]);
        table.add_row(["größer als".to_owned(), "1".to_owned()]);
        table.add_row(["a\nb".to_owned(), String::new()]);
        let expected = "\
+------------+------+
| NAME       | PORT |
+------------+------+
| größer als | 1    |
| a\\nb       |      |
+------------+------+
";
        assert_eq!(table.to_string(), expected);
        assert_eq!(TextTable::new(&["A"]).to_string(), "+---+\n| A |\n+---+\n");
    }
}
