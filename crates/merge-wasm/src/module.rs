//! A registered merge function: WebAssembly, or a rules file that is stored and versioned alike.

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn, Rules};
use meridian_types::ModuleId;

use crate::abi::{self, ABI_VERSION};
use crate::limits::Limits;
use crate::wasm::Wasm;

/// The fuel that rules are charged per input byte. It only counts towards the budget of a law check.
const RULES_FUEL_PER_BYTE: u64 = 20;

/// The identity of these bytes, whether they are a module or not.
#[must_use]
pub fn module_id(wasm: &[u8]) -> ModuleId {
    ModuleId(*blake3::hash(wasm).as_bytes())
}

/// Bytes that are no merge function. Nothing was kept of them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ModuleError {
    /// It is larger than modules may be.
    #[error("the module is {bytes} bytes; the limit is {most}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        most: usize,
    },
    /// It is neither supported WebAssembly nor a valid rules file.
    #[error("invalid or unsupported module: {0}")]
    Invalid(String),
    /// It wants something from outside. A merge may depend on the siblings and on nothing else.
    #[error("the module imports {0}; merge modules must not have imports")]
    Imports(String),
    /// A part of the interface is missing, or has another type.
    #[error("the module does not export {0}")]
    Missing(&'static str),
    /// It was made for another version of the interface.
    #[error("the module uses ABI version {found}, but this node supports version {ABI_VERSION}")]
    OtherAbi {
        /// Its version.
        found: i32,
    },
    /// It fails before it was given anything to merge.
    #[error("cannot instantiate the module: {0}")]
    Unusable(MergeFault),
}

/// A merge function that a user supplied.
#[derive(Debug)]
pub struct MergeModule {
    id: ModuleId,
    limits: Limits,
    code: Code,
}

#[derive(Debug)]
enum Code {
    Wasm(Wasm),
    Rules(Rules),
}

impl MergeModule {
    /// Loads a binary WebAssembly module or a file of [`Rules`].
    ///
    /// # Errors
    /// Why these bytes are no merge function.
    pub fn new(source: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        if source.len() > limits.module_bytes {
            return Err(ModuleError::TooLarge { bytes: source.len(), most: limits.module_bytes });
        }
        let code = if Rules::detect(source) {
            Code::Rules(Rules::parse(source).map_err(|why| ModuleError::Invalid(why.to_string()))?)
        } else {
            Code::Wasm(Wasm::new(source, limits)?)
        };
        Ok(Self { id: module_id(source), limits, code })
    }

    /// Its identity.
    #[must_use]
    pub fn id(&self) -> ModuleId {
        self.id
    }

    /// The limits that it runs in.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// The names of its exports. Rules have none.
    pub fn exports(&self) -> impl Iterator<Item = &str> {
        let exports = match &self.code {
            Code::Wasm(wasm) => Some(wasm.exports()),
            Code::Rules(_) => None,
        };
        exports.into_iter().flatten()
    }

    /// Merges, and says how much fuel that took.
    ///
    /// # Errors
    /// Those of [`MergeFn::merge`].
    pub fn merge_measured(&self, siblings: &[Bytes]) -> Result<(Bytes, u64), MergeFault> {
        self.merge_within(siblings, self.limits.fuel)
    }

    /// As [`Self::merge_measured`], with this much fuel.
    pub(crate) fn merge_within(
        &self,
        siblings: &[Bytes],
        fuel: u64,
    ) -> Result<(Bytes, u64), MergeFault> {
        let (bytes, most) = (abi::list_bytes(siblings), self.limits.input_bytes);
        if bytes > most {
            return Err(MergeFault::TooLarge { what: "siblings", bytes, most });
        }
        match &self.code {
            Code::Wasm(wasm) => wasm.merge(siblings, fuel),
            Code::Rules(rules) => Ok((rules.merge(siblings)?, bytes as u64 * RULES_FUEL_PER_BYTE)),
        }
    }
}

impl MergeFn for MergeModule {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        self.merge_measured(siblings).map(|(merged, _)| merged)
    }

    fn samples(&self) -> Vec<Bytes> {
        match &self.code {
            Code::Wasm(wasm) => wasm.samples.clone(),
            Code::Rules(rules) => rules.samples(),
        }
    }
}
