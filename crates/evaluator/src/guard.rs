//! What a put or delete requires of the versions of its key, on every policy.

use meridian_command::ValueCommand;
use meridian_service::{Precondition, ReadValue};

use crate::context;

/// A context that is a condition, and a precondition. The default admits every write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guard<'a> {
    /// The [version](context::version) that the client's context names.
    pub version: Option<u64>,
    /// The condition on the versions that readers see.
    pub precondition: Option<&'a Precondition>,
}

/// The merge of a key's siblings. A merge function cannot run during an evaluation, so the leader
/// runs it beforehand.
#[derive(Clone, Debug)]
pub struct Merged {
    /// The [version](context::serial_version) of the siblings.
    pub of: u64,
    /// What readers get for them.
    pub shown: Vec<ReadValue>,
}

/// The live values of a key.
#[derive(Clone, Copy, Debug)]
pub enum Values<'a> {
    /// Readers get them as they are.
    Shown(&'a [ReadValue]),
    /// The table has a merge function.
    Siblings {
        /// The stored values.
        stored: &'a [ReadValue],
        /// The merge of these or of earlier ones, if there is any.
        merged: Option<&'a Merged>,
    },
}

impl<'a> Guard<'a> {
    /// The guard of a command. With siblings, a context selects values and is no condition.
    #[must_use]
    pub fn of(command: &'a ValueCommand, has_siblings: bool) -> Self {
        let version = context::required(command.context.as_ref()).filter(|_| !has_siblings);
        Self { version, precondition: command.precondition.as_deref() }
    }

    /// Whether it admits every write.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.version.is_none() && self.precondition.is_none()
    }

    /// Whether a write may proceed. `None` if the values must be merged first.
    #[must_use]
    pub fn admits(&self, values: Values<'_>, is_delete: bool) -> Option<bool> {
        let (Values::Shown(stored) | Values::Siblings { stored, .. }) = values;
        if self.version.is_some_and(|required| !context::admits(required, stored, is_delete)) {
            return Some(false);
        }
        let Some(precondition) = self.precondition else { return Some(true) };
        let Values::Siblings { merged, .. } = values else {
            return Some(precondition.holds(stored));
        };
        precondition.holds_unmerged(stored).or_else(|| {
            let merged = merged.filter(|it| it.of == context::serial_version(stored))?;
            Some(precondition.holds(&merged.shown))
        })
    }
}
