//! Checks the laws on values that real data has and samples lack: non-ASCII text, empty and missing
//! fields, extreme numbers, and the function's own strings.
//!
//! Few of these values matter to a given function, so random edits would miss them. Instead, each
//! is put into each part of a sample. The result is merged with the sample, with values that share
//! the change but differ elsewhere, and with the next few changes of the same part.

mod changes;
mod document;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;

use self::document::{Change, Document, Part};
use super::{Counterexample, Effort, Law, counterexample, law};
use crate::json::Json;
use crate::{MergeFault, MergeFn, Strength};

const MAX_SAMPLES: usize = 16;
const MAX_PLACES: usize = 128;
const MAX_STRINGS: usize = 256;
const MAX_STRING_BYTES: usize = 64;

/// The number of nearby parts that each differ alone in a tie. All others differ together.
const NEAR_PARTS: usize = 3;

/// The merges that each of the two rounds may make, for each of [`Effort::cases`].
const MERGES_PER_CASE: [usize; 2] = [6, 4];

/// The offsets of the changes of one part that are merged with each other.
const NEIGHBOURS: [&[usize]; 5] = [&[0, 1], &[0, 2], &[0, 1, 2], &[0, 3], &[0, 4]];

type Verdict<T> = Result<T, Box<Counterexample>>;

/// Returns the number of changed samples that the function accepted.
pub(super) fn hold(
    function: &dyn MergeFn,
    strength: Strength,
    samples: &[Bytes],
    effort: Effort,
) -> Verdict<usize> {
    let mut seen = BTreeSet::new();
    let mut strings = function.strings();
    strings.retain(|text| text.len() <= MAX_STRING_BYTES && seen.insert(text.clone()));
    strings.truncate(MAX_STRINGS);

    let function = &|siblings: &[Bytes]| merge_or_crash(function, siblings);
    let read = samples.iter().filter_map(|value| Sample::read(value, function));
    let samples = Vec::from_iter(read.take(MAX_SAMPLES));
    let mut places = places(&samples, &strings);

    let [first, second] = MERGES_PER_CASE.map(|merges| merges * effort.cases as usize);
    Round { function, strength, merges: first }.change_each(&mut places)?;
    Round { function, strength, merges: second }.merge_neighbours(&places)?;
    Ok(places.iter().map(|place| place.accepted.len()).sum())
}

/// Reports a native function's panic as a module's is, so that the author sees the values.
fn merge_or_crash(function: &dyn MergeFn, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    catch_unwind(AssertUnwindSafe(|| function.merge(siblings))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(MergeFault::Crashed(text.unwrap_or("a panic").to_owned()))
    })
}

struct Sample {
    document: Document,
    /// Ordinary changes that the function accepts, each with the path of its part.
    others: Vec<(Vec<usize>, Change)>,
}

impl Sample {
    fn read(value: &[u8], function: &dyn MergeFn) -> Option<Self> {
        let document = Document::read(value)?;
        let accepted = |part: Part<'_>| {
            let change = changes::other(part.value)?;
            function.merge(&[document.changed(&[(&part.path[..], &change)])]).ok()?;
            Some((part.path, change))
        };
        let others = document.parts().into_iter().filter_map(accepted).collect();
        Some(Self { document, others })
    }
}

/// The kinds of places, the most promising first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The first part with its role.
    First,
    /// An object that gets the function's strings as new fields. Their type is a guess, so the
    /// function may fail on them in any way.
    Guess,
    Repeated,
}

/// A part of a sample, and the changes to try on it.
struct Place<'a> {
    sample: &'a Sample,
    path: Vec<usize>,
    rank: Rank,
    changes: Vec<Change>,
    /// The indices of the changes that the function accepted.
    accepted: Vec<usize>,
}

fn places<'a>(samples: &'a [Sample], strings: &[String]) -> Vec<Place<'a>> {
    let parts = samples
        .iter()
        .flat_map(|sample| sample.document.parts().into_iter().map(move |part| (sample, part)));
    let parts = Vec::from_iter(parts);
    let is_known = |name: &String| {
        parts.iter().any(|(_, it)| matches!(it.value, Json::Object(all) if all.contains_key(name)))
    };
    let is_name = |name: &String| name.chars().all(|it| it.is_alphanumeric() || "_-".contains(it));
    let unknown = Vec::from_iter(strings.iter().filter(|name| is_name(name) && !is_known(name)));

    let (mut places, mut roles) = (Vec::new(), BTreeSet::new());
    for &(sample, ref part) in &parts {
        let is_first = roles.insert((&part.role, part.value.kind()));
        let place = |rank, changes: Vec<Change>| Place {
            sample,
            path: part.path.clone(),
            rank,
            changes,
            accepted: Vec::new(),
        };
        let rank = if is_first { Rank::First } else { Rank::Repeated };
        places.push(place(rank, changes::of(part.value, strings)));
        if let (true, Json::Object(fields)) = (is_first, part.value) {
            let values = changes::of_unknown_field(fields);
            let insertions = unknown.iter().flat_map(|&name| {
                values.iter().map(move |value| Change::Insert(name.clone(), value.clone()))
            });
            places.push(place(Rank::Guess, insertions.collect()));
        }
    }
    places.retain(|place| !place.changes.is_empty());
    places.sort_by_key(|place| place.rank);
    places.truncate(MAX_PLACES);
    places
}

impl Place<'_> {
    /// The sample with one of the changes, and with `others`.
    fn value(&self, index: usize, others: &[&(Vec<usize>, Change)]) -> Bytes {
        let others = others.iter().map(|(path, change)| (&path[..], change));
        // This change comes last, because it may move the members that the paths count.
        let changes = Vec::from_iter(others.chain([(&self.path[..], &self.changes[index])]));
        self.sample.document.changed(&changes)
    }

    /// Values that have one of the changes and differ in other parts.
    fn ties(&self, index: usize) -> Vec<Bytes> {
        let mut others = Vec::from_iter(self.sample.others.iter().filter(|it| it.0 != self.path));
        others.sort_by_key(|(path, _)| {
            Reverse(path.iter().zip(&self.path).take_while(|(a, b)| a == b).count())
        });
        let (near, far) = others.split_at(others.len().min(NEAR_PARTS));
        near.chunks(1).chain([far]).map(|others| self.value(index, others)).collect()
    }
}

struct Round<'a> {
    function: &'a dyn MergeFn,
    strength: Strength,
    /// The remaining budget.
    merges: usize,
}

impl Round<'_> {
    /// Tries each change alone, with its sample and in ties. Places take turns, repeated ones last.
    fn change_each(&mut self, places: &mut [Place<'_>]) -> Verdict<()> {
        let mut turns = Vec::new();
        for (at, place) in places.iter().enumerate() {
            let is_late = place.rank == Rank::Repeated;
            turns.extend((0..place.changes.len()).map(|index| (is_late, index, at)));
        }
        turns.sort_unstable();
        for (_, index, at) in turns {
            if self.merges == 0 {
                break;
            }
            let place = &mut places[at];
            let rank = place.rank;
            let (sample, value) = (place.sample.document.changed(&[]), place.value(index, &[]));
            if value == sample || !self.check(rank, std::slice::from_ref(&value))? {
                continue;
            }
            place.accepted.push(index);
            for other in [sample].into_iter().chain(place.ties(index)) {
                if other != value {
                    self.check(rank, &[other, value.clone()])?;
                }
            }
        }
        Ok(())
    }

    fn merge_neighbours(&mut self, places: &[Place<'_>]) -> Verdict<()> {
        for offsets in NEIGHBOURS {
            let width = offsets[offsets.len() - 1] + 1;
            for place in places.iter().filter(|place| place.rank == Rank::First) {
                for window in place.accepted.windows(width) {
                    if self.merges == 0 {
                        return Ok(());
                    }
                    let values = offsets.iter().map(|&offset| place.value(window[offset], &[]));
                    self.check(place.rank, &Vec::from_iter(values))?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the function accepts the siblings. It may reject them, but not crash.
    fn check(&mut self, rank: Rank, siblings: &[Bytes]) -> Verdict<bool> {
        // About the number of merges that the laws make.
        self.merges = self.merges.saturating_sub(siblings.len().pow(2) + 1);
        let Err(found) = law::hold(self.function, self.strength, siblings) else { return Ok(true) };
        let faults = Vec::from_iter(found.calls.iter().filter_map(|it| it.outcome.as_ref().err()));
        if faults.is_empty() {
            return Err(Box::new(counterexample::shrunk(self.function, self.strength, *found)));
        }
        // A crash is not shrunk, because that could turn it into a rejection.
        let is_defect = rank != Rank::Guess && faults.iter().any(|fault| fault.is_defect());
        if is_defect {
            Err(Box::new(Counterexample { law: Law::Totality, ..*found }))
        } else {
            Ok(false)
        }
    }
}
