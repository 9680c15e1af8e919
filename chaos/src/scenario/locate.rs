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
        Self { line: line.and_then(|offset| line_at(text, offset)), error }
    }

    /// Adds the position to an error of the parser.
    pub(super) fn of_syntax(mut error: toml::de::Error, text: &str) -> Self {
        let line = offset_in_fault(&error, text).and_then(|offset| line_at(text, offset));
        error.set_input(Some(text));
        let message = match line {
            Some(_) => error.message().trim_end().to_owned(),
            None => error.to_string(),
        };
        Self { line, error: ScenarioError::Syntax { message } }
    }
}

pub(super) fn line_at(text: &str, offset: usize) -> Option<usize> {
    Some(text.get(..offset)?.matches('\n').count() + 1)
}

/// The parser blames a whole `[[fault]]` for its kind and the kind's parameters. This finds the key
/// or value that the message quotes first.
fn offset_in_fault(error: &toml::de::Error, text: &str) -> Option<usize> {
    let (root, quoted) = (DeTable::parse(text).ok()?, error.message().split('`').nth(1)?);
    let faults = root.get_ref().get("fault")?.get_ref().as_array()?;
    let fault = faults.iter().find(|fault| Some(fault.span()) == error.span())?;
    let (_, value) = fault.get_ref().as_table()?.iter().find(|(key, value)| {
        let written = text.get(value.span()).map(|it| it.trim_matches(['"', '\'']));
        key.get_ref() == quoted || written == Some(quoted)
    })?;
    Some(value.span().start)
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
    let item = value.filter(|_| key == "expect.that").and_then(|it| it.get_ref().as_array());
    let item = item.and_then(|items| items.get(entry));
    Some(item.or(value).unwrap_or(section).span().start)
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
