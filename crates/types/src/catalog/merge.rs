//! Through which merge function a table's readers see concurrent values.

use serde::{Deserialize, Serialize};

use super::CatalogError;
use crate::spelling::{deserialize_from_str, is_spelling_of};

/// The merge function of a `siblings` table. What is stored stays as it was written: only readers get the
/// merged value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableMerge {
    /// Its name: what stands behind `merge:` in a policy.
    pub function: String,
    /// What readers get where it fails.
    #[serde(default)]
    pub on_fault: OnMergeFault,
}

/// What readers get of siblings that the merge function fails on.
///
/// Stored and sent: do not renumber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OnMergeFault {
    /// All of them, as if there were no function.
    #[default]
    Siblings = 1,
    /// The last written one.
    Lww = 2,
    /// An error.
    Error = 3,
}

impl OnMergeFault {
    /// All of them.
    pub const EVERY: [Self; 3] = [Self::Siblings, Self::Lww, Self::Error];

    /// The name at every door.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
            Self::Error => "error",
        }
    }
}

deserialize_from_str!(OnMergeFault);

impl std::str::FromStr for OnMergeFault {
    type Err = CatalogError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::EVERY.into_iter().find(|choice| is_spelling_of(choice.name(), text)).ok_or_else(
            || CatalogError::UnknownOption {
                option: "choice for a failed merge",
                given: text.to_owned(),
                allowed: "siblings, lww, error",
            },
        )
    }
}
