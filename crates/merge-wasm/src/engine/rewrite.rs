//! Edits the functions of a valid module. Only the engine sees the result, so the module's hash
//! stays the same.

use wasm_encoder::{CodeSection, Module, RawSection};
use wasmparser::{
    BinaryReader, CodeSectionReader, FunctionBody, Operator, Parser, Payload, Result,
};

/// A function's code.
pub(super) struct Function<'a> {
    /// The number of locals, without the parameters.
    pub(super) locals: usize,
    /// Each instruction with its encoding.
    pub(super) instructions: Vec<(Operator<'a>, &'a [u8])>,
}

/// Copies a module without its custom sections. `write` appends a function's new instructions.
pub(super) fn functions(
    wasm: &[u8],
    write: &dyn Fn(&Function<'_>, &mut Vec<u8>),
) -> Result<Vec<u8>> {
    let mut module = Module::new();
    for payload in Parser::new(0).parse_all(wasm) {
        let payload = payload?;
        let Some((id, range)) = payload.as_section() else { continue };
        let data = &wasm[range.clone()];
        match payload {
            Payload::CustomSection(_) => {}
            Payload::CodeSectionStart { .. } => {
                let mut code = CodeSection::new();
                for body in CodeSectionReader::new(BinaryReader::new(data, range.start))? {
                    let (declarations, function) = read(wasm, &body?)?;
                    let mut body = declarations.to_vec();
                    write(&function, &mut body);
                    code.raw(&body);
                }
                module.section(&code);
            }
            _ => {
                module.section(&RawSection { id, data });
            }
        }
    }
    Ok(module.finish())
}

/// Returns the encoded declarations of the locals, and the code.
fn read<'a>(wasm: &'a [u8], body: &FunctionBody<'a>) -> Result<(&'a [u8], Function<'a>)> {
    let groups = body.get_locals_reader()?.into_iter();
    let locals = groups.map(|group| Ok(group?.0 as usize)).sum::<Result<_>>()?;
    let mut reader = body.get_operators_reader()?;
    let declarations = &wasm[body.range().start..reader.original_position()];
    let mut instructions = Vec::new();
    while !reader.eof() {
        let (operator, start) = reader.read_with_offset()?;
        instructions.push((operator, &wasm[start..reader.original_position()]));
    }
    Ok((declarations, Function { locals, instructions }))
}
