//! Typed tables: what every two operations at the same time give, beside oracles and another library,
//! under loss, repetition and any order; and their bytes.
#![allow(clippy::unwrap_used, reason = "what the tests wrote themselves can be read")]

mod arithmetic;
mod bytes;
mod command;
mod conflicts;
mod expiry;
mod laws;
mod library;
mod replica;
mod timelines;
