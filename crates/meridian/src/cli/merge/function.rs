//! What a merge function is called on the command line, and where it is found.

use std::io::Read as _;
use std::path::Path;

use anyhow::Context as _;
use meridian_merge::{Builtin, MergeFn, Rules, builtin};
use meridian_merge_wasm::{Limits, MergeModule, is_javascript};

use crate::cli::output::Failure;

/// The most that is read of a file. WebAssembly text is larger than the module that it describes.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Whether an argument that may be a name is a file or a pipe. A folder does not hide a name:
/// `merge new` names the project after its function.
pub(super) fn is_file(argument: &str) -> bool {
    std::fs::metadata(argument).is_ok_and(|found| !found.is_dir())
}

/// A merge function that was named on the command line.
pub(in crate::cli) enum Function {
    Builtin(&'static Builtin),
    Module {
        module: Box<MergeModule>,
        /// The binary module, the JavaScript, or the rules in canonical form.
        wasm: Vec<u8>,
    },
}

impl Function {
    /// Opens a built-in function by its name, or a script, module or rules file by its path.
    pub(in crate::cli) fn open(name: &str) -> Result<Self, Failure> {
        let path = Path::new(name);
        if let Some(builtin) = builtin(name).filter(|it| it.is_reserved() || !is_file(name)) {
            return Ok(Self::Builtin(builtin));
        }
        if !path.exists() {
            return Err(Failure::No(format!(
                "`{name}` is neither a file nor a built-in function (`meridian merge builtins`)"
            )));
        }
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        if path.is_dir() {
            return Err(Failure::No(format!(
                "{name} is a folder, not a compiled module; pass the function's .js or .wasm file"
            )));
        }
        if extension == "rs" || extension == "ts" {
            return Err(Failure::No(format!(
                "{name} is not a compiled module; build it and pass the .js or .wasm file \
                 (`meridian merge new` writes a project with the build commands)"
            )));
        }
        if extension == "cjs" {
            return Err(Failure::No(format!(
                "{name} is CommonJS; pass an ES module (.js or .mjs) that exports `merge`"
            )));
        }
        let mut read = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut read))
            .with_context(|| format!("cannot read {name}"))?;
        let source = if extension == "js" || extension == "mjs" {
            if !is_javascript(&read) {
                return Err(Failure::No(format!(
                    "{name} is not a JavaScript module in UTF-8, or starts like JSON or WebAssembly"
                )));
            }
            read
        } else if extension == "json" || Rules::detect(&read) {
            let rules = Rules::parse(&read).map_err(|why| Failure::No(format!("{name}: {why}")))?;
            rules.to_bytes().to_vec()
        } else {
            let neither =
                || format!("{name} is not a .js file, a WebAssembly module or JSON rules");
            wat::parse_bytes(&read).with_context(neither)?.into_owned()
        };
        Self::load(name, source)
    }

    /// Loads the bytes that a cluster stores for a function.
    pub(super) fn load(name: &str, source: Vec<u8>) -> Result<Self, Failure> {
        let module = MergeModule::new(&source, Limits::default());
        let module = Box::new(module.map_err(|why| Failure::No(format!("{name}: {why}")))?);
        Ok(Self::Module { module, wasm: source })
    }

    pub(in crate::cli) fn merge_fn(&self) -> &dyn MergeFn {
        match self {
            Self::Builtin(builtin) => *builtin,
            Self::Module { module, .. } => &**module,
        }
    }
}
