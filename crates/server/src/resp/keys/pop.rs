//! `SPOP`, `ZPOPMIN`, `ZPOPMAX`, `ZMPOP`: who leads the key chooses what is taken.

use bytes::Bytes;
use meridian_crdt::typed::Kind;
use meridian_service::{Change, End, KeyElement, Pop};

use super::Place;
use super::answer::shown;
use super::whole::{MAX_COLLECTION_BYTES, pair};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// Takes members away: in one request, or in several where they are very many.
pub(super) async fn popped(
    by: &Asking<'_>,
    place: &Place,
    key: &Bytes,
    wanted: usize,
    end: End,
) -> Result<Vec<KeyElement>, CommandError> {
    let kind = Some(if end == End::Random { Kind::Set } else { Kind::SortedSet });
    let (mut popped, mut bytes) = (Vec::new(), 0);
    loop {
        let count = Pop::MAX_COUNT.min(wanted - popped.len());
        let pop = Some(Pop { end, count });
        let done = by.change(Change { kind, pop, ..place.change(key.clone(), Vec::new()) }).await;
        let done = match done {
            Ok(done) => done,
            // They are given to nobody else.
            Err(_) if !popped.is_empty() => return Ok(popped),
            Err(error) => return Err(error),
        };
        let is_last = done.steps.len() < count;
        for element in done.steps.into_iter().filter_map(|step| step.element) {
            let element = KeyElement { field: None, element, stamp: done.stamp };
            bytes += element.bytes();
            popped.push(element);
        }
        if is_last || popped.len() == wanted || bytes > MAX_COLLECTION_BYTES {
            return Ok(popped);
        }
    }
}

/// Removes members and answers with them.
pub(super) async fn pop(
    by: &Asking<'_>,
    place: &Place,
    key: Bytes,
    count: Option<usize>,
    end: End,
) -> Result<Reply, CommandError> {
    let popped = popped(by, place, &key, count.unwrap_or(1), end).await?.into_iter();
    Ok(match (end, count) {
        (End::Random, None) => popped.map(shown).next().unwrap_or(Reply::Null),
        (End::Random, Some(_)) => Reply::Set(popped.map(shown).collect()),
        (_, None) => Reply::Array(popped.flat_map(|it| <[Reply; 2]>::from(pair(it))).collect()),
        (_, Some(_)) => Reply::Pairs(popped.map(pair).collect()),
    })
}

/// Removes members of the first sorted set that has any, and answers with its key as well.
pub(super) async fn pop_first(
    by: &Asking<'_>,
    place: &Place,
    keys: Vec<Bytes>,
    count: usize,
    end: End,
) -> Result<Reply, CommandError> {
    for key in keys {
        let popped = popped(by, place, &key, count, end).await?;
        if !popped.is_empty() {
            return Ok(with_key(key, popped));
        }
    }
    Ok(Reply::NullArray)
}

/// The reply of `ZMPOP` and `BZMPOP`.
pub(super) fn with_key(key: Bytes, popped: Vec<KeyElement>) -> Reply {
    let one = |element| Reply::Array(<[Reply; 2]>::from(pair(element)).into());
    Reply::Array(vec![Reply::Bulk(key), Reply::Array(popped.into_iter().map(one).collect())])
}
