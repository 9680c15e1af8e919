//! The client against nodes that are scripted.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod calls;
mod data;
mod discovery;
mod failures;
mod fake;
mod fake_services;
mod sort_keys;
mod update;
