//! Pages through a sorted set by score and member, which writes to other members do not shift.
//!
//! A selection can start only at a score and a rank. The cursor therefore guesses its member's rank
//! among equal scores, and each page starts one member early to check the guess.

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::{Buf, Bytes};
use meridian_crdt::typed::{Element, Selection, Span};
use meridian_service::{KeyElement, KeyOutcome};

/// The last member of the previous page.
#[derive(Clone)]
pub(super) struct ScoreCursor {
    score: f64,
    /// The number of members with that score that preceded it.
    ties: u64,
    member: Bytes,
}

impl ScoreCursor {
    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let score = bytes.try_get_f64().ok().filter(|score| !score.is_nan())?;
        Some(Self { score, ties: bytes.try_get_u64().ok()?, member: bytes })
    }

    fn encode(&self) -> Bytes {
        [&self.score.to_be_bytes()[..], &self.ties.to_be_bytes(), &self.member].concat().into()
    }

    /// Turns the selection of a first page into that of the page after this cursor.
    pub(super) fn narrow(&self, first: Selection) -> Selection {
        let (mut min, mut max) = match first.span {
            Span::Scores(min, max) => (min, max),
            _ => (Bound::Unbounded, Bound::Unbounded),
        };
        *(if first.reversed { &mut max } else { &mut min }) = Bound::Included(self.score);
        Selection {
            span: Span::Scores(min, max),
            skip: self.ties,
            count: first.count + u64::from(first.count < Selection::MAX_COUNT),
            ..first
        }
    }

    fn has_passed(&self, element: &KeyElement, reversed: bool) -> bool {
        let later = if reversed { Ordering::Less } else { Ordering::Greater };
        scored(element).is_some_and(|it| it.partial_cmp(&(self.score, &self.member)) != Some(later))
    }
}

fn scored(element: &KeyElement) -> Option<(f64, &Bytes)> {
    let Element::Scored(member, score) = &element.element else { return None };
    Some((*score, member))
}

/// Removes what the cursor has passed from the result of a selection, and sets the next cursor.
pub(super) fn turn_page(read: &mut KeyOutcome, selection: &Selection, after: Option<&ScoreCursor>) {
    let has_passed =
        |it: &&KeyElement| after.is_some_and(|after| after.has_passed(it, selection.reversed));
    let passed = read.elements.iter().take_while(has_passed).count();
    if let Some(after) = after {
        // Members with the same score were removed, so the page may have skipped others.
        if passed == 0 && after.ties > 0 {
            let ties = after.ties.saturating_sub(selection.count / 2).min(read.count);
            (read.elements, read.next) =
                (Vec::new(), Some(ScoreCursor { ties, ..after.clone() }.encode()));
            return;
        }
        if passed == 0 && read.elements.len() as u64 == selection.count {
            read.elements.pop();
        }
    }
    let reached = selection.skip.saturating_add(read.elements.len() as u64);
    let last = read.elements.last().and_then(scored).filter(|_| reached < read.count);
    read.next = last.map(|(score, member)| {
        let next = match after.filter(|after| after.score == score) {
            Some(after) if passed == read.elements.len() => {
                ScoreCursor { ties: reached - 1, ..after.clone() }
            }
            Some(_) => ScoreCursor { score, ties: reached - 1, member: member.clone() },
            None => {
                let ties =
                    read.elements.iter().filter_map(scored).filter(|it| it.0 == score).count();
                ScoreCursor { score, ties: ties as u64 - 1, member: member.clone() }
            }
        };
        next.encode()
    });
    read.elements.drain(..passed);
}
