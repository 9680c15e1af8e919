//! Setting and reading the expiry of a key.

use super::db::request::deleted_count;
use super::keys::delete_keys;
use super::prelude::*;

/// The meaning of a number that stands for an expiry.
#[derive(Clone, Copy)]
pub(crate) struct TimeUnit {
    millis: u16,
    is_absolute: bool,
}

pub(crate) const EX: TimeUnit = TimeUnit { millis: 1_000, is_absolute: false };
pub(crate) const PX: TimeUnit = TimeUnit { millis: 1, is_absolute: false };
pub(crate) const EXAT: TimeUnit = TimeUnit { millis: 1_000, is_absolute: true };
pub(crate) const PXAT: TimeUnit = TimeUnit { millis: 1, is_absolute: true };

impl TimeUnit {
    /// `None` if the time overflows.
    pub(crate) fn deadline(self, amount: i64, now: impl FnOnce() -> Millis) -> Option<Millis> {
        let base = if self.is_absolute { 0 } else { now().0 };
        let at = amount.checked_mul(self.millis.into())?.checked_add_unsigned(base)?;
        Some(Millis(u64::try_from(at).unwrap_or(0)))
    }

    /// Rounds to the nearest unit, as Redis does.
    fn amount(self, deadline: Millis, now: Millis) -> u64 {
        let millis = if self.is_absolute { deadline.0 } else { deadline.since(now) };
        millis.saturating_add((self.millis / 2).into()) / u64::from(self.millis)
    }
}

pub(super) fn expire(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_expiry(cx, args, EX, "expire")
}

pub(super) fn pexpire(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_expiry(cx, args, PX, "pexpire")
}

pub(super) fn expireat(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_expiry(cx, args, EXAT, "expireat")
}

pub(super) fn pexpireat(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    set_expiry(cx, args, PXAT, "pexpireat")
}

/// As in Redis, a time in the past deletes the key.
fn set_expiry(cx: &Ctx<'_>, args: Args<'_>, unit: TimeUnit, command: &'static str) -> Parsed {
    let (key, now) = (args.bytes(1), (cx.now)());
    let at = unit.deadline(args.integer(2)?, || now).ok_or(CommandError::Expiry(command))?;
    if args.len() == 3 {
        if at <= now {
            return delete_keys(vec![key]);
        }
        let touch = cx.target().touch(key, Expiry::At(at));
        return Plan::request(touch, |done| Ok(Reply::flag(done.existed))).into();
    }
    let allows = condition(args, at)?;
    Plan::on_key(key, Flags::UPDATE, async move |db, key| {
        let mut attempts = 0;
        loop {
            let (guard, found) = (db.guard(&key).await?, db.read(&key, KeyPart::Kind).await?);
            if found.kind.is_none() || !allows(found.expires) {
                return Ok(Reply::Integer(0));
            }
            let write = match at <= db.now() {
                true => db.target().delete(key.clone()),
                false => Request::Touch(db.target().touch(key.clone(), Expiry::At(at))),
            };
            match db.write_if_unchanged(&key, &guard, vec![write]).await? {
                Some(Outcome::Touched(done)) => return Ok(Reply::flag(done.existed)),
                Some(outcome) => return deleted_count(outcome).map(Reply::count),
                None => db.back_off(&mut attempts).await?,
            }
        }
    })
    .into()
}

/// Parses `NX`, `XX`, `GT` and `LT` into a test of the old expiry. None counts as the latest.
fn condition(args: Args<'_>, new: Millis) -> Result<impl Fn(Option<Millis>) -> bool + use<>> {
    let mut given = [false; 4];
    for n in 3..args.len() {
        let option = ["NX", "XX", "GT", "LT"].iter().position(|word| args.is(n, word));
        given[option.ok_or_else(|| refused(format!("Unsupported option {}", args.text(n))))?] =
            true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err(refused("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if gt && lt {
        return Err(refused("GT and LT options at the same time are not compatible"));
    }
    Ok(move |old: Option<Millis>| match old {
        None => !xx && !gt,
        Some(old) => !nx && (!gt || new > old) && (!lt || new < old),
    })
}

pub(super) fn persist(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let touch = cx.target().touch(args.bytes(1), Expiry::Never);
    Plan::request(touch, |done| Ok(Reply::flag(done.changed))).into()
}

fn get_expiry(args: Args<'_>, unit: TimeUnit) -> Parsed {
    Plan::on_key(args.bytes(1), Flags::NONE, async move |db, key| {
        let found = db.read(&key, KeyPart::Kind).await?;
        Ok(match (found.kind, found.expires) {
            (None, _) => Reply::Integer(-2),
            (_, None) => Reply::Integer(-1),
            (_, Some(at)) => Reply::count(unit.amount(at, db.now())),
        })
    })
    .into()
}

pub(super) fn ttl(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_expiry(args, EX)
}

pub(super) fn pttl(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_expiry(args, PX)
}

pub(super) fn expiretime(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_expiry(args, EXAT)
}

pub(super) fn pexpiretime(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_expiry(args, PXAT)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::codec::args::split_words;

    #[test]
    fn conditions_compare_with_no_expiry_an_earlier_and_a_later_one() {
        for (options, expected) in [
            ("NX", [true, false, false]),
            ("XX", [false, true, true]),
            ("GT", [false, true, false]),
            ("gt XX", [false, true, false]),
            ("LT", [true, false, true]),
            ("XX LT", [false, false, true]),
        ] {
            let line = split_words(&format!("EXPIRE k 5 {options}"));
            let allows = condition(Args::Words(&line), Millis(5)).unwrap();
            assert_eq!([None, Some(Millis(1)), Some(Millis(9))].map(allows), expected, "{options}");
        }
    }
}
