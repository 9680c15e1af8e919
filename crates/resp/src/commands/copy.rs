//! `COPY`, `MOVE`, `RENAME` and `RENAMENX`.
//!
//! Within one slot these run inside a transaction. Across slots the source is read under a guard,
//! and both keys are written through the batchlog only if the source is unchanged.

use meridian_front::access::permissions;
use meridian_types::Hlc;

use super::across::{is_other_slot, other_slot, run_alone};
use super::connection::parse_database;
use super::db::guard::Guard;
use super::db::request::single_value;
use super::db::{Backend, Support};
use super::prelude::*;

/// For how many attempts a move waits while its destination looks like another move's copy.
const WAITING_ATTEMPTS: u64 = 8;

/// `COPY source destination [DB number] [REPLACE]`.
pub(super) fn copy(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut into, mut only_new, mut n) = (cx.session.table.clone(), true, 3);
    while n < args.len() {
        if args.is(n, "REPLACE") {
            only_new = false;
            n += 1;
        } else if args.is(n, "DB") && n + 1 < args.len() {
            into = parse_database(cx, args, n + 1)?.1;
            n += 2;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let keys = vec![args.bytes(1), args.bytes(2)];
    let flags = flags_for(cx, &keys, &into)?;
    let words = args.from(0).collect();
    Plan::on_keys(keys, flags, async move |db, keys| {
        let target = Db { table: &into, ..db.pinned() };
        if target.support() == Support::Programs
            && let Some(reply) = run_isolated(db, &keys, words).await?
        {
            return Ok(reply);
        }
        let contents = db.pinned().contents(&keys[0]).await?;
        check_copyable(&contents)?;
        Ok(Reply::flag(
            contents.kind.is_some() && target.restore(&keys[1], contents, only_new).await?,
        ))
    })
    .into()
}

/// Runs a command as a transaction across slots. `None` if it is in one already, or if the table
/// or the level allows none.
pub(super) async fn run_isolated(
    db: Db<'_>,
    keys: &[Bytes],
    words: Vec<Bytes>,
) -> Result<Option<Reply>> {
    if db.support() != Support::Programs {
        return Ok(None);
    }
    Ok(Some(Reply::Encoded(run_alone(db, keys, words).await?)))
}

pub(super) fn move_to(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (keys, into) = (vec![args.bytes(1); 2], parse_database(cx, args, 2)?.1);
    let flags = flags_for(cx, &keys, &into)?;
    let words = args.from(0).collect();
    Plan::on_keys(keys, flags, async move |db, keys| {
        match KeyMove::new(db, &into, &keys, true).run().await {
            Err(CommandError::Request(error)) if is_other_slot(&error) => {
                Ok(Reply::Encoded(run_alone(db, &keys[..1], words).await?))
            }
            moved => Ok(Reply::flag(moved? == Some(true))),
        }
    })
    .into()
}

fn check_copyable(contents: &KeyOutcome) -> Result<()> {
    let why = "a bounded counter cannot be copied or moved, because other datacenters may be \
               spending their shares";
    if contents.bounded().is_some() { Err(refused(why)) } else { Ok(()) }
}

fn flags_for(cx: &Ctx<'_>, keys: &[Bytes], into: &TableName) -> Result<Flags> {
    if keys[0] == keys[1] && cx.session.table == *into {
        return Err(refused("source and destination objects are the same"));
    }
    Ok(Flags::UPDATE | Flags::OTHER_TABLE.when(cx.session.table != *into))
}

pub(super) fn rename(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    rename_key(args, false)
}

pub(super) fn renamenx(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    rename_key(args, true)
}

fn rename_key(args: Args<'_>, only_new: bool) -> Parsed {
    Plan::on_keys(args.from(1).collect(), Flags::UPDATE, async move |db, keys| {
        Ok(match KeyMove::new(db, db.table, &keys, only_new).run().await? {
            // This is a result and no failure: any earlier attempt has been undone.
            None => refused("no such key").into(),
            Some(is_moved) if only_new => Reply::flag(is_moved),
            Some(_) => Reply::OK,
        })
    })
    .into()
}

#[derive(Clone, Copy)]
struct KeyMove<'a> {
    source: Db<'a>,
    from: &'a Bytes,
    target: Db<'a>,
    to: &'a Bytes,
    /// Whether an existing destination prevents the move.
    only_new: bool,
}

impl<'a> KeyMove<'a> {
    fn new(db: Db<'a>, table: &'a TableName, keys: &'a [Bytes], only_new: bool) -> Self {
        let source = db.pinned();
        Self { source, from: &keys[0], target: Db { table, ..source }, to: &keys[1], only_new }
    }

    /// Returns whether the key was moved, or `None` if it does not exist.
    async fn run(self) -> Result<Option<bool>> {
        let (Self { source, from, target, to, .. }, mut attempts) = (self, 0);
        loop {
            let (guard, contents) = read_guarded(source, from).await?;
            if contents.kind.is_none() || from == to && source.table == target.table {
                return Ok(contents.kind.map(|_| false));
            }
            check_copyable(&contents)?;
            // A guard does not cover consumer groups.
            if contents.is_stream() && guard != Guard::None && target.support() == Support::Programs
            {
                return Err(other_slot().into());
            }
            match self.attempt(contents, &guard, attempts).await? {
                None => source.back_off(&mut attempts).await?,
                is_moved => return Ok(is_moved),
            }
        }
    }

    /// Returns whether the key was moved, or `None` if a concurrent write interfered.
    async fn attempt(
        self,
        contents: KeyOutcome,
        guard: &Guard,
        attempts: u64,
    ) -> Result<Option<bool>> {
        let Self { source, from, target, to, only_new } = self;
        if *guard != Guard::None
            && let Some(mut write) = target.replacing(to, &contents)
        {
            if only_new || target.support() == Support::Serial {
                write = target.guard(to).await?.protect(to, write);
                if only_new && target.kind(to).await?.is_some() {
                    return Ok(Some(false));
                }
            }
            let delete = source.guarded(from, guard, vec![source.target().delete(from.clone())]);
            let parts = source.caller()?.transact_all(vec![delete, write]).await?;
            return Ok(parts.iter().all(|it| it.results.is_some()).then_some(true));
        }
        Box::pin(self.copy_then_delete(contents, guard, attempts)).await
    }

    /// Copies first, so that a failure in between loses nothing. If the source has changed
    /// meanwhile, the destination gets its previous contents back.
    ///
    /// INVARIANT: a move undoes only its own write, and restores exactly what that write replaced.
    /// An equal value may be the copy of a concurrent move that has deleted the source.
    async fn copy_then_delete(
        self,
        contents: KeyOutcome,
        guard: &Guard,
        attempts: u64,
    ) -> Result<Option<bool>> {
        let Self { source, from, target, to, only_new } = self;
        // Rights are not checked again after the first write, which may be to another table.
        if let Backend::Service(caller) = source.backend {
            caller.authorize(permissions::write(source.table))?;
        }
        let delete =
            || source.write_if_unchanged(from, guard, vec![source.target().delete(from.clone())]);
        if *guard == Guard::None {
            return Ok(Some(
                target.restore(to, contents, only_new).await? && delete().await?.is_some(),
            ));
        }
        let (before, previous) = read_guarded(target, to).await?;
        // Another move could no longer undo a copy that this one has overwritten.
        if attempts < WAITING_ATTEMPTS
            && is_same(&previous, &contents)
            && last_write(&previous) >= last_write(&contents)
        {
            return Ok(None);
        }
        if only_new && previous.kind.is_some() {
            return Ok(Some(false));
        }
        let copied_at = target.restore_if_unchanged(to, &before, contents.clone()).await?;
        if copied_at.is_none() {
            return Ok(None);
        }
        if delete().await?.is_some() {
            return Ok(Some(true));
        }
        let (after, found) = read_guarded(target, to).await?;
        if is_same(&found, &contents) && last_write(&found) <= copied_at {
            target.restore_if_unchanged(to, &after, previous).await?;
        }
        Ok(None)
    }
}

/// A guard, and contents of the key that are at least as new.
async fn read_guarded(db: Db<'_>, key: &Bytes) -> Result<(Guard, KeyOutcome)> {
    let guard = db.guard(key).await?;
    // On an untyped table only a plain get can be pinned. `contents` refuses the level ANY there.
    if db.support() != Support::Versions || db.level == ConsistencyLevel::Any {
        return Ok((guard, db.contents(key).await?));
    }
    let (got, mut contents) = (db.send(db.target().get(key.clone())).await?, KeyOutcome::default());
    let written = got.values.first().map(|it| (it.stamp, it.expires));
    if let Some((value, (stamp, expires))) = single_value(got)?.zip(written) {
        (contents.kind, contents.expires) = (Some(Kind::Value), expires);
        contents.elements.push(KeyElement { field: None, element: Element::Value(value), stamp });
    }
    Ok((guard, contents))
}

fn last_write(contents: &KeyOutcome) -> Option<Hlc> {
    contents.elements.iter().map(|it| it.stamp).max()
}

/// Whether two keys hold the same elements, whenever those were written.
fn is_same(one: &KeyOutcome, other: &KeyOutcome) -> bool {
    let [one, other] =
        [one, other].map(|key| key.elements.iter().map(|it| (&it.field, &it.element)));
    one.eq(other)
}
