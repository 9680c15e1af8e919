//! A released wrapper that nodes no longer use.
#![expect(deprecated, reason = "implements the deprecated type")]

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn};
use meridian_types::Millis;

use crate::MergeModule;

/// A module whose merges are independent of each other, as those of any [`MergeModule`] are.
#[derive(Debug)]
#[deprecated(note = "modules are no longer suspended; use `MergeModule`")]
pub struct Guarded(MergeModule);

impl Guarded {
    /// Wraps a module.
    #[must_use]
    pub fn new(module: MergeModule) -> Self {
        Self(module)
    }

    /// The module.
    #[must_use]
    pub fn module(&self) -> &MergeModule {
        &self.0
    }

    /// Merges siblings.
    ///
    /// # Errors
    /// Those of [`MergeFn::merge`].
    pub fn merge(&self, siblings: &[Bytes], _now: Millis) -> Result<Bytes, MergeFault> {
        self.0.merge(siblings)
    }
}
