//! A JavaScript function, with the limits and the faults of a module.

use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::{Log, MergeFault, Rules};
use meridian_merge_js::{Failure, Outcome, Script};

use crate::limits::Limits;
use crate::loaded::{self, Code};
use crate::module::ModuleError;

/// Makes a unit of fuel last about as long as it does in an interpreted module.
const FUEL_PER_STEP: u64 = 5;

/// Whether a function's bytes are JavaScript: text that is neither WebAssembly nor rules.
#[must_use]
pub fn is_javascript(source: &[u8]) -> bool {
    let starts = |prefix: &&str| source.trim_ascii_start().starts_with(prefix.as_bytes());
    !["\0", "(module", "(;", ";;"].iter().any(starts)
        && !Rules::detect(source)
        && std::str::from_utf8(source).is_ok()
}

#[derive(Debug)]
pub(crate) struct JavaScript(Arc<Script>);

impl JavaScript {
    /// Compiles the source and runs its top level.
    pub(crate) fn new(source: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        match Script::new(&String::from_utf8_lossy(source), script_limits(limits, 0)) {
            Ok(script) => {
                let script = Arc::new(script);
                loaded::keep(Code::Script(Arc::clone(&script)));
                Ok(Self(script))
            }
            Err(Failure::Crashed(why) | Failure::Rejected(why)) => Err(ModuleError::Invalid(why)),
            Err(Failure::BadResult(why)) => Err(ModuleError::Invalid(format!("`samples`: {why}"))),
            Err(limit) => Err(ModuleError::Unusable(fault(limit, limits))),
        }
    }

    pub(crate) fn exports(&self) -> impl Iterator<Item = &str> {
        self.0.exports()
    }

    pub(crate) fn samples(&self) -> Vec<Bytes> {
        self.0.samples().map(|json| Bytes::copy_from_slice(json.as_bytes())).collect()
    }

    pub(crate) fn strings(&self) -> Vec<String> {
        self.0.strings()
    }

    fn run(
        &self,
        siblings: &[Bytes],
        limits: meridian_merge_js::Limits,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Outcome {
        let outcome = self.0.merge(siblings, limits, is_cancelled);
        loaded::keep(Code::Script(Arc::clone(&self.0)));
        outcome
    }

    /// Merges siblings that fit the input limit. Returns the result and the fuel used.
    pub(crate) fn merge(
        &self,
        siblings: &[Bytes],
        limits: Limits,
        is_cancelled: &dyn Fn() -> bool,
    ) -> (Result<Bytes, MergeFault>, u64) {
        let Outcome { merged, steps, .. } =
            self.run(siblings, script_limits(limits, 0), is_cancelled);
        let merged = match merged {
            Ok(json) if json.len() > limits.output_bytes => {
                let (bytes, most) = (json.len(), limits.output_bytes);
                Err(MergeFault::TooLarge { what: "merged value", bytes, most })
            }
            Ok(json) => Ok(Bytes::from(json)),
            Err(failure) => Err(fault(failure, limits)),
        };
        (merged, steps * FUEL_PER_STEP)
    }

    /// Merges siblings that fit the input limit, and returns what the function logged.
    pub(crate) fn log(&self, siblings: &[Bytes], limits: Limits) -> Log {
        // More than a log keeps, with its line ends, so that the log notices what it loses.
        let bytes = Log::MAX_BYTES + Log::MAX_LINES + 2;
        let text = self.run(siblings, script_limits(limits, bytes), &|| false).log;
        let mut log = Log::default();
        if !text.is_empty() {
            log.write(text);
        }
        log
    }
}

fn script_limits(limits: Limits, log_bytes: usize) -> meridian_merge_js::Limits {
    let (steps, memory_bytes) = (limits.fuel / FUEL_PER_STEP, limits.memory_bytes);
    meridian_merge_js::Limits { steps, memory_bytes, log_bytes }
}

fn fault(failure: Failure, limits: Limits) -> MergeFault {
    match failure {
        Failure::Rejected(why) => MergeFault::NotUnderstood(why),
        Failure::Crashed(why) => MergeFault::Crashed(why),
        Failure::BadResult(why) => MergeFault::BadAnswer(why),
        Failure::OutOfSteps => MergeFault::OutOfFuel { fuel: limits.fuel },
        Failure::OutOfMemory => MergeFault::OutOfMemory { bytes: limits.memory_bytes },
        Failure::TooDeep => MergeFault::Crashed("its calls or values are nested too deeply".into()),
        Failure::Cancelled => MergeFault::Crashed("the merge was cancelled".into()),
    }
}
