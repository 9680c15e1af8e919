//! Commands about keys, whatever they hold.

use bytes::Bytes;
use meridian_service::{KeyPart, Scan};

use super::connection::numbered;
use super::counters::read;
use super::{Desk, Understood, integer, unknown_part};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::info;
use crate::resp::keys::{Aspect, Copied, Copying, Found, KeyWork};
use crate::resp::reply::Reply;

/// Elements that `MEMORY USAGE` looks at where it is not told how many, as in Redis.
const SAMPLES: i64 = 5;

pub(super) fn del(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    Ok(Action::Run(Work::Delete {
        table: desk.session.table.clone(),
        keys: args.from(1).collect(),
        consistency: desk.session.level,
    }))
}

pub(super) fn exists(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    Ok(Action::Run(Work::Key(KeyWork::Exists(desk.place(), args.from(1).collect()))))
}

pub(super) fn kind(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    read(desk, args.bytes(1), KeyPart::Kind, Found::Type)
}

fn rename_to(desk: &Desk<'_>, args: Args<'_>, only_new: bool) -> Understood {
    let (from, to, place) = (args.bytes(1), args.bytes(2), desk.place());
    let (into, what) = (place.table.clone(), Copying::Rename);
    Ok(copied(Copied { place, from, into, to, what, only_new }))
}

fn copied(copied: Copied) -> Action {
    Action::Run(Work::Key(KeyWork::Copy(copied)))
}

pub(super) fn rename(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    rename_to(desk, args, false)
}

pub(super) fn renamenx(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    rename_to(desk, args, true)
}

fn check_apart(copied: &Copied) -> Result<(), CommandError> {
    if copied.from == copied.to && copied.place.table == copied.into {
        let why = "source and destination objects are the same";
        return Err(CommandError::Refused(why.to_owned()));
    }
    Ok(())
}

/// `COPY source destination [DB number] [REPLACE]`.
pub(super) fn copy(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (mut into, mut only_new, mut n) = (desk.session.table.clone(), true, 3);
    while n < args.len() {
        if args.is(n, "REPLACE") {
            only_new = false;
            n += 1;
        } else if args.is(n, "DB") && n + 1 < args.len() {
            into = numbered(desk, args, n + 1)?.1;
            n += 2;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let (from, to, place) = (args.bytes(1), args.bytes(2), desk.place());
    let copy = Copied { place, from, into, to, what: Copying::Copy, only_new };
    check_apart(&copy)?;
    Ok(copied(copy))
}

/// `MOVE key number`.
pub(super) fn move_to(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (key, into, place) = (args.bytes(1), numbered(desk, args, 2)?.1, desk.place());
    let (from, to, what) = (key.clone(), key, Copying::Move);
    let moved = Copied { place, from, into, to, what, only_new: true };
    check_apart(&moved)?;
    Ok(copied(moved))
}

/// The first key behind a place on the ring that nobody chose.
pub(super) fn randomkey(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    Ok(Action::Run(Work::RandomKey(desk.key_scan(Scan {
        table: desk.session.table.clone(),
        cursor: None,
        limit: 1,
        prefix: Bytes::new(),
        with_values: false,
        consistency: desk.session.level,
    }))))
}

fn process_memory(args: Args<'_>) -> Option<Reply> {
    let figure = |n: u64| Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX));
    match args.text(1).to_ascii_uppercase().as_str() {
        "STATS" => {
            let (now, most) = info::memory()?;
            let figures = [("peak.allocated", most), ("total.allocated", now)];
            Some(Reply::Map(figures.map(|(name, n)| (Reply::word(name), figure(n))).into()))
        }
        "DOCTOR" => Some(Reply::word(
            "Meridian does not evict keys. Run `meridian doctor` to check the node's health.",
        )),
        "MALLOC-STATS" => Some(Reply::word("The allocator keeps no statistics.")),
        "PURGE" => Some(Reply::OK),
        _ => None,
    }
}

fn describe(desk: &Desk<'_>, args: Args<'_>, aspect: Aspect) -> Understood {
    let work = KeyWork::Describe(desk.place(), args.bytes(2), aspect);
    Ok(Action::Run(Work::Key(work)))
}

pub(super) fn object(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.is(1, "ENCODING") && args.len() == 3 {
        describe(desk, args, Aspect::Encoding)
    } else if args.is(1, "REFCOUNT") && args.len() == 3 {
        describe(desk, args, Aspect::References)
    } else if args.is(1, "IDLETIME") || args.is(1, "FREQ") {
        let why = "access times and frequencies are not tracked because keys are never evicted; \
             `meridian hot` shows the busiest keys";
        Err(CommandError::Refused(why.to_owned()))
    } else {
        Err(unknown_part("OBJECT", args))
    }
}

/// `MEMORY USAGE key [SAMPLES count]`, and what is asked of the process.
pub(super) fn memory(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.len() == 2
        && let Some(reply) = process_memory(args)
    {
        return Ok(Action::Reply(reply));
    }
    if !args.is(1, "USAGE") || args.len() < 3 {
        return Err(unknown_part("MEMORY", args));
    }
    let samples = match args.len() {
        3 => SAMPLES,
        5 if args.is(3, "SAMPLES") => integer(args, 4)?,
        _ => return Err(CommandError::Syntax),
    };
    let most = desk.options.limits.data.page_rows;
    let samples = match usize::try_from(samples) {
        // All, as far as one page goes.
        Ok(0) => most,
        Ok(samples) => samples.min(most),
        Err(_) => return Err(CommandError::Syntax),
    };
    describe(desk, args, Aspect::Bytes(samples))
}
