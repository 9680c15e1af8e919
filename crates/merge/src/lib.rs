//! Merge functions: how an application says what one value its concurrent values are.
//!
//! Two clients write a key without having seen each other. The store keeps both values, as siblings.
//! A [`MergeFn`] makes one value of them: bytes in, bytes out, nothing else. [`builtin`] has ready
//! ones by name; [`Rules`] describe one for JSON; with the feature `crdts` any `CvRDT` of that crate is one; `merge-wasm` runs those
//! that users bring.
//!
//! ```
//! use bytes::Bytes;
//! use meridian_merge::{builtin, resolve};
//!
//! let merge = builtin("deep-merge-json").unwrap();
//! let siblings = [r#"{"milk":1}"#, r#"{"bread":2}"#].map(Bytes::from);
//! assert_eq!(resolve(merge, &siblings).unwrap(), r#"{"bread":2,"milk":1}"#);
//! ```
//!
//! Functions come in two strengths ([`Strength`]). A *resolver* answers readers: it must be
//! deterministic, no more, because what is stored stays as it is. A *lattice* may also shrink what
//! is stored, on many replicas in many orders, so it has laws to keep. [`laws::check`] looks for values
//! that break them, and shrinks what it finds until a person can read it.
//!
//! Knows: values as bytes, what a merge may do and how it may fail, the laws and how to test them.
//! Must not know: replicas, storage, tables, how a function was written or where it runs.
#![deny(missing_docs)]

mod builtin;
#[cfg(feature = "crdts")]
mod cvrdt;
mod difference;
mod fault;
mod json;
pub mod laws;
mod log;
mod number;
mod rules;
mod scalar;
mod time;

use bytes::Bytes;

#[cfg(feature = "documents")]
#[doc(hidden)]
pub use builtin::automerge::{compact_automerge, compact_automerge_within};
pub use builtin::{BUILTINS, Builtin, builtin, builtins};
#[cfg(feature = "crdts")]
pub use cvrdt::StateMerge;
#[doc(hidden)]
pub use difference::difference;
pub use fault::MergeFault;
pub use log::Log;
pub use meridian_types::Strength;
pub use rules::{Rules, RulesError};
pub use time::read_time;

/// Makes one value of concurrent ones.
///
/// Must be deterministic: equal siblings in equal order give equal bytes, on every node and in every
/// version of the program, so no clock, randomness or iteration over a randomly seeded map.
pub trait MergeFn: Send + Sync {
    /// Merges the live siblings of a key, sorted by their dots: the order is the same on every
    /// replica and means nothing else. There is at least one, and no two have equal bytes, except
    /// where [`laws::check`] asks whether that would matter.
    ///
    /// # Errors
    /// Why there is no merged value. The siblings stay as they are, stored and readable.
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault>;

    /// Decides whether a put may add its value to the one that a key has. It may refuse more than
    /// [`Self::merge`], which must also cope with what is stored already.
    ///
    /// # Errors
    /// Why the values do not belong together.
    fn admit(&self, values: &[Bytes]) -> Result<(), MergeFault> {
        self.merge(values).map(drop)
    }

    /// Values that show what the function takes. [`laws::check`] begins with them.
    fn samples(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Strings in the function's code, such as its literals and the names of the fields that it
    /// reads. [`laws::check`] tries them as values and as field names. It uses a bounded number, so
    /// the likeliest come first.
    fn strings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether it must merge all values that it accepts one by one. Rules cannot know from one
    /// value whether the others are of its kind.
    fn is_total(&self) -> bool {
        true
    }

    /// A number of items at which careless code crashes in the function's language, if there is one.
    fn critical_items(&self) -> Option<usize> {
        None
    }

    /// Repeats a merge with logging on, and returns what was logged, also if the merge fails.
    ///
    /// Only debugging tools call this. [`Self::merge`] keeps no log, so nodes do not pay for one.
    fn log(&self, _siblings: &[Bytes]) -> Log {
        Log::default()
    }
}

impl<F> MergeFn for F
where
    F: Fn(&[Bytes]) -> Result<Bytes, MergeFault> + Send + Sync,
{
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        self(siblings)
    }
}

/// What a reader gets of siblings: one that is alone as it is, several merged.
///
/// # Errors
/// Those of [`MergeFn::merge`], and [`MergeFault::NotUnderstood`] where there is no sibling at all.
pub fn resolve(function: &dyn MergeFn, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    match siblings {
        [] => Err(MergeFault::NotUnderstood("there is no value to merge".into())),
        [alone] => Ok(alone.clone()),
        several => function.merge(several),
    }
}
