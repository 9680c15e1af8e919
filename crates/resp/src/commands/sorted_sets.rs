//! Sorted sets.

use std::ops::Bound;

use meridian_crdt::typed::{Selection, Span};
use meridian_service::StepOutcome;

use super::elements::{
    cardinality, change_key, change_number, count_added, count_removed, get_element, get_elements,
    random_elements, read_indexed, steps_of, store_result,
};
use super::prelude::*;
use super::sorted_range::{Interval, Scored, SortedRange, scored_members};
use super::sorted_reads::SortedSet;
use crate::codec::args::parse_float;

const NAN_SCORE: &str = "resulting score is not a number (NaN)";

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`.
pub(super) fn zadd(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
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
        let (member, score) = (args.bytes(n + 1), args.float(n)?);
        let operation = match adds {
            true => Operation::Raise(member, score),
            false => Operation::Score(member, score),
        };
        Ok(Step { field: None, operation, only: only.clone() })
    };
    let steps = (n..args.len()).step_by(2).map(step).collect::<Result<_>>()?;
    match (adds, counts_changes) {
        (true, _) => change_number(cx, args, steps, NAN_SCORE, new_score),
        (false, true) => change_key(cx, args, steps, Shows::Nothing, |steps| {
            Ok(Reply::count(steps.iter().filter(|step| step.changed).count()))
        }),
        (false, false) => change_key(cx, args, steps, Shows::Nothing, count_added),
    }
}

fn new_score(mut steps: Vec<StepOutcome>) -> Replied {
    Ok(match steps.pop().filter(|step| step.applied).and_then(|step| step.element) {
        Some(Element::Scored(_, score)) => Reply::Double(score),
        _ => Reply::Null,
    })
}

pub(super) fn zincrby(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let steps = vec![Step::new(Operation::Raise(args.bytes(3), args.float(2)?))];
    change_number(cx, args, steps, NAN_SCORE, new_score)
}

pub(super) fn zrem(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    change_key(cx, args, steps_of(args, Operation::Unscore), Shows::Nothing, count_removed)
}

pub(super) fn zscore(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_element(cx, args, Kind::SortedSet)
}

pub(super) fn zmscore(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    get_elements(cx, args, Kind::SortedSet, |score| score.unwrap_or(Reply::Null))
}

pub(super) fn zcard(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    cardinality(cx, args, Kind::SortedSet)
}

pub(super) fn zrandmember(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    random_elements(cx, args, Kind::SortedSet, "WITHSCORES")
}

fn count(args: Args<'_>, interval: Interval) -> Parsed {
    let flags = Flags::FIELD | Flags::ATOMIC.when(matches!(interval, Interval::Lex(..)));
    Plan::on_key(args.bytes(1), flags, async move |db, key| {
        SortedSet { db, key: &key }.count(interval).await.map(Reply::count)
    })
    .into()
}

pub(super) fn zcount(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    count(args, scores(args, 2, 3)?)
}

pub(super) fn zlexcount(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    count(args, lex(args, 2, 3)?)
}

fn rank(args: Args<'_>, reversed: bool) -> Parsed {
    let (member, with_score) = (args.bytes(2), args.ends_with(3, "WITHSCORE")?);
    Plan::on_key(args.bytes(1), Flags::FIELD, async move |db, key| {
        let selection =
            Selection { span: Span::Member(member.clone()), reversed, skip: 0, count: 1 };
        let found = match read_indexed(db, &key, Kind::SortedSet, selection).await? {
            Some(found) => scored_members(found.elements).pop().map(|it| (found.count, it)),
            None => {
                let all = SortedRange { span: Interval::Ranks(0, -1), reversed, limit: None };
                let members = SortedSet { db, key: &key }.read(&all).await?;
                (0..).zip(members).find(|(_, (name, _))| *name == member)
            }
        };
        Ok(match found {
            None if with_score => Reply::NullArray,
            None => Reply::Null,
            Some((rank, (_, score))) if with_score => {
                Reply::Array(vec![Reply::count(rank), Reply::Double(score)])
            }
            Some((rank, _)) => Reply::count(rank),
        })
    })
    .into()
}

pub(super) fn zrank(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    rank(args, false)
}

pub(super) fn zrevrank(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    rank(args, true)
}

fn score_bound(text: &[u8]) -> Result<Bound<f64>> {
    let (is_excluded, text) = match text.strip_prefix(b"(") {
        Some(text) => (true, text),
        None => (false, text),
    };
    let score = parse_float(text).ok_or(CommandError::NotARange)?;
    Ok(if is_excluded { Bound::Excluded(score) } else { Bound::Included(score) })
}

fn scores(args: Args<'_>, min: usize, max: usize) -> Result<Interval> {
    Ok(Interval::Scores(score_bound(args.get(min))?, score_bound(args.get(max))?))
}

fn lex(args: Args<'_>, min: usize, max: usize) -> Result<Interval> {
    let bound = |n: usize| match args.get(n) {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', ..] => Ok(Bound::Included(args.bytes(n).slice(1..))),
        [b'(', ..] => Ok(Bound::Excluded(args.bytes(n).slice(1..))),
        _ => Err(CommandError::NotALexRange),
    };
    let span = Interval::Lex(bound(min)?, bound(max)?);
    Ok(if args.get(min) == b"+" || args.get(max) == b"-" { Interval::Empty } else { span })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// `key min max [options]`, the key at `at`. A legacy command has `BY...` and `REV` in its name.
fn range_from(
    args: Args<'_>,
    at: usize,
    mut by: By,
    mut reversed: bool,
    is_legacy: bool,
) -> Result<(SortedRange, bool)> {
    let (mut limit, mut with_scores, mut n) = (None, false, at + 3);
    while n < args.len() {
        if args.is(n, "WITHSCORES") {
            with_scores = true;
        } else if args.is(n, "LIMIT") && n + 2 < args.len() {
            limit = Some((args.integer(n + 1)?, args.integer(n + 2)?));
            n += 2;
        } else if args.is(n, "BYSCORE") && !is_legacy {
            by = By::Score;
        } else if args.is(n, "BYLEX") && !is_legacy {
            by = By::Lex;
        } else if args.is(n, "REV") && !is_legacy {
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
    // In reverse order, the higher end comes first.
    let (min, max) = if reversed { (at + 2, at + 1) } else { (at + 1, at + 2) };
    let span = match by {
        By::Rank => Interval::Ranks(args.integer(at + 1)?, args.integer(at + 2)?),
        By::Score => scores(args, min, max)?,
        By::Lex => lex(args, min, max)?,
    };
    Ok((SortedRange { span, reversed, limit }, with_scores))
}

fn range(args: Args<'_>, by: By, reversed: bool, is_legacy: bool) -> Parsed {
    let (range, with_scores) = range_from(args, 1, by, reversed, is_legacy)?;
    let command = args.raw();
    Plan::on_key(args.bytes(1), Flags::FIELD, async move |db, key| {
        SortedSet { db, key: &key }
            .reply(&range, &command, |it| members_reply(it, with_scores))
            .await
    })
    .into()
}

pub(super) fn zrange(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Rank, false, false)
}

pub(super) fn zrevrange(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Rank, true, true)
}

pub(super) fn zrangebyscore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Score, false, true)
}

pub(super) fn zrevrangebyscore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Score, true, true)
}

pub(super) fn zrangebylex(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Lex, false, true)
}

pub(super) fn zrevrangebylex(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    range(args, By::Lex, true, true)
}

pub(super) fn zremrangebyrank(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    remove(args, Interval::Ranks(args.integer(2)?, args.integer(3)?))
}

pub(super) fn zremrangebyscore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    remove(args, scores(args, 2, 3)?)
}

pub(super) fn zremrangebylex(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    remove(args, lex(args, 2, 3)?)
}

fn remove(args: Args<'_>, interval: Interval) -> Parsed {
    Plan::on_key(args.bytes(1), Flags::UPDATE, async move |db, key| {
        let members = SortedSet { db, key: &key }.read(&SortedRange::all(interval)).await?;
        let mut removed = 0;
        for members in members.chunks(db.limits().data.batch_keys) {
            let steps =
                members.iter().map(|it| Step::new(Operation::Unscore(it.0.clone()))).collect();
            removed += db.change(&key, steps).await?.steps.iter().filter(|it| it.existed).count();
        }
        Ok(Reply::count(removed))
    })
    .into()
}

/// `ZRANGESTORE destination source min max [options]`.
pub(super) fn zrangestore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (range, false) = range_from(args, 2, By::Rank, false, false)? else {
        return Err(CommandError::Syntax);
    };
    Plan::on_keys(vec![args.bytes(2), args.bytes(1)], Flags::UPDATE, async move |db, keys| {
        let (key, range) = (&keys[0], &range);
        let steps = |db| async move { SortedSet { db, key }.read(range).await.map(score_steps) };
        store_result(db, &keys[1], &keys[..1], steps).await
    })
    .into()
}

pub(crate) fn score_steps(members: Vec<Scored>) -> Vec<Step> {
    let score = |(member, score)| Step::new(Operation::Score(member, score));
    members.into_iter().map(score).collect()
}

pub(crate) fn members_reply(members: Vec<Scored>, with_scores: bool) -> Reply {
    let pair = |(member, score)| (Reply::Bulk(member), Reply::Double(score));
    if with_scores {
        return Reply::Pairs(members.into_iter().map(pair).collect());
    }
    Reply::Array(members.into_iter().map(|(member, _)| Reply::Bulk(member)).collect())
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::codec::args::split_words;

    #[test]
    fn ranges_have_two_spellings() {
        let parse = |line, by, reversed| {
            range_from(Args::Words(&split_words(line)), 0, by, reversed, by != By::Rank)
                .map(|it| it.0)
        };
        let span = Interval::Scores(Bound::Excluded(1.0), Bound::Included(f64::INFINITY));
        let wanted = Ok(SortedRange { span, reversed: true, limit: Some((0, 5)) });
        assert_eq!(parse("k +inf (1 BYSCORE REV LIMIT 0 5", By::Rank, false), wanted);
        assert_eq!(parse("k +inf (1 LIMIT 0 5", By::Score, true), wanted);
        let lex = Interval::Lex(Bound::Included("b".into()), Bound::Unbounded);
        assert_eq!(parse("k [b +", By::Lex, false), Ok(SortedRange::all(lex)));
        assert_eq!(parse("k b +", By::Lex, false), Err(CommandError::NotALexRange));
        assert_eq!(parse("k a 1", By::Score, false), Err(CommandError::NotARange));
    }
}
