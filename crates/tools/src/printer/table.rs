//! The table format.

use std::io::{self, Write};

/// Returns a table of one row.
pub fn table_of(headings: &[&str], row: Vec<String>) -> String {
    table_with(headings, &[row])
}

/// Returns a table.
pub fn table_with(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = Vec::new();
    // Writing to a vector cannot fail.
    drop(write(&mut text, headings, rows));
    String::from_utf8_lossy(&text).into_owned()
}

/// Writes a table. Headings are centered, cells are aligned to the right.
pub(super) fn write(
    out: &mut dyn Write,
    headings: &[&str],
    rows: &[Vec<String>],
) -> io::Result<()> {
    let width = |(column, heading): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let widest = cells.map(|cell| cell.chars().count()).max().unwrap_or_default();
        widest.max(heading.len())
    };
    let widths: Vec<usize> = headings.iter().enumerate().map(width).collect();
    border(out, &widths, ["┌", "┬", "┐"])?;
    for (width, heading) in widths.iter().zip(headings) {
        write!(out, "│ {heading:^width$} ")?;
    }
    writeln!(out, "│")?;
    if !rows.is_empty() {
        border(out, &widths, ["├", "┼", "┤"])?;
    }
    for row in rows {
        for (width, cell) in widths.iter().zip(row) {
            write!(out, "│ {cell:>width$} ")?;
        }
        writeln!(out, "│")?;
    }
    border(out, &widths, ["└", "┴", "┘"])
}

fn border(
    out: &mut dyn Write,
    widths: &[usize],
    [left, middle, right]: [&str; 3],
) -> io::Result<()> {
    let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
    writeln!(out, "{left}{}{right}", lines.join(middle))
}
