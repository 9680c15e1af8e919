//! The two ways to execute WebAssembly, behind one interface. They know nothing of merges.
//!
//! The interpreter defines which modules are valid, their traps and their fuel. The compiled code
//! is made to agree with it (`docs/adr/0078-compiled-merge-functions.md`).

#[cfg(feature = "compiled-merges")]
mod compiler;
mod fuel;
#[cfg(feature = "compiled-merges")]
mod guards;
mod interpreter;
mod limiter;
mod rewrite;

use std::fmt::{Debug, Display};
use std::sync::Arc;

use wasmi::TrapCode;

pub(crate) use self::interpreter::validate;
pub(crate) use self::limiter::Limiter;
use crate::module::ModuleError;

/// The fuel between two checks for cancellation.
const FUEL_SLICE: u64 = 25_000_000;

/// The maximum number of nested calls, including the exported function.
const MAX_CALL_DEPTH: u16 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Engine {
    Interpreter,
    #[cfg(feature = "compiled-merges")]
    Compiler,
}

impl Engine {
    #[cfg(feature = "compiled-merges")]
    pub(crate) const FASTEST: Self = Self::Compiler;
    #[cfg(not(feature = "compiled-merges"))]
    pub(crate) const FASTEST: Self = Self::Interpreter;

    /// Translates a valid module that has exports and no imports. Compiling can take seconds.
    pub(crate) fn load(self, wasm: &[u8]) -> Result<Arc<dyn Program>, ModuleError> {
        Ok(match self {
            Self::Interpreter => Arc::new(interpreter::Interpreted::new(wasm)?),
            #[cfg(feature = "compiled-merges")]
            Self::Compiler => Arc::new(compiler::Compiled::new(wasm)?),
        })
    }
}

/// A module that is ready to run.
pub(crate) trait Program: Debug + Send + Sync {
    /// Creates an instance, and runs its `start` function with `fuel`.
    fn instantiate(&self, limiter: Limiter, fuel: u64) -> Result<Box<dyn Instance>, Stop>;
}

pub(crate) trait Instance {
    /// Calls an export that returns one integer, or nothing, which reads as 0. `fuel` limits the
    /// instance's total since its creation.
    fn call(
        &mut self,
        name: &str,
        arguments: &[i32],
        fuel: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<i64, Stop>;

    /// The export `memory`.
    fn memory(&mut self) -> &mut [u8];

    fn fuel_used(&self) -> u64;
}

/// Why a call or an instantiation did not finish.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error("{0}")]
    Trap(TrapCode),
    #[error("the merge was cancelled")]
    Cancelled,
    #[error("the module does not export `{0}` with the expected type")]
    NoExport(String),
    /// A failure of the engine, such as a refused memory mapping.
    #[error("{0}")]
    Engine(String),
}

fn invalid(why: impl Display) -> ModuleError {
    ModuleError::Invalid(format!("{why:#}"))
}
