//! `--sort-key`: the fields of a row that form its sort key.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clap::ValueEnum;
use meridian_client::{SortKey, SortKeyPart};
use meridian_transfer::{DeclaredType, ReadError, Source};
use parking_lot::Mutex;

use crate::cli::key_parts;
use crate::cli::output::Output;
use crate::shell;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FieldType {
    Text,
    Integer,
    Float,
    #[value(alias = "date")]
    Time,
    Timeuuid,
    Base64,
    Hex,
    Inet,
}

impl FieldType {
    /// The types that can be recognised, and whose values sort differently as text.
    const MISORDERED_AS_TEXT: [Self; 3] = [Self::Float, Self::Timeuuid, Self::Inet];

    fn parse(self, text: &str) -> Option<Vec<SortKeyPart>> {
        Some(vec![match self {
            _ if text.is_empty() => return None,
            Self::Text => text.into(),
            // Data frames write whole numbers this way.
            Self::Integer => key_parts::integer(text.strip_suffix(".0").unwrap_or(text))?,
            Self::Float => text.parse::<f64>().ok().filter(|it| it.is_finite())?.into(),
            Self::Time => key_parts::time(text)?.into(),
            Self::Timeuuid => return key_parts::timeuuid(text).map(Vec::from),
            Self::Base64 => key_parts::base64(text)?.into(),
            Self::Hex => key_parts::hex(text)?.into(),
            Self::Inet => key_parts::inet(text)?.into(),
        }])
    }

    const fn expected(self) -> &'static str {
        match self {
            Self::Text => "text that is not empty",
            Self::Integer => "an integer",
            Self::Float => "a number such as 1234.5",
            Self::Time => {
                "a date or a time with its zone, such as 2026-12-26 or 2026-12-26T14:30:00Z"
            }
            Self::Timeuuid => "a version 1 UUID",
            Self::Base64 => "base64",
            Self::Hex => "hexadecimal bytes such as 0x00ff",
            Self::Inet => "an IP address",
        }
    }
}

/// `FIELD` or `FIELD:TYPE`.
#[derive(Clone, Debug)]
pub(super) struct SortField {
    name: String,
    kind: Option<FieldType>,
}

impl FromStr for SortField {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, kind) = text.rsplit_once(':').map_or((text, None), |it| (it.0, Some(it.1)));
        let kind = kind.map(|kind| FieldType::from_str(kind, true)).transpose().or(Err(
            "the type after the colon must be text, integer, float, time, timeuuid, base64, hex or inet",
        ))?;
        Ok(Self { name: name.to_owned(), kind })
    }
}

struct Column {
    name: String,
    kind: FieldType,
    /// If neither the user nor the file names a type: the types that fit every value so far.
    candidates: Mutex<Vec<FieldType>>,
    /// Whether a time had digits beyond milliseconds.
    is_cut: AtomicBool,
}

impl Column {
    fn of(SortField { name, kind }: SortField, source: &Source) -> Result<Self, ReadError> {
        let kind = kind.or(source.declared_type(&name)?.map(|declared| match declared {
            DeclaredType::Text => FieldType::Text,
            DeclaredType::Binary => FieldType::Base64,
        }));
        let candidates = if kind.is_none() { FieldType::MISORDERED_AS_TEXT.into() } else { vec![] };
        Ok(Self {
            name,
            kind: kind.unwrap_or(FieldType::Text),
            candidates: Mutex::new(candidates),
            is_cut: false.into(),
        })
    }

    fn parse(&self, text: &str) -> Result<Vec<SortKeyPart>, String> {
        let parts = self.kind.parse(text).ok_or_else(|| {
            let (expected, shown) = (self.kind.expected(), super::shown_key(text.as_bytes()));
            format!("`{}` must be {expected}, but is `{shown}`", self.name)
        })?;
        self.candidates.lock().retain(|kind| kind.parse(text).is_some());
        self.is_cut.fetch_or(self.cut_nanos(text) > 0, Ordering::Relaxed);
        Ok(parts)
    }

    fn cut_nanos(&self, text: &str) -> u32 {
        if self.kind == FieldType::Time { key_parts::cut_nanos(text) } else { 0 }
    }
}

/// Encodes the sort keys of one file. Its clones share what they have seen of it.
#[derive(Clone)]
pub(super) struct SortColumns(Arc<[Column]>);

impl SortColumns {
    pub(super) fn of(fields: &[SortField], source: &Source) -> Result<Self, ReadError> {
        fields.iter().map(|it| Column::of(it.clone(), source)).collect::<Result<_, _>>().map(Self)
    }

    /// Makes the rows of a source items, unless there are no columns.
    pub(super) fn apply(&self, source: Source) -> Result<Source, ReadError> {
        if self.0.is_empty() {
            return Ok(source);
        }
        let (names, columns) = (self.0.iter().map(|it| it.name.clone()).collect(), self.clone());
        let source = source.with_sort_key(names, Arc::new(move |texts| columns.encode(texts)))?;
        let times = self.0.iter().filter(|it| it.kind == FieldType::Time);
        let options = Vec::from_iter(
            times.map(|it| shell::option("--sort-key", format!("{}:text", it.name))),
        );
        if options.is_empty() {
            return Ok(source);
        }
        let why = format!(
            "a sort key holds whole milliseconds, and their times differ by less; append {}",
            options.join(" ")
        );
        let columns = self.clone();
        Ok(source.with_exact_sort_key(Arc::new(move |texts| columns.encode_exactly(texts)), why))
    }

    /// The sort key, followed by what it cuts off.
    fn encode_exactly(&self, texts: &[String]) -> Result<Bytes, String> {
        let cut = self.0.iter().zip(texts).flat_map(|(it, text)| it.cut_nanos(text).to_be_bytes());
        Ok(self.encode(texts)?.into_iter().chain(cut).collect())
    }

    fn encode(&self, texts: &[String]) -> Result<Bytes, String> {
        let mut parts = Vec::new();
        for (column, text) in self.0.iter().zip(texts) {
            parts.extend(column.parse(text)?);
        }
        Ok(match &parts[..] {
            [SortKeyPart::Text(text)] => text.clone().into(),
            [SortKeyPart::Bytes(bytes)] => bytes.clone(),
            _ => parts.into_iter().fold(SortKey::new(), SortKey::with).into(),
        })
    }

    /// Reports cut times, and columns without a type that text would put out of order. The type is
    /// not guessed, because the application may look the items up by their text.
    pub(super) fn check_types(&self, output: Output) -> Result<(), ReadError> {
        for Column { name, candidates, is_cut, .. } in self.0.iter() {
            let keeps_text = |it: &Column| it.name == *name && it.kind == FieldType::Text;
            if is_cut.load(Ordering::Relaxed) && !self.0.iter().any(keeps_text) {
                output.warn(format_args!(
                    "`{name}` is cut to milliseconds in the sort key, so a row can replace a stored \
                     item of the same millisecond"
                ));
            }
            let option = |kind| shell::option("--sort-key", format!("{name}:{kind}"));
            let (values, order, kind) = match candidates.lock().first() {
                None => continue,
                Some(FieldType::Timeuuid) => ("version 1 UUIDs", "time", "timeuuid"),
                Some(FieldType::Inet) => ("IP addresses", "number", "inet"),
                Some(_) => {
                    let [integer, float, text] = ["integer", "float", "text"].map(option);
                    return Err(ReadError::Invalid(format!(
                        "`{name}` holds only numbers, and as text 10 sorts before 9; pass \
                         {integer}, {float} or {text}"
                    )));
                }
            };
            let [ordered, text] = [kind, "text"].map(option);
            output.warn(format_args!(
                "`{name}` holds only {values}, which are imported as text and so do not sort by \
                 {order}; for that order, import into an empty table with {ordered}, or pass \
                 {text} to silence this warning"
            ));
        }
        Ok(())
    }
}
