//! Compiles modules to machine code with wasmtime and Cranelift.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use wasmi::TrapCode;
use wasmtime::{
    Config, Engine, Global, Memory, Module, OperatorCost, ResourceLimiter, Store, Trap, Val,
};

use super::fuel::{self, Region};
use super::limiter::GROWTH_DENIED;
use super::{FUEL_SLICE, Instance, Limiter, MAX_CALL_DEPTH, Program, Stop, guards, invalid};
use crate::module::{ModuleError, module_id};

/// wasmi charges one unit for copying or allocating 64 bytes. wasmtime's prices are integers per
/// byte, so it counts in ticks of that size.
const TICKS_PER_FUEL: u8 = 64;
const TICKS_PER_TABLE_ELEMENT: u8 = 4;

/// Several times wasmi's 1 MB of values, so that whatever runs there runs here.
const STACK_BYTES: usize = 8 << 20;
/// For wasmtime's own functions, which run on the same stack.
const HOST_STACK_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Compiled {
    module: Module,
    /// The exported name of the call depth.
    depth: String,
}

impl Compiled {
    pub(super) fn new(wasm: &[u8]) -> Result<Self, ModuleError> {
        // A module cannot contain its own hash, so no export has this name.
        let depth = module_id(wasm).to_string();
        let wasm = fuel::charge(wasm, Region::cost).map_err(invalid)?;
        let wasm = guards::insert(&wasm, &depth).map_err(invalid)?;
        let engine = Engine::new(&config()).map_err(invalid)?;
        Ok(Self { module: Module::from_binary(&engine, &wasm).map_err(invalid)?, depth })
    }
}

fn config() -> Config {
    let mut config = Config::new();
    config
        .consume_fuel(true)
        .operator_cost(prices())
        .cranelift_nan_canonicalization(true)
        .max_wasm_stack(STACK_BYTES)
        .async_stack_size(STACK_BYTES + HOST_STACK_BYTES)
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false);
    config
}

/// Only `nop` and bulk operations cost anything.
fn prices() -> OperatorCost {
    let mut prices = OperatorCost::new();
    macro_rules! make_free {
        ($(@$proposal:ident $operator:ident $({ $($fields:tt)* })? => $visit:ident $arity:tt)*) => {
            $(prices.$operator = 0;)*
        };
    }
    wasmparser::for_each_operator!(make_free);
    prices.Nop = TICKS_PER_FUEL;
    prices.variable.table_copy_per_element = TICKS_PER_TABLE_ELEMENT;
    prices.variable.table_fill_per_element = TICKS_PER_TABLE_ELEMENT;
    prices.variable.table_init_per_element = TICKS_PER_TABLE_ELEMENT;
    prices.variable.table_grow_per_element = 0;
    prices
}

fn ticks(fuel: u64) -> u64 {
    fuel * u64::from(TICKS_PER_FUEL)
}

impl Program for Compiled {
    fn instantiate(&self, limiter: Limiter, fuel: u64) -> Result<Box<dyn Instance>, Stop> {
        let mut store = Store::new(self.module.engine(), Growth { limiter, ticks: 0 });
        store.limiter(|growth| growth);
        store.fuel_async_yield_interval(Some(ticks(FUEL_SLICE)))?;
        store.set_fuel(ticks(fuel))?;
        let instance =
            drive(wasmtime::Instance::new_async(&mut store, &self.module, &[]), &|| false)?;
        let memory = instance.get_memory(&mut store, "memory");
        let memory = memory.ok_or_else(|| Stop::NoExport("memory".into()))?;
        let depth = instance.get_global(&mut store, &self.depth);
        let depth = depth.ok_or_else(|| Stop::NoExport(self.depth.clone()))?;
        let ticks_used = ticks(fuel) - store.get_fuel()?;
        Ok(Box::new(Running { store, instance, memory, depth, ticks_used }))
    }
}

struct Running {
    store: Store<Growth>,
    instance: wasmtime::Instance,
    memory: Memory,
    depth: Global,
    ticks_used: u64,
}

impl Instance for Running {
    fn call(
        &mut self,
        name: &str,
        arguments: &[i32],
        fuel: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<i64, Stop> {
        let Self { store, instance, depth, ticks_used, .. } = self;
        let function = instance.get_func(&mut *store, name);
        let function = function.ok_or_else(|| Stop::NoExport(name.into()))?;
        let arguments: Vec<Val> = arguments.iter().copied().map(Val::I32).collect();
        let mut results = vec![Val::I32(0); function.ty(&*store).results().len()];
        // A trap leaves the depth of its call behind.
        depth.set(&mut *store, Val::I32(0))?;
        // wasmtime stops at zero, but a merge may use all of its fuel.
        let granted = ticks(fuel + 1).saturating_sub(*ticks_used);
        store.set_fuel(granted)?;
        store.data_mut().ticks = 0;

        let outcome =
            drive(function.call_async(&mut *store, &arguments, &mut results), is_cancelled);

        *ticks_used += granted - store.get_fuel()? + store.data().ticks as u64;
        // wasmtime checks the fuel only at loops and calls.
        if *ticks_used >= ticks(fuel + 1) {
            return Err(Stop::Trap(TrapCode::OutOfFuel));
        }
        if matches!(outcome, Err(Stop::Trap(TrapCode::UnreachableCodeReached)))
            && depth.get(store).i32() == Some(MAX_CALL_DEPTH.into())
        {
            return Err(Stop::Trap(TrapCode::StackOverflow));
        }
        outcome?;
        Ok(results.first().and_then(|it| it.i64().or(it.i32().map(i64::from))).unwrap_or(0))
    }

    fn memory(&mut self) -> &mut [u8] {
        self.memory.data_mut(&mut self.store)
    }

    fn fuel_used(&self) -> u64 {
        self.ticks_used / ticks(1)
    }
}

/// Runs a call on this thread. It waits for nothing, and is pending after each slice of fuel.
fn drive<T>(
    call: impl Future<Output = wasmtime::Result<T>>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<T, Stop> {
    let mut call = pin!(call);
    loop {
        match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => return Ok(result?),
            Poll::Pending if is_cancelled() => return Err(Stop::Cancelled),
            Poll::Pending => {}
        }
    }
}

impl From<wasmtime::Error> for Stop {
    fn from(error: wasmtime::Error) -> Self {
        if let Some(stop) = error.downcast_ref::<Self>() {
            return stop.clone();
        }
        Self::Trap(match error.downcast_ref::<Trap>() {
            Some(Trap::BadConversionToInteger) => TrapCode::BadConversionToInteger,
            Some(Trap::BadSignature) => TrapCode::BadSignature,
            Some(Trap::IndirectCallToNull) => TrapCode::IndirectCallToNull,
            Some(Trap::IntegerDivisionByZero) => TrapCode::IntegerDivisionByZero,
            Some(Trap::IntegerOverflow) => TrapCode::IntegerOverflow,
            Some(Trap::MemoryOutOfBounds) => TrapCode::MemoryOutOfBounds,
            Some(Trap::OutOfFuel) => TrapCode::OutOfFuel,
            Some(Trap::StackOverflow) => TrapCode::StackOverflow,
            Some(Trap::TableOutOfBounds) => TrapCode::TableOutOfBounds,
            Some(Trap::UnreachableCodeReached) => TrapCode::UnreachableCodeReached,
            _ => return Self::Engine(format!("{error:#}")),
        })
    }
}

/// Limits and prices growth. wasmtime's own price for a page cannot be set high enough.
struct Growth {
    limiter: Limiter,
    /// The cost of the growth during the current call.
    ticks: usize,
}

impl ResourceLimiter for Growth {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let is_allowed = self.limiter.allow_memory(desired)?;
        if is_allowed {
            self.ticks += desired - current;
        }
        Ok(is_allowed)
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        _: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let is_allowed = Limiter::allow_table(desired)?;
        if is_allowed {
            self.ticks += (desired - current) * usize::from(TICKS_PER_TABLE_ELEMENT);
        }
        Ok(is_allowed)
    }

    fn memory_grow_failed(&mut self, _: wasmtime::Error) -> wasmtime::Result<()> {
        Err(GROWTH_DENIED.into())
    }

    fn table_grow_failed(&mut self, _: wasmtime::Error) -> wasmtime::Result<()> {
        Err(GROWTH_DENIED.into())
    }
}
