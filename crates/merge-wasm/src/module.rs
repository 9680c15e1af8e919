//! A registered merge function: WebAssembly, JavaScript or rules, which are stored and versioned alike.

use bytes::Bytes;
use meridian_merge::{Log, MergeFault, MergeFn, Rules};
use meridian_types::ModuleId;

use crate::abi::{self, ABI_VERSION};
use crate::budget::Budget;
use crate::engine::Engine;
use crate::javascript::{JavaScript, is_javascript};
use crate::limits::Limits;
use crate::wasm::Wasm;

/// The fuel that rules are charged per input byte. It limits only a law check.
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
    /// It is not valid as WebAssembly, JavaScript or rules.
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
    budget: Budget,
    code: Code,
}

#[derive(Debug)]
enum Code {
    Wasm(Wasm),
    JavaScript(JavaScript),
    Rules(Rules),
}

impl MergeModule {
    /// Loads a binary WebAssembly module, JavaScript or a file of [`Rules`]. Compiling can take seconds.
    ///
    /// # Errors
    /// Why these bytes are no merge function.
    pub fn new(source: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        Self::load(source, limits, Engine::FASTEST)
    }

    /// Loads a module for the interpreter, so that tests and benchmarks can compare the engines.
    #[doc(hidden)]
    pub fn interpreted(source: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        Self::load(source, limits, Engine::Interpreter)
    }

    fn load(source: &[u8], limits: Limits, engine: Engine) -> Result<Self, ModuleError> {
        if source.len() > limits.module_bytes {
            return Err(ModuleError::TooLarge { bytes: source.len(), most: limits.module_bytes });
        }
        let budget = Budget::of(source);
        let code = if Rules::detect(source) {
            Code::Rules(Rules::parse(source).map_err(|why| ModuleError::Invalid(why.to_string()))?)
        } else if is_javascript(source) {
            Code::JavaScript(JavaScript::new(source, budget.limits(limits, 0))?)
        } else {
            Code::Wasm(Wasm::new(source, budget.limits(limits, 0), engine)?)
        };
        Ok(Self { id: module_id(source), limits, budget, code })
    }

    /// Its identity.
    #[must_use]
    pub fn id(&self) -> ModuleId {
        self.id
    }

    /// Its limits for the smallest input.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.budget.limits(self.limits, 0)
    }

    /// The names of its exports. Rules have none.
    pub fn exports(&self) -> impl Iterator<Item = &str> {
        let exports = match &self.code {
            Code::Wasm(wasm) => Vec::from_iter(wasm.exports()),
            Code::JavaScript(script) => Vec::from_iter(script.exports()),
            Code::Rules(_) => Vec::new(),
        };
        exports.into_iter()
    }

    pub(crate) const fn is_wasm(&self) -> bool {
        matches!(self.code, Code::Wasm(_))
    }

    /// Merges, and says how much fuel that took.
    ///
    /// # Errors
    /// Those of [`MergeFn::merge`].
    pub fn merge_measured(&self, siblings: &[Bytes]) -> Result<(Bytes, u64), MergeFault> {
        let (merged, fuel) = self.run(siblings, &|| false);
        Ok((merged?, fuel))
    }

    /// Merges, and returns the fuel used also after a fault. A module or script polls
    /// `is_cancelled` several times a second, and fails once it returns true.
    pub fn run(
        &self,
        siblings: &[Bytes],
        is_cancelled: &dyn Fn() -> bool,
    ) -> (Result<Bytes, MergeFault>, u64) {
        let (bytes, most) = (abi::list_bytes(siblings), self.limits.input_bytes);
        if bytes > most {
            return (Err(MergeFault::TooLarge { what: "siblings", bytes, most }), 0);
        }
        let limits = self.budget.limits(self.limits, bytes);
        match &self.code {
            Code::Wasm(wasm) => wasm.merge(siblings, limits, is_cancelled),
            Code::JavaScript(script) => script.merge(siblings, limits, is_cancelled),
            Code::Rules(rules) => (rules.merge(siblings), bytes as u64 * RULES_FUEL_PER_BYTE),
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
            Code::JavaScript(script) => script.samples(),
            Code::Rules(rules) => rules.samples(),
        }
    }

    fn strings(&self) -> Vec<String> {
        match &self.code {
            Code::Wasm(wasm) => wasm.strings(),
            Code::JavaScript(script) => script.strings(),
            Code::Rules(rules) => rules.strings(),
        }
    }

    fn admit(&self, values: &[Bytes]) -> Result<(), MergeFault> {
        match &self.code {
            Code::Rules(rules) => rules.admit(values),
            _ => self.merge(values).map(drop),
        }
    }

    fn is_total(&self) -> bool {
        !matches!(&self.code, Code::Rules(rules) if !rules.is_total())
    }

    fn critical_items(&self) -> Option<usize> {
        matches!(self.code, Code::JavaScript(_)).then_some(meridian_merge_js::TOO_MANY_ARGUMENTS)
    }

    fn log(&self, siblings: &[Bytes]) -> Log {
        let bytes = abi::list_bytes(siblings);
        if bytes > self.limits.input_bytes {
            return Log::default();
        }
        let limits = self.budget.limits(self.limits, bytes);
        match &self.code {
            Code::Wasm(wasm) => wasm.log(siblings, limits),
            Code::JavaScript(script) => script.log(siblings, limits),
            Code::Rules(_) => Log::default(),
        }
    }
}
