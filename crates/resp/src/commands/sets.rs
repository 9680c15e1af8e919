//! Sets.

use std::collections::BTreeSet;

use super::db::guard::Guard;
use super::elements::{
    cardinality, change_key, count_added, count_removed, get_elements, has_element, name_of,
    random_elements, read_collections, steps_of, store_collection,
};
use super::prelude::*;

pub(super) fn sadd(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    change_key(cx, args, steps_of(args, Operation::Insert), Shows::Nothing, count_added)
}

pub(super) fn srem(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    change_key(cx, args, steps_of(args, Operation::Remove), Shows::Nothing, count_removed)
}

pub(super) fn sismember(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    has_element(cx, args, Kind::Set)
}

pub(super) fn smismember(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_elements(cx, args, Kind::Set, |member| Reply::flag(member.is_some()))
}

pub(super) fn scard(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    cardinality(cx, args, Kind::Set)
}

pub(super) fn srandmember(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    random_elements(cx, args, Kind::Set, "")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetOperator {
    Union,
    Intersection,
    Difference,
}

fn combined(operator: SetOperator, all: Vec<Vec<KeyElement>>) -> BTreeSet<Bytes> {
    let mut sets = all.into_iter().map(|set| set.iter().map(name_of).collect::<BTreeSet<_>>());
    let first = sets.next().unwrap_or_default();
    sets.fold(first, |mut found, other| {
        match operator {
            SetOperator::Union => found.extend(other),
            SetOperator::Difference => found.retain(|member| !other.contains(member)),
            SetOperator::Intersection => found.retain(|member| other.contains(member)),
        }
        found
    })
}

fn combine(args: Args<'_>, operator: SetOperator) -> Parsed {
    read_collections(args.from(1).collect(), &[Kind::Set], Flags::FIELD, move |all| {
        Reply::Set(combined(operator, all).into_iter().map(Reply::Bulk).collect())
    })
}

/// Also `SMEMBERS`, which is the union of one set.
pub(super) fn sunion(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, SetOperator::Union)
}

pub(super) fn sinter(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, SetOperator::Intersection)
}

pub(super) fn sdiff(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, SetOperator::Difference)
}

fn store(args: Args<'_>, operator: SetOperator) -> Parsed {
    store_collection(args.bytes(1), args.from(2).collect(), &[Kind::Set], move |all| {
        combined(operator, all).into_iter().map(Operation::Insert).map(Step::new).collect()
    })
}

pub(super) fn sunionstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    store(args, SetOperator::Union)
}

pub(super) fn sinterstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    store(args, SetOperator::Intersection)
}

pub(super) fn sdiffstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    store(args, SetOperator::Difference)
}

pub(super) fn sintercard(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.counted_keys(1) == Err(CommandError::Syntax) {
        return Err(refused("Number of keys can't be greater than number of args"));
    }
    count_intersection(args, &[Kind::Set], Flags::FIELD)
}

/// `numkeys key [key ...] [LIMIT limit]`, where 0 is no limit.
pub(crate) fn count_intersection(args: Args<'_>, kinds: &'static [Kind], flags: Flags) -> Parsed {
    let (keys, n) = args.counted_keys(1)?;
    let limit = match args.len() - n {
        0 => 0,
        2 if args.is(n, "LIMIT") => args.at_least(n + 1, 0, "LIMIT can't be negative")?,
        _ => return Err(CommandError::Syntax),
    };
    read_collections(keys, kinds, flags, move |all| {
        let count = combined(SetOperator::Intersection, all).len();
        Reply::count(if limit == 0 { count } else { count.min(limit) })
    })
}

pub(super) fn smove(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let member = args.bytes(3);
    Plan::on_keys(vec![args.bytes(1), args.bytes(2)], Flags::UPDATE, async move |db, keys| {
        let (db, from, to, mut attempts) = (db.pinned(), &keys[0], &keys[1], 0);
        let write = |key: &Bytes, operation| {
            Request::Change(db.target().change(key.clone(), vec![Step::new(operation)]))
        };
        loop {
            let guard = db.guard(from).await?;
            let source = db.read(from, KeyPart::Members(Kind::Set, vec![member.clone()])).await?;
            if source.kind.is_none() {
                return Ok(Reply::Integer(0));
            }
            check_kind(db.kind(to).await?, &[Kind::Set])?;
            if source.elements.is_empty() || from == to {
                return Ok(Reply::count(source.elements.len()));
            }
            let remove = write(from, Operation::Remove(member.clone()));
            let insert = write(to, Operation::Insert(member.clone()));
            if guard == Guard::None {
                db.call(remove).await?;
                db.call(insert).await?;
                return Ok(Reply::Integer(1));
            }
            let parts = vec![
                db.guarded(from, &guard, vec![remove]),
                db.guarded(to, &Guard::None, vec![insert]),
            ];
            if db.caller()?.transact_all(parts).await?.iter().all(|it| it.results.is_some()) {
                return Ok(Reply::Integer(1));
            }
            db.back_off(&mut attempts).await?;
        }
    })
    .into()
}
