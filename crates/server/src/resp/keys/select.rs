//! What the order of a key's members answers, without the others: ends, scores, ranks, and any of them.

use std::ops;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Selection, Span as Among};
use meridian_service::{KeyElement, KeyOutcome, KeyPart};

use super::Place;
use super::answer::name_of;
use super::range::{Bound, Range, Scored, Span};
use super::whole::{Then, members, pair};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// Members that are asked for by their place.
struct Wanted {
    selection: Selection,
    /// Whether they were asked for from the other end.
    turned: bool,
    /// Whether more of them may be meant than one answer has: then it answers only if it has all.
    open: bool,
}

impl Wanted {
    /// So many of a span; `None` where they are more than one answer has.
    fn of(span: Among, reversed: bool, skip: i64, count: i64) -> Option<Self> {
        let (skip, count) = (u64::try_from(skip).ok()?, u64::try_from(count).ok()?);
        let selection = Selection { span, reversed, skip, count };
        (count <= Selection::MAX_COUNT).then_some(Self { selection, turned: false, open: false })
    }

    /// As many as there are.
    fn all(span: Among, reversed: bool, skip: i64) -> Option<Self> {
        let most = i64::try_from(Selection::MAX_COUNT).unwrap_or(i64::MAX);
        Some(Self { open: true, ..Self::of(span, reversed, skip, most)? })
    }

    fn of_range(range: &Range) -> Option<Self> {
        let reversed = range.reversed;
        match (&range.span, range.limit) {
            (Span::Ranks(from, to), _) if *from >= 0 && *to >= *from => {
                Self::of(Among::All, reversed, *from, to.saturating_sub(*from).saturating_add(1))
            }
            (Span::Ranks(from, to), _) if *to < 0 && *to >= *from => {
                let count = to.saturating_sub(*from).saturating_add(1);
                let found = Self::of(Among::All, !reversed, -1 - to, count)?;
                Some(Self { turned: true, ..found })
            }
            (Span::Scores(min, max), None) => Self::all(among(min, max), reversed, 0),
            (Span::Scores(min, max), Some((skip, count))) if count < 0 => {
                Self::all(among(min, max), reversed, skip)
            }
            (Span::Scores(min, max), Some((skip, count))) => {
                Self::of(among(min, max), reversed, skip, count)
            }
            _ => None,
        }
    }

    fn of_then(then: &Then, kind: Kind, seed: u64) -> Option<Self> {
        match then {
            Then::Range(range, _) => Self::of_range(range),
            Then::CountIn(Span::Scores(min, max)) => Self::of(among(min, max), false, 0, 0),
            Then::Rank(member, reversed, _) => {
                Self::of(Among::Member(member.clone()), *reversed, 0, 1)
            }
            Then::Random(count, _) if kind != Kind::Map => {
                let (count, repeats) = (count.unwrap_or(1), count.is_some_and(|count| count < 0));
                let count = count.checked_abs()?;
                Self::of(Among::Random { seed, repeats }, false, 0, count)
            }
            _ => None,
        }
    }
}

fn among(min: &Bound<f64>, max: &Bound<f64>) -> Among {
    let bound = |bound: &Bound<f64>| match bound {
        Bound::Open => ops::Bound::Unbounded,
        Bound::In(score) => ops::Bound::Included(*score),
        Bound::Out(score) => ops::Bound::Excluded(*score),
    };
    Among::Scores(bound(min), bound(max))
}

impl Wanted {
    /// Reads the members; `None` if one answer cannot hold them.
    async fn read(
        self,
        by: &Asking<'_>,
        place: &Place,
        (key, kind): (&Bytes, Kind),
    ) -> Result<Option<KeyOutcome>, CommandError> {
        let Self { selection, turned, open } = self;
        let (skip, most) = (selection.skip, selection.count);
        let part = KeyPart::Selected(kind, selection);
        let mut found = by.read_key(place.read(key.clone(), part)).await?;
        if open && found.count.saturating_sub(skip) > most {
            return Ok(None);
        }
        if turned {
            found.elements.reverse();
        }
        Ok(Some(found))
    }
}

/// The members of a sorted set in a range; `None` where that needs all of them.
pub(super) async fn in_range(
    by: &Asking<'_>,
    place: &Place,
    key: &Bytes,
    range: &Range,
) -> Result<Option<Vec<Scored>>, CommandError> {
    let Some(wanted) = Wanted::of_range(range) else { return Ok(None) };
    let found = wanted.read(by, place, (key, Kind::SortedSet)).await?;
    Ok(found.map(|found| found.elements.into_iter().filter_map(scored).collect()))
}

/// Answers from the order of the members; `None` where that needs all of them.
pub(super) async fn selected(
    by: &Asking<'_>,
    place: &Place,
    (key, kind): (&Bytes, Kind),
    then: &Then,
    seed: u64,
) -> Result<Option<Reply>, CommandError> {
    let Some(wanted) = Wanted::of_then(then, kind, seed) else { return Ok(None) };
    let Some(mut found) = wanted.read(by, place, (key, kind)).await? else { return Ok(None) };
    Ok(Some(match then {
        Then::Range(_, with_scores) => {
            members(found.elements.into_iter().filter_map(scored).collect(), *with_scores)
        }
        Then::Rank(.., with_score) => match found.elements.pop().and_then(scored) {
            None if *with_score => Reply::NullArray,
            None => Reply::Null,
            Some((_, score)) if *with_score => {
                Reply::Array(vec![count(found.count), Reply::Double(score)])
            }
            Some(_) => count(found.count),
        },
        Then::Random(None, _) => {
            found.elements.first().map_or(Reply::Null, |element| Reply::Bulk(name_of(element)))
        }
        Then::Random(Some(_), true) => Reply::Pairs(found.elements.into_iter().map(pair).collect()),
        Then::Random(Some(_), false) => {
            let names = found.elements.iter().map(|element| Reply::Bulk(name_of(element)));
            Reply::Array(names.collect())
        }
        _ => count(found.count),
    }))
}

fn count(count: u64) -> Reply {
    Reply::count(usize::try_from(count).unwrap_or(usize::MAX))
}

fn scored(element: KeyElement) -> Option<Scored> {
    match element.element {
        Element::Scored(member, score) => Some((member, score)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Against the whole, as [`Range::of`] has it.
    #[test]
    fn a_selection_is_what_the_range_means() {
        let names = ["a", "b", "c", "d", "e"];
        let all =
            || names.iter().zip(0_u8..).map(|(name, n)| (Bytes::from(*name), f64::from(n / 2)));
        let mut order = replica(all());
        let spans = (-7..7).flat_map(|from| (-7..7).map(move |to| Span::Ranks(from, to)));
        let mut answered = 0;
        for span in spans {
            for reversed in [false, true] {
                let range = Range { span: span.clone(), reversed, limit: None };
                let Some(Wanted { selection, turned, .. }) = Wanted::of_range(&range) else {
                    continue;
                };
                answered += 1;
                let found = order(&selection, turned);
                assert_eq!(found, range.of(all().collect()), "{range:?}");
            }
        }
        assert!(answered > 50);
    }

    /// What a replica does with a selection of ranks, in few words.
    fn replica(all: impl Iterator<Item = Scored>) -> impl FnMut(&Selection, bool) -> Vec<Scored> {
        let all: Vec<_> = all.collect();
        move |selection, turned| {
            let mut all = all.clone();
            if selection.reversed {
                all.reverse();
            }
            let (skip, count) = (selection.skip, selection.count);
            let [skip, count] = [skip, count].map(|it| usize::try_from(it).unwrap());
            let mut found: Vec<_> = all.into_iter().skip(skip).take(count).collect();
            if turned {
                found.reverse();
            }
            found
        }
    }
}
