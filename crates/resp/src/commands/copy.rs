//! `COPY`, `MOVE`, `RENAME` and `RENAMENX`.
//!
//! Within one slot these run inside a transaction. Across slots the source is read under a guard,
//! and both keys are written through the batchlog only if the source is unchanged.

use meridian_front::access::permissions;

use super::connection::parse_database;
use super::db::guard::Guard;
use super::db::{Backend, Support};
use super::prelude::*;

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
    Plan::on_keys(keys, flags, async move |db, keys| {
        let contents = db.pinned().contents(&keys[0]).await?;
        let target = Db { table: &into, ..db.pinned() };
        Ok(Reply::flag(
            contents.kind.is_some() && target.restore(&keys[1], contents, only_new).await?,
        ))
    })
    .into()
}

pub(super) fn move_to(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (keys, into) = (vec![args.bytes(1); 2], parse_database(cx, args, 2)?.1);
    let flags = flags_for(cx, &keys, &into)?;
    Plan::on_keys(keys, flags, async move |db, keys| {
        Ok(Reply::flag(KeyMove::new(db, &into, &keys, true).run().await? == Some(true)))
    })
    .into()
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
            let (guard, contents) = (source.guard(from).await?, source.contents(from).await?);
            if contents.kind.is_none() || from == to && source.table == target.table {
                return Ok(contents.kind.map(|_| false));
            }
            match self.attempt(contents, &guard).await? {
                None => source.back_off(&mut attempts).await?,
                is_moved => return Ok(is_moved),
            }
        }
    }

    /// Returns whether the key was moved, or `None` if a concurrent write interfered.
    async fn attempt(self, contents: KeyOutcome, guard: &Guard) -> Result<Option<bool>> {
        let Self { source, from, target, to, only_new } = self;
        if [source.support(), target.support()] == [Support::Programs; 2] {
            let mut write = target.restoring(to, contents.clone(), false);
            if only_new {
                write.watched = target.guard(to).await?.watching(to);
                if target.kind(to).await?.is_some() {
                    return Ok(Some(false));
                }
            }
            let delete = source.guarded(from, guard, vec![source.target().delete(from.clone())]);
            match source.caller()?.transact_all(vec![delete, write]).await {
                // The key is too large for the batchlog, or the tables are in two keyspaces.
                Err(RequestError::InvalidArgument { .. }) => {}
                parts => return Ok(parts?.iter().all(|it| it.results.is_some()).then_some(true)),
            }
        }
        Box::pin(self.copy_then_delete(contents, guard)).await
    }

    /// Copies first, so that a failure in between loses nothing. If the source has changed
    /// meanwhile, the destination gets its previous contents back.
    async fn copy_then_delete(self, contents: KeyOutcome, guard: &Guard) -> Result<Option<bool>> {
        let Self { source, from, target, to, only_new } = self;
        let (previous, copied) = match guard {
            Guard::None => Default::default(),
            _ => (target.contents(to).await?, contents.clone()),
        };
        // Rights are not checked again after the first write, which may be to another table.
        if let Backend::Service(caller) = source.backend {
            caller.authorize(permissions::write(source.table))?;
        }
        if !target.restore(to, contents, only_new).await? {
            return Ok(Some(false));
        }
        let delete = vec![source.target().delete(from.clone())];
        if source.write_if_unchanged(from, guard, delete).await?.is_some() {
            return Ok(Some(true));
        }
        let guard = target.guard(to).await?;
        if is_same(&target.contents(to).await?, &copied) {
            target.restore_if_unchanged(to, &guard, previous).await?;
        }
        Ok(None)
    }
}

/// Whether two keys hold the same elements, whenever those were written.
fn is_same(one: &KeyOutcome, other: &KeyOutcome) -> bool {
    let [one, other] =
        [one, other].map(|key| key.elements.iter().map(|it| (&it.field, &it.element)));
    one.eq(other)
}
