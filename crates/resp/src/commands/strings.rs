//! Strings and counters.

use std::collections::BTreeSet;

use bytes::BytesMut;
use meridian_service::{Batch, GetOutcome};

use super::db::contents::STRING;
use super::db::multi_key::all_succeeded;
use super::db::request::TypedRequest;
use super::db::request::single_value;
use super::elements::{change_key, change_number, found_string, read_key, shown_string};
use super::expire::{EX, EXAT, PX, PXAT, TimeUnit};
use super::prelude::*;
use super::sorted_range::resolve_indexes;
use crate::codec::args::parse_float;

/// Redis refuses an increment of this length.
const MAX_FLOAT_BYTES: usize = 5 << 10;

pub(super) fn get(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Plan::request(cx.target().get(args.bytes(1)), |got| single_value(got).map(Reply::optional))
        .into()
}

pub(super) fn strlen(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let length = |got| Ok(Reply::count(single_value(got)?.map_or(0, |value| value.len())));
    Plan::request(cx.target().get(args.bytes(1)), length).into()
}

#[derive(Default)]
pub(crate) struct SetOptions {
    pub(crate) expiry: Option<Expiry>,
    pub(crate) condition: Option<Condition>,
    pub(crate) get: bool,
}

/// Parses an expiry that must be positive.
fn positive_expiry(
    cx: &Ctx<'_>,
    amount: i64,
    unit: TimeUnit,
    command: &'static str,
) -> Result<Millis> {
    unit.deadline(amount, cx.now).filter(|_| amount > 0).ok_or(CommandError::Expiry(command))
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT` and its number, if one of them is at `n`.
fn expiry_option(
    cx: &Ctx<'_>,
    args: Args<'_>,
    n: usize,
    command: &'static str,
) -> Result<Option<Millis>> {
    match args.choice(n, &[("EX", EX), ("PX", PX), ("EXAT", EXAT), ("PXAT", PXAT)]) {
        None => Ok(None),
        Some(_) if n + 1 == args.len() => Err(CommandError::Syntax),
        Some(unit) => positive_expiry(cx, args.integer(n + 1)?, unit, command).map(Some),
    }
}

/// Parses the options of `SET`, starting at `n`.
pub(crate) fn set_options(cx: &Ctx<'_>, args: Args<'_>, mut n: usize) -> Result<SetOptions> {
    let (mut options, mut unit) = (SetOptions::default(), &b""[..]);
    while n < args.len() {
        if let Some(at) = expiry_option(cx, args, n, "set")? {
            let is_repeated = std::mem::replace(&mut unit, args.get(n)).eq_ignore_ascii_case(unit);
            if options.expiry.replace(Expiry::At(at)).is_some() && !is_repeated {
                return Err(CommandError::Syntax);
            }
            n += 1;
        } else if args.is(n, "KEEPTTL") && !matches!(options.expiry, Some(Expiry::At(_))) {
            options.expiry = Some(Expiry::Keep);
        } else if args.is(n, "NX") && options.condition != Some(Condition::Present) {
            options.condition = Some(Condition::Absent);
        } else if args.is(n, "XX") && options.condition != Some(Condition::Absent) {
            options.condition = Some(Condition::Present);
        } else if args.is(n, "GET") {
            options.get = true;
        } else {
            return Err(CommandError::Syntax);
        }
        n += 1;
    }
    Ok(options)
}

pub(super) fn set(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let SetOptions { expiry, condition, get } = set_options(cx, args, 3)?;
    let item = put_item(args.bytes(1), Some(args.bytes(2)), expiry.unwrap_or_default());
    let put = cx.target().put(item, condition);
    match (get, condition) {
        (true, _) => set_and_get(put),
        (false, None) => Plan::request(put, |_| Ok(Reply::OK)),
        (false, Some(_)) => {
            Plan::request(put, |done| Ok(if done.applied { Reply::OK } else { Reply::Null }))
        }
    }
    .into()
}

fn set_and_get(put: Put) -> Plan {
    Plan::on_key(put.item.key.clone(), Flags::UPDATE, async move |db, key| {
        let mut attempts = 0;
        loop {
            let (guard, old) = (db.guard(&key).await?, db.get(&key).await?);
            let is_refused = put.condition.is_some_and(|it| !it.holds(old.is_some()));
            let write = vec![Request::Put(put.clone())];
            if is_refused || db.write_if_unchanged(&key, &guard, write).await?.is_some() {
                return Ok(Reply::optional(old));
            }
            db.back_off(&mut attempts).await?;
        }
    })
}

pub(super) fn setnx(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let item = put_item(args.bytes(1), Some(args.bytes(2)), Expiry::TableDefault);
    let put = cx.target().put(item, Some(Condition::Absent));
    Plan::request(put, |done| Ok(Reply::flag(done.applied))).into()
}

pub(super) fn setex(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_until(cx, args, positive_expiry(cx, args.integer(2)?, EX, "setex")?)
}

pub(super) fn psetex(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_until(cx, args, positive_expiry(cx, args.integer(2)?, PX, "psetex")?)
}

fn set_until(cx: &Ctx<'_>, args: Args<'_>, at: Millis) -> Parsed {
    let item = put_item(args.bytes(1), Some(args.bytes(3)), Expiry::At(at));
    Plan::request(cx.target().put(item, None), |_| Ok(Reply::OK)).into()
}

pub(super) fn mget(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Plan::request(cx.target().get_many(args.from(1).collect()), |results| {
        let results = results.into_iter().map(|got| match got {
            // As in Redis, a key of another type counts as missing.
            Err(RequestError::Mistyped(Mistyped::OtherKind)) => Ok(GetOutcome::default()),
            got => got,
        });
        let found = all_succeeded(results.collect(), false)?.into_iter();
        let values = found.map(|got| single_value(got).map(Reply::optional));
        values.collect::<Result<_, _>>().map(Reply::Array)
    })
    .into()
}

/// `key value [key value ...]`.
fn pairs(cx: &Ctx<'_>, args: Args<'_>) -> Result<Batch> {
    if args.len().is_multiple_of(2) {
        return Err(args.wrong_arity());
    }
    let pair = |n| put_item(args.bytes(n), Some(args.bytes(n + 1)), Expiry::TableDefault);
    // The writes of a batch have no order, so only the last value of a key is sent.
    let mut seen = BTreeSet::new();
    let lasts = (0..args.len() / 2).rev().map(|n| 2 * n + 1).filter(|n| seen.insert(args.get(*n)));
    let mut items: Vec<_> = lasts.map(pair).collect();
    items.reverse();
    Ok(cx.target().batch(items))
}

pub(super) fn mset(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Plan::request(pairs(cx, args)?, |done| all_succeeded(done.results, true).map(|_| Reply::OK))
        .into()
}

pub(super) fn msetnx(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let batch = pairs(cx, args)?;
    let keys = batch.items.iter().map(|item| item.key.clone()).collect();
    Plan::on_keys(keys, Flags::UPDATE, async move |db, keys| {
        if let [item] = &batch.items[..] {
            let put = db.target().put(item.clone(), Some(Condition::Absent));
            return Ok(Reply::flag(db.send(put).await?.applied));
        }
        // Only a transaction is all or nothing.
        if !db.in_transaction() {
            let why =
                "MSETNX of several keys needs a typed table and a level below the serial ones";
            return Err(refused(why));
        }
        if db.count_existing(&keys).await? > 0 {
            return Ok(Reply::Integer(0));
        }
        all_succeeded(db.send(batch).await?.results, true).map(|_| Reply::Integer(1))
    })
    .into()
}

/// Changes a string, and replies with its old value.
fn exchange(cx: &Ctx<'_>, args: Args<'_>, steps: Vec<Step>) -> Parsed {
    change_key(cx, args, steps, Shows::Before, |steps| Ok(Reply::optional(shown_string(steps))))
}

pub(super) fn getset(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    exchange(
        cx,
        args,
        [Operation::Set(args.bytes(2)), Operation::Expire(None)].map(Step::new).into(),
    )
}

pub(super) fn getdel(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    exchange(cx, args, vec![Step::new(Operation::Delete)])
}

pub(super) fn getex(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let deadline = match args.len() {
        2 => return get(cx, args),
        3 if args.is(2, "PERSIST") => None,
        4 => Some(expiry_option(cx, args, 2, "getex")?.ok_or(CommandError::Syntax)?),
        _ => return Err(CommandError::Syntax),
    };
    // Deleting only a missing value changes nothing, but shows the value.
    let read = Step { only: Only::Absent, ..Step::new(Operation::Delete) };
    exchange(cx, args, vec![read, Step::new(Operation::Expire(deadline))])
}

/// Adds to the integer in a string or in a hash field.
pub(crate) fn add_integer(
    cx: &Ctx<'_>,
    args: Args<'_>,
    field: Option<Bytes>,
    amount: i64,
) -> Parsed {
    let (is_field, steps) =
        (field.is_some(), vec![Step { field, ..Step::new(Operation::Add(amount)) }]);
    let reply = |steps| {
        let text = shown_string(steps).ok_or(CommandError::UnexpectedOutcome)?;
        let sum = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
        // Concurrent increments in several datacenters can exceed 64 bits.
        sum.map(Reply::Integer).ok_or(CommandError::Overflow)
    };
    match is_field {
        true => change_number(cx, args, steps, "hash value is not an integer", reply),
        false => change_key(cx, args, steps, Shows::After, reply),
    }
}

pub(super) fn incr(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    add_integer(cx, args, None, 1)
}

pub(super) fn decr(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    add_integer(cx, args, None, -1)
}

pub(super) fn incrby(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    add_integer(cx, args, None, args.integer(2)?)
}

pub(super) fn decrby(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let amount = args.integer(2)?.checked_neg();
    add_integer(cx, args, None, amount.ok_or_else(|| refused("decrement would overflow"))?)
}

/// Parses an increment. Sums are exact decimals, but a double carries only 15 digits of one, so
/// further digits go into further amounts.
pub(crate) fn float_amounts(args: Args<'_>, n: usize) -> Result<Vec<f64>> {
    let (whole, text) = (args.float(n)?, args.get(n));
    if text.len() >= MAX_FLOAT_BYTES {
        return Err(CommandError::NotAFloat);
    }
    let mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let digits = mantissa.enumerate().filter(|(_, byte)| byte.is_ascii_digit());
    let digits = Vec::from_iter(digits.skip_while(|(_, byte)| **byte == b'0').map(|(at, _)| at));
    let mut zero = text.to_vec();
    digits.iter().for_each(|at| zero[*at] = b'0');
    let parts = digits.chunks(f64::DIGITS as usize).filter_map(|positions| {
        let mut part = zero.clone();
        positions.iter().for_each(|at| part[*at] = text[*at]);
        parse_float(&part).filter(|it| it.is_normal())
    });
    let parts = Vec::from_iter(parts);
    Ok(if parts.is_empty() { vec![whole] } else { parts })
}

/// Adds to the float in a string or in a hash field.
pub(crate) fn add_float(key: Bytes, field: Option<Bytes>, amounts: Vec<f64>) -> Parsed {
    let step = |amount| Step { field: field.clone(), ..Step::new(Operation::AddFloat(amount)) };
    let steps = amounts.into_iter().map(step).collect();
    Plan::on_key(key, Flags::UPDATE, async move |db, key| {
        let change = Change { shows: Shows::After, ..db.target().change(key, steps) };
        match db.call(Request::Change(change)).await {
            Err(RequestError::Mistyped(Mistyped::NotANumber)) => {
                Err(field.map_or(CommandError::NotAFloat, |_| refused("hash value is not a float")))
            }
            Err(RequestError::Mistyped(Mistyped::Overflow)) => {
                Err(refused("increment would produce NaN or Infinity"))
            }
            outcome => shown_string(Vec::from_iter(Change::outcome(outcome?)?.steps.pop()))
                .map(Reply::Bulk)
                .ok_or(CommandError::UnexpectedOutcome),
        }
    })
    .into()
}

pub(super) fn incrbyfloat(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    match float_amounts(args, 2) {
        Ok(amounts) => add_float(args.bytes(1), None, amounts),
        // Redis reports a key of another type before an invalid increment.
        Err(error) => read_key(cx, args, STRING, |_| Err(error)),
    }
}

/// Replaces a string, unless `edit` returns `None`, and replies with its length.
fn rewrite(
    key: Bytes,
    edit: impl FnOnce(&[u8]) -> Option<Bytes> + Send + Sync + 'static,
) -> Parsed {
    Plan::on_key(key, Flags::UPDATE, async move |db, key| {
        let old = found_string(db.read(&key, STRING).await?);
        let Some(new) = edit(&old) else { return Ok(Reply::count(old.len())) };
        let length = Reply::count(new.len());
        db.change(&key, vec![Step::new(Operation::Set(new))]).await.map(|_| length)
    })
    .into()
}

pub(super) fn append(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let suffix = args.bytes(2);
    rewrite(args.bytes(1), move |old| Some([old, &suffix].concat().into()))
}

pub(super) fn setrange(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let from = usize::try_from(args.integer(2)?).ok();
    let (from, part) = (from.ok_or_else(|| refused("offset is out of range"))?, args.bytes(3));
    // Checked before the value grows.
    let end = if part.is_empty() { 0 } else { from.saturating_add(part.len()) };
    let text = "string exceeds maximum allowed size (proto-max-bulk-len)";
    cx.limits().check_value(end).map_err(|error| CommandError::Worded(error.into(), text))?;
    rewrite(args.bytes(1), move |old| (!part.is_empty()).then(|| overwritten(old, from, &part)))
}

fn overwritten(old: &[u8], from: usize, part: &[u8]) -> Bytes {
    let (mut new, end) = (BytesMut::from(old), from.saturating_add(part.len()));
    new.resize(end.max(old.len()), 0);
    new[from..end].copy_from_slice(part);
    new.freeze()
}

pub(super) fn getrange(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (from, to) = (args.integer(2)?, args.integer(3)?);
    read_key(cx, args, STRING, move |found| Ok(Reply::Bulk(slice(&found_string(found), from, to))))
}

/// Both indexes are inclusive, and negative ones count from the end.
fn slice(text: &Bytes, from: i64, to: i64) -> Bytes {
    // Unlike in a range of ranks, an end before the beginning means the first byte.
    let first = -i64::try_from(text.len()).unwrap_or(i64::MAX);
    let is_backwards = from < 0 && to < 0 && from > to;
    match resolve_indexes(from, to.max(first), text.len()) {
        Some((from, to)) if !is_backwards => text.slice(from..to),
        _ => Bytes::new(),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn indexes_count_from_both_ends() {
        let text = Bytes::from_static(b"This is a string");
        let part = |from, to| slice(&text, from, to);
        assert_eq!(part(0, 3), "This");
        assert_eq!(part(-3, -1), "ing");
        assert_eq!(part(0, -1), text);
        assert_eq!(part(10, 100), "string");
        assert_eq!(part(5, 3), "");
        assert_eq!((part(0, -100), part(-50, -100)), ("T".into(), "".into()));
    }

    #[test]
    fn a_value_grows_with_zeros() {
        assert_eq!(overwritten(b"10.5", 6, b"x"), "10.5\0\0x");
        assert_eq!(overwritten(b"10.5", 1, b"x"), "1x.5");
    }
}
