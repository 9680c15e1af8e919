//! Sorted sets.

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{End, KeyPart, Only, Shows, Step};

use super::counters::{change, read};
use super::sets::{pop, random, scan_in, whole};
use super::{Desk, Understood, integer};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::{Bound, Changed, Found, Kept, KeyWork, Range, Span, Then, Whole, float};

fn refused(why: &str) -> CommandError {
    CommandError::Refused(why.to_owned())
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`.
pub(super) fn zadd(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (mut only, mut compared, mut counts_changes, mut adds) = (None, None, false, false);
    let mut n = 2;
    loop {
        match () {
            () if args.is(n, "NX") && only != Some(Only::Present) => only = Some(Only::Absent),
            () if args.is(n, "XX") && only != Some(Only::Absent) => only = Some(Only::Present),
            () if args.is(n, "NX") || args.is(n, "XX") => {
                return Err(refused("XX and NX options at the same time are not compatible"));
            }
            () if args.is(n, "GT") && compared != Some(Only::Lower) => {
                compared = Some(Only::Higher)
            }
            () if args.is(n, "LT") && compared != Some(Only::Higher) => {
                compared = Some(Only::Lower)
            }
            () if args.is(n, "CH") => counts_changes = true,
            () if args.is(n, "INCR") => adds = true,
            () => break,
        }
        n += 1;
    }
    let only = match (only, compared) {
        (None, None) => Only::Always,
        (Some(only), None) | (None, Some(only)) => only,
        (Some(Only::Absent), Some(_)) => {
            return Err(refused("GT, LT, and/or NX options at the same time are not compatible"));
        }
        (Some(_), Some(Only::Higher)) => Only::PresentAndHigher,
        (Some(_), Some(_)) => Only::PresentAndLower,
    };
    let rest = args.len().saturating_sub(n);
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    if adds && rest > 2 {
        return Err(refused("INCR option supports a single increment-element pair"));
    }
    let step = |n| {
        let (member, score) =
            (args.bytes(n + 1), float(args.get(n)).ok_or(CommandError::NotAFloat)?);
        let operation = match adds {
            true => Operation::Raise(member, score),
            false => Operation::Score(member, score),
        };
        Ok(Step { field: None, operation, only: only.clone() })
    };
    let steps = (n..args.len()).step_by(2).map(step).collect::<Result<_, CommandError>>()?;
    let (shows, answer) = match (adds, counts_changes) {
        (true, _) => (Shows::After, Changed::Score),
        (false, true) => (Shows::Nothing, Changed::Altered),
        (false, false) => (Shows::Nothing, Changed::Added),
    };
    change(desk, args.bytes(1), steps, shows, answer)
}

pub(super) fn zincrby(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let by = float(args.get(2)).ok_or(CommandError::NotAFloat)?;
    let steps = vec![Step::new(Operation::Raise(args.bytes(3), by))];
    change(desk, args.bytes(1), steps, Shows::After, Changed::Score)
}

pub(super) fn zrem(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = args.from(2).map(|member| Step::new(Operation::Unscore(member))).collect();
    change(desk, args.bytes(1), steps, Shows::Nothing, Changed::Removed)
}

pub(super) fn zscore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let part = KeyPart::Members(Kind::SortedSet, vec![args.bytes(2)]);
    read(desk, args.bytes(1), part, Found::One)
}

pub(super) fn zmscore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let names: Vec<Bytes> = args.from(2).collect();
    let part = KeyPart::Members(Kind::SortedSet, names.clone());
    read(desk, args.bytes(1), part, Found::Each(names))
}

pub(super) fn zcard(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    read(desk, args.bytes(1), KeyPart::Count, Found::Count(Kind::SortedSet))
}

fn of_all(desk: &Desk<'_>, args: Args<'_>, then: Then) -> Understood {
    whole(desk, vec![args.bytes(1)], Kind::SortedSet, then)
}

pub(super) fn zcount(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    of_all(desk, args, Then::CountIn(scores(args, 2, 3)?))
}

pub(super) fn zlexcount(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    of_all(desk, args, Then::CountIn(lex(args, 2, 3)?))
}

fn rank(desk: &Desk<'_>, args: Args<'_>, reversed: bool) -> Understood {
    let with_score = args.len() > 3;
    if args.len() > 4 || with_score && !args.is(3, "WITHSCORE") {
        return Err(CommandError::Syntax);
    }
    of_all(desk, args, Then::Rank(args.bytes(2), reversed, with_score))
}

pub(super) fn zrank(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    rank(desk, args, false)
}

pub(super) fn zrevrank(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    rank(desk, args, true)
}

fn score_bound(text: &[u8]) -> Result<Bound<f64>, CommandError> {
    let (is_out, text) = match text.strip_prefix(b"(") {
        Some(text) => (true, text),
        None => (false, text),
    };
    let score = float(text).ok_or(CommandError::NotARange)?;
    Ok(if is_out { Bound::Out(score) } else { Bound::In(score) })
}

fn scores(args: Args<'_>, min: usize, max: usize) -> Result<Span, CommandError> {
    Ok(Span::Scores(score_bound(args.get(min))?, score_bound(args.get(max))?))
}

fn lex(args: Args<'_>, min: usize, max: usize) -> Result<Span, CommandError> {
    let bound = |n: usize| match args.get(n) {
        b"-" | b"+" => Ok(Bound::Open),
        [b'[', ..] => Ok(Bound::In(args.bytes(n).slice(1..))),
        [b'(', ..] => Ok(Bound::Out(args.bytes(n).slice(1..))),
        _ => Err(CommandError::NotALexRange),
    };
    let span = Span::Lex(bound(min)?, bound(max)?);
    Ok(if args.get(min) == b"+" || args.get(max) == b"-" { Span::Nothing } else { span })
}

/// How the two ends of a range are meant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// `ZRANGE` and its older kin: these say in their names what it says in options.
fn range(desk: &Desk<'_>, args: Args<'_>, by: By, reversed: bool, old: bool) -> Understood {
    let (range, with_scores) = range_from(args, 1, by, reversed, old)?;
    of_all(desk, args, Then::Range(range, with_scores))
}

/// `key min max [options]`, the key at `at`.
fn range_from(
    args: Args<'_>,
    at: usize,
    mut by: By,
    mut reversed: bool,
    old: bool,
) -> Result<(Range, bool), CommandError> {
    let (mut limit, mut with_scores, mut n) = (None, false, at + 3);
    while n < args.len() {
        if args.is(n, "WITHSCORES") {
            with_scores = true;
        } else if args.is(n, "LIMIT") && n + 2 < args.len() {
            limit = Some((integer(args, n + 1)?, integer(args, n + 2)?));
            n += 2;
        } else if args.is(n, "BYSCORE") && !old {
            by = By::Score;
        } else if args.is(n, "BYLEX") && !old {
            by = By::Lex;
        } else if args.is(n, "REV") && !old {
            reversed = true;
        } else {
            return Err(CommandError::Syntax);
        }
        n += 1;
    }
    if limit.is_some() && by == By::Rank {
        return Err(refused(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if with_scores && by == By::Lex {
        return Err(refused("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    // From the highest on, the higher end comes first.
    let (min, max) = if reversed { (at + 2, at + 1) } else { (at + 1, at + 2) };
    let span = match by {
        By::Rank => Span::Ranks(integer(args, at + 1)?, integer(args, at + 2)?),
        By::Score => scores(args, min, max)?,
        By::Lex => lex(args, min, max)?,
    };
    Ok((Range { span, reversed, limit }, with_scores))
}

/// `ZRANGESTORE dst src min max [options]`.
pub(super) fn zrangestore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (range, with_scores) = range_from(args, 2, By::Rank, false, false)?;
    if with_scores {
        return Err(CommandError::Syntax);
    }
    let (keys, kept) = (vec![args.bytes(2)], Some(Kept { key: args.bytes(1) }));
    let then = Then::Range(range, false);
    let whole = Whole { place: desk.place(), keys, kind: Kind::SortedSet, then, kept };
    Ok(Action::Run(Work::Key(KeyWork::Whole(whole))))
}

pub(super) fn zrange(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Rank, false, false)
}

pub(super) fn zrevrange(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Rank, true, true)
}

pub(super) fn zrangebyscore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Score, false, true)
}

pub(super) fn zrevrangebyscore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Score, true, true)
}

pub(super) fn zrangebylex(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Lex, false, true)
}

pub(super) fn zrevrangebylex(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    range(desk, args, By::Lex, true, true)
}

fn remove(desk: &Desk<'_>, args: Args<'_>, span: Span) -> Understood {
    let work = KeyWork::RemoveRange(desk.place(), args.bytes(1), Range::all(span));
    Ok(Action::Run(Work::Key(work)))
}

pub(super) fn zremrangebyrank(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    remove(desk, args, Span::Ranks(integer(args, 2)?, integer(args, 3)?))
}

pub(super) fn zremrangebyscore(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    remove(desk, args, scores(args, 2, 3)?)
}

pub(super) fn zremrangebylex(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    remove(desk, args, lex(args, 2, 3)?)
}

pub(super) fn zpopmin(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    pop(desk, args, End::Lowest)
}

pub(super) fn zpopmax(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    pop(desk, args, End::Highest)
}

pub(super) fn zrandmember(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    random(desk, args, Kind::SortedSet, "WITHSCORES")
}

pub(super) fn zscan(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    scan_in(desk, args, Kind::SortedSet)
}

/// About how many different items there were.
pub(super) fn pfadd(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let steps = args.from(2).map(|item| Step::new(Operation::Observe(item))).collect();
    change(desk, args.bytes(1), steps, Shows::Nothing, Changed::AnyNew)
}

pub(super) fn pfcount(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let work = KeyWork::Estimate(desk.place(), args.from(1).collect());
    Ok(Action::Run(Work::Key(work)))
}

pub(super) fn pfmerge(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let work = KeyWork::Merge(desk.place(), args.bytes(1), args.from(2).collect());
    Ok(Action::Run(Work::Key(work)))
}
