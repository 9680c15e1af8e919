//! A module: loaded once, instantiated for every merge.

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn};
use meridian_types::ModuleId;
use wasmi::errors::{ErrorKind, InstantiationError};
use wasmi::{
    CompilationMode, Config, EnforcedLimits, Engine, Instance, Memory, Module, Store, StoreLimits,
    StoreLimitsBuilder, TrapCode, WasmParams, WasmResults,
};

use crate::abi::{self, ABI_VERSION};
use crate::limits::Limits;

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
    /// It is no WebAssembly, or uses what is switched off here.
    #[error("invalid or unsupported WebAssembly module: {0}")]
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

/// A merge function that a user brought.
///
/// Dropping it frees all that was compiled for it.
#[derive(Debug)]
pub struct MergeModule {
    id: ModuleId,
    module: Module,
    limits: Limits,
    samples: Vec<Bytes>,
}

impl MergeModule {
    /// Loads and compiles a module, and asks it for its version and its samples.
    ///
    /// # Errors
    /// Why these bytes are no merge function.
    pub fn new(wasm: &[u8], limits: Limits) -> Result<Self, ModuleError> {
        if wasm.len() > limits.module_bytes {
            return Err(ModuleError::TooLarge { bytes: wasm.len(), most: limits.module_bytes });
        }
        // An engine never forgets what it compiled, so each module has its own.
        let module = Module::new(&Engine::new(&config()), wasm)
            .map_err(|why| ModuleError::Invalid(why.to_string()))?;
        if let Some(import) = module.imports().next() {
            return Err(ModuleError::Imports(format!("`{}.{}`", import.module(), import.name())));
        }
        let mut loaded = Self { id: module_id(wasm), module, limits, samples: Vec::new() };
        loaded.check_exports()?;
        Ok(loaded)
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

    /// The names of all that it exports.
    pub fn exports(&self) -> impl Iterator<Item = &str> {
        self.module.exports().map(|export| export.name())
    }

    fn check_exports(&mut self) -> Result<(), ModuleError> {
        let mut run = self.start().map_err(ModuleError::Unusable)?;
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

    fn start(&self) -> Result<Run, MergeFault> {
        let limits = StoreLimitsBuilder::new()
            .memory_size(self.limits.memory_bytes)
            // Functions that are called through pointers; a large Rust module has some hundred.
            .table_elements(100_000)
            .trap_on_grow_failure(true)
            .build();
        let mut store = Store::new(self.module.engine(), limits);
        store.limiter(|limits| limits);
        let fault = |why| fault(&why, self.limits);
        store.set_fuel(self.limits.fuel).map_err(fault)?;
        let instance = Instance::new(&mut store, &self.module, &[]).map_err(fault)?;
        let memory = instance.get_memory(&store, "memory");
        Ok(Run { store, instance, memory, limits: self.limits })
    }
}

impl MergeModule {
    /// Merges, and says how much fuel that took.
    ///
    /// # Errors
    /// Those of [`MergeFn::merge`].
    pub fn merge_measured(&self, siblings: &[Bytes]) -> Result<(Bytes, u64), MergeFault> {
        let (bytes, most) = (abi::list_bytes(siblings), self.limits.input_bytes);
        if bytes > most {
            return Err(MergeFault::TooLarge { what: "siblings", bytes, most });
        }
        let mut input = Vec::with_capacity(bytes);
        abi::write_list(siblings, &mut input);
        let mut run = self.start()?;
        // Limits keep it far below 2 GiB.
        let length = i32::try_from(bytes).unwrap_or(i32::MAX);
        let place: i32 = run.call("alloc", length)?;
        run.write(place.cast_unsigned() as usize, &input)?;
        let answer = run.call("merge", (place, length))?;
        let left = run.store.get_fuel().unwrap_or_default();
        Ok((run.answer(answer)?, self.limits.fuel - left))
    }
}

impl MergeFn for MergeModule {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        self.merge_measured(siblings).map(|(merged, _)| merged)
    }

    fn samples(&self) -> Vec<Bytes> {
        self.samples.clone()
    }
}

/// One instance, for one merge.
struct Run {
    store: Store<StoreLimits>,
    instance: Instance,
    memory: Option<Memory>,
    limits: Limits,
}

impl Run {
    fn call<P: WasmParams, R: WasmResults>(
        &mut self,
        name: &str,
        with: P,
    ) -> Result<R, MergeFault> {
        let function = self.instance.get_typed_func::<P, R>(&self.store, name);
        let called = function.and_then(|function| function.call(&mut self.store, with));
        called.map_err(|why| fault(&why, self.limits))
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
