//! `--sort-key`: the fields of a row that form its sort key.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clap::ValueEnum;
use meridian_client::{SortKey, SortKeyPart};
use meridian_transfer::{ReadError, Source};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FieldType {
    Text,
    Integer,
    Float,
    Time,
}

/// `FIELD` or `FIELD:TYPE`. Its clones share what they have seen of the file.
#[derive(Clone, Debug)]
pub(super) struct SortField {
    name: String,
    kind: Option<FieldType>,
    /// Whether a value without a type was not a number.
    has_text: Arc<AtomicBool>,
}

impl FromStr for SortField {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, kind) = text.rsplit_once(':').map_or((text, None), |it| (it.0, Some(it.1)));
        let kind = kind.map(|kind| FieldType::from_str(kind, true)).transpose();
        let kind = kind.or(Err("the type after the colon must be text, integer, float or time"))?;
        Ok(Self { name: name.to_owned(), kind, has_text: Arc::default() })
    }
}

impl SortField {
    fn part(&self, text: &str) -> Result<SortKeyPart, String> {
        let float = || text.parse::<f64>().ok().filter(|it| it.is_finite());
        let (part, expected) = match self.kind {
            None | Some(FieldType::Text) => {
                self.has_text.fetch_or(!text.is_empty() && float().is_none(), Ordering::Relaxed);
                ((!text.is_empty()).then(|| text.into()), "text that is not empty")
            }
            Some(FieldType::Integer) => {
                // Data frames write whole numbers this way.
                let text = text.strip_suffix(".0").unwrap_or(text);
                let signed = text.parse::<i64>().map(SortKeyPart::from);
                (signed.or_else(|_| text.parse::<u64>().map(Into::into)).ok(), "an integer")
            }
            Some(FieldType::Float) => (float().map(Into::into), "a number such as 1234.5"),
            Some(FieldType::Time) => {
                // Unlike RFC 3339, this also takes the `+0000` of cqlsh.
                let time = text.parse::<chrono::DateTime<chrono::FixedOffset>>().ok();
                let expected = "a time with its zone, such as 2026-12-26T14:30:00Z";
                (time.map(|it| it.timestamp_millis().into()), expected)
            }
        };
        let shown = || super::shown_key(text.as_bytes());
        part.ok_or_else(|| format!("`{}` must be {expected}, but is `{}`", self.name, shown()))
    }
}

fn encode(fields: &[SortField], texts: &[String]) -> Result<Bytes, String> {
    let mut tuple = SortKey::new();
    for (field, text) in fields.iter().zip(texts) {
        match field.part(text)? {
            SortKeyPart::Text(text) if fields.len() == 1 => return Ok(text.into()),
            part => tuple = tuple.with(part),
        }
    }
    Ok(tuple.into())
}

/// Makes the rows of a source items, unless there are no fields.
pub(super) fn apply(fields: &[SortField], source: Source) -> Result<Source, ReadError> {
    if fields.is_empty() {
        return Ok(source);
    }
    let (names, fields) = (fields.iter().map(|it| it.name.clone()).collect(), fields.to_vec());
    source.with_sort_key(names, Arc::new(move |texts| encode(&fields, texts)))
}

/// Refuses to guess the order of a field that has held only numbers.
pub(super) fn check_types(fields: &[SortField]) -> Result<(), ReadError> {
    match fields.iter().find(|it| it.kind.is_none() && !it.has_text.load(Ordering::Relaxed)) {
        Some(SortField { name, .. }) => Err(ReadError::Invalid(format!(
            "`{name}` holds only numbers, and as text 10 sorts before 9; pass --sort-key \
             {name}:integer, {name}:float or {name}:text"
        ))),
        None => Ok(()),
    }
}
