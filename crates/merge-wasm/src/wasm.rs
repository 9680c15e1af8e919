//! A WebAssembly module: compiled once, instantiated for every merge.

use bytes::Bytes;
use meridian_merge::MergeFault;
use wasmi::errors::{ErrorKind, InstantiationError};
use wasmi::{
    CompilationMode, Config, EnforcedLimits, Engine, Instance, Memory, Module, Store, TrapCode,
    TypedResumableCall, WasmParams, WasmResults,
};

use crate::abi::{self, ABI_VERSION};
use crate::limiter::Limiter;
use crate::limits::Limits;
use crate::module::ModuleError;

/// The maximum length of a module's own error message.
const MAX_MESSAGE_BYTES: usize = 256;

/// The fuel between two checks for cancellation. It also limits a `start` function, which cannot
/// be resumed.
const FUEL_SLICE: u64 = 50_000_000;

/// A compiled module. Dropping it frees its code.
#[derive(Debug)]
pub(crate) struct Wasm {
    module: Module,
    pub(crate) samples: Vec<Bytes>,
}

impl Wasm {
    /// Compiles a module, and asks it for its version and its samples.
    pub(crate) fn new(wasm: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        // An engine never forgets what it compiled, so each module has its own.
        let module = Module::new(&Engine::new(&config()), wasm)
            .map_err(|why| ModuleError::Invalid(why.to_string()))?;
        if let Some(import) = module.imports().next() {
            return Err(ModuleError::Imports(format!("`{}.{}`", import.module(), import.name())));
        }
        let mut loaded = Self { module, samples: Vec::new() };
        loaded.check_exports(limits)?;
        Ok(loaded)
    }

    /// The names of all that it exports.
    pub(crate) fn exports(&self) -> impl Iterator<Item = &str> {
        self.module.exports().map(|export| export.name())
    }

    fn check_exports(&mut self, limits: Limits) -> Result<(), ModuleError> {
        let mut run = self.start(limits, &|| false).map_err(ModuleError::Unusable)?;
        run.initialize().map_err(ModuleError::Unusable)?;
        let instance = run.instance;
        let has = |found: bool, what| if found { Ok(()) } else { Err(ModuleError::Missing(what)) };
        has(run.memory.is_some(), "memory `memory`")?;
        let alloc = instance.get_typed_func::<i32, i32>(&run.store, "alloc").is_ok();
        has(alloc, "function `alloc(length: i32) -> i32`")?;
        let merge = instance.get_typed_func::<(i32, i32), i64>(&run.store, "merge").is_ok();
        has(merge, "function `merge(place: i32, length: i32) -> i64`")?;
        let abi = instance.get_typed_func::<(), i32>(&run.store, "meridian_abi").is_ok();
        has(abi, "function `meridian_abi() -> i32`")?;
        let found: i32 = run.call("meridian_abi", ()).map_err(ModuleError::Unusable)?;
        if found != ABI_VERSION {
            return Err(ModuleError::OtherAbi { found });
        }
        if instance.get_func(&run.store, "samples").is_some() {
            let samples = run.call("samples", ()).and_then(|answer| run.answer(answer));
            let samples = samples.and_then(|list| abi::read_list(&list));
            self.samples = samples.map_err(ModuleError::Unusable)?;
        }
        Ok(())
    }

    fn start<'a>(
        &self,
        allowed: Limits,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> Result<Run<'a>, MergeFault> {
        let limiter = Limiter { memory_bytes: allowed.memory_bytes };
        let mut store = Store::new(self.module.engine(), limiter);
        store.limiter(|limiter| limiter);
        let fuel = allowed.fuel.min(FUEL_SLICE);
        let fault = |why| fault(&why, Limits { fuel, ..allowed });
        store.set_fuel(fuel).map_err(fault)?;
        let instance = Instance::new(&mut store, &self.module, &[]).map_err(fault)?;
        let memory = instance.get_memory(&store, "memory");
        Ok(Run { store, instance, memory, limits: allowed, granted: fuel, is_cancelled })
    }

    /// Merges siblings that fit the input limit. Returns the result and the fuel used.
    pub(crate) fn merge(
        &self,
        siblings: &[Bytes],
        limits: Limits,
        is_cancelled: &dyn Fn() -> bool,
    ) -> (Result<Bytes, MergeFault>, u64) {
        match self.start(limits, is_cancelled) {
            Ok(mut run) => (run.merge(siblings), run.fuel_used()),
            Err(fault) => (Err(fault), 0),
        }
    }
}

/// One instance, for one merge.
struct Run<'a> {
    store: Store<Limiter>,
    instance: Instance,
    memory: Option<Memory>,
    limits: Limits,
    /// The fuel that the store has received so far.
    granted: u64,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl Run<'_> {
    /// Runs the constructors of a reactor module.
    fn initialize(&mut self) -> Result<(), MergeFault> {
        match self.instance.get_func(&self.store, "_initialize") {
            Some(_) => self.call("_initialize", ()),
            None => Ok(()),
        }
    }

    fn merge(&mut self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        self.initialize()?;
        let mut input = Vec::with_capacity(abi::list_bytes(siblings));
        abi::write_list(siblings, &mut input);
        // Limits keep it far below 2 GiB.
        let length = i32::try_from(input.len()).unwrap_or(i32::MAX);
        let place: i32 = self.call("alloc", length)?;
        self.write(place.cast_unsigned() as usize, &input)?;
        drop(input);
        let merged = self.call("merge", (place, length)).and_then(|answer| self.answer(answer));
        merged.map_err(|fault| self.explain(fault))
    }

    fn call<P: WasmParams, R: WasmResults>(
        &mut self,
        name: &str,
        with: P,
    ) -> Result<R, MergeFault> {
        let function = self.instance.get_typed_func::<P, R>(&self.store, name);
        let mut call = function.and_then(|function| function.call_resumable(&mut self.store, with));
        loop {
            match call.map_err(|why| fault(&why, self.limits))? {
                TypedResumableCall::Finished(result) => return Ok(result),
                TypedResumableCall::HostTrap(trap) => {
                    return Err(fault(trap.host_error(), self.limits));
                }
                TypedResumableCall::OutOfFuel(paused) => {
                    self.refuel()?;
                    call = paused.resume(&mut self.store);
                }
            }
        }
    }

    fn refuel(&mut self) -> Result<(), MergeFault> {
        if self.granted == self.limits.fuel {
            return Err(MergeFault::OutOfFuel { fuel: self.limits.fuel });
        }
        if (self.is_cancelled)() {
            return Err(MergeFault::Crashed("the merge was cancelled".into()));
        }
        let used = self.fuel_used();
        self.granted = self.limits.fuel.min(self.granted + FUEL_SLICE);
        self.store.set_fuel(self.granted - used).map_err(|why| fault(&why, self.limits))
    }

    fn fuel_used(&self) -> u64 {
        self.granted - self.store.get_fuel().unwrap_or_default()
    }

    /// Replaces the reason of a rejection or a trap with the module's own message, if it has one.
    fn explain(&mut self, mut fault: MergeFault) -> MergeFault {
        if let MergeFault::NotUnderstood(reason) | MergeFault::Crashed(reason) = &mut fault
            && let Ok(message) = self.call("meridian_error", ()).and_then(|it| self.answer(it))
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
        let memory = self.memory.ok_or_else(outside)?.data_mut(&mut self.store);
        let end = place.checked_add(bytes.len()).ok_or_else(outside)?;
        memory.get_mut(place..end).ok_or_else(outside)?.copy_from_slice(bytes);
        Ok(())
    }

    fn answer(&self, answer: i64) -> Result<Bytes, MergeFault> {
        let Some((place, bytes)) = abi::unpack(answer) else {
            return Err(MergeFault::NotUnderstood("the module returned an error".into()));
        };
        let most = self.limits.output_bytes;
        if bytes > most {
            return Err(MergeFault::TooLarge { what: "merged value", bytes, most });
        }
        let outside = || MergeFault::BadAnswer("the result is outside the module's memory".into());
        let memory = self.memory.ok_or_else(outside)?.data(&self.store);
        // Both are 32 bits.
        memory.get(place..place + bytes).map(Bytes::copy_from_slice).ok_or_else(outside)
    }
}

/// Deterministic to the last bit: whole modules are compiled before anything runs, so fuel does not depend
/// on what ran before; NaNs are canonical (the `deterministic` feature, the only freedom that floating point
/// has in WebAssembly); vector instructions, threads and imports are not there.
fn config() -> Config {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        .compilation_mode(CompilationMode::Eager)
        .enforced_limits(EnforcedLimits::strict())
        .ignore_custom_sections(true)
        .wasm_multi_memory(false);
    config
}

fn fault(why: &wasmi::Error, limits: Limits) -> MergeFault {
    let out_of_memory = MergeFault::OutOfMemory { bytes: limits.memory_bytes };
    // What a module wants to begin with is no trap.
    if let ErrorKind::Instantiation(InstantiationError::FailedToInstantiateMemory(_)) = why.kind() {
        return out_of_memory;
    }
    match why.as_trap_code() {
        Some(TrapCode::OutOfFuel) => MergeFault::OutOfFuel { fuel: limits.fuel },
        Some(TrapCode::GrowthOperationLimited | TrapCode::OutOfSystemMemory) => out_of_memory,
        _ => MergeFault::Crashed(why.to_string()),
    }
}
