//! The one binary: assembly, signals, command line.
//!
//! Knows: which parts make a node, and what people and scripts ask on a command line.
//! Must not know: anything else.
#![deny(missing_docs)]
#![allow(
    clippy::disallowed_methods,
    reason = "the binary is where clocks, threads and the environment come from"
)]

mod allocator;
mod backup_worker;
mod bench;
mod cli;
#[cfg(test)]
mod config_keys;
mod dev;
mod escape;
mod logging;
mod memory_pressure;
mod otlp;
mod permissions;
mod readiness;
mod reload;
#[cfg(target_os = "linux")]
mod resident;
mod restart;
mod secret;
mod seeds;
mod server;
mod shell;
mod wildcard;

use std::process::ExitCode;

use meridian_features as _;

/// A server of many threads that allocate and free small buffers across each other.
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

/// What `server` and `bench` say in a build that is not fully optimised. All such profiles have debug
/// assertions.
const QUICK_BUILD_NOTICE: Option<&str> = if cfg!(debug_assertions) {
    Some(
        "this build is not fully optimised; for production and benchmarks use `cargo build --release -p meridian --features compiled-merges`",
    )
} else {
    None
};

fn main() -> ExitCode {
    allocator::share_large_blocks();
    cli::run()
}
