//! Finds the separator and the header row of a table, by looking for the key column.

use std::collections::BTreeMap;

use super::fields::{Row, Rows};
use super::{Backslashes, Spaces, TableSyntax};
use crate::error::{NOT_UTF8, Result, at_line, list, quote};
use crate::input::Text;
use crate::{ReadError, ReadOptions};

const SEPARATORS: [u8; 4] = *b",;\t|";

/// The header must be among this many rows.
const SAMPLE_ROWS: usize = 100;

const NO_HEADER: &str =
    "if the file has no header row, which is cqlsh's default, name its columns with --columns";

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(super) separator: u8,
    pub(super) has_quotes: bool,
    pub(super) backslashes: Option<Backslashes>,
    pub(super) spaces: Option<Spaces>,
    /// The line after which the rows begin; 0 if there is no header.
    pub(super) header_line: u64,
    /// Whether the user named that line or the columns, so that no other row can be a header.
    pub(super) is_header_given: bool,
    /// Empty for a column without a name.
    pub(super) names: Vec<String>,
    pub(super) key_column: usize,
}

/// The first rows, as one separator splits them.
struct Sample {
    separator: u8,
    rows: Vec<Row>,
    /// Why the sample ends early.
    error: Option<ReadError>,
}

pub(super) fn is_named(field: &[u8], key: &str) -> bool {
    String::from_utf8_lossy(field).trim().to_lowercase() == key.trim().to_lowercase()
}

impl Sample {
    fn read(text: &Text, separator: u8, syntax: &TableSyntax, first_line: u64) -> Result<Self> {
        let backslashes = syntax.backslashes.or(Some(Backslashes::Literal));
        let mut reader = Rows::new(&text.head[..], separator, !syntax.no_quotes, backslashes);
        reader.skip_to(first_line)?;
        let mut sample = Self { separator, rows: Vec::new(), error: None };
        while sample.rows.len() < SAMPLE_ROWS {
            match reader.next() {
                Ok(Some(row)) => sample.rows.push(row),
                Ok(None) => break,
                Err(error) => {
                    // The end of the head can cut a quoted field.
                    sample.error = (text.is_short || sample.rows.is_empty()).then_some(error);
                    break;
                }
            }
        }
        Ok(sample)
    }

    /// The position of the header. A title may mention the key too, but is narrower than the data.
    fn header(&self, key: &str, is_first: bool) -> Option<usize> {
        let rows = 0..self.rows.len().min(if is_first { 1 } else { usize::MAX });
        let mut named = rows.filter(|at| self.rows[*at].fields.iter().any(|it| is_named(it, key)));
        let first = named.clone().next();
        named.find(|at| self.rows[*at].width() >= usual_width(&self.rows[at + 1..])).or(first)
    }
}

fn usual_width(rows: &[Row]) -> usize {
    let mut counts = BTreeMap::<usize, usize>::new();
    rows.iter().for_each(|row| *counts.entry(row.width()).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map_or(0, |(width, _)| width)
}

/// Excel's way to declare the separator.
fn declared_separator(text: &Text) -> Option<u8> {
    match text.head[..] {
        [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => Some(separator),
        _ => None,
    }
}

/// One sample for each possible separator.
fn samples(text: &Text, syntax: &TableSyntax) -> Result<Vec<Sample>> {
    let declared = declared_separator(text);
    let first_line = syntax.header_line.unwrap_or(1 + u64::from(declared.is_some()));
    let separators = syntax.separator.or(declared).map_or(SEPARATORS.to_vec(), |it| vec![it]);
    separators.into_iter().map(|it| Sample::read(text, it, syntax, first_line)).collect()
}

fn ambiguous_separator(line: u64, samples: [&Sample; 2]) -> ReadError {
    let [a, b] = samples.map(|it| quote(&char::from(it.separator).to_string()));
    at_line(line, format!("the separator could be {a} or {b}; pass --separator"))
}

/// The position of the key among distinct names.
fn key_column(names: &[String], key: &str) -> std::result::Result<usize, String> {
    let mut sorted: Vec<_> = names.iter().filter(|name| !name.is_empty()).collect();
    sorted.sort();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("two columns are named {}", quote(pair[0])));
    }
    let similar: Vec<_> =
        (0..names.len()).filter(|at| is_named(names[*at].as_bytes(), key)).collect();
    match (names.iter().position(|name| name == key), &similar[..]) {
        (Some(column), _) | (None, &[column]) => Ok(column),
        (None, []) => Err(format!("no column is named {}", quote(key))),
        (None, _) => {
            let names = list(similar.iter().map(|at| names[*at].as_str()));
            Err(format!("--key could mean any of {names}"))
        }
    }
}

impl Layout {
    /// The layout of a table whose columns the user has named. They replace a header whose line is
    /// given, or that has the same names.
    pub(crate) fn with_columns(text: &Text, key: &str, options: &ReadOptions) -> Result<Self> {
        let (syntax, samples) = (&options.table, samples(text, &options.table)?);
        let names = Vec::from_iter(options.columns.iter().map(|name| name.trim().to_owned()));
        let key_column = key_column(&names, key)
            .map_err(|why| ReadError::Invalid(format!("invalid --columns: {why}")))?;
        let (sample, first) = sample_of_width(&samples, names.len())?;
        let has_names = |row: &&Row| {
            row.fields.len() >= names.len()
                && row.fields.iter().zip(&names).all(|(field, name)| is_named(field, name))
        };
        // A title has one cell, which a spreadsheet pads with empty ones.
        let below_titles = sample.rows.iter().find(|row| row.width() > 1 || names.len() == 1);
        let first = below_titles
            .filter(|it| syntax.header_line.is_none() && has_names(it))
            .unwrap_or(first);
        let in_place = |at: &usize| is_named(&first.fields[*at], &names[*at]);
        let anywhere = |name: &&String| first.fields.iter().any(|it| is_named(it, name));
        let header_line =
            if syntax.header_line.is_some() || (0..names.len()).all(|at| in_place(&at)) {
                first.line
            } else if in_place(&key_column)
                || names.iter().filter(|it| !it.is_empty()).filter(anywhere).count() > 1
            {
                let why = format!(
                    "{} looks like a header, but differs from --columns; omit that option, or pass \
                 --header-line {} to replace the header",
                    names_of(first),
                    first.line
                );
                return Err(at_line(first.line, why));
            } else {
                u64::from(declared_separator(text).is_some())
            };
        Ok(Self {
            separator: sample.separator,
            has_quotes: !syntax.no_quotes,
            backslashes: syntax.backslashes,
            spaces: syntax.spaces,
            header_line,
            is_header_given: true,
            names,
            key_column,
        })
    }

    pub(crate) fn detect(text: &Text, key: &str, syntax: &TableSyntax) -> Result<Self> {
        let samples = samples(text, syntax)?;
        let is_first = syntax.header_line.is_some();
        let mut found: Vec<_> =
            samples.iter().filter_map(|it| Some((it, it.header(key, is_first)?))).collect();
        // Every separator fits a single column.
        let has_columns = |(sample, at): &(&Sample, usize)| sample.rows[*at].fields.len() > 1;
        match found.iter().any(has_columns) {
            true => found.retain(has_columns),
            false => found.truncate(1),
        }
        // The other separators can match only a value in the data.
        let top = found.iter().map(|(sample, at)| sample.rows[*at].line).min();
        found.retain(|(sample, at)| Some(sample.rows[*at].line) == top);
        match found[..] {
            [] => Err(no_header(samples, key)),
            [(sample, at)] => Self::new(sample, at, key, syntax),
            [(one, at), (other, _), ..] => {
                Err(ambiguous_separator(one.rows[at].line, [one, other]))
            }
        }
    }

    fn new(sample: &Sample, at: usize, key: &str, syntax: &TableSyntax) -> Result<Self> {
        let header = &sample.rows[at];
        let line = header.line;
        if let Some(above) = sample.rows[..at].iter().find(|it| it.filled() >= header.filled()) {
            return Err(ReadError::Invalid(format!(
                "the header could be line {}, which has {}, or line {line}, which has `{key}`; \
                 correct --key or pass --header-line, or {NO_HEADER}",
                above.line,
                names_of(above),
            )));
        }
        // A narrower table above this one would otherwise be skipped as a title.
        let starts_table = |pair: &&[Row]| {
            pair[0].filled() > 1
                && pair[0].fields.len() == pair[1].fields.len()
                && pair[0].fields.iter().any(|it| is_named(it, key))
        };
        if let Some(pair) = sample.rows[..at].windows(2).find(starts_table) {
            return Err(ReadError::Invalid(format!(
                "lines {} and {line} both look like a header with `{key}`; import each table \
                 separately, or pass --header-line",
                pair[0].line
            )));
        }
        if let Some(fault) = &header.fault {
            return Err(at_line(line, fault));
        }
        let name = |field: &Vec<u8>| str::from_utf8(field).map(|name| name.trim().to_owned());
        let names = header.fields.iter().map(name).collect::<std::result::Result<Vec<_>, _>>();
        let names = names.map_err(|_invalid| at_line(line, NOT_UTF8))?;
        let key_column = key_column(&names, key).map_err(|why| at_line(line, why))?;
        Ok(Self {
            separator: sample.separator,
            has_quotes: !syntax.no_quotes,
            backslashes: syntax.backslashes,
            spaces: syntax.spaces,
            header_line: line,
            is_header_given: syntax.header_line.is_some(),
            names,
            key_column,
        })
    }

    /// The header's spelling of a column's name.
    pub(crate) fn column(&self, name: &str) -> Result<String> {
        let similar = Vec::from_iter(self.names.iter().filter(|it| is_named(it.as_bytes(), name)));
        match (self.names.iter().find(|it| *it == name), &similar[..]) {
            (Some(found), _) | (None, &[found]) => Ok(found.clone()),
            (None, _) => {
                let names = list(self.names.iter().map(String::as_str));
                let why = format!("no column is named {}; the columns are {names}", quote(name));
                Err(ReadError::Invalid(why))
            }
        }
    }

    /// Tells the user what was detected.
    pub(super) fn describe(&self, backslashes: Option<Backslashes>) -> String {
        let separator = quote(&char::from(self.separator).to_string());
        let backslashes = match backslashes {
            None => "",
            Some(Backslashes::Literal) => "; backslashes are kept (see --backslashes)",
            Some(_) => "; backslashes are escapes",
        };
        let header = match self.header_line {
            0 => "no header".to_owned(),
            line => format!("the header on line {line}"),
        };
        format!("reading CSV with the separator {separator} and {header}{backslashes}")
    }
}

pub(super) fn names_of(row: &Row) -> String {
    let names: Vec<_> = row.fields.iter().map(|field| String::from_utf8_lossy(field)).collect();
    list(names.iter().map(AsRef::as_ref))
}

/// The sample whose first row has this many fields, and that row. More may follow if they are empty.
fn sample_of_width(samples: &[Sample], width: usize) -> Result<(&Sample, &Row)> {
    let firsts = Vec::from_iter(samples.iter().filter_map(|it| Some((it, it.rows.first()?))));
    let widest = firsts.iter().rev().max_by_key(|(_, row)| row.fields.len());
    let Some(&(_, widest)) = widest else {
        let why = samples.iter().find_map(|it| it.error.as_ref());
        return Err(ReadError::Invalid(why.map_or("found no row".to_owned(), ToString::to_string)));
    };
    let fits = |row: &Row| (row.width()..=row.fields.len()).contains(&width);
    // Most separators fit a single column, also in a file that has several.
    let mut fitting = firsts.iter().filter(|(_, row)| fits(row) && (width > 1 || fits(widest)));
    match (fitting.next(), fitting.next().filter(|_| width > 1)) {
        (Some(only), None) => Ok(*only),
        (Some(one), Some(other)) => Err(ambiguous_separator(one.1.line, [one.0, other.0])),
        (None, _) => Err(at_line(
            widest.line,
            format!(
                "--columns names {width}, but the row has {}: {}; name every column, or pass \
                 --separator",
                widest.fields.len(),
                names_of(widest)
            ),
        )),
    }
}

/// Shows the most likely header.
fn no_header(samples: Vec<Sample>, key: &str) -> ReadError {
    let best = samples.into_iter().rev().max_by_key(|sample| usual_width(&sample.rows));
    let Some(Sample { rows, error, .. }) = best else { return at_line(1, "no header") };
    let width = usual_width(&rows);
    match (rows.iter().find(|row| row.width() >= width), error) {
        (Some(row), _) if row.fields.iter().any(|field| str::from_utf8(field).is_err()) => {
            at_line(row.line, NOT_UTF8)
        }
        (_, Some(error)) if width <= 1 => error,
        (Some(row), _) if width <= 1 => ReadError::Invalid(format!(
            "the file is neither JSON nor a table with a column `{key}`: line {} is {}; if it is \
             a table, pass --separator, or {NO_HEADER}",
            row.line,
            names_of(row)
        )),
        (Some(row), _) => ReadError::Invalid(format!(
            "found no header row with a column `{key}`: line {} has {}; correct --key, or \
             {NO_HEADER}",
            row.line,
            names_of(row)
        )),
        (None, _) => ReadError::Invalid(format!("found no header row with a column `{key}`")),
    }
}
