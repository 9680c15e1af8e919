//! Real modules in the sandbox.

mod examples;
mod modules;
