//! A `MULTI` block on a table that is not typed, or at a serial level: an atomic batch of plain
//! writes, or one write after `WATCH`.

use std::collections::BTreeSet;

use meridian_service::{AtomicBatch, TableWrite};

use super::{Attempt, Queued};
use crate::commands::db::guard::Guard;
use crate::commands::db::request::deleted_count;
use crate::commands::prelude::*;
use crate::commands::transactions::Watches;

const ONLY_PLAIN_WRITES: &str = "these commands cannot run atomically. Except on a typed table below the serial levels, a \
     transaction may contain only SET, MSET and DEL of distinct keys. Use a pipeline without MULTI \
     (in redis-py: `pipeline(transaction=False)`), or set `listen.resp_transactions = \
     \"pipelined\"` to run such transactions without atomicity";

const ONE_WRITE: &str = "except on a typed table below the serial levels, a transaction can watch only one key, and \
     must be a single SET (without NX or XX) or DEL of that key";

fn discarded(why: &str) -> Result<Attempt> {
    Ok(Attempt::Refused(CommandError::Discarded(why.to_owned())))
}

pub(crate) async fn run(db: Db<'_>, commands: &[&Queued], watched: &Watches) -> Result<Attempt> {
    if !watched.is_empty() {
        return guarded(db, commands, watched).await;
    }
    let (mut writes, mut keys) = (Vec::new(), BTreeSet::new());
    for command in commands {
        let Some(items) = items_of(&command.plan) else { return discarded(ONLY_PLAIN_WRITES) };
        if !items.iter().all(|item| keys.insert(item.key.clone())) {
            return discarded(ONLY_PLAIN_WRITES);
        }
        writes.extend(items.into_iter().map(|item| TableWrite { table: db.table.clone(), item }));
    }
    // No read can use the level ANY.
    let level = if db.level == ConsistencyLevel::Any { ConsistencyLevel::One } else { db.level };
    // An atomic batch does not report what it found.
    let deletes = commands.iter().filter(|command| is_delete(&command.plan));
    let deleted = Vec::from_iter(deletes.flat_map(|command| command.plan.keys()));
    let mut exist = Db { level, ..db }.which_exist(&deleted).await?.into_iter();
    let mut replies = Vec::with_capacity(commands.len());
    for command in commands {
        let reply = if is_delete(&command.plan) {
            let own = exist.by_ref().take(command.plan.keys().len());
            Reply::count(own.filter(|exists| *exists).count())
        } else {
            Reply::OK
        };
        replies.push((command.at, reply));
    }
    if writes.is_empty() {
        return Ok(Attempt::Done(replies));
    }
    match db.call(Request::AtomicBatch(AtomicBatch { writes, consistency: db.level })).await {
        Ok(_) => Ok(Attempt::Done(replies)),
        Err(RequestError::InvalidArgument { why, .. }) => discarded(&why),
        Err(error) => Err(error.into()),
    }
}

/// The writes of a command, if an atomic batch can hold them.
pub(crate) fn items_of(plan: &Plan) -> Option<Vec<PutItem>> {
    let delete = |key| put_item(key, None, Expiry::Never);
    match (plain_set(plan), plan.as_request()) {
        (Some(item), _) if item.expiry != Expiry::Keep => Some(vec![item.clone()]),
        (_, Some(Request::Batch(batch))) => Some(batch.items.clone()),
        _ => is_delete(plan).then(|| plan.keys().into_iter().map(delete).collect()),
    }
}

async fn guarded(db: Db<'_>, commands: &[&Queued], watched: &Watches) -> Result<Attempt> {
    let [watched] = watched.iter().collect::<Vec<_>>()[..] else { return discarded(ONE_WRITE) };
    let (key, guard) = (&watched.key, watched.guard()?);
    let (selected, db) = (db.table, watched.db(db));
    let command = match commands {
        [] => {
            let is_unchanged = match guard {
                Guard::Version(_) => {
                    db.transact(db.guarded(key, guard, Vec::new())).await?.results.is_some()
                }
                _ => db.guard(key).await? == *guard,
            };
            return Ok(if is_unchanged { Attempt::Done(Vec::new()) } else { Attempt::Changed });
        }
        [command] if command.plan.keys() == [key] && db.table == selected => command,
        _ => return discarded(ONE_WRITE),
    };
    let write = match plain_set(&command.plan) {
        Some(item) => Request::Put(db.target().put(item.clone(), None)),
        None if is_delete(&command.plan) => db.target().delete(key.clone()),
        None => return discarded(ONE_WRITE),
    };
    let Some(outcome) = db.write_if_unchanged(key, guard, vec![write]).await? else {
        return Ok(Attempt::Changed);
    };
    let reply =
        if is_delete(&command.plan) { Reply::count(deleted_count(outcome)?) } else { Reply::OK };
    Ok(Attempt::Done(vec![(command.at, reply)]))
}

/// The write of a `SET` whose reply is always `OK`.
fn plain_set(plan: &Plan) -> Option<&PutItem> {
    match plan.as_request()? {
        Request::Put(Put { item, condition: None, with_context: false, .. }) => Some(item),
        _ => None,
    }
}

fn is_delete(plan: &Plan) -> bool {
    plan.writes() && plan.has(Flags::PER_KEY)
}
