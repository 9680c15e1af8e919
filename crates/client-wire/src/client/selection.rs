//! Members that are selected by their place, both ways: for clients, and between replicas.

use std::ops::Bound;

use meridian_crdt::typed::{Kind, Selected, Selection, Span};

use super::Malformed;
use super::typed::{kind_number, kind_of};
use crate::v1;
use crate::v1::selection::{Chance, ScoreRange, Span as Among};

fn bound(bound: Bound<f64>) -> (Option<f64>, bool) {
    match bound {
        Bound::Unbounded => (None, false),
        Bound::Included(score) => (Some(score), false),
        Bound::Excluded(score) => (Some(score), true),
    }
}

fn bound_of(score: Option<f64>, is_out: bool) -> Bound<f64> {
    match (score, is_out) {
        (None, _) => Bound::Unbounded,
        (Some(score), false) => Bound::Included(score),
        (Some(score), true) => Bound::Excluded(score),
    }
}

impl From<(Kind, Selection)> for v1::Selection {
    fn from((kind, selection): (Kind, Selection)) -> Self {
        let Selection { span, reversed, skip, count } = selection;
        let span = match span {
            Span::All => None,
            Span::Scores(min, max) => {
                let ((min, above_min), (max, below_max)) = (bound(min), bound(max));
                Some(Among::Scores(ScoreRange { min, max, above_min, below_max }))
            }
            Span::Member(name) => Some(Among::Member(name)),
            Span::Random { seed, repeats } => Some(Among::Chance(Chance { seed, repeats })),
        };
        Self { kind: kind_number(Some(kind)), span, reversed, skip, count }
    }
}

impl TryFrom<v1::Selection> for (Kind, Selection) {
    type Error = Malformed;

    fn try_from(selection: v1::Selection) -> Result<Self, Malformed> {
        let v1::Selection { kind, span, reversed, skip, count } = selection;
        let kind = kind_of(kind).ok().flatten().ok_or(Malformed { what: "kind of a selection" })?;
        let span = match span {
            None => Span::All,
            Some(Among::Scores(ScoreRange { min, max, above_min, below_max })) => {
                Span::Scores(bound_of(min, above_min), bound_of(max, below_max))
            }
            Some(Among::Member(name)) => Span::Member(name),
            Some(Among::Chance(Chance { seed, repeats })) => Span::Random { seed, repeats },
        };
        Ok((kind, Selection { span, reversed, skip, count }))
    }
}

impl From<Selected> for v1::Selected {
    fn from(selected: Selected) -> Self {
        let members = selected.members.into_iter().map(Into::into).collect();
        Self { members, count: selected.count }
    }
}

impl TryFrom<v1::Selected> for Selected {
    type Error = Malformed;

    fn try_from(selected: v1::Selected) -> Result<Self, Malformed> {
        let members = selected.members.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        Ok(Self { members: members?, count: selected.count })
    }
}
