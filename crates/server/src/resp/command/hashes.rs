//! Hashes: maps of texts and numbers.

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{KeyPart, Only, Shows, Step};

use super::counters::{change, edit, read};
use super::sets::{random, scan_in, whole};
use super::{Desk, Understood, integer, table, unknown};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::{Changed, Edit, Found, Then, float};

fn pairs(args: Args<'_>, command: &str) -> Result<Vec<Step>, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Arity(command.to_owned()));
    }
    let set = |n| Step::of_field(args.bytes(n), Operation::Set(args.bytes(n + 1)));
    Ok((2..args.len()).step_by(2).map(set).collect())
}

pub(super) fn hset(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args.bytes(1), pairs(args, "hset")?, Shows::Nothing, Changed::Added)
}

pub(super) fn hmset(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    change(desk, args.bytes(1), pairs(args, "hmset")?, Shows::Nothing, Changed::Done)
}

pub(super) fn hsetnx(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let set = Step::of_field(args.bytes(2), Operation::Set(args.bytes(3)));
    let steps = vec![Step { only: Only::Absent, ..set }];
    change(desk, args.bytes(1), steps, Shows::Nothing, Changed::Applied)
}

pub(super) fn hdel(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = args.from(2).map(|field| Step::of_field(field, Operation::Clear)).collect();
    change(desk, args.bytes(1), steps, Shows::Nothing, Changed::Removed)
}

pub(super) fn hincrby(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = vec![Step::of_field(args.bytes(2), Operation::Add(integer(args, 3)?))];
    change(desk, args.bytes(1), steps, Shows::After, Changed::Number)
}

pub(super) fn hincrbyfloat(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let by = float(args.get(3)).ok_or(CommandError::NotAFloat)?;
    // Unlike `INCRBYFLOAT`, Redis checks this before the type of the key.
    if by.is_infinite() {
        return Err(CommandError::Refused("value is NaN or Infinity".to_owned()));
    }
    edit(desk, args.bytes(1), Some(args.bytes(2)), Edit::Add(by))
}

fn one(desk: &Desk<'_>, args: Args<'_>, answer: Found) -> Understood {
    read(desk, args.bytes(1), KeyPart::Members(Kind::Map, vec![args.bytes(2)]), answer)
}

pub(super) fn hget(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    one(desk, args, Found::One)
}

pub(super) fn hexists(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    one(desk, args, Found::Present)
}

pub(super) fn hstrlen(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    one(desk, args, Found::Length)
}

pub(super) fn hmget(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let names: Vec<Bytes> = args.from(2).collect();
    // A repeated field would return the members of a nested collection twice.
    let mut distinct = names.clone();
    distinct.sort_unstable();
    distinct.dedup();
    read(desk, args.bytes(1), KeyPart::Members(Kind::Map, distinct), Found::Each(names))
}

pub(super) fn hlen(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    read(desk, args.bytes(1), KeyPart::Count, Found::Count(Kind::Map))
}

/// `MERIDIAN.FIELD field command key [argument ...]`: what a field holds is changed and read as a key is.
pub(super) fn field(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let inner = args.behind(2);
    let command = table::find(inner.get(0)).ok_or_else(|| unknown(inner))?;
    if !command.accepts(inner.len()) {
        return Err(CommandError::Arity(command.name.to_owned()));
    }
    let refused = || {
        let why = format!("{} cannot be applied to a hash field", command.name);
        Err(CommandError::Refused(why))
    };
    if !matches!(command.group, "set" | "sorted-set" | "hyperloglog" | "string") {
        return refused();
    }
    match (command.understand)(desk, inner)? {
        Action::Run(Work::Key(work)) => match work.of_field(args.bytes(1)) {
            Some(work) => Ok(Action::Run(Work::Key(work))),
            None => refused(),
        },
        _ => refused(),
    }
}

pub(super) fn hgetall(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    whole(desk, vec![args.bytes(1)], Kind::Map, Then::Pairs)
}

pub(super) fn hkeys(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    whole(desk, vec![args.bytes(1)], Kind::Map, Then::Names)
}

pub(super) fn hvals(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    whole(desk, vec![args.bytes(1)], Kind::Map, Then::Values)
}

pub(super) fn hrandfield(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    random(desk, args, Kind::Map, "WITHVALUES")
}

pub(super) fn hscan(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    scan_in(desk, args, Kind::Map)
}
