//! A user's merge function and its sample values.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::MergeFn;
use serde::{Deserialize, Serialize};

use crate::history::Object;

/// The `merge` key of a table. Paths are relative to the scenario file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MergeSpec {
    /// The path of a script, a module or a rules file, or the name of a built-in function.
    pub function: String,
    /// A directory with one sample value per file. Default: the function's own samples.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub samples: Option<String>,
    /// What the paths lead to. The caller reads the files and sets it before a run.
    #[serde(skip)]
    pub loaded: Option<Arc<Merge>>,
}

/// A merge function that must be a lattice join, and values that it accepts.
pub struct Merge {
    /// The function.
    pub function: Arc<dyn MergeFn>,
    /// The binary module. `None` for a built-in function.
    pub module: Option<Bytes>,
    /// The values that clients write.
    pub samples: Vec<Bytes>,
}

impl Merge {
    /// The value that an object's `nth` call writes.
    pub(crate) fn sample(&self, object: Object, nth: u32) -> Option<&Bytes> {
        self.samples.get((object.number as usize + nth as usize).checked_rem(self.samples.len())?)
    }
}

impl fmt::Debug for Merge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Merge").field("samples", &self.samples.len()).finish_non_exhaustive()
    }
}

impl PartialEq for Merge {
    fn eq(&self, other: &Self) -> bool {
        (&self.module, &self.samples) == (&other.module, &other.samples)
    }
}

impl Eq for Merge {}
