//! Lists.

use meridian_crdt::typed::list::Side;
use meridian_service::{ListCommand, ListOperation, ListOutcome};

use super::prelude::*;

fn run(args: Args<'_>, operation: ListOperation, reply: fn(ListOutcome) -> Replied) -> Parsed {
    let flags = match operation {
        ListOperation::Push { .. } => Flags::WRITE | Flags::ONE_WRITE | Flags::GROUPED,
        ListOperation::Pop { .. } => Flags::WRITE | Flags::ONE_WRITE,
        _ => Flags::WRITE.when(operation.writes()),
    };
    let command = ListCommand::new(args.bytes(1), operation);
    Plan::on_keys(command.keys().cloned().collect(), flags, async move |db, _| {
        reply(db.list(&command.key, command.operation).await?)
    })
    .into()
}

fn length(list: ListOutcome) -> Replied {
    Ok(Reply::count(list.length))
}

fn one_value(mut list: ListOutcome) -> Replied {
    Ok(Reply::optional(list.values.pop()))
}

pub(crate) fn parse_side(args: Args<'_>, n: usize) -> Result<Side> {
    args.choice(n, &[("LEFT", Side::Left), ("RIGHT", Side::Right)]).ok_or(CommandError::Syntax)
}

/// A negative count or rank starts at the right.
const fn start_of(number: i64) -> Side {
    if number < 0 { Side::Right } else { Side::Left }
}

fn push(args: Args<'_>, side: Side, only_existing: bool) -> Parsed {
    let values = args.from(2).collect();
    run(args, ListOperation::Push { side, values, only_existing }, length)
}

pub(super) fn lpush(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    push(args, Side::Left, false)
}

pub(super) fn rpush(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    push(args, Side::Right, false)
}

pub(super) fn lpushx(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    push(args, Side::Left, true)
}

pub(super) fn rpushx(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    push(args, Side::Right, true)
}

fn pop(args: Args<'_>, side: Side) -> Parsed {
    let count = match args.len() {
        2 => return run(args, ListOperation::Pop { side, count: 1 }, one_value),
        3 => args.at_least(2, 0, "value is out of range, must be positive")? as u64,
        _ => return Err(args.wrong_arity()),
    };
    run(args, ListOperation::Pop { side, count }, |list| {
        Ok(if list.length + list.changed == 0 {
            Reply::NullArray
        } else {
            Reply::bulks(list.values)
        })
    })
}

pub(super) fn lpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    pop(args, Side::Left)
}

pub(super) fn rpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    pop(args, Side::Right)
}

fn move_element(args: Args<'_>, from: Side, to: Side) -> Parsed {
    run(args, ListOperation::Move { from, destination: args.bytes(2), to }, one_value)
}

pub(super) fn lmove(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    move_element(args, parse_side(args, 3)?, parse_side(args, 4)?)
}

pub(super) fn rpoplpush(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    move_element(args, Side::Right, Side::Left)
}

pub(super) fn llen(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    run(args, ListOperation::Length, length)
}

pub(super) fn lrange(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    run(args, ListOperation::Range { start, stop }, |list| Ok(Reply::bulks(list.values)))
}

pub(super) fn lindex(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let index = args.integer(2)?;
    run(args, ListOperation::Range { start: index, stop: index }, one_value)
}

pub(super) fn lset(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (index, value) = (args.integer(2)?, args.bytes(3));
    run(args, ListOperation::Set { index, value }, |list| match (list.length, list.changed) {
        (0, _) => Err(refused("no such key")),
        (_, 0) => Err(refused("index out of range")),
        _ => Ok(Reply::OK),
    })
}

pub(super) fn linsert(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let side = args.choice(2, &[("BEFORE", Side::Left), ("AFTER", Side::Right)]);
    let (side, pivot, value) = (side.ok_or(CommandError::Syntax)?, args.bytes(3), args.bytes(4));
    run(args, ListOperation::Insert { side, pivot, value }, |list| {
        let lacks_pivot = list.length > 0 && list.changed == 0;
        if lacks_pivot { Ok(Reply::Integer(-1)) } else { length(list) }
    })
}

pub(super) fn lrem(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (count, value) = (args.integer(2)?, args.bytes(3));
    let (from, count) = (start_of(count), count.unsigned_abs());
    run(args, ListOperation::Remove { value, from, count }, |list| Ok(Reply::count(list.changed)))
}

pub(super) fn ltrim(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    run(args, ListOperation::Trim { start, stop }, |_| Ok(Reply::OK))
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(super) fn lpos(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut rank, mut count, mut within) = (1, None, 0);
    for n in (3..args.len()).step_by(2) {
        match () {
            () if n + 1 == args.len() => return Err(CommandError::Syntax),
            () if args.is(n, "RANK") => rank = args.integer(n + 1)?,
            () if args.is(n, "COUNT") => {
                count = Some(args.at_least(n + 1, 0, "COUNT can't be negative")? as u64);
            }
            () if args.is(n, "MAXLEN") => {
                within = args.at_least(n + 1, 0, "MAXLEN can't be negative")? as u64;
            }
            () => return Err(CommandError::Syntax),
        }
        if rank == i64::MIN {
            let most = i64::MAX;
            return Err(refused(format!(
                "value is out of range, value must between -{most} and {most}"
            )));
        }
        if rank == 0 {
            let why = "RANK can't be zero: use 1 to start from the first match, 2 from the second \
                       ... or use negative to start from the end of the list";
            return Err(refused(why));
        }
    }
    let (value, from, skip) = (args.bytes(2), start_of(rank), rank.unsigned_abs() - 1);
    let find = ListOperation::Find { value, from, skip, count: count.unwrap_or(1), within };
    match count {
        Some(_) => run(args, find, |list| {
            Ok(Reply::Array(list.indexes.into_iter().map(Reply::count).collect()))
        }),
        None => run(args, find, |list| {
            Ok(list.indexes.first().copied().map_or(Reply::Null, Reply::count))
        }),
    }
}
