//! Hashes.

use super::elements::{
    cardinality, change_key, count_added, count_removed, found_string, get_element, get_elements,
    has_element, pairs_of, random_elements, read_key,
};
use super::prelude::*;
use super::strings::{add_float, add_integer, float_amounts};

fn pairs(args: Args<'_>) -> Result<Vec<Step>> {
    if !args.len().is_multiple_of(2) {
        return Err(args.wrong_arity());
    }
    let set = |n| Step::of_field(args.bytes(n), Operation::Set(args.bytes(n + 1)));
    Ok((2..args.len()).step_by(2).map(set).collect())
}

pub(super) fn hset(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    change_key(cx, args, pairs(args)?, Shows::Nothing, count_added)
}

pub(super) fn hmset(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    change_key(cx, args, pairs(args)?, Shows::Nothing, |_| Ok(Reply::OK))
}

pub(super) fn hsetnx(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let set = Step::of_field(args.bytes(2), Operation::Set(args.bytes(3)));
    change_key(cx, args, vec![Step { only: Only::Absent, ..set }], Shows::Nothing, |steps| {
        Ok(Reply::flag(steps.iter().any(|step| step.applied)))
    })
}

pub(super) fn hdel(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let steps = args.from(2).map(|field| Step::of_field(field, Operation::Clear)).collect();
    change_key(cx, args, steps, Shows::Nothing, count_removed)
}

pub(super) fn hincrby(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    add_integer(cx, args, Some(args.bytes(2)), args.integer(3)?)
}

pub(super) fn hincrbyfloat(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let amounts = float_amounts(args, 3)?;
    // Unlike `INCRBYFLOAT`, Redis checks this before the type of the key.
    if amounts.iter().any(|it| it.is_infinite()) {
        return Err(refused("value is NaN or Infinity"));
    }
    add_float(args.bytes(1), Some(args.bytes(2)), amounts)
}

pub(super) fn hget(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_element(cx, args, Kind::Map)
}

pub(super) fn hmget(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_elements(cx, args, Kind::Map, |value| value.unwrap_or(Reply::Null))
}

pub(super) fn hexists(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    has_element(cx, args, Kind::Map)
}

pub(super) fn hstrlen(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let part = KeyPart::Members(Kind::Map, vec![args.bytes(2)]);
    read_key(cx, args, part, |found| Ok(Reply::count(found_string(found).len())))
}

pub(super) fn hlen(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    cardinality(cx, args, Kind::Map)
}

fn read_all(args: Args<'_>, reply: fn(Vec<(Reply, Reply)>) -> Reply) -> Parsed {
    Plan::on_key(args.bytes(1), Flags::NONE, async move |db, key| {
        Ok(reply(pairs_of(db.elements(&key, &[Kind::Map]).await?)))
    })
    .into()
}

pub(super) fn hgetall(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read_all(args, Reply::Map)
}

pub(super) fn hkeys(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read_all(args, |all| Reply::Array(all.into_iter().map(|(field, _)| field).collect()))
}

pub(super) fn hvals(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read_all(args, |all| Reply::Array(all.into_iter().map(|(_, value)| value).collect()))
}

pub(super) fn hrandfield(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    random_elements(cx, args, Kind::Map, "WITHVALUES")
}
