//! Reads CSV and TSV. Each row becomes a JSON object of strings, so no value is reinterpreted.

mod fields;
mod layout;

use std::io::BufRead;

use serde_json::Value;

use crate::error::{NOT_UTF8, Result, quote};
use crate::input::Text;
use crate::source::Parsed;
use fields::{Row, Rows};

pub(crate) use layout::Layout;

/// Whether a key is the label of a spreadsheet's summary row.
pub(crate) fn is_total(key: &str) -> bool {
    ["total", "totals", "subtotal", "grand total", "sum"]
        .iter()
        .any(|it| key.eq_ignore_ascii_case(it))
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
}

pub(crate) struct TableReader {
    rows: Rows<Box<dyn BufRead + Send>>,
    layout: Layout,
    /// Whether all keys so far were numbers; `None` before the first.
    has_numeric_keys: Option<bool>,
}

impl TableReader {
    pub(crate) fn new(text: Text, layout: Layout) -> Result<Self> {
        let mut rows = Rows::new(text.reader, layout.separator, layout.has_quotes);
        rows.skip_to(layout.header_line)?;
        rows.next()?;
        Ok(Self { rows, layout, has_numeric_keys: None })
    }

    pub(crate) fn next(&mut self) -> Result<Option<(u64, Parsed)>> {
        while let Some(row) = self.rows.next()? {
            // Concatenated files repeat the header.
            let names = self.layout.names.iter().map(String::as_bytes);
            let fields = row.fields.iter().map(|it| it.strip_prefix(b"\xef\xbb\xbf").unwrap_or(it));
            if self.layout.names.len() == 1 || !fields.eq(names) {
                return Ok(Some((row.line, self.parse(row))));
            }
        }
        Ok(None)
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
            return Err(format!(
                "the header has {needed} columns, but this row has {count}{advice}"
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
        let is_number = key.bytes().all(|byte| byte.is_ascii_digit());
        self.has_numeric_keys = Some(is_number && self.has_numeric_keys.unwrap_or(true));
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
