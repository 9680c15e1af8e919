//! The commands on bounded counters (`docs/bounded-counters.md`). Each runs inside a transaction.

use meridian_service::bounded::{BoundedOperation, BoundedOutcome, Refusal};

use super::prelude::*;

/// `MERIDIAN.BINCRBY key amount [BOUND bound]`.
pub(super) fn incrby(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let bound = match args.len() {
        3 => None,
        5 if args.is(3, "BOUND") => Some(args.integer(4)?),
        _ => return Err(CommandError::Syntax),
    };
    match args.integer(2)? {
        amount @ 0.. => add(args.bytes(1), amount, bound),
        _ => Err(refused("the amount must not be negative; use MERIDIAN.BDECRBY")),
    }
}

/// `MERIDIAN.BDECRBY key amount`. An order for a negative quantity must not add to the stock.
pub(super) fn decrby(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    match args.integer(2)? {
        amount @ 1.. => add(args.bytes(1), -amount, None),
        _ => Err(refused("the amount must be positive")),
    }
}

fn add(key: Bytes, amount: i64, bound: Option<i64>) -> Parsed {
    Plan::on_key(key, Flags::UPDATE | Flags::GROUPED, async move |db, key| {
        let done = db.bounded(key, BoundedOperation::Add { amount, bound }).await?;
        match done.refusal {
            None => Ok(Reply::Integer(done.value)),
            Some(Refusal::SoldOut) => Err(CommandError::SoldOut(done.value.abs_diff(done.bound))),
            Some(Refusal::NoneLeftHere) => Err(CommandError::NoneLeftHere(done.available)),
        }
    })
    .into()
}

pub(super) fn get(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read(args.bytes(1), |counter| Reply::Integer(counter.value))
}

pub(super) fn info(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read(args.bytes(1), |counter| {
        let shares = counter.shares.into_iter().map(|(dc, n)| (Reply::Text(dc), Reply::count(n)));
        Reply::Map(vec![
            (Reply::word("value"), Reply::Integer(counter.value)),
            (Reply::word("bound"), Reply::Integer(counter.bound)),
            (Reply::word("available"), Reply::count(counter.available)),
            (Reply::word("shares"), Reply::Map(shares.collect())),
        ])
    })
}

fn read(key: Bytes, reply: fn(BoundedOutcome) -> Reply) -> Parsed {
    Plan::on_key(key, Flags::ATOMIC, async move |db, key| {
        let counter = db.bounded(key, BoundedOperation::Get).await?;
        Ok(if counter.exists { reply(counter) } else { Reply::Null })
    })
    .into()
}
