//! Ranges of a sorted set: by rank, by score or by member.

use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};

use meridian_crdt::typed::{Selection, Span};

use super::prelude::*;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Interval {
    /// Both ends are inclusive, and negative ranks count from the end.
    Ranks(i64, i64),
    Scores(Bound<f64>, Bound<f64>),
    Lex(Bound<Bytes>, Bound<Bytes>),
    Empty,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SortedRange {
    pub(crate) span: Interval,
    pub(crate) reversed: bool,
    /// The offset and count of `LIMIT`. A negative count takes all.
    pub(crate) limit: Option<(i64, i64)>,
}

/// A member and its score.
pub(crate) type Scored = (Bytes, f64);

/// The order of a sorted set: by score, then by the member's bytes.
pub(crate) fn score_order(a: &Scored, b: &Scored) -> Ordering {
    a.1.total_cmp(&b.1).then_with(|| a.0.cmp(&b.0))
}

pub(crate) fn scored_members(elements: impl IntoIterator<Item = KeyElement>) -> Vec<Scored> {
    let one = |element: KeyElement| match element.element {
        Element::Scored(member, score) => Some((member, score)),
        _ => None,
    };
    elements.into_iter().filter_map(one).collect()
}

impl SortedRange {
    pub(crate) fn all(span: Interval) -> Self {
        Self { span, reversed: false, limit: None }
    }

    /// Selects the range from all members, which may be in any order.
    pub(crate) fn of(&self, mut members: Vec<Scored>) -> Vec<Scored> {
        members.retain(|(member, score)| match &self.span {
            Interval::Ranks(..) => true,
            Interval::Scores(min, max) => (*min, *max).contains(score),
            Interval::Lex(min, max) => {
                RangeBounds::<Bytes>::contains(&(min.as_ref(), max.as_ref()), member)
            }
            Interval::Empty => false,
        });
        members.sort_unstable_by(score_order);
        if self.reversed {
            members.reverse();
        }
        if let Interval::Ranks(from, to) = self.span {
            return match resolve_indexes(from, to, members.len()) {
                Some((from, to)) => members.drain(from..to).collect(),
                None => Vec::new(),
            };
        }
        let Some((offset, count)) = self.limit else { return members };
        let Ok(offset) = usize::try_from(offset) else { return Vec::new() };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        members.into_iter().skip(offset).take(count).collect()
    }

    /// The range as a read of the key's index, which may start at the other end. A count of
    /// `u64::MAX` stands for all members of the span.
    pub(super) fn selection(&self) -> Option<Selection> {
        let length = |from: i64, to: i64| to.saturating_sub(from).saturating_add(1);
        let (span, reversed, (skip, count)) = match self.span {
            Interval::Ranks(from, to) if from >= 0 && to >= from => {
                (Span::All, self.reversed, (from, length(from, to)))
            }
            Interval::Ranks(from, to) if to < 0 && to >= from => {
                (Span::All, !self.reversed, (-1 - to, length(from, to)))
            }
            // A partial index can serve either end of these.
            Interval::Scores(
                Bound::Included(f64::NEG_INFINITY),
                Bound::Included(f64::INFINITY),
            ) => (Span::All, self.reversed, self.limit.unwrap_or((0, -1))),
            Interval::Scores(min, max) => {
                (Span::Scores(min, max), self.reversed, self.limit.unwrap_or((0, -1)))
            }
            _ => return None,
        };
        let (skip, count) = (u64::try_from(skip).ok()?, u64::try_from(count).unwrap_or(u64::MAX));
        Some(Selection { span, reversed, skip, count })
    }

    /// Whether it selects nothing from any set.
    pub(super) fn is_empty(&self) -> bool {
        self.span == Interval::Empty || self.limit.is_some_and(|(offset, _)| offset < 0)
    }

    /// Whether it selects all members of any set.
    pub(super) fn is_everything(&self) -> bool {
        use Bound::Unbounded;
        matches!(self.span, Interval::Ranks(0, -1) | Interval::Lex(Unbounded, Unbounded))
            && self.limit.is_none()
    }
}

/// Converts inclusive indexes, of which negative ones count from the end, to a half-open range.
/// `None` if that is empty.
pub(crate) fn resolve_indexes(from: i64, to: i64, len: usize) -> Option<(usize, usize)> {
    let len = i64::try_from(len).ok()?;
    let index = |index: i64| if index < 0 { (len + index).max(0) } else { index };
    // An end before the first element selects nothing.
    let (from, to) = (index(from), if to < -len { -1 } else { index(to) });
    let end = to.saturating_add(1).min(len);
    (from < end).then_some((usize::try_from(from).ok()?, usize::try_from(end).ok()?))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn members() -> Vec<Scored> {
        let member = |(name, score): (&'static str, f64)| (Bytes::from(name), score);
        [("c", 3.0), ("a", 1.0), ("b", 2.0), ("bb", 2.0), ("z", f64::INFINITY)].map(member).into()
    }

    fn names(range: &SortedRange) -> String {
        let names = range.of(members()).into_iter();
        names
            .map(|(name, _)| String::from_utf8(name.to_vec()).unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn ranges_mean_what_redis_means() {
        let ranks = |from, to| names(&SortedRange::all(Interval::Ranks(from, to)));
        assert_eq!(ranks(0, -1), "a b bb c z");
        assert_eq!(ranks(1, 2), "b bb");
        assert_eq!(ranks(-2, 100), "c z");
        assert_eq!(ranks(3, 1), "");
        assert_eq!(ranks(0, -100), "");
        let scores = Interval::Scores(Bound::Excluded(1.0), Bound::Included(3.0));
        assert_eq!(names(&SortedRange::all(scores.clone())), "b bb c");
        let limited = SortedRange { span: scores, reversed: true, limit: Some((1, 1)) };
        assert_eq!(names(&limited), "bb");
        let lex =
            Interval::Lex(Bound::Included(Bytes::from("b")), Bound::Excluded(Bytes::from("c")));
        assert_eq!(names(&SortedRange::all(lex)), "b bb");
        assert_eq!(
            names(&SortedRange {
                limit: Some((3, -1)),
                ..SortedRange::all(Interval::Lex(Bound::Unbounded, Bound::Unbounded))
            }),
            "c z"
        );
    }

    #[test]
    fn a_selection_is_what_the_range_means() {
        let names = ["a", "b", "c", "d", "e"];
        let all =
            || names.iter().zip(0_u8..).map(|(name, n)| (Bytes::from(*name), f64::from(n / 2)));
        let mut order = replica(all());
        let spans = (-7..7).flat_map(|from| (-7..7).map(move |to| Interval::Ranks(from, to)));
        let mut answered = 0;
        for span in spans {
            for reversed in [false, true] {
                let range = SortedRange { span: span.clone(), reversed, limit: None };
                let Some(selection) = range.selection() else {
                    continue;
                };
                answered += 1;
                let found = order(&selection, selection.reversed != reversed);
                assert_eq!(found, range.of(all().collect()), "{range:?}");
            }
        }
        assert!(answered > 50);
    }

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
