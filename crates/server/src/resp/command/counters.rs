//! Values that are changed where they are: numbers, and parts of texts.

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{Change, Expiry, KeyPart, Only, Shows, Step};

use super::{Desk, Understood, integer, strings};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::{Changed, Edit, Found, KeyWork, float};

/// One change, and how its outcome is answered.
pub(super) fn change(
    desk: &Desk<'_>,
    key: Bytes,
    steps: Vec<Step>,
    shows: Shows,
    answer: Changed,
) -> Understood {
    let change = Change { shows, ..desk.place().change(key, steps) };
    Ok(Action::Run(Work::Key(KeyWork::Change(change, answer))))
}

/// One read, and how its outcome is answered.
pub(super) fn read(desk: &Desk<'_>, key: Bytes, part: KeyPart, answer: Found) -> Understood {
    Ok(Action::Run(Work::Key(KeyWork::Read(desk.place().read(key, part), answer))))
}

fn add(desk: &Desk<'_>, args: Args<'_>, by: i64) -> Understood {
    let steps = vec![Step::new(Operation::Add(by))];
    change(desk, args.bytes(1), steps, Shows::After, Changed::Number)
}

pub(super) fn incr(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    add(desk, args, 1)
}

pub(super) fn decr(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    add(desk, args, -1)
}

pub(super) fn incrby(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    add(desk, args, integer(args, 2)?)
}

pub(super) fn decrby(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let by = integer(args, 2)?.checked_neg();
    let overflow = || CommandError::Refused("decrement would overflow".to_owned());
    add(desk, args, by.ok_or_else(overflow)?)
}

pub(super) fn edit(desk: &Desk<'_>, key: Bytes, field: Option<Bytes>, edit: Edit) -> Understood {
    Ok(Action::Run(Work::Key(KeyWork::Edit(desk.place(), key, field, edit))))
}

pub(super) fn incrbyfloat(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let Some(by) = float(args.get(2)) else {
        // Redis reports a key of another type before an invalid increment.
        let string = KeyPart::Members(Kind::Value, Vec::new());
        return read(desk, args.bytes(1), string, Found::NotAFloat);
    };
    edit(desk, args.bytes(1), None, Edit::Add(by))
}

pub(super) fn append(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    edit(desk, args.bytes(1), None, Edit::Append(args.bytes(2)))
}

pub(super) fn setrange(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let refused = || CommandError::Refused("offset is out of range".to_owned());
    let from = usize::try_from(integer(args, 2)?).ok().ok_or_else(refused)?;
    let part = args.bytes(3);
    // Checked before the value grows to there.
    let end = if part.is_empty() { 0 } else { from.saturating_add(part.len()) };
    desk.options.limits.data.check_value(end).map_err(meridian_service::RequestError::from)?;
    edit(desk, args.bytes(1), None, Edit::Overwrite(from, part))
}

pub(super) fn getrange(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let slice = Found::Slice(integer(args, 2)?, integer(args, 3)?);
    read(desk, args.bytes(1), KeyPart::Members(Kind::Value, Vec::new()), slice)
}

pub(super) fn getset(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = [Operation::Set(args.bytes(2)), Operation::Expire(None)].map(Step::new);
    change(desk, args.bytes(1), steps.into(), Shows::Before, Changed::Before)
}

pub(super) fn getdel(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = vec![Step::new(Operation::Delete)];
    change(desk, args.bytes(1), steps, Shows::Before, Changed::Before)
}

pub(super) fn getex(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let ends = match args.len() {
        2 => return strings::get(desk, args),
        3 if args.is(2, "PERSIST") => None,
        4 => match strings::expiry(desk, args, 2, "getex")? {
            Some(Expiry::At(at)) => Some(at),
            _ => return Err(CommandError::Syntax),
        },
        _ => return Err(CommandError::Syntax),
    };
    // Deletes the value only if there is none: it does nothing, and shows the value.
    let look = Step { only: Only::Absent, ..Step::new(Operation::Delete) };
    let steps = vec![look, Step::new(Operation::Expire(ends))];
    change(desk, args.bytes(1), steps, Shows::Before, Changed::Before)
}
