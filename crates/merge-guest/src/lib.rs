//! Exports a plain Rust function as a Meridian merge module.
//!
//! ```
//! use std::collections::BTreeSet;
//!
//! fn merge(siblings: Vec<BTreeSet<String>>) -> BTreeSet<String> {
//!     siblings.into_iter().flatten().collect()
//! }
//!
//! meridian_merge_guest::export!(merge, samples = [r#"["sea"]"#, r#"["sea","sun"]"#]);
//! ```
//!
//! Build the crate as a `cdylib` for `wasm32-unknown-unknown`.
#![deny(missing_docs, unsafe_code)]

use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Exports a merge function and the sample values that `meridian merge test` starts from.
///
/// The function takes `Vec<T>`, where `T` is a serde type that is stored as JSON, and returns `T` or
/// `Result<T, impl Display>`. For another encoding, write `export!(bytes = merge, samples = [...])`
/// with a function from `Vec<Vec<u8>>` to `Vec<u8>` or such a `Result`.
///
/// An error, or a sibling that does not parse or has a field that `T` lacks, rejects the merge. The
/// siblings then stay stored, and readers are told the reason.
#[macro_export]
macro_rules! export {
    (bytes = $merge:expr, samples = [$($sample:expr),* $(,)?] $(,)?) => {
        #[cfg_attr(not(target_arch = "wasm32"), allow(dead_code, reason = "only a node calls these"))]
        const _: () = {
            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "meridian_abi"))]
            extern "C" fn __abi() -> i32 {
                1
            }

            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "alloc"))]
            extern "C" fn __alloc(length: usize) -> *mut u8 {
                $crate::abi::alloc(length)
            }

            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "merge"))]
            extern "C" fn __merge(_input: *const u8, _length: usize) -> i64 {
                $crate::abi::merge(|siblings| $crate::Merged::<Vec<u8>>::into_result($merge(siblings)))
            }

            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "samples"))]
            extern "C" fn __samples() -> i64 {
                $crate::abi::samples(&[$(::core::convert::AsRef::<[u8]>::as_ref(&$sample)),*])
            }

            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "meridian_error"))]
            extern "C" fn __error() -> i64 {
                $crate::abi::error()
            }

            #[cfg_attr(target_arch = "wasm32", unsafe(export_name = "meridian_log"))]
            extern "C" fn __log() -> i64 {
                $crate::abi::start_log()
            }
        };
    };
    ($merge:expr, samples = [$($sample:expr),* $(,)?] $(,)?) => {
        $crate::export!(
            bytes = |siblings: Vec<Vec<u8>>| $crate::merge_json($merge, &siblings),
            samples = [$($sample),*]
        );
    };
}

/// Logs a line, with the arguments of [`println!`], which prints nothing in a module.
///
/// `meridian merge run` and `meridian merge test` show the line. Nodes do not format it. Native code,
/// such as a unit test, prints it on standard error.
///
/// ```
/// meridian_merge_guest::log!("merging {} siblings", 2);
/// ```
#[macro_export]
macro_rules! log {
    ($($argument:tt)+) => {
        $crate::abi::log(::core::format_args!($($argument)+))
    };
}

/// What a merge function may return: the merged value, or a `Result` of it.
pub trait Merged<T> {
    /// The merged value, or the reason for rejecting the siblings.
    fn into_result(self) -> Result<T, String>;
}

impl<T> Merged<T> for T {
    fn into_result(self) -> Result<T, String> {
        Ok(self)
    }
}

impl<T, E: Display> Merged<T> for Result<T, E> {
    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Runs a merge function on JSON siblings as the module does, for example in a unit test.
///
/// # Errors
/// A sibling is not a `T` or has a field that `T` lacks, or the function rejects the siblings.
pub fn merge_json<T: Serialize + DeserializeOwned, R: Merged<T>>(
    merge: impl FnOnce(Vec<T>) -> R,
    siblings: &[impl AsRef<[u8]>],
) -> Result<Vec<u8>, String> {
    let parse = |(index, sibling): (usize, &[u8])| {
        // One check of the whole text costs less fuel than serde's check of each string.
        let parsed =
            str::from_utf8(sibling).map_err(|error| error.to_string()).and_then(parse_whole);
        parsed.map_err(|error| format!("sibling {}: {error}", index + 1))
    };
    let siblings = siblings.iter().map(AsRef::as_ref).enumerate().map(parse);
    let merged = merge(siblings.collect::<Result<_, _>>()?).into_result()?;
    let encoded = serde_json::to_vec(&merged);
    if cfg!(target_arch = "wasm32") {
        // The node discards the instance, so freeing would only cost fuel.
        std::mem::forget(merged);
    }
    encoded.map_err(|error| format!("cannot encode the result: {error}"))
}

/// Rejects unknown fields, because the merged value would silently lack them.
fn parse_whole<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let (mut parser, mut unknown) = (serde_json::Deserializer::from_str(text), None);
    let parsed = serde_ignored::deserialize(&mut parser, |path| {
        unknown.get_or_insert_with(|| path.to_string());
    });
    let value = parsed.and_then(|it| parser.end().map(|()| it)).map_err(|it| it.to_string())?;
    unknown.map_or(Ok(value), |path| Err(format!("unknown field `{path}`")))
}

/// Version 1 of the module interface. Each merge runs in a new instance, so nothing is freed.
#[doc(hidden)]
pub mod abi {
    use std::cell::{Cell, RefCell};
    use std::fmt::Arguments;
    use std::io::Write as _;

    const REJECTED: i64 = -1;
    const LOG_BYTES: usize = 64 << 10;

    thread_local! {
        static INPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        static ERROR: RefCell<String> = const { RefCell::new(String::new()) };
        /// The unused part of the log buffer, if logging is on.
        static LOG: Cell<Option<&'static mut [u8]>> = const { Cell::new(None) };
    }

    /// Returns the buffer into which the node writes the siblings.
    pub fn alloc(length: usize) -> *mut u8 {
        INPUT.set(vec![0; length]);
        INPUT.with_borrow_mut(Vec::as_mut_ptr)
    }

    pub fn merge(merge: impl FnOnce(Vec<Vec<u8>>) -> Result<Vec<u8>, String>) -> i64 {
        // A panic traps, after which the node asks for the message.
        std::panic::set_hook(Box::new(|panic| ERROR.set(panic.to_string())));
        let siblings = read_list(&INPUT.take()).ok_or_else(|| "truncated input".to_owned());
        siblings.and_then(merge).map_or_else(reject, pack)
    }

    pub fn samples(samples: &[&[u8]]) -> i64 {
        let mut list = (samples.len() as u32).to_le_bytes().to_vec();
        for sample in samples {
            list.extend((sample.len() as u32).to_le_bytes());
            list.extend_from_slice(sample);
        }
        pack(list)
    }

    pub fn error() -> i64 {
        pack(ERROR.take().into_bytes())
    }

    /// Turns logging on, and returns the buffer, which the caller reads after the merge.
    pub fn start_log() -> i64 {
        let buffer = vec![0; LOG_BYTES].leak();
        let packed = locate(buffer);
        LOG.set(Some(buffer));
        packed
    }

    pub fn log(line: Arguments<'_>) {
        if let Some(mut unused) = LOG.take() {
            // Writing fails once the buffer is full.
            let has_room = writeln!(unused, "{line}").is_ok();
            LOG.set(has_room.then_some(unused));
        } else if cfg!(not(target_arch = "wasm32")) {
            eprintln!("{line}");
        }
    }

    fn reject(reason: String) -> i64 {
        ERROR.set(reason);
        REJECTED
    }

    fn read_list(input: &[u8]) -> Option<Vec<Vec<u8>>> {
        let (count, mut rest) = input.split_first_chunk()?;
        let mut values = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let (length, tail) = rest.split_first_chunk()?;
            let (value, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            values.push(value.to_vec());
            rest = tail;
        }
        Some(values)
    }

    fn pack(bytes: Vec<u8>) -> i64 {
        locate(bytes.leak())
    }

    /// Puts the address in the upper half and the length in the lower half.
    fn locate(bytes: &[u8]) -> i64 {
        (((bytes.as_ptr() as u64) << 32) | bytes.len() as u64) as i64
    }
}
