//! Values that break a law: made small, and told so that a person sees what is wrong.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::edits::edits;
use super::law::{self, Law};
use crate::{MergeFault, MergeFn, Strength};

/// Smaller variants that are tried until the smallest so far is told.
const MAX_TRIES: u32 = 5_000;
/// Bytes of a value that are shown.
const MAX_SHOWN: usize = 400;

/// A call of the function, and what it gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// How it was called: `merge(merge(a, b), c)`.
    pub text: String,
    /// What it gave.
    pub outcome: Result<Bytes, MergeFault>,
}

/// Values for which a law does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The law.
    pub law: Law,
    /// The siblings `a`, `b`, `c`, as many as it takes.
    pub values: Vec<Bytes>,
    /// Two calls that should have given the same.
    pub calls: [Call; 2],
}

impl Counterexample {
    /// Repeats the check to find the siblings of each call, which follow the call's text.
    #[doc(hidden)]
    #[must_use]
    pub fn siblings_of_calls(&self, function: &dyn MergeFn) -> Vec<(String, Vec<Bytes>)> {
        let seen = RefCell::new(BTreeMap::new());
        let observe = |text: &str, siblings: &[Bytes]| {
            seen.borrow_mut().insert(text.to_owned(), siblings.to_vec());
        };
        // A resolver's laws are the first of a lattice's.
        drop(law::hold_observed(function, Strength::Lattice, &self.values, &observe));
        let mut seen = seen.into_inner();
        self.calls.iter().filter_map(|call| seen.remove_entry(&call.text)).collect()
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the function is not {}", self.law.name())?;
        writeln!(f)?;
        for (name, value) in ["a", "b", "c"].iter().zip(&self.values) {
            writeln!(f, "  {name} = {}", shown(value))?;
        }
        if self.values.len() > 3 {
            writeln!(f, "  ... ({} siblings in all)", self.values.len())?;
        }
        writeln!(f)?;
        let width = self.calls.iter().map(|call| call.text.len()).max().unwrap_or_default();
        // The calls are equal if the function fails on a single value.
        let count = if self.calls[0] == self.calls[1] { 1 } else { 2 };
        for call in &self.calls[..count] {
            writeln!(f, "  {:width$} = {}", call.text, outcome(&call.outcome))?;
        }
        write!(f, "\n{}", self.law.consequence())
    }
}

/// A value for people: text as it is, other bytes escaped, long ones cut.
pub(super) fn shown(value: &[u8]) -> String {
    let part = &value[..value.len().min(MAX_SHOWN)];
    let mut text = match std::str::from_utf8(part) {
        Ok("") => "(empty)".to_owned(),
        Ok(text) if !text.contains(char::is_control) && text.trim() == text => text.to_owned(),
        Ok(text) => format!("\"{}\"", String::from_iter(text.chars().map(escaped))),
        Err(_) => format!("\"{}\"", part.escape_ascii()),
    };
    if part.len() < value.len() {
        text.push_str(&format!("... ({} bytes)", value.len()));
    }
    text
}

fn escaped(letter: char) -> String {
    match letter.is_ascii() || letter.is_control() {
        true => letter.to_string().as_bytes().escape_ascii().to_string(),
        false => letter.to_string(),
    }
}

pub(super) fn outcome(outcome: &Result<Bytes, MergeFault>) -> String {
    match outcome {
        Ok(value) => shown(value),
        Err(fault) => format!("an error: {fault}"),
    }
}

/// The smallest siblings found that break the same law.
pub(super) fn shrunk(
    function: &dyn MergeFn,
    strength: Strength,
    found: Counterexample,
) -> Counterexample {
    let mut smallest = found;
    let mut tries = 0;
    'smaller: loop {
        for values in smaller(&smallest.values) {
            tries += 1;
            if tries > MAX_TRIES {
                return smallest;
            }
            let alone = |value: &Bytes| function.merge(std::slice::from_ref(value)).is_ok();
            if !values.iter().all(alone) {
                continue;
            }
            if let Err(broken) = law::hold(function, strength, &values)
                && broken.law == smallest.law
            {
                smallest = *broken;
                continue 'smaller;
            }
        }
        return smallest;
    }
}

/// Siblings that are fewer or smaller, the greatest steps first. Each is less than the ones that it comes
/// from by [`size`], so shrinking ends.
fn smaller(values: &[Bytes]) -> Vec<Vec<Bytes>> {
    let mut all = Vec::new();
    for at in 0..values.len() {
        if values.len() > 1 {
            let mut fewer = values.to_vec();
            fewer.remove(at);
            all.push(fewer);
        }
        let others = values.iter().cloned().chain(edits(&values[at]));
        for value in others.filter(|value| size(value) < size(&values[at])) {
            // Equal values change together: what is wrong may be that they are equal.
            let changed =
                |old: &Bytes| if *old == values[at] { value.clone() } else { old.clone() };
            all.push(values.iter().map(changed).collect());
        }
    }
    // The same edit of all at once, for what must stay equal in them, such as a time.
    let edited: Vec<Vec<Bytes>> = values.iter().map(|value| edits(value)).collect();
    for nth in 0..edited.iter().map(Vec::len).min().unwrap_or_default() {
        let together: Vec<Bytes> = edited.iter().map(|edits| edits[nth].clone()).collect();
        if together.iter().zip(values).all(|(new, old)| size(new) < size(old)) {
            all.push(together);
        }
    }
    all.sort_by_cached_key(|values| (values.len(), values.iter().map(Bytes::len).sum::<usize>()));
    all
}

fn size(value: &Bytes) -> (usize, &Bytes) {
    (value.len(), value)
}
