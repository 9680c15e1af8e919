//! Lists.

use meridian_crdt::typed::list::Side;
use meridian_service::{ListCommand, ListOperation};

use super::sets::numkeys;
use super::{Desk, Understood, integer};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::{KeyWork, Listed};

fn run(desk: &Desk<'_>, args: Args<'_>, operation: ListOperation, reply: Listed) -> Understood {
    let command = ListCommand::new(args.bytes(1), operation);
    Ok(Action::Run(Work::Key(KeyWork::List(desk.place(), command, reply))))
}

fn side(args: Args<'_>, n: usize, [left, right]: [&str; 2]) -> Result<Side, CommandError> {
    match () {
        () if args.is(n, left) => Ok(Side::Left),
        () if args.is(n, right) => Ok(Side::Right),
        () => Err(CommandError::Syntax),
    }
}

pub(super) fn end(args: Args<'_>, n: usize) -> Result<Side, CommandError> {
    side(args, n, ["LEFT", "RIGHT"])
}

/// An integer of at least `least`. Anything else is refused with `why`.
fn at_least(args: Args<'_>, n: usize, least: u64, why: &str) -> Result<u64, CommandError> {
    let number = integer(args, n).ok().and_then(|number| u64::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or_else(|| CommandError::Refused(why.to_owned()))
}

/// A negative count or rank starts at the right.
const fn start_of(number: i64) -> Side {
    if number < 0 { Side::Right } else { Side::Left }
}

fn push(desk: &Desk<'_>, args: Args<'_>, side: Side, only_existing: bool) -> Understood {
    let values = args.from(2).collect();
    run(desk, args, ListOperation::Push { side, values, only_existing }, Listed::Length)
}

pub(super) fn lpush(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    push(desk, args, Side::Left, false)
}

pub(super) fn rpush(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    push(desk, args, Side::Right, false)
}

pub(super) fn lpushx(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    push(desk, args, Side::Left, true)
}

pub(super) fn rpushx(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    push(desk, args, Side::Right, true)
}

fn pop(desk: &Desk<'_>, args: Args<'_>, side: Side) -> Understood {
    let (count, reply) = match args.len() {
        2 => (1, Listed::Value),
        3 => (at_least(args, 2, 0, "value is out of range, must be positive")?, Listed::Popped),
        _ => return Err(CommandError::Arity(args.text(0).to_lowercase())),
    };
    run(desk, args, ListOperation::Pop { side, count }, reply)
}

pub(super) fn lpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    pop(desk, args, Side::Left)
}

pub(super) fn rpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    pop(desk, args, Side::Right)
}

/// `LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count]`
pub(super) fn lmpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (keys, n) = numkeys(args, 1)?;
    let side = end(args, n)?;
    let count = match args.len() - n {
        1 => 1,
        3 if args.is(n + 1, "COUNT") => at_least(args, n + 2, 1, "count should be greater than 0")?,
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Run(Work::Key(KeyWork::PopFirstList(desk.place(), keys, (side, count)))))
}

fn move_element(desk: &Desk<'_>, args: Args<'_>, from: Side, to: Side) -> Understood {
    run(desk, args, ListOperation::Move { from, destination: args.bytes(2), to }, Listed::Value)
}

pub(super) fn lmove(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    move_element(desk, args, end(args, 3)?, end(args, 4)?)
}

pub(super) fn rpoplpush(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    move_element(desk, args, Side::Right, Side::Left)
}

pub(super) fn llen(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    run(desk, args, ListOperation::Length, Listed::Length)
}

pub(super) fn lrange(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (start, stop) = (integer(args, 2)?, integer(args, 3)?);
    run(desk, args, ListOperation::Range { start, stop }, Listed::Values)
}

pub(super) fn lindex(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let index = integer(args, 2)?;
    run(desk, args, ListOperation::Range { start: index, stop: index }, Listed::Value)
}

pub(super) fn lset(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (index, value) = (integer(args, 2)?, args.bytes(3));
    run(desk, args, ListOperation::Set { index, value }, Listed::Replaced)
}

pub(super) fn linsert(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (side, pivot, value) = (side(args, 2, ["BEFORE", "AFTER"])?, args.bytes(3), args.bytes(4));
    run(desk, args, ListOperation::Insert { side, pivot, value }, Listed::Inserted)
}

pub(super) fn lrem(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (count, value) = (integer(args, 2)?, args.bytes(3));
    let (from, count) = (start_of(count), count.unsigned_abs());
    run(desk, args, ListOperation::Remove { value, from, count }, Listed::Removed)
}

pub(super) fn ltrim(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (start, stop) = (integer(args, 2)?, integer(args, 3)?);
    run(desk, args, ListOperation::Trim { start, stop }, Listed::Done)
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(super) fn lpos(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (mut rank, mut count, mut within) = (1, None, 0);
    for n in (3..args.len()).step_by(2) {
        match () {
            () if n + 1 == args.len() => return Err(CommandError::Syntax),
            () if args.is(n, "RANK") => rank = integer(args, n + 1)?,
            () if args.is(n, "COUNT") => {
                count = Some(at_least(args, n + 1, 0, "COUNT can't be negative")?);
            }
            () if args.is(n, "MAXLEN") => {
                within = at_least(args, n + 1, 0, "MAXLEN can't be negative")?;
            }
            () => return Err(CommandError::Syntax),
        }
        if rank == 0 {
            let why = "RANK can't be zero: use 1 to start from the first match, 2 from the second \
                       ... or use negative to start from the end of the list";
            return Err(CommandError::Refused(why.to_owned()));
        }
    }
    let reply = if count.is_some() { Listed::Indexes } else { Listed::Index };
    let (value, from, skip) = (args.bytes(2), start_of(rank), rank.unsigned_abs() - 1);
    let find = ListOperation::Find { value, from, skip, count: count.unwrap_or(1), within };
    run(desk, args, find, reply)
}
