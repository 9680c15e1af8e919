//! Adds the code that makes a compiled module trap where the interpreter does.
//!
//! - wasmtime limits the bytes of stack, so the depth at which a merge fails would depend on the
//!   compiler and the processor. The module counts its nested calls instead.
//! - wasmtime charges a bulk operation before it checks the bounds, so a negative length would run
//!   out of fuel. The length is clamped to one that is still out of bounds.

use wasm_encoder::{
    BlockType, ConstExpr, Encode, ExportKind, GlobalType, InstructionSink, Module, RawSection,
    SectionId, ValType,
};
use wasmparser::{Operator, Parser, Payload, Result, SectionLimited};

use super::limiter::MAX_TABLE_ELEMENTS;
use super::{MAX_CALL_DEPTH, rewrite};

const PAGE_BYTES: i32 = 1 << 16;

/// Exports the number of waiting callers as `depth_name`. A function that finds it at the limit
/// executes `unreachable`.
pub(super) fn insert(wasm: &[u8], depth_name: &str) -> Result<Vec<u8>> {
    use Operator::{
        Call, CallIndirect, I32Const, MemoryCopy, MemoryFill, MemoryInit, TableCopy, TableFill,
        TableInit,
    };

    let (wasm, [depth, scratch]) = add_globals(wasm, depth_name)?;
    rewrite::functions(&wasm, &|function, code| {
        let mut check = InstructionSink::new(code);
        check.global_get(depth).i32_const(MAX_CALL_DEPTH.into()).i32_ge_u();
        check.if_(BlockType::Empty).unreachable().end();
        let mut is_short = false;
        for (operator, bytes) in &function.instructions {
            match operator {
                Call { .. } | CallIndirect { .. } => add(code, depth, 1),
                MemoryCopy { .. } | MemoryFill { .. } | MemoryInit { .. } if !is_short => {
                    clamp(code, scratch, |code| {
                        code.memory_size(0).i32_const(PAGE_BYTES).i32_mul().i32_const(1).i32_add();
                    });
                }
                TableCopy { .. } | TableFill { .. } | TableInit { .. } => {
                    clamp(code, scratch, |code| {
                        code.i32_const(MAX_TABLE_ELEMENTS.cast_signed() + 1);
                    })
                }
                _ => {}
            }
            code.extend_from_slice(bytes);
            if matches!(operator, Call { .. } | CallIndirect { .. }) {
                add(code, depth, -1);
            }
            // A short constant length stays visible, so that Cranelift can inline the copy.
            is_short = matches!(operator, I32Const { value: 0..PAGE_BYTES });
        }
    })
}

fn add(code: &mut Vec<u8>, global: u32, step: i32) {
    InstructionSink::new(code).global_get(global).i32_const(step).i32_add().global_set(global);
}

/// Lowers the top of the stack to the value that `maximum` pushes.
fn clamp(code: &mut Vec<u8>, scratch: u32, maximum: fn(&mut InstructionSink<'_>)) {
    let mut code = InstructionSink::new(code);
    code.global_set(scratch);
    maximum(code.global_get(scratch));
    maximum(code.global_get(scratch));
    code.i32_lt_u().select();
}

/// Adds two globals and exports the first. Returns the module and their indices.
fn add_globals(wasm: &[u8], name: &str) -> Result<(Vec<u8>, [u32; 2])> {
    let mut module = Module::new();
    let mut globals = (0, &[][..]);
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            Payload::GlobalSection(section) => globals = entries(wasm, &section),
            // The globals directly precede the exports, but a module may have none.
            Payload::ExportSection(section) => {
                let kind = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
                let zero = ConstExpr::i32_const(0);
                let data = &append(globals, &[&[&kind, &zero], &[&kind, &zero]]);
                module.section(&RawSection { id: SectionId::Global.into(), data });
                let data =
                    &append(entries(wasm, &section), &[&[&name, &ExportKind::Global, &globals.0]]);
                module.section(&RawSection { id: SectionId::Export.into(), data });
            }
            other => {
                if let Some((id, range)) = other.as_section() {
                    module.section(&RawSection { id, data: &wasm[range] });
                }
            }
        }
    }
    Ok((module.finish(), [globals.0, globals.0 + 1]))
}

/// The number of a section's entries, and their encoding.
fn entries<'a, T>(wasm: &'a [u8], section: &SectionLimited<'_, T>) -> (u32, &'a [u8]) {
    (section.count(), &wasm[section.original_position()..section.range().end])
}

/// Encodes a section with more entries, each a list of fields.
fn append((count, entries): (u32, &[u8]), more: &[&[&dyn Encode]]) -> Vec<u8> {
    let mut section = Vec::new();
    (count as usize + more.len()).encode(&mut section);
    section.extend_from_slice(entries);
    for field in more.concat() {
        field.encode(&mut section);
    }
    section
}
