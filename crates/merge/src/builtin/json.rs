//! JSON documents as lattices.
//!
//! Kinds are stacked: an object beats an array, an array every scalar. Within a kind objects join field by
//! field, arrays as sets, scalars by their order. A stack of semilattices is one, so the laws hold
//! between any documents, also where a field changed its kind.
//!
//! A join only grows: it cannot know that an element or field which one side lacks was removed there.

use std::collections::btree_map::Entry;

use bytes::Bytes;

use crate::MergeFault;
use crate::json::Json;

pub(super) fn union(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    merged(siblings, |document| match document {
        Json::Array(_) => Ok(document),
        _ => Err(MergeFault::NotUnderstood("not a JSON array".into())),
    })
}

pub(super) fn deep_merge(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    merged(siblings, Ok)
}

fn merged(
    siblings: &[Bytes],
    check: impl Fn(Json) -> Result<Json, MergeFault>,
) -> Result<Bytes, MergeFault> {
    let documents = siblings.iter().map(|sibling| check(Json::read(sibling)?).map(normal));
    let joined = documents.reduce(|joined, next| Ok(join(joined?, next?)));
    let nothing = || Err(MergeFault::NotUnderstood("there is no value to merge".into()));
    joined.unwrap_or_else(nothing).map(|document| document.to_bytes())
}

/// A document as a join would leave it: the arrays that may meet others are sets in order. Elements of
/// arrays are taken or left as a whole, so they stay as they are.
pub(crate) fn normal(document: Json) -> Json {
    match document {
        Json::Array(items) => Json::Array(set(items)),
        Json::Object(fields) => {
            Json::Object(fields.into_iter().map(|(name, value)| (name, normal(value))).collect())
        }
        scalar => scalar,
    }
}

fn set(mut items: Vec<Json>) -> Vec<Json> {
    items.sort_unstable();
    items.dedup();
    items
}

pub(crate) fn join(mine: Json, theirs: Json) -> Json {
    match (mine, theirs) {
        (Json::Object(mut mine), Json::Object(theirs)) => {
            for (name, value) in theirs {
                match mine.entry(name) {
                    Entry::Vacant(free) => {
                        free.insert(value);
                    }
                    Entry::Occupied(mut held) => {
                        let joined = join(std::mem::replace(held.get_mut(), Json::Null), value);
                        held.insert(joined);
                    }
                }
            }
            Json::Object(mine)
        }
        (Json::Array(mut mine), Json::Array(theirs)) => {
            mine.extend(theirs);
            Json::Array(set(mine))
        }
        // Of two kinds the higher one, of two scalars the greater: both is the order of `Json`.
        (mine, theirs) => mine.max(theirs),
    }
}
