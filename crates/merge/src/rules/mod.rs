//! Declarative merge functions for JSON: one rule per field (`docs/merge-functions.md`).
//!
//! Each rule is a semilattice, and so is their product. A value is validated on its own before it
//! is joined, so a value that the rules do not describe causes a fault and is never dropped.

mod join;
mod order;
mod parse;
mod samples;
mod validate;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::builtin::json::join_all;
use crate::json::Json;
use crate::{MergeFault, MergeFn};
use join::Join;

/// A merge function for JSON objects, described by a rule per field.
///
/// ```
/// use bytes::Bytes;
/// use meridian_merge::{MergeFn, Rules};
///
/// let rules = Rules::parse(br#"{"score": "max", "tags": "union"}"#).unwrap();
/// let siblings = [r#"{"score":7,"tags":["b"]}"#, r#"{"score":9,"tags":["a"]}"#].map(Bytes::from);
/// assert_eq!(rules.merge(&siblings).unwrap(), r#"{"score":9,"tags":["a","b"]}"#);
/// ```
#[derive(Clone, Debug)]
pub struct Rules {
    root: Fields,
    canonical: Bytes,
}

/// Why a rules file is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid merge rules: {0}")]
pub struct RulesError(String);

type Object = BTreeMap<String, Json>;

/// The name whose rule applies to all fields that have none of their own.
const OTHERS: &str = "*";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    Max,
    Min,
    Union,
    /// As the built-in `deep-merge-json`.
    Deep,
    /// Taken from the sibling in which the named field of the same object is greatest. That field
    /// has this rule too.
    LatestBy(String),
    /// The totals that each writer has `added` and `removed`.
    Counter,
    /// An observed-remove map: each key holds its additions by ID, and `null` removes an addition
    /// for good. The inner rule merges two values of one addition.
    Map(Box<Self>),
    Nested(Fields),
}

/// The rules of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fields(BTreeMap<String, Rule>);

impl Fields {
    fn rule(&self, field: &str) -> Option<&Rule> {
        self.0.get(field).or_else(|| self.0.get(OTHERS))
    }
}

impl Rules {
    /// Whether the bytes are meant as rules, valid or not, and not as a WebAssembly module.
    #[must_use]
    pub fn detect(source: &[u8]) -> bool {
        parse::starts_like_json(source)
    }

    /// Parses a rules file in UTF-8 or UTF-16.
    ///
    /// # Errors
    /// The error names the position or the field that is wrong.
    pub fn parse(source: &[u8]) -> Result<Self, RulesError> {
        let root = parse::rules(source).map_err(RulesError)?;
        Ok(Self { canonical: parse::to_json(&root).to_bytes(), root })
    }

    /// The rules as compact JSON. Files that differ only in layout or encoding give equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.canonical.clone()
    }

    fn join(&self, siblings: &[Bytes], join: Join) -> Result<Object, MergeFault> {
        let read = |sibling: &[u8]| {
            validate::document(&self.root, Json::read_strict(sibling)?)
                .map_err(MergeFault::NotUnderstood)
        };
        let merged =
            join_all(siblings, read, |mine, theirs| join.objects(&self.root, mine, theirs))?;
        join.finish().map_err(MergeFault::NotUnderstood)?;
        Ok(merged.unwrap_or_default())
    }
}

impl MergeFn for Rules {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        Ok(Json::Object(self.join(siblings, Join::default())?).to_bytes())
    }

    fn admit(&self, values: &[Bytes]) -> Result<(), MergeFault> {
        self.join(values, Join::strict()).map(drop)
    }

    fn is_total(&self) -> bool {
        false
    }

    fn samples(&self) -> Vec<Bytes> {
        samples::of(&self.root)
    }
}

/// The path of a field for messages, shortened and without control characters.
pub(crate) fn path_of(parent: &str, field: &str) -> String {
    let field: String = field.chars().take(64).flat_map(char::escape_debug).collect();
    if parent.is_empty() { field } else { format!("{parent}.{field}") }
}
