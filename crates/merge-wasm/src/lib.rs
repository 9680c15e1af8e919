//! Merge functions that users bring: WebAssembly modules, run inside limits.
//!
//! A module is bytes, and its identity is their BLAKE3 ([`module_id`]): the same name of a module is the
//! same function on every node for ever. It imports nothing, so it sees no clock, no randomness, no file and
//! no other key; every merge runs in a fresh instance, so nothing is left from the one before. A file of
//! JavaScript or of [`meridian_merge::Rules`] can take the place of a module.
//!
//! ```
//! use meridian_merge::MergeFn;
//! use meridian_merge_wasm::{Limits, MergeModule};
//!
//! // Gives back the siblings as it got them. A function would look into them first.
//! let text = r#"(module
//!     (memory (export "memory") 1)
//!     (func (export "meridian_abi") (result i32) (i32.const 1))
//!     (func (export "alloc") (param i32) (result i32) (i32.const 1024))
//!     (func (export "merge") (param $at i32) (param $length i32) (result i64)
//!         (i64.or
//!             (i64.shl (i64.extend_i32_u (local.get $at)) (i64.const 32))
//!             (i64.extend_i32_u (local.get $length)))))"#;
//! let module = MergeModule::new(&wat::parse_str(text).unwrap(), Limits::default()).unwrap();
//! let merged = module.merge(&["a".into(), "bc".into()]).unwrap();
//! assert_eq!(merged, b"\x02\0\0\0\x01\0\0\0a\x02\0\0\0bc"[..]);
//! ```
//!
//! `docs/formats/merge-package.md` describes the interface of a module ([`ABI_VERSION`]).
//!
//! With the feature `compiled-merges`, modules are compiled to machine code instead of interpreted.
//!
//! Knows: how to load and run a module, what it may use, how it fails.
//! Must not know: tables, rows, who asks, where modules are kept.
#![deny(missing_docs)]

mod abi;
mod budget;
mod engine;
mod javascript;
mod limits;
mod loaded;
mod module;
mod package;
mod strings;
mod wasm;

pub use abi::ABI_VERSION;
pub use budget::Budget;
pub use javascript::is_javascript;
pub use limits::Limits;
pub use loaded::{limit_idle_memory, release_unused_sandboxes};
pub use module::{MergeModule, ModuleError, module_id};
pub use package::{Package, PackageError};
