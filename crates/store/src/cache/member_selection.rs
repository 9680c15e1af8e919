//! Members of one set or sorted set in their order, and what is selected of them.
//!
//! A set has none that anybody could see: its members lie in the order of their hashes.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use bytes::Bytes;
use meridian_crdt::typed::{Element, Selected, Selection, Span};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::ranked_list::{Member, Ranked};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) ranked: Ranked,
    pub(super) shape: Shape,
}

/// What the members of an index stand for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shape {
    #[default]
    Names,
    Scores,
    /// The positions of a list's elements.
    Positions,
}

/// Where an element lies among others of its kind; `None` for what is no member.
pub(crate) fn place_of(element: &Element) -> Option<Member> {
    match element {
        Element::Member(name) => Some((xxh3_64(name), name.to_vec().into())),
        Element::Scored(name, score) => Some((by_score(*score), name.to_vec().into())),
        Element::Value(position) => {
            let (first, rest) = position.split_first_chunk()?;
            Some((u64::from_be_bytes(*first), rest.into()))
        }
        _ => None,
    }
}

const SIGN: u64 = 1 << 63;

/// Numbers in the order of scores. Of the two zeros one is stored, and the other one asked for at times.
pub(super) fn by_score(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn score_of(place: u64) -> f64 {
    f64::from_bits(if place & SIGN == 0 { !place } else { place & !SIGN })
}

/// So many different ranks below `len` (Floyd's sampling): all sets of them are equally likely.
fn any_of(len: usize, count: usize, seed: u64) -> BTreeSet<usize> {
    let (mut random, mut ranks) = (seed, BTreeSet::new());
    for last in len.saturating_sub(count)..len {
        random = xxh3_64(&random.to_be_bytes());
        let rank = usize::try_from(random % (last as u64 + 1)).unwrap_or(last);
        if !ranks.insert(rank) {
            ranks.insert(last);
        }
    }
    ranks
}

impl Members {
    pub(crate) fn insert(&mut self, member: Member, element: &Element) {
        self.shape = match element {
            Element::Scored(..) => Shape::Scores,
            Element::Value(_) => Shape::Positions,
            _ => Shape::Names,
        };
        self.ranked.insert(member);
    }

    /// What they take of memory, about, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.ranked.bytes()
    }

    fn element(&self, (place, name): &Member) -> Element {
        match self.shape {
            Shape::Names => Element::Member(Bytes::copy_from_slice(name)),
            Shape::Scores => Element::Scored(Bytes::copy_from_slice(name), score_of(*place)),
            Shape::Positions => Element::Value([&place.to_be_bytes()[..], name].concat().into()),
        }
    }

    /// How many lie before a score; with those that have it, if asked for.
    fn before(&self, score: f64, with_equal: bool) -> usize {
        self.ranked.rank_of(&(by_score(score) + u64::from(with_equal), Box::default()))
    }

    pub(super) fn between(&self, min: &Bound<f64>, max: &Bound<f64>) -> Range<usize> {
        let start = match min {
            Bound::Unbounded => 0,
            Bound::Included(score) => self.before(*score, false),
            Bound::Excluded(score) => self.before(*score, true),
        };
        let end = match max {
            Bound::Unbounded => self.ranked.len(),
            Bound::Included(score) => self.before(*score, true),
            Bound::Excluded(score) => self.before(*score, false),
        };
        start..end.max(start)
    }

    /// What a selection finds. Who asks for one member has to say what is there under its name.
    pub(crate) fn select(&self, selection: &Selection, named: Option<&Element>) -> Selected {
        let Selection { span, reversed, skip, count } = selection;
        let len = self.ranked.len();
        let count = usize::try_from((*count).min(Selection::MAX_COUNT)).unwrap_or(usize::MAX);
        let range = match span {
            Span::All => 0..len,
            Span::Scores(min, max) => self.between(min, max),
            Span::Member(_) => {
                let Some(place) = named.and_then(place_of) else { return Selected::default() };
                let before = self.ranked.rank_of(&place);
                let count = if *reversed { len.saturating_sub(before + 1) } else { before };
                return Selected {
                    members: named.cloned().into_iter().collect(),
                    count: count as u64,
                };
            }
            Span::Random { seed, repeats } => {
                let ranks: Vec<usize> = match repeats {
                    false => any_of(len, count, *seed).into_iter().collect(),
                    true if len == 0 => Vec::new(),
                    true => {
                        let any =
                            |n: usize| xxh3_64_with_seed(&n.to_be_bytes(), *seed) % len as u64;
                        (0..count).filter_map(|n| usize::try_from(any(n)).ok()).collect()
                    }
                };
                let one = |rank| self.ranked.from(rank).next().map(|member| self.element(member));
                let members = ranks.into_iter().filter_map(one).collect();
                return Selected { members, count: len as u64 };
            }
        };
        let skip = usize::try_from(*skip).unwrap_or(usize::MAX);
        let wanted = match reversed {
            false => {
                let start = range.start.saturating_add(skip).min(range.end);
                start..start.saturating_add(count).min(range.end)
            }
            true => {
                let end = range.end.saturating_sub(skip).max(range.start);
                end.saturating_sub(count).max(range.start)..end
            }
        };
        let members = self.ranked.from(wanted.start).take(wanted.len());
        let mut members: Vec<_> = members.map(|member| self.element(member)).collect();
        if *reversed {
            members.reverse();
        }
        Selected { members, count: range.len() as u64 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn scored(members: &[(&'static str, f64)]) -> Members {
        let mut all = Members::default();
        members.iter().for_each(|(name, score)| {
            let element = Element::Scored(Bytes::from_static(name.as_bytes()), *score);
            all.insert(place_of(&element).unwrap(), &element);
        });
        all
    }

    fn names(selected: &Selected) -> String {
        let name = |element: &Element| match element {
            Element::Scored(name, _) | Element::Member(name) => {
                String::from_utf8(name.to_vec()).unwrap()
            }
            other => panic!("{other:?}"),
        };
        selected.members.iter().map(name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn scores_have_an_order_and_come_back() {
        let scores = [f64::NEG_INFINITY, -2.5, -0.1, 0.0, 1e-9, 3.0, f64::INFINITY];
        assert!(scores.map(by_score).is_sorted_by(|one, next| one < next));
        assert_eq!(scores.map(|score| score_of(by_score(score))), scores);
        assert_eq!(by_score(-0.0), by_score(0.0));
    }

    #[test]
    fn parts_are_selected_from_both_ends() {
        let all = scored(&[("c", 3.0), ("a", -1.0), ("b", 2.0), ("bb", 2.0), ("z", f64::INFINITY)]);
        let select = |span: &Span, reversed, skip, count| {
            let span = span.clone();
            let selected = all.select(&Selection { span, reversed, skip, count }, None);
            (names(&selected), selected.count)
        };
        let some = |names: &str, count| (names.to_owned(), count);
        assert_eq!(select(&Span::All, false, 0, 9), some("a b bb c z", 5));
        assert_eq!(select(&Span::All, false, 1, 2), some("b bb", 5));
        assert_eq!(select(&Span::All, true, 1, 2), some("c bb", 5));
        assert_eq!(select(&Span::All, true, 4, 9), some("a", 5));
        assert_eq!(select(&Span::All, true, 9, 9), some("", 5));
        assert_eq!(select(&Span::All, false, 9, 9), some("", 5));
        let scores = Span::Scores(Bound::Excluded(-1.0), Bound::Included(2.0));
        assert_eq!(select(&scores, false, 0, 9), some("b bb", 2));
        assert_eq!(select(&scores, true, 1, 9), some("b", 2));
        let scores = Span::Scores(Bound::Included(2.0), Bound::Excluded(f64::INFINITY));
        assert_eq!(select(&scores, false, 0, 0), some("", 3));
        let none = Span::Scores(Bound::Included(3.0), Bound::Included(2.0));
        assert_eq!(select(&none, true, 0, 9), some("", 0));
        let bb = Element::Scored(Bytes::from_static(b"bb"), 2.0);
        for (reversed, before) in [(false, 2), (true, 2)] {
            let span = Span::Member(Bytes::from_static(b"bb"));
            let one = Selection { span, reversed, skip: 0, count: 1 };
            let selected = all.select(&one, Some(&bb));
            assert_eq!((names(&selected), selected.count), some("bb", before));
            assert_eq!(all.select(&one, None), Selected::default());
        }
    }

    /// Each pair of five, about as often as the others.
    #[test]
    fn every_choice_is_equally_likely() {
        let all = scored(&[("a", 0.0), ("b", 0.0), ("c", 0.0), ("d", 0.0), ("e", 0.0)]);
        let mut counts = BTreeMap::<String, u32>::new();
        for seed in 0..20_000 {
            let span = Span::Random { seed, repeats: false };
            let any = Selection { span, reversed: false, skip: 0, count: 2 };
            *counts.entry(names(&all.select(&any, None))).or_default() += 1;
        }
        assert_eq!(counts.len(), 10);
        assert!(counts.values().all(|count| (1_800..2_200).contains(count)), "{counts:?}");
        let span = Span::Random { seed: 1, repeats: true };
        let many = Selection { span, reversed: false, skip: 0, count: 50 };
        assert_eq!(all.select(&many, None).members.len(), 50);
    }
}
