//! `meridian_wire::fuzzing::internode`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_wire::fuzzing::internode(bytes));
