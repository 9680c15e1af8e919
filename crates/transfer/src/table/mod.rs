//! Reads CSV and TSV. Each row becomes a JSON object of strings, so no value is reinterpreted.

mod escapes;
mod fields;
mod layout;

use std::io::BufRead;

use serde_json::Value;

use crate::error::{NOT_UTF8, Result, at_line, quote};
use crate::input::Text;
use crate::source::Parsed;
use fields::{Padding, Row, Rows};
use layout::{is_named, names_of};

pub use escapes::Backslashes;
pub(crate) use layout::Layout;

/// Whether a key is the label of a spreadsheet's summary row.
pub(crate) fn is_total(key: &str) -> bool {
    ["total", "totals", "subtotal", "grand total", "sum"]
        .iter()
        .any(|it| key.eq_ignore_ascii_case(it))
}

fn is_number(field: &[u8]) -> bool {
    field.iter().all(u8::is_ascii_digit)
}

/// The fields without the byte order mark that starts each of several concatenated files.
fn unmarked(row: &Row) -> impl Iterator<Item = &[u8]> {
    row.fields.iter().map(|it| it.strip_prefix(b"\xef\xbb\xbf").unwrap_or(it))
}

const AMBIGUOUS_SPACES: &str = "a value has spaces around it, which may be data or padding; pass \
    --spaces with `keep` or `trim`";

/// What the spaces around an unquoted value mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spaces {
    /// They are a part of the value.
    Keep,
    /// They are padding.
    Trim,
}

/// Overrides the detection of a table's syntax.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableSyntax {
    /// The byte between fields.
    pub separator: Option<u8>,
    /// The line with the column names, from 1.
    pub header_line: Option<u64>,
    /// Whether quotes are ordinary characters.
    pub no_quotes: bool,
    /// What a backslash means. A file with `\\` or `\"` needs it.
    pub backslashes: Option<Backslashes>,
    /// What spaces around a value mean. A file with them needs it, unless its header is padded too.
    pub spaces: Option<Spaces>,
}

pub(crate) struct TableReader {
    rows: Rows<Box<dyn BufRead + Send>>,
    layout: Layout,
    /// That of the header.
    padding: Padding,
    /// Whether all keys so far were numbers; `None` before the first.
    has_numeric_keys: Option<bool>,
}

impl TableReader {
    pub(crate) fn new(text: Text, layout: Layout) -> Result<Self> {
        let Layout { separator, has_quotes, backslashes, .. } = layout;
        let mut rows = Rows::new(text.reader, separator, has_quotes, backslashes);
        rows.skip_to(layout.header_line)?;
        let header = if layout.header_line > 0 { rows.next()? } else { None };
        let padding = header.unwrap_or_default().padding;
        Ok(Self { rows, layout, padding, has_numeric_keys: None })
    }

    /// Tells the user how the rows so far were read.
    pub(crate) fn describe(&self) -> String {
        let is_padded = self.layout.spaces.is_none() && self.padding != Padding::default();
        let spaces = if is_padded { "; padding is dropped (see --spaces)" } else { "" };
        self.layout.describe(self.rows.backslashes()) + spaces
    }

    pub(crate) fn next(&mut self) -> Result<Option<(u64, Parsed)>> {
        while let Some(mut row) = self.rows.next()? {
            if self.is_repeated_header(&row) || self.is_rule(&row) {
                continue;
            }
            if self.is_other_header(&row) {
                let why = format!(
                    "a second header has other columns: {}; import each table separately, or pass \
                     --header-line {} if this row is data",
                    names_of(&row),
                    self.layout.header_line
                );
                return Err(at_line(row.line, why));
            }
            for (column, untrimmed) in std::mem::take(&mut row.untrimmed) {
                match self.layout.spaces {
                    Some(Spaces::Keep) => row.fields[column] = untrimmed,
                    None if row.fault.is_none() && !self.padding.explains(&untrimmed) => {
                        return Err(at_line(row.line, AMBIGUOUS_SPACES));
                    }
                    Some(Spaces::Trim) | None => {}
                }
            }
            return Ok(Some((row.line, self.parse(row))));
        }
        Ok(None)
    }

    /// Concatenated files repeat the header.
    fn is_repeated_header(&self, row: &Row) -> bool {
        let names = &self.layout.names;
        names.len() > 1 && unmarked(row).eq(names.iter().map(String::as_bytes))
    }

    /// Markdown and database shells underline the header.
    fn is_rule(&self, row: &Row) -> bool {
        let is_line = |field: &Vec<u8>| field.iter().all(|byte| b"-:+".contains(byte));
        self.layout.separator == b'|'
            && row.line == self.layout.header_line + 1
            && row.fields.iter().all(is_line)
            && row.fields.iter().any(|field| field.len() >= 3)
    }

    /// Whether another table starts here, whose values would be stored under the wrong names.
    fn is_other_header(&self, row: &Row) -> bool {
        let Layout { names, key_column, is_header_given, .. } = &self.layout;
        let key = names[*key_column].as_bytes();
        let is_key = |field: &[u8]| field.eq_ignore_ascii_case(key);
        if *is_header_given || names.len() == 1 || !unmarked(row).any(is_key) {
            return false;
        }
        // A value can equal the key's name, so that alone is not enough.
        let has = |name: &&String| !name.is_empty() && unmarked(row).any(|it| is_named(it, name));
        let has_numbers = row.fields.iter().any(|it| !it.is_empty() && is_number(it));
        !has_numbers
            && (self.has_numeric_keys == Some(true) || names.iter().filter(has).nth(1).is_some())
    }

    fn parse(&mut self, row: Row) -> Parsed {
        let Layout { names, key_column, .. } = &self.layout;
        let needed = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        let (count, width) = (row.fields.len(), row.width());
        let fields = row.fields.into_iter().map(String::from_utf8);
        let fields = fields.collect::<std::result::Result<Vec<_>, _>>();
        let fields = fields.map_err(|_invalid| NOT_UTF8)?;
        if let Some(fault) = row.fault {
            return Err(fault);
        }
        if count < needed || width > names.len() {
            let advice = if count < needed { "" } else { "; quote values that hold the separator" };
            let plural = if needed == 1 { "" } else { "s" };
            return Err(format!(
                "the header has {needed} column{plural}, but this row has {count}{advice}"
            ));
        }
        let key = &fields[*key_column];
        if key.is_empty() {
            return Err(format!("the key column {} is empty", quote(&names[*key_column])));
        }
        if is_total(key) && self.has_numeric_keys == Some(true) {
            return Err(format!(
                "{} looks like a row of totals: earlier keys are numbers",
                quote(key)
            ));
        }
        self.has_numeric_keys =
            Some(is_number(key.as_bytes()) && self.has_numeric_keys.unwrap_or(true));
        let mut members = Vec::new();
        for (at, (name, field)) in names.iter().zip(&fields).enumerate() {
            let value = Value::from(field.as_str());
            if !name.is_empty() {
                members.push(format!("{}:{value}", Value::from(name.as_str())));
            } else if !field.is_empty() {
                members.push(format!("\"column_{}\":{value}", at + 1));
            }
        }
        Ok(crate::source::row(key.clone(), format!("{{{}}}", members.join(","))))
    }
}
