//! A WebAssembly module: compiled once, instantiated for every merge.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use meridian_merge::{Log, MergeFault};
use wasmi::ValType::{self, I32, I64};
use wasmi::{ExternType, TrapCode};

use crate::abi::{self, ABI_VERSION};
use crate::engine::{self, Engine, Instance, Limiter, Program, Stop};
use crate::limits::Limits;
use crate::loaded::{self, Code, ProgramKey};
use crate::module::{ModuleError, module_id};
use crate::strings;

/// The maximum length of a module's own error message.
const MAX_MESSAGE_BYTES: usize = 256;

/// Limits a `start` function, which cannot be cancelled.
const MAX_START_FUEL: u64 = 50_000_000;

/// A function of the module interface: its name, its parameters and its results.
#[derive(Clone, Copy)]
struct Signature(&'static str, &'static [ValType], &'static [ValType]);

const ABI: Signature = Signature("meridian_abi", &[], &[I32]);
const ALLOC: Signature = Signature("alloc", &[I32], &[I32]);
const MERGE: Signature = Signature("merge", &[I32, I32], &[I64]);
const SAMPLES: Signature = Signature("samples", &[], &[I64]);
const INITIALIZE: Signature = Signature("_initialize", &[], &[]);
const ERROR: Signature = Signature("meridian_error", &[], &[I64]);
const LOG: Signature = Signature("meridian_log", &[], &[I64]);

#[derive(Debug)]
struct Exports(BTreeMap<String, ExternType>);

impl Exports {
    /// Validates a module and its interface.
    fn read(wasm: &[u8]) -> Result<Self, ModuleError> {
        let module = engine::validate(wasm)?;
        if let Some(import) = module.imports().next() {
            return Err(ModuleError::Imports(format!("`{}.{}`", import.module(), import.name())));
        }
        let exports =
            Self(module.exports().map(|it| (it.name().into(), it.ty().clone())).collect());
        let need = |found: bool, what| found.then_some(()).ok_or(ModuleError::Missing(what));
        need(exports.0.get("memory").and_then(ExternType::memory).is_some(), "memory `memory`")?;
        need(exports.has(ALLOC), "function `alloc(length: i32) -> i32`")?;
        need(exports.has(MERGE), "function `merge(place: i32, length: i32) -> i64`")?;
        need(exports.has(ABI), "function `meridian_abi() -> i32`")?;
        Ok(exports)
    }

    fn has(&self, Signature(name, parameters, results): Signature) -> bool {
        let function = self.0.get(name).and_then(ExternType::func);
        function.is_some_and(|it| it.params() == parameters && it.results() == results)
    }

    /// Whether a function has this name. Calling it fails if its type is wrong.
    fn has_name(&self, Signature(name, ..): Signature) -> bool {
        self.0.get(name).and_then(ExternType::func).is_some()
    }
}

/// A loaded module.
#[derive(Debug)]
pub(crate) struct Wasm {
    key: ProgramKey,
    /// Held while it is translated, so that concurrent merges do that once.
    translating: Mutex<()>,
    exports: Exports,
    source: Bytes,
    pub(crate) samples: Vec<Bytes>,
}

impl Wasm {
    /// Compiles a module, and asks it for its version and its samples.
    pub(crate) fn new(wasm: &[u8], limits: Limits, engine: Engine) -> Result<Self, ModuleError> {
        let exports = Exports::read(wasm)?;
        let source = Bytes::copy_from_slice(wasm);
        let key = ProgramKey { engine, module: module_id(wasm), source_bytes: wasm.len() };
        let mut loaded =
            Self { key, translating: Mutex::default(), exports, source, samples: Vec::new() };
        loaded.program()?;
        let mut run = loaded.start(limits, &|| false).map_err(ModuleError::Unusable)?;
        run.initialize().map_err(ModuleError::Unusable)?;
        let found = run.call_i32(ABI, &[]).map_err(ModuleError::Unusable)?;
        if found != ABI_VERSION {
            return Err(ModuleError::OtherAbi { found });
        }
        if loaded.exports.has_name(SAMPLES) {
            let samples = run.call(SAMPLES, &[]).and_then(|answer| run.answer(answer));
            let samples = samples.and_then(|list| abi::read_list(&list));
            loaded.samples = samples.map_err(ModuleError::Unusable)?;
        }
        Ok(loaded)
    }

    /// The names of all that it exports.
    pub(crate) fn exports(&self) -> impl Iterator<Item = &str> {
        self.exports.0.keys().map(String::as_str)
    }

    /// The short strings in its code and data.
    pub(crate) fn strings(&self) -> Vec<String> {
        // The module is valid, so it parses.
        strings::of(&self.source).unwrap_or_default()
    }

    /// Its translation, which is made again if other functions have displaced it.
    fn program(&self) -> Result<Arc<dyn Program>, ModuleError> {
        let _translating = self.translating.lock().unwrap_or_else(PoisonError::into_inner);
        let key = self.key;
        let program = loaded::program(key).map_or_else(|| key.engine.load(&self.source), Ok)?;
        loaded::keep(Code::Module { key, program: Arc::clone(&program) });
        Ok(program)
    }

    fn start<'a>(
        &'a self,
        limits: Limits,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> Result<Run<'a>, MergeFault> {
        let fuel = limits.fuel.min(MAX_START_FUEL);
        let program = self.program().map_err(|why| MergeFault::Crashed(why.to_string()))?;
        let instance = program.instantiate(Limiter { memory_bytes: limits.memory_bytes }, fuel);
        let instance = instance.map_err(|stop| fault(&stop, Limits { fuel, ..limits }))?;
        Ok(Run { instance, exports: &self.exports, limits, is_cancelled })
    }

    /// Merges siblings that fit the input limit. Returns the result and the fuel used.
    pub(crate) fn merge(
        &self,
        siblings: &[Bytes],
        limits: Limits,
        is_cancelled: &dyn Fn() -> bool,
    ) -> (Result<Bytes, MergeFault>, u64) {
        match self.start(limits, is_cancelled) {
            Ok(mut run) => match run.initialize().and_then(|()| run.merge(siblings)) {
                Err(fault @ MergeFault::OutOfFuel { fuel }) => (Err(fault), fuel),
                merged => (merged, run.instance.fuel_used()),
            },
            Err(fault) => (Err(fault), 0),
        }
    }

    /// Merges siblings that fit the input limit, and returns what the module logged.
    pub(crate) fn log(&self, siblings: &[Bytes], limits: Limits) -> Log {
        let mut log = Log::default();
        if self.exports.has_name(LOG)
            && let Err(fault) =
                self.start(limits, &|| false).and_then(|mut run| run.log(siblings, &mut log))
        {
            log.write(format!("cannot read the log: {fault}"));
        }
        log
    }
}

/// One instance, for one merge.
struct Run<'a> {
    instance: Box<dyn Instance>,
    exports: &'a Exports,
    limits: Limits,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl Run<'_> {
    /// Runs the constructors of a reactor module.
    fn initialize(&mut self) -> Result<(), MergeFault> {
        if self.exports.has_name(INITIALIZE) {
            self.call(INITIALIZE, &[])?;
        }
        Ok(())
    }

    /// Asks for the log buffer before the merge, because a module without fuel answers no call.
    fn log(&mut self, siblings: &[Bytes], log: &mut Log) -> Result<(), MergeFault> {
        self.initialize()?;
        let buffer = self.call(LOG, &[])?;
        // The caller has the outcome from a merge without logging.
        drop(self.merge(siblings));
        let buffer = self.answer(buffer)?;
        if let Some(last) = buffer.iter().rposition(|&byte| byte != 0) {
            log.write(&buffer[..=last]);
            if last + 1 == buffer.len() {
                log.mark_truncated();
            }
        }
        Ok(())
    }

    fn merge(&mut self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let mut input = Vec::with_capacity(abi::list_bytes(siblings));
        abi::write_list(siblings, &mut input);
        // Limits keep it far below 2 GiB.
        let length = i32::try_from(input.len()).unwrap_or(i32::MAX);
        let place = self.call_i32(ALLOC, &[length])?;
        self.write(place.cast_unsigned() as usize, &input)?;
        drop(input);
        let merged = self.call(MERGE, &[place, length]).and_then(|answer| self.answer(answer));
        merged.map_err(|fault| self.explain(fault))
    }

    fn call(&mut self, function: Signature, arguments: &[i32]) -> Result<i64, MergeFault> {
        let Signature(name, ..) = function;
        let result = match self.exports.has(function) {
            true => self.instance.call(name, arguments, self.limits.fuel, self.is_cancelled),
            false => Err(Stop::NoExport(name.into())),
        };
        result.map_err(|stop| fault(&stop, self.limits))
    }

    #[expect(clippy::cast_possible_truncation, reason = "the function returns an i32")]
    fn call_i32(&mut self, function: Signature, arguments: &[i32]) -> Result<i32, MergeFault> {
        self.call(function, arguments).map(|result| result as i32)
    }

    /// Replaces the reason of a rejection or a trap with the module's own message, if it has one.
    fn explain(&mut self, mut fault: MergeFault) -> MergeFault {
        if let MergeFault::NotUnderstood(reason) | MergeFault::Crashed(reason) = &mut fault
            && let Ok(message) = self.call(ERROR, &[]).and_then(|it| self.answer(it))
            && !message.is_empty()
        {
            let message = &message[..message.len().min(MAX_MESSAGE_BYTES)];
            *reason = String::from_utf8_lossy(message).replace(char::is_control, " ");
        }
        fault
    }

    fn write(&mut self, place: usize, bytes: &[u8]) -> Result<(), MergeFault> {
        let outside = || {
            MergeFault::BadAnswer("`alloc` returned an address outside the module's memory".into())
        };
        let memory = self.instance.memory();
        let end = place.checked_add(bytes.len()).ok_or_else(outside)?;
        memory.get_mut(place..end).ok_or_else(outside)?.copy_from_slice(bytes);
        Ok(())
    }

    fn answer(&mut self, answer: i64) -> Result<Bytes, MergeFault> {
        let Some((place, bytes)) = abi::unpack(answer) else {
            return Err(MergeFault::NotUnderstood("the module returned an error".into()));
        };
        let most = self.limits.output_bytes;
        if bytes > most {
            return Err(MergeFault::TooLarge { what: "merged value", bytes, most });
        }
        let outside = || MergeFault::BadAnswer("the result is outside the module's memory".into());
        let memory = self.instance.memory();
        // Both are 32 bits.
        memory.get(place..place + bytes).map(Bytes::copy_from_slice).ok_or_else(outside)
    }
}

fn fault(stop: &Stop, limits: Limits) -> MergeFault {
    match stop {
        Stop::Trap(TrapCode::OutOfFuel) => MergeFault::OutOfFuel { fuel: limits.fuel },
        Stop::Trap(TrapCode::GrowthOperationLimited | TrapCode::OutOfSystemMemory) => {
            MergeFault::OutOfMemory { bytes: limits.memory_bytes }
        }
        _ => MergeFault::Crashed(stop.to_string()),
    }
}
