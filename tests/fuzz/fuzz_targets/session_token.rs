//! `meridian_crdt::fuzzing::session`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_crdt::fuzzing::session(bytes));
