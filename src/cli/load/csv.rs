//! Reads tables as spreadsheets save them: with any common separator and line end, title rows and empty rows.

use std::io::{Read, Write};

use ::csv::{ByteRecord, ReaderBuilder, Trim};
use kvdb_rows::text::BYTE_ORDER_MARK;

use super::number;
use super::quotes::{Quotes, State};
use super::rows::{KeySource, Layout, Row, Sink, excerpt, find_field, position};
use super::template::{Field, Record, Template};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Maximum lines above the header.
const TITLE_LINES_MAX: usize = 20;

/// The place and the form of the header, or of the first row.
struct Start {
    offset: usize,
    lines: u64,
    delimiter: u8,
    is_padded: bool,
}

/// Parses `opening` and then `rest`.
pub(super) fn parse(
    opening: &[u8],
    rest: impl Read,
    layout: &Layout,
    sink: &mut dyn Sink,
) -> Result<(), String> {
    let start = find_start(opening, layout, sink)?;
    let trims = layout.trim || start.is_padded;
    let inner = opening.split_at(start.offset).1.chain(rest).chain(&b"\n"[..]);
    let text = Quotes::new(inner, start.lines + 1, start.delimiter, trims, layout.comment);
    // The crate would also trim within quotes.
    let trim = if layout.trim { Trim::All } else { Trim::None };
    let mut reader = ReaderBuilder::new()
        .delimiter(start.delimiter)
        .has_headers(false)
        .flexible(true)
        .trim(trim)
        .from_reader(text);
    let (mut record, mut table) = (ByteRecord::new(), None);
    let mut count = 0;
    while reader.read_byte_record(&mut record).map_err(|error| error.to_string())? {
        // The record's own position would be that of blank lines before it.
        let line = start.lines + reader.position().line()
            - 1
            - memchr::memchr_iter(b'\n', record.as_slice()).count() as u64;
        let mut read = || {
            let mut cells = cells_of(&record)
                .ok_or("it is not UTF-8: name the encoding, as in --encoding windows-1252")?;
            if cells.iter().all(|cell| cell.trim().is_empty()) {
                return Ok(());
            }
            cells.resize(cells.len().max(layout.columns.unwrap_or(0).into()), "");
            let is_header = table.is_none() && !layout.no_header;
            let table = match &table {
                Some(table) => table,
                None => table.insert(Table::new(&cells, layout)?),
            };
            count += u64::from(!is_header);
            if is_header { Ok(()) } else { table.add(&cells, line, count, sink) }
        };
        read().map_err(|problem: String| format!("line {line}: {problem}"))?;
    }
    Ok(())
}

/// Returns `None` unless all cells are UTF-8. Validating the record at once is faster than each cell.
fn cells_of(record: &ByteRecord) -> Option<Vec<&str>> {
    let (text, mut cells) =
        (str::from_utf8(record.as_slice()).ok()?, Vec::with_capacity(record.len()));
    for index in 0..record.len() {
        cells.push(text.get(record.range(index)?)?);
    }
    Some(cells)
}

fn split(line: &[u8], delimiter: u8) -> Vec<String> {
    let mut reader = ReaderBuilder::new().delimiter(delimiter).has_headers(false).from_reader(line);
    let record = reader.byte_records().next().and_then(Result::ok).unwrap_or_default();
    record.iter().map(|cell| String::from_utf8_lossy(cell).into_owned()).collect()
}

fn is_comment(line: &[u8], comment: Option<u8>) -> bool {
    comment.is_some_and(|sign| line.starts_with(&[sign]))
}

/// Splits a text at the line ends outside of quoted cells.
fn records<'t>(
    mut text: &'t [u8],
    end: u8,
    delimiters: &'t [u8],
    comment: Option<u8>,
) -> impl Iterator<Item = &'t [u8]> {
    std::iter::from_fn(move || {
        let mut state = if is_comment(text, comment) { State::Comment } else { State::Between };
        let ends_record = |byte: &u8| {
            state = match (state, byte) {
                (State::Comment, _) => State::Comment,
                (State::Quoted, b'"') => State::Closed,
                (State::Quoted, _) | (State::Between | State::Closed, b'"') => State::Quoted,
                (State::Between, b' ') => State::Between,
                _ if delimiters.contains(byte) => State::Between,
                _ => State::Plain,
            };
            *byte == end && state != State::Quoted
        };
        // A quote that is never closed is reported later, with its line.
        let last = text
            .iter()
            .position(ends_record)
            .or_else(|| memchr::memchr(end, text).filter(|_| state == State::Quoted));
        text.split_off(..last.map_or(text.len(), |last| last + 1))
            .filter(|record| !record.is_empty())
    })
}

/// Returns true if the record after a supposed header could be the header itself, as `name,id` below `Sorted by,ID`.
fn is_second_header(first: &[String], second: &[String], layout: &Layout) -> bool {
    let find = |cells: &[String]| {
        position(&cells.iter().map(|cell| cell.trim()).collect::<Vec<_>>(), layout.key_field())
    };
    let is_exact = |cells: &[String]| cells.iter().any(|cell| cell.trim() == layout.key_field());
    // Below `key,value`, a key may well be named `key`.
    (layout.key_field.is_some() || layout.key_template.is_some())
        && !layout.numbers_rows()
        && !layout.no_header
        && !layout.first_header
        && first != second
        && is_exact(second)
        && (find(second) == find(first) || !is_exact(first))
}

/// Finds the first record that has the key's column. Those above it must be titles, with fewer cells.
fn find_start(opening: &[u8], layout: &Layout, sink: &mut dyn Sink) -> Result<Start, String> {
    let delimiters = layout.delimiter.map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
    let filled = |line: &[u8], delimiter| {
        split(line, delimiter).iter().filter(|cell| !cell.trim().is_empty()).count()
    };
    let end = if opening.contains(&b'\n') { b'\n' } else { b'\r' };
    let mut above = Vec::<&[u8]>::new();
    let mut rest = records(opening, end, &delimiters, layout.comment)
        .filter(|line| !is_comment(line, layout.comment))
        .take(TITLE_LINES_MAX + 2);
    while let Some(line) = rest.next() {
        let offset = line.as_ptr().addr() - opening.as_ptr().addr();
        let lines = memchr::memchr_iter(end, opening.split_at(offset).0).count() as u64;
        let is_hint = line.trim_ascii().len() <= 5 && line.starts_with(b"sep=");
        let fits = |delimiter: &u8| {
            let cells = split(line, *delimiter);
            let names: Vec<_> = cells.iter().map(|name| name.trim().trim_matches('"')).collect();
            let has_key = if layout.no_header {
                filled(line, *delimiter) > 0
            } else if layout.numbers_rows() {
                filled(line, *delimiter) > 1
            } else {
                let typed = super::template::split_type(layout.key_field()).map(|(name, _)| name);
                typed
                    .into_iter()
                    .chain([layout.key_field()])
                    .any(|name| position(&names, name).is_some())
            };
            cells.len() > 1 && has_key && !is_hint
        };
        match delimiters.iter().copied().filter(fits).collect::<Vec<_>>()[..] {
            [delimiter]
                if above.iter().all(|title| filled(title, delimiter) < filled(line, delimiter)) =>
            {
                let next = rest.find(|next| filled(next, delimiter) > 0).unwrap_or_default();
                if is_second_header(&split(line, delimiter), &split(next, delimiter), layout) {
                    return Err(format!(
                        "line {} and the next row both have `{}`, so either could be the header: remove the first if it is a title, or else pass --first-header",
                        lines + 1,
                        layout.key_field()
                    ));
                }
                above
                    .iter()
                    .filter(|title| filled(title, delimiter) > 0)
                    .for_each(|_| sink.remark("title lines above the header, which are skipped"));
                let is_padded = !layout.no_header
                    && split(line, delimiter).iter().skip(1).all(|name| name.starts_with(' '));
                return Ok(Start { offset, lines, delimiter, is_padded });
            }
            [] if !layout.no_header || is_hint || line.trim_ascii().is_empty() => {}
            [_] => {
                return Err(format!(
                    "line {} has the header, but the lines above it look like rows: remove them",
                    lines + 1
                ));
            }
            _ => return Err(format!("line {}: {}", lines + 1, no_separator(line, layout))),
        }
        above.extend((!is_hint).then_some(line));
    }
    Err(no_header(&above, layout))
}

fn no_separator(line: &[u8], layout: &Layout) -> &'static str {
    match layout.delimiter {
        _ if line.starts_with(b"#") => "it looks like a comment: skip those with --comment '#'",
        Some(_) => "it has only one cell: check --delimiter, or skip such lines with --comment",
        None => "the separator is not clear: name it with --delimiter",
    }
}

fn no_header(above: &[&[u8]], layout: &Layout) -> String {
    if layout.numbers_rows() {
        return "there is no header with two or more columns: name the separator with --delimiter"
            .to_owned();
    }
    if !layout.key_field().is_ascii() && above.iter().any(|line| std::str::from_utf8(line).is_err())
    {
        return "the header is not UTF-8: name the encoding, as in --encoding windows-1252"
            .to_owned();
    }
    let first = above
        .iter()
        .find(|line| !line.trim_ascii().is_empty())
        .map(|line| excerpt(line.trim_ascii()))
        .unwrap_or_default();
    format!(
        "there is no header with the column `{}` and at least one more; the first line is {first}. Pass --key-field NAME, --no-header, --comment or --delimiter, or number the rows with --key-template '{{#}}'",
        layout.key_field()
    )
}

/// The columns of a table.
struct Table<'l> {
    /// The index and the name of each column that has one.
    columns: Vec<(usize, String)>,
    /// For each of them, its name in JSON.
    labels: Vec<String>,
    key: KeySource<'l>,
    value: Option<usize>,
    /// The positions of the numeric ones among `columns`.
    numbers: Vec<usize>,
    /// The same for those that are whole numbers in the key. A script builds that key only from a number.
    integers: Vec<usize>,
    layout: &'l Layout,
}

impl<'l> Table<'l> {
    fn new(first: &[&str], layout: &'l Layout) -> Result<Self, String> {
        let name = |(index, cell): (usize, &&str)| {
            (index, if layout.no_header { (index + 1).to_string() } else { cell.trim().to_owned() })
        };
        let columns: Vec<_> =
            first.iter().enumerate().map(name).filter(|(_, name)| !name.is_empty()).collect();
        let names: Vec<_> = columns.iter().map(|(_, name)| name.as_str()).collect();
        if let Some((_, name)) = names
            .iter()
            .enumerate()
            .find(|(index, name)| names.iter().take(*index).any(|other| other == *name))
        {
            return Err(format!("two columns are named {}", excerpt(name.as_bytes())));
        }
        let (key, value) = layout.choose(&names)?;
        let numbers = layout
            .numbers
            .iter()
            .map(|name| find_field(&names, name, "--number"))
            .collect::<Result<Vec<_>, _>>()?;
        let typed = layout.key_template.iter().flat_map(Template::integer_fields);
        let integers = typed
            .filter(|(part, _)| position(&names, part).is_none())
            .filter_map(|(_, name)| position(&names, name))
            .collect();
        let labels = names.iter().map(|name| serde_json::Value::from(*name).to_string()).collect();
        Ok(Table { labels, columns, key, value, numbers, integers, layout })
    }

    fn add(
        &self,
        cells: &[&str],
        line: u64,
        count: u64,
        sink: &mut dyn Sink,
    ) -> Result<(), String> {
        let texts: Option<Vec<&str>> =
            self.columns.iter().map(|(index, _)| cells.get(*index).copied()).collect();
        let texts = texts.ok_or_else(|| {
            format!(
                "it has too few cells: {} of {}. If the last ones are optional, pass --columns",
                cells.len(),
                self.columns.len()
            )
        })?;
        let is_extra = |(index, cell): &(usize, &&str)| {
            !cell.trim().is_empty() && self.columns.iter().all(|(column, _)| column != index)
        };
        if cells.len() > texts.len()
            && let Some((index, cell)) = cells.iter().enumerate().find(is_extra)
        {
            return Err(format!(
                "cell {} ({}) has no column: name one, pass --columns with --no-header, or put quotes around a text with separators",
                index + 1,
                excerpt(cell.as_bytes())
            ));
        }
        if !self.layout.no_header
            && texts
                .iter()
                .zip(&self.columns)
                .all(|(cell, (_, name))| cell.trim_start_matches(BYTE_ORDER_MARK).trim() == name)
        {
            return Err("it repeats the header: remove it".to_owned());
        }
        let cell = |index: usize| texts.get(index).copied().unwrap_or_default();
        let key = match self.key {
            KeySource::Field(index) => check_key(cell(index)).map(|()| cell(index).into())?,
            KeySource::Template(template) => {
                let names = self.columns.iter().map(|(_, name)| name.as_str()).collect();
                let (key, mistyped) =
                    template.key(count, &Cells { table: self, names, cells: &texts })?;
                mistyped.filter(|_| self.value.is_none()).inspect(|part| sink.mistyped(part));
                key
            }
        };
        let value = match self.value {
            Some(index) if self.numbers.contains(&index) => {
                number::to_json(cell(index), self.layout)?.as_bytes().into()
            }
            Some(index) => cell(index).into(),
            None => self.object(&texts)?,
        };
        sink.row(Row::new(line, key, value))
    }

    /// Encodes a whole row as JSON.
    fn object(&self, cells: &[&str]) -> Result<Vec<u8>, String> {
        let bytes = self.labels.iter().zip(cells).map(|(label, cell)| label.len() + cell.len() + 4);
        let mut json = Vec::with_capacity(bytes.sum::<usize>() + 16);
        for (index, ((_, name), (label, cell))) in
            self.columns.iter().zip(self.labels.iter().zip(cells)).enumerate()
        {
            json.push(if index == 0 { b'{' } else { b',' });
            json.extend_from_slice(label.as_bytes());
            json.push(b':');
            if self.numbers.contains(&index) {
                let number = number::to_json(cell, self.layout)
                    .map_err(|problem| format!("column {}: {problem}", excerpt(name.as_bytes())))?;
                json.extend_from_slice(number.as_bytes());
            } else if self.integers.contains(&index)
                && let Ok(number) = cell.trim().parse::<i64>()
            {
                _ = write!(json, "{number}");
            } else {
                serde_json::to_writer(&mut json, cell).map_err(|error| error.to_string())?;
            }
        }
        json.push(b'}');
        Ok(json)
    }
}

/// One row of a table.
struct Cells<'r> {
    table: &'r Table<'r>,
    names: Vec<&'r str>,
    cells: &'r [&'r str],
}

impl Record for Cells<'_> {
    fn has(&self, name: &str) -> bool {
        position(&self.names, name).is_some()
    }

    fn field(&self, name: &str) -> Result<Field<'_>, String> {
        let index = find_field(&self.names, name, "--key-template")?;
        let text = self.cells.get(index).copied().unwrap_or_default();
        let is_number = self.table.numbers.contains(&index) || self.table.integers.contains(&index);
        check_key(text).map(|()| Field { text: text.into(), is_number })
    }
}

/// Rejects keys that are most likely not what their author sees in the spreadsheet.
fn check_key(key: &str) -> Result<(), String> {
    let is_rounded = key.contains('+')
        && key.split_once("E+").is_some_and(|(digits, exponent)| {
            digits.replace(',', ".").parse::<f64>().is_ok() && exponent.parse::<u8>().is_ok()
        });
    if is_rounded {
        return Err(format!(
            "a spreadsheet has rounded the key {}: format that column as text",
            excerpt(key.as_bytes())
        ));
    }
    if key.trim() != key {
        return Err(format!(
            "the key {} begins or ends with a space: remove it, or pass --trim",
            excerpt(key.as_bytes())
        ));
    }
    Ok(())
}
