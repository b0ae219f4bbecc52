//! Lists and records: aligned for people, `NAME=VALUE` for programs.

use std::io::IsTerminal;

use unicode_width::UnicodeWidthStr;

use super::error::CliError;
use super::io::print_lines;

/// Space between two columns.
const GAP: usize = 2;

/// Prints rows: on a terminal aligned below a header; in a pipe with NAME=VALUE behind the first column, and
/// without empty cells.
pub(crate) fn print_rows(columns: &[&str], rows: &[Vec<String>]) -> Result<(), CliError> {
    let text = match std::io::stdout().is_terminal() {
        true => aligned(columns, rows),
        false => named(columns, rows),
    };
    print_lines(text.as_bytes())
}

/// Prints a record, a field on each line.
pub(crate) fn print_record(fields: &[(&str, String)]) -> Result<(), CliError> {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default() + GAP;
    let lines = fields.iter().map(|(name, value)| format!("{name:<width$}{value}\n"));
    print_lines(lines.collect::<String>().as_bytes())
}

/// Aligns rows below a header.
pub(crate) fn aligned(columns: &[&str], rows: &[Vec<String>]) -> String {
    let header = columns.iter().map(|name| (*name).to_owned()).collect();
    let lines: Vec<&Vec<String>> = std::iter::once(&header).chain(rows).collect();
    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.width()).max().unwrap_or_default() + GAP
    };
    let widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let line = |cells: &&Vec<String>| {
        let cells = cells
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.width()));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    lines.iter().map(line).collect()
}

fn named(columns: &[&str], rows: &[Vec<String>]) -> String {
    let line = |cells: &Vec<String>| {
        let mut cells = columns.iter().zip(cells);
        let first = cells.next().map(|(_, cell)| cell.clone()).unwrap_or_default();
        let rest = cells.filter(|(_, cell)| !cell.is_empty());
        let rest: String = rest.map(|(name, cell)| format!(" {name}={cell}")).collect();
        format!("{first}{rest}\n")
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_aligned_for_people_and_named_for_programs() {
        let columns = ["name", "version", "mode"];
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let rows = [row(["grüße", "7", ""]), row(["a", "12", "owner"])];
        assert_eq!(
            aligned(&columns, &rows),
            "name   version  mode\ngrüße  7\na      12       owner\n"
        );
        assert_eq!(
            aligned(&["a", "b"], &[vec!["東京".to_owned(), "1".to_owned()]]),
            "a     b\n東京  1\n"
        );
        assert_eq!(named(&columns, &rows), "grüße version=7\na version=12 mode=owner\n");
    }
}
