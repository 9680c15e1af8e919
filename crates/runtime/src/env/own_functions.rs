//! Rust merge functions that the embedding program supplies.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn};
use meridian_types::Strength;

/// Merge functions that a program registers with its nodes, by name. A table selects one like a
/// built-in function (`merge:<name>`).
///
/// All nodes must have the same functions. A node that lacks one, or has another under the same
/// name, gives its readers different results, although the stored data stays the same.
///
/// ```
/// use bytes::Bytes;
/// use meridian_merge::Strength;
/// use meridian_runtime::OwnFunctions;
///
/// let greatest = |siblings: &[Bytes]| Ok(siblings.iter().max().cloned().unwrap_or_default());
/// let functions = OwnFunctions::default().with("greatest", Strength::Lattice, greatest);
/// ```
#[derive(Clone, Default)]
pub struct OwnFunctions(BTreeMap<String, Own>);

#[derive(Clone)]
pub(crate) struct Own {
    pub(crate) strength: Strength,
    pub(crate) function: Arc<dyn MergeFn>,
    pub(crate) version: Option<String>,
}

impl OwnFunctions {
    /// Adds a function. Use `meridian_merge::laws::check` to test the strength that it claims.
    ///
    /// Any restart may change such a function, so it expires the cursors of the watches that the
    /// node has served on the function's tables. [`Self::with_versioned`] avoids that.
    #[must_use]
    pub fn with(
        mut self,
        name: &str,
        strength: Strength,
        function: impl MergeFn + 'static,
    ) -> Self {
        let function = Arc::new(function);
        self.0.insert(name.to_owned(), Own { strength, function, version: None });
        self
    }

    /// As [`Self::with`], but watch cursors stay valid until `version` changes. Change it whenever
    /// the function's results may change.
    #[must_use]
    pub fn with_versioned(
        mut self,
        name: &str,
        version: &str,
        strength: Strength,
        function: impl MergeFn + 'static,
    ) -> Self {
        let (function, version) = (Arc::new(function), Some(version.to_owned()));
        self.0.insert(name.to_owned(), Own { strength, function, version });
        self
    }

    /// The names of the functions.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Own> {
        self.0.get(name)
    }
}

impl Own {
    /// Merges the siblings. A panic counts as a fault: the node continues and the siblings stay
    /// stored.
    pub(crate) fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let merged = catch_unwind(AssertUnwindSafe(|| self.function.merge(siblings)));
        merged.unwrap_or_else(|_panic| Err(MergeFault::Crashed("it panicked".to_owned())))
    }
}

impl fmt::Debug for OwnFunctions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}
