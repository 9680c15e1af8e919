//! `meridian_crdt::fuzzing::token`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_crdt::fuzzing::token(bytes));
