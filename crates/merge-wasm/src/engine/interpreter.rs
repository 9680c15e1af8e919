//! Validates and interprets modules with wasmi.

use wasmi::errors::{ErrorKind, InstantiationError, LimiterError, MemoryError, TableError};
use wasmi::{
    CompilationMode, Config, EnforcedLimits, Engine, Memory, Module, OperatorCost, ResourceLimiter,
    ResumableCall, Store, TrapCode, Val,
};

use super::limiter::GROWTH_DENIED;
use super::{FUEL_SLICE, Instance, Limiter, MAX_CALL_DEPTH, Program, Stop, fuel, invalid};
use crate::module::ModuleError;

/// As many as `EnforcedLimits::strict` lets a module declare.
const MAX_TABLES: usize = 100;

const DENIED: LimiterError = LimiterError::ResourceLimiterDeniedAllocation;

/// Decides for both engines whether a module is acceptable.
pub(crate) fn validate(wasm: &[u8]) -> Result<Module, ModuleError> {
    translate(wasm, EnforcedLimits::strict())
}

/// Translates the whole module at once, so that fuel does not depend on what ran before. The
/// crate's features make NaNs canonical and leave out vector instructions.
fn translate(wasm: &[u8], limits: EnforcedLimits) -> Result<Module, ModuleError> {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        .operator_cost(OperatorCost { nop: 1, ..OperatorCost::default() })
        .set_max_recursion_depth(MAX_CALL_DEPTH.into())
        .compilation_mode(CompilationMode::Eager)
        .enforced_limits(limits)
        .ignore_custom_sections(true)
        .wasm_multi_memory(false);
    // An engine never frees what it translated, so each module has its own.
    Module::new(&Engine::new(&config), wasm).map_err(invalid)
}

#[derive(Debug)]
pub(super) struct Interpreted(Module);

impl Interpreted {
    pub(super) fn new(wasm: &[u8]) -> Result<Self, ModuleError> {
        let wasm = fuel::charge(wasm, |region| region.cost() - region.base).map_err(invalid)?;
        // The limits on sizes apply to the user's module, not to this one.
        translate(&wasm, EnforcedLimits::default()).map(Self)
    }
}

impl Program for Interpreted {
    fn instantiate(&self, limiter: Limiter, fuel: u64) -> Result<Box<dyn Instance>, Stop> {
        let mut store = Store::new(self.0.engine(), limiter);
        store.limiter(|limiter| limiter);
        store.set_fuel(fuel)?;
        let instance = wasmi::Instance::new(&mut store, &self.0, &[])?;
        let memory = instance.get_memory(&store, "memory");
        let memory = memory.ok_or_else(|| Stop::NoExport("memory".into()))?;
        Ok(Box::new(Running { store, instance, memory, granted: fuel }))
    }
}

struct Running {
    store: Store<Limiter>,
    instance: wasmi::Instance,
    memory: Memory,
    /// The fuel that the store has received so far.
    granted: u64,
}

impl Instance for Running {
    fn call(
        &mut self,
        name: &str,
        arguments: &[i32],
        fuel: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<i64, Stop> {
        let function = self.instance.get_func(&self.store, name);
        let function = function.ok_or_else(|| Stop::NoExport(name.into()))?;
        let arguments: Vec<Val> = arguments.iter().copied().map(Val::I32).collect();
        let mut results = vec![Val::I32(0); function.ty(&self.store).results().len()];
        let mut call = function.call_resumable(&mut self.store, &arguments, &mut results)?;
        // Without imports, only a lack of fuel pauses a call.
        while let ResumableCall::OutOfFuel(paused) = call {
            if self.granted == fuel {
                return Err(Stop::Trap(TrapCode::OutOfFuel));
            }
            if is_cancelled() {
                return Err(Stop::Cancelled);
            }
            let used = self.fuel_used();
            self.granted = fuel.min(self.granted + FUEL_SLICE);
            self.store.set_fuel(self.granted - used)?;
            call = paused.resume(&mut self.store, &mut results)?;
        }
        Ok(results.first().and_then(|it| it.i64().or(it.i32().map(i64::from))).unwrap_or(0))
    }

    fn memory(&mut self) -> &mut [u8] {
        self.memory.data_mut(&mut self.store)
    }

    fn fuel_used(&self) -> u64 {
        self.granted - self.store.get_fuel().unwrap_or_default()
    }
}

impl From<wasmi::Error> for Stop {
    fn from(error: wasmi::Error) -> Self {
        match error.kind() {
            ErrorKind::Instantiation(
                InstantiationError::FailedToInstantiateMemory(_)
                | InstantiationError::FailedToInstantiateTable(_),
            ) => GROWTH_DENIED,
            ErrorKind::Instantiation(InstantiationError::ElementSegmentDoesNotFit { .. }) => {
                Self::Trap(TrapCode::TableOutOfBounds)
            }
            _ => error.as_trap_code().map_or_else(|| Self::Engine(error.to_string()), Self::Trap),
        }
    }
}

/// wasmi's `StoreLimits` also traps when growth runs out of fuel, which must only pause the merge.
impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        _: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        self.allow_memory(desired).or(Err(DENIED))
    }

    fn table_growing(
        &mut self,
        _: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Self::allow_table(desired).or(Err(DENIED))
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        matches!(error, MemoryError::OutOfFuel { .. }).then_some(()).ok_or(DENIED)
    }

    fn table_grow_failed(&mut self, error: &TableError) -> Result<(), LimiterError> {
        matches!(error, TableError::OutOfFuel { .. }).then_some(()).ok_or(DENIED)
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        MAX_TABLES
    }

    fn memories(&self) -> usize {
        1
    }
}
