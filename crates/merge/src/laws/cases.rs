//! Which siblings are tried together.
//!
//! Most mistakes show only between values that are nearly the same: equal time stamps with different
//! contents, two edits of one document, a value and a part of it. So values are kept in *families*, a sample
//! with what was edited from it, and mostly relatives meet.

use bytes::Bytes;
use meridian_base::random::SplitMix64;

use super::edits::edits;
use super::{Effort, Refusal};
use crate::MergeFn;

/// Samples that have a family. Of more, some are in the families of others.
const MAX_FAMILIES: usize = 64;
/// Values of a family.
const MAX_RELATIVES: usize = 48;

pub(super) struct Cases {
    families: Vec<Vec<Bytes>>,
    random: SplitMix64,
}

impl Cases {
    pub(super) fn new(
        function: &dyn MergeFn,
        samples: &[Bytes],
        effort: Effort,
    ) -> Result<Self, Refusal> {
        let mut cases = Self { families: Vec::new(), random: SplitMix64::new(effort.seed) };
        for (at, sample) in samples.iter().enumerate() {
            if let Err(fault) = function.merge(std::slice::from_ref(sample)) {
                return Err(Refusal::SampleRefused { value: sample.clone(), fault });
            }
            if at < MAX_FAMILIES {
                cases.families.push(vec![sample.clone()]);
            } else {
                cases.families[at % MAX_FAMILIES].push(sample.clone());
            }
        }
        if cases.families.is_empty() {
            return Err(Refusal::NoSamples);
        }
        if effort.edits {
            cases.edit(function);
        }
        Ok(cases)
    }

    /// Adds to each family what is one or two edits away. What the function does not take is left out: an
    /// edit may have made it something else.
    fn edit(&mut self, function: &dyn MergeFn) {
        for family in &mut self.families {
            for most in [MAX_RELATIVES / 2, MAX_RELATIVES] {
                let mut edited: Vec<Bytes> = family.iter().flat_map(|value| edits(value)).collect();
                while family.len() < most && !edited.is_empty() {
                    let value = edited.swap_remove(self.random.scaled_index(edited.len()));
                    let is_taken = || function.merge(std::slice::from_ref(&value)).is_ok();
                    if !family.contains(&value) && is_taken() {
                        family.push(value);
                    }
                }
            }
        }
    }

    /// One to three values, mostly of one family.
    pub(super) fn next_case(&mut self) -> Vec<Bytes> {
        let family = self.random.scaled_index(self.families.len());
        let size = [1, 2, 2, 3, 3, 3][self.random.scaled_index(6)];
        let mut value = || {
            let stranger = self.random.scaled_index(4) == 0;
            let family =
                if stranger { self.random.scaled_index(self.families.len()) } else { family };
            let relatives = &self.families[family];
            relatives[self.random.scaled_index(relatives.len())].clone()
        };
        (0..size).map(|_| value()).collect()
    }

    /// Lets what became of a case meet the others: replicas store merged values, and merge those.
    pub(super) fn feed_back(&mut self, function: &dyn MergeFn, case: &[Bytes]) {
        let Ok(merged) = function.merge(case) else { return };
        let family = self.random.scaled_index(self.families.len());
        let family = &mut self.families[family];
        // Edits take at most `MAX_RELATIVES`; as many answers come beside them.
        if family.len() < 2 * MAX_RELATIVES && !family.contains(&merged) {
            family.push(merged);
        }
    }

    /// The different values so far.
    pub(super) fn distinct(&self) -> Vec<Bytes> {
        let mut all = self.families.concat();
        all.sort_unstable();
        all.dedup();
        all
    }
}
