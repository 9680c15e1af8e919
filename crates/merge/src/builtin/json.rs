//! JSON documents as lattices.
//!
//! Kinds are stacked: an object beats an array, an array every scalar. Within a kind objects join field by
//! field, arrays as sets, scalars by their order. A stack of semilattices is one, so the laws hold
//! between any documents, also where a field changed its kind.
//!
//! A join only grows: it cannot know that an element or field which one side lacks was removed there.

use std::cmp::max_by;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem::discriminant;

use bytes::Bytes;

use crate::MergeFault;
use crate::json::Json;
use crate::rules::path_of;
use crate::scalar::Scalar;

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
    let read = |sibling: &[u8]| {
        let mut document = check(Json::read(sibling)?)?;
        normalize(&mut document);
        Ok(document)
    };
    let nothing = || MergeFault::NotUnderstood("there is no value to merge".into());
    Ok(join_all(siblings, read, join)?.ok_or_else(nothing)?.to_bytes())
}

/// Reads and joins siblings, always the two smallest first. A large document is then visited once,
/// not once for each small change beside it.
pub(crate) fn join_all<T>(
    siblings: &[Bytes],
    read: impl Fn(&[u8]) -> Result<T, MergeFault>,
    join: impl Fn(T, T) -> T,
) -> Result<Option<T>, MergeFault> {
    // A sibling is parsed only when it is joined, because its tree is many times its size.
    let mut queue: BTreeMap<(usize, usize), Option<T>> =
        siblings.iter().enumerate().map(|(at, sibling)| ((sibling.len(), at), None)).collect();
    let parsed = |at: usize, joined: Option<T>| joined.map_or_else(|| read(&siblings[at]), Ok);
    while let Some(((size, at), smaller)) = queue.pop_first() {
        let smaller = parsed(at, smaller)?;
        let Some(((more, at), larger)) = queue.pop_first() else { return Ok(Some(smaller)) };
        queue.insert((size + more, at), Some(join(parsed(at, larger)?, smaller)));
    }
    Ok(None)
}

/// Leaves a document as a join would: the arrays that may meet others are sets in order. Elements of
/// arrays are taken or left as a whole, so they stay as they are.
pub(crate) fn normalize(document: &mut Json) {
    match document {
        Json::Array(items) => make_set(items),
        Json::Object(fields) => fields.values_mut().for_each(normalize),
        _ => {}
    }
}

fn make_set(items: &mut Vec<Json>) {
    // The stable sort merges two sorted runs in linear time.
    items.sort();
    items.dedup();
}

/// Unites two objects, and joins the values of the fields that both have.
pub(crate) fn join_fields(
    mut mine: BTreeMap<String, Json>,
    theirs: BTreeMap<String, Json>,
    join: impl Fn(&str, Json, Json) -> Json,
) -> BTreeMap<String, Json> {
    for (name, value) in theirs {
        match mine.entry(name) {
            Entry::Vacant(free) => {
                free.insert(value);
            }
            Entry::Occupied(mut held) => {
                let earlier = held.insert(Json::Null);
                held.insert(join(held.key(), earlier, value));
            }
        }
    }
    mine
}

/// Finds a field that [`join`] would drop for one of another kind. `null` gives way to all.
pub(crate) fn check_kinds(field: &str, mine: &Json, theirs: &Json) -> Result<(), String> {
    match (mine, theirs) {
        (Json::Object(mine), Json::Object(theirs)) => mine.iter().try_for_each(|(name, mine)| {
            theirs.get(name).map_or(Ok(()), |theirs| check_kinds(name, mine, theirs))
        }),
        (Json::Null, _) | (_, Json::Null) => Ok(()),
        _ if discriminant(mine) == discriminant(theirs) => Ok(()),
        _ if [mine, theirs].iter().all(|it| matches!(Scalar::of(it), Scalar::Number(_))) => Ok(()),
        _ => {
            let what = match field {
                "" => "the value".to_owned(),
                _ => format!("`{}`", path_of("", field)),
            };
            Err(format!(
                "{what} is {} in one sibling and {} in another",
                mine.kind(),
                theirs.kind()
            ))
        }
    }
}

pub(crate) fn join(mine: Json, theirs: Json) -> Json {
    match (mine, theirs) {
        (Json::Object(mine), Json::Object(theirs)) => {
            Json::Object(join_fields(mine, theirs, |_, mine, theirs| join(mine, theirs)))
        }
        (Json::Array(mut mine), Json::Array(theirs)) => {
            mine.extend(theirs);
            make_set(&mut mine);
            Json::Array(mine)
        }
        // Only a string can mean something else than the order of `Json` says.
        (mine, theirs)
            if mine != theirs && [&mine, &theirs].iter().any(|it| matches!(it, Json::Text(_))) =>
        {
            max_by(mine, theirs, |a, b| Scalar::of(a).compare(Scalar::of(b)).then_with(|| a.cmp(b)))
        }
        (mine, theirs) => mine.max(theirs),
    }
}
