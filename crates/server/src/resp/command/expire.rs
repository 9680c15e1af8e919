//! When keys expire.

use meridian_service::{Expiry, KeyPart, Request, Touch};
use meridian_types::Millis;

use super::counters::read;
use super::{Desk, Understood, integer};
use crate::resp::action::{Action, ExpiryShape, Shape, TouchRule, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::Found;

pub(super) fn expire(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args, 1_000, false, "expire")
}

pub(super) fn pexpire(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args, 1, false, "pexpire")
}

pub(super) fn expireat(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args, 1_000, true, "expireat")
}

pub(super) fn pexpireat(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args, 1, true, "pexpireat")
}

/// Sets an expiry; one that is past deletes the key, as in Redis.
fn change(
    desk: &Desk<'_>,
    args: Args<'_>,
    unit: i64,
    absolute: bool,
    command: &'static str,
) -> Understood {
    let invalid = || CommandError::Expiry(command);
    let now = (desk.now)();
    let base = if absolute { 0 } else { i64::try_from(now.0).unwrap_or(i64::MAX) };
    let at = integer(args, 2)?
        .checked_mul(unit)
        .and_then(|millis| millis.checked_add(base))
        .ok_or_else(invalid)?;
    let at = Millis(u64::try_from(at).unwrap_or(0));
    let touch = touch(desk, args, Expiry::At(at));
    let rule = rule(args)?;
    Ok(Action::Run(match rule {
        Some(rule) => Work::TouchIf(touch, rule),
        None if at <= now => {
            let (table, keys) = (touch.table, vec![touch.key]);
            Work::Delete { table, keys, consistency: touch.consistency }
        }
        None => Work::Ask(Request::Touch(touch), Shape::Existed),
    }))
}

fn touch(desk: &Desk<'_>, args: Args<'_>, expiry: Expiry) -> Touch {
    Touch {
        table: desk.session.table.clone(),
        key: args.bytes(1),
        expiry,
        consistency: desk.session.level,
    }
}

/// The options behind the expiry, in any order. Without an expiry a key ends later than any other, so `XX`
/// adds nothing to `GT`.
fn rule(args: Args<'_>) -> Result<Option<TouchRule>, CommandError> {
    let refused = |why: &str| Err(CommandError::Refused(why.to_owned()));
    let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
    for n in 3..args.len() {
        let options = [("NX", &mut nx), ("XX", &mut xx), ("GT", &mut gt), ("LT", &mut lt)];
        match options.into_iter().find(|(word, _)| args.is(n, word)) {
            Some((_, given)) => *given = true,
            None => return refused(&format!("Unsupported option {}", args.text(n))),
        }
    }
    Ok(match (nx, xx, gt, lt) {
        (true, _, _, _) if xx || gt || lt => {
            return refused("NX and XX, GT or LT options at the same time are not compatible");
        }
        (_, _, true, true) => {
            return refused("GT and LT options at the same time are not compatible");
        }
        (true, ..) => Some(TouchRule::None),
        (_, _, true, _) => Some(TouchRule::Later),
        (_, true, _, true) => Some(TouchRule::SomeAndSooner),
        (_, _, _, true) => Some(TouchRule::Sooner),
        (_, true, ..) => Some(TouchRule::Some),
        _ => None,
    })
}

pub(super) fn persist(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let touch = touch(desk, args, Expiry::Never);
    Ok(Action::Run(Work::Ask(Request::Touch(touch), Shape::Changed)))
}

fn tell(desk: &Desk<'_>, args: Args<'_>, shape: ExpiryShape) -> Understood {
    read(desk, args.bytes(1), KeyPart::Kind, Found::Expiry(shape))
}

pub(super) fn ttl(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    tell(desk, args, ExpiryShape::Seconds)
}

pub(super) fn pttl(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    tell(desk, args, ExpiryShape::Millis)
}

pub(super) fn expiretime(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    tell(desk, args, ExpiryShape::AtSeconds)
}

pub(super) fn pexpiretime(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    tell(desk, args, ExpiryShape::AtMillis)
}
