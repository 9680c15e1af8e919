//! Turns a file into records. The first pass checks it and finds duplicates; later ones yield them.

use std::sync::Arc;

use bytes::Bytes;
use meridian_types::{ConflictPolicy, Limits};
use meridian_wire::records::Record;

use crate::duplicates::{Names, Positions, Replaced};
use crate::error::{NOT_UTF8, Result, at_line, quote};
use crate::export::{self, ExportReader, Merge, MergeFn};
use crate::items::{EncodeSortKey, sort_key_of};
use crate::json::{Document, Documents, Framing, key_of};
use crate::key_fields::KeyFields;
use crate::size::check_size;
use crate::table::{Layout, TableReader, is_total};
use crate::{DeclaredType, Header, Input, ReadError, TableSyntax, dynamodb};

/// The number of records between two reports of progress.
const REPORT_EVERY: u64 = 4_096;

/// A record, or why a line has none.
pub(crate) type Parsed = std::result::Result<Record, String>;

/// The syntax of a file with rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON Lines, an array of objects or a sequence of objects.
    Json,
    /// CSV with any separator.
    Csv,
}

/// How to read a file. What is not set is detected.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// The field or column with the key. Only an export needs none.
    pub key: Option<String>,
    /// The syntax.
    pub format: Option<Format>,
    /// The details of CSV. Any of them implies that format.
    pub table: TableSyntax,
    /// The names of the columns of CSV, in place of a header row. They imply that format.
    pub columns: Vec<String>,
    /// Whether the last of several different rows with one key wins. Otherwise they refuse the file.
    pub keep_last: bool,
}

/// One row or element of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The line on which it starts, from 1.
    pub line: u64,
    /// The record, or why the line is invalid.
    pub record: std::result::Result<Record, String>,
}

enum Content {
    Json { framing: Framing, key: String, is_dynamodb: bool },
    Table(Layout),
    Export(Header),
}

/// A file whose format is known.
pub struct Source {
    input: Input,
    content: Content,
    key_fields: KeyFields,
    keep_last: bool,
    merge: Option<Merge>,
    validator: Option<Arc<MergeFn>>,
}

/// A file that was read to its end.
#[non_exhaustive]
pub struct Checked {
    /// The number of items, without the duplicates.
    pub count: u64,
    /// The number of records that a later one replaces.
    pub duplicates: u64,
    /// What the user should know about how the file was understood.
    pub notes: Vec<String>,
    /// The second pass.
    pub items: Items,
}

impl Source {
    /// Detects the format from the content.
    ///
    /// # Errors
    /// The format is unsupported or ambiguous, or does not fit the options.
    pub fn open(input: Input, options: &ReadOptions) -> Result<Self> {
        let text = input.text()?;
        let is_empty = text.is_short && text.head.trim_ascii().is_empty();
        let invalid = |why: &str| Err(ReadError::Invalid(why.to_owned()));
        let implied = (options.table != TableSyntax::default() || !options.columns.is_empty())
            .then_some(Format::Csv);
        let content = match (Header::detect(&text.head)?, &options.key) {
            (Some(header), None) => Content::Export(header),
            (Some(_), Some(_)) => return invalid("the file is an export, which needs no --key"),
            (None, None) if is_empty => return invalid("the file is empty"),
            (None, None) => {
                return invalid(
                    "it has no export header, so pass --key with the field or column that holds the key",
                );
            }
            (None, Some(key)) => {
                let framing = match options.format.or(implied) {
                    _ if is_empty => Some(Framing::Lines),
                    Some(Format::Csv) => None,
                    Some(Format::Json) => Framing::detect(&text.head).or(Some(Framing::Lines)),
                    None => Framing::detect(&text.head),
                };
                match framing {
                    Some(framing) => {
                        let documents = Documents::new(text, framing, Limits::DEFAULT.value_bytes);
                        // A path through the wrapper asks for the lines as they are.
                        let is_dynamodb =
                            !key.starts_with("Item.") && dynamodb::first_item(documents)?.is_some();
                        Content::Json { framing, key: key.clone(), is_dynamodb }
                    }
                    None if options.columns.is_empty() => {
                        Content::Table(Layout::detect(&text, key, &options.table)?)
                    }
                    None => Content::Table(Layout::with_columns(&text, key, options)?),
                }
            }
        };
        let (key_fields, keep_last) = (KeyFields::default(), options.keep_last);
        Ok(Self { input, content, key_fields, keep_last, merge: None, validator: None })
    }

    /// Makes each row an item, whose sort key `encode` makes of these fields or columns.
    ///
    /// # Errors
    /// The file is an export, or lacks one of the columns.
    pub fn with_sort_key(mut self, names: Vec<String>, encode: EncodeSortKey) -> Result<Self> {
        self.key_fields.sort = Some((self.field_names(names)?, encode));
        Ok(self)
    }

    /// Replaces the siblings of each key or item of an export with their merged value.
    #[must_use]
    pub fn with_merge(self, merge: Option<Merge>) -> Self {
        Self { merge, ..self }
    }

    /// Makes [`Self::check`] refuse a file with a value that this function rejects.
    #[must_use]
    pub fn with_validator(self, validator: Option<Arc<MergeFn>>) -> Self {
        Self { validator, ..self }
    }

    /// Appends these fields or columns to each key, with colons between them.
    ///
    /// # Errors
    /// As [`Self::with_sort_key`].
    pub fn with_more_key_fields(mut self, names: Vec<String>) -> Result<Self> {
        self.key_fields.more = self.field_names(names)?;
        Ok(self)
    }

    /// The file's spelling of these names.
    fn field_names(&self, names: Vec<String>) -> Result<Vec<String>> {
        match &self.content {
            Content::Table(layout) => names.iter().map(|it| layout.column(it)).collect(),
            Content::Export(_) if !names.is_empty() => {
                let why = "the file is an export, which needs no --key or --sort-key";
                Err(ReadError::Invalid(why.to_owned()))
            }
            Content::Json { .. } | Content::Export(_) => Ok(names),
        }
    }

    /// The type of a key field in a DynamoDB export, where it is the same in every item.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn declared_type(&self, field: &str) -> Result<Option<DeclaredType>> {
        let Content::Json { framing, .. } = self.content else { return Ok(None) };
        let documents = Documents::new(self.input.text()?, framing, Limits::DEFAULT.value_bytes);
        Ok(dynamodb::first_item(documents)?.and_then(|item| dynamodb::declared_type(&item, field)))
    }

    /// The header, if the file is an export.
    #[must_use]
    pub const fn header(&self) -> Option<&Header> {
        match &self.content {
            Content::Export(header) => Some(header),
            Content::Json { .. } | Content::Table(_) => None,
        }
    }

    /// Reads the whole file for a table whose keys or items have this policy. `progress` gets
    /// the position in the file.
    ///
    /// # Errors
    /// The file is damaged or ambiguous, all of its rows are invalid, or some would replace others.
    pub fn check(self, policy: ConflictPolicy, mut progress: impl FnMut(u64)) -> Result<Checked> {
        let (mut reader, mut names) = (self.reader(policy)?, Names::default());
        let (mut count, mut valid, mut first_error, mut odd_key) = (0, 0, None, None);
        while let Some(Item { line, record }) = reader.next(&self.key_fields)? {
            match record {
                Ok(record) => {
                    valid += 1;
                    self.validate(&record).map_err(|why| at_line(line, why))?;
                    if self.header().is_none() && odd_key.is_none() {
                        odd_key = note_on_key(line, &record.key);
                    }
                    if self.header().is_none() || !export::is_sibling(&record, policy) {
                        names.add(&record, count).map_err(ReadError::Temporary)?;
                    }
                }
                // Other lines may be in the wrong encoding too, and happen to be valid.
                Err(why) if why == NOT_UTF8 && !self.input.has_declared_encoding() => {
                    return Err(at_line(line, why));
                }
                Err(why) => first_error = first_error.or(Some((line, why))),
            }
            count += 1;
            if count % REPORT_EVERY == 0 {
                progress(self.input.position());
            }
        }
        if let Some((line, why)) = first_error.filter(|_| valid == 0) {
            return Err(at_line(line, format!("{why}; the file has no valid row")));
        }
        let replaced = names.finish().map_err(ReadError::Temporary)?;
        if let Some(pair) = replaced.first_difference.filter(|_| !self.keep_last) {
            return Err(self.collision(policy, pair, replaced.differing)?);
        }
        self.input.check_unchanged()?;
        let mut notes = Vec::from_iter((count == 0).then(|| "the file has no rows".to_owned()));
        if let Reader::Table(table) = &reader {
            notes.push(table.describe());
        }
        if matches!(self.content, Content::Json { is_dynamodb: true, .. }) {
            notes.push("reading a DynamoDB export; items are stored as plain JSON".to_owned());
        }
        notes.extend(odd_key);
        let duplicates = replaced.count;
        let items = Items::new(Arc::new(CheckedFile { source: self, policy, replaced }));
        Ok(Checked { count: count - duplicates, duplicates, notes, items })
    }

    fn validate(&self, Record { key, value, .. }: &Record) -> std::result::Result<(), String> {
        let Some(function) = &self.validator else { return Ok(()) };
        function(std::slice::from_ref(value)).map(drop).map_err(|why| {
            let key = quote(&String::from_utf8_lossy(key));
            format!("the table's merge function refuses the value of {key}: {why}")
        })
    }

    /// Reads the file again, to name the key and the lines of the records at two positions.
    fn collision(&self, policy: ConflictPolicy, pair: [u64; 2], lost: u64) -> Result<ReadError> {
        let (mut reader, mut found) = (self.reader(policy)?, Vec::new());
        for position in 0..=pair[1] {
            found.extend(reader.next(&self.key_fields)?.filter(|_| pair.contains(&position)));
        }
        let [Item { line: first, record: Ok(record) }, Item { line: second, .. }] = &found[..]
        else {
            return Ok(ReadError::Invalid("the file changed while it was read".to_owned()));
        };
        let key = quote(&String::from_utf8_lossy(&record.key));
        let and_sort_key = if sort_key_of(record).is_some() { " and one sort key" } else { "" };
        let advice = match self.content {
            Content::Export(_) => "import siblings into a table with the policy siblings",
            _ => "name the field that tells them apart with --sort-key or a second --key",
        };
        let rows = if lost == 1 { "row" } else { "rows" };
        Ok(ReadError::Collision(format!(
            "lines {first} and {second} have different rows with the key {key}{and_sort_key}, and \
             {lost} {rows} in all would be lost; {advice}, or pass --keep-last"
        )))
    }

    fn reader(&self, policy: ConflictPolicy) -> Result<Reader> {
        let text = self.input.text()?;
        Ok(match &self.content {
            Content::Json { framing, key, is_dynamodb } => {
                let documents = Documents::new(text, *framing, Limits::DEFAULT.value_bytes);
                Reader::Json { documents, key: key.clone(), is_dynamodb: *is_dynamodb }
            }
            Content::Table(layout) => Reader::Table(TableReader::new(text, layout.clone())?),
            Content::Export(header) => {
                Reader::Export(ExportReader::new(text, header, policy, self.merge.clone())?)
            }
        })
    }
}

/// Warns of a key that a spreadsheet may have added or rewritten: `Total`, `7.0` or `1.2E+19`.
fn note_on_key(line: u64, key: &[u8]) -> Option<String> {
    let key = str::from_utf8(key).ok()?;
    if is_total(key) {
        return Some(format!(
            "line {line}: {} is imported, but may be a row of totals",
            quote(key)
        ));
    }
    let is_odd = key.ends_with(".0") || key.contains("E+") || key.contains("e+");
    (is_odd && key.parse::<f64>().is_ok()).then(|| {
        format!("line {line}: the key {} is kept as written, not read as an integer", quote(key))
    })
}

pub(crate) fn row(key: String, value: String) -> Record {
    Record { key: Bytes::from(key), value: Bytes::from(value), ..Record::default() }
}

/// The text of a document that may have `limit` bytes.
pub(crate) fn text_of(text: Option<Vec<u8>>, limit: usize) -> std::result::Result<String, String> {
    let text = text.ok_or_else(|| format!("longer than {limit} bytes"))?;
    String::from_utf8(text).map_err(|_invalid| NOT_UTF8.to_owned())
}

enum Reader {
    Json { documents: Documents, key: String, is_dynamodb: bool },
    Table(TableReader),
    Export(ExportReader),
}

impl Reader {
    fn next(&mut self, key_fields: &KeyFields) -> Result<Option<Item>> {
        let limits = Limits::DEFAULT;
        let next = match self {
            Self::Json { documents, key, is_dynamodb } => {
                documents.next()?.map(|Document { line, text }| {
                    let mut text = text_of(text, limits.value_bytes);
                    if *is_dynamodb {
                        text = text.and_then(|text| dynamodb::plain_item(&text));
                    }
                    (line, text.and_then(|text| Ok(row(key_of(&text, key)?, text))))
                })
            }
            Self::Table(reader) => reader.next()?,
            Self::Export(reader) => reader.next()?,
        };
        let finish = |record| check_size(key_fields.apply(record)?);
        Ok(next.map(|(line, record)| Item { line, record: record.and_then(finish) }))
    }
}

struct CheckedFile {
    source: Source,
    policy: ConflictPolicy,
    replaced: Replaced,
}

/// The items of a checked file, without the replaced records. It ends after an error.
pub struct Items {
    file: Arc<CheckedFile>,
    /// `None` before the first item.
    pass: Option<(Reader, Positions)>,
    position: u64,
    has_ended: bool,
}

impl Items {
    const fn new(file: Arc<CheckedFile>) -> Self {
        Self { file, pass: None, position: 0, has_ended: false }
    }

    /// Another pass from the first item. Passes share the file's position, so one must have ended
    /// before the next is read.
    #[must_use]
    pub fn again(&self) -> Self {
        Self::new(Arc::clone(&self.file))
    }

    fn read(&mut self) -> Result<Option<Item>> {
        let CheckedFile { source, policy, replaced } = &*self.file;
        let (reader, positions) = match &mut self.pass {
            Some(pass) => pass,
            none => {
                source.input.check_unchanged()?;
                let positions = replaced.positions().map_err(ReadError::Temporary)?;
                none.insert((source.reader(*policy)?, positions))
            }
        };
        while let Some(item) = reader.next(&source.key_fields)? {
            self.position += 1;
            if !positions.contains(self.position - 1).map_err(ReadError::Temporary)? {
                return Ok(Some(item));
            }
        }
        source.input.check_unchanged().map(|()| None)
    }
}

impl Iterator for Items {
    type Item = Result<Item>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = if self.has_ended { None } else { self.read().transpose() };
        self.has_ended = !matches!(next, Some(Ok(_)));
        next
    }
}
