//! Several sorted sets as one: `ZUNION`, `ZINTER`, `ZDIFF`, and what keeps or counts their results.
//!
//! A plain set counts as a sorted set whose scores are 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind};
use meridian_service::KeyElement;

use super::Place;
use super::range::{Scored, order};
use super::whole::{members, scores};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// Which members a result has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum How {
    /// Those of any.
    Union,
    /// Those of all.
    Intersection,
    /// Those of the first alone.
    Difference,
}

/// What becomes of a member's scores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::resp) enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

/// What is done with the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Gives {
    /// Answered, with scores or without.
    Members(bool),
    /// Counted, up to so many.
    Count(usize),
    /// Kept under this key, and counted.
    Kept(Bytes),
}

/// See the module.
#[derive(Debug)]
pub(in crate::resp) struct Combine {
    pub(in crate::resp) place: Place,
    pub(in crate::resp) keys: Vec<Bytes>,
    pub(in crate::resp) how: How,
    /// What the scores of each are multiplied by; none: by 1.
    pub(in crate::resp) weights: Vec<f64>,
    pub(in crate::resp) aggregate: Aggregate,
    pub(in crate::resp) gives: Gives,
}

impl Combine {
    pub(super) async fn run(self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        let (place, kinds) = (&self.place, &[Kind::SortedSet, Kind::Set][..]);
        let result = async || by.wholes(place, &self.keys, kinds).await.map(|all| self.result(all));
        match &self.gives {
            Gives::Members(with_scores) => Ok(members(result().await?, *with_scores)),
            Gives::Count(most) => Ok(Reply::count(result().await?.len().min(*most))),
            Gives::Kept(key) => {
                by.store(place, key, (&self.keys, kinds), &|all| scores(self.result(all))).await
            }
        }
    }

    fn result(&self, all: Vec<Vec<KeyElement>>) -> Vec<Scored> {
        let weights = self.weights.iter().copied().chain(std::iter::repeat(1.0));
        let mut sets = all.into_iter().zip(weights).map(|(set, weight)| weighed(set, weight));
        let first = sets.next().unwrap_or_default();
        let found = sets.fold(first, |mut found, other| {
            match self.how {
                How::Difference => found.retain(|member, _| !other.contains_key(member)),
                How::Intersection => found.retain(|member, score| match other.get(member) {
                    Some(theirs) => {
                        *score = self.aggregate.of(*score, *theirs);
                        true
                    }
                    None => false,
                }),
                How::Union => {
                    for (member, theirs) in other {
                        let score = found.get(&member).copied();
                        let score = score.map_or(theirs, |mine| self.aggregate.of(mine, theirs));
                        found.insert(member, score);
                    }
                }
            }
            found
        });
        let mut found: Vec<Scored> = found.into_iter().collect();
        found.sort_unstable_by(order);
        found
    }
}

/// Infinity beside its opposite, and times nothing, is nothing, as in Redis.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

fn weighed(set: Vec<KeyElement>, weight: f64) -> BTreeMap<Bytes, f64> {
    let one = |element: KeyElement| match element.element {
        Element::Scored(member, score) => Some((member, number(score * weight))),
        Element::Member(member) => Some((member, weight)),
        _ => None,
    };
    set.into_iter().filter_map(one).collect()
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => number(one + other),
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::{ConsistencyLevel, Hlc};

    use super::*;

    fn sets() -> Vec<Vec<KeyElement>> {
        let element = |element| KeyElement { field: None, element, stamp: Hlc(1) };
        let scored = |name: &'static str, score| element(Element::Scored(name.into(), score));
        let plain = |name: &'static str| element(Element::Member(name.into()));
        vec![vec![scored("a", 1.0), scored("b", f64::INFINITY)], vec![plain("b"), plain("c")]]
    }

    fn result(how: How, weights: &[f64], aggregate: Aggregate) -> String {
        let table = "redis.db0".parse().unwrap();
        let place = Place { table, field: None, level: ConsistencyLevel::One };
        let (keys, gives, weights) = (Vec::new(), Gives::Members(true), weights.to_vec());
        let found = Combine { place, keys, how, weights, aggregate, gives }.result(sets());
        let text = |(name, score): Scored| format!("{}:{score}", String::from_utf8_lossy(&name));
        found.into_iter().map(text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn scores_meet_as_in_redis() {
        use Aggregate::{Max, Min, Sum};
        assert_eq!(result(How::Union, &[], Sum), "a:1 c:1 b:inf");
        assert_eq!(result(How::Union, &[2.0, -3.0], Min), "b:-3 c:-3 a:2");
        assert_eq!(result(How::Intersection, &[1.0, f64::NEG_INFINITY], Sum), "b:0");
        assert_eq!(result(How::Intersection, &[0.0, 5.0], Max), "b:5");
        assert_eq!(result(How::Difference, &[], Sum), "a:1");
    }
}
