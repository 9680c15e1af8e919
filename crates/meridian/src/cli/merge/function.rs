//! What a merge function is called on the command line, and where it is found.

use std::path::Path;

use anyhow::Context as _;
use meridian_merge::{Builtin, MergeFn, builtin};
use meridian_merge_wasm::{Limits, MergeModule};

use crate::cli::output::Failure;

/// A merge function that was named on the command line.
pub(in crate::cli) enum Function {
    Builtin(&'static Builtin),
    Module {
        module: Box<MergeModule>,
        /// The binary module.
        wasm: Vec<u8>,
    },
}

impl Function {
    /// A built-in function by its name, or a module by its path: binary, or as text.
    pub(in crate::cli) fn open(name: &str) -> Result<Self, Failure> {
        if let Some(builtin) = builtin(name) {
            return Ok(Self::Builtin(builtin));
        }
        let path = Path::new(name);
        if !path.exists() {
            return Err(Failure::No(format!(
                "`{name}` is neither a file nor a built-in function (`meridian merge builtins`)"
            )));
        }
        let read = std::fs::read(path).with_context(|| format!("cannot read {name}"))?;
        let wasm = wat::parse_bytes(&read)
            .with_context(|| format!("{name} is not a WebAssembly module"))?;
        let module = MergeModule::new(&wasm, Limits::default());
        let module = Box::new(module.map_err(|why| Failure::No(format!("{name}: {why}")))?);
        Ok(Self::Module { module, wasm: wasm.into_owned() })
    }

    pub(in crate::cli) fn merge_fn(&self) -> &dyn MergeFn {
        match self {
            Self::Builtin(builtin) => *builtin,
            Self::Module { module, .. } => &**module,
        }
    }
}
