//! Finds the line of a scenario file that an error concerns.

use std::fmt;

use toml::de::{DeTable, DeValue};

use super::ScenarioError;

/// An error in a scenario file. Nothing was run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// The line, from 1. `None` if the error states its own line or concerns the whole file.
    pub line: Option<usize>,
    /// What is wrong.
    pub error: ScenarioError,
}

impl Mistake {
    /// Locates the key that `error` names, in entry `entry` if its section is repeated.
    pub(super) fn locate(error: ScenarioError, entry: usize, text: &str) -> Self {
        let line = match &error {
            ScenarioError::Invalid { key, .. } => offset(text, key, entry),
            _ => None,
        };
        let line = line.and_then(|offset| text.get(..offset));
        Self { line: line.map(|before| before.matches('\n').count() + 1), error }
    }
}

/// The offset of a dotted key, or of its section if the key is missing. Of `a.b, c` it finds
/// whichever of `a.b` and `a.c` is there.
fn offset(text: &str, key: &str, entry: usize) -> Option<usize> {
    let root = DeTable::parse(text).ok()?;
    let (section, keys) = key.split_once('.').unwrap_or((key, ""));
    let mut section = root.get_ref().get(section)?;
    if let DeValue::Array(entries) = section.get_ref() {
        section = entries.get(entry).unwrap_or(section);
    }
    let value = keys.split(", ").find_map(|key| section.get_ref().as_table()?.get(key));
    Some(value.unwrap_or(section).span().start)
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.error),
            None => self.error.fmt(f),
        }
    }
}

impl std::error::Error for Mistake {}
