//! Does a merge function keep the laws of what it claims to be?
//!
//! A function that breaks a law works in every demonstration and goes wrong later: two datacenters merge
//! the same values in another order and keep different answers for good. So before a function is used, it
//! is asked to merge many small values that are likely to catch it: [`samples`](Samples) that show what it
//! takes, and edits of them ([`edits`](edits::edits)): ties, two changes of one ancestor, subsets,
//! deletions, and the function's own answers fed back. Large values and many siblings follow, and then
//! unusual ones: non-ASCII text, empty and missing fields, extreme numbers and the function's own strings.
//!
//! What breaks a law is made smaller as long as it still does, and explained ([`Counterexample`]).
//!
//! Nothing here is random: a seed decides, so a finding is found again.

mod cases;
mod counterexample;
pub mod edits;
mod growth;
mod large;
mod law;
mod unusual;

#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::{MergeFault, MergeFn, Strength};

pub use counterexample::{Call, Counterexample};
pub use law::Law;

use cases::Cases;

/// What a function is checked with, besides its own [`MergeFn::samples`].
#[derive(Clone, Debug, Default)]
pub struct Samples {
    /// Values that the function must take.
    pub values: Vec<Bytes>,
    /// Siblings and what must become of them, to the byte.
    pub golden: Vec<Golden>,
}

impl Samples {
    /// All values, after the function's own.
    fn all_values(&self, function: &dyn MergeFn) -> Vec<Bytes> {
        let mut values = function.samples();
        values.extend(self.values.iter().cloned());
        values.extend(self.golden.iter().flat_map(|golden| golden.siblings.iter().cloned()));
        values
    }
}

/// Siblings and their merged value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Golden {
    /// What it is called in reports.
    pub name: String,
    /// The siblings, in the order of their dots.
    pub siblings: Vec<Bytes>,
    /// What they become.
    pub merged: Bytes,
}

/// How thorough a check is.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// How many groups of one to three siblings are tried. Each costs about ten merges. The work on
    /// large and unusual values grows with this number too.
    pub cases: u32,
    /// Decides which.
    pub seed: u64,
    /// Whether edited samples are tried. Off, the samples alone must be enough: for functions whose
    /// values have rules that an edit breaks, such as states of causal data types.
    pub edits: bool,
}

impl Default for Effort {
    /// Some ten thousand merges: milliseconds for a built-in, about a second for a module.
    fn default() -> Self {
        Self { cases: 2_000, seed: 1, edits: true }
    }
}

/// What a function that passed was tried with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// What it may be registered as.
    pub strength: Strength,
    /// Different values.
    pub values: usize,
    /// Groups of siblings.
    pub cases: u32,
    /// Golden samples that were reproduced.
    pub golden: usize,
}

/// Why a function is not what it claims to be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// There is nothing to check it with.
    #[error(
        "there are no sample values to test the function with; supply samples or export them \
         from the module"
    )]
    NoSamples,
    /// It does not take a sample.
    #[error("the function rejects its own sample {}: {fault}", counterexample::shown(.value))]
    SampleRefused {
        /// The sample.
        value: Bytes,
        /// What it said.
        fault: MergeFault,
    },
    /// A golden sample came out differently.
    #[error(
        "golden sample `{name}` produced {} instead of {}",
        counterexample::outcome(.got),
        counterexample::shown(.expected)
    )]
    Golden {
        /// Which one.
        name: String,
        /// What it should become.
        expected: Bytes,
        /// What it became.
        got: Result<Bytes, MergeFault>,
    },
    /// It breaks a law.
    #[error("{0}")]
    Broken(Box<Counterexample>),
}

/// Checks a function against the laws of a strength.
///
/// Passing proves nothing for all values; it says that thousands of small ones that catch the usual mistakes
/// did not.
///
/// # Errors
/// What speaks against the function. Nothing else follows: the function may still serve as a
/// [`Strength::Resolver`] when it fails as a [`Strength::Lattice`].
pub fn check(
    function: &dyn MergeFn,
    strength: Strength,
    samples: &Samples,
    effort: Effort,
) -> Result<Passed, Refusal> {
    for golden in &samples.golden {
        let got = function.merge(&golden.siblings);
        if got.as_ref() != Ok(&golden.merged) {
            let (name, expected) = (golden.name.clone(), golden.merged.clone());
            return Err(Refusal::Golden { name, expected, got });
        }
    }
    let values = samples.all_values(function);
    let mut cases = Cases::new(function, &values, effort)?;
    for _ in 0..effort.cases {
        let case = cases.next_case();
        if let Err(broken) = law::hold(function, strength, &case) {
            let small = counterexample::shrunk(function, strength, *broken);
            return Err(Refusal::Broken(Box::new(small)));
        }
        cases.feed_back(function, &case);
    }
    large::hold(function, strength, (&values, cases.distinct()), effort)
        .map_err(Refusal::Broken)?;
    let unusual = match effort.edits {
        true => unusual::hold(function, strength, &values, effort).map_err(Refusal::Broken)?,
        false => 0,
    };
    let golden = samples.golden.len();
    Ok(Passed { strength, values: cases.distinct().len() + unusual, cases: effort.cases, golden })
}
