//! Real modules in the sandbox.

#[cfg(feature = "compiled-merges")]
mod engines;
mod examples;
mod javascript;
mod modules;
