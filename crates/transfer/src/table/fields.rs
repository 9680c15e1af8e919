//! Splits CSV text into rows of fields. `csv_core` accepts any quoting, so this module checks it:
//! one stray quote would otherwise swallow the following rows.

use std::io::BufRead;

use csv_core::{ReadFieldResult, ReaderBuilder};
use meridian_types::Limits;

use super::escapes::{Backslashes, unescape};
use crate::error::{Result, at_line};

const MAX_COLUMNS: usize = 100_000;

const QUOTE_ADVICE: &str =
    "double the quotes inside a quoted field, or pass --no-quotes or --backslashes";

const AMBIGUOUS_BACKSLASH: &str = "a backslash may be an escape; pass --backslashes with `literal` \
    to keep backslashes as they are, `escaped` if two stand for one, or `escaped-twice` if four do \
    (cqlsh on Python 3.10 or later)";

/// The sides on which fields have spaces.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Padding {
    before: bool,
    after: bool,
}

impl Padding {
    /// Whether a field has spaces only on these sides.
    pub(super) fn explains(self, field: &[u8]) -> bool {
        let field = if self.before { field.trim_ascii_start() } else { field };
        let field = if self.after { field.trim_ascii_end() } else { field };
        field == field.trim_ascii()
    }
}

#[derive(Default)]
pub(super) struct Row {
    /// The line on which it starts.
    pub(super) line: u64,
    /// Without the spaces around each, unless those are quoted or the file uses escapes.
    pub(super) fields: Vec<Vec<u8>>,
    /// The column and the whole text of each unquoted field that has lost spaces.
    pub(super) untrimmed: Vec<(usize, Vec<u8>)>,
    /// The spaces around its fields, which may be outside their quotes.
    pub(super) padding: Padding,
    /// Why the fields cannot be trusted.
    pub(super) fault: Option<String>,
}

impl Row {
    /// The number of fields up to the last one that is not empty.
    pub(super) fn width(&self) -> usize {
        self.fields.iter().rposition(|field| !field.is_empty()).map_or(0, |last| last + 1)
    }

    pub(super) fn filled(&self) -> usize {
        self.fields.iter().filter(|field| !field.is_empty()).count()
    }
}

pub(super) struct Rows<R> {
    input: R,
    parser: Box<csv_core::Reader>,
    separator: u8,
    has_quotes: bool,
    /// Without a mode, backslashes are literal, but `\\` and `\"` refuse the file.
    backslashes: Option<Backslashes>,
    has_lone_backslash: bool,
    line: u64,
    /// The number of spaces that were skipped before the current field.
    indent: usize,
    /// The current field as it is written, and without its quoting.
    raw: Vec<u8>,
    content: Vec<u8>,
}

impl<R: BufRead> Rows<R> {
    pub(super) fn new(
        input: R,
        separator: u8,
        has_quotes: bool,
        backslashes: Option<Backslashes>,
    ) -> Self {
        let escape = backslashes.filter(|it| *it != Backslashes::Literal).map(|_| b'\\');
        let mut builder = ReaderBuilder::new();
        let parser =
            Box::new(builder.delimiter(separator).quoting(has_quotes).escape(escape).build());
        Self {
            input,
            parser,
            separator,
            has_quotes,
            backslashes,
            has_lone_backslash: false,
            line: 1,
            indent: 0,
            raw: Vec::new(),
            content: Vec::new(),
        }
    }

    /// The given mode, or `Literal` once a backslash has been read without one.
    pub(super) fn backslashes(&self) -> Option<Backslashes> {
        self.backslashes.or(self.has_lone_backslash.then_some(Backslashes::Literal))
    }

    /// A program that writes escapes adds no padding, so its spaces are data.
    fn has_escapes(&self) -> bool {
        self.backslashes.is_some_and(|it| it != Backslashes::Literal)
    }

    /// Skips the lines before `line` without parsing them.
    pub(super) fn skip_to(&mut self, line: u64) -> Result<()> {
        while self.line < line && self.input.skip_until(b'\n')? > 0 {
            self.line += 1;
        }
        Ok(())
    }

    /// The next row that is not blank.
    pub(super) fn next(&mut self) -> Result<Option<Row>> {
        while self.skip(b" \r\n")? {
            let row = self.read_row()?;
            let is_fence = matches!(&row.fields[..], [only] if only.starts_with(b"```"));
            if row.width() > 0 && !is_fence {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Skips these bytes, and returns whether another follows.
    fn skip(&mut self, bytes: &[u8]) -> Result<bool> {
        while let Some(&byte) = self.input.fill_buf()?.first() {
            if byte == self.separator
                || !bytes.contains(&byte)
                || byte == b' ' && self.has_escapes()
            {
                return Ok(true);
            }
            self.line += u64::from(byte == b'\n');
            self.indent = if byte == b' ' { self.indent + 1 } else { 0 };
            self.input.consume(1);
        }
        Ok(false)
    }

    fn read_row(&mut self) -> Result<Row> {
        let mut row = Row { line: self.line, ..Row::default() };
        let mut room = Limits::DEFAULT.value_bytes;
        loop {
            // The parser recognizes a quote only as the first byte of a field.
            self.skip(b" ")?;
            let line = self.line;
            let is_last = self.read_field(room.saturating_sub(self.indent));
            // An escaped quote that was read as a real one can be the cause of an error.
            self.check_backslashes(line)?;
            let is_last = is_last?;
            room = room.saturating_sub(self.indent + self.raw.len());
            self.note_spaces(&mut row);
            let field = match self.has_escapes() {
                true => self.unescaped(),
                false => self.unquoted().map(<[u8]>::to_vec),
            };
            match field {
                Some(field) => row.fields.push(field),
                None if self.raw.contains(&b'\n') => {
                    return Err(at_line(line, format!("a quote is not closed; {QUOTE_ADVICE}")));
                }
                None => {
                    row.fields.push(self.raw.clone());
                    let column = row.fields.len();
                    row.fault = Some(match self.has_escapes() {
                        true => format!("invalid escape or stray quote in column {column}"),
                        false => format!("stray quote in column {column}; {QUOTE_ADVICE}"),
                    });
                }
            }
            if is_last {
                return Ok(row);
            }
            if row.fields.len() == MAX_COLUMNS {
                return Err(at_line(row.line, format!("more than {MAX_COLUMNS} columns")));
            }
        }
    }

    /// Records the spaces around the current field, before that joins the row.
    fn note_spaces(&mut self, row: &mut Row) {
        let indent = std::mem::take(&mut self.indent);
        if self.has_escapes() || indent == 0 && self.raw.trim_ascii() == self.raw {
            return;
        }
        row.padding.before |= indent > 0 || self.raw.trim_ascii_start() != self.raw;
        row.padding.after |= self.raw.trim_ascii_end() != self.raw;
        if !self.is_quoted() {
            row.untrimmed
                .push((row.fields.len(), [&b" ".repeat(indent), &self.content[..]].concat()));
        }
    }

    fn is_quoted(&self) -> bool {
        self.has_quotes && self.raw.starts_with(b"\"")
    }

    fn check_backslashes(&mut self, line: u64) -> Result<()> {
        if self.backslashes.is_some() || !self.raw.contains(&b'\\') {
            return Ok(());
        }
        if self.raw.windows(2).any(|pair| matches!(pair, [b'\\', b'\\' | b'"'])) {
            return Err(at_line(line, AMBIGUOUS_BACKSLASH));
        }
        self.has_lone_backslash = true;
        Ok(())
    }

    /// Returns whether the field ends its row.
    fn read_field(&mut self, room: usize) -> Result<bool> {
        let (line, mut out) = (self.line, [0; 256]);
        self.raw.clear();
        self.content.clear();
        loop {
            let input = self.input.fill_buf()?;
            let (result, read, written) = self.parser.read_field(input, &mut out);
            self.line += input[..read].iter().filter(|byte| **byte == b'\n').count() as u64;
            self.raw.extend_from_slice(&input[..read]);
            self.content.extend_from_slice(&out[..written]);
            self.input.consume(read);
            if self.raw.len() > room {
                let limit = Limits::DEFAULT.value_bytes;
                let why = format!("the row is longer than {limit} bytes, or a quote is not closed");
                return Err(at_line(line, why));
            }
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::Field { record_end } => {
                    // Drops the separator or line end, which the end of the input does not have.
                    self.raw.truncate(self.raw.len() - usize::from(read > 0));
                    return Ok(record_end);
                }
                ReadFieldResult::End => return Ok(true),
            }
        }
    }

    /// Starts from the raw field, because the parser knows escapes only inside quotes.
    fn unescaped(&self) -> Option<Vec<u8>> {
        let inner = match self.raw.strip_prefix(b"\"").filter(|_| self.has_quotes) {
            Some(rest) => rest.strip_suffix(b"\"")?,
            None => &self.raw,
        };
        let once = unescape(inner, !self.has_quotes)?;
        if self.backslashes == Some(Backslashes::EscapedTwice) {
            unescape(&once, true)
        } else {
            Some(once)
        }
    }

    /// `None` unless quoting the content again gives what was written.
    fn unquoted(&self) -> Option<&[u8]> {
        if !self.is_quoted() {
            return Some(self.content.trim_ascii());
        }
        let raw = self.raw.trim_ascii_end();
        let content =
            &self.content[..self.content.len().checked_sub(self.raw.len() - raw.len())?];
        let quotes = content.iter().filter(|byte| **byte == b'"').count();
        (raw.ends_with(b"\"") && raw.len() == content.len() + quotes + 2).then_some(content)
    }
}
