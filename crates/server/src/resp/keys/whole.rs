//! Commands that look at whole collections: read in pages, then answered from memory.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{KeyElement, RequestError, Step};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Place;
use super::answer::{name_of, named, shown};
use super::range::{Range, Scored, Span, order};
use super::select::{in_range, selected};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::reply_budget::ReplyBudget;

/// Bytes of names and values of one collection that a command may look at: as much as one answer has.
pub(in crate::resp) const MAX_COLLECTION_BYTES: usize = 32 << 20;

/// The memory that all collections of one command may take.
const MAX_SOURCE_BYTES: usize = 256 << 20;
/// Reads in flight are not yet counted, so they get the same allowance.
const SOURCES_AT_ONCE: usize = MAX_SOURCE_BYTES / MAX_COLLECTION_BYTES;

/// Collections, and what is made of them.
#[derive(Debug)]
pub(in crate::resp) struct Whole {
    pub(in crate::resp) place: Place,
    pub(in crate::resp) keys: Vec<Bytes>,
    pub(in crate::resp) kind: Kind,
    pub(in crate::resp) then: Then,
    /// Where the result is kept, for the commands that end in `STORE`.
    pub(in crate::resp) kept: Option<Kept>,
}

/// The set that becomes the result.
#[derive(Debug)]
pub(in crate::resp) struct Kept {
    pub(in crate::resp) key: Bytes,
}

/// What is made of collections.
#[derive(Debug)]
pub(in crate::resp) enum Then {
    /// The members of all, of the first that are in all others, or that are in none of them.
    Union,
    Intersection,
    Difference,
    /// How many members are in all; at most so many are counted.
    Common(usize),
    /// Fields and their values.
    Pairs,
    /// Names alone.
    Names,
    /// Values alone.
    Values,
    /// Some, chosen at random: one, or so many (negative: one may come twice); with values or scores.
    Random(Option<i64>, bool),
    /// Members of a sorted set; with scores.
    Range(Range, bool),
    /// How many members lie there.
    CountIn(Span),
    /// The place of a member, from the highest if asked for; with its score.
    Rank(Bytes, bool, bool),
}

impl Whole {
    pub(super) async fn run(self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        let Self { place, keys, kind, then, kept } = self;
        if let Some(Kept { key }) = kept {
            let steps = |all: Vec<Vec<KeyElement>>| match &then {
                Then::Range(range, _) => scores(range.of(scored(all.into_iter().flatten()))),
                then => {
                    let insert = |member| Step::new(Operation::Insert(member));
                    combined(then, all).into_iter().map(insert).collect()
                }
            };
            return by.store(&place, &key, (&keys, &[kind]), &steps).await;
        }
        let seed = by.seed();
        if let ([key], None) = (&keys[..], &place.field)
            && let Some(reply) = selected(by, &place, (key, kind), &then, seed).await?
        {
            return Ok(reply);
        }
        then.of(by.wholes(&place, &keys, &[kind]).await?, seed)
    }
}

/// What gives members their scores.
pub(super) fn scores(members: Vec<Scored>) -> Vec<Step> {
    let score = |(member, score)| Step::new(Operation::Score(member, score));
    members.into_iter().map(score).collect()
}

impl Asking<'_> {
    /// The elements of each of these keys.
    pub(super) async fn wholes(
        &self,
        place: &Place,
        keys: &[Bytes],
        kinds: &[Kind],
    ) -> Result<Vec<Vec<KeyElement>>, CommandError> {
        let reads: Vec<_> = keys.iter().map(|key| self.whole(place, key.clone(), kinds)).collect();
        let mut reads = futures::stream::iter(reads).buffered(SOURCES_AT_ONCE);
        let (mut all, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        while let Some(elements) = reads.try_next().await? {
            bytes +=
                size_of_val(&elements[..]) + elements.iter().map(KeyElement::bytes).sum::<usize>();
            if bytes > MAX_SOURCE_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_SOURCE_BYTES }.into());
            }
            all.push(elements);
        }
        Ok(all)
    }

    /// Replaces a key with what `steps` makes of the sources, and counts its new members.
    pub(super) async fn store(
        &self,
        place: &Place,
        key: &Bytes,
        (sources, kinds): (&[Bytes], &[Kind]),
        steps: &(dyn Fn(Vec<Vec<KeyElement>>) -> Vec<Step> + Sync),
    ) -> Result<Reply, CommandError> {
        let mut attempts = 0;
        loop {
            let (by, guard) = self.guard_if_read(place, key, sources).await?;
            let steps = steps(by.wholes(place, sources, kinds).await?);
            let count = Reply::count(steps.len());
            if self.replace(place, (key, guard), steps).await? {
                return Ok(count);
            }
            self.back_off(&mut attempts).await?;
        }
    }
}

/// What set commands make of several sets.
fn combined(then: &Then, all: Vec<Vec<KeyElement>>) -> BTreeSet<Bytes> {
    let mut sets = all.into_iter().map(|set| set.iter().map(name_of).collect::<BTreeSet<_>>());
    let first = sets.next().unwrap_or_default();
    sets.fold(first, |mut found, other| {
        match then {
            Then::Union => found.extend(other),
            Then::Difference => found.retain(|member| !other.contains(member)),
            _ => found.retain(|member| other.contains(member)),
        }
        found
    })
}

fn scored(elements: impl IntoIterator<Item = KeyElement>) -> Vec<Scored> {
    let one = |element: KeyElement| match element.element {
        Element::Scored(member, score) => Some((member, score)),
        _ => None,
    };
    elements.into_iter().filter_map(one).collect()
}

pub(super) fn pair(element: KeyElement) -> (Reply, Reply) {
    (Reply::Bulk(name_of(&element)), shown(element))
}

fn pairs(elements: Vec<KeyElement>) -> Vec<(Reply, Reply)> {
    named(elements).into_iter().map(|(name, value)| (Reply::Bulk(name), value)).collect()
}

/// Members with their scores, or alone.
pub(super) fn members(members: Vec<Scored>, with_scores: bool) -> Reply {
    let pair = |(member, score)| (Reply::Bulk(member), Reply::Double(score));
    if with_scores {
        return Reply::Pairs(members.into_iter().map(pair).collect());
    }
    Reply::Array(members.into_iter().map(|(member, _)| Reply::Bulk(member)).collect())
}

impl Then {
    fn of(self, mut all: Vec<Vec<KeyElement>>, seed: u64) -> Result<Reply, CommandError> {
        Ok(match self {
            Self::Union | Self::Intersection | Self::Difference => {
                Reply::Set(combined(&self, all).into_iter().map(Reply::Bulk).collect())
            }
            Self::Common(most) => Reply::count(combined(&self, all).len().min(most)),
            one => one.of_one(all.pop().unwrap_or_default(), seed)?,
        })
    }

    fn of_one(self, elements: Vec<KeyElement>, seed: u64) -> Result<Reply, CommandError> {
        Ok(match self {
            Self::Pairs => Reply::Map(pairs(elements)),
            Self::Names => {
                Reply::Array(pairs(elements).into_iter().map(|(name, _)| name).collect())
            }
            Self::Values => {
                Reply::Array(pairs(elements).into_iter().map(|(_, value)| value).collect())
            }
            Self::Random(count, with_values) => random(named(elements), count, with_values, seed)?,
            Self::Range(range, with_scores) => members(range.of(scored(elements)), with_scores),
            Self::CountIn(span) => Reply::count(Range::all(span).of(scored(elements)).len()),
            Self::Rank(member, reversed, with_score) => {
                let mut all = scored(elements);
                all.sort_unstable_by(order);
                if reversed {
                    all.reverse();
                }
                match all.iter().position(|(name, _)| *name == member) {
                    None => Reply::Null,
                    Some(at) if with_score => {
                        Reply::Array(vec![Reply::count(at), Reply::Double(all[at].1)])
                    }
                    Some(at) => Reply::count(at),
                }
            }
            _ => Reply::Null,
        })
    }
}

/// Names and what they have, in turn.
pub(super) fn flat(elements: Vec<KeyElement>) -> Vec<Reply> {
    let text = |value: Reply| match value {
        // In a page of `ZSCAN` a score is a text in both dialects.
        Reply::Double(score) => Reply::Text(super::score_text(score)),
        other => other,
    };
    pairs(elements).into_iter().flat_map(|(name, value)| [name, text(value)]).collect()
}

/// Some of what a collection has, in an order that nobody can foresee: that of the hashes of names, under a
/// seed.
fn random(
    mut all: Vec<(Bytes, Reply)>,
    count: Option<i64>,
    with_values: bool,
    seed: u64,
) -> Result<Reply, CommandError> {
    all.sort_by_cached_key(|(name, _)| xxh3_64_with_seed(name, seed));
    let Some(count) = count else {
        return Ok(all.into_iter().next().map_or(Reply::Null, |(name, _)| Reply::Bulk(name)));
    };
    let many = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let repeats = count < 0 && !all.is_empty();
    let place = |n: usize| xxh3_64_with_seed(&n.to_be_bytes(), seed) % all.len() as u64;
    let chosen = (0..many)
        .map_while(|n| all.get(if repeats { usize::try_from(place(n)).ok()? } else { n }));
    let mut budget = ReplyBudget::default();
    let pairs = chosen.map(|(name, value)| {
        let value = if with_values { budget.admit(value.clone())? } else { Reply::Null };
        Ok((budget.admit(Reply::Bulk(name.clone()))?, value))
    });
    let pairs: Vec<_> = pairs.collect::<Result<_, CommandError>>()?;
    if with_values {
        return Ok(Reply::Pairs(pairs));
    }
    Ok(Reply::Array(pairs.into_iter().map(|(name, _)| name).collect()))
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
pub(super) async fn remove_range(
    by: &Asking<'_>,
    place: &Place,
    key: Bytes,
    range: &Range,
) -> Result<Reply, CommandError> {
    let there = match in_range(by, place, &key, range).await? {
        Some(members) => members,
        None => range.of(scored(by.whole(place, key.clone(), &[Kind::SortedSet]).await?)),
    };
    let steps: Vec<_> =
        there.into_iter().map(|(member, _)| Step::new(Operation::Unscore(member))).collect();
    let mut removed = 0;
    for steps in steps.chunks(by.limits().data.batch_keys) {
        let done = by.change(place.change(key.clone(), steps.to_vec())).await?;
        removed += done.steps.iter().filter(|step| step.existed).count();
    }
    Ok(Reply::count(removed))
}
