//! User-defined merge functions.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::{Millis, ModuleId, Strength};

/// Lists or changes user-defined merge functions. The response lists their resulting state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MergeFunctions {
    /// Lists the functions.
    #[default]
    List,
    /// Validates a module and distributes it to all nodes.
    Register(RegisterModule),
    /// Activates a registered module.
    Promote {
        /// The function's name.
        name: String,
        /// A prefix of the module id. Empty selects the newest module.
        module: String,
        /// Needed if a table uses the function, because nodes do not try the module on its data.
        force: bool,
    },
    /// Reactivates the previous module of a function.
    Rollback {
        /// The function's name.
        name: String,
        /// As for a promotion.
        force: bool,
    },
}

/// Registers a merge module. A function's first module becomes active immediately; later modules
/// must be promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisterModule {
    /// The function's name.
    pub name: String,
    /// The WebAssembly module, the JavaScript or the rules.
    pub module: Bytes,
    /// The set of merge laws that the module must satisfy.
    pub strength: Strength,
    /// Sample values that the module must accept, in addition to those that it exports.
    pub values: Vec<Bytes>,
    /// Test cases with expected results.
    pub golden: Vec<GoldenMerge>,
    /// Check the merge laws with the samples only, without mutating them.
    pub only_samples: bool,
}

/// A test case: siblings and the exact result of merging them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GoldenMerge {
    /// The name used in error reports.
    pub name: String,
    /// The siblings.
    pub siblings: Vec<Bytes>,
    /// Their merged value.
    pub merged: Bytes,
}

/// A user-defined merge function.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FunctionView {
    /// Its name.
    pub name: String,
    /// The modules, newest first.
    pub modules: Vec<ModuleView>,
}

/// A module of a merge function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleView {
    /// The module's BLAKE3 hash.
    pub id: ModuleId,
    /// The module's size in bytes.
    pub bytes: u32,
    /// The set of merge laws that the module passed.
    pub strength: Strength,
    /// When it was registered.
    pub registered: Millis,
    /// The module's deployment state.
    pub state: ModuleState,
    /// Nodes that currently cannot run the module, with the reason.
    pub missing: BTreeMap<String, String>,
}

/// The module's deployment state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModuleState {
    /// Registered but not active.
    #[default]
    Registered,
    /// The module that reads use.
    Active,
    /// The previously active module.
    Before,
}

impl ModuleState {
    /// The name used in API responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Registered => "registered",
            Self::Active => "active",
            Self::Before => "before",
        }
    }
}
