//! A `MULTI` block on a table that is not typed, or at a serial level: an atomic batch of plain
//! writes, or one write after `WATCH`.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_service::{AtomicBatch, Expiry, PutItem, Request, RequestError, TableWrite};

use super::{Attempt, Queued};
use crate::resp::action::{Shape, Work};
use crate::resp::error::CommandError;
use crate::resp::execute::Setting;
use crate::resp::guard::Guard;
use crate::resp::many::existed;
use crate::resp::reply::Reply;
use crate::resp::watch::Watches;

const ONLY_PLAIN_WRITES: &str = "these commands cannot run atomically. Except on a typed table below the serial levels, a \
     transaction may contain only SET, MSET and DEL of distinct keys. Use a pipeline without MULTI \
     (in redis-py: `pipeline(transaction=False)`), or set `listen.resp_transactions = \
     \"pipelined\"` to run such transactions without atomicity";

const ONE_WRITE: &str = "except on a typed table below the serial levels, a transaction can watch only one key, and \
     must be a single SET (without NX or XX) or DEL of that key";

fn refused(why: &str) -> Result<Attempt, CommandError> {
    Ok(Attempt::Refused(CommandError::Discarded(why.to_owned())))
}

pub(super) async fn run(
    setting: Setting<'_>,
    commands: &[&Queued],
    watched: &Watches,
) -> Result<Attempt, CommandError> {
    if !watched.is_empty() {
        return guarded(setting, commands, watched).await;
    }
    let Setting { by, place, .. } = setting;
    let (mut writes, mut keys) = (Vec::new(), BTreeSet::new());
    for command in commands {
        let Some(items) = items_of(&command.work) else { return refused(ONLY_PLAIN_WRITES) };
        if !items.iter().all(|item| keys.insert(item.key.clone())) {
            return refused(ONLY_PLAIN_WRITES);
        }
        writes
            .extend(items.into_iter().map(|item| TableWrite { table: place.table.clone(), item }));
    }
    let mut replies = Vec::with_capacity(commands.len());
    for command in commands {
        let reply = match &command.work {
            // An atomic batch does not report what it found.
            Work::Delete { keys, .. } => by.exists(place, keys).await?,
            _ => Reply::OK,
        };
        replies.push((command.at, reply));
    }
    if writes.is_empty() {
        return Ok(Attempt::Done(replies));
    }
    match by.call(Request::AtomicBatch(AtomicBatch { writes, consistency: place.level })).await {
        Ok(_) => Ok(Attempt::Done(replies)),
        Err(RequestError::InvalidArgument { why, .. }) => refused(&why),
        Err(error) => Err(error.into()),
    }
}

/// The writes of a command, if an atomic batch can hold them.
fn items_of(work: &Work) -> Option<Vec<PutItem>> {
    let delete = |key: &Bytes| {
        let (key, expiry) = (key.clone(), Expiry::Never);
        PutItem { key, value: None, expiry, context: None, write_id: None }
    };
    match work {
        Work::Ask(Request::Put(put), Shape::Done) if put.item.expiry != Expiry::Keep => {
            Some(vec![put.item.clone()])
        }
        Work::Ask(Request::Batch(batch), _) => Some(batch.items.clone()),
        Work::Delete { keys, .. } => Some(keys.iter().map(delete).collect()),
        _ => None,
    }
}

async fn guarded(
    Setting { by, place, .. }: Setting<'_>,
    commands: &[&Queued],
    watched: &Watches,
) -> Result<Attempt, CommandError> {
    let [watched] = watched.iter().collect::<Vec<_>>()[..] else { return refused(ONE_WRITE) };
    let (key, guard) = (&watched.key, watched.guard()?);
    let command = match commands {
        [] => {
            let is_unchanged = match guard {
                Guard::Version(_) => {
                    let mut probe = watched.place.probe(key.clone());
                    probe.watched = guard.watching(key);
                    by.transact(probe).await?.results.is_some()
                }
                _ => by.guard(&watched.place, key).await? == *guard,
            };
            return Ok(if is_unchanged { Attempt::Done(Vec::new()) } else { Attempt::Changed });
        }
        [command] if command.work.keys() == [key] && watched.place.table == place.table => command,
        _ => return refused(ONE_WRITE),
    };
    // The guard is valid only at the level at which it was taken.
    let (place, consistency) = (&watched.place, watched.place.level);
    let write = match &command.work {
        Work::Ask(Request::Put(put), Shape::Done) => {
            Request::Put(meridian_service::Put { consistency, ..put.clone() })
        }
        Work::Delete { .. } => place.delete(key.clone()),
        _ => return refused(ONE_WRITE),
    };
    let Some(outcome) = by.write_if_unchanged(place, (key, guard.clone()), vec![write]).await?
    else {
        return Ok(Attempt::Changed);
    };
    let reply = match command.work {
        Work::Delete { .. } => Reply::count(existed(outcome)?),
        _ => Reply::OK,
    };
    Ok(Attempt::Done(vec![(command.at, reply)]))
}
