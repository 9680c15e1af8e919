//! What one request about a key did or found, as Redis's commands say it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, estimate};
use meridian_service::{
    ChangeOutcome, KeyElement, KeyOutcome, Mistyped, RequestError, StepOutcome,
};
use meridian_types::Millis;

use crate::resp::action::ExpiryShape;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::reply_budget::ReplyBudget;

/// How the outcome of a change becomes a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Changed {
    /// `OK`.
    Done,
    /// How many elements were not there before.
    Added,
    /// How many are there that were not, or show something else.
    Altered,
    /// How many were there before.
    Removed,
    /// 1 if any step was done, 0 otherwise.
    Applied,
    /// 1 if anything is new, 0 otherwise.
    AnyNew,
    /// The number that the first step left.
    Number,
    /// The score that the first step left, null if it was not done.
    Score,
    /// The value that the first step found, or null.
    Before,
}

impl Changed {
    pub(in crate::resp) fn reply(self, done: ChangeOutcome) -> Result<Reply, CommandError> {
        let count = |counts: fn(&StepOutcome) -> bool| {
            Reply::count(done.steps.iter().filter(|step| counts(step)).count())
        };
        Ok(match self {
            Self::Done => Reply::OK,
            Self::Added => count(|step| step.applied && !step.existed),
            Self::Altered => count(|step| step.changed),
            Self::Removed => count(|step| step.existed),
            Self::Applied => Reply::Integer(done.steps.iter().any(|step| step.applied).into()),
            Self::AnyNew => Reply::Integer(done.steps.iter().any(|step| step.changed).into()),
            Self::Number | Self::Score | Self::Before => {
                let first = done.steps.into_iter().next();
                let applied = first.as_ref().is_some_and(|step| step.applied);
                match (self, first.and_then(|step| step.element)) {
                    (Self::Number, Some(Element::Value(text))) => number(&text)?,
                    (Self::Score, Some(Element::Scored(_, score))) if applied => {
                        Reply::Double(score)
                    }
                    (Self::Before, Some(Element::Value(value))) => Reply::Bulk(value),
                    (Self::Score | Self::Before, _) => Reply::Null,
                    _ => return Err(CommandError::OtherOutcome),
                }
            }
        })
    }
}

fn number(text: &Bytes) -> Result<Reply, CommandError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    // More than 64 bits: what several datacenters counted at the same time. Redis has no such number.
    number.map(Reply::Integer).ok_or(CommandError::Overflow)
}

/// How a key that was read becomes a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Found {
    /// Redis' word for what it is.
    Type,
    /// Until when it lives.
    Expiry(ExpiryShape),
    /// How many elements it has, if it is this.
    Count(Kind),
    /// 1 if there is the element that was asked for.
    Present,
    /// For each name, 1 or 0.
    EachPresent(Vec<Bytes>),
    /// The value or score of the element, or null.
    One,
    /// The length of the value.
    Length,
    /// For each name its value or score, or null.
    Each(Vec<Bytes>),
    /// The part of the value between two places, as `GETRANGE` has them.
    Slice(i64, i64),
    /// The error for an invalid increment, now that the key's type is known to fit.
    NotAFloat,
}

impl Found {
    pub(in crate::resp) fn reply(
        self,
        key: KeyOutcome,
        now: Millis,
    ) -> Result<Reply, CommandError> {
        Ok(match self {
            Self::Type => Reply::Simple(key.kind.map_or("none", type_name)),
            Self::Expiry(shape) => Reply::Integer(match (key.kind, key.expires) {
                (None, _) => -2,
                (Some(_), None) => -1,
                (Some(_), Some(at)) => shape.show(at, now),
            }),
            Self::Count(kind) if key.kind.is_some_and(|is| is != kind) => {
                return Err(RequestError::from(Mistyped::OtherKind).into());
            }
            Self::Count(_) => Reply::Integer(i64::try_from(key.count).unwrap_or(i64::MAX)),
            Self::NotAFloat => return Err(CommandError::NotAFloat),
            Self::Present => Reply::Integer((!key.elements.is_empty()).into()),
            Self::One => named(key.elements).pop().map_or(Reply::Null, |(_, value)| value),
            Self::Length => Reply::count(text_of(key).len()),
            Self::Slice(from, to) => Reply::Bulk(slice(&text_of(key), from, to)),
            Self::EachPresent(names) => {
                let found = by_name(key.elements);
                let there = |name| Reply::Integer(found.contains_key(name).into());
                Reply::Array(names.iter().map(there).collect())
            }
            Self::Each(names) => {
                let found = by_name(key.elements);
                let mut budget = ReplyBudget::default();
                let one = |name| budget.admit(found.get(name).cloned().unwrap_or(Reply::Null));
                Reply::Array(names.iter().map(one).collect::<Result<_, _>>()?)
            }
        })
    }
}

fn text_of(key: KeyOutcome) -> Bytes {
    match key.elements.into_iter().next() {
        Some(KeyElement { element: Element::Value(text), .. }) => text,
        _ => Bytes::new(),
    }
}

/// The field or member of an element.
pub(super) fn name_of(element: &KeyElement) -> Bytes {
    match (&element.field, &element.element) {
        (Some(field), _) => field.clone(),
        (None, Element::Member(member) | Element::Scored(member, _)) => member.clone(),
        (None, _) => Bytes::new(),
    }
}

fn by_name(elements: Vec<KeyElement>) -> BTreeMap<Bytes, Reply> {
    named(elements).into_iter().collect()
}

/// What elements show, by their names. A field that holds more than a value is one of them, with all of that.
pub(super) fn named(elements: Vec<KeyElement>) -> Vec<(Bytes, Reply)> {
    let mut named = Vec::with_capacity(elements.len());
    let mut elements = elements.into_iter().peekable();
    while let Some(element) = elements.next() {
        let name = name_of(&element);
        if element.field.is_none() || matches!(element.element, Element::Value(_)) {
            named.push((name, shown(element)));
            continue;
        }
        let mut all = vec![element];
        while let Some(next) = elements.next_if(|next| next.field.as_ref() == Some(&name)) {
            all.push(next);
        }
        named.push((name, held(all)));
    }
    named
}

/// What a field holds that is no value, as the command that reads such a key would show it.
fn held(elements: Vec<KeyElement>) -> Reply {
    match elements.first().map(|first| &first.element) {
        Some(Element::Member(_)) => Reply::Set(elements.into_iter().map(shown).collect()),
        Some(Element::Scored(..)) => {
            let pair = |it: KeyElement| match it.element {
                Element::Scored(member, score) => Some((Reply::Bulk(member), Reply::Double(score))),
                _ => None,
            };
            Reply::Pairs(elements.into_iter().filter_map(pair).collect())
        }
        Some(Element::Registers(..)) => {
            let rows = elements.iter().filter_map(|it| match &it.element {
                Element::Registers(_, registers) => Some(&**registers),
                _ => None,
            });
            Reply::Integer(i64::try_from(estimate(rows)).unwrap_or(i64::MAX))
        }
        _ => elements.into_iter().next().map_or(Reply::Null, shown),
    }
}

/// A value or a score.
pub(super) fn shown(element: KeyElement) -> Reply {
    match element.element {
        Element::Value(value) | Element::Member(value) => Reply::Bulk(value),
        Element::Scored(_, score) => Reply::Double(score),
        Element::Versions(versions) => {
            Reply::Array(versions.into_iter().map(Reply::Bulk).collect())
        }
        Element::On => Reply::Integer(1),
        Element::Registers(_, registers) => Reply::Bulk(registers.to_bytes()),
    }
}

/// What other doors offer besides has the name of what it is most like.
pub(super) fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Value | Kind::MvRegister | Kind::Flag | Kind::GCounter | Kind::HyperLogLog => {
            "string"
        }
        Kind::Set | Kind::GSet => "set",
        Kind::Map => "hash",
        Kind::SortedSet => "zset",
    }
}

/// The bytes from one place to another, both included; negative places count from the end.
fn slice(text: &Bytes, from: i64, to: i64) -> Bytes {
    // Unlike in a range of ranks, an end before the beginning means the first byte.
    let first = -i64::try_from(text.len()).unwrap_or(i64::MAX);
    let is_backwards = from < 0 && to < 0 && from > to;
    match super::range::places(from, to.max(first), text.len()) {
        Some((from, to)) if !is_backwards => text.slice(from..to),
        _ => Bytes::new(),
    }
}

/// A score as Redis writes it in RESP2, and in the values of hashes.
pub(in crate::resp) fn score_text(score: f64) -> String {
    if score.is_infinite() {
        return if score > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    score.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_count_from_both_ends() {
        let text = Bytes::from_static(b"This is a string");
        let part = |from, to| slice(&text, from, to);
        assert_eq!(part(0, 3), "This");
        assert_eq!(part(-3, -1), "ing");
        assert_eq!(part(0, -1), text);
        assert_eq!(part(10, 100), "string");
        assert_eq!(part(5, 3), "");
        assert_eq!((part(0, -100), part(-50, -100)), ("T".into(), "".into()));
    }

    #[test]
    fn scores_are_written_as_redis_does() {
        assert_eq!(score_text(3.0), "3");
        assert_eq!(score_text(-0.5), "-0.5");
        assert_eq!(score_text(f64::INFINITY), "inf");
    }
}
