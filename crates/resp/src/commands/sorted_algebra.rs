//! Unions, intersections and differences of sorted sets. A plain set counts as one with scores of 1.

use std::collections::BTreeMap;

use super::elements::{read_collections, store_collection};
use super::prelude::*;
use super::sets::{SetOperator, count_intersection};
use super::sorted_range::{Scored, score_order};
use super::sorted_sets::{members_reply, score_steps};
use crate::codec::args::parse_float;

const KINDS: &[Kind] = &[Kind::SortedSet, Kind::Set];

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

struct Combination {
    operator: SetOperator,
    /// The factor for the scores of each source; 1 if it is missing.
    weights: Vec<f64>,
    aggregate: Aggregate,
}

fn check_key_count(args: Args<'_>, n: usize) -> Result<()> {
    if args.integer(n)? < 1 {
        let name = args.text(0).to_lowercase();
        return Err(refused(format!("at least 1 input key is needed for '{name}' command")));
    }
    Ok(())
}

/// `numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]` at `n`.
fn combine(args: Args<'_>, n: usize, operator: SetOperator, destination: Option<Bytes>) -> Parsed {
    check_key_count(args, n)?;
    let (keys, mut n) = args.counted_keys(n)?;
    let (mut weights, mut aggregate, mut with_scores) = (Vec::new(), Aggregate::Sum, false);
    while n < args.len() {
        let may_weigh = operator != SetOperator::Difference;
        if may_weigh && args.is(n, "WEIGHTS") && n + keys.len() < args.len() {
            let weight =
                |n| parse_float(args.get(n)).ok_or_else(|| refused("weight value is not a float"));
            weights = (n + 1..=n + keys.len()).map(weight).collect::<Result<_, _>>()?;
            n += keys.len();
        } else if may_weigh && args.is(n, "AGGREGATE") && n + 1 < args.len() {
            aggregate = match () {
                () if args.is(n + 1, "SUM") => Aggregate::Sum,
                () if args.is(n + 1, "MIN") => Aggregate::Min,
                () if args.is(n + 1, "MAX") => Aggregate::Max,
                () => return Err(CommandError::Syntax),
            };
            n += 1;
        } else if destination.is_none() && args.is(n, "WITHSCORES") {
            with_scores = true;
        } else {
            return Err(CommandError::Syntax);
        }
        n += 1;
    }
    let combination = Combination { operator, weights, aggregate };
    match destination {
        Some(key) => {
            store_collection(key, keys, KINDS, move |all| score_steps(combination.result(all)))
        }
        None => read_collections(keys, KINDS, Flags::ATOMIC, move |all| {
            members_reply(combination.result(all), with_scores)
        }),
    }
}

pub(super) fn zunion(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 1, SetOperator::Union, None)
}

pub(super) fn zinter(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 1, SetOperator::Intersection, None)
}

pub(super) fn zdiff(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 1, SetOperator::Difference, None)
}

pub(super) fn zunionstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 2, SetOperator::Union, Some(args.bytes(1)))
}

pub(super) fn zinterstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 2, SetOperator::Intersection, Some(args.bytes(1)))
}

pub(super) fn zdiffstore(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    combine(args, 2, SetOperator::Difference, Some(args.bytes(1)))
}

pub(super) fn zintercard(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    check_key_count(args, 1)?;
    count_intersection(args, KINDS, Flags::ATOMIC)
}

impl Combination {
    fn result(&self, all: Vec<Vec<KeyElement>>) -> Vec<Scored> {
        let weights = self.weights.iter().copied().chain(std::iter::repeat(1.0));
        let mut sets =
            Vec::from_iter(all.into_iter().zip(weights).map(|(set, weight)| weighed(set, weight)));
        // Redis starts with the smallest set, which matters for rounding and for infinities.
        if self.operator != SetOperator::Difference {
            sets.sort_by_key(BTreeMap::len);
        }
        let mut sets = sets.into_iter();
        let mut first = sets.next().unwrap_or_default();
        first.values_mut().for_each(|score| *score = normalized(*score));
        let found = sets.fold(first, |mut found, other| {
            match self.operator {
                SetOperator::Difference => found.retain(|member, _| !other.contains_key(member)),
                SetOperator::Intersection => {
                    found.retain(|member, score| match other.get(member) {
                        Some(theirs) => {
                            *score = self.aggregate.of(*score, *theirs);
                            true
                        }
                        None => false,
                    })
                }
                SetOperator::Union => {
                    for (member, theirs) in other {
                        let (score, theirs) = (found.get(&member).copied(), normalized(theirs));
                        let score = score.map_or(theirs, |mine| self.aggregate.of(mine, theirs));
                        found.insert(member, score);
                    }
                }
            }
            found
        });
        let mut found: Vec<Scored> = found.into_iter().collect();
        found.sort_unstable_by(score_order);
        found
    }
}

/// As in Redis, the sum of opposite infinities, and infinity times zero, are zero.
fn normalized(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

fn weighed(set: Vec<KeyElement>, weight: f64) -> BTreeMap<Bytes, f64> {
    let one = |element: KeyElement| match element.element {
        Element::Scored(member, score) => Some((member, score * weight + 0.0)),
        Element::Member(member) => Some((member, weight)),
        _ => None,
    };
    set.into_iter().filter_map(one).collect()
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => normalized(one + other),
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Hlc;

    use super::*;

    fn sets() -> Vec<Vec<KeyElement>> {
        let element = |element| KeyElement { field: None, element, stamp: Hlc(1) };
        let scored = |name: &'static str, score| element(Element::Scored(name.into(), score));
        let plain = |name: &'static str| element(Element::Member(name.into()));
        vec![vec![scored("a", 1.0), scored("b", f64::INFINITY)], vec![plain("b"), plain("c")]]
    }

    fn result(operator: SetOperator, weights: &[f64], aggregate: Aggregate) -> String {
        let found = Combination { operator, weights: weights.to_vec(), aggregate }.result(sets());
        let text = |(name, score): Scored| format!("{}:{score}", String::from_utf8_lossy(&name));
        found.into_iter().map(text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn scores_meet_as_in_redis() {
        use Aggregate::{Max, Min, Sum};
        assert_eq!(result(SetOperator::Union, &[], Sum), "a:1 c:1 b:inf");
        assert_eq!(result(SetOperator::Union, &[2.0, -3.0], Min), "b:-3 c:-3 a:2");
        assert_eq!(result(SetOperator::Intersection, &[1.0, f64::NEG_INFINITY], Sum), "b:0");
        assert_eq!(result(SetOperator::Intersection, &[0.0, 5.0], Max), "b:5");
        assert_eq!(result(SetOperator::Difference, &[], Sum), "a:1");
    }
}
