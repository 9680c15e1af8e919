//! Merge functions in Rust, of the program that a node is part of.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn};
use meridian_types::Strength;

/// Merge functions that a program gives to its nodes, by name. Tables take them as they take the ready ones
/// (`merge:<name>`).
///
/// All nodes of a cluster must have the same: one that lacks a function, or has another one under its name, gives
/// its readers other answers. What is stored is the same everywhere all the same.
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
}

impl OwnFunctions {
    /// These and one more. `meridian_merge::laws::check` finds out whether it is what it claims to be.
    #[must_use]
    pub fn with(
        mut self,
        name: &str,
        strength: Strength,
        function: impl MergeFn + 'static,
    ) -> Self {
        let function = Arc::new(function);
        self.0.insert(name.to_owned(), Own { strength, function });
        self
    }

    /// Their names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Own> {
        self.0.get(name)
    }
}

impl Own {
    /// Merges. A panic is a fault like another: the node goes on, and the siblings are stored.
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
